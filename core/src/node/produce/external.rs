//! Marks the batches of Kafka clients that could otherwise pass for MQTT publishes.
//!
//! Such records are legitimate: a mirror delivers them, and stream processors copy the headers of
//! their input. They are stored unchanged, and the mark keeps the MQTT side from acting on them.

use super::super::Node;
use super::super::connections::Caller;
use super::super::site::ACCESS_LEVEL;
use super::{Refused, reparsed};
use crate::batch::{self, Codec, HEADER_BYTES, Header};
use bytes::{Bytes, BytesMut};

/// The prefix of the headers that a gateway gives the records of MQTT publishes.
const MQTT_HEADERS: &str = "mqtt.";

impl Node {
    /// Whether a request holds publishes that a gateway accepted over MQTT. A gateway of the first
    /// release sends them to the Kafka listener, where only its client id identifies it.
    pub(super) fn holds_publishes(&self, caller: Caller) -> bool {
        self.connections.is_for_devices(caller.conn)
            || self.connections.claims_to_be_for_devices(caller.conn)
                && self.level_of_those_here() < ACCESS_LEVEL
    }
}

/// Returns a client's batch as it is to be stored. See [`Header::is_external`].
pub(super) fn mark((header, batch): (Header, Bytes)) -> Result<(Header, Bytes), Refused> {
    if !may_have_mqtt_headers(&header, &batch) {
        return Ok((header, batch));
    }
    let mut marked = BytesMut::from(batch);
    batch::stamp_external(&mut marked);
    reparsed(marked.freeze())
}

/// The node does not decompress, so a compressed batch may hold anything.
fn may_have_mqtt_headers(header: &Header, batch: &[u8]) -> bool {
    if header.codec() != Some(Codec::None) {
        return true;
    }
    let section = batch.get(HEADER_BYTES..).unwrap_or_default();
    let mut records = batch::records(section, header.records_count).flatten();
    records.any(|record| record.headers.iter().any(|(name, _)| name.starts_with(MQTT_HEADERS)))
}
