//! A device that resends and acknowledges as a real client does.

use crate::tests::CONNACK;
use crate::tests::subscribing::{SUBACK, message, puback, subscribe};
use crate::tests::users::login;
use crate::tests::wire::{connect, packet, packets, publish, pubrel};
use crate::tests::world::{Device, World};
use std::collections::BTreeSet;
use weir_net::runtime;

/// The number of unfinished publishes at which it waits.
const WINDOW: usize = 5;

#[derive(Default)]
pub(super) struct Client {
    pub name: String,
    pub filter: Option<(String, u8)>,
    pub user: Option<&'static str>,
    pub is_clean: bool,
    /// The gateway at which a client of the [plant](super::plant) stays, unless it moves.
    pub home: Option<usize>,
    /// Its gateway and its connection.
    pub at: Option<(usize, Device)>,
    is_accepted: bool,
    pub is_subscribed: bool,
    /// How often a gateway did not know its session, including the first time.
    pub sessions_count: u32,
    pub published: Vec<Publish>,
    /// Topic, payload and QoS.
    pub got: Vec<(String, String, u8)>,
    /// The gateway and the time of each of those messages.
    pub got_at: Vec<(usize, i64)>,
    /// The identifiers of received QoS 2 messages that wait for a PUBREL.
    receiving: BTreeSet<u16>,
}

/// Its payload is its index, and its packet identifier one more.
pub(super) struct Publish {
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// The gateway and the time of each attempt.
    pub sent: Vec<(usize, i64)>,
    pub is_acknowledged: bool,
    is_finished: bool,
}

impl Client {
    pub fn new(name: &str, filter: Option<(&str, u8)>) -> Client {
        let filter = filter.map(|(filter, qos)| (filter.into(), qos));
        Client { name: name.into(), filter, ..Client::default() }
    }

    /// Connects to a gateway. The previous connection stays open, as if it had fallen silent.
    pub fn connect(&mut self, world: &mut World, gateway: usize) {
        let device = world.connection_at(gateway);
        let password = self.user.map(str::as_bytes);
        let packet = match self.user {
            Some(_) => login(false, &self.name, self.is_clean, self.user, password),
            None => connect(false, &self.name, self.is_clean),
        };
        world.send_only(device, &packet);
        (self.at, self.is_accepted) = (Some((gateway, device)), false);
    }

    pub fn close(&mut self, world: &mut World) {
        self.at.take().into_iter().for_each(|(_, device)| world.close_only(device));
        self.is_accepted = false;
    }

    pub fn is_idle(&self) -> bool {
        self.is_accepted && self.published.iter().all(|publish| publish.is_finished)
    }

    /// Returns whether it could.
    pub fn publish(&mut self, world: &mut World, topic: &str, qos: u8, retain: bool) -> bool {
        let unfinished = self.published.iter().filter(|publish| !publish.is_finished).count();
        if !self.is_accepted || unfinished >= WINDOW {
            return false;
        }
        let (topic, sent, is_finished) = (topic.into(), Vec::new(), qos == 0);
        self.published.push(Publish {
            topic,
            qos,
            retain,
            sent,
            is_acknowledged: false,
            is_finished,
        });
        self.send(world, self.published.len() - 1);
        true
    }

    fn send(&mut self, world: &mut World, index: usize) {
        let (gateway, device) = self.at.expect("it is connected");
        let (it, identifier) = (&mut self.published[index], index as u16 + 1);
        if it.is_acknowledged {
            return world.send_only(device, &pubrel(identifier));
        }
        let flags = u8::from(!it.sent.is_empty()) << 3 | it.qos << 1 | u8::from(it.retain);
        it.sent.push((gateway, runtime::wall_ms()));
        world.send_only(device, &publish(false, flags, &it.topic, identifier, &index.to_string()));
    }

    /// Handles the packets that have arrived.
    pub fn poll(&mut self, world: &mut World) {
        let Some((gateway, device)) = self.at else { return };
        let has_ended = world.has_ended(device);
        for arrived in packets(&world.take(device)) {
            let identifier = u16::from_be_bytes([arrived.1[0], arrived.1[1]]);
            match arrived.0 {
                CONNACK if arrived.1[1] == 0 => self.accepted(world, device, arrived.1[0] == 1),
                CONNACK => {}
                SUBACK => self.is_subscribed = true,
                first @ (0x40 | 0x50 | 0x70) => {
                    let publish = &mut self.published[usize::from(identifier) - 1];
                    (publish.is_acknowledged, publish.is_finished) = (true, first != 0x50);
                    if first == 0x50 {
                        world.send_only(device, &pubrel(identifier));
                    }
                }
                0x62 => {
                    self.receiving.remove(&identifier);
                    world.send_only(device, &packet(0x70, &[&identifier.to_be_bytes()]));
                }
                first => {
                    let ((_, topic, identifier, payload), qos) =
                        (message(&arrived), first >> 1 & 3);
                    log::debug!(
                        "{} gets {payload} on {topic} at QoS {qos}, #{identifier}",
                        self.name
                    );
                    if qos < 2 || self.receiving.insert(identifier) {
                        self.got.push((topic, payload, qos));
                        self.got_at.push((gateway, runtime::wall_ms()));
                    }
                    match qos {
                        0 => {}
                        1 => world.send_only(device, &puback(identifier)),
                        _ => world.send_only(device, &packet(0x50, &[&identifier.to_be_bytes()])),
                    }
                }
            }
        }
        if has_ended {
            self.close(world);
        }
    }

    fn accepted(&mut self, world: &mut World, device: Device, is_present: bool) {
        self.is_accepted = true;
        if !is_present {
            (self.sessions_count, self.is_subscribed) = (self.sessions_count + 1, false);
            self.receiving.clear();
        }
        if let Some((filter, qos)) = self.filter.as_ref().filter(|_| !self.is_subscribed) {
            world.send_only(device, &subscribe(false, u16::MAX, filter, *qos));
        }
        for index in 0..self.published.len() {
            if !self.published[index].is_finished {
                self.send(world, index);
            }
        }
    }
}
