//! Requests between coordinators and partition leaders, in Kafka's protocol. Local requests use an
//! internal connection, and remote ones the peer connection. Each request has its own connection
//! id, because responses on one connection would wait for each other.

use super::super::connections::{Caller, INTERNAL_BIT, is_internal_conn};
use super::super::{Node, Output};
use super::InternalRequest;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::types::{ConnId, NodeId, Time};
use weir_protocol::wire::txn::ListTransactionsRequest;
use weir_protocol::wire::{self, Frame, Request};

const LIST_VERSION: i16 = 1;

impl Node {
    pub(super) fn send_internal_request<R: Request>(
        &mut self,
        now: Time,
        gateway: NodeId,
        (request, version): (&R, i16),
        pending: InternalRequest,
    ) {
        self.coordinators.last_internal_id += 1;
        let conn = ConnId(INTERNAL_BIT | self.coordinators.last_internal_id);
        self.coordinators.internal_requests.insert(conn, pending);
        let frame = Bytes::from(unframed(&wire::encode_request(request, version, 0, None)));
        if gateway == self.settings.node {
            return self.on_request(now, conn, &frame, None);
        }
        let Some(sequence) = self.connections.open_slot(conn, None, None) else { return };
        let api = R::API_KEY;
        let (correlation_id, throttle_ms, is_patient) = (0, 0, false);
        let caller =
            Caller { conn, sequence, api, version, correlation_id, throttle_ms, is_patient };
        self.forward_to_peer(gateway, caller, frame);
    }

    pub(in crate::node) fn send_list_transactions(
        &mut self,
        now: Time,
        gateway: NodeId,
        request: &ListTransactionsRequest,
    ) {
        let pending = InternalRequest::Transactions;
        self.send_internal_request(now, gateway, (request, LIST_VERSION), pending);
    }

    /// Handles the responses to requests that this gateway has sent to itself. This happens
    /// immediately, so that dependent writes share the same log commit.
    pub(in crate::node) fn take_internal_responses(&mut self, now: Time) -> bool {
        let any = self.connections.has_internal_responses();
        while self.connections.has_internal_responses() {
            for output in self.connections.take_internal_responses() {
                self.intercept_internal(now, output);
            }
            self.poll_coordinators(now);
        }
        any
    }

    /// Consumes an output that responds to one of the node's own requests, and returns any other
    /// output.
    pub(in crate::node) fn intercept_internal(
        &mut self,
        now: Time,
        output: Output,
    ) -> Option<Output> {
        match output {
            Output::Reply { conn, frame } if is_internal_conn(conn) => {
                self.on_internal_response(now, conn, Some(&frame));
            }
            Output::Close { conn } if is_internal_conn(conn) => {
                self.on_internal_response(now, conn, None)
            }
            Output::Mute { conn, .. } if is_internal_conn(conn) => {}
            other => return Some(other),
        }
        None
    }

    fn on_internal_response(&mut self, now: Time, conn: ConnId, frame: Option<&Frame>) {
        self.connections.remove(conn);
        match self.coordinators.internal_requests.remove(&conn) {
            Some(InternalRequest::Markers(pending)) => {
                self.on_markers_response(now, pending, frame)
            }
            Some(InternalRequest::PartitionAddition(pending)) => {
                self.on_verification_response(now, pending, frame)
            }
            Some(InternalRequest::Transactions) => {
                let response = decode_response_to::<ListTransactionsRequest>(frame, LIST_VERSION);
                self.on_transactions_listed(now, response);
            }
            Some(InternalRequest::Share(share, number, kind)) => {
                self.on_share_response(now, (&share, number), kind, frame);
            }
            Some(InternalRequest::StreamsTopics(group)) => {
                self.on_streams_topics_created(&group, frame)
            }
            None => {}
        }
    }
}

/// Returns a frame's bytes without the size prefix.
fn unframed(frame: &Frame) -> Vec<u8> {
    frame.0.iter().flatten().copied().skip(4).collect()
}

/// Decodes a response. Returns `None` if the connection was closed or the response is malformed.
pub(in crate::node) fn decode_response_to<R: Request>(
    frame: Option<&Frame>,
    version: i16,
) -> Option<R::Response> {
    let bytes = unframed(frame?);
    wire::decode_response::<R>(&bytes.into(), version).ok().map(|(_, response)| response)
}
