//! Cuts together with commands, a shared subscription and ACLs: the checkers CommandsOnce, Complete
//! and DeniedEverywhere.

use super::client::Client;
use super::plant::{COMMANDS, DENIED, EXPIRY_SECONDS, Plant};
use super::scene::Scene;
use crate::delivery::Safeguard;
use crate::tests::seeds::for_each_seed;
use crate::tests::site::GATEWAYS;
use crate::tests::world::{header, text_of};
use std::collections::{BTreeMap, BTreeSet};
use weir_client::{OwnedRecord, headers};

/// Clients read their sockets at least this often.
const POLLED_WITHIN_MS: i64 = 100;

/// After a merge, a group drops its former members, and then moves what bob may not read.
const SHARED_WITHIN_SECONDS: usize = 30;

fn run(seed: u64, faults: impl Fn(&mut Scene) -> Result<(), String>) -> Result<(), String> {
    let mut scene = Scene::with_plant(seed, !seed.is_multiple_of(3));
    scene.is_publishing = true;
    faults(&mut scene)?;
    scene.heal();
    for _ in 0..SHARED_WITHIN_SECONDS {
        if check_shared(&scene).is_ok() {
            break;
        }
        println!("the workers are behind: {:?}", check_shared(&scene));
        scene.passes_ms(1_000);
    }
    let shared = check_shared(&scene);
    let plant = scene.plant.take().expect("the scene has one");
    let commands = scene.world.records(COMMANDS);
    check_denials(&mut scene, &plant).map_err(|why| format!("DeniedEverywhere: {why}"))?;
    for valve in &plant.valves {
        check_once(valve, &commands, &plant).map_err(|why| format!("CommandsOnce: {why}"))?;
    }
    shared
        .and(check_complete(&scene, &plant, &commands))
        .map_err(|why| format!("Complete: {why}"))?;
    scene.check()
}

fn check_denials(scene: &mut Scene, plant: &Plant) -> Result<(), String> {
    let is_bobs = |it: &OwnedRecord| header(it, headers::USER).is_some();
    let has_stored = scene.world.records("sensors").iter().any(is_bobs);
    let heard = scene.subscribers.iter().flat_map(|it| &it.got).find(|it| it.0.ends_with("forged"));
    if has_stored || heard.is_some() {
        return Err("a publish of bob's has been stored or delivered".into());
    }
    let denied = [&Scene::topic(DENIED, ""), "valve/"];
    let mut got = plant.bob.got.iter().chain(&plant.workers[DENIED].got);
    let leak = got.find(|it| denied.iter().any(|prefix| it.0.starts_with(prefix)));
    leak.map_or(Ok(()), |message| Err(format!("bob has got {message:?}")))
}

/// No command comes more often than its producer has written it, and none after its expiry.
fn check_once(valve: &Client, commands: &[OwnedRecord], plant: &Plant) -> Result<(), String> {
    let name = &valve.name;
    let mut earlier: BTreeMap<&str, (usize, (usize, i64))> = BTreeMap::new();
    for ((_, payload, _), &(gateway, at_ms)) in valve.got.iter().zip(&valve.got_at) {
        let mut copies = commands.iter().filter(|it| text_of(it.value.as_ref()) == *payload);
        let first =
            copies.next().ok_or(format!("{name} has got {payload}, which is not stored"))?;
        let age_ms = at_ms - first.timestamp;
        if expires(first) && age_ms > EXPIRY_SECONDS * 1_000 + POLLED_WITHIN_MS {
            return Err(format!("{name} has got command {payload} after {age_ms} ms"));
        }
        let (count, last) = earlier.entry(payload).or_insert((0, (gateway, at_ms)));
        // During a cut, a device that moves to the other side can get a command again there.
        let was_cut = plant.cut_times.iter().any(|cut_ms| (last.1..=at_ms).contains(cut_ms));
        *count += usize::from(gateway == last.0 || !was_cut);
        if *count > 1 + copies.count() {
            return Err(format!("{name} has got {payload} at {last:?} and {:?}", (gateway, at_ms)));
        }
        *last = (gateway, at_ms);
    }
    Ok(())
}

fn check_complete(scene: &Scene, plant: &Plant, commands: &[OwnedRecord]) -> Result<(), String> {
    let lasting = commands.iter().filter(|it| !expires(it)).map(|it| text_of(it.value.as_ref()));
    let wanted = without_repeats(lasting);
    if wanted.is_empty() {
        return Err("no command was written".into());
    }
    for valve in plant.valves.iter().filter(|it| !it.is_clean) {
        let got = valve.got.iter().map(|it| it.1.clone()).filter(|it| wanted.contains(it));
        let got = without_repeats(got);
        if got != wanted {
            return Err(format!("{} has got the commands {got:?} of {wanted:?}", valve.name));
        }
    }
    let mut allowed = (0..GATEWAYS).filter(|at| *at != DENIED);
    allowed.try_for_each(|at| scene.check_heard(at, &plant.bob, true))
}

/// Some worker has got each acknowledged message of the fixed sensors.
fn check_shared(scene: &Scene) -> Result<(), String> {
    let got = scene.plant.iter().flat_map(|it| &it.workers).flat_map(|it| &it.got);
    let got: BTreeSet<_> = got.map(|it| (&it.0, it.1.parse::<usize>().unwrap())).collect();
    let published = scene.sensors[..GATEWAYS].iter().flat_map(|it| it.published.iter().enumerate());
    let missing: Vec<_> = published
        .filter(|(index, it)| it.is_acknowledged && !got.contains(&(&it.topic, *index)))
        .map(|(index, it)| (&it.topic, index, &it.sent))
        .collect();
    if missing.is_empty() { Ok(()) } else { Err(format!("no worker has got {missing:?}")) }
}

fn expires(command: &OwnedRecord) -> bool {
    header(command, headers::EXPIRY).is_some()
}

fn without_repeats(payloads: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    payloads.filter(|it| seen.insert(it.clone())).collect()
}

fn random_faults(scene: &mut Scene) -> Result<(), String> {
    for _ in 0..2 {
        let healthy_ms = 3_000 + scene.rng.below(6_000) as i64;
        scene.passes_ms(healthy_ms);
        match scene.rng.below(4 * GATEWAYS as u64) as usize {
            gateway @ ..GATEWAYS => scene.cut_power(gateway),
            _ => super::fail(scene)?,
        }
        scene.isolate(&[]);
    }
    Ok(())
}

fn one_power_cut(scene: &mut Scene) -> Result<(), String> {
    scene.passes_ms(4_000);
    scene.cut_power(2);
    Ok(())
}

fn one_cut(scene: &mut Scene) -> Result<(), String> {
    scene.passes_ms(2_000);
    scene.isolate(&[DENIED]);
    scene.passes_ms(10_000);
    Ok(())
}

/// Searches for a seed in which a checker notices that a safeguard is missing.
fn must_find(safeguard: Safeguard, faults: fn(&mut Scene) -> Result<(), String>, message: &str) {
    Safeguard::remove(Some(safeguard));
    let is_found = (1..10).any(|seed| run(seed, faults).is_err_and(|it| it.starts_with(message)));
    Safeguard::remove(None);
    assert!(is_found, "{safeguard:?} is not missed");
}

#[test]
fn commands_shared_subscriptions_and_acls_keep_their_promises_across_cuts() {
    for_each_seed(2, |seed| run(seed, random_faults));
}

#[test]
fn they_keep_their_promises_across_reloads_before_during_and_after_cuts() {
    let faults = |scene: &mut Scene| {
        scene.is_reloading = true;
        random_faults(scene)
    };
    for_each_seed(2, |seed| run(seed, faults));
}

#[test]
fn a_resent_qos_1_state_does_not_replace_the_qos_2_state_that_followed_it() {
    run(3, random_faults).unwrap();
}

#[test]
fn a_power_cut_during_a_cut_does_not_let_older_messages_follow_those_that_were_heard() {
    run(10, random_faults).unwrap();
}

#[test]
fn commands_once_notices_a_repeated_and_a_late_command() {
    must_find(Safeguard::Journal, one_power_cut, "CommandsOnce");
    must_find(Safeguard::Expiry, one_cut, "CommandsOnce");
}

#[test]
fn complete_notices_a_message_that_no_member_of_a_shared_subscription_gets() {
    must_find(Safeguard::Untaken, one_cut, "Complete: no worker");
}

#[test]
fn denied_everywhere_notices_a_forbidden_delivery() {
    must_find(Safeguard::Receive, one_cut, "DeniedEverywhere");
}

#[test]
fn the_scenes_of_the_mutations_pass_without_them() {
    assert_eq!((run(1, one_cut), run(1, one_power_cut)), (Ok(()), Ok(())));
}
