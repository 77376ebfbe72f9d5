//! Handles in-sync set changes requested by leaders, and elections requested by operators.

use super::super::{Image, MetadataError, PartitionState};
use super::brokers::check_epoch;
use super::draft::Draft;
use super::election::{Cause, Election};
use super::{Controller, Decision};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallSet;
use weir_protocol::types::{BrokerEpoch, NodeId, PartitionNumber, Time};

/// Kafka's AlterPartition: the in-sync set that a leader requests (KIP-497).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    pub number: PartitionNumber,
    pub leader_epoch: i32,
    pub partition_epoch: i32,
    /// The members, each with the broker epoch from its fetches (KIP-903), or `None` for the leader
    /// itself. A follower that has registered again since then must catch up again.
    pub isr: Vec<(NodeId, Option<BrokerEpoch>)>,
}

/// A leader's comparison of its replicas' histories: see [`Image::shortness`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranking {
    pub number: PartitionNumber,
    pub leader_epoch: i32,
    pub shortness: Vec<(NodeId, u8)>,
}

/// The result of an operator's election: topic, partition index and outcome.
pub type Elected = (String, i32, Result<(), MetadataError>);

impl Controller {
    /// Handles one leader's requests, each independently. Granted changes appear in the image once
    /// the records are applied.
    pub fn alter_partitions(
        &mut self,
        now: Time,
        image: &Image,
        (node, epoch): (NodeId, BrokerEpoch),
        (alter_partitions, rankings): (&[IsrChange], &[Ranking]),
    ) -> Decision<Result<Vec<Result<(), ErrorCode>>, ErrorCode>> {
        self.forgive_stall(now, image);
        if let Err(code) = check_epoch(image, node, epoch) {
            return Decision::only(Err(code));
        }
        let mut draft = Draft::new(image);
        let rankings = rankings.iter().filter(|ranking| {
            let state = image.state(ranking.number);
            state.is_some_and(|it| {
                it.leader == Some(node) && it.leader_epoch == ranking.leader_epoch
            })
        });
        draft.rank(rankings.clone());
        let alter = |alter_partition: &IsrChange| {
            check_alter_partition(&draft, node, alter_partition)?;
            let isr = alter_partition.isr.iter().map(|(node, _)| *node).collect();
            let cause = Cause { granted: true, ..Cause::default() };
            draft.change(alter_partition.number, cause, |state| state.isr = isr);
            Ok(())
        };
        let answers = alter_partitions.iter().map(alter).collect();
        rankings.for_each(|ranking| _ = draft.change(ranking.number, Cause::default(), |_| {}));
        Decision { records: draft.into_records(), answer: Ok(answers) }
    }

    /// Removes a replica that has lost records to damage from the in-sync set until it has
    /// refetched them, unless it is the only member.
    pub fn lost(
        &self,
        image: &Image,
        (node, epoch): (NodeId, BrokerEpoch),
        number: PartitionNumber,
    ) -> Decision<Result<(), ErrorCode>> {
        if let Err(code) = check_epoch(image, node, epoch) {
            return Decision::only(Err(code));
        }
        let mut draft = Draft::new(image);
        let others = |state: &PartitionState| state.isr.iter().any(|other| *other != node);
        if image.state(number).is_some_and(others) {
            let cause = Cause { lost: Some(node), ..Cause::default() };
            draft.change(number, cause, |state| state.isr.retain(|other| *other != node));
        }
        Decision { records: draft.into_records(), answer: Ok(()) }
    }

    /// Handles ElectLeaders (KIP-183, KIP-460). `None` means all partitions; the response then
    /// omits partitions that need no election.
    pub fn elect(
        &self,
        image: &Image,
        election: Election,
        requested: Option<&[(String, i32)]>,
    ) -> Decision<Vec<Elected>> {
        let mut draft = Draft::new(image);
        let all: Vec<(String, i32)> = match requested {
            Some(requested) => requested.to_vec(),
            None => image
                .topics_by_name()
                .flat_map(|topic| {
                    (0..).zip(&topic.partitions).map(|(i, _)| (topic.name.clone(), i))
                })
                .collect(),
        };
        let mut answer = Vec::new();
        for (topic, index) in all {
            let elected = elect_one(&mut draft, election, &topic, index);
            let is_needless =
                matches!(&elected, Err(it) if it.code == ErrorCode::ELECTION_NOT_NEEDED);
            if !is_needless || requested.is_some() {
                answer.push((topic, index, elected));
            }
        }
        Decision { records: draft.into_records(), answer }
    }
}

fn check_alter_partition(
    draft: &Draft<'_>,
    node: NodeId,
    alter_partition: &IsrChange,
) -> Result<(), ErrorCode> {
    let state = draft.state(alter_partition.number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if alter_partition.leader_epoch > state.leader_epoch
        || alter_partition.partition_epoch > state.partition_epoch
    {
        return Err(ErrorCode::NOT_CONTROLLER);
    }
    if alter_partition.leader_epoch < state.leader_epoch {
        return Err(ErrorCode::FENCED_LEADER_EPOCH);
    }
    if state.leader != Some(node) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    if alter_partition.partition_epoch < state.partition_epoch {
        return Err(ErrorCode::INVALID_UPDATE_VERSION);
    }
    let members: SmallSet<NodeId> = alter_partition.isr.iter().map(|(node, _)| *node).collect();
    let valid = members.len() == alter_partition.isr.len()
        && members.contains(&node)
        && members.iter().all(|node| state.is_replica(*node));
    if !valid {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let fits = |(node, epoch): &(NodeId, Option<BrokerEpoch>)| {
        let Some(broker) = draft.image.broker(*node) else { return false };
        !broker.fenced && epoch.is_none_or(|epoch| epoch == broker.epoch)
    };
    match alter_partition.isr.iter().all(fits) {
        true => Ok(()),
        false => Err(ErrorCode::INELIGIBLE_REPLICA),
    }
}

fn elect_one(
    draft: &mut Draft<'_>,
    election: Election,
    topic: &str,
    index: i32,
) -> Result<(), MetadataError> {
    let unknown = |what: String| MetadataError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, what);
    let found = draft.image.topic(topic);
    let found = found.ok_or_else(|| unknown(format!("No such topic as {topic}")))?;
    let number = found.partition(index);
    let state = number.and_then(|number| Some((number, draft.state(number)?)));
    let (number, state) =
        state.ok_or_else(|| unknown(format!("No such partition as {topic}-{index}")))?;
    let alive = state.leader.is_some_and(|leader| draft.liveness(leader).alive);
    let shortness = |node| draft.fitness(number, node).shortness;
    let first = state.replicas.first().copied();
    let preferred = state.leader == first || state.leader.map(shortness) < first.map(shortness);
    if alive && (preferred || election == Election::Unclean) {
        let why = "Leader election not needed for topic partition.";
        return Err(MetadataError::new(ErrorCode::ELECTION_NOT_NEEDED, why));
    }
    if draft.change(number, Cause { election, ..Cause::default() }, |_| {}) {
        return Ok(());
    }
    let (code, why) = match election {
        Election::Unclean => {
            let why = "Eligible topic partition leaders are not available.";
            (ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, why)
        }
        _ => {
            let why = "The preferred leader was not available.";
            (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, why)
        }
    };
    Err(MetadataError::new(code, why))
}
