//! Faults during which the site counts a gateway as offline, but which it survives without serving
//! alone. No merge then compares its publishes with the ones that were resent.

use super::interrupted::{lasts, move_away, publish_everywhere};
use super::scene::Scene;
use crate::delivery::Safeguard;
use crate::tests::safeguards::holds_only_with;
use crate::tests::seeds::for_each_seed;
use crate::tests::site::GATEWAYS;
use std::ops::Range;
use std::time::Duration;

fn publishing(seed: u64) -> (Scene, usize) {
    let mut scene = Scene::new(seed, seed.is_multiple_of(2));
    let one = scene.rng.below(GATEWAYS as u64) as usize;
    scene.gather_at(one);
    scene.passes_ms(1_000);
    for _ in 0..4 {
        publish_everywhere(&mut scene);
        lasts(&mut scene, 200..500);
    }
    (scene, one)
}

fn flap(seed: u64) -> Result<(), String> {
    let (mut scene, one) = publishing(seed);
    for _ in 0..3 {
        scene.isolate(&[one]);
        publish_everywhere(&mut scene);
        lasts(&mut scene, 100..500);
        if scene.rng.percent(70) {
            move_away(&mut scene, one);
        }
        lasts(&mut scene, 1_000..3_000);
        scene.isolate(&[]);
        lasts(&mut scene, 0..1_500);
        scene.gather_at(one);
        lasts(&mut scene, 0..1_500);
    }
    scene.heal();
    scene.check()
}

fn freeze(seed: u64) -> Result<(), String> {
    let (mut scene, one) = publishing(seed);
    scene.world.cluster.machines[one].is_frozen = true;
    publish_everywhere(&mut scene);
    move_away(&mut scene, one);
    lasts(&mut scene, 1_000..15_000);
    scene.world.cluster.machines[one].is_frozen = false;
    scene.heal();
    scene.check()
}

/// Subscribers stay connected to a gateway that returns just after the site has adopted them.
fn adoption(seed: u64, absence: fn(&mut Scene, usize)) -> Result<(), String> {
    let mut scene = Scene::new(seed, false);
    let one = scene.rng.below(GATEWAYS as u64) as usize;
    let round_trip = Duration::from_millis(scene.rng.below(100));
    scene.world.cluster.machines[one].delays.round_trip = round_trip;
    scene.is_publishing = true;
    for _ in 0..3 {
        lasts(&mut scene, 2_000..4_000);
        absence(&mut scene, one);
    }
    scene.heal();
    scene.check()
}

fn frozen_for(scene: &mut Scene, one: usize, milliseconds: Range<u64>) {
    scene.world.cluster.machines[one].is_frozen = true;
    lasts(scene, milliseconds);
    scene.world.cluster.machines[one].is_frozen = false;
}

fn long_freeze(scene: &mut Scene, one: usize) {
    frozen_for(scene, one, 3_000..6_000);
}

/// The gateway is too busy to begin serving alone, but not for long enough to count as frozen.
fn busy_cut(scene: &mut Scene, one: usize) {
    scene.isolate(&[one]);
    lasts(scene, 1_900..2_300);
    frozen_for(scene, one, 900..1_200);
    scene.isolate(&[]);
}

#[test]
fn a_flapping_link_repeats_no_publish() {
    for_each_seed(4, flap);
}

#[test]
fn a_gateway_that_was_frozen_repeats_no_publish() {
    for_each_seed(3, freeze);
}

#[test]
fn a_publish_is_repeated_if_either_gateway_does_not_wait() {
    holds_only_with(Safeguard::LateWrites, || flap(3).is_ok());
    holds_only_with(Safeguard::StillHeld, || freeze(3).is_ok());
}

#[test]
fn a_publish_that_is_resent_elsewhere_and_released_during_a_cut_is_stored_once() {
    flap(43).unwrap();
}

#[test]
fn a_gateway_that_returns_after_an_adoption_repeats_no_delivery() {
    for_each_seed(4, |seed| adoption(seed, [busy_cut, long_freeze][seed as usize % 2]));
}

#[test]
fn a_delivery_is_repeated_if_the_returning_gateway_does_not_check() {
    holds_only_with(Safeguard::Adoptions, || adoption(3, busy_cut).is_ok());
    holds_only_with(Safeguard::Adoptions, || adoption(2, long_freeze).is_ok());
}
