//! Lets time pass for a task: runs its timers, and tells the queries after it how far it has come.

use super::{Output, Processor, Task};
use crate::catalog::Progress;
use crate::engine::{END, Provenance, SLACK_MS, Steps};
use crate::plan::{Alarm, Mode};
use crate::run::clock::{Feed, LONG_AGO, TRANSIT_MS};
use crate::sql::ast::Trigger;

/// Both times are uptimes.
pub(super) struct Timers {
    /// Whether the state may have entries without a clock.
    lacks_clocks: bool,
    /// All results of what arrived before this have been emitted.
    emitted: i64,
    /// The same, for committed results.
    committed: i64,
}

impl Timers {
    pub fn new(progress: &Progress) -> Timers {
        let lacks_clocks = progress.clock.is_none() && progress.state_bytes > 0;
        Timers { lacks_clocks, emitted: LONG_AGO, committed: LONG_AGO }
    }
}

impl Task {
    /// Notes that all results so far are committed.
    pub fn note_committed(&mut self) {
        self.timers.committed = self.timers.emitted;
    }

    pub fn feed(&self) -> Feed {
        let plan = &self.processor.plan;
        let delay = if plan.is_timed() { plan.delay() + SLACK_MS + TRANSIT_MS } else { 0 };
        self.processor.clock.feed((self.timers.committed - delay).max(LONG_AGO))
    }

    /// Completes the state once all of it has been loaded.
    pub fn finish_loading(&mut self) {
        if std::mem::take(&mut self.timers.lacks_clocks) {
            let (it, times) = (&mut self.processor, self.inputs.times());
            it.meter.start();
            let now = it.clock.at(it.clock.moment().uptime);
            Steps::new(&it.plan, &mut it.state, &it.meter, &mut |_| {}).adopt(times, now);
        }
    }

    /// Closes the entries of keys that have stopped, or all of them at the end of a `SELECT`.
    /// Returns false if the turn must end first.
    pub(super) fn run_timers(&mut self, output: &mut dyn Output) -> bool {
        if !self.before_timers(output) {
            return false;
        }
        let Processor { clock, state, plan, .. } = &self.processor;
        let (horizon, (_, latest)) = (self.inputs.horizon(), self.inputs.times());
        if plan.mode == Mode::Bounded {
            let (now, is_over) = (latest.max(clock.moment().wall), self.has_read_all());
            return !is_over
                || state.next_due() > END
                || self.repeat(output, &|it| it.force(END, now));
        }
        // Silence goes by timestamps, which may be far from the times in payloads.
        let stamps = self.inputs.cursors().iter().map(|cursor| cursor.timestamp());
        let latest = match (&plan.alarm, plan.delay()) {
            (Some(Alarm { trigger: Trigger::Silence(_), .. }), 0) => {
                stamps.max().filter(|it| *it >= 0).unwrap_or(latest)
            }
            _ => latest,
        };
        let until = clock.at(horizon - TRANSIT_MS);
        let is_done =
            state.next_timer() > until || self.repeat(output, &|it| it.tick(until, latest));
        let is_done = is_done && self.after_timers(output);
        if is_done {
            self.timers.emitted = horizon;
        }
        is_done
    }

    /// Timers wait for the end of a backlog. If its stopped keys would fill the state before then,
    /// this closes the entries that all partitions have left behind.
    pub(super) fn make_room(&mut self, output: &mut dyn Output) -> bool {
        let it = &self.processor;
        if it.state.counted_bytes() > it.meter.state_bytes_max() / 2
            && !it.plan.reads_latest
            && let Some(time) = self.inputs.backlog_time()
            && let time = time.min(it.clock.moment().wall)
            && it.state.next_due() <= time
        {
            self.processor.provenance = Provenance { tense: self.past.tense(), gateway: 0 };
            return self.repeat(output, &|steps| steps.force(time, time));
        }
        !output.is_full()
    }

    /// Takes a step until it has nothing to do. Returns false if the turn must end first.
    pub(super) fn repeat(
        &mut self,
        output: &mut dyn Output,
        step: &dyn Fn(Steps<'_>) -> bool,
    ) -> bool {
        while !output.is_full() {
            self.processor.meter.start();
            if !self.processor.start_applying(0) {
                return false;
            }
            let counters = self.processor.counters;
            let has_fired = self.processor.step(step, output);
            let steps = self.processor.meter.spent();
            if let Some(reason) = self.processor.forgive_excess(counters) {
                output.drop_result(&reason, &self.processor.meter);
                self.processor.counters.unreadable += 1;
            }
            if self.overrun().is_some() {
                return false;
            }
            self.processor.is_applying = false;
            if !has_fired {
                return true;
            }
            if self.slice.is_over(steps) {
                break;
            }
        }
        false
    }
}
