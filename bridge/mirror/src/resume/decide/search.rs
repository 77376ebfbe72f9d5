//! Corrects the saved position by the target's records, when its group has no position to go by.

use std::ops::Range;

use weir_protocol::types::TopicId;

use super::{Decided, Evidence, Finding, Findings, Probe, Resend, Resume, Stretch};
use crate::gap::Gap;
use crate::placement::Confirmed;
use crate::progress::{Lane, Progress};
use crate::store::{PartitionProgress, Predecessor, ids_differ};

/// The offsets at the end of a target partition that are searched for a first transaction. Earlier
/// records may be those of another card, and are not worth their traffic.
const FIRST_TRANSACTION_OFFSETS: i64 = 1_000;

impl Resume {
    /// Moves forward to a position that a record at the target has shown.
    fn move_to(&mut self, position: i64, target_next: i64) {
        if position > self.progress.position {
            self.progress.position = position;
            self.target_next = target_next;
            self.epoch = None;
        }
    }
}

impl Evidence<'_> {
    /// Moves the saved position back if the target has lost records that it had confirmed, in any
    /// partition that the route has used. Returns whether it has.
    pub(super) fn rewind_to_loss(&self, findings: &Findings, resume: &mut Resume) -> Decided<bool> {
        let PartitionProgress { position, first, .. } = self.stored();
        let saved_partition = self.saved.placement.partition(self.partition);
        let mut confirmed = resume.former.clone();
        confirmed.extend(self.confirmed(resume, self.saved.placement.shared));
        // A target loses its newest records, so the search ends at the first one that remains.
        let mut lost = Vec::new();
        while let Some(&newest) = confirmed.last() {
            let found = match (newest.partition as usize) < self.target.partitions {
                true => self.loss(findings, newest)?,
                false => Some(0.into()),
            };
            let Some(found) = found else { break };
            lost.push((newest.partition, found));
            confirmed.pop();
        }
        let Some(&(partition, last)) = lost.iter().rev().max_by_key(|it| it.1.offset) else {
            return Ok(false);
        };
        let intact = confirmed.last().map_or(first, |it| it.position);
        if let Some(predecessor) = self.predecessor_of(findings, last)? {
            resume.gap = Some(Gap::between(predecessor.position, Gap::RECREATED));
            resume.progress.position = first;
            resume.target_next = -1;
        } else {
            let kept = match last.other_identity {
                Some(_) => findings.shared(last)?,
                // A card that was copied back may have kept its identity.
                None => findings.verified(last)?,
            };
            let position = kept.max(intact).min(position);
            resume.progress.position = position;
            resume.target_next = last.target_next;
            if last.other_identity.is_some() && resume.progress.backlog.is_empty() {
                let start = Confirmed { partition, target_next: 0, position: intact };
                resume.progress.backlog = self.unknown_backlog(findings, start, position)?;
            }
            if partition != saved_partition || position == intact && !confirmed.is_empty() {
                let remains = Confirmed { partition, target_next: last.target_next, position };
                confirmed.extend(Some(remains).filter(|_| position > intact));
                let end = findings.get(Probe::TargetEndIfAny(Lane::Live, saved_partition))?;
                resume.target_next = end.unwrap_or(0);
            }
        }
        resume.former = confirmed;
        resume.resend = Some(Resend::TargetLostRecords);
        Ok(true)
    }

    /// The earlier source topic to which a record at the target belongs.
    fn predecessor_of(&self, findings: &Findings, record: Finding) -> Decided<Option<Predecessor>> {
        let earlier = self.saved.predecessors.get(&self.partition).copied();
        let earlier = earlier.filter(|it| record.target_next <= it.target_end);
        // Without topic ids, that offset may be one of a target topic that has been deleted.
        let is_current = earlier.is_some()
            && self.target.id == TopicId::NONE
            && record.timestamp.is_some()
            && record.other_identity.is_some()
            && findings.verified(record)? > 0;
        Ok(earlier.filter(|_| !is_current))
    }

    /// Like [`Probe::Loss`], but also if the target has since put another record in that place.
    fn loss(&self, findings: &Findings, last: Confirmed) -> Decided<Option<Finding>> {
        if let Some(found) = findings.find(Probe::Loss(last))? {
            return Ok(Some(found));
        }
        let Some(record) = findings.find(Probe::Record(last))? else { return Ok(None) };
        let is_unrelated = self.is_unrelated(findings, record, last)?;
        let was_resent = record.offset < last.position && findings.is_from_lost_identity(record);
        if !is_unrelated && !was_resent {
            return Ok(None);
        }
        let end = findings.find(Probe::LastOfSite(Lane::Live, last.partition))?.unwrap_or(record);
        Ok(Some(if is_unrelated { Finding { offset: 0, timestamp: None, ..end } } else { end }))
    }

    /// Whether the record in the place of the last confirmed one is that of another source topic,
    /// or has overtaken it. The records after it then say nothing about the position.
    fn is_unrelated(&self, findings: &Findings, record: Finding, last: Confirmed) -> Decided<bool> {
        if record.offset <= last.position {
            let is_in_doubt = record.other_identity.is_some() || self.committed() != self.current();
            let is_checked = is_in_doubt && !self.saved.has_backfilled();
            return Ok(record.offset == 0 || is_checked && findings.verified(record)? == 0);
        }
        // The site saves the target's offset after a lost history with the position at its fork.
        if self.fork.is_none() {
            return Ok(record.other_identity.is_none());
        }
        let began = self.saved.history.sending_epochs.get(self.partition as usize);
        let is_as_backed_up = began.is_some_and(|it| !findings.restores.contains(&(it + 1)));
        Ok(is_as_backed_up && self.may_have_overtaken(findings, last.partition)?)
    }

    /// Moves the position past the records that the site has sent after the backup from which it
    /// was restored. It may have done so under a name that the backup does not know.
    pub(super) fn add_lost_history(&self, findings: &Findings, resume: &mut Resume) -> Decided<()> {
        let position = resume.progress.position;
        if resume.gap.is_some() || self.target.is_new {
            return Ok(());
        }
        let began = self.saved.history.sending_epochs.get(self.partition as usize);
        let restore = findings.restores.last().filter(|last| Some(*last) > began);
        let restore = findings.restore_point(restore)?;
        if restore <= position {
            return Ok(());
        }
        let partition = self.placement.partition(self.partition);
        let Some(last) = findings.find(Probe::LastOfSite(Lane::Live, partition))? else {
            return Ok(());
        };
        let until = last.offset.min(restore);
        // The last record says nothing about those before it if it may have overtaken them, or if
        // its sender's history is unknown.
        let is_in_doubt =
            self.may_have_overtaken(findings, partition)? || findings.shared(last)? < until;
        if is_in_doubt || last.offset > restore {
            let is_start = self.has_moved() || position == self.stored().first;
            let target_next = if is_start { 0 } else { resume.target_next };
            let after = Confirmed { partition, target_next, position };
            self.follow(findings, resume, Stretch { after, until, is_own: false })?;
        } else {
            resume.move_to(findings.reached(last, restore)?, last.target_next);
        }
        if self.has_moved() && resume.progress.position > position {
            resume.target_next = 0;
        }
        Ok(())
    }

    /// Whether the live lane may have left a backlog behind that the site does not know, because
    /// its card has gone back since. A route creates the backfill topic before it does that.
    fn may_have_overtaken(&self, findings: &Findings, partition: i32) -> Decided<bool> {
        let end = Probe::TargetEndIfAny(Lane::Backfill, partition);
        Ok(self.is_live_first || findings.get(end)?.is_some())
    }

    /// The offsets up to `until` that a lost history has overtaken, and that the target lacks.
    fn unknown_backlog(
        &self,
        findings: &Findings,
        after: Confirmed,
        until: i64,
    ) -> Decided<Vec<Range<i64>>> {
        if until <= after.position || !self.may_have_overtaken(findings, after.partition)? {
            return Ok(Vec::new());
        }
        let mut followed = Resume { progress: Progress::at(after.position), ..Resume::default() };
        self.follow(findings, &mut followed, Stretch { after, until, is_own: false })?;
        Ok(followed.progress.backlog)
    }

    /// Moves the position along the site's records in both lanes, up to `until`. The offsets that
    /// they have overtaken become a backlog.
    fn follow(&self, findings: &Findings, resume: &mut Resume, stretch: Stretch) -> Decided<()> {
        let Stretch { after, until, .. } = stretch;
        // Backlogs are sent in order, so the live lane's holes before their last record are filled.
        let filled = findings.find(Probe::LastOfSite(Lane::Backfill, after.partition))?;
        let filled = filled.map_or(Ok(0), |it| findings.reached(it, until))?;
        let after = Confirmed { position: after.position.max(filled), ..after };
        resume.move_to(after.position, after.target_next);
        for run in findings.all(Probe::Runs(Stretch { after, ..stretch }))? {
            let start = run.start.min(until);
            if start > resume.progress.position {
                let may_have_overtaken = self.may_have_overtaken(findings, after.partition)?;
                if !(may_have_overtaken && resume.progress.overtake(start)) {
                    break;
                }
                resume.epoch = None;
            }
            resume.move_to(findings.reached(*run, until)?, run.target_next);
            if resume.progress.position < run.offset {
                break;
            }
        }
        Ok(())
    }

    /// Moves the saved position past the records that have arrived since it was saved.
    pub(super) fn add_unsaved(&self, findings: &Findings, resume: &mut Resume) -> Decided<()> {
        let Evidence { partition, saved, .. } = *self;
        let PartitionProgress { position, target_next, .. } = self.stored();
        let Some(from) = self.search_start(findings)? else { return Ok(()) };
        let mut last =
            findings.find(Probe::LastSent { lane: Lane::Live, from, after: position })?;
        // A restore of the target can bring back a topic with the records of an earlier source.
        if let Some(found) = last.filter(|_| target_next < 0 && self.fork.is_none())
            && (ids_differ(saved.target_id, self.target.id)
                || findings.verified(found)? < found.offset)
        {
            last = None;
        }
        match last {
            Some(found) => {
                // The target's records may be those of a history that was rolled back.
                let shared = findings.epoch_end(&saved.history.sending_epochs, partition)?;
                if shared.or(self.fork).is_none() && findings.verified(found)? < found.offset {
                    return Ok(());
                }
                let until = shared.map_or(found.offset, |shared| shared.min(found.offset));
                let at = saved.placement.partition(partition);
                let ranges = saved.backfilled.partitions.get(&partition);
                let has_known_holes = ranges.is_some_and(|it| !it.skipped.is_empty());
                // After a restore, the last record may also be that of a recreated topic.
                let is_in_doubt = self.fork.is_some() || self.may_have_overtaken(findings, at)?;
                if is_in_doubt && !has_known_holes {
                    let after = Confirmed { partition: at, target_next: from, position };
                    return self.follow(findings, resume, Stretch { after, until, is_own: true });
                }
                resume.progress.position = position.max(until);
                resume.target_next = found.target_next;
            }
            None if target_next < 0 => {
                let predecessor = saved.predecessors.get(&partition);
                resume.gap = predecessor.map(|it| Gap::between(it.position, Gap::RECREATED));
            }
            None => {}
        }
        Ok(())
    }

    /// The target offset from which on there may be records that the site has not saved.
    fn search_start(&self, findings: &Findings) -> Decided<Option<i64>> {
        let Evidence { partition, saved, .. } = *self;
        let PartitionProgress { position, target_next, .. } = self.stored();
        let is_new_to_shared = self.placement.shared.is_some() && saved.placement.topic.is_empty();
        if is_new_to_shared && self.is_named && saved.placement.shared.is_none() {
            // The route has never written there, so all records are those of other sites.
            return Ok(None);
        }
        let floor = saved.predecessors.get(&partition).map(|it| it.target_end);
        // The first release saved nothing, and a shared topic is searched only in a saved range.
        if target_next >= 0 || saved.predates_route || saved.placement.shared.is_some() {
            return Ok(Some(target_next.max(floor.unwrap_or(0))));
        }
        if saved.history.sending_epochs.is_empty() || is_new_to_shared {
            return Ok(None);
        }
        // Even the first transaction may have arrived without its response.
        if findings.get(Probe::SourceEnd)?.is_some_and(|end| end <= position) {
            return Ok(floor);
        }
        let end = findings.get(Probe::TargetEnd(partition))?.filter(|end| *end > 0);
        Ok(end.map(|end| (end - FIRST_TRANSACTION_OFFSETS).max(0)).max(floor))
    }
}
