//! Random truncations: truncated records disappear immediately. Recovery does not bring them back
//! once the truncation is durable; before that, it may bring back all of them.

use crate::checks::{Verdict, Violation};
use crate::history::{BatchId, Placed, Removed};
use crate::log_run::{LogRun, Partition};
use crate::plan::{Bug, Plan};
use crate::runner::{Tally, must_find, seeds};
use std::collections::{BTreeMap, BTreeSet};
use weir_log::{Cleanup, Log, Policy, Retention, RetentionClass};
use weir_protocol::limits::PRODUCER_BATCHES_CHECKED;
use weir_protocol::rng::Rng;
use weir_protocol::types::{LeaderEpoch, Offset, PartitionNumber};

/// The batches removed by a truncation that is not durable yet.
#[derive(Clone, Debug)]
pub struct Undone {
    /// The partition's end offset after the truncation.
    end: i64,
    /// Whether the partition also starts at that offset.
    restart: bool,
    /// The leader epoch of the batches appended afterwards.
    leader_epoch: i32,
    placed: BTreeMap<i64, Placed>,
    acked: BTreeMap<i64, BatchId>,
    served: BTreeMap<i64, BatchId>,
    removed: BTreeMap<i64, Removed>,
    high_watermark: i64,
}

impl Undone {
    fn from(&self) -> i64 {
        if self.restart { 0 } else { self.end }
    }
}

impl LogRun {
    /// Simulates one or more leader changes, sometimes with a checkpoint, which writes all pending
    /// data immediately in as many groups as it needs.
    pub fn truncate_some(&mut self, number: PartitionNumber) -> Verdict {
        for _ in 0..1 + self.world.rng.below(3) {
            self.truncate(number)?;
            match self.world.rng.below(4) {
                0 => {
                    let now = self.world.now;
                    self.log.as_mut().expect("it is open").checkpoint(now);
                }
                1 => self.append_some(number)?,
                _ => {}
            }
        }
        self.pump()
    }

    /// Truncates as if the new leader's log diverged at some offset, or started after this log's
    /// end.
    fn truncate(&mut self, number: PartitionNumber) -> Verdict {
        let view = self.log.as_ref().and_then(|log| log.partition(number)).expect("it is known");
        let (start, end) = (view.log_start.0, view.log_end.0);
        let rng = &mut self.world.rng;
        let partition = &self.partitions[&number];
        let bases: Vec<i64> = partition.history.placed.range(start..).map(|(&b, _)| b).collect();
        let restart = rng.percent(15);
        let end = match restart {
            true => rng.below(2 * end as u64 + 10) as i64,
            // Mostly a few batches.
            false => {
                let back = 1 + if rng.percent(80) { rng.below(8) } else { rng.below(1_000) };
                let Some(&base) = bases.iter().rev().take(back as usize).next_back() else {
                    return Ok(());
                };
                base
            }
        };
        self.truncate_to(number, end, restart)
    }

    fn truncate_to(&mut self, number: PartitionNumber, end: i64, restart: bool) -> Verdict {
        log::trace!("truncate {number:?} to {end}, restart {restart}");
        let view = self.log.as_ref().and_then(|log| log.partition(number)).expect("it is known");
        let durable_before = view.durable_end.0;
        let partition = self.partitions.get_mut(&number).expect("it is known");
        let again = partition.truncate(end, restart, &mut self.world.rng);
        self.truncate_replacing(number, if restart { 0 } else { end });
        let (now, log) = (self.world.now, self.log.as_mut().expect("it is open"));
        match restart {
            true => log.restart_at(now, number, Offset(end)),
            false => log.truncate(now, number, Offset(end)),
        }
        let view = log.partition(number).expect("it is known");
        let (found, durable) = (view.log_end.0, view.durable_end.0);
        if found != end
            || durable != end.min(durable_before)
            || (restart && view.log_start.0 != end)
        {
            let what = format!("{number:?} is truncated to {end} and ends at {found}, {durable}");
            return Err(Violation { checker: "TruncatedStaysAway", what });
        }
        for (of, _, until) in self.searches.values_mut() {
            if *of == number {
                *until = end.min(*until);
            }
        }
        for id in again {
            let partition = self.partitions.get_mut(&number).expect("it is known");
            if partition.producer.pending.contains(&id) {
                let sent = partition.history.send_again(id);
                self.append(number, sent)?;
            }
        }
        self.pump()
    }

    /// Applies the truncations that have become durable.
    pub fn settle_truncations(&mut self) {
        let Some(log) = self.log.as_ref().filter(|_| self.resolved) else { return };
        for (number, partition) in &mut self.partitions {
            if let Some(view) = log.partition(*number) {
                partition.settle(view.truncations);
            }
        }
    }
}

impl Partition {
    /// Truncates the history, and returns the batches that the producer resends.
    fn truncate(&mut self, end: i64, restart: bool, rng: &mut Rng) -> Vec<BatchId> {
        self.leader_epoch += 1;
        let history = &mut self.history;
        let mut undone = Undone {
            end,
            restart,
            leader_epoch: self.leader_epoch,
            placed: BTreeMap::new(),
            acked: BTreeMap::new(),
            served: BTreeMap::new(),
            removed: BTreeMap::new(),
            high_watermark: history.high_watermark,
        };
        let from = undone.from();
        undone.placed = history.placed.split_off(&from);
        undone.acked = history.acked.split_off(&from);
        undone.served = history.served.split_off(&from);
        undone.removed = history.removed.split_off(&from);
        history.high_watermark = history.high_watermark.min(end);
        if restart {
            history.log_start_max = history.log_start_max.max(end);
        }
        self.in_flight.retain(|(base, ..)| *base < from);
        let again = self.producer_goes_back(&undone, rng);
        self.undone.push(undone);
        again
    }

    /// An idempotent producer repeats truncated batches, if they are no more than clients have in
    /// flight; otherwise it begins a new epoch.
    fn producer_goes_back(&mut self, undone: &Undone, rng: &mut Rng) -> Vec<BatchId> {
        let producer = &mut self.producer;
        let mine = |id: &BatchId| {
            let stamp = self.history.sent[id].stamp;
            stamp.is_some_and(|stamp| {
                (stamp.producer_id, stamp.producer_epoch)
                    == (producer.producer_id, producer.producer_epoch)
            })
        };
        let gone: Vec<BatchId> =
            undone.placed.values().map(|placed| placed.id).filter(mine).collect();
        if gone.is_empty() {
            return gone;
        }
        producer.pending.retain(|id| !gone.contains(id));
        producer.pending.extend(&gone);
        if producer.pending.len() > PRODUCER_BATCHES_CHECKED || rng.percent(20) {
            producer.begin_new_epoch();
            return Vec::new();
        }
        gone
    }

    /// All but the last `left` truncations are on flash.
    fn settle(&mut self, left: usize) {
        let durable = self.undone.len().saturating_sub(left);
        for undone in self.undone.drain(..durable).collect::<Vec<_>>() {
            let still = self.undone.iter().flat_map(|undone| undone.placed.values());
            let still = still.chain(self.history.placed.values()).map(|placed| placed.id);
            let still: BTreeSet<BatchId> = still.collect();
            let gone = undone.placed.values().map(|placed| placed.id);
            self.history.dropped.extend(gone.filter(|id| !still.contains(id)));
        }
    }

    /// Restores the batches of the truncations that recovery shows were not durable.
    pub fn resolve_truncations(&mut self, number: PartitionNumber, log: &Log) {
        if self.history.blurred {
            return self.undone.clear();
        }
        let view = log.partition(number).expect("it is known");
        let (start, end) = (view.log_start.0, view.log_end.0);
        let last = log.epoch_end(number, LeaderEpoch(i32::MAX)).map_or(-1, |(epoch, _)| epoch.0);
        while let Some(undone) = self.undone.pop() {
            // The log may no longer know the epochs below its start offset.
            let before = self.history.placed.range(..undone.end).next_back();
            let before = before.filter(|(_, placed)| placed.end > start);
            let ends_there = end == undone.end
                && match undone.restart {
                    true => start == end,
                    // The durable part of the earlier log may end at the same offset.
                    false => {
                        let same = |(_, placed): (_, &Placed)| placed.leader_epoch == last;
                        end < undone.high_watermark || before.map_or(start == end, same)
                    }
                };
            if last >= undone.leader_epoch || ends_there {
                self.undone.push(undone);
                break;
            }
            log::trace!("{number:?} was not truncated to {}", undone.end);
            let (history, from) = (&mut self.history, undone.from());
            history.placed.retain(|base, _| *base < from);
            history.acked.retain(|base, _| *base < from);
            history.served.retain(|base, _| *base < from);
            history.removed.retain(|base, _| *base < from);
            history.placed.extend(undone.placed);
            history.acked.extend(undone.acked);
            history.served.extend(undone.served);
            history.removed.extend(undone.removed);
            history.high_watermark = match undone.restart {
                true => undone.high_watermark,
                false => history.high_watermark.max(undone.high_watermark),
            };
        }
        self.settle(0);
    }
}

/// A log whose checkpoints are all damaged, and that keeps everything but what is truncated.
fn by_footers(seed: u64, bug: Bug) -> Result<Tally, Violation> {
    crate::log_tests::random(seed, |plan| {
        *plan = Plan { bug, no_checkpoints: true, truncates: true, ..plan.clone() };
        (plan.retention, plan.resend_at_start) = (false, false);
        plan.faults = Default::default();
        plan.slots = 200;
    })
}

#[test]
fn truncations_hold_when_the_log_is_recovered_from_footers() {
    seeds("truncations_hold_when", 60, |seed| by_footers(seed, Bug::None));
}

/// A footer that recovery has rebuilt knows only the truncations in its own slot.
#[test]
fn an_old_hole_in_a_rebuilt_footer_hides_nothing() {
    for seed in [114, 226, 304, 317] {
        assert_eq!(by_footers(seed, Bug::None).err(), None, "seed {seed}");
    }
}

#[test]
fn the_newest_slot_is_not_overwritten_first_if_it_holds_only_a_truncation() {
    assert_eq!(by_footers(283, Bug::None).err(), None);
}

#[test]
fn a_stale_tail_resurrected_by_footers_is_found() {
    let checkers = &["OrderKept", "CommittedStays", "AckedIsDurable"];
    must_find("ResurrectByFooters", checkers, |seed| by_footers(seed, Bug::ResurrectByFooters));
}

#[test]
fn records_behind_an_old_hole_are_found() {
    let checkers = &["OrderKept", "CommittedStays", "AckedIsDurable"];
    must_find("HideByHoles", checkers, |seed| by_footers(seed, Bug::HideByHoles));
}

/// Cuts power during the first write to a slot that a truncation has freed. The slot may then keep
/// its old header, with old records after the new ones.
fn torn_reuse(seed: u64, bug: Bug) -> Result<Tally, Violation> {
    let plan = Plan::small(&mut Rng::new(seed));
    let (partitions, value_bytes_max) = (2, 2_000);
    let plan = Plan { bug, partitions, value_bytes_max, flush_cap: None, ..plan };
    let mut run = LogRun::new(seed, plan);
    let [old, new] = [1, 2].map(PartitionNumber);
    for (number, lane, bytes) in
        [(old, RetentionClass::Short, -1), (new, RetentionClass::Long, 20_000)]
    {
        let retention = Retention { bytes, ..Retention::FOREVER };
        let policy = Policy { lane, ..Policy::new(retention, Cleanup::DELETE) };
        run.partitions.get_mut(&number).expect("it is known").policy = policy;
    }
    run.boot()?;
    for _ in 0..4 {
        run.append_some(old)?;
    }
    run.quiesce()?;
    let slot_bytes = u64::from(run.plan.slot_bytes);
    let (at, _) = *run.disk.written.last().expect("something was written");
    let slot = at / slot_bytes * slot_bytes;
    run.partitions.get_mut(&old).expect("it is known").producer.begin_new_epoch();
    run.truncate_to(old, 0, false)?;
    run.quiesce()?;
    // Recovery seals the slot.
    run.kill();
    run.boot()?;
    for _ in 0..200 {
        run.append_some(new)?;
        while run.disk.outstanding() > 0 {
            if run.disk.flash.pending_ranges().iter().any(|(at, _)| *at == slot) {
                run.crash();
                run.boot()?;
                run.audit_all()?;
                return Ok(run.tally());
            }
            run.step()?;
        }
        let (now, log) = (run.world.now, run.log.as_mut().expect("it is open"));
        log.expire(now, None);
        log.checkpoint(now);
        run.pump()?;
        run.quiesce()?;
    }
    panic!("the slot is never used again")
}

#[test]
fn truncations_hold_when_the_reuse_of_their_slot_is_torn() {
    seeds("truncations_hold_when_the_reuse_of", 40, |seed| torn_reuse(seed, Bug::None));
}

#[test]
fn records_resurrected_from_freed_slots_are_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    must_find("SalvageFreed", checkers, |seed| torn_reuse(seed, Bug::SalvageFreed));
}
