//! The clock of one group, join key or alarm key. It is made of the clocks of its own sensors, so
//! no other sensor can move it.
//!
//! A sensor's clock shows the latest time of its readings, and keeps running after the last one.
//! A clock with several sensors shows the earliest of their times, and ignores those that disagree
//! with the gateway while any agrees.
//!
//! ```text
//! closed, first due, passed, passed at                    8 bytes each
//! for each sensor, the least recent first:
//!   time, arrival, timestamp, start of its late readings  8 bytes each
//!   id (4 bytes), 1 if merged (1 byte), standing (1 byte), late readings (2 bytes)
//! ```

use super::state::NEVER;
use weir_value::sensor::Role;

/// The most recent sensors that a clock remembers. One right clock among them is enough.
const SENSORS_MAX: usize = 8;

/// A clock runs on only after this long, because readings take different times to arrive.
pub const SLACK_MS: i64 = 2_000;

/// A sensor that is this far behind the others does not hold them up.
const LAG_MS_MAX: i64 = 86_400_000;

/// A clock that is full takes in a further sensor of the same kind only after this time.
const SAMPLE_MS: u64 = 250;

/// The id of a sensor that stands for those of a state that had no clocks.
pub const UNKNOWN: u32 = 0;

/// How a reading's time compares with the gateway's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// It is more than an hour in the future.
    Ahead,
    #[default]
    Off,
    /// It is a producer's timestamp, and the record may have arrived then.
    Plausible,
    /// It is from the payload, and agrees with the record's timestamp.
    Punctual,
    /// The gateway has stamped it.
    Exact,
}

/// The arrival of a reading.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sighting {
    /// A hash of its input and its record key.
    pub sensor: u32,
    pub standing: Standing,
    /// Whether it is from a cut. It can then be older than its key's last row, with no clock wrong.
    pub is_merged: bool,
    /// Only found out for an alarm.
    pub role: Role,
    /// The record's timestamp.
    pub stamp: i64,
    /// When it arrived, by the query's steady clock. It is only an upper bound unless `is_dated`.
    pub at: i64,
    pub is_dated: bool,
    /// Everything that arrived before this time has been read.
    pub frontier: i64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sensor {
    /// Its latest time, and the arrival and the timestamp of that reading.
    time: i64,
    at: i64,
    stamp: i64,
    /// The timestamp of the first of the late readings that it has sent in a row, and their count.
    late_since: i64,
    late: u16,
    id: u32,
    standing: Standing,
    is_merged: bool,
}

#[derive(Clone, Debug)]
pub struct Clock {
    /// The due time of the last entry that has closed.
    closed: i64,
    /// No open entry is due before this.
    first_due: i64,
    /// A time that all sensors have passed, and when. Their later readings do not postpone it.
    passed: (i64, i64),
    sensors: [Sensor; SENSORS_MAX],
    count: usize,
}

/// The way in which the sensors of a step hold up each other.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// The time for which an entry stays open. A sensor with a wrong clock is awaited no longer.
    pub span: i64,
    /// Whether sensors with wrong clocks count beside right ones, as the sides of a join do.
    pub awaits_all: bool,
}

impl Default for Clock {
    fn default() -> Clock {
        let sensors = Default::default();
        Clock { closed: i64::MIN, first_due: NEVER, passed: (i64::MIN, 0), sensors, count: 0 }
    }
}

impl Clock {
    pub fn read(bytes: &[u8]) -> Clock {
        use Standing::*;
        let (mut clock, number) = (Clock::default(), i64::from_be_bytes);
        let &[closed, first_due, passed, at, ref sensors @ ..] = bytes.as_chunks().0 else {
            return clock;
        };
        (clock.closed, clock.first_due) = (number(closed), number(first_due));
        clock.passed = (number(passed), number(at));
        for &[time, at, stamp, late_since, rest] in sensors.as_chunks().0.iter().take(SENSORS_MAX) {
            let [a, b, c, d, merged, standing, high, low] = rest;
            clock.sensors[clock.count] = Sensor {
                time: number(time),
                at: number(at),
                stamp: number(stamp),
                late_since: number(late_since),
                late: u16::from_be_bytes([high, low]),
                id: u32::from_be_bytes([a, b, c, d]),
                standing: [Ahead, Off, Plausible, Punctual, Exact][usize::from(standing.min(4))],
                is_merged: merged != 0,
            };
            clock.count += 1;
        }
        clock
    }

    /// Returns [`Clock::closed`] if a row tells a stored clock nothing new, as most rows of a large
    /// group do: it is not late, and another sensor has just brought about the same time.
    pub fn unchanged_by(
        bytes: &[u8],
        new: &Sighting,
        (time, late_from): (i64, i64),
    ) -> Option<i64> {
        let number = i64::from_be_bytes;
        let &[closed, first_due, _, _, ref sensors @ ..] = bytes.as_chunks().0 else { return None };
        let sensors: &[[[u8; 8]; 5]; SENSORS_MAX] = sensors.as_chunks().0.try_into().ok()?;
        let [last_time, last_at, _, _, last] = sensors[SENSORS_MAX - 1];
        let is_alike = last[4..6] == [new.is_merged.into(), new.standing as u8]
            && time.abs_diff(number(last_time)) < SAMPLE_MS
            && new.at.abs_diff(number(last_at)) < SAMPLE_MS
            && late_from >= number(first_due).max(number(closed) + 1)
            && sensors.iter().all(|it| (number(it[4]) >> 32) as u32 != new.sensor);
        (is_alike && new.standing != Standing::Ahead).then_some(number(closed))
    }

    /// Moves a stored clock forward in place, if the row is of its only sensor, is not late, closes
    /// nothing and leaves the timer right. Most rows are like that. Returns the sensor's last time.
    pub fn advance(
        bytes: &mut [u8],
        new: &Sighting,
        (time, late_from): (i64, i64),
        (earliest, patience): (i64, Patience),
    ) -> Option<i64> {
        let words: &mut [[u8; 8]; 9] = bytes.as_chunks_mut().0.try_into().ok()?;
        let [closed, first_due, passed, _, last, _, last_stamp, _, rest] =
            words.map(i64::from_be_bytes);
        let sensor = Sensor::new(new, time);
        let is_plain = rest == sensor.rest()
            && last < time
            && closed.max(passed) <= last
            && time.max(last.saturating_add(new.stamp - last_stamp)) < first_due
            && first_due <= late_from
            && sensor.reaches(first_due, patience) >= earliest;
        is_plain.then(|| {
            words[4..7].copy_from_slice(&[time, new.at, new.stamp].map(i64::to_be_bytes));
            last
        })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let head = [self.closed, self.first_due, self.passed.0, self.passed.1];
        out.extend_from_slice(head.map(i64::to_be_bytes).as_flattened());
        for it in self.sensors() {
            let numbers = [it.time, it.at, it.stamp, it.late_since, it.rest()];
            out.extend_from_slice(numbers.map(i64::to_be_bytes).as_flattened());
        }
    }

    pub fn closed(&self) -> i64 {
        self.closed
    }

    pub fn first_due(&self) -> i64 {
        self.first_due
    }

    pub fn note_closed(&mut self, due: i64) {
        self.closed = self.closed.max(due);
    }

    pub fn postpone_closed(&mut self, by: i64) {
        if self.closed != i64::MIN {
            self.closed = self.closed.saturating_add(by);
        }
    }

    pub fn note_first_due(&mut self, due: i64) {
        self.first_due = due;
    }

    /// Returns a sensor's latest time, and the time between that reading's arrival and this one's.
    pub fn last(&self, new: &Sighting) -> Option<(i64, i64)> {
        let last = self.sensors().iter().find(|it| it.id == new.sensor)?;
        // Timestamps give the same result whenever the query runs, but a clock may have been set.
        let gap = new.stamp - last.stamp;
        Some((last.time, if new.is_dated { gap.min(new.at - last.at) } else { gap }.max(0)))
    }

    /// Sets a sensor's clock.
    pub fn set(&mut self, new: &Sighting, time: i64) {
        let counts = |it: &Sensor| new.standing >= it.standing.min(Standing::Plausible);
        if time < self.passed.0 && self.sensors().iter().all(counts) {
            self.passed.0 = time;
        }
        self.remove(new.sensor);
        if self.count == SENSORS_MAX || self.count == 1 && self.sensors[0].id == UNKNOWN {
            self.remove(self.sensors[0].id);
        }
        self.sensors[self.count] = Sensor::new(new, time);
        self.count += 1;
    }

    /// Forgets a sensor, and returns whether any other is left.
    pub fn remove(&mut self, id: u32) -> bool {
        if let Some(at) = self.sensors().iter().position(|it| it.id == id) {
            self.sensors.copy_within(at + 1..self.count, at);
            self.count -= 1;
        }
        self.count > 0
    }

    /// Counts a late reading. Returns how many the sensor has sent in a row, and over how long.
    pub fn note_late(&mut self, new: &Sighting) -> (u16, i64) {
        let sensors = &mut self.sensors[..self.count];
        let Some(it) = sensors.iter_mut().find(|it| it.id == new.sensor) else { return (0, 0) };
        if it.late == 0 || new.stamp < it.late_since {
            (it.late, it.late_since) = (0, new.stamp);
        }
        it.late = it.late.saturating_add(1);
        (it.late, new.stamp - it.late_since)
    }

    /// Whether another sensor shows that a reading from the future is wrong.
    pub fn contradicts(&self, new: &Sighting) -> bool {
        let is_right = |it: &Sensor| it.id != new.sensor && it.standing >= Standing::Plausible;
        new.standing == Standing::Ahead && self.sensors().iter().any(is_right)
    }

    /// Whether only the gateway's own timestamps have moved it. Only on a site can they be late.
    pub fn is_exact(&self) -> bool {
        self.sensors().iter().all(|it| it.standing == Standing::Exact)
    }

    /// Whether the last reading of any sensor was from a cut.
    pub fn has_merged(&self) -> bool {
        self.sensors().iter().any(|it| it.is_merged)
    }

    pub fn last_arrival(&self) -> i64 {
        self.sensors().last().map_or(0, |it| it.at)
    }

    /// The latest time of any of its readings.
    pub fn latest(&self) -> i64 {
        self.sensors().iter().map(|it| it.time).max().unwrap_or(0)
    }

    /// Remembers the time that it shows at an arrival, if that closes an entry.
    pub fn note_passed(&mut self, at: i64, patience: Patience) {
        if self.passed.0 < self.first_due {
            let time = |it: &Sensor| {
                let idle = (at - it.at - SLACK_MS).max(0);
                (idle <= it.idle_max(patience)).then_some(it.time + idle)
            };
            self.passed = (self.counted(patience).filter_map(time).min().unwrap_or(i64::MIN), at);
        }
    }

    /// Returns when it shows a time, if no further reading arrives.
    pub fn reaches(&self, time: i64, patience: Patience) -> i64 {
        let at = |it: &Sensor| it.reaches(time, patience);
        match self.sensors() {
            _ if time <= self.passed.0 => self.passed.1,
            [only] => at(only),
            _ => self.counted(patience).map(at).max().unwrap_or(i64::MIN),
        }
    }

    fn counted(&self, patience: Patience) -> impl Iterator<Item = &Sensor> {
        let rank = |it: &Sensor| it.standing.min(Standing::Plausible);
        let best = self.sensors().iter().map(|it| (rank(it), it.time)).max().unwrap_or_default();
        self.sensors().iter().filter(move |it| {
            (patience.awaits_all || rank(it) == best.0) && it.time >= best.1 - LAG_MS_MAX
        })
    }

    fn sensors(&self) -> &[Sensor] {
        &self.sensors[..self.count]
    }
}

impl Sensor {
    fn new(new: &Sighting, time: i64) -> Sensor {
        let Sighting { sensor: id, standing, stamp, at, is_merged, .. } = *new;
        Sensor { time, at, stamp, late_since: 0, late: 0, id, standing, is_merged }
    }

    /// The last 8 bytes of its stored form.
    fn rest(&self) -> i64 {
        let flags = i64::from(self.is_merged) << 8 | self.standing as i64;
        i64::from(self.id) << 32 | flags << 16 | i64::from(self.late)
    }

    fn reaches(&self, time: i64, patience: Patience) -> i64 {
        match time - self.time {
            ..=0 => self.at,
            left => self.at + SLACK_MS + left.min(self.idle_max(patience)),
        }
    }

    /// A logger may stop in the middle of the hours that others upload within seconds.
    fn idle_max(&self, patience: Patience) -> i64 {
        if self.standing >= Standing::Plausible { i64::MAX } else { patience.span }
    }
}
