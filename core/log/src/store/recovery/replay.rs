//! Applies valid groups to partitions, in the order of the log.
//!
//! Without a checkpoint, free slots are missing, and cleaned records appear out of append order. In
//! that case the offset ranges in each slot are collected as [`Fragment`]s, and gaps between them
//! are detected at the end.

use crate::faults::{Fault, Faults};
use crate::policy::RetentionClass;
use crate::store::index::eviction::Eviction;
use crate::store::index::image::Image;
use crate::store::index::partition::Partition;
use crate::store::index::sizes::Change;
use crate::store::layout::arrivals::StoredClock;
use crate::store::layout::extent::Extent;
use crate::store::layout::footer::{FrameEntry, PartitionIndex, SlotIndex};
use crate::store::layout::frame::{FrameHeader, Kind, Truncation};
use crate::store::layout::group::GroupHeader;
use crate::store::layout::pad;
use crate::store::layout::slot::SlotHeader;
use crate::store::reader::scan::Outline;
use crate::store::recovery::fragments::{
    Fragment, Fragments, build_runs, drop_stale, overlay, trim_to_first,
};
use alloc::collections::BTreeMap;
use core::mem;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{Offset, PartitionNumber};

#[derive(Debug, Default)]
pub struct Replay {
    pub partitions: BTreeMap<PartitionNumber, Partition>,
    /// The last group that the checkpoint covers.
    pub covered: u64,
    /// The number of damaged ranges already listed in the checkpoint.
    pub known_ranges: u32,
    /// Each partition's fragments; `Some` only in recovery without a checkpoint.
    pub fragments: Option<SmallMap<PartitionNumber, Fragments>>,
    /// For each slot, the last group that superseded records in it.
    pub moved: BTreeMap<u32, u64>,
    /// The last stored state of the retention clock.
    pub clock: StoredClock,
    pub faults: Faults,
}

/// The slot and group of a frame.
pub struct FrameSource {
    pub lane: RetentionClass,
    pub slot: u32,
    pub group_seq: u64,
}

impl Replay {
    /// Starts from a checkpoint, dropping its runs in slots that have been reused since.
    pub fn begin(&mut self, image: &mut Image, headers: &SmallMap<u32, SlotHeader>) {
        self.covered = image.as_of;
        self.partitions = mem::take(&mut image.partitions);
        let alive = |slot: u32| {
            image.slots.get(&slot).is_some_and(|entry| {
                headers.get(&slot).is_none_or(|header| header.seg_seq == entry.seg_seq)
            })
        };
        for partition in self.partitions.values_mut() {
            partition.runs.retain(|run| alive(run.slot));
            partition.bytes = partition.runs.iter().map(|run| u64::from(run.bytes)).sum();
        }
        let known = self.partitions.values().map(|partition| partition.damaged.len() as u32);
        self.known_ranges = known.sum();
    }

    /// Applies a valid group, and adds it to the index of its slot.
    pub fn group(
        &mut self,
        group: &GroupHeader,
        at: u32,
        outlines: impl Iterator<Item = Outline>,
        index: &mut SlotIndex,
    ) {
        let GroupHeader { slot, group_seq, .. } = *group;
        let source = FrameSource { lane: RetentionClass::checked(group.lane), slot, group_seq };
        for outline in outlines {
            self.frame(&source, &outline, at, index, group_seq > self.covered);
        }
        index.add_group(group, at + group.padded_bytes() as u32);
    }

    /// Adds a frame of the group or region at position `at` to its slot's index. Also applies it to
    /// its partition if `applies` is set.
    pub fn frame(
        &mut self,
        source: &FrameSource,
        outline: &Outline,
        at: u32,
        index: &mut SlotIndex,
        applies: bool,
    ) {
        let header = &outline.header;
        match header.kind {
            Kind::Arrivals if applies => return self.arrivals(&outline.body()),
            Kind::ProducerSnapshot if applies => return self.sequences(header, &outline.body()),
            _ => {}
        }
        if !applies {
            // The checkpoint already reflects any truncation of this frame.
            index.add_below_newer(outline, at, source.group_seq, &self.partitions);
            return;
        }
        if let Some(from) = self.lost_truncation(source, header, index) {
            index.truncate(header.partition, from, at + outline.begin, source.group_seq);
        }
        let entry = index.add_frame(outline, at, source.group_seq);
        match entry {
            Some(entry) => self.batch(source, outline, &entry),
            None if header.kind == Kind::Truncate => {
                self.truncate(source, header.partition, &Truncation::of(header), index);
                if header.is_deletion() {
                    self.partitions.remove(&header.partition);
                }
            }
            None => {
                let (number, start) = (header.partition, header.base_offset);
                let partition = self.partition(source.lane, number);
                let Partition { log_start, eviction, .. } = partition;
                let corrects = eviction.deleted() == *log_start && start >= *log_start;
                eviction.replay(Eviction::decode(start, &outline.body()), corrects);
                self.log_start(source, number, start);
            }
        }
    }

    fn sequences(&mut self, header: &FrameHeader, body: &[u8]) {
        let partition = self.partitions.get_mut(&header.partition);
        if let Some(partition) = partition.filter(|it| it.log_end == header.base_offset) {
            // It was decoded before it was written.
            _ = partition.producers.adopt_sequences(body);
        }
    }

    /// Returns a partition, creating it if needed. A new one starts at offset 0, so offsets before
    /// its first frame are either lost or trimmed.
    fn partition(&mut self, lane: RetentionClass, number: PartitionNumber) -> &mut Partition {
        self.partitions.entry(number).or_insert_with(|| Partition::new(lane, Offset::ZERO))
    }

    /// Handles a frame with a damaged body. If its header continues its partition, its offsets are
    /// marked as lost, so that they are not assigned again.
    pub fn note_damaged(&mut self, header: &FrameHeader) {
        let Some(partition) = self.partitions.get_mut(&header.partition) else { return };
        let plausible = header.kind.is_batch() && (0..1 << 20).contains(&header.last_offset_delta);
        if plausible && partition.log_end == header.base_offset {
            let in_order = self.fragments.is_none();
            skip_to(header.partition, partition, header.end_offset(), in_order);
        }
    }

    /// Whether a frame of unknown age could have been written after the checkpoint.
    pub fn may_follow(&self, header: &FrameHeader) -> bool {
        let partition = self.partitions.get(&header.partition);
        let last = partition.and_then(|partition| partition.epochs.last());
        match header.kind {
            Kind::Replace | Kind::Truncate => false,
            Kind::Batch => last.is_none_or(|&(epoch, _)| epoch <= header.leader_epoch),
            _ => true,
        }
    }

    /// Truncates or restarts a partition.
    fn truncate(
        &mut self,
        source: &FrameSource,
        number: PartitionNumber,
        truncation: &Truncation,
        index: &SlotIndex,
    ) {
        if self.fragments.is_some() {
            self.truncate_fragments(number, truncation.from());
            if truncation.restart {
                self.log_start(source, number, truncation.end);
            }
            return;
        }
        let partition = self.partition(source.lane, number);
        if !truncation.restart {
            skip_to(number, partition, truncation.end, true);
        }
        let here = partition.last_slot_below(truncation.from()) == Some(source.slot);
        let part = index.parts.get(&number).filter(|_| here);
        let removed = part.map(|part| part.bytes_beyond(truncation.from()));
        for slot in partition.truncate(truncation, removed) {
            let moved = self.moved.entry(slot).or_default();
            *moved = source.group_seq.max(*moved);
        }
    }

    /// Infers and applies a truncation whose frame was lost to damage, and returns its offset.
    ///
    /// The evidence is a batch with a lower leader epoch at the offset where this batch's epoch
    /// started. The batches that directly followed the truncate frame are lost too.
    fn lost_truncation(
        &mut self,
        source: &FrameSource,
        header: &FrameHeader,
        index: &SlotIndex,
    ) -> Option<Offset> {
        let FrameHeader { kind, partition: number, leader_epoch, .. } = *header;
        let partition = self.partitions.get(&number).filter(|_| kind == Kind::Batch)?;
        let from = header.epoch_start().max(partition.log_start).min(header.base_offset);
        let there = match &self.fragments {
            None => partition.epoch_at(from).filter(|_| from < partition.log_end),
            Some(fragments) => {
                let before = fragments.get(&number)?.range(..=from).next_back();
                before
                    .filter(|(_, fragment)| fragment.end > from)
                    .and_then(|(_, fragment)| fragment.epoch)
            }
        };
        there.filter(|there| *there < leader_epoch && !self.faults.has(Fault::NoEpochCuts))?;
        self.truncate(source, number, &Truncation { end: from, restart: false }, index);
        Some(from)
    }

    fn batch(&mut self, source: &FrameSource, outline: &Outline, entry: &FrameEntry) {
        let FrameSource { lane, slot, .. } = *source;
        let (number, entry) = (outline.header.partition, *entry);
        if self.faults.has(Fault::NoHoles) && entry.is_hole() {
            return;
        }
        let by_fragments = self.fragments.is_some();
        let partition = self.partition(lane, number);
        if entry.is_hole() {
            partition.producers.transactions.remove(&(entry.base_offset..entry.end_offset));
        }
        match outline.header.kind {
            _ if by_fragments => {}
            // The frame may extend beyond the log end, if the records that it replaced no longer
            // exist.
            Kind::Replace if entry.base_offset < partition.log_end => {
                skip_to(number, partition, entry.end_offset, true);
            }
            _ => partition.correct_log_end(entry.base_offset, entry.end_offset),
        }
        skip_to(number, partition, entry.base_offset, !by_fragments);
        let new = entry.base_offset >= partition.log_end;
        // A pack stands in for batches whose transactions recovery has not seen.
        let offsets = entry.base_offset..entry.end_offset;
        match outline.pack() {
            Some((_, is_transactional)) if new => partition.note_copied(offsets, is_transactional),
            Some((_, true)) if partition.is_lost(offsets) => {
                partition.producers.transactions.rebuild(partition.log_end.max(entry.end_offset));
            }
            _ => {}
        }
        if let Some(epoch) = entry.epoch().filter(|_| new) {
            let start = outline.header.epoch_start().max(partition.log_start);
            partition.note_epoch_anywhere(epoch, start.min(entry.base_offset));
        }
        if let Some(batch) = outline.sequenced().filter(|_| new) {
            partition.producers.apply(batch, entry.base_offset);
        }
        if new {
            partition.log_end = entry.end_offset;
        }
        if by_fragments {
            let fragment = Fragment {
                end: entry.end_offset,
                slot,
                bytes: entry.batch_bytes,
                max_timestamp: entry.max_timestamp,
                epoch: entry.epoch(),
            };
            self.insert_fragment(lane, number, entry.base_offset, fragment);
        } else if new {
            partition.add_to_run(slot, &entry);
        } else if outline.header.kind == Kind::Replace {
            if !outline.header.copied {
                partition.learn(&entry, outline.sequenced());
            }
            let change = Change::of(&outline.header, outline.pack().map(|(bytes, _)| bytes));
            for (slot, more) in partition.replace_runs(slot, &entry, change) {
                if more <= 0 {
                    let moved = self.moved.entry(slot).or_default();
                    *moved = source.group_seq.max(*moved);
                }
            }
        }
        // Otherwise the batch was written twice, after a failed commit that recovery cannot
        // recognize as failed. The first copy stays current.
    }

    pub fn log_start(&mut self, source: &FrameSource, number: PartitionNumber, log_start: Offset) {
        let ignores = self.faults.has(Fault::NoLogStarts);
        let partition = self.partition(source.lane, number);
        if log_start > partition.log_start && !ignores {
            partition.log_end = partition.log_end.max(log_start);
            partition.set_log_start(log_start);
        }
    }

    /// Applies an extent from its slot's footer, in recovery without a checkpoint. Footers have no
    /// producer sequences. An extent's size includes frame headers, so it is scaled by `frames`,
    /// the size of all the partition's frames in the slot.
    pub fn extent(
        &mut self,
        source: &FrameSource,
        number: PartitionNumber,
        part: &PartitionIndex,
        extent: &Extent,
        frames: u64,
    ) {
        let bytes = u64::from(extent.bytes) * u64::from(part.batch_bytes) / frames.max(1);
        let first = extent.base_offset;
        let fragment = Fragment {
            end: extent.end_offset,
            slot: source.slot,
            bytes: bytes as u32,
            max_timestamp: extent.max_timestamp,
            epoch: None,
        };
        let starts = part.epochs.iter().map(|&(_, start)| start.min(extent.end_offset));
        let ends: SmallSet<Offset> =
            starts.chain([extent.end_offset]).filter(|end| first < *end).collect();
        let mut base = first;
        for end in ends {
            let epoch = part.epoch_at(base);
            let part = Fragment { epoch, ..fragment.part(first, base, end) };
            self.insert_fragment(source.lane, number, base, part);
            base = end;
        }
    }

    /// Adds a fragment on top of the existing ones.
    fn insert_fragment(
        &mut self,
        lane: RetentionClass,
        number: PartitionNumber,
        base: Offset,
        fragment: Fragment,
    ) {
        let partition = self.partition(lane, number);
        if let Some(epoch) = fragment.epoch {
            partition.note_epoch_anywhere(epoch, base);
        }
        partition.log_end = partition.log_end.max(fragment.end);
        let fragments = self.fragments.get_or_insert_default().entry(number).or_default();
        overlay(fragments, base, fragment);
    }

    pub fn truncate_fragments(&mut self, number: PartitionNumber, from: Offset) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        if self.faults.has(Fault::NoTruncationByFooters) {
            return;
        }
        let from = from.max(Offset::ZERO);
        let fragments = self.fragments.get_or_insert_default().entry(number).or_default();
        fragments.split_off(&from);
        if let Some((&base, &last)) = fragments.last_key_value()
            && last.end > from
        {
            fragments.insert(base, last.part(base, base, from));
        }
        partition.epochs.retain(|&(_, start)| start < from);
        partition.producers.truncate(from);
        partition.arrivals.truncate(from);
        // A log start beyond the truncation point predates the truncation.
        partition.log_start = partition.log_start.min(from);
        partition.log_end = partition.log_end.min(from);
    }

    /// Completes a rebuilt footer: sets its partitions' log starts, and extends it over frames that
    /// were salvaged after the last intact group.
    pub fn complete(&self, index: &mut SlotIndex) {
        for (number, part) in &mut index.parts {
            if let Some(partition) = self.partitions.get(number) {
                part.log_start = partition.log_start;
            }
        }
        index.data_end = pad(index.used() as usize) as u32;
    }

    pub fn finish(&mut self) {
        let mut fragments = self.fragments.take();
        for (&number, partition) in &mut self.partitions {
            if let Some(fragments) = &mut fragments {
                let mut fragments = fragments.get_mut(&number).map(mem::take).unwrap_or_default();
                if !self.faults.has(Fault::NoTruncationByFooters) {
                    drop_stale(partition, &mut fragments);
                }
                if self.faults.has(Fault::NoLostBegins) {
                    trim_to_first(partition, &fragments);
                }
                build_runs(number, partition, fragments);
                partition.producers.transactions.rebuild(partition.log_end);
            }
            partition.arrivals.truncate(partition.log_end);
            partition.arrivals.not_after(self.clock.open_ms);
            partition.written_end = partition.log_end;
            partition.durable_end = partition.log_end;
            partition.log_start_durable = partition.log_start;
            if partition.eviction.deleted() > partition.log_start {
                partition.eviction = Eviction::none(partition.log_start);
            }
            partition.drop_dead_runs();
        }
    }
}

/// Advances the log end to `base`. The skipped offsets are marked as lost if groups arrive in
/// order.
fn skip_to(number: PartitionNumber, partition: &mut Partition, base: Offset, in_order: bool) {
    if base > partition.log_end {
        if in_order {
            partition.mark_lost(number, partition.log_end, base);
        }
        partition.log_end = base;
    }
}
