//! Runs the agents of a site in simulated time, with faults, and checks NeverLockedOut.
//!
//! ```text
//! world    the site, the centre and the faults      board    a card, its boots and its updater
//! orders   good and harmful orders                  gateway  one run of the process
//! checker  NeverLockedOut                           enrolment  a new card and its certificates
//! ```
//!
//! The machine, its performer, the layers and their files, the reporter and the nodes are the real
//! ones. The centre is the simulated one of `weir-client`. Mirrors, queries and the updater are
//! stand-ins; `tests/fleet/orders` and `board_image` run the real ones.
//!
//! `SIM_SEED=` repeats one seed, `SIM_RUNS=` sets how many run, and `SIM_FROM=` the first one.
//! `SIM_LOG=info` prints the gateways' log.

mod board;
mod checker;
mod enrolment;
mod gateway;
mod orders;
mod world;

pub use orders::public_key;

use checker::SETTLED_MS;
use gateway::Sabotage;
use orders::{Harm, Part};
use weir_protocol::rng::Rng;
use world::{Fault, PowerCut, Scenario, World};

fn is_long() -> bool {
    std::env::var_os("WEIR_TESTS_LONG").is_some()
}

fn one_order(gateways: usize, parts: &[Part]) -> Scenario {
    Scenario { gateways, orders: vec![(0, parts.into())], ..Scenario::default() }
}

/// Cuts the power after the first action that changes anything, then after the second, and so on.
fn cut_after_every_action(gateways: usize, parts: &[Part], is_whole_site: bool) {
    for actions in 1.. {
        let cuts = vec![PowerCut { actions, is_whole_site }];
        let scenario = Scenario { cuts, ..one_order(gateways, parts) };
        let cuts = World::run(&scenario).unwrap_or_else(|why| panic!("{why}\nin {scenario:?}"));
        if cuts == 0 {
            return assert!(actions > 1, "{parts:?} took no action");
        }
    }
}

#[test]
fn one_gateway_survives_a_power_cut_after_every_action() {
    for part in Part::ALL {
        cut_after_every_action(1, &[part], true);
    }
    cut_after_every_action(1, &Part::GOOD_CHANGES, true);
}

#[test]
fn three_gateways_survive_a_power_cut_after_every_action() {
    if !is_long() {
        return cut_after_every_action(3, &[Part::SETTINGS], false);
    }
    for is_whole_site in [false, true] {
        Part::ALL.iter().for_each(|part| cut_after_every_action(3, &[*part], is_whole_site));
        cut_after_every_action(3, &Part::GOOD_CHANGES, is_whole_site);
    }
}

#[test]
fn no_site_is_locked_out_by_random_orders_and_faults() {
    weir_cluster::seeds::check_in_parallel(if is_long() { 1_000 } else { 50 }, |seed| {
        let scenario = random(&mut Rng::new(seed));
        World::run(&scenario).err().map(|why| format!("SIM_SEED={seed}: {why}\nin {scenario:?}"))
    });
}

#[test]
fn settings_that_return_during_the_trial_of_their_queries_are_tried() {
    let harmful = Part::Settings { harm: Some(Harm::CutsLink), restarts: false };
    let invalid = Part::Release(Some(Harm::Invalid));
    let orders = vec![(0, vec![harmful, Part::QUERIES]), (0, vec![harmful, invalid])];
    World::run(&Scenario { gateways: 1, orders, ..Scenario::default() }).unwrap();
}

#[test]
fn restarts_for_a_later_order_are_not_held_against_queries() {
    let releases = [None, Some(Harm::CutsLink), Some(Harm::Hangs)].map(Part::Release);
    for later in releases.into_iter().chain([Part::Restart]) {
        let orders = vec![(0, vec![Part::QUERIES]), (2_300, vec![later])];
        let cuts = vec![PowerCut { actions: 1, is_whole_site: true }; 2];
        let scenario = Scenario { gateways: 1, orders, cuts, ..Scenario::default() };
        World::run(&scenario).unwrap_or_else(|why| panic!("{why}\nin {scenario:?}"));
    }
}

#[test]
fn pending_queries_do_not_excuse_a_misspelt_topic() {
    let misspelt = Part::Settings { harm: Some(Harm::SelectsNoTopic), restarts: false };
    World::run(&one_order(1, &[misspelt, Part::QUERIES])).unwrap();
}

#[test]
fn a_new_card_with_a_late_sensor_ends_up_with_the_last_good_order() {
    let failing =
        [Part::UNMIRRORED, Part::Queries(Some(Harm::Invalid))].map(|it| (5_000, vec![it]));
    let orders = [(0, vec![Part::SETTINGS, Part::QUERIES])].into_iter().chain(failing).collect();
    let faults = vec![(SETTLED_MS..SETTLED_MS + 20_000, Fault::NewCard)];
    let scenario = Scenario { gateways: 1, orders, faults, has_rival: true, ..Scenario::default() };
    World::run(&scenario).unwrap();
}

#[test]
fn the_checker_finds_each_sabotage() {
    let settings = |harm| Part::Settings { harm: Some(harm), restarts: true };
    for (sabotage, part, finding) in [
        (Sabotage::KeepsUnproven, settings(Harm::CutsLink), "has kept harmful"),
        (Sabotage::IgnoresDevices, settings(Harm::LocksOut), "has kept harmful"),
        (Sabotage::HasNoGuard, settings(Harm::Hangs), "does not serve"),
        (Sabotage::ConfirmsBlindly, Part::Release(Some(Harm::CutsLink)), "kept"),
        (Sabotage::SkipsUndo, Part::Queries(Some(Harm::Fails)), "its queries"),
        (Sabotage::SkipsTurn, Part::Restart, "turn"),
    ] {
        let gateways = if sabotage == Sabotage::SkipsTurn { 3 } else { 1 };
        let scenario = Scenario { sabotage: Some(sabotage), ..one_order(gateways, &[part]) };
        let why = World::run(&scenario).expect_err("the sabotage goes unnoticed");
        assert!(why.starts_with("NeverLockedOut") && why.contains(finding), "{sabotage:?}: {why}");
    }
}

fn random(rng: &mut Rng) -> Scenario {
    let gateways = if rng.percent(20) { 3 } else { 1 };
    let mut scenario = Scenario { gateways, is_eager: rng.percent(10), ..Scenario::default() };
    scenario.has_rival = rng.percent(25);
    for _ in 0..=rng.below(3) {
        let mut parts = Vec::<Part>::new();
        for _ in 0..=rng.below(2) {
            let part = Part::ALL[rng.below(Part::ALL.len() as u64) as usize];
            if parts.iter().all(|other| other.can_join(part)) {
                parts.push(part);
            }
        }
        scenario.orders.push((rng.below(6_000), parts));
    }
    scenario.orders.sort_by_key(|(at_ms, _)| *at_ms);
    for _ in 0..rng.below(4) {
        let actions = 1 + rng.below(8 * gateways as u64);
        scenario.cuts.push(PowerCut { actions, is_whole_site: rng.percent(30) });
    }
    for _ in 0..rng.below(3) {
        let gateway = rng.below(gateways as u64) as usize;
        let fault = match rng.below(8) {
            0 | 1 => Fault::LinkDown,
            2 => Fault::PowerOff(gateway),
            3 if gateways == 1 => Fault::NewCard,
            3 => Fault::Isolated(gateway),
            4 => Fault::PortTaken(gateway),
            5 => Fault::CardFull(gateway),
            6 => Fault::LosesResponse,
            _ => Fault::WrongClock(gateway, (rng.below(21) as i64 - 10) * 31_536_000_000),
        };
        // A new card cannot tell whether a topic is meant to stay unmirrored, unless the old one
        // has.
        let needs_note = scenario.orders.iter().any(|(_, it)| it.contains(&Part::UNMIRRORED));
        let is_late = fault == Fault::NewCard && (needs_note || rng.percent(50));
        let from_ms = rng.below(8_000) + if is_late { SETTLED_MS } else { 0 };
        // The others skip a gateway that is absent for 30 seconds.
        let lasts_ms = if gateways > 1 && rng.percent(25) { 40_000 } else { rng.below(7_000) };
        scenario.faults.push((from_ms..from_ms + lasts_ms, fault));
    }
    scenario
}
