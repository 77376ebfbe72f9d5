//! Encodes JSON payloads with the schema of their rule's subject, and recovers the originals.
//!
//! | form | value | further headers |
//! |---|---|---|
//! | plain | the payload | |
//! | encoded | a zero byte, the schema id in four, the encoding | `mqtt.encoded`, `mqtt.original` |
//! | dead letter | the payload | `mqtt.dead_letter_reason` |
//!
//! The delivery log and the retained messages always hold the payload as it was published. Only
//! replays, shared subscriptions that were reset, and downlinks read the users' topics.
//!
//! Why the original is stored: decoding cannot restore whitespace, the order of fields, omitted
//! defaults or the digits of a number, and the schema may have been deleted since.

use super::packet::Publish;
use super::rules::Subject;
use std::time::{Duration, Instant};
use weir_client::headers;
use weir_client::murmur2;
use weir_schema::{Latest, Registry, Version};

/// Time that publishes wait for a registry that is still loading.
const LOADING_TIMEOUT: Duration = Duration::from_secs(30);

/// A reason may quote the payload, and must leave room for it in the record.
const REASON_BYTES_MAX: usize = 400;

/// The first byte of Confluent's wire format.
const MAGIC: u8 = 0;

pub(crate) type Header<'a> = (&'a str, Option<&'a [u8]>);

/// The form in which a message is stored in its Kafka topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Plain,
    Encoded { keeps_original: bool },
    DeadLetter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Fits,
    Rejected,
    /// The registry is loading. The publish waits until this time at most.
    Wait(Instant),
}

/// Holds the encoding of the last payload, or the reason why it has none.
#[derive(Debug)]
pub(crate) struct Encoder {
    registry: Option<Registry>,
    /// Set by the first publish that waits, so that the later ones do not each wait anew.
    loading_until: Option<Instant>,
    value: Vec<u8>,
    reason: String,
}

/// A record's value, as its headers describe it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload<'a> {
    /// The value is the payload.
    Value,
    Original(&'a [u8]),
    /// The value is encoded, and its rule did not keep the original.
    Discarded,
}

impl Encoder {
    pub fn new(registry: Option<Registry>) -> Encoder {
        Encoder { registry, loading_until: None, value: Vec::new(), reason: String::new() }
    }

    pub fn encode(&mut self, subject: &Subject, publish: &Publish, now: Instant) -> Verdict {
        let name = subject.name.as_str();
        let latest = self.registry.as_ref().map_or(Latest::Missing, |it| it.latest(name));
        let encoded = match latest {
            Latest::Found(version) => encode(&version, subject, publish),
            Latest::Missing => Err(format!("the registry has no subject {name}")),
            Latest::Invalid(why) => Err(format!("the schema of {name} cannot be used: {why}")),
            Latest::Loading => {
                let until = *self.loading_until.get_or_insert(now + LOADING_TIMEOUT);
                if now < until {
                    return Verdict::Wait(until);
                }
                Err(format!("the registry has not loaded the subject {name} yet"))
            }
        };
        match encoded {
            Ok(value) => {
                self.value = value;
                Verdict::Fits
            }
            Err(reason) => {
                self.reject(reason);
                Verdict::Rejected
            }
        }
    }

    /// Makes the last payload a dead letter.
    pub fn reject(&mut self, reason: String) {
        let mut chars = reason.char_indices();
        self.reason = match chars.find(|(at, _)| *at >= REASON_BYTES_MAX) {
            Some((end, _)) => format!("{}...", &reason[..end]),
            None => reason,
        };
    }

    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Passes the value and the headers of the last payload's record to `write`.
    #[inline]
    pub fn with_record<T>(
        &self,
        form: Form,
        (payload, plain): (&[u8], &[Header]),
        write: impl FnOnce(&[u8], &[Header]) -> T,
    ) -> T {
        match form {
            Form::Plain => write(payload, plain),
            Form::DeadLetter => {
                let reason = (headers::DEAD_LETTER_REASON, Some(self.reason.as_bytes()));
                write(payload, &[plain, &[reason]].concat())
            }
            Form::Encoded { keeps_original } => {
                let hash = hash(&self.value);
                let mut all = Vec::with_capacity(plain.len() + 2);
                all.extend(plain.iter().map(|(name, value)| (headers::of_original(name), *value)));
                all.push((headers::ENCODED, Some(hash.as_bytes())));
                all.extend(keeps_original.then_some((headers::ORIGINAL, Some(payload))));
                write(&self.value, &all)
            }
        }
    }
}

impl<'a> Payload<'a> {
    /// Applications such as Kafka Streams copy the headers of their input to their output, so the
    /// headers count only while the value is the one that they were written for.
    pub fn of(value: Option<&[u8]>, all: impl Iterator<Item = Header<'a>>) -> Payload<'a> {
        let (mut expected, mut original) = (None, None);
        for (name, value) in all {
            match name {
                headers::ENCODED => expected = value,
                headers::ORIGINAL => original = value,
                _ => {}
            }
        }
        match expected.zip(value) {
            Some((expected, value)) if expected == hash(value).as_bytes() => {
                original.map_or(Payload::Discarded, Payload::Original)
            }
            _ => Payload::Value,
        }
    }

    /// The payload for subscribers, if the record has it.
    pub fn bytes(self, value: Option<&'a [u8]>) -> Option<&'a [u8]> {
        match self {
            Payload::Value => Some(value.unwrap_or_default()),
            Payload::Original(original) => Some(original),
            Payload::Discarded => None,
        }
    }

    /// The name under which a header reaches subscribers, or `None` if it is not for them.
    pub fn header(self, name: &str) -> Option<&str> {
        match (name, headers::to_original(name)) {
            (headers::ENCODED | headers::ORIGINAL, _) => None,
            (headers::DEAD_LETTER_REASON | headers::STORED_IN, _) => None,
            (_, plain) => (plain == name || self != Payload::Value).then_some(plain),
        }
    }
}

fn encode(version: &Version, subject: &Subject, publish: &Publish) -> Result<Vec<u8>, String> {
    if let Some(bytes) = publish.left_out {
        return Err(format!("the payload of {bytes} bytes exceeds mqtt.packet_bytes_max"));
    }
    if publish.payload.is_empty() {
        return Err("the payload is empty".into());
    }
    let body = version.schema.encode(publish.payload, subject.message.as_deref());
    let body =
        body.map_err(|why| format!("{} version {}: {why}", subject.name, version.version))?;
    Ok([&[MAGIC][..], &version.id.to_be_bytes(), &body].concat())
}

/// The value of [`headers::ENCODED`].
fn hash(value: &[u8]) -> String {
    format!("{:08x}", murmur2(value))
}
