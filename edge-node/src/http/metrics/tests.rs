//! Tests that the metrics keep to the text format.

use super::*;
use std::collections::BTreeSet;

/// Checks a page by the rules of the text format, and names by those of Prometheus: a family
/// has one head, its samples follow it, counters end in `_total`, and no family is another's
/// counter.
fn lint(page: &str) {
    let mut families = BTreeSet::new();
    let mut samples = BTreeSet::new();
    let mut family = ("", "");
    let mut help = "";
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ').expect("a family has a help text").0;
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            family = rest.split_once(' ').expect("a family has a type");
            let (name, kind) = family;
            assert_eq!(name, help, "HELP and TYPE belong together");
            assert!(name.starts_with("weir_") || name.starts_with("process_"), "{name}");
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
            assert_eq!(name.ends_with("_total"), kind == "counter", "{name}: {kind}");
            let counted = match name {
                // Released beside the gauge `weir_mqtt_connections`.
                "weir_mqtt_connections_total" => name,
                name => name.trim_end_matches("_total"),
            };
            assert!(families.insert(counted), "{name} shares its family");
        } else {
            let (sample, value) = line.rsplit_once(' ').expect("a sample has a value");
            let name = sample.split('{').next().unwrap_or(sample);
            let suffix = name.strip_prefix(family.0);
            let suffixes = ["_bucket", "_sum", "_count"];
            let of_family = match family.1 {
                "histogram" => suffix.is_some_and(|suffix| suffixes.contains(&suffix)),
                _ => suffix == Some(""),
            };
            assert!(of_family, "{line} appears under {}", family.0);
            assert!(value.parse::<f64>().is_ok(), "{line}");
            assert!(samples.insert(sample), "{sample} appears twice");
        }
    }
    assert!(families.len() > 90, "{}", families.len());
}

#[test]
fn every_metric_keeps_to_the_format_and_has_a_family_of_its_own() {
    let mut node = weir_core::node::Status::default();
    node.log.cap_per_second = Some(20);
    node.log.forecast_days = Some(3_000);
    let behind = |client_id: &str| weir_mqtt::SubscriberLag {
        client_id: client_id.into(),
        ..Default::default()
    };
    let mqtt = weir_mqtt::Status {
        behind: vec![behind("panel"), behind("\"hall\"\n")],
        ..Default::default()
    };
    lint(&render(&Status {
        version: "1".into(),
        serving: true,
        process: crate::status::Process::current(1),
        memory_budget: Some(Default::default()),
        uptime_seconds: 1,
        kafka_connections: 1,
        request_bytes: 1,
        newest_record_ms: [("sensors".to_string(), 1_500)].into(),
        log_full_in_seconds: Some(9),
        node,
        mqtt: Some(mqtt),
        ..Status::default()
    }));
}

#[test]
fn write_amplification_covers_the_lifetime_and_clock_steps_are_counted() {
    let mut log = Stats { written_bytes: 900, payload_bytes: 100, ..Stats::default() };
    (log.life.written_bytes, log.life.payload_bytes) = (3_000, 2_000);
    (log.write_amplification, log.clock_jumps) = (1.5, 2);
    let mut page = Page::default();
    flash(&mut page, &log);
    for line in [
        "weir_flash_written_bytes_total 900",
        "weir_flash_life_written_bytes_total 3000",
        "weir_flash_write_amplification 1.5",
        "# TYPE weir_clock_jumps_total counter",
        "weir_clock_jumps_total 2",
    ] {
        assert!(page.0.lines().any(|rendered| rendered == line), "{line}: {}", page.0);
    }
}

#[test]
fn problems_are_counted_by_label_severity_and_part() {
    let refused = ["a", "b"].map(|topic| serde_json::json!({ "topic": topic, "reason": "no" }));
    let routes = serde_json::json!([{ "name": "central", "refused": refused }]);
    let status = serde_json::json!({ "phase": "fenced", "mirror": { "routes": routes } });
    let page = render(&Status::from_json(status).expect("it parses"));
    for line in [
        "weir_healthy 0",
        r#"weir_problem{label="READ-ONLY",severity="critical",kind="storage",name=""} 1"#,
        r#"weir_problem{label="MIRROR BLOCKED",severity="warning",kind="mirror",name="central"} 2"#,
    ] {
        assert!(page.lines().any(|rendered| rendered == line), "{line}: {page}");
    }
    assert!(!page.contains("resident_memory") && !page.contains("memory_budget"), "{page}");
}

#[test]
fn a_cut_and_its_records_are_counted() {
    let cut = serde_json::json!({ "seconds": 40, "records": 7 });
    let status = serde_json::json!({ "mqtt": { "cut": cut, "merged": 9, "superseded": 2 } });
    let page = render(&Status::from_json(status).expect("it parses"));
    for line in [
        "weir_mqtt_cut 1",
        "weir_mqtt_cut_seconds 40",
        "weir_mqtt_unmerged_records 7",
        "weir_mqtt_merged_total 9",
        "weir_mqtt_superseded_total 2",
    ] {
        assert!(page.lines().any(|rendered| rendered == line), "{line}: {page}");
    }
}

#[test]
fn a_figure_that_this_gateway_cannot_know_has_no_sample() {
    let samples = |controller_reachable: bool, name: &str| {
        let topics = serde_json::json!([{ "name": "t", "partitions": [{ "remote": true }, {}] }]);
        let status = serde_json::json!({
            "serving": true, "controller_reachable": controller_reachable, "topics": topics,
        });
        let page = render(&Status::from_json(status).expect("it parses"));
        page.lines().filter(|line| line.starts_with(name)).count()
    };
    assert_eq!(samples(true, "weir_partition_log_end_offset"), 1);
    assert_eq!([true, false].map(|it| samples(it, "weir_partitions_")), [2, 0]);
    assert_eq!(samples(true, "weir_flash_flush_seconds_last"), 0);
}

#[test]
fn alarms_have_a_bounded_number_of_series_and_no_count_unless_it_is_known() {
    let mut status = crate::status::raised_alarms::tests::alarmed();
    let page = render(&status);
    for line in [
        "weir_healthy 1",
        "weir_alarms_raised 2",
        r#"weir_alarm_since_timestamp_seconds{query="warm",sensor="walk-in"} 1800000000"#,
        r#"weir_alarm_value{query="warm",sensor="walk-in",column="temperature"} -9.5"#,
    ] {
        assert!(page.lines().any(|rendered| rendered == line), "{line}: {page}");
    }
    let samples = |status: &Status| {
        render(status).lines().filter(|line| line.starts_with("weir_alarm")).count()
    };
    let warm = status.raised_alarms.raised[0].clone();
    let numbered = |number: u32| weir_sql::Alarm { sensor: number.to_string(), ..warm.clone() };
    status.raised_alarms.raised = [7, 7].map(numbered).into();
    assert_eq!(samples(&status), 1 + 2);
    status.raised_alarms.raised = (0..1_000).map(numbered).collect();
    assert_eq!(samples(&status), 1 + 2 * 50);
    status.restrict_alarms(&|_| false);
    assert_eq!([samples(&status), samples(&Status::default())], [0, 0]);
}
