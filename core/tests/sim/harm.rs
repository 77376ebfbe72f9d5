//! Tracks the positions of batches on the device, so that losses can be compared with the injected
//! damage.
//!
//! It parses the groups in each write: see `weir_core`'s `log/store/layout/group.rs` and `frame.rs`
//! for the fields.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weir_log::pack;
use weir_protocol::batch::Header;
use weir_protocol::types::PartitionNumber;

const BLOCK: usize = 4096;
const GROUP_MAGIC: &[u8] = b"WGRP";
const GROUP_HEADER_BYTES: usize = 96;
const FRAME_HEADER_BYTES: usize = 32;
/// The number of flushes whose groups are remembered.
const FLUSHES_KEPT: usize = 32;

/// A batch: its partition and base offset.
pub type Key = (PartitionNumber, i64);

/// A written group: its end positions and its frames.
#[derive(Clone, Debug, Default)]
struct Group {
    header_end: u64,
    end: u64,
    frames: Vec<(u64, u64, Key)>,
    packs: u64,
    /// Partitions that it truncates.
    cuts: Vec<PartitionNumber>,
    /// Damage so far, which also affects the frames that are still to be written.
    is_hit: bool,
    is_header_hit: bool,
}

/// The progress of writing a group. A group with large batches takes several adjacent writes, which
/// never split a frame's header.
#[derive(Clone, Copy, Debug)]
struct Progress {
    group: u64,
    next_frame: u64,
    next_write: u64,
}

/// The data that one flush claimed to make durable.
#[derive(Clone, Debug, Default)]
struct Flushed {
    ranges: Vec<(u64, u64)>,
    keys: Vec<Key>,
    cuts: Vec<PartitionNumber>,
    /// Damaged batches that these appends replaced, and replaced batches near damage.
    hit_before: Vec<Key>,
    near_before: Vec<Key>,
    groups: usize,
    hit: bool,
    /// Whether it was unflushed when the machine stopped. The next recovery makes the surviving
    /// part durable.
    left_behind: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Harm {
    /// The number of injected damages.
    pub count: u64,
    /// Whether every sealed slot has its footer.
    pub footers_intact: bool,
    /// The groups by start position.
    groups: BTreeMap<u64, Group>,
    unfinished: Option<Progress>,
    /// The writes since the last flush.
    open: Flushed,
    flushed: VecDeque<Flushed>,
    hit: BTreeSet<Key>,
    /// Batches that share a group with damaged data.
    near: BTreeSet<Key>,
    tail: BTreeSet<Key>,
    /// Partitions that may have lost a truncation.
    uncut: BTreeSet<PartitionNumber>,
    /// Whether the machine has stopped and not yet recovered.
    starting: bool,
    /// Slots whose first write was misdirected.
    headless: Vec<(u64, u64)>,
}

impl Harm {
    /// Records a write.
    pub fn written(&mut self, at: u64, bytes: &[u8]) {
        let end = at + bytes.len() as u64;
        let stale: Vec<u64> = self.groups.range(at..end).map(|(&at, _)| at).collect();
        stale.iter().for_each(|at| drop(self.groups.remove(at)));
        self.open.ranges.push((at, bytes.len() as u64));
        let continued = self.unfinished.take().filter(|progress| progress.next_write == at);
        let Some(mut progress) = continued.or_else(|| self.begin_group(at, bytes)) else { return };
        let group_end = self.groups[&progress.group].end;
        while progress.next_frame + FRAME_HEADER_BYTES as u64 <= group_end.min(end) {
            let header = &bytes[(progress.next_frame - at) as usize..];
            progress.next_frame = self.add_frame(progress, header);
        }
        self.unfinished = (end < group_end).then_some(Progress { next_write: end, ..progress });
        self.headless.retain(|(slot, _)| *slot != at);
        if self.headless.iter().any(|(from, until)| (*from..*until).contains(&at)) {
            self.hit.extend(&self.open.keys);
            self.near.extend(&self.open.keys);
            self.uncut.extend(&self.open.cuts);
        }
    }

    /// Records the group that begins in this write, if one does.
    fn begin_group(&mut self, at: u64, bytes: &[u8]) -> Option<Progress> {
        let is_group = |from: &usize| bytes.get(*from..from + 4) == Some(GROUP_MAGIC);
        let from = [0, BLOCK].into_iter().find(is_group)?;
        let group = at + from as u64;
        let header_end = group + GROUP_HEADER_BYTES as u64;
        let end = group + u64::from(u32_at(bytes, from + 8));
        self.open.groups += 1;
        self.groups.insert(group, Group { header_end, end, ..Group::default() });
        Some(Progress { group, next_frame: header_end, next_write: at })
    }

    /// Records the next frame of a group, and returns where it ends.
    fn add_frame(&mut self, progress: Progress, header: &[u8]) -> u64 {
        let group = self.groups.get_mut(&progress.group).expect("the group has begun");
        let (from, body_bytes) = (progress.next_frame, u32_at(header, 24));
        let until = from + FRAME_HEADER_BYTES as u64 + u64::from(body_bytes);
        let base = u64::from(u32_at(header, 8)) << 32 | u64::from(u32_at(header, 12));
        let number = PartitionNumber(u32_at(header, 4));
        // Batches and replacements. A hole or a pack covers any batch that started at one of its
        // offsets.
        let body = Header::parse(&header[FRAME_HEADER_BYTES..]);
        let is_pack = header[0] == 4 && body.is_ok_and(|body| pack::is_pack(&body));
        group.packs += u64::from(is_pack);
        let begins = match (header[0], body_bytes) {
            (4, _) if body_bytes == 0 || is_pack => 1 + u64::from(u32_at(header, 16)),
            (1 | 4, _) => 1,
            _ => 0,
        };
        match header[0] {
            // Earlier batches are not current any more: they were truncated.
            1 => {
                let key = (number, base as i64);
                self.open.hit_before.extend(self.hit.take(&key));
                self.open.near_before.extend(self.near.take(&key));
            }
            2 => {
                group.cuts.push(number);
                self.open.cuts.push(number);
                self.uncut.extend(group.is_hit.then_some(number));
            }
            _ => {}
        }
        for key in (base..base + begins).map(|base| (number, base as i64)) {
            group.frames.push((from, until, key));
            self.open.keys.push(key);
            self.near.extend(group.is_hit.then_some(key));
            self.hit.extend(group.is_header_hit.then_some(key));
        }
        until
    }

    /// Records that a flush claims to have made all earlier writes durable.
    pub fn flushed(&mut self) {
        let mut flushed = std::mem::take(&mut self.open);
        // Damage before the flush counts too.
        flushed.hit |= flushed.keys.iter().any(|key| self.near.contains(key));
        self.flushed.push_back(flushed);
        if self.flushed.len() > FLUSHES_KEPT {
            self.flushed.pop_front();
        }
    }

    /// Records a failed flush, which claims nothing.
    pub fn not_flushed(&mut self) {
        let open = std::mem::take(&mut self.open);
        self.is_undone(&open);
    }

    /// Accounts for writes that may be lost, together with the truncations that preceded them.
    fn is_undone(&mut self, flushed: &Flushed) {
        self.hit.extend(&flushed.hit_before);
        self.near.extend(&flushed.near_before);
    }

    /// Records a misdirected write. If it opened a slot, the slot looks unused, so all its contents
    /// count as hit.
    pub fn note_misdirected(&mut self, at: u64, bytes: &[u8], slot_bytes: u32) {
        self.harm(at, bytes.len() as u64);
        if bytes.get(BLOCK..BLOCK + 4) == Some(GROUP_MAGIC) && !bytes.starts_with(GROUP_MAGIC) {
            self.headless.push((at, at + u64::from(slot_bytes)));
        }
    }

    /// The batches of a group, from its first frame to its end.
    pub fn keys_within(&self, frames: (u64, u64)) -> Vec<Key> {
        self.group(frames).into_iter().flat_map(|it| &it.frames).map(|(_, _, key)| *key).collect()
    }

    pub fn packs_within(&self, frames: (u64, u64)) -> u64 {
        self.group(frames).map_or(0, |group| group.packs)
    }

    fn group(&self, (at, end): (u64, u64)) -> Option<&Group> {
        self.groups.range(..at).next_back().map(|(_, it)| it).filter(|group| group.end == end)
    }

    /// Records that the device may hold other bytes in this range than were written.
    pub fn harm(&mut self, at: u64, len: u64) {
        self.count += 1;
        log::debug!("harm {at} +{len}");
        let end = at + len;
        let overlaps = |from: u64, until: u64| from < end && at < until;
        // A group is at most one slot long, so groups that start much earlier cannot overlap.
        let groups = self.groups.range_mut(at.saturating_sub(1 << 22)..end);
        for (from, group) in groups.filter(|(from, group)| overlaps(**from, group.end)) {
            let header = overlaps(*from, group.header_end);
            group.is_hit = true;
            group.is_header_hit |= header;
            self.uncut.extend(&group.cuts);
            for (from, until, key) in &group.frames {
                self.near.insert(*key);
                if header || overlaps(*from, *until) {
                    self.hit.insert(*key);
                }
            }
        }
        for flushed in &mut self.flushed {
            flushed.hit |= flushed.ranges.iter().any(|(at, len)| overlaps(*at, at + len));
        }
        let open = &mut self.open;
        open.hit |= open.ranges.iter().any(|(at, len)| overlaps(*at, at + len));
        if self.starting {
            self.note_tail();
        }
    }

    /// Records that the machine stops. Data that the last flushes claimed but lost looks like a
    /// torn tail to the next recovery.
    pub fn stopped(&mut self) {
        self.unfinished = None;
        let open = std::mem::take(&mut self.open);
        self.is_undone(&open);
        self.flushed.push_back(Flushed { left_behind: true, ..open });
        self.starting = true;
        self.note_tail();
    }

    fn note_tail(&mut self) {
        let with_groups = self.flushed.iter().rev().filter(|flushed| flushed.groups > 0);
        let hit = with_groups.take_while(|flushed| flushed.hit || flushed.left_behind);
        for flushed in hit.filter(|flushed| flushed.hit) {
            self.tail.extend(&flushed.keys);
            self.uncut.extend(&flushed.cuts);
            self.hit.extend(&flushed.hit_before);
            self.near.extend(&flushed.near_before);
        }
    }

    /// Records that recovery is complete.
    pub fn started(&mut self) {
        self.tail.clear();
        self.starting = false;
    }

    /// The positions of groups that hold only records of clients: from the first frame to the end.
    pub fn groups_of_records(&self) -> Vec<(u64, u64)> {
        self.groups_of(|number| !number.is_reserved())
    }

    /// The positions of groups that hold only frames of such partitions.
    pub fn groups_of(&self, is_wanted: impl Fn(PartitionNumber) -> bool) -> Vec<(u64, u64)> {
        let wanted = |group: &&Group| {
            let mut numbers = group.frames.iter().map(|(_, _, (number, _))| *number);
            !group.frames.is_empty() && numbers.all(&is_wanted)
        };
        let groups = self.groups.values().filter(wanted);
        groups.map(|group| (group.header_end, group.end)).collect()
    }

    /// The positions of truncate frames.
    pub fn groups_that_cut(&self) -> Vec<(u64, u64)> {
        let cuts = self.groups.values().filter(|group| !group.cuts.is_empty());
        cuts.map(|group| (group.header_end, group.end)).collect()
    }

    pub fn any(&self) -> bool {
        self.count > 0
    }

    /// Whether the batch may be damaged, because it or its group's header was hit. In a slot
    /// without a footer (after a failed write, or a hit on the footer), any hit in its group is
    /// enough.
    pub fn is_hit(&self, number: PartitionNumber, base: i64) -> bool {
        let keys = if self.footers_intact { &self.hit } else { &self.near };
        keys.contains(&(number, base))
    }

    /// Whether a truncation of the partition may be lost, so that the truncated records may return.
    pub fn is_uncut(&self, number: PartitionNumber) -> bool {
        self.uncut.contains(&number)
    }

    /// Whether the batch may be missing without being reported.
    pub fn is_torn(&self, number: PartitionNumber, base: i64) -> bool {
        self.tail.contains(&(number, base))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
