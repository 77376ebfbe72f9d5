//! From a message to everybody who wants it: at once, from the end of the log, or later.

use super::filters::{Options, Subscription};
use super::message::{Copy, Message, SUBSCRIPTIONS_MAX};
use super::retained::Job;
use super::subscriber::{REST, Room};
use super::{Delivery, Guard};
use crate::ingest::PartitionHandle;
use crate::mqtt::connection::Outputs;
use crate::mqtt::packet::pubrel;
use crate::slab::Key;
use std::time::Instant;

/// Where a message stands, and whom it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum At {
    /// It was published just now, with QoS 0.
    Now,
    /// It is the newest of a partition: for those who are up to date.
    New(PartitionHandle, i64),
    /// For those who have missed it.
    Missed(PartitionHandle, i64),
}

/// What a client's subscriptions say together of one message.
#[derive(Clone, Copy, Debug)]
struct Requested {
    subscriber: Key,
    options: Options,
    identifiers: [u32; SUBSCRIPTIONS_MAX],
    identifiers_count: usize,
    /// What is stored is wanted once more, if it is not younger than this message.
    replay: bool,
}

impl Requested {
    /// Of several subscriptions that match, the highest QoS holds (MQTT-3.3.5-1); the client gets
    /// one copy, with the identifiers of all. `old` is the time of a message that it had its turn
    /// for before.
    fn new(subscriptions: &[Subscription], is_own: bool, old: Option<i64>) -> Option<Requested> {
        let mut requested = Requested {
            subscriber: subscriptions.first()?.subscriber,
            options: Options::default(),
            identifiers: [0; SUBSCRIPTIONS_MAX],
            identifiers_count: 0,
            replay: false,
        };
        let mut wanted = false;
        for Subscription { options, .. } in subscriptions {
            let is_before = options.since.zip(old).is_some_and(|(since, time)| time < since);
            if options.no_local && is_own || is_before {
                continue;
            }
            requested.replay |= options.since.is_some();
            wanted = true;
            requested.options.qos = requested.options.qos.max(options.qos);
            requested.options.as_published |= options.as_published;
            if options.identifier > 0 && requested.identifiers_count < SUBSCRIPTIONS_MAX {
                requested.identifiers[requested.identifiers_count] = options.identifier;
                requested.identifiers_count += 1;
            }
        }
        wanted.then_some(requested)
    }

    fn identifiers(&self) -> &[u32] {
        &self.identifiers[..self.identifiers_count]
    }
}

impl Delivery {
    /// Gives a message to all who want it.
    pub(super) fn deliver(&mut self, message: &Message, at: At, outputs: &mut Outputs) {
        let mut found = std::mem::take(&mut self.found);
        found.clear();
        self.filters.matches(message.topic, &mut found);
        found.sort_unstable_by_key(|subscription| subscription.subscriber.to_bits());
        let tells_since = self.has(Guard::Since);
        for all in found.chunk_by(|a, b| a.subscriber == b.subscriber) {
            let key = all[0].subscriber;
            let Some(subscriber) = self.subscribers.get_mut(key) else { continue };
            if let At::New(place, offset) = at {
                subscriber.is_at(place, offset);
            }
            let older: Vec<Subscription>;
            let all = match at {
                At::New(place, offset) | At::Missed(place, offset)
                    if subscriber.has_newer(place, offset) && tells_since =>
                {
                    let options = subscriber.older(message.topic, place, offset);
                    older =
                        options.map(|one| Subscription { subscriber: key, options: one }).collect();
                    &older
                }
                _ => all,
            };
            let is_own = *subscriber.client_id == *message.publisher;
            let is_old = match at {
                At::Missed(place, offset) => subscriber.is_old(place, offset),
                At::Now | At::New(..) => false,
            };
            if let Some(requested) = Requested::new(all, is_own, is_old.then_some(message.time)) {
                self.give(&requested, message, at, outputs);
            }
        }
        self.found = found;
    }

    fn give(&mut self, requested: &Requested, message: &Message, at: At, outputs: &mut Outputs) {
        let (is_held_back, has_cursor) = (self.has(Guard::Behind), self.has(Guard::Cursor));
        let key = requested.subscriber;
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        let Some(link) = subscriber.link else { return };
        let qos = requested.options.qos.min(message.qos);
        let (output, limits) = (outputs.waiting(link.connection), self.capacity.limits());
        let room = Room { output, large: self.large_bytes, message: message.payload.len(), limits };
        let mut copy = Copy {
            version: link.version,
            qos,
            dup: false,
            retain: requested.options.as_published && message.retain,
            packet_identifier: 0,
            subscriptions: requested.identifiers(),
        };
        match at {
            // It comes with what is replayed.
            At::Now | At::New(..) if requested.replay && subscriber.replays_waiting > 0 => return,
            At::Missed(place, offset)
                if requested.replay && subscriber.is_replayed(place, offset) =>
            {
                if !subscriber.may_have(place, offset, &room) {
                    return self.has_stopped = true;
                }
                if qos > 0 {
                    copy.packet_identifier = subscriber.window.send(place, offset, qos);
                }
            }
            // What has QoS 0 is for those who listen when it comes.
            At::Missed(..) if qos == 0 => return,
            At::Now | At::New(..) if qos == 0 => {
                let is_slow = room.output >= room.limits.each;
                if is_slow || !subscriber.has_room_for_large(&room) {
                    return self.drop_for_slow(key, message.topic, room.limits.each);
                }
            }
            At::Now => return,
            At::New(place, offset) => {
                if subscriber.is_behind(place) && is_held_back {
                    return;
                }
                if !subscriber.has_room(&room) {
                    subscriber.falls_behind(place, offset + i64::from(!has_cursor));
                    self.changed = true;
                    return self.readers.is_behind(place, key);
                }
                copy.packet_identifier = subscriber.window.send(place, offset, qos);
            }
            At::Missed(place, offset) => {
                if !subscriber.may_have(place, offset, &room) {
                    return self.has_stopped = true;
                }
                if !subscriber.is_old(place, offset) {
                    copy.packet_identifier = subscriber.window.send(place, offset, qos);
                } else if let Some((again, qos)) = subscriber.window.again(place, offset) {
                    (copy.packet_identifier, copy.qos, copy.dup) = (again, qos, true);
                } else {
                    // The client has it.
                    return;
                }
            }
        }
        if message.retain && !matches!(at, At::Missed(..)) {
            self.overtaken(key, message.topic, Some(message.time));
        }
        self.send(key, message, &copy, outputs);
    }

    /// Drops a QoS 0 message for a subscriber that has `bytes_max` of unread messages.
    fn drop_for_slow(&mut self, key: Key, topic: &str, bytes_max: usize) {
        let Some(subscriber) = self.subscribers.get(key) else { return };
        weir_core::limit_reached!(
            "mqtt: QoS 0 messages for client \"{}\" are dropped: unread messages have reached \
             their limit ({bytes_max} bytes for each client). Use QoS 1 to get all",
            subscriber.client_id
        );
        self.dropped += 1;
        self.overtaken(key, topic, None);
    }

    /// See [`super::retained::Retained::overtaken`].
    fn overtaken(&mut self, key: Key, topic: &str, time: Option<i64>) {
        self.retained.overtaken(key, topic, time);
        let waiting = self.downlink.waiting.iter_mut().filter(|one| one.subscriber == key);
        waiting.for_each(|one| one.want.overtaken(topic, time));
    }

    /// Puts a packet into a client's output; what has QoS 2 goes out once the session knows of it,
    /// if that lasts.
    pub(super) fn send(&mut self, key: Key, message: &Message, copy: &Copy, outputs: &mut Outputs) {
        let Some(link) = self.subscribers.get(key).and_then(|one| one.link) else { return };
        let may = message.is_allowed(&mut self.access, outputs, link.connection);
        if !may && self.has(Guard::Receive) {
            return self.withhold(key, copy, outputs);
        }
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        let below = subscriber.prefix.as_ref().map(|prefix| format!("{prefix}{}", message.topic));
        let message = &Message { topic: below.as_deref().unwrap_or(message.topic), ..*message };
        let told = match self.gaps.is_empty() {
            true => None,
            false => {
                let bytes_max = link.packet_bytes_max;
                self.gaps.properties(&subscriber.client_id, message, copy, bytes_max)
            }
        };
        let message =
            &Message { properties: told.as_deref().unwrap_or(message.properties), ..*message };
        if message.packet_bytes(copy) > link.packet_bytes_max as usize {
            // It counts as delivered (MQTT-3.1.2-25).
            subscriber.window.acknowledged(copy.packet_identifier, copy.qos);
            self.too_large += 1;
            return;
        }
        self.delivered += 1;
        self.delivered_bytes += message.payload.len() as u64;
        if copy.qos == 2 && subscriber.lasts {
            let mut packet = Vec::new();
            message.write(copy, &mut packet);
            subscriber.held_bytes += packet.len();
            self.after_record.push((subscriber.session, packet.into()));
        } else if let Some(connection) = outputs.connection(link.connection) {
            if message.payload.len() >= self.capacity.limits().each {
                connection.extras.large_bytes += message.payload.len();
                self.large_bytes += message.payload.len();
            }
            match connection.alias(message.topic) {
                Some(alias) => message.write_with(copy, alias, &mut connection.out),
                None => message.write(copy, &mut connection.out),
            }
            self.capacity.set_subscribers(self.subscribers.len());
            self.capacity.count_output(connection);
        }
    }

    /// A client may not have a message that was to be sent. With QoS 2 it may have got it before,
    /// and waits for the PUBREL then.
    fn withhold(&mut self, key: Key, copy: &Copy, outputs: &mut Outputs) {
        self.withheld += 1;
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        if copy.qos < 2 || !copy.dup {
            subscriber.window.acknowledged(copy.packet_identifier, copy.qos);
        } else if subscriber.window.received(copy.packet_identifier)
            && let Some(output) = subscriber.link.and_then(|link| outputs.get(link.connection))
        {
            pubrel(copy.packet_identifier, 0, output);
        }
    }

    /// A retained message for a subscription that is new. Whether there was room for it.
    pub(super) fn give_retained(
        &mut self,
        job: &Job,
        message: &Message,
        (place, offset): (PartitionHandle, i64),
        outputs: &mut Outputs,
    ) -> bool {
        let (key, options) = (job.subscriber, &job.want.options);
        let has_order = self.has(Guard::Overtaken);
        let is_late = job.is_late(message.topic, message.time);
        let Some(subscriber) = self.subscribers.get_mut(key) else { return true };
        let Some(link) = subscriber.link else { return false };
        let (output, limits) = (outputs.waiting(link.connection), self.capacity.limits());
        let room = Room { output, large: self.large_bytes, message: message.payload.len(), limits };
        if !subscriber.has_room(&room) {
            return false;
        }
        let identifiers = [options.identifier];
        let mut copy = Copy {
            version: link.version,
            qos: options.qos.min(message.qos),
            dup: false,
            retain: true,
            packet_identifier: 0,
            subscriptions: if options.identifier > 0 { &identifiers } else { &[] },
        };
        if let Some((again, qos)) = subscriber.window.again(place, offset) {
            (copy.packet_identifier, copy.qos, copy.dup) = (again, qos, true);
        } else if job.is_again() || is_late && has_order {
            return true;
        } else if copy.qos > 0 {
            copy.packet_identifier = subscriber.window.send(place, offset, copy.qos);
        }
        self.send(key, message, &copy, outputs);
        true
    }

    /// What a client says of messages that it was sent; a packet identifier is free again then.
    pub fn acknowledged(
        &mut self,
        key: Key,
        packet_identifier: u16,
        qos: u8,
        now: Instant,
    ) -> bool {
        self.groups.acknowledged(key, packet_identifier);
        self.has_more_room(key, now);
        let Some(subscriber) = self.subscribers.get_mut(key) else { return false };
        self.gaps.acknowledged(&subscriber.client_id, packet_identifier);
        subscriber.window.acknowledged(packet_identifier, qos)
    }

    fn has_more_room(&mut self, key: Key, now: Instant) {
        if !self.is_anybody_behind() {
            return;
        }
        self.changed = true;
        self.readers.look_at = Some(now + REST);
        if let Some(subscriber) = self.subscribers.get_mut(key) {
            subscriber.acknowledged_at = Some(now);
        }
    }

    /// A client has a message with QoS 2. Whether the identifier is known.
    pub fn received(&mut self, key: Key, packet_identifier: u16) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return false };
        self.gaps.acknowledged(&subscriber.client_id, packet_identifier);
        subscriber.window.received(packet_identifier)
    }

    /// And knows that this gateway knows.
    pub fn completed(&mut self, key: Key, packet_identifier: u16, now: Instant) -> bool {
        self.has_more_room(key, now);
        let subscriber = self.subscribers.get_mut(key);
        subscriber.is_some_and(|one| one.window.completed(packet_identifier))
    }
}
