//! The state that the configuration asks of a site, and which gateways still count towards it.

use super::super::Image;
use super::Controller;
use weir_protocol::types::{Nanos, NodeId, Time};

/// The settings of a site that heals itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Healing {
    /// `cluster.auto_heal`. `None` leaves it to [`Image::heals_by_default`].
    pub is_enabled: Option<bool>,
    /// `cluster.replace_after`: the time after which a spare replaces an offline gateway.
    pub replace_after: Nanos,
    /// `cluster.copy_rate`: the bytes per second at which a gateway copies the replicas that it is
    /// given.
    pub copy_rate: u64,
}

impl Default for Healing {
    /// An hour outlasts an update and most power cuts. The rate is that of a class 10 card.
    fn default() -> Healing {
        Healing { is_enabled: None, replace_after: Nanos::from_ms(3_600_000), copy_rate: 10 << 20 }
    }
}

impl Healing {
    pub fn applies_to(&self, image: &Image) -> bool {
        self.is_enabled.unwrap_or_else(|| image.heals_by_default())
    }
}

/// The configuration of the controller's gateway.
#[derive(Clone, Copy, Debug)]
pub struct Goal<'a> {
    pub healing: Healing,
    pub voters: &'a [NodeId],
    /// `kafka.default_replication_factor`.
    pub replication_factor: Option<i16>,
    /// An injected fault: replicas are dropped before the others are in sync.
    #[doc(hidden)]
    pub drops_early: bool,
}

/// The future of a gateway's replicas and its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Stays,
    /// It has been offline for too long. It keeps whatever no other gateway can take over.
    Gone,
    /// It is being removed, or has been.
    Leaves,
}

impl Controller {
    /// Notes which gateways are offline, including configured voters that have never registered.
    pub(super) fn note_absences(&mut self, now: Time, image: &Image, goal: &Goal) {
        self.absences.retain(|node, _| !image.is_alive(*node));
        let all = image.brokers().map(|broker| broker.node).chain(goal.voters.iter().copied());
        for node in all.filter(|node| !image.is_alive(*node)) {
            self.absences.entry(node).or_insert(now);
        }
    }

    pub(super) fn is_overdue(&self, now: Time, goal: &Goal, node: NodeId) -> bool {
        self.absences.get(&node).is_some_and(|since| *since + goal.healing.replace_after <= now)
    }

    pub(super) fn fate(&self, now: Time, image: &Image, goal: &Goal, node: NodeId) -> Fate {
        match image.broker(node) {
            Some(broker) if broker.is_leaving() => Fate::Leaves,
            Some(broker) if !broker.fenced => Fate::Stays,
            _ if !goal.healing.applies_to(image) => Fate::Stays,
            None => Fate::Leaves,
            Some(_) if self.is_overdue(now, goal, node) => Fate::Gone,
            Some(_) => Fate::Stays,
        }
    }
}
