//! The client workload of a simulated log, one action at a time.

use crate::checks::{Bounded, CommittedStays, OrderKept, Verdict};
use crate::history::{BatchId, Placed, Producer, Sent};
use crate::log_run::{LogRun, Partition};
use crate::plan::{Bug, Plan};
use std::collections::VecDeque;
use weir_log::{
    Append, AppendError, Cleanup, FetchSpec, Policy, ReadOutcome, Retention, RetentionClass,
    TimestampHit,
};
use weir_protocol::batch::{Header, Sequence};
use weir_protocol::limits::PRODUCER_BATCHES_CHECKED;
use weir_protocol::rng::Rng;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber, Time};

/// The number of unacknowledged batches per partition at which clients wait.
pub const IN_FLIGHT_MAX: usize = 24;

impl Partition {
    pub fn random(rng: &mut Rng, number: u32, plan: &Plan) -> Partition {
        let some = |wanted: bool, value: i64| if wanted { value } else { -1 };
        let retention = Retention {
            ms: some(plan.retention && rng.percent(30), 1 + rng.below(300) as i64),
            bytes: some(plan.retention && rng.percent(30), 30_000 + rng.below(300_000) as i64),
            yields_to_pressure: rng.percent(70),
        };
        let producer = Producer { producer_id: 1_000 + i64::from(number), ..Producer::default() };
        let lanes = [
            RetentionClass::Short,
            RetentionClass::Short,
            RetentionClass::Long,
            RetentionClass::Compacted,
            RetentionClass::Meta,
        ];
        let lane = lanes[rng.below(5) as usize];
        let policy = Policy { lane, ..Policy::new(retention, Cleanup::DELETE) };
        let history = Default::default();
        let (in_flight, undone) = (VecDeque::new(), Vec::new());
        Partition { history, producer, in_flight, policy, leader_epoch: 0, undone }
    }
}

impl LogRun {
    /// One action of a client.
    pub fn work(&mut self) -> Verdict {
        if self.plan.reads_rarely {
            // A reader is remembered for two rounds of retention.
            let log = self.log.as_mut().expect("it is open");
            log.expire(self.world.now, None);
            log.expire(self.world.now, None);
            self.pump()?;
        }
        let numbers = self.numbers();
        let number = numbers[self.world.rng.below(numbers.len() as u64) as usize];
        match self.world.rng.below(100) {
            0..67 => self.append_some(number),
            67..70 if self.plan.replaces => self.replace_some(number),
            67..70 => self.append_some(number),
            70..85 => self.start_reading(number),
            85..90 => self.find(number),
            90..93 => self.trim(number),
            93..96 => {
                if self.world.rng.percent(20) {
                    self.set_wall_clock();
                }
                let (now, wall) = (self.world.now, self.wall());
                let shown = self.world.rng.percent(90).then_some(wall);
                self.log.as_mut().expect("it is open").expire(now, shown);
                self.pump()
            }
            96 if self.plan.truncates => self.truncate_some(number),
            96..98 => {
                let now = self.world.now;
                self.log.as_mut().expect("it is open").checkpoint(now);
                self.pump()
            }
            _ => self.ask_epoch(number),
        }
    }

    pub fn append_some(&mut self, number: PartitionNumber) -> Verdict {
        for _ in 0..1 + self.world.rng.below(6) {
            if self.partitions[&number].in_flight.len() >= IN_FLIGHT_MAX {
                break;
            }
            let id = BatchId(self.next_id);
            self.next_id += 1;
            let timestamp = self.timestamp();
            let rng = &mut self.world.rng;
            let partition = self.partitions.get_mut(&number).expect("it is known");
            let idempotent =
                rng.percent(60) && partition.producer.pending.len() < PRODUCER_BATCHES_CHECKED;
            let stamp = idempotent.then(|| partition.producer.stamp());
            let sent = Sent::random(rng, id, timestamp, self.plan.value_bytes_max, stamp);
            if stamp.is_some() {
                partition.producer.next_sequence += sent.records_count as i32;
                partition.producer.pending.push_back(id);
            }
            partition.history.sent.insert(id, sent.clone());
            self.append(number, sent)?;
        }
        self.pump()
    }

    /// After recovery: an idempotent producer repeats what was not acknowledged, in order.
    pub fn resend(&mut self, number: PartitionNumber) -> Verdict {
        let partition = self.partitions.get_mut(&number).expect("it is known");
        for id in partition.producer.pending.clone() {
            let partition = self.partitions.get_mut(&number).expect("it is known");
            if !partition.producer.pending.contains(&id) {
                // It was acknowledged, or the producer gave up meanwhile.
                continue;
            }
            let sent = partition.history.send_again(id);
            self.append(number, sent)?;
        }
        self.pump()
    }

    /// Appends a produced batch, as a node does.
    pub fn append(&mut self, number: PartitionNumber, sent: Sent) -> Verdict {
        let header = Header::parse(&sent.bytes).expect("the builder makes whole batches");
        log::trace!("append {:?} of {} to {number:?}", sent.id, sent.records_count);
        let in_flight = self.in_flight_bytes();
        let waiting: usize = self.partitions.values().map(|one| one.in_flight.len()).sum();
        let log = self.log.as_mut().expect("it is open");
        // Only the node itself writes to the meta lane, and it keeps that data small.
        let meta = self.partitions[&number].policy.lane == RetentionClass::Meta;
        if meta && log.stats().slots_free <= self.plan.slots / 2 {
            return self.partitions.get_mut(&number).expect("it is known").refuse(&sent);
        }
        let view = log.partition(number).expect("it is known");
        let (base, durable) = (view.log_end, view.durable_end);
        let truncations = view.truncations;
        let partition = self.partitions.get_mut(&number).expect("it is known");
        let sequence = match self.plan.bug {
            Bug::ForgetSequences => Ok(Sequence::Append),
            _ => view.producers.check(&header),
        };
        match sequence {
            Ok(Sequence::Append) => {}
            Ok(Sequence::Duplicate { base_offset }) => {
                return partition.appended_before(number, &sent, base_offset.0, durable.0);
            }
            // The producer's earlier batches are lost, and its sequence with them.
            Err(_) if self.disk.harm.any() => return partition.refuse(&sent),
            Err(error) => {
                return OrderKept::fails(format!("{:?} is in order and got {error:?}", sent.stamp));
            }
        }
        let append = Append {
            partition: number,
            leader_epoch: LeaderEpoch(partition.leader_epoch),
            base_offset: base,
            header,
            batch: sent.bytes.clone(),
        };
        match log.append(self.world.now, append) {
            Ok(()) => {
                partition.place(base.0, &sent, self.world.now);
                self.appended_bytes += sent.bytes.len() as u64;
                Ok(())
            }
            Err(AppendError::Full) => {
                let free = log.stats().slots_free;
                let slots = 2 * (in_flight / u64::from(self.plan.slot_bytes)) as u32;
                let index = log.stats().index;
                // Each waiting batch may need an index run.
                let index_short = (index.runs + waiting as u64) * 2 >= index.runs_max;
                // A truncation requested while slots were short waits in the meta lane, and blocks
                // appends until it is durable, even if slots are free again.
                let waits = truncations > 0;
                if free > self.plan.slots / 4 + 10 + slots && !index_short && !waits {
                    return Bounded::fails(format!("full with {free} free slots"));
                }
                self.refused += 1;
                partition.refuse(&sent)
            }
            Err(AppendError::Fenced) if self.fenced => partition.refuse(&sent),
            Err(error) => OrderKept::fails(format!("append to {number:?}: {error:?}")),
        }
    }

    fn in_flight_bytes(&self) -> u64 {
        let batches = self.partitions.values().flat_map(|one| {
            one.in_flight.iter().map(|(_, _, id)| one.history.sent[id].bytes.len() as u64)
        });
        batches.sum()
    }

    fn start_reading(&mut self, number: PartitionNumber) -> Verdict {
        let (start, end) = self.bounds(number);
        if start >= end || self.reads.len() > 20 {
            return Ok(());
        }
        let from = start + self.world.rng.below((end - start) as u64) as i64;
        let spec = FetchSpec {
            partition: number,
            from: Offset(from),
            end: Offset(end),
            bytes_max: 1 << self.world.rng.below(18),
            at_least_one: true,
        };
        match self.log.as_mut().expect("it is open").fetch(spec) {
            Ok(ReadOutcome::Now(batches)) => self.served(spec, Ok(batches)),
            Ok(ReadOutcome::Later(request_id)) => {
                self.reads.insert(request_id, spec);
                self.pump()
            }
            Err(error) => self.served(spec, Err(error)),
        }
    }

    fn trim(&mut self, number: PartitionNumber) -> Verdict {
        let (start, end) = self.bounds(number);
        if !self.plan.retention || start >= end {
            return Ok(());
        }
        let to = start + self.world.rng.below((end - start) as u64 / 2 + 1) as i64;
        let history = &mut self.partitions.get_mut(&number).expect("it is known").history;
        history.log_start_max = history.log_start_max.max(to);
        let now = self.world.now;
        self.log.as_mut().expect("it is open").trim(now, number, Offset(to));
        self.pump()
    }

    /// Searches by timestamp, and checks that the result is the first matching record.
    fn find(&mut self, number: PartitionNumber) -> Verdict {
        let wanted = (self.wall().0 - 2_000 + self.world.rng.below(2_500) as i64).max(0);
        let (_, end) = self.bounds(number);
        let found = self.log.as_mut().expect("it is open").find_timestamp(number, wanted);
        log::trace!("find {wanted} in {number:?} of {:?}: {found:?}", self.bounds(number));
        match found {
            Ok(ReadOutcome::Now(hit)) => self.found(number, wanted, end, hit),
            Ok(ReadOutcome::Later(request_id)) => {
                self.searches.insert(request_id, (number, wanted, end));
                self.pump()
            }
            Err(error) => CommittedStays::fails(format!("{number:?} at {wanted}: {error:?}")),
        }
    }

    pub fn found(
        &mut self,
        number: PartitionNumber,
        wanted: i64,
        end: i64,
        hit: Option<TimestampHit>,
    ) -> Verdict {
        let (start, _) = self.bounds(number);
        let history = &self.partitions[&number].history;
        let expected = history.first_at_or_after(wanted, start);
        let right = match (expected, hit) {
            (None, None) => true,
            (Some((offset, timestamp)), Some(hit)) => {
                hit.offset.0 == offset && hit.timestamp == timestamp
            }
            // The record became durable or was trimmed during the search.
            (Some((offset, _)), None) => offset >= end,
            (None, Some(hit)) => hit.offset.0 < start,
        };
        let trimmed_meanwhile = hit.is_some_and(|hit| hit.offset.0 < start);
        // A record that is being removed may or may not be found.
        let mut removed = history.removed.iter();
        let may_go = removed.any(|(base, one)| {
            !one.gone || hit.is_some_and(|hit| (*base..one.end).contains(&hit.offset.0))
        });
        // A search skips damaged records.
        if right || may_go || trimmed_meanwhile || self.disk.harm.any() {
            return Ok(());
        }
        OrderKept::fails(format!(
            "{number:?} at {wanted}: {hit:?} and not {expected:?} of {start} to {end}"
        ))
    }

    fn ask_epoch(&mut self, number: PartitionNumber) -> Verdict {
        let newest = self.partitions[&number].leader_epoch;
        let epoch = LeaderEpoch(self.world.rng.below(newest as u64 + 1) as i32);
        if self.disk.harm.any() {
            // The first batch of an epoch may be lost.
            return Ok(());
        }
        let log = self.log.as_ref().expect("it is open");
        let view = log.partition(number).expect("it is known");
        let (start, end) = (view.log_start.0, view.log_end.0);
        let Some((found, until)) = log.epoch_end(number, epoch) else { return Ok(()) };
        let placed = self.partitions[&number].history.placed.range(start..);
        let next = placed.clone().find(|(_, placed)| placed.leader_epoch > found.0);
        let expected = next.map_or(end, |(base, _)| *base);
        let skipped = placed
            .clone()
            .any(|(_, placed)| placed.leader_epoch > found.0 && placed.leader_epoch <= epoch.0);
        if found > epoch || (until.0 != expected && until.0 > start) || skipped {
            let what = format!("{number:?} {epoch:?} ends {until} in {found:?}, not at {expected}");
            return OrderKept::fails(what);
        }
        Ok(())
    }
}

impl Partition {
    fn place(&mut self, base: i64, sent: &Sent, at: Time) {
        let (end, leader_epoch) = (base + sent.records_count, self.leader_epoch);
        self.history.placed.insert(base, Placed { id: sent.id, at, end, leader_epoch });
        self.history.dropped.remove(&sent.id);
        self.in_flight.push_back((base, end, sent.id));
    }

    /// Handles a duplicate batch, which is acknowledged if the original is durable.
    fn appended_before(
        &mut self,
        number: PartitionNumber,
        sent: &Sent,
        base: i64,
        durable: i64,
    ) -> Verdict {
        let end = base + sent.records_count;
        if self.history.placed.get(&base).is_none_or(|placed| placed.id != sent.id) {
            return OrderKept::fails(format!(
                "{:?} is no duplicate at {base} of {number:?}",
                sent.id
            ));
        }
        if end <= durable {
            if !self.history.removed.contains_key(&base) {
                self.history.acked.insert(base, sent.id);
            }
            self.producer.pending.retain(|pending| *pending != sent.id);
        } else if !self.in_flight.iter().any(|(_, _, id)| *id == sent.id) {
            self.in_flight.push_back((base, end, sent.id));
        }
        Ok(())
    }

    /// Handles a rejected append: the producer abandons the batch and starts a new epoch. A batch
    /// that the log never accepted is forgotten, and must not turn up; a full log would otherwise
    /// fill the history.
    fn refuse(&mut self, sent: &Sent) -> Verdict {
        if sent.attempts == 1 {
            self.history.sent.remove(&sent.id);
        }
        if sent.stamp.is_some() {
            self.producer.begin_new_epoch();
        }
        Ok(())
    }
}
