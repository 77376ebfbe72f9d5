//! Runs seeds of the random test of the whole gateway, which is the Python package `tests/life`.

#![allow(clippy::unwrap_used)]

use std::process::Command;
use weir_tests::{Kafka, cache, folder, free_port, long, release_binary, root, say};

/// Runs `tests/life/run`, which has time limits of its own and prints how to repeat a failure.
fn check(arguments: &str) {
    let directory = folder("life");
    let output = Command::new(root().join("tests/life/run"))
        .env("WEIR_TESTS_CACHE", cache())
        .arg("--weir")
        .arg(release_binary())
        .arg("--directory")
        .arg(&directory)
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    let report = [output.stdout, output.stderr].concat();
    let report = String::from_utf8_lossy(&report);
    assert!(output.status.success(), "{report}");
    let summary = report.lines().filter(|line| !line.starts_with("seed "));
    say(&summary.collect::<Vec<_>>().join("\n"));
    std::fs::remove_dir_all(directory).unwrap();
}

#[test]
fn one_gateway_keeps_its_promises() {
    let last = if long() { 200 } else { 16 };
    check(&format!("--seeds 1..{last} --jobs 4"));
}

#[test]
fn a_site_of_three_keeps_its_promises() {
    let last = if long() { 50 } else { 3 };
    check(&format!("--site --seeds 1..{last} --jobs 3"));
}

#[test]
fn the_mirror_keeps_its_promise_to_apache_kafka() {
    let link = free_port();
    let kafka = Kafka::advertising("life-centre", link);
    let centre = format!("--centre {} --link 127.0.0.1:{link}", kafka.bootstrap());
    let last = if long() { 1020 } else { 1002 };
    check(&format!("--seeds 1001..{last} --with mirror,backup,transactions {centre}"));
}
