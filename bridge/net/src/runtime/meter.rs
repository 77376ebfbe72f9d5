//! Counts the traffic of a set of connections as a modem would, and limits their rate.
//!
//! The count is that of IP packets in both directions, so it includes headers, acknowledgements and
//! retransmissions. The limit applies to the TCP payload, in each direction separately.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::lock;
use super::socket::Shared;

/// The largest burst after a pause, as time at the full rate: 4 % of a 10 s window.
const BURST: Duration = Duration::from_millis(400);
/// A paced connection waits for this much time's worth of tokens, so that it wakes rarely.
const STEP: Duration = Duration::from_millis(20);
/// At low rates it waits up to this long for a full segment, because each one costs headers.
const STEP_MAX: Duration = Duration::from_millis(300);
const SEGMENT_BYTES: f64 = 1_448.0;

/// A byte counter and rate limit. Clones share both.
#[derive(Clone)]
pub struct Meter(Arc<Inner>);

struct Inner {
    bytes_per_second: u64,
    bytes: AtomicU64,
    open: Mutex<Vec<Weak<Shared>>>,
    /// By [`Direction`]; `None` without a limit.
    buckets: Option<[Mutex<Bucket>; 2]>,
    /// See [`Meter::for_heartbeats`].
    keep_alive: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Send = 0,
    Receive = 1,
}

/// A token bucket, in bytes.
pub(super) struct Bucket {
    rate: f64,
    tokens: f64,
    filled: Instant,
}

impl Meter {
    /// Creates a meter. A rate of 0 is no limit.
    pub fn new(bytes_per_second: u64) -> Meter {
        let bucket = || Mutex::new(Bucket::new(bytes_per_second, Instant::now()));
        let buckets = (bytes_per_second > 0).then(|| [bucket(), bucket()]);
        let (bytes, open) = Default::default();
        Meter(Arc::new(Inner { bytes_per_second, bytes, open, buckets, keep_alive: None }))
    }

    /// Creates a meter without a limit, for connections that are mostly idle. They send a TCP
    /// keep-alive after this much silence, and discard unsent data when they are closed, so that a
    /// stale message cannot arrive after a newer one.
    pub fn for_heartbeats(keep_alive: Duration) -> Meter {
        let (bytes, open, buckets) = Default::default();
        let keep_alive = Some(keep_alive);
        Meter(Arc::new(Inner { bytes_per_second: 0, bytes, open, buckets, keep_alive }))
    }

    pub fn has_connections(&self) -> bool {
        lock(&self.0.open).iter().any(|socket| socket.strong_count() > 0)
    }

    /// Returns the bytes sent and received so far. It never decreases, and costs one system call
    /// for each open connection.
    pub fn bytes(&self) -> u64 {
        let open: Vec<Arc<Shared>> = lock(&self.0.open).iter().filter_map(Weak::upgrade).collect();
        open.iter().for_each(|socket| socket.count());
        self.0.bytes.load(Ordering::Relaxed)
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.0.bytes_per_second
    }

    pub fn add(&self, bytes: u64) {
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn watch(&self, socket: &Arc<Shared>) {
        if let Some(idle) = self.0.keep_alive {
            socket.set_up_for_heartbeats(idle);
        }
        let mut open = lock(&self.0.open);
        open.retain(|socket| socket.strong_count() > 0);
        open.push(Arc::downgrade(socket));
    }

    pub(super) fn bucket(&self, direction: Direction) -> Option<&Mutex<Bucket>> {
        Some(&self.0.buckets.as_ref()?[direction as usize])
    }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Meter({} bytes per second)", self.0.bytes_per_second)
    }
}

impl Bucket {
    fn new(bytes_per_second: u64, now: Instant) -> Bucket {
        Bucket { rate: bytes_per_second as f64, tokens: f64::INFINITY, filled: now }
    }

    /// Returns how many of `wanted` bytes may be transferred now, or else when to try again.
    pub fn allowance(&mut self, wanted: usize, now: Instant) -> Result<usize, Instant> {
        let worth = |time: Duration| self.rate * time.as_secs_f64();
        let earned = worth(now.saturating_duration_since(self.filled));
        let step = worth(STEP).max(SEGMENT_BYTES).min(worth(STEP_MAX)).max(1.0);
        self.tokens = (self.tokens + earned).min(worth(BURST).max(2.0));
        self.filled = self.filled.max(now);
        let missing = step.min(wanted as f64).floor() - self.tokens;
        if missing > 0.0 {
            return Err(now + Duration::from_secs_f64(missing / self.rate + 1e-6));
        }
        Ok(wanted.min(self.tokens as usize))
    }

    pub fn spend(&mut self, bytes: usize) {
        self.tokens -= bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_window_of_ten_seconds_is_within_five_percent_of_the_rate() {
        let window = Duration::from_secs(10);
        for rate in [100, 1_000, 32_000, 1_000_000, 50_000_000] {
            for (wanted, late_ms) in [(8 << 10, 0), (1 << 20, 3), (64 << 20, 50)] {
                let start = Instant::now();
                let (mut bucket, mut now) = (Bucket::new(rate, start), start);
                // The time of each transfer, and the bytes before it.
                let (mut sent, mut total) = (Vec::new(), 0);
                while now < start + window * 2 {
                    match bucket.allowance(wanted, now) {
                        Ok(bytes) => {
                            bucket.spend(bytes);
                            sent.push((now, total));
                            total += bytes as u64;
                        }
                        Err(due) => now = due + Duration::from_millis(late_ms),
                    }
                }
                let before = |time| sent[sent.partition_point(|(at, _)| *at < time)].1;
                for from in (0..9_000).step_by(7).map(|ms| start + Duration::from_millis(ms)) {
                    let bytes = before(from + window) - before(from);
                    assert!(bytes.abs_diff(rate * 10) <= rate / 2, "{bytes} at {rate}, {wanted}");
                }
            }
        }
    }
}
