//! A log on a healthy disk that is driven as the node drives it, and loses power on request.

use super::SpaceIsReclaimed;
use crate::checks::{AckedIsDurable, AlwaysStarts, Verdict, Violation};
use crate::disk::{Disk, Started};
use crate::faults::Faults;
use crate::flash::{Flash, Tear};
use crate::world::World;
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_log::{
    Append, AppendError, Batches, FLUSH_WINDOW, FetchError, FetchSpec, Log, Policy, Pressure,
    ReadOutcome, Settings, Start,
};
use weir_protocol::batch::{self, Builder, HEADER_BYTES, Header};
use weir_protocol::types::{
    LeaderEpoch, Nanos, NodeId, Offset, OpId, PartitionNumber, Time, WallTime,
};

/// The interval at which the node applies retention.
const EXPIRE_EVERY_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub slot_bytes: u32,
    pub slots: u32,
    pub checkpoint_bytes: u64,
    pub faults: weir_log::Faults,
}

enum Event {
    Disk { boot: u32, op: OpId },
    Tick,
}

pub struct Gateway {
    pub shape: Shape,
    pub policies: BTreeMap<PartitionNumber, Policy>,
    /// The worst state that the log has reported, and how many records it expired early.
    pub worst_pressure: Pressure,
    pub expired_early: u64,
    world: World<Event>,
    disk: Disk,
    log: Log,
    boot: u32,
    is_ready: bool,
    expire_at: Time,
    tick_at: Option<Time>,
    fetched: Option<Result<Batches, FetchError>>,
    /// The key at each appended offset, by partition. A restart drops the keys of undurable
    /// records.
    keys: BTreeMap<PartitionNumber, Vec<u64>>,
}

impl Gateway {
    pub fn new(
        seed: u64,
        shape: Shape,
        policies: BTreeMap<PartitionNumber, Policy>,
    ) -> Result<Gateway, Violation> {
        let mut world = World::new(seed);
        let Shape { slot_bytes, slots, .. } = shape;
        let start = Start::Format { store: world.rng.uuid(), slot_bytes, slots };
        let mut gateway = Gateway {
            shape,
            policies,
            worst_pressure: Pressure::Roomy,
            expired_early: 0,
            expire_at: world.now,
            world,
            disk: Disk::new(Flash::default(), Faults::default()),
            log: open(&shape, start, 0),
            boot: 0,
            is_ready: false,
            tick_at: None,
            fetched: None,
            keys: BTreeMap::new(),
        };
        gateway.start()?;
        Ok(gateway)
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn now(&self) -> Time {
        self.world.now
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Cuts the power and starts again.
    pub fn restart(&mut self) -> Verdict {
        let durable_end = |&number: &PartitionNumber| (number, self.durable_end(number));
        let acknowledged: Vec<_> = self.policies.keys().map(durable_end).collect();
        let tear = Tear::random(&mut self.world.rng, self.disk.flash.pending_sectors());
        self.disk.cut(&mut self.world.rng, tear);
        self.log = open(&self.shape, Start::Recover, self.disk.flash.len());
        self.boot += 1;
        self.start()?;
        for (number, before) in acknowledged {
            let end = self.durable_end(number);
            if end < before {
                return AckedIsDurable::fails(format!("{number:?} ends at {end}, not {before}"));
            }
            self.keys.entry(number).or_default().truncate(end.0 as usize);
        }
        Ok(())
    }

    fn start(&mut self) -> Verdict {
        self.is_ready = false;
        self.expire_at = Time(u64::MAX);
        self.pump()?;
        while !self.is_ready {
            self.step()?;
        }
        for (&number, &policy) in &self.policies {
            self.log.set_partition(number, policy);
        }
        self.expire_at = self.now().plus_ms(EXPIRE_EVERY_MS);
        Ok(())
    }

    fn durable_end(&self, number: PartitionNumber) -> Offset {
        self.log.partition(number).unwrap().durable_end
    }

    /// Appends a batch of one record, and returns whether the log accepted it.
    pub fn append(&mut self, partition: PartitionNumber, key: u64, value_bytes: usize) -> bool {
        let mut builder = Builder::new();
        builder.push(0, Some(&key.to_be_bytes()), Some(&vec![7; value_bytes]), &[]);
        let batch = Bytes::from(builder.build(None));
        let header = Header::parse(&batch).unwrap();
        let base_offset = self.log.partition(partition).unwrap().log_end;
        let append = Append { partition, leader_epoch: LeaderEpoch(1), base_offset, header, batch };
        match self.log.append(self.now(), append) {
            Ok(()) => self.keys.entry(partition).or_default().push(key),
            Err(AppendError::Full) => return false,
            Err(error) => panic!("{partition:?}: {error:?}"),
        }
        true
    }

    /// Deletes all durable records of a partition but the newest.
    pub fn trim(&mut self, number: PartitionNumber) {
        self.log.trim(self.now(), number, self.durable_end(number).plus(-1));
    }

    /// Removes a partition's newest record, as a follower does whose log has diverged.
    pub fn truncate(&mut self, number: PartitionNumber) {
        let end = self.durable_end(number).plus(-1);
        self.log.truncate(self.now(), number, end);
        self.keys.entry(number).or_default().truncate(end.0 as usize);
    }

    pub fn delete(&mut self, number: PartitionNumber) {
        self.policies.remove(&number);
        self.log.drop_partitions(self.now(), &[number]);
    }

    pub fn run_for(&mut self, time: Nanos) -> Verdict {
        let until = self.now() + time;
        self.world.at(until, Event::Tick);
        self.pump()?;
        while self.now() < until {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Verdict {
        let event = self.world.next().expect("the log waits for something");
        let now = self.now();
        match event {
            Event::Disk { boot, op } if boot == self.boot => {
                let (result, started) = self.disk.finish(op, &mut self.world.rng);
                self.schedule(started);
                self.log.done(now, op, result);
            }
            Event::Disk { .. } => {}
            Event::Tick => drop(self.tick_at.take_if(|at| *at <= now)),
        }
        if now >= self.expire_at {
            self.expire_at = now.plus_ms(EXPIRE_EVERY_MS);
            self.log.expire(now, Some(WallTime((now.0 / 1_000_000) as i64)));
        }
        self.pump()
    }

    fn pump(&mut self) -> Verdict {
        while let Some(io) = self.log.poll_io(self.now()) {
            let started = self.disk.submit(io, &mut self.world.rng);
            self.schedule(started);
        }
        while let Some(event) = self.log.poll_event() {
            match event {
                weir_log::Event::Ready => self.is_ready = true,
                weir_log::Event::Fetched { result, .. } => self.fetched = Some(result),
                weir_log::Event::Refused(error) => {
                    return AlwaysStarts::fails(format!("{error:?}"));
                }
                weir_log::Event::Fenced => {
                    return SpaceIsReclaimed::fails(self, "the log is fenced");
                }
                _ => {}
            }
        }
        let stats = self.log.stats();
        self.worst_pressure = self.worst_pressure.max(stats.pressure);
        self.expired_early = self.expired_early.max(stats.expired_early_records);
        let deadline = self.log.deadline();
        if let Some(at) = deadline.filter(|at| self.tick_at.is_none_or(|tick_at| *at < tick_at)) {
            self.tick_at = Some(at);
            self.world.at(at, Event::Tick);
        }
        Ok(())
    }

    fn schedule(&mut self, started: Option<Started>) {
        if let Some((delay, op)) = started {
            self.world.after(delay, Event::Disk { boot: self.boot, op });
        }
    }

    /// Checks that a partition has every record from its log start on; if it is compacted, the
    /// newest of each key.
    pub fn audit(&mut self, number: PartitionNumber) -> Verdict {
        let view = self.log.partition(number).unwrap();
        let (start, end) = (view.log_start, view.durable_end);
        let (mut from, mut found) = (start, BTreeMap::new());
        while from < end {
            let batches = self.fetch(number, from)?;
            from = if batches.is_empty() { end } else { from };
            for batch in batches {
                let header = Header::parse(&batch).unwrap();
                for record in batch::records(&batch[HEADER_BYTES..], header.records_count) {
                    let key = u64::from_be_bytes(record.unwrap().key.unwrap().try_into().unwrap());
                    found.insert(header.base_offset.0 as usize, key);
                }
                from = header.last_offset().plus(1);
            }
        }
        let is_compacted = self.policies[&number].cleanup.compact.is_some();
        let keys = &self.keys.entry(number).or_default()[..end.0 as usize];
        for (offset, key) in keys.iter().enumerate().skip(start.0 as usize) {
            let is_superseded = is_compacted && keys[offset + 1..].contains(key);
            if found.get(&offset).map_or(!is_superseded, |there| there != key) {
                return AckedIsDurable::fails(format!("{number:?} has lost offset {offset}"));
            }
        }
        Ok(())
    }

    fn fetch(&mut self, partition: PartitionNumber, from: Offset) -> Result<Batches, Violation> {
        let end = Offset(i64::MAX);
        let spec = FetchSpec { partition, from, end, bytes_max: 1 << 20, at_least_one: true };
        self.fetched = match self.log.fetch(spec) {
            Ok(ReadOutcome::Later(_)) => None,
            Ok(ReadOutcome::Now(batches)) => Some(Ok(batches)),
            Err(error) => Some(Err(error)),
        };
        self.pump()?;
        loop {
            match self.fetched.take() {
                None => self.step()?,
                Some(Ok(batches)) => return Ok(batches),
                Some(Err(error)) => {
                    let what = format!("{partition:?} at {from}: {error:?}");
                    return Err(Violation { checker: "AckedIsDurable", what });
                }
            }
        }
    }
}

fn open(shape: &Shape, start: Start, medium_bytes: u64) -> Log {
    let settings = Settings {
        start,
        medium_bytes,
        node: NodeId(1),
        flush_cap: None,
        flush_window: FLUSH_WINDOW,
        checkpoint_bytes: shape.checkpoint_bytes,
        tail_cache_bytes: shape.slot_bytes as usize,
        footer_cache_bytes: 64 << 10,
        index_runs_max: 100_000,
    };
    Log::open_with(settings, shape.faults)
}
