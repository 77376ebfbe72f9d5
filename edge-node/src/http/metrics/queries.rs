//! Metrics for queries and sinks. Only the gateway that runs them has samples, so that the figures
//! of a site can be added up and an alert fires once. Every gateway has those of the alarms.

use super::{Page, kind};
use crate::status::Status;
use crate::status::raised_alarms::numbers;
use weir_sink::{SinkState, SinkStatus};
use weir_sql::{Alarm, QueryState, QueryStatus};

/// Devices choose their own names, so only the newest alarms get series.
const ALARMS_MAX: usize = 50;
const VALUES_MAX: usize = 3;

pub fn queries(page: &mut Page, status: &Status) {
    use QueryState::{Denied, Failed, Paused, Running, Starting, Waiting};
    let queries = status.queries.iter().filter(|query| query.runs_here);
    let mut states = page.gauge("weir_query_state", "1 for the state that a query is in.");
    for query in queries.clone() {
        for state in [Starting, Running, Waiting, Paused, Denied, Failed] {
            let is_current = u8::from(query.state == state);
            states.with(&[("query", &query.name), ("state", &state)], is_current);
        }
    }
    page.gauge("weir_query_lag", "Input records not read yet.")
        .by("query", queries.clone().filter_map(|it| Some((&it.name, it.lag?))));
    let mut each = |name: &'static str, help: &str, value: fn(&QueryStatus) -> u64| {
        let mut metric = page.metric(name, help, kind(name));
        queries.clone().for_each(|query| metric.with(&[("query", &query.name)], value(query)));
    };
    each("weir_query_state_bytes", "Memory used for a query's state.", |it| it.state_bytes);
    each("weir_query_state_limit_bytes", "The limit of that memory.", |it| it.state_bytes_max);
    each("weir_query_records_in_total", "Records read.", |it| it.counters.records_in);
    each("weir_query_records_out_total", "Results written.", |it| it.counters.records_out);
    each("weir_query_late_total", "Records whose window had closed.", |it| it.counters.late);
    let help = "Records set aside as unreadable.";
    each("weir_query_unreadable_total", help, |it| it.counters.unreadable);
    let help = "Offsets deleted before a query read them.";
    each("weir_query_missed_total", help, |it| it.counters.missed);
}

/// The status must have only the alarms that the client may see.
pub fn alarms(page: &mut Page, status: &Status) {
    let alarms = &status.raised_alarms;
    let is_complete = alarms.is_known && !status.raised_alarms_restricted;
    page.gauge("weir_alarms_raised", "Alarms that the site's queries have raised.")
        .if_known(is_complete.then_some(alarms.raised_count));
    // Different keys can have the same text, and a duplicate would fail the whole scrape.
    let mut newest: Vec<&Alarm> = Vec::new();
    for alarm in alarms.raised.iter().take(ALARMS_MAX) {
        if !newest.iter().any(|it| it.query == alarm.query && it.sensor == alarm.sensor) {
            newest.push(alarm);
        }
    }
    let mut since = page.gauge("weir_alarm_since_timestamp_seconds", "When an alarm was raised.");
    for Alarm { query, sensor, since_ms, .. } in &newest {
        since.with(&[("query", query), ("sensor", sensor)], since_ms / 1_000);
    }
    let mut values = page.gauge("weir_alarm_value", "A number in the result that raised an alarm.");
    for alarm in newest {
        for (column, value) in numbers(alarm).into_iter().take(VALUES_MAX) {
            let Alarm { query, sensor, .. } = alarm;
            values.with(&[("query", query), ("sensor", sensor), ("column", &column)], value);
        }
    }
}

pub fn sinks(page: &mut Page, status: &Status) {
    let sinks = status.sinks.iter().filter(|sink| sink.state != SinkState::Standby);
    page.gauge("weir_sink_lag", "Records not delivered yet.")
        .by("sink", sinks.clone().filter_map(|it| Some((&it.name, it.backlog?))));
    let mut each = |name: &'static str, help: &str, value: fn(&SinkStatus) -> u64| {
        let mut metric = page.metric(name, help, kind(name));
        sinks.clone().for_each(|sink| metric.with(&[("sink", &sink.name)], value(sink)));
    };
    let help = "1 while a sink cannot deliver.";
    each("weir_sink_retrying", help, |it| u64::from(it.state == SinkState::Retrying));
    let help = "How long a sink's requests have been failing.";
    each("weir_sink_failing_seconds", help, |it| it.failing_seconds.unwrap_or(0));
    each("weir_sink_records_total", "Records delivered.", |it| it.records_sent);
    each("weir_sink_bytes_total", "Bytes delivered.", |it| it.bytes_sent);
    each("weir_sink_rejected_total", "Records that were set aside.", |it| it.records_rejected);
    each("weir_sink_ignored_total", "Records without a reading.", |it| it.records_ignored);
    let help = "Offsets deleted before a sink delivered them.";
    each("weir_sink_missed_total", help, |it| it.records_missed);
    each("weir_sink_failures_total", "Requests that failed.", |it| it.requests_failed);
}
