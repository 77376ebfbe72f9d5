//! Waiting for conditions, with limits that a busy machine does not exhaust.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

const CHECK_EVERY: Duration = Duration::from_millis(20);

static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// Waits until `done` gives a value, like [`wait_patiently`], or else panics with `what`.
pub fn wait_for<T>(what: &str, limit: Duration, done: impl FnMut() -> Option<T>) -> T {
    wait_patiently(limit, done).unwrap_or_else(|| panic!("waited {limit:?} in vain: {what}"))
}

/// Waits until `done` gives a value. The limit holds for an idle machine, and stretches with the
/// [`load`].
pub fn wait_patiently<T>(limit: Duration, done: impl FnMut() -> Option<T>) -> Option<T> {
    wait(limit, load, done)
}

/// Waits until `done` gives a value, or exactly `limit` has passed. It looks at least once.
pub fn wait_within<T>(limit: Duration, done: impl FnMut() -> Option<T>) -> Option<T> {
    wait(limit, || 1.0, done)
}

fn wait<T>(limit: Duration, load: fn() -> f64, mut done: impl FnMut() -> Option<T>) -> Option<T> {
    let mut waited = Duration::ZERO;
    let mut looked_at = Instant::now();
    loop {
        let value = done();
        let now = Instant::now();
        waited += (now - std::mem::replace(&mut looked_at, now)).div_f64(load());
        if value.is_some() || waited >= limit {
            return value;
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// The factor by which other work slows a thread down now: the runnable threads for each core.
pub fn load() -> f64 {
    // The fourth field is "runnable/all", and includes the caller: see proc_loadavg(5).
    let text = std::fs::read_to_string("/proc/loadavg").expect("Linux has it");
    let runnable = text.split([' ', '/']).nth(3).and_then(|it| it.parse::<f64>().ok());
    // A container sees its host's threads but only its own cores. A hang must still end.
    (runnable.expect("a number of threads") / *CORES as f64).clamp(1.0, 5.0)
}
