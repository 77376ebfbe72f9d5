//! Assembles pending frames into groups and writes them to slots.
//!
//! A commit consists of one group for each lane that has frames, and one flush for all. A group
//! collects frames in arrival order, up to [`GROUP_BYTES_MAX`] or the end of the slot, and then
//! sorts them by partition, so that the frames of a partition are adjacent. Batches are copied at
//! most once, into a [`GroupBuffer`]; base offset and leader epoch are stamped into that copy.
//!
//! If more data is pending and the disk is fast enough, a commit gets additional groups. With only
//! one, a disk whose flush takes 10 ms would never write more than 100 MB/s.

use crate::policy::RetentionClass;
use crate::store::Store;
use crate::store::disk::Purpose;
use crate::store::index::image;
use crate::store::index::image::{Image, LaneTail, SlotImage};
use crate::store::index::space::{SlotState, ZERO_BYTES};
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{Kind, Truncation};
use crate::store::layout::group::{GROUP_HEADER_BYTES, GroupHeader, SlotPosition};
use crate::store::layout::slot::SlotHeader;
use crate::store::layout::{BLOCK, frame_seed, group_seed};
use crate::store::writer::buffer::{GroupBuffer, Sharing};
use crate::store::writer::checkpoint::PART_BYTES_MAX;
use crate::store::writer::commit::{Commit, Group};
use crate::store::writer::lanes::{GROUP_BYTES_MAX, OpenSlot, fitting};
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::types::Time;

impl Store {
    /// The time at which the next commit may close; `None` while one is in flight or there is
    /// nothing to commit.
    pub fn closes_at(&self) -> Option<Time> {
        if self.commit.is_some() {
            return None;
        }
        let since = self.writer.requested_at()?;
        // Do not wait for records that would not fit in the commit.
        let full = self.commit_bytes_max().saturating_sub(GROUP_BYTES_MAX).max(GROUP_BYTES_MAX);
        let is_full = self.writer.lanes.iter().any(|lane| lane.pending_bytes > full);
        let records = if is_full { usize::MAX } else { self.writer.pending_records() };
        let at = self.window.closes_at(since, records);
        Some(at.max(self.budget_allows_at(at)))
    }

    fn commit_bytes_max(&self) -> usize {
        self.writer.commit_bytes_max.min(self.tail_cache_bytes)
    }

    /// Closes the pending groups, and submits their writes and the flush.
    pub fn close_commit(&mut self, now: Time) {
        let (allowed_at, programmed) = (self.budget_allows_at(Time::ZERO), self.worn_bytes());
        self.log_expired(now);
        let since = self.writer.take_requested().unwrap_or(now);
        // A checkpoint includes the commit that it is taken with. Copies take effect only once they
        // are durable, so that commit must not contain any.
        let slot_bytes = u64::from(self.geometry.slot_bytes);
        let open = self.writer.lanes.iter().filter(|lane| lane.open.is_some()).count() as u64;
        let sealed = (!self.writer.sealed.is_empty()).then_some(slot_bytes);
        let due = self.checkpointer.is_due(open * slot_bytes, sealed);
        let barrier = due && !self.has_moves_pending();
        if !due {
            self.take_moves(now);
        }
        let mut commit = Commit::new(now, &self.writer);
        self.write_footers(&mut commit);
        let mut lanes = RetentionClass::ALL;
        let meta_first = core::mem::take(&mut self.writer.meta_first);
        if meta_first {
            lanes.rotate_right(1);
        }
        for lane in lanes {
            // A checkpoint covers everything up to a group, so no frame may stay pending. Nor may
            // frames of the meta lane, if other lanes depend on them.
            let is_whole = barrier || meta_first && lane == RetentionClass::Meta;
            let deferrable = self.writer.lanes[lane as usize].take_deferrable();
            while !self.writer.lanes[lane as usize].pending.is_empty() {
                if !self.write_group(lane, &mut commit) {
                    return self.fence("it has no free slot (raise flash.bytes)");
                }
                let may_end = self.writer.lanes[lane as usize].pending.len() <= deferrable;
                if !is_whole && may_end && !self.takes_another_group(lane, &commit) {
                    break;
                }
            }
        }
        if barrier {
            self.take_checkpoint(now);
        }
        let hurried = self.writer.hurried.take();
        if self.writer.pending() > 0 || (self.moves.is_waiting() && self.has_space_to_move()) {
            self.writer.wake(now);
            self.writer.hurried = hurried.clone().filter(|_| self.writer.pending() > 0);
        }
        if !commit.is_empty() {
            let wait = self.window.cap_wait(since, allowed_at.min(now));
            self.window.closed(now, since, commit.records_count());
            self.charge(&commit, hurried, self.worn_bytes() - programmed, wait);
            self.disk.flush(Purpose::Commit);
            commit.outstanding += 1;
            self.commit = Some(commit);
        }
    }

    /// Whether a commit may take another group of user data.
    ///
    /// The commit must fit in the tail cache, from which followers and consumers read it. Commits
    /// that relocate frames stay small. So do those of a log that is low on slots, which expires at
    /// most one slot per commit and must keep up.
    fn takes_another_group(&self, lane: RetentionClass, commit: &Commit) -> bool {
        let next = self.writer.lanes[lane as usize].pending_bytes.min(GROUP_BYTES_MAX);
        next > 0
            && lane != RetentionClass::Meta
            && commit.bytes() + next <= self.commit_bytes_max()
            && self.space.free() > self.space.pressure()
            && !commit.moves()
            && !self.has_moves_pending()
    }

    fn write_footers(&mut self, commit: &mut Commit) {
        for (slot, index) in core::mem::take(&mut self.writer.sealed) {
            let footer = index.encode(&self.geometry.store, slot);
            let at = self.geometry.slot_bytes - footer.len() as u32;
            assert!(index.used() <= at, "room was kept for the footer");
            self.disk.write(Purpose::Commit, self.geometry.position(slot, at), footer);
            commit.outstanding += 1;
            commit.sealed.push((slot, index));
        }
        for header in core::mem::take(&mut self.writer.headers) {
            let block = Bytes::from(header.encode(&self.geometry.store).to_vec());
            self.disk.write(Purpose::Commit, self.geometry.position(header.slot, 0), block);
            commit.outstanding += 1;
        }
    }

    /// Writes one group of a lane's pending frames. Returns false if no slot is available.
    fn write_group(&mut self, lane: RetentionClass, commit: &mut Commit) -> bool {
        let Some(count) = self.ensure_space(lane) else { return false };
        let lane_writer = &mut self.writer.lanes[lane as usize];
        let mut frames: Vec<Pending> = lane_writer.pending.drain(..count).collect();
        frames.sort_by_key(|frame| frame.header.partition);
        let mut open = lane_writer.open.take().expect("make_room opened a slot");

        let bytes: usize = frames.iter().map(|frame| frame.header.frame_bytes()).sum();
        lane_writer.pending_bytes -= bytes;
        lane_writer.pending_records -= frames.iter().map(Pending::records).sum::<usize>();
        let slot_header =
            open.header.take().map(|header| header.encode(&self.geometry.store).to_vec());
        let slot_header = slot_header.unwrap_or_default();
        let mut buffer = GroupBuffer::new(&slot_header, &frames, self.sharing(commit));
        self.put_frames(&mut open, &frames, &mut buffer);
        let tail = self.writer.lanes[lane as usize].tail;
        let mut header = GroupHeader {
            lane: lane as u8,
            bytes: 0,
            frames: frames.len() as u32,
            slot: open.slot,
            boot_epoch: self.writer.boot_epoch,
            seg_seq: open.index.seg_seq,
            group_seq: self.writer.next_group_seq,
            durable_seq: self.writer.durable_seq,
            prev_group_seq: tail.group_seq,
            prev_group_crc: tail.group_crc,
            checkpoint: self.checkpointer.durable_root(),
            epoch_base: self.writer.epoch_base,
            epoch_first: self.writer.epoch_first,
            crc: 0,
        };
        let chunks = buffer.finish(&mut header, group_seed(&self.geometry.store));
        self.writer.next_group_seq += 1;
        let len = header.padded_bytes();
        let (at, end) = (open.at - slot_header.len() as u32, open.at + len as u32);
        open.index.add_group(&header, end);
        let slot = self.space.slot_mut(open.slot);
        slot.last_seq = header.group_seq;
        slot.first_seq = open.index.first_seq;
        let position = SlotPosition { slot: open.slot, at: open.at };
        open.at = end;
        let lane_writer = &mut self.writer.lanes[lane as usize];
        lane_writer.tail = LaneTail {
            group_seq: header.group_seq,
            group_crc: header.crc,
            seg_seq: open.index.seg_seq,
        };
        lane_writer.open = Some(open);

        self.checkpointer.written += u64::from(end - at);
        self.stats.groups += 1;
        self.zero_for(position.slot, end, end - at);
        let bytes = (chunks.len() == 1).then(|| chunks[0].slice(slot_header.len()..));
        commit.outstanding += chunks.len() as u32;
        self.disk.write_chunks(Purpose::Commit, self.geometry.position(position.slot, at), chunks);
        commit.last_seq = header.group_seq;
        commit.groups.push(Group { lane, seq: header.group_seq, position, len, bytes, frames });
        true
    }

    /// Decides which batches of a commit's next group are written without being copied.
    fn sharing(&self, commit: &Commit) -> Sharing {
        if commit.bytes() >= self.tail_cache_bytes {
            // A commit with a checkpoint takes the whole backlog, which a copy would double.
            Sharing::ForMemory
        } else if self.tail.has_readers() {
            // The tail cache needs contiguous groups. The first reader is served from the disk.
            Sharing::Off
        } else {
            Sharing::ForSpeed
        }
    }

    /// Adds frames to the slot's next group and to the indexes.
    fn put_frames(&mut self, open: &mut OpenSlot, frames: &[Pending], buffer: &mut GroupBuffer) {
        let mut at = open.at + GROUP_HEADER_BYTES as u32;
        let seed = frame_seed(&self.geometry.store, open.index.seg_seq);
        for frame in frames {
            let entry = frame.entry(at);
            at += frame.header.frame_bytes() as u32;
            buffer.push(frame, seed);
            let position = SlotPosition { slot: open.slot, at: entry.at };
            if frame.header.kind.is_batch() {
                let slot = self.space.slot_mut(open.slot);
                slot.filled += entry.batch_bytes;
                slot.framed += entry.frame_bytes;
                slot.copied += if frame.header.copied { entry.frame_bytes } else { 0 };
            }
            match frame.header.kind {
                Kind::Checkpoint => {
                    self.checkpointer.placed(frame, position, open.index.seg_seq, open.at);
                }
                Kind::Arrivals | Kind::ProducerSnapshot => {}
                Kind::LogStart => {
                    open.index.set_log_start(frame.header.partition, frame.header.base_offset);
                }
                Kind::Truncate => {
                    let number = frame.header.partition;
                    let from = Truncation::of(&frame.header).from();
                    let group_seq = self.writer.next_group_seq;
                    open.index.truncate(number, from, entry.at, group_seq);
                    self.note_truncation(number, from, group_seq);
                    if let Some(partition) = self.partitions.get(&number) {
                        open.index.set_log_start(number, partition.log_start_durable);
                    }
                }
                kind => {
                    open.index.add(frame.header.partition, entry);
                    let Some(partition) = self.partitions.get_mut(&frame.header.partition) else {
                        continue;
                    };
                    open.index.set_log_start(frame.header.partition, partition.log_start_durable);
                    // Until a replacement is durable, readers are served the old records.
                    if kind != Kind::Replace && partition.add_to_run(open.slot, &entry) {
                        self.space.add_run(open.slot);
                    }
                }
            }
        }
    }

    /// Returns the number of pending frames that fit in the lane's next group. Opens another slot
    /// if the current one is full.
    fn ensure_space(&mut self, lane: RetentionClass) -> Option<usize> {
        loop {
            let writer = &self.writer.lanes[lane as usize];
            if let Some(open) = &writer.open {
                let count = fitting(writer, open, &self.geometry);
                // A small remainder of a slot is not worth a separate group.
                let rest = open.left(&self.geometry, 0) * 16 < self.geometry.slot_bytes as usize;
                let fresh = open.header.is_some();
                if count > 0 && (fresh || count == writer.pending.len() || !rest) {
                    return Some(count);
                }
                assert!(!fresh, "a batch fits an empty slot: the owner bounds its size");
                self.seal_open(lane);
            }
            self.open_slot(lane)?;
        }
    }

    fn open_slot(&mut self, lane: RetentionClass) -> Option<()> {
        if self.space.free() == 0 && lane == RetentionClass::Meta {
            self.free_for_checkpoint();
        }
        let slot = self.space.allocate(lane as u8)?;
        self.tail.forget_slot(slot);
        self.footers.forget(slot);
        let seg_seq = self.space.slot(slot).seg_seq;
        let writer = &mut self.writer.lanes[lane as usize];
        let header = SlotHeader {
            lane: lane as u8,
            slot,
            boot_epoch: self.writer.boot_epoch,
            seg_seq,
            prev_seg_seq: writer.tail.seg_seq,
        };
        let index = SlotIndex::new(lane as u8, seg_seq).flushed_to(BLOCK);
        writer.open = Some(OpenSlot { slot, at: BLOCK, index, header: Some(header) });
        Some(())
    }

    pub(super) fn seal_open(&mut self, lane: RetentionClass) {
        if let Some(open) = self.writer.lanes[lane as usize].open.take() {
            self.space.slot_mut(open.slot).state = SlotState::Sealed;
            self.writer.sealed.push((open.slot, open.index));
        }
    }

    /// Zeroes a slot up to a little beyond `end` before the first write there. A flush of
    /// previously written blocks does not touch the file system's journal, which is most of the
    /// cost of a small group. Large groups skip this, because it would double the bytes written.
    fn zero_for(&mut self, slot: u32, end: u32, group_bytes: u32) {
        let (zeroed, mut until) = (self.space.slot(slot).zeroed, end);
        if zeroed >= end {
            return;
        }
        if group_bytes < ZERO_BYTES {
            until = end.next_multiple_of(ZERO_BYTES).min(self.geometry.slot_bytes);
            self.disk.zero(self.geometry.position(slot, zeroed), until - zeroed);
        }
        self.space.slot_mut(slot).zeroed = until;
    }

    /// Zeroes another chunk of the slot that will be opened next. The chunk is at least as large as
    /// the last commit, so the slot is ready in time without delaying any commit for long. Skipped
    /// while commits are large.
    pub(super) fn zero_ahead(&mut self, written: u32) {
        let Some(slot) = self.space.next_free().filter(|_| written < ZERO_BYTES) else { return };
        let zeroed = self.space.slot(slot).zeroed;
        let len = ZERO_BYTES.min(self.geometry.slot_bytes - zeroed);
        if len > 0 {
            self.disk.zero(self.geometry.position(slot, zeroed), len);
            self.space.slot_mut(slot).zeroed += len;
        }
    }

    /// Takes a checkpoint of the in-memory state. The last group must be closed, with nothing
    /// pending.
    fn take_checkpoint(&mut self, now: Time) {
        let as_of = self.writer.next_group_seq - 1;
        let mut image = Image {
            as_of,
            boot_epoch: self.writer.boot_epoch,
            next_seg_seq: self.space.next_seg_seq,
            lanes: self.writer.lanes.each_ref().map(|lane| lane.tail),
            ..Image::default()
        };
        let mut newest = alloc::vec![-1; self.space.count() as usize];
        for run in self.partitions.values().flat_map(|partition| partition.runs.iter()) {
            let newest = &mut newest[run.slot as usize];
            *newest = run.max_timestamp.max(*newest);
        }
        for (number, slot) in self.space.iter().filter(|(_, slot)| slot.state != SlotState::Free) {
            // An unwritten footer shares its commit with the checkpoint, so after a power cut the
            // checkpoint may exist without it. Recovery must then write the footer.
            let lacks_footer = self.writer.sealed.iter().any(|(slot, _)| *slot == number);
            let entry = SlotImage {
                lane: slot.lane,
                sealed: slot.state != SlotState::Open && !lacks_footer,
                seg_seq: slot.seg_seq,
                first_seq: slot.first_seq,
                last_seq: slot.last_seq,
                filled: slot.filled,
                framed: slot.framed,
                max_timestamp: newest[number as usize],
            };
            image.slots.insert(number, entry);
        }
        let mut stream = Vec::new();
        image::put_head(&image, self.partitions.len(), &mut stream);
        for (&number, partition) in &self.partitions {
            image::put_partition(&newest, number, partition, &mut stream);
        }
        image::put_packed_ends(&self.partitions, &mut stream);
        let bytes_max = PART_BYTES_MAX.min(self.geometry.slot_bytes as usize / 4);
        // Written before the root, so that they exist whenever recovery finds the checkpoint.
        self.log_evicted(now);
        let arrivals = self.arrivals_to_log(true).into_iter().map(Pending::arrivals);
        let mut push = |frame| self.writer.push(now, RetentionClass::Meta, frame);
        arrivals.for_each(&mut push);
        self.checkpointer.start(as_of, &Bytes::from(stream), bytes_max, push);
    }
}
