//! Copies the newest messages of downlinks into the topic of retained messages.
//!
//! They have to get there whether anybody has subscribed or not, and once for a site. So the
//! gateways are members of a consumer group, which gives each partition to one of them and
//! remembers how far it is. Each copy says which record it comes from: so the next gateway goes on
//! where one has died, and all of them know whether a new subscription has to wait for a copy.
//!
//! A gateway that was only cut off does not know that another one copies by now, and what it had
//! sent may arrive late: an old value behind a newer one. So each copies a partition as a producer
//! of its own, whose epoch is higher than the last one's, and whoever leads the retained messages
//! refuses those of the last one as soon as it has any of the next.
//!
//! What clients publish needs none of that: a retained message that arrives late is followed by the
//! message itself, so that both logs say the same, and those who listen hear it as the last one.

use super::Net;
use super::clock;
use crate::client::{
    Acks, Client, Consumer, ConsumerSettings, EARLIEST, Error, FetchFrom, LATEST, OwnedRecord,
    Polled, TransactionalId,
};
use crate::ingest::{Wanted, topics};
use crate::mqtt::clock::Clock;
use crate::mqtt::delivery::{DownlinkSource, RETAINED, copied};
use crate::mqtt::headers;
use crate::mqtt::hub::Hub;
use crate::mqtt::hub::publish::retained_record;
use crate::mqtt::packet::{Incoming, Properties, Publish, property};
use crate::rules::Written;
use bytes::Bytes;
use smol::Timer;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_core::batch::{Builder, ProducerStamp};
use weir_core::error::ErrorCode;

/// The consumer group of the gateways that retain messages.
pub(super) const GROUP: &str = "weir.mqtt.retained";

/// How often its offsets are committed at most: each time is a write to the flash.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

/// Between two looks whether the topic of retained messages was read.
const PAUSE: Duration = Duration::from_millis(5);

/// Copies are sent when they have this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// After an error.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Batches by partition of the topic of retained messages.
type Copies = BTreeMap<i32, Builder>;

impl Hub {
    /// The retained messages that records become, as if they had been published. `is_whole`: with
    /// their payloads, which may be too large.
    pub fn copies(
        &mut self,
        partition: (&str, i32),
        records: &[OwnedRecord],
        is_whole: bool,
        clock: Clock,
    ) -> Copies {
        let mut copies = Copies::new();
        records.iter().for_each(|one| self.copy(partition, one, is_whole, clock, &mut copies));
        copies
    }

    fn copy(
        &mut self,
        partition: (&str, i32),
        record: &OwnedRecord,
        is_whole: bool,
        clock: Clock,
        copies: &mut Copies,
    ) {
        let source = DownlinkSource::new(partition, record.offset, record.timestamp, clock.wall_ms);
        let headers: Vec<_> =
            record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let written = Written { key, value, headers: &headers };
        // Whoever copied before, and is gone, may not have committed that.
        let is_copied = self.delivery.downlink.is_retained(partition, record.offset + 1);
        let is_publish = headers.iter().any(|(name, _)| *name == headers::TOPIC);
        if is_publish && !record.is_external || is_copied {
            return;
        }
        let (mut topic, mut properties) = (String::new(), Vec::new());
        let downlink = &mut self.delivery.downlink;
        let Some(message) = downlink.written(source, &written, &mut topic, &mut properties) else {
            return;
        };
        let mut properties = message.properties.to_vec();
        if let Some(seconds) = message.expiry {
            properties.push(property::MESSAGE_EXPIRY_INTERVAL);
            properties.extend(seconds.to_be_bytes());
        }
        let publish = Publish {
            dup: false,
            qos: message.qos,
            retain: true,
            topic: message.topic,
            packet_identifier: 0,
            alias: None,
            properties: Properties::new(&properties),
            payload: message.payload,
            left_out: (!is_whole).then_some(message.payload.len()),
        };
        if !self.may_retain(message.topic, &publish) {
            return;
        }
        let incoming =
            Incoming { client_id: "", user: None, topic: message.topic, publish: &publish };
        let place = self.ingest.place(self.retained_topic, message.topic.as_bytes());
        let batch = copies.entry(self.ingest.name(place).1).or_default();
        let copied = copied(partition, record.offset);
        // Whoever was sent a newer record already is not sent this one.
        let timestamp = record.timestamp.clamp(0, clock.wall_ms);
        retained_record(&incoming, Some((headers::DOWNLINK_FROM, &copied)), timestamp, |record| {
            batch.push(record.timestamp, Some(record.key), record.value, record.headers);
        });
    }
}

/// Writes the copies of one partition's records.
struct Copier {
    client: Client,
    producer_id: i64,
    producer_epoch: i16,
    /// The next one for each partition of the retained messages.
    sequences: BTreeMap<i32, i32>,
}

impl Copier {
    /// From now on others that copied the partition are refused. Gateways that are older than
    /// transactions give no epoch for that; one by itself needs none.
    async fn start(
        client: &Client,
        (topic, partition): (&str, i32),
        is_alone: bool,
    ) -> Result<Copier, Error> {
        let (id, timeout) = (format!("{GROUP}.{topic}.{partition}"), Duration::from_secs(60));
        let mut producer = None;
        if !is_alone {
            let next = client.init_producer_id(Some(&TransactionalId { id, timeout })).await;
            producer = next.inspect_err(|error| log::debug!("mqtt: {error}")).ok();
        }
        let producer = match producer {
            Some(producer) => producer,
            None => client.init_producer_id(None).await?,
        };
        let (producer_id, producer_epoch) = (producer.producer_id, producer.producer_epoch);
        let (client, sequences) = (client.clone(), BTreeMap::new());
        Ok(Copier { client, producer_id, producer_epoch, sequences })
    }

    /// Appends copies; returns when they are durable.
    async fn append(&mut self, partition: i32, copies: Builder) -> Result<(), Error> {
        let next = self.sequences.entry(partition).or_default();
        let count = copies.records_count();
        let stamp = ProducerStamp {
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence: *next,
            transactional: false,
        };
        let batch = Bytes::from(copies.build(Some(stamp)));
        self.client.produce(RETAINED, partition, batch, Acks::All).await?;
        *next = (i64::from(*next) + i64::from(count)) as i32 & i32::MAX;
        Ok(())
    }
}

impl Net {
    /// Retains the newest messages of downlinks, for ever.
    pub(crate) async fn retain_downlinks(self: Rc<Net>) {
        if !self.hub.borrow().delivery.downlink.rules.retains() {
            return;
        }
        loop {
            let topics = self.retained_sources();
            if topics.is_empty() {
                Timer::after(PAUSE_MAX).await;
                continue;
            }
            // On a connection of its own: whoever waits for records holds up nobody else.
            let client = Client::new(self.client.settings().clone());
            let settings = ConsumerSettings { reset_to: EARLIEST, ..ConsumerSettings::default() };
            let mut consumer = Consumer::in_group(client, GROUP, topics.clone(), settings);
            let result = self.retain_from(&mut consumer, &topics).await;
            if let Err(error) = result {
                log::warn!("mqtt: retaining messages of mqtt.downlink: {error}; trying again");
                Timer::after(PAUSE_MAX).await;
            }
            if let Err(error) = consumer.close().await {
                log::debug!("mqtt: {error}");
            }
        }
    }

    fn retained_sources(&self) -> Vec<String> {
        let hub = self.hub.borrow();
        let named = hub.ingest.topics_named(|name| hub.is_retained_of(name));
        let open = named.filter(|topic| hub.ingest.places(*topic).next().is_some());
        let mut names: Vec<String> = open.map(|topic| hub.ingest.name_of(topic).into()).collect();
        names.sort_unstable();
        names
    }

    /// Until there are other topics.
    async fn retain_from(&self, consumer: &mut Consumer, topics: &[String]) -> Result<(), Error> {
        // Also where nothing comes, the others want to know how far it is.
        let (mut committed_at, mut is_new, mut generation) = (Instant::now(), true, -1);
        let mut copiers = BTreeMap::new();
        while self.retained_sources() == topics {
            for topic in std::mem::take(&mut self.hub.borrow_mut().delivery.downlink.renewed) {
                let mut from = consumer.positions().to_vec();
                from.iter_mut().filter(|from| from.topic == topic).for_each(|one| one.offset = 0);
                consumer.seek(from);
            }
            let polled = consumer.poll().await?;
            if std::mem::replace(&mut generation, consumer.generation()) != consumer.generation() {
                copiers.clear();
                self.learn_copies().await;
            }
            for polled in polled {
                let partition = (polled.topic.clone(), polled.partition);
                let copier = match copiers.remove(&partition) {
                    Some(copier) => copier,
                    None => {
                        let is_alone = self.hub.borrow().delivery.is_alone();
                        Copier::start(&self.client, (&partition.0, partition.1), is_alone).await?
                    }
                };
                copiers.insert(partition, self.retain_all(copier, &polled).await?);
                is_new = true;
            }
            self.retained_to(consumer.positions());
            if is_new && committed_at.elapsed() >= COMMIT_EVERY {
                consumer.commit().await?;
                (committed_at, is_new) = (Instant::now(), false);
            }
        }
        if is_new { consumer.commit().await } else { Ok(()) }
    }

    /// Reads what others have copied until now.
    async fn learn_copies(&self) {
        let place = loop {
            if let Some(place) = self.hub.borrow_mut().read_retained() {
                break place;
            }
            self.settle();
            Timer::after(PAUSE).await;
        };
        self.settle();
        let end = loop {
            match self.offset_since(&self.client, place, LATEST).await {
                Some(end) => break end,
                None => _ = Timer::after(PAUSE_MAX).await,
            }
        };
        while self.hub.borrow().delivery.readers.next(place).is_none_or(|next| next < end) {
            Timer::after(PAUSE).await;
        }
    }

    fn retained_to(&self, positions: &[FetchFrom]) {
        let mut hub = self.hub.borrow_mut();
        let topic = hub.retained_topic;
        if hub.ingest.is_open(topic) {
            hub.retained_to(positions);
        }
        drop(hub);
        self.settle();
    }

    /// Retains what was read of a partition; returns when that is durable.
    async fn retain_all(&self, mut copier: Copier, polled: &Polled) -> Result<Copier, Error> {
        let partition = (polled.topic.as_str(), polled.partition);
        let mut records = &polled.records[..];
        while !records.is_empty() {
            let mut bytes = 0;
            let fits = records.iter().take_while(|record| {
                bytes += record.value.as_ref().map_or(0, Bytes::len);
                bytes <= BATCH_BYTES
            });
            let (now, rest) = records.split_at(fits.count().max(1));
            let copies = |is_whole| self.hub.borrow_mut().copies(partition, now, is_whole, clock());
            for (index, batch) in copies(true) {
                let bytes = batch.len();
                if self.is_too_large(copier.append(index, batch).await, bytes).await?
                    && let Some(batch) = copies(true).remove(&index)
                    && self.is_too_large(copier.append(index, batch).await, bytes).await?
                    && let Some(batch) = copies(false).remove(&index)
                {
                    log::warn!(
                        "mqtt: {bytes} bytes of {} are too large to be retained",
                        polled.topic
                    );
                    copier.append(index, batch).await?;
                }
            }
            records = rest;
        }
        Ok(copier)
    }

    /// Whether copies are larger than the topic takes. It is asked to take them.
    async fn is_too_large(&self, result: Result<(), Error>, bytes: usize) -> Result<bool, Error> {
        match result {
            Err(error) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => {}
            result => return result.map(|()| false),
        }
        let wanted = {
            let hub = self.hub.borrow();
            hub.ingest.wanted(hub.retained_topic)
        };
        let wanted = Wanted { batch_bytes: Some(bytes), ..wanted };
        topics::open(&self.client, &wanted).await?;
        Ok(true)
    }
}
