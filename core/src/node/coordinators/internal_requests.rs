//! Requests between coordinators and partition leaders, in Kafka's protocol. Local requests use an
//! internal connection, and remote ones the peer connection. Each request has its own connection
//! id, because responses on one connection would wait for each other.

use super::super::connections::{Caller, OWN, is_own};
use super::super::{Node, Output};
use super::Asked;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::types::{ConnId, NodeId, Time};
use weir_protocol::wire::txn::ListTransactionsRequest;
use weir_protocol::wire::{self, Frame, Request};

const LIST_VERSION: i16 = 1;

impl Node {
    pub(super) fn ask_gateway<R: Request>(
        &mut self,
        now: Time,
        gateway: NodeId,
        (request, version): (&R, i16),
        asked: Asked,
    ) {
        self.coordinators.last_asked += 1;
        let conn = ConnId(OWN | self.coordinators.last_asked);
        self.coordinators.asked_gateways.insert(conn, asked);
        let frame = Bytes::from(unframed(&wire::encode_request(request, version, 0, None)));
        if gateway == self.settings.node {
            return self.on_request(now, conn, &frame, None);
        }
        let Some(sequence) = self.connections.open_slot(conn, None, None) else { return };
        let api = R::API_KEY;
        let caller = Caller { conn, sequence, api, version, correlation_id: 0, throttle_ms: 0 };
        self.ask_peer(gateway, caller, frame);
    }

    pub(in crate::node) fn ask_for_transactions(
        &mut self,
        now: Time,
        gateway: NodeId,
        request: &ListTransactionsRequest,
    ) {
        self.ask_gateway(now, gateway, (request, LIST_VERSION), Asked::Transactions);
    }

    /// Handles the responses to requests that this gateway has sent to itself. This happens
    /// immediately, so that dependent writes share the same log commit.
    pub(in crate::node) fn take_own_answers(&mut self, now: Time) -> bool {
        let any = self.connections.has_own_answers();
        while self.connections.has_own_answers() {
            for output in self.connections.take_own_answers() {
                self.own_answer(now, output);
            }
            self.poll_coordinators(now);
        }
        any
    }

    /// Consumes an output that responds to one of the node's own requests, and returns any other
    /// output.
    pub(in crate::node) fn own_answer(&mut self, now: Time, output: Output) -> Option<Output> {
        match output {
            Output::Reply { conn, frame } if is_own(conn) => {
                self.on_gateway_answered(now, conn, Some(&frame));
            }
            Output::Close { conn } if is_own(conn) => self.on_gateway_answered(now, conn, None),
            Output::Mute { conn, .. } if is_own(conn) => {}
            other => return Some(other),
        }
        None
    }

    fn on_gateway_answered(&mut self, now: Time, conn: ConnId, frame: Option<&Frame>) {
        self.connections.remove(conn);
        match self.coordinators.asked_gateways.remove(&conn) {
            Some(Asked::Markers(asked)) => self.on_markers_answered(now, asked, frame),
            Some(Asked::Enrolment(asked)) => self.on_enrolment_answered(now, asked, frame),
            Some(Asked::Transactions) => {
                let response = answer_of::<ListTransactionsRequest>(frame, LIST_VERSION);
                self.on_transactions_told(now, response);
            }
            Some(Asked::Share(place, number, question)) => {
                self.on_share_question_answered(now, (&place, number), question, frame);
            }
            Some(Asked::StreamsTopics(group)) => self.on_streams_topics_created(&group, frame),
            None => {}
        }
    }
}

/// Returns a frame's bytes without the size prefix.
fn unframed(frame: &Frame) -> Vec<u8> {
    frame.0.iter().flatten().copied().skip(4).collect()
}

/// Decodes a response. Returns `None` if the connection was closed or the response is malformed.
pub(super) fn answer_of<R: Request>(frame: Option<&Frame>, version: i16) -> Option<R::Response> {
    let bytes = unframed(frame?);
    wire::decode_response::<R>(&bytes.into(), version).ok().map(|(_, response)| response)
}
