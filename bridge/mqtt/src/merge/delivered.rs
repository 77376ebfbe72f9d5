//! The last entries of the site's delivery log before a cut, which may reach this gateway again.
//!
//! | an entry returns | so |
//! |---|---|
//! | as a QoS 2 publish that its device resends here | it is stored, but not delivered again |
//! | at another offset, since the replica had it before it was committed | the merge excludes it |

use crate::cut::hash;
use crate::delivery::{Message, entry};
use crate::session::parse_exchange;
use std::collections::HashMap;
use weir_client::{OwnedRecord, headers};

/// The number of entries before a cut that are searched.
pub(crate) const LAST_ENTRIES: i64 = 2_000;

/// An exchange that began earlier than this before the cut is taken to be complete.
const OPEN_MS_MAX: i64 = 15_000;

#[derive(Debug, Default)]
pub(crate) struct Delivered {
    /// The last QoS 2 publish for each hash of a client and a packet identifier.
    exchanges: HashMap<u64, Publish>,
    /// The offsets of all entries, by their fingerprints.
    offsets: HashMap<u64, i64>,
}

#[derive(Debug)]
struct Publish {
    /// The hash of its topic and payload.
    content: u64,
    offset: i64,
    time_ms: i64,
}

impl Delivered {
    /// Notes an entry of the site's delivery log.
    pub fn note(&mut self, record: &OwnedRecord) {
        let header = |name: &str| record.headers.iter().find(|it| it.0 == name)?.1.as_deref();
        let Some(message) = record.value.as_deref().and_then(entry::decode) else { return };
        self.offsets.insert(fingerprint(&message), record.offset);
        if let Some((.., identifier)) = header(headers::EXCHANGE).and_then(parse_exchange)
            && let Some(client_id) = header(headers::CLIENT_ID)
        {
            let content = hash(&[message.topic.as_bytes(), message.payload]);
            let publish = Publish { content, offset: record.offset, time_ms: message.time };
            self.exchanges.insert(hash(&[client_id, &identifier.to_be_bytes()]), publish);
        }
    }

    /// Keeps the recent entries below the offset at which a cut begins.
    pub fn limit_to(&mut self, end: i64, since_ms: i64) {
        self.exchanges.retain(|_, it| it.offset < end && it.time_ms > since_ms - OPEN_MS_MAX);
        self.offsets.retain(|_, offset| *offset < end);
    }

    pub fn offset_of(&self, message: &Message) -> Option<i64> {
        self.offsets.get(&fingerprint(message)).copied()
    }

    /// Returns the offset of the site's entry for a publish. The packet identifier is then in new
    /// use.
    pub fn take(&mut self, client_id: &str, identifier: u16, content: [&[u8]; 2]) -> Option<i64> {
        let known =
            self.exchanges.remove(&hash(&[client_id.as_bytes(), &identifier.to_be_bytes()]))?;
        (known.content == hash(&content)).then_some(known.offset)
    }
}

fn fingerprint(Message { publisher, topic, time, payload, .. }: &Message) -> u64 {
    hash(&[publisher.as_bytes(), topic.as_bytes(), &time.to_be_bytes(), payload])
}
