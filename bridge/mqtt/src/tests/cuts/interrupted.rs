//! Faults that strike between two steps of a publish or of a merge, where random times hardly ever
//! fall.

use super::client::Client;
use super::scene::Scene;
use crate::tests::seeds::for_each_seed;
use crate::tests::site::GATEWAYS;
use crate::tests::world::World;
use std::time::Duration;
use weir_net::incidents::Incidents;

/// More rounds than a QoS 2 publish takes, and than a merge does.
const PUBLISH_ROUNDS: u64 = 16;
const MERGE_ROUNDS: u64 = 220;
const LAST_PASS_ROUNDS: u64 = 40;

fn run(seed: u64) -> Result<(), String> {
    let mut scene = Scene::new(seed, seed.is_multiple_of(3));
    let one = scene.rng.below(GATEWAYS as u64) as usize;
    scene.gather_at(one);
    scene.passes_ms(1_000);
    publish_everywhere(&mut scene);
    scene.passes_ms(500);

    publish_everywhere(&mut scene);
    scene.passes_rounds(PUBLISH_ROUNDS);
    let loses_power = scene.rng.percent(40);
    scene.isolate(&[one]);
    if loses_power {
        scene.cut_power(one);
    }
    lasts(&mut scene, 2_500..12_000);
    if scene.rng.percent(70) {
        scene.gather_at(one);
        scene.passes_ms(500);
    }
    publish_everywhere(&mut scene);
    lasts(&mut scene, 0..300);

    scene.isolate(&[]);
    if scene.rng.percent(30) {
        move_away(&mut scene, one);
    }
    scene.world.wait_closely(Duration::from_secs(10), |world| {
        world.serves(one) && world.gateway(one).status().cut.is_none_or(|cut| cut.merging)
    });
    scene.passes_rounds(MERGE_ROUNDS);
    match scene.rng.below(4) {
        0 => {}
        1 => scene.cut_power(one),
        _ => scene.isolate(&[one]),
    }
    move_away(&mut scene, one);
    lasts(&mut scene, 500..15_000);
    publish_everywhere(&mut scene);
    scene.heal();
    scene.check()
}

/// The mobile clients leave a gateway while it finishes its merge, and go on publishing at once.
fn move_as_the_merge_ends(seed: u64) -> Result<(), String> {
    leave_merging_gateway(Scene::new(seed, true))
}

fn leave_merging_gateway(mut scene: Scene) -> Result<(), String> {
    let one = scene.rng.below(GATEWAYS as u64) as usize;
    scene.gather_at(one);
    scene.passes_ms(1_000);
    publish_everywhere(&mut scene);
    scene.isolate(&[one]);
    for _ in 0..2 {
        scene.passes_ms(6_000);
        publish_everywhere(&mut scene);
    }
    scene.passes_ms(500);

    scene.isolate(&[]);
    let finishes = |world: &mut World| world.gateway(one).finishes_merge();
    assert!(scene.world.wait_closely(Duration::from_secs(20), finishes));
    scene.passes_rounds(LAST_PASS_ROUNDS);
    move_away(&mut scene, one);
    for _ in 0..2 * LAST_PASS_ROUNDS {
        publish_everywhere(&mut scene);
        scene.passes_rounds(3);
    }
    scene.heal();
    scene.check()
}

pub(super) fn publish_everywhere(scene: &mut Scene) {
    for (at, sensor) in scene.sensors.iter_mut().enumerate() {
        let retain = scene.rng.percent(30);
        let topic = Scene::topic(at, if retain { "state" } else { "reading" });
        sensor.publish(&mut scene.world, &topic, 2, retain);
    }
}

pub(super) fn move_away(scene: &mut Scene, from: usize) {
    let other = (from + 1 + scene.rng.below(2) as usize) % GATEWAYS;
    scene.gather_at(other);
}

pub(super) fn lasts(scene: &mut Scene, milliseconds: std::ops::Range<u64>) {
    let time = milliseconds.start + scene.rng.below(milliseconds.end - milliseconds.start);
    scene.passes_ms(time as i64);
}

#[test]
fn a_fault_at_any_step_of_a_publish_or_a_merge_loses_and_repeats_nothing() {
    for_each_seed(6, run);
}

#[test]
fn a_client_that_moves_while_its_gateway_wins_the_session_back_repeats_nothing() {
    [13, 25, 28].into_iter().try_for_each(move_as_the_merge_ends).unwrap();
    for_each_seed(3, move_as_the_merge_ends);
}

#[test]
fn repeats_for_more_subscribers_than_a_merged_message_lists_are_reported() {
    let repeats_anything = |seed| {
        let mut scene = Scene::new(seed, true);
        let crowd = (0..35).map(|at| Client::new(&format!("crowd-{at}"), Some(("fixed/#", 2))));
        scene.subscribers.extend(crowd);
        scene.until("the crowd is ready", |it| it.subscribers.iter().all(|it| it.is_subscribed));
        let before = Incidents::so_far().repeats.count;
        let Err(why) = leave_merging_gateway(scene) else { return false };
        assert!(why.contains("has got") && why.ends_with("twice"), "{why}");
        assert!(Incidents::so_far().repeats.count > before, "not reported: {why}");
        true
    };
    assert!((1..20).any(repeats_anything));
}

#[test]
fn a_stored_session_owes_no_retained_messages_once_it_has_been_sent_them() {
    move_as_the_merge_ends(1).unwrap();
}

#[test]
fn a_resend_is_not_delivered_again_if_only_its_entry_reached_the_site() {
    run(3).unwrap();
}

#[test]
fn a_resend_at_another_gateway_during_the_merge_is_delivered_once() {
    run(22).unwrap();
}

#[test]
fn a_session_that_was_on_its_way_when_the_cut_began_is_kept() {
    run(66).unwrap();
}

#[test]
fn a_publish_that_was_half_stored_when_the_cut_began_is_completed_once_after_a_power_cut() {
    [110, 118].into_iter().try_for_each(run).unwrap();
}

#[test]
fn a_moved_session_does_not_reuse_the_packet_identifiers_of_a_copy() {
    run(387).unwrap();
}
