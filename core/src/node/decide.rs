//! Decides metadata changes one at a time. They are applied once they are committed.
//!
//! A change waits until the previous one has been applied, so every decision is based on the
//! current state. Only the controller decides. This module dispatches to the API families, each of
//! which has functions that turn a request into records.

use super::admin::{acls, gateways, partitions, quotas, users};
use super::changes::{
    Change, ControllerRequest, ControllerResponse, InFlight, OnApplied, Requester,
};
use super::connections::Caller;
use super::site::{GROUPS_LEVEL, TOOLS_LEVEL, TRANSACTIONS_LEVEL, level_for};
use super::{Node, configs, producer_ids, topics};
use crate::metadata::{CONSUMER_OFFSETS, NewTopic, Plan, Record, TRANSACTION_STATE};
use crate::quorum::Position;
use alloc::boxed::Box;
use alloc::vec::Vec;
use weir_protocol::limits;
use weir_protocol::types::{NodeId, Time};
use weir_protocol::wire::AnyRequest;

impl Node {
    /// Queues an operator's request, after raising the feature level if its records require that.
    pub(super) fn administer(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        if let AnyRequest::IncrementalAlterConfigs(request) = &request {
            let mut resources = request.resources.iter();
            if resources.any(|it| configs::is_of_cluster(it.resource_type, &it.resource_name)) {
                self.require_level(now, TOOLS_LEVEL);
            }
            if request.resources.iter().any(|it| it.resource_type == configs::GROUP) {
                self.require_level(now, GROUPS_LEVEL);
            }
        }
        if let Some(level) = level_for(caller.api) {
            if !self.site.leads() {
                // The controller's release is too old, so the feature level is too low and the
                // decision is a rejection.
                let (_, refused) = self.decide_request(now, caller, request);
                return self.run_action(now, refused);
            }
            self.require_level(now, level);
        }
        self.change(now, Change::Admin(caller, Box::new(request)));
    }

    pub(super) fn change(&mut self, now: Time, change: Change) {
        self.changes.queue.push_back(change);
        self.next_change(now);
    }

    pub(super) fn next_change(&mut self, now: Time) {
        while self.changes.in_flight.is_none() && self.site.leads() {
            let Some(change) = self.changes.queue.pop_front() else { return };
            let (records, then) = self.decide(now, change);
            if records.is_empty() {
                self.run_action(now, then);
                continue;
            }
            match self.site.propose(now, &records) {
                Some(position) => self.changes.in_flight = Some(InFlight { position, then }),
                None => self.give_up(now, then),
            }
            self.poll_quorum(now);
        }
    }

    fn decide(&mut self, now: Time, change: Change) -> (Vec<Record>, OnApplied) {
        if let Some(controller) = &mut self.site.controller {
            controller.set_wall_clock(self.clock.wall_time(now));
        }
        match change {
            Change::Tick => {
                let own = self.heartbeat();
                let Some(controller) = &mut self.site.controller else {
                    return (Vec::new(), OnApplied::Nothing);
                };
                // The controller's own gateway is alive for as long as it makes decisions.
                let own = own.map(|own| controller.heartbeat(now, &self.image, &own).records);
                let due = controller.tick(now, &self.image);
                (own.into_iter().flatten().chain(due).collect(), OnApplied::Nothing)
            }
            Change::Heal => (self.site.heal(now, &self.image, &self.settings), OnApplied::Nothing),
            Change::Restored => {
                let random = self.rng.next_u64();
                let records =
                    self.site.controller.as_ref().map(|it| it.restored(&self.image, random));
                (records.unwrap_or_default(), OnApplied::Nothing)
            }
            Change::Record(record) => (Vec::from([record]), OnApplied::Nothing),
            Change::FromGateway(requester, controller_request) => {
                let (mut records, then) =
                    self.decide_gateway_request(now, requester, controller_request);
                // Its own registration and first heartbeat pass here before a gateway serves.
                let own = &self.settings;
                records.extend(self.image.mark_closed(own.node, &own.local_access));
                (records, then)
            }
            Change::Admin(caller, request) => self.decide_request(now, caller, *request),
        }
    }

    pub(super) fn decide_request(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) -> (Vec<Record>, OnApplied) {
        use AnyRequest::*;
        let permissions = self.connections.permissions(caller, &self.rights);
        let (image, local) = (&self.image, self.rights.local());
        let controller = self.site.controller.as_ref();
        // Built only when needed, because it counts the partitions on all gateways.
        let plan = |rng| Plan::new(image, self.settings.node, rng);
        match (request, controller, self.site.quorum()) {
            (CreateTopics(it), ..) => self.decide_create_topics(caller, it),
            (DeleteTopics(it), ..) => {
                topics::delete_topics(plan(&mut self.rng), permissions, caller, it)
            }
            (CreatePartitions(it), ..) => {
                topics::create_partitions(plan(&mut self.rng), permissions, caller, it)
            }
            (IncrementalAlterConfigs(it), ..) => {
                configs::incremental_alter(plan(&mut self.rng), controller, permissions, caller, it)
            }
            (AlterConfigs(it), ..) => configs::alter(plan(&mut self.rng), permissions, caller, it),
            (AlterClientQuotas(it), ..) => quotas::alter_quotas(image, caller, it),
            (CreateAcls(it), ..) => acls::create(image, permissions, caller, it),
            (DeleteAcls(it), ..) => acls::delete(image, local, caller, &it),
            (AlterUserScramCredentials(it), ..) => users::alter(image, local, caller, &it),
            (ElectLeaders(it), Some(controller), _) => {
                partitions::elect(controller, image, caller, it)
            }
            (AlterPartitionReassignments(it), Some(controller), _) => {
                partitions::reassign(controller, image, caller, it)
            }
            (UnregisterBroker(it), Some(controller), Some(quorum)) => {
                gateways::unregister(now, controller, quorum, image, caller, NodeId(it.broker_id))
            }
            // This gateway is no longer the controller, so the client must retry.
            _ => (Vec::new(), OnApplied::Close(caller)),
        }
    }

    /// Decides a request from a gateway, which may be this one.
    fn decide_gateway_request(
        &mut self,
        now: Time,
        requester: Requester,
        controller_request: ControllerRequest,
    ) -> (Vec<Record>, OnApplied) {
        let Some(controller) = &mut self.site.controller else {
            return (Vec::new(), OnApplied::Nothing);
        };
        let image = &self.image;
        let (records, response) = match controller_request {
            ControllerRequest::Register(requested) => {
                let decided = controller.register(now, image, &requested);
                let answer = decided.answer.map_err(|rejection| rejection.message);
                (decided.records, ControllerResponse::Registered(answer))
            }
            ControllerRequest::Heartbeat(heard, card) => {
                controller.note_card(heard.node, card);
                let decided = controller.heartbeat(now, image, &heard);
                (decided.records, ControllerResponse::HeartbeatReply(decided.answer))
            }
            ControllerRequest::AlterPartitions { node, epoch, alter_partitions, rankings } => {
                let changes = (&alter_partitions[..], &rankings[..]);
                let decided = controller.alter_partitions(now, image, (node, epoch), changes);
                (decided.records, ControllerResponse::Altered(decided.answer))
            }
            ControllerRequest::ProducerIds { node, epoch } => {
                let block = producer_ids::next_block(&mut self.rng);
                let decided = controller.producer_ids(image, node, epoch, block);
                (decided.records, ControllerResponse::ProducerIds(decided.answer))
            }
            ControllerRequest::Lost { node, epoch, number } => {
                let decided = controller.lost(image, (node, epoch), number);
                return (decided.records, OnApplied::Done(requester));
            }
            ControllerRequest::TlsAddress { node, epoch, port, host } => {
                let records = controller.tls_address(image, (node, epoch), (host, port));
                return (records, OnApplied::Done(requester));
            }
            // Some gateways could not handle the topic. The client's response reports that.
            ControllerRequest::CreateTransactions if image.level() < TRANSACTIONS_LEVEL => {
                return (Vec::new(), OnApplied::Done(requester));
            }
            // If the level could be raised, its record was queued ahead of this request.
            ControllerRequest::Level(_) => return (Vec::new(), OnApplied::Done(requester)),
            ControllerRequest::CreateTopics(_)
            | ControllerRequest::CreateOffsets
            | ControllerRequest::CreateTransactions => {
                let new = match controller_request {
                    ControllerRequest::CreateTopics(names) => {
                        names.iter().map(|name| wanted(name, -1)).collect()
                    }
                    ControllerRequest::CreateTransactions => {
                        let partitions = limits::TRANSACTIONS_PARTITIONS;
                        Vec::from([internal_topic(TRANSACTION_STATE, partitions)])
                    }
                    _ => Vec::from([internal_topic(CONSUMER_OFFSETS, limits::OFFSETS_PARTITIONS)]),
                };
                let mut plan = Plan::new(image, self.settings.node, &mut self.rng);
                for new in &new {
                    // A failure reaches the client anyway, because its response is built from the
                    // image.
                    let _ = plan.create_topic(new, self.settings.new_topics());
                }
                return (plan.into_records(), OnApplied::Done(requester));
            }
        };
        (records, OnApplied::Tell(requester, response))
    }

    /// Called when a committed entry has been applied to the image. Completes the change in flight
    /// if this was its entry.
    pub(super) fn on_applied(&mut self, now: Time, position: Position) {
        let passed = |change: &mut InFlight| change.position.index <= position.index;
        let Some(in_flight) = self.changes.in_flight.take_if(passed) else { return };
        match (in_flight.position == position, in_flight.then) {
            (true, OnApplied::Done(requester)) => {
                self.respond_to_gateway(now, requester, ControllerResponse::Done(position.index))
            }
            (true, then) => self.run_action(now, then),
            // Another leader's entry has replaced it.
            (false, then) => self.give_up(now, then),
        }
        self.next_change(now);
    }

    /// Fails a change that was not committed, as far as this gateway knows.
    fn give_up(&mut self, now: Time, then: OnApplied) {
        match then {
            OnApplied::Tell(requester, _) | OnApplied::Done(requester) => {
                self.respond_to_gateway(now, requester, ControllerResponse::Failed)
            }
            other => {
                if let Some(caller) = other.caller() {
                    self.close(caller);
                }
            }
        }
    }

    pub(super) fn run_action(&mut self, now: Time, then: OnApplied) {
        match then {
            OnApplied::Nothing => {}
            OnApplied::Send(caller, frame) => self.send(caller, frame),
            OnApplied::Close(caller) => self.close(caller),
            OnApplied::Metadata(caller, request) => self.respond_to_metadata(caller, &request),
            OnApplied::Coordinator(caller, request) => {
                self.respond_to_find_coordinator(caller, &request)
            }
            OnApplied::Gated(caller, request) => self.route_gated_request(now, caller, *request),
            OnApplied::AddOffsets(caller, request) => {
                self.resume_add_offsets(now, caller, *request)
            }
            OnApplied::Features(caller, request) => {
                self.respond_to_update_features(caller, &request)
            }
            OnApplied::Tell(requester, response) => {
                self.respond_to_gateway(now, requester, response)
            }
            OnApplied::Done(requester) => {
                self.respond_to_gateway(now, requester, ControllerResponse::Done(0))
            }
        }
    }
}

fn wanted(name: &str, partitions: i32) -> NewTopic {
    NewTopic { name: name.into(), partitions, replication_factor: -1, ..NewTopic::default() }
}

fn internal_topic(name: &str, partitions: i32) -> NewTopic {
    let mut new = wanted(name, partitions);
    new.configs.push(("cleanup.policy".into(), Some("compact".into())));
    new
}
