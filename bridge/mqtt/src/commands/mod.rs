//! Commands: records of a downlink's Kafka topic, which are sent to devices as MQTT messages.

pub(crate) mod tasks;
