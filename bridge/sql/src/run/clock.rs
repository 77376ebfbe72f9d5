//! Tells when a record has arrived, on a clock that no setting of the date can move.
//!
//! The log stores no arrival time for each record. But the gateway stamps MQTT messages as they
//! arrive, and most producers stamp theirs as they send them. A timestamp is therefore believed if
//! it lies between now and the last time at which its partition had been read to the end. Any other
//! record counts as arriving now, which can only delay a timer.
//!
//! Between two processes, the clock advances by the time that the wall clock has gained, if any.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Instant;

use crate::catalog::SavedClock;
use crate::engine::{PUNCTUAL_MS, Sighting, Standing};
use crate::limits::TIME_MS_MAX;
use weir_net::runtime::wall_ms;
use weir_value::sensor::Role;

/// The time that a record may take from its timestamp until a query can fetch it.
pub const TRANSIT_MS: i64 = 2_000;

/// A time before every arrival, which is still safe in arithmetic.
pub const LONG_AGO: i64 = i64::MIN / 4;

const AHEAD_MS: i64 = 3_600_000;

/// The start of the uptime, and a number that tells this process from others.
static PROCESS: LazyLock<(Instant, u64)> =
    LazyLock::new(|| (Instant::now(), RandomState::new().hash_one(0)));

/// Inputs and feeds go by the uptime, which all queries share. The state goes by this clock.
pub struct Clock {
    /// The clock's time at an uptime of 0.
    origin: i64,
    /// The uptime and the wall clock during this turn.
    moment: Moment,
    has_own_times: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Moment {
    pub uptime: i64,
    pub wall: i64,
}

/// The progress that a query passes on to those that read its results.
#[derive(Clone, Copy, Debug)]
pub struct Feed {
    /// The uptime before which no further result will be dated.
    pub passed: i64,
    /// Whether the timestamps of the results are those of a gateway.
    pub is_stamped: bool,
}

/// The facts about a record's arrival, as uptimes.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    pub stamp: i64,
    /// Whether a gateway has set that timestamp.
    pub is_stamped: bool,
    /// Whether it is a reading from a cut, or the result of one.
    pub is_merged: bool,
    /// `None` if the record cannot have arrived at its timestamp.
    pub arrival: Option<i64>,
    /// Everything that was stored before this has been read.
    pub frontier: i64,
}

impl Moment {
    pub fn now() -> Moment {
        Moment { uptime: PROCESS.0.elapsed().as_millis() as i64, wall: wall_ms() }
    }

    /// Returns the uptime at a timestamp, if that lies between `since` and now.
    pub fn arrival(self, stamp: i64, since: i64) -> Option<i64> {
        let at = stamp.clamp(0, TIME_MS_MAX) - self.wall + self.uptime;
        (since - TRANSIT_MS..=self.uptime).contains(&at).then_some(at)
    }
}

impl Feed {
    /// The feed of a query that is not running.
    pub fn stopped(saved: Option<SavedClock>) -> Feed {
        Feed { passed: LONG_AGO, is_stamped: saved.is_none_or(|it| !it.has_own_times) }
    }

    /// Joins the feeds of two queries that write to one topic.
    pub fn and(self, other: Feed) -> Feed {
        Feed {
            passed: self.passed.min(other.passed),
            is_stamped: self.is_stamped && other.is_stamped,
        }
    }
}

impl Clock {
    pub fn new(saved: Option<SavedClock>, moment: Moment) -> Clock {
        let origin = match saved {
            Some(saved) if saved.process == PROCESS.1 => saved.origin,
            Some(saved) => saved.now + (moment.wall - saved.wall).max(0) - moment.uptime,
            None => moment.wall - moment.uptime,
        };
        Clock { origin, moment, has_own_times: saved.is_some_and(|it| it.has_own_times) }
    }

    /// The time since an earlier process last saved the clock.
    pub fn time_off(&self, saved: Option<SavedClock>) -> Option<Range<i64>> {
        Some(saved.filter(|it| it.process != PROCESS.1)?.now..self.at(self.moment.uptime))
    }

    pub fn save(&self, horizon: i64) -> SavedClock {
        let (Moment { uptime, wall }, origin) = (self.moment, self.origin);
        let horizon = (horizon > LONG_AGO).then(|| self.at(horizon));
        let (process, has_own_times) = (PROCESS.1, self.has_own_times);
        SavedClock { now: self.at(uptime), wall, process, origin, horizon, has_own_times }
    }

    pub fn start_turn(&mut self, moment: Moment) {
        self.moment = moment;
    }

    pub fn moment(&self) -> Moment {
        self.moment
    }

    /// The clock's time at an uptime.
    pub fn at(&self, uptime: i64) -> i64 {
        self.origin + uptime
    }

    pub fn uptime_at(&self, time: i64) -> i64 {
        time - self.origin
    }

    pub fn feed(&self, passed: i64) -> Feed {
        Feed { passed, is_stamped: !self.has_own_times }
    }

    pub fn note_own_time(&mut self) {
        self.has_own_times = true;
    }

    /// Describes a reading's arrival. `own_time` is the time in its payload, if it has one.
    pub fn sight(&self, sensor: u32, receipt: Receipt, own_time: Option<i64>) -> Sighting {
        let Receipt { is_stamped, is_merged, arrival, .. } = receipt;
        let stamp = receipt.stamp.clamp(0, TIME_MS_MAX);
        // A producer may have copied the payload's time, which then proves nothing.
        let is_witnessed =
            is_stamped || own_time.is_some_and(|it| arrival.is_some() || it != stamp);
        let lead = own_time.unwrap_or(stamp) - if is_witnessed { stamp } else { self.moment.wall };
        let standing = match own_time {
            None if is_stamped => Standing::Exact,
            None if arrival.is_some() => Standing::Plausible,
            Some(_) if is_witnessed && lead.abs() <= PUNCTUAL_MS => Standing::Punctual,
            _ if lead > AHEAD_MS => Standing::Ahead,
            _ => Standing::Off,
        };
        // A reading that is on time cannot be late, so nothing has to close before it.
        let frontier = if standing == Standing::Off { receipt.frontier } else { LONG_AGO };
        Sighting {
            sensor,
            standing,
            is_merged,
            role: Role::Reading,
            stamp,
            at: self.at(arrival.unwrap_or(self.moment.uptime)),
            is_dated: arrival.is_some(),
            frontier: self.at(frontier - TRANSIT_MS),
        }
    }
}
