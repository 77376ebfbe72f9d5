//! Chooses the offset from which a partition is mirrored, based on the target's committed position,
//! the site's saved position, and the topic ids on both sides.
//!
//! ```text
//! source topic   target topic   committed on the target   resumes at
//! unchanged      unchanged      a position                that position
//! unchanged      unchanged      nothing                   the saved or a later position
//! unchanged      restored       nothing                   after the last record that it has
//! unchanged      recreated      (for the old topic)       the route's first offset; all is resent
//! recreated      any            (for the old topic)       offset 0, after a gap marker
//! replaced       any            (for its placeholder)     offset 0
//! new            any            nothing                   offset 0
//! ```
//!
//! It uses offset 0 rather than the log start offset, so that records deleted by retention before
//! the first contact are reported as a gap like any other.

use std::ops::Range;

use weir_protocol::types::TopicId;

use crate::gap::Gap;
use crate::position::Position;
use crate::store::{PartitionProgress, TopicRecord, ids_differ};

/// The state of a partition on both sides at the time a session adds it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResumeInput {
    pub partition: i32,
    pub source_id: TopicId,
    /// Whether this session has just created the target topic.
    pub is_target_new: bool,
    pub target_id: TopicId,
    pub saved: Option<TopicRecord>,
    pub committed: Option<Position>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResumePoint {
    pub stored: PartitionProgress,
    pub backlog: Vec<Range<i64>>,
    /// The leader epoch that was committed with the position.
    pub epoch: Option<i32>,
    pub gap: Option<Gap>,
    /// Target offset from which to search for mirrored records. Set if the target has no committed
    /// position but may have more records than the site has saved.
    pub search_from: Option<i64>,
    /// Whether the committed position belongs to a later topic of this name, in a history that was
    /// rolled back. Only the target's records then show this topic's progress.
    pub is_superseded: bool,
    /// Whether the target topic was recreated, so that everything is sent again.
    pub resends_all: bool,
    /// Whether the target has lost records, and the position that had come with them.
    pub has_lost: bool,
}

pub(crate) fn resume_point(input: ResumeInput) -> ResumePoint {
    let ResumeInput { partition, source_id, is_target_new, target_id, saved, committed } = input;
    let saved_partition = |topic: &TopicRecord| topic.partitions.get(partition as usize).copied();
    let was_deleted = |old| ids_differ(old, source_id) && !is_placeholder_of(old, source_id);
    let of_before = saved.as_ref().filter(|topic| was_deleted(topic.source_id));
    let saved = saved.as_ref().filter(|topic| !ids_differ(topic.source_id, source_id));
    let stored = saved.and_then(saved_partition).unwrap_or_default();
    let is_confirmed = stored.target_next >= 0;
    let another_target = saved.is_some_and(|topic| ids_differ(topic.target_id, target_id));
    if is_confirmed && (is_target_new || another_target) {
        let stored = PartitionProgress { position: stored.first, target_next: -1, ..stored };
        return ResumePoint { stored, resends_all: true, ..ResumePoint::default() };
    }
    let backlog = saved.map(|topic| topic.progress(partition).backlog).unwrap_or_default();
    match committed {
        Some(Position { topic_id, progress, target_next, epoch, .. })
            if !ids_differ(topic_id, source_id) =>
        {
            // A target that was restored has gone back.
            let is_behind = progress.position < stored.position && target_next >= 0;
            let target_next =
                if is_behind { target_next } else { target_next.max(stored.target_next) };
            let stored = PartitionProgress { position: progress.position, target_next, ..stored };
            ResumePoint { stored, backlog: progress.backlog, epoch, ..ResumePoint::default() }
        }
        Some(_) if is_confirmed => {
            ResumePoint { stored, backlog, is_superseded: true, ..ResumePoint::default() }
        }
        Some(old) => {
            let gap = was_deleted(old.topic_id).then(|| recreated(old.progress.position));
            ResumePoint { stored, backlog, gap, ..ResumePoint::default() }
        }
        None => {
            let gap = of_before.and_then(saved_partition).map(|before| recreated(before.position));
            // Records may have arrived after the last save, and older releases saved nothing.
            let predates_route = saved.is_some_and(|topic| topic.predates_route);
            let search_from = (is_confirmed || predates_route).then_some(stored.target_next.max(0));
            ResumePoint { stored, backlog, gap, search_from, ..ResumePoint::default() }
        }
    }
}

/// Whether `old` was a rule's topic that `new` replaced before it held a record. The node gives the
/// first a UUID of version 8, and both the same second half (`metadata::plan::placeholder`).
fn is_placeholder_of(old: TopicId, new: TopicId) -> bool {
    old.0[6] >> 4 == 8 && old.0[8..] == new.0[8..]
}

/// The gap marker between the records of a deleted topic and those of its successor. Its range is
/// empty, because the number of unsent records is no longer known.
pub(crate) fn recreated(position: i64) -> Gap {
    Gap { from: position, to: position, reason: Gap::RECREATED.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Progress;

    const ID: TopicId = TopicId([1; 16]);
    const OTHER: TopicId = TopicId([2; 16]);

    fn saved(
        source_id: TopicId,
        target_id: TopicId,
        stored: PartitionProgress,
    ) -> Option<TopicRecord> {
        Some(TopicRecord {
            source_id,
            target_id,
            partitions: vec![stored],
            ..TopicRecord::default()
        })
    }

    fn committed(position: i64, topic_id: TopicId) -> Option<Position> {
        Some(Position::new(topic_id, Progress::at(position)))
    }

    fn check(input: ResumeInput, position: i64, gap_from: Option<i64>) -> ResumePoint {
        let input = ResumeInput { source_id: ID, target_id: ID, ..input };
        let resume = resume_point(input.clone());
        assert_eq!(resume.stored.position, position, "{input:?}");
        assert_eq!(resume.gap.as_ref().map(|gap| gap.from), gap_from, "{input:?}");
        resume
    }

    #[test]
    fn the_target_s_position_wins_and_its_absence_sends_nothing_twice() {
        let at = |position, first| PartitionProgress { position, first, target_next: 90 };
        let of = |stored| ResumeInput { saved: saved(ID, ID, stored), ..ResumeInput::default() };
        check(ResumeInput { committed: committed(70, ID), ..of(at(50, 0)) }, 70, None);
        check(ResumeInput { committed: committed(30, TopicId::NONE), ..of(at(50, 0)) }, 30, None);
        check(of(at(50, 0)), 50, None);
        check(ResumeInput::default(), 0, None);
    }

    #[test]
    fn a_topic_recreated_on_either_side_starts_over() {
        let stored = PartitionProgress { position: 50, first: 20, target_next: 90 };
        let committed = committed(50, OTHER);
        // At the source: the old topic's position means nothing in the new one.
        let source = ResumeInput { saved: saved(OTHER, ID, stored), ..ResumeInput::default() };
        check(source.clone(), 0, Some(50));
        check(ResumeInput { committed: committed.clone(), ..source }, 0, Some(50));
        // At the target: all of the route's records are sent again.
        let target = ResumeInput { saved: saved(ID, OTHER, stored), ..ResumeInput::default() };
        assert!(check(target, 20, None).resends_all);
        let gone = saved(ID, ID, stored);
        let created = ResumeInput { saved: gone, is_target_new: true, ..ResumeInput::default() };
        assert!(check(created, 20, None).resends_all);
    }

    #[test]
    fn a_replaced_placeholder_leaves_no_gap_but_a_deleted_one_does() {
        for (mut old, gap_from) in [(ID, None), (OTHER, Some(0))] {
            old.0[6] = 0x80;
            let saved = saved(old, ID, PartitionProgress::default());
            let input = ResumeInput { saved, ..ResumeInput::default() };
            check(input.clone(), 0, gap_from);
            check(ResumeInput { committed: committed(0, old), ..input }, 0, gap_from);
        }
    }

    #[test]
    fn the_search_covers_only_records_after_the_saved_position() {
        let stored = PartitionProgress { position: 7, first: 7, target_next: -1 };
        let mut record = saved(ID, TopicId::NONE, stored);
        let resume =
            check(ResumeInput { saved: record.clone(), ..ResumeInput::default() }, 7, None);
        assert_eq!(resume.search_from, None);
        if let Some(record) = &mut record {
            record.predates_route = true;
        }
        let resume = check(ResumeInput { saved: record, ..ResumeInput::default() }, 7, None);
        assert_eq!(resume.search_from, Some(0));
        let stored = PartitionProgress { target_next: 90, ..stored };
        let resume =
            check(ResumeInput { saved: saved(ID, ID, stored), ..ResumeInput::default() }, 7, None);
        assert_eq!(resume.search_from, Some(90));
    }
}
