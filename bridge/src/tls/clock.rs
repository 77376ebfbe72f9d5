//! The time used to validate certificates, which also works on a board without a real-time clock.
//!
//! Until it reaches the network, a Raspberry Pi's clock shows the time of its last shutdown, or
//! 1970, so certificates appear not to be valid yet. The time is therefore assumed to be no earlier
//! than the last write to the log and the build time of the program.

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Seconds since 1970 that have gone by for certain. There is one time for the whole process.
static FLOOR_SECONDS: AtomicU64 = AtomicU64::new(0);

/// For every [`rustls::ServerConfig`] and [`rustls::ClientConfig`].
#[derive(Clone, Copy, Debug)]
pub struct Clock;

impl Clock {
    /// Says that it is at least so late, in seconds since 1970.
    pub fn is_at_least(seconds: u64) {
        FLOOR_SECONDS.fetch_max(seconds, Ordering::Relaxed);
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let seconds = UnixTime::now().as_secs().max(FLOOR_SECONDS.load(Ordering::Relaxed));
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    }
}
