//! The minimum, mean and maximum of sensors' fields in steps of time, for charts and scripts.
//!
//! Whole hours come from the [index](crate::index) where the step allows it, and the rest from the
//! records. Each call reads for a limited time.

use crate::history::{DAY_MS, HOUR_MS, Number, for_each_number};
use crate::index::{Figures, Index, Plan, Resolution, Summaries, WIDTHS_MS, Wish};
use crate::records::{Decoder, Filter, PAGE_TIME, Reader, Record, Span, csv_cell, oldest_waiting};
use crate::text::moment::{Moment, format_time};
use crate::text::units::format_count;
use crate::{Error, Result};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::{ControlFlow, Range};
use std::time::Instant;
use weir_client::{Client, FetchFrom};

pub const SERIES_MAX: usize = 16;
/// The most points of all series together, and of one.
const POINTS_MAX: i64 = 40_000;
const POINTS_EACH_MAX: i64 = 10_000;
/// The most points of a series whose step the gateway chooses.
const POINTS_USUAL: i64 = 1_000;
const FIELDS_MAX: usize = 200;

/// A sensor's range is answered at a coarser step if it would otherwise read more records than
/// this: the first if the gateway chooses the step, and the second if the caller has.
const RECORDS_USUAL: i64 = 5_000_000;
const RECORDS_MAX: i64 = 50_000_000;

const SECONDS: [i64; 10] = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1_800];
const HOURS: [i64; 5] = [1, 2, 3, 6, 12];

pub struct Request {
    pub sensors: Vec<Wanted>,
    /// `None` starts with the oldest record.
    pub since: Option<i64>,
    pub until: i64,
    pub step_ms: Option<i64>,
}

pub struct Wanted {
    pub topic: String,
    pub sensor: String,
    pub fields: Vec<String>,
}

/// The JSON keys are a published interface.
#[derive(Default, Serialize)]
pub struct Answer {
    since: i64,
    until: i64,
    step_ms: i64,
    complete: bool,
    unreadable_records: u64,
    series: Vec<Series>,
}

#[derive(Serialize)]
struct Series {
    topic: String,
    sensor: String,
    field: String,
    fields: Vec<String>,
    /// By the start of their step.
    #[serde(serialize_with = "as_list")]
    points: BTreeMap<i64, Figures>,
}

#[derive(Serialize)]
struct Point {
    time: i64,
    min: f64,
    mean: f64,
    max: f64,
    count: u64,
}

pub struct Search {
    request: Request,
    index: Index,
    answer: Answer,
    /// The number of sensors that are done.
    done: usize,
    current: Option<Current>,
}

/// The state of reading one sensor.
struct Current {
    client: Client,
    reader: Reader,
    spans: Vec<Span>,
    summaries: Summaries,
    /// The position of its first series in the answer.
    first: usize,
}

impl Search {
    pub async fn start(client: &Client, index: Index, request: Request) -> Result<Search> {
        let (mut since, until) = (request.since.unwrap_or(request.until - 1), request.until);
        if since >= until {
            return Err(Error::Invalid("until must be later than since".into()));
        }
        for Wanted { topic, .. } in request.sensors.iter().filter(|_| request.since.is_none()) {
            for partition in
                client.topic(topic).await?.partitions.iter().filter(|it| it.leader >= 0)
            {
                let oldest =
                    oldest_waiting(client, &mut FetchFrom::new(topic, partition.index, 0), |_| {})
                        .await?;
                since = since.min(oldest.filter(|time| *time >= 0).unwrap_or(since));
            }
        }
        let mut search =
            Search { request, index, answer: Answer::default(), done: 0, current: None };
        let points =
            if search.request.step_ms.is_some() { search.points_max() } else { POINTS_USUAL };
        let least_ms = (until - since) / points + 1;
        let step_ms = search.request.step_ms.filter(|it| *it >= least_ms);
        search.restart(since, step_ms.unwrap_or_else(|| round_step(least_ms)));
        Ok(search)
    }

    /// Reads for about a second, and returns the answer once that is complete. `decoder` makes one
    /// with the caller's permissions.
    pub async fn read(
        &mut self,
        client: &Client,
        decoder: &dyn Fn() -> Decoder,
    ) -> Result<Option<Answer>> {
        let until = Instant::now() + PAGE_TIME;
        while self.done < self.request.sensors.len() {
            if Instant::now() >= until {
                return Ok(None);
            }
            match self.current.take() {
                Some(current) => self.current = self.read_on(current).await?,
                None => self.current = self.open(client, decoder()).await?,
            }
            // Records that are older than the first one can have any times.
            if self.answer.series.iter().any(|it| it.points.len() as i64 > self.points_max() + 2) {
                self.restart(self.answer.since, round_step(self.answer.step_ms * 2));
            }
        }
        let firsts = self.answer.series.iter().filter_map(|it| it.points.keys().next().copied());
        let first = firsts.min().filter(|_| self.request.since.is_none());
        self.answer.since = first.unwrap_or(self.answer.since);
        self.answer.complete &= self.answer.unreadable_records == 0;
        Ok(Some(std::mem::take(&mut self.answer)))
    }

    fn points_max(&self) -> i64 {
        let count: usize = self.request.sensors.iter().map(|it| it.fields.len()).sum();
        (POINTS_MAX / count.max(1) as i64).min(POINTS_EACH_MAX)
    }

    fn restart(&mut self, since: i64, step_ms: i64) {
        let until = self.request.until;
        self.answer = Answer { since, until, step_ms, complete: true, ..Answer::default() };
        (self.done, self.current) = (0, None);
    }

    /// Begins the next sensor with its summaries. Returns `None` if all need a coarser step.
    async fn open(&mut self, client: &Client, decoder: Decoder) -> Result<Option<Current>> {
        let Wanted { topic, sensor, fields } = &self.request.sensors[self.done];
        let (since, step_ms) = (self.request.since.unwrap_or(0), self.answer.step_ms);
        let filter = Filter {
            since: Some(since),
            until: Some(self.request.until),
            sensors: vec![sensor.clone()],
            ..Filter::default()
        };
        let (resolution, selection) = (Resolution::Step(step_ms), filter.selection());
        let wish = Wish { fields: fields.clone(), resolution, rows: 0, now: Moment::now().0 };
        let Plan { skips, summaries, mut wanted } =
            self.index.plan(client, topic, &selection, Some(wish)).await;
        let usual = if self.request.step_ms.is_some() { RECORDS_MAX } else { RECORDS_USUAL };
        let coarser = WIDTHS_MS.into_iter().find(|it| step_ms % it != 0);
        if let Some(width_ms) = coarser.filter(|_| wanted > usual) {
            self.restart(self.answer.since, (step_ms / width_ms + 1) * width_ms);
            return Ok(None);
        }
        let mut spans = Vec::new();
        for partition in client.topic(topic).await?.partitions {
            let offsets = match skips.iter().find(|it| it.partition == partition.index) {
                _ if partition.leader < 0 => {
                    self.answer.complete = false;
                    continue;
                }
                Some(skips) => skips.log.clone(),
                None => {
                    let offsets = offsets_since(client, (topic, partition.index), since).await?;
                    wanted += offsets.end - offsets.start;
                    offsets
                }
            };
            spans.push(Span::new(topic, partition.index, offsets));
        }
        if wanted > RECORDS_MAX {
            return Err(too_large(sensor, wanted));
        }
        let (first, names) = (self.answer.series.len(), summaries.fields());
        for field in fields {
            let (topic, sensor, points) = (topic.clone(), sensor.clone(), BTreeMap::new());
            let mut series = Series { topic, sensor, field: field.clone(), fields: vec![], points };
            summaries.buckets(field, &mut |time, _, it| series.add(time.start, step_ms, it));
            names.iter().for_each(|name| series.note_field(name));
            self.answer.series.push(series);
        }
        let client = client.narrowed(Some(topic), &selection, skips);
        Ok(Some(Current { client, reader: Reader::new(filter, decoder), spans, summaries, first }))
    }

    /// Fetches once. Returns `None` when the sensor is done.
    async fn read_on(&mut self, mut current: Current) -> Result<Option<Current>> {
        let Current { client, reader, spans, summaries, first } = &mut current;
        let Some(span) = spans.iter_mut().find(|it| !it.is_empty()) else {
            self.answer.unreadable_records += reader.damaged_count();
            self.done += 1;
            return Ok(None);
        };
        let (all, step_ms, mut is_first) =
            (&mut self.answer.series[*first..], self.answer.step_ms, true);
        let mut add = |record: &Record<'_>| {
            let (partition, time) = (record.stored.partition, record.stored.timestamp);
            let is_new = !summaries.include(partition, record.stored.offset, time);
            if let Some(payload) =
                record.value().filter(|_| is_new).and_then(weir_value::Payload::of)
            {
                for series in &mut *all {
                    if is_first {
                        for_each_number(payload.root(), &mut |name, _| series.note_field(name));
                    }
                    let number = Number::at(payload.root(), &series.field);
                    number
                        .into_iter()
                        .for_each(|it| series.add(time, step_ms, Figures::of(it.value)));
                }
                is_first = false;
            }
            ControlFlow::Continue(())
        };
        _ = reader.fetch(client, span, &mut add).await?;
        Ok(Some(current))
    }
}

impl Series {
    fn add(&mut self, time: i64, step_ms: i64, figures: Figures) {
        if figures.count > 0 {
            self.points.entry(time - time.rem_euclid(step_ms)).or_default().add(figures);
        }
    }

    fn note_field(&mut self, name: &str) {
        if self.fields.len() < FIELDS_MAX && self.fields.iter().all(|it| it != name) {
            self.fields.push(name.into());
        }
    }
}

impl Answer {
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    pub fn step_ms(&self) -> i64 {
        self.step_ms
    }

    pub fn csv(&self) -> String {
        let mut csv = String::from("time,sensor,field,min,mean,max,count\r\n");
        for Series { sensor, field, points, .. } in &self.series {
            let names = [sensor, field].map(|it| csv_cell(it)).join(",");
            for Point { time, min, mean, max, count } in points.iter().map(Point::of) {
                let time = format_time(time as u64);
                _ = write!(csv, "{time},{names},{min},{mean},{max},{count}\r\n");
            }
        }
        csv
    }
}

impl Point {
    fn of((time, figures): (&i64, &Figures)) -> Point {
        let Figures { min, max, count, .. } = *figures;
        Point { time: *time, min, mean: figures.mean(), max, count }
    }
}

fn as_list<S: Serializer>(
    points: &BTreeMap<i64, Figures>,
    to: S,
) -> std::result::Result<S::Ok, S::Error> {
    to.collect_seq(points.iter().map(Point::of))
}

/// The shortest step of at least this length that people are used to.
fn round_step(least_ms: i64) -> i64 {
    let mut steps = SECONDS.iter().map(|it| it * 1_000).chain(HOURS.map(|it| it * HOUR_MS));
    steps.find(|it| *it >= least_ms).unwrap_or((least_ms - 1) / DAY_MS * DAY_MS + DAY_MS)
}

async fn offsets_since(
    client: &Client,
    (topic, partition): (&str, i32),
    since: i64,
) -> Result<Range<i64>> {
    let end = client.offset_at(topic, partition, weir_client::LATEST).await?;
    let start = client.offset_at(topic, partition, since).await?;
    Ok(if start < 0 { end } else { start.min(end) }..end)
}

fn too_large(sensor: &str, records: i64) -> Error {
    Error::Invalid(format!(
        "this range of {sensor} has {} records to read, and the limit is {}: shorten it. Longer \
         ranges work once the index is built, unless the sensor's values need a schema",
        format_count(records as u64),
        format_count(RECORDS_MAX as u64)
    ))
}
