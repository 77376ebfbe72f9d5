//! Carries the state of a query over to the plan that replaces it, as a [`Change`] has decided.
//!
//! The old plan first closes the windows and joined rows that cannot continue, which may take many
//! turns. All other entries are then rewritten at once.

use std::cell::Cell;

use super::clock::Clock;
use super::codec::{Reader, put, put_integer};
use super::state::{CLOCK, Key, NEVER, State, clock_of};
use super::{Sighting, Steps, groups, tables};
use crate::eval::{Accumulator, Expr, Row};
use crate::meter::Meter;
use crate::plan::{Change, Mapping, Pairing, Plan};
use crate::value::Value;

/// The last entry that [`Steps::close_replaced`] has closed, and its due time.
pub type Closed = Cell<Option<(i64, Key)>>;

struct Migration<'m> {
    change: &'m Change<'m>,
    state: &'m mut State,
    meter: &'m Meter,
    new_condition: Option<&'m Expr>,
}

impl Steps<'_> {
    /// Closes the next entry that cannot continue, and returns false if there is none.
    pub fn close_replaced(mut self, change: &Change<'_>, last: &Closed, at: i64) -> bool {
        let is_over = |key: &[u8]| b"JSW".contains(&key[0]) && !is_kept(change, key);
        let next = self.state.due_after(last.take()).find(|(_, key)| is_over(key)).cloned();
        let Some((due, key)) = next else { return false };
        self.sighting = Sighting { at, ..Sighting::default() };
        self.close(&key, due);
        last.set(Some((due, key)));
        true
    }
}

/// Rewrites the state for the new plan. It is of no use if the meter is overrun afterwards.
pub fn migrate(change: &Change<'_>, state: &mut State, meter: &Meter) {
    let count = state.keys().len();
    if !meter.set_sorted(count * (size_of::<Key>() + size_of::<(Key, Vec<u8>)>())) {
        return;
    }
    let (mut keys, mut moved) = (Vec::from_iter(state.keys().cloned()), Vec::new());
    // Tables can swap their numbers, so all that move are taken out before any is put back.
    keys.retain(|key| {
        let moves = key[0] == b'T' && input_of(change, key) != key.get(1).map(|it| *it as usize);
        match is_kept(change, key) {
            true if moves => moved.extend(state.remove(key).map(|value| (key.clone(), value))),
            true => return true,
            false => _ = state.remove(key),
        }
        false
    });
    let mut migration = Migration { change, state, meter, new_condition: change.new_condition() };
    for key in keys {
        if let Some((due, value)) = migration.state.entry(&key).map(|it| (it.0, it.1.to_vec())) {
            migration.rewrite(&key, due, &value);
        }
    }
    for (key, value) in moved {
        migration.rewrite(&key, NEVER, &value);
    }
    tables::request_refresh(change.new, state, meter);
    meter.set_sorted(0);
}

fn is_kept(change: &Change<'_>, key: &[u8]) -> bool {
    match key {
        [CLOCK, entry @ ..] if entry.starts_with(b"P") => is_kept(change, entry),
        [CLOCK, step, ..] => is_kept(change, &[*step]),
        [b'A' | b'U', ..] => change.keeps_alarms,
        [b'C', ..] => change.compared.is_some(),
        [b'F'] => change.aggregates.is_some() || change.keeps_pairs,
        [b'G' | b'S' | b'W', ..] => change.aggregates.is_some(),
        [b'H' | b'Z', ..] => change.keeps_timers,
        [b'I' | b'L', ..] => change.new.joins_tables() && change.inputs[0].is_some(),
        [b'J', ..] => change.keeps_pairs,
        [b'P', ..] => change.lags.iter().any(|prefix| key.starts_with(prefix)),
        [b'T', ..] => input_of(change, key).is_some(),
        _ => false,
    }
}

/// Returns the new number of the input to which a stored row belongs.
fn input_of(change: &Change<'_>, key: &[u8]) -> Option<usize> {
    let before = if key[0] == b'L' { 0 } else { usize::from(*key.get(1)?) };
    change.inputs.iter().position(|it| *it == Some(before))
}

impl Migration<'_> {
    /// Leaves an entry alone if it stays the same, so that it is not written to flash again.
    fn rewrite(&mut self, key: &[u8], due: i64, value: &[u8]) -> Option<()> {
        let (change, meter) = (self.change, self.meter);
        meter.start();
        let (mut key, mut out, mut reader) = (key.to_vec(), Vec::new(), Reader(value));
        let (first, mut new_due) = (reader.integer(), due.saturating_add(self.delay(key[0])));
        let mut write = |first: i64, row: &[Value<'_>]| {
            put_integer(&mut out, first);
            row.iter().for_each(|value| put(&mut out, value, meter));
        };
        match key[0] {
            CLOCK => self.shift_clock(*key.get(1)?, value).write(&mut out),
            b'C' => {
                let count = change.old.outputs.len();
                write(first, &rearrange(&mut reader, count, change.compared.as_ref()?));
            }
            b'G' | b'S' | b'W' => {
                // A window without a generation goes by its due time, which may move.
                write(if key[0] == b'W' && first == 0 { due } else { first }, &[]);
                self.write_aggregates(reader, &mut out)?;
            }
            b'H' | b'Z' => {
                let row = rearrange(&mut reader, change.old.slots.len(), &change.slots);
                let since = self.held_since(&key, first, &row)?;
                new_due += since - first;
                write(since, &row);
                out.extend_from_slice(reader.0);
            }
            b'U' => {
                write(first, &rearrange(&mut reader, change.old.slots.len(), &change.slots));
                out.extend_from_slice(reader.0);
            }
            b'J' | b'L' | b'T' => {
                let input = input_of(change, &key)?;
                let count = change.old.inputs[change.inputs[input]?].reads.len();
                write(first, &rearrange(&mut reader, count, &change.reads[input]));
                out.extend_from_slice(reader.0);
                if key[0] == b'T' {
                    key[1] = input as u8;
                }
            }
            _ => return None,
        }
        if self.state.entry(&key) != Some((new_due, &out)) {
            self.state.put(&key, new_due, meter, &out);
        }
        Some(())
    }

    /// The time by which the entries of a step are due later than before.
    fn delay(&self, step: u8) -> i64 {
        self.difference(&|plan| match step {
            b'J' => plan.pairing.as_ref().map(Pairing::span),
            b'S' | b'W' => plan.window().map(|window| window.grace),
            b'H' | b'Z' => plan.alarm.as_ref().map(|alarm| alarm.duration() + alarm.delay),
            _ => None,
        })
    }

    fn difference(&self, of: &dyn Fn(&Plan) -> Option<i64>) -> i64 {
        of(self.change.new).unwrap_or(0) - of(self.change.old).unwrap_or(0)
    }

    /// A longer grace period must not open a window again that has already been written.
    fn shift_clock(&self, step: u8, value: &[u8]) -> Clock {
        let mut clock = Clock::read(value);
        clock.postpone_closed(match step {
            b'J' => self.difference(&|plan| Some(plan.pairing.as_ref()?.grace)),
            _ => self.delay(step),
        });
        if clock.first_due() != NEVER {
            clock.note_first_due(clock.first_due().saturating_add(self.delay(step)));
        }
        clock
    }

    fn write_aggregates(&self, mut entry: Reader<'_>, out: &mut Vec<u8>) -> Option<()> {
        let Change { old, new, aggregates, .. } = self.change;
        let (old, new) = old.grouping.as_ref().zip(new.grouping.as_ref())?;
        let stored: Vec<_> =
            old.aggregates.iter().map(|it| groups::read(it.0, &mut entry)).collect();
        let added = if new.window.is_some() { Accumulator::UNKNOWN } else { Default::default() };
        for ((aggregate, ..), before) in new.aggregates.iter().zip(aggregates.as_ref()?) {
            groups::write(*aggregate, before.map_or(&added, |it| &stored[it]), out, self.meter);
        }
        Some(())
    }

    /// A new condition is known to hold only since the last row. Removes the entry if it does not.
    fn held_since(&mut self, key: &[u8], since: i64, row: &[Value<'_>]) -> Option<i64> {
        let Some(condition) = self.new_condition else { return Some(since) };
        let clock = clock_of(key)?;
        if condition.holds(Row::new(row, self.meter)) {
            return Some(
                Clock::read(self.state.get(&clock).unwrap_or_default()).latest().max(since),
            );
        }
        self.state.remove(key);
        self.state.remove(&clock);
        None
    }
}

/// Reads `count` values, and returns them in their new order.
fn rearrange<'a>(reader: &mut Reader<'a>, count: usize, mapping: &Mapping) -> Vec<Value<'a>> {
    let old: Vec<_> = (0..count).map(|_| reader.value()).collect();
    mapping.iter().map(|before| before.map_or(Value::Null, |it| old[it].clone())).collect()
}
