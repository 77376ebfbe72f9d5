//! Selects the seeds that a random test runs.
//!
//! `SIM_SEED=` repeats one seed, `SIM_RUNS=` sets how many run, and `SIM_FROM=` the first one.

use std::ops::Range;

pub fn seeds(count: u64) -> Range<u64> {
    if let Some(seed) = number("SIM_SEED") {
        return seed..seed + 1;
    }
    let from = number("SIM_FROM").unwrap_or(1);
    from..from + number("SIM_RUNS").unwrap_or(count)
}

/// Like [`seeds`], but only a third of them unless the run is long.
pub fn some_seeds(count: u64) -> Range<u64> {
    seeds(if std::env::var_os("WEIR_TESTS_LONG").is_some() { count } else { count.div_ceil(3) })
}

/// Runs `test` for [some seeds](some_seeds), and names the seed if it fails.
pub fn for_each_seed(count: u64, test: impl Fn(u64) -> Result<(), String>) {
    for seed in some_seeds(count) {
        println!("SIM_SEED={seed}");
        test(seed).unwrap_or_else(|what| panic!("SIM_SEED={seed}: {what}"));
    }
}

/// Runs seeds on all cores, and fails with the first few of the failures that `test` describes.
pub fn check_in_parallel(count: u64, test: impl Fn(u64) -> Option<String> + Sync) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let share = |first| -> Vec<String> {
        seeds(count).skip(first).step_by(threads).filter_map(&test).take(6).collect()
    };
    let failures: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|first| scope.spawn(move || share(first))).collect();
        threads.into_iter().flat_map(|it| it.join().expect("no seed panics")).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}
