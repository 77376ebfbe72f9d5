//! Compares transaction state with a model that scans the whole log for every query.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::batch::{Builder, ProducerStamp, marker_batch, stamp};
use crate::rng::Rng;

/// A log of single-record batches. Each has a producer and, if it is a marker, an outcome.
#[derive(Default)]
struct Log {
    transactions: Transactions,
    batches: Vec<(i64, Option<bool>)>,
    high_watermark: i64,
}

fn header(producer_id: i64, committed: Option<bool>, at: Offset) -> Header {
    let producer =
        ProducerStamp { producer_id, producer_epoch: 0, base_sequence: 0, transactional: true };
    let mut batch = match committed {
        Some(committed) => marker_batch(producer, Marker { committed, coordinator_epoch: 0 }, 0),
        None => {
            let mut builder = Builder::new();
            builder.push(0, None, None, &[]);
            builder.build(Some(producer))
        }
    };
    stamp(&mut batch, at, 0);
    Header::parse(&batch).unwrap()
}

impl Log {
    fn append(&mut self, producer_id: i64, committed: Option<bool>) {
        let at = Offset(self.batches.len() as i64);
        self.batches.push((producer_id, committed));
        self.transactions.apply(&header(producer_id, committed, at), at);
    }

    fn truncate(&mut self, to: i64) {
        self.batches.truncate(to as usize);
        self.transactions.truncate(Offset(to));
    }

    /// The producer, first offset, marker offset (`MAX` if open) and outcome of each transaction.
    fn truth(&self) -> Vec<(i64, i64, i64, bool)> {
        let mut all: Vec<(i64, i64, i64, bool)> = Vec::new();
        for (at, &(producer, committed)) in (0..).zip(&self.batches) {
            let open = all.iter_mut().find(|it| it.0 == producer && it.2 == i64::MAX);
            match (open, committed) {
                (None, None) => all.push((producer, at, i64::MAX, true)),
                (Some(open), Some(committed)) => (open.2, open.3) = (at, committed),
                _ => {}
            }
        }
        all
    }

    fn check(&self, rng: &mut Rng) {
        let truth = self.truth();
        let unstable = truth.iter().filter(|it| it.2 >= self.high_watermark).map(|it| it.1);
        let stable = unstable.fold(self.high_watermark, i64::min);
        let high_watermark = Offset(self.high_watermark);
        assert_eq!(self.transactions.last_stable_offset(high_watermark), Offset(stable));
        let from = rng.below(self.batches.len() as u64 + 1) as i64;
        let end = from + rng.below(8) as i64;
        let found = self.transactions.aborted(Offset(from)..Offset(end));
        let mut found: Vec<_> = found.map(|it| (it.producer_id, it.first.0, it.marker.0)).collect();
        let aborted = truth.iter().filter(|it| !it.3 && it.2 >= from && it.1 < end);
        let mut wanted: Vec<_> = aborted.map(|it| (it.0, it.1, it.2)).collect();
        found.sort_unstable();
        wanted.sort_unstable();
        assert_eq!(found, wanted, "{from}..{end}");
        for (at, &(producer, committed)) in (0..).zip(&self.batches) {
            let aborted =
                truth.iter().any(|it| it.0 == producer && !it.3 && it.1 <= at && at <= it.2);
            let is_aborted = self.transactions.is_aborted(producer, Offset(at));
            assert!(committed.is_some() || aborted == is_aborted, "{at}");
        }
    }

    fn reopened(&mut self) {
        let mut bytes = Vec::new();
        self.transactions.encode(&mut bytes);
        let mut reader = SliceReader::new(&bytes);
        self.transactions = Transactions::decode(&mut reader).unwrap();
        assert!(reader.rest().is_empty());
        for len in 0..bytes.len() {
            assert!(Transactions::decode(&mut SliceReader::new(&bytes[..len])).is_err());
        }
    }

    /// Feeds up to `count` more batches to the rebuild.
    fn read(&mut self, count: u64) {
        for _ in 0..count {
            let Some(offsets) = self.transactions.to_read() else { return };
            let at = offsets.start;
            match self.batches.get(at.0 as usize).filter(|_| !offsets.is_empty()) {
                Some(&(producer, committed)) => {
                    self.transactions.read(&header(producer, committed, at));
                    self.transactions.read_up_to(at.plus(1));
                }
                None => self.transactions.read_up_to(offsets.end),
            }
        }
    }
}

#[test]
fn transaction_state_matches_the_batches_after_random_operations() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut log = Log::default();
        for _ in 0..200 {
            let end = log.batches.len() as i64;
            match rng.below(40) {
                0 => {
                    let to = log.high_watermark
                        + rng.below((end - log.high_watermark) as u64 + 1) as i64;
                    log.truncate(to);
                }
                1 => log.reopened(),
                2..10 => {
                    let more = rng.below((end - log.high_watermark) as u64 + 1) as i64;
                    log.high_watermark += more;
                    log.transactions.forget_ended_below(Offset(log.high_watermark));
                }
                10..20 => log.append(rng.below(4) as i64, Some(rng.percent(50))),
                _ => log.append(rng.below(4) as i64, None),
            }
            log.check(&mut rng);
        }
    }
}

#[test]
fn a_rebuild_restores_the_same_transaction_state() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut log = Log::default();
        for _ in 0..100 {
            let end = log.batches.len() as i64;
            match rng.below(40) {
                0 => log.truncate(end - rng.below(end as u64 / 2 + 1) as i64),
                1 => log.transactions.rebuild(Offset(end)),
                2 => log.reopened(),
                3..10 => log.read(rng.below(10)),
                10..20 => log.append(rng.below(4) as i64, Some(rng.percent(50))),
                _ => log.append(rng.below(4) as i64, None),
            }
            let end = Offset(log.batches.len() as i64);
            let read = log.transactions.to_read().map_or(end, |offsets| offsets.start);
            assert!(log.transactions.last_stable_offset(end) <= read);
        }
        log.read(u64::MAX);
        log.high_watermark = log.batches.len() as i64;
        log.check(&mut rng);
    }
}

#[test]
fn a_marker_that_compaction_removes_is_not_waited_for() {
    let mut log = Log::default();
    for producer in 0..3 {
        log.append(producer, None);
        log.append(producer, Some(false));
    }
    log.transactions.remove(&(Offset(2)..Offset(4)));
    let left = log.transactions.aborted(Offset(0)..Offset(9)).map(|it| it.producer_id);
    assert_eq!(left.collect::<Vec<_>>(), [0, 2]);
    log.transactions.trim(Offset(2));
    assert_eq!(log.transactions.aborted_count(), 1);
}

#[test]
fn a_producer_continues_on_a_replica_that_has_only_the_marker_of_its_last_transaction() {
    let mut producers = crate::batch::Producers::default();
    producers.apply(&header(7, Some(false), Offset(21)), Offset(21));
    let next = Header { base_sequence: 8, ..header(7, None, Offset(22)) };
    assert!(producers.check(&next).is_ok());
    producers.apply(&next, Offset(22));
    let gap = Header { base_sequence: 10, ..next };
    assert_eq!(producers.check(&gap), Err(crate::error::ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
}
