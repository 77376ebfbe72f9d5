//! Tests the promise LocalFirst: sites whose network fails, with devices on both sides.
//!
//! ```text
//! scene  the site and its faults      client  a device      checker  the promise
//! cases  single situations            interrupted  faults at each step of a merge or publish
//! brief  faults that end before the gateway serves alone      alarms  their commands
//! plant  commands, a shared subscription and ACLs      together  their promises across cuts
//! ```

mod alarms;
mod brief;
mod cases;
mod checker;
mod client;
mod interrupted;
mod plant;
mod scene;
mod together;

use super::seeds::for_each_seed;
use super::site::GATEWAYS;
use scene::Scene;

fn run(seed: u64) -> Result<(), String> {
    let mut scene = Scene::new(seed, !seed.is_multiple_of(3));
    if scene.rng.percent(40) {
        let (gateway, is_slow) = (scene.rng.below(3) as usize, scene.rng.percent(50));
        let offset_ms = if is_slow { -3 * 3_600_000 } else { 1_800_000 };
        scene.world.cluster.machines[gateway].clock_offset_ms = offset_ms;
        println!("the clock of gateway {gateway} is {offset_ms} ms ahead");
    }
    scene.passes_ms(1_000);
    scene.is_publishing = true;
    for _ in 0..3 {
        let healthy_ms = 1_000 + scene.rng.below(8_000) as i64;
        scene.passes_ms(healthy_ms);
        fail(&mut scene)?;
        scene.isolate(&[]);
    }
    scene.heal();
    scene.check()
}

fn fail(scene: &mut Scene) -> Result<(), String> {
    let one = scene.rng.below(GATEWAYS as u64) as usize;
    let (next, last) = ((one + 1) % GATEWAYS, (one + 2) % GATEWAYS);
    let kind = scene.rng.below(9);
    match kind {
        0..3 => scene.isolate(&[one]),
        3..5 => scene.isolate(&[one, next]),
        5 => scene.cut(&[(one, next), (one, last)]),
        6 => scene.cut(&[(next, one), (last, one)]),
        // The driver relays a single broken link once it has noticed the silence.
        7 => {
            scene.cut(&[(one, next), (next, one)]);
            scene.passes_ms(3_600);
            scene.cut(&[]);
        }
        // Flapping. Three seconds of silence are also what a new address causes.
        _ => {
            for gateways in [&[one][..], &[]].repeat(4) {
                scene.isolate(gateways);
                let lasts_ms = scene.rng.below(5_000) as i64;
                scene.passes_ms(lasts_ms);
            }
        }
    }
    // The gateways that remain need an election, which a cut-off gateway does not.
    scene.passes_ms(10_000);
    if kind < 8 {
        scene.check_local_control()?;
    }
    for _ in 0..scene.rng.below(5) {
        match scene.rng.percent(20) {
            true => scene.cut_power(one),
            false => scene.move_client(),
        }
        let lasts_ms = 500 + scene.rng.below(6_000) as i64;
        scene.passes_ms(lasts_ms);
    }
    Ok(())
}

#[test]
fn a_site_is_never_worse_than_a_single_gateway() {
    for_each_seed(4, run);
}

#[test]
fn a_moved_subscriber_gets_nothing_twice_if_its_former_gateway_merges_first() {
    run(8).unwrap();
}

#[test]
fn a_power_cut_during_a_cut_does_not_make_a_subscription_look_newer() {
    run(30).unwrap();
}
