//! The system tests are all compiled and listed, and declare the tools that they use.

use super::{report, root, sources, without_comments};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;

/// Code that reveals a need, and the parts of `tests/setup/install` that satisfy it.
const SIGNS: [(&str, &[&str]); 20] = [
    ("kcat", &["kcat"]),
    ("mosquitto_pub", &["mosquitto"]),
    ("mosquitto_sub", &["mosquitto"]),
    ("mosquitto_passwd", &["mosquitto"]),
    ("Mosquitto::", &["mosquitto"]),
    ("\"curl", &["curl"]),
    ("\"openssl", &["openssl"]),
    ("chromium::", &["chromium", "node"]),
    ("\"strace", &["strace"]),
    ("\"shellcheck", &["shellcheck"]),
    ("\"lintian", &["lintian"]),
    ("\"ssh-keygen", &["ssh"]),
    ("python(", &["python"]),
    ("Kafka::", &["kafka"]),
    ("weir_tests::kafka", &["kafka"]),
    ("kafka::script", &["kafka"]),
    ("kafka::ask", &["kafka"]),
    ("Loop::new", &["disks"]),
    ("Network::new", &["network"]),
    ("Site::new", &["kcat", "network", "python"]),
];

/// The code of each module in `tests/tests`.
fn modules() -> BTreeMap<String, String> {
    let mut modules: BTreeMap<String, String> = BTreeMap::new();
    for (path, text) in sources() {
        let Ok(inside) = path.strip_prefix("tests/tests") else { continue };
        let first = inside.iter().next().expect("a file has a name").to_string_lossy();
        let module = modules.entry(first.trim_end_matches(".rs").into()).or_default();
        module.push_str(&without_comments(text));
    }
    modules.remove("main");
    modules
}

fn declared_needs() -> BTreeMap<String, BTreeSet<String>> {
    let text = fs::read_to_string(root().join("tests/tests/needs.txt")).unwrap();
    let rows = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut words = line.split_whitespace().map(String::from);
        Some((words.next()?, words.collect()))
    });
    rows.collect()
}

fn needs_in(code: &str) -> BTreeSet<String> {
    let arguments = |call: &'static str| {
        code.split(call).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_string()))
    };
    let signs = SIGNS.iter().filter(|(sign, _)| code.contains(sign));
    let parts = signs.flat_map(|(_, parts)| parts.iter().map(|part| part.to_string()));
    // Without the `weir-` prefix or this name, `program` is a module's own function.
    let examples = arguments("program(\"").filter(|it| it.starts_with("weir-") || it == "pages");
    let examples = examples.map(|name| format!("example:{name}"));
    parts.chain(arguments("installed(\"")).chain(examples).collect()
}

#[test]
fn every_system_test_is_compiled_and_listed() {
    let main = fs::read_to_string(root().join("tests/tests/main.rs")).unwrap();
    let (modules, needs) = (modules(), declared_needs());
    let mut breaches = Vec::new();
    for name in modules.keys() {
        if !main.contains(&format!("\nmod {name};\n")) {
            breaches.push(format!("{name} is missing from tests/tests/main.rs"));
        }
        if !needs.contains_key(name) {
            breaches.push(format!("{name} is missing from tests/tests/needs.txt"));
        }
    }
    let stale = needs.keys().filter(|name| !modules.contains_key(*name));
    breaches.extend(stale.map(|name| format!("{name} in tests/tests/needs.txt does not exist")));
    report("system tests", breaches);
}

#[test]
fn every_system_test_declares_its_needs() {
    let installer = fs::read_to_string(root().join("tests/setup/install")).unwrap();
    let modules = modules();
    let mut breaches = Vec::new();
    for (name, declared) in declared_needs() {
        let used = needs_in(modules.get(&name).map_or("", String::as_str));
        breaches.extend(used.difference(&declared).map(|need| format!("{name} needs {need}")));
        let parts = declared.iter().filter(|need| !need.contains(':'));
        let unknown = parts.filter(|part| !installer.contains(&format!("\n  [{part}]=")));
        breaches.extend(unknown.map(|part| format!("{name}: the installer has no part {part}")));
    }
    report("tests/tests/needs.txt", breaches);
}

#[test]
fn the_rule_for_needs_finds_tools_parts_and_examples() {
    let code = r#"command("kcat -L"); installed("node").join("npm"); program("weir-power-cut")"#;
    assert_eq!(Vec::from_iter(needs_in(code)), ["example:weir-power-cut", "kcat", "node"]);
}

/// `cargo test` does not run the system tests, and must not omit them silently.
#[test]
fn cargo_test_names_the_tests_that_it_leaves_out() {
    let modules = modules();
    let count: usize = modules.values().map(|code| code.matches("#[test]").count()).sum();
    assert!(count > 0, "no system tests were found");
    // `tests/run` sets this variable, and reports skipped tests itself.
    if std::env::var_os("WEIR_TESTS_SKIPPED").is_some() {
        return;
    }
    let names: Vec<&str> = modules.keys().map(String::as_str).collect();
    let lines: Vec<String> = names.chunks(7).map(|line| line.join(" ")).collect();
    // The harness captures `eprintln!`, but not direct writes.
    writeln!(
        std::io::stderr(),
        "\nNOT RUN: `cargo test` leaves out the system tests, which need more than Rust:\n    {}\n\
         `tests/run` installs their tools and runs them all; `tests/run --only NAME` runs one.\n\
         replica_model and wire_oracle need only Rust, and run with `cargo test --workspace`.\n",
        lines.join("\n    ")
    )
    .unwrap();
}
