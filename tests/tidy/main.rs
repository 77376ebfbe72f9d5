//! Rules for the source tree that neither the compiler nor clippy checks: sizes, layers and
//! forbidden constructs.

#![allow(clippy::unwrap_used)]

mod comments;
mod components;
mod crates;
mod cycles;
mod debug_text;
mod layers;
mod system_tests;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
const COLUMNS_MAX: usize = 100;
/// Crates in `Cargo.lock`, our own and those of the tests included.
const CRATES_MAX: usize = 360;

/// The top of the checkout.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/tidy")
}

/// All Rust files, by their paths below the root.
fn sources() -> &'static [(PathBuf, String)] {
    static SOURCES: LazyLock<Vec<(PathBuf, String)>> = LazyLock::new(|| {
        let mut found = Vec::new();
        for directory in ["core", "edge-node", "bridge", "tests"] {
            collect(&root().join(directory), &mut found);
        }
        assert!(found.len() > 20, "the walk found {} source files only", found.len());
        found.sort();
        found
    });
    &SOURCES
}

/// The files below a directory, by their paths in it, without tests.
fn product_files(directory: &str) -> Vec<(&'static Path, &'static str)> {
    let is_test = |part: &std::ffi::OsStr| {
        let name = part.to_string_lossy();
        name.trim_end_matches(".rs").ends_with("tests") || name == "noise.rs" || name == "flip.rs"
    };
    let product = sources().iter().filter_map(|(path, text)| {
        let path = path.strip_prefix(directory).ok().filter(|it| !it.iter().any(is_test))?;
        Some((path, text.split("\nmod tests {").next()?))
    });
    let files: Vec<_> = product.collect();
    assert!(!files.is_empty(), "{directory} has no source files");
    files
}

/// The same files without comments.
fn product_code(directory: &str) -> Vec<(&'static Path, String)> {
    let files = product_files(directory).into_iter();
    files.map(|(path, text)| (path, without_comments(text))).collect()
}

fn without_comments(text: &str) -> String {
    let code: Vec<&str> = text.lines().filter(|it| !it.trim_start().starts_with("//")).collect();
    code.join("\n")
}

fn collect(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(folder).expect("a directory of the tree can be read").flatten() {
        let path = entry.path();
        let name = entry.file_name();
        let hidden = name.to_string_lossy().starts_with('.');
        if path.is_dir() && !hidden && name != "target" && name != "corpus" {
            collect(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = fs::read_to_string(&path).expect("a source file is text");
            found.push((path.strip_prefix(root()).expect("below the root").to_path_buf(), text));
        }
    }
}

/// Fails with every breach, one a line.
fn report(rule: &str, breaches: Vec<String>) {
    assert!(breaches.is_empty(), "{rule}:\n  {}", breaches.join("\n  "));
}

#[test]
fn a_file_has_at_most_500_lines_of_100_columns_and_opens_with_its_purpose() {
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        let lines = text.lines().count();
        if lines > FILE_LINES_MAX {
            breaches.push(format!("{}: {lines} lines", path.display()));
        }
        if !text.starts_with("//!") {
            breaches.push(format!("{}: does not open with //!", path.display()));
        }
        for (number, line) in text.lines().enumerate() {
            if line.chars().count() > COLUMNS_MAX {
                breaches.push(format!("{}:{}: too wide", path.display(), number + 1));
            }
        }
    }
    report("file sizes", breaches);
}

/// Functions longer than the limit. Relies on rustfmt: a body ends at the first `}` that is
/// indented as its `fn` is.
fn long_functions(text: &str) -> Vec<(usize, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let body = line.trim_start();
        let head = body.split("fn ").next().unwrap_or("");
        let is_function = body.contains("fn ")
            && head.split_whitespace().all(|word| {
                matches!(word, "pub" | "pub(crate)" | "pub(super)" | "const" | "async" | "unsafe")
            });
        if !is_function {
            continue;
        }
        let close = format!("{}}}", &line[..line.len() - body.len()]);
        if line.ends_with(';') || line.ends_with("{}") {
            continue;
        }
        let end = lines[at..].iter().position(|l| **l == close || **l == format!("{close},"));
        let Some(length) = end else { continue };
        if length + 1 > FUNCTION_LINES_MAX {
            found.push((at + 1, length + 1));
        }
    }
    found
}

#[test]
fn a_function_has_at_most_70_lines() {
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        for (line, length) in long_functions(text) {
            breaches.push(format!("{}:{line}: {length} lines", path.display()));
        }
    }
    report("function sizes", breaches);
}

#[test]
fn the_function_rule_finds_a_long_function() {
    let long = format!("//! x\npub fn f() {{\n{}}}\n", "    g();\n".repeat(70));
    assert_eq!(long_functions(&long), [(2, 72)]);
    assert_eq!(long_functions("fn f() {\n    g();\n}\n"), []);
    assert_eq!(long_functions(&format!("fn e() {{}}\n{long}")), [(3, 72)]);
}

/// Directories whose code receives the time as an argument, so that the simulation controls it.
const WITHOUT_CLOCK: [&str; 13] = [
    "bridge/mqtt/src/commands",
    "bridge/mqtt/src/cut",
    "bridge/mqtt/src/mode",
    "bridge/mqtt/src/pipeline",
    "bridge/mqtt/src/source",
    "bridge/mqtt/src/stats",
    "bridge/mqtt/src/ingest",
    "bridge/mqtt/src/connection",
    "bridge/mqtt/src/delivery",
    "bridge/mqtt/src/hub",
    "bridge/mqtt/src/notices",
    "bridge/packet/src",
    "bridge/mqtt/src/session",
];

#[test]
fn simulated_code_does_not_read_the_clock() {
    let missing = WITHOUT_CLOCK.iter().filter(|directory| !root().join(directory).is_dir());
    let mut breaches: Vec<String> = missing.map(|it| format!("{it} does not exist")).collect();
    for (path, text) in sources() {
        // `ingest/topics.rs` sends requests to the node, and waits for them.
        let is_covered = WITHOUT_CLOCK.iter().any(|folder| path.starts_with(folder));
        if !is_covered || path.ends_with("ingest/topics.rs") || path.ends_with("ingest/tests.rs") {
            continue;
        }
        let code = text.split("\nmod tests {").next().unwrap_or("");
        for (number, line) in code.lines().enumerate() {
            if ["Instant::now()", "SystemTime::now()", ".elapsed()"]
                .iter()
                .any(|w| line.contains(w))
            {
                breaches.push(format!("{}:{}: reads the clock", path.display(), number + 1));
            }
        }
    }
    report("time is an argument", breaches);
}

#[test]
fn nothing_is_left_unfinished_or_ignored() {
    // Written in halves so that this file does not find itself.
    let words = [["TO", "DO"], ["FIX", "ME"], ["unimplemen", "ted!"], ["#[ign", "ore"]];
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        for (number, line) in text.lines().enumerate() {
            if words.iter().any(|halves| line.contains(&halves.concat())) {
                breaches.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    report("unfinished", breaches);
}

#[test]
fn the_top_level_holds_the_fixed_layout_only() {
    let known = [
        "Cargo.toml",
        "Cargo.lock",
        "README.md",
        "LICENSE",
        "core",
        "edge-node",
        "bridge",
        "boards",
        "cross",
        "tests",
        "rustfmt.toml",
        "target",
        "weir-data",
    ];
    let mut breaches = Vec::new();
    for entry in fs::read_dir(root()).expect("the root can be read").flatten() {
        let name = entry.file_name().to_string_lossy().to_string();
        if !name.starts_with('.') && !known.contains(&name.as_str()) {
            breaches.push(name);
        }
    }
    report("top level", breaches);
}

#[test]
fn the_dependencies_are_no_more_than_agreed() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("Cargo.lock is committed");
    let crates = lock.matches("[[package]]").count();
    assert!(crates <= CRATES_MAX, "{crates} crates in Cargo.lock, {CRATES_MAX} agreed");
}
