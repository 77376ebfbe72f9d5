//! Forecasts when a route will lose unsent records, and warns the operator before it does.
//!
//! The forecast divides the space left for the backlog by the backlog's growth rate. A route that
//! keeps up has no forecast, because its backlog grows only until the next transaction. Nor has a
//! route whose backlog is shrinking.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weir_protocol::holds::Outlook;

use crate::settings::Route;
use crate::status::State;

/// A route is lagging once a record has waited this much longer than the route's linger. The margin
/// covers a slow transaction, and the age of the positions on a standby gateway.
const LAG_MARGIN: Duration = Duration::from_secs(30);

/// The longest period over which the rate is averaged, and the interval between its samples.
const WINDOW: Duration = Duration::from_secs(3_600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A loss that is further away is not reported.
const HORIZON: Duration = Duration::from_secs(365 * 86_400);

/// A warning is logged when the forecast first falls below each of these.
const WARNINGS: [Duration; 3] =
    [Duration::from_secs(3 * 86_400), Duration::from_secs(86_400), Duration::from_secs(3_600)];

pub(super) struct Forecast {
    route: String,
    /// The longest that a record waits while the route keeps up.
    usual_wait: Duration,
    /// `Outlook::kept_bytes` over time, oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// Number of [`WARNINGS`] thresholds passed since the route began to lag.
    warned: usize,
}

impl Forecast {
    pub fn new(route: &Route) -> Forecast {
        let usual_wait = route.linger() + LAG_MARGIN;
        Forecast { route: route.name.clone(), usual_wait, samples: VecDeque::new(), warned: 0 }
    }

    pub fn has_samples(&self) -> bool {
        !self.samples.is_empty()
    }

    /// Returns the time until unsent records are deleted, or `None` if no loss is expected.
    pub fn update(&mut self, at: Instant, outlook: &Outlook, state: &State) -> Option<Duration> {
        let is_stopped =
            matches!(state, State::BackingOff { .. } | State::Paused | State::OverBudget);
        let is_late = Duration::from_millis(outlook.waiting_ms) > self.usual_wait;
        let is_behind = outlook.is_at_risk && (is_stopped || is_late);
        let rate = self.rate(at, outlook.kept_bytes, is_behind);
        if !is_behind {
            self.warned = 0;
            return None;
        }
        let by_space = match outlook.room_bytes {
            0 => Some(Duration::ZERO),
            free => Duration::try_from_secs_f64(free as f64 / rate).ok(),
        };
        let by_retention = outlook.expires_in_ms.map(Duration::from_millis);
        let loss =
            by_space.into_iter().chain(by_retention).min().filter(|loss| *loss <= HORIZON)?;
        // A single failed attempt is not worth a warning, unless little time is left.
        if is_late || loss < WARNINGS[2] {
            self.warn(loss, by_retention == Some(loss));
        }
        Some(loss)
    }

    /// Adds a sample, and returns the growth in bytes per second; 0 if there is none.
    fn rate(&mut self, at: Instant, bytes: u64, is_behind: bool) -> f64 {
        let age = |sample: &(Instant, u64)| at.saturating_duration_since(sample.0);
        let recent = self.samples.iter().find(|sample| age(sample) <= self.usual_wait);
        let is_shrinking = recent.is_some_and(|&(_, before)| bytes < before);
        let window = if is_behind && !is_shrinking { WINDOW } else { self.usual_wait };
        while self.samples.front().is_some_and(|sample| age(sample) > window) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|sample| age(sample) >= SAMPLE_INTERVAL) {
            self.samples.push_back((at, bytes));
        }
        // From the newest low point, so that the time before the outage does not dilute the rate.
        let lowest = self.samples.iter().rev().min_by_key(|(_, bytes)| *bytes);
        lowest.map_or(0.0, |sample| {
            bytes.saturating_sub(sample.1) as f64 / age(sample).max(SAMPLE_INTERVAL).as_secs_f64()
        })
    }

    fn warn(&mut self, loss: Duration, is_by_retention: bool) {
        let passed = WARNINGS.iter().filter(|warning| loss < **warning).count();
        if passed <= self.warned {
            return;
        }
        self.warned = passed;
        let when = match loss.as_secs() {
            ..120 => "within two minutes".to_string(),
            seconds @ ..7_200 => format!("in about {} minutes", seconds / 60),
            seconds => format!("in about {} hours", seconds / 3_600),
        };
        let (cause, advice) = match is_by_retention {
            true => ("retention", "set retention_waits = true"),
            false => ("the full log", "raise flash.bytes"),
        };
        log::warn!(
            "mirror {}: the route is behind, and unsent records will be lost to {cause} {when}. \
             Check the link with `weir mirror status`, or {advice}",
            self.route
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 100_000_000;

    /// The forecast for each second, given the backlog's bytes and its age in seconds.
    fn check(state: &State, seconds: u64, backlog: impl Fn(u64) -> (u64, u64)) -> Vec<Option<u64>> {
        let (mut forecast, start) = (Forecast::new(&Route::default()), Instant::now());
        let step = |second| {
            let (kept_bytes, age) = backlog(second);
            let outlook = Outlook {
                is_at_risk: kept_bytes > 0,
                waiting_ms: age * 1_000,
                kept_bytes,
                room_bytes: ROOM.saturating_sub(kept_bytes),
                expires_in_ms: None,
            };
            let loss = forecast.update(start + Duration::from_secs(second), &outlook, state);
            loss.map(|loss| loss.as_secs())
        };
        (0..=seconds).map(step).collect()
    }

    #[test]
    fn a_growing_backlog_is_lost_when_the_space_is_used_up() {
        let backlog = |second: u64| (second.saturating_sub(100) * 10_000, 0);
        let losses = check(&State::Paused, 11_000, backlog);
        assert_eq!(losses[100], None);
        assert_eq!(losses[110], Some(9_990));
        assert_eq!(losses[6_100], Some(4_000));
        assert_eq!(losses[11_000], Some(0));
    }

    #[test]
    fn a_route_that_keeps_up_has_no_forecast() {
        let losses = check(&State::Streaming, 600, |second| (second % 7 * 9_000_000, second % 7));
        assert!(losses.iter().all(Option::is_none));
    }

    #[test]
    fn a_slow_route_has_a_forecast_until_its_backlog_shrinks() {
        let backlog = |second: u64| (second.min(2_000 - second) * 10_000, second);
        let losses = check(&State::Streaming, 1_500, backlog);
        assert_eq!(losses[1_000], Some(9_000));
        assert!(losses[1_040..].iter().all(Option::is_none));
    }
}
