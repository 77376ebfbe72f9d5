//! Keeps the readings of a cut from overriding those that came after them.
//!
//! A merged reading has an old time and a new offset, and its clock is right.
//!
//! | step | takes it |
//! |---|---|
//! | window, join of streams | unless its entry has closed, or may have. It is then late |
//! | `LAG`, dead band | unless its key has had a newer row. It is then late |
//! | table, `LATEST_BY_OFFSET` | unless it has a newer value |
//!
//! Results that it causes are marked as merged, so the queries that read them do the same.

use super::clock::{Clock, Sighting, Standing};
use super::codec::{Reader, put_integer};
use super::state::{CLOCK, NEVER};
use super::{Fate, Steps};
use crate::plan::Mode;

/// The time for which a key's newest row is remembered after it has stopped.
pub const CUT_MS_MAX: i64 = 100 * 86_400_000;

const FORGOTTEN: &[u8] = b"F";

impl Steps<'_> {
    /// Notes the current row for an entry that depends on the order of rows. Returns true, and
    /// makes the row late, if it is merged and the entry has had a newer one.
    pub(super) fn is_overtaken(&mut self, entry: &[u8]) -> bool {
        if !self.plan.expects_merges
            || self.is_released
            || self.plan.grouping.is_some() && entry[0] == b'C'
        {
            return false;
        }
        let (key, new) = ([&[CLOCK], entry].concat(), self.sighting);
        let (last, timer) = self.clock(&key);
        if new.is_merged && new.stamp < last.latest() {
            self.fate = self.fate.max(Fate::Late);
            return true;
        }
        let mut clock = Clock::default();
        clock.set(&Sighting { standing: Standing::Exact, ..new }, new.stamp);
        self.store(&key, &clock, if timer == NEVER { new.at } else { timer });
        false
    }

    /// Whether the current row is merged, and older than a stored row of a table.
    pub(super) fn is_older_than(&self, key: Option<&[u8]>, time: i64) -> bool {
        let stored = || key.and_then(|key| self.state.get(key));
        self.sighting.is_merged && stored().is_some_and(|row| time < Reader(row).integer())
    }

    /// Removes a clock, and remembers for all keys together how far it had closed its entries.
    pub(super) fn forget(&mut self, key: &[u8], clock: &Clock) {
        if self.plan.expects_merges
            && self.plan.mode != Mode::Bounded
            && b"JSW".contains(&key[1])
            && clock.closed() > self.forgotten()
        {
            let mut build = |_: Option<&[u8]>, out: &mut Vec<u8>| put_integer(out, clock.closed());
            self.state.update(FORGOTTEN, NEVER, self.meter, &mut build);
        }
        self.remove(key);
    }

    /// The time up to which a key without a clock may have closed its entries.
    pub(super) fn forgotten(&self) -> i64 {
        self.state.get(FORGOTTEN).map_or(i64::MIN, |value| Reader(value).integer())
    }
}
