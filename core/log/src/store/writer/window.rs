//! Decides when to close a commit: immediately, after a short wait for more records, or when the
//! flush cap allows.
//!
//! While one commit is in flight the next one fills, which already gives a busy log large groups.
//! Whether the next commit should then wait for more records is decided adaptively, by waiting and
//! counting the records that arrive.
//!
//! - *Bursts.* Clients with a fixed number of requests in flight send more when they get responses.
//!   A commit that closes before those requests arrive splits the clients into two halves that wait
//!   for each other's flush. So each commit is followed by a window that is a fraction of the flush
//!   time. The fraction doubles after a burst (at least half as many records as in the previous
//!   commit) and halves otherwise. The window ends early once as many records have arrived as in
//!   the previous commit. It never exceeds an eighth of a flush, or the flush window if that is
//!   longer, because clients that do not wait for responses would only be delayed.
//! - *Trickles.* Devices that publish occasionally share a flush if the commit waits for the flush
//!   window, which halves CPU time and wear. This is tried while commits have few records. A client
//!   that waits for each response before sending again gains nothing, so after [`MISSES_MAX`]
//!   consecutive windows without another record, the window is disabled for 32 commits, then for
//!   twice as many, up to 1,024.
//!
//! There is no window after an idle period, so an isolated publish is never delayed.

use crate::api::FlushCap;
use weir_protocol::types::{Nanos, Time};

/// Consecutive windows without another record after which windows are paused.
const MISSES_MAX: u32 = 3;
/// The initial and the maximum length of that pause, in commits.
const REST: core::ops::RangeInclusive<u32> = 32..=1024;
/// The load is a trickle if the last `RECENT` commits had fewer than `FEW` records on average.
const RECENT: usize = 4;
const FEW: usize = 4;
/// The denominator of `share`: the window is `share` eighths of its limit.
const SHARE_MAX: u32 = 8;
/// Under load without bursts, a short window probes for them after this many commits.
const PROBE_EVERY: usize = 32;

/// A longer flush was a stall, which says nothing about the next one.
const FLUSH_MAX: Nanos = Nanos(1_000_000_000);

#[derive(Debug, Default)]
pub struct Window {
    cap: Option<FlushCap>,
    /// The flush window: the time that a trickle's commit waits for a second record.
    wait: Nanos,
    /// The flush cap's token bucket, in billionths of a flush, as of `filled`.
    tokens: u64,
    filled: Time,
    pub flush: Nanos,
    done: Time,
    /// Records that were pending when the last commit became durable.
    waiting: usize,
    recent: [usize; RECENT],
    commits: usize,
    share: u32,
    misses: u32,
    /// The commits left in the current pause, and the length of the next pause.
    resting: u32,
    rest: u32,
}

const TOKEN: u64 = 1_000_000_000;

impl Window {
    pub fn new(cap: Option<FlushCap>, wait: Nanos) -> Window {
        let tokens = cap.map_or(0, |cap| u64::from(cap.burst.max(1)) * TOKEN);
        Window { cap, wait, tokens, rest: *REST.start(), ..Window::default() }
    }

    /// The time at which the last commit became durable.
    pub fn done_at(&self) -> Time {
        self.done
    }

    pub fn cap(&self) -> Option<FlushCap> {
        self.cap
    }

    /// The time at which a commit with `pending` records may close, if the first arrived at
    /// `since`.
    pub fn closes_at(&self, since: Time, pending: usize) -> Time {
        since.max(self.more_by(since, pending)).max(self.token_at())
    }

    /// The delay that the flush cap, or a budget until `allowed_at`, adds to a commit whose first
    /// frame arrived at `since`.
    pub fn cap_wait(&self, since: Time, allowed_at: Time) -> Nanos {
        self.token_at().max(allowed_at).since(since.max(self.done + self.length()))
    }

    /// The time that a commit currently waits for more records.
    pub fn length(&self) -> Nanos {
        if self.is_trickle() {
            return if self.resting == 0 { self.wait } else { Nanos(0) };
        }
        let limit = self.flush.0.min(self.wait.0.max(self.flush.0 / 8));
        Nanos(limit * u64::from(self.share) / u64::from(SHARE_MAX))
    }

    fn is_trickle(&self) -> bool {
        self.recent.iter().sum::<usize>() < FEW * RECENT
    }

    fn last(&self) -> usize {
        self.recent[self.commits.wrapping_sub(1) % RECENT]
    }

    /// Whether the first record arrived soon enough after the last commit to expect more.
    fn is_busy(&self, since: Time) -> bool {
        self.commits > 0 && since <= self.done + self.wait.max(self.flush)
    }

    fn more_by(&self, since: Time, pending: usize) -> Time {
        if !self.is_busy(since) {
            return Time::ZERO;
        }
        if self.is_trickle() {
            let most = self.recent.iter().copied().max().unwrap_or(0).max(2);
            return if pending < most { since.max(self.done) + self.length() } else { Time::ZERO };
        }
        if pending < self.last() + self.waiting { self.done + self.length() } else { Time::ZERO }
    }

    fn token_at(&self) -> Time {
        match self.cap {
            Some(cap) if self.tokens < TOKEN => {
                let rate = u64::from(cap.per_second.max(1));
                self.filled + Nanos((TOKEN - self.tokens).div_ceil(rate))
            }
            _ => Time::ZERO,
        }
    }

    /// Records that a commit was closed with `records` records, the first of which arrived at
    /// `since`.
    pub fn closed(&mut self, now: Time, since: Time, records: usize) {
        if let Some(cap) = self.cap {
            let rate = u64::from(cap.per_second.max(1));
            let full = u64::from(cap.burst.max(1)) * TOKEN;
            let grown = now.since(self.filled).0.saturating_mul(rate);
            self.tokens = self.tokens.saturating_add(grown).min(full).saturating_sub(TOKEN);
            self.filled = now;
        }
        if !self.is_busy(since) {
            self.share = 0;
        } else if self.is_trickle() {
            self.learn_of_trickle(records);
        } else {
            self.learn_of_burst(records);
        }
        self.recent[self.commits % RECENT] = records;
        self.commits = self.commits.wrapping_add(1);
    }

    fn learn_of_burst(&mut self, records: usize) {
        let came = records.saturating_sub(self.waiting);
        if came * 2 >= self.last() {
            self.share = (self.share * 2).clamp(1, SHARE_MAX);
        } else if self.commits.is_multiple_of(PROBE_EVERY) {
            self.share = self.share.max(1);
        } else {
            self.share /= 2;
        }
    }

    fn learn_of_trickle(&mut self, records: usize) {
        self.share = 0;
        if self.resting > 0 {
            self.resting -= 1;
            // After the pause, a single miss starts the next one.
            self.misses = MISSES_MAX - 1;
        } else if records > self.waiting.max(1) {
            self.misses = 0;
            self.rest = *REST.start();
        } else {
            self.misses += 1;
            if self.misses >= MISSES_MAX {
                self.resting = self.rest;
                self.rest = (self.rest * 2).min(*REST.end());
            }
        }
    }

    /// Records that the commit became durable after `flush`, with `waiting` records pending.
    pub fn done(&mut self, now: Time, flush: Nanos, waiting: usize) {
        self.flush = flush.min(FLUSH_MAX);
        self.done = now;
        self.waiting = waiting;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FLUSH_WINDOW;
    use alloc::vec::Vec;

    const FLUSH: Nanos = Nanos(150_000);

    /// Simulates a commit whose records arrive at the given times, and returns when the window
    /// closed it.
    fn commit(window: &mut Window, came: &[Time]) -> Time {
        let since = came[0];
        let mut closed = window.closes_at(since, 1);
        for (count, &at) in (2..).zip(&came[1..]) {
            if at <= closed {
                closed = window.closes_at(since, count).max(at);
            }
        }
        window.closed(closed, since, came.iter().filter(|&&at| at <= closed).count());
        window.done(closed + FLUSH, FLUSH, 0);
        closed
    }

    #[test]
    fn a_lone_record_after_a_pause_is_not_delayed() {
        let mut window = Window::new(None, FLUSH_WINDOW);
        for second in 1..100 {
            let at = Time(second * 1_000_000_000);
            assert_eq!(commit(&mut window, &[at]), at);
        }
    }

    #[test]
    fn a_trickle_shares_a_flush() {
        let mut window = Window::new(None, FLUSH_WINDOW);
        let mut now = Time(1_000_000_000);
        for _ in 0..100 {
            let came = [now, now + Nanos(500_000)];
            now = commit(&mut window, &came) + FLUSH + Nanos(100_000);
        }
        let closed = commit(&mut window, &[now, now + Nanos(500_000)]);
        assert_eq!(closed, now + Nanos(500_000), "both are there, and it waits for no third");
    }

    #[test]
    fn a_trickle_waits_as_long_as_the_flush_window_is() {
        for milliseconds in [0, 5, 50] {
            let wait = Nanos(milliseconds * 1_000_000);
            let mut window = Window::new(None, wait);
            let mut now = Time(1_000_000_000);
            for _ in 0..20 {
                now = commit(&mut window, &[now, now + Nanos(wait.0 / 2)]) + FLUSH;
            }
            assert_eq!(commit(&mut window, &[now]), now + wait);
        }
    }

    #[test]
    fn a_synchronous_client_is_delayed_in_at_most_one_commit_in_a_hundred() {
        let mut window = Window::new(None, FLUSH_WINDOW);
        let mut now = Time(1_000_000_000);
        let mut delayed = 0;
        for _ in 0..10_000 {
            let closed = commit(&mut window, &[now]);
            delayed += u32::from(closed > now);
            now = closed + FLUSH + Nanos(50_000);
        }
        assert!((3..100).contains(&delayed), "{delayed} of 10,000");
    }

    /// A hundred clients each send again shortly after their response.
    #[test]
    fn a_commit_waits_until_a_burst_is_complete() {
        let mut window = Window::new(None, FLUSH_WINDOW);
        let mut coming: Vec<Time> = (0..100).map(|nth| Time(nth * 5_000)).collect();
        let (mut done, mut last) = (Time::ZERO, Vec::new());
        for _ in 0..300 {
            coming.sort_unstable();
            let since = coming[0];
            let taken = |at: Time| coming.iter().filter(|&&came| came <= at).count();
            let mut closed = window.closes_at(since, taken(since)).max(done).max(since);
            for &came in coming.iter().filter(|&&came| came > since) {
                if came <= closed {
                    closed = window.closes_at(since, taken(came)).max(done).max(came);
                }
            }
            let count = taken(closed);
            window.closed(closed, since, count);
            done = closed + FLUSH;
            window.done(done, FLUSH, taken(done) - count);
            coming.drain(..count);
            let again = (0..count as u64).map(|nth| done + Nanos(10_000 + nth * 300));
            coming.extend(again);
            last.push(count);
        }
        let whole = last[200..].iter().filter(|&&count| count == 100).count();
        assert!(whole > 90, "{:?}", &last[200..]);
    }

    #[test]
    fn a_flush_cap_holds_commits_back_once_the_burst_is_used_up() {
        let mut window = Window::new(Some(FlushCap { per_second: 10, burst: 3 }), FLUSH_WINDOW);
        let mut now = Time(1_000_000_000);
        for _ in 0..3 {
            assert_eq!(commit(&mut window, &[now]), now);
            now = now + Nanos(2_000_000);
        }
        assert!(commit(&mut window, &[now]) >= Time(1_095_000_000), "the fourth waits");
    }
}
