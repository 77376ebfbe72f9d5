//! The time used to validate certificates, which also works on a board without a real-time clock.
//!
//! Until it reaches the network, a Raspberry Pi's clock shows the time of its last shutdown, or
//! 1970, so certificates appear not to be valid yet. Such a certificate is checked again at the
//! time of the last write to the log or the build time of the program, whichever is later.
//!
//! These dates can be wrong too, so they never expire a certificate that is valid by a plausible
//! clock.

use rustls::CertificateError::{NotValidYet, NotValidYetContext};
use rustls::Error;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use weir_protocol::types::WallTime;

/// The latest file modification time reported in this process, in seconds since 1970.
static FLOOR_SECONDS: AtomicU64 = AtomicU64::new(0);

/// The time provider of every [`rustls::ServerConfig`] and [`rustls::ClientConfig`].
#[derive(Clone, Copy, Debug)]
pub struct Clock;

impl Clock {
    /// Reports the date of a file, in seconds since 1970.
    pub fn raise_floor(seconds: u64) {
        FLOOR_SECONDS.fetch_max(seconds, Ordering::Relaxed);
    }

    /// Runs a check of certificates at `now`, and again at the files' date if the clock is behind.
    pub(super) fn verify(
        now: UnixTime,
        check: &dyn Fn(UnixTime) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match check(now) {
            Err(Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }))
                if floor() > now =>
            {
                check(floor())
            }
            result => result,
        }
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = UnixTime::now();
        let is_plausible = now.as_secs() >= WallTime::EARLIEST.0.unsigned_abs() / 1_000;
        Some(if is_plausible { now } else { now.max(floor()) })
    }
}

fn floor() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(FLOOR_SECONDS.load(Ordering::Relaxed)))
}
