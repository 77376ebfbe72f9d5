//! A plant's readings and its table of minutes, and the checks of what the centre has of them.

use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use weir_client::{Acks, Client, OwnedRecord};
use weir_protocol::batch::Builder;
use weir_tests::numbered::{client, create_with, first_timestamp, records};
use weir_tests::{Gateway, wait_for};

pub const LIMIT: Duration = Duration::from_secs(120);
pub const PARTITIONS: i32 = 2;

/// Each partition is one device, which sends a reading every six seconds.
pub const PER_MINUTE: i64 = 10;

/// The readings of a partition in most tests: an hour.
pub const COUNT: i64 = 60 * PER_MINUTE;

/// Time stands still between readings, so the window of the last one stays open.
pub const TABLE: &str = "CREATE TABLE minutes WITH (CLOCK='RECORDS') AS \
    SELECT key, COUNT(*) AS n, MIN(value) AS least FROM probes \
    WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY key EMIT FINAL";

pub fn route(centre: &str, more: &str) -> String {
    format!(
        "[[mirror]]\nname = \"central\"\nbootstrap = [\"{centre}\"]\ntopics = [\"probes\"]\n\
         prefix = \"gw.\"\nlinger_ms = 0\nthin = \"minutes\"\n{more}\n"
    )
}

/// The time of a reading. The first is three days old, at the start of a minute.
pub fn timestamp(offset: i64) -> i64 {
    (first_timestamp() / 60_000 - 3 * 24 * 60) * 60_000 + offset * 60_000 / PER_MINUTE
}

pub fn create_probes(from: &Client) {
    smol::block_on(create_with(from, "probes", PARTITIONS, &[]));
}

/// Writes readings whose values are their offsets.
pub fn write(from: &Client, offsets: Range<i64>) {
    for partition in 0..PARTITIONS {
        let mut builder = Builder::new();
        for offset in offsets.clone() {
            let (key, value) = (format!("device{partition}"), offset.to_string());
            builder.push(timestamp(offset), Some(key.as_bytes()), Some(value.as_bytes()), &[]);
        }
        let batch = builder.build(None).into();
        smol::block_on(from.produce("probes", partition, batch, Acks::All)).unwrap();
    }
}

/// Waits until the table has the rows of all minutes but the last.
pub fn wait_for_rows(from: &Client, count: i64) {
    let expected = (count / PER_MINUTE - 1) as usize * PARTITIONS as usize;
    wait_for("the rows", LIMIT, || {
        (read(from, "minutes").concat().len() >= expected).then_some(())
    });
}

/// Starts a gateway that has an hour of readings, and runs a statement there.
pub fn with_backlog(name: &str, config: &str, statement: &str) -> (Gateway, Client) {
    start_with_backlog(Gateway::new(name).config(config), statement)
}

pub fn start_with_backlog(mut gateway: Gateway, statement: &str) -> (Gateway, Client) {
    gateway.start();
    let from = client(&gateway.bootstrap());
    create_probes(&from);
    write(&from, 0..COUNT);
    gateway.weir(&["sql", statement]).success();
    (gateway, from)
}

pub fn route_status(gateway: &Gateway) -> Value {
    gateway.status()["mirror"]["routes"][0].clone()
}

/// Ends the mirror's backoff.
pub fn resume(gateway: &Gateway) {
    gateway.weir(&["mirror", "resume", "central"]).success();
}

/// The committed records of each partition; none if there is no such topic.
pub fn read(client: &Client, topic: &str) -> Vec<Vec<OwnedRecord>> {
    let count = smol::block_on(client.topic(topic)).map_or(0, |it| it.partitions.len() as i32);
    (0..count).map(|partition| smol::block_on(records(client, topic, partition))).collect()
}

/// The centre's copy of one partition.
#[derive(Debug, Default)]
pub struct Arrived {
    /// The offset after the last reading or gap.
    pub end: i64,
    pub readings: i64,
    pub thinned: Vec<Value>,
    pub lost: Vec<Range<i64>>,
}

/// Checks the invariants: each offset is accounted for once and in order, no row is duplicated, and
/// each thinned reading is counted in a row.
pub fn check(to: &Client) -> Vec<Arrived> {
    // The markers are read first, because their rows must have been there before them.
    let probes = read(to, "gw.probes");
    let mut rows = BTreeMap::new();
    for row in read(to, "gw.minutes").concat().iter().filter(|row| !is_marker(row)) {
        let (key, value) = (row.key.as_deref().unwrap().to_vec(), json(row));
        let before = rows.insert((key, value["least"].as_i64().unwrap()), value["n"].clone());
        assert_eq!(before, None, "{value} has arrived twice");
    }
    let partition = |(number, records): (usize, Vec<OwnedRecord>)| {
        let mut arrived = Arrived::default();
        for record in records {
            let value = json(&record);
            if !is_marker(&record) {
                assert_eq!(value, arrived.end);
                (arrived.end, arrived.readings) = (arrived.end + 1, arrived.readings + 1);
                continue;
            }
            assert_eq!(value["from"], arrived.end, "{value}");
            let skipped = arrived.end..value["to"].as_i64().unwrap();
            arrived.end = skipped.end;
            if value["table"].is_null() {
                arrived.lost.push(skipped);
                continue;
            }
            for offset in skipped {
                let row = (format!("device{number}").into_bytes(), offset - offset % PER_MINUTE);
                assert_eq!(
                    rows.get(&row),
                    Some(&PER_MINUTE.into()),
                    "no row for {offset}: {value}"
                );
            }
            arrived.thinned.push(value);
        }
        arrived
    };
    probes.into_iter().enumerate().map(partition).collect()
}

/// Waits until the centre accounts for `count` readings of each partition.
pub fn arrived(to: &Client, count: i64) -> Vec<Arrived> {
    wait_for("the readings", LIMIT, || Some(check(to)).filter(|all| is_complete(all, count)))
}

pub fn is_complete(all: &[Arrived], count: i64) -> bool {
    all.len() == PARTITIONS as usize && all.iter().all(|arrived| arrived.end == count)
}

fn is_marker(record: &OwnedRecord) -> bool {
    record.headers.iter().any(|(name, _)| name == "weir.gap")
}

fn json(record: &OwnedRecord) -> Value {
    serde_json::from_slice(record.value.as_deref().unwrap()).unwrap()
}
