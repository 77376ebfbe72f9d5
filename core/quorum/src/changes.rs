//! Membership changes: one at a time, with joint consensus for voters.
//!
//! A new voter joins as an observer and is promoted once it has caught up, so a change never waits
//! for a log to be copied. A change is complete when [`super::Output::Members`] has no new voters.
//! This module never removes a voter on its own: an operator or the controller decides whether a
//! store was wiped.

use super::Quorum;
use super::message::{config, id};
use super::replication::Source;
use super::types::{Member, Members, Position, ProposalError};
use alloc::vec::Vec;
use weir_protocol::limits::{OBSERVERS_MAX, VOTERS_MAX};
use weir_protocol::types::{NodeId, Time};

impl Quorum {
    /// Adds an observer, which receives the log but does not vote.
    pub fn add_observer(&mut self, now: Time, observer: Member) -> Result<Position, ProposalError> {
        let mut members = self.changeable()?;
        if members.directory(observer.node).is_some() {
            return Err(ProposalError::AlreadyMember);
        }
        if members.observers.len() >= OBSERVERS_MAX || observer.node.0 < 0 {
            return Err(ProposalError::TooMany);
        }
        insert(&mut members.observers, observer);
        Ok(self.change(now, members))
    }

    /// Promotes an observer that has caught up to a voter.
    pub fn add_voter(&mut self, now: Time, voter: Member) -> Result<Position, ProposalError> {
        let mut members = self.changeable()?;
        if members.is_voter(&voter) {
            return Err(ProposalError::AlreadyMember);
        }
        if !members.observers.contains(&voter) {
            return Err(ProposalError::UnknownMember);
        }
        if members.voters.len() >= VOTERS_MAX {
            return Err(ProposalError::TooMany);
        }
        let end = self.raft.follower_match_index(id(voter.node)).map_or(0, |index| index.get());
        if end < self.committed() {
            return Err(ProposalError::NotCaughtUp);
        }
        members.new_voters = members.voters.clone();
        insert(&mut members.new_voters, voter);
        members.observers.retain(|observer| *observer != voter);
        Ok(self.change(now, members))
    }

    /// Demotes a voter to an observer.
    pub fn demote_voter(&mut self, now: Time, node: NodeId) -> Result<Position, ProposalError> {
        self.remove_voter(now, node, true)
    }

    /// Removes a voter or an observer. A leader that removes itself leads until the change is
    /// committed.
    pub fn remove(&mut self, now: Time, node: NodeId) -> Result<Position, ProposalError> {
        let mut members = self.changeable()?;
        if !members.observers.iter().any(|observer| observer.node == node) {
            return self.remove_voter(now, node, false);
        }
        members.observers.retain(|observer| observer.node != node);
        Ok(self.change(now, members))
    }

    /// Adds demoted voters as observers, once the voter change is complete.
    pub(super) fn finish_demotions(&mut self, now: Time) {
        let Ok(mut members) = self.changeable() else {
            return;
        };
        if members.demoted.is_empty() {
            return;
        }
        for member in core::mem::take(&mut members.demoted) {
            if members.observers.len() < OBSERVERS_MAX && members.directory(member.node).is_none() {
                insert(&mut members.observers, member);
            }
        }
        self.change(now, members);
    }

    fn remove_voter(
        &mut self,
        now: Time,
        node: NodeId,
        observes: bool,
    ) -> Result<Position, ProposalError> {
        let mut members = self.changeable()?;
        let Some(voter) = members.voters.iter().copied().find(|voter| voter.node == node) else {
            return Err(ProposalError::UnknownMember);
        };
        if members.voters.len() == 1 {
            return Err(ProposalError::LastVoter);
        }
        members.new_voters = members.voters.clone();
        members.new_voters.retain(|voter| voter.node != node);
        if observes {
            insert(&mut members.demoted, voter);
        }
        Ok(self.change(now, members))
    }

    /// The current members, if a change is allowed: the previous change and an entry of this
    /// leader's term must both be committed.
    fn changeable(&self) -> Result<Members, ProposalError> {
        if !self.leads {
            return Err(ProposalError::NotLeader);
        }
        let members = self.members();
        if members.is_changing() || self.journal.latest_members_index() > self.committed() {
            return Err(ProposalError::ChangeInProgress);
        }
        Ok(members.clone())
    }

    fn change(&mut self, now: Time, members: Members) -> Position {
        let position = self.raft.propose_config(config(&members));
        assert!(!position.is_invalid(), "a leader may change members that are not changing");
        self.perform(now, Source::Members(members));
        position.into()
    }
}

fn insert(list: &mut Vec<Member>, member: Member) {
    list.insert(list.partition_point(|other| *other <= member), member);
}
