//! Applies the [flush budget](super::writer::budget) to commits, and notes who spends it.

use crate::stats::Spender;
use crate::store::Store;
use crate::store::writer::budget::{Allowance, Budget, LARGE_BYTES};
use crate::store::writer::commit::Commit;
use crate::store::writer::pending::Pending;
use crate::store::writer::spenders::Spenders;
use alloc::string::String;
use weir_protocol::types::{Nanos, Time};

/// The most queued moves that are added up to tell whether the next commit is large.
const MOVES_COUNTED_MAX: usize = 2_048;

/// A commit that no single client has hurried may wait this long. On a site, one cause makes
/// several leaders write within milliseconds, and a replica would otherwise flush for each.
const GATHER: Nanos = Nanos(10_000_000);

/// A longer name is cut off.
const NAME_CHARS_MAX: usize = 100;

impl Store {
    pub fn set_allowance(&mut self, allowance: Allowance) {
        self.budget.get_or_insert(Budget::new(allowance)).set(allowance);
    }

    pub fn has_budget(&self) -> bool {
        self.budget.is_some()
    }

    fn is_limited(&self) -> bool {
        self.has_budget() || self.window.cap().is_some()
    }

    pub fn hurry(&mut self, now: Time, client: &str) {
        if self.is_limited() && self.writer.requested_at().is_some_and(|at| at <= now) {
            let (name, _) = self.writer.hurried.get_or_insert((String::new(), now));
            if name.is_empty() {
                name.extend(client.chars().take(NAME_CHARS_MAX));
            }
        }
    }

    /// The time from which the budget lets the next commit close, if that is later than `after`.
    pub(super) fn budget_allows_at(&self, after: Time) -> Time {
        let at = self.budget.as_ref().map_or(Time::ZERO, Budget::allows_at);
        let at = match &self.writer.hurried {
            Some((name, since)) if name.is_empty() => at.min(*since + GATHER),
            Some(_) => Time::ZERO,
            None => at,
        };
        // Making room takes several commits in a row, and writers are rejected until it is done.
        let is_full = || self.has_rejected() || self.space.free() <= self.space.reserve();
        if at > after && !is_full() && !self.is_large_commit() { at } else { Time::ZERO }
    }

    fn is_large_commit(&self) -> bool {
        let mut bytes = self.pending_bytes();
        let counted = if self.has_space_to_move() { MOVES_COUNTED_MAX } else { 0 };
        bytes >= LARGE_BYTES
            || self.moves.queue.iter().take(counted).any(|(_, frame)| {
                bytes += frame.header.frame_bytes();
                bytes >= LARGE_BYTES
            })
    }

    /// The bytes programmed since startup, without the zeroing that each slot needs only once.
    pub fn worn_bytes(&self) -> u64 {
        self.disk.programmed_bytes - self.disk.zeroed_bytes
    }

    /// Charges a commit that has just been closed, after the cap or the budget made it `wait`.
    pub(super) fn charge(
        &mut self,
        commit: &Commit,
        by: Option<(String, Time)>,
        bytes: u64,
        wait: Nanos,
    ) {
        self.stats.cap_waits += u64::from(wait.0 > 0);
        self.stats.cap_wait_ns_total += wait.0;
        if !self.is_limited() {
            return;
        }
        self.budget.iter_mut().for_each(|budget| budget.spend(commit.started, bytes));
        let held =
            by.as_ref().map_or(Nanos(0), |(_, since)| commit.started.since(*since).min(wait));
        let client = by.filter(|(name, _)| !name.is_empty()).map(|(name, _)| Spender::Client(name));
        if let Some(spender) = client.or_else(|| largest_partition(commit)) {
            self.spenders.charge(commit.started, spender, bytes, held);
        }
    }

    pub fn spenders(&self) -> &Spenders {
        &self.spenders
    }

    pub fn age_spenders(&mut self, now: Time) {
        self.spenders.age(now);
    }
}

fn largest_partition(commit: &Commit) -> Option<Spender> {
    let is_same = |a: &Pending, b: &Pending| a.header.partition == b.header.partition;
    let extents = commit.groups.iter().flat_map(|group| group.frames.chunk_by(is_same));
    let largest = extents.max_by_key(|it| it.iter().map(|it| it.body.len()).sum::<usize>())?;
    Some(Spender::Partition(largest[0].header.partition))
}
