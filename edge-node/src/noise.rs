//! Sets the amount of random input for the tests of unauthenticated clients.

use std::env::{var, var_os};

/// Returns the seeds of runs with 1,000 damaged packets each. `SIM_FROM` and `SIM_RUNS` select
/// others. A long test run has 10^8 packets.
#[allow(clippy::print_stdout)]
pub fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| var(name).ok().and_then(|text| text.parse().ok());
    let runs = if var_os("WEIR_TESTS_LONG").is_some() { 100_000 } else { 20 };
    let from: u64 = number("SIM_FROM").unwrap_or(1);
    let seeds = from..from + number("SIM_RUNS").unwrap_or(runs);
    seeds.inspect(|seed| println!("SIM_FROM={seed}"))
}
