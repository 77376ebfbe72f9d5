//! The log's interface: settings, requests and events.

use crate::batch::{Codec, Header as BatchHeader};
use crate::log::stats::{Card, Damage, Life, ScrubPlan};
use crate::types::{LeaderEpoch, Nanos, NodeId, Offset, OpId, PartitionNumber};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// A disk operation for the driver, to be performed in the order of [`Log::poll_io`].
#[derive(Clone, Debug)]
pub enum Io {
    /// Write at a byte position of the medium; durable when a later [`Io::Flush`] is done. A write
    /// beyond the end grows the medium, and the gap reads as zeros.
    Write { op: OpId, at: u64, bytes: Bytes },
    /// Make every write that was asked for before durable (`fdatasync`).
    Flush { op: OpId },
    /// Read `len` bytes; what lies beyond the end of the medium reads as zeros. Of them only
    /// `parts` matter, counted from `at`, if there are any: the rest may be anything. May overtake
    /// writes and flushes, and other reads.
    Read { op: OpId, at: u64, len: u32, parts: Vec<Range<u32>> },
    /// Like [`Io::Read`], but from the medium itself: a cache would hide damage.
    Verify { op: OpId, at: u64, len: u32 },
    /// Write zeros, growing the file if need be: so that later writes there are cheap. In its turn,
    /// as writes are; nothing depends on it.
    Zero { op: OpId, at: u64, len: u32 },
    /// Decompress the records of a batch; the answer is the whole batch, uncompressed
    /// ([`crate::batch::repack`]). It fails if they are not what their codec writes, or are more
    /// than `bytes_max`. Beside everything else, as reads are.
    Unpack { op: OpId, batch: Bytes, bytes_max: usize },
    /// Compress the records of an uncompressed batch; the answer is the whole batch.
    Pack { op: OpId, batch: Bytes, codec: Codec },
}

impl Io {
    pub fn op(&self) -> OpId {
        match self {
            Io::Write { op, .. }
            | Io::Flush { op }
            | Io::Read { op, .. }
            | Io::Verify { op, .. }
            | Io::Zero { op, .. }
            | Io::Unpack { op, .. }
            | Io::Pack { op, .. } => *op,
        }
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoResult {
    Done,
    /// What was read, unpacked or packed.
    Read(Bytes),
    /// The device reported an error. A failed write or flush is never repeated: see the module
    /// `commit`.
    Failed,
}

impl IoResult {
    pub(crate) fn bytes(self) -> Option<Bytes> {
        match self {
            IoResult::Read(bytes) => Some(bytes),
            IoResult::Done | IoResult::Failed => None,
        }
    }
}

/// Whether the medium is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The medium is empty: write superblocks with these figures.
    Format { store: [u8; 16], slot_bytes: u32, slots: u32 },
    /// The medium has been used before: its superblock says everything.
    Recover,
}

/// The default flush window: shorter than a flush of any medium, so that it adds no noticeable
/// delay.
pub const FLUSH_WINDOW: Nanos = Nanos(800_000);

#[derive(Clone, Debug)]
pub struct Settings {
    pub start: Start,
    /// Length of the medium in bytes at startup.
    pub medium_bytes: u64,
    pub node: NodeId,
    /// Flushes a second on average, and how many may come at once. `None`: no cap.
    pub flush_cap: Option<FlushCap>,
    /// How long a commit waits for more records that may share its flush: [`FLUSH_WINDOW`].
    pub flush_window: Nanos,
    /// Write a checkpoint after this many bytes, so that recovery reads no more than that.
    pub checkpoint_bytes: u64,
    /// Bytes of memory for the newest groups, from which the tail is read.
    pub tail_cache_bytes: usize,
    /// Bytes of memory for slots' footers.
    pub footer_cache_bytes: usize,
    /// How many runs the index has at most, of 16 to 24 bytes each.
    pub index_runs_max: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushCap {
    pub per_second: u32,
    pub burst: u32,
}

/// How the medium is looked after, and its wear so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Upkeep {
    /// Lets the wear governor set the flush cap.
    pub card: Option<Card>,
    pub life: Life,
    pub scrub: Option<ScrubPlan>,
}

/// A record batch to append. The log stamps base offset and leader epoch into the copy on flash.
#[derive(Clone, Debug)]
pub struct Append {
    pub partition: PartitionNumber,
    pub leader_epoch: LeaderEpoch,
    pub base_offset: Offset,
    pub header: BatchHeader,
    /// The whole batch, as it came. Its checksum must be correct, as the log may build on it.
    pub batch: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendError {
    UnknownPartition,
    /// The disk budget is used up: retriable, and reads go on.
    Full,
    /// A slot of this log does not hold the batch (`flash.slot_bytes`).
    TooLarge,
    /// Two writes or flushes failed: the node is fenced until it is restarted.
    Fenced,
}

/// Replaces records of a partition: see [`Log::replace`](super::Log::replace).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// A batch, for the offsets from its base offset to its last.
    Batch(Bytes),
    /// Removes the records at these offsets.
    Hole(Range<Offset>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceError {
    UnknownPartition,
    /// A part of the partition is being replaced already.
    Busy,
    /// There is no room for the replacements.
    Full,
    Fenced,
}

/// What a reader asks for. Whole batches are returned, the first of which may begin before `from`.
#[derive(Clone, Copy, Debug)]
pub struct FetchSpec {
    pub partition: PartitionNumber,
    pub from: Offset,
    /// Only batches that lie wholly below this offset.
    pub end: Offset,
    pub bytes_max: usize,
    /// Return the first batch even if it is larger than `bytes_max` (KIP-74).
    pub at_least_one: bool,
}

/// A question to the log that needs the disk; its answer is an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The answer, or the ticket of the [`Event`] that will bring it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<T> {
    Now(T),
    Later(Ticket),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchError {
    UnknownPartition,
    /// `from` is below the log start offset or beyond the log end offset.
    OutOfRange,
    /// The bytes are quarantined up to this offset.
    Damaged {
        until: Offset,
    },
    /// The device could not read.
    Device,
}

/// Whole record batches in offset order, each a slice of what was read; empty when there are none.
pub type Batches = Vec<Bytes>;

/// The result of a search by timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampHit {
    pub offset: Offset,
    pub timestamp: i64,
    pub leader_epoch: LeaderEpoch,
}

/// The node polls events after every call.
#[derive(Clone, Debug)]
pub enum Event {
    /// The start is over. Partitions are known, reads and appends are served.
    Ready,
    /// The medium cannot be used; nothing on it was changed.
    Refused(OpenError),
    /// A commit group is on flash: these partitions' durable ends have moved.
    Durable { partitions: Vec<PartitionNumber> },
    /// A fetch that needed the disk.
    Fetched { ticket: Ticket, result: Result<Batches, FetchError> },
    /// A search by timestamp that needed the disk.
    Found { ticket: Ticket, result: Result<Option<TimestampHit>, FetchError> },
    /// The answer to [`super::Log::unpack`]: the uncompressed batch; `None` if it is not what its
    /// codec writes, or too large.
    Unpacked { ticket: Ticket, batch: Option<Bytes> },
    /// What was handed to [`super::Log::replace`] is durable, or was truncated.
    Replaced { partition: PartitionNumber },
    /// The extent of damage in a partition is known: see [`super::Log::probe`].
    Probed { partition: PartitionNumber },
    /// The transactions of a partition are known again: its last stable offset may have moved.
    Stable { partition: PartitionNumber },
    /// Retention or pressure moved a log start offset.
    Trimmed { partition: PartitionNumber, log_start: Offset },
    /// A write or flush failed: unacknowledged records are being written again to other slots, and
    /// nothing is lost. Reported once a failure.
    WriteFailed,
    /// The scrub has found damage that was not known.
    Damage(Damage),
    /// The log cannot write any more.
    Fenced,
}

/// Why a medium is refused. `Display` is a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// There is nothing on it but zeros: new, or a format was cut short. It may be formatted.
    Blank,
    NotALog,
    NewerFormat {
        found: u16,
        known: u16,
    },
    /// The log is whole, but a gateway's metadata in it is of a level above the one that is known.
    NewerMetadata {
        known: u16,
    },
    SuperblocksDiffer,
    /// The log refers to slots beyond the end of the medium.
    MediumTooShort {
        bytes: u64,
        needed: u64,
    },
    /// Slots are in each other's places: the medium was assembled wrongly. A single misplaced slot
    /// may be a misdirected write, which is treated as damage.
    SlotsOutOfOrder {
        slot: u32,
        holds: u32,
    },
    Device,
    Settings(String),
}

/// What one partition holds.
#[derive(Clone, Debug)]
pub struct PartitionView<'a> {
    pub log_start: Offset,
    /// The log start offset that is durable: no restart brings back records below.
    pub durable_start: Offset,
    pub log_end: Offset,
    /// Everything below is on flash.
    pub durable_end: Offset,
    /// Truncations that are not on flash yet: recovery may bring back what they took.
    pub truncations: usize,
    /// A replacement ([`Log::replace`]) is not durable yet.
    pub rewriting: bool,
    pub bytes: u64,
    pub max_timestamp: i64,
    /// Whether compaction has ever run on this replica.
    pub was_compacted: bool,
    /// Whether offsets are quarantined, or a read failed.
    pub is_damaged: bool,
    /// Quarantined offsets in order, each range without its end.
    pub damaged: &'a [(Offset, Offset)],
    /// Where a read failed outside of these ranges: see [`super::Log::probe`].
    pub suspect: Option<Offset>,
    /// Of the last record; `None` where there never was one.
    pub last_epoch: Option<LeaderEpoch>,
    pub producers: &'a crate::batch::Producers,
}

impl PartitionView<'_> {
    /// The last stable offset, given the high watermark.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let stable = self.producers.transactions().last_stable_offset(high_watermark);
        // Of an open transaction, the begin may have been deleted.
        stable.max(self.log_start).min(high_watermark)
    }
}
