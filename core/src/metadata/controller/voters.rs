//! Chooses the next change of voters on the way to the goal.
//!
//! | situation | step |
//! |---|---|
//! | there are too few voters, and a configured one is an observer | it is promoted |
//! | there are too few, and no configured one is still expected | a spare is promoted |
//! | a voter leaves, or is gone and has been replaced | it is demoted |
//!
//! So a spare votes before the gateway that it replaces stops.

use super::super::Image;
use super::Controller;
use super::goal::{Fate, Goal};
use alloc::vec::Vec;
use weir_protocol::small::OrderBy;
use weir_protocol::types::{NodeId, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterStep {
    Promote(NodeId),
    Demote(NodeId),
}

impl Controller {
    /// `observers` are those whose stores are the registered ones.
    pub fn next_voter_step(
        &self,
        now: Time,
        image: &Image,
        goal: &Goal,
        (voters, observers): (&[NodeId], &[NodeId]),
    ) -> Option<VoterStep> {
        // A voter of a new site may not have registered yet.
        let fate = |node| match image.broker(node) {
            Some(_) => self.fate(now, image, goal, node),
            None => Fate::Stays,
        };
        let with_fate = |wanted| voters.iter().copied().filter(move |node| fate(*node) == wanted);
        let (staying, wanted) = (with_fate(Fate::Stays).count(), goal.voters.len().max(1));
        let is_leaving = with_fate(Fate::Leaves).next().is_some();
        let is_expected = |node: &&NodeId| {
            !voters.contains(node)
                && fate(**node) == Fate::Stays
                && !self.is_overdue(now, goal, **node)
        };
        let has_vacancy = staying + goal.voters.iter().filter(is_expected).count() < wanted;
        let is_able = |node: &NodeId| {
            image.broker(*node).is_some_and(|it| !it.fenced && (it.may_vote() || staying == 0))
                && fate(*node) == Fate::Stays
                && (has_vacancy || staying == 0 || goal.voters.contains(node))
        };
        let mut able: Vec<NodeId> = observers.iter().copied().filter(is_able).collect();
        able.order_by_key(|node| !goal.voters.contains(node));
        // Two voters are worse than one, since the failure of either stops both.
        let is_better = staying == 0 || voters.len() > 1 || able.len() > 1;
        if let Some(node) = able.first()
            && (is_leaving || goal.healing.applies_to(image))
            && staying < wanted
            && is_better
        {
            return Some(VoterStep::Promote(*node));
        }
        let replaced = with_fate(Fate::Gone).filter(|_| staying >= wanted);
        let keeps_majority = |node: &NodeId| {
            let alive = voters.iter().filter(|it| *it != node && image.is_alive(**it)).count();
            alive > (voters.len() - 1) / 2
        };
        with_fate(Fate::Leaves).chain(replaced).find(keeps_majority).map(VoterStep::Demote)
    }
}
