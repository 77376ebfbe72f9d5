//! Damages the newest checkpoint: recovery must fall back to the previous one and lose nothing.

use crate::checks::{CommittedStays, DamageIsNamed, OrderKept, Violation};
use crate::runner::{Tally, must_find, seeds};
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_log::inspect::{Item, walk};
use weir_log::{
    Append, FLUSH_WINDOW, Fault, Faults, Io, IoResult, Log, Policy, RetentionClass, Settings, Start,
};
use weir_protocol::batch::{Builder, Header, ProducerStamp};
use weir_protocol::rng::Rng;
use weir_protocol::types::{LeaderEpoch, NodeId, PartitionNumber, Time};

const SLOT_BYTES: u32 = 64 << 10;
const SLOTS: u32 = 40;
/// A log on a disk without faults.
struct Run {
    log: Log,
    now: Time,
    flash: Vec<u8>,
}

impl Run {
    fn open(flash: Vec<u8>, faults: Faults) -> Run {
        let start = match flash.len() {
            0 => Start::Format { store: [7; 16], slot_bytes: SLOT_BYTES, slots: SLOTS },
            _ => Start::Recover,
        };
        let settings = Settings {
            start,
            medium_bytes: flash.len() as u64,
            node: NodeId(1),
            flush_cap: None,
            flush_window: FLUSH_WINDOW,
            checkpoint_bytes: 12 * u64::from(SLOT_BYTES),
            tail_cache_bytes: 0,
            footer_cache_bytes: 1 << 20,
            index_runs_max: 10_000,
        };
        let mut run = Run { log: Log::open_with(settings, faults), now: Time(1), flash };
        run.settle();
        run
    }

    /// Performs the log's I/O until it is idle.
    fn settle(&mut self) {
        loop {
            while let Some(io) = self.log.poll_io(self.now) {
                let result = self.perform(&io);
                self.log.done(self.now, io.op(), result);
            }
            while self.log.poll_event().is_some() {}
            match self.log.deadline() {
                Some(at) => self.now = self.now.max(at),
                None => return,
            }
        }
    }

    fn perform(&mut self, io: &Io) -> IoResult {
        match io {
            Io::Write { at, bytes, .. } => {
                let (at, end) = (*at as usize, *at as usize + bytes.len());
                self.flash.resize(self.flash.len().max(end), 0);
                self.flash[at..end].copy_from_slice(bytes);
                IoResult::Done
            }
            Io::Read { at, len, .. } => IoResult::Read(read(&self.flash, *at, *len)),
            _ => IoResult::Done,
        }
    }

    fn append(&mut self, number: PartitionNumber, value_bytes: usize) {
        let mut builder = Builder::new();
        builder.push(0, None, Some(&vec![1; value_bytes]), &[]);
        let base_offset = self.log.partition(number).expect("it is known").log_end;
        let (producer_id, base_sequence) = (number.0.into(), base_offset.0 as i32);
        let stamp =
            ProducerStamp { producer_id, producer_epoch: 0, base_sequence, transactional: false };
        let batch = Bytes::from(builder.build(Some(stamp)));
        let header = Header::parse(&batch).expect("the builder makes whole batches");
        let leader_epoch = LeaderEpoch(0);
        let append = Append { partition: number, leader_epoch, base_offset, header, batch };
        // A full log may reject it.
        self.log.append(self.now, append).ok();
        self.settle();
    }

    /// The last sequence of each partition's producer. Footers do not have these.
    fn sequences(&self, numbers: &[PartitionNumber]) -> Vec<(i64, i32)> {
        let views = numbers.iter().filter_map(|number| self.log.partition(*number));
        let producers = views.flat_map(|view| view.producers.active());
        producers.map(|producer| (producer.producer_id, producer.last_sequence)).collect()
    }

    /// The durable log start offset and the log end offset of each partition that has had records.
    fn bounds(&self) -> BTreeMap<PartitionNumber, (i64, i64)> {
        let views = self.log.partitions().map(|(number, _)| (number, self.log.partition(number)));
        let known = views.filter_map(|(number, view)| view.map(|view| (number, view)));
        let bounds = known.map(|(number, it)| (number, (it.durable_start.0, it.log_end.0)));
        bounds.filter(|(_, (_, end))| *end > 0).collect()
    }
}

fn read(flash: &[u8], at: u64, len: u32) -> Bytes {
    let mut bytes: Vec<u8> = flash.iter().skip(at as usize).take(len as usize).copied().collect();
    bytes.resize(len as usize, 0);
    bytes.into()
}

/// The position of the newest checkpoint on the device. `None` if it is the only one, or is in one
/// of the last groups, where damage looks like a torn tail.
fn newest_checkpoint(flash: &[u8]) -> Option<usize> {
    let (mut roots, mut last, mut group, mut at) = (BTreeMap::new(), 0, 0, 0);
    let mut read = |at, len| Some(read(flash, at, len));
    let found = walk(flash.len() as u64, &mut read, |item| {
        match item {
            Item::Group { slot, at: begin, group_seq, .. } => {
                (group, last) = (group_seq, group_seq.max(last));
                at = u64::from(slot + 2) * u64::from(SLOT_BYTES) + u64::from(begin) + 96;
            }
            Item::Frame { kind, partition, bytes, .. } => {
                if kind == "checkpoint" && partition == u32::MAX {
                    roots.insert(group, at as usize + 32);
                }
                at += 32 + u64::from(bytes);
            }
            _ => {}
        }
        true
    });
    found.expect("the log is whole");
    let (group, at) = roots.pop_last()?;
    (!roots.is_empty() && group + 2 < last).then_some(at)
}

/// Writes to partitions, deletes all records of each one once, and then damages the newest
/// checkpoint.
fn damaged(seed: u64, faults: Faults) -> Result<Tally, Violation> {
    let mut rng = Rng::new(seed);
    let mut run = Run::open(Vec::new(), faults);
    let (mut numbers, mut next) = (Vec::new(), 1);
    // Records are deleted when fewer slots are free.
    let slots_free_min = 5 + rng.below(10) as u32;
    for _ in 0..300 + rng.below(40) {
        while numbers.len() < 12 {
            let classes = [RetentionClass::Short, RetentionClass::Long, RetentionClass::Compacted];
            let class = classes[rng.below(3) as usize];
            run.log.set_partition(PartitionNumber(next), Policy::forever(class));
            numbers.push(PartitionNumber(next));
            next += 1;
        }
        let at = rng.below(numbers.len() as u64) as usize;
        run.append(numbers[at], rng.below(16_000) as usize);
        if run.log.stats().slots_free < slots_free_min {
            let number = numbers.remove(at);
            let end = run.log.partition(number).expect("it is known").log_end;
            run.log.trim(run.now, number, end);
            run.settle();
        }
    }
    let (before, sequences) = (run.bounds(), run.sequences(&numbers));
    let Some(at) = newest_checkpoint(&run.flash) else { return Ok(Tally::default()) };
    run.flash[at] ^= 1;
    let run = Run::open(run.flash, faults);
    let lost = run.log.stats().damaged_ranges;
    if lost > 0 {
        let what = format!("{lost} ranges are lost, and only a checkpoint was damaged");
        DamageIsNamed::fails(what)?;
    }
    if before != run.bounds() {
        CommittedStays::fails(format!("{before:?} became {:?}", run.bounds()))?;
    }
    if sequences != run.sequences(&numbers) {
        OrderKept::fails(format!("{sequences:?} became {:?}", run.sequences(&numbers)))?;
    }
    Ok(Tally { harms: 1, ..Tally::default() })
}

#[test]
fn a_start_from_the_checkpoint_before_the_newest_loses_nothing() {
    let total = seeds("a_start_from_the_checkpoint", 60, |seed| damaged(seed, Faults::default()));
    assert!(total.harms > 0, "no checkpoint was damaged, so nothing is proved");
}

#[test]
fn a_start_that_knows_the_newest_checkpoint_only_is_found() {
    let faults = Faults::default().and(Fault::NoOlderCheckpoint);
    must_find("NoOlderCheckpoint", &["DamageIsNamed", "CommittedStays", "OrderKept"], |seed| {
        damaged(seed, faults)
    });
}
