//! Publishes that arrive in one read have the same effects as if each had come alone.

use super::permissions::{SITE, log_in, world};
use super::subscribing::subscribe;
use super::wire::{packet, publish, text};
use super::world::{Device, World};
use super::{PUBACK, acks_in};
use std::fmt::Debug;
use weir_protocol::rng::Rng;

/// Runs of publishes, between which one of the flags, the topic and the properties changes.
fn publishes(v5: bool, rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut choice = [0; 3];
    let one = |identifier: u8| {
        if rng.percent(40) {
            choice[rng.below(3) as usize] = rng.below(4) as usize;
        }
        let first = [0x32, 0x30, 0x3a, 0x33][choice[0]];
        let topic = text(["plant/open", "plant/shut", "free", "free/1"][choice[1]]);
        let properties = [&[0][..], &[2, 1, 1], &[2, 1, 0], &[3, 35, 0, 1]][choice[2]];
        let payload = "x".repeat(rng.below(3) as usize * usize::from(identifier));
        let identifier = &[0, identifier][..usize::from(first & 2)];
        packet(first, &[&topic, identifier, if v5 { properties } else { &[] }, payload.as_bytes()])
    };
    (1..=60).map(one).collect()
}

/// Sends `count` publishes in each read. Returns the stored records and the acknowledgements.
fn send(
    world: &mut World,
    device: Device,
    publishes: &[Vec<u8>],
    count: usize,
) -> (Vec<impl PartialEq + Debug + use<>>, Vec<u8>) {
    let reads = publishes.chunks(count).map(<[_]>::concat);
    let mut acks: Vec<u8> = reads.flat_map(|read| world.send(device, &read)).collect();
    world.passes(3);
    acks.extend(world.run(device));
    let records = world.records("sensors").into_iter();
    (records.map(|it| (it.key, it.value, it.headers)).collect(), acks)
}

#[test]
fn a_burst_is_stored_delivered_and_acknowledged_like_single_publishes() {
    for (seed, v5) in (0..12).zip([false, true].into_iter().cycle()) {
        let publishes = publishes(v5, &mut Rng::new(seed));
        let [alone, together] = [1, publishes.len()].map(|count| {
            let mut world = world(&SITE);
            let listener = log_in(&mut world, true, "listener", "ann");
            world.send(listener, &subscribe(true, 9, "#", 1));
            let device = log_in(&mut world, v5, "device", "bob");
            let (records, acks) = send(&mut world, device, &publishes, count);
            (records, acks, world.run(listener), world.status().publishes_denied)
        });
        assert!(!alone.0.is_empty() && !alone.2.is_empty(), "seed {seed}");
        assert_eq!(alone, together, "seed {seed}");
    }
}

#[test]
fn a_burst_without_subscribers_is_stored_acknowledged_and_counted_like_single_publishes() {
    let large = |identifier| publish(true, 2, "free", identifier, &"x".repeat(9_000));
    let random = (0..12).map(|seed| publishes(true, &mut Rng::new(seed)));
    for (case, publishes) in random.chain([(1..=60).map(large).collect()]).enumerate() {
        let [alone, together] = [1, publishes.len()].map(|count| {
            let mut world = world(&SITE);
            let device = log_in(&mut world, true, "device", "bob");
            let (records, acks) = send(&mut world, device, &publishes, count);
            (records, acks, world.status().publishes, world.status().acks)
        });
        assert!(!alone.0.is_empty(), "case {case}");
        assert!(alone == together, "case {case}");
    }
}

#[test]
fn a_malformed_publish_inside_a_burst_ends_the_connection() {
    let mut world = world(&SITE);
    let device = log_in(&mut world, false, "device", "bob");
    let reading = |identifier| publish(false, 2, "free", identifier, "x");
    assert_eq!(acks_in(&world.send(device, &reading(1))), [(PUBACK, 1)]);
    world.send(device, &[2, 3, 0, 4].map(reading).concat());
    assert!(world.has_ended(device));
    assert_eq!(world.payloads().len(), 3);
}
