//! Offline inspection of a log, for `weir log check`, `dump` and `stat`.
//!
//! [`overview`] runs recovery and discards every write; [`walk`] visits all slots, including free
//! slots that still contain data. Both read through a function supplied by the caller and change
//! nothing.

use crate::Log;
use crate::api::{Event, FLUSH_WINDOW, Io, IoResult, OpenError, Settings, Start, Startup};
use crate::stats::{Damage, ScrubPlan, Stats};
pub use crate::store::layout::Geometry;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame::{FrameHeader, Kind, Truncation};
use crate::store::layout::group::{GROUP_HEADER_BYTES, GroupHeader};
use crate::store::layout::slot::SlotHeader;
use crate::store::layout::{BLOCK, frame_seed, superblock};
use crate::store::reader::scan::{Seen, frames};
use crate::store::reader::slot::{SlotRead, SlotReader};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::{Codec, Header as BatchHeader};
use weir_protocol::types::{Nanos, NodeId, Offset, OpId, Time};

#[derive(Clone, Debug, serde::Serialize)]
pub struct Overview {
    pub store: [u8; 16],
    pub node: i32,
    pub slot_bytes: u32,
    pub slots: u32,
    pub partitions: Vec<Partition>,
    pub stats: Stats,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct Partition {
    pub number: u32,
    pub lane: &'static str,
    pub log_start: i64,
    pub log_end: i64,
    pub bytes: u64,
    pub max_timestamp: i64,
    pub producers: usize,
    /// Lost offsets, as half-open ranges.
    pub damaged: Vec<(i64, i64)>,
}

/// An element of a slot. [`walk`] reports them in their order on flash.
#[derive(Clone, Debug, serde::Serialize)]
pub enum Item {
    Slot {
        slot: u32,
        lane: u8,
        seg_seq: u64,
        boot_epoch: u32,
        /// Whether the slot has a footer.
        sealed: bool,
    },
    Group {
        slot: u32,
        at: u32,
        group_seq: u64,
        boot_epoch: u32,
        durable_seq: u64,
        bytes: u32,
        frames: u32,
    },
    Frame {
        kind: &'static str,
        partition: u32,
        base_offset: i64,
        last_offset: i64,
        leader_epoch: i32,
        bytes: u32,
        /// The record count, compression and largest timestamp, if the frame is a batch.
        records: Option<(i32, &'static str, i64)>,
    },
    /// Invalid bytes between groups, or before the end recorded in the footer.
    Damage { slot: u32, at: u32, bytes: u32 },
    /// A group that a power cut tore, after the last intact group of a slot without a footer.
    Torn { slot: u32, at: u32 },
    /// A slot that is not empty but has no valid header.
    NoHeader { slot: u32 },
}

/// The size of a device with `slots` slots of `slot_bytes` each.
pub fn bytes_of(slot_bytes: u32, slots: u32) -> u64 {
    u64::from(slot_bytes) * (u64::from(slots) + 2)
}

/// The superblocks of a device and their positions.
pub fn superblocks(geometry: &Geometry) -> [(u64, Bytes); 2] {
    let block = superblock::encode(geometry);
    [(u64::from(geometry.slot_bytes), block.clone()), (0, block)]
}

/// Bytes at the start of a slot that recovery reads. All zeros means that the slot was never used.
pub const SLOT_HEAD_BYTES: usize = 2 * BLOCK as usize;

/// Writes the superblocks of a new log, stopping at the first error from `perform`.
pub fn format<E>(
    start: Start,
    node: i32,
    perform: &mut dyn FnMut(&Io) -> Result<(), E>,
) -> Result<(), E> {
    let mut log = Log::open(settings(start, 0, NodeId(node)));
    while let Some(io) = log.poll_io(Time::ZERO) {
        perform(&io)?;
        log.done(Time::ZERO, io.op(), IoResult::Done);
    }
    Ok(())
}

fn settings(start: Start, medium_bytes: u64, node: NodeId) -> Settings {
    Settings {
        start,
        medium_bytes,
        node,
        flush_cap: None,
        flush_window: FLUSH_WINDOW,
        checkpoint_bytes: u64::MAX,
        tail_cache_bytes: 0,
        footer_cache_bytes: 0,
        index_runs_max: u32::MAX,
    }
}

/// Reads a range of the device, with zeros beyond its end. Returns `None` if the device fails.
pub type Read<'a> = &'a mut dyn FnMut(u64, u32) -> Option<Bytes>;

/// Reads the geometry from the superblock or its copy.
pub fn geometry(read: Read<'_>) -> Result<Geometry, OpenError> {
    let mut at = |at| read(at, BLOCK).map(|block| superblock::parse(&block));
    let error = match at(0).ok_or(OpenError::Device)? {
        Ok(geometry) => return Ok(geometry),
        Err(superblock::Bad::Newer(found)) => {
            return Err(OpenError::NewerFormat { found, known: superblock::VERSION });
        }
        Err(superblock::Bad::Blank) => OpenError::Blank,
        Err(superblock::Bad::Invalid) => OpenError::NotALog,
    };
    let copy = |position| at(position)?.ok().filter(|it| u64::from(it.slot_bytes) == position);
    superblock::copies().find_map(copy).ok_or(error)
}

/// Recovers the log as a node would, without changing the device.
pub fn overview(medium_bytes: u64, read: Read<'_>) -> Result<Overview, OpenError> {
    let mut device = Overlay { read, written: Vec::new() };
    Ok(describe(&open(medium_bytes, &mut |io| device.perform(io))?))
}

#[derive(Debug)]
pub enum Checked<'a> {
    /// The check has advanced to this slot.
    Slot(u32),
    Damage(&'a Damage),
}

/// Reads everything that is in use, as the scrub does, and reports damage. Changes nothing.
pub fn check(
    medium_bytes: u64,
    read: Read<'_>,
    visit: &mut dyn FnMut(Checked<'_>),
) -> Result<Overview, OpenError> {
    let mut device = Overlay { read, written: Vec::new() };
    repair(medium_bytes, &mut |io| device.perform(io), visit)
}

/// Like [`check`], but also quarantines the damage, so that readers get a definite error and the
/// next check finds nothing. `perform` executes disk operations as a driver does.
pub fn repair(
    medium_bytes: u64,
    perform: Perform<'_>,
    visit: &mut dyn FnMut(Checked<'_>),
) -> Result<Overview, OpenError> {
    let mut now = Time::ZERO;
    let mut log = open(medium_bytes, perform)?;
    let found = describe(&log);
    log.set_scrub(now, Some(ScrubPlan { pass: Nanos(0), slot: 0, quarantine_unreadable: true }));
    let mut slot = None;
    while log.stats().scrub.passes == 0 {
        step(&mut log, &mut now, perform);
        let next = log.stats().scrub.slot;
        if slot.replace(next) != Some(next) {
            visit(Checked::Slot(next));
        }
        while let Some(event) = log.poll_event() {
            match event {
                Event::Damage(damage) => visit(Checked::Damage(&damage)),
                Event::Fenced => return Err(OpenError::Device),
                _ => {}
            }
        }
    }
    log.set_scrub(now, None);
    log.checkpoint(now);
    run_until(&mut log, &mut now, perform, |log, _| log.is_idle())?;
    let stats = Stats { scrub: log.stats().scrub, ..found.stats };
    Ok(Overview { stats, ..found })
}

pub type Perform<'a> = &'a mut dyn FnMut(&Io) -> IoResult;

/// Recovers the log on a device that no node has open.
pub fn open(medium_bytes: u64, perform: Perform<'_>) -> Result<Log, OpenError> {
    let mut read = |at, len| perform(&Io::Read { op: OpId(0), at, len, parts: Vec::new() }).bytes();
    let node = NodeId(geometry(&mut read)?.node);
    let mut now = Time::ZERO;
    let mut log = Log::open(settings(Start::Recover, medium_bytes, node));
    log.set_startup(Startup::Strict);
    log.jobs.is_offline = true;
    loop {
        match log.poll_event() {
            Some(Event::Ready) => return Ok(log),
            Some(Event::Refused(error)) => return Err(error),
            _ => step(&mut log, &mut now, perform),
        }
    }
}

pub fn run_until(
    log: &mut Log,
    now: &mut Time,
    perform: Perform<'_>,
    mut done: impl FnMut(&mut Log, Time) -> bool,
) -> Result<(), OpenError> {
    while !done(log, *now) {
        step(log, now, perform);
        if log.store.is_fenced() {
            return Err(OpenError::Device);
        }
    }
    Ok(())
}

fn step(log: &mut Log, now: &mut Time, perform: Perform<'_>) {
    match log.poll_io(*now) {
        Some(io) => log.done(*now, io.op(), perform(&io)),
        None => *now = log.deadline().map_or(*now, |at| at.max(*now)),
    }
}

/// Runs `work` on a device that it cannot change.
pub fn read_only<T>(read: Read<'_>, work: impl FnOnce(Perform<'_>) -> T) -> T {
    let mut overlay = Overlay { read, written: Vec::new() };
    work(&mut |io| overlay.perform(io))
}

/// Makes a device read-only by keeping recovery's few writes in memory.
struct Overlay<'a> {
    read: Read<'a>,
    written: Vec<(u64, Bytes)>,
}

impl Overlay<'_> {
    fn perform(&mut self, io: &Io) -> IoResult {
        match io {
            Io::Read { at, len, .. } | Io::Verify { at, len, .. } => {
                let Some(bytes) = (self.read)(*at, *len) else { return IoResult::Failed };
                let mut bytes = bytes.to_vec();
                for (begin, written) in &self.written {
                    overlay(&mut bytes, *at, *begin, written);
                }
                IoResult::Read(bytes.into())
            }
            Io::Write { at, bytes, .. } => {
                self.written.push((*at, bytes.clone()));
                IoResult::Done
            }
            Io::Flush { .. } | Io::Zero { .. } => IoResult::Done,
            Io::Unpack { .. } | Io::Compress { .. } | Io::Pack { .. } => IoResult::Failed,
        }
    }
}

fn overlay(bytes: &mut [u8], at: u64, begin: u64, written: &[u8]) {
    let from = begin.max(at);
    let until = (begin + written.len() as u64).min(at + bytes.len() as u64);
    if from < until {
        let part = &written[(from - begin) as usize..(until - begin) as usize];
        bytes[(from - at) as usize..(until - at) as usize].copy_from_slice(part);
    }
}

fn describe(log: &Log) -> Overview {
    let partitions = log.store.partitions().iter().map(|(number, partition)| Partition {
        number: number.0,
        lane: partition.lane.name(),
        log_start: partition.log_start.0,
        log_end: partition.log_end.0,
        bytes: partition.bytes,
        max_timestamp: partition.max_timestamp,
        producers: partition.producers.len(),
        damaged: partition.damaged.iter().map(|&(from, until)| (from.0, until.0)).collect(),
    });
    let partitions = partitions.collect();
    let Geometry { store, node, slot_bytes, slots } = *log.store.geometry();
    Overview { store, node, slot_bytes, slots, partitions, stats: log.stats() }
}

/// Visits the contents of all slots in order, until `visit` returns false.
pub fn walk(
    medium_bytes: u64,
    read: Read<'_>,
    mut visit: impl FnMut(Item) -> bool,
) -> Result<(), OpenError> {
    let geometry = geometry(read)?;
    for slot in 0..geometry.slots_on(medium_bytes) {
        for item in slot_items(&geometry, slot, read)? {
            if !visit(item) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn slot_items(geometry: &Geometry, slot: u32, read: Read<'_>) -> Result<Vec<Item>, OpenError> {
    let mut at =
        |at: u32, len: u32| read(geometry.position(slot, at), len).ok_or(OpenError::Device);
    let block = at(0, BLOCK)?;
    let Some(header) = SlotHeader::parse(&block, &geometry.store, slot) else {
        let empty = block.iter().all(|&byte| byte == 0);
        return Ok(if empty { Vec::new() } else { alloc::vec![Item::NoHeader { slot }] });
    };
    let SlotHeader { lane, boot_epoch, seg_seq, .. } = header;
    let seed = frame_seed(&geometry.store, seg_seq);
    let mut reader = SlotReader::new(geometry, slot, Some(seg_seq));
    let (mut items, mut footer, mut expected) = (Vec::new(), None, BLOCK);
    loop {
        let (begin, len) = reader.next_read();
        let read = reader.feed(&at(begin, len)?, |seen| {
            let Seen::Group(group, at, bytes) = seen else { return };
            if footer.as_ref().is_some_and(|footer: &SlotIndex| group.group_seq > footer.last_seq) {
                return;
            }
            if at > expected {
                items.push(Item::Damage { slot, at: expected, bytes: at - expected });
            }
            expected = at + group.padded_bytes() as u32;
            items.push(Item::Group {
                slot,
                at,
                group_seq: group.group_seq,
                boot_epoch: group.boot_epoch,
                durable_seq: group.durable_seq,
                bytes: group.bytes,
                frames: group.frames,
            });
            items.extend(frames(&bytes, seed).map(|(frame, _, body)| frame_item(&frame, &body)));
        });
        match read {
            SlotRead::More => {}
            SlotRead::Footer(found) => {
                let sealed = found.is_some();
                items.push(Item::Slot { slot, lane, seg_seq, boot_epoch, sealed });
                footer = found;
                reader.walk(None);
            }
            SlotRead::End => break,
        }
    }
    match footer {
        Some(footer) if footer.data_end > expected => {
            let bytes = footer.data_end - expected;
            items.push(Item::Damage { slot, at: expected, bytes });
        }
        None if expected < geometry.slot_bytes => {
            let rest = at(expected, GROUP_HEADER_BYTES as u32)?;
            let group = GroupHeader::peek(&rest);
            if group.is_some_and(|group| group.seg_seq == seg_seq) {
                items.push(Item::Torn { slot, at: expected });
            }
        }
        _ => {}
    }
    Ok(items)
}

fn frame_item(frame: &FrameHeader, body: &Bytes) -> Item {
    let batch = BatchHeader::parse(body).ok();
    let (Offset(base_offset), Offset(end)) = (frame.base_offset, frame.end_offset());
    Item::Frame {
        kind: match frame.kind {
            Kind::Truncate if frame.is_deletion() => "deletion",
            Kind::Truncate if Truncation::of(frame).restart => "restart",
            Kind::Replace if batch.as_ref().is_some_and(crate::pack::is_pack) => "pack",
            kind => kind.name(),
        },
        partition: frame.partition.0,
        base_offset,
        last_offset: if frame.kind == Kind::Truncate { base_offset } else { end - 1 },
        leader_epoch: frame.leader_epoch.0,
        bytes: frame.body_bytes,
        records: batch.filter(|_| frame.kind.is_batch()).map(|batch| {
            let codec = match batch.codec() {
                None | Some(Codec::None) => "none",
                Some(Codec::Gzip) => "gzip",
                Some(Codec::Snappy) => "snappy",
                Some(Codec::Lz4) => "lz4",
                Some(Codec::Zstd) => "zstd",
            };
            (batch.records_count, codec, batch.max_timestamp)
        }),
    }
}
