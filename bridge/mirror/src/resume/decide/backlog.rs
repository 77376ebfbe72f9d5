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
    let sent = sent_before_loss(evidence, findings, resume, &ranges)?;
    let progress = &mut resume.progress;
    let mut start = saved.backfills.get(&partition).map(|it| it.target_start);
    let mut search_from = start.filter(|_| evidence.committed().is_none());
    if let Some(sent) = sent {
        // The backlog may be that of a lost history, which the ranges do not include yet.
        ranges.add(&progress.backlog);
        ranges.lose_from(sent);
        progress.backlog.clear();
        start = None;
        search_from = None;
    }
    if resume.resend == Some(Resend::TargetRecreated) {
        let mut before =
            if sent.is_some() { Progress::default() } else { saved.progress(partition) };
        add_sent(findings, search_from.take(), &mut before)?;
        ranges.start_over(&before.backlog, is_backfill_lost);
    }
    if start.is_none() && sent.is_none() && !progress.backlog.is_empty() {
        // The backlog of a lost history. The topic may end with records of an earlier source topic.
        let at = evidence.placement.partition(partition);
        start = findings.get(Probe::TargetEndIfAny(Lane::Backfill, at))?;
    }
    progress.truncate(evidence.fork.unwrap_or(i64::MAX));
    add_sent(findings, search_from, progress)?;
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
    let confirmed = saved.progress(partition).oldest_unsent();
    if (evidence.committed().is_none() || resume.resend.is_some())
        && ranges.skipped.is_empty()
        && (saved.placement.since(partition)..confirmed).contains(&oldest.start)
    {
        return Ok(findings
            .get(Probe::LastOfSite(Lane::Backfill, at))?
            .filter(|end| *end < confirmed));
    }
    Ok(None)
}

/// Removes from the backlog what the backfill topic has received from a target offset on.
fn add_sent(findings: &Findings, from: Option<i64>, progress: &mut Progress) -> Decided<()> {
    if let Some(from) = from.filter(|_| !progress.backlog.is_empty()) {
        let after = progress.oldest_unsent();
        let found = findings.get(Probe::LastSent { lane: Lane::Backfill, from, after })?;
        progress.advance(Lane::Backfill, found.unwrap_or(0));
    }
    Ok(())
}
