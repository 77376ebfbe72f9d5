//! The HTTP sink against a scripted server and against real databases.

mod databases;
mod day;
mod delivery;
mod notify;
mod obstacles;
mod past;
mod payloads;
mod positions;
mod replay;
pub mod server;
mod trouble;

use serde_json::Value;
use std::ops::Range;
use std::time::Duration;
use weir_client::{Acks, Client, OwnedRecord};
use weir_protocol::batch::Builder;
use weir_tests::numbered::{client, create, first_timestamp, try_records};
use weir_tests::{Gateway, wait_for};

const LIMIT: Duration = Duration::from_secs(120);
const PASSWORD: &str = "a long password\n";

fn sink(name: &str, topics: &str, url: &str, more: &str) -> String {
    format!(
        "[[sink]]\nname = '{name}'\ntopics = ['{topics}']\nurl = '{url}'\nlinger_ms = 10\n{more}\n"
    )
}

/// Starts a gateway that has the topic `t`.
fn start(mut gateway: Gateway, partitions: i32) -> (Gateway, Client) {
    gateway.start();
    let client = client(&gateway.bootstrap());
    smol::block_on(create(&client, "t", partitions));
    (gateway, client)
}

/// Writes one batch of keys and values, with timestamps a millisecond apart.
fn write(client: &Client, topic: &str, partition: i32, records: &[(&str, &str)]) {
    let mut batch = Builder::new();
    for (at, (key, value)) in (first_timestamp()..).zip(records) {
        batch.push(at, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
    }
    smol::block_on(client.produce(topic, partition, batch.build(None).into(), Acks::All)).unwrap();
}

fn write_numbers(client: &Client, topic: &str, partition: i32, numbers: Range<u64>) {
    let values: Vec<String> = numbers.map(|number| number.to_string()).collect();
    write(client, topic, partition, &values.iter().map(|it| ("k", &**it)).collect::<Vec<_>>());
}

fn publish(gateway: &Gateway, topic: &str, payload: &str) {
    let line = format!("mosquitto_pub -q 1 -h {} -p {}", gateway.host, gateway.mqtt_port);
    let mut command = weir_tests::tools::command(&line);
    weir_tests::tools::run(command.args(["-t", topic, "-m", payload])).success();
}

/// Adds the user `admin`, which makes ACLs apply to anonymous clients.
fn add_administrator(gateway: &Gateway) {
    let mut add = std::process::Command::new(weir_tests::release_binary());
    add.args(["user", "add", "admin"]).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    add.env("WEIR_HTTP", format!("{}:{}", gateway.host, gateway.http_port));
    weir_tests::tools::run_with_input(&mut add, PASSWORD.as_bytes()).success();
}

/// Registers an Avro schema for `t`, with the field `bar` of a type.
fn register_bar(port: u16, kind: &str) {
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"bar","type":"?"}]}"#;
    register(port, "AVRO", &schema.replace('?', kind));
}

fn register(port: u16, format: &str, schema: &str) {
    let mut curl =
        weir_tests::tools::command("curl -sf --noproxy * -H Content-Type:application/json -d");
    curl.arg(serde_json::json!({ "schemaType": format, "schema": schema }).to_string());
    curl.arg(format!("http://127.0.0.1:{port}/subjects/t-value/versions"));
    weir_tests::tools::run(&mut curl).success();
}

fn rejected(client: &Client, sink: &str) -> Vec<OwnedRecord> {
    let topic = format!("{sink}.rejected");
    match smol::block_on(client.topic(&topic)) {
        Ok(_) => smol::block_on(try_records(client, &topic, 0)).unwrap_or_default(),
        Err(_) => Vec::new(),
    }
}

fn wait_for_rejected(client: &Client, sink: &str, count: usize) -> Vec<OwnedRecord> {
    let found = || Some(rejected(client, sink)).filter(|records| records.len() >= count);
    wait_for(&format!("{count} records in {sink}.rejected"), LIMIT, found)
}

fn header(record: &OwnedRecord, name: &str) -> Option<String> {
    let (_, value) = record.headers.iter().find(|(found, _)| found == name)?;
    String::from_utf8(value.as_ref()?.to_vec()).ok()
}

fn number(record: &OwnedRecord) -> u64 {
    std::str::from_utf8(record.value.as_ref().unwrap()).unwrap().parse().unwrap()
}

fn wait_for_status(gateway: &Gateway, name: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let status = || {
        let sinks = gateway.status()["sinks"].as_array().cloned().unwrap_or_default();
        sinks.into_iter().find(|sink| sink["name"] == name)
    };
    let found = weir_tests::wait_patiently(LIMIT, || status().filter(&holds));
    found.unwrap_or_else(|| panic!("the status is {:?}\n{}", status(), gateway.log()))
}

fn wait_for_error(gateway: &Gateway, name: &str, text: &str) -> Value {
    let has_text = |sink: &Value| sink["error"].as_str().is_some_and(|it| it.contains(text));
    wait_for_status(gateway, name, has_text)
}
