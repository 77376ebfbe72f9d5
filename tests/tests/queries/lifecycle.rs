//! Queries across restarts, restores and changes to their topics, and their limits and idle cost.

use crate::queries::operator::{Operator, eventually, gateway, now_ms, started};
use serde_json::json;
use std::fs;
use std::time::Duration;
use weir_client::Broker;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::numbered::client;
use weir_tests::{Gateway, folder, long};

const COPY: &str = "CREATE STREAM copy AS SELECT value AS n FROM readings";
/// Each result is the sum so far, so a lost or repeated record changes all later ones.
const SUMS: &str = "CREATE TABLE sums AS SELECT key, SUM(value) AS n FROM readings GROUP BY key";

#[track_caller]
fn await_sum(operator: &Operator, expected: i64) {
    let sum = || operator.results("sums").last().and_then(|last| last[1]["n"].as_i64());
    assert_eq!(eventually(sum, |sum| *sum >= Some(expected)), Some(expected));
}

fn has_query_thread(gateway: &Gateway) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{}/task", gateway.pid())).unwrap().flatten();
    threads.any(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "weir-query\n")
    })
}

/// Waits for an interval without a flush that is longer than the interval between commits.
#[track_caller]
fn await_no_flushes(gateway: &Gateway) {
    let flushes = || gateway.status()["log"]["flushes"].as_u64().unwrap();
    let in_an_interval = || {
        let before = flushes();
        std::thread::sleep(Duration::from_secs(if long() { 35 } else { 3 }));
        flushes() - before
    };
    eventually(in_an_interval, |count| *count == 0);
}

#[test]
fn a_restart_without_open_windows_opens_no_written_one_again() {
    let (mut gateway, operator) = started(gateway("queries-closed-window"));
    operator.weir("topic create readings -p 1");
    operator.sql(
        "CREATE TABLE sums AS SELECT key, SUM(value) AS n FROM readings
           WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 1 SECOND) GROUP BY key",
    );
    let time = now_ms();
    operator.write_at("readings", 0, &[(time, "k", b"1")]);
    operator.await_numbers("sums", &[1]);
    gateway.restart();
    operator.write_at("readings", 0, &[(time, "k", b"2")]);
    operator.await_status("sums", json!({"late": 1}));
    operator.await_numbers("sums", &[1]);
}

#[test]
fn pause_resume_and_drop_last_across_restarts() {
    let (mut gateway, operator) = started(gateway("queries-pause"));
    operator.write("readings", "k=1 k=2");
    operator.sql(&format!("{COPY}; {SUMS}"));
    operator.sql("CREATE STREAM recent AS SELECT value AS n FROM readings SINCE NOW");
    await_sum(&operator, 3);
    operator.sql("PAUSE sums");
    operator.await_status("sums", json!({"state": "paused"}));
    operator.write("readings", "k=4");
    gateway.restart();
    operator.await_numbers("copy", &[1, 2, 4]);
    operator.await_numbers("recent", &[4]);
    operator.await_status("sums", json!({"state": "paused", "records_in": 2}));

    operator.sql("RESUME ALL; DROP STREAM copy; DROP STREAM recent DELETE TOPIC");
    gateway.restart();
    operator.write("readings", "k=8");
    await_sum(&operator, 15);
    assert!(operator.status("copy").is_null() && !operator.has_topic("recent"));
    operator.await_numbers("copy", &[1, 2, 4]);

    // A query of the same name inherits neither the position nor the state.
    operator.sql(&format!("{COPY}; DROP TABLE sums DELETE TOPIC; {SUMS} SINCE NOW"));
    assert!(gateway.stop().success());
    gateway.start();
    operator.write("readings", "k=16");
    operator.await_numbers("copy", &[1, 1, 2, 2, 4, 4, 8, 16]);
    await_sum(&operator, 16);
}

#[test]
fn a_query_follows_its_input_through_new_partitions_and_deletions() {
    let (mut gateway, operator) = started(gateway("queries-input"));
    operator.weir("topic create readings -p 1");
    operator.sql(COPY);
    operator.write("readings", "k=1 k=2");
    operator.await_numbers("copy", &[1, 2]);
    operator.weir("topic alter readings -p 3");
    operator.weir("produce readings -p 2 --value 3");
    operator.await_numbers("copy", &[1, 2, 3]);

    operator.weir("topic delete readings");
    operator.await_status("copy", json!({"state": "waiting"}));
    operator.weir("topic create readings -p 1");
    operator.write("readings", "k=4");
    operator.await_numbers("copy", &[1, 2, 3, 4]);

    // The new topic already reaches beyond the old position when the query sees it.
    operator.sql("PAUSE copy");
    operator.await_status("copy", json!({"state": "paused"}));
    operator.weir("topic delete readings");
    operator.weir("topic create readings -p 1");
    operator.write("readings", "k=5 k=6");
    gateway.restart();
    operator.sql("RESUME copy");
    operator.await_numbers("copy", &[1, 2, 3, 4, 5, 6]);

    operator.sql("PAUSE copy");
    operator.await_status("copy", json!({"state": "paused"}));
    operator.write("readings", "k=7 k=8");
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "readings".into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 60_000 };
    let client = client(&gateway.bootstrap());
    smol::block_on(client.request(Broker::Leader("readings", 0), &request)).unwrap();
    operator.write("readings", "k=9");
    operator.await_status("copy", json!({"state": "paused", "missed": 2, "lag": 1}));
    operator.sql("RESUME copy");
    operator.await_numbers("copy", &[1, 2, 3, 4, 5, 6, 9]);
    operator.await_status("copy", json!({"missed": 2, "lag": 0}));
}

#[test]
fn unread_records_outlive_retention_until_their_query_has_read_them_or_is_dropped() {
    let (mut gateway, operator) = started(gateway("queries-held"));
    let await_expiry = |topic| eventually(|| operator.results(topic), Vec::is_empty);
    for topic in ["readings", "abandoned", "unread"] {
        operator.weir(&format!("topic create {topic} -p 1"));
    }
    operator.sql(&format!("{COPY}; CREATE STREAM dropped AS SELECT value FROM abandoned"));
    operator.sql("PAUSE ALL");
    // The first report after a start covers both queries.
    gateway.restart();
    for topic in ["readings", "abandoned"] {
        operator.write(topic, "k=1 k=2");
        operator.weir(&format!("topic alter {topic} --config retention.ms=1"));
    }
    gateway.restart();
    operator.write("unread", "k=1 k=2");
    operator.weir("topic alter unread --config retention.ms=1");
    await_expiry("unread");
    operator.await_status("dropped", json!({"missed": 0, "lag": 2}));

    operator.sql("RESUME copy");
    operator.await_numbers("copy", &[1, 2]);
    await_expiry("readings");
    assert_eq!(operator.results("abandoned").len(), 2);
    operator.sql("DROP STREAM copy; DROP STREAM dropped");
    await_expiry("abandoned");
}

#[test]
fn a_join_forgets_a_table_that_was_deleted_and_results_are_no_readings() {
    let (_gateway, operator) = started(gateway("queries-table"));
    operator.weir("topic create limits -p 1");
    operator.write("limits", "a=10 b=20");
    operator.sql(
        "CREATE STREAM sums AS SELECT s.value + IFNULL(l.value, 0) AS n
         FROM sensors s LEFT JOIN limits l ON s.key = l.key",
    );
    operator.publish("a", "1");
    operator.await_numbers("sums", &[11]);

    operator.sql("PAUSE sums");
    operator.weir("topic delete limits");
    operator.weir("topic create limits -p 1");
    operator.write("limits", "b=30");
    operator.publish("a", "2");
    operator.publish("b", "3");
    operator.sql("RESUME sums");
    operator.await_numbers("sums", &[2, 11, 33]);

    let last: serde_json::Value = serde_json::from_str(&operator.weir("last --json")).unwrap();
    assert_eq!((&last["a"]["value"], &last["b"]["value"]), (&json!("2"), &json!("3")));
}

#[test]
fn a_deleted_output_topic_holds_up_no_other_query() {
    let (_gateway, operator) = started(gateway("queries-output"));
    operator.write("readings", "k=1");
    operator.sql(&format!("{COPY}; {SUMS}"));
    operator.await_numbers("copy", &[1]);
    operator.weir("topic delete copy");
    operator.write("readings", "k=2 k=4 k=8");
    await_sum(&operator, 15);
    // This fails if the query has been quicker.
    operator.try_weir("topic create copy -p 1");
    operator.await_numbers("copy", &[2, 4, 8]);
}

/// Each `DROP` makes the other queries start again, while the next one deletes a topic.
#[test]
fn a_dropped_query_does_not_bring_its_topic_back() {
    let (_gateway, operator) = started(gateway("queries-dropped"));
    operator.write("readings", "k=1");
    let create = |name: &str| format!("CREATE STREAM {name} AS SELECT value FROM readings;");
    let drop = |name: &str| format!("DROP STREAM {name} DELETE TOPIC;");
    let mut script: String = (0..8).map(|number| create(&format!("busy{number}"))).collect();
    for number in 0..4 {
        let [first, second] = ["a", "b"].map(|suffix| format!("dropped{number}{suffix}"));
        script.extend([create(&first), create(&second), drop(&first), drop(&second)]);
    }
    operator.sql(&(script + COPY));
    operator.await_numbers("copy", &[1]);
    let topics = operator.weir("topic list");
    assert!(!topics.contains("dropped"), "{topics}");
}

#[test]
fn a_query_at_its_state_limit_stops_alone_and_loses_nothing() {
    const KEYS: usize = 3000;
    let limited = gateway("queries-limit").config("[queries]\nstate_bytes = \"64KiB\"\n");
    let (mut gateway, operator) = started(limited);
    let readings: Vec<String> = (0..KEYS).map(|n| format!("device-{n:032}=1")).collect();
    operator.write("readings", &readings.join(" "));
    operator.sql(&format!("{COPY}; {SUMS}"));
    let failed = operator.await_status("sums", json!({"state": "failed"}));
    assert!(failed["error"].as_str().unwrap().contains("queries.state_bytes"), "{failed}");
    let error = operator.rejected("SELECT key, COUNT(*) FROM readings GROUP BY key");
    assert!(error.contains("queries.state_bytes"), "{error}");
    operator.write("readings", &readings.join(" "));
    operator.await_status("copy", json!({"state": "running", "records_out": 2 * KEYS}));

    gateway.reconfigure(|text| text.replace("64KiB", "8MiB"));
    gateway.restart();
    operator.await_status("sums", json!({"state": "running", "records_out": 2 * KEYS}));
    let totals = "SELECT COUNT(*) AS devices, MIN(n) AS low, MAX(n) AS high FROM sums";
    let expected = [json!({"devices": KEYS, "low": 2, "high": 2})];
    eventually(|| operator.rows(totals), |rows| *rows == expected);
}

#[test]
fn a_restored_gateway_continues_its_queries_from_the_backup() {
    let (mut original, operator) = started(gateway("queries-backup"));
    operator.write("readings", "k=1 k=2");
    operator.sql(&format!("{COPY}; {SUMS}"));
    await_sum(&operator, 3);
    // The backup may or may not have the results of this record.
    operator.write("readings", "k=4");
    let directory = folder("queries-restored");
    let (backup, data) = (directory.join("backup"), directory.join("data"));
    let [backup_path, data_path] = [&backup, &data].map(|path| path.to_str().unwrap());
    original.weir(&["backup", backup_path]).success();
    operator.write("readings", "k=100");
    operator.sql("DROP STREAM copy");
    original.kill();

    original.weir(&["restore", backup_path, "--data", data_path]).success();
    let (restored, operator) = started(gateway("queries-restored").in_folder(&data));
    operator.write("readings", "k=8");
    operator.await_numbers("copy", &[1, 2, 4, 8]);
    await_sum(&operator, 15);
    operator.await_status("copy", json!({"missed": 0, "records_in": 4}));
    drop(restored);
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn there_is_no_thread_without_queries_and_no_flush_without_records() {
    let (mut gateway, operator) = started(gateway("queries-idle"));
    operator.write("readings", "k=1");
    assert_eq!(operator.rows("SELECT value FROM readings"), [json!({"value": 1})]);
    assert!(operator.rows("SHOW QUERIES").is_empty());
    await_no_flushes(&gateway);
    assert!(!has_query_thread(&gateway) && !operator.has_topic("__queries"));

    operator.sql(&format!(
        "{COPY}; CREATE TABLE days AS SELECT COUNT(*) FROM readings WINDOW SESSION (1 DAY)"
    ));
    operator.await_numbers("copy", &[1]);
    assert!(has_query_thread(&gateway) && operator.has_topic("__queries"));
    await_no_flushes(&gateway);

    operator.sql("DROP STREAM copy; DROP TABLE days");
    eventually(|| has_query_thread(&gateway), |has_thread| !has_thread);
    gateway.restart();
    eventually(|| has_query_thread(&gateway), |has_thread| !has_thread);
    operator.sql("CREATE STREAM again AS SELECT value AS n FROM readings");
    operator.await_numbers("again", &[1]);
}
