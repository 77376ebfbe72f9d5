//! The stored state of a source: its client identifier and its subscriptions at the other broker.
//!
//! A broker does not list a session's subscriptions, and sends retained messages again for each
//! SUBSCRIBE. So the site keeps the list in a compacted topic. The key is the source's name, and
//! the value is the byte [`FORMAT`] followed by a [`Record`] in postcard's encoding.
//!
//! The same topic holds the [agreed values](super::ledger) of the topics that the source sends. The
//! key is the source's name, a zero byte and the remote topic. The value is the byte
//! [`AGREED_FORMAT`] followed by the eight bytes of the digest.

use super::digest::{Digest, Value};
use serde::{Deserialize, Serialize};
use weir_protocol::small::SmallMap;

pub(crate) const TOPIC: &str = "__mqtt_sources";

const FORMAT: u8 = 1;
const AGREED_FORMAT: u8 = 1;

/// Stored instead of the QoS of a filter that the broker may or may not have. It equals no
/// configured QoS, so the next connection subscribes or unsubscribes again.
pub(super) const UNCONFIRMED: u8 = u8::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) client_id: String,
    /// The QoS of each filter.
    pub(super) filters: SmallMap<String, u8>,
}

impl Record {
    /// The record of a source that has never connected. Releases without these records used
    /// `weir-NAME`, so an upgraded site keeps that session, which may hold messages.
    pub fn new(name: &str, site: &str, is_upgraded: bool) -> Record {
        let client_id =
            if is_upgraded { format!("weir-{name}") } else { format!("weir-{site}-{name}") };
        Record { client_id, filters: SmallMap::new() }
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a vector has room for a record")
    }

    /// Returns `None` for any other format.
    pub fn decode(bytes: &[u8]) -> Option<Record> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }
}

pub(crate) fn agreed_key(source: &str, topic: &str) -> String {
    format!("{source}\0{topic}")
}

pub(crate) fn encode_agreed(digest: Digest) -> Vec<u8> {
    [&[AGREED_FORMAT][..], &digest.get().to_be_bytes()].concat()
}

pub(crate) fn decode_agreed(bytes: &[u8]) -> Value {
    Digest::new(u64::from_be_bytes(bytes.strip_prefix(&[AGREED_FORMAT])?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::super::value_of;
    use super::*;

    #[test]
    fn an_agreed_value_keeps_its_bytes() {
        let stored = [1, 207, 165, 101, 56, 207, 104, 237, 101];
        assert_eq!(value_of(b"running").map(encode_agreed).as_deref(), Some(&stored[..]));
        assert_eq!(decode_agreed(&stored), value_of(b"running"));
    }
}
