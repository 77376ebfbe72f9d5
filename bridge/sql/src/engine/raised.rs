//! The entries of raised alarms: their stored form, and an index by age for listing them.
//!
//! | value | meaning |
//! |---|---|
//! | empty | raised by a release that stored no details, or by a `SELECT` |
//! | 0 | the silence of a device that was removed before the query was created |
//! | 1, since (8 bytes), timestamp of the result (8 bytes), its columns as JSON | raised |
//!
//! Earlier releases only look whether the entry exists, and any other value counts as empty.

use std::collections::{BTreeSet, VecDeque};

use super::Steps;
use super::codec::{Reader, put_integer};
use super::state::{Key, NEVER, State};
use crate::alarms::{Alarm, CLEARED_MAX, RAISED_MAX, TEXT_BYTES_MAX};
use crate::eval::Row;
use crate::format::{encode, json};
use crate::source::Format;
use crate::value::Value;
use weir_value::Node;

pub const UNLISTED: &[u8] = &[0];
const VERSION: u8 = 1;

/// The largest result from which the columns of a listed alarm are picked.
const RESULT_BYTES_MAX: usize = 16 << 10;

pub struct Details<'a> {
    pub since: i64,
    pub timestamp: i64,
    columns: &'a [u8],
}

#[derive(Default)]
pub struct Raised {
    /// Those without details come first.
    by_age: BTreeSet<(i64, Key)>,
    /// The alarms that have ended since the last listing.
    ended: VecDeque<Alarm>,
    is_listed: bool,
}

impl<'a> Details<'a> {
    pub fn read(value: &'a [u8]) -> Option<Details<'a>> {
        let mut reader = Reader(value.strip_prefix(&[VERSION])?);
        Some(Details { since: reader.integer(), timestamp: reader.integer(), columns: reader.0 })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        put_integer(&mut bytes, self.since);
        put_integer(&mut bytes, self.timestamp);
        bytes.extend_from_slice(self.columns);
        bytes
    }
}

impl Raised {
    /// Whether anything has changed since [`State::list_alarms`].
    pub fn has_news(&self) -> bool {
        !self.is_listed
    }

    pub fn forget_ended(&mut self) {
        self.ended.clear();
    }

    pub(super) fn add(&mut self, key: &Key, value: &[u8]) {
        if key[0] == b'A' && value != UNLISTED {
            self.by_age.insert((since_of(value), key.clone()));
            self.is_listed = false;
        }
    }

    pub(super) fn remove(&mut self, key: &Key, value: &[u8]) {
        if key[0] == b'A' && self.by_age.remove(&(since_of(value), key.clone())) {
            self.is_listed = false;
        }
    }
}

impl State {
    /// Returns the newest alarms, the number of all, and those that have ended since the last call.
    pub fn list_alarms(&mut self) -> (Vec<Alarm>, u64, VecDeque<Alarm>) {
        let newest = self.raised().by_age.iter().rev().take(RAISED_MAX);
        let newest = newest.map(|(_, key)| listed(key, self.get(key).unwrap_or_default()));
        let newest = newest.collect();
        let raised = self.raised_mut();
        raised.is_listed = true;
        (newest, raised.by_age.len() as u64, std::mem::take(&mut raised.ended))
    }

    pub(super) fn end_alarm(&mut self, key: &[u8]) {
        if let Some(value) = self.remove(key).filter(|value| **value != *UNLISTED) {
            let (alarm, ended) = (listed(key, &value), &mut self.raised_mut().ended);
            ended.retain(|it| it.sensor != alarm.sensor);
            ended.truncate(CLEARED_MAX - 1);
            ended.push_front(alarm);
        }
    }
}

impl Steps<'_> {
    /// Dates one alarm that was stored without details, and returns false if none is left.
    pub fn date_alarm(self, now: i64) -> bool {
        let oldest = self.state.raised().by_age.first().filter(|it| it.0 == 0 && self.has_room());
        let Some((_, key)) = oldest.cloned() else { return false };
        let details = Details { since: now.max(1), timestamp: 0, columns: &[] };
        self.state.put(&key, NEVER, self.meter, &details.to_bytes());
        self.meter.overrun().is_none()
    }

    /// Returns the entry for an alarm that a row raises.
    pub(super) fn details(&self, (since, time): (i64, i64), row: &[Value<'_>]) -> Vec<u8> {
        if !self.plan.is_persistent() {
            return Vec::new();
        }
        let own = self.plan.result_time.as_ref();
        let timestamp = own.and_then(|it| it.eval(Row::new(row, self.meter), time)).unwrap_or(time);
        let columns = if self.has_room() { self.short_columns(row) } else { Vec::new() };
        Details { since: since.max(1), timestamp, columns: &columns }.to_bytes()
    }

    /// Gives an alarm that has no columns those of a row that keeps it raised.
    pub(super) fn complete_details(&mut self, raised: &[u8], time: i64, row: &[Value<'_>]) {
        let stored = self.state.get(raised).and_then(Details::read);
        if let Some(Details { since, timestamp: 0, columns: [] }) = stored
            && self.has_room()
        {
            let details = self.details((since, time), row);
            self.state.put(raised, NEVER, self.meter, &details);
        }
    }

    /// Makes room for a silence timer. Without `WITH CLEAR`, no result depends on a raised alarm,
    /// so keys that come and go must not fill the state.
    pub(super) fn forget_oldest_alarms(&mut self) {
        while !self.has_room()
            && let Some((_, key)) = self.state.raised().by_age.first().cloned()
            && self.state.remove(&key).is_some()
        {}
    }

    fn has_room(&self) -> bool {
        self.state.counted_bytes() < self.meter.state_bytes_max() / 4 * 3
    }

    /// Returns a JSON object with as many of the result's columns as fit.
    fn short_columns(&self, row: &[Value<'_>]) -> Vec<u8> {
        let (outputs, meter, mark) = (&self.plan.outputs, self.meter, self.meter.mark());
        let values: Vec<_> = outputs.iter().map(|it| it.expr.eval(Row::new(row, meter))).collect();
        let (mut all, mut short) = (Vec::new(), vec![b'{']);
        let fits = encode(&mut all, Format::Json, (outputs, &values), RESULT_BYTES_MAX, meter);
        let all = str::from_utf8(&all).ok().filter(|_| fits).unwrap_or("{}");
        for (name, field) in Node::of_json(all).members().filter(|it| it.0 != "ALARM") {
            let before = short.len();
            short.extend((before > 1).then_some(b','));
            json::write(&mut short, &Value::text(name));
            short.push(b':');
            short.extend_from_slice(field.source().as_bytes());
            if short.len() >= TEXT_BYTES_MAX {
                short.truncate(before);
            }
        }
        short.push(b'}');
        meter.release_to(mark);
        short
    }
}

fn since_of(value: &[u8]) -> i64 {
    Details::read(value).map_or(0, |details| details.since)
}

fn listed(key: &[u8], value: &[u8]) -> Alarm {
    let key = Reader(&key[1..]).value();
    let key = key.key_bytes().unwrap_or_default();
    let columns = Details::read(value).map(|it| it.columns).filter(|it| !it.is_empty());
    Alarm {
        sensor: String::from_utf8_lossy(&key[..key.len().min(TEXT_BYTES_MAX)]).into(),
        value: String::from_utf8_lossy(columns.unwrap_or(b"{}")).into(),
        since_ms: since_of(value),
        ..Alarm::default()
    }
}
