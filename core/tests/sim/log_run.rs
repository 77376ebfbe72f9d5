//! Level 1: a [`Log`] on simulated flash, driven as the node drives it, with repeated crashes.
//!
//! A run randomly appends, replaces, trims, reads and expires records. Power cuts and process
//! crashes happen at random, including during startup. After recovery, the whole log is read and
//! compared with the histories.

use crate::checks::{AlwaysStarts, Bounded, CommittedStays, DamageIsNamed, Limits};
use crate::checks::{OrderKept, Verdict};
use crate::crash_points::Snapshot;
use crate::disk::Disk;
use crate::faults::Faults;
use crate::flash::{Flash, Tear};
use crate::flash_usage::KindToFlash;
use crate::history::{BatchId, History, Producer};
use crate::plan::Plan;
use crate::replacing::Replacing;
use crate::runner::Tally;
use crate::truncating::Undone;
use crate::world::World;
use std::collections::{BTreeMap, VecDeque};
use weir_log::{
    Batches, Damage, Event as LogEvent, FLUSH_WINDOW, FetchError, FetchSpec, Log, OpenError,
    Policy, RequestId, Settings, Start,
};
use weir_protocol::types::{Nanos, NodeId, OpId, PartitionNumber, Time};

/// A recovery that takes longer counts as hung, even on a disk that stalls.
const START_TIME_MAX: Nanos = Nanos(600_000_000_000);

/// An event of a run.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    Disk { boot: u32, op: OpId },
    Tick { boot: u32 },
    Work,
    Crash,
}

/// One partition of the run: its history and its clients' batches in flight.
#[derive(Clone)]
pub struct Partition {
    pub history: History,
    pub producer: Producer,
    /// The offsets and ids of batches that are appended but not yet durable.
    pub in_flight: VecDeque<(i64, i64, BatchId)>,
    pub policy: Policy,
    /// The leader epoch of new batches, which increases with each restart and truncation.
    pub leader_epoch: i32,
    /// Truncations that are not on flash, in order.
    pub undone: Vec<Undone>,
}

pub struct LogRun {
    pub world: World<Event>,
    pub disk: Disk,
    pub plan: Plan,
    pub log: Option<Log>,
    pub partitions: BTreeMap<PartitionNumber, Partition>,
    pub boot: u32,
    pub next_id: u64,
    /// Whether the log has reported `Ready`.
    pub ready: bool,
    /// Whether it is known which truncations recovery has found.
    pub resolved: bool,
    pub formatted: bool,
    pub fenced: bool,
    pub crash_due: bool,
    /// The start time of the run.
    pub began: Time,
    /// Whether this is the last boot, which has no crashes.
    last: bool,
    /// The results of fetches, by ticket.
    pub answers: BTreeMap<RequestId, Result<Batches, FetchError>>,
    /// Whether an audit is waiting for a result, which pauses the clients.
    pub waiting: bool,
    /// The clients' reads and searches in flight.
    pub reads: BTreeMap<RequestId, FetchSpec>,
    pub searches: BTreeMap<RequestId, (PartitionNumber, i64, i64)>,
    /// The replacement in progress.
    pub replacing: Option<Replacing>,
    pub tick_at: Option<Time>,
    /// The error of the wall clock. Positive means ahead.
    pub wall_error_ms: i64,
    pub appended_bytes: u64,
    pub refused: u64,
    /// The damage that the scrub has found.
    pub damages: Vec<Damage>,
    pub slots_cleaned: u64,
    pub runs_gathered: u64,
    packed_bytes: u64,
    pub uncopied_writes: u64,
    pub flash_usage: KindToFlash,
    /// The state at each disk operation boundary, if crash points are being recorded.
    pub snapshots: Option<Vec<Snapshot>>,
}

impl LogRun {
    pub fn new(seed: u64, plan: Plan) -> LogRun {
        let mut world = World::new(seed);
        let mut disk = Disk::new(Flash::default(), Faults::default());
        disk.faults = plan.faults;
        disk.bug = plan.bug;
        disk.slot_bytes = plan.slot_bytes;
        disk.bytes_max = plan.room(&mut world.rng);
        let partitions = (1..=plan.partitions)
            .map(|number| {
                (PartitionNumber(number), Partition::random(&mut world.rng, number, &plan))
            })
            .collect();
        let began = world.now;
        LogRun {
            began,
            world,
            disk,
            plan,
            log: None,
            partitions,
            boot: 0,
            next_id: 1,
            ready: false,
            resolved: false,
            formatted: false,
            fenced: false,
            crash_due: false,
            last: false,
            answers: BTreeMap::new(),
            waiting: false,
            reads: BTreeMap::new(),
            searches: BTreeMap::new(),
            replacing: None,
            tick_at: None,
            wall_error_ms: 0,
            appended_bytes: 0,
            refused: 0,
            damages: Vec::new(),
            slots_cleaned: 0,
            runs_gathered: 0,
            packed_bytes: 0,
            uncopied_writes: 0,
            flash_usage: KindToFlash::default(),
            snapshots: None,
        }
    }

    /// Boots, works and crashes repeatedly, and finally reads everything with a healthy disk.
    pub fn run(&mut self) -> Verdict {
        self.world.after(Nanos(1), Event::Work);
        for boot in 1..=self.plan.boots {
            let life = self.world.delay_us(1, self.plan.life_us);
            self.world.after(life, Event::Crash);
            self.boot()?;
            if self.ready && (boot == 1 || self.world.rng.percent(70)) {
                self.audit_all()?;
            }
            while !self.crash_due {
                self.step()?;
            }
            self.crash();
        }
        self.disk.faults = Faults::default();
        self.disk.bytes_max = u64::MAX;
        self.last = true;
        self.boot()?;
        self.audit_all()
    }

    /// Opens the log and waits until it is ready or the next crash comes.
    pub fn boot(&mut self) -> Verdict {
        self.boot += 1;
        if self.world.rng.percent(30) {
            self.set_wall_clock();
        }
        // Like the driver, format an empty device and recover any other.
        let (slot_bytes, slots) = self.plan.geometry();
        let start = match self.disk.flash.len() {
            0 => Start::Format { store: self.world.rng.uuid(), slot_bytes, slots },
            _ => Start::Recover,
        };
        let (read_before, errors_before) = (self.disk.stats.read_bytes, self.disk.stats.errors);
        let settings = Settings {
            start,
            medium_bytes: self.disk.flash.len(),
            node: NodeId(1),
            flush_cap: self.plan.flush_cap,
            flush_window: FLUSH_WINDOW,
            checkpoint_bytes: self.plan.checkpoint_bytes(),
            tail_cache_bytes: self.plan.tail_cache_bytes,
            footer_cache_bytes: self.plan.footer_cache_bytes,
            index_runs_max: self.plan.index_runs_max,
        };
        self.log = Some(Log::open_with(settings, self.plan.log_faults()));
        log::debug!(
            "boot {} of {} bytes at {:?}",
            self.boot,
            self.disk.flash.len(),
            self.world.now
        );
        self.pump()?;
        let began = self.world.now;
        while !self.ready && !self.crash_due {
            self.step()?;
            if self.world.now.since(began) > START_TIME_MAX {
                return AlwaysStarts::fails("the start never ended".into());
            }
        }
        if self.ready {
            self.formatted = true;
            self.disk.armed = true;
            let read_bytes = self.disk.stats.read_bytes - read_before;
            // Recovery from a damaged checkpoint reads more, but each slot at most twice.
            let read_bytes_max = match self.disk.harm.any() || self.plan.no_checkpoints {
                true => 4 * self.plan.medium_bytes(),
                false => self.plan.start_read_bytes_max(self.disk.stats.failed_writes),
            };
            // Recovery starts over once if a write fails.
            let attempts = 1 + u64::from(self.disk.stats.errors > errors_before);
            AlwaysStarts::check(true, read_bytes, attempts * read_bytes_max)?;
            self.started()?;
        }
        Ok(())
    }

    /// Acts as the node does after recovery: sets policies, and handles resent requests.
    fn started(&mut self) -> Verdict {
        for (number, partition) in &mut self.partitions {
            let log = self.log.as_mut().expect("it is open");
            log.set_partition(*number, partition.policy);
            let damage = log.stats().damaged_groups + u64::from(log.stats().damaged_ranges);
            let view = log.partition(*number).expect("it was made known");
            let (end, durable) = (view.log_end.0, view.durable_end.0);
            partition.in_flight.clear();
            partition.leader_epoch += 1;
            if self.disk.harm.is_uncut(*number) {
                let harm = &self.disk.harm;
                partition.history.blur(|base| {
                    harm.is_torn(*number, base) || damage > 0 && harm.is_hit(*number, base)
                });
                partition.producer.begin_new_epoch();
            }
            partition.resolve_truncations(*number, log);
            if self.disk.harm.any() {
                DamageIsNamed::check_end(*number, partition, &self.disk.harm, end, damage > 0)?;
            }
            if !partition.history.ends_at(end) && !self.disk.harm.any() {
                return OrderKept::fails(format!("{number:?} ends at {end}, inside a batch"));
            }
            if end != durable {
                return CommittedStays::fails(format!(
                    "{number:?} starts with {durable} of {end} durable"
                ));
            }
            if end < partition.history.high_watermark {
                let before = partition.history.high_watermark;
                return CommittedStays::fails(format!(
                    "{number:?} ends at {end}, was durable up to {before}"
                ));
            }
        }
        if self.plan.packs {
            self.log.as_mut().expect("it is open").start_packing();
        }
        self.resolved = true;
        self.disk.harm.started();
        self.pump()?;
        for number in self.numbers() {
            match self.plan.resend_at_start {
                true => self.resend(number)?,
                false => self
                    .partitions
                    .get_mut(&number)
                    .expect("it is known")
                    .producer
                    .begin_new_epoch(),
            }
        }
        Ok(())
    }

    /// Cuts the power, or sometimes only kills the process.
    pub fn crash(&mut self) {
        if self.world.rng.percent(20) {
            return self.kill();
        }
        self.forget();
        log::debug!("cut at {:?}", self.world.now);
        let tear = Tear::random(&mut self.world.rng, self.disk.flash.pending_sectors());
        self.disk.cut(&mut self.world.rng, tear);
    }

    pub fn kill(&mut self) {
        log::debug!("kill at {:?}", self.world.now);
        self.forget();
        self.disk.kill();
    }

    fn forget(&mut self) {
        let stats = self.log.as_ref().map(Log::stats).unwrap_or_default();
        self.slots_cleaned += stats.slots_cleaned;
        self.runs_gathered += stats.index.runs_gathered;
        self.packed_bytes += stats.packing.plain_bytes;
        self.log = None;
        self.ready = false;
        self.resolved = false;
        self.fenced = false;
        self.crash_due = false;
        self.answers.clear();
        self.reads.clear();
        self.searches.clear();
        self.replacing = None;
        self.waiting = false;
        self.tick_at = None;
    }

    /// Runs the next event.
    pub fn step(&mut self) -> Verdict {
        let Some(event) = self.world.next() else {
            return Bounded::fails("the log waits for nothing".into());
        };
        match event {
            Event::Disk { boot, op } if boot == self.boot && self.log.is_some() => {
                let (result, started) = self.disk.finish(op, &mut self.world.rng);
                self.schedule(started);
                let now = self.world.now;
                self.log.as_mut().expect("it is open").done(now, op, result);
                self.pump()
            }
            Event::Tick { boot } if boot == self.boot => {
                self.tick_at = None;
                self.pump()
            }
            Event::Work => {
                let pause = self.world.delay_us(1, self.plan.pause_us);
                self.world.after(pause, Event::Work);
                if self.disk.armed && self.world.rng.below(1000) < self.disk.faults.rot {
                    self.disk.rot(&mut self.world.rng);
                }
                if self.ready && !self.waiting && !self.fenced { self.work() } else { Ok(()) }
            }
            Event::Crash => {
                self.crash_due = !self.last;
                Ok(())
            }
            Event::Disk { .. } | Event::Tick { .. } => Ok(()),
        }
    }

    /// Performs the log's I/O and handles its events until there are no more.
    pub fn pump(&mut self) -> Verdict {
        loop {
            let now = self.world.now;
            let log = self.log.as_mut().expect("it is open");
            if let Some(io) = log.poll_io(now) {
                self.weigh(&io)?;
                let started = self.disk.submit(io, &mut self.world.rng);
                self.schedule(started);
            } else if let Some(event) = log.poll_event() {
                self.take(event)?;
            } else {
                break;
            }
        }
        self.settle_truncations();
        self.note_replaced();
        let limits = Limits {
            operations_outstanding_max: self.plan.operations_outstanding_bound(),
            medium_bytes_max: self.plan.medium_bytes(),
        };
        Bounded::check(&limits, self.disk.outstanding(), self.disk.flash.len())?;
        let index = self.log.as_ref().map(|log| log.stats().index).unwrap_or_default();
        Bounded::check_index(&index, self.plan.index_runs_bound())?;
        self.note_snapshot();
        let deadline = self.log.as_ref().and_then(Log::deadline);
        if let Some(at) = deadline
            && self.tick_at.is_none_or(|tick_at| at < tick_at)
        {
            self.tick_at = Some(at);
            self.world.at(at, Event::Tick { boot: self.boot });
        }
        Ok(())
    }

    fn take(&mut self, event: LogEvent) -> Verdict {
        if !matches!(event, LogEvent::Fetched { .. }) {
            log::trace!("{event:?}");
        }
        match event {
            // A log that has started read-only is restarted before it is used.
            LogEvent::Ready => self.ready = !self.fenced,
            LogEvent::Refused(OpenError::Blank | OpenError::NotALog) if !self.formatted => {
                // The cut came before the format was durable: the driver formats again.
                self.disk.flash = Flash::default();
                self.crash_due = true;
            }
            LogEvent::Refused(error) => {
                // A read error is reported, and the operator tries again.
                if !self.disk.faults.any() || self.last {
                    return AlwaysStarts::fails(format!("refused: {error:?}"));
                }
                self.crash_due = true;
            }
            LogEvent::Durable { partitions } => {
                for number in partitions {
                    self.acknowledge(number)?;
                }
            }
            LogEvent::Fetched { request_id, result } => match self.reads.remove(&request_id) {
                Some(spec) => return self.served(spec, result),
                None => drop(self.answers.insert(request_id, result)),
            },
            LogEvent::Found { request_id, result } => {
                let search = self.searches.remove(&request_id);
                let (number, wanted, end) = search.expect("only searches are answered so");
                match result {
                    Ok(hit) => return self.found(number, wanted, end, hit),
                    Err(FetchError::Device) if self.disk.faults.read_error > 0 => {}
                    Err(error) => {
                        return CommittedStays::fails(format!("{number:?} at {wanted}: {error:?}"));
                    }
                }
            }
            LogEvent::Trimmed { partition, log_start } => {
                return self.trimmed(partition, log_start);
            }
            LogEvent::Damage(damage) => self.damages.push(damage),
            LogEvent::WriteFailed
            | LogEvent::Unpacked { .. }
            | LogEvent::Replaced { .. }
            | LogEvent::Probed { .. }
            | LogEvent::Shrunk(_)
            | LogEvent::Stable { .. } => {}
            LogEvent::Fenced => {
                // Fencing is correct if the disk failed twice. The operator restarts the node.
                if self.disk.stats.errors < 2 {
                    return Bounded::fails("the log is fenced though the disk is well".into());
                }
                self.fenced = true;
                self.crash_due = true;
            }
        }
        Ok(())
    }

    /// Acknowledges all batches below a partition's new durable end.
    fn acknowledge(&mut self, number: PartitionNumber) -> Verdict {
        let view = self.log.as_ref().and_then(|log| log.partition(number));
        let Some(durable) = view.map(|view| view.durable_end.0) else {
            return OrderKept::fails(format!("{number:?} is durable and not known"));
        };
        let partition = self.partitions.get_mut(&number).expect("only known ones are appended to");
        if durable < partition.history.high_watermark {
            let before = partition.history.high_watermark;
            return CommittedStays::fails(format!(
                "{number:?} went from {before} back to {durable}"
            ));
        }
        partition.history.high_watermark = durable;
        while let Some((base, end, id)) = partition.in_flight.front().copied()
            && end <= durable
        {
            partition.in_flight.pop_front();
            partition.history.acked.insert(base, id);
            partition.producer.pending.retain(|pending| *pending != id);
        }
        Ok(())
    }

    fn schedule(&mut self, started: Option<crate::disk::Started>) {
        if let Some((delay, op)) = started {
            self.world.after(delay, Event::Disk { boot: self.boot, op });
        }
    }

    pub fn tally(&self) -> Tally {
        let acknowledged = self.partitions.values().map(|one| one.history.acked.len() as u64).sum();
        Tally {
            cuts: self.disk.stats.cuts,
            harms: self.disk.harm.count,
            packed_bytes: self.packed_bytes,
            simulated_ns: self.world.now.since(self.began).0,
            payload_bytes: self.appended_bytes,
            written_bytes: self.disk.stats.written_bytes,
            acknowledged,
            trace: self.world.trace.0 ^ self.disk.trace.0,
            ..Tally::default()
        }
    }

    pub fn numbers(&self) -> Vec<PartitionNumber> {
        self.partitions.keys().copied().collect()
    }
}
