//! Decides how much of a position counts that was committed in another history of the source, or by
//! another route.

use weir_client::EpochEnd;
use weir_protocol::types::TopicId;

use super::{Decided, Findings, Probe};
use crate::placement::{Confirmed, SitePartition, differ};
use crate::position::Position;
use crate::progress::Progress;
use crate::store::{PartitionProgress, TopicRecord};

/// The signs that the target's positions belong to another history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cause {
    /// The first leader epoch after a restore that the route has not dealt with.
    pub restore_epoch: Option<i32>,
    /// Whether another route has already written the marker for that restore.
    pub is_marked: bool,
    /// Whether a process that the site does not know has committed positions.
    pub is_foreign: bool,
    pub is_transactional: bool,
}

/// A position committed on the target, with the end of its leader epoch at the source.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub position: Position,
    pub epoch_end: Option<EpochEnd>,
}

impl Found {
    /// The end of the position's epoch, if the position lies beyond it.
    pub fn early_end(&self) -> Option<i64> {
        self.epoch_end.map(|end| end.offset).filter(|end| *end < self.position.progress.position)
    }

    /// Whether the source has never had a record in the position's epoch.
    pub fn has_unknown_epoch(&self) -> bool {
        self.epoch_end.is_some_and(|end| Some(end.epoch) != self.position.epoch)
    }
}

/// The point at which a partition's history and the one that was mirrored part.
#[derive(Clone, Debug)]
pub(crate) struct Fork {
    /// The first offset that may hold another record than it did in the target's history.
    pub offset: i64,
    /// The progress of the route, limited to the shared history.
    pub progress: Progress,
    /// Whether the source is known to have lost records here. A clone has lost none.
    pub is_loss: bool,
    /// Whether the target has records from beyond the fork.
    pub is_target_ahead: bool,
    /// Whether only the target's records can show that it still has what the site has saved.
    is_unchecked: bool,
    stored: PartitionProgress,
    /// The last records that the site has saved and that the target has committed.
    confirmed: Vec<Confirmed>,
    /// The partitioning of the committed position, if that is ahead of the saved one. The site may
    /// have been restored to a time before it was chosen.
    site_partition: Option<Option<SitePartition>>,
}

impl Fork {
    pub fn decide(
        cause: Cause,
        (saved, partition): (&TopicRecord, i32),
        found: Option<&Found>,
        findings: &Findings,
    ) -> Decided<Fork> {
        // The offset up to which the histories are known to be the same.
        let shared = match cause {
            Cause { restore_epoch: Some(first), .. } => findings.get(Probe::EpochEnd(first - 1))?,
            Cause { is_foreign: false, .. } => Some(i64::MAX),
            // Without transactions nothing stops two clones from committing in turn.
            Cause { is_transactional: false, .. } => None,
            _ => findings.epoch_end(&saved.history.epochs, partition)?,
        };
        let early_end = found.and_then(Found::early_end);
        let limit = shared.unwrap_or(0).min(early_end.unwrap_or(i64::MAX));
        let offset = findings.unless_trimmed(limit)?;
        let mut progress = saved.progress(partition);
        let mut stored = saved.stored(partition);
        let last = |shared: Option<SitePartition>, target_next, position| {
            let partition = shared.map_or(partition, |it| it.index);
            (target_next > 0).then_some(Confirmed { partition, target_next, position })
        };
        // Without a confirmed record, only a search shows what the saved partition has.
        let saved_next = if stored.target_next > 0 { stored.target_next } else { i64::MAX };
        let mut confirmed =
            Vec::from_iter(last(saved.placement.shared, saved_next, stored.position));
        let position = found.map(|it| &it.position);
        // After a restore of the target, the site's partitioning may be the later one.
        let newer = position.filter(|it| it.progress.position > stored.position);
        if let Some(Position { progress: committed, target_next, shared, .. }) = position {
            // The target has lost records since the backup if a later position lacks them.
            let has_lost = newer.is_some()
                && committed.oldest_unsent() < progress.oldest_unsent().min(offset)
                && saved.superseded.get(&partition) != Some(committed);
            let committed = committed.before(offset);
            progress = if has_lost { committed } else { progress.union(&committed) };
            confirmed.extend(newer.and(last(*shared, *target_next, progress.position)));
            if newer.is_some() || !differ(*shared, saved.placement.shared) {
                stored.target_next = stored.target_next.max(*target_next);
            }
        }
        if shared == Some(i64::MAX) {
            // An unclean election can truncate even records that this site has saved as confirmed.
            progress.truncate(limit);
        }
        let reached = offset.max(progress.position);
        Ok(Fork {
            offset,
            progress,
            is_loss: cause.restore_epoch.is_some() && !cause.is_marked
                || !cause.is_foreign && early_end.is_some(),
            is_target_ahead: early_end.is_some()
                || position.is_some_and(|it| it.progress.position > reached),
            is_unchecked: !cause.is_marked && found.is_none() && stored.target_next > 0,
            stored,
            confirmed,
            site_partition: newer.map(|it| it.shared),
        })
    }

    /// Whether the old identity may still have records to send.
    pub fn may_have_backlog(&self) -> bool {
        self.is_unchecked || self.progress.oldest_unsent() < self.offset
    }

    /// Makes the forks of all partitions the start of a new identity.
    pub fn enter(forks: &[Fork], record: &mut TopicRecord) {
        record.partitions = forks.iter().map(|fork| fork.stored).collect();
        record.backfills.retain(|index, _| (*index as usize) < forks.len());
        for (index, fork) in (0..).zip(forks) {
            record.set_progress(index, &fork.progress);
            record.history.unmarked.extend(fork.is_loss.then_some(index));
        }
        record.history.epochs.clear();
        let Some(chosen) = forks.iter().find_map(|fork| fork.site_partition) else { return };
        let has_moved = differ(std::mem::replace(&mut record.placement.shared, chosen), chosen);
        if has_moved && record.target_id != TopicId::NONE {
            record.placement.since = record.partitions.iter().map(|it| it.position).collect();
            for (index, fork) in (0..).zip(forks) {
                record.placement.former.entry(index).or_default().extend(&fork.confirmed);
            }
            // The saved offsets are those of other partitions.
            record.partitions.iter_mut().for_each(|it| it.target_next = it.target_next.min(0));
        }
    }
}

/// The part of another route's position that lies before a restore, and within its leader epoch.
pub(crate) fn inherited(
    position: &Position,
    restore_epoch: Option<i32>,
    findings: &Findings,
) -> Decided<Progress> {
    let epoch = position.epoch.into_iter().chain(restore_epoch.map(|first| first - 1)).min();
    let end = epoch.map_or(Ok(None), |epoch| findings.get(Probe::EpochEnd(epoch)))?;
    let end = end.unwrap_or(i64::MAX);
    let end = if restore_epoch.is_some() { findings.unless_trimmed(end)? } else { end };
    Ok(position.progress.before(end))
}
