//! The types that the quorum stores and sends: positions, entries, members, election state and
//! snapshots.
//!
//! Every persisted type is a serde type whose postcard encoding is written to flash and sent to
//! peers. Fields and variants are only ever added at the end.

use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};
use weir_protocol::limits::{OBSERVERS_MAX, VOTERS_MAX};
use weir_protocol::types::{NodeId, TopicId};

/// The id of one store: KIP-858's directory id. A wiped store has another one.
#[derive(Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Directory(pub [u8; 16]);

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The id of a cluster, derived from the directory ids of its founding voters.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub [u8; 16]);

/// The spelling that Kafka's clients and the status show.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", TopicId(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Directory(self.0).fmt(f)
    }
}

/// One store of one node. Votes and acknowledgements count for the store, not for the node.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub node: NodeId,
    pub directory: Directory,
}

/// The position of an entry: its index, from 1, and the term of the leader that created it.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

impl Position {
    /// Orders logs that end at this position by how up to date they are (Raft, section 5.4.1).
    pub fn rank(self) -> (u64, u64) {
        (self.term, self.index)
    }
}

/// The members of the quorum.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<Member>,
    /// Non-empty during a voter change, when majorities of both lists are needed (joint consensus).
    pub new_voters: Vec<Member>,
    pub observers: Vec<Member>,
    /// Voters that this change removes, and that become observers when it is complete.
    pub demoted: Vec<Member>,
}

impl Members {
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(&self.new_voters).chain(&self.observers)
    }

    pub fn is_voter(&self, member: &Member) -> bool {
        self.voters.contains(member) || self.new_voters.contains(member)
    }

    /// Whether a node's vote counts, whichever store it has.
    pub fn majority_counts(&self, node: NodeId) -> bool {
        self.voters.iter().chain(&self.new_voters).any(|voter| voter.node == node)
    }

    /// The store under which a node is recorded. A node never has two at a time.
    pub fn directory(&self, node: NodeId) -> Option<Directory> {
        let found = self.all().chain(&self.demoted).find(|member| member.node == node);
        found.map(|member| member.directory)
    }

    pub fn is_changing(&self) -> bool {
        !self.new_voters.is_empty()
    }

    /// Whether `yes` holds for a majority, of both lists during a voter change.
    pub fn majority(&self, yes: impl Fn(NodeId) -> bool) -> bool {
        let enough = |list: &[Member]| {
            list.iter().filter(|member| yes(member.node)).count() > list.len() / 2
        };
        enough(&self.voters) && (self.new_voters.is_empty() || enough(&self.new_voters))
    }

    /// Validates members that were read from a peer or from the store.
    pub fn is_valid(&self) -> bool {
        let lists = [&self.voters, &self.new_voters, &self.observers, &self.demoted];
        let unique = |list: &Vec<Member>| {
            list.windows(2).all(|two| two[0].node < two[1].node)
                && list.iter().all(|member| member.node.0 >= 0)
        };
        let observes =
            |member: &Member| self.observers.iter().any(|observer| observer.node == member.node);
        !self.voters.is_empty()
            && lists.iter().all(|list| unique(list))
            && self.voters.len().max(self.new_voters.len()) <= VOTERS_MAX
            && self.observers.len().max(self.demoted.len()) <= OBSERVERS_MAX
            && !self.voters.iter().chain(&self.new_voters).any(observes)
    }
}

/// The contents of a log entry.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The first entry of a leader's term.
    Leader,
    Members(Members),
    /// A proposed payload.
    Payload(Bytes),
}

/// One entry of the log. Term 0 marks entries that a gateway wrote before it used a quorum.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: u64,
    pub content: Content,
}

impl Entry {
    /// The approximate size of the entry in a message, in bytes.
    pub fn size(&self) -> usize {
        match &self.content {
            Content::Leader => 8,
            Content::Members(members) => 16 + 24 * members.all().chain(&members.demoted).count(),
            Content::Payload(payload) => 16 + payload.len(),
        }
    }
}

/// The agreement that the voters of a new cluster reach before its first election.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Formation {
    pub cluster: ClusterId,
    pub voters: Vec<Member>,
    /// The one voter that had entries before the cluster formed. It is the only electable node
    /// until logs have entries of a later term, so that its entries reach every log.
    pub founder: Option<NodeId>,
}

impl Formation {
    pub fn members(&self) -> Members {
        Members { voters: self.voters.clone(), ..Members::default() }
    }
}

/// The state that a node must never lose: its term, its vote in that term, and its cluster.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ElectionState {
    pub term: u64,
    pub vote: Option<NodeId>,
    pub formation: Formation,
}

/// The state after the entry at `position`. Replaces all entries up to that one.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub position: Position,
    pub members: Members,
    pub payload: Bytes,
}

/// The contents of the store at startup.
///
/// | election state | entries | the node is |
/// |---|---|---|
/// | none | none | new: it waits for all voters, or joins a cluster that has added it |
/// | none | of term 0 | a gateway that had no quorum: the founder, if all other voters are new |
/// | none | of later terms | rejected: a store that lost its election state must not vote |
/// | some | any | a member, or was one |
#[derive(Clone, Debug, Default)]
pub struct StoredState {
    pub directory: Directory,
    /// The newest election state.
    pub election_state: Option<ElectionState>,
    /// The newest snapshot.
    pub snapshot: Option<Snapshot>,
    /// The index at which the log starts, from 1, even if it is empty. Entries covered by the
    /// snapshot may or may not be present.
    pub first_index: u64,
    pub entries: Vec<Entry>,
    /// The last index that the store may have confirmed before it lost entries to damage. The node
    /// does not vote until its log is this long again, because it could elect a candidate that
    /// lacks committed entries.
    pub confirmed: u64,
}

/// Identifies a requested write. Tokens increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// A write to make durable. Writes must become durable in token order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Persist {
    /// Replaces the previous election state.
    ElectionState(ElectionState),
    /// Truncates the log from `from_index` on, then appends these entries.
    Entries { from_index: u64, entries: Vec<Entry> },
    /// Replaces the previous snapshot. Once it is durable, the entries up to its position may be
    /// dropped. With `restart`, all entries must then be dropped, and the log continues after the
    /// snapshot's position.
    Snapshot { snapshot: Snapshot, restart: bool },
}

/// The reason why this node left the quorum. The only fix is to add a new store as a new voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The store has quorum entries but no election state.
    ElectionStateMissing,
    /// Entries are missing after the snapshot, or their terms decrease.
    EntriesMissing,
    /// A leader's log conflicts with locally committed entries.
    CommittedDiffers,
    /// A leader's log differs from this node's snapshot.
    SnapshotDiffers,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Error::ElectionStateMissing => {
                "the metadata log contains quorum entries, but the election state is missing"
            }
            Error::EntriesMissing => "metadata log entries are missing from the store",
            Error::CommittedDiffers => {
                "the leader's metadata log differs from the committed entries"
            }
            Error::SnapshotDiffers => "the leader's metadata log differs from the snapshot",
        })?;
        f.write_str("; remove this voter, clear its data directory, and add it again")
    }
}

/// The reason why a proposal or a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalError {
    NotLeader,
    /// The payload does not fit in a message.
    TooLarge,
    /// Too many bytes are uncommitted. Retry later.
    Busy,
    /// Another membership change is not complete yet.
    ChangeInProgress,
    /// The node is already a member, with this or another directory id.
    AlreadyMember,
    UnknownMember,
    /// An observer can be promoted only once it has all committed entries.
    NotCaughtUp,
    /// The only voter cannot be removed.
    LastVoter,
    TooMany,
}

impl fmt::Display for ProposalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProposalError::NotLeader => "this gateway is no longer the controller",
            ProposalError::TooLarge => "the change is too large",
            ProposalError::Busy => "too many earlier changes are not committed yet",
            ProposalError::ChangeInProgress => "another change of members is in progress",
            ProposalError::AlreadyMember => "the gateway is already a member",
            ProposalError::UnknownMember => "the gateway is not a member",
            ProposalError::NotCaughtUp => "the gateway has not caught up yet",
            ProposalError::LastVoter => "the only voter cannot be removed",
            ProposalError::TooMany => "the quorum has reached its maximum size",
        })
    }
}
