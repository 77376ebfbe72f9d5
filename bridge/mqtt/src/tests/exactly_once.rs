//! QoS 2 across power cuts: a publish that is repeated is stored once, wherever the power was cut.

use super::wire::{connect, packets, publish, pubrel};
use super::world::{Device, World, defaults};
use super::{CONNACK, PUBCOMP, PUBREC};
use crate::rules::settings;
use crate::session::{SessionRecord, exchange, parse_exchange};
use std::collections::{BTreeMap, VecDeque};
use weir_client::partition_of_key;

const SESSIONS: &str = "__mqtt_sessions-1";

/// A device's publishes in flight. This state survives reconnects, as the protocol requires.
#[derive(Debug, Default)]
struct InFlight {
    next: u32,
    done: u32,
    /// The message and the awaited step for each packet identifier.
    open: BTreeMap<u16, (u32, Waits)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waits {
    Recorded,
    ToRelease,
    Completed,
}

const MESSAGES: u32 = 6;
const WINDOW: usize = 2;

impl InFlight {
    /// Connects, resends the open publishes, and continues until all are done or the power is cut.
    /// Packets are handled one at a time, so releases and publishes interleave.
    fn run(&mut self, world: &mut World, v5: bool) {
        let device = world.connection();
        let mut inbox = VecDeque::from(packets(&world.send(device, &connect(v5, "dev", false))));
        let mut bytes = self.repeats(v5);
        while self.done < MESSAGES {
            inbox.extend(packets(&world.send(device, &bytes)));
            match inbox.pop_front() {
                Some((first, body)) => self.take(first, &body),
                None => return,
            }
            bytes = self.more(v5);
        }
    }

    fn repeats(&mut self, v5: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (identifier, (message, waits)) in &mut self.open {
            bytes.extend(if *waits == Waits::Recorded {
                publish(v5, 0x0c, topic(*message), *identifier, &message.to_string())
            } else {
                *waits = Waits::Completed;
                pubrel(*identifier)
            });
        }
        bytes
    }

    fn take(&mut self, first: u8, body: &[u8]) {
        if first == CONNACK {
            assert!(self.open.is_empty() || body[0] == 1, "the session is there again");
            return;
        }
        let identifier = u16::from_be_bytes([body[0], body[1]]);
        match first {
            PUBREC => {
                if let Some((_, waits @ Waits::Recorded)) = self.open.get_mut(&identifier) {
                    *waits = Waits::ToRelease;
                }
            }
            PUBCOMP => self.done += u32::from(self.open.remove(&identifier).is_some()),
            other => panic!("{other:x}"),
        }
    }

    /// Releases the publishes that have their PUBREC, and publishes as many as the window allows.
    fn more(&mut self, v5: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (identifier, (_, waits)) in &mut self.open {
            if *waits == Waits::ToRelease {
                *waits = Waits::Completed;
                bytes.extend(pubrel(*identifier));
            }
        }
        while self.open.len() < WINDOW && self.next < MESSAGES {
            let free = (1..).find(|identifier| !self.open.contains_key(identifier)).unwrap();
            self.open.insert(free, (self.next, Waits::Recorded));
            let payload = self.next.to_string();
            bytes.extend(publish(v5, 4, topic(self.next), free, &payload));
            self.next += 1;
        }
        bytes
    }
}

fn topic(message: u32) -> &'static str {
    if message.is_multiple_of(2) { "even" } else { "odd" }
}

/// Runs the device until the power is cut after some steps. Returns whether it was.
fn is_cut(world: &mut World, in_flight: &mut InFlight, v5: bool, steps: usize) -> bool {
    world.machine().steps_left = steps;
    in_flight.run(world, v5);
    let is_cut = !world.machine().is_up();
    // Tests both a kill and a power cut, which also loses unflushed writes.
    if steps.is_multiple_of(3) {
        world.kill(0)
    } else {
        world.cut_power(0)
    }
    world.start(0);
    is_cut
}

#[test]
fn each_publish_is_stored_once_whatever_two_steps_the_power_is_cut_at() {
    let mut cuts = 0;
    for first in 1.. {
        let mut has_ended = false;
        // Each first cut with a different sixth of the second ones.
        for second in (1 + first % 6..).step_by(6) {
            let v5 = (first + second / 6) % 2 == 0;
            let (mut world, mut in_flight) = (World::new(), InFlight::default());
            let are_cut =
                [first, second].map(|steps| is_cut(&mut world, &mut in_flight, v5, steps));
            in_flight.run(&mut world, v5);
            assert_eq!(in_flight.done, MESSAGES, "cut at {first} and {second}: {in_flight:?}");
            let mut payloads = world.payloads();
            payloads.sort();
            let wanted: Vec<String> = (0..MESSAGES).map(|m| m.to_string()).collect();
            assert_eq!(payloads, wanted, "cut at {first} and {second}");
            cuts += are_cut.iter().filter(|is_cut| **is_cut).count();
            has_ended = !are_cut[0];
            if !are_cut[1] {
                break;
            }
        }
        if has_ended {
            break;
        }
    }
    assert!(cuts > 300, "only {cuts} cuts");
}

/// The gateway finds the new partitions either amid the publishes or only when it restarts, so a
/// repeat can belong in another partition than its first copy.
#[test]
fn each_publish_is_stored_once_when_partitions_were_added_before_a_power_cut() {
    for idle_seconds in [0, 11] {
        for steps in 1.. {
            let (mut world, mut in_flight) = (World::new(), InFlight::default());
            let (device, _) = reconnect(&mut world, true);
            world.request(device, &publish(false, 2, "a", 1, "before"));
            world.close(device);
            let counts = [world.partitions_count("sensors"), 7];
            let [old, new] = counts.map(|count| partition_of_key(b"odd", count as u32));
            assert_ne!(old, new, "the key has to move");
            world.add_partitions("sensors", counts[1]);
            world.skips(idle_seconds);
            let was_cut = is_cut(&mut world, &mut in_flight, true, steps);
            in_flight.run(&mut world, true);
            let mut payloads = world.payloads();
            payloads.sort();
            let case = format!("idle for {idle_seconds} s, cut after {steps} steps");
            assert_eq!(payloads, ["0", "1", "2", "3", "4", "5", "before"], "{case}");
            if !was_cut {
                assert!(steps > 20, "{case}");
                break;
            }
        }
    }
}

#[test]
fn a_pubrel_is_acknowledged_only_when_it_is_durable() {
    let mut world = World::new();
    let device = world.connection();
    world.send(device, &connect(false, "dev", false));
    let out = world.send(device, &publish(false, 4, "a", 1, "one"));
    assert_eq!(packets(&out), [(PUBREC, vec![0, 1])]);
    world.machine().steps_left = 1;
    assert_eq!(world.send(device, &pubrel(1)), b"");
    world.restart();
    let device = world.connection();
    let out = world.send(device, &connect(false, "dev", false));
    assert_eq!(packets(&out), [(CONNACK, vec![1, 0])]);
    let out = world.send(device, &publish(false, 0x0c, "a", 1, "one"));
    assert_eq!(packets(&out), [(PUBREC, vec![0, 1])]);
    assert_eq!(packets(&world.send(device, &pubrel(1))), [(PUBCOMP, vec![0, 1])]);
    // The same identifier again is a new publish now.
    world.send(device, &publish(false, 4, "a", 1, "two"));
    assert_eq!(world.payloads(), ["one", "two"]);
}

/// Reconnects, and returns whether the session was present.
fn reconnect(world: &mut World, clean: bool) -> (Device, bool) {
    let device = world.connection();
    let out = world.request(device, &connect(false, "dev", clean));
    let present = packets(&out)[0].1[0] == 1;
    (device, present)
}

#[test]
fn a_repeat_after_a_reconnect_is_recognised_and_a_clean_start_forgets() {
    let mut world = World::new();
    let (device, present) = reconnect(&mut world, false);
    assert!(!present);
    world.send(device, &publish(false, 4, "a", 1, "one"));
    world.close(device);
    let (device, present) = reconnect(&mut world, false);
    assert!(present);
    let out = world.send(device, &publish(false, 0x0c, "a", 1, "one"));
    assert_eq!(packets(&out), [(PUBREC, vec![0, 1])]);
    assert_eq!(world.payloads(), ["one"]);
    let (_, present) = reconnect(&mut world, true);
    assert!(!present);
    world.restart();
    let (_, present) = reconnect(&mut world, false);
    assert!(!present, "a clean session is forgotten for good");
}

#[test]
fn a_session_ended_by_a_clean_start_does_not_come_back() {
    for (steps, again) in (1..6).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut world = World::new();
        let (device, _) = reconnect(&mut world, false);
        world.close(device);
        if again {
            // The first connection closes before its CONNACK.
            world.delays().produce_requests = true;
            let device = world.connection();
            assert_eq!(world.send(device, &connect(false, "dev", true)), b"");
            world.close(device);
            world.delays().produce_requests = false;
        }
        world.machine().steps_left = steps;
        let device = world.connection();
        let out = world.send(device, &connect(false, "dev", true));
        let was_told = !out.is_empty();
        world.restart();
        let (_, present) = reconnect(&mut world, false);
        assert!(!present || !was_told, "cut after {steps} steps");
    }
}

#[test]
fn a_session_expires_and_a_restart_resets_its_timer() {
    let week = 7 * 24 * 3_600;
    let mut world = World::new();
    for (before, restarts, after, is_present) in
        [(0, false, week - 9, true), (week - 9, true, week - 9, true), (0, false, week + 9, false)]
    {
        let (device, _) = reconnect(&mut world, false);
        world.close(device);
        world.skips(before);
        if restarts {
            world.restart();
        }
        world.skips(after);
        let (device, present) = reconnect(&mut world, false);
        assert_eq!(present, is_present, "{before} s, restart {restarts}, {after} s");
        world.close(device);
    }
}

#[test]
fn an_expired_session_is_not_resumed_before_the_next_tick() {
    for (away_ms, is_present) in [(4_900, true), (5_100, false)] {
        let settings = settings::Mqtt { session_expiry_max: 5, ..Default::default() };
        let mut world = World::without_mqtt(1, settings);
        world.start_mqtt();
        // This session's expiry causes a tick, and the next one is a second later.
        let other = world.connection();
        world.send(other, &connect(false, "other", false));
        world.close(other);
        world.passes_ms(300);
        let (device, _) = reconnect(&mut world, false);
        world.close(device);
        world.passes_ms(away_ms);
        assert_eq!(reconnect(&mut world, false).1, is_present, "after {away_ms} ms");
    }
}

#[test]
fn the_sessions_topic_is_rewritten_when_it_has_grown() {
    let mut world = World::new();
    let idle = world.connection();
    world.send(idle, &connect(false, "idle", false));
    world.close(idle);
    // Each round makes each session write its record.
    let devices: Vec<Device> = (0..200).map(|_| world.connection()).collect();
    for (number, device) in devices.iter().enumerate() {
        world.send_only(*device, &connect(false, &format!("busy-{number}"), false));
    }
    for round in 0.. {
        assert!(round < 200, "the topic grows without a bound");
        for packet in [publish(false, 4, "a", 1, "x"), pubrel(1)] {
            devices.iter().for_each(|device| world.send_only(*device, &packet));
            world.passes(1);
        }
        // A gateway checks the topic on a tick, which a new connection triggers.
        world.connection();
        if world.log_start(SESSIONS, 0) > 0 {
            break;
        }
    }
    world.restart();
    let idle = world.connection();
    let out = world.send(idle, &connect(false, "idle", false));
    assert_eq!(packets(&out), [(CONNACK, vec![1, 0])]);
}

#[test]
fn stored_sessions_and_identities_come_back_as_they_were() {
    let record = SessionRecord {
        id: 0xfedc,
        expiry: 9,
        next: 1 << 40,
        open: vec![(1, 2, true), (65_535, 3, false)],
        positions: vec![("t".into(), 3, 1 << 50)],
        ..SessionRecord::default()
    };
    let bytes = record.encode();
    assert_eq!(SessionRecord::decode(&bytes), Some(record));
    for at in 0..bytes.len() {
        assert_eq!(SessionRecord::decode(&bytes[..at]), None);
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x81;
        let _ = SessionRecord::decode(&flipped);
    }
    let header = exchange(0xfedc, 77, 65_535);
    assert_eq!(parse_exchange(header.as_bytes()), Some((0xfedc, 77, 65_535)));
    for bad in ["", "1", "1.2", "1.2.3.4", "x.2.3", "1.2.65536"] {
        assert_eq!(parse_exchange(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn identifiers_in_a_restored_session_do_not_swallow_new_publishes() {
    let mut world = World::with(crate::rules::settings::Mqtt { receive_maximum: 2, ..defaults() });
    let run = |world: &mut World, publishes: &[(u8, u16, &str)]| {
        let device = world.connection();
        world.send(device, &connect(true, "dev", false));
        for (flags, identifier, payload) in publishes {
            let out = world.send(device, &publish(true, *flags, "t", *identifier, payload));
            assert_eq!(packets(&out), [(PUBREC, identifier.to_be_bytes().to_vec())], "{payload}");
        }
    };
    // The backup is taken while the window is full. The device releases both afterwards.
    run(&mut world, &[(4, 1, "a"), (4, 2, "b")]);
    world.machine().is_restored = true;
    world.restart();
    run(&mut world, &[(4, 3, "c"), (4, 1, "d"), (0x0c, 1, "d")]);
    assert_eq!(world.payloads(), ["a", "b", "c", "d"]);
    world.restart();
    run(&mut world, &[(0x0c, 1, "d")]);
    assert_eq!(world.payloads(), ["a", "b", "c", "d"]);
}

/// paho 2.1 resends without DUP after a failed reconnect.
#[test]
fn after_a_plain_restart_a_stored_identifier_is_a_duplicate_also_without_dup() {
    let mut world = World::new();
    for _ in 0..2 {
        let device = world.connection();
        world.send(device, &connect(true, "dev", false));
        world.send(device, &publish(true, 4, "t", 1, "a"));
        assert_eq!(world.payloads(), ["a"]);
        world.restart();
    }
}

#[test]
fn a_publish_is_stored_once_in_a_topic_that_was_created_again() {
    let mut world = World::new();
    let (device, _) = reconnect(&mut world, false);
    for payload in ["1", "2", "3"] {
        world.send(device, &publish(false, 4, "a", 1, payload));
        world.send(device, &pubrel(1));
    }
    world.delete_topic("sensors");
    for flags in [4, 0x0c] {
        let (device, _) = if flags == 4 { (device, true) } else { reconnect(&mut world, false) };
        let out = world.request(device, &publish(false, flags, "a", 1, "new"));
        assert_eq!(packets(&out), [(PUBREC, vec![0, 1])]);
        world.restart();
    }
    assert_eq!(world.payloads(), ["new"]);
}
