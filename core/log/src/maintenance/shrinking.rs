//! Notices when eviction shortens a partition's history, and finds the topic that causes it.
//!
//! A log that wraps steadily evicts as much as arrives. So each partition remembers the peak of its
//! history, and is shrinking if it falls well below that: in records, when another topic takes its
//! space, or in time, when its own rate rises. A partition that has fallen silent loses records
//! too, but its oldest one does not get younger.
//!
//! Smaller topics go on growing after the log is full, at the expense of the largest. At rates that
//! have not changed, that is a *drift* which the peak follows.

use crate::api::{Event, HistoryLoss};
use crate::maintenance::age::ExpiryCandidate;
use crate::store::Store;
use crate::store::index::eviction::Reach;
use crate::store::index::partition::Partition;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Offset, PartitionNumber};

/// A partition has shrunk if it loses one record in this many, beyond the swing of two slots.
const LOST_ONE_IN: f64 = 16.0;

/// Rates vary, so the peak follows this share of the evicted records besides the expected drift.
const DRIFT_MARGIN: f64 = 0.125;

/// The cause is the topic that has grown most during one such part of the history.
const RECENT_ONE_IN: i64 = 8;

/// The share of the `victims`' records that make room for partitions which are about as old, and
/// have never been evicted from.
pub(super) fn drift(store: &Store, victims: &[ExpiryCandidate]) -> f64 {
    let old_ms = victims.iter().map(|it| it.age_ms / 2).max().unwrap_or(0).max(1);
    let rate = |partition: &Partition| match reach(store, partition, partition.log_start).ms {
        ms if ms >= old_ms => partition.bytes as f64 / ms as f64,
        _ => 0.0,
    };
    let all: f64 = store.partitions().values().map(rate).sum();
    let wraps = |(number, it): &(&PartitionNumber, &Partition)| {
        it.log_start > it.eviction.deleted() || victims.iter().any(|it| it.number == **number)
    };
    let own: f64 = store.partitions().iter().filter(wraps).map(|(_, it)| rate(it)).sum();
    if own > 0.0 { 1.0 - own / all } else { 0.0 }
}

/// Call this before the records below `log_start` are evicted.
pub(super) fn note(store: &mut Store, number: PartitionNumber, log_start: Offset, drift: f64) {
    // The topics of a copy arrive at different speeds.
    if store.is_catching_up() {
        return store.set_peak(number, Reach::default());
    }
    let partition = &store.partitions()[&number];
    let [before, now] = [partition.log_start, log_start].map(|it| reach(store, partition, it));
    let peak = partition.eviction.peak();
    let drifted = (before.records - now.records) as f64 * (drift + DRIFT_MARGIN).min(1.0);
    let follow = |it: i64| (it as f64 * (1.0 - drifted / peak.records.max(1) as f64) + 0.5) as i64;
    let peak = Reach {
        records: before.records.max(follow(peak.records)),
        ms: before.ms.max(follow(peak.ms)),
    };
    let swing = 2.0 * f64::from(store.geometry().slot_bytes) / partition.bytes.max(1) as f64;
    let share = |now: i64, peak: i64| now as f64 / peak.max(1) as f64 + swing;
    let (records, time) = (share(now.records, peak.records), share(now.ms, peak.ms));
    let is_displaced = records < 1.0 - 1.0 / LOST_ONE_IN && time < 1.0 - 0.5 / LOST_ONE_IN;
    if !is_displaced && time >= 2.0 / 3.0 {
        return store.set_peak(number, peak);
    }
    let lost = (peak.records - now.records).max((peak.records as f64 * (1.0 - time)) as i64);
    let cause = fastest_growing(store, peak.ms).unwrap_or(number);
    store.set_peak(number, now);
    store.emit(Event::Shrunk(HistoryLoss {
        partition: number,
        cause,
        records: lost.max(1) as u64,
    }));
}

fn reach(store: &Store, partition: &Partition, log_start: Offset) -> Reach {
    let now_ms = store.clock().open_ms;
    let arrived_ms = partition.arrivals.estimate(log_start).unwrap_or(now_ms);
    Reach { records: partition.log_end.0 - log_start.0, ms: now_ms - arrived_ms }
}

/// The topic whose recent records exceed their even share of its size by the most bytes.
fn fastest_growing(store: &Store, history_ms: i64) -> Option<PartitionNumber> {
    let recent_ms = history_ms / RECENT_ONE_IN;
    let since_ms = store.clock().open_ms - recent_ms;
    let mut topics = SmallMap::<PartitionNumber, i64>::new();
    for (&number, partition) in store.partitions() {
        // By offsets, because the newest records are not packed yet.
        let since = partition.arrivals.before(since_ms).max(partition.log_start);
        let [recent, all] = [since, partition.log_start].map(|it| partition.log_end.0 - it.0);
        let own_ms = reach(store, partition, partition.log_start).ms;
        let has_wrapped = partition.log_start > partition.eviction.deleted();
        let over_ms = if has_wrapped { own_ms.max(recent_ms) } else { history_ms };
        let excess = recent as f64 / all.max(1) as f64 - recent_ms as f64 / over_ms.max(1) as f64;
        *topics.entry(partition.topic(number)).or_default() +=
            (partition.bytes as f64 * excess) as i64;
    }
    topics.into_iter().max_by_key(|&(_, bytes)| bytes).map(|(topic, _)| topic)
}
