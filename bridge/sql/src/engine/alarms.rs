//! Raises and clears the alarm of each result key, by a condition or by silence.
//!
//! Stored and merged readings arrive long after they were measured, so the next one may already
//! undo a change that they cause. Such a change is held back until all of them have been read.
//!
//! | held change | event | outcome |
//! |---|---|---|
//! | none | a new reading changes the alarm | its row is emitted |
//! | none | an old reading changes it | the change is held |
//! | any | a reading undoes it | both rows are emitted as past, so nothing acts on them |
//! | any | no old readings are left | its row is emitted |

use super::codec::{self, Reader, put, put_integer};
use super::raised::{Details, UNLISTED};
use super::state::{CLOCK, NEVER, clock_of};
use super::{Fate, SLACK_MS, Steps, key_of};
use crate::eval::Row;
use crate::plan::{ALARM, Alarm};
use crate::sql::ast::Trigger;
use crate::value::Value;
use weir_value::sensor::Role;

/// The flags in the last byte of a held change.
const RAISES: u8 = 1;
const IS_MERGED: u8 = 2;

/// Whether anything may act on the results of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tense {
    #[default]
    Present,
    /// It is older than its query, and a later row may show that it is over.
    History,
    /// It describes an alarm that was over before it became known.
    Past,
}

/// The facts about a row that only alarms need.
#[derive(Clone, Copy, Debug, Default)]
pub struct Provenance {
    pub tense: Tense,
    /// The [`weir_client::gateway_slot`] of the gateway that received it, or 0.
    pub gateway: u8,
}

#[derive(Clone, Copy)]
struct Transition {
    raises: bool,
    /// The time of its row, and the time by the gateway's clock.
    time: i64,
    since: i64,
}

impl Steps<'_> {
    pub(super) fn watch(&mut self, alarm: &Alarm, time: i64, row: &mut [Value<'_>]) {
        let meter = self.meter;
        let raised = codec::key(b'A', &key_of(self.plan, row, meter), meter);
        // No later row may follow to show that this one is over.
        let is_past = self.provenance.tense == Tense::Past && self.plan.grouping.is_none();
        if meter.overrun().is_some() || is_past {
            return;
        }
        let Trigger::Alarm { raise, clear } = &alarm.trigger else {
            return self.restart_timer(alarm, &raised, time, row);
        };
        // A new reading ends the history of its key.
        let is_new = !self.is_old() && !self.is_released;
        if is_new && self.held(&raised).is_some_and(|flags| flags & IS_MERGED == 0) {
            self.release(&sibling(b'U', &raised), i64::MIN, Tense::Present);
        }
        if alarm.hold > 0 {
            self.catch_up(&sibling(b'H', &raised));
        }
        let (is_raised, values) = (self.is_raised(&raised), Row::new(row, meter));
        let changes = match clear {
            Some(clear) if is_raised => clear.test(values),
            _ => raise.test(values).map(|holds| holds != is_raised),
        };
        // A row that makes the condition `NULL` says nothing about the alarm.
        let Some(changes) = changes.filter(|_| !self.is_stale(&raised)) else { return };
        if !is_raised && alarm.hold > 0 {
            self.follow(alarm, &sibling(b'H', &raised), changes, (time, row));
        } else if changes {
            self.change(&raised, !is_raised, time, row);
        } else if is_raised {
            self.complete_details(&raised, time, row);
        }
    }

    /// Ends the timer and the alarm of a sensor that is gone. Only the key of the row is filled.
    pub(super) fn retire(&mut self, time: i64, row: &[Value<'_>]) {
        let (plan, meter) = (self.plan, self.meter);
        let Some(alarm) = &plan.alarm else { return };
        let mut own: Vec<_> = row.iter().map(Value::borrowed).collect();
        for (group, slot) in plan.grouping.iter().flat_map(|it| &it.groups) {
            own[*slot] = group.eval(Row::new(row, meter));
        }
        let key = key_of(plan, &own, meter);
        // A constant key is shared by all sensors.
        if key.is_null() || plan.key.iter().all(|it| it.reads_only(&|_| false)) {
            return;
        }
        let raised = codec::key(b'A', &key, meter);
        if self.precedes_last_reading(alarm, &raised) || self.is_stale(&raised) {
            return;
        }
        self.stop_timer(&sibling(if plan.watches_silence() { b'Z' } else { b'H' }, &raised));
        if self.is_raised(&raised) {
            let was_released = std::mem::replace(&mut self.is_released, true);
            self.change(&raised, false, time, &mut own);
            self.is_released = was_released;
        }
    }

    /// Whether a row counts for the alarm. Wills, settings and commands are no sign of life.
    pub(super) fn counts(&self, row: &[Value<'_>]) -> bool {
        match self.sighting.role {
            Role::Reading => true,
            Role::Control => !self.plan.watches_silence() || self.plan.names_topic(row, self.meter),
            Role::Retirement => false,
        }
    }

    /// Emits the next change that is held, and returns false if there is none. A silence that began
    /// before `gone_before` is that of a device that was removed.
    pub fn release_next(mut self, gone_before: i64) -> bool {
        let Some(held) = self.state.first_held().cloned() else { return false };
        self.release(&held, gone_before, Tense::Present);
        true
    }

    /// Ends the first silence timer that was due before a time. Returns false if there is none.
    pub fn expire_before(mut self, time: i64) -> bool {
        let mut dues = self.state.due_after(None).take_while(|(due, _)| *due < time);
        let Some((due, key)) = dues.find(|(_, key)| key[0] == b'Z').cloned() else { return false };
        drop(dues);
        self.close(&key, due);
        self.stop_timer(&key);
        true
    }

    /// Raises the alarm of a key that has been silent, or whose condition has held, for its time.
    pub(super) fn raise_waiting<'a>(&mut self, key: &[u8], value: &'a [u8], row: &mut [Value<'a>]) {
        let Some(alarm) = &self.plan.alarm else { return };
        let mut reader = Reader(value);
        let time = reader.integer();
        row.fill_with(|| reader.value());
        self.change(&sibling(b'A', key), true, time + alarm.duration(), row);
    }

    /// The time by which outages have postponed a silence timer that was started at `at`.
    pub(super) fn postponement(&self, timer: &[u8], at: i64) -> i64 {
        let outages = self.state.outages();
        let (Some(alarm), b'Z', false) = (&self.plan.alarm, timer[0], outages.is_empty()) else {
            return 0;
        };
        let mut reader = Reader(self.state.get(timer).unwrap_or_default());
        reader.integer();
        self.plan.slots.iter().for_each(|_| drop(reader.value()));
        outages.postponement(at..at + alarm.duration(), reader.0.first().copied().unwrap_or(0))
    }

    fn restart_timer(&mut self, alarm: &Alarm, raised: &[u8], time: i64, row: &mut [Value<'_>]) {
        let (timer, duration, new) = (sibling(b'Z', raised), alarm.duration(), self.sighting);
        if new.is_merged && (self.precedes_last_reading(alarm, raised) || self.is_stale(raised)) {
            return;
        }
        let before = self.alarm_time(&timer);
        // The timer does not fire while the query is behind.
        if let Some((_, gap)) = before.filter(|(_, gap)| *gap > duration) {
            let at = self.clock(&clock_of(&timer).unwrap_or_default()).0.last_arrival();
            if !new.is_dated || gap > duration + self.postponement(&timer, at) {
                self.close(&timer, self.state.due(&timer).unwrap_or(new.stamp));
            }
        }
        if self.is_raised(raised) {
            self.change(raised, false, time, row);
        }
        // A producer's older record restarts the timer, but is not the key's last row.
        let newer = before.filter(|it| it.0 > new.stamp && !new.is_dated);
        let stamp = newer.map_or(new.stamp, |(newer, _)| newer);
        self.set_alarm_time(&timer, stamp, stamp);
        if newer.is_none() || self.state.get(&timer).is_none() {
            if !alarm.emits_clear {
                self.forget_oldest_alarms();
            }
            let gateway = [self.provenance.gateway];
            let rest = &gateway[..usize::from(gateway != [0])];
            self.keep_row(&timer, stamp + duration + alarm.delay + 1, (time, row), rest);
        }
    }

    /// Whether the current row is merged, and its key has had a newer one or has been retired.
    /// Nothing is lost with such a row, so it is not late.
    fn is_stale(&mut self, raised: &[u8]) -> bool {
        let may_remember = self.state.clock_bytes() < self.meter.state_bytes_max() / 4
            || self.state.get(&[&[CLOCK], raised].concat()).is_some();
        let fate = std::mem::replace(&mut self.fate, Fate::Taken);
        let is_stale = may_remember && self.is_overtaken(raised);
        self.fate = fate;
        is_stale
    }

    /// Whether the current row is merged, and older than the one that started a silence timer.
    fn precedes_last_reading(&self, alarm: &Alarm, raised: &[u8]) -> bool {
        if !self.sighting.is_merged || self.is_released || !self.plan.watches_silence() {
            return false;
        }
        let due = self.state.due(&sibling(b'Z', raised));
        let due = due.or_else(|| Some(Details::read(self.state.get(raised)?)?.since));
        due.is_some_and(|due| self.sighting.stamp < due - alarm.duration() - alarm.delay - 1)
    }

    /// Raises the alarm that a timer would have raised before the current row arrived.
    fn catch_up(&mut self, waiting: &[u8]) {
        if let Some((due, (time, gap))) = self.state.due(waiting).zip(self.alarm_time(waiting))
            && self.plan.clock_runs
            && due <= time + gap - SLACK_MS
        {
            self.close(waiting, due);
        }
    }

    /// Follows a condition that must hold for a time.
    fn follow(&mut self, alarm: &Alarm, waiting: &[u8], holds: bool, row: (i64, &[Value<'_>])) {
        let (time, row) = row;
        let since = self.state.get(waiting).map(|value| Reader(value).integer());
        if holds {
            if since.is_none() || self.alarm_time(waiting).is_none_or(|(last, _)| time > last) {
                self.set_alarm_time(waiting, time, self.sighting.stamp);
            }
            let since = since.unwrap_or(time);
            self.keep_row(waiting, since + alarm.hold + alarm.delay, (since, row), &[]);
            if time >= since + alarm.hold {
                self.close(waiting, time);
            }
        } else if since.is_some() {
            self.stop_timer(waiting);
        }
    }

    fn stop_timer(&mut self, entry: &[u8]) {
        self.remove(entry);
        self.remove(&clock_of(entry).unwrap_or_default());
    }

    fn keep_row(&mut self, key: &[u8], due: i64, (time, row): (i64, &[Value<'_>]), rest: &[u8]) {
        let meter = self.meter;
        self.state.update(key, due, meter, &mut |_, out| {
            put_integer(out, time);
            row.iter().for_each(|value| put(out, value, meter));
            out.extend_from_slice(rest);
        });
    }

    fn is_old(&self) -> bool {
        self.plan.is_persistent()
            && (self.provenance.tense != Tense::Present || self.sighting.is_merged)
    }

    /// The state that all rows so far have brought about, whether it has been emitted or not.
    fn is_raised(&self, raised: &[u8]) -> bool {
        self.held(raised).map_or_else(|| self.state.get(raised).is_some(), |it| it & RAISES != 0)
    }

    /// Returns the flags of the change that is held for an alarm.
    fn held(&self, raised: &[u8]) -> Option<u8> {
        self.state.first_held()?;
        self.state.get(&sibling(b'U', raised))?.last().copied()
    }

    fn change(&mut self, raised: &[u8], raises: bool, time: i64, row: &mut [Value<'_>]) {
        let (plan, held) = (self.plan, sibling(b'U', raised));
        // A released row is stamped with its due time, which may be that of a wrong clock.
        let is_misdated =
            self.is_released && plan.inputs[0].time.is_some() && !plan.watches_silence();
        let since = if is_misdated { self.sighting.at } else { self.sighting.stamp };
        let transition = Transition { raises, time, since };
        if self.state.get(&held).is_some() {
            self.release(&held, i64::MIN, Tense::Past);
            self.report(transition, Tense::Past, row);
        } else if self.is_old() && self.has_row(transition) {
            let mut rest = Vec::new();
            put_integer(&mut rest, since);
            rest.push(u8::from(raises) * RAISES + u8::from(self.sighting.is_merged) * IS_MERGED);
            self.keep_row(&held, NEVER, (time, row), &rest);
        } else {
            self.announce(raised, transition, row);
        }
    }

    /// Removes a held change, and emits its row.
    fn release(&mut self, held: &[u8], gone_before: i64, tense: Tense) {
        let Some(value) = self.state.remove(held) else { return };
        let (mut reader, raised) = (Reader(&value), sibling(b'A', held));
        let time = reader.integer();
        let mut row: Vec<_> = self.plan.slots.iter().map(|_| reader.value()).collect();
        let (since, flags) = (reader.integer(), value.last().copied().unwrap_or(0));
        let transition = Transition { raises: flags & RAISES != 0, time, since };
        let before = (self.sighting.is_merged, self.is_released);
        (self.sighting.is_merged, self.is_released) = (flags & IS_MERGED != 0, true);
        // A gateway of an earlier release may have made the change meanwhile.
        if tense == Tense::Past || transition.raises == self.state.get(&raised).is_some() {
            self.report(transition, Tense::Past, &mut row);
        } else if transition.raises && self.plan.watches_silence() && since < gone_before {
            self.report(transition, Tense::Past, &mut row);
            if self.has_row(Transition { raises: false, ..transition }) {
                self.state.put(&raised, NEVER, self.meter, UNLISTED);
            }
        } else {
            self.announce(&raised, transition, &mut row);
        }
        (self.sighting.is_merged, self.is_released) = before;
    }

    /// Emits a change, and adds the alarm to those that are raised or removes it.
    fn announce(&mut self, raised: &[u8], transition: Transition, row: &mut [Value<'_>]) {
        if transition.raises {
            row[ALARM] = Value::Bool(true);
            let details = self.details((transition.since, transition.time), row);
            self.report(transition, Tense::Present, row);
            let is_needed = self.plan.is_persistent()
                || !self.plan.watches_silence()
                || self.has_row(Transition { raises: false, ..transition });
            if is_needed {
                self.state.put(raised, NEVER, self.meter, &details);
            }
        } else {
            let was_past = self.state.get(raised) == Some(UNLISTED);
            self.report(transition, if was_past { Tense::Past } else { Tense::Present }, row);
            if self.meter.overrun().is_none() {
                self.state.end_alarm(raised);
            }
        }
    }

    fn has_row(&self, transition: Transition) -> bool {
        transition.raises || self.plan.alarm.as_ref().is_some_and(|alarm| alarm.emits_clear)
    }

    fn report(&mut self, transition: Transition, tense: Tense, row: &mut [Value<'_>]) {
        if self.has_row(transition) {
            let before = std::mem::replace(&mut self.provenance.tense, tense);
            row[ALARM] = Value::Bool(transition.raises);
            self.project(transition.time, row);
            self.provenance.tense = before;
        }
    }
}

/// Returns the key of another step's entry for the same result key.
fn sibling(step: u8, key: &[u8]) -> Vec<u8> {
    [&[step], &key[1..]].concat()
}
