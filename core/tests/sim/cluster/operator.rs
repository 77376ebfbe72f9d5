//! Simulated operators who manage a site during faults: they add and remove voters, move replicas,
//! drain gateways and restore preferred leaders.
//!
//! They perform one operation at a time, and retry it on any gateway until a response confirms it.
//! Moves and drains may be rejected; voter changes must not be.

use super::chaos::Chaos;
use super::crowd::{self, AUDIT};
use super::deletions::First;
use super::gateway::node_id;
use super::plan::Plan;
use super::run::{Cluster, Event, GatewayInput};
use crate::checks::{Verdict, Violation};
use crate::client::{read, unframed};
use bytes::Bytes;
use std::collections::BTreeSet;
use weir_core::quorum::{Member, Members};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{ConnId, Nanos, Time, TopicId};
use weir_protocol::wire::configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use weir_protocol::wire::quorum::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use weir_protocol::wire::replicas::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ReassignablePartition,
    ReassignableTopic,
};
use weir_protocol::wire::{Request, encode_request};

/// The quorum's voters match the acknowledged voter changes.
pub struct MembersAsAsked;

impl MembersAsAsked {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "MembersAsAsked", what })
    }
}

/// The operator's request timeout.
const REQUEST_TIMEOUT: Nanos = Nanos(8_000_000_000);

pub struct Operator {
    /// Whether each gateway should be a voter, according to the latest request.
    votes: Vec<bool>,
    /// The gateway whose voter change is not confirmed yet.
    open: Option<usize>,
    draining: BTreeSet<usize>,
    asked: Option<(ConnId, Operation, Time)>,
    /// Whether to make only the changes that return the site to normal.
    rests: bool,
    /// The number of voter changes.
    pub changes: u64,
    pub first: First,
}

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    /// Creates or deletes the first topic.
    First(First),
    Vote(usize),
    Drain(usize),
    Else,
}

impl Operator {
    pub fn new(plan: &Plan) -> Operator {
        Operator {
            votes: (0..plan.gateways).map(|index| index < plan.voters).collect(),
            open: None,
            draining: BTreeSet::new(),
            asked: None,
            rests: false,
            changes: 0,
            first: if plan.deletes { First::Wanted } else { First::Gone },
        }
    }

    pub fn voters(&self) -> usize {
        self.votes.iter().filter(|votes| **votes).count()
    }

    /// Starts returning the site to normal, so that it can lose any one gateway.
    pub fn return_to_normal(&mut self) {
        self.rests = true;
    }

    fn are(&self, members: &Members, index: usize) -> bool {
        members.voters.iter().any(|voter| voter.node == node_id(index))
    }
}

impl Cluster {
    pub fn operate(&mut self) -> Verdict {
        let delay = self.world.delay_us(100_000, 1_500_000);
        self.world.after(delay, Event::Chaos(Chaos::Operate));
        self.hear_answer()?;
        let waits = self.operator.asked.is_some();
        if self.crowd.paused || waits || self.fragile && self.faulty || self.plan.heals {
            return Ok(());
        }
        if !self.operator.is_prepared() {
            self.prepare();
            return Ok(());
        }
        let (members, moves) = (self.plan.members, self.plan.moves);
        if self.operator.rests {
            self.restore();
            return Ok(());
        }
        match self.world.rng.below(8) {
            0..3 if members => self.change_votes(),
            3 | 4 if moves => self.reassign(),
            5 if moves => {
                let request = ElectLeadersRequest { timeout_ms: 10_000, ..Default::default() };
                self.ask_any(Operation::Else, &request, 2);
            }
            6 if moves => {
                let index = self.world.rng.below(self.gateways.len() as u64) as usize;
                match self.operator.draining.is_empty() && self.plan.holds_partitions(index) {
                    true => self.drain(index, true),
                    false => self.restore(),
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Undrains gateways, completes requested changes, and adds voters until one may fail.
    fn restore(&mut self) {
        if let Some(index) = self.operator.draining.first() {
            return self.drain(*index, false);
        }
        let count = self.operator.votes.len();
        let idle = (0..count).find(|index| !self.operator.votes[*index]);
        match (self.operator.open, idle) {
            (Some(index), _) => self.ask_vote(index),
            (None, Some(index)) if self.operator.voters() < 3 && self.operator.rests => {
                self.operator.votes[index] = true;
                self.operator.open = Some(index);
                self.ask_vote(index);
            }
            _ => {}
        }
    }

    fn change_votes(&mut self) {
        if let Some(index) = self.operator.open {
            return self.ask_vote(index);
        }
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        let votes = self.operator.votes[index];
        let enough = !votes || self.operator.voters() > 2;
        // Leave the voters alone while a store is being replaced.
        if enough && self.has_its_members().is_ok() {
            self.operator.votes[index] = !votes;
            self.operator.open = Some(index);
            self.operator.changes += 1;
            self.ask_vote(index);
        }
    }

    fn ask_vote(&mut self, index: usize) {
        let Some(directory) = self.gateways[index].directory() else { return };
        let (voter_id, voter_directory_id) = (node_id(index).0, TopicId(directory.0));
        if self.operator.votes[index] {
            let request = AddRaftVoterRequest {
                timeout_ms: 10_000,
                voter_id,
                voter_directory_id,
                ..Default::default()
            };
            self.ask_any(Operation::Vote(index), &request, 0);
        } else {
            let request = RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id };
            self.ask_any(Operation::Vote(index), &request, 0);
        }
    }

    fn drain(&mut self, index: usize, draining: bool) {
        if draining {
            self.operator.draining.insert(index);
        }
        let asked = if draining { Operation::Else } else { Operation::Drain(index) };
        self.set_gateway_config(asked, index, ("weir.draining", draining));
    }

    pub fn set_gateway_config(&mut self, asked: Operation, index: usize, config: (&str, bool)) {
        let (name, value) = (config.0.into(), Some(config.1.to_string()));
        let resource = IncrementalAlterConfigsResource {
            // Kafka's resource type for a broker.
            resource_type: 4,
            resource_name: node_id(index).0.to_string(),
            configs: vec![IncrementalAlterableConfig { name, config_operation: 0, value }],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        self.ask_any(asked, &request, 1);
    }

    /// Reassigns a random partition, or cancels its reassignment.
    fn reassign(&mut self) {
        let targets = crowd::targets();
        let rng = &mut self.world.rng;
        let (name, partition_index) = targets[rng.below(targets.len() as u64) as usize].clone();
        let mut places: Vec<usize> =
            (0..self.gateways.len()).filter(|index| self.plan.holds_partitions(*index)).collect();
        for at in (1..places.len()).rev() {
            places.swap(at, rng.below(at as u64 + 1) as usize);
        }
        places.truncate(self.plan.replication_factor() as usize);
        let replicas = places.into_iter().map(|index| node_id(index).0).collect();
        let replicas = (!rng.percent(25)).then_some(replicas);
        let partitions = vec![ReassignablePartition { partition_index, replicas }];
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: 10_000,
            topics: vec![ReassignableTopic { name, partitions }],
            ..Default::default()
        };
        self.ask_any(Operation::Else, &request, 0);
    }

    pub fn ask_any<R: Request>(&mut self, asked: Operation, request: &R, version: i16) {
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        if !self.gateways[index].serves || !self.plan.holds_partitions(index) {
            return;
        }
        let conn = self.crowd.connect(AUDIT, index, self.gateways[index].boot);
        self.operator.asked = Some((conn, asked, self.world.now));
        self.send(conn, unframed(&encode_request(request, version, 1, None)));
    }

    fn hear_answer(&mut self) -> Verdict {
        let Some((conn, asked, since)) = self.operator.asked else { return Ok(()) };
        let answer = self.crowd.heard.remove(&conn);
        let gone = !self.crowd.links.contains_key(&conn);
        if answer.is_none() && !gone && self.world.now.since(since) < REQUEST_TIMEOUT {
            return Ok(());
        }
        self.operator.asked = None;
        if let Some(link) = self.crowd.links.remove(&conn) {
            let (gateway, what) = (link.gateway, GatewayInput::Gone { conn });
            self.world.after(Nanos::from_ms(2), Event::To { gateway, what });
        }
        match (asked, answer.and_then(|frames| frames.into_iter().next())) {
            (Operation::First(wanted), Some(frame)) => self.operator.prepared(wanted, &frame),
            (Operation::Vote(index), Some(frame)) => self.hear_of_vote(index, &frame),
            (Operation::Drain(index), Some(frame)) => {
                let response = read::<IncrementalAlterConfigsRequest>(&frame, 1)?;
                let code = response.responses.first().map(|one| one.error_code);
                if code == Some(ErrorCode::NONE) {
                    self.operator.draining.remove(&index);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn hear_of_vote(&mut self, index: usize, frame: &Bytes) -> Verdict {
        let votes = self.operator.votes[index];
        let code = match votes {
            true => read::<AddRaftVoterRequest>(frame, 0)?.error_code,
            false => read::<RemoveRaftVoterRequest>(frame, 0)?.error_code,
        };
        let is_done = match code {
            ErrorCode::NONE => true,
            ErrorCode::DUPLICATE_VOTER => votes,
            // The store's request to join has not arrived yet, or an earlier response was lost.
            ErrorCode::VOTER_NOT_FOUND => !votes,
            ErrorCode::NOT_CONTROLLER | ErrorCode::REQUEST_TIMED_OUT => false,
            code => {
                let what = format!("the vote of gateway {}: {code:?}", index + 1);
                return MembersAsAsked::fails(what);
            }
        };
        if is_done {
            self.operator.open = None;
        }
        self.check_members()
    }

    /// The members according to the leader of the newest term.
    pub fn members(&self) -> Option<Members> {
        let now = self.world.now;
        let nodes = self.gateways.iter().filter_map(|gateway| gateway.node.as_ref());
        let leads = nodes.filter(|node| node.site_status(now).leads);
        let newest = leads.max_by_key(|node| node.site_status(now).term)?;
        Some(newest.quorum_status(now)?.members)
    }

    /// Checks that the leader's voters match the acknowledged requests.
    pub fn check_members(&self) -> Verdict {
        let Some(members) = self.members() else { return Ok(()) };
        let is_open = self.operator.open.is_some() || self.plan.heals;
        if members.is_changing() || is_open || self.is_replacing(&members) {
            return Ok(());
        }
        let wrong =
            |index: &usize| self.operator.are(&members, *index) != self.operator.votes[*index];
        match (0..self.gateways.len()).find(wrong) {
            None => Ok(()),
            Some(index) => {
                let votes = self.operator.votes[index];
                let what = format!("gateway {} votes, should be {votes}: {members:?}", index + 1);
                MembersAsAsked::fails(what)
            }
        }
    }

    /// Whether a wiped store is about to replace its predecessor as a voter.
    fn is_replacing(&self, members: &Members) -> bool {
        let known = |index: usize| {
            let directory = self.gateways[index].directory();
            directory.is_some_and(|directory| {
                members.all().any(|it| *it == Member { node: node_id(index), directory })
            })
        };
        let is_new = |index: usize| {
            let votes = self.operator.votes[index];
            !known(index) || votes != self.operator.are(members, index)
        };
        self.lost_stores.iter().any(|index| is_new(*index))
    }

    /// Checks that every intended voter votes, with its current store.
    pub fn has_its_members(&self) -> Result<(), String> {
        let members = self.members().ok_or("nobody decides")?;
        if members.is_changing() || !members.demoted.is_empty() || self.operator.open.is_some() {
            return Err(format!("the members are changing: {members:?}"));
        }
        if !self.operator.draining.is_empty() && self.operator.rests {
            return Err("somebody is drained".into());
        }
        for (index, votes) in self.operator.votes.iter().enumerate() {
            let directory = self.gateways[index].directory();
            let it = directory.map(|directory| Member { node: node_id(index), directory });
            let is_voter = it.is_some_and(|it| members.is_voter(&it));
            let observes = it.is_some_and(|it| members.observers.contains(&it));
            if is_voter != *votes || observes == *votes {
                let what = format!("gateway {} votes: {is_voter}, not {votes}", index + 1);
                return Err(format!("{what}: {members:?}"));
            }
        }
        match self.operator.rests && self.operator.voters() < 3 {
            true => Err("a third voter is missing".into()),
            false => Ok(()),
        }
    }
}
