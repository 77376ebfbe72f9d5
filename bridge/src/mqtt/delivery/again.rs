//! Redelivery: messages that a client had not acknowledged when its connection ended. They are sent
//! again whatever has become of its subscriptions (MQTT-3.10.4-3), or given up where the log has
//! them no longer.

use super::Delivery;
use super::message::{Copy, Message};
use super::subscriber::{Room, Subscriber};
use super::window::{Sent, State};
use crate::ingest::PartitionHandle;
use crate::mqtt::connection::Outputs;
use crate::mqtt::packet::pubrel;
use crate::slab::Key;

impl Delivery {
    /// Clients that are to be sent something again of a partition that is being read.
    pub(super) fn find_unfinished(&mut self, place: PartitionHandle) {
        self.unfinished.clear();
        let Some(reader) = self.readers.by_place.get(&place) else { return };
        let subscribers = &self.subscribers;
        let is_unfinished = |key: &&Key| {
            subscribers.get(**key).is_some_and(|one| one.window.first_again(place).is_some())
        };
        self.unfinished.extend(reader.behind.iter().filter(is_unfinished));
    }

    /// Gives a message to those who were sent it before, and for whom no subscription matches it.
    pub(super) fn finish(
        &mut self,
        message: &Message,
        at: (PartitionHandle, i64),
        outputs: &mut Outputs,
    ) {
        let (place, offset) = at;
        for number in 0..self.unfinished.len() {
            let key = self.unfinished[number];
            let Some(subscriber) = self.subscribers.get_mut(key) else { continue };
            let Some(link) = subscriber.link else { continue };
            let output = outputs.waiting(link.connection);
            let room = Room {
                output,
                large: self.large_bytes,
                message: message.payload.len(),
                limits: self.capacity.limits(),
            };
            let has_room = subscriber.has_room(&room);
            let Subscriber { cursors, window, .. } = subscriber;
            let cursor = cursors.iter_mut().find(|cursor| cursor.place == place);
            let Some(cursor) = cursor.filter(|one| one.reads && one.next <= offset) else {
                continue;
            };
            if !window.is_again(place, offset) {
                continue;
            }
            if !has_room {
                (cursor.reads, cursor.next) = (false, offset);
                self.has_stopped = true;
                continue;
            }
            let Some((packet_identifier, qos)) = window.again(place, offset) else { continue };
            let (version, subscriptions) = (link.version, &[][..]);
            let copy =
                Copy { version, qos, dup: true, retain: false, packet_identifier, subscriptions };
            self.send(key, message, &copy, outputs);
        }
    }
}

impl Subscriber {
    /// Messages that it was to be sent again are not there any more. With QoS 2 its client may have
    /// one already, and wait for the PUBREL: it would take the next message with the same packet
    /// identifier for this one.
    pub fn gives_up(&mut self, is_gone: impl Fn(&Sent) -> bool, outputs: &mut Outputs) {
        let connection = self.link.map(|link| link.connection);
        self.window.retain(|sent| {
            if sent.state != State::Again || !is_gone(sent) {
                return true;
            }
            if sent.qos == 2 {
                sent.state = State::Released;
                if let Some(output) = connection.and_then(|key| outputs.get(key)) {
                    pubrel(sent.packet_identifier, 0, output);
                }
            }
            sent.qos == 2
        });
    }
}
