//! Lists the latest value of each sensor once, for `weir last` at a gateway and from the centre.

use super::{
    Coverage, Kinds, Reader, Readings, Rule, Search, Sensor, Summary, Topics, printable,
    query_outputs,
};
use crate::records::Payload;
use crate::text::moment::Moment;
use crate::text::{counted, lossy};
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use smol::Timer;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use weir_client::Client;

/// Characters of a value in a table, and characters that its summary is made from.
const SHOWN_MAX: usize = 40;
const KEPT_MAX: usize = 200;

const DAY_MS: i64 = 86_400_000;
/// The time spent on records older than a day, unless they were asked for.
const LOOK_BACK_TIME: Duration = Duration::from_secs(10);
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which topics are listed again and progress is reported.
pub const STEP: Duration = Duration::from_secs(1);

/// Its JSON is part of a question from the centre.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// MQTT topic filters, or words.
    pub filters: Vec<String>,
    pub since_ms: Option<i64>,
    /// Empty stands for all that may hold readings.
    pub topics: Vec<String>,
    /// Whether to list only silent sensors: those that are overdue, or as old as `silent_ms`.
    pub is_silent: bool,
    pub silent_ms: Option<u64>,
    /// Whether a program reads the result, which gets whole values and all names.
    pub is_complete: bool,
}

pub struct Source<'a> {
    pub client: &'a Client,
    /// Creates a table for some MQTT topic filters.
    pub open: &'a dyn Fn(Vec<String>) -> Readings,
    pub may_read: &'a dyn Fn(&str) -> bool,
    pub rule: Rule,
}

pub struct Latest {
    pub lines: Vec<Line>,
    pub auxiliary_count: usize,
    /// Sentences about the sensors that are not listed.
    pub notes: Vec<String>,
}

/// A sensor with the cells of its row in a table. Its JSON is a row of an answer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Line {
    pub reading: Reading,
    pub shown: String,
    pub age_ms: u64,
    /// Whether its name does not identify it.
    pub needs_topic: bool,
}

/// A sensor in the output of `--json`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub station: String,
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub value: Option<String>,
    /// The schema that `value` was decoded with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_id: Option<u32>,
    pub interval_ms: Option<u64>,
    pub silent: bool,
    pub auxiliary: bool,
}

impl Request {
    /// The characters of each value that the table must keep.
    pub fn value_chars(&self) -> usize {
        if self.is_complete { usize::MAX } else { KEPT_MAX }
    }
}

/// `progress` gets the number of records that have been read.
pub async fn read(
    source: &Source<'_>,
    request: &Request,
    progress: &mut dyn FnMut(u64),
) -> Result<Latest> {
    let (filters, mut words) = (&request.filters, String::new());
    let mut readings = scan(source, request, filters, progress).await?;
    let is_word = |filter: &String| !filter.contains(['+', '#']);
    if !filters.is_empty() && filters.iter().all(is_word) && readings.is_empty() {
        (readings, words) = (scan(source, request, &[], progress).await?, filters.join(" "));
    }
    let mut notes = Vec::new();
    if readings.is_full() || !readings.has_looked_back() {
        let advice = if readings.is_full() { "a filter" } else { "--silent or --since 30d" };
        notes.push(format!(
            "sensors without a reading in the last day may be missing: use {advice} to look \
             further back"
        ));
    }
    let kinds = match (request.is_silent, request.silent_ms) {
        (true, None) => Kinds::Silent,
        (false, _) if filters.is_empty() && !request.is_complete => Kinds::Sensors,
        _ => Kinds::All,
    };
    let (now, search, may_read) = (Moment::now().0, &Search::new(&words, kinds), source.may_read);
    let (may_receive, hidden_schemas) = (None, BTreeSet::new());
    let view = readings.view(&Reader { may_read, may_receive, hidden_schemas, search, now });
    let auxiliary_count = view.auxiliary_count();
    if kinds == Kinds::Sensors && auxiliary_count > 0 {
        let topics = counted(auxiliary_count, "discovery, status or command topic");
        notes.push(format!("{topics} not shown; `weir last '#'` includes them"));
    }
    let line = |(at, sensor): (usize, Sensor<'_>)| {
        let age_ms = now.saturating_sub(sensor.timestamp()).max(0) as u64;
        let needs_topic = !sensor.station().is_empty() || view.is_ambiguous(at);
        let is_wanted = request.silent_ms.is_none_or(|ms| age_ms >= ms && !sensor.is_setting());
        is_wanted.then(|| {
            let reading = reading(&sensor, request.is_complete);
            Line { reading, shown: shown(&sensor), age_ms, needs_topic }
        })
    };
    let lines = view.sensors().enumerate().filter_map(line).collect();
    Ok(Latest { lines, auxiliary_count, notes })
}

fn reading(sensor: &Sensor<'_>, has_value: bool) -> Reading {
    let (partition, offset) = sensor.position();
    Reading {
        name: sensor.name().into(),
        station: sensor.station().into(),
        topic: sensor.topic().into(),
        partition,
        offset,
        timestamp: sensor.timestamp(),
        value: sensor.value().filter(|_| has_value).as_deref().map(lossy),
        schema_id: sensor.schema_id(),
        interval_ms: sensor.interval_ms(),
        silent: sensor.is_silent(),
        auxiliary: sensor.is_auxiliary(),
    }
}

/// A short JSON value as it is, and anything else as a summary.
fn shown(sensor: &Sensor<'_>) -> String {
    match (sensor.value(), sensor.summary()) {
        (None, _) => "-".into(),
        (Some(value), Summary::Fields(_))
            if value.len() <= SHOWN_MAX && !value.contains(&b'\n') =>
        {
            Payload::of(&value).map_or_else(String::new, |it| printable(&it.text(), SHOWN_MAX))
        }
        (_, summary) => summary.line(SHOWN_MAX),
    }
}

async fn scan(
    Source { client, open, may_read, rule }: &Source<'_>,
    request: &Request,
    filters: &[String],
    progress: &mut dyn FnMut(u64),
) -> Result<Readings> {
    for topic in &request.topics {
        if !may_read(topic) {
            return Err(Error::Failed(format!("you may not read {topic}")));
        }
        crate::topics::metadata(client, topic).await?;
    }
    let mut others = query_outputs(client).await?;
    others.extend(crate::topics::names(client).await?.into_iter().filter(|it| !may_read(it)));
    let topics = match &request.topics[..] {
        [] => Topics::Except(&others),
        named => Topics::Only(named),
    };
    let since = request.since_ms.unwrap_or(Moment::now().0 - DAY_MS);
    let mut readings = open(filters.to_vec()).since(since);
    if let Err(error) = readings.apply(rule.clone()).await {
        log::debug!("cannot read the saved sensors: {error}");
    }
    read_until(&mut readings, topics, None, progress).await?;
    if readings.is_full() {
        return Err(Error::Failed("there are too many sensors to list: use a filter".into()));
    }
    if request.since_ms.is_none() {
        readings.read_further_back();
        let until = (!request.is_silent).then(|| Instant::now() + LOOK_BACK_TIME);
        read_until(&mut readings, topics, until, progress).await?;
    }
    Ok(readings)
}

async fn read_until(
    readings: &mut Readings,
    topics: Topics<'_>,
    until: Option<Instant>,
    progress: &mut dyn FnMut(u64),
) -> Result<()> {
    let mut available = Instant::now();
    while until.is_none_or(|until| Instant::now() < until) && !readings.is_full() {
        readings.read(topics, STEP).await?;
        match readings.coverage() {
            Coverage::Complete => break,
            Coverage::Partial(_) if !readings.has_looked_back() => available = Instant::now(),
            // Records arrive faster than they can be read.
            Coverage::Partial(_) if available.elapsed() > CATCH_UP_TIME => break,
            Coverage::Partial(_) => {}
            Coverage::Unavailable(topic) if available.elapsed() > LEADER_TIMEOUT => {
                let message = format!("a partition of {topic} has no leader at the moment");
                return Err(Error::Failed(message));
            }
            Coverage::Unavailable(_) => _ = Timer::after(STEP / 4).await,
        }
        progress(readings.records());
    }
    Ok(())
}
