//! Gives the console something to show besides live readings: a day of history, a silent sensor,
//! retained messages, an offline device and a query.

use super::nursery::{Device, FREEZER_TOPIC, HOUR_MS, PARTITIONS, TOPICS, connect_tasmota};
use super::world::Addresses;
use crate::cli::mqtt::{Broker, Connection, Message, PUBACK, SUBACK};
use crate::cli::{Failure, Outcome};
use std::io;
use weir_admin::configs::Change;
use weir_admin::records::produce_batch;
use weir_admin::topics::{self, NewTopic};
use weir_client::{Client, partition_of_key};
use weir_net::http::{Method, Request};
use weir_protocol::batch::Builder;

const HISTORY_MS: i64 = 24 * HOUR_MS;
const HISTORY_STEP_MS: i64 = 5 * 60_000;
/// Only the first sensors get a history, so that a demo with thousands starts as quickly.
const HISTORY_SENSORS_MAX: usize = 20;
/// The freezer's sensor has been silent for this long when the demo starts.
const SILENT_MS: i64 = 3 * HOUR_MS;
const BATCH_BYTES: usize = 32 << 10;

const QUERY: &str = "CREATE TABLE hourly_climate AS \
    SELECT key, ROUND(AVG(temperature), 1) AS temperature, ROUND(AVG(humidity), 1) AS humidity \
    FROM sensors WHERE humidity IS NOT NULL WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY key EMIT FINAL";

const RETAINED: [(&str, &str); 3] = [
    ("settings/greenhouse_1/target_temperature", "21"),
    ("zigbee2mqtt/seed_store/freezer/availability", r#"{"state":"offline"}"#),
    // It also waits in the session of the valve, which is offline.
    ("cmnd/valve_1/POWER", "ON"),
];

/// Creates the topics of the rules, which a gateway that has just started may not have done yet.
pub async fn create_topics(client: &Client) -> Outcome {
    for name in TOPICS.into_iter().chain([FREEZER_TOPIC]).map(String::from) {
        let topic = NewTopic { name, partitions: Some(PARTITIONS), ..NewTopic::default() };
        topics::create_if_missing(client, &topic).await?;
    }
    let configs = [Change::parse("retention.ms=365d")];
    Ok(topics::alter(client, FREEZER_TOPIC, &configs, None).await?)
}

/// Writes the readings of the day before `now_ms`.
///
/// An MQTT message gets the time of its arrival, so these are written as a Kafka producer. They
/// have a header that says so, have no `mqtt.*` headers, and are not part of the demo's counts.
pub async fn write_history(client: &Client, sensors: usize, now_ms: i64) -> Outcome {
    const HEADERS: [(&str, Option<&[u8]>); 1] = [("demo.history", Some(b"backdated"))];
    let live = (0..sensors.min(HISTORY_SENSORS_MAX)).map(|it| (Device::new(it, now_ms), now_ms));
    let silent = (Device::freezer(now_ms - SILENT_MS), now_ms - SILENT_MS);
    let mut batches: Vec<(&str, i32, Builder)> = Vec::new();
    let mut sources = Vec::new();
    for (device, end_ms) in live.chain([silent]) {
        let (topic, key) = (device.kafka_topic(), device.topic());
        let partition = partition_of_key(key.as_bytes(), PARTITIONS as u32) as i32;
        let found = batches.iter().position(|it| (it.0, it.1) == (topic, partition));
        sources.push((device, key, end_ms, found.unwrap_or(batches.len())));
        batches.extend(found.is_none().then(|| (topic, partition, Builder::new())));
    }
    // Each partition is in time order, as if the readings had arrived one by one.
    for ms in ((now_ms - HISTORY_MS).max(0)..now_ms).step_by(HISTORY_STEP_MS as usize) {
        for (device, key, _, at) in sources.iter().filter(|(_, _, end_ms, _)| ms < *end_ms) {
            let (topic, partition, batch) = &mut batches[*at];
            batch.push(ms, Some(key.as_bytes()), Some(device.payload(ms).as_bytes()), &HEADERS);
            if batch.len() >= BATCH_BYTES {
                produce_batch(client, topic, *partition, std::mem::take(batch)).await?;
            }
        }
    }
    for (topic, partition, batch) in batches.into_iter().filter(|it| !it.2.is_empty()) {
        produce_batch(client, topic, partition, batch).await?;
    }
    Ok(())
}

pub async fn create_query(gateway: &Addresses) -> Outcome {
    gateway.send(Request::new(Method::POST, "/api/v1/sql").body("text/plain", QUERY)).await
}

/// Connects a valve that loses its connection, and a controller that publishes retained messages.
pub async fn add_devices(broker: &Broker) -> Outcome {
    let added = async {
        let mut valve = connect_tasmota(broker, "valve_1", 1).await?;
        response(&mut valve, SUBACK).await?;
        // Without a DISCONNECT, the gateway publishes the will.
        drop(valve);
        let mut controller = broker.connect("controller", None).await?;
        for (packet_identifier, (topic, payload)) in (1..).zip(RETAINED) {
            let message = Message { topic, payload, packet_identifier, ..Message::default() };
            controller.publish(&Message { qos: 1, retain: true, ..message });
            response(&mut controller, PUBACK).await?;
        }
        controller.disconnect();
        controller.flush().await
    };
    added.await.map_err(|error| Failure::Failed(format!("cannot connect a device: {error}")))
}

async fn response(connection: &mut Connection, head: u8) -> io::Result<()> {
    connection.flush().await?;
    while connection.receive().await?.head != head {}
    Ok(())
}
