//! The state from which the encoder and the decoder of a pack make the same predictions.

use alloc::vec::Vec;
use weir_protocol::types::Offset;

/// Records of further series continue the previous record's, which bounds the memory.
pub const SERIES_MAX: usize = 4_096;

/// A further producer replaces the last of these.
pub const PRODUCERS_MAX: usize = 32;

/// Sensors that report on a timer are best predicted by their interval, and others by the previous
/// record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    ByPrevious = 0,
    ByInterval = 1,
}

#[derive(Debug, Default)]
struct Series {
    time: Option<i64>,
    interval: Option<i64>,
    /// The series that followed this one last time.
    next: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    pub next_sequence: i32,
}

#[derive(Debug, Default)]
pub struct Model {
    series: Vec<Series>,
    /// The series and the timestamp of the last record, and the last interval of any series.
    current: usize,
    time: i64,
    interval: Option<i64>,
    producers: Vec<Producer>,
    /// The end and the attributes of the last batch.
    pub next_offset: Offset,
    pub attributes: i16,
}

impl Model {
    pub fn new(first: Offset) -> Model {
        Model { next_offset: first, ..Model::default() }
    }

    pub fn series_count(&self) -> usize {
        self.series.len()
    }

    pub fn current(&self) -> usize {
        self.current
    }

    /// The series that is expected next. The number after the last one means a new series.
    #[inline(always)]
    pub fn expected_series(&self) -> usize {
        self.series.get(self.current).and_then(|it| it.next).unwrap_or(self.series.len())
    }

    /// Begins a record of a series. Returns `false` if the number is neither known nor the next.
    #[inline]
    pub fn enter(&mut self, number: usize) -> bool {
        if number > self.series.len() || number >= SERIES_MAX {
            return false;
        }
        if let Some(previous) = self.series.get_mut(self.current) {
            previous.next = Some(number);
        }
        if number == self.series.len() {
            self.series.push(Series::default());
        }
        self.current = number;
        true
    }

    #[inline]
    pub fn expected_time(&self, timing: Timing) -> i64 {
        let series = &self.series[self.current];
        match (timing, series.time, series.interval.or(self.interval)) {
            (Timing::ByInterval, Some(time), Some(interval)) => time.wrapping_add(interval),
            _ => self.time,
        }
    }

    #[inline]
    pub fn note_time(&mut self, time: i64) {
        let series = &mut self.series[self.current];
        series.interval = series.time.replace(time).map(|before| time.wrapping_sub(before));
        (self.time, self.interval) = (time, series.interval.or(self.interval));
    }

    /// The number of a producer, or the number of producers if it is new.
    pub fn producer_number(&self, id: i64, epoch: i16) -> usize {
        let known = self.producers.iter().position(|it| (it.id, it.epoch) == (id, epoch));
        known.unwrap_or(self.producers.len())
    }

    pub fn producer(&mut self, number: usize) -> Option<&mut Producer> {
        self.producers.get_mut(number)
    }

    pub fn add_producer(&mut self, id: i64, epoch: i16) -> &mut Producer {
        self.producers.truncate(PRODUCERS_MAX - 1);
        self.producers.push(Producer { id, epoch, next_sequence: -1 });
        self.producers.last_mut().expect("one was just added")
    }
}

impl Producer {
    pub fn note_batch(&mut self, base_sequence: i32, records_count: i32) {
        self.next_sequence =
            base_sequence.wrapping_add(if self.id < 0 { 0 } else { records_count });
    }
}
