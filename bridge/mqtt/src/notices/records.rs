//! The records of `__mqtt_gateways`. A value is the format byte 1 and the fields below, encoded by
//! position with postcard.
//!
//! | key | value |
//! |---|---|
//! | `gateway/N` | the [`Notice`] of the gateway with node id N |
//! | `group/NAME` | nothing more: the shared subscription NAME keeps its place |
//! | `downlink/TOPIC`, `import/TOPIC` | the [`Position`] of a feed |
//! | `commands/N` | the [`Receipts`](crate::commands::heard::Receipts) of gateway N's cuts |
//! | `merge/N` | empty: gateway N waits for its turn to merge a cut, or has it |
//! | `unreleased/N` | the [`Unreleased`](super::Unreleased) publishes of gateway N's merge |

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const FORMAT: u8 = 1;

pub(super) const COMMANDS: &str = "commands/";
pub(super) const GATEWAY: &str = "gateway/";
pub(super) const GROUP: &str = "group/";
pub(super) const UNRELEASED: &str = "unreleased/";

/// The state that a gateway publishes to the others, and reads back after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notice {
    /// Counts the gateway's notices.
    pub serial: u64,
    /// Filters that cover all of its subscriptions. A standalone gateway names none.
    pub filters: Vec<String>,
    /// Whether `filters` has changed, which the other gateways must acknowledge.
    pub is_announcement: bool,
    /// The offset of this topic below which it has read, and thereby acknowledges, everything.
    pub seen: i64,
    /// The lowest offset of the delivery log that it needs.
    pub keep_from: i64,
    /// The offset below which it has trimmed the delivery log, or is about to.
    pub trimmed_to: i64,
    /// The topic patterns of its downlinks.
    pub downlinks: Vec<String>,
    /// Whether it offers to import the publishes of gateways with an earlier release.
    pub imports: bool,
    /// Its filters [one by one](super::listeners). If there are any, they follow the other fields,
    /// where release 0.4 ignores them.
    #[serde(skip)]
    pub distinct: Vec<String>,
}

impl Notice {
    pub fn encode(&self) -> Vec<u8> {
        if self.distinct.is_empty() { encode(self) } else { encode(&(self, &self.distinct)) }
    }

    pub fn decode(bytes: &[u8]) -> Option<Notice> {
        let (notice, rest) =
            postcard::take_from_bytes::<Notice>(bytes.strip_prefix(&[FORMAT])?).ok()?;
        let distinct = postcard::from_bytes(rest).unwrap_or_else(|_| notice.filters.clone());
        Some(Notice { distinct, ..notice })
    }
}

/// The position up to which a user's topic has been copied into the delivery log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub topic_id: [u8; 16],
    /// Copies that were made after this position have this offset or a higher one.
    pub log_offset: i64,
    pub partitions: Vec<Cursor>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub next: i64,
    /// Records below this offset are older than the downlink. They are only retained.
    pub live_from: i64,
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, vec![FORMAT]).expect("a vector has room for a record")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_with_and_without_distinct_filters_are_read_by_both_releases() {
        let (filters, distinct) = (vec!["#".to_string()], vec!["#".into(), "a".into()]);
        let new = Notice { filters: filters.clone(), distinct, ..Notice::default() };
        let (old_bytes, bytes) = (encode(&new), new.encode());
        assert_eq!(bytes[old_bytes.len()..], [2, 1, b'#', 1, b'a']);
        assert_eq!(Notice::decode(&bytes).as_ref(), Some(&new));
        assert_eq!(decode(&bytes), Some(Notice { distinct: Vec::new(), ..new.clone() }));
        assert_eq!(Notice::decode(&old_bytes), Some(Notice { distinct: filters, ..new }));
    }
}
