//! Copies messages from users' topics into the delivery log, for the feeds of downlinks and for
//! shared subscriptions whose offsets lie in such topics.

use super::Hub;
use super::store::retained_record;
use crate::clock::Clock;
use crate::commands::redelivery::Returning;
use crate::delivery::{Audience, Message, entry};
use crate::ingest::AckToken;
use crate::packet::{Incoming, Properties, Publish, property};
use crate::topics::Internal;
use weir_client::commands::Event;
use weir_client::headers;
use weir_protocol::batch::Builder;

/// Size at which a batch of copies is written.
const BATCH_BYTES: usize = 256 << 10;

/// A message to copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forward<'a> {
    pub message: Message<'a>,
    /// The value of [`headers::DOWNLINK_FROM`] for its retained copy, if it gets one.
    pub retained_from: Option<&'a str>,
    /// The same header for its entry. `None` if the message predates its downlink and is only
    /// retained.
    pub logged_from: Option<&'a str>,
}

/// The batches that a gateway of a site writes for copied messages. A standalone gateway delivers
/// the messages directly and leaves these empty.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    pub retained: Builder,
    pub log: Builder,
    /// Sparkplug certificates, apart from their births: two large copies may not fit one batch.
    pub retained_certificates: Builder,
    pub logged_certificates: Builder,
}

impl Hub {
    /// Whether one more message of `size` may be forwarded now.
    pub fn can_forward(&self, copies: &Copies, size: usize) -> bool {
        if self.notices.is_site() {
            let Copies { retained, log, retained_certificates, logged_certificates } = copies;
            let all = [retained, log, retained_certificates, logged_certificates];
            return all.iter().all(|it| it.len() + size <= BATCH_BYTES)
                || all.iter().all(|it| it.is_empty());
        }
        let partitions = [Internal::Retained, Internal::Log].map(|it| self.internal_partition(it));
        partitions.iter().all(|it| self.ingest.has_capacity(*it) && !self.ingest.is_unwritable(*it))
    }

    /// Returns whether the message gets an entry, which tells a later run that it was forwarded.
    pub fn forward(&mut self, forward: Forward, copies: &mut Copies, clock: Clock) -> bool {
        let Forward { message, retained_from, logged_from } = forward;
        let logged_from = logged_from.filter(|_| message.tag().is_none_or(|tag| tag.is_due));
        self.clock = clock;
        let clock = self.site.clock(clock);
        let is_sent = retained_from.or(logged_from).is_some();
        if is_sent && !matches!(message.audience, Audience::Group(_)) {
            self.certify_forwarded(message, logged_from.is_some(), copies);
        }
        let mut copy = None;
        if let Some(from) = retained_from {
            // The expiry counts from the record's own time.
            let time = message.time.clamp(0, clock.wall_ms.max(0));
            let from = Some((headers::DOWNLINK_FROM, from));
            with_publish(&message, &mut |incoming| {
                if !self.may_retain(message.topic, incoming.publish) {
                    return;
                }
                if self.notices.is_site() {
                    retained_record(incoming, from, time, |it| {
                        copies.retained.push(it.timestamp, Some(it.key), it.value, it.headers);
                    });
                } else {
                    copy = Some(self.retain(incoming, from, AckToken::Untracked, time));
                }
            });
        }
        let Some(from) = logged_from.filter(|_| !message.has_expired(clock.wall_ms)) else {
            return false;
        };
        let headers = [(headers::DOWNLINK_FROM, Some(from.as_bytes()))];
        let tag = message.tag();
        if self.notices.is_site() {
            // A subscription may take effect while the retained copy is in flight.
            let is_needed = retained_from.is_some()
                || tag.is_some()
                || matches!(message.audience, Audience::Group(_))
                || self.notices.is_needed(message.topic, clock.now);
            if is_needed {
                let time = self.delivery.commands().clearances().time().now_ms();
                let time = tag.and_then(|tag| tag.deadline_ms).and(time).map(|ms| ms.to_string());
                let time = time.as_ref().map(|it| (headers::TRUE_TIME, Some(it.as_bytes())));
                let headers = [&headers, time.as_slice()].concat();
                copies.log.push(clock.wall_ms, Some(b""), Some(&entry::encode(&message)), &headers);
            }
            return is_needed;
        }
        let (delivery, mut outputs) = self.outputs();
        let Some(logged) = delivery.publish(message, &mut outputs) else { return false };
        self.push_entry((logged.entry.bytes(), &headers), copy, AckToken::Untracked);
        self.ingest.hurry(&"".into());
        true
    }

    /// A mark for [`Hub::is_flushed`]: everything that has been logged and retained so far.
    pub fn flush_mark(&self) -> (i64, u64) {
        (self.delivery.log_end(), self.ingest.pushed(self.internal_partition(Internal::Retained)))
    }

    pub fn is_flushed(&self, (log_end, retained): (i64, u64)) -> bool {
        self.delivery.log_durable() >= log_end.min(self.delivery.log_end())
            && self.ingest.done(self.internal_partition(Internal::Retained)) >= retained
    }

    /// Redelivers the commands from an offset onward to the clients of a lost gateway, which may
    /// include any client that has connected here since `since`.
    pub fn expect_returning_clients(
        &mut self,
        from: (i64, Returning),
        since: Option<std::time::Instant>,
    ) {
        let (delivery, mut outputs) = self.outputs();
        delivery.expect_returning_clients(from, since, &mut outputs);
    }

    /// The next events for the journal of commands.
    pub fn unwritten_events(&mut self) -> Vec<Event> {
        self.delivery.unwritten_events(&|topic| self.notices.count_interested(topic))
    }

    /// Lets the commands try again that wait for the journal, the true time or the mirror.
    pub fn resume_commands(&mut self, clock: Clock) {
        self.clock = clock;
        self.sessions.end_deferrals();
        let (delivery, mut outputs) = self.outputs();
        delivery.resume(&mut outputs);
    }
}

/// Passes a message on as if a client had published it with the retain flag.
pub(super) fn with_publish(message: &Message, then: &mut dyn FnMut(&Incoming)) {
    let mut properties = message.properties.to_vec();
    if let Some(seconds) = message.expiry {
        properties.push(property::MESSAGE_EXPIRY_INTERVAL);
        properties.extend(seconds.to_be_bytes());
    }
    let publish = &Publish {
        qos: message.qos,
        retain: true,
        topic: message.topic,
        properties: Properties::new(&properties),
        payload: message.payload,
        ..Publish::default()
    };
    then(&Incoming { client_id: message.publisher, user: None, topic: message.topic, publish });
}
