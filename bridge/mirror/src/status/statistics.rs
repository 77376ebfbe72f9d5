//! Updates a route's counters and rates in its status.

use std::ops::Range;
use std::time::{Duration, Instant};

use weir_net::runtime;

use crate::context::RouteContext;
use crate::gap::GapCause;
use crate::send::batch_set::BatchSet;
use crate::send::writer::Writer;
use crate::status::RouteHandle;

/// Minimum period over which rates are averaged.
const RATE_WINDOW: Duration = Duration::from_secs(2);

/// Derives a route's rates from its counters.
pub(crate) struct Throughput {
    since: Instant,
    records: u64,
    bytes: u64,
}

impl Throughput {
    pub fn starting_now() -> Throughput {
        Throughput { since: runtime::now(), records: 0, bytes: 0 }
    }

    /// Updates the rates in the status, unless the last update was too recent.
    pub fn publish(&mut self, handle: &RouteHandle) {
        if runtime::elapsed(self.since) >= RATE_WINDOW {
            self.measure(handle);
        }
    }

    /// Updates the rates in the status, over the time since the last update.
    pub fn measure(&mut self, handle: &RouteHandle) {
        let seconds = runtime::elapsed(self.since).as_secs_f64().max(1.0);
        handle.update(|status| {
            status.records_per_second = (status.records - self.records) as f64 / seconds;
            status.bytes_per_second = (status.bytes - self.bytes) as f64 / seconds;
            (self.since, self.records, self.bytes) = (runtime::now(), status.records, status.bytes);
        });
    }
}

/// Counts the part of a batch set that the writer has committed, and logs its gaps. `is_complete`
/// is false if sending failed part way.
pub(crate) fn count_delivered(
    route: &RouteContext,
    batch_set: &BatchSet,
    writer: &Writer,
    is_complete: bool,
) {
    route.handle().update(|status| {
        status.bytes += if is_complete { batch_set.bytes as u64 } else { 0 };
        status.transactions += u64::from(is_complete);
        for part in &batch_set.parts {
            let Some(written) = writer.written.get(&part.key) else { continue };
            // A marker between two offsets is before the position even if nothing has arrived.
            if part.gap.is_some() && writer.owes_marker(&part.key) {
                continue;
            }
            let (topic, partition) = &part.key;
            let position = &written.position;
            let reached = position.progress.reached(batch_set.lane);
            let (records, gaps) = part.arrived(reached);
            if gaps > 0 {
                log::warn!("mirror {}: a gap in {topic}-{partition}", route.name());
            }
            if let Some(Range { start, end }) = part.thinned(reached) {
                log::info!(
                    "mirror {}: thinned offsets {start} to {} of {topic}-{partition}; the \
                     target has the table's rows instead",
                    route.name(),
                    end - 1
                );
                status.thinned += (end - start) as u64;
            }
            status.records += records;
            status.gaps += gaps;
            for cause in part.causes(reached) {
                if cause == GapCause::Restored && !route.has_lost_history() {
                    status.restore_gaps += 1;
                } else if !status.gap_causes.contains(&cause) {
                    status.gap_causes.push(cause);
                }
            }
            status.loops += if reached >= part.next { part.loops } else { 0 };
            let mut rows = status.partitions.iter_mut();
            let row = rows.find(|row| *row.topic == **topic && row.partition == *partition);
            if let Some(row) = row {
                row.moved(&position.progress, position.target_next);
                row.gaps += gaps;
            }
        }
        if !status.partitions.is_empty() {
            status.update_totals();
        }
    });
}
