//! Asks the kernel whether an NTP daemon (chrony, ntpd, systemd-timesyncd) keeps the clock
//! synchronized. rustix does not wrap adjtimex(2).

/// The kernel's error bound stays at 16 s unless a daemon lowers it. `timedatectl` uses the same
/// test, because chrony clears `STA_UNSYNC` only with `rtcsync`.
const UNSYNCHRONIZED_ERROR_US: libc::c_long = 16_000_000;

/// The kernel's time in seconds since 1970, if it is synchronized and the call is permitted.
#[allow(unsafe_code)]
pub fn synchronized_seconds() -> Option<i64> {
    // SAFETY: `timex` consists of integers, for which zeros are valid. With `modes` 0, adjtimex(2)
    // changes nothing but that struct, which outlives the call.
    let (state, clock) = unsafe {
        let mut clock: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut clock), clock)
    };
    // On 32-bit boards, glibc truncates the seconds, which turns them negative in 2038. Read as
    // unsigned, they last until 2106.
    let seconds = clock.time.tv_sec as libc::c_ulong as i64;
    (state >= 0 && clock.maxerror < UNSYNCHRONIZED_ERROR_US).then_some(seconds)
}
