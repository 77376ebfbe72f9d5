//! Keeps a target topic and its backfill topic complete together, when one of them is deleted.
//!
//! | deleted | result |
//! |---|---|
//! | the backfill topic | its ranges become a backlog again |
//! | the target topic | the live lane starts over, and leaves out the ranges that were backfilled |
//! | both | the live lane starts over |

use std::ops::Range;

use weir_client::Topic;
use weir_protocol::small::OrderBy;
use weir_protocol::types::TopicId;

use crate::context::RouteContext;
use crate::progress::{Lane, Progress, clip};
use crate::send::pipeline::Pipeline;
use crate::session_end::{SessionEnd, concerns_topic};
use crate::store::{BackfilledRanges, TopicRecord, ids_differ};

/// The ranges that are remembered for a partition. Older ones are not sent again.
const RANGES_MAX: usize = 1_000;

/// The lost ranges of a topic that become a backlog at once. They fit any committed position.
pub(crate) const REFILL_RANGES: usize = 20;

impl BackfilledRanges {
    /// Adds the ranges of a backlog.
    pub fn add(&mut self, backlog: &[Range<i64>]) {
        self.all.extend_from_slice(backlog);
        self.all.order_by_key(|range| range.start);
        self.all.dedup_by(|next, range| {
            let is_joined = next.start <= range.end;
            range.end = if is_joined { range.end.max(next.end) } else { range.end };
            is_joined
        });
        self.all.drain(..self.all.len().saturating_sub(RANGES_MAX));
    }

    /// Prepares for a live lane that starts over. The backfill topic lacks the `backlog`.
    pub fn start_over(&mut self, backlog: &[Range<i64>], is_backfill_lost: bool) {
        let sent =
            if is_backfill_lost { 0 } else { backlog.first().map_or(i64::MAX, |it| it.start) };
        let sent = self.lost.drain(..).next().map_or(sent, |lost| lost.start.min(sent));
        clip(&mut self.all, 0..sent);
        self.skipped.clone_from(&self.all);
    }

    /// Adapts the ranges to the progress with which a session begins.
    pub fn resume(&mut self, progress: &Progress) {
        self.add(&progress.backlog);
        self.skipped.retain(|range| range.end > progress.position);
        clip(&mut self.all, 0..self.skipped.last().map_or(progress.position, |range| range.end));
        clip(&mut self.lost, 0..progress.position);
    }

    /// Notes that the backfill topic has lost everything. Gap markers replace the ranges that the
    /// source has deleted, as they do in a target topic that starts over.
    pub fn lose(&mut self, progress: &mut Progress) {
        clip(&mut self.all, 0..progress.position);
        (self.lost, self.skipped) = (self.all.clone(), Vec::new());
        progress.backlog.clear();
    }

    /// Notes that the backfill topic has only the ranges before `sent`.
    pub fn lose_from(&mut self, sent: i64) {
        (self.lost, self.skipped) = (self.all.clone(), Vec::new());
        clip(&mut self.lost, sent..i64::MAX);
    }

    /// Lets the live lane leave out the ranges before `sent`, in case it has gone back before them.
    pub fn skip_until(&mut self, sent: i64) {
        self.skipped.clone_from(&self.all);
        clip(&mut self.skipped, 0..sent);
    }

    /// Makes up to `room` lost ranges the backlog, unless there is one. Returns their number.
    pub fn refill(&mut self, progress: &mut Progress, room: usize) -> usize {
        let count = if progress.backlog.is_empty() { room.min(self.lost.len()) } else { 0 };
        progress.backlog.extend(self.lost.drain(..count));
        count
    }

    /// Whether new records may overtake a backlog, and still leave the backfill topic in order.
    pub fn allows_jump(&self, position: i64) -> bool {
        self.lost.is_empty() && self.skipped.last().is_none_or(|range| range.end <= position)
    }
}

impl TopicRecord {
    pub fn has_backfilled(&self) -> bool {
        self.backfilled.partitions.values().any(|ranges| !ranges.all.is_empty())
    }

    /// Forgets what the live lane has sent, because it went to another topic than this one.
    pub fn start_over(&mut self, target_id: TopicId, is_backfill_lost: bool) {
        for (index, ranges) in self.backfilled.partitions.iter_mut() {
            let backlog = self.backfills.get(index).map_or(&[][..], |it| &it.backlog);
            ranges.start_over(backlog, is_backfill_lost);
        }
        for stored in &mut self.partitions {
            (stored.position, stored.target_next) = (stored.first, -1);
        }
        self.backfills.clear();
        self.target_id = target_id;
    }

    /// Whether a new session must turn more lost ranges into a backlog.
    pub fn awaits_refill(&self) -> bool {
        self.backfills.is_empty()
            && self.backfilled.partitions.values().any(|it| !it.lost.is_empty())
    }
}

/// Whether the backfill topic that a record describes has been deleted.
pub(crate) async fn is_backfill_lost(
    route: &RouteContext,
    topic: &Topic,
    record: &TopicRecord,
) -> Result<bool, SessionEnd> {
    if !record.has_backfilled() {
        return Ok(false);
    }
    let name = Lane::Backfill.topic(&route.target_name(&topic.name));
    let id: Option<TopicId> = match route.remote().find_topic(&name).await {
        Err(error) if concerns_topic(&error) => return Ok(false),
        found => found.map_err(SessionEnd::Target)?.map(|it| it.id),
    };
    let is_lost = id.is_none_or(|id| ids_differ(record.backfilled.target_id, id));
    if is_lost {
        let route = route.name();
        weir_net::incident!(
            resends,
            log::warn!(
                "mirror {route}: {name} was deleted on the target: its records are sent again"
            )
        );
    }
    Ok(is_lost)
}

/// Moves the live lane past the ranges that it leaves out, and stops it before the next one. Call
/// it when everything that was read has been sent.
pub(crate) fn skip_backfilled(pipeline: &mut Pipeline<'_>) {
    let Pipeline { route, reader, writer, rollback, skipped, .. } = pipeline;
    for read in &mut reader.partitions {
        let (Some(ranges), Some(written)) =
            (skipped.get_mut(&read.key), writer.written.get_mut(&read.key))
        else {
            continue;
        };
        let position = &mut written.position;
        while let Some(range) = ranges.first().filter(|it| it.start <= position.progress.position) {
            position.progress.position = position.progress.position.max(range.end);
            (read.position, position.epoch) = (position.progress.position, None);
            route.store().confirm(&read.key, position);
            ranges.remove(0);
        }
        let end = rollback.as_ref().map_or(i64::MAX, |rollback| rollback.end(&read.key));
        read.end = ranges.first().map_or(end, |range| range.start.min(end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backfilled() -> BackfilledRanges {
        let mut ranges = BackfilledRanges::default();
        ranges.add(&[10..20, 30..35]);
        ranges.add(&[32..40, 50..60]);
        ranges
    }

    #[test]
    fn a_deleted_backfill_topic_gets_its_ranges_in_portions() {
        let (mut ranges, mut progress) = (backfilled(), Progress::at(70));
        ranges.lose(&mut progress);
        assert_eq!(
            (ranges.refill(&mut progress, 2), &*progress.backlog),
            (2, &[10..20, 30..40][..])
        );
        assert_eq!(ranges.refill(&mut progress, 2), 0);
        assert!(!ranges.allows_jump(70));
        progress.advance(Lane::Backfill, 40);
        assert_eq!((ranges.refill(&mut progress, 2), progress.oldest_unsent()), (1, 50));
    }

    #[test]
    fn a_live_lane_that_starts_over_leaves_out_only_what_the_backfill_topic_has() {
        let mut ranges = backfilled();
        ranges.start_over(&[33..40, 50..60], false);
        ranges.resume(&Progress::at(0));
        assert_eq!(ranges.skipped, [10..20, 30..33]);
        assert!(!ranges.allows_jump(20) && ranges.allows_jump(33));
    }
}
