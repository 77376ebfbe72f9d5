//! Mosquitto's own broker tests, run against a gateway. `tests/clients/mosquitto_suite.txt` lists
//! the tests that pass and explains why the others cannot.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_tests::suite::{all_pass, list};
use weir_tests::tools::run_for;
use weir_tests::{folder, free_port, installed, release_binary, root, say, skipped};

/// The version that `tests/setup/install` fetches.
const SUITE: &str = "mosquitto-2.1.2/test";

/// Scripts that run at the same time. They mostly wait.
const LANES: usize = 6;

const LIST: &str = "mosquitto_suite.txt";

fn suite() -> Option<PathBuf> {
    let suite = installed("mosquitto_suite").join(SUITE);
    if !suite.exists() {
        skipped("Mosquitto's own tests, which Debian has no more: see tests/setup/install");
    }
    suite.exists().then_some(suite)
}

/// Runs a script, and returns its output if it fails.
fn failure(suite: &Path, script: &str) -> Option<String> {
    let folder = folder(script);
    let mut python = Command::new(installed("python").join("venv/bin/python3"));
    python.arg(root().join("tests/clients/mosquitto_suite.py"));
    python.arg(release_binary()).arg(suite).arg(script).current_dir(&folder);
    python.args([free_port(), free_port()].map(|port| port.to_string()));
    let output = run_for(&mut python, Duration::from_secs(100));
    if output.code == Some(0) {
        std::fs::remove_dir_all(folder).ok();
        return None;
    }
    Some(format!("== {script}: {:?}\n{}\n{}", output.code, output.stdout, output.stderr))
}

#[test]
fn what_passes_of_mosquittos_own_tests_still_does() {
    let Some(suite) = suite() else { return };
    let passing = list(LIST).into_iter().filter(|(_, what)| what == "passes");
    let scripts: Vec<String> = passing.map(|(name, _)| name).collect();
    let count = scripts.len();
    all_pass(scripts, LANES, |script| failure(&suite, script));
    say(&format!("{count} of Mosquitto's own tests pass"));
}

#[test]
fn the_list_names_each_of_mosquittos_tests_once() {
    let Some(suite) = suite() else { return };
    let scripts = std::fs::read_dir(suite.join("broker")).unwrap().flatten();
    let names = scripts.map(|entry| entry.file_name().to_string_lossy().to_string());
    let is_test = |name: &String| name.starts_with(|first: char| first.is_ascii_digit());
    let names: BTreeSet<String> =
        names.filter(is_test).filter_map(|name| Some(name.strip_suffix(".py")?.into())).collect();
    let mut listed = Vec::new();
    for (name, _) in list(LIST) {
        match name.strip_suffix('*') {
            Some(group) => listed.extend(names.iter().filter(|n| n.starts_with(group)).cloned()),
            None => listed.push(name),
        }
    }
    listed.sort();
    assert_eq!(listed, names.into_iter().collect::<Vec<_>>());
}
