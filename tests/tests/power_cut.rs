//! Cutting the power to a real gateway on ext4 loses no acknowledged record.
//!
//! `weir-power-cut` does the work (see `tests/power_cut`). Without FUSE, loop devices or permission
//! to mount, these tests pass without proving anything. They report this on standard error,
//! bypassing output capture, and again at the end of `tests/run`.

use std::process::Command;
use std::time::Duration;
use weir_tests::{long, program, release_binary, say, skipped, tools};

/// The exit code of `weir-power-cut` on a machine that does not support it.
const MISSING: i32 = 3;

/// Minutes that a short campaign may take; alone on a machine it needs one.
const PATIENCE: u64 = 15;
/// The same for a long campaign. One that hangs is ended much earlier by its own watchdog.
const LONG_PATIENCE: u64 = 240;

/// Runs it to its end, and shows its last lines.
fn power_cut(args: &[&str], minutes: u64) {
    let mut command = Command::new(program("weir-power-cut"));
    command.args(args).args(["--minutes", &PATIENCE.to_string()]);
    if let Ok(seed) = std::env::var("WEIR_TESTS_SEED") {
        command.args(["--seed", &seed]);
    }
    command.env("WEIR_BIN", release_binary());
    let output = tools::run_for(&mut command, Duration::from_secs(60 * (minutes + 1)));
    if output.code == Some(MISSING) {
        return skipped(&format!("power cuts ({}): {}", args[0], output.stdout));
    }
    say(&output.success());
}

#[test]
fn a_power_cut_at_any_moment_loses_nothing_that_was_acknowledged() {
    let images = if long() { "1000" } else { "30" };
    power_cut(&["images", "--images", images], if long() { LONG_PATIENCE } else { PATIENCE });
}

#[test]
fn a_power_cut_at_each_flush_of_a_short_life_loses_nothing_that_was_acknowledged() {
    if !long() {
        return skipped("power cuts at each flush of a short life: `tests/run --long` has them");
    }
    power_cut(&["every"], LONG_PATIENCE);
}

#[test]
fn a_disk_that_ignores_flushes_is_found_out() {
    power_cut(&["lies"], PATIENCE);
}

#[test]
fn a_disk_that_fails_for_a_while_loses_nothing_that_was_acknowledged() {
    power_cut(&["io-errors"], PATIENCE);
}

#[test]
fn blocks_that_cannot_be_read_cost_what_stands_there_and_nothing_else() {
    power_cut(&["read-errors"], PATIENCE);
}
