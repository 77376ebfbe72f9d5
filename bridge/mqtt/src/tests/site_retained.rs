//! Retained messages of a site: a client that subscribes, wherever and whenever, ends up with the
//! last message of each topic, although gateways freeze, lag or lose power meanwhile. Some of the
//! messages are records of Kafka clients, which one gateway at a time copies.

use super::listener::Listener;
use super::seeds::for_each_seed;
use super::site::{FAILOVER_SECONDS, GATEWAYS, connected_at};
use super::subscribing::subscribe;
use super::wire::{connect, packet, packets, publish, pubrel, text};
use super::world::{Device, World, defaults, text_of};
use crate::rules::settings;
use std::collections::BTreeMap;
use weir_cluster::Delays;
use weir_protocol::rng::Rng;

struct Scene {
    rng: Rng,
    world: World,
    /// One at each gateway, with its last packet identifier. Each has its own topics.
    publishers: Vec<(Device, u16)>,
    /// With their filters.
    listeners: Vec<(Listener, String)>,
    messages_count: u32,
}

impl Scene {
    fn new(seed: u64) -> Scene {
        let (topic, to) = ("commands".into(), "s/{key}".into());
        let downlink = vec![settings::Downlink { topic, to, retain: true, ..Default::default() }];
        let mut world = World::without_mqtt(GATEWAYS, settings::Mqtt { downlink, ..defaults() });
        world.create_topic("commands", 1, &[]);
        world.start_mqtt();
        let publishers = (0..GATEWAYS).map(|at| (connected_at(&mut world, at, ""), 0)).collect();
        Scene { rng: Rng::new(seed), world, publishers, listeners: Vec::new(), messages_count: 0 }
    }

    fn random_step(&mut self) {
        let gateway = self.rng.below(GATEWAYS as u64) as usize;
        match self.rng.below(48) {
            0..16 => self.publish(gateway),
            16..18 => self.vanish(gateway),
            18..26 => self.listen(gateway),
            26..32 => {
                self.world.cluster.machines[gateway].delays = Delays {
                    produce_requests: self.rng.percent(30),
                    produce_responses: self.rng.percent(30),
                    fetch_responses: self.rng.percent(30),
                    small_fetches: self.rng.percent(30),
                    ..Delays::default()
                };
            }
            32..38 => {
                let (key, payload) = (format!("k{}", self.rng.below(2)), self.payload());
                self.world.write("commands", &key, &payload, &[]);
            }
            38 => self.fail(gateway),
            _ => self.advance(),
        }
    }

    /// Takes a gateway offline until others take over its work. Requests that it had not sent when
    /// it froze arrive after that.
    fn fail(&mut self, gateway: usize) {
        let is_frozen = self.rng.percent(50);
        match is_frozen {
            true => self.world.cluster.machines[gateway].is_frozen = true,
            false => self.world.cut_power(gateway),
        }
        self.world.passes(FAILOVER_SECONDS);
        let payload = self.payload();
        self.world.write("commands", "k0", &payload, &[]);
        self.world.passes(2);
        let machine = &mut self.world.cluster.machines[gateway];
        (machine.is_frozen, machine.delays) = (false, Delays::default());
        if !is_frozen {
            self.world.start(gateway);
        }
        self.world.passes(2);
        self.publishers[gateway].0 = connected_at(&mut self.world, gateway, "");
    }

    fn topic(&mut self, gateway: usize) -> String {
        format!("s/{}", gateway as u64 + GATEWAYS as u64 * self.rng.below(2))
    }

    fn payload(&mut self) -> String {
        self.messages_count += 1;
        if self.rng.percent(15) { String::new() } else { self.messages_count.to_string() }
    }

    fn publish(&mut self, gateway: usize) {
        let (topic, payload, qos) = (self.topic(gateway), self.payload(), self.rng.below(3) as u8);
        let (device, identifier) = &mut self.publishers[gateway];
        *identifier += 1;
        println!("gateway {gateway}: {topic} = {payload:?}, QoS {qos}");
        let bytes = publish(false, 1 | qos << 1, &topic, *identifier, &payload);
        self.world.send_only(*device, &bytes);
        self.world.pump();
    }

    /// A device loses its connection, and its will is retained.
    fn vanish(&mut self, gateway: usize) {
        let payload = self.payload();
        let topic = format!("s/will-{}", self.messages_count);
        let will = [text(&topic), text(&topic), text(&payload)].concat();
        let device = self.world.connection_at(gateway);
        self.world.send(device, &packet(0x10, &[&text("MQTT"), &[4, 0x2e, 0, 0], &will]));
        self.world.close(device);
    }

    fn listen(&mut self, gateway: usize) {
        let of = self.rng.below(GATEWAYS as u64) as usize;
        let filter = if self.rng.percent(60) { "s/#".into() } else { self.topic(of) };
        let (name, qos) = (format!("listener-{}", self.listeners.len()), self.rng.below(2) as u8);
        println!("gateway {gateway}: {name} subscribes to {filter}, QoS {qos}");
        let (mut listener, device) = (Listener::new(&name), self.world.connection_at(gateway));
        let bytes = [connect(false, &name, true), subscribe(false, 9, &filter, qos)].concat();
        self.world.send_only(device, &bytes);
        self.world.pump();
        listener.at = Some((gateway, device));
        self.listeners.push((listener, filter));
    }

    /// All clients read and acknowledge the packets that have arrived.
    fn advance(&mut self) {
        self.world.passes_ms(200);
        for (device, _) in &self.publishers {
            for (first, body) in packets(&self.world.take(*device)) {
                if first == 0x50 {
                    self.world.send_only(*device, &pubrel(u16::from_be_bytes([body[0], body[1]])));
                }
            }
        }
        for (listener, _) in &mut self.listeners {
            listener.listen(&mut self.world, true);
        }
    }

    /// RetainedKnown: each listener has the last message of each topic that its filter matches, or
    /// knows that there is none any more.
    fn check(&mut self) -> Result<(), String> {
        self.world.cluster.machines.iter_mut().for_each(|it| it.delays = Delays::default());
        self.world.passes(FAILOVER_SECONDS);
        (0..GATEWAYS).for_each(|gateway| self.listen(gateway));
        (0..5).for_each(|_| self.advance());
        let mut last = BTreeMap::new();
        for (topic, prefix) in [("commands", "s/"), ("sensors", "")] {
            for record in self.world.records(topic) {
                let topic = format!("{prefix}{}", text_of(record.key.as_ref()));
                last.insert(topic, text_of(record.value.as_ref()));
            }
        }
        for (listener, filter) in &self.listeners {
            if listener.at.is_some_and(|(_, device)| self.world.has_ended(device)) {
                continue;
            }
            for (topic, last) in last.iter().filter(|it| filter == "s/#" || filter == it.0) {
                let newest = listener.got.iter().rfind(|(other, _)| other == topic);
                if newest.map_or("", |(_, payload)| payload) != last {
                    let Listener { name, got, .. } = listener;
                    return Err(format!("RetainedKnown: {topic} is {last:?}; {name} got {got:?}"));
                }
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut scene = Scene::new(seed);
    (0..60).for_each(|_| scene.random_step());
    scene.check()
}

#[test]
fn a_subscriber_at_any_gateway_ends_up_with_the_last_retained_message() {
    for_each_seed(4, run);
}
