//! Routes the messages of rules with a subject: encoded to the rule's topic, or unchanged to its
//! dead-letter topic. While the schema is unavailable, they [wait](crate::waiting) in a third.
//!
//! The choice is made before anything is written, so order, QoS 2 and ACLs treat a dead-letter
//! topic like any other.

use super::{Pipeline, with_headers};
use crate::connection::Blocked;
use crate::encoding::{self, Form, Verdict};
use crate::topics::Target;
use weir_client::headers;
use weir_packet::Incoming;

/// The longest value of [`headers::EXCHANGE`].
const LONGEST_EXCHANGE: &str = "ffffffffffffffff.18446744073709551615.65535";

impl Pipeline<'_> {
    /// Chooses the partition and the form of the message that was mapped last.
    pub(super) fn route_by_schema(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        let now = self.outputs.clock.now;
        if message.publish.clears_retained() {
            let target = self.topics.route(message, self.ingest, now)?;
            if target.tombstone {
                return if self.topics.is_queueing() {
                    self.route_later(message)
                } else {
                    Ok(target)
                };
            }
        }
        match self.topics.encode(message, now) {
            Verdict::Wait(until) => {
                self.outputs.connections.tick_by(Some(until));
                return Err(Blocked::Schema);
            }
            Verdict::Rejected => {}
            Verdict::Later => return self.route_later(message),
            Verdict::Fits if self.topics.is_queueing() => return self.route_later(message),
            Verdict::Fits => {
                if let Some(target) = self.route_encoded(message)? {
                    return Ok(target);
                }
            }
        }
        self.topics.route_dead_letter(message, self.ingest, now)
    }

    fn route_later(&mut self, message: &Incoming) -> Result<Target, Blocked> {
        let now = self.outputs.clock.now;
        if let Some(until) = self.topics.held_until().filter(|until| now < *until) {
            self.outputs.connections.tick_by(Some(until));
            return Err(Blocked::Schema);
        }
        self.topics.route_waiting(message, self.ingest, now)
    }

    /// Returns `None` if the encoded record is too large for its topic.
    fn route_encoded(&mut self, message: &Incoming) -> Result<Option<Target>, Blocked> {
        let now = self.outputs.clock.now;
        let target = self.topics.route(message, self.ingest, now)?;
        // Consumers of the default topic expect payloads as they were published.
        let Some(subject) = self.topics.subject().filter(|_| target.diverted.is_none()) else {
            return Ok(Some(target));
        };
        let form = Form::Encoded { keeps_original: subject.keeps_original };
        let bytes = self.batch_bytes(message, form);
        let limit =
            self.ingest.batch_bytes_max(target.partition, bytes, now).ok_or(Blocked::Topic)?;
        if bytes <= limit {
            return Ok(Some(Target { form, ..target }));
        }
        let (topic, _) = self.ingest.name(target.partition);
        self.topics.reject(encoding::too_large(bytes, topic, limit));
        Ok(None)
    }

    /// An upper bound for the size of a batch that holds only this message.
    pub(super) fn batch_bytes(&self, message: &Incoming, form: Form) -> usize {
        let key = self.topics.record_key(message);
        let mut bytes = 0;
        with_headers(message, Some((headers::EXCHANGE, LONGEST_EXCHANGE)), |plain| {
            let plain = (message.publish.payload, plain);
            self.topics.encoder().with_record(form, plain, |value, headers| {
                bytes = encoding::batch_bytes(key, value, headers);
            });
        });
        bytes
    }

    /// Counts an encoded record or a dead letter, and logs the latter.
    pub(super) fn count_checked(&self, message: &Incoming, target: Target) {
        let Some(subject) = self.topics.subject() else { return };
        if target.form != Form::DeadLetter {
            return self.stats.counters().subject(&subject.name, |status| status.encoded += 1);
        }
        self.stats.counters().subject(&subject.name, |status| status.dead_letters += 1);
        weir_protocol::limit_reached!(
            "mqtt: a message for {topic:?} is stored in the dead-letter topic {}: {text:?}",
            self.ingest.name(target.partition).0,
            topic = message.topic,
            text = self.topics.encoder().reason()
        );
    }
}
