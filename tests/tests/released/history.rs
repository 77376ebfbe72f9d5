//! A topic of numbered readings that pack to a small part of their size.

use serde_json::Value;
use std::ops::Range;
use std::time::Duration;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::numbered::{client, records};
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run};
use weir_tests::{Gateway, wait_for};

pub const TOPIC: &str = "history";

pub const PAST_MS: i64 = 1_700_000_000_000;
const BATCH_RECORDS: u32 = 50;
/// The size of the topic once all but its newest readings are packed.
const PACKED_BYTES_MAX: u64 = 2 << 20;
const LIMIT: Duration = Duration::from_secs(300);

/// Returns the timestamp, key and value of a reading of about 1,000 bytes.
fn reading(number: u32) -> (i64, String, String) {
    let value = format!("{{\"n\":{number},\"note\":\"{}\"}}", "within range, ".repeat(70));
    (PAST_MS + i64::from(number) * 1_000, format!("bay/{}", number % 10), value)
}

/// Appends readings. Their numbers must be their offsets.
pub fn write(bootstrap: &str, numbers: Range<u32>) {
    let client = client(bootstrap);
    for first in numbers.clone().step_by(BATCH_RECORDS as usize) {
        let batch = batch(first..numbers.end.min(first + BATCH_RECORDS));
        smol::block_on(client.produce(TOPIC, 0, batch.build(None).into(), Acks::All)).unwrap();
    }
}

pub fn batch(numbers: Range<u32>) -> Builder {
    let mut batch = Builder::new();
    for (timestamp, key, value) in numbers.map(reading) {
        batch.push(timestamp, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
    }
    batch
}

/// Makes a gateway of a site of three the leader, so that clients read the copy on its card.
pub fn lead(any: &Gateway, leader: usize) {
    let replicas = [0, 1, 2].map(|step| ((leader - 1 + step) % 3 + 1).to_string()).join(",");
    wait_for(&format!("gateway {leader} leads"), WHOLE, || {
        any.weir(&["cluster", "reassign", TOPIC, "--to", &replicas]);
        any.weir(&["cluster", "elect"]);
        let listed = run(&mut command(&format!("kcat -b {} -L -t {TOPIC}", any.bootstrap())));
        listed.stdout.contains(&format!("leader {leader},")).then_some(())
    });
}

/// Checks that the stored readings are unchanged and without a gap, and returns their numbers.
pub fn read(bootstrap: &str) -> Range<u32> {
    let stored = smol::block_on(records(&client(bootstrap), TOPIC, 0));
    let first = stored.first().map_or(0, |record| record.offset as u32);
    for (record, number) in stored.iter().zip(first..) {
        let (timestamp, key, value) = reading(number);
        assert_eq!((record.offset, record.timestamp), (i64::from(number), timestamp));
        assert_eq!(record.key.as_deref(), Some(key.as_bytes()));
        assert_eq!(record.value.as_deref(), Some(value.as_bytes()));
    }
    first..first + stored.len() as u32
}

/// Returns the status of a gateway's own replica, or null if it has none.
pub fn replica(gateway: &Gateway, name: &str) -> Value {
    let status = gateway.status();
    let topic = status["topics"].as_array().unwrap().iter().find(|it| it["name"] == name);
    topic.map_or(Value::Null, |topic| topic["partitions"][0].clone())
}

pub fn is_packed(gateway: &Gateway) -> bool {
    replica(gateway, TOPIC)["bytes"].as_u64().is_some_and(|bytes| bytes < PACKED_BYTES_MAX)
}

pub fn await_packing(gateway: &Gateway) {
    wait_for("the packs", LIMIT, || is_packed(gateway).then_some(()));
}

/// Waits until a gateway has the readings up to `end` on flash.
pub fn await_copy(gateway: &Gateway, end: u32) {
    wait_for("the copy", LIMIT, || (replica(gateway, TOPIC)["durable_end"] == end).then_some(()));
}
