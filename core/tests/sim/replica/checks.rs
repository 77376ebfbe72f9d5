//! The checkers for replication's guarantees, and the history that they need.

use super::store::{Content, Entry};
use crate::checks::{Verdict, Violation};
use std::collections::BTreeMap;
use weir_protocol::types::{LeaderEpoch, NodeId};

/// At most one incarnation of one gateway leads in an epoch.
pub struct SingleLeaderPerEpoch;

/// Two logs that have a record of the same epoch at the same offset are the same up to there.
pub struct LogMatching;

/// Every in-sync replica has everything below the high watermark on flash.
pub struct StrongIsr;

/// Committed and acknowledged records are in the log of every later leader, unchanged, and always
/// on some gateway's flash.
pub struct NoCommittedRecordLostGlobally;

/// A leader's high watermark never decreases, and a new leader never reports a lower one than its
/// predecessors.
pub struct MonotonicHighWatermark;

/// Consumers read only committed records, from the leader or a follower.
pub struct ConsumersSeeOnlyCommitted;

/// No later leader has records whose deletion was acknowledged.
pub struct DeletedStaysDeleted;

/// Once the faults end, all replicas become in sync and identical, and accept records again.
pub struct Converges;

/// The history that the checkers need.
#[derive(Default)]
pub struct History {
    /// By offset, from zero.
    pub committed: Vec<Entry>,
    /// The newest epoch that has had a leader.
    pub newest_epoch: i32,
    /// The deletion of records below this offset was acknowledged.
    pub deleted: i64,
    leaders: BTreeMap<LeaderEpoch, (NodeId, u64)>,
    /// The record written at each offset in each epoch, and the previous record's epoch.
    written: BTreeMap<(i64, i32), (u64, Option<i32>)>,
}

fn fails(checker: &'static str, what: String) -> Verdict {
    Err(Violation { checker, what })
}

impl SingleLeaderPerEpoch {
    pub fn check(history: &mut History, epoch: LeaderEpoch, node: NodeId, boot: u64) -> Verdict {
        let first = *history.leaders.entry(epoch).or_insert((node, boot));
        if first == (node, boot) {
            return Ok(());
        }
        let what = format!("{first:?} and {:?} lead in {epoch:?}", (node, boot));
        fails("SingleLeaderPerEpoch", what)
    }
}

impl LogMatching {
    /// Checks the records appended from `from` on.
    pub fn check(history: &mut History, node: NodeId, log: &Content, from: i64) -> Verdict {
        for offset in from..log.end() {
            let entry = log.at(offset).expect("it is in the log");
            let before = log.at(offset - 1).map(|entry| entry.epoch);
            let written = history.written.entry((offset, entry.epoch));
            let (id, epoch) = *written.or_insert((entry.id, before));
            let same = before.is_none() || epoch.is_none() || epoch == before;
            if id != entry.id || !same {
                let what = format!(
                    "{node:?} has {entry:?} after {before:?} at {offset}, another log has {id} \
                     after {epoch:?}"
                );
                return fails("LogMatching", what);
            }
        }
        Ok(())
    }
}

/// The first offset below `end` at which a log lacks the committed record.
fn lacks(history: &History, log: &Content, end: usize) -> Option<i64> {
    let from = log.start.max(0);
    (from..end as i64).find(|offset| log.at(*offset) != Some(history.committed[*offset as usize]))
}

impl StrongIsr {
    pub fn check(history: &History, node: NodeId, durable: &Content) -> Verdict {
        let Some(at) = lacks(history, durable, history.committed.len()) else { return Ok(()) };
        let (there, end) = (durable.at(at), history.committed.len());
        let what = format!("{node:?} is in sync and has {there:?} at {at}; committed is {end}");
        fails("StrongIsr", what)
    }
}

impl NoCommittedRecordLostGlobally {
    /// Checks the log of a new leader.
    pub fn check_leader(history: &History, node: NodeId, log: &Content) -> Verdict {
        let Some(at) = lacks(history, log, history.committed.len()) else { return Ok(()) };
        let (there, committed) = (log.at(at), history.committed[at as usize]);
        Self::fails(format!("{node:?} leads with {there:?} at {at}, where {committed:?} was"))
    }

    /// Checks the durable logs of all gateways.
    pub fn check_all<'a>(
        history: &History,
        mut durable: impl Iterator<Item = &'a Content>,
    ) -> Verdict {
        let end = history.committed.len();
        if durable.any(|log| lacks(history, log, end).is_none()) {
            return Ok(());
        }
        Self::fails(format!("nobody has all {end} committed records on flash"))
    }

    /// Records that a leader has committed everything below `end`.
    pub fn commit(history: &mut History, node: NodeId, log: &Content, end: i64) -> Verdict {
        let known = history.committed.len() as i64;
        for offset in log.start..end.min(known) {
            let (there, committed) = (log.at(offset), history.committed[offset as usize]);
            if there != Some(committed) {
                let what = format!("{node:?} commits {there:?} at {offset} after {committed:?}");
                return Self::fails(what);
            }
        }
        for offset in known..end {
            let Some(entry) = log.at(offset) else {
                return Self::fails(format!("{node:?} commits {offset} and has it not"));
            };
            history.committed.push(entry);
        }
        Ok(())
    }

    pub fn check_acked(history: &History, offset: i64, id: u64) -> Verdict {
        match history.committed.get(offset as usize) {
            Some(entry) if entry.id == id => Ok(()),
            other => Self::fails(format!("{id} was acknowledged at {offset}, there is {other:?}")),
        }
    }

    fn fails(what: String) -> Verdict {
        fails("NoCommittedRecordLostGlobally", what)
    }
}

impl MonotonicHighWatermark {
    pub fn check(node: NodeId, before: i64, now: i64) -> Verdict {
        if now >= before {
            return Ok(());
        }
        let what = format!("at {node:?} it went back from {before} to {now}");
        fails("MonotonicHighWatermark", what)
    }
}

impl ConsumersSeeOnlyCommitted {
    pub fn check(history: &History, node: NodeId, log: &Content, from: i64, end: i64) -> Verdict {
        for offset in from.max(log.start)..end {
            let (there, committed) = (log.at(offset), history.committed.get(offset as usize));
            if there.is_none() || there.as_ref() != committed {
                let what = format!("{node:?} serves {there:?} at {offset}, not {committed:?}");
                return fails("ConsumersSeeOnlyCommitted", what);
            }
        }
        Ok(())
    }
}

impl DeletedStaysDeleted {
    /// Checks the log of a new leader.
    pub fn check(history: &History, node: NodeId, log: &Content) -> Verdict {
        if log.start >= history.deleted {
            return Ok(());
        }
        let (start, deleted) = (log.start, history.deleted);
        let what = format!("{node:?} leads from {start} on, deleted was what is below {deleted}");
        fails("DeletedStaysDeleted", what)
    }
}

impl Converges {
    pub fn violation(what: String) -> Violation {
        Violation { checker: "Converges", what }
    }
}
