//! Changes to the metadata quorum: one that an operator waits for, and these automatic ones.
//!
//! | condition | action |
//! |---|---|
//! | a connected store is not a member | it is added as an observer |
//! | an observer's gateway has a new store | the new store replaces the old one as an observer |
//! | a voter's gateway has a new store | the same; it becomes a voter when it has caught up |
//! | an observer is neither registered nor connected | it is removed |
//! | the voters differ from the goal | the controller's next [`VoterStep`] |
//!
//! Each step is one membership change. The intent to promote a voter's new store is recorded in the
//! metadata, so that the next controller can continue. A voter is replaced only after the new store
//! has been seen, and the old one has been silent, for a while. A second gateway that is given the
//! id of a running gateway therefore cannot take its vote.

use super::super::Node;
use super::super::changes::Change;
use super::super::connections::Caller;
use crate::metadata::controller::{Controller, Goal, VoterStep};
use crate::metadata::{Image, Record};
use crate::peer::handshake::Hello;
use crate::quorum::{Directory, Member, Members, ProposalError, Quorum, Status};
use alloc::vec::Vec;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{NodeId, Time};
use weir_protocol::wire::Frame;

const CHECK_EVERY_MS: u64 = 500;
/// The time for which the old store must be silent. It spans several broker sessions, so that a
/// misconfigured gateway is rejected rather than accepted.
const SILENT_MS: u64 = 10_000;

/// The connected peers.
type Peers = SmallMap<NodeId, Hello>;

#[derive(Debug, Default)]
pub(super) struct Membership {
    next: Time,
    /// The connected stores that differ from the recorded ones, and when each was first seen.
    replaced: SmallMap<NodeId, (Directory, Time)>,
}

impl Node {
    pub(super) fn maintain_members(&mut self, now: Time) {
        if !self.site.leads() || now < self.site.membership.next {
            return;
        }
        self.site.membership.next = now.plus_ms(CHECK_EVERY_MS);
        let Some(quorum) = &self.site.quorum else { return };
        let status = quorum.status(now);
        let seen = self.site.membership.seen_replaced(now, &self.site.peers, &status);
        if status.members.is_changing() {
            return;
        }
        if let Some(record) = self.site.membership.new_intent(now, &self.image, &status, &seen) {
            return self.change(now, Change::Record(record));
        }
        let step = self.site.membership.next_step(now, &self.image, &self.site.peers, &status);
        let step = step.or_else(|| {
            let controller = self.site.controller.as_ref().filter(|_| self.changes.is_idle())?;
            towards_goal(now, &self.image, controller, &self.settings.goal(), &status.members)
        });
        if let (Some(step), Some(quorum)) = (step, &mut self.site.quorum) {
            match step.take(quorum, now) {
                Ok(()) => log::info!("metadata quorum: {step}"),
                Err(ProposalError::NotCaughtUp | ProposalError::ChangeInProgress) => {}
                Err(why) => log::warn!("metadata quorum: {step}, which failed: {why}"),
            }
            self.poll_quorum(now);
        }
    }
}

impl Membership {
    /// Returns the applicant stores that are connected, and records when each was first seen.
    fn seen_replaced(&mut self, now: Time, peers: &Peers, status: &Status) -> Vec<Member> {
        let applicants = status.applicants.iter().copied();
        let connected = applicants.filter(|it| {
            let hello = peers.get(&it.node);
            hello.is_some_and(|hello| hello.directory == it.directory.0)
        });
        let seen: Vec<Member> = connected.collect();
        let membership = &mut self.replaced;
        membership.retain(|node, (directory, _)| {
            seen.contains(&Member { node: *node, directory: *directory })
        });
        for member in &seen {
            membership.entry(member.node).or_insert((member.directory, now));
        }
        seen
    }

    /// Returns the record to commit before the next step: that a new store is to replace a lost
    /// voter, or that it has done so.
    fn new_intent(
        &self,
        now: Time,
        image: &Image,
        status: &Status,
        seen: &[Member],
    ) -> Option<Record> {
        let members = &status.members;
        let is_done = |(node, directory): &(NodeId, [u8; 16])| {
            members.is_voter(&Member { node: *node, directory: Directory(*directory) })
        };
        if let Some((node, _)) = image.voters().find(is_done) {
            return Some(Record::VoterRemoved { node });
        }
        let voters = seen.iter().filter(|it| members.majority_counts(it.node));
        let mut lost = voters.filter(|it| !is_intended(image, it));
        let silent = |it: &&Member| {
            let since = self.replaced.get(&it.node).map_or(now, |(_, since)| *since);
            let last_seen = status.replicas.iter().find(|old| old.node == it.node);
            let last_seen = last_seen.and_then(|old| old.last_fetch).unwrap_or(since);
            since.max(last_seen).plus_ms(SILENT_MS) <= now
        };
        let lost = lost.find(silent)?;
        log::warn!(
            "gateway {} has a new store: it replaces the old store as a voter in the metadata \
             quorum",
            lost.node.0
        );
        Some(Record::Voter { node: lost.node, directory: lost.directory.0 })
    }

    fn next_step(
        &self,
        now: Time,
        image: &Image,
        peers: &Peers,
        status: &Status,
    ) -> Option<MemberStep> {
        let members = &status.members;
        let intended = |it: &Member| is_intended(image, it);
        for store in self.replaced.iter() {
            let store = Member { node: *store.0, directory: store.1.0 };
            match members.directory(store.node) {
                None => return Some(MemberStep::Observe(store)),
                Some(directory) if directory == store.directory => {}
                Some(_) if !members.majority_counts(store.node) => {
                    return Some(MemberStep::Forget(store.node));
                }
                Some(_) if intended(&store) => return Some(MemberStep::Demote(store.node)),
                Some(_) => {}
            }
        }
        if let Some(ready) = members.observers.iter().copied().find(intended) {
            return Some(MemberStep::Promote(ready));
        }
        let is_gone = |it: &&Member| {
            let last_seen = status.replicas.iter().find(|replica| replica.node == it.node);
            let last_seen = last_seen.and_then(|replica| replica.last_fetch);
            image.broker(it.node).is_none()
                && !peers.contains_key(&it.node)
                && last_seen.is_none_or(|last_seen| last_seen.plus_ms(SILENT_MS) <= now)
        };
        members.observers.iter().find(is_gone).map(|gone| MemberStep::Forget(gone.node))
    }
}

/// The next change of voters towards the goal, unless a voter's store is being replaced.
fn towards_goal(
    now: Time,
    image: &Image,
    controller: &Controller,
    goal: &Goal,
    members: &Members,
) -> Option<MemberStep> {
    if image.voters().next().is_some() || !members.demoted.is_empty() {
        return None;
    }
    let is_current =
        |it: &&Member| image.broker(it.node).is_some_and(|own| own.directory == it.directory.0);
    let observers: Vec<NodeId> =
        members.observers.iter().filter(is_current).map(|it| it.node).collect();
    let voters: Vec<NodeId> = members.voters.iter().map(|it| it.node).collect();
    Some(match controller.next_voter_step(now, image, goal, (&voters, &observers))? {
        VoterStep::Promote(node) => {
            MemberStep::Promote(Member { node, directory: members.directory(node)? })
        }
        VoterStep::Demote(node) => MemberStep::Demote(node),
    })
}

/// A request to add or remove a voter that waits for its change to be committed (`admin::quorum`).
#[derive(Debug)]
pub(in crate::node) struct VoterChange {
    pub caller: Caller,
    pub response: Frame,
    pub voter: Member,
    pub is_addition: bool,
    /// The index of the metadata log entry that started the change.
    pub since: u64,
}

impl VoterChange {
    pub(super) fn is_complete(&self, members: &Members) -> bool {
        !members.is_changing() && members.is_voter(&self.voter) == self.is_addition
    }
}

/// Whether the metadata records the intent to make this store a voter.
fn is_intended(image: &Image, store: &Member) -> bool {
    image.voters().any(|voter| voter == (store.node, store.directory.0))
}

/// One membership change.
#[derive(Clone, Copy, Debug)]
enum MemberStep {
    Observe(Member),
    Promote(Member),
    Demote(NodeId),
    Forget(NodeId),
}

impl core::fmt::Display for MemberStep {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let (node, role) = match *self {
            MemberStep::Observe(store) => (store.node, "joins as an observer"),
            MemberStep::Promote(store) => (store.node, "becomes a voter"),
            MemberStep::Demote(node) => (node, "stops voting"),
            MemberStep::Forget(node) => (node, "leaves"),
        };
        write!(f, "gateway {} {role}", node.0)
    }
}

impl MemberStep {
    fn take(self, quorum: &mut Quorum, now: Time) -> Result<(), ProposalError> {
        let position = match self {
            MemberStep::Observe(store) => quorum.add_observer(now, store),
            MemberStep::Promote(store) => quorum.add_voter(now, store),
            MemberStep::Demote(node) => quorum.demote_voter(now, node),
            MemberStep::Forget(node) => quorum.remove(now, node),
        };
        position.map(drop)
    }
}
