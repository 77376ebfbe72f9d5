//! Forwards client requests that only the controller can decide, unchanged, and relays its
//! responses.
//!
//! As on a client connection, requests to a peer are answered in order. A request sent on one peer
//! connection is never answered on a later one. While no controller is reachable, requests wait for
//! one, but no longer than their clients do.
//!
//! The controller receives the client's identity and authorizes the request against the ACLs. If
//! its release does not support ACLs, only requests from administrators are forwarded.

use super::super::connections::{Caller, Completion, PEER_BIT, is_peer_conn};
use super::super::identity::{AccessLevel, Identity};
use super::super::{Node, Output};
use super::{ACCESS_LEVEL, TOOLS_LEVEL};
use crate::peer::Message;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weir_protocol::auth::Principal;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{ConnId, NodeId, Time};
use weir_protocol::wire::{ApiKey, Frame};

/// The time that a request waits for a controller. Clients wait 30 s, and elections take 2 s.
const PARKED_MS: u64 = 10_000;
/// The maximum number of requests waiting for a controller.
const PARKED_MAX: usize = 64;

/// The bits of a virtual connection's id that count the peer's reconnects.
const ENDED_MASK: u32 = 0x3fff_ffff;

/// A client's identity, as its gateway sends it to the controller.
#[derive(Debug, Serialize, Deserialize)]
struct ForwardedIdentity {
    principal: ForwardedPrincipal,
    host: String,
    /// Whether the client has all permissions, according to its gateway.
    is_administrator: bool,
}

#[derive(Debug, Serialize, Deserialize)]
enum ForwardedPrincipal {
    Anonymous,
    User(String),
    Gateway,
}

impl ForwardedIdentity {
    fn new(identity: &Identity) -> ForwardedIdentity {
        ForwardedIdentity {
            principal: match &identity.principal {
                Principal::Anonymous => ForwardedPrincipal::Anonymous,
                Principal::User(name) => ForwardedPrincipal::User(name.as_ref().into()),
                Principal::Gateway => ForwardedPrincipal::Gateway,
            },
            host: identity.host.clone(),
            is_administrator: identity.access_level == AccessLevel::Administrator,
        }
    }

    fn identity(self) -> Identity {
        Identity {
            principal: match self.principal {
                ForwardedPrincipal::Anonymous => Principal::Anonymous,
                ForwardedPrincipal::User(name) => Principal::User(name.into()),
                ForwardedPrincipal::Gateway => Principal::Gateway,
            },
            host: self.host,
            encrypted: true,
            access_level: match self.is_administrator {
                true => AccessLevel::Administrator,
                false => AccessLevel::Client,
            },
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::node) struct Forwarded {
    /// The callers waiting for each peer's responses, in request order.
    sent: SmallMap<NodeId, VecDeque<Caller>>,
    parked: VecDeque<(Time, Caller, Bytes)>,
    /// The number of times that each peer has disconnected.
    ended: SmallMap<NodeId, u32>,
}

impl Forwarded {
    pub fn deadline(&self) -> Option<Time> {
        self.parked.front().map(|(until, ..)| *until)
    }

    /// Returns the id of a peer's current virtual connection.
    fn conn_of(&self, peer: NodeId) -> ConnId {
        let ended = self.ended.get(&peer).copied().unwrap_or(0) & ENDED_MASK;
        ConnId(PEER_BIT | u64::from(ended) << 32 | u64::from(peer.0.unsigned_abs()))
    }
}

/// Whether only the controller can handle this API.
pub(in crate::node) fn is_for_controller(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::CreateTopics
            | ApiKey::DeleteTopics
            | ApiKey::CreatePartitions
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::AlterConfigs
            | ApiKey::AlterClientQuotas
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterUserScramCredentials
            | ApiKey::ElectLeaders
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ListPartitionReassignments
            | ApiKey::DescribeQuorum
            | ApiKey::UnregisterBroker
            | ApiKey::AddRaftVoter
            | ApiKey::RemoveRaftVoter
    )
}

/// Returns the feature level that a request's records require, for APIs that older releases lack.
pub(in crate::node) fn level_for(api: ApiKey) -> Option<u16> {
    match api {
        ApiKey::AlterClientQuotas => Some(TOOLS_LEVEL),
        ApiKey::CreateAcls | ApiKey::DeleteAcls | ApiKey::AlterUserScramCredentials => {
            Some(ACCESS_LEVEL)
        }
        _ => None,
    }
}

impl Node {
    pub(in crate::node) fn controller_supports(&self, level: u16) -> bool {
        let controller = self.site.controller_id().and_then(|it| self.site.peers.get(&it));
        controller.is_none_or(|it| it.version >= level)
    }

    /// Forwards a request to the controller, or parks it until one is known.
    pub(in crate::node) fn forward(&mut self, now: Time, caller: Caller, frame: Bytes) {
        let parked = &mut self.site.forwarded.parked;
        if parked.len() >= PARKED_MAX {
            return self.close(caller);
        }
        parked.push_back((now.plus_ms(PARKED_MS), caller, frame));
        self.forward_parked(now);
    }

    /// Forwards the parked requests, if a controller is reachable.
    pub(in crate::node) fn forward_parked(&mut self, now: Time) {
        let me = self.settings.node;
        let controller = self.site.controller_id();
        let Some(controller) = controller.filter(|it| self.site.is_reachable(*it)) else {
            return;
        };
        if controller == me && !self.site.leads() {
            return;
        }
        for (_, caller, frame) in core::mem::take(&mut self.site.forwarded.parked) {
            if controller == me {
                self.dispatch_frame(now, caller, &frame);
                continue;
            }
            self.forward_to_peer(controller, caller, frame);
        }
    }

    /// Sends a request to a peer on a client's behalf. The response goes to the client's
    /// connection.
    pub(in crate::node) fn forward_to_peer(&mut self, peer: NodeId, caller: Caller, frame: Bytes) {
        let version = self.site.peers.get(&peer).map_or(0, |hello| hello.version);
        let identity = self.connections.identity(caller).cloned();
        let identity = identity.unwrap_or_else(|| Identity::unknown(&self.rights));
        let message = match version >= ACCESS_LEVEL {
            true => {
                let who = postcard::to_allocvec(&ForwardedIdentity::new(&identity));
                let who = who.expect("a name has no type that postcard lacks");
                Message::ClientRequest(who.into(), Vec::from([frame]))
            }
            false if identity.access_level == AccessLevel::Administrator => Message::Request(frame),
            false => {
                log::warn!(
                    "{} from {user:?} is refused: the controller (gateway {}) runs an older \
                     release that does not support ACLs",
                    caller.api.name(),
                    peer.0,
                    user = identity.principal.name()
                );
                return self.close(caller);
            }
        };
        self.site.forwarded.sent.entry(peer).or_default().push_back(caller);
        self.send_to_peer(peer, message);
    }

    pub(super) fn expire_parked(&mut self, now: Time) {
        while let Some(&(until, caller, _)) = self.site.forwarded.parked.front()
            && until <= now
        {
            self.site.forwarded.parked.pop_front();
            self.close(caller);
        }
    }

    /// Fails the requests in flight to a disconnected peer. Their outcome is unknown, so clients
    /// must retry.
    pub(super) fn fail_forwarded(&mut self, peer: NodeId) {
        for caller in self.site.forwarded.sent.remove(&peer).into_iter().flatten() {
            self.close(caller);
        }
        let conn = self.site.forwarded.conn_of(peer);
        self.connections.remove(conn);
        let ended = self.site.forwarded.ended.entry(peer).or_default();
        *ended = ended.wrapping_add(1);
    }

    /// Handles a request that a peer has forwarded. Older releases omit the client's identity.
    pub(super) fn on_client_request(
        &mut self,
        now: Time,
        from: NodeId,
        who: Option<&Bytes>,
        frame: &Bytes,
    ) {
        let conn = self.site.forwarded.conn_of(from);
        // The peer expects a response to every request, even a malformed one.
        let who = who.map(|who| match postcard::from_bytes::<ForwardedIdentity>(who) {
            Ok(who) => who.identity(),
            Err(_) => Identity::unknown(&self.rights),
        });
        self.on_request(now, conn, frame, who);
    }

    pub(super) fn on_forwarded_response(&mut self, from: NodeId, frame: Bytes) {
        let sent = self.site.forwarded.sent.get_mut(&from);
        let Some(caller) = sent.and_then(VecDeque::pop_front) else { return };
        // An empty response means that the peer would have closed the connection.
        if frame.is_empty() {
            return self.close(caller);
        }
        let size = (frame.len() as u32).to_be_bytes();
        let frame = Frame(Vec::from([Bytes::copy_from_slice(&size), frame]));
        let Caller { conn, sequence, .. } = caller;
        if let Some(connection) = self.connections.get_mut(conn) {
            connection.complete(conn, sequence, Completion::Reply(frame), &mut self.outputs);
        }
    }
}

/// Redirects an output for a peer's client to that peer.
pub(in crate::node) fn to_peer(output: Output) -> Output {
    let peer = |conn: ConnId| NodeId(conn.0 as u32 as i32);
    match output {
        Output::Reply { conn, frame } if is_peer_conn(conn) => {
            let bytes: Vec<u8> = frame.0.iter().flatten().copied().skip(4).collect();
            Output::Send { to: peer(conn), message: Message::Response(bytes.into()) }
        }
        Output::Close { conn } | Output::NoReply { conn } if is_peer_conn(conn) => {
            Output::Send { to: peer(conn), message: Message::Response(Bytes::new()) }
        }
        other => other,
    }
}
