//! Commands that clean sessions had not acknowledged when the gateway was killed are redelivered.

use super::listener::Listener;
use super::seeds::for_each_seed;
use super::world::{World, defaults};
use crate::delivery::Safeguard;
use crate::rules::settings;
use weir_protocol::rng::Rng;

const KEYS: [&str; 2] = ["pump", "valve"];

/// Long enough for a gateway to store how far its clients have acknowledged.
const COMMIT_SECONDS: u64 = 10;

fn world() -> World {
    let (topic, to) = ("commands".into(), "site/{key}/set".into());
    let downlink = vec![settings::Downlink { topic, to, ..settings::Downlink::default() }];
    let mut world = World::without_mqtt(1, settings::Mqtt { downlink, ..defaults() });
    world.create_topic("commands", 1, &[]);
    world.start_mqtt();
    world
}

/// A device with a clean session, and a subscription for each key that it is for.
struct Actuator {
    listener: Listener,
    keys: Vec<&'static str>,
    /// Topics and payloads of the commands that were written while it was connected.
    wanted: Vec<(String, String)>,
}

impl Actuator {
    fn new(name: &str, keys: &[&'static str]) -> Actuator {
        Actuator { listener: Listener::new(name), keys: keys.into(), wanted: Vec::new() }
    }

    fn connect(&mut self, world: &mut World) {
        self.listener.connect(world, 0, true);
        for key in &self.keys {
            self.listener.subscribe(world, &format!("site/{key}/set"));
        }
    }

    fn check(&self) -> Result<(), String> {
        let Listener { name, got, .. } = &self.listener;
        if let Some(lost) = self.wanted.iter().find(|wanted| !got.contains(wanted)) {
            return Err(format!("CommandArrives: {name} never got {lost:?}"));
        }
        for topic in KEYS.map(|key| format!("site/{key}/set")) {
            let all = got.iter().filter(|(one, _)| *one == topic);
            let numbers: Vec<u32> = all.map(|(_, value)| value.parse().unwrap()).collect();
            if numbers.last() != numbers.iter().max() {
                return Err(format!("CommandArrives: {name}: the last of {topic} is an old one"));
            }
        }
        Ok(())
    }
}

/// Commands are written while devices stall, go, and come back, and the gateway is killed.
fn run_seed(seed: u64) -> Result<(), String> {
    let (mut rng, mut world) = (Rng::new(seed), world());
    let keys = [("both", &KEYS[..]), ("pump", &KEYS[..1]), ("valve", &KEYS[1..])];
    let mut devices = keys.map(|(name, keys)| Actuator::new(name, keys));
    devices.iter_mut().for_each(|one| one.connect(&mut world));
    for number in 0..40 {
        let one = &mut devices[rng.below(3) as usize];
        match rng.below(10) {
            0 => {
                world.restart();
                devices.iter_mut().for_each(|one| one.connect(&mut world));
            }
            1 => {
                // A device that disconnects by itself does not want the rest.
                one.listener.close(&mut world);
                one.wanted.clear();
                one.connect(&mut world);
            }
            2 | 3 => world.passes(rng.below(COMMIT_SECONDS)),
            4..7 => _ = one.listener.listen(&mut world, rng.percent(60)),
            _ => {
                let (key, value) = (KEYS[rng.below(2) as usize], number.to_string());
                world.write("commands", key, &value, &[]);
                for one in devices.iter_mut().filter(|one| one.keys.contains(&key)) {
                    one.wanted.push((format!("site/{key}/set"), value.clone()));
                }
            }
        }
    }
    world.passes(2);
    devices.iter_mut().try_for_each(|one| {
        while one.listener.listen(&mut world, true) {}
        one.check()
    })
}

#[test]
fn a_command_reaches_each_connected_device_though_the_gateway_is_killed() {
    for_each_seed(20, run_seed);
    Safeguard::remove(Some(Safeguard::Unfinished));
    assert!((1..100).any(|seed| run_seed(seed).is_err()), "the guard is not missed");
}

#[test]
fn only_unacknowledged_commands_are_redelivered_and_only_once() {
    let (mut world, mut one) = (world(), Actuator::new("device", &KEYS));
    one.connect(&mut world);
    for (key, value) in [("pump", "1"), ("pump", "2"), ("valve", "3")] {
        world.write("commands", key, value, &[]);
        one.listener.listen(&mut world, false);
        one.listener.listen(&mut world, value == "1");
    }
    world.passes(COMMIT_SECONDS);
    world.restart();
    one.listener.got.clear();
    one.connect(&mut world);
    assert_eq!(one.listener.drain(&mut world), ["2", "3"]);
}

#[test]
fn a_shutdown_waits_for_the_answer_to_a_command_and_sends_no_further_one() {
    let (mut world, mut one) = (world(), Actuator::new("device", &KEYS));
    one.connect(&mut world);
    world.write("commands", "pump", "1", &[]);
    one.listener.listen(&mut world, false);
    world.begin_stop(0);
    world.write("commands", "pump", "2", &[]);
    one.listener.listen(&mut world, true);
    world.finish_stop(0);
    assert_eq!(std::mem::take(&mut one.listener.got), [("site/pump/set".into(), "1".into())]);
    world.start(0);
    one.connect(&mut world);
    assert_eq!(one.listener.drain(&mut world), ["2"]);
}

/// The commands that a device with overlapping filters gets after a crash, when it has acknowledged
/// the first of two and another device has acknowledged neither.
fn redelivered_beside_a_silent_device() -> Vec<String> {
    let mut world = world();
    let [mut one, mut silent] = ["one", "silent"].map(|name| Actuator::new(name, &KEYS));
    one.connect(&mut world);
    silent.connect(&mut world);
    for value in ["1", "2"] {
        world.write("commands", "pump", value, &[]);
        one.listener.listen(&mut world, false);
        one.listener.listen(&mut world, value == "1");
    }
    world.restart();
    one.listener.got.clear();
    one.connect(&mut world);
    let first = one.listener.drain(&mut world);
    one.listener.subscribe(&mut world, "site/+/set");
    [first, one.listener.drain(&mut world)].concat()
}

#[test]
fn an_acknowledged_command_is_not_redelivered_whatever_other_devices_and_filters_need() {
    assert_eq!(redelivered_beside_a_silent_device(), ["2"]);
    Safeguard::remove(Some(Safeguard::Journal));
    assert!(redelivered_beside_a_silent_device().contains(&"1".into()), "the guard is not missed");
}
