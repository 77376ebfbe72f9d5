//! A full log evicts the oldest records of its largest topic first, wherever the cleaner has moved
//! them.

use super::*;

const HOUR_MS: i64 = 3_600_000;
/// Retention times that select each of the three lanes. No test runs that long.
const LANES_MS: [i64; 3] = [6 * HOUR_MS, 48 * HOUR_MS, 168 * HOUR_MS];

/// Writes one record per second, and remembers the second of each.
struct Station {
    world: World,
    seconds: u64,
    written: Vec<Vec<u64>>,
}

impl Station {
    fn new(retention_ms: &[i64]) -> Station {
        let mut world = World::new();
        for (number, &ms) in (1..).zip(retention_ms) {
            let retention = Retention { ms, bytes: -1, yields_to_pressure: true };
            let policy = Policy::new(retention, Cleanup::DELETE);
            world.log.set_partition(PartitionNumber(number), policy);
        }
        Station { world, seconds: 0, written: vec![Vec::new(); retention_ms.len()] }
    }

    /// A station whose records all wait for a mirror, so that their age alone decides.
    fn unsent(retention_ms: &[i64]) -> Station {
        let mut station = Station::new(retention_ms);
        for number in (1..).take(retention_ms.len()).map(PartitionNumber) {
            let hold = Hold { from: Offset::ZERO, rank: Rank::Unsent(0) };
            station.world.log.set_holds(number, vec![hold]);
        }
        station
    }

    /// Writes a record that fills its block.
    fn write(&mut self, topic: usize) {
        self.write_bytes(topic, 3_800);
    }

    fn write_bytes(&mut self, topic: usize, bytes: usize) {
        self.seconds += 1;
        self.written[topic].push(self.seconds);
        self.world.now = self.world.now.plus_ms(1_000);
        self.world.write(PartitionNumber(topic as u32 + 1), &[&"r".repeat(bytes)]);
        self.world.log.expire(self.world.now, None);
        self.world.run();
    }

    fn write_rounds(&mut self, rounds: usize, topics: &[usize]) {
        topics.repeat(rounds).into_iter().for_each(|topic| self.write(topic));
    }

    fn clear(&mut self, topic: usize) {
        let number = PartitionNumber(topic as u32 + 1);
        self.world.log.trim(self.world.now, number, self.world.end(number));
    }

    fn deleted(&self, topic: usize) -> usize {
        self.world.log.partition(PartitionNumber(topic as u32 + 1)).unwrap().log_start.0 as usize
    }

    /// The age in seconds of the record at an offset.
    fn age(&self, topic: usize, offset: usize) -> Option<u64> {
        self.written[topic].get(offset).map(|second| self.seconds - second)
    }
}

#[test]
fn records_that_were_moved_are_deleted_before_newer_ones_in_older_slots() {
    let [old, filler, new] = [0, 1, 2];
    for (old_ms, new_ms) in LANES_MS.into_iter().flat_map(|a| LANES_MS.map(|b| (a, b))) {
        let mut station = Station::unsent(&[old_ms, old_ms, new_ms]);
        station.write_rounds(50, &[old, filler, filler, filler]);
        station.clear(filler);
        station.write_rounds(100, &[old]);
        while station.deleted(new) == 0 {
            station.write(new);
        }
        assert!(station.world.log.stats().slots_cleaned > 10);
        // The last slot of its lane may still be open.
        assert!(station.deleted(old) > 135, "{old_ms}, {new_ms}: {}", station.deleted(old));
    }
}

#[test]
fn an_idle_topic_does_not_become_new_when_all_of_it_is_moved() {
    let [old, filler, new] = [0, 1, 2];
    let mut station = Station::unsent(&[LANES_MS[2]; 3]);
    station.write_rounds(100, &[old, filler, filler, filler]);
    station.write_rounds(20, &[filler]);
    station.clear(filler);
    station.world.now = station.world.now.plus_ms(HOUR_MS as u64);
    while station.deleted(new) == 0 {
        station.write(new);
    }
    assert!(station.deleted(old) > 85, "{}", station.deleted(old));
}

#[test]
fn a_topic_that_floods_the_log_evicts_only_itself() {
    let [meter, camera] = [0, 1];
    for (meter_ms, camera_ms) in LANES_MS.into_iter().flat_map(|a| LANES_MS.map(|b| (a, b))) {
        let mut station = Station::new(&[meter_ms, camera_ms]);
        station.write_rounds(200, &[meter]);
        station.write_rounds(150, &[[camera; 15].as_slice(), &[meter]].concat());
        assert!(station.deleted(camera) > 1_000, "{meter_ms}, {camera_ms}");
        assert_eq!(station.deleted(meter), 0, "{meter_ms}, {camera_ms}");
    }
}

#[test]
fn a_small_topic_is_not_evicted_while_too_little_is_known_about_the_large_one() {
    let ([meter, camera], large) = ([0, 1], PartitionNumber(2));
    for is_unreported in [false, true] {
        let mut station = Station::new(&[LANES_MS[2]; 2]);
        station.write_rounds(100, &[meter]);
        station.write_rounds(1_500, &[camera]);
        let (world, start) = (&mut station.world, Offset::ZERO);
        match is_unreported {
            true => world.log.set_holds(large, vec![Hold { from: start, rank: Rank::Unknown }]),
            false => world.log.set_high_watermark(large, start),
        }
        while world.append(large, &[&"r".repeat(3_800)]).is_ok() {
            world.run();
        }
        world.log.set_holds(large, Vec::new());
        world.log.set_high_watermark(large, Offset(i64::MAX));
        world.run();
        station.write_rounds(100, &[camera]);
        assert_eq!(station.deleted(meter), 0);
    }
}

#[test]
fn a_quiet_topic_keeps_its_new_records_in_a_slot_that_was_opened_long_ago() {
    let [quiet, busy] = [0, 1];
    let mut station = Station::new(&[LANES_MS[0], LANES_MS[2]]);
    station.write(quiet);
    station.write_rounds(1_500, &[busy]);
    station.write_rounds(20, &[quiet]);
    station.write_rounds(500, &[busy]);
    assert!(station.deleted(busy) > 500);
    assert_eq!(station.deleted(quiet), 0);
}

/// Topics in random lanes, of which the first is cleared now and then to keep the cleaner busy.
#[test]
fn no_topic_keeps_twice_as_much_history_as_another() {
    for seed in weir_protocol::rng::seeds().take(100).step_by(4) {
        let mut rng = Rng::new(seed);
        let retention_ms = [0; 4].map(|_| LANES_MS[rng.below(3) as usize]);
        let mut station = Station::new(&retention_ms);
        for _ in 0..5_000 {
            station.write(rng.below(5) as usize % 4);
            if rng.below(500) == 0 {
                station.clear(0);
            }
            let kept = (1..4).filter_map(|it| station.age(it, station.deleted(it))).max();
            let lost = (1..4).filter_map(|it| station.age(it, station.deleted(it).checked_sub(1)?));
            if let Some((kept, lost)) = kept.zip(lost.min()) {
                assert!(kept < 2 * lost, "seed {seed}: kept {kept} s, but lost {lost} s");
            }
        }
        assert!((1..4).all(|topic| station.deleted(topic) > 0));
    }
}

#[test]
fn a_wrapping_log_does_not_copy_records_that_are_about_to_expire() {
    let [short, long] = [0, 1];
    let mut station = Station::new(&[60_000, LANES_MS[2]]);
    station.write_rounds(1_600, &[short, long]);
    assert!(station.deleted(long) > 0);
    let before = station.world.log.stats().cleaned_bytes;
    station.write_rounds(500, &[short, long]);
    assert_eq!(station.world.log.stats().cleaned_bytes, before);
}

#[test]
fn the_padding_of_short_lived_records_does_not_displace_old_ones() {
    let [short, long] = [0, 1];
    let mut station = Station::new(&[HOUR_MS / 4, LANES_MS[2]]);
    station.write_rounds(1_400, &[long]);
    let before = station.deleted(long);
    assert!(before > 0);
    station.world.now = station.world.now.plus_ms(48 * HOUR_MS as u64);
    (0..800).for_each(|_| station.write_bytes(short, 10));
    assert!(station.deleted(long) - before < 200, "{}", station.deleted(long) - before);
}
