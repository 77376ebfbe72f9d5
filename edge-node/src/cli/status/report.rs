//! Renders a gateway's status as text for the terminal.

use super::alarms;
use crate::cli::output::{Table, plain};
use crate::status::health::{self, Problem};
use crate::status::{
    GroupLag, Status, TopicTotals, direction_name, last_flush, log_bytes, log_free_bytes,
    mirror_backlog,
};
use std::fmt::Display;
use std::time::Duration;
use weir_admin::text::counted;
use weir_admin::text::units::{
    format_age, format_bytes, format_count, format_seconds, format_time_lag,
};
use weir_log::{Stats, YEAR_SECONDS};
use weir_mirror::MonthStatus;
use weir_mirror::fleet::{self, State};
use weir_protocol::small::OrderBy;
use weir_sql::Counters;

/// Beyond this many years, something other than wear ends a card's life.
const LIFETIME_YEARS_MAX: f64 = 100.0;
const ALARMS_MAX: usize = 10;

pub struct Report<'a> {
    pub status: &'a Status,
    /// Adds rates.
    pub earlier: Option<Earlier<'a>>,
    /// Adds the internal figures of the flash log.
    pub verbose: bool,
}

/// A previous status of the same gateway, and how long ago it was taken.
#[derive(Clone, Copy)]
pub struct Earlier<'a> {
    pub status: &'a Status,
    pub seconds: f64,
}

impl Earlier<'_> {
    /// The increase of a counter per second.
    fn rate(&self, now: &Status, counter: impl Fn(&Status) -> u64) -> f64 {
        counter(now).saturating_sub(counter(self.status)) as f64 / self.seconds
    }
}

/// Text under construction. Names and errors come from outside, so every line is stripped of
/// control characters.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn push(&mut self, line: String) {
        self.0 += &plain(&line);
        self.0.push('\n');
    }

    fn table(&mut self, table: &Table) {
        if !self.0.is_empty() {
            self.0.push('\n');
        }
        self.0 += &table.render(false);
    }

    fn problems(&mut self, problems: &[Problem]) {
        for Problem { label, summary, advice, is_acknowledgeable, .. } in problems {
            let line = format!("{label}: {summary} {advice}");
            let hint = if *is_acknowledgeable { " Clear this with weir acknowledge." } else { "" };
            self.push(format!("{}{hint}", line.trim_end()));
        }
    }
}

impl Report<'_> {
    /// The output of `weir status`. Problems and alarms come first: `weir top` cuts off the end.
    pub fn overview(&self) -> String {
        let status = self.status;
        let mut out = Lines::default();
        let (seconds, resident) =
            (status.uptime_seconds, status.process.resident().map(format_bytes));
        out.push(format!(
            "weir {}, node {}: {}, up {}:{:02}:{:02}{}",
            status.version,
            status.node.node,
            status.condition(),
            seconds / 3600,
            seconds / 60 % 60,
            seconds % 60,
            resident.map(|bytes| format!(", {bytes} resident")).unwrap_or_default(),
        ));
        let problems = health::reported(status);
        out.problems(&problems);
        if !health::is_healthy(&problems) {
            out.push("For a problem's remedy, run weir explain with its label.".to_string());
        }
        let visible = status.visible_alarms(&|_| true);
        alarms::lines(&visible, ALARMS_MAX).into_iter().for_each(|line| out.push(line));
        status.fleet.iter().for_each(|fleet| out.push(site(fleet)));
        flash(&mut out, status);
        if self.verbose {
            log_details(&mut out, &status.node.log);
        }
        let (kafka, mqtt) = (status.kafka_connections, status.mqtt_connections());
        out.push(format!("clients: {kafka} Kafka, {mqtt} MQTT"));
        if let Some(mqtt) = &status.mqtt {
            subscribers(&mut out, mqtt);
            sources(&mut out, mqtt);
            subjects(&mut out, mqtt);
        }
        self.rates(&mut out);
        self.topics(&mut out);
        groups(&mut out, status);
        queries(&mut out, status);
        if let Some(remark) = alarms::remark(&visible).filter(|_| !status.queries.is_empty()) {
            out.push(remark.into());
        }
        mirrors(&mut out, status, &problems);
        sinks(&mut out, status);
        out.0
    }

    fn rates(&self, out: &mut Lines) {
        let (now, Some(earlier)) = (self.status, self.earlier) else { return };
        let cpu_seconds = (now.process.cpu_seconds - earlier.status.process.cpu_seconds).max(0.0);
        out.push(format!(
            "per second: {:.0} records, {:.0} MQTT publishes, {:.1} flushes; {:.0} % CPU",
            earlier.rate(now, Status::records_written),
            earlier.rate(now, Status::mqtt_publishes),
            earlier.rate(now, |status| status.node.log.flushes),
            cpu_seconds / earlier.seconds * 100.0,
        ));
    }

    fn topics(&self, out: &mut Lines) {
        let head = ["TOPIC", "PARTITIONS", "RECORDS", "BYTES", "HISTORY", "RECORDS/S"];
        let columns = if self.earlier.is_some() { 6 } else { 5 };
        let mut table = Table::new(&head[..columns]);
        let rate = |name: &str| {
            let written = |status: &Status| status.records_written_to(name);
            self.earlier.map_or(0.0, |earlier| earlier.rate(self.status, written))
        };
        let mut topics: Vec<_> =
            self.status.user_topics().map(|topic| (topic, rate(&topic.name))).collect();
        // The busiest come first, because they may not all fit on the screen.
        topics.order_by(|(_, a), (_, b)| b.total_cmp(a));
        for (topic, rate) in topics {
            let totals = TopicTotals::of(topic);
            let figures =
                [format_count(totals.records), format_bytes(totals.bytes), format!("{rate:.0}")];
            let [records, bytes, rate] =
                figures.map(|figure| if totals.is_complete() { figure } else { "-".into() });
            let partitions = topic.partitions.len();
            let history = topic.history_seconds.map_or("-".into(), crate::status::history_span);
            let cells: [&dyn Display; 6] =
                [&topic.name, &partitions, &records, &bytes, &history, &rate];
            table.row(&cells[..columns]);
        }
        out.table(&table);
    }
}

/// The output of `weir mirror status`.
pub fn mirrors_only(status: &Status) -> String {
    let mut out = Lines::default();
    let problems = health::mirror_problems(status);
    mirrors(&mut out, status, &problems);
    out.problems(&problems);
    out.0
}

/// The line that shows a named site and its fleet reports.
fn site(fleet: &fleet::Status) -> String {
    let labels = fleet.labels.iter().map(|(name, value)| format!(", {name}={value}"));
    let state = match (fleet.state, &fleet.mirror) {
        (State::Off, _) | (_, None) => "no mirror to report through".into(),
        (State::Standby, _) => "another gateway reports".into(),
        (_, Some(mirror)) => {
            let age = fleet.last_report_seconds.map(format_seconds);
            let last = age.map_or("none yet".into(), |age| format!("last {age} ago"));
            let interval = format_seconds(fleet.interval_seconds);
            format!("reports through {mirror} every {interval}, {last}")
        }
    };
    let orders = fleet.orders.as_ref().map(weir_admin::fleet::orders::running);
    let runs = orders.map(|it| format!("; runs {it}")).unwrap_or_default();
    format!("site: {}{}; {state}{runs}", fleet.name, labels.collect::<String>())
}

fn flash(out: &mut Lines, status: &Status) {
    let log = &status.node.log;
    out.push(format!(
        "flash: {} of {} free; {} written in {} flushes since startup{}",
        format_bytes(log_free_bytes(log)),
        format_bytes(log_bytes(log)),
        format_bytes(log.written_bytes),
        format_count(log.flushes),
        last_flush(log).map(|time| format!(", last flush {time}")).unwrap_or_default(),
    ));
    if let [Some(held), forecast] = crate::status::history_spans(log) {
        let forecast = forecast.map(|span| format!("; at the present rate it will hold {span}"));
        out.push(format!("history: the log holds {held}{}", forecast.unwrap_or_default()));
    }
    if let Some(seconds) = status.log_full_in_seconds {
        let left = format_seconds(seconds);
        out.push(format!("log: full in {left} at the present rate"));
    }
    if let Some(days) = log.forecast_days {
        let years = (days as f64 / 365.25).min(LIFETIME_YEARS_MAX);
        let over = if years == LIFETIME_YEARS_MAX { "over " } else { "" };
        let target = log.card.map(|card| card.wanted_seconds as f64 / YEAR_SECONDS as f64);
        let target = target.map(|years| format!(" (target: {years:.1})")).unwrap_or_default();
        out.push(format!("card: expected to last {over}{years:.1} years{target}"));
    }
    if let Some(cap) = log.cap_per_second {
        let wait_ms = log.cap_wait_ns_total as f64 / log.cap_waits.max(1) as f64 / 1e6;
        let share = 100.0 * log.cap_waits as f64 / log.flushes.max(1) as f64;
        let unless = if log.card.is_some() { " unless a client waits" } else { "" };
        out.push(format!(
            "flush cap: {cap} a second{unless}; it delayed {share:.0} % of commits, by \
             {wait_ms:.0} ms on average"
        ));
    }
}

/// Lifetime wear, the memory used by the index, and the cost of cleaning since startup.
fn log_details(out: &mut Lines, log: &Stats) {
    let (life, index) = (&log.life, &log.index);
    let mut wear = format!(
        "card lifetime: {} programmed, {} written for {} of records in {} flushes",
        format_bytes(life.programmed_bytes),
        format_bytes(life.written_bytes),
        format_bytes(life.payload_bytes),
        format_count(life.flushes),
    );
    // The ratio means little for less than a MiB of records.
    if life.payload_bytes >= 1 << 20 {
        wear += &format!(", write amplification {:.2}", log.write_amplification);
    }
    out.push(wear);
    out.push(format!(
        "index: {} of at most {} entries ({}); {} cached footer entries ({} of at most {})",
        format_count(index.runs),
        format_count(index.runs_max),
        format_bytes(index.runs_bytes),
        format_count(index.extents),
        format_bytes(index.extents_bytes),
        format_bytes(index.extents_bytes_max),
    ));
    if index.runs_gathered > 0 {
        let merged = format_count(index.runs_gathered);
        out.push(format!("index: {merged} entries were merged by rewriting records"));
    }
    if log.slots_cleaned > 0 {
        let (slots, copied) = (format_count(log.slots_cleaned), format_bytes(log.cleaned_bytes));
        out.push(format!("cleaning: {slots} slots freed, {copied} copied"));
    }
}

/// MQTT delivery and the subscribers that lag; nothing if MQTT delivery is unused.
fn subscribers(out: &mut Lines, mqtt: &weir_mqtt::Status) {
    if [mqtt.subscribers, mqtt.delivered, mqtt.retained] == [0; 3] {
        return;
    }
    out.push(format!(
        "subscribers: {}, {} delivered, {} retained",
        format_count(mqtt.subscribers),
        counted(mqtt.delivered as usize, "message"),
        counted(mqtt.retained as usize, "topic"),
    ));
    if [mqtt.dropped, mqtt.too_large, mqtt.overtaken] != [0; 3] {
        out.push(format!(
            "not delivered: {} QoS 0 messages to slow subscribers, {} too large for the \
             subscriber, {} dropped from session queues",
            format_count(mqtt.dropped),
            format_count(mqtt.too_large),
            format_count(mqtt.overtaken),
        ));
    }
    for missed in &mqtt.missed {
        let messages = format_count(missed.records);
        out.push(format!("dropped from the queue of {}: {messages} messages", missed.client_id));
    }
    for behind in &mqtt.behind {
        let lag = format_count(behind.lag);
        let offline = if behind.connected { "" } else { ", not connected" };
        out.push(format!("lag of {}: {lag} records{offline}", behind.client_id));
    }
}

fn subjects(out: &mut Lines, mqtt: &weir_mqtt::Status) {
    for status in &mqtt.subjects {
        let encoded = counted(status.encoded as usize, "message");
        let dead_letters = counted(status.dead_letters as usize, "dead letter");
        out.push(format!("subject {}: {encoded} encoded, {dead_letters}", status.subject));
    }
}

fn sources(out: &mut Lines, mqtt: &weir_mqtt::Status) {
    for source in &mqtt.sources {
        let state = match (source.standby, source.connected) {
            (true, _) => "standby",
            (false, true) => "connected",
            (false, false) => "not connected",
        };
        let messages = format_count(source.messages);
        out.push(format!("source {}: {state}, {messages} messages", source.name));
    }
}

fn groups(out: &mut Lines, status: &Status) {
    if status.node.groups.is_empty() {
        return;
    }
    let mut table = Table::new(&["GROUP", "STATE", "MEMBERS", "LAG", "TIME LAG"]);
    for group in &status.node.groups {
        let (lag, time) = GroupLag::of(group).map_or(("-".into(), "-".into()), |lag| {
            (format_count(lag.records as u64), format_time_lag(lag.records, lag.oldest_waiting_ms))
        });
        table.row(&[&group.id, &group.state, &group.members.len(), &lag, &time]);
    }
    out.table(&table);
}

fn queries(out: &mut Lines, status: &Status) {
    if status.queries.is_empty() {
        return;
    }
    let mut table =
        Table::new(&["QUERY", "STATE", "LAG", "READ", "WRITTEN", "LATE", "UNREADABLE", "MEMORY"]);
    for query in &status.queries {
        let Counters { records_in, records_out, late, unreadable, .. } = query.counters;
        let [read, written, late, unreadable] =
            [records_in, records_out, late, unreadable].map(format_count);
        let lag = known(query.lag);
        let memory = format_bytes(query.state_bytes);
        table.row(&[&query.name, &query.state, &lag, &read, &written, &late, &unreadable, &memory]);
    }
    out.table(&table);
}

fn sinks(out: &mut Lines, status: &Status) {
    if status.sinks.is_empty() {
        return;
    }
    let mut table = Table::new(&["SINK", "STATE", "LAG", "RECORDS", "REJECTED", "TARGET"]);
    for sink in &status.sinks {
        let [sent, rejected] = [sink.records_sent, sink.records_rejected].map(format_count);
        let lag = known(sink.backlog);
        table.row(&[&sink.name, &sink.state, &lag, &sent, &rejected, &sink.target]);
    }
    out.table(&table);
}

/// The table of mirrors, with each one's backlog and its last error unless `problems` names it.
fn mirrors(out: &mut Lines, status: &Status, problems: &[Problem]) {
    let routes = &status.mirror.routes;
    if routes.is_empty() {
        return;
    }
    let heads = ["MIRROR", "STATE", "LAG", "RECORDS", "RECORDS/S", "GAPS", "TARGET", "DIRECTION"];
    let mut table = Table::new(&heads);
    for route in routes {
        let (state, lag) = (status.mirror_state_name(route), known(mirror_backlog(route)));
        let (records, rate) = (format_count(route.records), route.records_per_second);
        let (rate, target) = (format!("{rate:.0}"), route.target.join(","));
        let direction = direction_name(route);
        table.row(&[&route.name, &state, &lag, &records, &rate, &route.gaps, &target, &direction]);
    }
    out.table(&table);
    for route in routes {
        let name = &route.name;
        if let Some(age_ms) = route.oldest_waiting_ms.filter(|ms| *ms >= 1_000) {
            let bytes = route.backlog_bytes().map_or("records".into(), format_bytes);
            let age = format_age(Duration::from_millis(age_ms));
            out.push(format!("{name}: {bytes} waiting, the oldest record for {age}"));
        }
        if route.backfill_lag > 0 {
            let records = format_count(route.backfill_lag as u64);
            out.push(format!("{name}: {records} of the waiting records go to backfill topics"));
        }
        if let Some(seconds) = route.loss_in_seconds {
            let left = format_seconds(seconds);
            out.push(format!("{name}: unsent records can be kept for about {left}"));
        }
        month(out, name, &route.month);
        let is_new = |error: &&String| !problems.iter().any(|it| it.summary.contains(*error));
        if let Some(error) = route.last_error.as_ref().filter(is_new) {
            out.push(format!("{name}: last error: {error}"));
        }
    }
    if routes.len() > 1 || status.mirror.uplink.budget_bytes.is_some() {
        month(out, "all mirrors", &status.mirror.uplink);
    }
}

/// Formats a count. An unknown one is a dash, not zero.
pub fn known(count: Option<u64>) -> String {
    count.map_or("-".into(), format_count)
}

/// The traffic of this month; nothing for a gateway whose release does not count it.
fn month(out: &mut Lines, name: &str, month: &MonthStatus) {
    let Some(forecast) = month.forecast_bytes.map(format_bytes) else { return };
    let budget = month.budget_bytes.map(|bytes| format!(", budget {}", format_bytes(bytes)));
    let (bytes, budget) = (format_bytes(month.bytes), budget.unwrap_or_default());
    out.push(format!("{name}: {bytes} this month, forecast {forecast}{budget}"));
}

#[cfg(test)]
mod tests;
