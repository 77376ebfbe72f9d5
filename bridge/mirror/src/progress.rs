//! The source offsets of one partition that the target has.
//!
//! With strict order that is everything before one position. With `order = "live-first"` the
//! position jumps over a backlog, which leaves a range of unsent offsets before it:
//!
//! ```text
//! source     0 ─────────── 120 ┄┄┄┄┄┄┄┄┄┄┄┄ 9000 ─────── 9042 ┄┄┄ log end
//!              sent             backlog           sent    position
//! target       TOPIC            TOPIC.backfill    TOPIC
//! ```
//!
//! A jump does not change which offsets have been sent, so it needs no transaction of its own.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Appended to the name of the target topic that receives a backlog.
pub(super) const BACKFILL_SUFFIX: &str = ".backfill";

/// The ranges are committed with every position, and must fit its metadata.
pub(super) const RANGES_MAX: usize = 32;

/// A partition of the source: topic and index.
pub(super) type Key = (Arc<str>, i32);

/// One of the two record streams to the target. Each keeps the order of the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    #[default]
    Live,
    Backfill,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The next source offset of the live lane.
    pub position: i64,
    /// Unsent offsets before `position`, in ascending order.
    pub backlog: Vec<Range<i64>>,
}

impl Lane {
    /// The topic that this lane writes, given that of the live lane.
    pub fn topic(self, target_topic: &str) -> String {
        match self {
            Lane::Live => target_topic.into(),
            Lane::Backfill => format!("{target_topic}{BACKFILL_SUFFIX}"),
        }
    }
}

impl Progress {
    pub fn at(position: i64) -> Progress {
        Progress { position, backlog: Vec::new() }
    }

    pub fn oldest_unsent(&self) -> i64 {
        self.backlog.first().map_or(self.position, |range| range.start)
    }

    /// Whether the offsets are in ascending order, as those of a valid position are.
    pub fn is_ordered(&self) -> bool {
        let bounds = self.backlog.iter().flat_map(|range| [range.start, range.end]);
        [0].into_iter().chain(bounds).chain([self.position, i64::MAX - 1]).is_sorted()
    }

    pub fn backlog_count(&self) -> i64 {
        self.backlog.iter().map(|range| range.end - range.start).sum()
    }

    /// The number of unsent offsets before `end`.
    pub fn unsent_before(&self, end: i64) -> i64 {
        let ranges = self.backlog.iter().cloned().chain(std::iter::once(self.position..end));
        ranges.map(|range| (range.end.min(end) - range.start).max(0)).sum()
    }

    /// The offset before which a lane has nothing left to send.
    pub fn reached(&self, lane: Lane) -> i64 {
        match lane {
            Lane::Live => self.position,
            Lane::Backfill => self.oldest_unsent(),
        }
    }

    /// Notes that a lane has sent everything before an offset. The live lane moves back when the
    /// source's log was truncated.
    pub fn advance(&mut self, lane: Lane, offset: i64) {
        match lane {
            Lane::Live => {
                self.position = offset;
                clip(&mut self.backlog, i64::MIN..offset);
            }
            Lane::Backfill => clip(&mut self.backlog, offset..i64::MAX),
        }
    }

    /// Forgets that anything from an offset on was sent.
    pub fn truncate(&mut self, offset: i64) {
        self.advance(Lane::Live, self.position.min(offset));
    }

    /// The part of the progress that lies before an offset.
    pub fn before(&self, offset: i64) -> Progress {
        let mut progress = self.clone();
        progress.truncate(offset);
        progress
    }

    /// Jumps to `position`, leaving the skipped offsets to the backfill lane. Returns false if
    /// `position` is not ahead, or if there are too many ranges.
    pub fn overtake(&mut self, position: i64) -> bool {
        if position <= self.position {
            return false;
        }
        let count = self.backlog.len();
        match self.backlog.last_mut() {
            Some(last) if last.end == self.position => last.end = position,
            _ if count >= RANGES_MAX => return false,
            _ => self.backlog.push(self.position..position),
        }
        self.position = position;
        true
    }

    /// The offsets that either `self` or `other` has sent.
    pub fn union(&self, other: &Progress) -> Progress {
        let unsent = |it: &Progress| -> Vec<Range<i64>> {
            it.backlog.iter().cloned().chain(std::iter::once(it.position..i64::MAX)).collect()
        };
        let mut backlog = Vec::new();
        for one in unsent(self) {
            let both =
                unsent(other).into_iter().map(|it| it.start.max(one.start)..it.end.min(one.end));
            backlog.extend(both.filter(|range| !range.is_empty()));
        }
        let open = backlog.pop().expect("both end with an open range");
        Progress { position: open.start, backlog }
    }
}

/// Removes the offsets outside `kept`.
pub(super) fn clip(ranges: &mut Vec<Range<i64>>, kept: Range<i64>) {
    ranges.retain_mut(|range| {
        *range = range.start.max(kept.start)..range.end.min(kept.end);
        !Range::is_empty(range)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use weir_protocol::rng::Rng;

    fn sent(progress: &Progress) -> BTreeSet<i64> {
        let is_sent = |offset: &i64| !progress.backlog.iter().any(|range| range.contains(offset));
        (0..progress.position).filter(is_sent).collect()
    }

    fn random(rng: &mut Rng) -> Progress {
        let mut progress = Progress::default();
        for _ in 0..rng.below(120) {
            let (before, step) = (sent(&progress), rng.below(6) as i64);
            match rng.below(8) {
                0 => progress.advance(Lane::Backfill, progress.oldest_unsent() + step),
                1..4 => progress.advance(Lane::Live, progress.position + step),
                _ => {
                    progress.overtake(progress.position + step);
                    assert_eq!(sent(&progress), before, "a jump sends nothing");
                }
            }
            assert!(sent(&progress).is_superset(&before) && progress.backlog.len() <= RANGES_MAX);
        }
        progress
    }

    #[test]
    fn union_and_truncation_agree_with_sets_of_offsets() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let (mut one, other, end) = (random(&mut rng), random(&mut rng), rng.below(200) as i64);
            assert_eq!(sent(&one.union(&other)), &sent(&one) | &sent(&other), "seed {seed}");
            let expected: BTreeSet<i64> = sent(&one).range(..end).copied().collect();
            one.truncate(end);
            assert_eq!(sent(&one), expected, "seed {seed}");
        }
    }
}
