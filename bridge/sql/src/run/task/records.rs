//! Passes one record, or one entry that is due, through a query's plan.

use std::borrow::Cow;

use super::{Output, Processor, RecordOutcome};
use crate::engine::{Arrival, Emitted, Fate, Sighting, Steps};
use crate::format::{Record, decode};
use crate::limits::{STORED_BYTES_MAX, TIME_MS_MAX};
use crate::meter::{Doubt, Meter};
use crate::plan::{Bearing, Input, Mode};
use crate::run::clock::Receipt;
use crate::run::schemas::Fault;
use crate::source::Format;
use crate::status::Counters;
use crate::value::Value;
use weir_client::headers;
use weir_protocol::checksum::crc32c_append;
use weir_schema::format::split_id;
use weir_value::Payload;
use weir_value::sensor::Role;

/// The memory for values, and for state, that is reserved before a query with state takes a step.
/// Waiting is simple until then, whereas a shortage halfway means returning to the last commit.
const HEADROOM_BYTES: usize = 4 << 10;
const HEADROOM_BYTES_MAX: usize = 2 << 20;

impl Processor {
    /// The error says why the record is unreadable, if the query needs it.
    pub(super) fn take(
        &mut self,
        source @ (input, ..): (usize, Receipt, bool),
        record: &Record<'_>,
        output: &mut dyn Output,
    ) -> Result<RecordOutcome, Cow<'static, str>> {
        let reason = match self.take_row(source, [record; 2], output) {
            Err(reason) if self.meter.overrun().is_none() => reason,
            outcome => return outcome,
        };
        let envelope = Record { value: None, ..*record };
        match self.bearing(input, [record, &envelope]) {
            Bearing::Lost => Err(reason),
            Bearing::Arrival => self.take_row(source, [record, &envelope], output),
            Bearing::None => {
                self.counters.records_in += u64::from(!self.is_reloading);
                Ok(RecordOutcome::Read(None, false))
            }
        }
    }

    fn bearing(&self, input: usize, [record, envelope]: [&Record<'_>; 2]) -> Bearing {
        let Input { source, reads, .. } = &self.plan.inputs[input];
        let mut row = vec![Value::Null; self.plan.slots.len()];
        // A key that names a schema has not been decoded here.
        let has_plain_key = !record.key.is_some_and(|key| key.starts_with(&[0]));
        if !has_plain_key || decode((source, reads), envelope, &[None, None], &mut row).is_err() {
            return Bearing::Lost;
        }
        // A value that names a missing schema may well have the columns.
        let is_binary =
            |value: &[u8]| Payload::text_of(value).is_none() && split_id(value).is_none();
        let is_foreign = matches!(self.plan.mode, Mode::Stream | Mode::Table)
            && record.has_header(headers::TOPIC)
            && (record.role() != Role::Reading
                || source.format == Format::Auto && record.value.is_some_and(is_binary));
        self.plan.bearing(input, &row, is_foreign, &self.meter)
    }

    /// Takes a record, whose columns are read from `readable`.
    fn take_row(
        &mut self,
        (input, receipt, is_history): (usize, Receipt, bool),
        [record, readable]: [&Record<'_>; 2],
        output: &mut dyn Output,
    ) -> Result<RecordOutcome, Cow<'static, str>> {
        let plan = self.plan.clone();
        let may_have_schema =
            self.needs_value[input] && plan.inputs[input].source.format != Format::Bytes;
        let texts = match self.schemas.texts(readable, may_have_schema, &self.meter) {
            Ok(texts) if plan.inputs[input].source.is_untyped => {
                texts.map(|text| Some(weir_value::json::plain(text?).into()))
            }
            Ok(texts) => texts,
            Err(Fault::Pending) => return Ok(RecordOutcome::Pending),
            Err(Fault::Unreadable(reason)) => return Err(reason.into()),
        };
        let (source, mut row) = (&plan.inputs[input], vec![Value::Null; plan.slots.len()]);
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let bytes = texts[1].as_ref().map_or(len(readable.value), String::len) + len(record.key);
        // Decoding copies text that has escapes.
        if self.needs_value[input] && !self.meter.expect_values(bytes) {
            return Ok(RecordOutcome::Pending);
        }
        decode((&source.source, &source.reads), readable, &texts, &mut row)?;
        let is_large = len(readable.value) + len(record.key) > STORED_BYTES_MAX / 8;
        let used = if is_large { row.iter().map(Value::bytes_count).sum() } else { bytes };
        if is_large && plan.has_state() && used > STORED_BYTES_MAX {
            return Err("its columns are too large to keep".into());
        }
        self.meter.spend(plan.slots.len());
        self.meter.hold(row.iter().map(Value::owned_bytes).sum());
        source.compute_time(&mut row, record.timestamp, &self.meter);
        if readable.value.is_some() && !output.inspect(input, &row, &self.meter) {
            return Ok(RecordOutcome::Read(None, true));
        }
        let has_time = plan.is_timed() && !source.is_lookup && record.value.is_some();
        let time = match source.time.filter(|_| readable.value.is_some()) {
            Some(slot) => row[slot].as_time(),
            None => Some(record.timestamp),
        };
        let time = match time.filter(|time| (0..=TIME_MS_MAX).contains(time)) {
            Some(time) => time,
            None if has_time => return Err("it has no valid time".into()),
            None => record.timestamp.clamp(0, TIME_MS_MAX),
        };
        if is_history && !source.is_lookup && self.since_ms.is_some_and(|since| time < since) {
            return Ok(RecordOutcome::Read(None, true));
        }
        if self.meter.overrun().is_some() || plan.has_state() && !self.start_applying(used) {
            return Ok(RecordOutcome::Pending);
        }
        let has_own_time = source.time.is_some() || plan.result_time.is_some();
        if !source.is_lookup && (has_own_time || !receipt.is_stamped) {
            self.clock.note_own_time();
        }
        let mut sighting = Sighting { is_merged: receipt.is_merged, ..Sighting::default() };
        if plan.has_state() {
            let sensor = crc32c_append(!(input as u32), record.key.unwrap_or_default());
            sighting = self.clock.sight(sensor, receipt, source.time.map(|_| time));
        }
        if plan.alarm.is_some() && input == 0 {
            sighting.role = record.role();
            self.fields.inspect(&plan, &row, &sighting, &self.meter);
        }
        let &Record { partition, offset, .. } = record;
        let arrival = Arrival { input, time, sighting, partition, offset };
        let is_taken = self.apply(arrival, record, &mut row, output);
        Ok(RecordOutcome::Read(has_time.then_some(time), is_taken))
    }

    /// Returns whether the record is in all its windows.
    fn apply(
        &mut self,
        arrival: Arrival,
        record: &Record<'_>,
        row: &mut [Value<'_>],
        output: &mut dyn Output,
    ) -> bool {
        if self.is_reloading {
            Steps::new(&self.plan, &mut self.state, &self.meter, &mut |_| {}).reload(
                arrival,
                row,
                record.value.is_some(),
            );
            return true;
        }
        self.counters.records_in += 1;
        let mut emit =
            counting((&mut self.counters, &mut self.has_lost_result), &self.meter, output);
        let steps = Steps::new(&self.plan, &mut self.state, &self.meter, &mut emit);
        let steps = steps.with(self.provenance);
        if record.value.is_none() {
            steps.delete(arrival, row);
            return false;
        }
        let fate = steps.take(arrival, row);
        drop(emit);
        let (count, reason) = match (fate, self.meter.doubt().map(Doubt::reason)) {
            (Fate::Late, _) => (&mut self.counters.late, None),
            (Fate::Future, _) => (&mut self.counters.unreadable, Some("its time is in the future")),
            (_, reason @ Some(_)) => (&mut self.counters.unreadable, reason),
            (_, None) => return fate == Fate::Taken,
        };
        *count += 1;
        let topic = &self.plan.inputs[arrival.input].source.topic;
        output.set_aside(topic, record, reason, &self.meter);
        false
    }

    /// Reserves the memory that a step of a query with state usually needs for this many bytes.
    pub(super) fn start_applying(&mut self, bytes: usize) -> bool {
        let values = (HEADROOM_BYTES + 4 * bytes).min(HEADROOM_BYTES_MAX);
        let state = if bytes > 0 { HEADROOM_BYTES + bytes.min(STORED_BYTES_MAX) } else { 0 };
        self.is_applying = self.meter.expect_values(values) && self.meter.expect_state(state);
        self.is_applying
    }

    /// Lets a persistent query pass a record or a due entry that asks for too much, since it would
    /// stop there at every attempt. Returns the reason to set it aside with, and takes back the
    /// faults that were counted for it since `before`. A `SELECT` fails instead.
    pub(super) fn forgive_excess(&mut self, before: Counters) -> Option<String> {
        let is_persistent = matches!(self.plan.mode, Mode::Stream | Mode::Table);
        let reason = self.meter.overrun().filter(|it| is_persistent && it.is_excess())?.message();
        weir_protocol::limit_reached!("query: a record was set aside: {reason}");
        self.has_lost_result = true;
        self.meter.forgive();
        self.meter.start();
        self.counters = Counters { records_out: self.counters.records_out, ..before };
        Some(reason)
    }

    pub(super) fn skip_unreadable(&mut self, count: u64) -> RecordOutcome {
        self.counters.records_in += count;
        self.counters.unreadable += count;
        RecordOutcome::Read(None, false)
    }

    pub(super) fn step(
        &mut self,
        step: &dyn Fn(Steps<'_>) -> bool,
        output: &mut dyn Output,
    ) -> bool {
        let mut emit =
            counting((&mut self.counters, &mut self.has_lost_result), &self.meter, output);
        step(Steps::new(&self.plan, &mut self.state, &self.meter, &mut emit).with(self.provenance))
    }
}

fn counting(
    (counters, has_lost_result): (&mut Counters, &mut bool),
    meter: &Meter,
    output: &mut dyn Output,
) -> impl FnMut(Emitted<'_>) {
    move |emitted| match output.result(&emitted, meter) {
        true => counters.records_out += 1,
        false => (counters.unreadable, *has_lost_result) = (counters.unreadable + 1, true),
    }
}
