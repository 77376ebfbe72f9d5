//! Prepares the positions that a transaction commits, and guards those in shared topics.

use weir_client::{CommittedOffset, Error, ErrorKind, Result};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;

use super::{Writer, Written};
use crate::position::{Position, Positions, shared};
use crate::progress::Key;
use crate::send::batch_set::BatchSet;

/// Number of offsets by which the saved range of unconfirmed offsets extends beyond the last
/// record. A site on a quiet partition saves it rarely, and a search reads at most this many
/// records in vain.
const UNCONFIRMED_AHEAD: i64 = 4_096;

impl Writer {
    /// The positions to commit. If a topic's partitioning has changed, that is all of its
    /// positions, because the two forms cannot be mixed.
    pub(super) fn changes(&self, next: &SmallMap<Key, Written>, renewed: &[Key]) -> Positions {
        let kept = renewed.iter().filter_map(|key| Some((key, self.written.get(key)?)));
        let (mut changes, mut previous) = (Positions::new(), None);
        for (key, written) in kept.chain(next) {
            let topic = &written.target_topic;
            let is_first = previous.replace(topic) != Some(topic);
            let stored = of_topic(&self.stored, topic).next();
            if is_first && stored.is_some_and(|(_, it)| it.shared != written.position.shared) {
                for (key, other) in
                    self.written.range((key.0.clone(), 0)..(key.0.clone(), i32::MAX))
                {
                    changes.entry((topic.clone(), key.1)).or_insert(other.position.clone());
                }
            }
            changes.insert((topic.clone(), key.1), written.position.clone());
        }
        changes
    }

    pub(super) fn encode(&self, changes: &Positions) -> Vec<CommittedOffset> {
        let (mut offsets, mut previous) = (Vec::new(), None);
        for ((topic, partition), position) in changes {
            let Some(site_partition) = position.shared else {
                let (offset, metadata) = position.encode(self.format, self.transaction.is_some());
                offsets.push(CommittedOffset::new(topic, *partition, offset, metadata));
                continue;
            };
            if previous.replace(topic) == Some(topic) {
                continue;
            }
            let kept = of_topic(&self.stored, topic);
            let kept = kept.filter(|(index, _)| !changes.contains_key(&(topic.clone(), *index)));
            let all: Vec<_> = of_topic(changes, topic).chain(kept).collect();
            let written = self.written.values().find(|it| it.target_topic == *topic);
            let partitions = written.map_or(1, |it| it.target_partitions);
            offsets.extend(shared::encode((topic, partitions), site_partition, &all));
        }
        offsets
    }

    /// Fails if the target has lost the positions of a shared topic in a batch set, as it does when
    /// the topic is recreated. The offsets of the records cannot show that: other sites may already
    /// have filled the new partition beyond this site's last record.
    pub(super) async fn check_shared_topics(&self, batch_set: &BatchSet) -> Result<()> {
        let written = batch_set.parts.iter().filter_map(|part| self.written.get(&part.key));
        let mut queries: Vec<_> = written
            .filter(|it| it.position.shared.is_some())
            .map(|it| (it.target_topic.clone(), 0))
            .filter(|first| self.stored.contains_key(first))
            .collect();
        queries.dedup();
        // The first commit may not be visible yet, but waiting for every commit would be slow.
        for require_stable in [false, true] {
            if !queries.is_empty() {
                let found =
                    self.target.committed(&self.group, Some(&queries), require_stable).await?;
                queries.retain(|(topic, _)| found.iter().all(|it| it.topic != *topic));
            }
        }
        let Some((topic, _)) = queries.first() else { return Ok(()) };
        let context = format!("the target no longer has the position in {topic}");
        Err(Error::new(ErrorKind::Code(ErrorCode::UNKNOWN_TOPIC_ID), context))
    }

    /// Saves the offsets of the open transaction's records in shared topics, unless the saved range
    /// covers them. Call it before the commit, whose response may be lost.
    pub(super) async fn save_unconfirmed(&mut self) {
        let store = &self.store;
        let mut has_changed = false;
        for (topic, offsets) in std::mem::take(&mut self.appended) {
            let Some(mut record) = store.topic(&topic) else { continue };
            let range = &mut record.placement.unconfirmed[self.lane as usize];
            if range.start <= offsets.start && offsets.end <= range.end {
                continue;
            }
            *range = offsets.start..offsets.end.saturating_add(UNCONFIRMED_AHEAD);
            store.set_topic(&topic, record);
            // The old range may hold earlier transactions of the same batch set.
            for (key, written) in self.written.range((topic.clone(), 0)..(topic, i32::MAX)) {
                store.confirm(key, &written.position);
            }
            has_changed = true;
        }
        let is_known = store.is_unwritable();
        if has_changed && let (Err(error), false) = (store.save().await, is_known) {
            log::warn!("mirror: cannot save the positions: {error}");
        }
    }
}

fn of_topic<'a>(
    positions: &'a Positions,
    topic: &str,
) -> impl Iterator<Item = (i32, &'a Position)> + use<'a> {
    let all = positions.range((topic.to_string(), 0)..(topic.to_string(), i32::MAX));
    all.map(|((_, partition), position)| (*partition, position))
}
