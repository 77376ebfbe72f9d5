//! Tests of compaction with transactions: `read_committed` readers see the newest committed record
//! for each key, both locally and on a replica that copied the compacted log.

use super::*;
use weir_protocol::batch::{Marker, Producers, marker_batch};

const TRANSACTIONAL: i64 = 10;

impl World {
    fn transact(&mut self, producer_id: i64, sequence: i32, keys: &[u8]) {
        let mut builder = Builder::new();
        for key in keys {
            let value = [self.rng.below(256) as u8];
            let value = (!self.rng.percent(20)).then_some(&value[..]);
            builder.push(self.clock, Some(&[*key]), value, &[]);
        }
        let stamp = ProducerStamp {
            producer_id,
            base_sequence: sequence,
            transactional: true,
            ..Default::default()
        };
        let codec = if self.rng.percent(50) { Codec::Lz4 } else { Codec::None };
        self.put(packed(&builder.build(Some(stamp)), codec));
    }

    fn end_transaction(&mut self, producer_id: i64, committed: bool) {
        let stamp = ProducerStamp {
            producer_id,
            base_sequence: -1,
            transactional: true,
            ..Default::default()
        };
        let marker = Marker { committed, coordinator_epoch: 0 };
        self.put(Bytes::from(marker_batch(stamp, marker, self.clock)));
    }

    /// The producer state of a replica that copies the log as it is now.
    fn copied(&self) -> Producers {
        let mut producers = Producers::default();
        for batch in self.batches.values() {
            let header = Header::parse(batch).unwrap();
            producers.apply(&header, header.base_offset);
        }
        producers
    }

    /// The offset that a `read_committed` consumer reaches, and the newest record of each key up to
    /// there.
    fn committed(&self, producers: &Producers) -> (Offset, BTreeMap<u8, Seen>) {
        let transactions = producers.transactions();
        let stable = transactions.last_stable_offset(self.partition.log_end);
        let hidden = |batch: &Bytes| {
            let header = Header::parse(batch).unwrap();
            let aborted = transactions.is_aborted(header.producer_id, header.base_offset);
            header.base_offset >= stable
                || header.is_control()
                || header.is_transactional() && aborted
        };
        let hidden: BTreeSet<Offset> =
            self.batches.iter().filter(|(_, it)| hidden(it)).map(|(base, _)| *base).collect();
        let base = |offset: Offset| *self.batches.range(..=offset).next_back().unwrap().0;
        let seen = self.seen().into_iter().filter(|record| !hidden.contains(&base(record.0)));
        (stable, newest(&seen.collect::<Vec<_>>()))
    }

    fn markers(&self) -> usize {
        let headers = self.batches.values().map(|batch| Header::parse(batch).unwrap());
        headers.filter(Header::is_control).count()
    }
}

fn check(seed: u64) {
    let mut world = World::new(seed);
    let (mut sequences, mut current) = ([0; 3], [false; 3]);
    for round in 0..6 {
        for _ in 0..world.rng.below(60) {
            let producer = world.rng.below(4) as usize;
            match sequences.get_mut(producer) {
                None => world.append(6),
                Some(_) if current[producer] && world.rng.percent(40) => {
                    let committed = world.rng.percent(50);
                    world.end_transaction(TRANSACTIONAL + producer as i64, committed);
                    current[producer] = false;
                }
                Some(next) => {
                    let sequence = *next;
                    *next += 2;
                    current[producer] = true;
                    let keys = [world.rng.below(6) as u8, world.rng.below(6) as u8];
                    world.transact(TRANSACTIONAL + producer as i64, sequence, &keys);
                }
            }
        }
        let truth = world.committed(&world.partition.producers);
        let sequences = world.sequences();
        if world.rng.percent(30) {
            let writes = world.rng.below(10) as usize;
            world.turn(writes);
        }
        for again in 0..3 {
            for producers in [&world.partition.producers, &world.copied()] {
                assert_eq!(world.committed(producers), truth, "seed {seed} {round} {again}");
            }
            assert_eq!(world.sequences(), sequences, "seed {seed} {round} {again}");
            world.compact();
            world.partition.cleaned = Offset::ZERO;
            world.clock += world.rng.below(2 * RETENTION_MS as u64) as i64;
        }
    }
}

#[test]
fn compaction_does_not_change_what_committed_readers_see() {
    for seed in 0..200 {
        check(seed);
    }
}

#[test]
fn markers_are_removed_after_the_records_of_their_transactions() {
    let mut world = World::new(1);
    for round in 0..20 {
        world.transact(TRANSACTIONAL, round * 2, &[1, 2]);
        world.end_transaction(TRANSACTIONAL, round % 2 == 0);
    }
    let last = *world.batches.last_key_value().unwrap().0;
    for _ in 0..4 {
        world.compact();
        world.partition.cleaned = Offset::ZERO;
        world.clock += 2 * RETENTION_MS;
    }
    // Only the markers of the last committed and the last aborted transaction remain.
    assert!(world.markers() <= 2, "{}", world.markers());
    assert!(world.batches.contains_key(&last));
    assert_eq!(world.partition.producers.transactions().aborted_count(), 1);
}

#[test]
fn a_committed_reader_reaches_the_last_stable_offset_after_aborted_records() {
    let mut world = World::new(1);
    world.transact(TRANSACTIONAL, 0, &[1, 2]);
    world.transact(TRANSACTIONAL + 1, 0, &[3]);
    world.transact(TRANSACTIONAL, 2, &[1, 2]);
    world.end_transaction(TRANSACTIONAL, false);
    world.compact();
    let first = Header::parse(&world.batches[&Offset::ZERO]).unwrap();
    assert_eq!((first.records_count, first.last_offset()), (0, Offset(1)));
    assert_eq!(world.partition.stable_end(), Offset(2));
}
