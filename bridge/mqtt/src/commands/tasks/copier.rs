//! Copies records of users' topics into the delivery log and the retained messages.
//!
//! A standalone gateway passes them to the hub like publishes. On a site, a gateway that was cut
//! off does not know that another has taken over, and its writes may arrive late. So each copier is
//! a producer with a higher epoch than its predecessor, which the leaders then fence.

use crate::commands::forward::{Copies, Forward, has_room};
use crate::delivery::groups::shared_filter;
use crate::delivery::{Audience, Converter, LOG, Message, RETAINED, copied, header_of, scan};
use crate::encoding::Payload;
use crate::ingest::{TopicSpec, topics};
use crate::net::context::Context;
use crate::notices::Cursor;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use weir_client::commands::{TAG, Tag};
use weir_client::{Acks, Error, Fetched, TransactionalId};
use weir_net::runtime;
use weir_packet::filters::is_match;
use weir_protocol::batch::{Builder, Header, ProducerStamp, Record};
use weir_protocol::error::ErrorCode;

/// Delay before retrying a record for which there was no capacity or memory.
const PAUSE: Duration = Duration::from_millis(5);

/// Selects the records to copy, and their audience.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose<'a> {
    /// Records that Kafka clients wrote to the topic of a downlink.
    Downlink,
    /// The publishes that gateways with an earlier release stored.
    Import,
    /// All records that match a shared subscription, for its members only.
    Group(&'a str),
}

pub(crate) struct Copier {
    converter: Converter,
    /// `None` on a standalone gateway.
    producer: Option<Producer>,
}

struct Producer {
    /// The stamps of the next batches for the retained messages and the log.
    stamps: [ProducerStamp; 2],
}

impl Purpose<'_> {
    fn takes(self, batch: &Header, record: &Record) -> bool {
        match self {
            Purpose::Downlink => !Converter::is_publish(batch, record),
            Purpose::Import => {
                batch.producer_epoch < weir_client::LOGGING_EPOCH
                    && Converter::is_publish(batch, record)
            }
            Purpose::Group(_) => true,
        }
    }

    /// Marks the origin in an entry's header, since one topic can have two feeds.
    pub fn mark(self, origin: &str) -> String {
        if self == Purpose::Import { format!("import/{origin}") } else { origin.into() }
    }
}

/// Makes a site with downlinks raise its feature level to the one with transactions. That is
/// possible only while all gateways are online, and a downlink's topic may first appear while one
/// is down.
pub(super) async fn enable_fencing(context: &Context) {
    let hands_over = context.peek().mode().hands_over_tasks();
    if !hands_over || context.peek().delivery().downlinks().is_empty() {
        return;
    }
    if let Err(error) = context.client().transaction_coordinator("weir.mqtt").await {
        log::debug!("mqtt: {error}");
    }
}

impl Copier {
    /// Creates a copier. On a site, this fences earlier copiers with the same `name`.
    pub async fn start(context: &Context, name: Option<&str>) -> Result<Copier, Error> {
        let converter = Converter::default();
        if !context.peek().mode().hands_over_tasks() {
            return Ok(Copier { converter, producer: None });
        }
        let client = context.client();
        let timeout = Duration::from_secs(60);
        let id = name.map(|name| TransactionalId { id: format!("weir.mqtt.{name}"), timeout });
        let granted = match client.init_producer_id(id.as_ref()).await {
            // A site whose oldest gateway does not support transactions cannot allocate epochs.
            Err(error) if !error.is_retriable() || context.peek().notices().is_legacy_present() => {
                client.init_producer_id(None).await?
            }
            granted => granted?,
        };
        let (producer_id, producer_epoch) = (granted.producer_id, granted.producer_epoch);
        let stamp = ProducerStamp { producer_id, producer_epoch, ..ProducerStamp::default() };
        let mut producer = Producer { stamps: [stamp; 2] };
        if producer_epoch > 0 {
            let mut fence = Builder::default();
            fence.push(context.site_ms(), Some(b""), Some(b""), &[]);
            producer.append(context, LOG, fence).await?;
        }
        Ok(Copier { converter, producer: Some(producer) })
    }

    /// Copies the records of a response from the cursor up to `end`, and moves the cursor.
    pub async fn copy(
        &mut self,
        context: &Context,
        purpose: Purpose<'_>,
        fetched: &Fetched,
        (cursor, end): (&mut Cursor, i64),
    ) -> Result<(), Error> {
        loop {
            let mut copies = self.producer.as_ref().map(|_| Copies::default());
            let (next, is_full) =
                self.convert(context, purpose, fetched, (*cursor, end), copies.as_mut());
            match self.producer.as_mut().zip(copies) {
                Some((producer, copies)) => {
                    producer.append(context, RETAINED, copies.retained).await?;
                    producer.append(context, RETAINED, copies.retained_certificates).await?;
                    producer.append(context, LOG, copies.logged_certificates).await?;
                    producer.append(context, LOG, copies.log).await?;
                }
                None if is_full => context.until(&|hub| has_room(&hub.pipeline(), None, 0)).await,
                None => {}
            }
            if is_full && next == cursor.next {
                runtime::sleep(PAUSE).await;
            }
            cursor.next = next;
            if !is_full {
                return Ok(());
            }
        }
    }

    /// Returns the next offset, and whether it stopped there for lack of capacity or memory.
    fn convert(
        &mut self,
        context: &Context,
        purpose: Purpose,
        fetched: &Fetched,
        (cursor, end): (Cursor, i64),
        mut copies: Option<&mut Copies>,
    ) -> (i64, bool) {
        let mut hub = context.hub();
        let pipeline = &mut hub.pipeline();
        let mut is_full = false;
        let topic = fetched.topic.as_str();
        let downlinks = pipeline.delivery.downlinks();
        if purpose == Purpose::Downlink && downlinks.of(topic).is_none() {
            // A reload has removed it here. Another gateway may still have to send these records.
            return (cursor.next, false);
        }
        self.converter.set_downlinks(downlinks.clone());
        let scanned = scan(fetched, cursor.next, |batch, record, offset| {
            if offset >= end {
                return ControlFlow::Break(());
            }
            if !purpose.takes(batch, record) {
                return ControlFlow::Continue(());
            }
            let payload = Payload::of(record.value, record.headers.iter()).bytes(record.value);
            if !has_room(pipeline, copies.as_deref(), payload.map_or(0, <[u8]>::len)) {
                is_full = true;
                return ControlFlow::Break(());
            }
            let from = copied((topic, fetched.partition), offset);
            match (self.converter.message(topic, batch, record), purpose) {
                (Ok(Some(message)), Purpose::Group(name)) => {
                    if shared_filter(name).is_some_and(|filter| is_match(filter, message.topic)) {
                        let message = Message { audience: Audience::Group(name), ..message };
                        let forward =
                            Forward { message, retained_from: None, logged_from: Some("") };
                        forward.write(pipeline, copies.as_deref_mut());
                    }
                }
                (Ok(Some(message)), _) => {
                    let is_retained = purpose == Purpose::Downlink && message.retain;
                    let retained_from = is_retained.then_some(from.as_str());
                    let from = purpose.mark(&from);
                    let logged_from = (offset >= cursor.live_from).then_some(from.as_str());
                    Forward { message, retained_from, logged_from }
                        .write(pipeline, copies.as_deref_mut());
                }
                (Err(_), Purpose::Downlink) => {
                    pipeline.stats.counters().lock().downlink_nameless += 1;
                    if let Some(tag) = header_of(record, TAG).and_then(|it| Tag::decode(it, topic))
                    {
                        pipeline.delivery.commands().journal().reject(tag, -runtime::wall_ms());
                    }
                    weir_protocol::limit_reached!(
                        "mqtt: the record at offset {offset} of {topic}-{} is not sent to \
                         subscribers: mqtt.downlink cannot build a valid MQTT topic from its key \
                         and headers",
                        fetched.partition
                    );
                }
                (Ok(None) | Err(_), _) => {}
            }
            ControlFlow::Continue(())
        });
        pipeline.stats.counters().lock().downlink_missed += scanned.unreadable_count;
        (scanned.next, is_full || scanned.lacks_memory)
    }
}

impl Producer {
    /// Returns when the records are durable.
    async fn append(
        &mut self,
        context: &Context,
        topic: &str,
        records: Builder,
    ) -> Result<(), Error> {
        if records.is_empty() {
            return Ok(());
        }
        let stamp = &mut self.stamps[usize::from(topic == LOG)];
        let count = records.records_count();
        let client = context.client();
        let batch = Bytes::from(records.build(Some(*stamp)));
        let is_too_large = |error: &Error| error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE);
        let mut result = client.produce(topic, 0, batch.clone(), Acks::All).await;
        if result.as_ref().is_err_and(is_too_large) {
            let internal = context.peek().internal_topics();
            for spec in internal.into_iter().filter(|spec| spec.name == topic) {
                topics::open(client, &TopicSpec { batch_bytes: Some(batch.len()), ..spec }).await?;
            }
            result = client.produce(topic, 0, batch.clone(), Acks::All).await;
        }
        match result {
            Ok(_) => stamp.base_sequence = stamp.base_sequence.wrapping_add(count) & i32::MAX,
            Err(error) if is_too_large(&error) => {
                context.peek().counters().lock().left_out += 1;
                log::warn!("mqtt: a record of {} bytes is too large for {topic}", batch.len());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
