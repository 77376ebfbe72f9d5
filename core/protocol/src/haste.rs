//! Tells a client that waits for its acknowledgements from one that keeps its own pace.
//!
//! The flush budget delays acknowledgements, so that many share a flush. A sensor that publishes
//! every ten seconds loses nothing by that. A loop around a blocking call, or a client whose window
//! is full, is *held back*, and gets its flush at once. Neither protocol says which kind a client
//! is, so [`Pacing`] finds out by experiment.

use crate::bytes::{Reader, Result, put_uvarint};
use alloc::string::String;
use alloc::vec::Vec;

/// The tag of [`Haste`] in a request header. Kafka assigns none there, and counts from 0 elsewhere.
pub(crate) const TAG: u32 = 10_000;

/// A longer name is cut off.
const NAME_BYTES_MAX: usize = 100;

/// The largest size of a header's tagged fields with a [`Haste`].
pub const TAGGED_BYTES_MAX: usize = 5 + NAME_BYTES_MAX;

/// A shorter wait for an acknowledgement says nothing about a client.
const DELAY_MIN_MS: u32 = 30;

/// After such a wait despite hurrying, as under a flush cap, only a prompt request shows that the
/// client was waiting.
const FUTILE_MS: u32 = 100;

/// A client is not held back if it pauses for this long, or for so many times its wait.
const PAUSE_MAX_MS: u32 = 2_000;
const PAUSE_FACTOR: u32 = 8;

/// A new client is hurried for this long. A battery device stays awake until it has its answers.
const NEW_MS: u32 = 2_000;

/// The length of a client's first run. Each run that lasts to its end doubles the next one.
const RUN_MS: u32 = 60_000;
const DOUBLINGS_MAX: i8 = 5;

/// A run with fewer rounds was in vain, which doubles the rounds until the next one.
const ROUNDS_MIN: u8 = 8;
const FAILURES_MAX: i8 = 12;

/// Whether a client waits for a request's flush, as a gateway's MQTT broker states it for its
/// devices. Brokers that do not know the tagged field skip it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Haste<Name = String> {
    Patient,
    /// With the client's name, which is empty if no single client is the cause.
    Hurried(Name),
}

impl Haste<&str> {
    /// Writes a header's list of tagged fields, with this as its only one.
    pub fn put_tagged(&self, out: &mut Vec<u8>) {
        let name = if let Haste::Hurried(name) = self { name } else { "" };
        let len = (0..=NAME_BYTES_MAX.min(name.len())).rfind(|at| name.is_char_boundary(*at));
        let name = &name[..len.unwrap_or(0)];
        out.push(1);
        put_uvarint(out, TAG);
        put_uvarint(out, 1 + name.len() as u32);
        out.push(u8::from(*self != Haste::Patient));
        out.extend_from_slice(name.as_bytes());
    }
}

impl Haste {
    pub(crate) fn read(field: &mut Reader) -> Result<Haste> {
        let is_hurried = field.i8()? != 0;
        let name = field.string(field.remaining())?;
        Ok(if is_hurried { Haste::Hurried(name) } else { Haste::Patient })
    }
}

/// Watches one client's requests and their acknowledgements, in wrapping milliseconds.
///
/// A *round* ends with the first request after an acknowledgement. The client's *wait* is the time
/// from its last request to that acknowledgement, and its *pause* is the time after it. A client
/// with its own pace pauses longer if it waits less, while one that is held back does not.
///
/// | state | event | next state |
/// |---|---|---|
/// | new | its first request | in a run, with a window of one, for two seconds |
/// | patient | a round with a long wait and a short pause | in a run, unless it is resting |
/// | resting | enough such rounds, or two prompt ones in a row | in a run |
/// | in a run | it has its window in flight | in a run; the request is hurried |
/// | in a run | the pause has grown by half the former wait | patient; resting if that was soon |
/// | in a run | a long wait, and no prompt request after it | likewise |
/// | in a run | the run's time is over | patient, to test it again |
#[derive(Clone, Copy, Debug, Default)]
pub struct Pacing {
    asked_at: u32,
    answered_at: u32,
    run_until: u32,
    /// The requests in flight after the latest one. It is 0 only while the client is new.
    in_flight: u16,
    /// The number in flight at which the client stopped sending, or 0 outside a run.
    window: u16,
    /// The time between the last two requests, if no acknowledgement came between them.
    gap_ms: u16,
    pause_max_ms: u16,
    resting_rounds: u16,
    run_rounds: u8,
    /// The runs in a row that lasted to their end, or if negative, that were in vain.
    score: i8,
    is_answered: bool,
    was_prompt: bool,
}

impl Pacing {
    /// Notes a request, with which so many are in flight. Returns whether to hurry it.
    pub fn ask(&mut self, now: u32, in_flight: usize) -> bool {
        if self.in_flight == 0 {
            (self.window, self.pause_max_ms) = (1, PAUSE_MAX_MS as u16);
            (self.run_until, self.run_rounds) = (now.wrapping_add(NEW_MS), ROUNDS_MIN);
            self.is_answered = false;
        } else if self.window > 0 && now.wrapping_sub(self.run_until) as i32 >= 0 {
            self.end_run(self.score.max(0) + 1);
        }
        if core::mem::take(&mut self.is_answered) {
            let wait = self.answered_at.wrapping_sub(self.asked_at);
            self.end_round(now, wait, now.wrapping_sub(self.answered_at));
            self.gap_ms = 0;
        } else if self.in_flight > 0 {
            self.gap_ms = now.wrapping_sub(self.asked_at).min(u16::MAX.into()) as u16;
        }
        (self.asked_at, self.in_flight) = (now, in_flight.clamp(1, u16::MAX.into()) as u16);
        self.is_held_back()
    }

    pub fn answer(&mut self, now: u32) {
        (self.answered_at, self.is_answered) = (now, true);
    }

    /// Whether the latest request was hurried.
    pub fn is_held_back(&self) -> bool {
        self.window > 0 && self.in_flight >= self.window
    }

    fn end_round(&mut self, now: u32, wait: u32, pause: u32) {
        let has_stopped = wait >= DELAY_MIN_MS.max(2 * u32::from(self.gap_ms));
        let is_suspect = has_stopped && pause < PAUSE_MAX_MS.min(wait.saturating_mul(PAUSE_FACTOR));
        let is_prompt = is_suspect && pause < wait / PAUSE_FACTOR;
        let was_prompt = core::mem::replace(&mut self.was_prompt, is_prompt);
        let is_futile = wait >= FUTILE_MS && !is_prompt;
        if self.window > 0 && (pause > self.pause_max_ms.into() || is_futile) {
            let is_vain = self.run_rounds < ROUNDS_MIN;
            self.end_run(if is_vain { self.score.min(0) - 1 } else { self.score.max(0) });
        } else if self.window > 0 {
            self.run_rounds = self.run_rounds.saturating_add(1);
            // The client has stopped sooner than before, and so was not hurried.
            self.window = if is_prompt { self.window.min(self.in_flight) } else { self.window };
        } else if is_suspect && self.resting_rounds > 0 && !(is_prompt && was_prompt) {
            self.resting_rounds -= 1;
        } else if is_suspect {
            (self.window, self.run_rounds) = (self.in_flight, 0);
            self.pause_max_ms = (pause + wait.min(PAUSE_MAX_MS) / 2) as u16;
            self.run_until = now.wrapping_add(RUN_MS << (self.score - 1).max(0));
        }
    }

    fn end_run(&mut self, score: i8) {
        (self.window, self.score) = (0, score.clamp(-FAILURES_MAX, 1 + DOUBLINGS_MAX));
        self.resting_rounds = if self.score < 0 { 1 << -self.score } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const MINUTES: u32 = 30;

    /// Runs a client against a gateway that flushes twice a second, or in 5 ms if it is hurried.
    /// `next` gives the time until the next request, which a `blocking` client counts from the
    /// moment that its window has room. Returns the requests and the hurried flushes per second.
    fn play(window: usize, is_blocking: bool, mut next: impl FnMut() -> u32) -> (f64, f64) {
        let (mut pacing, start) = (Pacing::default(), u32::MAX - 100_000);
        let (mut due, mut in_flight, mut hurried_at) = (Some(0), 0, None);
        let (mut requests, mut flushes) = (0, 0);
        for ms in 0..MINUTES * 60_000 {
            let now = start.wrapping_add(ms);
            if (ms % 500 == 0 || hurried_at.is_some_and(|at| ms >= at + 5)) && in_flight > 0 {
                flushes += u32::from(hurried_at.take().is_some());
                pacing.answer(now);
                in_flight = 0;
                due = due.or_else(|| Some(ms + next()));
            }
            while let Some(at) = due.filter(|at| *at <= ms && in_flight < window) {
                (in_flight, requests) = (in_flight + 1, requests + 1);
                hurried_at = hurried_at.or(pacing.ask(now, in_flight).then_some(ms));
                due = match is_blocking {
                    true => (in_flight < window).then_some(ms),
                    false => Some(at + next()),
                };
            }
        }
        let per_second = |count: u32| f64::from(count) / f64::from(MINUTES * 60);
        (per_second(requests), per_second(flushes))
    }

    #[test]
    fn a_client_that_waits_for_its_acknowledgements_keeps_its_rate() {
        for (window, pause) in [(1, 0), (1, 45), (1, 300), (1, 700), (1, 1_100), (3, 95), (20, 45)]
        {
            let (rate, _) = play(window, true, || pause);
            let unhindered = window as f64 * 1_000.0 / f64::from(pause + 5);
            assert!(rate > 0.97 * unhindered, "{window} every {pause} ms: {rate} of {unhindered}");
        }
    }

    #[test]
    fn a_client_with_a_schedule_gets_no_more_flushes_than_its_window_needs() {
        for (window, period) in [(1, 50), (10, 20), (20, 10)] {
            let (rate, flushes) = play(window, false, || period);
            assert!(rate > 0.99 * 1_000.0 / f64::from(period), "{window}, {period} ms: {rate}");
            assert!(flushes < 1.1 * rate / window as f64, "{window}, {period} ms: {flushes}");
        }
    }

    #[test]
    fn a_poller_that_rests_between_its_rounds_finishes_each_in_time() {
        let mut count = 0;
        let (rate, _) = play(1, true, || {
            count += 1;
            if count % 200 == 0 { 9_000 } else { 0 }
        });
        assert!(rate > 19.0, "200 readings take 1 s, and it rests for 9 s: {rate}");
    }

    #[test]
    fn a_client_with_its_own_pace_is_hardly_ever_hurried() {
        for period in [7, 50, 200, 480, 1_000, 1_030, 10_007] {
            let (_, flushes) = play(usize::MAX, false, || period);
            assert!(flushes < 0.2, "every {period} ms: {flushes}");
            // At random times: the sum of many steps that each may be the last is exponential.
            let mut rng = Rng::new(period.into());
            let random = || (1..).find(|_| rng.below(period.into()) == 0).unwrap_or(0);
            let (_, flushes) = play(usize::MAX, false, random);
            // A window that is wrongly assumed is about what the client sends between two flushes.
            let flushes_max = if period < 200 { 1.0 } else { 0.2 };
            assert!(flushes < flushes_max, "every {period} ms on average: {flushes}");
        }
    }
}
