//! The history of consumer lag, of the backlog of mirrors and sinks, and of the log's write rate.
//!
//! A series is two rings in memory: an hour in steps of ten seconds, and a day in steps of five
//! minutes that keep the highest value. That is 2.6 KB a series, and nothing is written to flash.
//! Time is counted in ticks of [`INTERVAL`] since startup, so the wall clock only labels the axis.

#[cfg(test)]
mod tests;

use super::clock::Clock;
use super::{GroupLag, Kind, Status, mirror_backlog};
use serde::Serialize;
use std::time::{Duration, Instant};

pub const INTERVAL: Duration = Duration::from_secs(10);
const SERIES_MAX: usize = 64;
/// A group id may have 32 KiB.
const NAME_BYTES_MAX: usize = 256;
const SPANS: [Span; 2] = [Span::Hour, Span::Day];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    Hour,
    Day,
}

#[derive(Default)]
pub struct History {
    clock: Clock,
    /// The tick of the newest samples.
    newest: u64,
    series: Vec<Series>,
}

/// The current value of a series; `None` if it is unknown.
pub struct Sample<'a> {
    pub kind: Kind,
    pub name: &'a str,
    pub value: Option<u64>,
}

/// Series over common times. The JSON keys are a published interface.
#[derive(Serialize)]
pub struct View {
    pub step_seconds: u64,
    /// The start of each step, in milliseconds since 1970.
    pub times: Vec<i64>,
    pub series: Vec<Values>,
}

#[derive(Serialize)]
pub struct Values {
    pub kind: Kind,
    pub name: String,
    /// The highest value in each step.
    pub values: Vec<Option<u32>>,
}

struct Series {
    kind: Kind,
    name: String,
    /// One ring for each span. A cell holds its value plus one, or 0 for a gap.
    rings: [Vec<u32>; 2],
    /// The highest cell of the day.
    peak: u32,
    /// The last tick with a sample, known or not.
    seen: u64,
}

/// The lag of each group and the backlog of each mirror and sink.
pub fn backlogs(status: &Status) -> Vec<Sample<'_>> {
    let mut samples = Vec::new();
    for route in &status.mirror.routes {
        let value = mirror_backlog(route);
        samples.push(Sample { kind: Kind::Mirror, name: &route.name, value });
    }
    for sink in &status.sinks {
        samples.push(Sample { kind: Kind::Sink, name: &sink.name, value: sink.backlog });
    }
    for group in status.user_groups() {
        let value = GroupLag::of(group).map(|lag| lag.records as u64);
        samples.push(Sample { kind: Kind::Group, name: &group.id, value });
    }
    samples
}

impl Span {
    pub fn parse(text: &str) -> Option<Span> {
        SPANS.into_iter().find(|span| span.name() == text)
    }

    pub fn name(self) -> &'static str {
        match self {
            Span::Hour => "hour",
            Span::Day => "day",
        }
    }

    fn ticks_per_step(self) -> u64 {
        match self {
            Span::Hour => 1,
            Span::Day => 30,
        }
    }

    /// The complete steps of the span, and the current one.
    fn steps(self) -> u64 {
        match self {
            Span::Hour => 361,
            Span::Day => 289,
        }
    }
}

impl History {
    /// The current tick.
    pub fn tick(&self) -> u64 {
        self.clock.started().elapsed().as_secs() / INTERVAL.as_secs()
    }

    pub fn start_of(&self, tick: u64) -> Instant {
        self.clock.started() + Duration::from_secs(tick * INTERVAL.as_secs())
    }

    /// Stores the samples of a tick. Series without a sample get a gap, as do skipped ticks.
    pub fn record(&mut self, tick: u64, samples: &[Sample<'_>]) {
        self.advance(tick);
        let mut newcomers = Vec::new();
        for sample in samples.iter().filter(|sample| sample.name.len() <= NAME_BYTES_MAX) {
            let cell =
                sample.value.map_or(0, |value| value.min(u64::from(u32::MAX - 1)) as u32 + 1);
            let is_same = |it: &&mut Series| it.kind == sample.kind && it.name == sample.name;
            match self.series.iter_mut().find(is_same) {
                Some(series) => series.set(tick, cell),
                None if cell > 0 => newcomers.push((sample, cell)),
                None => {}
            }
        }
        for (sample, cell) in newcomers {
            self.admit(sample, cell);
        }
    }

    /// Carries the previous tick's lag and backlog over to a tick at which they are not sampled.
    pub fn repeat(&mut self, tick: u64) {
        let previous = self.newest;
        self.advance(tick);
        for series in &mut self.series {
            if series.seen == previous && series.kind != Kind::Storage {
                series.set(tick, series.cell(Span::Hour, previous));
            }
        }
    }

    /// The wanted series since startup or the start of the span. Steps are merged to stay within
    /// about `points_max`.
    pub fn view(&self, span: Span, points_max: usize, wanted: &dyn Fn(Kind, &str) -> bool) -> View {
        let last = self.newest / span.ticks_per_step();
        let first = (last + 1).saturating_sub(span.steps());
        let merged = (last - first).div_ceil(points_max as u64).max(1);
        let step_seconds = merged * span.ticks_per_step() * INTERVAL.as_secs();
        let (points, started_ms) = (first / merged..=last / merged, self.clock.now().started_ms);
        let values = |series: &Series| {
            let highest = |point: u64| {
                let steps = (point * merged).max(first)..((point + 1) * merged).min(last + 1);
                steps.map(|step| series.cell(span, step)).max()?.checked_sub(1)
            };
            let values = points.clone().map(highest).collect();
            Values { kind: series.kind, name: series.name.clone(), values }
        };
        let time = |point: u64| started_ms + (point * step_seconds * 1_000) as i64;
        View {
            step_seconds,
            times: points.clone().map(time).collect(),
            series: self.series.iter().filter(|it| wanted(it.kind, &it.name)).map(values).collect(),
        }
    }

    /// Clears the cells up to a tick, and drops the series that have had no value for a day.
    fn advance(&mut self, tick: u64) {
        for span in SPANS {
            let (from, to) = (self.newest / span.ticks_per_step(), tick / span.ticks_per_step());
            for step in (from + 1..=to).take(span.steps() as usize) {
                self.series.iter_mut().for_each(|series| *series.cell_mut(span, step) = 0);
            }
        }
        self.newest = self.newest.max(tick);
        self.series.retain_mut(|series| {
            series.peak = series.rings[Span::Day as usize].iter().copied().max().unwrap_or(0);
            series.peak > 0
        });
    }

    /// Adds a series. At the limit, it replaces a less important one: one that no longer exists, or
    /// else the group with the lowest lag of the day.
    fn admit(&mut self, sample: &Sample<'_>, cell: u32) {
        let tick = self.newest;
        if self.series.len() >= SERIES_MAX {
            let rank = |it: &Series| (it.seen == tick, it.kind != Kind::Group, it.peak);
            let lowest = self.series.iter().map(rank).zip(0..).min();
            match lowest {
                Some((rank, at)) if rank < (true, sample.kind != Kind::Group, cell) => {
                    self.series.remove(at);
                }
                _ => return,
            }
        }
        let rings = SPANS.map(|span| vec![0; span.steps() as usize]);
        let (kind, name) = (sample.kind, sample.name.into());
        let mut series = Series { kind, name, rings, peak: 0, seen: tick };
        series.set(tick, cell);
        self.series.push(series);
    }
}

impl Series {
    fn set(&mut self, tick: u64, cell: u32) {
        for span in SPANS {
            let highest = self.cell_mut(span, tick / span.ticks_per_step());
            *highest = cell.max(*highest);
        }
        (self.peak, self.seen) = (self.peak.max(cell), tick);
    }

    fn cell(&self, span: Span, step: u64) -> u32 {
        self.rings[span as usize][(step % span.steps()) as usize]
    }

    fn cell_mut(&mut self, span: Span, step: u64) -> &mut u32 {
        &mut self.rings[span as usize][(step % span.steps()) as usize]
    }
}
