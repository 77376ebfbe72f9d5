//! Entries of the delivery log: one message as contiguous bytes, the same on flash and in memory.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the format, 1 |
//! | varies | a [`Head`], encoded with postcard |
//! | as the head says | MQTT 5 properties, as they appear in a packet |
//! | the rest | the payload |
//!
//! Large payloads are copied too. A reference into the topic of the message's rule would break
//! when that topic is compacted, trimmed or deleted.

use super::message::{Audience, Message};
use crate::cut::Mark;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::time::Instant;

const FORMAT: u8 = 1;

/// The partition that a message is read from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Log,
    Retained,
    /// A partition of a user's topic, for replays and for sessions of earlier releases.
    Topic(Box<(String, i32)>),
}

/// The record of a message, from which it can be read again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub source: Source,
    pub offset: i64,
}

/// A message in memory, shared by all subscribers that wait for it.
#[derive(Clone, Debug)]
pub(crate) struct Entry(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    origin: Origin,
    /// When the message arrived, for its age limit.
    since: Instant,
    size: usize,
    bytes: Box<[u8]>,
}

/// A message that was just published or read. It becomes an [`Entry`] only if it must be kept.
pub(super) struct Arrival<'a> {
    pub message: Message<'a>,
    pub origin: Origin,
    /// Present if it was merged from a cut.
    pub mark: Option<Mark<'a>>,
    since: Instant,
    entry: Option<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Head<'a> {
    topic: &'a str,
    publisher: &'a str,
    stored_in: Option<&'a str>,
    #[serde(borrow)]
    audience: Audience<'a>,
    qos: u8,
    retain: bool,
    time: i64,
    expiry: Option<u32>,
    properties_bytes: u32,
}

impl Source {
    pub fn named(topic: &str, partition: i32) -> Source {
        match topic {
            super::LOG => Source::Log,
            super::RETAINED => Source::Retained,
            _ => Source::Topic(Box::new((topic.into(), partition))),
        }
    }

    pub fn name(&self) -> (&str, i32) {
        match self {
            Source::Log => (super::LOG, 0),
            Source::Retained => (super::RETAINED, 0),
            Source::Topic(partition) => (&partition.0, partition.1),
        }
    }
}

impl Origin {
    pub fn in_log(offset: i64) -> Origin {
        Origin { source: Source::Log, offset }
    }

    /// The offset, if the record is in the delivery log.
    pub fn log_offset(&self) -> Option<i64> {
        (self.source == Source::Log).then_some(self.offset)
    }
}

impl Entry {
    pub fn new(message: &Message, origin: Origin, since: Instant) -> Entry {
        let (size, bytes) = (message.size(), encode(message).into());
        Entry(Rc::new(Shared { origin, since, size, bytes }))
    }

    pub(super) fn moved_to(&self, origin: Origin) -> Entry {
        Entry::new(&self.message(), origin, self.since())
    }

    pub fn message(&self) -> Message<'_> {
        decode(&self.0.bytes).expect("an entry in memory was encoded here")
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    pub fn origin(&self) -> &Origin {
        &self.0.origin
    }

    pub(super) fn since(&self) -> Instant {
        self.0.since
    }

    /// See [`Message::size`].
    pub(super) fn size(&self) -> usize {
        self.0.size
    }
}

impl<'a> Arrival<'a> {
    pub fn new(message: Message<'a>, origin: Origin, since: Instant) -> Arrival<'a> {
        Arrival { message, origin, mark: None, since, entry: None }
    }

    pub fn of(entry: &'a Entry) -> Arrival<'a> {
        let (origin, since) = (entry.origin().clone(), entry.since());
        Arrival { message: entry.message(), origin, mark: None, since, entry: Some(entry.clone()) }
    }

    pub fn since(&self) -> Instant {
        self.since
    }

    pub fn entry(&mut self) -> Entry {
        let new = || Entry::new(&self.message, self.origin.clone(), self.since);
        self.entry.get_or_insert_with(new).clone()
    }
}

/// Returns the value of a message's record in the delivery log.
pub(crate) fn encode(message: &Message) -> Vec<u8> {
    let Message { topic, publisher, stored_in, audience, qos, retain, time, expiry, .. } = *message;
    let properties_bytes = message.properties.len() as u32;
    let head =
        Head { topic, publisher, stored_in, audience, qos, retain, time, expiry, properties_bytes };
    let names = publisher.len() + stored_in.map_or(0, str::len);
    let mut bytes = Vec::with_capacity(message.size() + names + 24);
    bytes.push(FORMAT);
    let mut bytes = postcard::to_extend(&head, bytes).expect("a vector has room for the head");
    bytes.extend_from_slice(message.properties);
    bytes.extend_from_slice(message.payload);
    bytes
}

/// Reverses [`encode`]. Returns `None` for other records, such as the ones that fence a producer.
pub(crate) fn decode(bytes: &[u8]) -> Option<Message<'_>> {
    let (head, rest) = postcard::take_from_bytes::<Head>(bytes.strip_prefix(&[FORMAT])?).ok()?;
    let (properties, payload) = rest.split_at_checked(head.properties_bytes as usize)?;
    let Head { topic, publisher, stored_in, audience, qos, retain, time, expiry, .. } = head;
    Some(Message {
        topic,
        publisher,
        qos: qos.min(2),
        retain,
        payload,
        time,
        expiry,
        properties,
        stored_in,
        audience,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_its_format_and_no_damage_makes_it_panic() {
        let message = Message {
            topic: "a/b",
            publisher: "d",
            qos: 1,
            retain: true,
            payload: b"21.5",
            time: 1_000,
            expiry: Some(60),
            properties: &[1, 1],
            stored_in: Some("s"),
            audience: Audience::Subscribers,
        };
        let golden = b"\x01\x03a/b\x01d\x01\x01s\x00\x01\x01\xd0\x0f\x01\x3c\x02\x01\x0121.5";
        assert_eq!(encode(&message), golden);
        assert_eq!(decode(golden), Some(message));
        for at in 0..golden.len() {
            assert_ne!(decode(&golden[..at]), Some(message));
            for bit in 0..8 {
                let mut damaged = *golden;
                damaged[at] ^= 1 << bit;
                assert_ne!(decode(&damaged), Some(message), "bit {bit} of byte {at}");
            }
        }
    }
}
