//! Faults during which the site counts a gateway as offline, but which it survives without serving
//! alone. No merge then compares its publishes with the ones that were resent.

use super::interrupted::{lasts, move_away, publish_everywhere};
use super::scene::Scene;
use crate::delivery::Safeguard;
use crate::tests::safeguards::holds_only_with;
use crate::tests::seeds::for_each_seed;
use crate::tests::site::GATEWAYS;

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
