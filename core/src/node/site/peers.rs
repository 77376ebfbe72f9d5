//! Messages from and to the other gateways of the site.

use super::super::changes::{ControllerRequest, Requester};
use super::super::{Node, Output};
use super::SiteMembership;
use crate::node::replication::Response;
use crate::peer::Message;
use crate::peer::handshake::Hello;
use crate::replica::Fetch;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use weir_protocol::types::{NodeId, Time};

impl SiteMembership {
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// Whether a request can be sent to a gateway: it is this one, or a connected peer.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.node || self.is_connected(node)
    }
}

impl Node {
    pub(in crate::node) fn on_peer_up(&mut self, now: Time, node: NodeId, hello: Hello) {
        if !self.supports_level(node, hello.version) || self.turns_away(now, &hello) {
            return;
        }
        self.site.peers.insert(node, hello);
        self.site.quorum.iter_mut().for_each(|quorum| quorum.set_connected(node, true));
        self.site.successors.on_reconnected(node);
        self.on_replica_peer_up(now, node);
        self.site.requests.expedite_heartbeat();
        self.forward_parked(now);
        self.release_metadata_requests(now);
    }

    pub(in crate::node) fn on_peer_down(&mut self, now: Time, node: NodeId) {
        self.site.peers.remove(&node);
        self.site.quorum.iter_mut().for_each(|quorum| quorum.set_connected(node, false));
        self.site.successors.on_disconnected(now, node);
        if let Some(controller) = &mut self.site.controller {
            controller.disconnected(now, node);
        }
        self.on_replica_peer_down(now, node);
        self.fail_controller_requests(now, |controller| controller == node);
        self.fail_forwarded(node);
    }

    pub(in crate::node) fn send_to_peer(&mut self, to: NodeId, message: Message) {
        self.outputs.push_back(Output::Send { to, message });
    }

    pub(in crate::node) fn on_peer(&mut self, now: Time, from: NodeId, message: Message) {
        // Until it has registered, a read-only gateway may have a temporary image.
        if !self.site.is_connected(from) || self.is_read_only() && !self.start.is_joined() {
            return;
        }
        self.note_alive(now, from);
        match message {
            Message::Ping => {}
            Message::Quorum(bytes) => {
                if let Some(message) = decode(from, &bytes)
                    && let Some(quorum) = &mut self.site.quorum
                {
                    quorum.handle(now, from, message);
                    self.poll_quorum(now);
                }
            }
            Message::Ask(bytes) => {
                if let Some((id, controller_request)) =
                    well_formed(from, ControllerRequest::decode(&bytes))
                    && self.site.leads()
                {
                    self.on_gateway_request(now, Requester::Peer(from, id), controller_request);
                }
            }
            Message::Told(bytes) => {
                if let Some((id, response)) = decode(from, &bytes) {
                    self.on_controller_response(now, from, id, response);
                }
            }
            Message::Fetch(bytes) => {
                if let Some((number, fetch)) = well_formed(from, Fetch::decode(&bytes)) {
                    self.on_replica_fetch(now, from, number, fetch);
                }
            }
            Message::Records(head, records) => {
                let records = records.into_iter().next().unwrap_or_default();
                if let Some(response) = well_formed(from, Response::decode(&head, records)) {
                    self.on_replica_response(now, from, response);
                }
            }
            Message::RangeFetch(bytes) => {
                if let Some((number, fetch)) = decode(from, &bytes) {
                    let Node { image, log, replicas, repair_server, outputs, .. } = self;
                    outputs.extend(
                        repair_server.on_request(image, log, replicas, from, number, fetch),
                    );
                }
            }
            Message::Range(head, records) => {
                if let Some(response) = decode(from, &head) {
                    let records = records.into_iter().next().unwrap_or_default();
                    self.on_range_response(now, from, response, records);
                }
            }
            Message::Request(frame) => self.on_client_request(now, from, None, &frame),
            Message::ClientRequest(who, frame) => {
                let frame = frame.into_iter().next().unwrap_or_default();
                self.on_client_request(now, from, Some(&who), &frame);
            }
            Message::Response(frame) => self.on_forwarded_response(from, frame),
        }
    }

    /// Notes that a peer is alive, if its incarnation is the registered one.
    fn note_alive(&mut self, now: Time, from: NodeId) {
        let known = self.image.broker(from).map(|broker| broker.incarnation);
        let current = self.site.peers.get(&from).map(|hello| hello.incarnation);
        if known.is_none() || known != current {
            return;
        }
        self.site.last_seen.insert(from, now);
        self.renew_lease(now, from);
        if let Some(controller) = &mut self.site.controller {
            controller.heard(now, from);
        }
    }
}

fn decode<T: DeserializeOwned>(from: NodeId, bytes: &Bytes) -> Option<T> {
    well_formed(from, postcard::from_bytes(bytes))
}

fn well_formed<T>(from: NodeId, decoded: postcard::Result<T>) -> Option<T> {
    decoded.inspect_err(|_| log::warn!("ignoring a malformed message from gateway {}", from.0)).ok()
}
