//! What is asked of the log for subscribers, and what comes back.

use super::deliver::At;
use super::downlink::{Source, copied_from};
use super::message::Message;
use super::readers::{Kind, Part};
use super::subscriber::Room;
use super::{Delivery, Guard, Seen};
use crate::client::{Batch, Batches, open_section, record_timestamp};
use crate::compress::SECTION_BYTES_MAX;
use crate::ingest::{Ingest, NotAnAnswer, PartitionHandle};
use crate::mqtt::clock::Clock;
use crate::mqtt::connection::Outputs;
use crate::mqtt::headers;
use crate::slab::Key;
use bytes::Bytes;
use std::time::Instant;
use weir_core::batch::{self, Header, Record};
use weir_core::error::ErrorCode;
use weir_core::types::NodeId;
use weir_core::wire::Frame;

impl Seen {
    fn new(record: &Record, (place, offset): (PartitionHandle, i64)) -> Option<Seen> {
        let header = |wanted: &str| {
            let found = record.headers.iter().find(|(name, _)| *name == wanted);
            found.and_then(|(_, value)| std::str::from_utf8(value?).ok())
        };
        Some(Seen {
            place,
            offset,
            client_id: std::str::from_utf8(record.key?).ok()?.into(),
            epoch: header(headers::SESSION_EPOCH).and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            claims: header(headers::SESSION_CLAIMED).is_some(),
            is_here: header(headers::CLIENT_HERE).map(Box::from),
            given_to: header(headers::SESSION_GIVEN).and_then(|node| node.parse().ok()).map(NodeId),
            value: record.value.map(Bytes::copy_from_slice),
        })
    }
}

/// What is read of a partition, and for whom.
#[derive(Clone, Copy, Debug)]
struct Section<'a> {
    kind: Kind,
    partition: (&'a str, i32),
    place: PartitionHandle,
    is_retained: bool,
    /// This gateway has written it since it started.
    is_own: bool,
    from: i64,
    end: i64,
}

/// What became of a partition that was read.
enum Read {
    /// Up to this offset.
    To(i64),
    /// Nobody has room for more than up to `next`; the answer has records up to `end`.
    Until { next: i64, end: i64 },
    /// Its offsets begin or end elsewhere.
    From(i64),
    /// Not now.
    Later,
}

impl Delivery {
    /// What is to be read at a leader.
    pub(super) fn wanted(
        &mut self,
        node: NodeId,
        kind: Kind,
        ingest: &Ingest,
        now: Instant,
        outputs: &Outputs,
    ) -> Vec<(PartitionHandle, i64)> {
        if kind == Kind::New {
            return self.readers.new_from(node, ingest, now);
        }
        let mut from = Vec::new();
        let behind = self.readers.by_place.iter().filter(|(place, reader)| {
            !reader.behind.is_empty() || self.groups.first_missed(**place, reader.next).is_some()
        });
        let behind: Vec<PartitionHandle> = behind.map(|(place, _)| *place).collect();
        for place in behind {
            if ingest.leader(place) == node && self.readers.is_ready(place, now) {
                let first = self.first_missed(place, now, outputs);
                from.extend(first.map(|first| (place, first)));
            }
        }
        if let Some(place) = self.retained.place.filter(|place| ingest.leader(*place) == node)
            && !self.retained.is_idle()
            && self.readers.is_ready(place, now)
        {
            let (subscribers, large) = (&self.subscribers, self.large_bytes);
            let limits = self.capacity.limits();
            let ready = |key: Key| {
                let Some(subscriber) = subscribers.get(key) else { return false };
                let output = subscriber.link.map(|link| outputs.waiting(link.connection));
                output.is_some_and(|output| {
                    subscriber.has_room_again(&Room { output, large, message: 0, limits }, now)
                })
            };
            from.extend(self.retained.read_from(ready).map(|first| (place, first)));
        }
        from
    }

    /// The lowest offset of those who are behind in a partition and have room; they take part.
    fn first_missed(
        &mut self,
        place: PartitionHandle,
        now: Instant,
        outputs: &Outputs,
    ) -> Option<i64> {
        let reader = self.readers.by_place.get_mut(&place)?;
        let end = reader.next?;
        let (subscribers, large) = (&mut self.subscribers, self.large_bytes);
        let limits = self.capacity.limits();
        let mut first = self.groups.first_missed(place, Some(end));
        reader.behind.retain(|key| {
            let Some(subscriber) = subscribers.get_mut(*key) else { return false };
            let Some(link) = subscriber.link else { return false };
            let output = outputs.waiting(link.connection);
            let has_room =
                subscriber.has_room_again(&Room { output, large, message: 0, limits }, now);
            let Some(cursor) = subscriber.cursor(place) else { return false };
            if cursor.next >= end {
                subscriber.cursors.retain(|cursor| cursor.place != place);
                return false;
            }
            cursor.reads = has_room;
            if has_room {
                first = Some(first.map_or(cursor.next, |first: i64| first.min(cursor.next)));
            }
            true
        });
        first
    }

    /// The next request to a leader.
    pub fn request(
        &mut self,
        node: NodeId,
        kind: Kind,
        ingest: &Ingest,
        now: Instant,
        outputs: &Outputs,
    ) -> Option<Bytes> {
        if self.readers.is_asked(node, kind) {
            return None;
        }
        let from = self.wanted(node, kind, ingest, now, outputs);
        (!from.is_empty()).then(|| self.readers.request(node, kind, from, ingest))
    }

    /// Whether a request waits for less than is wanted now: its connection is to be given up.
    pub fn is_outdated(&self, node: NodeId, kind: Kind, ingest: &Ingest, now: Instant) -> bool {
        kind == Kind::New && self.readers.lacks(node, &self.readers.new_from(node, ingest, now))
    }

    /// Takes the answer.
    pub fn reply(
        &mut self,
        (node, kind): (NodeId, Kind),
        frame: Frame,
        ingest: &mut Ingest,
        clock: Clock,
        outputs: &mut Outputs,
    ) -> Result<(), NotAnAnswer> {
        self.changed = true;
        for part in self.readers.reply(node, kind, frame, ingest)? {
            if kind == Kind::New && self.readers.next(part.place) != Some(part.from) {
                // Somebody has set the reader back meanwhile.
                continue;
            }
            let from = part.from;
            self.take((node, kind), part, from, ingest, clock, outputs);
        }
        Ok(())
    }

    /// Gives what was read of a partition to those who want it, from an offset on.
    pub(super) fn take(
        &mut self,
        (node, kind): (NodeId, Kind),
        part: Part,
        from: i64,
        ingest: &mut Ingest,
        clock: Clock,
        outputs: &mut Outputs,
    ) {
        let place = part.place;
        match self.part(kind, &part, from, ingest, clock, outputs) {
            Read::To(next) => self.read_to(kind, place, next, ingest, outputs),
            Read::Until { next, end } => {
                self.read_to(kind, place, next, ingest, outputs);
                self.keep(node, part, end);
            }
            Read::From(next) => self.moved_to(kind, place, next, outputs),
            Read::Later => {
                self.readers.pause(place, clock.now);
                ingest.seek_leader(place);
            }
        }
    }

    fn part(
        &mut self,
        kind: Kind,
        part: &Part,
        from: i64,
        ingest: &Ingest,
        clock: Clock,
        outputs: &mut Outputs,
    ) -> Read {
        let Part { place, fetched, .. } = part;
        match fetched.error_code {
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE if from < fetched.log_start_offset => {
                return Read::From(fetched.log_start_offset);
            }
            // It was truncated, or made again.
            ErrorCode::OFFSET_OUT_OF_RANGE => return Read::From(fetched.high_watermark.max(0)),
            _ => return Read::Later,
        }
        let is_retained = Some(*place) == self.retained.place;
        // Those who are behind are read for up to where the new messages begin.
        let end = match kind {
            Kind::Missed if !is_retained => self.readers.next(*place).unwrap_or(0),
            _ => i64::MAX,
        };
        let (partition, is_own) = ((fetched.topic.as_str(), fetched.partition), false);
        let section = Section { kind, partition, place: *place, is_retained, is_own, from, end };
        self.find_unfinished(*place);
        self.groups.begin_reading(*place, from);
        let (mut next, mut stopped) = (from, None);
        for batch in Batches::new(fetched) {
            match batch {
                Ok(Batch::Data(header, bytes)) => {
                    next = next.max(header.last_offset().0 + 1);
                    if stopped.is_some() || next == from {
                        continue;
                    }
                    let section = Section { is_own: ingest.is_own(header.producer_id), ..section };
                    let batch = (&header, &bytes);
                    match self.batch(&section, batch, clock.wall_ms, outputs) {
                        Ok(at) => stopped = at,
                        Err(error) => {
                            log::warn!("mqtt: {error}: subscribers miss these records");
                        }
                    }
                }
                Ok(Batch::Skipped(header)) => next = next.max(header.last_offset().0 + 1),
                Err(error) => {
                    log::warn!("mqtt: {error}: subscribers miss the records that follow");
                    return Read::To(fetched.high_watermark.max(from + 1));
                }
            }
        }
        if let Some(at) = stopped {
            return Read::Until { next: at, end: next };
        }
        if kind == Kind::Missed && next == from && from < fetched.high_watermark {
            log::warn!("mqtt: {}-{} cannot be read at {from}", fetched.topic, fetched.partition);
            return Read::To(fetched.high_watermark);
        }
        Read::To(next)
    }

    /// Returns the offset from which on nobody has room, if they all stopped.
    fn batch(
        &mut self,
        section: &Section,
        (header, bytes): (&Header, &Bytes),
        wall_ms: i64,
        outputs: &mut Outputs,
    ) -> crate::client::Result<Option<i64>> {
        let records = open_section(header, bytes, SECTION_BYTES_MAX)?;
        for record in batch::records(&records, header.records_count) {
            let Ok(record) = record else { break };
            let offset = header.base_offset.0 + i64::from(record.offset_delta);
            if offset < section.from || offset >= section.end {
                continue;
            }
            if self.watched.contains(&section.place) {
                self.seen.extend(Seen::new(&record, (section.place, offset)));
                continue;
            }
            if section.is_retained && section.kind == Kind::New {
                let topic = record.key.and_then(|key| std::str::from_utf8(key).ok());
                // A Kafka client's record retains nothing. It still replaces its key's message, as
                // compaction is going to.
                let is_own = !header.is_external();
                let is_there = is_own && record.value.is_some_and(|value| !value.is_empty());
                let topic = topic.filter(|_| self.has(Guard::Newest) || offset % 2 == 0);
                topic.into_iter().for_each(|t| self.retained.learn(t, offset, is_there));
                if is_own {
                    self.downlink.copied(&record);
                }
                continue;
            }
            let written = record_timestamp(header, record.timestamp_delta);
            let source = Source::new(section.partition, offset, written, wall_ms);
            let mut properties = std::mem::take(&mut self.properties);
            let mut mqtt_topic = std::mem::take(&mut self.downlink.mqtt_topic);
            let downlink = &mut self.downlink;
            let message =
                downlink.message(source, (header, &record), &mut mqtt_topic, &mut properties);
            let stored_in = match section.is_retained {
                true => copied_from(&record).map(|((topic, _), _)| topic),
                false => Some(section.partition.0),
            };
            let message = message.map(|message| Message { stored_in, ..message });
            self.groups.read((section.place, offset), message.as_ref());
            if let Some(message) = message {
                self.message(section, &message, offset, outputs);
            }
            (self.properties, self.downlink.mqtt_topic) = (properties, mqtt_topic);
            if std::mem::take(&mut self.has_stopped)
                && section.kind == Kind::Missed
                && !self.is_read(section.place)
            {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    fn message(
        &mut self,
        section: &Section,
        message: &Message,
        offset: i64,
        outputs: &mut Outputs,
    ) {
        let place = section.place;
        match section.kind {
            Kind::Missed if section.is_retained => {
                self.retained_message(message, (place, offset), outputs);
            }
            Kind::Missed => {
                if !message.has_expired() {
                    self.deliver(message, At::Missed(place, offset), outputs);
                }
                self.finish(message, (place, offset), outputs);
            }
            Kind::New if message.has_expired() => {}
            // It went out when it was published.
            Kind::New if section.is_own && message.qos == 0 => {}
            Kind::New => self.deliver(message, At::New(place, offset), outputs),
        }
    }

    fn retained_message(
        &mut self,
        message: &Message,
        at: (PartitionHandle, i64),
        outputs: &mut Outputs,
    ) {
        let is_newest = !message.has_expired() && self.retained.is_newest(message.topic, at.1);
        let mut jobs = std::mem::take(&mut self.retained.jobs);
        for job in jobs.iter_mut().filter(|job| job.reads && (is_newest || job.is_again())) {
            while job.reads && job.wants(at.1) {
                match self.give_retained(job, message, at, outputs) || !self.has(Guard::Room) {
                    true => job.sent(),
                    false => job.reads = false,
                }
            }
            self.has_stopped |= !job.is_read();
        }
        self.retained.jobs = jobs;
    }

    /// Retained messages below `next` were read, or are not there any more.
    fn retained_read_to(&mut self, place: PartitionHandle, next: i64, outputs: &mut Outputs) {
        let jobs = std::mem::take(&mut self.retained.jobs);
        for job in jobs.iter().filter(|job| job.reads && job.is_again()) {
            if let Some(subscriber) = self.subscribers.get_mut(job.subscriber) {
                subscriber.gives_up(|sent| sent.place == place && sent.offset < next, outputs);
            }
        }
        self.retained.jobs = jobs;
        self.retained.read_to(next);
    }

    fn read_to(
        &mut self,
        kind: Kind,
        place: PartitionHandle,
        next: i64,
        ingest: &Ingest,
        outputs: &mut Outputs,
    ) {
        if Some(place) == self.retained.place {
            if kind == Kind::New {
                self.retained.known_to(next, ingest);
            } else {
                return self.retained_read_to(place, next, outputs);
            }
        }
        let Some(reader) = self.readers.by_place.get_mut(&place) else { return };
        if kind == Kind::New {
            reader.next = Some(next);
            return self.groups.read_to(place, next);
        }
        let end = reader.next.unwrap_or(next);
        self.groups.read_to(place, next.min(end));
        let subscribers = &mut self.subscribers;
        reader.behind.retain(|key| {
            let Some(subscriber) = subscribers.get_mut(*key) else { return false };
            let Some(cursor) = subscriber.cursor(place) else { return false };
            if std::mem::take(&mut cursor.reads) {
                cursor.next = cursor.next.max(next.min(end));
            }
            let next = cursor.next;
            subscriber.gives_up(|sent| sent.place == place && sent.offset < next, outputs);
            let is_behind = next < end;
            if !is_behind {
                subscriber.cursors.retain(|cursor| cursor.place != place);
            }
            is_behind
        });
    }

    /// What was asked for is not there: the partition goes on at `next`.
    fn moved_to(&mut self, kind: Kind, place: PartitionHandle, next: i64, outputs: &mut Outputs) {
        self.forget_unread(place);
        let Some(reader) = self.readers.by_place.get_mut(&place) else { return };
        if kind == Kind::New {
            reader.next = Some(next);
            self.groups.ends(place, next);
            // It may be another partition of the same name, whose offsets start again.
            for (_, subscriber) in self.subscribers.iter_mut() {
                subscriber.since.retain(|since| since.place != place);
            }
            return;
        }
        if Some(place) == self.retained.place {
            return self.retained_read_to(place, next, outputs);
        }
        self.groups.begins(place, next);
        for key in reader.behind.clone() {
            let Some(subscriber) = self.subscribers.get_mut(key) else { continue };
            subscriber.gives_up(|sent| sent.place == place && sent.offset < next, outputs);
            let client_id = subscriber.client_id.clone();
            let Some(cursor) = subscriber.cursor(place) else { continue };
            cursor.reads = false;
            // Somebody else is further behind.
            if cursor.next >= next {
                continue;
            }
            let missed = next - cursor.next.max(cursor.new_from);
            cursor.next = next;
            if missed > 0 {
                self.overtaken += missed as u64;
                self.gaps.add(&client_id, missed as u64);
                log::warn!(
                    "mqtt: retention deleted {missed} records before \"{client_id}\" had read them"
                );
            }
        }
    }
}
