//! Decides what the backfill lane still has to send, once the live lane's position is known.

use super::{Decided, Evidence, Findings, Probe, Resend, Resume};
use crate::progress::{Lane, Progress};
use crate::store::BackfilledRanges;

/// The division of a partition between the lanes, apart from the backlog itself.
#[derive(Clone, Debug)]
pub(crate) struct Lanes {
    pub ranges: BackfilledRanges,
    /// The end of the backfill topic's partition before any of the backlog was sent.
    pub start: i64,
    /// The number of lost ranges that have become a backlog.
    pub refilled: usize,
}

/// Corrects the backlog of `resume`.
pub(super) fn decide(
    evidence: &Evidence<'_>,
    findings: &Findings,
    resume: &mut Resume,
) -> Decided<Lanes> {
    let Evidence { partition, saved, is_backfill_lost, refill_room, .. } = *evidence;
    let mut ranges = saved.backfilled.partitions.get(&partition).cloned().unwrap_or_default();
    if let Some(committed) = evidence.current().filter(|_| ranges.skipped.is_empty()) {
        // A restored target has got these offsets in the live lane, which never stops in a range.
        let position = committed.progress.position;
        ranges.all.retain(|range| !(range.start + 1..range.end).contains(&position));
    }
    let sent = sent_before_loss(evidence, findings, resume, &ranges)?;
    let progress = &mut resume.progress;
    let mut start = saved.backfills.get(&partition).map(|it| it.target_start);
    let mut search_from = start.filter(|_| evidence.committed().is_none());
    if let Some(sent) = sent {
        // The backlog may be that of a lost history, which the ranges do not include yet.
        ranges.add(&progress.backlog);
        ranges.lose_from(sent);
        ranges.skip_until(sent);
        progress.backlog.clear();
        start = None;
        search_from = None;
    }
    if resume.resend == Some(Resend::TargetRecreated) {
        let mut before =
            if sent.is_some() { Progress::default() } else { saved.progress(partition) };
        add_sent(evidence, findings, search_from.take(), &mut before)?;
        ranges.start_over(&before.backlog, is_backfill_lost);
    }
    if start.is_none() && sent.is_none() && !progress.backlog.is_empty() {
        // The backlog of a lost history. The topic may end with records of an earlier source topic.
        let at = evidence.placement.partition(partition);
        start = findings.get(Probe::TargetEndIfAny(Lane::Backfill, at))?;
    }
    progress.truncate(evidence.fork.unwrap_or(i64::MAX));
    add_sent(evidence, findings, search_from, progress)?;
    ranges.resume(progress);
    if is_backfill_lost {
        ranges.lose(progress);
        start = None;
    }
    let refilled = ranges.refill(progress, refill_room);
    Ok(Lanes { ranges, start: start.unwrap_or(0), refilled })
}

/// The position up to which the backfill topic has its ranges, if a restore of the target may have
/// cost some that it had confirmed.
fn sent_before_loss(
    evidence: &Evidence<'_>,
    findings: &Findings,
    resume: &Resume,
    ranges: &BackfilledRanges,
) -> Decided<Option<i64>> {
    let Evidence { partition, saved, .. } = *evidence;
    let Some(oldest) = ranges.all.first() else { return Ok(None) };
    let at = saved.placement.partition(partition);
    if resume.resend == Some(Resend::TargetLostRecords) {
        let former = saved.placement.former.get(&partition).into_iter().flatten();
        let mut sent = 0;
        // A marker means that the live lane has gone back to an earlier topic.
        for at in former.map(|it| it.partition).chain([at]).filter(|_| resume.gap.is_none()) {
            let last = findings.find(Probe::LastOfSite(Lane::Backfill, at))?;
            sent = sent.max(last.map_or(Ok(0), |last| findings.shared(last))?);
        }
        return Ok(Some(sent));
    }
    let skipped_end = ranges.skipped.last().map_or(0, |range| range.end);
    let is_trusted = evidence.current().is_some() && resume.resend.is_none();
    let progress = if is_trusted { resume.progress.clone() } else { saved.progress(partition) };
    let confirmed = progress.oldest_unsent().max(skipped_end);
    if !(saved.placement.since(partition)..confirmed).contains(&oldest.start) {
        return Ok(None);
    }
    if is_trusted {
        // The target's backup may have caught the position between the topic's deletion and refill.
        return Ok(findings
            .get(Probe::TargetEndIfAny(Lane::Backfill, at))?
            .filter(|end| *end == 0));
    }
    Ok(findings.get(Probe::LastOfSite(Lane::Backfill, at))?.filter(|end| *end < confirmed))
}

/// Removes from the backlog what the backfill topic has received from a target offset on.
fn add_sent(
    evidence: &Evidence<'_>,
    findings: &Findings,
    from: Option<i64>,
    progress: &mut Progress,
) -> Decided<()> {
    if let Some(from) = from.filter(|_| !progress.backlog.is_empty()) {
        let after = progress.oldest_unsent();
        let sent = match (
            findings.find(Probe::LastSent { lane: Lane::Backfill, from, after })?,
            evidence.fork,
        ) {
            // After a restore, the last record may be that of a recreated topic.
            (Some(last), Some(fork)) => findings.reached(last, fork)?,
            (last, _) => last.map_or(0, |it| it.offset),
        };
        progress.advance(Lane::Backfill, sent);
    }
    Ok(())
}
