//! The store: the data on flash, and how it is written, found and read.
//!
//! [`Store`] is a state machine without I/O: it requests disk operations, accepts their results,
//! and reports what happened in [`Notice`]s. Its fields are private: `maintenance` reads the index
//! but changes it only through the operations below.
//!
//! | part | contents |
//! |---|---|
//! | `layout` | the bytes on flash, each structure with its table |
//! | `index` | which slots hold the records of each partition, and which are free; its checkpoint |
//! | `writer` | frames being written: lanes, the flush window, the commit in flight |
//! | `reader` | slot scans, pending reads, caches |
//! | `sort` | the sorting routine that recovery and the jobs share |
//! | `recovery` | the state of the log, rebuilt from the device at startup |
//!
//! | operations | |
//! |---|---|
//! | `append`, `trim`, `truncate`, `delete`, `replace` | changes of partitions |
//! | `copy` | the data that a follower needs besides batches, to copy another replica |
//! | `reserve` | reserving the last free slots, and freeing slots |
//! | `write`, `commit` | closing and completing a commit |
//! | `spend` | the flush budget, and who spends it |
//! | `fetch`, `search`, `load` | reads, searches by timestamp, and the footers that they need |
//! | `unpack` | reads that reach a pack |
//! | `start` | from recovery to a running store |
//! | `transactions` | partitions whose transactions must be read again |
//! | `damage` | quarantine of lost offsets, repair of headers and footers |
//! | `backup` | the slots for a backup |

pub mod disk;
pub mod index;
pub mod layout;
pub mod reader;
pub mod recovery;
pub mod sort;
pub mod writer;

mod append;
pub mod backup;
mod commit;
mod copy;
mod damage;
mod delete;
mod fetch;
mod load;
pub mod replace;
pub mod reserve;
mod search;
mod spend;
mod start;
mod transactions;
mod trim;
mod truncate;
pub mod unpack;
mod write;

use crate::api::{
    Batches, CodecError, Event, FetchError, Io, IoResult, PartitionView, RequestId, Settings,
};
use crate::faults::{Fault, Faults};
use crate::stats::{LifetimeCounters, Stats};
use crate::store::disk::{Completion, Disk, Purpose};
use crate::store::index::clock::RetentionClock;
use crate::store::index::partition::Partition;
use crate::store::index::space::{Rejected, Space};
use crate::store::layout::Geometry;
use crate::store::reader::footers::Footers;
use crate::store::reader::packs::Packs;
use crate::store::reader::requests::PendingReads;
use crate::store::reader::tail::TailCache;
use crate::store::recovery::Recovery;
use crate::store::writer::budget::Budget;
use crate::store::writer::checkpoint::Checkpointer;
use crate::store::writer::commit::Commit;
use crate::store::writer::lanes::Writer;
use crate::store::writer::moves::Moves;
use crate::store::writer::spenders::Spenders;
use crate::store::writer::window::Window;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, OpId, PartitionNumber, Time, WallTime};

#[derive(Debug, Default)]
enum Phase {
    Starting(Box<Recovery>),
    Running,
    #[default]
    Failed,
    /// The device accepts no writes. Reads still work.
    Fenced,
}

#[derive(Debug, Default)]
pub struct Store {
    checkpoint_bytes: u64,
    tail_cache_bytes: usize,
    index_runs_max: u32,
    faults: Faults,
    phase: Phase,
    /// Whether a write is waiting for free space on the disk.
    is_blocked: bool,
    geometry: Geometry,
    disk: Disk,
    space: Space,
    partitions: BTreeMap<PartitionNumber, Partition>,
    writer: Writer,
    window: Window,
    budget: Option<Budget>,
    spenders: Spenders,
    commit: Option<Commit>,
    moves: Moves,
    /// Each partition's truncations that are not durable yet, in order. Each lists the slots that
    /// lose a run once it is.
    truncations: SmallMap<PartitionNumber, VecDeque<Vec<u32>>>,
    checkpointer: Checkpointer,
    tail: TailCache,
    footers: Footers,
    packs: Packs,
    reads: PendingReads,
    /// Whether some partition may need its transaction state rebuilt.
    transactions_unread: bool,
    clock: RetentionClock,
    /// The retention clock when arrival times were last written.
    arrivals_logged_ms: i64,
    /// Partitions whose new log start offset has not been written yet, and the retention clock when
    /// the first of them expired records.
    expired: BTreeSet<PartitionNumber>,
    expired_since_ms: i64,
    /// The retention clock when old records last arrived from another replica.
    copied_at_ms: Option<i64>,
    /// Bytes of batches and packs that were appended since startup.
    appended_bytes: u64,
    /// Appends that were rejected for lack of slots, until maintenance clears them.
    rejected: Rejected,
    notices: VecDeque<Notice>,
    stats: Stats,
}

/// A notification from the store to the jobs or the log's owner.
#[derive(Debug)]
pub enum Notice {
    Event(Event),
    Committed(Committed),
    /// The result of a fetch that needed the disk. After a device error, `unreadable_until` is the
    /// end offset of the unreadable extent.
    Fetched {
        request_id: RequestId,
        result: Result<Batches, FetchError>,
        unreadable_until: Option<Offset>,
    },
    /// [`Store::load_index`] has finished. The index is in memory unless it was unreadable.
    Index,
    Slot(Option<Bytes>),
    /// The result of [`Store::verify_slot`]. If `unreadable` is set, unreadable blocks were
    /// replaced with zeros.
    Verified {
        bytes: Option<Bytes>,
        unreadable: bool,
    },
    /// A decompressed or compressed batch.
    Repacked {
        request_id: RequestId,
        batch: Result<Bytes, CodecError>,
    },
    /// The replacements passed to [`Store::replace`] are durable, or were truncated.
    Replaced {
        request_id: RequestId,
        partition: PartitionNumber,
    },
}

/// The effects of a durable commit that the jobs react to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Committed {
    /// Bytes of new batches in partitions that are compacted.
    pub compacted_bytes: u64,
    /// Whether any records expired, or were truncated or replaced.
    pub has_new_garbage: bool,
}

impl Store {
    pub fn open(settings: Settings, faults: Faults) -> Store {
        let mut store = Store {
            checkpoint_bytes: settings.checkpoint_bytes,
            tail_cache_bytes: settings.tail_cache_bytes,
            index_runs_max: settings.index_runs_max,
            faults,
            window: Window::new(settings.flush_cap, settings.flush_window),
            tail: TailCache::new(settings.tail_cache_bytes),
            footers: Footers::new(settings.footer_cache_bytes),
            ..Store::default()
        };
        match Recovery::begin(&settings, faults, &mut store.disk) {
            Ok(recovery) => store.phase = Phase::Starting(Box::new(recovery)),
            Err(error) => store.emit(Event::Refused(error)),
        }
        store
    }

    pub fn poll_io(&mut self) -> Option<Io> {
        self.disk.poll()
    }

    pub fn done(&mut self, now: Time, op: OpId, result: IoResult) {
        let Some(completion) = self.disk.complete(op, result) else { return };
        let Completion { purpose, result, unreadable } = completion;
        match purpose {
            Purpose::Start(step) => self.start_done(now, step, result, unreadable),
            Purpose::Commit => self.commit_done(now, result),
            Purpose::Zero => {}
            Purpose::Data(request_id) => self.data_done(request_id, result, unreadable),
            Purpose::Footer(slot) => self.footer_done(slot, result, unreadable),
            Purpose::Unpacked(request_id) => self.unpacked(request_id, result),
            Purpose::Slot => self.notices.push_back(Notice::Slot(result.bytes())),
            Purpose::Verify => {
                self.notices.push_back(Notice::Verified { bytes: result.bytes(), unreadable });
            }
            Purpose::Repacked(request_id) => {
                self.notices.push_back(Notice::Repacked { request_id, batch: result.repacked() });
            }
        }
    }

    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    /// The next notice, if it is an event.
    pub fn poll_event(&mut self) -> Option<Event> {
        let Some(Notice::Event(event)) = self.notices.front() else { return None };
        let event = event.clone();
        self.notices.pop_front();
        Some(event)
    }

    pub fn emit(&mut self, event: Event) {
        self.notices.push_back(Notice::Event(event));
    }

    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    pub fn is_fenced(&self) -> bool {
        matches!(self.phase, Phase::Fenced)
    }

    pub fn is_read_only(&self) -> bool {
        self.is_fenced() || self.is_blocked
    }

    pub fn has_fault(&self, fault: Fault) -> bool {
        self.faults.has(fault)
    }

    pub fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    pub fn space(&self) -> &Space {
        &self.space
    }

    pub fn clock(&self) -> &RetentionClock {
        &self.clock
    }

    pub fn partitions(&self) -> &BTreeMap<PartitionNumber, Partition> {
        &self.partitions
    }

    pub fn partition(&self, number: PartitionNumber) -> Option<PartitionView<'_>> {
        self.partitions.get(&number).map(|partition| PartitionView {
            log_start: partition.log_start,
            durable_start: partition.log_start_durable,
            deleted: partition.eviction.deleted(),
            durable_deleted: partition.eviction.durable_deleted(),
            log_end: partition.log_end,
            durable_end: partition.durable_end,
            truncations: self.truncations.get(&number).map_or(0, VecDeque::len),
            rewriting: self.is_rewriting(number),
            bytes: partition.bytes,
            max_timestamp: partition.max_timestamp,
            was_compacted: partition.cleaned > Offset::ZERO,
            is_damaged: partition.is_damaged(),
            damaged: &partition.damaged,
            suspect: partition.suspect.filter(|at| *at >= partition.log_start),
            damage_found: partition.damage_found.len(),
            last_epoch: partition.epochs.last().map(|&(epoch, _)| epoch),
            producers: &partition.producers,
        })
    }

    pub fn set_disk_full(&mut self, full: bool) {
        self.space.disk_full = full;
    }

    pub fn set_wall_clock(&mut self, now: Time, wall: WallTime) {
        self.stats.clock_jumps += u64::from(self.clock.compare(now, wall));
        if self.faults.has(Fault::FollowWallClock) {
            self.clock.open_ms = wall.0;
        }
    }

    pub fn checkpoint(&mut self, now: Time) {
        if self.is_running() {
            self.checkpointer.requested = true;
            self.writer.wake(now);
            self.hurry(now, "");
        }
    }

    /// The last group that the newest durable checkpoint covers.
    #[cfg(test)]
    pub fn checkpointed(&self) -> u64 {
        self.checkpointer.as_of()
    }

    /// Whether a checkpoint is requested or being written.
    pub fn is_checkpointing(&self) -> bool {
        self.checkpointer.is_busy()
    }

    pub fn wake(&mut self, now: Time) {
        self.writer.wake(now);
    }

    pub fn is_idle(&self) -> bool {
        let writes = self.commit.is_some() || self.closes_at().is_some();
        !(writes && self.is_running()) && self.disk.is_idle()
    }

    pub fn pending_bytes(&self) -> usize {
        self.writer.lanes.iter().map(|lane| lane.pending_bytes).sum()
    }

    /// Write counters since startup. The store does not know the duration, so `seconds` is 0.
    pub fn written(&self) -> LifetimeCounters {
        LifetimeCounters {
            seconds: 0,
            programmed_bytes: self.disk.programmed_bytes,
            payload_bytes: self.appended_bytes,
            written_bytes: self.disk.written_bytes,
            zeroed_bytes: self.disk.zeroed_bytes,
            flushes: self.stats.flushes,
        }
    }

    pub fn stats(&self) -> Stats {
        let mut stats = self.stats.clone();
        stats.slot_bytes = u64::from(self.geometry.slot_bytes);
        stats.slots = self.space.count();
        stats.durable_group = self.writer.durable_seq;
        stats.pending_bytes = self.pending_bytes() as u64;
        stats.slots_free = self.space.free();
        stats.slots_expire_below = self.space.pressure();
        stats.slots_refuse_below = self.space.reserve();
        stats.disk_full = self.space.disk_full;
        stats.read_only = self.is_read_only();
        stats.written_bytes = self.disk.written_bytes;
        stats.zeroed_bytes = self.disk.zeroed_bytes;
        stats.programmed_bytes = self.disk.programmed_bytes;
        stats.live_bytes = self.partitions.values().map(|partition| partition.bytes).sum();
        stats.damaged_ranges = self.partitions.values().map(Partition::damaged_ranges).sum();
        stats.index = self.index_stats();
        stats.window_ns = self.window.length().0;
        stats.cap_per_second = self.window.cap().map(|cap| cap.per_second);
        stats.held_back = self.spenders.held_back().map(Into::into);
        stats
    }
}
