//! Tests of time-based retention: each record is kept for `retention.ms` after its arrival and then
//! expires, regardless of the wall clock and record timestamps.
#![allow(clippy::unwrap_used)]

use super::*;
use weir_protocol::types::WallTime;

const RETENTION_MS: u64 = 100_000;

/// A partition, and when each of its records arrived.
struct Arriving {
    world: World,
    number: PartitionNumber,
    arrived: Vec<Time>,
}

impl Arriving {
    fn new() -> Arriving {
        let world = World::with(u64::MAX, 0);
        let mut run = Arriving { world, number: PartitionNumber(1), arrived: Vec::new() };
        run.set_policy();
        run
    }

    fn set_policy(&mut self) {
        let retention = Retention { ms: RETENTION_MS as i64, ..Retention::FOREVER };
        self.world.log.set_partition(self.number, Policy::new(retention, Cleanup::DELETE));
    }

    fn append(&mut self, timestamp: i64) {
        let mut builder = Builder::new();
        builder.push(timestamp, None, Some(b"reading"), &[]);
        self.arrived.push(self.world.now);
        self.world.append_batch(self.number, builder.build(None).into()).unwrap();
        self.world.run();
    }

    fn pass(&mut self, ms: u64, wall: Option<i64>) {
        self.world.now = self.world.now.plus_ms(ms);
        self.world.log.expire(self.world.now, wall.map(WallTime));
        self.world.run();
    }

    /// Checks that no record expired early and, if `on_time` is set, that none is overdue by more
    /// than a quarter.
    fn check(&self, on_time: bool, what: &str) {
        let log_start = self.world.log.partition(self.number).unwrap().log_start.0 as usize;
        for (offset, arrived) in self.arrived.iter().enumerate() {
            let age_ms = self.world.now.since(*arrived).0 / 1_000_000;
            let (removed, overdue) = (offset < log_start, age_ms > RETENTION_MS * 5 / 4 + 10_000);
            assert!(
                !removed || age_ms >= RETENTION_MS,
                "{what}: {offset} is gone after {age_ms} ms"
            );
            assert!(removed || !overdue || !on_time, "{what}: {offset} is there after {age_ms} ms");
        }
    }
}

/// Wall-clock readings: correct, unavailable, 1970, a year ahead, a month behind.
const WALLS: [Option<i64>; 5] =
    [Some(1_800_000_000_000), None, Some(0), Some(1_831_536_000_000), Some(1_797_408_000_000)];

#[test]
fn retention_is_measured_from_each_records_arrival() {
    for seed in 0..40 {
        let (mut run, mut rng) = (Arriving::new(), Rng::new(seed));
        let (mut wall, mut on_time) = (WALLS[0], true);
        for step in 0..150 {
            match rng.below(20) {
                0 => wall = WALLS[rng.below(5) as usize],
                1 => {
                    run.world.log.checkpoint(run.world.now);
                    run.world.run();
                    run.world.restart();
                    run.set_policy();
                }
                // A power cut loses some time from the retention clock, so records may be kept
                // longer.
                2 if seed % 2 == 0 => {
                    run.world.cut(&mut rng);
                    run.set_policy();
                    on_time = false;
                }
                3 if seed % 4 == 0 => {
                    let end = run.world.end(run.number).0;
                    let start = run.world.log.partition(run.number).unwrap().log_start.0;
                    let to = start + rng.below((end - start) as u64 + 1) as i64;
                    run.world.log.truncate(run.world.now, run.number, Offset(to));
                    run.world.run();
                    run.arrived.truncate(to as usize);
                }
                4..12 => {
                    run.append([-1, 0, 1_799_000_000_000, i64::MAX / 2][rng.below(4) as usize])
                }
                _ => run.pass(1 + rng.below(10_000), wall),
            }
            run.check(on_time, &alloc::format!("seed {seed}, step {step}"));
        }
    }
}

#[test]
fn a_clock_that_jumps_is_counted_and_expires_nothing() {
    let mut run = Arriving::new();
    run.append(WALLS[0].unwrap());
    let counted = WALLS.map(|wall| {
        run.pass(1_000, wall);
        run.world.log.stats().clock_jumps
    });
    assert_eq!(counted, [0, 0, 1, 2, 3]);
    assert_eq!(run.world.values(run.number, 0), ["reading"]);
}
