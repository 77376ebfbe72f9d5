//! The metadata quorum: elects the controller and replicates the log of its decisions.
//!
//! [`Quorum`] is a state machine without I/O, built on the Raft implementation in `noraft`. Usage:
//!
//! - Call [`Quorum::start`] with the store's contents. After that and every other call, call
//!   [`Quorum::poll`] until it returns `None`.
//! - Write each [`Output::Persist`] in token order, and call [`Quorum::durable`] when it is
//!   durable; one call can cover many tokens. Deliver each [`Output::Send`] to the peer's
//!   [`Quorum::handle`]; messages may be lost.
//! - Call [`Quorum::tick`] at [`Quorum::deadline`].
//! - Build the replicated state from [`Output::Restore`] and each later [`Output::Committed`].
//!   Between [`Output::Leads`] and [`Output::Lost`], this node may call [`Quorum::propose`]; by
//!   then, all entries committed before its term have been delivered. Periodically pass a snapshot
//!   of the state to [`Quorum::snapshot_taken`].
//!
//! A single-voter cluster uses the same code: the voter elects itself, and entries are committed
//! once they are durable.
//!
//! `noraft` leaves the following to its user:
//!
//! - *Persist before send.* A message is sent only when all earlier writes are durable. A leader
//!   counts its own log immediately, so an acknowledgement of entries that are not yet durable
//!   locally is held until they are, and a single voter's commits are delivered once they are
//!   durable.
//! - *Pre-vote.* Before a node increases its term, it checks whether it could win. A node that has
//!   heard from a leader within the minimum election timeout says no. A node that returns from a
//!   network partition therefore still has its old term and causes no disruption. Vote requests
//!   pass the same check.
//! - *Check-quorum.* A leader that has not heard from a majority for the maximum election timeout
//!   steps down. `noraft` has no call for this, so the node is restarted from its own state, in the
//!   same term.
//! - *Stores, not nodes, vote.* Members are recorded with their directory ids, and a wiped store is
//!   ignored until it is removed and added again through the log.
//! - *An error in `noraft`* ends this node's participation with a specific [`Error`].

#![no_std]

extern crate alloc;

mod changes;
mod election;
mod forming;
mod journal;
mod message;
mod replication;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod types;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use forming::Forming;
use journal::Journal;
use message::{Body, Mark, check_terms, config, id, outline};
use replication::{Follower, HeldMessage, PendingWrite, Source};
use snapshots::{Receiving, Sending};
use weir_protocol::rng::Rng;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{NodeId, Time};

pub use forming::Obstacle;
pub use message::Message;
pub use status::{Replica, Stage, Status};
pub use types::{
    ClusterId, Content, Directory, ElectionState, Entry, Error, Formation, Member, Members,
    Persist, Position, ProposalError, Snapshot, StoredState, Token,
};

#[derive(Clone, Debug)]
pub struct Settings {
    pub me: NodeId,
    /// The configured initial voters. Later voters are added through the log.
    pub voters: Vec<NodeId>,
    /// A follower that hears from no leader for a random time in this range starts a pre-vote.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub heartbeat_ms: u64,
    pub seed: u64,
}

impl Settings {
    /// Creates settings with timeouts that suit a radio link.
    pub fn new(me: NodeId, voters: Vec<NodeId>, seed: u64) -> Settings {
        Settings {
            me,
            voters,
            election_min_ms: 800,
            election_max_ms: 1_600,
            heartbeat_ms: 250,
            seed,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    Persist {
        token: Token,
        what: Box<Persist>,
    },
    Send {
        to: NodeId,
        message: Message,
    },
    /// Replace the state with this snapshot.
    Restore(Snapshot),
    /// Apply this entry to the state.
    Committed {
        position: Position,
        payload: Bytes,
    },
    /// A membership change has been committed.
    Members {
        position: Position,
        members: Members,
    },
    /// This node is the leader, and all earlier committed entries have been delivered.
    Leads {
        term: u64,
    },
    /// This node is no longer the leader. Its proposals may or may not be committed later.
    Lost,
    /// This node has left the quorum because of an error.
    Stopped(Error),
}

/// One node of the quorum.
///
/// | state | event | next state |
/// |---|---|---|
/// | forming | see `forming` | follower |
/// | follower | hears no leader for an election timeout, and is a voter | prospective |
/// | prospective | a majority grants the pre-vote | candidate, in the next term |
/// | prospective | it votes, or yields to another prospective voter | follower |
/// | prospective, candidate | a leader is heard | follower |
/// | candidate | a majority votes | leader |
/// | candidate | an election timeout | prospective |
/// | leader | hears of no majority for an election timeout | follower, in its term |
/// | any | a higher term is heard | follower, in that term |
/// | leader | its removal is committed | follower |
/// | any | a leader's log contradicts committed entries | stopped |
#[derive(Debug)]
pub struct Quorum {
    settings: Settings,
    rng: Rng,
    me: Member,
    forming: Forming,
    /// `None` until the cluster has formed.
    formation: Option<Formation>,
    raft: noraft::Node,
    journal: Journal,
    snapshot: Option<Snapshot>,
    /// See [`StoredState::confirmed`].
    confirmed: u64,
    stopped: Option<Error>,

    ready: VecDeque<Output>,
    outbox: VecDeque<HeldMessage>,
    pending_writes: VecDeque<PendingWrite>,
    last_token: Token,
    durable_token: Token,
    /// The current log is durable up to this index.
    durable_index: u64,
    /// The index of the last entry delivered to the owner.
    delivered: u64,

    /// The time of the next pre-vote (follower), heartbeat (leader) or hello (new node).
    wake_at: Time,
    /// The last known leader, with its term.
    leader: Option<(u64, NodeId)>,
    /// The time of the last message from the leader. Set at startup as if one had just arrived.
    leader_last_seen: Option<Time>,
    /// The voters that have granted the current pre-vote, if one is running.
    pre_votes: Option<SmallSet<NodeId>>,
    round: u32,

    /// The term that this node leads, and since when.
    leading: Option<(u64, Time)>,
    /// Whether [`Output::Leads`] has been emitted for this term.
    leads: bool,
    followers: SmallMap<NodeId, Follower>,
    /// Acknowledgements of entries that are not yet durable locally.
    early: SmallMap<NodeId, Position>,
    sending: SmallMap<NodeId, Sending>,
    receiving: Option<Receiving>,
    /// Stores that have requested to join and are not members.
    applicants: SmallMap<NodeId, Directory>,
}

impl Quorum {
    /// Starts a node from the contents of its store.
    pub fn start(now: Time, settings: Settings, found: StoredState) -> Result<Quorum, Error> {
        let me = Member { node: settings.me, directory: found.directory };
        let election_state = found.election_state.clone();
        let start = found.snapshot.as_ref().map_or(Position::default(), |it| it.position);
        let after = entries_after(start, &found)?;
        let restart = after.is_none();
        let entries = after.unwrap_or_default();
        let last_term = check_terms(start.term, &entries).ok_or(Error::EntriesMissing)?;
        if last_term > election_state.as_ref().map_or(0, |election_state| election_state.term)
            || election_state.is_none() && found.snapshot.is_some()
        {
            return Err(Error::ElectionStateMissing);
        }
        let base = match (&found.snapshot, &election_state) {
            (Some(snapshot), _) => snapshot.members.clone(),
            (None, Some(election_state)) => election_state.formation.members(),
            (None, None) => Members::default(),
        };
        let mut journal = Journal::new(start, base);
        journal.replace(start.index + 1, &entries);
        let mut quorum = Quorum {
            rng: Rng::new(settings.seed),
            me,
            forming: Forming::new(me, &settings.voters, !entries.is_empty()),
            formation: None,
            raft: noraft::Node::start(id(settings.me)),
            snapshot: found.snapshot,
            confirmed: found.confirmed,
            stopped: None,
            ready: VecDeque::new(),
            outbox: VecDeque::new(),
            pending_writes: VecDeque::new(),
            last_token: Token(0),
            durable_token: Token(0),
            durable_index: journal.last_index(),
            delivered: start.index,
            wake_at: now,
            leader: None,
            leader_last_seen: Some(now),
            pre_votes: None,
            round: 0,
            leading: None,
            leads: false,
            followers: SmallMap::new(),
            early: SmallMap::new(),
            sending: SmallMap::new(),
            receiving: None,
            applicants: SmallMap::new(),
            journal,
            settings,
        };
        if let Some(snapshot) = quorum.snapshot.clone() {
            quorum.ready.push_back(Output::Restore(snapshot.clone()));
            if restart {
                quorum.persist(Persist::Snapshot { snapshot, restart });
            }
        }
        match election_state {
            Some(election_state) => quorum.join(now, election_state),
            None => quorum.form_if_agreed(now),
        }
        Ok(quorum)
    }

    /// Handles a peer's message. Drops it if it is invalid, or meant for another store or cluster.
    pub fn handle(&mut self, now: Time, from: NodeId, message: Message) {
        if self.stopped.is_some() || from == self.me.node || from.0 < 0 {
            return;
        }
        if !message.body.is_valid() {
            log::warn!("ignoring a quorum message from gateway {} that exceeds a limit", from.0);
            return;
        }
        let Message { mark, body } = message;
        match body {
            Body::Hello(hello) => self.on_hello(now, from, hello),
            Body::Formed { formation, member } => self.on_formed(now, from, formation, member),
            // The sender is a leader, possibly not a configured voter. If it knows this store, it
            // replies with the formation. If it knew this node's previous store, it learns of the
            // new one.
            _ if self.formation.is_none() => self.send_hello(from),
            _ if !self.is_for_this_store(from, mark, &body) => {
                log::debug!("a quorum message from node {} is addressed to another store", from.0);
            }
            Body::PreVote { round, term, last } => self.on_pre_vote(now, from, round, term, last),
            Body::PreVoteReply { round, term, granted } => {
                self.on_pre_vote_reply(now, from, round, term, granted);
            }
            Body::Vote { term, last } => self.on_vote(now, from, term, last),
            Body::VoteReply { term, granted } => self.on_vote_reply(now, from, term, granted),
            Body::Append { term, committed, previous, entries } => {
                self.on_append(now, from, term, committed, previous, &entries);
            }
            Body::AppendReply { term, last } => self.on_append_reply(now, from, term, last),
            Body::Chunk(chunk) => self.on_chunk(now, from, chunk),
            Body::ChunkReply { term, position, received } => {
                self.on_chunk_reply(now, from, term, position, received);
            }
        }
    }

    /// Notes that a connection to another node has begun or ended.
    pub fn set_connected(&mut self, node: NodeId, is_connected: bool) {
        self.forming.set_connected(node, is_connected);
        self.applicants.retain(|other, _| is_connected || *other != node);
    }

    /// Runs the timer that is due at [`Quorum::deadline`].
    pub fn tick(&mut self, now: Time) {
        if self.stopped.is_some() || now < self.wake_at {
            return;
        }
        if self.formation.is_none() {
            self.wake_at = now.plus_ms(2 * self.settings.heartbeat_ms);
            self.broadcast_hello();
        } else if self.leading.is_some() {
            self.on_heartbeat_due(now);
        } else {
            self.on_election_due(now);
        }
    }

    /// The time of the next [`Quorum::tick`]. `None` once stopped, and for the leader of a
    /// single-member quorum, so that an idle standalone gateway can sleep.
    pub fn deadline(&self) -> Option<Time> {
        let members = self.members().all().chain(&self.members().demoted);
        let alone = self.leading.is_some() && members.count() == 1;
        (self.stopped.is_none() && !alone).then_some(self.wake_at)
    }

    pub fn poll(&mut self) -> Option<Output> {
        if let Some(output) = self.ready.pop_front() {
            return Some(output);
        }
        self.next_send().or_else(|| self.next_committed())
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        let (term, leader) = self.leader?;
        (term == self.term()).then_some(leader)
    }

    pub fn term(&self) -> u64 {
        self.raft.current_term().get()
    }

    /// Whether this node leads its term. It may propose only after [`Output::Leads`].
    pub fn is_leader(&self) -> bool {
        self.leading.is_some()
    }

    /// The newest members, committed or not.
    pub fn members(&self) -> &Members {
        self.journal.latest_members()
    }

    /// The durable payloads that have not been delivered, whether they are committed or not.
    pub fn undelivered(&self) -> Vec<(Position, Bytes)> {
        let payload = |index| match self.journal.get(index)? {
            Entry { term, content: Content::Payload(payload) } => {
                Some((Position { index, term: *term }, payload.clone()))
            }
            _ => None,
        };
        (self.delivered + 1..=self.durable_index).filter_map(payload).collect()
    }

    fn on_hello(&mut self, now: Time, from: NodeId, hello: message::Hello) {
        let Some(formation) = &self.formation else {
            if self.forming.record_hello(from, hello) {
                // The others need this node's updated proposal to make progress.
                self.broadcast_hello();
            }
            self.form_if_agreed(now);
            return;
        };
        let formation = formation.clone();
        let applicant = Member { node: from, directory: hello.directory };
        let members = self.journal.latest_members();
        let member = members.all().any(|known| *known == applicant);
        if member {
            self.applicants.remove(&from);
        } else if self.applicants.len() < weir_protocol::limits::OBSERVERS_MAX {
            self.applicants.insert(from, hello.directory);
        }
        self.send(from, self.me.directory.into(), Body::Formed { formation, member });
    }

    fn on_formed(&mut self, now: Time, from: NodeId, formation: Formation, member: bool) {
        if let Some(own) = &self.formation {
            if own.cluster != formation.cluster {
                log::error!("gateway {} belongs to another cluster", from.0);
            }
        } else if self.forming.may_join(&formation, member) {
            self.form(now, formation);
        } else {
            self.forming.refused(from, formation.cluster);
        }
    }

    fn send_hello(&mut self, to: NodeId) {
        let hello = Body::Hello(self.forming.hello());
        self.send(to, self.me.directory.into(), hello);
    }

    fn broadcast_hello(&mut self) {
        for node in self.forming.contacts().collect::<Vec<NodeId>>() {
            self.send_hello(node);
        }
    }

    fn form_if_agreed(&mut self, now: Time) {
        if let Some(formation) = self.forming.agreed() {
            self.form(now, formation);
        }
    }

    /// Persists the formation and joins the new cluster.
    fn form(&mut self, now: Time, formation: Formation) {
        if formation.voters.len() > 1 {
            log::info!("cluster {} has formed", formation.cluster);
        }
        self.journal.set_initial_members(formation.members());
        let election_state = ElectionState { term: 0, vote: None, formation };
        self.persist(Persist::ElectionState(election_state.clone()));
        self.join(now, election_state);
        // A new cluster has no leader yet.
        self.leader_last_seen = None;
    }

    fn join(&mut self, now: Time, election_state: ElectionState) {
        let outline = outline(self.journal.start(), self.journal.iter());
        let start = self.journal.start().index;
        let log = noraft::Log::new(config(self.journal.members_at(start)), outline);
        let term = noraft::Term::new(election_state.term);
        self.raft = noraft::Node::restart(id(self.me.node), term, election_state.vote.map(id), log);
        self.formation = Some(election_state.formation);
        self.perform(now, Source::None);
        let members = self.journal.latest_members();
        if members.majority(|node| node == self.me.node) {
            // A sole voter need not wait for an election timeout.
            self.wake_at = now;
        }
    }

    /// Whether a message's mark matches this cluster, this store, or the sender's recorded store.
    fn is_for_this_store(&self, from: NodeId, mark: Mark, body: &Body) -> bool {
        match body {
            Body::PreVote { .. } | Body::Vote { .. } => {
                self.formation.as_ref().is_some_and(|it| mark == Mark::from(it.cluster))
            }
            Body::Append { .. } | Body::Chunk(_) => mark == Mark::from(self.me.directory),
            _ => self.members().directory(from).is_some_and(|it| mark == Mark::from(it)),
        }
    }

    fn stop(&mut self, error: Error) {
        log::error!("leaving the metadata quorum: {error}");
        self.stopped = Some(error);
        self.outbox.clear();
        if core::mem::take(&mut self.leads) {
            self.ready.push_back(Output::Lost);
        }
        self.leading = None;
        self.ready.push_back(Output::Stopped(error));
    }
}

/// The stored entries after the snapshot. `None` if the log must restart at the snapshot, because a
/// crash may have come between writing the snapshot and restarting the log.
fn entries_after(start: Position, found: &StoredState) -> Result<Option<Vec<Entry>>, Error> {
    let first = found.first_index.max(1);
    if first > start.index + 1 {
        return Err(Error::EntriesMissing);
    }
    // The last skipped entry must be the one at the snapshot's position.
    let skipped = usize::try_from(start.index + 1 - first).unwrap_or(usize::MAX);
    let same = skipped == 0
        || found.entries.get(skipped - 1).is_some_and(|entry| entry.term == start.term);
    Ok(found.entries.get(skipped..).filter(|_| same).map(<[Entry]>::to_vec))
}
