//! Joins a table with other tables, so that a change on either side updates the result.
//!
//! Each row of the first table is stored with its links: the keys that it has looked up, whether or
//! not they exist. An index leads back from each such key to the rows that must be joined again.

use super::codec::{Reader, put};
use super::joins::{pack, table_key, unpack};
use super::state::{Key, NEVER, State};
use super::{Arrival, Sighting, Steps};
use crate::eval::Row;
use crate::meter::Meter;
use crate::plan::{Mode, Plan};
use crate::value::Value;

const REFRESH: &[u8] = b"R";

/// Removes all stored rows of an input whose topic was created again.
pub fn clear_table(plan: &Plan, state: &mut State, input: usize, meter: &Meter) {
    if input == 0 {
        state.clear(b"L");
        state.clear(b"I");
    } else {
        state.clear(&[b'T', input as u8]);
        meter.start();
        request_refresh(plan, state, meter);
    }
}

/// Has [`Steps::refresh`] join all rows again.
pub fn request_refresh(plan: &Plan, state: &mut State, meter: &Meter) {
    if plan.joins_tables() {
        state.put(REFRESH, NEVER, meter, b"L");
    }
}

impl Steps<'_> {
    /// Takes a row or a tombstone of a table that is being read again, and emits nothing.
    pub fn reload(mut self, arrival: Arrival, row: &mut [Value<'_>], exists: bool) {
        self.store_change(arrival, row, exists);
        request_refresh(self.plan, self.state, self.meter);
    }

    /// Joins the next row again after a reload or an edit, and returns false if none is left.
    /// Only a table gets the results, because those of a stream may be commands.
    pub fn refresh(mut self, sighting: Sighting) -> bool {
        let Some(from) = self.state.get(REFRESH) else { return false };
        let Some(key) = self.state.from(from).next().filter(|it| it[0] == b'L').cloned() else {
            self.remove(REFRESH);
            return false;
        };
        self.state.put(REFRESH, NEVER, self.meter, &[&key[..], &[0]].concat());
        self.sighting = sighting;
        // A row that is repeated would become its own previous one.
        let emits = self.plan.mode == Mode::Table && self.plan.derived.lags.is_empty();
        self.join_again(&key, sighting.stamp, emits);
        true
    }

    /// Takes a row or a tombstone of any of the tables.
    pub(super) fn change_table(&mut self, arrival: Arrival, row: &mut [Value<'_>], exists: bool) {
        let (Arrival { input, time, .. }, meter) = (arrival, self.meter);
        let key = table_key(input, &row[self.plan.inputs[input].key]);
        if self.is_older_than(key.as_deref(), time) {
            return;
        }
        let is_news = exists || key.is_some_and(|key| self.state.get(&key).is_some());
        self.store_change(arrival, row, exists);
        match input {
            0 if exists => self.after_pairing(time, row),
            0 => self.retract(time, row),
            _ => {
                let link = link(input, &row[self.plan.inputs[input].key], meter);
                let Some(link) = link.filter(|_| is_news) else { return };
                let mut from = link.clone();
                while let Some(found) = self.next_linked(&link, &from) {
                    self.join_again(&found[link.len()..], time, true);
                    from = [&found[..], &[0]].concat();
                }
            }
        }
    }

    fn next_linked(&self, link: &[u8], from: &[u8]) -> Option<Key> {
        let next = self.state.from(from).next();
        next.filter(|it| it.starts_with(link) && self.meter.overrun().is_none()).cloned()
    }

    fn store_change(&mut self, arrival: Arrival, row: &mut [Value<'_>], exists: bool) {
        match arrival.input {
            0 => {
                if let Some(key) = table_key(0, &row[self.plan.inputs[0].key])
                    && !self.is_older_than(Some(&key), arrival.time)
                {
                    self.store_linked(&key, exists.then_some(arrival.time), row);
                }
            }
            _ if exists => self.store_row(arrival, row),
            _ => self.delete_row(arrival, row),
        }
    }

    fn join_again(&mut self, key: &[u8], time: i64, emits: bool) {
        let mark = self.meter.mark();
        let Some(value) = self.copy_of(key) else { return };
        let mut row = vec![Value::Null; self.plan.slots.len()];
        let own_time = unpack(&self.plan.inputs[0], &value, &mut row);
        self.store_linked(key, Some(own_time), &mut row);
        if emits {
            self.after_pairing(time.max(own_time), &mut row);
        }
        self.meter.release_to(mark);
    }

    /// Stores a row of the first table and updates the index. Without a time, it deletes the row.
    fn store_linked(&mut self, key: &[u8], time: Option<i64>, row: &mut [Value<'_>]) {
        let (plan, meter, old) = (self.plan, self.meter, self.copy_of(key).unwrap_or_default());
        let (mut links, mut new) = (Vec::new(), Vec::new());
        if let Some(time) = time {
            for lookup in &plan.lookups {
                links.extend(link(lookup.input, &lookup.key.eval(Row::new(row, meter)), meter));
                self.look_up(lookup, row);
            }
            pack(&plan.inputs[0], (time, row), meter, &mut new);
            links.iter().for_each(|link| put(&mut new, &Value::Bytes(link.into()), meter));
        }
        match time {
            _ if new == old => return,
            Some(_) => self.state.put(key, NEVER, meter, &new),
            None => self.remove(key),
        }
        let mut old = Reader(&old);
        old.integer();
        plan.inputs[0].reads.iter().for_each(|_| drop(old.value()));
        while let Value::Bytes(link) = old.value() {
            match links.iter().position(|it| *it == *link) {
                Some(same) => drop(links.swap_remove(same)),
                None => self.remove(&[&link, key].concat()),
            }
        }
        for link in links {
            self.state.put(&[&link, key].concat(), NEVER, meter, &[]);
        }
    }
}

/// Returns the start of the index entries for one key of a table.
fn link(input: usize, key: &Value<'_>, meter: &Meter) -> Option<Vec<u8>> {
    let mut link = vec![b'I', input as u8];
    put(&mut link, &Value::Bytes(key.key_bytes()?), meter);
    Some(link)
}
