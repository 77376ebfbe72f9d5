//! Removes a gateway from its site.
//!
//! | state | event | next |
//! |---|---|---|
//! | a member | an operator removes it, and that strands no partition | leaving |
//! | leaving | it has no replicas and no vote left, and is offline | unknown |
//! | offline, without a vote | UnregisterBroker | unknown; its replicas are dropped at once |

use super::super::configs::MIN_INSYNC_REPLICAS;
use super::super::{Image, MetadataError, PartitionState, Record, invalid, marks};
use super::brokers::unknown;
use super::draft::{Draft, LogCondition};
use super::election::Cause;
use super::reassign::without;
use super::{Controller, Decision};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, Time};

impl Controller {
    /// Starts or cancels the removal of a gateway.
    pub fn set_leaving(
        &self,
        image: &Image,
        node: NodeId,
        is_leaving: bool,
    ) -> Result<Vec<Record>, MetadataError> {
        let broker = image.broker(node).ok_or_else(|| unknown(node))?;
        if broker.is_leaving() == is_leaving {
            return Ok(Vec::new());
        }
        if is_leaving {
            check_leaving(image, node)?;
        }
        Ok(Vec::from([marks::record(node, marks::LEAVING, is_leaving.then_some("true"))]))
    }

    /// Unregisters a gateway that will not return.
    pub fn remove(
        &self,
        now: Time,
        image: &Image,
        node: NodeId,
    ) -> Decision<Result<(), MetadataError>> {
        let Some(broker) = image.broker(node) else { return Decision::only(Err(unknown(node))) };
        if !broker.fenced && !self.is_silent(now, node) {
            return Decision::only(invalid(format!(
                "Gateway {} is still running; stop it first.",
                node.0
            )));
        }
        if let Err(refusal) = check_copies(image, node) {
            return Decision::only(Err(refusal));
        }
        let mut draft = Draft::new(image);
        draft.leave(node, LogCondition::Wiped);
        for number in image.replicas_on(node) {
            draft.change(number, Cause::default(), |state| drop_replica(state, node));
        }
        draft.push(Record::BrokerRemoved { node });
        if image.brokers().filter(|it| it.holds_partitions && it.node != node).count() == 1 {
            single_replica_configs(image).for_each(|record| draft.push(record));
        }
        Decision { records: draft.into_records(), answer: Ok(()) }
    }

    /// Unregisters a leaving gateway that holds nothing any more, once it is offline.
    pub(super) fn finish_removal(
        &self,
        now: Time,
        image: &Image,
        voters: &[NodeId],
    ) -> Vec<Record> {
        let mut done = image.brokers().filter(|it| it.is_leaving() && it.fenced).map(|it| it.node);
        let done = done.find(|node| image.replicas_count(*node) == 0 && !voters.contains(node));
        let Some(node) = done else { return Vec::new() };
        log::info!("gateway {} has been removed from the site", node.0);
        self.remove(now, image, node).records
    }
}

/// The records that take the majority of three from the topics that are down to one replica.
pub fn single_replica_configs(image: &Image) -> impl Iterator<Item = Record> {
    let has_majority = |it: &&super::super::Topic| {
        it.configs.get(MIN_INSYNC_REPLICAS).is_some_and(|value| value == "2")
            && !image.defaults().contains_key(MIN_INSYNC_REPLICAS)
    };
    image.topics().filter(has_majority).map(|topic| Record::TopicConfig {
        topic: topic.id,
        name: MIN_INSYNC_REPLICAS.into(),
        value: None,
    })
}

fn drop_replica(state: &mut PartitionState, node: NodeId) {
    let mut rest = without(state, &[node]);
    rest.removing.retain(|other| *other != node);
    if rest.replicas.len() == rest.removing.len() {
        rest.removing.clear();
    }
    if rest.replicas.len() == rest.adding.len() {
        rest.adding.clear();
    }
    if !rest.replicas.is_empty() {
        *state = rest;
    }
}

/// Checks that the others can take everything that a gateway holds.
fn check_leaving(image: &Image, node: NodeId) -> Result<(), MetadataError> {
    let id = node.0;
    if !image.brokers().any(|other| other.node != node && other.takes_replicas()) {
        return invalid(format!("Gateway {id} is the last one that stores topics."));
    }
    if !image.is_alive(node) {
        return check_copies(image, node);
    }
    match image.brokers().find(|other| other.fenced && !other.is_leaving()) {
        None => Ok(()),
        Some(other) => invalid(format!(
            "Gateway {0} is offline, so the site needs gateway {id}. Bring gateway {0} back, or \
             remove it first.",
            other.node.0
        )),
    }
}

/// Checks that every partition has a complete copy on another gateway, or has none at all.
fn check_copies(image: &Image, node: NodeId) -> Result<(), MetadataError> {
    let is_only = |state: &PartitionState| {
        let mut complete = state.isr.iter().chain(&state.elr).peekable();
        complete.peek().is_some() && complete.all(|other| *other == node)
    };
    let needed = image.replicas_on(node).filter(|it| image.state(*it).is_some_and(is_only));
    let names: Vec<&str> = needed.filter_map(|it| Some(&*image.topic_of(it)?.name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let mut topics = names.clone();
    topics.dedup();
    let more = if topics.len() > 5 { " and others" } else { "" };
    let listed: String = topics[..topics.len().min(5)].join(", ");
    invalid(format!(
        "Gateway {} has the only complete copy of {} partition(s), of {listed}{more}. Start it so \
         that they can be moved, run an unclean leader election for them, or delete their topics \
         first.",
        node.0,
        names.len()
    ))
}
