//! Runs the test suites of other projects. A list in `tests/clients` records which of their tests a
//! gateway passes, and why the others fail.

use crate::root;
use std::sync::Mutex;

/// The tests of a list, or groups of them (`06-*`), and what it says of each.
pub fn list(name: &str) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(root().join("tests/clients").join(name)).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let split = |line: &str| {
        let (name, rest) = line.split_once(' ').unwrap_or_else(|| panic!("no reason: {line}"));
        (name.to_string(), rest.trim().to_string())
    };
    lines.map(split).collect()
}

/// Runs tests, `lanes` at a time, and panics with the output of the failed ones.
pub fn all_pass<T: Send>(
    tests: Vec<T>,
    lanes: usize,
    failure: impl Fn(&T) -> Option<String> + Sync,
) {
    let count = tests.len();
    let (waiting, failures) = (Mutex::new(tests), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..lanes {
            scope.spawn(|| {
                loop {
                    let next = waiting.lock().unwrap().pop();
                    let Some(test) = next else { break };
                    // Before the lock, or the tests would wait for each other.
                    let failure = failure(&test);
                    failures.lock().unwrap().extend(failure);
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{} of {count}:\n{}", failures.len(), failures.join("\n"));
}
