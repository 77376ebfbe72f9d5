//! Tests which Kafka clients wait for the flush budget, and what a flush cap reports.

use super::*;
use weir_log::{Card, FlushCap, YEAR_SECONDS};
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::offsets::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};

const SENSOR: ConnId = ConnId(2);
const POLLER: ConnId = ConnId(3);

/// A card that affords three pages a second.
fn card(settings: &mut Settings) {
    let endurance_bytes = 16_000_000_000_000;
    settings.upkeep.card = Some(Card { endurance_bytes, wanted_seconds: 10 * YEAR_SECONDS });
}

fn commit(offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
    let (name, partitions) = ("t".into(), vec![partition]);
    let topics = vec![OffsetCommitRequestTopic { name, partitions, ..Default::default() }];
    let group_id = "g".into();
    OffsetCommitRequest {
        group_id,
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    }
}

/// For a minute, a producer sends ten records a second without waiting. Another client sends a
/// request whenever it has its response, but at most every `period_ms`. Returns its requests, and
/// the flushes of the last half.
fn run(world: &mut World, period_ms: u64, send: impl Fn(&mut World)) -> (u64, u64) {
    world.create_topic("t", 1, &[]);
    world.call(3, FindCoordinatorRequest { key: "g".into(), ..Default::default() });
    world.pass_ms(1_000);
    let (mut requests, mut is_waiting, mut flushes) = (0, false, 0);
    for ms in (0..60_000).step_by(10) {
        if ms % 100 == 0 {
            world.send(SENSOR, 12, &produce_request("t", -1, batch(&["21.5"])));
        }
        if world.has_output(POLLER) {
            world.next(POLLER);
            is_waiting = false;
        }
        if !is_waiting && requests * period_ms <= ms {
            send(world);
            (requests, is_waiting) = (requests + 1, true);
        }
        flushes = if ms == 30_000 { world.node.log.stats().flushes } else { flushes };
        world.pass_ms(10);
    }
    (requests, world.node.log.stats().flushes - flushes)
}

fn produce(world: &mut World) {
    world.send(POLLER, 12, &produce_request("t", -1, batch(&["1"])));
}

#[test]
fn only_a_client_that_is_held_back_exceeds_the_budget() {
    let commit = |world: &mut World| world.send(POLLER, 8, &commit(1));
    for send in [&produce as &dyn Fn(&mut World), &commit] {
        let mut world = World::with(card);
        let (requests, flushes) = run(&mut world, 5_000, send);
        assert!(requests == 12 && flushes < 100, "{requests} requests, {flushes} flushes");
        assert!(!world.node.status().log.is_over_budget);

        let mut world = World::with(card);
        let (requests, flushes) = run(&mut world, 50, send);
        assert!(requests == 1_200 && flushes > 500, "{requests} requests, {flushes} flushes");
        let status = world.node.status();
        assert!(status.log.is_over_budget && status.log.held_back.is_none());
        assert!(status.wearers.clients[0].1 > 80, "{:?}", status.wearers);
    }
}

#[test]
fn a_flush_cap_is_hard_and_reports_only_a_client_that_it_holds_back() {
    for (period_ms, is_held_back) in [(5_000, false), (50, true)] {
        let mut world =
            World::with(|it| it.flush_cap = Some(FlushCap { per_second: 2, burst: 10 }));
        let (_, flushes) = run(&mut world, period_ms, produce);
        assert!(flushes <= 61, "{flushes}");
        assert_eq!(world.node.status().log.held_back.is_some(), is_held_back);
    }
}
