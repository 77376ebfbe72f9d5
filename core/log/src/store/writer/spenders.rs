//! Finds the clients and partitions that wear the card most, and a client that the flush cap holds
//! back.
//!
//! A commit is charged to the client that hurried it, or else to its largest partition. The table
//! is small: a newcomer replaces the smallest entry and takes over its count (Metwally, Agrawal and
//! El Abbadi, "Space-Saving", 2005), so a heavy spender is never missing from it.

use crate::stats::Spender;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use weir_protocol::types::{Nanos, Time};

const ENTRIES_MAX: usize = 16;

/// The counts are halved at this interval.
const HALF_LIFE: Nanos = Nanos(600_000_000_000);

/// A client is held back if it waits this long for the cap within [`HELD_WITHIN`]. A sensor with
/// its own pace is hurried a few times, until that is known, and waits less.
const HELD_MIN: Nanos = Nanos(6_000_000_000);
const HELD_WITHIN: Nanos = Nanos(60_000_000_000);

/// The time for which such a client stays reported.
const HELD_SHOWN_FOR: Nanos = Nanos(600_000_000_000);

#[derive(Debug, Default)]
pub struct Spenders {
    entries: Vec<Entry>,
    halved_at: Time,
    held_since: Time,
    held_back: Option<(String, Time)>,
}

#[derive(Debug)]
struct Entry {
    spender: Spender,
    programmed_bytes: u64,
    held: Nanos,
}

impl Spenders {
    /// Charges a commit, for which the flush cap has `held` its client.
    pub fn charge(&mut self, now: Time, spender: Spender, programmed_bytes: u64, held: Nanos) {
        self.age(now);
        let known = self.entries.iter().position(|it| it.spender == spender);
        let at = known.unwrap_or_else(|| {
            self.entries.sort_unstable_by_key(|it| Reverse(it.programmed_bytes));
            let replaced = (self.entries.len() == ENTRIES_MAX).then(|| self.entries.pop());
            let programmed_bytes = replaced.flatten().map_or(0, |it| it.programmed_bytes);
            self.entries.push(Entry { spender, programmed_bytes, held: Nanos(0) });
            self.entries.len() - 1
        });
        let entry = &mut self.entries[at];
        entry.programmed_bytes += programmed_bytes;
        entry.held.0 += held.0;
        if let Spender::Client(name) = &entry.spender
            && held.0 > 0
            && entry.held >= HELD_MIN
        {
            self.held_back = Some((name.clone(), now));
        }
    }

    pub fn age(&mut self, now: Time) {
        if now >= self.halved_at + HALF_LIFE {
            self.halved_at = now;
            self.entries.iter_mut().for_each(|it| it.programmed_bytes /= 2);
        }
        if now >= self.held_since + HELD_WITHIN {
            self.held_since = now;
            self.entries.iter_mut().for_each(|it| it.held = Nanos(0));
        }
        self.held_back.take_if(|(_, at)| now >= *at + HELD_SHOWN_FOR);
    }

    /// Each spender with a figure that is proportional to its recent wear.
    pub fn shares(&self) -> impl Iterator<Item = (&Spender, u64)> {
        self.entries.iter().map(|it| (&it.spender, it.programmed_bytes))
    }

    pub fn held_back(&self) -> Option<&str> {
        self.held_back.as_ref().map(|(name, _)| name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn a_poller_stands_out_among_many_devices_and_is_forgotten_when_it_stops() {
        let (mut spenders, wait) = (Spenders::default(), Nanos::from_ms(100));
        let client = |name: &str| Spender::Client(name.into());
        for step in 0..1_000 {
            let now = Time::ZERO.plus_ms(200 * step);
            spenders.charge(now, client(&format!("device-{step}")), 16_384, wait);
            if step % 4 == 0 {
                spenders.charge(now, client("poller"), 16_384, wait);
            }
        }
        let heaviest = spenders.shares().max_by_key(|(_, bytes)| *bytes).map(|it| it.0);
        assert_eq!((heaviest, spenders.held_back()), (Some(&client("poller")), Some("poller")));
        spenders.age(Time::ZERO.plus_ms(900_000));
        assert_eq!(spenders.held_back(), None);
    }
}
