//! Tells a persistent query's past from its present, and lists its alarms.
//!
//! A new alarm is in its history until it has read all that was stored when it was created, which
//! includes the results that other queries derive from that.

use std::ops::Range;

use super::{Output, Processor, Task};
use crate::alarms::{Alarms, CLEARED_FOR_MS, CLEARED_MAX};
use crate::catalog::{Progress, Start};
use crate::engine::{Provenance, SLACK_MS, Tense};
use crate::run::clock::{LONG_AGO, TRANSIT_MS};
use weir_client::{Client, gateway_slot};

/// A merge is taken to be complete once none of its readings has arrived for this long.
pub const MERGE_PAUSE_MS: i64 = 5_000;

/// A silence that began this long before its alarm was created is that of a removed device.
const GONE_AFTER_MS: i64 = 86_400_000;

/// The longest wait for the windows of the history that only a timer can close.
const WINDOWS_WAIT_MS_MAX: i64 = 300_000;

/// The interval at which a silence alarm checks which gateways are in the site.
const SITE_CHECK_MS: i64 = 500;

/// A silence alarm saves its clock this often in its duration, even if no record arrives. The time
/// since the last save counts as an outage after a power cut.
const SAVES_PER_DURATION: i64 = 8;

/// Times are uptimes, unless their name ends in `_ms`.
#[derive(Default)]
pub(super) struct Past {
    created_ms: Option<i64>,
    has_history: bool,
    /// Whether `SINCE` has asked for the results of the history.
    wants_history: bool,
    current: Option<Vec<i64>>,
    is_in_history: bool,
    /// The time at which all records of the history had been read.
    read_at: Option<i64>,
    /// Changes that merged readings have caused are held until then.
    held_until: i64,
    /// The time of the commit from which the task has started, by its own clock.
    saved: i64,
    /// A bit for each gateway that is in the site, and the time at which that was checked.
    serving: Option<(u16, i64)>,
}

impl Task {
    /// Tells the task of a persistent query where that has started, and how far it has come.
    pub fn resume(&mut self, start: &Start, progress: &Progress) {
        let Processor { plan, clock, .. } = &self.processor;
        self.past = Past {
            created_ms: start.created_ms,
            has_history: start.history_count() > 0,
            wants_history: start.since_ms.is_some(),
            current: start.current.clone(),
            is_in_history: progress.is_in_history && plan.alarm.is_some(),
            held_until: clock.moment().uptime + MERGE_PAUSE_MS,
            saved: progress.clock.map_or(LONG_AGO, |it| it.now),
            ..Past::default()
        };
    }

    /// Brings a list of its alarms up to date, if [`Task::has_alarm_news`].
    pub fn list_alarms(&mut self, list: &mut Alarms) {
        let Processor { state, plan, clock, .. } = &mut self.processor;
        let (now, (raised, count, ended)) = (clock.moment().wall, state.list_alarms());
        list.cleared.retain(|old| {
            old.cleared_ms.is_some_and(|at| now - at < CLEARED_FOR_MS)
                && ended.iter().all(|it| it.sensor != old.sensor)
        });
        list.cleared.splice(..0, ended);
        list.cleared.truncate(CLEARED_MAX);
        (list.raised, list.raised_count, list.is_known) = (raised, count, true);
        for alarm in list.cleared.iter_mut().filter(|it| it.cleared_ms.is_none()) {
            (alarm.is_silence, alarm.cleared_ms) = (plan.watches_silence(), Some(now));
        }
        list.raised.iter_mut().for_each(|it| it.is_silence = plan.watches_silence());
    }

    pub fn has_alarm_news(&self) -> bool {
        self.processor.state.raised().has_news() && !self.past.is_replaying()
    }

    /// Whether a silence timer runs.
    pub fn awaits_readings(&self) -> bool {
        let Processor { plan, state, .. } = &self.processor;
        plan.watches_silence() && plan.clock_runs && state.next_due() < i64::MAX
    }

    /// Whether a restart would take too much of a silence for an outage.
    pub fn has_outrun(&self, committed: &Progress) -> bool {
        let Processor { plan, clock, .. } = &self.processor;
        let interval = plan.alarm.as_ref().map_or(0, |it| it.duration() / SAVES_PER_DURATION);
        let now = clock.at(clock.moment().uptime);
        self.awaits_readings() && committed.clock.is_some_and(|it| now - it.now >= interval)
    }

    /// Notes the uptimes between which this gateway was last cut off from its site.
    pub fn note_cut(&mut self, cut: Range<i64>) {
        let Processor { plan, state, clock, .. } = &mut self.processor;
        if plan.watches_silence() {
            state.outages_mut().note_cut(clock.at(cut.start)..clock.at(cut.end), self.past.saved);
        }
    }

    /// Finds out which gateways are in the site, if a silence alarm depends on that.
    pub(super) async fn check_site(&mut self, client: &Client) {
        let Processor { plan, clock, .. } = &self.processor;
        let now = clock.moment().uptime;
        if plan.watches_silence()
            && plan.is_persistent()
            && plan.expects_merges
            && self.past.serving.is_none_or(|(_, at)| now - at >= SITE_CHECK_MS)
            && let Ok(cluster) = client.cluster(Some(&[])).await
        {
            let bits = cluster.brokers.keys().map(|node| 1_u16 << gateway_slot(*node));
            self.past.serving = Some((bits.fold(0, |all, bit| all | bit), now));
        }
    }

    /// Classifies the next record of a cursor.
    pub(super) fn provenance(&mut self, index: usize, is_merged: bool) -> Provenance {
        let (Processor { plan, state, clock, .. }, past) = (&mut self.processor, &mut self.past);
        let cursor = &self.inputs.cursors()[index];
        if !plan.is_persistent() || plan.inputs[cursor.input()].is_lookup {
            return Provenance::default();
        }
        let (position, stamp) = (cursor.position(), cursor.timestamp());
        let is_stored = position.offset < position.history_end;
        let is_over = is_stored && past.current.as_ref().is_some_and(|it| !it.contains(&stamp));
        let is_derived = self.inputs.is_fed(cursor.input()) && Some(stamp) <= past.created_ms;
        past.has_history |= is_derived;
        let tense = match past.tense() {
            _ if is_over || cursor.is_past() => Tense::Past,
            // Even a new record can close windows of the history.
            tense if is_stored || is_derived || past.has_history && plan.delay() > 0 => tense,
            _ => Tense::Present,
        };
        if is_merged || tense == Tense::Past {
            past.held_until = clock.moment().uptime + MERGE_PAUSE_MS;
        }
        let gateway = if plan.watches_silence() { cursor.gateway() } else { 0 };
        state.outages_mut().note_reading(gateway);
        Provenance { tense, gateway }
    }

    /// Prepares the timers of an alarm. Returns false if the turn must end first.
    pub(super) fn before_timers(&mut self, output: &mut dyn Output) -> bool {
        self.processor.provenance = Provenance { tense: self.past.tense(), gateway: 0 };
        let Processor { plan, state, clock, .. } = &mut self.processor;
        let Some(alarm) = plan.alarm.as_ref().filter(|_| plan.is_persistent()) else { return true };
        let (moment, horizon) = (clock.moment(), self.inputs.horizon());
        if let Some((serving, _)) = self.past.serving {
            state.outages_mut().note_serving(serving, clock.at(moment.uptime));
        }
        state.outages_mut().expire(alarm.duration() + alarm.delay, clock.at(horizon));
        if state.raised().has_news() && !self.repeat(output, &|it| it.date_alarm(moment.wall)) {
            return false;
        }
        if self.past.is_in_history && self.past.read_at.is_none() && horizon > LONG_AGO {
            let before = self.gone_before();
            if !self.repeat(output, &|steps| steps.expire_before(before)) {
                return false;
            }
            self.past.read_at = Some(moment.uptime);
        }
        true
    }

    /// Emits the held changes that no old reading can undo any more. Returns false if the turn must
    /// end first.
    pub(super) fn after_timers(&mut self, output: &mut dyn Output) -> bool {
        let (Processor { plan, state, clock, .. }, past) = (&self.processor, &self.past);
        let now = clock.moment().uptime;
        let is_due = if past.is_in_history {
            let wait = plan.delay().min(WINDOWS_WAIT_MS_MAX) + SLACK_MS + 2 * TRANSIT_MS;
            let has_windows =
                plan.delay() > 0 && past.has_history && Some(state.next_due()) < past.created_ms;
            past.read_at.is_some_and(|at| !has_windows || now >= at + wait)
        } else {
            // A query that reads the results of windows has a horizon that is far behind.
            let has_read_all = || self.inputs.cursors().iter().all(|it| it.is_at_end());
            state.first_held().is_some()
                && now >= past.held_until
                && (self.inputs.horizon() >= past.held_until || has_read_all())
        };
        if !is_due {
            return true;
        }
        let before = self.gone_before();
        if !self.repeat(output, &|steps| steps.release_next(before)) {
            return false;
        }
        if self.past.is_replaying() {
            self.processor.state.raised_mut().forget_ended();
        }
        self.past.is_in_history = false;
        true
    }

    fn gone_before(&mut self) -> i64 {
        let is_judged = self.past.tense() == Tense::History && self.past.has_history;
        let latest = if self.processor.plan.clock_runs { i64::MAX } else { self.inputs.times().1 };
        let created = self.past.created_ms.filter(|_| is_judged);
        created.map_or(i64::MIN, |created| created.min(latest) - GONE_AFTER_MS)
    }
}

impl Past {
    pub fn is_in_history(&self) -> bool {
        self.is_in_history
    }

    /// The tense of the history, and of timers while it lasts.
    pub fn tense(&self) -> Tense {
        if self.is_in_history && !self.wants_history { Tense::History } else { Tense::Present }
    }

    /// Whether its alarms follow the history, and may be over.
    fn is_replaying(&self) -> bool {
        self.is_in_history && self.wants_history
    }
}
