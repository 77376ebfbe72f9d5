//! Limits on the state that MQTT clients can create: sessions, wills and silent connections.

use super::Hub;
use weir_packet::{Connect, MqttError, Version, reason};
use weir_protocol::limit_reached;

/// Wills up to this size are bounded by the number of sessions.
const SMALL_WILL_BYTES: usize = 512;

pub(super) const TOO_MANY_CONNECTIONS: MqttError =
    MqttError::new(reason::QUOTA_EXCEEDED, "there are too many connections");
pub(super) const TOO_MANY_SESSIONS: MqttError =
    MqttError::new(reason::QUOTA_EXCEEDED, "there are too many sessions");
pub(super) const WILL_TOO_LARGE: MqttError =
    MqttError::new(reason::QUOTA_EXCEEDED, "there is not enough memory for its will");

impl Hub {
    pub(super) fn log_connections_limit(&self) {
        limit_reached!(
            "mqtt: the limit of {} connections (mqtt.connections_max) has been reached: new \
             clients are rejected",
            self.settings.connections_max
        );
    }

    /// The keep-alive that replaces a client's own, if that is 0 or exceeds the limit.
    ///
    /// Only MQTT 5 can tell the client. An older one would be disconnected whenever it is idle, so
    /// it gets "identifier rejected", as with Mosquitto's `max_keepalive` (`handle_connect.c`).
    pub(super) fn server_keep_alive(&self, connect: &Connect) -> Result<Option<u16>, MqttError> {
        let max = self.settings.keep_alive_max;
        if max == 0 || (1..=max).contains(&connect.keep_alive) {
            return Ok(None);
        }
        if connect.version == Version::V5 {
            return Ok(Some(max));
        }
        limit_reached!(
            "mqtt: client {client:?} is rejected: it requests a keep-alive of {} seconds, and only \
             MQTT 5 clients can be given another one. Set its keep-alive to between 1 and {max} \
             seconds, or change mqtt.keep_alive_max",
            connect.keep_alive,
            client = connect.client_id
        );
        let why = "its keep-alive is 0 or exceeds mqtt.keep_alive_max";
        Err(MqttError::new(reason::CLIENT_IDENTIFIER_NOT_VALID, why))
    }

    /// Whether another persistent session may be created. At the limit, this evicts an offline
    /// session with no queued messages: the oldest without subscriptions, or else the oldest with
    /// some.
    pub(super) fn reserve_session(&mut self) -> bool {
        if self.sessions.persistent_count() < self.settings.sessions_max {
            return true;
        }
        limit_reached!(
            "mqtt: the limit of {} persistent sessions (mqtt.sessions_max) has been reached: a \
             new session replaces an offline session with no queued messages, or is rejected if \
             there is none",
            self.settings.sessions_max
        );
        let unused = self.sessions.iter().filter(|(_, session)| {
            session.is_persistent()
                && session.connection.is_none()
                && session.holds_nothing()
                && session.subscriber.is_none_or(|it| self.delivery.is_drained(it))
                && !crate::source::is_of_source(&session.client_id)
        });
        let oldest =
            unused.min_by_key(|(_, session)| (session.subscriber.is_some(), session.ended));
        oldest.map(|(key, _)| key).inspect(|key| self.forget(*key)).is_some()
    }

    /// Checks that there is memory for a client's will, which replaces its previous one.
    pub(super) fn check_will(
        &mut self,
        client_id: &str,
        connect: &Connect,
    ) -> Result<(), MqttError> {
        let bytes = connect.will.as_ref().map_or(0, |will| will.packet.len());
        if bytes <= SMALL_WILL_BYTES {
            return Ok(());
        }
        let others = self.sessions.iter().filter(|(_, one)| *one.client_id != *client_id);
        let sizes = others.filter_map(|(_, one)| Some(one.will.as_ref()?.will.packet.len()));
        let held: usize = sizes.filter(|bytes| *bytes > SMALL_WILL_BYTES).sum();
        let max = self.settings.memory.wills_bytes();
        if held + bytes <= max {
            return Ok(());
        }
        limit_reached!(
            "mqtt: client \"{client_id}\" is rejected: wills have reached their limit of {} MiB of \
             memory. Use wills of at most {SMALL_WILL_BYTES} bytes, which always fit",
            max >> 20
        );
        Err(WILL_TOO_LARGE)
    }
}
