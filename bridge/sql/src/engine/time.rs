//! Closes windows, joined rows and waiting alarms by the [`Clock`] of their key.
//!
//! A reading first closes whatever its key's clock would have closed by the time that it arrived.
//! Timers do the same for keys without new readings, and only up to a time by which everything has
//! been read. So a query that runs late writes the rows that it would have written on time.
//!
//! | a reading that would be late | is |
//! |---|---|
//! | merged after a cut | set aside, since the row of its window has been written |
//! | on a site, and no older than its sensor's last | set aside: a failover has held it up |
//! | stamped by the gateway, or right by its clock | taken: the key's clock was wrong |
//! | still far behind after a minute of late ones | taken: the sensor's clock was set back |
//! | any other | set aside |

use super::clock::{Clock, Patience, SLACK_MS, Sighting, Standing, UNKNOWN};
use super::merged::CUT_MS_MAX;
use super::state::{NEVER, clock_of};
use super::{END, Fate, Steps};
use crate::value::Value;

/// The most by which a reading's time may differ from its arrival, and still be punctual.
pub const PUNCTUAL_MS: i64 = 5_000;

/// A sensor starts over after this many late readings in a row, over at least this time.
const SET_BACK_AFTER: (u16, i64) = (3, 60_000);

/// On a site, a reading of a sensor that a clock does not know may have been held up for this long.
const HELD_UP_MS_MAX: i64 = 60_000;

/// A key without open entries is remembered for this many times their length, so that a straggler
/// is late instead of starting its window again.
const REMEMBERED_SPANS: i64 = 100;

/// With `CLOCK='RECORDS'`, the interval at which a key that has stopped looks for later records.
const RECHECK_MS: i64 = 2_000;

/// A timer may be this late, which saves moving it for every reading.
const TIMER_TOLERANCE_MS: i64 = 250;

/// The one sensor of an alarm's clock, and of the rows that other entries release.
const ONLY: u32 = 1;

impl Steps<'_> {
    /// Moves a key's clock to a row's time. The row would be late from `late_from` on. Returns the
    /// time up to which entries are closed for it, or `None` if it is from the future.
    pub(super) fn keep_time(&mut self, key: &[u8], time: i64, late_from: i64) -> Option<i64> {
        let is_alone =
            key[1] != b'J' && self.plan.grouping.as_ref().is_some_and(|it| it.is_per_key);
        let is_strict = !self.is_released && !self.plan.is_patient();
        if is_alone
            && is_strict
            && let Some(seen) = self.advance(key, (time, late_from))
        {
            return Some(seen);
        }
        let (new, (timer, stored)) = (self.sighting, self.state.entry(key).unwrap_or((NEVER, &[])));
        if let Some(closed) = Clock::unchanged_by(stored, &new, (time, late_from)) {
            return Some(closed);
        }
        let (mut clock, patience) = (Clock::read(stored), self.patience(key));
        if clock.contradicts(&new) && !self.plan.is_patient() {
            self.fate = Fate::Future;
            return None;
        }
        if new.is_merged && clock.closed() == i64::MIN {
            clock.note_closed(self.forgotten());
        }
        let mut last = clock.last(&new);
        if let Some((last_time, gap)) = last.filter(|_| is_alone && is_strict) {
            let idle = if self.plan.clock_runs { (gap - SLACK_MS).max(0) } else { 0 };
            self.close_until(key, &mut clock, last_time + idle);
            if clock.first_due() == NEVER && gap > patience.span * REMEMBERED_SPANS {
                (clock, last) = (Clock::default(), None);
            }
        } else if is_strict
            && self.plan.clock_runs
            && timer <= new.frontier
            && !self.follows_outer_join(key)
        {
            let is_over = |it: &Clock, due| it.reaches(due, patience) <= new.frontier;
            self.close_while(key, &mut clock, &is_over);
        }
        let mut own = last.map_or(i64::MIN, |(time, _)| time);
        let mut seen = if is_strict { clock.closed().max(own) } else { clock.closed() };
        if self.is_released {
            seen = i64::MIN;
        } else if late_from <= seen
            && !new.is_merged
            && self.start_over(key, &mut clock, (time, late_from), seen)
        {
            (own, seen) = (i64::MIN, clock.closed());
        }
        if time > own && (late_from > seen || is_alone) {
            clock.set(&new, time);
        }
        if is_alone && is_strict {
            self.close_until(key, &mut clock, time);
        }
        clock.note_first_due(clock.first_due().min(late_from.max(seen)));
        if !is_alone {
            clock.note_passed(new.at, patience);
        }
        let wanted = clock.reaches(clock.first_due(), patience);
        let is_moved = wanted.saturating_add(TIMER_TOLERANCE_MS) < timer;
        self.store(key, &clock, if is_moved { timer.min(new.at) } else { timer });
        Some(seen)
    }

    /// The usual case of [`Self::keep_time`] for a key with one sensor, with a single lookup.
    fn advance(&mut self, key: &[u8], times: (i64, i64)) -> Option<i64> {
        let (new, patience) = (&self.sighting, self.patience(key));
        self.meter.overrun().is_none().then_some(())?;
        self.state.overwrite(key, |timer, stored| {
            let earliest = timer.saturating_sub(TIMER_TOLERANCE_MS);
            Clock::advance(stored, new, times, (earliest, patience))
        })
    }

    /// Decides whether a late row shows that a clock was wrong, and if so, forgets that clock.
    fn start_over(
        &mut self,
        key: &[u8],
        clock: &mut Clock,
        (time, late_from): (i64, i64),
        seen: i64,
    ) -> bool {
        let new = self.sighting;
        let (count, lasted) = clock.note_late(&new);
        let is_held_up = self.plan.expects_merges
            && match clock.last(&new) {
                Some((last, _)) => last <= time,
                None => seen.saturating_sub(late_from) <= HELD_UP_MS_MAX,
            };
        let is_right = !is_held_up
            && (new.standing == Standing::Exact
                || new.standing == Standing::Punctual && seen > new.stamp + PUNCTUAL_MS);
        // If the timestamps are the sensor's own, one old straggler makes the late readings span a
        // minute. But at that pace, the next reading is on time.
        let is_catching_up = || {
            time.abs_diff(new.stamp) <= PUNCTUAL_MS as u64
                && seen.saturating_sub(time) <= lasted / i64::from(count - 1)
        };
        if !is_right && (count < SET_BACK_AFTER.0 || lasted < SET_BACK_AFTER.1 || is_catching_up())
        {
            return false;
        }
        let has_others = clock.remove(new.sensor);
        if !has_others || new.standing == Standing::Exact || is_right && late_from <= clock.closed()
        {
            self.close_until(key, clock, END);
            *clock = Clock::default();
        }
        true
    }

    /// Returns the latest time of an alarm's entry, and the time since that row arrived.
    pub(super) fn alarm_time(&self, entry: &[u8]) -> Option<(i64, i64)> {
        self.clock(&clock_of(entry)?).0.last(&Sighting { sensor: ONLY, ..self.sighting })
    }

    /// Sets the clock of an alarm's entry, whose timer then fires it.
    pub(super) fn set_alarm_time(&mut self, entry: &[u8], time: i64, stamp: i64) {
        let (Some(key), mut clock) = (clock_of(entry), Clock::default()) else { return };
        let new = Sighting { sensor: ONLY, standing: Standing::Exact, stamp, ..self.sighting };
        clock.set(&new, time);
        let timer = self.state.due(&key).unwrap_or(NEVER).min(new.at);
        self.store(&key, &clock, timer);
    }

    /// Handles the first timer that is due by `horizon`, and returns false if there is none.
    /// `latest` is the latest time in any partition.
    pub fn tick(mut self, horizon: i64, latest: i64) -> bool {
        let Some((timer, key)) = self.state.first_timer().filter(|it| it.0 <= horizon) else {
            return false;
        };
        let ((mut clock, _), patience) = (self.clock(&key), self.patience(&key));
        let Some((due, entry)) = self.state.first_of(&key) else {
            let expiry = clock.last_arrival() + patience.span * REMEMBERED_SPANS;
            match expiry > timer && self.may_remember(&key, &clock) {
                true => self.state.set_timer(&key, expiry),
                false => self.forget(&key, &clock),
            }
            return true;
        };
        let wanted = clock.reaches(due, patience) + self.postponement(&entry, clock.last_arrival());
        if wanted > timer || !self.plan.clock_runs && due > latest.max(clock.latest()) {
            self.state.set_timer(&key, if wanted > timer { wanted } else { horizon + RECHECK_MS });
        } else if self.follows_outer_join(&key)
            && let Some((due, joined)) = self.state.first_joined(due - patience.span..due)
        {
            // A row that still waits for a partner belongs in this window if it finds none.
            self.close_early((due, &joined), due, due);
            return true;
        } else {
            (self.sighting.at, self.sighting.is_merged) = (timer, clock.has_merged());
            self.close(&entry, due);
            clock.note_closed(due);
        }
        let first_due = self.state.first_of(&key).map_or(NEVER, |(due, _)| due);
        if first_due != due || clock.first_due() < due {
            clock.note_first_due(first_due);
            self.store(&key, &clock, self.state.due(&key).unwrap_or(timer));
        }
        true
    }

    /// Closes the first entry that is due by `time`, whatever its clock shows, and returns false if
    /// there is none. Alarms are raised only up to `now`.
    pub fn force(mut self, time: i64, now: i64) -> bool {
        let Some((due, entry)) = self.state.first_due().filter(|it| it.0 <= time) else {
            return false;
        };
        self.close_early((due, &entry), time, now);
        true
    }

    fn close_early(&mut self, (due, entry): (i64, &[u8]), time: i64, now: i64) {
        let clock = clock_of(entry).map(|key| (self.clock(&key), key));
        self.sighting.at = clock.as_ref().map_or(0, |((clock, _), _)| clock.last_arrival());
        self.sighting.is_merged = clock.as_ref().is_some_and(|((clock, _), _)| clock.has_merged());
        match entry[0] {
            b'H' | b'Z' if due > now => _ = self.state.remove(entry),
            _ => self.close(entry, due),
        }
        if let Some(((mut clock, timer), key)) = clock {
            clock.note_closed(due);
            match self.state.first_of(&key).is_some()
                || time < END && self.may_remember(&key, &clock)
            {
                true => self.store(&key, &clock, timer),
                false => self.forget(&key, &clock),
            }
        }
    }

    /// Gives clocks to the entries that were stored when one time served all keys. Everything up to
    /// `closed` had been emitted, and the time was `latest`.
    pub fn adopt(mut self, (closed, latest): (i64, i64), at: i64) {
        for key in self.state.missing_clocks() {
            let mut clock = Clock::default();
            clock.set(&Sighting { sensor: UNKNOWN, at, ..Sighting::default() }, latest);
            clock.note_closed(closed);
            clock.note_first_due(closed);
            self.store(&key, &clock, i64::MIN);
        }
    }

    #[inline]
    fn close_until(&mut self, key: &[u8], clock: &mut Clock, time: i64) {
        if clock.first_due() <= time {
            self.close_while(key, clock, &|_, due| due <= time);
        }
    }

    fn close_while(
        &mut self,
        key: &[u8],
        clock: &mut Clock,
        is_over: &dyn Fn(&Clock, i64) -> bool,
    ) {
        while self.meter.overrun().is_none() {
            let first = self.state.first_of(key);
            clock.note_first_due(first.as_ref().map_or(NEVER, |(due, _)| *due));
            let Some((due, entry)) = first.filter(|(due, _)| is_over(clock, *due)) else { break };
            let own = std::mem::replace(&mut self.sighting.is_merged, clock.has_merged());
            self.close(&entry, due);
            self.sighting.is_merged = own;
            clock.note_closed(due);
        }
    }

    /// Removes an entry, and passes its row to the next step, for which it is never late.
    pub(super) fn close(&mut self, key: &[u8], due: i64) {
        let Some(value) = self.state.remove(key) else { return };
        let (before, mark) = ((self.sighting, self.is_released, self.fate), self.meter.mark());
        let Sighting { at, is_merged, .. } = self.sighting;
        self.sighting = Sighting {
            sensor: ONLY,
            stamp: due.clamp(0, END / 2),
            at,
            is_merged,
            ..Sighting::default()
        };
        self.is_released = true;
        let mut row = vec![Value::Null; self.plan.slots.len()];
        match key[0] {
            b'J' => self.expire_pair(key, &value, &mut row),
            b'L' => self.release_row(&value, &mut row),
            b'H' | b'Z' => self.raise_waiting(key, &value, &mut row),
            _ => self.close_group(key, &value),
        }
        (self.sighting, self.is_released, self.fate) = before;
        self.meter.release_to(mark);
    }

    fn follows_outer_join(&self, clock: &[u8]) -> bool {
        clock[1] != b'J' && self.plan.pairing.as_ref().is_some_and(|it| it.is_outer != [false; 2])
    }

    fn may_remember(&self, key: &[u8], clock: &Clock) -> bool {
        (!clock.is_exact() || self.plan.expects_merges && !b"HZ".contains(&key[1]))
            && self.state.clock_bytes() < self.meter.state_bytes_max() / 4
    }

    fn patience(&self, key: &[u8]) -> Patience {
        let span = match key.get(1) {
            Some(b'J') => self.plan.pairing.as_ref().map(|pairing| pairing.span()),
            Some(b'W' | b'S') => self.plan.window().map(|window| window.span()),
            Some(b'A' | b'C' | b'P') => Some(CUT_MS_MAX / REMEMBERED_SPANS),
            _ => self.plan.alarm.as_ref().map(|alarm| alarm.duration() + alarm.delay),
        };
        Patience { span: span.unwrap_or(0), awaits_all: key.get(1) == Some(&b'J') }
    }

    /// Returns a clock and its timer.
    pub(super) fn clock(&self, key: &[u8]) -> (Clock, i64) {
        let (timer, bytes) = self.state.entry(key).unwrap_or((NEVER, &[]));
        (Clock::read(bytes), timer)
    }

    pub(super) fn store(&mut self, key: &[u8], clock: &Clock, timer: i64) {
        self.state.update(key, timer, self.meter, &mut |_, out| clock.write(out));
    }
}
