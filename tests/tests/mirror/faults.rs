//! A strict route and a live-first route copy the same records through seeded faults.

use crate::mirror::way::{TOPIC, Way};
use std::thread;
use std::time::{Duration, Instant};
use weir_mirror::{RouteStatus, State};
use weir_protocol::rng::Rng;
use weir_tests::numbered::{client, create, produce_range};
use weir_tests::{long, say};

const PARTITIONS: i32 = 4;
const STRICT: &str = "strict";
const LIVE: &str = "live";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    KillGateway,
    Cut,
    Outage,
    BlackHole,
    LostResponses,
    Delay,
    Throttle,
    KillCentre,
}

pub fn each_record_arrives_once_and_in_order(mut way: Way) {
    let seed = std::env::var("MIRROR_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::new(seed);
    let (faults, per_fault) = if long() { (50, 5_000) } else { (8, 1_200) };
    let live = way.section(LIVE, TOPIC, "order = 'live-first'");
    way.start_with(&(way.section(STRICT, TOPIC, "") + &live));
    smol::block_on(create(&way.from, TOPIC, PARTITIONS));
    let start = Instant::now();
    let mut count = 0;
    for fault in draw(&mut rng, faults) {
        println!("seed {seed}: {fault:?} at record {count}");
        let (from, numbers) = (client(&way.gateway.bootstrap()), count..count + per_fault);
        // About a second of records, so that the fault strikes in the middle of them.
        let pause = Duration::from_secs(100) / per_fault;
        let produce = move || {
            thread::spawn(move || {
                smol::block_on(produce_range(&from, TOPIC, PARTITIONS, numbers, pause));
            })
        };
        inflict(&mut way, fault, &mut rng, produce);
        count += per_fault;
        wait_for_progress(&way, count - per_fault);
    }
    let mut overtaken = 0;
    for partition in 0..PARTITIONS {
        assert_eq!(way.check_lanes(STRICT, partition, count).backfill.len(), 0);
        overtaken += way.check_lanes(LIVE, partition, count).backfill.len();
    }
    assert!(overtaken > 0, "no outage has made the live-first route split");
    for route in [STRICT, LIVE] {
        assert_eq!(way.route(route).gaps, 0);
        way.check_no_lag(route);
    }
    say(&format!(
        "{} records passed through {faults} faults on each of two routes in {} s; the live-first \
         route backfilled {overtaken}",
        count * PARTITIONS as u32,
        start.elapsed().as_secs()
    ));
}

/// Shuffles rounds of all faults. The centre is killed last in each round, because that must wait
/// for the other scenarios.
fn draw(rng: &mut Rng, count: usize) -> Vec<Fault> {
    use Fault::*;
    let mut faults = Vec::new();
    while faults.len() < count {
        let mut round = vec![KillGateway, Cut, Outage, BlackHole, LostResponses, Delay, Throttle];
        while !round.is_empty() {
            faults.push(round.swap_remove(rng.below(round.len() as u64) as usize));
        }
        faults.push(KillCentre);
    }
    faults.truncate(count);
    faults
}

/// Causes a fault while a producer runs, and ends it when the producer is done.
fn inflict(
    way: &mut Way,
    fault: Fault,
    rng: &mut Rng,
    produce: impl FnOnce() -> thread::JoinHandle<()>,
) {
    let lead = Duration::from_millis(rng.below(400));
    let begin = || {
        let producer = produce();
        thread::sleep(lead);
        producer
    };
    let mut producer = None;
    if fault == Fault::KillCentre {
        way.restart_centre(|_| producer = Some(begin()));
    } else {
        producer = Some(begin());
    }
    let failures = way.route(STRICT).failures;
    match fault {
        Fault::KillGateway => way.gateway.restart(),
        Fault::Cut => way.link.cut_after(rng.below(100_000) as usize),
        Fault::Outage => way.link.take_down(),
        Fault::BlackHole => way.link.black_hole(true),
        Fault::LostResponses => way.link.swallow_responses(),
        Fault::Delay => way.link.delay(Duration::from_millis(50 + rng.below(400))),
        Fault::Throttle => way.link.throttle(8_000 + rng.below(100_000) as u32),
        Fault::KillCentre => {}
    }
    producer.unwrap().join().unwrap();
    if fault == Fault::Outage {
        let has_noticed = |route: &RouteStatus| route.failures > failures || route.lag == 0;
        way.wait_for_route(STRICT, "the route notices the outage", has_noticed);
    }
    way.link.repair();
}

/// Waits until both routes have sent something past a number, so the next fault finds them working.
fn wait_for_progress(way: &Way, number: u32) {
    let has_progressed = |route: &RouteStatus| {
        let is_past = route.partitions.iter().any(|it| it.source_position > i64::from(number));
        route.state == State::Streaming && is_past
    };
    for route in [STRICT, LIVE] {
        if !long() {
            // This ends a backoff, which the long run sits out.
            way.gateway.weir(&["mirror", "resume", route]).success();
        }
        way.wait_for_route(route, "the route recovers", has_progressed);
    }
}
