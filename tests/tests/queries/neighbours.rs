//! Queries on a topic that all devices of a gateway share.

use crate::queries::operator::{eventually, gateway, started};
use serde_json::json;
use weir_tests::tools::run_with_input;

#[test]
fn a_payload_is_set_aside_only_by_the_queries_that_need_it() {
    let (_gateway, operator) = started(gateway("queries-neighbours"));
    operator.sql(
        "CREATE STREAM named AS SELECT t FROM sensors WHERE key = 'cold/room' WHEN t > 8;
         CREATE STREAM every AS SELECT t FROM sensors WHEN t > 8;
         CREATE STREAM timed WITH (KAFKA_TOPIC='sensors', TIMESTAMP='at');
         CREATE TABLE means AS SELECT key, AVG(t) FROM timed WHERE key <> 'cold/door'
           WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY key;
         CREATE STREAM plc AS SELECT t FROM sensors WHERE key LIKE 'spBv1.0/%' WHEN t > 8;
         CREATE STREAM copies AS SELECT key, value FROM sensors WHERE key <> 'cold/door'",
    );
    let mut binary = operator.mosquitto("mosquitto_pub -q 1 -s -t spBv1.0/plant/NDATA/edge");
    run_with_input(&mut binary, b"\x08\xa8\xe8\xcb\x12\x0b\x10\x01").success();
    operator.publish("tele/plug/LWT", "Online");
    operator.publish("cold/door", "{broken");
    operator.publish("cold/room", r#"{"t":9,"at":"2026-03-04T06:00:00Z"}"#);
    for (name, count) in [("named", 0), ("every", 1), ("means", 0), ("plc", 1), ("copies", 1)] {
        operator.await_status(name, json!({"records_in": 4, "unreadable": count}));
    }
    operator.await_results("named", json!([["cold/room", {"t": 9}]]));
}

#[test]
fn an_alarm_whose_field_has_gone_is_reported_until_it_is_back() {
    let (mut gateway, operator) = started(gateway("queries-field"));
    operator.sql(
        "CREATE STREAM warm AS SELECT key FROM sensors WHEN air.t > 8;
         CREATE STREAM faults AS SELECT key FROM sensors WHEN fault > 0;
         CREATE STREAM optional AS SELECT key FROM sensors WHEN COALESCE(air.t, 0) > 8",
    );
    let missing = |name: &str, count: u64| {
        operator.await_status(name, json!({"records_in": count}))["missing_field"].clone()
    };
    operator.publish("room", r#"{"air":{"t":4}} {"air":{"t":5},"fault":7}"#);
    operator.publish("door", &["open"; 10].join(" "));
    assert_eq!(missing("warm", 12), json!(null));
    operator.publish("room", &[r#"{"air":{"celsius":4}}"#; 5].join(" "));
    eventually(|| missing("warm", 17), |name| name.as_str().is_some_and(|it| it.contains("air")));
    assert_eq!([missing("faults", 17), missing("optional", 17)], [json!(null), json!(null)]);
    gateway.restart();
    eventually(|| gateway.status()["problems"].to_string(), |it| it.contains("FIELD MISSING"));
    operator.publish("room", r#"{"air":{"t":4}}"#);
    eventually(|| missing("warm", 18), serde_json::Value::is_null);
}
