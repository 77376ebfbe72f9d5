//! Stores the metrics of [Sparkplug](crate::sparkplug) messages as readings, and follows the births
//! and deaths that decide their names.

use super::{Pipeline, Storing, with_headers};
use crate::clock::Clock;
use crate::connection::Blocked;
use crate::encoding::Header;
use crate::ingest::{AckToken, PartitionHandle, Record, TopicNumber};
use crate::sparkplug::{Address, Kind, death_mark, headers};
use weir_client::headers::EXCHANGE;
use weir_packet::sparkplug::certificate_of;
use weir_packet::{Incoming, Publish};
use weir_protocol::limit_reached;
use weir_protocol::small::SmallSet;
use weir_schema::format::sparkplug::{Decoded, Error, Limits, Reading, decode};

/// The readings of one message take no more of the queue than a large message does.
const READINGS_BYTES_MAX: usize = 4 << 20;

/// The size of a reading's record, besides its value and the names that it holds. It also keeps
/// their number within a `u16`.
const READING_BYTES: usize = 160;

/// The start of the year 2000. An earlier time is that of a clock that was never set, or is not in
/// milliseconds.
const EARLIEST_MS: i64 = 946_684_800_000;

/// Half of the default `message.timestamp.after.max.ms`, beyond which a whole batch is rejected.
const AHEAD_MS_MAX: i64 = 30 * 60_000;

/// The result of storing the metrics of a message.
#[derive(Default)]
pub(super) struct Metrics {
    pub readings_count: u16,
    /// The partitions of its readings, if its own record must follow them.
    pub partitions: SmallSet<PartitionHandle>,
    /// Further headers of its own record.
    notes: Vec<(&'static str, String)>,
}

impl Metrics {
    pub fn headers<'a>(&'a self, plain: &[Header<'a>]) -> Vec<Header<'a>> {
        let notes = self.notes.iter().map(|(name, value)| (*name, Some(value.as_bytes())));
        plain.iter().copied().chain(notes).collect()
    }
}

impl Pipeline<'_> {
    /// Returns the reason why the message that was mapped last must wait, if there is one.
    pub(super) fn prepare_sparkplug(&mut self, address: Address) -> Result<(), Blocked> {
        let now = self.outputs.clock.now;
        if address.kind == Kind::Death {
            let retained = self.ingest.retained();
            return self
                .ingest
                .has_capacity(retained)
                .then_some(())
                .ok_or(Blocked::Queue(retained));
        }
        let Some(topic) = self.topics.metrics_topic() else { return Ok(()) };
        let is_known = address.is_node_birth() || self.topics.births().prepare(address, now);
        self.ingest.effective_topic(topic, now).ok_or(Blocked::Topic)?;
        match self.ingest.partitions_of(topic).find(|it| !self.ingest.has_capacity(*it)) {
            Some(full) => Err(Blocked::Queue(full)),
            // During an outage, a message that waits would not be stored at all.
            None if is_known || self.ingest.has_outage() => Ok(()),
            None => Err(Blocked::Birth),
        }
    }

    /// Applies a birth or a death that is being stored. `is_certified` says whether a birth has got
    /// its certificate. Returns the number of records that it adds.
    pub(super) fn follow_session(
        &mut self,
        (message, address): (&Incoming, Address),
        Storing { missing, token, backdated_ms, .. }: Storing,
        is_certified: bool,
    ) -> u16 {
        match address.kind {
            Kind::Birth if missing.is_none() => self.follow_birth(message, address, is_certified),
            Kind::Death => return self.mark_death((message, address), token, backdated_ms).into(),
            Kind::Birth | Kind::Data => {}
        }
        0
    }

    /// The same during an outage. The certificate or the mark waits in memory, so that the previous
    /// birth is not valid again afterwards. Returns whether a certificate does.
    pub(super) fn follow_unstored_session(&mut self, message: &Incoming) -> bool {
        let Some(address) = self.topics.births().address(message.topic) else { return false };
        if address.kind == Kind::Death {
            self.mark_death((message, address), AckToken::Untracked, None);
        }
        let Some(topic) = certificate_of(message.topic) else { return false };
        let is_certified = self.ingest.has_capacity(self.ingest.retained())
            && self.may_retain(&topic, &Publish { retain: true, ..*message.publish });
        if is_certified {
            self.retain((&topic, message), None, AckToken::Untracked, self.outputs.clock.wall_ms);
        }
        self.follow_birth(message, address, is_certified);
        is_certified
    }

    fn follow_birth(&mut self, message: &Incoming, address: Address, is_certified: bool) {
        let now = self.outputs.clock.now;
        let is_decoded = self.topics.has_metrics(message.topic);
        let births = self.topics.births();
        if address.is_node_birth() && is_decoded {
            births.begin_session(address, now);
        }
        births.apply_own(address, message.publish.payload, now);
        if is_certified {
            births.note_written(&address.birth_key(), message.publish.payload);
        }
    }

    /// Returns whether it writes a mark.
    fn mark_death(
        &mut self,
        (message, address): (&Incoming, Address),
        token: AckToken,
        backdated_ms: Option<i64>,
    ) -> bool {
        let Clock { now, wall_ms, .. } = self.outputs.clock;
        let (key, value) = death_mark(message.topic, message.publish.payload);
        let payload = value.as_bytes();
        // The limits must not keep a certificate from getting its mark.
        let is_written = self.topics.births().apply_own(address, payload, now)
            && self.ingest.has_capacity(self.ingest.retained())
            && (self.delivery.retained().has(&address.birth_key())
                || self.may_retain(&key, &Publish { retain: true, payload, ..Publish::default() }));
        if is_written {
            let timestamp = backdated_ms.unwrap_or(wall_ms);
            let mark =
                Record { timestamp, key: key.as_bytes(), value: Some(payload), headers: &[] };
            self.ingest.push(self.ingest.retained(), &mark, token, now);
            self.topics.births().note_written(&key, payload);
        }
        is_written
    }

    /// Appends the readings of the message that was mapped last, if its rule stores them.
    pub(super) fn push_metrics(
        &mut self,
        (message, address): (&Incoming, Address),
        storing: Storing,
    ) -> Option<Metrics> {
        let topic = self.topics.metrics_topic().filter(|_| address.kind != Kind::Death)?;
        let prefix = address.sensor_prefix();
        let mut metrics = Metrics::default();
        let error = match self.decode_metrics((message, address), topic, prefix.len()) {
            Ok(Decoded { readings, has_bad_value }) => {
                metrics.readings_count = readings.len() as u16;
                metrics.notes.push((headers::READINGS, readings.len().to_string()));
                for reading in readings {
                    let partition = self.push_reading(message, (topic, &prefix), &reading, storing);
                    // A restart takes the message's record as proof of its readings.
                    metrics.partitions.extend(storing.identity.and(Some(partition)));
                }
                has_bad_value.then(|| Error::BadValue.to_string())
            }
            Err(why) => Some(why),
        };
        self.stats.counters().lock().sparkplug_readings += u64::from(metrics.readings_count);
        if let Some(why) = error {
            self.stats.counters().lock().sparkplug_undecoded += 1;
            limit_reached!(
                "mqtt: metrics for {topic:?} are not stored as readings, because {why}. The \
                 message is in {}",
                self.ingest.name(storing.target.partition).0,
                topic = message.topic
            );
            metrics.notes.push((headers::ERROR, why));
        }
        Some(metrics)
    }

    fn decode_metrics(
        &mut self,
        (message, address): (&Incoming, Address),
        topic: TopicNumber,
        prefix_bytes: usize,
    ) -> Result<Decoded, String> {
        // The default topic has other readers, so it does not stand in.
        if self.ingest.effective_topic(topic, self.outputs.clock.now) != Some(topic) {
            return Err(format!("the topic {} cannot be used", self.ingest.name_of(topic)));
        }
        if message.publish.left_out.is_some() {
            return Err("the payload exceeds mqtt.packet_bytes_max".into());
        }
        let key_bytes = self.topics.reading_key(message).map_or(prefix_bytes, <[u8]>::len);
        let sender_bytes = message.client_id.len() + message.user.map_or(0, str::len);
        let reading_bytes = READING_BYTES + prefix_bytes + key_bytes + sender_bytes;
        let limits = Limits { total_bytes: READINGS_BYTES_MAX, reading_bytes };
        let birth = self.topics.births().get(address);
        decode(message.publish.payload, birth, limits).map_err(|error| error.to_string())
    }

    /// Appends a record like that of a publish to the sensor's name, and returns its partition.
    fn push_reading(
        &mut self,
        message: &Incoming,
        (topic, prefix): (TopicNumber, &str),
        reading: &Reading,
        Storing { identity, token, .. }: Storing,
    ) -> PartitionHandle {
        let Clock { now, own_ms, .. } = self.outputs.clock;
        let is_plausible = |ms: &i64| (EARLIEST_MS..=own_ms + AHEAD_MS_MAX).contains(ms);
        let time = reading.time_ms.and_then(|ms| i64::try_from(ms).ok()).filter(is_plausible);
        let replaced = reading.time_ms.filter(|_| time.is_none()).map(|ms| ms.to_string());
        let name = [prefix, &reading.name].concat();
        let key = self.topics.reading_key(message).unwrap_or(name.as_bytes());
        let partition = self.ingest.partition_for(topic, key);
        let Publish { qos, dup, .. } = *message.publish;
        let publish = &Publish { qos, dup, ..Publish::default() };
        let identity = identity.map(|identity| (EXCHANGE, identity));
        let dating = self.mode.dating(self.outputs.clock).filter(|_| time.is_none());
        with_headers(&Incoming { topic: &name, publish, ..*message }, identity, |plain| {
            let mut all = [plain, &[(headers::TYPE, Some(reading.datatype.as_bytes()))]].concat();
            all.extend(reading.is_historical.then_some((headers::HISTORICAL, Some(&b"1"[..]))));
            all.extend(replaced.as_ref().map(|ms| (headers::TIMESTAMP, Some(ms.as_bytes()))));
            all.extend(dating.as_deref().map(super::store::clock_header));
            let timestamp = time.unwrap_or(own_ms);
            let record = Record { timestamp, key, value: Some(&reading.json), headers: &all };
            self.ingest.push(partition, &record, token, now);
        });
        partition
    }
}
