//! The KindToFlash checker: verifies the log's flash usage for each commit.

use crate::checks::{Verdict, Violation};
use crate::flash::BLOCK;
use crate::log_run::LogRun;
use crate::plan::{Bug, Plan};
use weir_log::{Io, MOVE_BYTES_MAX, Stats};

/// A commit has one group per lane, however many partitions it covers. A commit with a checkpoint
/// writes all pending data, so it may end a slot in each lane, and may have more groups if they
/// average `GROUP_BYTES`.
const GROUPS_MAX: u64 = 8;
const GROUP_BYTES: u64 = 16 << 10;

/// A commit is one flush for all partitions, with one write per lane besides slot headers and
/// footers. No flush happens without a write, and moved data adds a bounded number of bytes to a
/// commit.
#[derive(Clone, Copy, Debug, Default)]
pub struct KindToFlash {
    /// Since the last flush.
    writes: u64,
    groups: u64,
    group_bytes: u64,
    last: Option<Seen>,
}

/// The log's counters when it requested a flush.
#[derive(Clone, Copy, Debug)]
struct Seen {
    commits: u64,
    moved: u64,
}

impl Seen {
    fn new(stats: &Stats) -> Seen {
        Seen {
            commits: stats.flushes + stats.write_failures,
            moved: stats.cleaned_bytes + stats.rewritten_bytes + stats.repaired_bytes,
        }
    }
}

impl KindToFlash {
    fn write(&mut self, plan: &Plan, at: u64, bytes: u64) {
        let slot_bytes = u64::from(plan.slot_bytes);
        let is_header = at.is_multiple_of(slot_bytes) && bytes == BLOCK;
        let is_footer = (at + bytes).is_multiple_of(slot_bytes);
        self.writes += 1;
        if !is_header && !is_footer {
            let in_pieces = plan.bug == Bug::WriteInPieces;
            self.groups += if in_pieces { bytes.div_ceil(BLOCK) } else { 1 };
            self.group_bytes += bytes;
        }
    }

    fn flush(&mut self, stats: &Stats, plan: &Plan) -> Verdict {
        let seen = Seen::new(stats);
        let KindToFlash { writes, groups, group_bytes, last } = *self;
        *self = KindToFlash { last: Some(seen), ..KindToFlash::default() };
        let Some(last) = last else { return Ok(()) };
        if writes == 0 {
            return Self::fails("a flush of what was flushed before".into());
        }
        if groups > GROUPS_MAX + group_bytes / GROUP_BYTES {
            return Self::fails(format!("a commit of {groups} groups with {group_bytes} bytes"));
        }
        if seen.commits == last.commits {
            return Self::fails("a commit of two flushes".into());
        }
        let moved = seen.moved.saturating_sub(last.moved);
        if moved > plan.move_bytes_bound() {
            return Self::fails(format!("{moved} bytes were moved in one commit"));
        }
        Ok(())
    }

    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "KindToFlash", what })
    }
}

impl Plan {
    /// The bound on moved bytes per commit: a quarter of a slot, or one batch of six records if
    /// that is larger.
    fn move_bytes_bound(&self) -> u64 {
        let quarter = (MOVE_BYTES_MAX as u64).min(u64::from(self.slot_bytes) / 4);
        quarter.max(self.batch_bytes_bound())
    }
}

impl LogRun {
    /// Checks an I/O request of the log. Recovery has its own flushes, and is exempt.
    pub fn weigh(&mut self, io: &Io) -> Verdict {
        let Some(log) = self.log.as_ref().filter(|_| self.ready) else {
            self.flash_usage = KindToFlash::default();
            return Ok(());
        };
        let each = self.plan.bug == Bug::FlushEachWrite;
        match io {
            Io::Write { at, bytes, .. } => {
                self.flash_usage.write(&self.plan, *at, bytes.len() as u64);
                self.uncopied_writes +=
                    u64::from(self.plan.reads_rarely && self.is_uncopied(bytes));
            }
            Io::Flush { .. } => {}
            _ => return Ok(()),
        }
        let flushes = each || matches!(io, Io::Flush { .. });
        if flushes { self.flash_usage.flush(&log.stats(), &self.plan) } else { Ok(()) }
    }
}
