//! Keeps the rows of tables, and joins rows with tables and with other streams.

use super::codec::{Reader, put, put_integer};
use super::state::{CLOCK, NEVER};
use super::{Arrival, Fate, Steps};
use crate::eval::Row;
use crate::meter::Meter;
use crate::plan::{Input, Lookup, Pairing};
use crate::value::Value;

/// The length of a buffered row's key after its join key: the time, the partition and the offset.
const SUFFIX_BYTES: usize = 24;

/// The steps that each slot of a joined row takes.
const SLOT_STEPS: usize = 16;

impl Steps<'_> {
    /// Stores the latest row of a table.
    pub(super) fn store_row(&mut self, arrival: Arrival, row: &[Value<'_>]) {
        let input = &self.plan.inputs[arrival.input];
        let Some(key) = table_key(arrival.input, &row[input.key]) else { return };
        if self.is_older_than(Some(&key), arrival.time) {
            return;
        }
        // The rows that a SELECT reads are released before any window closes.
        let due = if input.is_lookup { NEVER } else { i64::MIN };
        let (row, meter) = ((arrival.time, row), self.meter);
        self.state.update(&key, due, meter, &mut |_, out| pack(input, row, meter, out));
    }

    pub(super) fn delete_row(&mut self, arrival: Arrival, row: &[Value<'_>]) {
        if let Some(key) = table_key(arrival.input, &row[self.plan.inputs[arrival.input].key])
            && !self.is_older_than(Some(&key), arrival.time)
        {
            self.state.remove(&key);
        }
    }

    pub(super) fn release_row<'a>(&mut self, value: &'a [u8], row: &mut [Value<'a>]) {
        let time = unpack(&self.plan.inputs[0], value, row);
        self.after_pairing(time, row);
    }

    /// Fills the slots of a table. Returns false if the row is to be dropped for lack of a match.
    pub(super) fn look_up(&self, lookup: &Lookup, row: &mut [Value<'_>]) -> bool {
        let input = &self.plan.inputs[lookup.input];
        let key = table_key(lookup.input, &lookup.key.eval(Row::new(row, self.meter)));
        if let Some(value) = key.and_then(|key| self.state.get(&key))
            && self.meter.spend(value.len())
            && self.meter.hold(value.len())
        {
            let mut reader = Reader(value);
            reader.integer();
            input.reads.iter().for_each(|read| row[read.slot] = reader.value().into_owned());
            if lookup.on.holds(Row::new(row, self.meter)) {
                return true;
            }
        }
        input.reads.iter().for_each(|read| row[read.slot] = Value::Null);
        lookup.is_outer
    }

    /// Joins a row with the buffered rows of the other stream, and buffers it in turn.
    pub(super) fn pair(&mut self, pairing: &Pairing, arrival: Arrival, row: &mut [Value<'_>]) {
        let (Arrival { input: side, time, .. }, inputs) = (arrival, &self.plan.inputs);
        let meter = self.meter;
        let Some(mut key) = pair_key(pairing, side, row, meter) else {
            if pairing.is_outer[side] {
                self.after_pairing(time, row);
            }
            return;
        };
        let (clock, late_from) = ([&[CLOCK, b'J'], &key[2..]].concat(), time + pairing.grace + 1);
        let Some(seen) = self.keep_time(&clock, time, late_from) else { return };
        if late_from <= seen {
            return self.fate = Fate::Late;
        }
        let (other, prefix_len, mut has_matched) = (1 - side, key.len(), false);
        key[1] = other as u8;
        put_integer(&mut key, time - pairing.within);
        let time_of = |found: &[u8]| Reader(&found[prefix_len..]).integer();
        let partners = self.state.from(&key).take_while(|found| {
            found.starts_with(&key[..prefix_len]) && time_of(found) <= time + pairing.within
        });
        let mark = meter.mark();
        for found in partners.cloned().collect::<Vec<_>>() {
            meter.release_to(mark);
            meter.spend(SLOT_STEPS * row.len() + found.len() / 8);
            let Some(mut value) = self.copy_of(&found) else { return };
            let mut joined: Vec<Value<'_>> = row.iter().map(Value::borrowed).collect();
            let was_matched = unpack(&inputs[other], &value, &mut joined) != 0;
            if !pairing.on.holds(Row::new(&joined, meter)) {
                continue;
            }
            has_matched = true;
            self.after_pairing(time.max(time_of(&found)), &mut joined);
            if pairing.is_outer[other] && !was_matched {
                value[..8].copy_from_slice(&(1 ^ i64::MIN).to_be_bytes());
                self.state.put(&found, due(pairing, time_of(&found)), meter, &value);
            }
        }
        key.truncate(prefix_len);
        key[1] = side as u8;
        for number in [time, arrival.partition.into(), arrival.offset] {
            put_integer(&mut key, number);
        }
        let row = (has_matched.into(), &*row);
        let mut build = |_: Option<&[u8]>, out: &mut Vec<u8>| pack(&inputs[side], row, meter, out);
        self.state.update(&key, due(pairing, time), meter, &mut build);
    }

    /// Emits a row that has found no partner, if its side is an outer one.
    pub(super) fn expire_pair<'a>(&mut self, key: &[u8], value: &'a [u8], row: &mut [Value<'a>]) {
        let side = usize::from(key.get(1) == Some(&1));
        let is_outer = self.plan.pairing.as_ref().is_some_and(|pairing| pairing.is_outer[side]);
        if is_outer && unpack(&self.plan.inputs[side], value, row) == 0 {
            let time = Reader(&key[key.len().saturating_sub(SUFFIX_BYTES)..]).integer();
            self.after_pairing(time, row);
        }
    }
}

/// The time from which any partner of a row would be late.
fn due(pairing: &Pairing, time: i64) -> i64 {
    time + pairing.span()
}

/// `NULL` is not the key of any row.
pub fn table_key(input: usize, key: &Value<'_>) -> Option<Vec<u8>> {
    let prefix: &[u8] = if input == 0 { b"L" } else { &[b'T', input as u8] };
    Some([prefix, &key.key_bytes()?].concat())
}

fn pair_key(pairing: &Pairing, side: usize, row: &[Value<'_>], meter: &Meter) -> Option<Vec<u8>> {
    let mut key = vec![b'J', side as u8];
    for part in &pairing.keys[side] {
        put(&mut key, &Value::Bytes(part.eval(Row::new(row, meter)).key_bytes()?), meter);
    }
    Some(key)
}

/// Writes a number and the slots of one input.
pub fn pack(input: &Input, (first, row): (i64, &[Value<'_>]), meter: &Meter, out: &mut Vec<u8>) {
    put_integer(out, first);
    input.reads.iter().for_each(|read| put(out, &row[read.slot], meter));
}

/// Reverses [`pack`], and returns the number.
pub fn unpack<'a>(input: &Input, value: &'a [u8], row: &mut [Value<'a>]) -> i64 {
    let mut reader = Reader(value);
    let first = reader.integer();
    input.reads.iter().for_each(|read| row[read.slot] = reader.value());
    first
}
