//! A subscriber of MQTT 3.1.1 that keeps what it receives and acknowledges it on demand.

use super::CONNACK;
use super::subscribing::{SUBACK, message, puback, subscribe};
use super::wire::{connect, packets};
use super::world::{Device, World};

pub(super) struct Listener {
    pub name: String,
    /// Its gateway and its connection.
    pub at: Option<(usize, Device)>,
    /// Topics and payloads, in the order of arrival.
    pub got: Vec<(String, String)>,
    /// PUBACKs that it has not sent yet.
    acks: Vec<u8>,
}

impl Listener {
    pub fn new(name: &str) -> Listener {
        Listener { name: name.into(), at: None, got: Vec::new(), acks: Vec::new() }
    }

    /// Connects, subscribes with QoS 1, and returns the listener.
    pub fn subscribed(world: &mut World, gateway: usize, name: &str, filter: &str) -> Listener {
        let mut listener = Listener::new(name);
        listener.connect(world, gateway, true);
        listener.subscribe(world, filter);
        listener
    }

    /// Returns whether the session was present. An older connection stays open.
    pub fn connect(&mut self, world: &mut World, gateway: usize, is_clean: bool) -> bool {
        let device = world.connection_at(gateway);
        let out = world.request(device, &connect(false, &self.name, is_clean));
        let first = packets(&out).into_iter().next();
        let Some((CONNACK, &[present, 0])) = first.as_ref().map(|(kind, it)| (*kind, &it[..]))
        else {
            panic!("{} is not accepted: {first:?}", self.name)
        };
        (self.at, self.acks) = (Some((gateway, device)), Vec::new());
        self.take(&out);
        present == 1
    }

    pub fn subscribe(&mut self, world: &mut World, filter: &str) {
        let (_, device) = self.at.expect("it is connected");
        world.send_only(device, &subscribe(false, 9, filter, 1));
        loop {
            let out = world.request(device, &[]);
            assert!(!out.is_empty(), "{} is disconnected", self.name);
            self.take(&out);
            if packets(&out).contains(&(SUBACK, vec![0, 9, 1])) {
                return;
            }
        }
    }

    pub fn close(&mut self, world: &mut World) {
        self.at.take().into_iter().for_each(|(_, device)| world.close(device));
    }

    pub fn is_at(&self, gateway: usize) -> bool {
        self.at.is_some_and(|(at, _)| at == gateway)
    }

    /// Reads the messages that have arrived, and optionally sends the PUBACKs of earlier ones.
    /// Returns whether anything was sent or received.
    pub fn listen(&mut self, world: &mut World, acknowledges: bool) -> bool {
        let Some((_, device)) = self.at else { return false };
        let acks = if acknowledges { std::mem::take(&mut self.acks) } else { Vec::new() };
        let out = world.send(device, &acks);
        self.take(&out);
        !out.is_empty() || !acks.is_empty()
    }

    /// Receives and acknowledges all messages, and returns the payloads since the last call.
    pub fn drain(&mut self, world: &mut World) -> Vec<String> {
        while self.listen(world, true) {}
        std::mem::take(&mut self.got).into_iter().map(|(_, payload)| payload).collect()
    }

    fn take(&mut self, out: &[u8]) {
        for packet in packets(out).iter().filter(|(first, _)| first >> 4 == 3) {
            let (_, topic, identifier, payload) = message(packet);
            if identifier > 0 {
                self.acks.extend(puback(identifier));
            }
            self.got.push((topic, payload));
        }
    }
}
