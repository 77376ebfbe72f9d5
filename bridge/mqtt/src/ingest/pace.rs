//! Decides whether the next request to a broker is sent immediately or waits for more records.
//!
//! Each request wakes the node and usually causes a flush, regardless of its size. A short delay
//! lets devices that publish independently share one request.
//!
//! | in flight | newest records | the request is sent |
//! |---|---|---|
//! | none | a client is waiting for one, or they come in bulk | immediately |
//! | none | from devices that publish at their own pace | [`LINGER`] after the previous one |
//! | one or two | a client is waiting for one, or they come in bulk | immediately |
//! | more | | a quarter of the response time after the previous one |
//! | any number | have filled a batch, so that none could join them | immediately |
//!
//! A lone publish is never delayed, and neither is a client that publishes again after each
//! acknowledgement. A partition has at most five batches in flight. If they were all used at the
//! start of a slow flush, later records could not even be sent until it ended, and would then wait
//! for another flush. So the last ones are spread over the response time.
//!
//! Waking up for a single publish costs more than handling it. While a request is waiting anyway,
//! the sockets are therefore read only every [`READ_PAUSE`].

use std::time::{Duration, Instant};

/// Time that a request waits for more records. Together with one flush, it bounds the latency of a
/// publish. At 2,000 publishes a second, 5 ms would need almost 50 % more CPU, and each flush
/// avoided saves 4 KiB of flash writes.
const LINGER: Duration = Duration::from_millis(15);

/// The longest that sockets go unread, which is also how late a record's timestamp can be.
const READ_PAUSE: Duration = Duration::from_millis(5);

/// Number of records at which a request no longer waits for more, if a sender may have a backlog.
const MANY: usize = 32;

/// Number of requests in flight up to which an urgent request is sent immediately.
const FEW_IN_FLIGHT: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Pace {
    sent: Option<Instant>,
    /// Recent response time, as a decaying maximum.
    response_time: Duration,
    /// Records since the last request.
    records: usize,
    is_waited_for: bool,
    is_bulk: bool,
    has_full_batch: bool,
}

impl Pace {
    pub fn pushed(&mut self, records: usize, is_waited_for: bool) {
        self.records += records;
        self.is_waited_for |= is_waited_for;
    }

    pub fn expedite(&mut self) {
        self.is_waited_for = true;
    }

    pub fn note_bulk(&mut self) {
        self.is_bulk = true;
    }

    pub fn is_waited_for(&self) -> bool {
        self.is_waited_for
    }

    pub fn batch_filled(&mut self) {
        self.has_full_batch = true;
    }

    /// Notes that a request was sent. `has_more` means that some batches did not fit into it.
    pub fn sent(&mut self, now: Instant, has_more: bool) {
        *self = Pace { sent: Some(now), response_time: self.response_time, ..Pace::default() };
        self.is_waited_for = has_more;
    }

    pub fn on_response(&mut self, after: Duration) {
        self.response_time = after.max(self.response_time * 7 / 8);
    }

    /// Returns how long to leave the sockets unread while no request is in flight. A pause costs a
    /// wake-up itself, so there is none unless the recent rate suggests that it will collect
    /// several records.
    pub fn read_pause(&self, now: Instant) -> Duration {
        let Some((sent, next)) = self.sent.zip(self.next(0)) else { return Duration::ZERO };
        let waited = now.saturating_duration_since(sent);
        match self.records > 1 && waited <= READ_PAUSE / 2 * self.records as u32 {
            true => next.saturating_duration_since(now).min(READ_PAUSE),
            false => Duration::ZERO,
        }
    }

    /// Returns the earliest time for the next request, given the number in flight. `None` means
    /// immediately.
    pub fn next(&self, in_flight: usize) -> Option<Instant> {
        let is_urgent = self.is_waited_for || self.is_bulk && self.records >= MANY;
        let gap = match in_flight {
            _ if self.has_full_batch => return None,
            0 if is_urgent => return None,
            0 => LINGER,
            1..=FEW_IN_FLIGHT if is_urgent => return None,
            _ if is_urgent => self.response_time / 4,
            _ => LINGER.max(self.response_time / 4),
        };
        Some(self.sent? + gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Simulates a publish every `every`, and a node that starts a 1 ms flush every `period`.
    /// Returns the number of requests and the longest response time, ignoring the first few.
    fn play(every: Duration, period: Duration, is_waited_for: bool) -> (usize, Duration) {
        let (begin, end) = (Instant::now(), Duration::from_secs(2));
        let (mut pace, mut now, mut requests) = (Pace::default(), Duration::ZERO, 0);
        let (mut published, mut lingering, mut in_flight) =
            (Duration::ZERO, Vec::new(), Vec::new());
        let mut longest = Duration::ZERO;
        while now < end {
            if now >= published {
                published += every;
                lingering.push(now);
                pace.pushed(1, is_waited_for);
            }
            if !lingering.is_empty()
                && in_flight.len() < 5
                && pace.next(in_flight.len()).is_none_or(|at| at <= begin + now)
            {
                requests += 1;
                pace.sent(begin + now, false);
                let flushes = now.as_micros() / period.as_micros() + 1;
                in_flight.push((now, period * flushes as u32 + MS, std::mem::take(&mut lingering)));
            }
            in_flight.retain(|(sent, answered, records)| {
                if *answered <= now {
                    pace.on_response(now - *sent);
                    let first = records.first().map_or(Duration::ZERO, |first| now - *first);
                    if *sent > 4 * period {
                        longest = longest.max(first);
                    }
                }
                *answered > now
            });
            now += MS / 10;
        }
        (requests, longest)
    }

    #[test]
    fn a_lone_publish_is_sent_immediately() {
        let (now, mut pace) = (Instant::now(), Pace::default());
        pace.pushed(1, false);
        assert_eq!(pace.next(0), None);
        pace.sent(now, false);
        pace.on_response(MS);
        pace.pushed(1, false);
        assert_eq!(pace.next(0), Some(now + LINGER));
    }

    #[test]
    fn reading_pauses_only_while_frequent_records_wait_anyway() {
        let pause = |records: usize, is_waited_for, after_ms: u32| {
            let (sent, mut pace) = (Instant::now(), Pace::default());
            pace.sent(sent, false);
            pace.note_bulk();
            pace.pushed(records, is_waited_for);
            pace.read_pause(sent + after_ms * MS).as_millis()
        };
        assert_eq!(pause(4, false, 2), 5);
        assert_eq!(pause(24, false, 12), 3, "it ends when the request is due");
        assert_eq!(pause(4, true, 2), 0, "a client is waiting");
        assert_eq!(pause(MANY, false, 2), 0, "the request is sent now");
        assert_eq!([pause(1, false, 1), pause(2, false, 10)], [0, 0], "records are rare");
    }

    #[test]
    fn devices_share_requests_and_clients_that_wait_do_not() {
        let (requests, longest) = play(MS / 2, MS / 10, false);
        assert!((100..=140).contains(&requests), "{requests} for 4,000 publishes in 2 s");
        assert!(longest < 17 * MS, "{longest:?}");
        assert_eq!(play(MS / 10, MS / 10, false).0, requests, "more devices need no more flushes");
        assert_eq!(play(MS / 2, MS / 10, true).0, 4_000);
    }

    /// A memory card that is flushed 20 times a second.
    #[test]
    fn a_publish_waits_for_two_slow_flushes_at_most() {
        for every in [MS / 5, MS / 2, 2 * MS] {
            for is_waited_for in [false, true] {
                let (_, longest) = play(every, 50 * MS, is_waited_for);
                assert!(longest <= 100 * MS, "{longest:?} with a publish each {every:?}");
            }
        }
    }
}
