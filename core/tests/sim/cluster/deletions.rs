//! Deletion of topics and records: later data is kept and deleted data never returns, across
//! restarts and leader changes.
//!
//! A run creates its topics after deleting another one, so every restart replays that deletion
//! before it learns of them.

use super::operator::{Operation, Operator};
use super::plan::{Bug, Plan};
use super::random;
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::client::{Target, read};
use crate::runner::{must_find, seeds};
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_core::node::ReplicaStatus;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::topics::{
    CreatableTopic, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
};

/// The state of the topic that is created and deleted before all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum First {
    Wanted,
    There,
    Gone,
}

const FIRST: &str = "first";

impl Operator {
    pub fn is_prepared(&self) -> bool {
        self.first == First::Gone
    }

    /// Handles the response to a request that creates or deletes the first topic.
    pub fn prepared(&mut self, wanted: First, frame: &Bytes) -> Verdict {
        let code = match wanted {
            First::Gone => read::<DeleteTopicsRequest>(frame, 5)?.responses[0].error_code,
            _ => read::<CreateTopicsRequest>(frame, 5)?.topics[0].error_code,
        };
        let done = [
            ErrorCode::NONE,
            ErrorCode::TOPIC_ALREADY_EXISTS,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ];
        if done.contains(&code) {
            self.first = wanted;
        }
        Ok(())
    }
}

impl Cluster {
    pub fn prepare(&mut self) {
        let timeout_ms = 10_000;
        if self.operator.first == First::There {
            let topic_names = vec![FIRST.into()];
            let request = DeleteTopicsRequest { topic_names, timeout_ms, ..Default::default() };
            return self.ask_any(Operation::First(First::Gone), &request, 5);
        }
        let topic = CreatableTopic {
            name: FIRST.into(),
            num_partitions: 2,
            replication_factor: self.plan.replication_factor(),
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms, validate_only: false };
        self.ask_any(Operation::First(First::There), &request, 5);
    }

    /// Records an acknowledged deletion of records.
    pub fn note_deleted(&mut self, (name, index): &Target, below: i64) {
        let nodes = self.gateways.iter().filter_map(|gateway| gateway.node.as_ref());
        let topics = nodes.flat_map(|node| node.status().topics);
        let mut known = topics.filter(|topic| topic.name == *name);
        let number = known.find_map(|topic| Some(topic.partitions.get(*index as usize)?.number));
        if let Some(number) = number {
            self.truth.deleted.add(number, self.truth.newest_epoch(number), below);
        }
    }
}

/// The partition and offset below which a response confirms deletion.
pub fn deleted_records(target: &Target, frame: &Bytes) -> Result<Option<(Target, i64)>, Violation> {
    let response = read::<DeleteRecordsRequest>(frame, 2)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let done = partition.filter(|it| it.error_code == ErrorCode::NONE);
    Ok(done.map(|it| (target.clone(), it.low_watermark)))
}

/// The acknowledged deletions of each partition: the latest possible leader epoch of the response,
/// and the offset below which records are deleted.
#[derive(Default)]
pub struct Deleted(BTreeMap<u32, Vec<(i32, i64)>>);

impl Deleted {
    fn add(&mut self, number: u32, epoch: i32, below: i64) {
        self.0.entry(number).or_default().push((epoch, below));
    }

    /// Checks that a leader of a later epoch has no records whose deletion was acknowledged.
    pub fn check(&self, leader: &ReplicaStatus) -> Verdict {
        let all = self.0.get(&leader.number).into_iter().flatten();
        let before = all.filter(|(epoch, _)| *epoch < leader.epoch).map(|(_, below)| *below);
        let below = before.max().unwrap_or(0);
        if leader.log_start >= below {
            return Ok(());
        }
        let (number, epoch, start) = (leader.number, leader.epoch, leader.log_start);
        let what = format!(
            "partition {number} begins at {start} with the leader of epoch {epoch}; deleted is \
             what is below {below}"
        );
        Err(Violation { checker: "DeletedStaysDeleted", what })
    }
}

fn deletes(plan: &mut Plan) {
    (plan.deletes, plan.kills, plan.wipes) = (true, true, true);
}

#[test]
fn deletions_are_durable_and_remove_only_the_requested_data() {
    seeds("deletions_are_neither_forgotten", 3, |seed| random(seed, deletes));
}

#[test]
fn a_replayed_deletion_that_removes_other_partitions_is_found() {
    let checkers = [
        "AckedIsDurable",
        "NoCommittedRecordLostGlobally",
        "CommittedStays",
        "StrongIsr",
        "MonotonicHighWatermark",
        "Converges",
    ];
    must_find("DropsUnknown of a site", &checkers, |seed| {
        random(seed, |plan| {
            deletes(plan);
            plan.bug = Bug::DropsUnknown;
        })
    });
}

#[test]
fn records_that_are_deleted_on_their_leader_only_are_found() {
    must_find("HidesStarts of a site", &["DeletedStaysDeleted"], |seed| {
        random(seed, |plan| {
            deletes(plan);
            plan.bug = Bug::HidesStarts;
        })
    });
}
