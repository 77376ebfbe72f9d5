//! Tests that the flush budget delays only what nobody waits for, on one gateway and on a site.
//! Time is simulated and flushes take none, so every delay here is the gateway's own decision.

use super::site::connected_at;
use super::subscribing::{messages, puback, subscribe};
use super::wire::{Connect, Will, connect, packet, packets, publish, pubrel};
use super::world::{Device, World, defaults};
use std::time::{Duration, Instant};
use weir_net::runtime;
use weir_protocol::rng::Rng;

const MS: Duration = Duration::from_millis(1);
const SENSORS: usize = 20;

/// Sensors that each publish about once a second with QoS 1, and a hub that collects everything.
struct Station {
    world: World,
    rng: Rng,
    /// Each with the time of its next reading, and of those that are not acknowledged.
    sensors: Vec<(Device, Instant, Vec<Instant>)>,
    /// The flags of their PUBLISH packets.
    flags: u8,
    hub: Device,
    longest_wait: Duration,
}

impl Station {
    /// Runs until the savings of the budget are gone.
    fn new(gateways: usize, terabytes: u64, flags: u8) -> Station {
        let (mut world, mut rng) = (World::on_cards(gateways, defaults(), terabytes), Rng::new(1));
        let hub = world.connection_at(gateways - 1);
        world.request(hub, &connect(false, "hub", false));
        world.request(hub, &subscribe(false, 1, "#", 1));
        let sensor = |number| connected_at(&mut world, number % gateways, &format!("s{number}"));
        let devices: Vec<Device> = (0..SENSORS).map(sensor).collect();
        let first = |device| (device, runtime::now() + MS * rng.below(1_000) as u32, Vec::new());
        let sensors = devices.into_iter().map(first).collect();
        let mut station = Station { world, rng, sensors, flags, hub, longest_wait: MS };
        station.pass(MS * 100_000);
        station.longest_wait = Duration::ZERO;
        station
    }

    fn step(&mut self, time: Duration) {
        let now = runtime::now();
        for (number, (device, due, waiting)) in self.sensors.iter_mut().enumerate() {
            for sent in waiting.drain(..packets(&self.world.take(*device)).len()) {
                self.longest_wait = self.longest_wait.max(now - sent);
            }
            if *due <= now {
                let (topic, id) = (format!("plant/{number}"), 1 + self.rng.below(60_000) as u16);
                self.world.send_only(*device, &publish(false, self.flags, &topic, id, "21.5"));
                *due += MS * (990 + self.rng.below(20) as u32);
                waiting.push(now);
            }
        }
        for (_, _, id, _) in messages(&self.world.take(self.hub)).into_iter().filter(|it| it.2 > 0)
        {
            self.world.send_only(self.hub, &puback(id));
        }
        self.world.wait_at_most(time, |_| false);
    }

    fn pass(&mut self, time: Duration) {
        let end = runtime::now() + time;
        while runtime::now() < end {
            self.step((MS * 25).min(end - runtime::now()));
        }
    }

    /// Sends bytes from one device, and returns the next packets for another.
    fn exchange(&mut self, from: Device, bytes: &[u8], to: Device) -> Vec<(u8, Vec<u8>)> {
        self.world.send_only(from, bytes);
        let end = runtime::now() + MS * 10_000;
        loop {
            self.step(2 * MS);
            match packets(&self.world.take(to)) {
                none if none.is_empty() => assert!(runtime::now() < end, "no response"),
                received => return received,
            }
        }
    }

    fn connected(&mut self, gateway: usize, name: &str, is_clean: bool) -> Device {
        let device = self.world.connection_at(gateway);
        self.exchange(device, &connect(false, name, is_clean), device);
        device
    }

    fn longest_of(&mut self, count: u32, mut run: impl FnMut(&mut Station)) -> Duration {
        let once = |_| {
            let pause = MS * (300 + self.rng.below(1_000) as u32);
            self.pass(pause);
            let start = runtime::now();
            run(self);
            runtime::now() - start
        };
        (0..count).map(once).max().unwrap()
    }

    /// The bytes that each gateway has programmed, without zeroing.
    fn programmed(&self) -> Vec<u64> {
        let logs = self.world.cluster.machines.iter().map(|machine| machine.status().log);
        logs.map(|log| log.programmed_bytes - log.zeroed_bytes).collect()
    }
}

#[test]
fn a_station_with_a_persistent_subscriber_keeps_a_card_of_32_gigabytes_for_ten_years() {
    for gateways in [1, 3] {
        let mut station = Station::new(gateways, 16, 2);
        let before = station.programmed();
        station.pass(MS * 100_000);
        for (before, after) in before.into_iter().zip(station.programmed()) {
            let years = 16e12 / ((after - before) as f64 / 100.0) / weir_log::YEAR_SECONDS as f64;
            assert!((10.0..15.0).contains(&years), "{years} with {gateways} gateways");
        }
    }
}

#[test]
fn no_acknowledgement_waits_a_second_even_if_the_card_cannot_last() {
    for (gateways, flags) in [(1, 2), (3, 2), (3, 3)] {
        let mut station = Station::new(gateways, 1, flags);
        station.pass(MS * 30_000);
        let wait = station.longest_wait;
        assert!(MS * 500 < wait && wait < MS * 1_000, "{wait:?}, {gateways} gateways, {flags}");
        let status = station.world.cluster.machines[0].status();
        assert!(status.log.is_over_budget && status.log.forecast_days < Some(3_650));
    }
}

#[test]
fn clients_that_wait_get_their_flushes() {
    for gateways in [1, 3] {
        let (mut station, last) = (Station::new(gateways, 16, 2), gateways - 1);
        let (switch, lamp) =
            (station.connected(0, "switch", true), station.connected(last, "lamp", true));
        station.exchange(lamp, &subscribe(false, 1, "hall/lamp", 0), lamp);
        for flags in [0, 1, 2, 3] {
            let toggle = publish(false, flags, "hall/lamp", 1, "toggle");
            let wait = station.longest_of(8, |it| drop(it.exchange(switch, &toggle, lamp)));
            assert!(wait < MS * 10, "a lamp waits {wait:?}, {gateways} gateways, flags {flags}");
        }

        let (topic, payload) = ("door/state".into(), "offline".into());
        let will = Will { topic, payload, delay: 0 };
        let (name, will) = ("door", Some(&will));
        let hello = Connect { name, v5: false, is_clean: false, receive_maximum: 0, will };
        let requests =
            [hello.encode(), subscribe(false, 1, "door/set", 1), publish(false, 2, "door", 2, "1")];
        let awake = station.longest_of(8, |it| {
            let door = it.world.connection_at(0);
            requests.iter().for_each(|request| drop(it.exchange(door, request, door)));
            it.world.send_only(door, &packet(0xe0, &[]));
        });
        assert!(awake < MS * 100, "a battery device is awake for {awake:?}, {gateways} gateways");

        for flags in [2, 4] {
            let (poller, start) = (station.connected(0, "poller", false), runtime::now());
            for count in 0..400 {
                station.pass((start + MS * 50 * count).saturating_duration_since(runtime::now()));
                station.exchange(poller, &publish(false, flags, "plant/x", 1, "21.5"), poller);
                if flags == 4 {
                    station.exchange(poller, &pubrel(1), poller);
                }
            }
            let time = runtime::now() - start;
            assert!(time < MS * 20_100, "400 polls take {time:?}, {gateways} gateways, {flags}");
        }
        for status in station.world.cluster.machines.iter().map(|machine| machine.status()) {
            assert!(status.log.is_over_budget, "{gateways} gateways");
            assert_eq!(status.wearers.clients[0].0, "poller", "{:?}", status.wearers);
        }
    }
}
