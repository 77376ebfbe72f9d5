//! A session as it is stored in `__mqtt_sessions-N`. The key is the client identifier.
//!
//! The value starts with a format byte; the rest is encoded with postcard, by position. A gateway
//! leaves records of an unknown format untouched.
//!
//! | format | followed by |
//! |---|---|
//! | 1 | a [`SessionRecord`] |
//! | 2 | that, and a [`WillRecord`] |
//! | 3 | that with an optional will, and a [`LegacyRecord`] |
//! | 4 | an [`Owner`], and a record of another format |
//! | 5 | as 3, and the retained messages that are still to be sent |
//! | 6 | as 1; then an optional will, an optional [`SubscriberRecord`], partial publishes |
//!
//! A record with positions in users' topics ends with the ids of those topics, whatever its format.
//! Earlier releases ignore these bytes.
//!
//! The record of an idle subscriber has the header [`IDLE_HEADER`]. A reader that does not know it
//! assumes, as it does without it, that any deleted message may have been for that subscriber.
//!
//! A further page of subscriptions has the key `0xff`, its number in two bytes and the client
//! identifier; earlier releases skip keys that are not text. Its value is format 6, the session's
//! id and a [`Page`]. Pages are written before the session's record, and are never deleted one by
//! one: the record says how many count, and trimming removes the rest.

use super::Missing;
use crate::connection::access::Owner;
use crate::delivery::{LegacyRecord, Page, SubscriberRecord};
use serde::{Deserialize, Serialize};
use weir_client::{OwnedRecord, headers};

const PLAIN: u8 = 1;
const WITH_WILL: u8 = 2;
const WITH_CURSORS: u8 = 3;
const WITH_OWNER: u8 = 4;
const WITH_PENDING_RETAINED: u8 = 5;
const WITH_OFFSET: u8 = 6;

const PAGE_KEY: u8 = 0xff;

/// See [`SubscriberRecord::is_idle`]. The header has no value.
pub(crate) const IDLE_HEADER: &str = "mqtt.session_idle";
/// See [`super::Session::has_chosen_max`]. The header has no value.
pub(crate) const CHOSEN_HEADER: &str = "mqtt.session_expiry_chosen";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub id: u64,
    pub expiry: u32,
    pub next: u64,
    /// Packet identifier, sequence, and whether the publish was durable.
    pub open: Vec<(u16, u64, bool)>,
    /// Topic, partition and offset.
    pub positions: Vec<(String, i32, i64)>,
    #[serde(skip)]
    pub owner: Option<Owner>,
    #[serde(skip)]
    pub will: Option<WillRecord>,
    #[serde(skip)]
    pub subscriber: Option<Box<SubscriberRecord>>,
    /// The subscriber of a record from an earlier release, until it is upgraded.
    #[serde(skip)]
    pub legacy: Option<Box<LegacyRecord>>,
    /// Whether `subscriber` was just converted from `legacy`, and must be written.
    #[serde(skip)]
    pub is_upgraded: bool,
    /// Publishes in `open` of which a power cut left only a part, and the part that is not stored.
    #[serde(skip)]
    pub partial: Vec<(u16, Missing)>,
    /// The topics that `positions` are offsets of. A topic with another id was created since.
    #[serde(skip)]
    pub topic_ids: Vec<(String, [u8; 16])>,
    /// See [`super::Session::seen_ms`]. It is stored as a header, unless it is 0.
    #[serde(skip)]
    pub seen_ms: i64,
    /// It is stored as [`CHOSEN_HEADER`].
    #[serde(skip)]
    pub has_chosen_max: bool,
}

/// A will as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WillRecord {
    /// The encoded PUBLISH, and whether it is in MQTT 5 format.
    pub packet: Vec<u8>,
    pub v5: bool,
    /// Seconds.
    pub delay: u32,
}

/// A page of subscriptions, as it was read.
#[derive(Debug)]
pub(crate) struct PageRecord {
    pub session_id: u64,
    pub page: Page,
}

fn append(value: &impl Serialize, bytes: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, bytes).expect("a vector has room for a record")
}

/// Decodes a value from the front of `bytes`.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Option<T> {
    let value;
    (value, *bytes) = postcard::take_from_bytes(bytes).ok()?;
    Some(value)
}

/// Parses the value of [`headers::SESSION_SEEN`].
pub(super) fn seen_ms(value: Option<&[u8]>) -> i64 {
    value.and_then(|it| std::str::from_utf8(it).ok()?.parse().ok()).unwrap_or(0)
}

impl SessionRecord {
    pub fn encode(&self) -> Vec<u8> {
        let start = |format| {
            let mut bytes =
                self.owner.as_ref().map_or(Vec::new(), |it| append(it, vec![WITH_OWNER]));
            bytes.push(format);
            append(self, bytes)
        };
        let bytes = match (&self.legacy, &self.will) {
            (Some(legacy), will) if !legacy.pending_retained.is_empty() => {
                append(&(will, legacy, &legacy.pending_retained), start(WITH_PENDING_RETAINED))
            }
            (Some(legacy), will) => append(&(will, legacy), start(WITH_CURSORS)),
            (None, will) if self.subscriber.is_some() || !self.partial.is_empty() => {
                append(&(will, &self.subscriber, &self.partial), start(WITH_OFFSET))
            }
            (None, Some(will)) => append(will, start(WITH_WILL)),
            (None, None) => start(PLAIN),
        };
        if self.topic_ids.is_empty() { bytes } else { append(&self.topic_ids, bytes) }
    }

    pub fn is_idle(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.is_idle)
    }

    /// Decodes a record with its headers. Returns `None` if it is no session of a known format.
    pub fn of(stored: &OwnedRecord) -> Option<SessionRecord> {
        let mut record = SessionRecord::decode(stored.value.as_deref()?)?;
        let header = |name: &str| stored.headers.iter().find(|it| it.0 == name)?.1.as_deref();
        let has = |name: &str| stored.headers.iter().any(|it| it.0 == name);
        record.has_chosen_max = has(CHOSEN_HEADER);
        if let Some(subscriber) = &mut record.subscriber {
            subscriber.is_idle = has(IDLE_HEADER);
            subscriber.may_be_ahead = has(headers::SESSION_ONLINE);
            subscriber.exclusions = header(headers::SESSION_EXCLUDES).unwrap_or_default().to_vec();
        }
        Some(SessionRecord { seen_ms: seen_ms(header(headers::SESSION_SEEN)), ..record })
    }

    /// Adapts a record from the site to a cut whose local log starts at `start`. Its positions are
    /// dropped, because a publish that a replica has may not be committed.
    pub fn limit_to(&mut self, start: i64) {
        (self.positions, self.topic_ids) = Default::default();
        self.subscriber.iter_mut().for_each(|subscriber| subscriber.limit_to(start));
    }

    /// Returns `None` for bytes that are no session of a known format.
    pub fn decode(bytes: &[u8]) -> Option<SessionRecord> {
        let (owner, bytes) = SessionRecord::split_owner(bytes)?;
        let (format, bytes) = bytes.split_first()?;
        let rest = &mut { bytes };
        let mut record = SessionRecord { owner, ..take(rest)? };
        match *format {
            PLAIN => {}
            WITH_WILL => record.will = Some(take(rest)?),
            WITH_CURSORS | WITH_PENDING_RETAINED => {
                let (will, mut legacy): (_, LegacyRecord) = take(rest)?;
                if *format == WITH_PENDING_RETAINED {
                    legacy.pending_retained = take(rest)?;
                }
                (record.will, record.legacy) = (will, Some(Box::new(legacy)));
            }
            WITH_OFFSET => (record.will, record.subscriber, record.partial) = take(rest)?,
            _ => return None,
        }
        if !rest.is_empty() {
            record.topic_ids = take(rest)?;
        }
        Some(record)
    }

    /// Returns the user that a stored session belongs to, and the rest of its record.
    pub fn split_owner(bytes: &[u8]) -> Option<(Option<Owner>, &[u8])> {
        let Some((&WITH_OWNER, rest)) = bytes.split_first() else {
            return Some((None, bytes));
        };
        let (owner, rest) = postcard::take_from_bytes(rest).ok()?;
        Some((Some(owner), rest))
    }

    /// Returns the user and the id of a stored session, without decoding the rest.
    pub fn identify(bytes: &[u8]) -> Option<(Option<Owner>, u64)> {
        let (owner, bytes) = SessionRecord::split_owner(bytes)?;
        Some((owner, postcard::take_from_bytes(bytes.get(1..)?).ok()?.0))
    }

    /// Whether a publish that is found after a position still waits for its PUBREL.
    pub fn is_open(&self, packet_identifier: u16, sequence: u64) -> bool {
        sequence >= self.next || self.open.contains(&(packet_identifier, sequence, false))
    }

    pub fn has_pages(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.pages_count > 0)
    }

    /// The keys and values of the pages that are written with this record.
    pub fn encode_pages(&self, client_id: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let pages = self.subscriber.iter().flat_map(|subscriber| subscriber.pages());
        let encode = |(number, page): (u16, &Page)| {
            let key = [&[PAGE_KEY][..], &number.to_be_bytes(), client_id.as_bytes()].concat();
            (key, append(&(self.id, page), vec![WITH_OFFSET]))
        };
        pages.map(encode).collect()
    }

    /// Adds a page that was read, unless it belongs to an earlier session of the client.
    pub fn add_page(&mut self, number: u16, PageRecord { session_id, page }: PageRecord) {
        if let Some(subscriber) = self.subscriber.as_mut().filter(|_| session_id == self.id) {
            subscriber.add_page(number, page);
        }
    }
}

impl PageRecord {
    /// Returns the client identifier, the page's number and the page, if the record is one.
    pub fn decode<'a>(key: &'a [u8], value: &[u8]) -> Option<(&'a str, u16, PageRecord)> {
        let (number, client_id) = key.strip_prefix(&[PAGE_KEY])?.split_first_chunk()?;
        let (session_id, page) = postcard::from_bytes(value.strip_prefix(&[WITH_OFFSET])?).ok()?;
        let client_id = std::str::from_utf8(client_id).ok()?;
        Some((client_id, u16::from_be_bytes(*number), PageRecord { session_id, page }))
    }
}

/// Whether a stored session, or a page of one, has a subscription.
pub(crate) fn has_subscription(key: &[u8], value: &[u8], path: &str) -> bool {
    if let Some((_, _, record)) = PageRecord::decode(key, value) {
        return record.page.has(path);
    }
    let subscriber = SessionRecord::decode(value).and_then(|record| record.subscriber);
    subscriber.is_some_and(|subscriber| subscriber.subscriptions.has(path))
}
