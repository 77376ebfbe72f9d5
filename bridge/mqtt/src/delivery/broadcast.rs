//! Sends a QoS 0 message to many subscribers by copying one encoded packet.
//!
//! This is a shortcut for [`Outlet::send`] in the common case: the subscriber is ready, and its
//! packet has nothing of its own, such as a subscription identifier or a topic alias.

use super::Outputs;
use super::message::{Message, PacketFields};
use super::outlet::Outlet;
use super::queue::Terms;
use super::subscriber::Subscriber;
use weir_packet::Version;

/// The packet of the message that is being distributed.
#[derive(Debug, Default)]
pub(super) struct Broadcast {
    /// The protocol version and the retain flag that `packet` was encoded with.
    encoded_for: Option<(Version, bool)>,
    packet: Vec<u8>,
    /// Whether no ACL can keep the message from a subscriber.
    is_public: bool,
}

impl Broadcast {
    /// Begins the next message.
    pub fn reset(&mut self, outputs: &mut Outputs) {
        (self.encoded_for, self.is_public) = (None, outputs.access.allows_everything());
    }

    /// Returns `false`, having sent nothing, if the shortcut does not apply. The terms must be
    /// [plain](Terms::plain), and no older message may be waiting for the subscriber.
    #[inline]
    pub fn send(
        &mut self,
        (subscriber, terms): (&Subscriber, &Terms),
        message: &Message,
        outlet: &mut Outlet,
        outputs: &mut Outputs,
    ) -> bool {
        let Some(online) = &subscriber.online else { return false };
        let (link, bytes_max) = (&online.link, outlet.capacity.output_bytes_max());
        if link.bridge.is_some()
            || message.size() >= bytes_max
            || !online.staged.is_empty()
            || outlet.gaps.unreported(&subscriber.client_id) > 0
            || !self.is_public && !message.is_allowed(outputs, link.connection)
        {
            return false;
        }
        if self.encoded_for != Some((link.version, terms.retain)) {
            self.encode(&message.aged(outputs.clock.wall_ms), link.version, terms.retain);
        }
        let Some(connection) = outputs.connections.writer(link.connection) else { return false };
        if connection.socket().output_len() >= bytes_max
            || connection.limits().outgoing_aliases_max() > 0
            || self.packet.len() > link.packet_bytes_max as usize
        {
            return false;
        }
        connection.socket_mut().output().extend_from_slice(&self.packet);
        outlet.capacity.count_output(connection);
        outlet.counts.delivered += 1;
        outlet.counts.delivered_bytes += message.payload.len() as u64;
        true
    }

    fn encode(&mut self, message: &Message, version: Version, retain: bool) {
        let copy = PacketFields { version, retain, ..PacketFields::default() };
        self.packet.clear();
        message.write(&copy, &mut self.packet);
        self.encoded_for = Some((version, retain));
    }
}
