//! Decides which time without progress counts against a route. Reads no clock.

use std::time::{Duration, Instant};

use weir_client::Follower;

use super::Key;
use crate::status::{RouteStatus, State};

/// This much traffic shows that a large batch is crossing a slow link.
const TRANSFER_BYTES: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct Stall {
    observed_at: Option<Instant>,
    /// The link's traffic and the route's failures at the last progress.
    link_bytes: u64,
    failures: u64,
}

impl Stall {
    /// Returns the time without progress. It excludes the time in which a failure is reported, so
    /// that the end of an outage is no stall, but a route that fails at every commit has one.
    pub fn observe(
        &mut self,
        follower: &mut Follower<Key>,
        status: &RouteStatus,
        link_bytes: u64,
        now: Instant,
    ) -> Duration {
        let period = self.observed_at.replace(now).map_or(Duration::ZERO, |before| now - before);
        let is_transferring =
            status.failures == self.failures && link_bytes >= self.link_bytes + TRANSFER_BYTES;
        let is_stopped = matches!(status.state, State::Paused | State::OverBudget | State::Standby);
        if is_transferring || is_stopped {
            follower.rest_until(now);
        }
        if follower.idle_for(now) < period {
            self.link_bytes = link_bytes;
            self.failures = status.failures;
        } else if status.failure.is_some() {
            follower.disregard(period, now);
        }
        follower.idle_for(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_client::{Bounds, Place};

    /// The longest stall in ten minutes of a route with a backlog. `each_second` changes its status
    /// and returns the traffic so far.
    fn longest(each_second: impl Fn(u64, &mut RouteStatus) -> u64) -> u64 {
        let start = Instant::now();
        let mut stall = Stall::default();
        let mut follower = Follower::new(start);
        let mut status = RouteStatus::default();
        let place = Place::new(0, Some(Bounds { start: 0, stable: 9, end: 9 }));
        let observe = |second| {
            let now = start + Duration::from_secs(second);
            let link_bytes = each_second(second, &mut status);
            follower.observe([(Key::default(), place)], now);
            stall.observe(&mut follower, &status, link_bytes, now).as_secs()
        };
        (0..=600).map(observe).max().unwrap_or_default()
    }

    /// The same for a route whose link is quiet.
    fn longest_in_silence(each_second: impl Fn(u64, &mut RouteStatus)) -> u64 {
        longest(|second, status| {
            each_second(second, status);
            0
        })
    }

    #[test]
    fn a_backlog_is_a_stall_unless_the_link_is_slow_or_the_route_is_paused_or_down() {
        assert_eq!(longest_in_silence(|_, _| {}), 600);
        assert_eq!(longest(|second, _| second * 1_024), 15);
        assert_eq!(longest_in_silence(|_, status| status.state = State::Paused), 0);
        assert_eq!(longest_in_silence(|_, status| status.failure = Some("down".into())), 0);
    }

    #[test]
    fn resending_the_same_records_is_no_progress() {
        let resend = |second: u64, status: &mut RouteStatus| {
            status.failures = 1 + second / 30;
            status.failure = (second % 30 < 3).then(|| "timed out".into());
            second * 9_000
        };
        assert_eq!(longest(resend), 540);
    }
}
