//! The checkpoint: a copy of the in-memory index on flash, so that recovery need not read every
//! slot.
//!
//! It is a byte stream stored in checkpoint frames: first the parts, then the root, which lists the
//! parts and holds the rest of the stream. A checkpoint is valid once its root is durable.
//!
//! ```text
//! root:    u8 version, 2
//!          u64 as_of, the last group_seq that it covers
//!          uvarint parts; for each:
//!            uvarint slot, u64 seg_seq, uvarint where its frame starts, uvarint bytes of the frame
//!          the last chunk of the stream
//! stream:  u32 boot_epoch, u64 next seg_seq
//!          4 lanes: u64 last group_seq, u32 its checksum, u64 last seg_seq
//!          uvarint slots in use; for each:
//!            uvarint slot, u8 lane, u8 1 if sealed, varlong seg_seq minus the previous,
//!            varlong lowest group_seq minus the previous, varlong highest group_seq minus the
//!            lowest, uvarint bytes of batches, uvarint bytes of their frames,
//!            varlong largest timestamp minus the previous
//!          uvarint partitions; for each:
//!            uvarint number, u8 lane, varlong log start, varlong log end,
//!            varlong largest timestamp,
//!            varlong end of the compacted range, varlong time since when it is dirty; if it is
//!            not, -1 minus the end of the estimated runs (see `sizes`)
//!            uvarint epochs; for each: varlong epoch, varlong first offset
//!            uvarint damaged ranges; for each: varlong from, varlong until
//!            uvarint bytes of producers, the producers
//!            uvarint runs; for each:
//!              varlong 8 times slot minus the previous, and what follows: 1 bytes, 2 offsets,
//!                4 timestamp,
//!              varlong bytes minus the previous,
//!              varlong base offset minus the previous, minus the previous such difference,
//!              varlong its slot's largest timestamp minus its own; each if it is not 0
//!          only once the log has packs, for each partition: varlong end of the packed range
//! ```
//!
//! One corrupt part invalidates the whole checkpoint. Recovery then falls back to the previous
//! checkpoint or to the footers.
//!
//! Why it has its own version: a checkpoint only speeds up recovery, so a release that does not
//! recognize the version can ignore it. The superblock version, which makes releases reject the
//! device, can then stay the same. Any change that an older release would misread increases the
//! version; all of them read a negative time as "not dirty". Before the version field existed, a
//! root started with `as_of`, whose first byte is zero; that is version 0.

use crate::policy::RetentionClass;
use crate::store::index::partition::Partition;
use crate::store::index::runs::Run;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::Producers;
use weir_protocol::bytes::{Malformed, Reader, Result, put_uvarint, put_varlong};
use weir_protocol::small::SmallMap;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

/// The `partition` of the root's frame.
pub const ROOT: PartitionNumber = PartitionNumber(u32::MAX);
/// The version that is written, and the only one that is read.
const VERSION: u8 = 2;

/// The position of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartPosition {
    pub slot: u32,
    pub seg_seq: u64,
    pub at: u32,
    pub bytes: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotImage {
    pub lane: u8,
    /// Whether the slot is closed and has its footer, so that recovery need not visit it.
    pub sealed: bool,
    pub seg_seq: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub filled: u32,
    pub framed: u32,
    /// The largest timestamp of the slot's runs, against which theirs are delta-encoded.
    pub max_timestamp: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneTail {
    pub group_seq: u64,
    pub group_crc: u32,
    pub seg_seq: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Image {
    pub as_of: u64,
    pub boot_epoch: u32,
    pub next_seg_seq: u64,
    pub lanes: [LaneTail; 4],
    pub slots: SmallMap<u32, SlotImage>,
    pub partitions: BTreeMap<PartitionNumber, Partition>,
}

/// Encodes the start of the stream. Call [`put_partition`] for each partition afterwards.
pub fn put_head(image: &Image, partitions: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&image.boot_epoch.to_be_bytes());
    out.extend_from_slice(&image.next_seg_seq.to_be_bytes());
    for lane in &image.lanes {
        out.extend_from_slice(&lane.group_seq.to_be_bytes());
        out.extend_from_slice(&lane.group_crc.to_be_bytes());
        out.extend_from_slice(&lane.seg_seq.to_be_bytes());
    }
    put_uvarint(out, image.slots.len() as u32);
    let mut before = SlotImage::default();
    for (&slot, image) in &image.slots {
        put_uvarint(out, slot);
        out.extend_from_slice(&[image.lane, u8::from(image.sealed)]);
        put_varlong(out, image.seg_seq.wrapping_sub(before.seg_seq) as i64);
        put_varlong(out, image.first_seq.wrapping_sub(before.first_seq) as i64);
        put_varlong(out, image.last_seq.wrapping_sub(image.first_seq) as i64);
        put_uvarint(out, image.filled);
        put_uvarint(out, image.framed);
        put_varlong(out, image.max_timestamp.wrapping_sub(before.max_timestamp));
        before = *image;
    }
    put_uvarint(out, partitions as u32);
}

/// Encodes one partition. `newest` holds the largest timestamp of each slot, indexed by slot.
pub fn put_partition(
    newest: &[i64],
    number: PartitionNumber,
    partition: &Partition,
    out: &mut Vec<u8>,
) {
    put_uvarint(out, number.0);
    out.push(partition.lane as u8);
    put_varlong(out, partition.log_start.0);
    put_varlong(out, partition.log_end.0);
    put_varlong(out, partition.max_timestamp);
    put_varlong(out, partition.cleaned.0);
    put_varlong(out, partition.dirty_since.unwrap_or(-1 - partition.sizes.estimated_end().0));
    put_uvarint(out, partition.epochs.len() as u32);
    for (epoch, start) in &partition.epochs {
        put_varlong(out, i64::from(epoch.0));
        put_varlong(out, start.0);
    }
    put_uvarint(out, partition.damaged.len() as u32);
    for (from, until) in &partition.damaged {
        put_varlong(out, from.0);
        put_varlong(out, until.0);
    }
    let mut producers = Vec::new();
    if !partition.producers.is_empty() {
        partition.producers.encode(&mut producers);
    }
    put_uvarint(out, producers.len() as u32);
    out.extend_from_slice(&producers);
    put_uvarint(out, partition.runs.len() as u32);
    let (mut before, mut offsets_before) = (Run::NONE, 0);
    for run in partition.runs.iter() {
        let newest = newest.get(run.slot as usize).copied().unwrap_or(0);
        let offsets = run.base_offset.0.wrapping_sub(before.base_offset.0);
        let fields = [
            i64::from(run.bytes) - i64::from(before.bytes),
            offsets.wrapping_sub(offsets_before),
            newest.wrapping_sub(run.max_timestamp),
        ];
        let there = (0..).zip(&fields).map(|(bit, &field)| i64::from(field != 0) << bit);
        let slots = i64::from(run.slot) - i64::from(before.slot);
        put_varlong(out, slots << 3 | there.sum::<i64>());
        fields.iter().filter(|&&field| field != 0).for_each(|&field| put_varlong(out, field));
        (before, offsets_before) = (run, offsets);
    }
}

fn has_packs(partitions: &BTreeMap<PartitionNumber, Partition>) -> bool {
    partitions.values().any(|partition| partition.packed_end > Offset::ZERO)
}

/// Ends the stream. Until the log packs, it stays readable for older releases.
pub fn put_packed_ends(partitions: &BTreeMap<PartitionNumber, Partition>, out: &mut Vec<u8>) {
    if has_packs(partitions) {
        partitions.values().for_each(|partition| put_varlong(out, partition.packed_end.0));
    }
}

pub fn root(as_of: u64, parts: &[PartPosition], last: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(16 + parts.len() * 24 + last.len());
    out.push(VERSION);
    out.extend_from_slice(&as_of.to_be_bytes());
    put_uvarint(&mut out, parts.len() as u32);
    for part in parts {
        put_uvarint(&mut out, part.slot);
        out.extend_from_slice(&part.seg_seq.to_be_bytes());
        put_uvarint(&mut out, part.at);
        put_uvarint(&mut out, part.bytes);
    }
    out.extend_from_slice(last);
    Bytes::from(out)
}

/// Parses a root: the group_seq that it covers, the positions of its parts, and the end of the
/// stream.
pub fn parse_root(body: Bytes) -> Result<(u64, Vec<PartPosition>, Bytes)> {
    let mut input = Reader::new(body);
    let version = input.u8()?;
    if version != VERSION {
        log::warn!("ignoring a checkpoint written by another release (format {version})");
        return Err(Malformed);
    }
    let as_of = input.u64()?;
    let mut parts = Vec::new();
    for _ in 0..input.uvarint()? {
        parts.push(PartPosition {
            slot: input.uvarint()?,
            seg_seq: input.u64()?,
            at: input.uvarint()?,
            bytes: input.uvarint()?,
        });
    }
    let rest = input.bytes(input.remaining())?;
    Ok((as_of, parts, rest))
}

pub fn parse(as_of: u64, stream: Bytes) -> Result<Image> {
    let input = &mut Reader::new(stream);
    let mut image =
        Image { as_of, boot_epoch: input.u32()?, next_seg_seq: input.u64()?, ..Image::default() };
    for lane in &mut image.lanes {
        *lane =
            LaneTail { group_seq: input.u64()?, group_crc: input.u32()?, seg_seq: input.u64()? };
    }
    let mut before = SlotImage::default();
    for _ in 0..input.uvarint()? {
        let slot = input.uvarint()?;
        let (lane, sealed) =
            (RetentionClass::of(input.u8()?).ok_or(Malformed)? as u8, input.u8()? == 1);
        let seg_seq = before.seg_seq.wrapping_add(input.varlong()? as u64);
        let first_seq = before.first_seq.wrapping_add(input.varlong()? as u64);
        before = SlotImage {
            lane,
            sealed,
            seg_seq,
            first_seq,
            last_seq: first_seq.wrapping_add(input.varlong()? as u64),
            filled: input.uvarint()?,
            framed: input.uvarint()?,
            max_timestamp: before.max_timestamp.wrapping_add(input.varlong()?),
        };
        image.slots.insert(slot, before);
    }
    for _ in 0..input.uvarint()? {
        let number = PartitionNumber(input.uvarint()?);
        let partition = parse_partition(input, &image.slots)?;
        image.partitions.insert(number, partition);
    }
    if input.remaining() > 0 {
        for partition in image.partitions.values_mut() {
            partition.packed_end = Offset(input.varlong()?);
        }
        has_packs(&image.partitions).then_some(()).ok_or(Malformed)?;
    }
    input.finish()?;
    Ok(image)
}

fn parse_partition(input: &mut Reader, slots: &SmallMap<u32, SlotImage>) -> Result<Partition> {
    let lane = RetentionClass::of(input.u8()?).ok_or(Malformed)?;
    let log_start = Offset(input.varlong()?);
    let mut partition = Partition::new(lane, log_start);
    partition.log_end = Offset(input.varlong()?);
    (partition.written_end, partition.durable_end) = (partition.log_end, partition.log_end);
    partition.max_timestamp = input.varlong()?;
    partition.cleaned = Offset(input.varlong()?);
    let dirty = input.varlong()?;
    partition.dirty_since = (dirty >= 0).then_some(dirty);
    // Older releases do not record which runs of a compacted partition are estimated.
    let is_compacted = dirty >= 0 || partition.cleaned > log_start;
    let estimated_end = if is_compacted { partition.log_end } else { Offset(-1 - dirty) };
    partition.sizes.mark_estimated(estimated_end);
    for _ in 0..input.uvarint()? {
        let epoch = LeaderEpoch(i32::try_from(input.varlong()?).map_err(|_| Malformed)?);
        partition.epochs.push((epoch, Offset(input.varlong()?)));
    }
    for _ in 0..input.uvarint()? {
        partition.damaged.push((Offset(input.varlong()?), Offset(input.varlong()?)));
    }
    let producers_bytes = input.uvarint()? as usize;
    if producers_bytes > 0 {
        partition.producers = Producers::decode(input.slice(producers_bytes)?)?;
    }
    let (mut before, mut offsets) = (Run::NONE, 0i64);
    for _ in 0..input.uvarint()? {
        let head = input.varlong()?;
        let mut field = |bit: i64| if head & bit == 0 { Ok(0) } else { input.varlong() };
        let slot = step(before.slot, head >> 3)?;
        let bytes = step(before.bytes, field(1)?)?;
        offsets = offsets.wrapping_add(field(2)?);
        let base_offset = Offset(before.base_offset.0.wrapping_add(offsets));
        let newest = slots.get(&slot).map_or(0, |slot| slot.max_timestamp);
        let max_timestamp = newest.wrapping_sub(field(4)?);
        before = Run { slot, bytes, base_offset, max_timestamp };
        partition.bytes += u64::from(bytes);
        partition.runs.push(before);
    }
    Ok(partition)
}

fn step(before: u32, difference: i64) -> Result<u32> {
    let next = i64::from(before).checked_add(difference).ok_or(Malformed)?;
    u32::try_from(next).map_err(|_| Malformed)
}
