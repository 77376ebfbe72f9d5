//! The monotonic clock for timers, and the wall clock together with whether it can be trusted.

mod ntp;

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use weir_net::runtime::system_ms;
use weir_protocol::types::{Time, WallTime};

/// Nanoseconds since the driver started, as the node counts time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    pub fn now(&self) -> Time {
        self.time(Instant::now())
    }

    pub fn time(&self, instant: Instant) -> Time {
        Time(u64::try_from(instant.duration_since(self.start).as_nanos()).unwrap_or(u64::MAX))
    }

    /// Returns the instant at which [`Clock::now`] will be `time`.
    pub fn instant(&self, time: Time) -> Instant {
        self.start + Duration::from_nanos(time.0)
    }
}

/// The node gets the wall clock at this interval, and immediately after a step of `STEP_MS` or
/// more.
const REPORT_EVERY_MS: u64 = 1_000;
const STEP_MS: u64 = 100;

/// The time for which the trust check is cached, because a battery clock is read over a slow bus.
const TRUST_CACHE_TIME: Duration = Duration::from_secs(10);

/// Reports the wall clock to the node.
#[derive(Debug)]
pub struct WallClock {
    /// The time of the last write to the log.
    floor_ms: Option<i64>,
    reported: Cell<Option<(Time, WallTime)>>,
    /// The last trust check: its instant, the wall time then, and the result.
    trust: Cell<Option<(Instant, WallTime, bool)>>,
}

impl WallClock {
    pub fn new(floor_ms: Option<i64>) -> WallClock {
        WallClock { floor_ms, reported: Cell::new(None), trust: Cell::new(None) }
    }

    /// Returns the wall time and whether it is trusted, if the node is due an update.
    pub fn poll_update(&self, now: Time) -> Option<(WallTime, bool)> {
        let wall = WallTime(system_ms());
        if !self.needs_update(now, wall) {
            return None;
        }
        self.reported.set(Some((now, wall)));
        Some((wall, self.is_trusted(wall)))
    }

    fn needs_update(&self, now: Time, wall: WallTime) -> bool {
        let Some((at, reported)) = self.reported.get() else { return true };
        let elapsed_ms = now.since(at).0 / 1_000_000;
        let due = reported.0.saturating_add_unsigned(elapsed_ms);
        elapsed_ms >= REPORT_EVERY_MS || wall.0.abs_diff(due) >= STEP_MS
    }

    /// Returns the wall time, if it is trusted.
    pub fn trusted_ms(&self) -> Option<i64> {
        let now = WallTime(system_ms());
        self.is_trusted(now).then_some(now.0)
    }

    fn is_trusted(&self, now: WallTime) -> bool {
        if let Some((at, shown, is_trusted)) = self.trust.get() {
            let due = shown.0.saturating_add_unsigned(at.elapsed().as_millis() as u64);
            if at.elapsed() < TRUST_CACHE_TIME && now.0.abs_diff(due) < STEP_MS {
                return is_trusted;
            }
        }
        let is_trusted = TimeSources::read().confirm(now, self.floor_ms);
        self.trust.set(Some((Instant::now(), now, is_trusted)));
        is_trusted
    }
}

/// systemd-timesyncd creates this file once it has set the clock after a boot.
const SYNCHRONIZED: &str = "/run/systemd/timesync/synchronized";

/// The time of the battery clock, in seconds since 1970.
const BATTERY_CLOCK: &str = "/sys/class/rtc/rtc0/since_epoch";

/// The largest difference between the wall clock and a clock that confirms it.
const DIFFERS_SECONDS_MAX: u64 = 600;

/// The sources that can confirm the wall clock. A plausible date is not enough: a board without a
/// battery resumes at the time of its shutdown, and is behind by the length of the outage.
#[derive(Clone, Copy, Debug, Default)]
struct TimeSources {
    /// systemd-timesyncd has set the clock since the boot.
    timesyncd: bool,
    /// The kernel's time, if an NTP daemon keeps it synchronized.
    ntp_seconds: Option<i64>,
    battery_seconds: Option<i64>,
}

/// Whether a time server has set the clock.
pub fn is_clock_synchronized() -> bool {
    ntp::synchronized_seconds().is_some() || Path::new(SYNCHRONIZED).exists()
}

impl TimeSources {
    fn read() -> TimeSources {
        let timesyncd = Path::new(SYNCHRONIZED).exists();
        let ntp_seconds = ntp::synchronized_seconds();
        let is_needed = !timesyncd && ntp_seconds.is_none();
        let battery = is_needed.then(|| fs::read_to_string(BATTERY_CLOCK).ok()).flatten();
        let battery_seconds = battery.and_then(|shown| shown.trim().parse().ok());
        TimeSources { timesyncd, ntp_seconds, battery_seconds }
    }

    /// A battery clock counts only if it shows the same time, and that is after the last write to
    /// the log (`floor_ms`). A Raspberry Pi 5 has such a clock and mostly no battery.
    fn confirm(self, now: WallTime, floor_ms: Option<i64>) -> bool {
        let agrees = |seconds: i64| seconds.abs_diff(now.0 / 1_000) <= DIFFERS_SECONDS_MAX;
        let by_battery = self.battery_seconds.is_some_and(agrees) && Some(now.0) > floor_ms;
        now >= WallTime::EARLIEST
            && (self.timesyncd || self.ntp_seconds.is_some_and(agrees) || by_battery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_a_time_source_confirms_is_trusted() {
        let (seconds, now, nobody) =
            (1_800_000_000, WallTime(1_800_000_000_400), TimeSources::default());
        let battery = |seconds| TimeSources { battery_seconds: Some(seconds), ..nobody };
        for (witnesses, floor_ms, expected) in [
            (nobody, None, false),
            (nobody, Some(now.0 - 1), false),
            (TimeSources { timesyncd: true, ..nobody }, Some(now.0 + 1), true),
            (TimeSources { ntp_seconds: Some(seconds), ..nobody }, Some(now.0 + 1), true),
            (battery(seconds - 599), Some(now.0 - 1), true),
            (battery(seconds), Some(now.0 + 1), false),
            (battery(97), None, false),
        ] {
            assert_eq!(witnesses.confirm(now, floor_ms), expected, "{witnesses:?} {floor_ms:?}");
        }
        assert!(!battery(97).confirm(WallTime(97_000), None));
    }

    #[test]
    fn the_node_is_updated_each_second_and_after_a_clock_step() {
        let clock = WallClock::new(None);
        assert!(clock.needs_update(Time::ZERO, WallTime(0)));
        clock.reported.set(Some((Time::ZERO, WallTime(50_000))));
        let news = |ms, wall| clock.needs_update(Time::ZERO.plus_ms(ms), WallTime(wall));
        assert!(!news(500, 50_500) && !news(500, 50_450) && news(1_000, 51_000));
        assert!(news(1, 3_650_000) && news(1, 0), "ahead and back");
    }
}
