//! Aggregates rows by group, in windows or without one.

use super::codec::{Reader, put, put_integer};
use super::state::{CLOCK, NEVER};
use super::{END, Fate, Steps};
use crate::eval::{Accumulator, Aggregate, Row};
use crate::meter::Meter;
use crate::plan::{Grouping, Mode, Plan, WINDOW_END, WINDOW_START, Window};
use crate::sql::ast::Shape;
use crate::value::Value;

/// The length of a window's key before its group.
const WINDOW_PREFIX: usize = 9;

impl Steps<'_> {
    pub(super) fn group(&mut self, grouping: &Grouping, time: i64, row: &[Value<'_>]) {
        let (mut key, meter) = (Vec::with_capacity(64), self.meter);
        match grouping.window.map(|window| window.shape) {
            Some(Shape::Hopping { .. } | Shape::Calendar { .. }) => key.resize(WINDOW_PREFIX, b'W'),
            Some(Shape::Session { .. }) => key.push(b'S'),
            None => key.push(b'G'),
        }
        for (group, _) in &grouping.groups {
            put(&mut key, &group.eval(Row::new(row, meter)).normalized(), meter);
        }
        let Some(Window { shape, grace }) = grouping.window else {
            return self.add_to_group(grouping, &key, (time, row));
        };
        let (mut start, size, advance) = match shape {
            Shape::Session { gap } => {
                return match self.keep_time(&[&[CLOCK], &key[..]].concat(), time, time + grace + 1)
                {
                    Some(seen) if time + grace < seen => self.fate = Fate::Late,
                    Some(_) => self.add_to_session(grouping, key, (gap, grace), (time, row)),
                    None => {}
                };
            }
            Shape::Hopping { size, advance } => {
                ((time - size).div_euclid(advance) * advance + advance, size, advance)
            }
            Shape::Calendar { period, zone } => {
                let [start, end] = period.bounds(zone, time);
                let size = end.max(time + 1) - start.min(time);
                (start.min(time), size, size)
            }
        };
        // The clock's key ends like the window's, and its start is overwritten below.
        key[WINDOW_PREFIX - 2] = CLOCK;
        let clock = &key[WINDOW_PREFIX - 2..];
        let Some(seen) = self.keep_time(clock, time, start + size + grace) else { return };
        let hops = (size / advance) as usize;
        while start <= time && meter.overrun().is_none() {
            let due = start + size + grace;
            if due <= seen {
                self.fate = Fate::Late;
            } else {
                key[1..WINDOW_PREFIX].copy_from_slice(&(start ^ i64::MIN).to_be_bytes());
                self.add_to_window(grouping, &key, (due, hops), (time, row));
            }
            start += advance;
        }
    }

    fn add_to_window(
        &mut self,
        grouping: &Grouping,
        key: &[u8],
        (due, hops): (i64, usize),
        (time, row): (i64, &[Value<'_>]),
    ) {
        let (meter, empty) =
            (self.meter, (self.state.next_generation(due) ^ i64::MIN).to_be_bytes());
        let is_merged = self.sighting.is_merged;
        self.state.update(key, due, meter, &mut |old, new| {
            add(grouping, old.or(Some(&empty)), (time, row), (meter, is_merged), new);
            let before = old.map_or(0, |old| key.len() + old.len());
            let growth = (key.len() + new.len()).saturating_sub(before);
            meter.check_growth(growth.saturating_mul(hops));
        });
        self.emit_change(grouping, key, time);
    }

    /// Emits the final result of an entry that is due.
    pub(super) fn close_group(&mut self, key: &[u8], value: &[u8]) {
        if let Some(grouping) = self.plan.grouping.as_ref().filter(|it| !it.emits_changes) {
            self.emit_group(grouping, key, value, 0);
        }
    }

    /// Emits the one row that aggregates without `GROUP BY` have even if no record was read.
    pub fn open_total(self) {
        let is_total = |it: &Grouping| it.groups.is_empty() && it.window.is_none();
        if self.plan.mode == Mode::Bounded && self.plan.grouping.as_ref().is_some_and(is_total) {
            self.state.put(b"G", END, self.meter, &[]);
        }
    }

    fn add_to_group(&mut self, grouping: &Grouping, key: &[u8], (time, row): (i64, &[Value<'_>])) {
        let may_retract = self.plan.emits_deletes && grouping.having.is_some();
        let (before, meter) = (may_retract.then(|| self.copy_of(key)).flatten(), self.meter);
        let due = if grouping.emits_changes { NEVER } else { END };
        // A total that a merged reading changes is still the newest one.
        let (is_merged, mut latest) = (self.sighting.is_merged, time);
        self.state.update(key, due, meter, &mut |old, new| {
            add(grouping, old, (time, row), (meter, is_merged), new);
            if is_merged {
                latest = time.max(Reader(new).integer());
            }
            new[..8].copy_from_slice(&(latest ^ i64::MIN).to_be_bytes());
        });
        let time = latest;
        if is_merged {
            self.sighting.stamp = self.sighting.stamp.max(time);
        }
        if !self.emit_change(grouping, key, time)
            && let Some(before) = before
            && let Some((row, _)) = result(self.plan, grouping, (key, &before), meter)
        {
            self.retract(time, &row);
        }
    }

    /// Merges the row with the sessions that are at most `gap` away from it.
    fn add_to_session(
        &mut self,
        grouping: &Grouping,
        mut key: Vec<u8>,
        (gap, grace): (i64, i64),
        (time, row): (i64, &[Value<'_>]),
    ) {
        let (group_len, mut start, mut end, mut merged) = (key.len(), time, time, None::<Vec<u8>>);
        let (meter, mut parts) = (self.meter, Vec::new());
        put_integer(&mut key, time - gap);
        for part in self.state.from(&key).take_while(|it| it.starts_with(&key[..group_len])) {
            let value = self.state.get(part).unwrap_or_default();
            if Reader(value).integer() > time + gap {
                break;
            }
            start = start.min(Reader(value).integer());
            end = end.max(Reader(&part[group_len..]).integer());
            merged = Some(match merged {
                Some(earlier) => merge(grouping, &earlier, value, meter),
                None => value.to_vec(),
            });
            parts.push(part.clone());
        }
        key.truncate(group_len);
        put_integer(&mut key, end);
        let is_merged = self.sighting.is_merged;
        self.state.update(&key, end + gap + grace + 1, meter, &mut |_, new| {
            add(grouping, merged.as_deref(), (time, row), (meter, is_merged), new);
            new[..8].copy_from_slice(&(start ^ i64::MIN).to_be_bytes());
        });
        parts.iter().filter(|part| part[..] != key[..]).for_each(|part| self.remove(part));
        self.emit_change(grouping, &key, time);
    }

    /// Returns whether a row was emitted.
    fn emit_change(&mut self, grouping: &Grouping, key: &[u8], time: i64) -> bool {
        let mark = self.meter.mark();
        let value = grouping.emits_changes.then(|| self.copy_of(key)).flatten();
        let has_emitted = value.is_some_and(|value| self.emit_group(grouping, key, &value, time));
        self.meter.release_to(mark);
        has_emitted
    }

    /// `time` applies if the group has no window.
    fn emit_group(&mut self, grouping: &Grouping, key: &[u8], value: &[u8], time: i64) -> bool {
        let Some((mut row, window_time)) = result(self.plan, grouping, (key, value), self.meter)
        else {
            return false;
        };
        let time = window_time.unwrap_or(time);
        match &self.plan.derived.result_lags[..] {
            [] => self.after_grouping(time, &mut row),
            lags => self.with_lags(lags, &mut row, &|steps, row| steps.after_grouping(time, row)),
        }
        true
    }
}

/// Returns the aggregated row of an entry and the time of its window, if it satisfies `HAVING`.
fn result<'a>(
    plan: &Plan,
    grouping: &Grouping,
    (key, value): (&'a [u8], &'a [u8]),
    meter: &Meter,
) -> Option<(Vec<Value<'a>>, Option<i64>)> {
    let (mut key, mut value) = (Reader(&key[1..]), Reader(value));
    let shape = grouping.window.map(|window| window.shape);
    let first = value.integer();
    let start = if let None | Some(Shape::Session { .. }) = shape { first } else { key.integer() };
    let mut row = vec![Value::Null; plan.slots.len()];
    grouping.groups.iter().for_each(|(_, slot)| row[*slot] = key.value());
    for (aggregate, _, slot) in &grouping.aggregates {
        row[*slot] = aggregate.result(read(*aggregate, &mut value));
    }
    let time = shape.map(|shape| {
        let (end, time) = match shape {
            Shape::Hopping { size, .. } => (start + size, start),
            Shape::Calendar { period, zone } => (period.bounds(zone, start)[1], start),
            Shape::Session { .. } => [key.integer(); 2].into(),
        };
        (row[WINDOW_START], row[WINDOW_END]) = (Value::Int(start), Value::Int(end));
        time
    });
    let holds = grouping.having.as_ref().is_none_or(|having| having.holds(Row::new(&row, meter)));
    holds.then_some((row, time))
}

/// Writes the entry that results from adding a row to `old`.
fn add(
    grouping: &Grouping,
    old: Option<&[u8]>,
    (time, row): (i64, &[Value<'_>]),
    (meter, is_merged): (&Meter, bool),
    new: &mut Vec<u8>,
) {
    let mut old = Reader(old.unwrap_or_default());
    put_integer(new, old.integer());
    for (aggregate, argument, _) in &grouping.aggregates {
        let row = Row::new(row, meter);
        let one = aggregate.of(argument.eval(row), time, row);
        let by =
            if is_merged && *aggregate == Aggregate::Latest { Aggregate::Last } else { *aggregate };
        write(*aggregate, &by.merge(read(*aggregate, &mut old), one), new, meter);
    }
}

fn merge(grouping: &Grouping, earlier: &[u8], later: &[u8], meter: &Meter) -> Vec<u8> {
    let (mut earlier, mut later, mut both) = (Reader(earlier), Reader(later), Vec::new());
    put_integer(&mut both, earlier.integer().min(later.integer()));
    for (aggregate, ..) in &grouping.aggregates {
        let merged = aggregate.merge(read(*aggregate, &mut earlier), read(*aggregate, &mut later));
        write(*aggregate, &merged, &mut both, meter);
    }
    both
}

/// An entry that has ended yields an accumulator that has seen no value.
pub fn read<'a>(aggregate: Aggregate, entry: &mut Reader<'a>) -> Accumulator<'a> {
    let (value, count) = (entry.value(), entry.integer());
    let squares =
        if aggregate.has_squares() { f64::from_bits(entry.integer() as u64) } else { 0.0 };
    Accumulator { value, count, squares }
}

pub fn write(
    aggregate: Aggregate,
    accumulator: &Accumulator<'_>,
    out: &mut Vec<u8>,
    meter: &Meter,
) {
    put(out, &accumulator.value, meter);
    put_integer(out, accumulator.count);
    if aggregate.has_squares() {
        put_integer(out, accumulator.squares.to_bits() as i64);
    }
}
