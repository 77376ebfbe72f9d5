//! Messages between the nodes of a quorum, and their checks before the algorithm sees them.
//!
//! A message may be lost, repeated, late or out of order. Each carries a [`Mark`] that ties it to a
//! store: without it, an old acknowledgement from a store that has since been wiped could count for
//! the new one.

use super::types::{ClusterId, Content, Directory, Entry, Formation, Member, Members, Position};
use alloc::vec::Vec;
use bytes::Bytes;
use noraft::{LogEntries, LogEntry, LogIndex, LogPosition, Term};
use serde::{Deserialize, Serialize};
use weir_protocol::limits::{
    QUORUM_CHUNK_BYTES_MAX, QUORUM_ENTRIES_BYTES_MAX, QUORUM_ENTRIES_MAX, QUORUM_PAYLOAD_BYTES_MAX,
    QUORUM_SNAPSHOT_BYTES_MAX, VOTERS_MAX,
};
use weir_protocol::types::NodeId;

/// The first half of an id: the cluster's in vote requests, the receiver's store's in messages from
/// a leader, and the sender's store's in responses. Half an id is enough to distinguish stores, and
/// keeps heartbeats small, which are most of an idle site's traffic.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark([u8; 8]);

impl From<Directory> for Mark {
    fn from(directory: Directory) -> Mark {
        let [a, b, c, d, e, f, g, h, ..] = directory.0;
        Mark([a, b, c, d, e, f, g, h])
    }
}

impl From<ClusterId> for Mark {
    fn from(cluster: ClusterId) -> Mark {
        Mark::from(Directory(cluster.0))
    }
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub(super) mark: Mark,
    pub(super) body: Body,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// Sent by a node that has no cluster.
    Hello(Hello),
    /// The response to a hello, from a node that has a cluster.
    Formed {
        formation: Formation,
        member: bool,
    },
    PreVote {
        round: u32,
        term: u64,
        last: Position,
    },
    PreVoteReply {
        round: u32,
        term: u64,
        granted: bool,
    },
    Vote {
        term: u64,
        last: Position,
    },
    VoteReply {
        term: u64,
        granted: bool,
    },
    Append {
        term: u64,
        committed: u64,
        previous: Position,
        entries: Vec<Entry>,
    },
    AppendReply {
        term: u64,
        last: Position,
    },
    Chunk(Chunk),
    ChunkReply {
        term: u64,
        position: Position,
        received: u64,
    },
}

/// The introduction of a node that has no cluster.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub directory: Directory,
    /// The sender's configured voters.
    pub voters: Vec<NodeId>,
    /// Whether the sender has entries from before it used a quorum.
    pub old: bool,
    /// The cluster that the sender would form, once it has heard from all voters.
    pub proposes: Option<ClusterId>,
}

/// A part of a snapshot.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) struct Chunk {
    pub term: u64,
    pub position: Position,
    pub members: Members,
    pub total: u64,
    pub at: u64,
    pub bytes: Bytes,
}

/// Terms are stored as leader epochs, and indexes as offsets, in the flash log.
const TERM_MAX: u64 = i32::MAX as u64;
const INDEX_MAX: u64 = i64::MAX as u64 / 2;

impl Body {
    /// Whether all fields are within their limits and the entries form a valid log. Only such
    /// messages reach `noraft`, which trusts its input.
    pub fn is_valid(&self) -> bool {
        match self {
            Body::Hello(hello) => hello.voters.len() <= VOTERS_MAX,
            Body::Formed { formation, .. } => formation.members().is_valid(),
            Body::PreVote { term, last, .. } | Body::Vote { term, last } => {
                *term < TERM_MAX && is_valid_position(*last, *term)
            }
            Body::PreVoteReply { term, .. } | Body::VoteReply { term, .. } => *term < TERM_MAX,
            Body::Append { term, committed, previous, entries } => {
                *committed < INDEX_MAX && entries_are_valid(*term, *previous, entries)
            }
            Body::AppendReply { term, last } => *term < TERM_MAX && is_valid_position(*last, *term),
            Body::Chunk(chunk) => chunk.is_valid(),
            Body::ChunkReply { term, position, received } => {
                *term < TERM_MAX
                    && is_valid_position(*position, *term)
                    && *received <= QUORUM_SNAPSHOT_BYTES_MAX
            }
        }
    }
}

impl Chunk {
    fn is_valid(&self) -> bool {
        let end = self.at.checked_add(self.bytes.len() as u64);
        self.term < TERM_MAX
            && is_valid_position(self.position, self.term)
            && self.members.is_valid()
            && self.bytes.len() <= QUORUM_CHUNK_BYTES_MAX
            && self.total <= QUORUM_SNAPSHOT_BYTES_MAX
            && end.is_some_and(|end| end <= self.total)
    }
}

/// Whether a node in `term` could know of this position.
fn is_valid_position(position: Position, term: u64) -> bool {
    position.index < INDEX_MAX
        && position.term <= term
        && (position.index > 0 || position.term == 0)
}

fn entries_are_valid(term: u64, previous: Position, entries: &[Entry]) -> bool {
    let bytes: usize = entries.iter().map(Entry::size).sum();
    term < TERM_MAX
        && is_valid_position(previous, term)
        && entries.len() <= QUORUM_ENTRIES_MAX
        && (bytes <= QUORUM_ENTRIES_BYTES_MAX || entries.len() == 1)
        && check_terms(previous.term, entries).is_some_and(|last| last <= term)
}

/// The term of the last entry, or `None` if the entries cannot follow one of term `previous`.
pub(super) fn check_terms(previous: u64, entries: &[Entry]) -> Option<u64> {
    entries.iter().try_fold(previous, |term, entry| {
        let valid = match &entry.content {
            Content::Leader => entry.term > term,
            Content::Members(members) => entry.term == term && members.is_valid(),
            Content::Payload(payload) => {
                entry.term == term && payload.len() <= QUORUM_PAYLOAD_BYTES_MAX
            }
        };
        valid.then_some(entry.term)
    })
}

impl From<Position> for LogPosition {
    fn from(position: Position) -> LogPosition {
        LogPosition::new(Term::new(position.term), LogIndex::new(position.index))
    }
}

impl From<LogPosition> for Position {
    fn from(position: LogPosition) -> Position {
        Position { index: position.index.get(), term: position.term.get() }
    }
}

/// Converts a node id, which is never negative, for `noraft`.
pub(super) fn id(node: NodeId) -> noraft::NodeId {
    noraft::NodeId::new(u64::from(node.0.unsigned_abs()))
}

pub(super) fn node(id: noraft::NodeId) -> NodeId {
    NodeId(i32::try_from(id.get()).expect("every number came from a node id"))
}

/// Converts the members for `noraft`.
pub(super) fn config(members: &Members) -> noraft::ClusterConfig {
    let ids = |list: &[Member]| list.iter().map(|member| id(member.node)).collect();
    let mut config = noraft::ClusterConfig::new();
    config.voters = ids(&members.voters);
    config.new_voters = ids(&members.new_voters);
    config.non_voters = ids(&members.observers);
    config
}

/// Converts entries for `noraft`, which does not store payloads.
pub(super) fn outline<'a>(
    previous: Position,
    entries: impl Iterator<Item = &'a Entry>,
) -> LogEntries {
    let outline = entries.map(|entry| match &entry.content {
        Content::Leader => LogEntry::Term(Term::new(entry.term)),
        Content::Members(members) => LogEntry::ClusterConfig(config(members)),
        Content::Payload(_) => LogEntry::Command,
    });
    LogEntries::from_iter(previous.into(), outline)
}
