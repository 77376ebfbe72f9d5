//! The cleaner frees slots that hold mostly dead data by copying their live records elsewhere.
//!
//! | state | event | next state |
//! |---|---|---|
//! | Idle | free slots are low and a slot is worth cleaning | Chosen |
//! | Chosen | the slot's index is in memory | Reading, at most [`READ_BYTES_MAX`] |
//! | Reading | the data is intact | Copying; its frames are queued, sorted by partition |
//! | Reading | the data is damaged or unreadable | Idle |
//! | Copying | all copies are durable | Reading if the slot has more data, otherwise Idle |
//!
//! Copies are written with other commits or on their own, at most `MOVE_BYTES_MAX` per commit,
//! which limits the delay for other records. The slot becomes free once it has no live records and
//! a checkpoint reflects that.
//!
//! # Choosing a slot
//!
//! Live bytes are computed from the in-memory runs, so a choice visits each run once and reads
//! nothing from disk. Like the copy, they include frame headers but not group padding. The best
//! slot has the largest `(1 - u) * age / (1 + u)`, where `u` is its live fraction. This is the
//! space gained per byte read and written, weighted by age because old records tend to stay. Until
//! free slots are low, a slot whose records will all expire before the free slots run out is
//! cleaned only if it is nearly empty.
//!
//! A log that is deleting its oldest records is always low on slots. It would copy nearly every
//! short-lived record, and the dead copies would then make it clean the slots that they went to. So
//! it skips slots that expire within a sixteenth of the history that it holds, as long as their
//! dead space is at most 3 % of the log.
//!
//! # Thresholds
//!
//! Cleaning starts at 13 % free, before the first warning, with slots that are at most a quarter
//! live. At 10 % free the limit is half, and at 8 % three quarters. If no slot qualifies, the
//! oldest records expire early where policies allow it; failing that, slots up to 7/8 live are
//! cleaned. Damaged slots are skipped: see `salvage`.

use crate::maintenance::age::kept_tail;
use crate::maintenance::rewrite::{Request, Response, Task};
use crate::pack::Contents;
use crate::policy::{Rank, RetentionClass};
use crate::store::Store;
use crate::store::index::space::{Rejected, SlotState};
use crate::store::layout::extent::Extent;
use crate::store::layout::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::store::layout::{BLOCK, frame_seed};
use crate::store::reserve::IdleSlot;
use crate::store::sort::sort_by_numbers;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber};

/// The maximum size of one read, unless a single extent is larger. The data stays in memory until
/// its copies are durable.
const READ_BYTES_MAX: u32 = 4 << 20;

/// Limits on the live fraction of a slot, in sixteenths.
pub const SPARSE: u64 = 4;
const SOFT: u64 = 8;
pub const HARD: u64 = 12;
pub const LAST: u64 = 14;

#[derive(Debug, Default)]
enum State {
    #[default]
    Idle,
    Chosen(Segment),
    Reading {
        slot: Segment,
        at: u32,
        live: Vec<Live>,
    },
    Copying(Segment),
}

/// The segment being cleaned. If its last records expire, its slot may be reused during cleaning.
#[derive(Clone, Copy, Debug)]
struct Segment {
    slot: u32,
    seg_seq: u64,
}

/// A part of an extent with current records.
#[derive(Clone, Copy, Debug)]
struct Live {
    partition: PartitionNumber,
    from: Offset,
    until: Offset,
    at: u32,
    bytes: u32,
}

#[derive(Debug, Default)]
pub struct Cleaner {
    state: State,
    /// Segments that are skipped because they cannot be read completely.
    excluded: SmallMap<u32, u64>,
    /// The last sample of bytes written and the retention clock, and the write rate in bytes per
    /// second.
    seen: Option<(u64, i64)>,
    rate: u64,
    /// The inputs of the last choice that found nothing: `share_max`, the free slots and the next
    /// `seg_seq`. The choice is not repeated until they change or retention is applied.
    nothing: Option<(u64, u32, u64)>,
    wrapping: Option<Wrapping>,
    pub slots_cleaned: u64,
}

/// The log has recently freed space by deleting its oldest records.
#[derive(Clone, Copy, Debug)]
struct Wrapping {
    until_seg_seq: u64,
    /// Slots that expire within this time are not cleaned.
    wait_ms: i64,
}

impl Wrapping {
    fn applies(&self, store: &Store, slots: &[SlotContents]) -> bool {
        let (space, slot_bytes) = (store.space(), u64::from(store.geometry().slot_bytes));
        let until_ms = store.clock().open_ms.saturating_add(self.wait_ms);
        let waiting = space.iter().zip(slots).filter(|((_, slot), contents)| {
            slot.state == SlotState::Sealed && slot.runs > 0 && contents.expires < until_ms
        });
        let live = waiting.map(|((number, _), contents)| space.framed(number, contents.live));
        let dead = live.filter(|live| live * 16 <= slot_bytes * HARD).map(|live| slot_bytes - live);
        space.next_seg_seq < self.until_seg_seq
            && dead.sum::<u64>() <= u64::from(space.count()) * slot_bytes / 32
    }
}

/// The contents of a slot, according to the in-memory index.
#[derive(Clone, Copy, Debug, Default)]
struct SlotContents {
    live: u64,
    /// The time on the retention clock at which its last record expires.
    expires: i64,
    busy: bool,
    /// Whether some of its records may not expire early.
    stays: bool,
}

impl Cleaner {
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    pub fn copying(&self) -> Option<u32> {
        match self.state {
            State::Copying(cleaned) => Some(cleaned.slot),
            _ => None,
        }
    }

    /// Allows another choice, because records may have expired since the last one.
    pub fn recheck(&mut self) {
        self.nothing = None;
    }

    /// Records that data without a hold has expired early, at the given age.
    pub fn note_wrapping(&mut self, store: &Store, age_ms: i64) {
        let until_seg_seq = store.space().next_seg_seq + u64::from(store.space().count() / 4);
        self.wrapping = Some(Wrapping { until_seg_seq, wait_ms: age_ms / 16 });
    }

    pub fn abort(&mut self) {
        self.state = State::Idle;
    }

    /// Aborts because there is no space for the copies. No slot is chosen until that may have
    /// changed.
    pub fn give_up(&mut self, store: &Store) {
        self.abort();
        self.nothing = Some((LAST, store.space().free(), store.space().next_seg_seq));
    }

    /// Continues with the slot, or finishes it, once the copies are durable.
    pub fn copied(&mut self, store: &Store) {
        let State::Copying(cleaned) = self.state else { return };
        let has_more = holds_records(store, cleaned);
        self.state = if has_more { State::Chosen(cleaned) } else { State::Idle };
        self.slots_cleaned += u64::from(!has_more);
    }

    /// Samples the log's write rate. Called periodically.
    pub fn observe(&mut self, written_bytes: u64, clock: i64) {
        if let Some((before, since)) = self.seen
            && clock > since
        {
            let rate = (written_bytes - before) * 1000 / (clock - since) as u64;
            self.rate = (self.rate * 7 + rate) / 8;
        }
        self.seen = Some((written_bytes, clock));
    }

    /// Chooses a slot to clean if free slots are low. `share_max` is its maximum live fraction, in
    /// sixteenths.
    pub fn choose(&mut self, store: &Store, share_max: Option<u64>) -> bool {
        let space = store.space();
        let usual = match space.available() {
            free if free <= space.pressure() => HARD,
            free if free <= space.pressure() + (space.count() / 50).max(1) => SOFT,
            free if free <= space.tight() => SPARSE,
            _ => return false,
        };
        let share_max = share_max.unwrap_or(usual);
        let at = (space.free(), space.next_seg_seq);
        if self.nothing.is_some_and(|(share, a, b)| share >= share_max && (a, b) == at) {
            return false;
        }
        match self.victim(store, share_max) {
            Some(segment) => self.state = State::Chosen(segment),
            None => self.nothing = Some((share_max, at.0, at.1)),
        }
        !self.is_idle()
    }

    fn victim(&self, store: &Store, share_max: u64) -> Option<Segment> {
        let slot_bytes = u64::from(store.geometry().slot_bytes);
        let slots = slot_contents(store);
        let wrapping = self.wrapping.filter(|it| share_max <= HARD && it.applies(store, &slots));
        let slack = store.space().free().saturating_sub(store.space().reserve());
        let lasts_ms = (u64::from(slack) * slot_bytes * 1000).checked_div(self.rate).unwrap_or(0);
        let room = store.move_space_bytes() as u64;
        let mut best: Option<(u64, Segment)> = None;
        for (number, slot) in store.space().iter() {
            let contents = slots[number as usize];
            let excluded = self.excluded.get(&number) == Some(&slot.seg_seq);
            let usable = slot.state == SlotState::Sealed && slot.runs > 0 && !excluded;
            let stays_pinned = store.space().pinned.contains(&number) && !store.can_unpin();
            if !usable || contents.busy || stays_pinned {
                continue;
            }
            let live = store.space().framed(number, contents.live);
            let is_worth = live * 16 <= slot_bytes * share_max;
            if !is_worth || live >= room || is_close(store, number, contents.live) {
                continue;
            }
            let expires_ms = contents.expires.saturating_sub(store.clock().open_ms);
            let expires_in_time = contents.expires < i64::MAX
                && expires_ms <= i64::try_from(lasts_ms).unwrap_or(i64::MAX);
            let can_wait = share_max <= SOFT && live * 16 > slot_bytes * SPARSE;
            if expires_in_time && can_wait || wrapping.is_some_and(|it| expires_ms < it.wait_ms) {
                continue;
            }
            let age = (store.space().next_seg_seq - slot.seg_seq).min(1 << 30);
            let score = (slot_bytes - live) * age / ((slot_bytes + live) >> 10).max(1);
            if best.is_none_or(|(highest, _)| score > highest) {
                best = Some((score, Segment { slot: number, seg_seq: slot.seg_seq }));
            }
        }
        best.map(|(_, segment)| segment)
    }

    fn exclude(&mut self, cleaned: Segment) -> Request {
        self.excluded.insert(cleaned.slot, cleaned.seg_seq);
        Request::Nothing
    }

    fn copy(&mut self, store: &Store, bytes: Option<Bytes>) -> Request {
        let State::Reading { slot: cleaned, at, mut live } = core::mem::take(&mut self.state)
        else {
            return Request::Nothing;
        };
        if !holds_records(store, cleaned) {
            return Request::Nothing;
        }
        let slot = cleaned.slot;
        let Some(bytes) = bytes else { return self.exclude(cleaned) };
        let partitions = store.partitions();
        // Copies are sorted by retention, so that they expire together, and by partition.
        sort_by_numbers(&mut live, |live| {
            let retention = partitions.get(&live.partition).map(|one| one.policy.retention.ms);
            let (is_known, ms) = (retention.is_some(), retention.unwrap_or(0));
            [is_known.into(), ms as u64, live.partition.0.into(), live.from.0 as u64]
        });
        let seed = frame_seed(&store.geometry().store, cleaned.seg_seq);
        let mut copies: Vec<Pending> = Vec::new();
        let mut runs: (Option<PartitionNumber>, Vec<(Offset, Offset)>) = (None, Vec::new());
        for live in &live {
            if runs.0 != Some(live.partition) {
                // Only live records: others may have expired or been replaced since the read was
                // requested.
                let partition = partitions.get(&live.partition);
                let here = partition.into_iter().flat_map(|partition| partition.runs_in(slot));
                runs = (Some(live.partition), here.collect());
                if store.is_rewriting(live.partition) {
                    return Request::Nothing;
                }
            }
            let within = (live.at - at) as usize..(live.at - at + live.bytes) as usize;
            let Some(extent) = bytes.get(within.clone()).map(|_| bytes.slice(within)) else {
                return self.exclude(cleaned);
            };
            if copy_frames(live, &runs.1, &extent, seed, &mut copies).is_none() {
                log::error!("slot {slot} contains damaged live records and will not be cleaned");
                return self.exclude(cleaned);
            }
        }
        if copies.is_empty() {
            return self.exclude(cleaned);
        }
        self.state = State::Copying(cleaned);
        Request::Copy { frames: copies, commits: true }
    }
}

impl Task for Cleaner {
    fn next(&mut self, store: &Store) -> Request {
        let State::Chosen(cleaned) = self.state else { return Request::Nothing };
        let slot = cleaned.slot;
        if store.index_of(slot).is_none() {
            return Request::Index(slot);
        }
        self.state = State::Idle;
        let Some((from, until, live)) = next_live(store, slot) else {
            return self.exclude(cleaned);
        };
        log::debug!("cleaning slot {slot}: {} ranges, {from} to {until}", live.len());
        self.state = State::Reading { slot: cleaned, at: from, live };
        Request::Slot { slot, at: from, len: until - from }
    }

    fn on_response(&mut self, store: &Store, response: Response) -> Request {
        match (response, &self.state) {
            (Response::Slot(bytes), _) => self.copy(store, bytes),
            (Response::Index, &State::Chosen(cleaned)) => {
                if holds_records(store, cleaned) && store.index_of(cleaned.slot).is_some() {
                    return self.next(store);
                }
                self.state = State::Idle;
                self.exclude(cleaned)
            }
            _ => Request::Nothing,
        }
    }
}

/// An open slot that would free space for rejected appends if it were sealed, because it could then
/// be freed, cleaned or expired.
pub fn worth_sealing(store: &Store, rejected: Rejected) -> Option<IdleSlot> {
    let slots = slot_contents(store);
    let half = u64::from(store.geometry().slot_bytes) / 2;
    let live = |slot: u32| store.space().framed(slot, slots[slot as usize].live);
    let is_meta_full = rejected.internal.is_some_and(|bytes| !store.has_space_for_internal(bytes));
    let is_worth = |idle: &IdleSlot| {
        let (live, stays) = (live(idle.slot), slots[idle.slot as usize].stays);
        let can_clean = live <= half && live < store.move_space_bytes() as u64;
        // These two lanes need a new slot immediately, so they gain only the dead bytes. Require a
        // quarter of a slot, beyond the new slot's header and first padding.
        let has_dead = u64::from(idle.used_bytes) >= live + half / 2 + 2 * u64::from(BLOCK);
        match idle.lane {
            RetentionClass::Short | RetentionClass::Long => !stays || can_clean,
            RetentionClass::Compacted => !stays || can_clean && has_dead,
            RetentionClass::Meta => {
                let fits_elsewhere = live < store.shared_bytes(RetentionClass::Compacted) as u64;
                is_meta_full && (has_dead || fits_elsewhere) && store.space().free() > 0
            }
        }
    };
    store.idle_slots().filter(is_worth).min_by_key(|idle| live(idle.slot))
}

/// Whether the slot still holds this segment and has live records.
fn holds_records(store: &Store, cleaned: Segment) -> bool {
    let slot = store.space().slot(cleaned.slot);
    slot.seg_seq == cleaned.seg_seq && slot.state == SlotState::Sealed && slot.runs > 0
}

/// Whether a copy of a slot would need about as much space as the slot itself. That is so if
/// cleaning filled it and nothing has expired since, or if it is full and nearly all live. The
/// first test avoids the live bytes, which are an estimate: the batch at the log start is copied in
/// full.
fn is_close(store: &Store, number: u32, batch_bytes: u64) -> bool {
    let slot = store.space().slot(number);
    let slot_bytes = store.geometry().slot_bytes;
    let is_above = |share| u64::from(slot.framed) * 16 > u64::from(slot_bytes) * share;
    // Appends between the copies may have filled the slot with padding.
    let packed = match is_above(SOFT) {
        true => u64::from(slot.copied) * 8 > u64::from(slot.framed) * 7,
        false => is_above(SPARSE) && slot.copied == slot.framed,
    };
    packed || is_above(9) && batch_bytes * 8 > u64::from(slot.filled) * 7
}

fn slot_contents(store: &Store) -> Vec<SlotContents> {
    let mut slots = alloc::vec![SlotContents::default(); store.space().count() as usize];
    for (&number, partition) in store.partitions() {
        let busy = store.is_rewriting(number);
        let (retention, tail) = (partition.policy.retention, kept_tail(store, partition));
        for (index, run) in partition.runs.iter().enumerate() {
            let contents = &mut slots[run.slot as usize];
            let end = partition.run_end(index);
            contents.live += u64::from(run.live_bytes(end, partition.log_start_durable));
            contents.busy |= busy;
            contents.stays |=
                !retention.yields_to_pressure || index >= tail || end > partition.final_end();
            let expires = match partition.policy.expiry_ms() {
                ms if ms >= 0 && end <= partition.held_above(Rank::Unheld) => {
                    let arrived = partition.arrivals.by(end).unwrap_or(store.clock().open_ms);
                    arrived.saturating_add(ms)
                }
                _ => i64::MAX,
            };
            contents.expires = contents.expires.max(expires);
        }
    }
    slots
}

/// Returns the live extents of a slot that fit in one read, with that read's start and end
/// positions. Returns `None` if there are none, or if some are missing from the slot's index.
fn next_live(store: &Store, slot: u32) -> Option<(u32, u32, Vec<Live>)> {
    let index = store.index_of(slot)?;
    let mut live = Vec::new();
    for (&number, part) in &index.parts {
        let Some(partition) = store.partitions().get(&number) else { continue };
        for (mut from, run_end) in partition.runs_in(slot) {
            while from < run_end {
                let (found, end) = part.extent_at(from, index.flushed_end)?;
                let (Extent { at, bytes, .. }, until) = (part.extents.at(found), end.min(run_end));
                live.push(Live { partition: number, from, until, at, bytes });
                from = until;
            }
        }
    }
    sort_by_numbers(&mut live, |live| [live.at.into()]);
    let from = live.first()?.at;
    let fits = |live: &Live| live.at == from || live.at + live.bytes - from <= READ_BYTES_MAX;
    live.retain(fits);
    let until = live.iter().map(|live| live.at + live.bytes).max()?;
    Some((from, until, live))
}

/// Copies the live frames of an extent; `None` if one is damaged.
fn copy_frames(
    live: &Live,
    runs: &[(Offset, Offset)],
    extent: &Bytes,
    seed: u32,
    copies: &mut Vec<Pending>,
) -> Option<()> {
    let mut at = 0;
    while at < extent.len() {
        let header = FrameHeader::verify(&extent[at..], seed)?;
        let body = extent.slice(at + FRAME_HEADER_BYTES..at + header.frame_bytes());
        at += header.frame_bytes();
        let max_timestamp = BatchHeader::parse(&body).map_or(-1, |batch| batch.max_timestamp);
        let frame = Pending { header: header.copy(), max_timestamp, body };
        let is_batch = !frame.body.is_empty() && Contents::of(&frame.body).is_none();
        // Only a truncation can split a batch, but any parts of a pack can be superseded.
        for &(from, until) in runs {
            let base = header.base_offset.max(live.from).max(from);
            let end = header.end_offset().min(live.until).min(until);
            if base < end && is_batch && end == header.end_offset() {
                copies.push(frame);
                break;
            } else if let Some(part) = (base < end).then(|| frame.part(base..end)).flatten() {
                push_part(copies, part);
            }
        }
    }
    Some(())
}

/// Adds the copy of a part of a frame. A hole lengthens the one before it.
fn push_part(copies: &mut Vec<Pending>, part: Pending) {
    let FrameHeader { base_offset, last_offset_delta, leader_epoch, partition, .. } = part.header;
    if part.body.is_empty()
        && let Some(last) = copies.last_mut()
        && last.body.is_empty()
        && (last.header.partition, last.header.leader_epoch) == (partition, leader_epoch)
        && last.end_offset() == base_offset
        && let Some(delta) = last.header.last_offset_delta.checked_add(1)
        && let Some(delta) = delta.checked_add(last_offset_delta)
    {
        last.header.last_offset_delta = delta;
    } else {
        copies.push(part);
    }
}
