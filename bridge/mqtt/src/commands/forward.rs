//! Copies messages from users' topics into the delivery log, for the feeds of downlinks and for
//! shared subscriptions whose offsets lie in such topics.

use crate::delivery::{Audience, Message, entry};
use crate::ingest::{AckToken, PartitionHandle, Record};
use crate::pipeline::{Pipeline, retained_record, with_publish};
use weir_client::headers;
use weir_packet::sparkplug::certificate_of;
use weir_protocol::batch::Builder;

/// Size at which a batch of copies is written.
const BATCH_BYTES: usize = 256 << 10;

/// A message to copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forward<'a> {
    pub message: Message<'a>,
    /// The value of [`headers::DOWNLINK_FROM`] for its retained copy, if it gets one.
    pub retained_from: Option<&'a str>,
    /// The same header for its entry. `None` if the message predates its downlink and is only
    /// retained.
    pub logged_from: Option<&'a str>,
}

/// The batches of a copier that has a producer of its own. Without one, copies take the way of
/// publishes.
#[derive(Debug, Default)]
pub(super) struct Copies {
    pub retained: Builder,
    pub log: Builder,
    /// Sparkplug certificates, apart from their births: two large copies may not fit one batch.
    pub retained_certificates: Builder,
    pub logged_certificates: Builder,
}

/// Whether one more message of `size` may be forwarded now.
pub(super) fn has_room(
    Pipeline { ingest, .. }: &Pipeline,
    copies: Option<&Copies>,
    size: usize,
) -> bool {
    let Some(Copies { retained, log, retained_certificates, logged_certificates }) = copies else {
        let partitions = [ingest.retained(), ingest.log()];
        return partitions.iter().all(|it| ingest.has_capacity(*it) && !ingest.is_unwritable(*it));
    };
    let all = [retained, log, retained_certificates, logged_certificates];
    all.iter().all(|it| it.len() + size <= BATCH_BYTES) || all.iter().all(|it| it.is_empty())
}

impl Forward<'_> {
    pub fn write(self, pipeline: &mut Pipeline, mut copies: Option<&mut Copies>) {
        let Forward { message, retained_from, logged_from } = self;
        let clock = pipeline.outputs.clock;
        let logged_from = logged_from.filter(|_| message.tag().is_none_or(|tag| tag.is_due));
        let is_for_group = matches!(message.audience, Audience::Group(_));
        let is_certified = retained_from.or(logged_from).is_some() && !is_for_group;
        let logged_from = logged_from.filter(|_| !message.has_expired(clock.wall_ms));
        if let Some(topic) = certificate_of(message.topic).filter(|_| is_certified) {
            let origin = message.stored_in.map(|name| (headers::STORED_IN, name));
            let batch = copies.as_mut().map(|it| &mut it.retained_certificates);
            let copy = self.retain(pipeline, &topic, origin, batch);
            let certificate = message.certificate(&topic);
            match &mut copies {
                _ if logged_from.is_none() => {}
                Some(Copies { logged_certificates: batch, .. }) => {
                    batch.push(clock.wall_ms, Some(b""), Some(&entry::encode(&certificate)), &[]);
                }
                None => _ = pipeline.log_own(certificate, &[], copy),
            }
        }
        let copy = retained_from.and_then(|from| {
            let batch = copies.as_mut().map(|it| &mut it.retained);
            self.retain(pipeline, message.topic, Some((headers::DOWNLINK_FROM, from)), batch)
        });
        let Some(from) = logged_from else { return };
        let headers = [(headers::DOWNLINK_FROM, Some(from.as_bytes()))];
        let Some(copies) = copies else {
            if pipeline.log_own(message, &headers, copy) {
                pipeline.ingest.hurry_unnamed();
            }
            return;
        };
        let tag = message.tag();
        // A subscription may take effect while the retained copy is in flight.
        let is_needed = retained_from.is_some() || tag.is_some() || is_for_group;
        if is_needed || pipeline.notices.is_needed(message.topic, clock.now) {
            let time = pipeline.delivery.commands().clearances().time().now_ms();
            let time = tag.and_then(|tag| tag.deadline_ms).and(time).map(|ms| ms.to_string());
            let time = time.as_ref().map(|it| (headers::TRUE_TIME, Some(it.as_bytes())));
            let headers = [&headers, time.as_slice()].concat();
            copies.log.push(clock.wall_ms, Some(b""), Some(&entry::encode(&message)), &headers);
        }
    }

    /// Retains the message under a topic, unless that exceeds a limit. Returns the partition in
    /// which it is queued, if it does not go to a `batch`.
    fn retain(
        &self,
        pipeline: &mut Pipeline,
        topic: &str,
        origin: Option<(&str, &str)>,
        batch: Option<&mut Builder>,
    ) -> Option<PartitionHandle> {
        // The expiry counts from the record's own time.
        let time = self.message.time.clamp(0, pipeline.outputs.clock.wall_ms.max(0));
        with_publish(&self.message, |incoming| {
            if !pipeline.may_retain(topic, incoming.publish) {
                return None;
            }
            let Some(batch) = batch else {
                return Some(pipeline.retain((topic, incoming), origin, AckToken::Untracked, time));
            };
            retained_record((topic, incoming), origin, time, |it: &Record| {
                batch.push(it.timestamp, Some(it.key), it.value, it.headers);
            });
            None
        })
    }
}
