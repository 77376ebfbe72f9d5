//! Client connections and their requests in progress, which are answered in arrival order.
//!
//! Kafka clients match responses to requests by order. Each request reserves a slot. Its response
//! is placed in the slot when it is ready, and sent once all earlier responses have been sent.

pub(super) use super::caller::{Caller, Completion};

use super::Output;
use super::identity::{Identity, Permissions};
use super::settings::Settings;
use crate::metadata::Broker;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use weir_protocol::auth::{Authorizer, Principal};
use weir_protocol::client_ids::{
    MIRROR_CLIENT_ID, MQTT_CLIENT_ID, QUERY_CLIENT_ID, SINK_CLIENT_ID,
};
use weir_protocol::haste::Pacing;
use weir_protocol::types::{ConnId, Time};
use weir_protocol::wire::ApiKey;

/// Marks the id of a virtual connection that carries the client requests forwarded by a peer. The
/// controller has one per peer.
pub(super) const PEER_BIT: u64 = 1 << 63;

/// Marks the id of an internal connection, which carries one request that the node itself has sent.
pub(super) const INTERNAL_BIT: u64 = 1 << 62;

pub(super) fn is_internal_conn(conn: ConnId) -> bool {
    conn.0 & INTERNAL_BIT != 0 && !is_peer_conn(conn)
}

pub(super) fn is_peer_conn(conn: ConnId) -> bool {
    conn.0 & PEER_BIT != 0
}

#[derive(Debug)]
enum Slot {
    /// The response is pending. A forwarded request carries the identity of the peer's client,
    /// which overrides that of the connection.
    Waiting(Option<Box<Identity>>),
    Completion(Completion),
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    pub client_id: String,
    pub software: String,
    pub identity: Identity,
    /// The name or address that a TLS client connected to.
    pub dialed_host: Option<String>,
    /// The SASL mechanism of the last successful login, if the client used a password.
    pub sasl_mechanism: Option<&'static str>,
    /// The number of requests received, which is also the sequence number of the next one.
    pub requests: u64,
    /// Whether the client has produced or fetched.
    pub has_records: bool,
    /// Bytes of fetch responses that have not been charged to a quota yet.
    pub fetched_bytes: usize,
    pub pacing: Pacing,
    /// Whether its last produce request was left to wait for the flush budget.
    pub has_patient_writes: bool,
    /// The device for which an MQTT broker has last hurried a request.
    pub on_behalf_of: Option<String>,
    /// One slot per request, starting at the oldest whose response has not been sent.
    slots: VecDeque<Slot>,
    /// The connection is being closed, and gets no further responses.
    closing: bool,
}

impl Connection {
    pub fn waiting(&self) -> usize {
        self.slots.len()
    }

    /// Fills a slot, and emits all responses that are now next in order.
    pub fn complete(
        &mut self,
        conn: ConnId,
        sequence: u64,
        completion: Completion,
        outputs: &mut VecDeque<Output>,
    ) {
        let first = self.requests - self.slots.len() as u64;
        let at = sequence.checked_sub(first).and_then(|at| usize::try_from(at).ok());
        if let Some(slot) = at.and_then(|at| self.slots.get_mut(at)) {
            *slot = Slot::Completion(completion);
        }
        while let Some(Slot::Completion(_)) = self.slots.front() {
            let Some(Slot::Completion(completion)) = self.slots.pop_front() else { return };
            let output = match completion {
                Completion::Reply(frame) => Output::Reply { conn, frame },
                Completion::NoReply => Output::NoReply { conn },
                // A peer's clients share one connection, which must stay open.
                Completion::Close if is_peer_conn(conn) => Output::Close { conn },
                Completion::Close => {
                    self.close();
                    Output::Close { conn }
                }
                Completion::Last(frame) => {
                    self.close();
                    outputs.push_back(Output::Reply { conn, frame });
                    Output::Close { conn }
                }
            };
            outputs.push_back(output);
        }
    }

    fn close(&mut self) {
        self.slots.clear();
        self.closing = true;
    }
}

#[derive(Debug, Default)]
pub(super) struct Connections {
    by_id: BTreeMap<ConnId, Connection>,
    /// Responses to the requests that the node has sent to itself.
    internal_responses: VecDeque<Output>,
    now: Time,
}

impl Connections {
    pub fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    /// The time of the current input, on the clock of [`Pacing`].
    pub fn now_ms(&self) -> u32 {
        (self.now.0 / 1_000_000) as u32
    }

    /// The name under which a connection's wear of the card is reported. It may be empty.
    pub fn name_of(&self, conn: ConnId) -> &str {
        let Some(connection) = self.by_id.get(&conn) else { return "" };
        let is_own = is_internal_conn(conn) || is_peer_conn(conn) || self.is_for_devices(conn);
        let client_id = match connection.client_id.as_str() {
            _ if is_own => "",
            "" if !self.is_background(conn) => "without an id",
            client_id => client_id,
        };
        connection.on_behalf_of.as_deref().unwrap_or(client_id)
    }

    pub fn open(&mut self, conn: ConnId, identity: Identity, dialed_host: Option<String>) {
        let connection = self.by_id.entry(conn).or_default();
        (connection.identity, connection.dialed_host) = (identity, dialed_host);
    }

    /// The client id of a connection from one of the site's gateways. Any client can send any
    /// client id, so the principal must be a gateway too.
    pub fn gateway_client_id(&self, conn: ConnId) -> Option<&str> {
        let connection = self.get(conn).filter(|it| it.identity.principal == Principal::Gateway)?;
        Some(&connection.client_id)
    }

    /// Whether the connection belongs to the MQTT broker of one of the site's gateways.
    pub fn is_for_devices(&self, conn: ConnId) -> bool {
        self.gateway_client_id(conn) == Some(MQTT_CLIENT_ID)
    }

    /// Whether a connection serves the gateway's own work, which no device is waiting for.
    pub fn is_background(&self, conn: ConnId) -> bool {
        self.gateway_client_id(conn).is_some_and(|id| id != MQTT_CLIENT_ID)
    }

    pub fn measures_lag(&self, conn: ConnId) -> bool {
        matches!(self.gateway_client_id(conn), Some(MIRROR_CLIENT_ID | SINK_CLIENT_ID))
    }

    pub fn is_for_queries(&self, conn: ConnId) -> bool {
        self.gateway_client_id(conn) == Some(QUERY_CLIENT_ID)
    }

    /// Whether a client uses the MQTT broker's client id, regardless of its principal.
    pub fn claims_to_be_for_devices(&self, conn: ConnId) -> bool {
        self.by_id.get(&conn).is_some_and(|connection| connection.client_id == MQTT_CLIENT_ID)
    }

    /// Reserves a response slot for a request and returns its sequence number, or `None` if the
    /// connection is closing.
    pub fn open_slot(
        &mut self,
        conn: ConnId,
        client_id: Option<&str>,
        identity: Option<Identity>,
    ) -> Option<u64> {
        let connection = self.by_id.entry(conn).or_default();
        if connection.closing {
            return None;
        }
        if let Some(client_id) = client_id.filter(|id| *id != connection.client_id) {
            connection.client_id = client_id.into();
        }
        connection.slots.push_back(Slot::Waiting(identity.map(Box::new)));
        connection.requests += 1;
        Some(connection.requests - 1)
    }

    /// Completes a request, unless its connection has been closed. Holds back the responses to the
    /// node's own requests for [`Connections::take_internal_responses`].
    pub fn route_completion(
        &mut self,
        caller: Caller,
        completion: Completion,
        outputs: &mut VecDeque<Output>,
    ) {
        let now_ms = self.now_ms();
        let outputs =
            if is_internal_conn(caller.conn) { &mut self.internal_responses } else { outputs };
        if let Some(connection) = self.by_id.get_mut(&caller.conn) {
            if matches!(caller.api, ApiKey::Produce | ApiKey::OffsetCommit) {
                connection.pacing.answer(now_ms);
            }
            connection.complete(caller.conn, caller.sequence, completion, outputs);
        }
    }

    pub fn has_internal_responses(&self) -> bool {
        !self.internal_responses.is_empty()
    }

    pub fn take_internal_responses(&mut self) -> VecDeque<Output> {
        core::mem::take(&mut self.internal_responses)
    }

    /// Applies changed users and ACLs to all connections, and closes those of deleted users.
    pub fn reauthorize(&mut self, rights: &Authorizer, outputs: &mut VecDeque<Output>) {
        for (conn, connection) in &mut self.by_id {
            connection.identity.reauthorize(rights);
            let is_gone = match &connection.identity.principal {
                Principal::User(name) => {
                    connection.sasl_mechanism.is_some() && !rights.has_user(name)
                }
                _ => false,
            };
            if is_gone && !connection.closing {
                connection.close();
                outputs.push_back(Output::Close { conn: *conn });
            }
        }
    }

    /// Closes the connections of all clients, without responding to their pending requests.
    pub fn close_all(&mut self, outputs: &mut VecDeque<Output>) {
        for (&conn, connection) in &mut self.by_id {
            if !connection.closing && !is_peer_conn(conn) {
                connection.close();
                outputs.push_back(Output::Close { conn });
            }
        }
    }

    /// Returns the identity of a request's client, or `None` if it has disconnected.
    pub fn identity(&self, caller: Caller) -> Option<&Identity> {
        let connection = self.by_id.get(&caller.conn)?;
        let first = connection.requests - connection.slots.len() as u64;
        let at = caller.sequence.checked_sub(first).and_then(|at| usize::try_from(at).ok());
        match at.and_then(|at| connection.slots.get(at)) {
            Some(Slot::Waiting(Some(identity))) => Some(identity),
            _ => Some(&connection.identity),
        }
    }

    /// Returns the permissions of a request's client.
    pub fn permissions<'a>(&'a self, caller: Caller, rights: &'a Authorizer) -> Permissions<'a> {
        Permissions::new(self.identity(caller), rights)
    }

    /// Returns a gateway's advertised host for the kind of listener that the client is using.
    pub fn host_for(&self, settings: &Settings, caller: Caller, gateway: &Broker) -> String {
        let tls_host = self.tls_client(caller).and_then(|client| {
            if gateway.node != settings.node {
                return gateway.tls_host();
            }
            let own = settings.advertised_tls.as_ref()?;
            own.host.as_deref().or(client.dialed_host.as_deref())
        });
        tls_host.unwrap_or(&gateway.kafka.0).into()
    }

    /// Returns the port that goes with [`Connections::host_for`]. A gateway of an older release
    /// publishes no TLS port, so it is assumed to use the same one as this gateway.
    pub fn port_for(&self, settings: &Settings, caller: Caller, gateway: &Broker) -> i32 {
        let own = settings.advertised_tls.as_ref().map(|tls| tls.port);
        let other = gateway.tls_port().filter(|_| gateway.node != settings.node);
        let tls_port = self.tls_client(caller).and(other.or(own));
        i32::from(tls_port.unwrap_or(gateway.kafka.1))
    }

    /// The caller's connection, if it uses TLS. The gateway's own clients count as encrypted, but
    /// do not use TLS.
    fn tls_client(&self, caller: Caller) -> Option<&Connection> {
        self.get(caller.conn).filter(|connection| {
            connection.identity.encrypted && connection.identity.principal != Principal::Gateway
        })
    }

    pub fn get_mut(&mut self, conn: ConnId) -> Option<&mut Connection> {
        self.by_id.get_mut(&conn)
    }

    pub fn get(&self, conn: ConnId) -> Option<&Connection> {
        self.by_id.get(&conn)
    }

    pub fn remove(&mut self, conn: ConnId) {
        self.by_id.remove(&conn);
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnId, &Connection)> {
        self.by_id.iter().map(|(id, connection)| (*id, connection))
    }
}
