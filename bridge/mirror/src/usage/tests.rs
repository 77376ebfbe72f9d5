//! Tests of the ledger on simulated clocks, traffic and restarts.

use weir_protocol::rng::Rng;

use super::CONNECT_BYTES;
use super::calendar::{MONTH_MS_MAX, month_of, start_of};
use super::ledger::{Admission, MonthlyUsage, Stage, cost};
use super::limits::Budgets;
use crate::settings::{Route, Uplink};

const DAY: i64 = 86_400;
const MB: u64 = 1_000_000;
const JANUARY_2027: i32 = 2027 * 12;

/// A gateway whose store is one value, and a modem that counts what was really sent.
struct World {
    routes: Vec<Route>,
    ledger: MonthlyUsage,
    stored: Vec<u8>,
    starts: u64,
    saves: u64,
    now_s: i64,
    modem: Vec<u64>,
}

impl World {
    fn new(routes: Vec<Route>, now_s: i64) -> World {
        let (ledger, modem) = (MonthlyUsage::new(&routes, 0), vec![0; routes.len()]);
        let mut world =
            World { routes, ledger, stored: Vec::new(), starts: 0, saves: 0, now_s, modem };
        world.crash();
        world
    }

    /// One route with a budget of 10 MB, on the tenth day of January 2027.
    fn single() -> World {
        World::new(vec![Route { bytes_per_month: 10 * MB, ..route("a", 0, 0) }], day(0, 10))
    }

    fn crash(&mut self) {
        self.starts += 1;
        self.ledger = MonthlyUsage::new(&self.routes, self.starts);
        self.ledger.advance(self.now_s, 0);
        self.ledger.adopt(&self.stored);
    }

    fn restart(&mut self) {
        self.stored = self.ledger.exact_snapshot().encode();
        self.crash();
    }

    fn tick(&mut self, now_s: i64, elapsed_ms: u64) {
        self.now_s = now_s;
        self.ledger.advance(now_s, elapsed_ms);
        if self.ledger.must_save() {
            let snapshot = self.ledger.snapshot();
            (self.stored, self.saves) = (snapshot.encode(), self.saves + 1);
            self.ledger.saved(&snapshot);
            assert!(!self.ledger.must_save());
        }
    }

    /// Requests `estimate` bytes and then uses `bytes`. Returns whether that was allowed.
    fn transfer(&mut self, route: usize, estimate: u64, bytes: u64) -> bool {
        self.ledger.set_connected(route, true);
        let admission = self.ledger.admit(route, estimate);
        assert_ne!(admission, Admission::Wait);
        self.ledger.set_connected(route, admission != Admission::Stop);
        if admission != Admission::Send {
            self.tick(self.now_s, 0);
        }
        if admission != Admission::Stop {
            self.ledger.add(route, bytes);
            self.modem[route] += bytes;
            self.ledger.release(route);
        }
        admission != Admission::Stop
    }

    fn send(&mut self, route: usize, requested: u64) -> bool {
        let load = requested.min(self.ledger.transfer_bytes(route));
        self.transfer(route, cost(load), load + load / 17 + 1_500)
    }

    /// Sends as much as the budget allows while the clock shows `now_s`, in whole megabytes.
    fn drain_at(&mut self, now_s: i64) -> u64 {
        self.tick(now_s, 1_000);
        self.restart();
        let before = self.modem[0];
        while self.send(0, MB) {}
        (self.modem[0] - before + MB / 2) / MB
    }
}

fn route(name: &str, priority: i32, uplink_bytes: u64) -> Route {
    let uplink = Uplink { bytes_per_month: uplink_bytes, ..Uplink::default() };
    Route { name: name.into(), priority, uplink, ..Route::default() }
}

/// A day of the month that is `months` after January 2027.
fn day(months: i32, day: i64) -> i64 {
    start_of(JANUARY_2027 + months, 1) + (day - 1) * DAY
}

#[test]
fn budgets_hold_within_one_percent_over_100_months_with_restarts() {
    for seed in 1..=2 {
        let mut rng = Rng::new(seed);
        let (budget, first_day) = (20 * MB * seed * seed, [1, 28][seed as usize - 1]);
        let mut routes = vec![route("bulk", 0, budget), route("alarms", 9, budget)];
        routes.push(Route { bytes_per_month: budget / 4, ..route("capped", 9, budget) });
        routes.iter_mut().for_each(|route| route.uplink.month_starts_on = first_day);
        let mut world = World::new(routes, start_of(JANUARY_2027, first_day));
        for month in JANUARY_2027..JANUARY_2027 + 100 {
            (world.modem, world.saves) = (vec![0; 3], 0);
            let (start, end) = (start_of(month, first_day), start_of(month + 1, first_day));
            let hours = (end - start) as u64 / 3_600;
            let crashes = [rng.below(hours), rng.below(hours), rng.below(hours)];
            for hour in 0..hours {
                let now_s = start + hour as i64 * 3_600;
                let is_first = month == JANUARY_2027 && hour == 0;
                world.tick(now_s, if is_first { 0 } else { 3_600_000 });
                for route in 0..3 {
                    let before: u64 = world.modem.iter().sum();
                    // A failed attempt to connect, then a transfer that may need resending.
                    if rng.percent(5) {
                        world.transfer(route, CONNECT_BYTES, rng.below(CONNECT_BYTES));
                    }
                    let requested = rng.below(budget / 400);
                    let is_sent = world.send(route, requested);
                    if rng.percent(5) {
                        world.send(route, requested);
                    }
                    assert!(!is_sent || route > 0 || before < budget / 10 * 8, "seed {seed}");
                }
                if crashes.contains(&hour) {
                    // The board starts without a clock.
                    world.now_s = 60;
                    world.crash();
                    assert!(world.ledger.used(0).all >= world.modem.iter().sum(), "seed {seed}");
                } else if rng.percent(1) {
                    world.restart();
                }
            }
            let (all, capped) = (world.modem.iter().sum::<u64>(), world.modem[2]);
            let context = format!("seed {seed}, month {month}: {:?}", world.modem);
            assert!((budget / 100 * 99..=budget).contains(&all), "{context}");
            assert!((budget / 400 * 99..=budget / 4).contains(&capped), "{context}");
            assert!(world.saves < 4_000, "{} saves, {context}", world.saves);
        }
    }
}

#[test]
fn a_crash_loop_cannot_exceed_the_budget() {
    let mut world = World::single();
    while world.send(0, 5_000) {
        world.crash();
    }
    assert!((5 * MB..=10 * MB).contains(&world.modem[0]), "{:?}", world.modem);
}

#[test]
fn the_uplink_budget_gives_way_by_priority() {
    let mut routes: Vec<Route> = [-5, 0, 0, 70].map(|priority| route("r", priority, 1_000)).into();
    let stops = |routes: &[Route]| -> Vec<_> {
        routes.iter().map(|route| Budgets::of(route, routes).shared).collect()
    };
    assert_eq!(stops(&routes), [800, 900, 900, 1_000].map(Some));
    assert_eq!(stops(&routes[1..3]), [Some(1_000); 2]);
    routes[3].ignore_budget = true;
    assert_eq!(stops(&routes), [Some(800), Some(900), Some(900), None]);
}

#[test]
fn a_route_batches_then_stops_until_its_budget_is_raised() {
    let mut world = World::single();
    let mut stages = vec![world.ledger.stage(0)];
    while world.send(0, MB) {
        stages.push(world.ledger.stage(0));
    }
    world.crash();
    stages.push(world.ledger.stage(0));
    stages.dedup();
    assert_eq!(stages, [Stage::Normal, Stage::Saving, Stage::Stopped]);
    world.routes[0].bytes_per_month = 13 * MB;
    assert_eq!(world.drain_at(day(0, 11)), 3);
}

#[test]
fn two_routes_cannot_both_claim_the_rest_and_a_renamed_one_still_counts() {
    let mut world = World::new(vec![route("a", 0, MB), route("b", 0, MB)], day(0, 1));
    assert_eq!(world.ledger.admit(0, 600_000), Admission::SaveFirst);
    assert_eq!(world.ledger.admit(1, 600_000), Admission::Wait);
    world.ledger.add(0, 600_000);
    world.routes[0].name = "c".into();
    world.restart();
    assert_eq!(world.ledger.admit(0, 600_000), Admission::Stop);
}

#[test]
fn a_gateway_that_was_replaced_continues_from_its_successor() {
    let mut world = World::single();
    world.send(0, 10_000);
    let mut frozen = std::mem::replace(&mut world.ledger, MonthlyUsage::new(&[], 0));
    world.crash();
    while world.send(0, MB) {}
    frozen.adopt(&world.stored);
    assert_eq!(frozen.stage(0), Stage::Stopped);
}

#[test]
fn wrong_clocks_neither_block_a_route_nor_renew_its_budget() {
    // Each step is the clock's reading, and the megabytes that may then be sent.
    let check = |steps: &[(i64, u64)]| {
        let mut world = World::single();
        assert_eq!(world.drain_at(day(0, 10)), 10);
        let sent: Vec<_> = steps.iter().map(|(at, _)| (*at, world.drain_at(*at))).collect();
        assert_eq!(sent, steps);
    };
    let (now, next) = (day(0, 11), day(1, 1));
    check(&[(0, 0), (now, 0), (i64::MAX, 0), (-1, 0), (next, 10)]);
    check(&[(day(-1, 31), 0), (now, 0), (next, 10), (now, 0), (next, 0)]);
    check(&[(day(-6, 1), 0), (now, 0), (day(-6, 1), 0), (next, 10)]);
    check(&[(day(200, 1), 0), (now, 0), (day(900, 1), 0), (now, 0), (next, 10)]);
    check(&[(day(5, 1), 10), (now, 0), (day(5, 1), 0), (day(9, 1), 0), (now, 0), (next, 10)]);
    // The gateway really was switched off.
    check(&[(day(5, 1), 10), (day(6, 1), 10), (day(9, 1), 10)]);
    check(&[(day(30, 9), 0), (day(31, 1), 10), (day(32, 1), 10)]);

    let mut world = World::new(World::single().routes, day(500, 1));
    assert_eq!([day(500, 1), now, next].map(|at| world.drain_at(at)), [10, 0, 10]);
}

#[test]
fn running_time_ends_a_month_across_power_cuts() {
    for clock in [0, day(0, 10), day(-9, 1)] {
        let mut world = World::single();
        assert_eq!(world.drain_at(day(0, 10)), 10);
        for _ in 0..31 {
            assert_eq!(world.ledger.stage(0), Stage::Stopped);
            world.tick(clock, MONTH_MS_MAX / 31);
            world.crash();
        }
        assert_eq!(world.drain_at(clock), 10);
        assert_eq!(world.drain_at(day(1, 12)), 0, "the clock catches up with the same month");
    }
}

#[test]
fn moving_the_first_day_keeps_the_count() {
    let mut world = World::single();
    assert_eq!(world.drain_at(day(0, 10)), 10);
    for first_day in [15, 5] {
        world.routes[0].uplink.month_starts_on = first_day;
        assert_eq!(world.drain_at(day(0, 10)), 0);
    }
    assert_eq!([day(1, 4), day(1, 5)].map(|at| world.drain_at(at)), [0, 10]);
    assert_eq!(month_of(day(0, 4), 5), Some(JANUARY_2027 - 1));
}

#[test]
fn a_route_without_a_budget_has_a_forecast_and_forces_no_save() {
    let mut world = World::new(vec![route("a", 0, 0)], day(0, 11));
    world.transfer(0, 0, 2 * MB);
    world.tick(day(0, 13), 2 * DAY as u64 * 1_000);
    let month = world.ledger.route_status(0);
    assert_eq!((month.bytes, month.budget_bytes), (2 * MB, None));
    assert!(month.forecast_bytes.is_some_and(|bytes| bytes.abs_diff(21 * MB) < 9), "{month:?}");
    world.tick(0, DAY as u64 * 1_000);
    assert_eq!(world.saves, 0);
}

#[test]
fn version_1_is_read_and_other_values_are_ignored() {
    // Writer 7; January 2027 from day 1; route "a" has 300 bytes and was stopped by 10 MB.
    let stored = b"\x01\x07\x01\x01\x88\xfc\x02\0\0\0\0\
                   \x01\x01a\xac\x02\0\x01\x01\x80\xad\xe2\x04\0\0";
    let mut world = World::single();
    for end in 0..stored.len() {
        world.ledger.adopt(&stored[..end]);
    }
    world.ledger.adopt(&[&[2], &stored[1..]].concat());
    assert_eq!(world.ledger.used(0).all, 0);
    world.ledger.adopt(stored);
    assert_eq!((world.ledger.used(0).route, world.ledger.stage(0)), (300, Stage::Stopped));
    assert_eq!(world.drain_at(day(1, 1)), 10);
}
