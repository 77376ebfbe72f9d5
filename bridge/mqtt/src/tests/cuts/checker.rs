//! The checker LocalFirst.

use super::client::{Client, Publish};
use super::scene::Scene;
use crate::tests::listener::Listener;
use crate::tests::site::GATEWAYS;
use crate::tests::world::{header, text_of};
use std::collections::BTreeMap;
use weir_client::{OwnedRecord, headers};

/// The time within which a gateway stores a message that it receives, also when a cut begins.
const STORED_WITHIN_MS: i64 = 4_000;

macro_rules! require {
    ($holds:expr, $($why:tt)+) => {
        if !$holds {
            return Err(format!("LocalFirst: {}", format_args!($($why)+)));
        }
    };
}

impl Scene {
    /// Each gateway's subscriber hears the sensor beside it at once.
    pub fn check_local_control(&mut self) -> Result<(), String> {
        for at in 0..GATEWAYS {
            let topic = Scene::topic(at, "reading");
            if self.sensors[at].publish(&mut self.world, &topic, 0, false) {
                let payload = (self.sensors[at].published.len() - 1).to_string();
                self.passes_ms(500);
                let has_heard =
                    self.subscribers[at].got.iter().any(|it| it.0 == topic && it.1 == payload);
                require!(has_heard, "subscriber {at} has not heard message {payload} beside it");
            }
        }
        Ok(())
    }

    /// Checks the topic, the subscribers and the retained messages, once the site has healed.
    pub fn check(&mut self) -> Result<(), String> {
        let records = self.world.records("sensors");
        let mut newcomer = Listener::subscribed(&mut self.world, 0, "newcomer", "+/+/state");
        while newcomer.listen(&mut self.world, true) {}
        for (at, sensor) in self.sensors.iter().enumerate() {
            let is_own =
                |it: &&OwnedRecord| header(it, headers::CLIENT_ID).as_ref() == Some(&sensor.name);
            let stored: Vec<_> = records.iter().filter(is_own).collect();
            self.check_stored(at, &stored)?;
            let states =
                (0..).zip(&sensor.published).filter(|(_, it)| it.retain && it.is_acknowledged);
            let topic = Scene::topic(at, "state");
            let retained = newcomer.got.iter().find(|it| it.0 == topic).map(|it| number(&it.1));
            let last = states.last().map(|(index, _)| index);
            require!(retained >= last, "{topic} is retained as {retained:?}, and not as {last:?}");
            for (index, subscriber) in self.subscribers.iter().enumerate() {
                if at < GATEWAYS || index < GATEWAYS {
                    self.check_heard(at, subscriber, index < GATEWAYS)?;
                }
            }
        }
        Ok(())
    }

    fn check_stored(&self, at: usize, stored: &[&OwnedRecord]) -> Result<(), String> {
        let Client { name, published, .. } = &self.sensors[at];
        let mut last = BTreeMap::new();
        for (index, publish) in published.iter().enumerate() {
            let copies = stored.iter().filter(|it| number(&text_of(it.value.as_ref())) == index);
            let copies: Vec<_> = copies.collect();
            let (count, Publish { qos, sent, topic, .. }) = (copies.len(), publish);
            let what = format!("message {index} of {name} (QoS {qos}, sent {sent:?})");
            let (gateway, sent_ms) = sent[0];
            let is_in_doubt = |(of, cut_ms): &(usize, i64)| {
                *of == gateway && (sent_ms - 100..sent_ms + STORED_WITHIN_MS).contains(cut_ms)
            };
            // A device that is sent away or moves loses the QoS 0 messages in its socket.
            let keeps_connection = at < GATEWAYS && self.world.settings.acknowledge_alone;
            let is_due = publish.is_acknowledged
                || keeps_connection && !self.power_cuts.iter().any(is_in_doubt);
            require!(count > 0 || !is_due, "{what} is not stored");
            require!(
                count <= if *qos == 1 { sent.len() } else { 1 },
                "{what} is stored {count} times"
            );
            let Some(first) = copies.first().filter(|_| sent.len() == 1) else { continue };
            // The merge gives the site's time to the readings of a gateway that has started alone.
            let errors_ms = [0, self.world.cluster.machines[gateway].clock_offset_ms];
            let late_ms = errors_ms.map(|error_ms| first.timestamp - error_ms - sent_ms);
            require!(
                late_ms.iter().any(|it| (0..STORED_WITHIN_MS * 4).contains(it)),
                "{what} has a time {late_ms:?} ms later"
            );
            if at < GATEWAYS {
                let before = last.insert(topic, first.offset);
                require!(before < Some(first.offset), "{what} is stored before an earlier one");
            }
        }
        Ok(())
    }

    pub fn check_heard(&self, at: usize, subscriber: &Client, stays: bool) -> Result<(), String> {
        let (sensor, name) = (&self.sensors[at], &subscriber.name);
        let (mut newest, mut counts) = (BTreeMap::new(), BTreeMap::new());
        let own = subscriber.got.iter().filter(|it| it.0.starts_with(&Scene::topic(at, "")));
        for (topic, payload, qos) in own {
            let (index, publish) = (number(payload), &sensor.published[number(payload)]);
            let what = format!("message {index} of {} (sent {:?})", sensor.name, publish.sent);
            let count = counts.entry(index).and_modify(|count| *count += 1).or_insert(1);
            // Two gateways that cannot reach each other may both deliver what one of them had when
            // the cut began, or what a device resends to the other.
            let is_on_both_sides = !stays
                && self.changes.iter().any(|change_ms| {
                    publish.sent.iter().any(|(_, sent_ms)| change_ms.abs_diff(*sent_ms) < 4_000)
                });
            require!(*count == 1 || *qos < 2 || is_on_both_sides, "{name} has got {what} twice");
            let is_first = *count == 1 && publish.sent.len() == 1;
            let before = newest.entry(topic).or_insert(index);
            require!(!is_first || *before <= index, "{name} has got {what} after message {before}");
            *before = index.max(*before);
        }
        require!(subscriber.sessions_count == 1, "{name} has lost its session");
        for (index, publish) in
            sensor.published.iter().enumerate().filter(|it| it.1.is_acknowledged)
        {
            let is_overtaken = newest.get(&publish.topic).is_some_and(|newest| *newest > index);
            let has_moved = at >= GATEWAYS || !stays;
            require!(
                counts.contains_key(&index) || has_moved && is_overtaken,
                "{name} has not got message {index} of {} (sent {:?})",
                sensor.name,
                publish.sent
            );
        }
        Ok(())
    }
}

fn number(payload: &str) -> usize {
    payload.parse().unwrap()
}
