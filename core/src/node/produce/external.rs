//! Marks the batches of Kafka clients that could otherwise pass for MQTT publishes.
//!
//! Such records are legitimate: a mirror delivers them, and stream processors copy the headers of
//! their input. They are stored unchanged, and the mark keeps the MQTT side from acting on them.

use super::super::Node;
use super::super::connections::Caller;
use super::super::site::ACCESS_LEVEL;
use super::{BatchRejection, batch_rejection, reparsed};
use bytes::{Bytes, BytesMut};
use weir_protocol::batch::{self, Codec, Header};

/// The prefix of the headers that a gateway gives the records of MQTT publishes.
const MQTT_HEADERS: &[u8] = b"mqtt.";

impl Node {
    /// Whether a request holds publishes that a gateway accepted over MQTT. A gateway of the first
    /// release sends them to the Kafka listener, where only its client id identifies it.
    pub(super) fn holds_publishes(&self, caller: Caller) -> bool {
        self.connections.is_for_devices(caller.conn)
            || self.connections.claims_to_be_for_devices(caller.conn)
                && self.connected_level() < ACCESS_LEVEL
    }
}

/// Validates a client's records. Returns their largest timestamp, and whether they may have MQTT
/// headers. The node does not decompress, so a compressed batch may hold anything.
pub(super) fn check_records(header: &Header, batch: &[u8]) -> Result<(i64, bool), BatchRejection> {
    let mut has_headers = header.codec() != Some(Codec::None);
    let max_timestamp = batch::check_produced_with(header, batch, |record| {
        has_headers = has_headers
            || record.headers.iter_bytes().any(|(name, _)| name.starts_with(MQTT_HEADERS));
    });
    Ok((max_timestamp.map_err(batch_rejection)?, has_headers))
}

/// See [`Header::is_external`].
pub(super) fn mark(batch: Bytes) -> Result<(Header, Bytes), BatchRejection> {
    let mut marked = BytesMut::from(batch);
    batch::stamp_external(&mut marked);
    reparsed(marked.freeze())
}
