//! Chooses the offset from which a partition is mirrored, based on the target's committed position,
//! the site's saved position, and the topic ids on both sides.
//!
//! ```text
//! source topic   target topic   committed on the target   resumes at
//! unchanged      unchanged      a position                that position
//! unchanged      unchanged      nothing                   the saved or a later position
//! unchanged      recreated      (for the old topic)       the route's first offset; all is resent
//! recreated      any            (for the old topic)       offset 0, after a gap marker
//! new            any            nothing                   offset 0
//! ```
//!
//! It uses offset 0 rather than the log start offset, so that records deleted by retention before
//! the first contact are reported as a gap like any other.

use std::ops::Range;

use weir_protocol::types::TopicId;

use crate::gap::Gap;
use crate::position::Position;
use crate::store::{PartitionProgress, TopicRecord, is_another};

/// The state of a partition on both sides at the time a session adds it.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    pub partition: i32,
    pub source_id: TopicId,
    /// Whether this session has just created the target topic.
    pub is_target_new: bool,
    pub target_id: TopicId,
    pub saved: Option<TopicRecord>,
    pub committed: Option<Position>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Begin {
    pub place: PartitionProgress,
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
    pub is_anew: bool,
}

pub(super) fn begin(known: Known) -> Begin {
    let Known { partition, source_id, is_target_new, target_id, saved, committed } = known;
    let saved_place = |topic: &TopicRecord| topic.places.get(partition as usize).copied();
    let of_before = saved.as_ref().filter(|topic| is_another(topic.source_id, source_id));
    let saved = saved.as_ref().filter(|topic| !is_another(topic.source_id, source_id));
    let place = saved.and_then(saved_place).unwrap_or_default();
    let is_confirmed = place.target_next >= 0;
    let another_target = saved.is_some_and(|topic| is_another(topic.target_id, target_id));
    if is_confirmed && (is_target_new || another_target) {
        let place = PartitionProgress { position: place.first, target_next: -1, ..place };
        return Begin { place, is_anew: true, ..Begin::default() };
    }
    let backlog = saved.map(|topic| topic.progress(partition).backlog).unwrap_or_default();
    match committed {
        Some(Position { topic_id, progress, target_next, epoch, .. })
            if !is_another(topic_id, source_id) =>
        {
            let target_next = target_next.max(place.target_next);
            let place = PartitionProgress { position: progress.position, target_next, ..place };
            Begin { place, backlog: progress.backlog, epoch, ..Begin::default() }
        }
        Some(_) if is_confirmed => {
            Begin { place, backlog, is_superseded: true, ..Begin::default() }
        }
        Some(old) => {
            let gap = Some(recreated(old.progress.position));
            Begin { place, backlog, gap, ..Begin::default() }
        }
        None => {
            let gap = of_before.and_then(saved_place).map(|before| recreated(before.position));
            // Records may have arrived after the last save, and older releases saved nothing.
            let is_older = saved.is_some_and(|topic| topic.is_older);
            let search_from = (is_confirmed || is_older).then_some(place.target_next.max(0));
            Begin { place, backlog, gap, search_from, ..Begin::default() }
        }
    }
}

/// The gap marker between the records of a deleted topic and those of its successor. Its range is
/// empty, because the number of unsent records is no longer known.
fn recreated(position: i64) -> Gap {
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
        place: PartitionProgress,
    ) -> Option<TopicRecord> {
        Some(TopicRecord { source_id, target_id, places: vec![place], ..TopicRecord::default() })
    }

    fn committed(position: i64, topic_id: TopicId) -> Option<Position> {
        Some(Position::new(topic_id, Progress::at(position)))
    }

    fn check(known: Known, position: i64, gap_from: Option<i64>) -> Begin {
        let known = Known { source_id: ID, target_id: ID, ..known };
        let begin = begin(known.clone());
        assert_eq!(begin.place.position, position, "{known:?}");
        assert_eq!(begin.gap.as_ref().map(|gap| gap.from), gap_from, "{known:?}");
        begin
    }

    #[test]
    fn the_target_s_position_wins_and_its_absence_sends_nothing_twice() {
        let at = |position, first| PartitionProgress { position, first, target_next: 90 };
        let of = |place| Known { saved: saved(ID, ID, place), ..Known::default() };
        check(Known { committed: committed(70, ID), ..of(at(50, 0)) }, 70, None);
        check(Known { committed: committed(30, TopicId::NONE), ..of(at(50, 0)) }, 30, None);
        check(of(at(50, 0)), 50, None);
        check(Known::default(), 0, None);
    }

    #[test]
    fn a_topic_that_was_created_again_starts_anew_on_either_side() {
        let place = PartitionProgress { position: 50, first: 20, target_next: 90 };
        let committed = committed(50, OTHER);
        // At the source: the old topic's position means nothing in the new one.
        let source = Known { saved: saved(OTHER, ID, place), ..Known::default() };
        check(source.clone(), 0, Some(50));
        check(Known { committed: committed.clone(), ..source }, 0, Some(50));
        // At the target: all of the route's records are sent again.
        let target = Known { saved: saved(ID, OTHER, place), ..Known::default() };
        assert!(check(target, 20, None).is_anew);
        let gone = saved(ID, ID, place);
        let created = Known { saved: gone, is_target_new: true, ..Known::default() };
        assert!(check(created, 20, None).is_anew);
    }

    #[test]
    fn only_what_the_site_may_not_know_of_is_looked_for() {
        let place = PartitionProgress { position: 7, first: 7, target_next: -1 };
        let mut record = saved(ID, TopicId::NONE, place);
        let begin = check(Known { saved: record.clone(), ..Known::default() }, 7, None);
        assert_eq!(begin.search_from, None);
        if let Some(record) = &mut record {
            record.is_older = true;
        }
        let begin = check(Known { saved: record, ..Known::default() }, 7, None);
        assert_eq!(begin.search_from, Some(0));
        let place = PartitionProgress { target_next: 90, ..place };
        let begin = check(Known { saved: saved(ID, ID, place), ..Known::default() }, 7, None);
        assert_eq!(begin.search_from, Some(90));
    }
}
