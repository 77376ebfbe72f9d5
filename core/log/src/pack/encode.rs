//! Turns batches into the streams of a pack.
//!
//! ```text
//! a batch in the stream of batches:
//!   records; 0 if the batch is kept as it is, in the stream of bytes, and nothing follows here
//!   base offset minus the previous batch's end
//!   attributes XOR those of the previous batch
//!   the producer's number in this pack; for a new one, then its id and epoch
//!   base sequence minus the one that follows from the producer's previous batch
//!   timestamp delta of the first record
//!   largest timestamp minus that of the records
//! ```
//!
//! A batch is kept as it is if it is compressed, or if compaction has removed records from it.
//! Several kept batches may share one entry if no other batch follows them.

use super::fields::Fields;
use super::model::{Model, SERIES_MAX, Timing};
use super::sensors::{self, Name};
use super::streams::{self, BATCHES, BYTES, KEYS, LABELS, Place, SERIES, TIMES, Writers};
use super::{Compressor, Effort, fields, split};
use crate::api::CodecError;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use weir_protocol::batch::{Codec, HEADER_BYTES, Header};
use weir_protocol::bytes::{Malformed, SliceReader, put_varlong};

pub struct Encoded {
    pub timing: Timing,
    /// The filter of sensors and the streams.
    pub stored: Vec<u8>,
}

/// Stores each record by the previous one of its series.
pub fn by_series(
    batches: &[u8],
    values: Place,
    effort: Effort,
    compressor: &mut dyn Compressor,
) -> Result<Encoded, CodecError> {
    let first = Header::parse(batches).map_err(|_| CodecError::Invalid)?;
    let mut encoder = Encoder::new(&first, values);
    for (header, batch) in split(batches) {
        encoder.batch(&header, batch);
    }
    encoder.finish(effort, compressor)
}

/// Keeps all batches as they are. Returns `None` if they compress to more than `bytes_max`.
pub fn whole(
    batches: &[u8],
    effort: Effort,
    bytes_max: usize,
    compressor: &mut dyn Compressor,
) -> Result<Option<Encoded>, CodecError> {
    let Some(body) = compressor.compress(batches, effort, bytes_max)? else { return Ok(None) };
    // The length is compressed by itself, so the batches need no copy and compress as they would
    // outside a pack.
    let (mut length, mut stored) = (Vec::new(), Vec::new());
    put_varlong(&mut length, batches.len() as i64);
    let Some(head) = compressor.compress(&length, effort, usize::MAX)? else { return Ok(None) };
    streams::put_bytes(&mut stored, &[]);
    for number in 0..streams::COUNT {
        match number {
            BATCHES => stored.extend(streams::compress(&[0], effort, compressor)?),
            BYTES => {
                put_varlong(&mut stored, (length.len() + batches.len()) as i64);
                put_varlong(&mut stored, (head.len() + body.len()) as i64);
                stored.reserve_exact(head.len() + body.len() + streams::COUNT);
                stored.extend_from_slice(&head);
                stored.extend_from_slice(&body);
            }
            _ => put_varlong(&mut stored, 0),
        }
    }
    Ok(Some(Encoded { timing: Timing::ByPrevious, stored }))
}

struct Encoder<'a> {
    model: Model,
    values: Place,
    fields: fields::Encoder,
    series: Vec<Fields>,
    names: Vec<Name<'a>>,
    numbers_by_name: BTreeMap<Name<'a>, usize>,
    out: Writers,
    /// The stream of times with [`Timing::ByInterval`]. The smaller of the two is stored.
    by_interval: Vec<u8>,
    /// Whether the names of the series do not tell which records a reader of one sensor needs.
    is_opaque: bool,
}

struct Record<'a> {
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    /// With their count.
    headers: &'a [u8],
}

impl<'a> Record<'a> {
    fn read(section: &mut SliceReader<'a>) -> Result<Record<'a>, Malformed> {
        let mut input = SliceReader::new(streams::bytes(section)?);
        input.u8()?;
        let (timestamp_delta, offset_delta) = (input.varlong()?, input.varint()?);
        let (key, value) = (input.nullable_bytes()?, input.nullable_bytes()?);
        Ok(Record { timestamp_delta, offset_delta, key, value, headers: input.rest() })
    }
}

fn records(batch: &[u8]) -> impl Iterator<Item = Record<'_>> {
    let mut section = SliceReader::new(&batch[HEADER_BYTES..]);
    core::iter::from_fn(move || Record::read(&mut section).ok())
}

impl<'a> Encoder<'a> {
    fn new(first: &Header, values: Place) -> Encoder<'a> {
        let (fields, series, names, numbers_by_name, out, by_interval) = Default::default();
        let model = Model::new(first.base_offset);
        Encoder {
            model,
            values,
            fields,
            series,
            names,
            numbers_by_name,
            out,
            by_interval,
            is_opaque: false,
        }
    }

    fn batch(&mut self, header: &Header, batch: &'a [u8]) {
        let (count, model) = (header.records_count, &mut self.model);
        let expected = core::mem::replace(&mut model.next_offset, header.last_offset().plus(1));
        let is_plain = header.codec() == Some(Codec::None)
            && header.last_offset_delta == count - 1
            && records(batch).map(|record| record.offset_delta).eq(0..count);
        let Some(first) = records(batch).next().filter(|_| is_plain) else {
            self.is_opaque = true;
            put_varlong(&mut self.out[BATCHES], 0);
            return streams::put_bytes(&mut self.out[BYTES], batch);
        };
        self.is_opaque |= header.is_transactional();
        let mut put = |value: i64| put_varlong(&mut self.out[BATCHES], value);
        put(count.into());
        put(header.base_offset.0.wrapping_sub(expected.0));
        put((header.attributes ^ model.attributes).into());
        model.attributes = header.attributes;
        let number = model.producer_number(header.producer_id, header.producer_epoch);
        put(number as i64);
        let producer = match model.producer(number) {
            Some(known) => known,
            None => {
                put(header.producer_id);
                put(header.producer_epoch.into());
                model.add_producer(header.producer_id, header.producer_epoch)
            }
        };
        put(header.base_sequence.wrapping_sub(producer.next_sequence).into());
        producer.note_batch(header.base_sequence, count);
        put(first.timestamp_delta);
        let mut newest = i64::MIN;
        for record in records(batch) {
            let time = header.base_timestamp.wrapping_add(record.timestamp_delta);
            newest = newest.max(time);
            self.record(&record, time);
        }
        put_varlong(&mut self.out[BATCHES], header.max_timestamp.wrapping_sub(newest));
    }

    fn record(&mut self, record: &Record<'a>, time: i64) {
        let (expected, name) = (self.model.expected_series(), Name::of(record.key, record.headers));
        self.is_opaque |= sensors::have_other_name(record.headers).unwrap_or(true);
        let number = match self.names.get(expected) == Some(&name) {
            true => expected,
            false => self.find_series(name),
        };
        put_varlong(&mut self.out[SERIES], if number == expected { 0 } else { number as i64 + 1 });
        self.model.enter(number);
        let error = |timing| time.wrapping_sub(self.model.expected_time(timing));
        put_varlong(&mut self.out[TIMES], error(Timing::ByPrevious));
        put_varlong(&mut self.by_interval, error(Timing::ByInterval));
        self.model.note_time(time);
        if number == self.series.len() {
            self.series.push(Fields::default());
        }
        let series = &mut self.series[number];
        self.fields.put(record.key, &mut series.key, KEYS, &mut self.out);
        self.fields.put(Some(record.headers), &mut series.headers, LABELS, &mut self.out);
        self.fields.put(record.value, &mut series.value, self.values, &mut self.out);
    }

    fn find_series(&mut self, name: Name<'a>) -> usize {
        let count = self.model.series_count();
        match self.numbers_by_name.get(&name) {
            Some(number) => *number,
            None if count == SERIES_MAX => {
                self.is_opaque = true;
                self.model.current()
            }
            None => {
                self.names.push(name);
                self.numbers_by_name.insert(name, count);
                count
            }
        }
    }

    fn finish(
        self,
        effort: Effort,
        compressor: &mut dyn Compressor,
    ) -> Result<Encoded, CodecError> {
        let (mut timing, mut stored) = (Timing::ByPrevious, Vec::new());
        let filter = if self.is_opaque { Vec::new() } else { sensors::filter(&self.names) };
        streams::put_bytes(&mut stored, &filter);
        for (number, plain) in self.out.iter().enumerate() {
            let mut stream = streams::compress(plain, effort, compressor)?;
            if number == TIMES {
                let other = streams::compress(&self.by_interval, effort, compressor)?;
                if other.len() < stream.len() {
                    (timing, stream) = (Timing::ByInterval, other);
                }
            }
            stored.extend_from_slice(&stream);
        }
        Ok(Encoded { timing, stored })
    }
}
