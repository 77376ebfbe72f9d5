//! `weir last`: shows the latest value of every sensor, or the sensors that have gone silent.
//! `weir retire` removes one from them.

use super::args::{HttpTarget, LastArgs, RetireArgs};
use super::connect::CUT_OFF;
use super::http::READ_TIMEOUT;
use super::output::{ProgressLine, Table, print, print_done, print_json, print_notice_folded};
use super::{Failure, Outcome};
use std::collections::BTreeMap;
use std::time::Duration;
use weir_admin::readings::latest::{self, Latest, Line, Reading, STEP, Source};
use weir_admin::readings::{Limits, Readings, Rule, SEARCH_TIME, printable};
use weir_admin::text::units::{format_age, format_count};
use weir_net::http::{FORM, Method, Request, escaped};

/// The maximum number of sensors held in memory.
const SENSORS_MAX: usize = 1_000_000;
const BYTES_MAX: usize = 1 << 30;

/// Longer than the gateway takes to find a sensor, so that its explanation arrives.
pub const RETIRE_TIMEOUT: Duration = SEARCH_TIME.saturating_add(READ_TIMEOUT.saturating_mul(2));

pub fn command(args: &LastArgs) -> Outcome {
    let client = args.target.client()?;
    let is_gateway = args.target.run(weir_admin::level::is_gateway(&client))?;
    let http = args.target.http().filter(|_| is_gateway);
    // The gateway's own rule for silence, if it tells it.
    let rule: Rule =
        http.as_ref().and_then(|it| it.get("/api/v1/sensors/silence").ok()).unwrap_or_default();
    let index = http.map(HttpTarget::index).unwrap_or_default();
    let request = latest::Request {
        filters: args.filters.clone(),
        since_ms: args.since.map(|since| since.0),
        topics: args.topic.clone(),
        is_silent: args.silent.is_some(),
        silent_ms: args.silent.flatten().map(|it| it.as_millis() as u64),
        is_complete: args.target.json,
    };
    let limits =
        Limits { sensors: SENSORS_MAX, bytes: BYTES_MAX, value_chars: request.value_chars() };
    let open = |filters| {
        let decoder = args.decoding.decoder(&client, &args.target);
        Readings::new(&client, decoder, filters, limits).with_index(index.clone())
    };
    let source = Source { client: &client, open: &open, may_read: &|_| true, rule };
    let mut progress = ProgressLine::new(STEP);
    let mut show = |count| progress.show(|| format!("{} records read", format_count(count)));
    let found = args.target.run(latest::read(&source, &request, &mut show));
    progress.clear();
    let Latest { lines, auxiliary_count, notes } = found.map_err(explain)?;
    match &lines[..] {
        _ if args.target.json => print_json(&by_name(lines))?,
        [] => print(none_found(&request, auxiliary_count))?,
        lines => table(lines).print()?,
    }
    notes.iter().for_each(|note| print_notice_folded(&format!("{note}\n")));
    Ok(())
}

pub fn retire(RetireArgs { sensor, topic, target }: &RetireArgs) -> Outcome {
    let topic = escaped(topic.as_deref().unwrap_or_default());
    let body = format!("name={}&topic={topic}", escaped(sensor));
    let request = Request::new(Method::POST, "/api/v1/sensors/retire").body(FORM, body);
    target.body_of(request, RETIRE_TIMEOUT)?;
    let name = if target.json { sensor.clone() } else { printable(sensor, usize::MAX) };
    print_done("retired", &[name], target.json)
}

fn explain(failure: Failure) -> Failure {
    match failure {
        Failure::Failed(message) if message == CUT_OFF => Failure::Failed(format!(
            "{message}. The readings that it receives meanwhile join their topics at the merge, \
             so `weir last` cannot show them yet"
        )),
        other => other,
    }
}

pub fn none_found(request: &latest::Request, auxiliary_count: usize) -> &'static str {
    match request.silent_ms {
        Some(_) => "no sensor has been silent for that long\n",
        None if request.is_silent => "no sensor is silent\n",
        None if !request.filters.is_empty() => "no sensor matches; `weir last` shows all sensors\n",
        None if auxiliary_count > 0 => "no sensors found\n",
        None if request.since_ms.is_some() => "no records in that period\n",
        None => "no records yet\n",
    }
}

pub fn table(lines: &[Line]) -> Table {
    let has_topics = lines.iter().any(|line| line.needs_topic);
    let has_states = lines.iter().any(|line| line.reading.silent);
    let mut head = vec!["SENSOR", "VALUE", "AGO"];
    head.extend(has_topics.then_some("TOPIC"));
    head.extend(has_states.then_some("STATE"));
    let mut table = Table::new(&head);
    for Line { reading, shown, age_ms, .. } in lines {
        let age = (reading.timestamp >= 0).then(|| format_age(Duration::from_millis(*age_ms)));
        let texts = [&reading.name, shown].map(|text| printable(text, usize::MAX));
        let mut cells = [&texts[..], &[age.unwrap_or("-".into())]].concat();
        cells.extend(has_topics.then(|| reading.topic.clone()));
        cells.extend(has_states.then(|| if reading.silent { "silent" } else { "" }.into()));
        table.row_of(&cells);
    }
    table
}

/// Of several sensors with one name, the latest has that name as its key, and the others have
/// `NAME (TOPIC)`.
pub fn by_name(lines: Vec<Line>) -> BTreeMap<String, Reading> {
    let mut found: BTreeMap<String, Reading> = BTreeMap::new();
    for Line { mut reading, .. } in lines {
        let mut key = reading.name.clone();
        while let Some(other) = found.get_mut(&key) {
            if other.name == reading.name && other.timestamp < reading.timestamp {
                std::mem::swap(other, &mut reading);
            }
            key = format!("{key} ({})", reading.topic);
        }
        found.insert(key, reading);
    }
    found
}
