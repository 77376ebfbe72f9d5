//! Estimates how far back each topic's records reach, and how far they will at the present rate.

use crate::maintenance::cleaner::HARD;
use crate::maintenance::retention::has_spare;
use crate::stats::{HistoryStats, PackingStats, YEAR_SECONDS};
use crate::store::Store;
use crate::store::index::partition::Partition;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use weir_protocol::types::PartitionNumber;

/// A rate is measured over about a day, and over no less than ten minutes.
const RATE_OVER_MS: i64 = 86_400_000;
const RATE_OVER_MS_MIN: i64 = 600_000;

/// The open slots, the checkpoints, and the records that are not packed yet.
const WORKING_SLOTS: u32 = 6;

/// A slow partition takes hours to fill its first pack. Until then it is expected to shrink as the
/// others have, but by no more than this factor.
const EXPECTED_FACTOR_MAX: f64 = 10.0;

const FORECAST_SECONDS_MAX: u64 = 100 * YEAR_SECONDS;

/// A slow topic is expected to take the space that it needs for this long.
const HORIZON_SECONDS: u64 = 10 * YEAR_SECONDS;

/// A record may be this much older than its arrival mark says.
const AGE_FACTOR_MAX: f64 = 1.125;

/// The stored bytes that a partition gains each second, and the seconds for which it keeps them.
#[derive(Clone, Copy)]
struct Growth {
    per_second: f64,
    kept_seconds: f64,
    /// The time in which it would gain the records that it has.
    held_seconds: f64,
    /// The age from which a record is beyond its retention.
    wanted_seconds: f64,
}

/// A topic's partitions, taken together.
#[derive(Default)]
struct Topic {
    stats: HistoryStats,
    records: i64,
    /// The shortest history of the partitions that have lost records.
    wrapped_seconds: Option<u64>,
    growths: Vec<Growth>,
}

impl Topic {
    /// The bytes that the topic would take in the long run if there were space.
    fn demand(&self) -> f64 {
        let horizon = HORIZON_SECONDS as f64;
        self.growths.iter().map(|it| it.per_second * it.kept_seconds.min(horizon)).sum()
    }

    /// The bytes that the topic takes after some time, once they are packed.
    fn bytes_after(&self, seconds: f64) -> f64 {
        let span =
            |it: &Growth| (it.held_seconds + seconds).min(it.kept_seconds.max(it.held_seconds));
        self.growths.iter().map(|it| it.per_second * span(it)).sum()
    }
}

/// The history of the topic with the most records, which stands for the log.
pub fn headline(store: &Store, packing: PackingStats) -> HistoryStats {
    let (topics, room) = topics(store, packing);
    let main = topics.values().max_by_key(|it| it.records).map(|it| it.stats);
    let growing = topics.values().filter(|it| it.stats.forecast_seconds.is_some());
    HistoryStats {
        seconds: main.and_then(|it| it.seconds),
        has_spare: topics.values().any(|it| it.stats.has_spare),
        early_expiry_in_seconds: early_expiry(&topics, room, packing),
        ..growing.max_by_key(|it| it.records).map(|it| it.stats).unwrap_or_default()
    }
}

pub fn by_topic(store: &Store, packing: PackingStats) -> BTreeMap<PartitionNumber, HistoryStats> {
    topics(store, packing).0.into_iter().map(|(number, topic)| (number, topic.stats)).collect()
}

/// The time until the log is full, if it then deletes records that are within their retention.
fn early_expiry(
    topics: &BTreeMap<PartitionNumber, Topic>,
    room: f64,
    packing: PackingStats,
) -> Option<u64> {
    let used: f64 = topics.values().map(|it| it.bytes_after(0.0)).sum();
    // Until the first pack, records seem many times larger than they will be.
    if packing.plain_bytes == 0 && used < room / 2.0 {
        return None;
    }
    let left =
        |it: &Growth| Growth { kept_seconds: (it.kept_seconds - it.held_seconds).max(0.0), ..*it };
    let mut growths = topics.values().flat_map(|it| &it.growths).map(left).collect();
    let (seconds, is_full) = reach(&mut growths, (room - used).max(1.0));
    // A full log takes space from the largest topic.
    let largest = topics.values().max_by_key(|it| it.bytes_after(seconds) as u64)?;
    let age = (largest.stats.seconds? as f64 + seconds) * AGE_FACTOR_MAX;
    let is_early = largest.growths.iter().any(|it| age < it.wanted_seconds);
    (is_full && is_early && !largest.stats.has_spare)
        .then(|| (seconds as u64).min(FORECAST_SECONDS_MAX))
}

/// Also returns the bytes that the growing partitions can take together.
fn topics(store: &Store, packing: PackingStats) -> (BTreeMap<PartitionNumber, Topic>, f64) {
    let factor = packing.plain_bytes as f64 / packing.packed_bytes.max(1) as f64;
    let factor = factor.clamp(1.0, EXPECTED_FACTOR_MAX);
    let now_ms = store.clock().open_ms;
    let (mut topics, mut other_bytes) = (BTreeMap::<_, Topic>::new(), 0);
    for (&number, partition) in store.partitions() {
        let has_history = partition.policy.may_pack() && partition.log_start < partition.log_end;
        let arrived = partition.arrivals.by(partition.log_start.plus(1)).filter(|_| has_history);
        let growth = arrived.and_then(|_| Growth::of(partition, now_ms, factor));
        other_bytes += if growth.is_some() { 0 } else { partition.bytes };
        let Some(arrived) = arrived else { continue };
        let age = now_ms.saturating_sub(arrived).max(0) as u64 / 1_000;
        let topic = topics.entry(partition.topic(number)).or_default();
        if partition.log_start > partition.eviction.deleted() {
            topic.wrapped_seconds = Some(topic.wrapped_seconds.unwrap_or(age).min(age));
        }
        topic.stats.seconds = topic.wrapped_seconds.or(topic.stats.seconds.max(Some(age)));
        topic.stats.has_spare |= has_spare(store, partition);
        topic.records += partition.log_end.0 - partition.log_start.0;
        topic.growths.extend(growth);
    }
    let slots = store.space().count().saturating_sub(store.space().tight() + WORKING_SLOTS).max(1);
    // Commits leave a part of their last block empty, and slots that are this full are not cleaned.
    let capacity = u64::from(slots) * u64::from(store.geometry().slot_bytes) / 16 * HARD;
    let demands = topics.values().map(Topic::demand).filter(|demand| *demand > 0.0).collect();
    let room = capacity.saturating_sub(other_bytes) as f64;
    let share = largest_share(demands, room);
    for topic in topics.values_mut().filter(|it| !it.growths.is_empty()) {
        let (seconds, is_full) = reach(&mut topic.growths.clone(), share);
        topic.stats.forecast_seconds = Some((seconds as u64).min(FORECAST_SECONDS_MAX));
        topic.stats.is_limited_by_retention = !is_full;
    }
    (topics, room)
}

/// The size at which a topic stops growing, since a full log takes space from the largest.
fn largest_share(mut demands: Vec<f64>, mut room: f64) -> f64 {
    loop {
        let (count, even) = (demands.len(), room / demands.len().max(1) as f64);
        let satisfied: f64 = demands.iter().filter(|it| **it < even).sum();
        let most = demands.iter().copied().fold(0.0, f64::max);
        demands.retain(|it| *it >= even);
        match demands.len() {
            0 => return room - satisfied + most,
            left if left == count => return even,
            _ => room -= satisfied,
        }
    }
}

/// Returns the age of the oldest record in the long run, and whether `room` limits it.
fn reach(growths: &mut Vec<Growth>, mut room: f64) -> (f64, bool) {
    let mut longest = 0.0;
    while !growths.is_empty() {
        let full_after = room / growths.iter().map(|it| it.per_second).sum::<f64>();
        // Partitions that stop growing before then leave more for the others.
        let Some(at) = growths.iter().position(|it| it.kept_seconds < full_after) else {
            return (full_after, true);
        };
        let Growth { per_second, kept_seconds, .. } = growths.swap_remove(at);
        (room, longest) = (room - per_second * kept_seconds, kept_seconds.max(longest));
    }
    (longest, false)
}

impl Growth {
    fn of(partition: &Partition, now_ms: i64, factor: f64) -> Option<Growth> {
        let marks = &partition.arrivals.marks;
        let day_old = marks.iter().rfind(|mark| now_ms - mark.open_ms >= RATE_OVER_MS);
        let mark = day_old.or(marks.first())?;
        let (offsets, over_ms) = (partition.log_end.0 - mark.end.0, now_ms - mark.open_ms);
        if offsets <= 0 || over_ms < RATE_OVER_MS_MIN {
            return None;
        }
        let is_waiting = partition.packed_end.0 == 0 && partition.log_start.0 == 0;
        let bytes = bytes_per_offset(partition)? / if is_waiting { factor } else { 1.0 };
        let per_second = offsets as f64 * 1e3 / over_ms as f64 * bytes;
        let (policy, limit) = (partition.policy, |it: i64| (it >= 0).then_some(it as f64));
        let by_bytes = limit(policy.retention.bytes).map_or(f64::MAX, |it| it / per_second);
        let within = |ms: i64| limit(ms).map_or(by_bytes, |ms| by_bytes.min(ms / 1e3));
        Some(Growth {
            per_second,
            kept_seconds: within(policy.expiry_ms()),
            held_seconds: (partition.log_end.0 - partition.log_start.0) as f64 * bytes / per_second,
            wanted_seconds: within(policy.retention.ms),
        })
    }
}

/// The stored size of the packed records, or of all if none is packed.
fn bytes_per_offset(partition: &Partition) -> Option<f64> {
    let (start, packed_end) = (partition.runs.get(0)?.base_offset, partition.packed_end);
    let (end, bytes) = match packed_end > partition.log_start && packed_end < partition.log_end {
        true => {
            let unpacked = partition.final_bytes_from(packed_end, u64::MAX);
            (packed_end, partition.bytes.saturating_sub(unpacked))
        }
        false => (partition.log_end, partition.bytes),
    };
    (end > start && bytes > 0).then(|| bytes as f64 / (end.0 - start.0) as f64)
}
