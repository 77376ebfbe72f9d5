//! Requests from a gateway to the controller, which may be a peer or the gateway itself.
//!
//! | request | when | without a response |
//! |---|---|---|
//! | register | this incarnation is not in the image | retried with each heartbeat |
//! | heartbeat | often while joining or leaving, otherwise occasionally | retried |
//! | leave in-sync sets | local records were lost to damage | retried at the next check |
//! | change in-sync sets | a leader requests a change | the leader retries |
//! | producer ids | none are left | waiting clients are told to retry |
//! | create topics | a client looked up a missing topic | the client retries |
//! | update the TLS address | the image has a different one | retried after a delay |
//!
//! Pending requests are lost when the connection or the controller is. Any message shows the
//! controller that a gateway is alive. Heartbeats additionally report that the gateway has applied
//! its registration, and that it wants to stop.

use super::super::changes::{
    Change, Continuation, ControllerRequest, ControllerResponse, OnApplied, Requester,
};
use super::super::{Node, read_only};
use super::TRANSACTIONS_LEVEL;
use super::rollback::Rollback;
use crate::metadata::controller::{Heartbeat, Registration};
use crate::peer::Message;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{NodeId, Time};

/// The heartbeat interval while a gateway is joining or leaving, and otherwise.
const HEARTBEAT_MS: u64 = 300;
const HEARTBEAT_IDLE_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub(in crate::node) struct ControllerRequests {
    last: u64,
    /// Requests in flight, with the controller that each was sent to.
    open: BTreeMap<u64, (NodeId, Continuation)>,
    /// Actions waiting until the entry with that index has been applied to the image.
    until: SmallMap<u64, Vec<OnApplied>>,
    heartbeat: Time,
    /// The earliest time to publish the TLS address again.
    tls_address: Time,
    /// The last logged reason that the controller rejected this gateway's registration.
    refused: String,
    /// Whether this gateway is shutting down, and whether the controller has allowed it to.
    pub stopping: bool,
    pub may_stop: bool,
}

impl ControllerRequests {
    /// Request ids start at a different value in each incarnation, because responses to the
    /// previous one may still arrive.
    pub fn new(incarnation: [u8; 16]) -> ControllerRequests {
        let [a, b, c, d, ..] = incarnation;
        let last = u64::from(u32::from_le_bytes([a, b, c, d])) << 32;
        ControllerRequests { last, ..ControllerRequests::default() }
    }

    pub fn deadline(&self) -> Time {
        self.heartbeat
    }

    /// Makes the next heartbeat due immediately.
    pub fn expedite_heartbeat(&mut self) {
        self.heartbeat = Time::ZERO;
    }
}

impl Node {
    pub(in crate::node) fn call_controller(
        &mut self,
        now: Time,
        controller_request: ControllerRequest,
        after: Continuation,
    ) {
        let me = self.settings.node;
        let controller = self.site.controller_id();
        let controller =
            controller.filter(|it| self.site.is_reachable(*it) && !self.is_read_only());
        let Some(controller) = controller else {
            return self.on_controller_request_failed(now, after);
        };
        self.site.requests.last += 1;
        let id = self.site.requests.last;
        self.site.requests.open.insert(id, (controller, after));
        if controller == me {
            return self.on_gateway_request(now, Requester::Own(id), controller_request);
        }
        self.send_to_peer(controller, Message::Ask(controller_request.encode(id).into()));
    }

    /// Queues a gateway's request on this gateway, which is the controller.
    pub(super) fn on_gateway_request(
        &mut self,
        now: Time,
        requester: Requester,
        controller_request: ControllerRequest,
    ) {
        match controller_request {
            ControllerRequest::CreateTransactions => self.require_level(now, TRANSACTIONS_LEVEL),
            ControllerRequest::Level(level) => self.require_level(now, level),
            _ => {}
        }
        self.change(now, Change::FromGateway(requester, controller_request));
    }

    /// Sends the controller's response to the gateway that made the request.
    pub(in crate::node) fn respond_to_gateway(
        &mut self,
        now: Time,
        requester: Requester,
        response: ControllerResponse,
    ) {
        match requester {
            Requester::Own(id) => {
                self.on_controller_response(now, self.settings.node, id, response)
            }
            Requester::Peer(node, id) => {
                let bytes = postcard::to_allocvec(&(id, response));
                let bytes = bytes.expect("what is told has no type that postcard lacks");
                self.send_to_peer(node, Message::Told(bytes.into()));
            }
        }
    }

    pub(super) fn on_controller_response(
        &mut self,
        now: Time,
        from: NodeId,
        id: u64,
        response: ControllerResponse,
    ) {
        if matches!(response, ControllerResponse::Retired) {
            return self.on_retired(from);
        }
        let requested = self.site.requests.open.remove(&id);
        let Some((_, after)) = requested.filter(|(controller, _)| *controller == from) else {
            return;
        };
        match (response, after) {
            (ControllerResponse::Done(index), Continuation::OnApplied(then))
                if index > self.site.applied =>
            {
                self.site.requests.until.entry(index).or_default().push(then);
            }
            (ControllerResponse::Done(_), Continuation::OnApplied(then)) => {
                self.run_action(now, then)
            }
            (ControllerResponse::Registered(Err(why)), _) => {
                if self.site.requests.refused != why {
                    log::error!(
                        "the controller (gateway {}) refused to register this gateway: {why}",
                        from.0
                    );
                }
                self.site.requests.refused = why;
            }
            (ControllerResponse::HeartbeatReply(Ok(standing)), _) => {
                self.site.requests.may_stop |= standing.may_stop && self.site.requests.stopping;
                self.leave(now);
            }
            (ControllerResponse::Altered(altered), Continuation::AlterPartitions(mut numbers)) => {
                let mut results = altered.unwrap_or_default().into_iter();
                numbers.retain(|_| results.next() != Some(Ok(())));
                self.on_alter_partitions_done(now, numbers);
            }
            (ControllerResponse::ProducerIds(Ok(block)), _) => self.on_producer_ids(now, block),
            (ControllerResponse::Failed, after) | (_, after @ Continuation::ProducerIds) => {
                self.on_controller_request_failed(now, after)
            }
            _ => {}
        }
    }

    /// Fails a request that could not be delivered to a controller.
    fn on_controller_request_failed(&mut self, now: Time, after: Continuation) {
        match after {
            Continuation::Nothing => {}
            Continuation::OnApplied(then) => self.run_action(now, then),
            Continuation::ProducerIds if self.is_read_only() => {
                self.on_no_producer_ids(read_only::CODE)
            }
            Continuation::ProducerIds => {
                self.on_no_producer_ids(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
            Continuation::AlterPartitions(numbers) => self.on_alter_partitions_done(now, numbers),
        }
    }

    /// Fails the requests sent to gateways that have disconnected or are no longer the controller.
    pub(in crate::node) fn fail_controller_requests(
        &mut self,
        now: Time,
        gone: impl Fn(NodeId) -> bool,
    ) {
        let open = core::mem::take(&mut self.site.requests.open).into_iter();
        let (failed, open): (BTreeMap<_, _>, _) = open.partition(|(_, (to, _))| gone(*to));
        self.site.requests.open = open;
        for (_, after) in failed.into_values() {
            self.on_controller_request_failed(now, after);
        }
    }

    /// Runs the actions that were waiting for entries up to `index` to be applied.
    pub(super) fn after_applied(&mut self, now: Time, index: u64) {
        let mut due = Vec::new();
        self.site.requests.until.retain(|until, actions| {
            if *until <= index {
                due.append(actions);
            }
            *until > index
        });
        for then in due {
            self.run_action(now, then);
        }
    }

    /// Publishes the address for TLS clients, because each gateway lists all gateways.
    pub(super) fn publish_tls_address(&mut self, now: Time) {
        let (me, tls) = (self.settings.node, self.settings.advertised_tls.as_ref());
        let port = tls.map(|tls| tls.port);
        let host = tls.and_then(|tls| tls.host.as_deref());
        let host = host.filter(|host| *host != self.settings.advertised_host);
        let Some(own) = self.image.broker(me).filter(|own| !own.fenced) else { return };
        if (own.tls_host(), own.tls_port()) != (host, port)
            && now >= self.site.requests.tls_address
            && self.controller_supports(TRANSACTIONS_LEVEL)
            && self.image.brokers().count() > 1
        {
            let (epoch, host) = (own.epoch, host.map(String::from));
            let controller_request = ControllerRequest::TlsAddress { node: me, epoch, port, host };
            self.site.requests.tls_address = now.plus_ms(HEARTBEAT_IDLE_MS);
            self.call_controller(now, controller_request, Continuation::Nothing);
        }
    }

    /// Sends a registration or heartbeat, if one is due.
    pub(super) fn beat(&mut self, now: Time) {
        if now < self.site.requests.heartbeat || !self.site.needs_heartbeats(&self.image) {
            return;
        }
        let settled = self.image.is_alive(self.settings.node) && !self.site.requests.stopping;
        let controller_request = self.heartbeat();
        let pause =
            if controller_request.is_some() && settled { HEARTBEAT_IDLE_MS } else { HEARTBEAT_MS };
        self.site.requests.heartbeat = now.plus_ms(pause);
        let controller_request = match controller_request {
            Some(heartbeat) => ControllerRequest::Heartbeat(heartbeat, self.site.card.report()),
            None => ControllerRequest::Register(self.registration()),
        };
        self.call_controller(now, controller_request, Continuation::Nothing);
    }

    /// Returns this gateway's heartbeat, or `None` if it is not registered yet.
    pub(in crate::node) fn heartbeat(&self) -> Option<Heartbeat> {
        let own = self.image.broker(self.settings.node)?;
        (own.incarnation == self.site.incarnation).then_some(Heartbeat {
            node: own.node,
            epoch: own.epoch,
            applied: self.site.applied,
            stopping: self.site.requests.stopping,
        })
    }

    fn registration(&self) -> Registration {
        let settings = &self.settings;
        let kafka = (settings.advertised_host.clone(), settings.advertised_port);
        Registration {
            node: settings.node,
            cluster_id: self.image.cluster_id(),
            directory: self.log.store(),
            incarnation: self.site.incarnation,
            rack: settings.rack.clone(),
            peer: settings.peer_address.clone(),
            kafka,
            holds_partitions: settings.holds_partitions,
            intact: !self.start.metadata_damaged && self.site.rollback == Rollback::None,
        }
    }
}
