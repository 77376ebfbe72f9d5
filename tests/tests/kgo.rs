//! franz-go's own test suite (`pkg/kgo`, v1.22.2) against one gateway.
//!
//! Tests that do not pass yet are listed in [`MISSING`] with the reason, and are reported as
//! skipped.

use std::collections::BTreeMap;
use std::process::Command;
use weir_tests::{Gateway, installed, tools};

/// Top-level tests that need what Weir does not have yet.
const MISSING: [(&str, &str); 2] = [
    ("TestOptValuesCoversEveryOption", "asks no broker: it reads its own source files"),
    ("TestIssueFetchLargerThanBrokerMaxReadBytes", "batches above 4 MiB, which do not fit a slot"),
];

/// The outcome of each top-level test: `PASS`, `FAIL` or `SKIP`.
fn outcomes(text: &str) -> BTreeMap<String, String> {
    text.lines()
        .filter_map(|line| line.strip_prefix("--- ")?.split_once(": "))
        .filter_map(|(how, rest)| {
            Some((rest.split_whitespace().next()?.to_string(), how.to_string()))
        })
        .collect()
}

fn suite(gateway: &Gateway, only: &str, skip: &str) -> BTreeMap<String, String> {
    let mut command = Command::new(installed("go").join("kgo.test"));
    command.current_dir(gateway.folder()).args(["-test.v", "-test.timeout", "280s"]);
    command.args(["-test.run", only, "-test.skip", skip]);
    command.env("KGO_SEEDS", gateway.bootstrap()).env("KGO_TEST_RF", "1");
    command.env("KGO_TEST_RECORDS", "10000").env("KGO_TEST_MAX_TOPIC_PARTS", "1");
    let output = tools::run_for(&mut command, std::time::Duration::from_secs(300));
    let found = outcomes(&output.stdout);
    assert!(!found.is_empty(), "{}\n{}\n{}", output.what, output.stdout, output.stderr);
    if found.values().any(|how| how == "FAIL") {
        let tail: Vec<&str> = output.stdout.lines().rev().take(200).collect();
        eprintln!("{}", tail.into_iter().rev().collect::<Vec<_>>().join("\n"));
    }
    found
}

#[test]
fn the_suite_of_franz_go_passes_but_for_what_is_listed() {
    let mut gateway = Gateway::new("kgo");
    gateway.start();
    let names: Vec<String> = MISSING.iter().map(|(name, _)| format!("^{name}$")).collect();
    let found = suite(&gateway, ".", &names.join("|"));
    let count = |how: &str| found.values().filter(|h| *h == how).count();
    println!(
        "kgo: {} pass, {} skip, {} listed as missing",
        count("PASS"),
        count("SKIP"),
        MISSING.len()
    );
    for (name, reason) in MISSING {
        println!("  not yet: {name}: {reason}");
    }
    let failed: Vec<&String> = found.iter().filter(|(_, h)| *h == "FAIL").map(|(n, _)| n).collect();
    assert!(failed.is_empty(), "{failed:?}");
    assert!(count("PASS") > 100, "only {} tests ran", count("PASS"));
}
