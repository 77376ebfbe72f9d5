//! The fixture `f7e68136`: a store of that release with schemas, the state of running and paused
//! queries, and the positions of a mirror.

use super::mirrors::{mirror_records, route, wait_until_sent};
use super::{filled, found, is_wanted, pack, unpacked};
use serde_json::{Value, json};
use std::time::Duration;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::numbered::client;
use weir_tests::{Gateway, free_port, wait_patiently};

const NAME: &str = "f7e68136";
/// The start of a minute.
const PAST_MS: i64 = 1_700_000_040_000;

const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"celsius","type":"int"}]}"#;
const EVOLVED_AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"celsius","type":"int"},
    {"name":"room","type":"string","default":""}]}"#;
const PROTOBUF: &str = "syntax = \"proto3\"; message R { int32 celsius = 1; }";
const JSON_SCHEMA: &str = r#"{"type":"object"}"#;

const QUERIES: &str = "
    CREATE TABLE sums AS SELECT key, SUM(celsius) AS n FROM meters GROUP BY key;
    CREATE TABLE minutes WITH (CLOCK='RECORDS') AS SELECT key, SUM(celsius) AS n FROM meters
      WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY key;
    CREATE STREAM held AS SELECT celsius AS n FROM meters";

#[test]
fn the_store_of_f7e68136_opens_with_its_schemas_queries_and_mirror_positions() {
    if is_wanted(NAME) {
        make();
    }
    // The centre is never started, so the mirror's position can only come from the store.
    let centre = Gateway::new("released-no-centre");
    let (gateway, expected) = unpacked(NAME);
    let mut gateway = with_registry(gateway).config(&route(&centre));
    gateway.start();
    assert_eq!(found(&gateway), expected, "after the upgrade");
    wait_until_sent(&gateway);

    let subjects = json!([["meters-value", 2, 2, "AVRO"], ["probes-value", 1, 3, "PROTOBUF"]]);
    assert_eq!(latest_versions(&gateway), subjects);
    assert_eq!(add_schema(&gateway, "meters-value", "r.avsc", AVRO), 1, "an old id is kept");
    assert_eq!(add_schema(&gateway, "notes-value", "r.json", JSON_SCHEMA), 4);

    // Lost state would give smaller sums, and a lost position would repeat results.
    write(&gateway, PAST_MS + 2_000, &avro(4));
    await_results(&gateway, "sums", &[1, 3, 7]);
    write(&gateway, PAST_MS + 600_000, &protobuf(8));
    await_results(&gateway, "sums", &[1, 3, 7, 15]);
    await_results(&gateway, "minutes", &[7]);
    assert_eq!(results(&gateway, "held"), [1], "the query is still paused");
    gateway.weir(&["sql", "RESUME held"]).success();
    await_results(&gateway, "held", &[1, 2, 4, 8]);

    assert!(gateway.stop().success());
    gateway.start();
    assert_eq!(found(&gateway), expected, "after a restart");
    wait_until_sent(&gateway);
    write(&gateway, PAST_MS + 601_000, &avro(16));
    await_results(&gateway, "sums", &[1, 3, 7, 15, 31]);
}

fn make() {
    let centre = Gateway::started("released-centre");
    let gateway = with_registry(filled()).set("topic_defaults.retention.ms=-1");
    let mut gateway = gateway.config(&route(&centre));
    gateway.start();
    mirror_records(&gateway);
    assert_eq!(add_schema(&gateway, "meters-value", "r.avsc", AVRO), 1);
    assert_eq!(add_schema(&gateway, "meters-value", "r.avsc", EVOLVED_AVRO), 2);
    assert_eq!(add_schema(&gateway, "probes-value", "r.proto", PROTOBUF), 3);

    gateway.weir(&["topic", "create", "meters", "--partitions", "1"]).success();
    write(&gateway, PAST_MS, &avro(1));
    gateway.weir(&["sql", QUERIES]).success();
    await_results(&gateway, "sums", &[1]);
    await_results(&gateway, "held", &[1]);
    gateway.weir(&["sql", "PAUSE held"]).success();
    write(&gateway, PAST_MS + 1_000, &protobuf(2));
    await_results(&gateway, "sums", &[1, 3]);

    assert!(gateway.stop().success());
    gateway.reconfigure(|_| String::new());
    gateway.start();
    pack(gateway, NAME, &["data"]);
}

fn with_registry(gateway: Gateway) -> Gateway {
    gateway.set(&format!("schemas.listen=127.0.0.1:{}", free_port()))
}

/// Registers a schema, whose type follows from the file's extension, and returns its id.
fn add_schema(gateway: &Gateway, subject: &str, file: &str, schema: &str) -> Value {
    let file = gateway.folder().join(file);
    std::fs::write(&file, schema).unwrap();
    let added = gateway.weir(&["schema", "add", subject, file.to_str().unwrap(), "--json"]);
    serde_json::from_str::<Value>(&added.success()).unwrap()["id"].clone()
}

/// Returns the name, latest version, id and type of each subject.
fn latest_versions(gateway: &Gateway) -> Value {
    let list = gateway.weir(&["schema", "list", "--json"]).success();
    let subjects: Vec<Value> = serde_json::from_str(&list).unwrap();
    let row = |it: &Value| json!([it["subject"], it["version"], it["id"], it["schemaType"]]);
    subjects.iter().map(row).collect()
}

/// Encodes a reading with schema 1.
fn avro(celsius: u8) -> Vec<u8> {
    vec![0, 0, 0, 0, 1, celsius * 2]
}

/// Encodes a reading with schema 3.
fn protobuf(celsius: u8) -> Vec<u8> {
    vec![0, 0, 0, 0, 3, 0, 8, celsius]
}

fn write(gateway: &Gateway, timestamp: i64, value: &[u8]) {
    let mut batch = Builder::new();
    batch.push(timestamp, Some(b"boiler"), Some(value), &[]);
    let client = client(&gateway.bootstrap());
    smol::block_on(client.produce("meters", 0, batch.build(None).into(), Acks::All)).unwrap();
}

/// Returns the column `n` of a query's committed results.
fn results(gateway: &Gateway, query: &str) -> Vec<i64> {
    let text = gateway.weir(&["consume", query, "--from-beginning", "--exit"]).success();
    let number = |line| serde_json::from_str::<Value>(line).unwrap()["n"].as_i64().unwrap();
    text.lines().map(number).collect()
}

#[track_caller]
fn await_results(gateway: &Gateway, query: &str, expected: &[i64]) {
    let has_enough = || (results(gateway, query).len() >= expected.len()).then_some(());
    wait_patiently(Duration::from_secs(120), has_enough);
    assert_eq!(results(gateway, query), expected, "{query}");
}
