//! Renders the status as Prometheus metrics (text format 0.0.4). Names start with `weir_` and end
//! with the unit.

mod bridge;
pub mod fleet;
mod health;
mod queries;
mod site;
#[cfg(test)]
mod tests;

use crate::status::{Status, log_bytes, log_free_bytes};
use std::fmt::{Display, Write};
use weir_core::node::{OffsetStatus, Phase};
use weir_log::{Pressure, Stats};

pub fn render(status: &Status) -> String {
    let mut page = Page::default();
    process(&mut page, status);
    health::problems(&mut page, status);
    health::memory(&mut page, status);
    kafka(&mut page, status);
    topics(&mut page, status);
    groups(&mut page, status);
    flash(&mut page, &status.node.log);
    if let Some(seconds) = status.log_full_in_seconds {
        let help = "Time until records expire early for lack of space, at the present rate.";
        page.gauge("weir_flash_full_in_seconds", help).is(seconds);
    }
    bridge::mqtt(&mut page, status);
    health::mqtt_losses(&mut page, status);
    bridge::mirror(&mut page, status);
    queries::queries(&mut page, status);
    queries::alarms(&mut page, status);
    queries::sinks(&mut page, status);
    site::cuts(&mut page, status);
    site::reports(&mut page, status);
    site::certificates(&mut page, status);
    site::schemas(&mut page, status);
    page.0
}

#[derive(Default)]
struct Page(String);

/// One metric family. The format requires its samples to follow its HELP and TYPE lines.
struct Metric<'p> {
    page: &'p mut String,
    name: &'static str,
}

impl Page {
    fn gauge(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.metric(name, help, "gauge")
    }

    fn counter(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.metric(name, help, "counter")
    }

    // Inlined at its 150 call sites, this was 20 kB of code.
    #[inline(never)]
    fn metric(&mut self, name: &'static str, help: &str, kind: &str) -> Metric<'_> {
        // Writing to a string cannot fail, here and below.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        Metric { page: &mut self.0, name }
    }
}

impl Metric<'_> {
    fn is(&mut self, value: impl Display) {
        self.suffixed("", &[], &value);
    }

    fn if_known(&mut self, value: Option<impl Display>) {
        if let Some(value) = value {
            self.is(value);
        }
    }

    fn with(&mut self, labels: &[(&str, &dyn Display)], value: impl Display) {
        self.suffixed("", labels, &value);
    }

    /// Writes a sample for each pair of the label's text and a value.
    fn by(&mut self, label: &str, samples: impl Iterator<Item = (impl Display, impl Display)>) {
        samples.for_each(|(text, value)| self.with(&[(label, &text)], value));
    }

    fn suffixed(&mut self, suffix: &str, labels: &[(&str, &dyn Display)], value: &dyn Display) {
        self.page.push_str(self.name);
        self.page.push_str(suffix);
        for (at, (name, text)) in labels.iter().enumerate() {
            self.page.push(if at == 0 { '{' } else { ',' });
            let _ = write!(self.page, "{name}=\"");
            for c in text.to_string().chars() {
                match c {
                    '\\' => self.page.push_str("\\\\"),
                    '"' => self.page.push_str("\\\""),
                    '\n' => self.page.push_str("\\n"),
                    c => self.page.push(c),
                }
            }
            self.page.push('"');
        }
        if !labels.is_empty() {
            self.page.push('}');
        }
        let _ = writeln!(self.page, " {value}");
    }
}

/// Returns the type that a metric's name implies.
fn kind(name: &str) -> &'static str {
    if name.ends_with("_total") { "counter" } else { "gauge" }
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

fn process(page: &mut Page, status: &Status) {
    page.gauge("weir_info", "Always 1; the labels identify the gateway and its version.").with(
        &[
            ("version", &status.version),
            ("node", &status.node.node),
            ("cluster_id", &status.node.cluster_id),
        ],
        1,
    );
    page.gauge("weir_serving", "1 while the gateway can take readings.")
        .is(u8::from(status.serving));
    page.gauge("weir_fenced", "1 if the storage device no longer accepts writes.")
        .is(u8::from(status.node.phase == Phase::Fenced));
    page.gauge("weir_uptime_seconds", "Time since startup.").is(status.uptime_seconds);
    page.gauge("weir_controller_reachable", "0 while the controller is unreachable.")
        .is(u8::from(status.node.controller_reachable));
    // A gateway that is starting or cut off does not learn of changes in its site.
    let current =
        |count| (status.accepts_clients && status.node.controller_reachable).then_some(count);
    page.gauge("weir_partitions_without_leader", "Partitions that have no leader.")
        .if_known(current(status.node.partitions_without_leader));
    page.gauge("weir_partitions_out_of_sync", "Under-replicated partitions on this gateway.")
        .if_known(current(status.node.partitions_out_of_sync));
    page.gauge("weir_clock_trusted", "1 while the wall clock is trusted.")
        .is(u8::from(status.node.clock_trusted));
    page.gauge("process_max_fds", "Maximum number of open file descriptors.")
        .is(status.process.open_files_max);
    page.gauge("process_start_time_seconds", "Start time in seconds since the Unix epoch.")
        .is(status.process.started_seconds);
    page.gauge("weir_process_open_files_max", "Maximum number of open file descriptors.")
        .is(status.process.open_files_max);
    let Some(resident_bytes) = status.process.resident() else { return };
    page.gauge("weir_process_resident_memory_bytes", "Resident memory.").is(resident_bytes);
    page.counter("weir_process_cpu_seconds_total", "CPU time used.").is(status.process.cpu_seconds);
    page.gauge("weir_process_threads", "Number of threads.").is(status.process.threads);
    // The standard process metrics, for generic dashboards.
    page.gauge("process_resident_memory_bytes", "Resident memory.").is(resident_bytes);
    page.counter("process_cpu_seconds_total", "CPU time used.").is(status.process.cpu_seconds);
    page.gauge("process_open_fds", "Open file descriptors.").is(status.process.open_files);
}

fn kafka(page: &mut Page, status: &Status) {
    page.gauge("weir_kafka_connections", "TCP connections of Kafka clients.")
        .is(status.kafka_connections);
    page.gauge("weir_request_bytes", "Bytes of requests being received or handled.")
        .is(status.request_bytes);
    let help = "Kafka requests, including those of MQTT and mirrors.";
    page.counter("weir_requests_total", help)
        .by("api", status.node.requests.iter().map(|it| (&it.api, it.requests)));
    let mut errors = page.counter("weir_request_errors_total", "Error codes in Kafka responses.");
    for api in &status.node.requests {
        for (code, count) in &api.errors {
            errors.with(&[("api", &api.api), ("error", code)], count);
        }
    }
    page.gauge("weir_produces_waiting", "Produce requests waiting for a flush.")
        .is(status.node.produces_waiting);
    page.gauge("weir_fetches_waiting", "Fetch requests waiting for records or a disk read.")
        .is(status.node.fetches_waiting);
    page.counter("weir_replica_repairs_total", "Damaged ranges restored from other gateways.")
        .is(status.node.repairs);
    let help = "Damaged partitions copied in full from other gateways.";
    page.counter("weir_replica_refills_total", help).is(status.node.refills);
    page.gauge("weir_fetch_sessions", "Incremental fetch sessions.").is(status.node.fetch_sessions);
}

fn topics(page: &mut Page, status: &Status) {
    let mut each = |name, help: &str, value: fn(&weir_core::node::PartitionStatus) -> i64| {
        let mut metric = page.gauge(name, help);
        for topic in &status.node.topics {
            for (index, partition) in
                topic.partitions.iter().enumerate().filter(|(_, it)| !it.remote)
            {
                let labels: [(&str, &dyn Display); 2] =
                    [("topic", &topic.name), ("partition", &index)];
                metric.with(&labels, value(partition));
            }
        }
    };
    each("weir_partition_log_start_offset", "Oldest retained offset.", |p| p.log_start);
    each("weir_partition_log_end_offset", "Offset of the next record.", |p| p.log_end);
    each("weir_partition_high_watermark", "Offset below which all records are durable.", |p| {
        p.durable_end
    });
    each("weir_partition_bytes", "Bytes of retained record batches.", |p| p.bytes as i64);
    let help = "Age of the newest record of a topic.";
    let mut newest = page.gauge("weir_topic_newest_record_seconds", help);
    for (topic, age_ms) in &status.newest_record_ms {
        newest.with(&[("topic", topic)], *age_ms as f64 / 1e3);
    }
    let topics = status.node.topics.iter();
    page.gauge("weir_topic_history_seconds", "Age of a topic's oldest record.")
        .by("topic", topics.filter_map(|it| Some((&it.name, it.history_seconds?))));
}

fn groups(page: &mut Page, status: &Status) {
    let mut members = page.gauge("weir_group_members", "Members of a consumer group.");
    for group in &status.node.groups {
        members.with(&[("group", &group.id), ("state", &group.state)], group.members.len());
    }
    let mut each = |name, help: &str, value: fn(&OffsetStatus) -> Option<f64>| {
        let mut metric = page.gauge(name, help);
        for group in &status.node.groups {
            for offset in &group.offsets {
                let Some(value) = value(offset) else { continue };
                let labels: [(&str, &dyn Display); 3] = [
                    ("group", &group.id),
                    ("topic", &offset.topic),
                    ("partition", &offset.partition),
                ];
                metric.with(&labels, value);
            }
        }
    };
    each("weir_group_committed_offset", "Committed offset.", |it| Some(it.committed as f64));
    each("weir_group_lag", "Records that a group has not committed yet.", |it| {
        (it.lag >= 0).then_some(it.lag as f64)
    });
    let help = "Age of the oldest record that a group has not committed yet.";
    each("weir_group_oldest_waiting_seconds", help, |it| match it.lag {
        0 => Some(0.0),
        _ => it.oldest_waiting_ms.map(|age_ms| age_ms as f64 / 1e3),
    });
}

fn flash(page: &mut Page, log: &Stats) {
    page.gauge("weir_flash_bytes", "Size of the flash log.").is(log_bytes(log));
    page.gauge("weir_flash_free_bytes", "Bytes in free slots of the flash log.")
        .is(log_free_bytes(log));
    page.counter("weir_flash_payload_bytes_total", "Bytes of record batches since startup.")
        .is(log.payload_bytes);
    let help = "Bytes written since startup, excluding zeroing.";
    page.counter("weir_flash_written_bytes_total", help).is(log.written_bytes);
    page.counter("weir_flash_zeroed_bytes_total", "Bytes written to zero out slots.")
        .is(log.zeroed_bytes);
    page.gauge("weir_flash_pending_bytes", "Bytes in memory waiting to be committed.")
        .is(log.pending_bytes);
    page.counter("weir_flash_groups_total", "Commit groups written.").is(log.groups);
    page.counter("weir_flash_flushes_total", "Flushes (fdatasync).").is(log.flushes);
    page.gauge("weir_flash_flush_seconds_last", "Duration of the last flush.")
        .if_known((log.flushes > 0).then(|| seconds(log.flush_ns_last)));
    page.counter("weir_flash_write_failures_total", "Writes and flushes that failed.")
        .is(log.write_failures);
    wear(page, log);
    pressure(page, log);
    page.gauge("weir_flash_damaged_ranges", "Offset ranges currently lost to damage.")
        .is(log.damaged_ranges);
    scrub(page, log);
    cleaning(page, log);
    index(page, log);
    compaction(page, log);
    let help = "Wall clock jumps of more than 10 minutes, forwards or backwards.";
    page.counter("weir_clock_jumps_total", help).is(log.clock_jumps);
    let help = "Unacknowledged commit groups discarded after a power cut.";
    page.counter("weir_flash_torn_groups_total", help).is(log.torn_groups_dropped);
}

/// Lifetime wear of the card, and the flush cap that limits it.
fn wear(page: &mut Page, log: &Stats) {
    let life = &log.life;
    let help = "Bytes of flash pages programmed over the card's life.";
    page.counter("weir_flash_life_programmed_bytes_total", help).is(life.programmed_bytes);
    let help = "Bytes of record batches over the card's life.";
    page.counter("weir_flash_life_payload_bytes_total", help).is(life.payload_bytes);
    page.counter("weir_flash_life_written_bytes_total", "Bytes written over the card's life.")
        .is(life.written_bytes);
    page.counter("weir_flash_life_flushes_total", "Flushes over the card's life.").is(life.flushes);
    page.counter("weir_flash_life_seconds_total", "Total time that the log has been open.")
        .is(life.seconds);
    let help = "Bytes written per byte of record batches, over the card's life.";
    page.gauge("weir_flash_write_amplification", help)
        .if_known((life.payload_bytes > 0).then_some(log.write_amplification));
    if let Some(cap) = log.cap_per_second {
        let help = "Flushes per second that the limit or the budget allows.";
        page.gauge("weir_flash_flush_cap", help).is(cap);
    }
    page.counter("weir_flash_cap_waits_total", "Commits that waited for the flush cap.")
        .is(log.cap_waits);
    let help = "Time that commits waited for the flush cap.";
    page.counter("weir_flash_cap_wait_seconds_total", help).is(seconds(log.cap_wait_ns_total));
    if let Some(days) = log.forecast_days {
        page.gauge("weir_flash_forecast_years", "Expected total life of the card.")
            .is(days as f64 / 365.25);
    }
}

/// Progress and findings of the background scrub.
fn scrub(page: &mut Page, log: &Stats) {
    let scrub = &log.scrub;
    page.counter("weir_flash_scrub_passes_total", "Completed scrub passes over the log.")
        .is(scrub.passes);
    page.counter("weir_flash_scrub_bytes_total", "Bytes that the scrub has read.").is(scrub.bytes);
    page.gauge("weir_flash_scrub_slot", "The slot that the scrub reads next.").is(scrub.slot);
    page.counter("weir_flash_scrub_damages_total", "Damaged areas that the scrub has found.")
        .is(scrub.damages);
    let help = "Offsets lost to damage that the scrub found.";
    page.counter("weir_flash_scrub_lost_offsets_total", help).is(scrub.lost_offsets);
    page.counter("weir_flash_scrub_unreadable_total", "Slots that the device could not read.")
        .is(scrub.unreadable);
}

/// Data copied to free slots or to repair damage.
fn cleaning(page: &mut Page, log: &Stats) {
    page.counter("weir_flash_cleaned_slots_total", "Slots freed by copying their live records.")
        .is(log.slots_cleaned);
    page.counter("weir_flash_cleaned_bytes_total", "Bytes that cleaning copied.")
        .is(log.cleaned_bytes);
    let help = "Bytes written to restore damaged ranges from other gateways.";
    page.counter("weir_flash_repaired_bytes_total", help).is(log.repaired_bytes);
}

/// Memory used by the index.
fn index(page: &mut Page, log: &Stats) {
    let index = &log.index;
    page.gauge("weir_flash_index_runs", "Entries of the index from partitions to slots.")
        .is(index.runs);
    page.gauge("weir_flash_index_runs_bytes", "Memory for the index from partitions to slots.")
        .is(index.runs_bytes);
    let help = "Limit on index entries, at which producers are refused.";
    page.gauge("weir_flash_index_runs_max", help).is(index.runs_max);
    let help = "Index entries merged by rewriting records.";
    page.counter("weir_flash_index_runs_gathered_total", help).is(index.runs_gathered);
    page.gauge("weir_flash_index_extents", "Cached entries of slot footers.").is(index.extents);
    page.gauge("weir_flash_index_extents_bytes", "Memory for cached slot footers.")
        .is(index.extents_bytes);
    page.gauge("weir_flash_index_extents_bytes_max", "Memory limit for cached slot footers.")
        .is(index.extents_bytes_max);
}

/// Work done by key compaction.
fn compaction(page: &mut Page, log: &Stats) {
    let compaction = &log.compaction;
    page.counter("weir_compaction_jobs_total", "Completed partition compactions.")
        .is(compaction.jobs);
    page.counter("weir_compaction_read_bytes_total", "Bytes read by compaction.")
        .is(compaction.read_bytes);
    page.counter("weir_compaction_written_bytes_total", "Bytes written by compaction.")
        .is(log.rewritten_bytes);
    page.counter("weir_compaction_removed_records_total", "Records that compaction removed.")
        .is(compaction.removed_records);
    let used = f64::from(compaction.map_keys) / f64::from(compaction.map_keys_max.max(1));
    page.gauge("weir_compaction_map_ratio", "Fill ratio of the last compaction's key map.")
        .is(used);
}

/// Free space in the log, and the thresholds that apply to it.
fn pressure(page: &mut Page, log: &Stats) {
    let share = |slots: u32| f64::from(slots) / f64::from(log.slots.max(1));
    page.gauge("weir_flash_free_ratio", "Fraction of the log that is free.")
        .is(share(log.slots_free));
    page.gauge("weir_flash_expire_ratio", "Free fraction below which records expire early.")
        .is(share(log.slots_expire_below));
    page.gauge("weir_flash_refuse_ratio", "Free fraction below which producers are refused.")
        .is(share(log.slots_refuse_below));
    let states = Pressure::ALL.map(|state| (state.name(), u8::from(state == log.pressure)));
    page.gauge("weir_flash_pressure", "1 for the log's current level of space pressure.")
        .by("state", states.into_iter());
    page.gauge("weir_flash_disk_full", "1 while the disk that holds the log is full.")
        .is(u8::from(log.disk_full));
    page.counter("weir_flash_refused_total", "Batches refused for lack of space.")
        .is(log.full_refusals);
    let help = "Records expired early for lack of space.";
    page.counter("weir_flash_expired_early_records_total", help).is(log.expired_early_records);
}
