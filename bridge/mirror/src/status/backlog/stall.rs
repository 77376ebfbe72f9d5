//! Measures how long a route has been getting nowhere, whatever the cause. Reads no clock.

use std::time::{Duration, Instant};

use crate::status::{RouteStatus, State};

/// This much traffic shows that a large batch is crossing a slow link.
const TRANSFER_BYTES: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct Stall {
    time: Duration,
    observed_at: Option<Instant>,
    /// The offsets sent, the link's traffic and the route's failures at the last progress.
    sent: i64,
    link_bytes: u64,
    failures: u64,
}

impl Stall {
    /// Returns the time without progress. It excludes the time in which a failure is reported, so
    /// that the end of an outage is no stall, but a route that fails at every commit has one.
    pub fn observe(&mut self, status: &RouteStatus, link_bytes: u64, now: Instant) -> Duration {
        let rows = status.partitions.iter();
        let sent = rows.map(|row| row.source_position - row.backfill_lag).sum();
        let is_transferring =
            status.failures == self.failures && link_bytes >= self.link_bytes + TRANSFER_BYTES;
        let is_stopped = matches!(status.state, State::Paused | State::OverBudget | State::Standby);
        if status.lag == 0 || sent != self.sent || is_transferring || is_stopped {
            *self = Stall { sent, link_bytes, failures: status.failures, ..Stall::default() };
        } else if let Some(before) = self.observed_at.filter(|_| status.failure.is_none()) {
            self.time += now - before;
        }
        self.observed_at = Some(now);
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{LAG_UNKNOWN, PartitionStatus};

    /// The longest stall in ten minutes of a route with a backlog. `each_second` changes its status
    /// and returns the traffic so far.
    fn longest(each_second: impl Fn(u64, &mut RouteStatus) -> u64) -> u64 {
        let (start, mut stall) = (Instant::now(), Stall::default());
        let partitions = vec![PartitionStatus::default()];
        let mut status = RouteStatus { lag: 9, partitions, ..RouteStatus::default() };
        let observe = |second| {
            let link_bytes = each_second(second, &mut status);
            stall.observe(&status, link_bytes, start + Duration::from_secs(second)).as_secs()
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
    fn a_backlog_that_does_not_move_or_cannot_be_measured_is_a_stall() {
        assert_eq!(longest_in_silence(|_, _| {}), 600);
        assert_eq!(longest_in_silence(|_, status| status.lag = LAG_UNKNOWN), 600);
    }

    #[test]
    fn a_route_that_is_slow_idle_paused_or_down_has_none() {
        let commit = |second, status: &mut RouteStatus| {
            status.partitions[0].source_position = second as i64 / 10;
        };
        assert_eq!(longest_in_silence(commit), 9);
        assert_eq!(longest(|second, _| second * 1_024), 15);
        assert_eq!(longest_in_silence(|_, status| status.lag = 0), 0);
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
