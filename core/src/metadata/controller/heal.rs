//! Moves replicas towards the goal, as ordinary reassignments.
//!
//! | a partition | becomes |
//! |---|---|
//! | has fewer replicas than a new topic would, and nobody chose that | as large as a new one |
//! | has a replica on a gateway that is gone or leaves, and there is a spare | moved to the spare |
//! | has a replica on a gateway that leaves, and there is none | smaller |
//!
//! A reassignment drops a replica only once the new ones are in sync, and one that would drop a
//! complete replica starts only while all that stay are in sync. So no step lowers the number of
//! durable copies below the number that the partition will have. Each decision follows from the
//! image alone, so the next controller carries on.

use super::super::configs::MIN_INSYNC_REPLICAS;
use super::super::placement::Placement;
use super::super::{Image, PartitionState, Record, Topic};
use super::Controller;
use super::draft::Draft;
use super::election::Cause;
use super::goal::{Fate, Goal};
use super::reassign::started;
use alloc::string::ToString;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, Time, is_reserved};

/// The number of partitions that are copied at a time. They share the copy rate, so more of them
/// would only make each wait longer for its redundancy.
const MOVES_MAX: usize = 8;

impl Controller {
    /// Decides the next step. `voters` are the gateways whose votes count now.
    pub fn heal(
        &mut self,
        now: Time,
        image: &Image,
        goal: &Goal,
        voters: &[NodeId],
    ) -> Vec<Record> {
        self.note_absences(now, image, goal);
        let mut records = self.relieve(image);
        if records.is_empty() {
            records = self.finish_removal(now, image, voters);
        }
        if records.is_empty() {
            records = self.move_replicas(now, image, goal);
        }
        records
    }

    fn move_replicas(&self, now: Time, image: &Image, goal: &Goal) -> Vec<Record> {
        let fate = |node| self.fate(now, image, goal, node);
        let (grows, mut placement) = (goal.healing.applies_to(image), None);
        let gateways = image.brokers().filter(|broker| broker.takes_replicas()).count();
        let factor = gateways.min(image.default_replication_factor(goal.replication_factor).into());
        // A move to an offline gateway makes no progress, and must not hold up the others.
        let is_copying = |state: &PartitionState| state.adding.iter().any(|it| image.is_alive(*it));
        let copying =
            image.states().filter(|(it, state)| is_copying(state) && image.leader(*it).is_some());
        let mut room = MOVES_MAX.saturating_sub(copying.count());
        // MQTT and consumer groups depend on the internal topics, which are small.
        let topics = |internal| image.topics().filter(move |it| is_reserved(&it.name) == internal);
        let mut draft = Draft::new(image);
        for topic in topics(true).chain(topics(false)) {
            for number in topic.partitions.iter().copied().filter(|it| image.leader(*it).is_some())
            {
                let has_room = |state: &&PartitionState| room > 0 || is_copying(state);
                let Some(state) = image.state(number).filter(has_room) else { continue };
                let least = if grows && !topic.is_placed { factor } else { 0 };
                let spare = |others: &[NodeId]| {
                    let new = || Placement::new(image, self.settings.node);
                    placement.get_or_insert_with(new).add_replica(others)
                };
                let target = target_of(state, least, fate, spare);
                let Some(target) = target.filter(|it| goal.drops_early || is_safe(state, it))
                else {
                    continue;
                };
                if target.len() + state.adding.len() > state.replicas.len() {
                    majority(image, topic, target.len())
                        .into_iter()
                        .for_each(|it| draft.push_once(it));
                }
                let next = started(state, target);
                let is_changed = draft.change(number, Cause::default(), |state| *state = next);
                room -= usize::from(is_changed && !is_copying(state));
            }
        }
        draft.into_records()
    }
}

/// The replicas that a partition should have, at least `least` of them, unless it has or is getting
/// them. `spare` chooses a gateway other than the given ones.
fn target_of(
    state: &PartitionState,
    least: usize,
    fate: impl Fn(NodeId) -> Fate,
    mut spare: impl FnMut(&[NodeId]) -> Option<NodeId>,
) -> Option<Vec<NodeId>> {
    let current = || state.replicas.iter().copied().filter(|node| !state.removing.contains(node));
    let (count, stays) = (current().count().max(least), |node: &NodeId| fate(*node) == Fate::Stays);
    let is_settled = match state.is_reassigned() {
        // A gateway that arrives during a move joins it. Each copies at its own rate.
        true => current().count() >= least && state.adding.iter().all(stays),
        false => state.replicas.len() >= count && state.replicas.iter().all(stays),
    };
    if is_settled {
        return None;
    }
    let mut target: Vec<NodeId> = current().filter(stays).collect();
    while target.len() < count
        && let Some(node) = spare(&target)
    {
        target.push(node);
    }
    let gone = current().filter(|node| fate(*node) == Fate::Gone);
    target.extend(gone.take(count - target.len()));
    let is_same = target.len() == current().count() && current().all(|it| target.contains(&it));
    Some(target).filter(|target| !is_same && !target.is_empty())
}

/// Whether a move keeps every complete replica, or leaves only complete ones beside the new ones.
fn is_safe(state: &PartitionState, target: &[NodeId]) -> bool {
    let is_new = |node: &NodeId| !state.is_replica(*node) || state.adding.contains(node);
    state.isr.iter().all(|node| target.contains(node))
        || target.iter().all(|node| state.is_in_sync(*node) || is_new(node))
}

/// The `min.insync.replicas` for a topic that grows to `factor` replicas, as a new topic would get
/// it.
fn majority(image: &Image, topic: &Topic, factor: usize) -> Option<Record> {
    let is_set = [&topic.configs, image.defaults()].map(|it| it.contains_key(MIN_INSYNC_REPLICAS));
    let (name, value) = (MIN_INSYNC_REPLICAS.into(), Some((factor / 2 + 1).to_string()));
    (factor >= 3 && is_set == [false; 2]).then_some(Record::TopicConfig {
        topic: topic.id,
        name,
        value,
    })
}
