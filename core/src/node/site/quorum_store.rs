//! The quorum store: keeps election state, entries and snapshots in three internal partitions of
//! the flash log.
//!
//! | partition | each record is | valid records |
//! |---|---|---|
//! | `ELECTION_STATE` | the election state: term and vote | the newest |
//! | `SNAPSHOT` | a chunk; its key gives the snapshot and position | the newest complete snapshot |
//! | `METADATA` | an entry: offset is index minus one, leader epoch is the term | all |
//!
//! All three are in the meta lane, which is written in request order, so nothing is durable before
//! earlier writes are. Stores from before the quorum existed have entries of term 0, each holding a
//! single metadata record.

use crate::quorum::{Content, Directory, ElectionState, Entry, Formation, Persist, Position};
use crate::quorum::{Snapshot, Token};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_log::{Append, AppendError, Log};
use weir_protocol::batch::{self, Header};
use weir_protocol::bytes::Malformed;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber, Time};

/// The size of a snapshot chunk, far below the capacity of a commit group in the flash log.
const CHUNK_BYTES: usize = 256 << 10;

/// The quorum's partitions, in the order in which they are replayed.
pub(in crate::node) const PARTITIONS: [PartitionNumber; 3] =
    [PartitionNumber::ELECTION_STATE, PartitionNumber::SNAPSHOT, PartitionNumber::METADATA];

/// The quorum's state, as replayed at startup.
#[derive(Debug, Default)]
pub(in crate::node) struct Replayed {
    election_state: Option<ElectionState>,
    chunks: Option<(Chunk, Vec<u8>)>,
    snapshot: Option<Snapshot>,
    first_index: u64,
    entries: Vec<Entry>,
    /// The index of the first lost entry that is followed by later ones.
    first_lost: Option<u64>,
    /// Whether any record was lost to damage, or was written by a newer release.
    pub damaged: bool,
}

/// The key of a snapshot chunk: its snapshot, and its position within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Chunk {
    position: Position,
    at: u64,
    bytes: u64,
}

impl Replayed {
    /// Replays one batch. The three partitions must be replayed in the order of [`PARTITIONS`].
    pub fn take(&mut self, partition: PartitionNumber, batch: &[u8]) {
        let replayed = match partition {
            PartitionNumber::ELECTION_STATE => self.replay_election_state(batch),
            PartitionNumber::SNAPSHOT => self.replay_chunk(batch),
            _ => self.replay_entries(batch),
        };
        if replayed.is_err() {
            self.damaged = true;
            log::error!("skipped a metadata record that this release cannot read");
        }
    }

    fn replay_election_state(&mut self, batch: &[u8]) -> Result<(), Malformed> {
        for (_, value) in records(batch)? {
            self.election_state = Some(postcard::from_bytes(value).map_err(|_| Malformed)?);
        }
        Ok(())
    }

    fn replay_chunk(&mut self, batch: &[u8]) -> Result<(), Malformed> {
        for (key, value) in records(batch)? {
            let chunk: Chunk = postcard::from_bytes(key).map_err(|_| Malformed)?;
            let mut bytes = match self.chunks.take() {
                Some((of, bytes))
                    if of.position == chunk.position && bytes.len() as u64 == chunk.at =>
                {
                    bytes
                }
                // A chunk without its predecessors is the remainder of an older snapshot.
                _ if chunk.at != 0 => continue,
                _ => Vec::new(),
            };
            bytes.extend_from_slice(value);
            if bytes.len() as u64 == chunk.bytes {
                self.snapshot = Some(postcard::from_bytes(&bytes).map_err(|_| Malformed)?);
            } else {
                self.chunks = Some((chunk, bytes));
            }
        }
        Ok(())
    }

    fn replay_entries(&mut self, batch: &[u8]) -> Result<(), Malformed> {
        let header = Header::parse(batch).map_err(|_| Malformed)?;
        let term = u64::try_from(header.partition_leader_epoch).map_err(|_| Malformed)?;
        let first = header.base_offset.0 as u64 + 1;
        for (index, (_, value)) in (first..).zip(records(batch)?) {
            let content = match term {
                0 => Content::Payload(Bytes::copy_from_slice(value)),
                _ => postcard::from_bytes(value).map_err(|_| Malformed)?,
            };
            self.fill(index);
            if self.entries.is_empty() {
                self.first_index = index;
            }
            self.entries.push(Entry { term, content });
        }
        Ok(())
    }

    /// Replaces the entries that are missing before `index` with empty ones.
    fn fill(&mut self, index: u64) {
        while !self.entries.is_empty() && self.first_index + (self.entries.len() as u64) < index {
            let term = self.entries.last().map_or(0, |entry| entry.term);
            self.damaged = true;
            let lost = self.first_index + self.entries.len() as u64;
            self.first_lost.get_or_insert(lost);
            self.entries.push(blank(term));
        }
    }

    /// Turns a damaged log into one that Raft accepts, for a gateway without a peer to fetch the
    /// rest from. The result has no gap at its start, and each term begins with its leader's entry.
    fn close_gaps(&mut self, log_start: Offset) {
        let base = self.snapshot.as_ref().map_or(Position::default(), |it| it.position);
        let first = base.index.max(log_start.0 as u64) + 1;
        if self.first_index > first {
            self.entries.splice(..0, (first..self.first_index).map(|_| blank(base.term)));
            self.first_index = first;
        }
        for at in 1..self.entries.len() {
            let (before, Entry { term, content }) = (&self.entries[at - 1], &self.entries[at]);
            if *term > before.term && *content != Content::Leader {
                self.entries[at - 1] = Entry { term: *term, content: Content::Leader };
            }
        }
    }

    /// Drops all entries from the first lost one onwards, to be fetched from other gateways. A
    /// store that merely skipped some would build different metadata than they do.
    fn truncate_at_loss(&mut self, (log_start, log_end): (Offset, Offset)) {
        let begins = log_start.0 as u64 + 1;
        let all_lost = self.entries.is_empty() && log_end > log_start;
        if all_lost || self.first_index > begins {
            self.first_lost = Some(begins);
            self.first_index = begins;
        }
        if let Some(lost) = self.first_lost {
            log::warn!(
                "the metadata log is damaged: fetching entries from other gateways, starting at \
                 {lost}"
            );
            self.entries.truncate(lost.saturating_sub(self.first_index) as usize);
        }
    }

    /// Returns the state that the quorum starts with. `alone` is set if this gateway is the only
    /// voter, which must make do with the surviving entries. Otherwise lost entries are fetched
    /// again.
    pub fn into_store(
        mut self,
        directory: Directory,
        ends: (Offset, Offset),
        alone: Option<Formation>,
    ) -> crate::quorum::StoredState {
        let (log_start, log_end) = ends;
        if self.entries.is_empty() {
            self.first_index = log_start.0 as u64 + 1;
        }
        self.fill(log_end.0 as u64 + 1);
        match alone {
            Some(_) => self.close_gaps(log_start),
            None => self.truncate_at_loss(ends),
        }
        let last_term = self.entries.last().map_or(0, |entry| entry.term);
        let first = self.first_index;
        if let Some(formation) = alone {
            let behind = self.snapshot.as_ref().is_none_or(|it| it.position.index + 1 < first);
            if first > 1 && behind {
                // The log starts late: an older release rewrote and trimmed it, or it is damaged.
                let position = Position { index: first - 1, term: 0 };
                let members = formation.members();
                let payload = super::payload(&[]);
                self.snapshot = Some(Snapshot { position, members, payload });
            }
            let stored = self.election_state.as_ref().map(|state| state.term);
            let term = stored.unwrap_or(0).max(last_term);
            if stored.is_none_or(|stored| stored < term) && (term > 0 || self.snapshot.is_some()) {
                self.election_state = Some(ElectionState { term, vote: None, formation });
            }
        }
        crate::quorum::StoredState {
            directory,
            election_state: self.election_state,
            snapshot: self.snapshot,
            first_index: first,
            entries: self.entries,
            confirmed: self.first_lost.map_or(0, |_| log_end.0 as u64),
        }
    }
}

/// Returns an entry without records, to stand in for a lost one.
fn blank(term: u64) -> Entry {
    let payload = if term == 0 { Bytes::new() } else { super::payload(&[]) };
    Entry { term, content: Content::Payload(payload) }
}

/// Key and value.
type Pair<'a> = (&'a [u8], &'a [u8]);

/// Returns the keys and values of a batch that this store wrote.
fn records(batch: &[u8]) -> Result<Vec<Pair<'_>>, Malformed> {
    let header = Header::parse(batch).map_err(|_| Malformed)?;
    let section = batch.get(batch::HEADER_BYTES..).ok_or(Malformed)?;
    let mut pairs = Vec::new();
    for record in batch::records(section, header.records_count) {
        let record = record.map_err(|_| Malformed)?;
        pairs.push((record.key.unwrap_or_default(), record.value.ok_or(Malformed)?));
    }
    Ok(pairs)
}

/// Writes the quorum's state to the log, and tracks the writes that are not durable yet.
#[derive(Debug, Default)]
pub(in crate::node) struct QuorumStore {
    waits: VecDeque<Wait>,
    /// The wall clock time, used as the timestamp of appended records.
    pub wall_ms: i64,
}

#[derive(Debug)]
struct Wait {
    token: Token,
    partition: PartitionNumber,
    end: Offset,
    /// The new log start offsets to set once the write is durable.
    trims: Vec<(PartitionNumber, Offset)>,
}

impl QuorumStore {
    pub fn persist(
        &mut self,
        now: Time,
        log: &mut Log,
        token: Token,
        what: &Persist,
    ) -> Result<(), AppendError> {
        let (partition, end, trims) = match what {
            Persist::ElectionState(election_state) => {
                let partition = PartitionNumber::ELECTION_STATE;
                let end = self.append(now, log, partition, 0, &[], &bytes(election_state))?;
                // Once the new state is durable, the earlier ones are obsolete.
                (partition, end, Vec::from([(partition, end.plus(-1))]))
            }
            Persist::Entries { from_index, entries } => {
                let partition = PartitionNumber::METADATA;
                let from = Offset(from_index.saturating_sub(1) as i64);
                if log.partition(partition).is_some_and(|view| view.log_end > from) {
                    log.truncate(now, partition, from);
                }
                let mut end = from;
                for Entry { term, content } in entries {
                    let value = match (term, content) {
                        (0, Content::Payload(record)) => record.to_vec(),
                        _ => bytes(content),
                    };
                    end = self.append(now, log, partition, *term, &[], &value)?;
                }
                (partition, end, Vec::new())
            }
            Persist::Snapshot { snapshot, restart } => {
                let (first, end) = self.append_snapshot(now, log, snapshot)?;
                let behind = Offset(snapshot.position.index as i64);
                let mut trims = Vec::from([(PartitionNumber::SNAPSHOT, first)]);
                match restart {
                    true => {
                        log.restart_at(now, PartitionNumber::METADATA, behind);
                        self.end_waits_at(PartitionNumber::METADATA, behind);
                    }
                    false => trims.push((PartitionNumber::METADATA, behind)),
                }
                (PartitionNumber::SNAPSHOT, end, trims)
            }
        };
        self.end_waits_at(partition, end);
        self.waits.push_back(Wait { token, partition, end, trims });
        Ok(())
    }

    /// Caps pending waits at `end`. Truncated records never become durable, so their waits complete
    /// with the records that replace them.
    fn end_waits_at(&mut self, partition: PartitionNumber, end: Offset) {
        for wait in self.waits.iter_mut().filter(|wait| wait.partition == partition) {
            wait.end = wait.end.min(end);
        }
    }

    /// Whether a snapshot is being written.
    pub fn is_writing_snapshot(&self) -> bool {
        self.waits.iter().any(|wait| wait.partition == PartitionNumber::SNAPSHOT)
    }

    fn append_snapshot(
        &mut self,
        now: Time,
        log: &mut Log,
        snapshot: &Snapshot,
    ) -> Result<(Offset, Offset), AppendError> {
        let partition = PartitionNumber::SNAPSHOT;
        let view = log.partition(partition).ok_or(AppendError::UnknownPartition)?;
        let (first, mut end) = (view.log_end, view.log_end);
        let encoded = bytes(snapshot);
        for (number, part) in encoded.chunks(CHUNK_BYTES).enumerate() {
            let at = (number * CHUNK_BYTES) as u64;
            let chunk = Chunk { position: snapshot.position, at, bytes: encoded.len() as u64 };
            end = self.append(now, log, partition, 0, &bytes(&chunk), part)?;
        }
        Ok((first, end))
    }

    /// Appends one record as a batch; returns the partition's end.
    fn append(
        &self,
        now: Time,
        log: &mut Log,
        partition: PartitionNumber,
        term: u64,
        key: &[u8],
        value: &[u8],
    ) -> Result<Offset, AppendError> {
        let mut builder = batch::Builder::new();
        let key = (!key.is_empty()).then_some(key);
        builder.push(self.wall_ms, key, Some(value), &[]);
        let batch = Bytes::from(builder.build(None));
        let header = Header::parse(&batch).expect("our own batch has a header");
        let view = log.partition(partition).ok_or(AppendError::UnknownPartition)?;
        let base_offset = view.log_end;
        let leader_epoch = LeaderEpoch(i32::try_from(term).unwrap_or(i32::MAX));
        log.append(now, Append { partition, leader_epoch, base_offset, header, batch })?;
        log.hurry(now, "");
        Ok(base_offset.plus(1))
    }

    /// Returns the latest token up to which all writes are durable, if it has advanced.
    pub fn durable(&mut self, now: Time, log: &mut Log) -> Option<Token> {
        let mut last = None;
        while let Some(wait) = self.waits.front() {
            let view = log.partition(wait.partition)?;
            if view.durable_end < wait.end {
                break;
            }
            let wait = self.waits.pop_front().expect("it was there a moment ago");
            for (partition, start) in wait.trims {
                log.trim(now, partition, start);
            }
            last = Some(wait.token);
        }
        last
    }
}

fn bytes(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_allocvec(value).expect("what is persisted has no type that postcard lacks")
}
