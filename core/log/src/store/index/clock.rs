//! The retention clock: the total time for which the log has been open, across restarts.
//!
//! Why not the wall clock: a Raspberry Pi has no battery-backed clock, and a wall clock that is a
//! year ahead, or is adjusted while the gateway runs, would expire everything immediately. This
//! clock uses only the monotonic clock, so it never runs ahead of real time. The drawback is that
//! downtime does not count: records are kept that much longer, unless the disk budget runs out.
//!
//! The clock is stored with the arrival times (see `arrivals`). After a power cut, the time since
//! the last such frame is lost and does not count.
//!
//! The wall clock is used only to log its jumps, and for Kafka's tombstone delete horizon, which is
//! stored as a date.

use crate::store::layout::arrivals::StoredClock;
use weir_protocol::types::{Time, WallTime};

/// A wall clock that deviates by more than this from the expected time has jumped.
const JUMP_MS: i64 = 10 * 60 * 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionClock {
    /// The total time for which the log has been open, in milliseconds.
    pub open_ms: i64,
    /// The wall-clock time at which `open_ms` was 0, extrapolated from the first reading.
    pub origin: Option<WallTime>,
    /// The latest reading of the wall clock.
    pub wall: Option<WallTime>,
    /// The time of that reading; `None` if it predates this restart.
    wall_at: Option<Time>,
    /// The time at which `open_ms` was last updated.
    at: Time,
}

impl RetentionClock {
    /// Resumes the clock when the log opens. If no wall-clock reading was stored, the newest record
    /// timestamp serves as the latest one.
    pub fn start(stored: StoredClock, now: Time, newest: i64) -> RetentionClock {
        let StoredClock { open_ms, origin, wall } = stored;
        let wall = wall.or(Some(WallTime(newest)).filter(|newest| newest.0 > 0));
        RetentionClock { open_ms, origin, wall, wall_at: None, at: now }
    }

    pub fn stored(&self) -> StoredClock {
        StoredClock { open_ms: self.open_ms, origin: self.origin, wall: self.wall }
    }

    pub fn advance(&mut self, now: Time) {
        let elapsed_ms = now.since(self.at).0 / 1_000_000;
        self.open_ms = self.open_ms.saturating_add(i64::try_from(elapsed_ms).unwrap_or(i64::MAX));
        self.at = self.at.plus_ms(elapsed_ms);
    }

    /// The clock as a date: the time that the wall clock would show if its first reading had been
    /// right and the gateway had never been off. `None` until the wall clock has been read once.
    pub fn date_ms(&self) -> Option<i64> {
        self.origin.map(|WallTime(origin)| origin.saturating_add(self.open_ms))
    }

    /// Logs a jump of the wall clock. Returns whether it jumped while the gateway ran.
    pub fn compare(&mut self, now: Time, WallTime(wall): WallTime) -> bool {
        self.advance(now);
        self.origin.get_or_insert(WallTime(wall.saturating_sub(self.open_ms)));
        let elapsed_ms = now.since(self.wall_at.unwrap_or(now)).0 / 1_000_000;
        let elapsed_ms = i64::try_from(elapsed_ms).unwrap_or(i64::MAX);
        let due = self.wall.map_or(wall, |WallTime(last)| last.saturating_add(elapsed_ms));
        let started = self.wall_at.is_none();
        (self.wall, self.wall_at) = (Some(WallTime(wall)), Some(now));
        let ahead_ms = wall.saturating_sub(due);
        let minutes = ahead_ms.saturating_abs() / 60_000;
        if ahead_ms.saturating_abs() <= JUMP_MS {
            return false;
        }
        match (started, ahead_ms > 0) {
            (true, true) => log::warn!(
                "the wall clock is {minutes} minutes ahead of the log: either the gateway was off \
                 for that long or the clock is wrong. No records expire as a result, because \
                 retention counts only the gateway's running time"
            ),
            (true, false) => log::warn!(
                "the wall clock is {minutes} minutes behind the log: the clock is wrong now or was \
                 wrong earlier. No records expire as a result, but new records are timestamped \
                 with this clock. Check the time and NTP"
            ),
            (false, ahead) => log::warn!(
                "the wall clock jumped {} by {minutes} minutes: it was adjusted or is wrong. No \
                 records expire as a result, because retention counts only the gateway's running \
                 time",
                if ahead { "ahead" } else { "back" }
            ),
        }
        !started
    }
}
