//! Decides where a partition resumes. Nothing here does I/O: a decision that lacks a fact returns
//! the [`Probe`] for it, and is made again once that has been looked up.
//!
//! ```text
//! source topic   target topic   committed on the target   resumes
//! unchanged      recreated      any                       at the route's first offset
//! unchanged      unchanged      a position                there
//! unchanged      unchanged      nothing                   after the last record that it has
//! unchanged      restored       nothing                   the same, before the saved position
//! restored       unchanged      for a later topic         after this topic's last record
//! recreated      any            for the old topic         at offset 0, after a gap marker
//! replaced       any            for its placeholder       at offset 0
//! new            any            nothing                   at offset 0
//! ```
//!
//! It uses offset 0 rather than the log start offset, so that records deleted by retention before
//! the first contact are reported as a gap like any other.
//!
//! An edit, a restore or a copied card first corrects the saved record ([`history`]), and the
//! partition then resumes by the same table.

mod backlog;
pub(crate) mod history;
mod search;
#[cfg(test)]
mod tests;

use weir_protocol::types::TopicId;

use self::backlog::Lanes;
use crate::gap::Gap;
use crate::placement::{Confirmed, Placement, SitePartition, differ};
use crate::position::Position;
use crate::progress::{Lane, Progress};
use crate::store::{PartitionProgress, Predecessor, TopicRecord, ids_differ};

/// The metadata of a topic on the target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TargetTopic {
    /// `TopicId::NONE` from brokers older than Kafka 2.8.
    pub id: TopicId,
    /// Whether the topic has just been created.
    pub is_new: bool,
    pub partitions: usize,
}

/// Everything that a session knows about a partition before it adds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence<'a> {
    pub partition: i32,
    pub source_id: TopicId,
    pub target: TargetTopic,
    /// The site's record for this source topic. It is empty if there is none.
    pub saved: &'a TopicRecord,
    /// The site's record for an earlier source topic of this name.
    pub earlier: Option<&'a TopicRecord>,
    /// The position in the route's group, even if the site's record supersedes it.
    pub in_group: Option<&'a Position>,
    /// The placement for this session.
    pub placement: &'a Placement,
    /// Whether the route has had a site's name from its start.
    pub is_named: bool,
    pub is_live_first: bool,
    pub is_backfill_lost: bool,
    /// The number of lost ranges that may still become a backlog.
    pub refill_room: usize,
    /// The offset at which the session must stop, while it sends what precedes a restore.
    pub fork: Option<i64>,
}

/// A fact about one partition that takes a request. All but `Runs` find one offset at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The log start offset; like its end, nothing while the partition has no leader.
    SourceStart,
    SourceEnd,
    /// The offset itself, unless the source lacks it or has a record with another timestamp there.
    SourceHas {
        offset: i64,
        timestamp: i64,
    },
    /// The end of a leader epoch at the source, if it is known.
    EpochEnd(i32),
    /// The end of a partition of the target topic.
    TargetEnd(i32),
    /// The same for either lane; nothing if the target rejects the request.
    TargetEndIfAny(Lane, i32),
    /// The source position after a lane's last record at the target, from a target offset on.
    /// `after` is the position that the lane is known to have reached.
    LastSent {
        lane: Lane,
        from: i64,
        after: i64,
    },
    /// Nothing if the target still has this record. Otherwise the source position after the last
    /// record that its partition has.
    Loss(Confirmed),
    /// The source position after the record that is in this one's place: 0 for the marker of a
    /// recreated topic, and nothing for other markers or without headers.
    Record(Confirmed),
    /// The source position after the site's last record in a partition of a lane: 0 if that has
    /// never had one, and nothing if that is unknown.
    LastOfSite(Lane, i32),
    /// The site's records that follow one in the live lane, as runs between which the source has
    /// other records. The last run may lie beyond the stretch.
    Runs(Stretch),
    /// The position that the topic had reached when it was recreated, from a target offset on.
    BeforeRecreation(i64),
}

/// The live lane's records from one at the target up to a source position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub after: Confirmed,
    pub until: i64,
    /// Whether only the route's identity counts, since a lost history has used the same offsets.
    pub is_own: bool,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finding {
    /// The source offset at which a record, a marker or a run begins.
    pub start: i64,
    pub offset: i64,
    /// The target's offset after the record that a search has found; -1 if there is none.
    pub target_next: i64,
    /// Set if another identity has sent that record: the epoch of the restore that began it, or 0.
    pub other_identity: Option<i32>,
    /// The record's timestamp, if it is that of the original.
    pub timestamp: Option<i64>,
}

impl From<i64> for Finding {
    fn from(offset: i64) -> Finding {
        Finding { start: offset, offset, target_next: -1, other_identity: None, timestamp: None }
    }
}

/// The results of the probes so far.
#[derive(Debug)]
pub(crate) struct Findings {
    /// The first leader epoch after each restore of the site, the oldest first.
    restores: Vec<i32>,
    results: Vec<(Probe, Vec<Finding>)>,
}

/// A result, or the probe that it still needs.
pub(crate) type Decided<T> = Result<T, Probe>;

impl Findings {
    pub fn new(restores: Vec<i32>) -> Findings {
        Findings { restores, results: Vec::new() }
    }

    pub fn add(&mut self, probe: Probe, found: Vec<Finding>) {
        self.results.push((probe, found));
    }

    fn all(&self, probe: Probe) -> Decided<&[Finding]> {
        self.results.iter().find(|it| it.0 == probe).map(|it| &*it.1).ok_or(probe)
    }

    fn find(&self, probe: Probe) -> Decided<Option<Finding>> {
        Ok(self.all(probe)?.first().copied())
    }

    fn get(&self, probe: Probe) -> Decided<Option<i64>> {
        Ok(self.find(probe)?.map(|it| it.offset))
    }

    /// The position after a record at the target, limited to the history that the source shares
    /// with the record's sender.
    fn shared(&self, record: Finding) -> Decided<i64> {
        let Some(epoch) = record.other_identity else { return Ok(record.offset) };
        Ok(record.offset.min(self.restore_point(self.restores.iter().find(|it| **it > epoch))?))
    }

    /// Whether a record's identity began with a restore that the latest one has undone.
    fn is_from_lost_identity(&self, record: Finding) -> bool {
        let [.., before, latest] = [&[0], &self.restores[..]].concat()[..] else { return false };
        record.other_identity.is_some_and(|epoch| before < epoch && epoch < latest)
    }

    /// The offset to which a restore has gone back, given the first epoch after it; 0 if unknown.
    fn restore_point(&self, first_epoch: Option<&i32>) -> Decided<i64> {
        let end = first_epoch.map_or(Ok(None), |first| self.get(Probe::EpochEnd(first - 1)))?;
        self.unless_trimmed(end.unwrap_or(0))
    }

    /// The position after a record at the target, or 0 if the source has another one there.
    fn verified(&self, record: Finding) -> Decided<i64> {
        let Some(timestamp) = record.timestamp else { return Ok(record.offset) };
        let has = self.get(Probe::SourceHas { offset: record.offset - 1, timestamp })?;
        Ok(has.map_or(0, |_| record.offset))
    }

    /// The position up to `until` that a record at the target shows the source's history to have
    /// reached there.
    fn reached(&self, record: Finding, until: i64) -> Decided<i64> {
        match record.timestamp {
            Some(_) if record.offset <= until => self.verified(record),
            _ => Ok(self.shared(record)?.min(until)),
        }
    }

    /// The offset of a fork, or 0 if it is unknown. Trimming also removes leader epochs, so a fork
    /// at the log start may really be lower, and the deleted records may need a gap marker.
    fn unless_trimmed(&self, fork: i64) -> Decided<i64> {
        let is_trimmed = 0 < fork && fork < i64::MAX && self.get(Probe::SourceStart)? >= Some(fork);
        Ok(if is_trimmed { 0 } else { fork })
    }

    /// The end of the leader epoch that a list gives for a partition.
    fn epoch_end(&self, epochs: &[i32], partition: i32) -> Decided<Option<i64>> {
        epochs.get(partition as usize).map_or(Ok(None), |epoch| self.get(Probe::EpochEnd(*epoch)))
    }
}

/// The reason why records that the target had confirmed are sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resend {
    TargetRecreated,
    TargetLostRecords,
}

/// The point at which the live lane resumes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resume {
    pub progress: Progress,
    pub target_next: i64,
    /// The leader epoch that was committed with the position.
    pub epoch: Option<i32>,
    /// The marker that precedes the first record.
    pub gap: Option<Gap>,
    pub resend: Option<Resend>,
    /// See [`Placement::former`].
    former: Vec<Confirmed>,
}

#[derive(Clone, Debug)]
pub(crate) struct Decision {
    pub resume: Resume,
    pub lanes: Lanes,
    /// Whether it continues in another partition of the target.
    pub has_moved: bool,
    predecessor: Option<Predecessor>,
    /// The position in the group, if the next session must not resume there.
    superseded: Option<Progress>,
}

pub(crate) fn decide(evidence: &Evidence<'_>, findings: &Findings) -> Decided<Decision> {
    let Evidence { partition, saved, placement, .. } = *evidence;
    let mut resume = evidence.resume(findings)?;
    let known = resume.progress.clone();
    evidence.add_lost_history(findings, &mut resume)?;
    let mut lanes = backlog::decide(evidence, findings, &mut resume)?;
    let position = resume.progress.position;

    // A later search must not mistake the earlier topic's records for those of a recreated one.
    let at = placement.partition(partition);
    let mut predecessor = saved.predecessors.get(&partition).copied();
    if let Some(marker) = &resume.gap {
        let target_end = findings.get(Probe::TargetEndIfAny(Lane::Live, at))?.unwrap_or(0);
        predecessor = Some(Predecessor { position: marker.from, target_end });
    } else if resume.resend == Some(Resend::TargetRecreated) || evidence.has_moved() {
        predecessor = None;
    }
    if evidence.committed().is_none() && saved.history.unmarked.contains(&partition) {
        resume.gap.get_or_insert(Gap::between(position, Gap::RESTORED));
    }

    // The saved target offsets are those of the old partition.
    let has_sent = resume.target_next >= 0 || position > evidence.stored().first;
    let has_moved = has_sent && evidence.has_moved();
    resume.former.retain(|it| it.position <= position);
    if has_moved {
        let committed = evidence.committed().filter(|_| resume.resend.is_none());
        let left = committed.map_or(saved.placement.shared, |it| it.shared);
        resume.former.extend(evidence.confirmed(&resume, left));
        resume.target_next = findings.get(Probe::TargetEnd(at))?.unwrap_or(0);
        if !resume.progress.backlog.is_empty() {
            lanes.start = findings.get(Probe::TargetEndIfAny(Lane::Backfill, at))?.unwrap_or(0);
        }
    }

    let is_same_topic =
        evidence.in_group.is_some_and(|it| !ids_differ(it.topic_id, evidence.source_id));
    let is_replaced = evidence.committed().is_none()
        || resume.progress.backlog != known.backlog
        || position > known.position
        || resume.resend == Some(Resend::TargetLostRecords) && is_same_topic;
    let in_group = evidence.in_group.map(|it| it.progress.clone());
    let superseded = in_group.filter(|it| is_replaced && *it != resume.progress);
    Ok(Decision { resume, lanes, has_moved, predecessor, superseded })
}

impl Decision {
    /// Enters the decision in the site's record of the topic.
    pub fn enter(&self, partition: i32, record: &mut TopicRecord) {
        let Resume { progress, target_next, .. } = &self.resume;
        record.set_progress(partition, progress).target_next = *target_next;
        if let Some(backfill) = record.backfills.get_mut(&partition) {
            backfill.target_start = self.lanes.start;
        }
        record.backfilled.partitions.insert(partition, self.lanes.ranges.clone());
        record.predecessors.remove(&partition);
        record.predecessors.extend(self.predecessor.map(|it| (partition, it)));
        record.superseded.remove(&partition);
        record.superseded.extend(self.superseded.clone().map(|it| (partition, it)));
        record.placement.former.remove(&partition);
        let former = Some(self.resume.former.clone()).filter(|it| !it.is_empty());
        record.placement.former.extend(former.map(|it| (partition, it)));
        if self.has_moved || progress.position < record.placement.since(partition) {
            let since = &mut record.placement.since;
            since.resize(since.len().max(partition as usize + 1), 0);
            since[partition as usize] = progress.position;
        }
    }
}

impl Evidence<'_> {
    fn stored(&self) -> PartitionProgress {
        self.saved.stored(self.partition)
    }

    fn committed(&self) -> Option<&Position> {
        self.in_group.filter(|it| self.saved.superseded.get(&self.partition) != Some(&it.progress))
    }

    /// The committed position, unless it is that of another source topic with this name.
    fn current(&self) -> Option<&Position> {
        self.committed().filter(|it| !ids_differ(it.topic_id, self.source_id))
    }

    /// Whether the target has the partition to which the saved offsets refer.
    fn has_saved_partition(&self) -> bool {
        (self.saved.placement.partition(self.partition) as usize) < self.target.partitions
    }

    /// The last record before `resume`, if it was sent with this partitioning.
    fn confirmed(&self, resume: &Resume, shared: Option<SitePartition>) -> Option<Confirmed> {
        let Resume { target_next, progress: Progress { position, .. }, .. } = *resume;
        let partition = shared.map_or(self.partition, |it| it.index);
        let since = resume.former.last().map(|it| it.position).unwrap_or_else(|| {
            let since = self.saved.placement.since(self.partition);
            if differ(shared, self.saved.placement.shared) { 0 } else { since }
        });
        (target_next > 0 && position > since.max(self.stored().first)).then_some(Confirmed {
            partition,
            target_next,
            position,
        })
    }

    /// Implements the table at the top.
    fn resume(&self, findings: &Findings) -> Decided<Resume> {
        let stored = self.stored();
        let progress = self.saved.progress(self.partition);
        let former = self.placement.former.get(&self.partition).cloned().unwrap_or_default();
        let mut saved =
            Resume { progress, target_next: stored.target_next, former, ..Resume::default() };
        let is_confirmed = stored.target_next >= 0;
        // The group may have been read just before the topic was deleted, or been restored with it.
        let is_other_target =
            self.target.is_new || ids_differ(self.saved.target_id, self.target.id);
        let is_outdated = is_other_target && self.committed().is_some();
        let has_sent = is_confirmed || stored.position > stored.first;
        if is_outdated || has_sent && self.is_target_recreated(findings)? {
            let progress = Progress::at(stored.first);
            let resend = Some(Resend::TargetRecreated);
            return Ok(Resume { progress, target_next: -1, resend, ..saved });
        }
        match (self.committed(), self.earlier) {
            (Some(committed), _) if !ids_differ(committed.topic_id, self.source_id) => {
                let Position { progress, target_next, epoch, .. } = committed.clone();
                // A target that was restored has gone back.
                let is_behind = progress.position < stored.position && target_next >= 0;
                // It may still have later records that another route has sent.
                let mut found = saved.clone();
                if is_behind
                    && self.rewind_to_loss(findings, &mut found)?
                    && found.progress.position > progress.position
                {
                    return Ok(found);
                }
                let target_next = target_next.max(if is_behind { 0 } else { stored.target_next });
                return Ok(Resume { progress, target_next, epoch, ..saved });
            }
            // The position is that of an earlier topic at a target that was restored, or of a later
            // topic in a history that was rolled back.
            (Some(_), _) if is_confirmed => {
                if !self.rewind_to_loss(findings, &mut saved)?
                    && self.has_saved_partition()
                    && self.fork.is_some()
                {
                    let found = findings.get(Probe::BeforeRecreation(stored.target_next))?;
                    saved.progress.position = stored.position.max(found.unwrap_or(0));
                }
            }
            (Some(old), _) => saved.gap = self.marker_after(old.topic_id, old.progress.position),
            (None, Some(old)) => {
                let position = old.partitions.get(self.partition as usize).map(|it| it.position);
                saved.gap = position.and_then(|it| self.marker_after(old.source_id, it));
            }
            (None, None) if self.target.is_new || self.rewind_to_loss(findings, &mut saved)? => {}
            (None, None) if !self.has_saved_partition() => {}
            (None, None) => self.add_unsaved(findings, &mut saved)?,
        }
        Ok(saved)
    }

    fn is_target_recreated(&self, findings: &Findings) -> Decided<bool> {
        if self.target.is_new || ids_differ(self.saved.target_id, self.target.id) {
            return Ok(true);
        }
        if self.target.id != TopicId::NONE || self.committed().is_some() {
            return Ok(false);
        }
        // Without topic ids, the only sign is a partition that has lost all the route's records.
        let PartitionProgress { position, target_next, .. } = self.stored();
        let partition = self.saved.placement.partition(self.partition);
        let loss = Probe::Loss(Confirmed { partition, target_next, position });
        Ok(!self.has_saved_partition()
            || target_next > 0 && findings.find(loss)?.is_some_and(|it| it.target_next < 0))
    }

    /// The marker between the records of a deleted topic and those of this one. A rule's topic that
    /// was replaced before it held a record needs none: the node gives it a UUID of version 8, and
    /// both the same second half (`metadata::plan::placeholder`).
    fn marker_after(&self, old: TopicId, position: i64) -> Option<Gap> {
        let is_placeholder = old.0[6] >> 4 == 8 && old.0[8..] == self.source_id.0[8..];
        (!is_placeholder).then(|| Gap::between(position, Gap::RECREATED))
    }

    /// Whether the saved or the committed state puts the records in another partition of the same
    /// target topic.
    fn has_moved(&self) -> bool {
        let Evidence { saved, placement, .. } = *self;
        // A first transaction may have arrived without being saved as confirmed.
        let has_begun = saved.is_confirmed() || !saved.placement.topic.is_empty();
        let is_saved = has_begun && !saved.placement.is_for_other_topic(&placement.topic);
        self.committed().is_some_and(|it| differ(it.shared, placement.shared))
            || is_saved && differ(saved.placement.shared, placement.shared)
    }
}
