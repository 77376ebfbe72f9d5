//! The last entries of the site's delivery log before a cut, which may reach this gateway again.
//!
//! | an entry returns | so |
//! |---|---|
//! | as a QoS 2 publish that its device resends here | it is stored, but not delivered again |
//! | at another offset, since the replica had it before it was committed | the merge excludes it |

use crate::cut::hash;
use crate::delivery::{Message, entry, header_of};
use crate::session::parse_exchange;
use std::collections::{HashMap, VecDeque};
use weir_client::{OwnedRecord, headers};
use weir_protocol::batch::Record;

/// The number of entries before a cut that are searched.
pub(crate) const LAST_ENTRIES: i64 = 2_000;

/// An exchange that began earlier than this before the cut is taken to be complete.
const OPEN_MS_MAX: i64 = 15_000;

#[derive(Debug, Default)]
pub(crate) struct Delivered {
    /// The last QoS 2 publish for each [`Publish::exchange`].
    exchanges: HashMap<u64, Publish>,
    /// The offsets of all entries, by their fingerprints.
    offsets: HashMap<u64, i64>,
}

/// The last QoS 2 publishes that this gateway has read from the leader of the delivery log. Its own
/// replica may be behind, and on a large site it may have none.
#[derive(Debug, Default)]
pub(crate) struct RecentPublishes(VecDeque<Publish>);

#[derive(Clone, Copy, Debug)]
struct Publish {
    /// The hash of its client and packet identifier.
    exchange: u64,
    /// The hash of its topic and payload.
    content: u64,
    offset: i64,
    time_ms: i64,
}

impl Publish {
    /// Returns the QoS 2 publish of an entry, if it has one.
    fn of<'a>(
        value: Option<&[u8]>,
        header: impl Fn(&str) -> Option<&'a [u8]>,
        offset: i64,
    ) -> Option<Publish> {
        let (.., identifier) = parse_exchange(header(headers::EXCHANGE)?)?;
        let exchange = hash(&[header(headers::CLIENT_ID)?, &identifier.to_be_bytes()]);
        let message = entry::decode(value?)?;
        let content = hash(&[message.topic.as_bytes(), message.payload]);
        Some(Publish { exchange, content, offset, time_ms: message.time })
    }
}

impl RecentPublishes {
    pub fn note(&mut self, record: &Record, offset: i64) {
        if let Some(publish) = Publish::of(record.value, |name| header_of(record, name), offset) {
            if self.0.len() >= LAST_ENTRIES as usize {
                self.0.pop_front();
            }
            self.0.push_back(publish);
        }
    }
}

impl Delivered {
    /// Notes an entry of this gateway's replica, which also has those from before a restart.
    pub fn note(&mut self, record: &OwnedRecord) {
        let header = |name: &str| record.headers.iter().find(|it| it.0 == name)?.1.as_deref();
        let Some(message) = record.value.as_deref().and_then(entry::decode) else { return };
        self.offsets.insert(fingerprint(&message), record.offset);
        let publish = Publish::of(record.value.as_deref(), header, record.offset);
        self.exchanges.extend(publish.map(|it| (it.exchange, it)));
    }

    /// Adds the publishes that the replica lacks.
    pub fn add(&mut self, recent: &RecentPublishes) {
        for publish in &recent.0 {
            if self.exchanges.get(&publish.exchange).is_none_or(|it| it.offset <= publish.offset) {
                self.exchanges.insert(publish.exchange, *publish);
            }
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
