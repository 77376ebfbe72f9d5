//! Every consumer of payloads gives the same value for the same record.

use super::server::Server;
use super::{LIMIT, sink, start, write};
use serde_json::{Value, json};
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_protocol::rng::Rng;
use weir_schema::format::{Schema, SchemaType};
use weir_tests::numbered::first_timestamp;
use weir_tests::{Gateway, free_port, wait_for, web};

const SEED: u64 = 1;
const READINGS: usize = 150;
const PATH: &str = "probe.levels[1]";
const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"probe","type":
    {"type":"record","name":"P","fields":[{"name":"levels","type":{"type":"array","items":
    {"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}}]}}]}"#;
const PROTOBUF: &str =
    r#"syntax = "proto3"; message R { P probe = 1; } message P { repeated int64 levels = 1; }"#;

/// Returns a payload with this number, or with a failed probe, as some device would write it.
fn payload(number: Option<f64>, rng: &mut Rng) -> Vec<u8> {
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    let encoded = |id: u8, kind, schema, number: f64| {
        let json = format!(r#"{{"probe":{{"levels":[{number}]}}}}"#);
        let body = Schema::parse(kind, schema, &[]).unwrap().encode(json.as_bytes(), None);
        [vec![0, 0, 0, 0, id], body.unwrap()].concat()
    };
    let field = match (number, pick(8)) {
        (None, choice) => ["nan", "-Infinity", "null", "\"unavailable\""][choice / 2].into(),
        (Some(it), 0) => return encoded(1, SchemaType::Avro, AVRO, it),
        (Some(it), 1..5) if it.fract() == 0.0 => {
            return encoded(2, SchemaType::Protobuf, PROTOBUF, it);
        }
        (Some(it), 1 | 2) => format!("\"{it}\""),
        (Some(it), 3 | 4) => format!("\"{it}\"").replace('.', ","),
        (Some(it), 5) => format!("{it:e}"),
        (Some(it), _) => format!("{it:.2}"),
    };
    let other = ["", ",\"x\":NaN", ",\r\n \"unit\": \"°C\"", ","][pick(4)];
    let text = format!(r#"{{"probe": {{"levels":[{field}]}}{other}}}"#);
    match pick(6) {
        0 => (text + "\0").into(),
        1 => format!("\u{feff}{text}\r\n").into(),
        2 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        3 => text.chars().map(|c| c as u8).collect(),
        _ => text.into(),
    }
}

/// Reads a number that is shown in the device's spelling.
fn shown(text: &str) -> Option<f64> {
    text.trim_matches('"').replace(',', ".").parse().ok()
}

#[test]
fn every_consumer_reads_the_same_number_from_a_record() {
    let (server, registry, mut rng) = (Server::responding(204), free_port(), Rng::new(SEED));
    let body = format!("body = 'm n=1,level={{value.{PATH}}}'");
    let gateway = Gateway::new("payloads").config(&sink("db", "t", &server.url, &body));
    let (gateway, client) = start(gateway.set(&format!("schemas.listen=127.0.0.1:{registry}")), 1);
    for (kind, schema) in [("AVRO", AVRO), ("PROTOBUF", PROTOBUF)] {
        let schema = json!({"schemaType": kind, "schema": schema});
        let path = format!("/subjects/{kind}/versions");
        assert_eq!(web::request(registry, &path, &schema.to_string()).unwrap().0, 200);
    }
    let mut number = |_| (rng.below(6) > 0).then(|| rng.below(8_000) as f64 / 4.0 - 500.0);
    let sent: Vec<Option<f64>> = (0..READINGS).map(&mut number).collect();
    let (mut batch, name) = (Builder::new(), |at: usize| format!("tank-{at:03}"));
    for (at, number) in sent.iter().enumerate() {
        let (time, value) = (first_timestamp() + at as i64, payload(*number, &mut rng));
        batch.push(time, Some(name(at).as_bytes()), Some(&value), &[]);
    }
    smol::block_on(client.produce("t", 0, batch.build(None).into(), Acks::All)).unwrap();
    let check = |consumer: &str, found: &mut dyn Iterator<Item = Option<f64>>| {
        assert_eq!(found.collect::<Vec<_>>(), sent, "{consumer}, seed {SEED}");
    };
    let http = format!("{}:{}", gateway.host, gateway.http_port);
    let sql = |sql: String| -> Vec<Option<f64>> {
        let rows = gateway.weir(&["sql", "--http", &http, "--json", &sql]).success();
        rows.lines().map(|row| serde_json::from_str::<Value>(row).unwrap()["n"].as_f64()).collect()
    };
    let by_key = sql(format!("SELECT MAX({PATH}) AS n FROM t GROUP BY key ORDER BY key"));
    check("SQL", &mut by_key.into_iter());
    let sorted = sql(format!("SELECT {PATH} + 0 AS n FROM t ORDER BY {PATH}"));
    assert!(sorted.len() == READINGS && sorted.iter().flatten().is_sorted(), "{sorted:?}");

    let get = |route: String| gateway.http(&format!("/api/v1/topics/t/{route}")).unwrap().1;
    let history = |at| {
        let page = get(format!("history?sensor={}&field={PATH}", name(at)));
        serde_json::from_str::<Value>(&page).unwrap()["statistics"]["max"].as_f64()
    };
    check("the history", &mut (0..READINGS).map(history));
    let csv = get(format!("records?format=csv&since=1000d&fields={PATH}"));
    // Each row has its topic and partition, and an empty MQTT topic before its last cell.
    let cell = |row: &str| shown(row.rsplit_once(",,")?.1.lines().next()?);
    check("the export", &mut csv.split(",t,0,").skip(1).map(cell));

    let last = gateway.weir(&["last"]).success();
    let summary = |at| {
        let line = last.lines().find(|line| line.contains(&name(at))).expect("it is listed");
        let (_, rest) = line.split_once("levels=").or(line.split_once('[')).expect(line);
        shown(rest.split([' ', ']']).next()?)
    };
    check("weir last", &mut (0..READINGS).map(summary));

    let lines = wait_for("all lines", LIMIT, || {
        let bodies: String = server.accepted().into_iter().map(|request| request.body).collect();
        (bodies.lines().count() >= READINGS).then_some(bodies)
    });
    let level = |line: &str| line.split_once("level=")?.1.split(' ').next()?.parse().ok();
    check("the sink", &mut lines.lines().map(level));
}

#[test]
fn the_retirement_of_a_sensor_is_not_sent() {
    let server = Server::responding(200);
    let config = sink("s", "t", &server.url, "");
    let (gateway, client) = start(Gateway::new("sinks-retirement").config(&config), 1);
    write(&client, "t", 0, &[("plug", "0")]);
    gateway.weir(&["retire", "plug"]).success();
    write(&client, "t", 0, &[("attic", "1")]);
    server.wait_for([1]);
    assert_eq!(server.numbers(), [0, 1]);
}
