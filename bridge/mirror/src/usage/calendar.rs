//! Decides when a billing month ends, on a gateway whose clock may be unset or wrong.
//!
//! ```text
//! the clock shows                          effect
//! anything, after 31 days of running time  a new month
//! a date before 2026                       none: the clock is not set
//! its first valid date                     names the month that is being counted
//! the next month                           a new month
//! 2 to 12 months ahead                     a new month, since the gateway may have been off
//! further ahead, or ahead a second time    none, until that clock enters its next month
//! the month before such a jump             the jump is undone, and both counts are added up
//! an earlier month otherwise               none
//! ```

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use crate::settings::Uplink;

/// The length of the longest month.
pub(super) const MONTH_MS_MAX: u64 = 31 * 86_400_000;

/// The start of 2026. Boards without a battery start at an earlier date.
const CLOCK_SET_S: i64 = 1_767_225_600;

/// The longest jump, in months, that is accepted as time spent switched off.
const OFF_MONTHS_MAX: i32 = 12;

/// A forecast extrapolates from at least this much time.
const FORECAST_BASE_MS_MIN: u64 = 60_000;

/// Months are numbered from January of year 0, by the date on which they start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Calendar {
    /// The day on which the months below start.
    first_day: u8,
    /// The month that is being counted; `None` until the clock has been set.
    month: Option<i32>,
    /// The earliest month that it can really be. It is less than `month` after a jump.
    floor: Option<i32>,
    /// The month that the clock last showed during an implausible jump.
    doubted: Option<i32>,
    running_ms: u64,
    /// Time at which counting started, in seconds since 1970; 0 if unknown.
    started_s: i64,
}

/// The effect of a clock reading on the counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    NewMonth,
    /// A new month that may turn out to be an error of the clock.
    Jump,
    JumpUndone,
}

impl Calendar {
    /// Accounts for `elapsed_ms` of running time, after which the clock shows `now_s`.
    pub fn advance(&mut self, now_s: i64, elapsed_ms: u64, first_day: u8) -> Option<Change> {
        self.running_ms = self.running_ms.saturating_add(elapsed_ms);
        let change = month_of(now_s, self.first_day).and_then(|shown| self.follow(shown, now_s));
        if change.is_none() && self.running_ms >= MONTH_MS_MAX {
            let doubted = self.doubted.map(|month| month + 1);
            self.start(self.month.map(|month| month + 1), 0);
            self.doubted = doubted;
            return Some(Change::NewMonth);
        }
        // Naming the month, or moving its first day, keeps the count.
        if (self.month.is_none() || self.first_day != first_day)
            && let Some(shown) = month_of(now_s, first_day)
        {
            let passed_ms = (now_s - start_of(shown, first_day)) as u64 * 1_000;
            let running_ms = self.running_ms.min(passed_ms);
            let started_s = if self.started_s > 0 { self.started_s } else { now_s };
            let (month, floor, doubted) = (Some(shown), None, None);
            *self = Calendar { first_day, month, floor, doubted, running_ms, started_s };
        }
        change
    }

    /// Whether the clock shows the month that is being counted. If not, only running time is sure
    /// to end the month.
    pub fn agrees_with(&self, now_s: i64) -> bool {
        self.month.is_some() && self.month == month_of(now_s, self.first_day)
    }

    /// Extrapolates `bytes` to the end of the month at their average rate so far.
    pub fn forecast(&self, bytes: u64, now_s: i64) -> u64 {
        let (mut counted_ms, mut left_ms) =
            (self.running_ms, MONTH_MS_MAX.saturating_sub(self.running_ms));
        if let Some(month) = self.month.filter(|_| self.agrees_with(now_s)) {
            left_ms = (start_of(month + 1, self.first_day) - now_s) as u64 * 1_000;
            // A gateway that is off at night will be off on the remaining nights, too.
            if (start_of(month, self.first_day)..now_s).contains(&self.started_s) {
                counted_ms = counted_ms.max((now_s - self.started_s) as u64 * 1_000);
            }
        }
        let rate = bytes as f64 / counted_ms.max(FORECAST_BASE_MS_MIN) as f64;
        bytes.saturating_add((rate * left_ms as f64) as u64)
    }

    fn follow(&mut self, shown: i32, now_s: i64) -> Option<Change> {
        let month = self.month?;
        if shown == month + 1 || Some(shown - 1) == self.doubted {
            self.start(Some(shown), now_s);
            return Some(Change::NewMonth);
        }
        if shown > month {
            if self.doubted.is_some() || shown - month > OFF_MONTHS_MAX {
                self.doubted = Some(shown);
                return None;
            }
            let floor = self.floor.or(self.month);
            self.start(Some(shown), now_s);
            self.floor = floor;
            return Some(Change::Jump);
        }
        // Ignore one month back, which is a clock that was set back across midnight.
        if shown < month - 1 && Some(shown) >= self.floor {
            let is_undone = Some(shown) == self.floor;
            (self.month, self.floor, self.doubted) = (Some(shown), Some(shown), Some(month));
            return is_undone.then_some(Change::JumpUndone);
        }
        None
    }

    fn start(&mut self, month: Option<i32>, started_s: i64) {
        let floor = self.floor.or(self.month).map(|floor| floor + 1);
        *self = Calendar { month, floor, started_s, doubted: None, running_ms: 0, ..*self };
    }
}

/// The time by which the next billing month will have started and a stopped route resumed.
pub(crate) fn month_left(now_ms: i64, is_clock_trusted: bool, uplink: Uplink) -> Duration {
    const RESUME_MS: u64 = 60_000;
    let first_day = uplink.month_starts_on;
    let month = month_of(now_ms / 1_000, first_day).filter(|_| is_clock_trusted);
    let left_ms = month.map(|month| (start_of(month + 1, first_day) * 1_000 - now_ms) as u64);
    Duration::from_millis(left_ms.unwrap_or(MONTH_MS_MAX) + RESUME_MS)
}

/// The billing month that contains a time; `None` if the clock is not set.
pub(super) fn month_of(now_s: i64, first_day: u8) -> Option<i32> {
    let time = Timestamp::from_second(now_s).ok().filter(|_| now_s >= CLOCK_SET_S)?;
    let date = Offset::UTC.to_datetime(time).date();
    let month = i32::from(date.year()) * 12 + i32::from(date.month()) - 1;
    (date.year() < 9_999).then_some(month - i32::from((date.day() as u8) < first_day))
}

/// The time at which a billing month starts, in seconds since 1970.
pub(super) fn start_of(month: i32, first_day: u8) -> i64 {
    let date = Date::new((month / 12) as i16, (month % 12 + 1) as i8, first_day.clamp(1, 28) as i8);
    let time = date.and_then(|date| Offset::UTC.to_timestamp(date.into()));
    time.map_or(0, Timestamp::as_second)
}
