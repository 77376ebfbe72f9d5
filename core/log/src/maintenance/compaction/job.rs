//! The state machine for one compaction of one partition.
//!
//! | pass | reads | does |
//! |---|---|---|
//! | fill | from the first dirty offset | remembers the newest offset of each key |
//! | rewrite | from the log start up to where the map ends | rewrites batches that lose records |
//!
//! Unchanged batches are not moved. But once a batch in a slot is rewritten, the partition's other
//! batches in that slot are also copied, so that the slot becomes free and the partition stays
//! contiguous.
//!
//! Compaction keeps the newest record for each key; tombstones until `delete.retention.ms` after
//! this gateway first saw them, and until the mirrors have sent them;
//! [pinned](selection::is_pinned) batches, emptied if necessary; and all records beyond the map.
//!
//! A batch that cannot be read, or has more records than fit in the map, is kept intact. So are all
//! tombstones after it, because it may contain records that they delete. An interrupted job leaves
//! a correct partition, because records are replaced in offset order: a tombstone is replaced only
//! after the records that it deletes.
//!
//! Transactions: records at or above the last stable offset are not touched. Aborted records are
//! removed and supersede nothing. A marker is kept while records of its transaction remain, because
//! readers need it; after that it is removed like a tombstone.

mod selection;

use crate::api::{FetchSpec, Replacement};
use crate::maintenance::compaction::map::OffsetMap;
use crate::maintenance::rewrite::Request;
use crate::policy::Compaction;
use crate::stats::CompactionStats;
use crate::store::index::partition::Partition;
use crate::store::layout::frame::FRAME_HEADER_BYTES;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::batch;
use weir_protocol::batch::{Codec, Header, Record};
use weir_protocol::limits::MESSAGE_BYTES_MAX;
use weir_protocol::small::SmallSet;
use weir_protocol::types::{Offset, PartitionNumber};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Fill,
    Rewrite,
    Done,
}

#[derive(Debug)]
struct CurrentBatch {
    header: Header,
    stored: Bytes,
    /// The uncompressed batch, once it is available.
    plain: Option<Bytes>,
    /// Whether decompression or compression failed.
    opaque: bool,
    /// The rewritten batch, compressed.
    rewritten: Option<Bytes>,
}

#[derive(Debug)]
pub struct Job {
    pub number: PartitionNumber,
    settings: Compaction,
    /// The maximum size of a rewritten batch.
    pub batch_bytes_max: usize,
    /// Replacements are written when they reach this size, in bytes.
    pub part_bytes: usize,
    /// The retention clock as a date; `None` while that is unknown.
    clock: Option<i64>,
    /// The first offset that `min.compaction.lag.ms` protects, and the first at which a tombstone
    /// is too recent to remove.
    young: Offset,
    young_tombstone: Offset,
    pass: Pass,
    dirty: Offset,
    /// The end of the map. Records from this offset onwards are not touched.
    end: Offset,
    at: Offset,
    map: OffsetMap,
    read: VecDeque<Bytes>,
    current: Option<CurrentBatch>,
    /// A range of removed offsets that has not been added to `out` yet.
    hole: Option<Range<Offset>>,
    /// All batches below this offset are rewritten, even if they are unchanged.
    copy_until: Offset,
    keeps_tombstones: bool,
    /// Producers with records in their current transaction, as far as this pass has read.
    in_transaction: SmallSet<i64>,
    out: Vec<Replacement>,
    out_bytes: usize,
    worked: usize,
    /// The total size of the batches that the rewrite pass has kept or written; `None` before that
    /// pass.
    kept_bytes: Option<u64>,
    /// Counters that the compactor has not collected yet.
    pub stats: CompactionStats,
}

/// The maximum bytes to read, process or write in one turn.
pub const TURN_BYTES: usize = 256 << 10;

impl Job {
    pub fn new(
        number: PartitionNumber,
        partition: &Partition,
        settings: Compaction,
        map: OffsetMap,
        (clock, open_ms): (Option<i64>, i64),
    ) -> Job {
        let dirty = partition.first_dirty();
        let tombstones_go = open_ms.saturating_sub(settings.delete_retention_ms);
        Job {
            number,
            settings,
            batch_bytes_max: MESSAGE_BYTES_MAX as usize,
            part_bytes: TURN_BYTES,
            clock,
            young: partition.young_from(&settings, open_ms),
            young_tombstone: partition.arrivals.before(tombstones_go),
            pass: Pass::Fill,
            dirty,
            end: partition.stable_end(),
            at: dirty,
            map,
            read: VecDeque::new(),
            current: None,
            hole: None,
            copy_until: Offset::ZERO,
            keeps_tombstones: false,
            in_transaction: SmallSet::new(),
            out: Vec::new(),
            out_bytes: 0,
            worked: 0,
            kept_bytes: None,
            stats: CompactionStats::default(),
        }
    }

    /// The first offset that is still dirty after this job.
    pub fn end(&self) -> Offset {
        self.end
    }

    pub fn kept_bytes(&self) -> Option<u64> {
        self.kept_bytes
    }

    /// Aborts the job after a truncation, because the map may refer to truncated records.
    pub fn abort(&mut self) {
        (self.pass, self.end) = (Pass::Done, Offset::ZERO);
        (self.current, self.hole) = (None, None);
        self.read.clear();
        self.out.clear();
        self.out_bytes = 0;
    }

    pub fn map_keys(&self) -> (u32, u32) {
        self.map.keys()
    }

    /// Runs until the job needs something, and returns that request. [`Request::Nothing`] means
    /// that the job has finished.
    pub fn next(&mut self, partition: &Partition) -> Request {
        loop {
            if self.out_bytes >= self.part_bytes {
                return Request::Replace(self.number, self.take_part());
            }
            if self.worked >= TURN_BYTES {
                self.worked = 0;
                return Request::Yield;
            }
            if self.pass == Pass::Done {
                return match self.out.is_empty() {
                    true => Request::Nothing,
                    false => Request::Replace(self.number, core::mem::take(&mut self.out)),
                };
            }
            let Some(current) = self.current.take() else {
                if let Some(request) = self.next_batch(partition) {
                    return request;
                }
                continue;
            };
            if !current.is_readable() {
                let batch = current.stored.clone();
                self.current = Some(current);
                return Request::Unpack(batch);
            }
            self.worked += current.plain.as_ref().map_or(0, Bytes::len);
            if self.pass == Pass::Fill {
                self.fill(current, partition);
            } else if let Some(request) = self.rewrite(current, partition) {
                return request;
            }
        }
    }

    /// Takes the next replacements to write. A large batch is written separately, so that one write
    /// never needs more than the single slot that a full log can spare.
    fn take_part(&mut self) -> Vec<Replacement> {
        let is_large = self.out.len() > 1 && self.out_bytes > 2 * self.part_bytes;
        let last = self.out.pop_if(|last| is_large && matches!(last, Replacement::Batch(_)));
        let part = core::mem::take(&mut self.out);
        self.out_bytes = 0;
        if let Some(Replacement::Batch(batch)) = last {
            self.push_batch(batch);
        }
        part
    }

    /// Makes the next buffered batch the current one, or returns a request to read more.
    fn next_batch(&mut self, partition: &Partition) -> Option<Request> {
        if self.at < partition.log_start {
            self.at = partition.log_start;
            self.hole = None;
        }
        if self.at >= self.end {
            self.end_pass();
            return None;
        }
        let Some(stored) = self.read.pop_front() else {
            return Some(Request::Read(FetchSpec::of(self.number, self.at..self.end, TURN_BYTES)));
        };
        let Ok(header) = Header::parse(&stored) else {
            self.skip(self.at.plus(1));
            return None;
        };
        if header.last_offset() < self.at {
            return None;
        }
        if header.base_offset > self.at && self.pass == Pass::Rewrite {
            self.gap(header.base_offset);
        }
        let plain = header.codec() == Some(Codec::None);
        let plain = plain.then(|| stored.clone());
        self.current = Some(CurrentBatch { header, stored, plain, opaque: false, rewritten: None });
        None
    }

    fn end_pass(&mut self) {
        self.read.clear();
        match self.pass {
            Pass::Fill if self.end > self.dirty => {
                (self.pass, self.at) = (Pass::Rewrite, Offset::ZERO);
                self.kept_bytes = Some(0);
            }
            _ => {
                self.write_hole();
                self.pass = Pass::Done;
            }
        }
    }

    /// Buffers the batches of a read. An empty list means that there are none up to the end.
    pub fn feed(&mut self, batches: Vec<Bytes>) {
        if batches.is_empty() {
            self.at = self.end;
        }
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        self.stats.read_bytes += bytes as u64;
        self.read.extend(batches);
    }

    /// Skips unreadable records up to `until`.
    pub fn skip(&mut self, until: Offset) {
        self.write_hole();
        self.copy_until = Offset::ZERO;
        self.keeps_tombstones = true;
        self.at = until.max(self.at);
        self.read.clear();
    }

    /// Handles the result of decompressing or compressing the current batch.
    pub fn repacked(&mut self, batch: Option<Bytes>) {
        let Some(current) = &mut self.current else { return };
        match batch {
            Some(batch) if current.plain.is_none() => current.plain = Some(batch),
            Some(batch) => current.rewritten = Some(batch),
            None => current.opaque = true,
        }
    }

    fn fill(&mut self, current: CurrentBatch, partition: &Partition) {
        let header = &current.header;
        let end = header.last_offset().plus(1);
        let too_young = end > self.young;
        // The newest batch is not compacted, as in Kafka's active segment, so that the last offset
        // has a record.
        let newest = end >= partition.durable_end;
        if too_young || newest {
            self.end = self.at;
            return;
        }
        let keys = header.records_count as usize;
        let counts = !header.is_control() && !is_aborted(header, partition);
        if let Some(plain) = current.records().filter(|_| counts) {
            if self.map.has_space(keys, header.last_offset()) {
                let section = plain.get(batch::HEADER_BYTES..).unwrap_or_default();
                for record in batch::records(section, header.records_count).flatten() {
                    if let Some(key) = record.key {
                        let offset = header.base_offset.plus(record.offset_delta.into());
                        self.map.put(key, offset);
                    }
                }
            } else if !self.map.exceeds_capacity(keys) {
                self.end = self.at;
                return;
            }
        }
        self.at = end;
    }

    fn rewrite(&mut self, mut current: CurrentBatch, partition: &Partition) -> Option<Request> {
        let header = current.header;
        if let Some(rewritten) = current.rewritten.take() {
            self.replace(&current, rewritten, partition);
            return None;
        }
        if header.is_control() {
            self.rewrite_marker(current, partition);
            return None;
        }
        if header.is_transactional() && header.records_count > 0 {
            self.in_transaction.insert(header.producer_id);
        }
        if is_aborted(&header, partition) {
            match header.records_count {
                0 => self.keep(current),
                _ => self.discard(&current, partition),
            }
            return None;
        }
        let unmapped = self.map.exceeds_capacity(header.records_count as usize);
        let Some(plain) = current.records().filter(|_| !unmapped).cloned() else {
            self.keeps_tombstones = true;
            self.keep(current);
            return None;
        };
        let selection = self.select(&header, &plain, partition);
        if selection.kept == header.records_count && selection.horizon.is_none() {
            match selection.kept == 0 && !selection::is_pinned(&header, partition) {
                true => self.remove(&header, partition),
                false => self.keep(current),
            }
            return None;
        }
        let mut keeps = selection.keeps.into_iter();
        let keep = |_: &Record<'_>| keeps.next().unwrap_or(true);
        let rewritten = batch::rewrite(&header, &plain, selection.horizon, keep);
        let Some(rewritten) = rewritten.expect("the records were checked").map(Bytes::from) else {
            self.discard(&current, partition);
            return None;
        };
        let codec = self.settings.codec.or(header.codec()).unwrap_or(Codec::None);
        if codec == Codec::None && rewritten.len() <= self.batch_bytes_max {
            self.replace(&current, rewritten, partition);
            return None;
        }
        let own = header.codec().filter(|own| *own != Codec::None);
        let codec = if codec == Codec::None { own.unwrap_or(Codec::Zstd) } else { codec };
        self.current = Some(current);
        Some(Request::Compress(rewritten, codec))
    }

    /// Drops all records of a batch. The batch itself stays if it is pinned.
    fn discard(&mut self, current: &CurrentBatch, partition: &Partition) {
        match selection::is_pinned(&current.header, partition) {
            true => self.replace(current, batch::emptied(&current.header).into(), partition),
            false => self.remove(&current.header, partition),
        }
    }

    /// Keeps a batch unchanged. It is copied if an earlier batch in its slot was rewritten.
    fn keep(&mut self, current: CurrentBatch) {
        let header = current.header;
        self.write_hole();
        self.kept_bytes = self.kept_bytes.map(|bytes| bytes + current.stored.len() as u64);
        if header.last_offset() < self.copy_until {
            self.push_batch(current.stored);
        }
        self.at = header.last_offset().plus(1);
    }

    fn replace(&mut self, current: &CurrentBatch, rewritten: Bytes, partition: &Partition) {
        let header = current.header;
        self.write_hole();
        self.kept_bytes = self.kept_bytes.map(|bytes| bytes + rewritten.len() as u64);
        match rewritten.len() <= self.batch_bytes_max {
            true => {
                let left = Header::parse(&rewritten).map_or(0, |rewritten| rewritten.records_count);
                self.stats.removed_records += u64::from(header.records_count.abs_diff(left));
                self.push_batch(rewritten);
            }
            // The rewritten batch would be larger than the limit: the old one is kept.
            false => {
                self.keeps_tombstones = true;
                if header.last_offset() < self.copy_until {
                    self.push_batch(current.stored.clone());
                }
            }
        }
        self.copy_rest(header.base_offset, partition);
        self.at = header.last_offset().plus(1);
    }

    fn remove(&mut self, header: &Header, partition: &Partition) {
        self.stats.removed_records += u64::from(header.records_count.unsigned_abs());
        let end = header.last_offset().plus(1);
        self.extend_hole(self.at..end);
        self.copy_rest(header.base_offset, partition);
        self.at = end;
    }

    /// Handles a range without records that ends at `base`.
    fn gap(&mut self, base: Offset) {
        if self.hole.is_some() || self.at < self.copy_until {
            self.extend_hole(self.at..base);
            self.at = base;
        }
    }

    fn extend_hole(&mut self, more: Range<Offset>) {
        match self.hole.as_mut().filter(|hole| hole.end == more.start) {
            Some(hole) => hole.end = more.end,
            None => {
                self.write_hole();
                self.hole = Some(more);
            }
        }
    }

    fn write_hole(&mut self) {
        if let Some(hole) = self.hole.take() {
            self.out.push(Replacement::Hole(hole));
            self.out_bytes += FRAME_HEADER_BYTES;
        }
    }

    fn push_batch(&mut self, batch: Bytes) {
        self.out_bytes += FRAME_HEADER_BYTES + batch.len();
        self.out.push(Replacement::Batch(batch));
    }

    /// Arranges for the rest of the run that contains `offset` to be copied too.
    fn copy_rest(&mut self, offset: Offset, partition: &Partition) {
        if let Some(run) = partition.run_at(offset) {
            self.copy_until = self.copy_until.max(partition.run_end(run).min(self.end));
        }
    }
}

impl CurrentBatch {
    /// Whether the batch needs no decompression before it is processed.
    fn is_readable(&self) -> bool {
        self.plain.is_some() || self.opaque || self.header.is_control()
    }

    /// The uncompressed batch, if it is valid.
    fn records(&self) -> Option<&Bytes> {
        let plain = self.plain.as_ref().filter(|_| !self.opaque)?;
        let header = Header::parse(plain).ok()?;
        batch::check_stored(&header, plain).ok()?;
        (header.records_count == self.header.records_count).then_some(plain)
    }
}

/// Whether a batch belongs to an aborted transaction.
fn is_aborted(header: &Header, partition: &Partition) -> bool {
    let transactions = partition.producers.transactions();
    header.is_transactional() && transactions.is_aborted(header.producer_id, header.base_offset)
}
