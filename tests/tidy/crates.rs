//! The product's crates: which may depend on which, and how large they may be.

use super::{product_code, report, root, sources};
use std::collections::BTreeSet;
use std::fs;

/// Lines of product code in one crate, without tests, comments and blank lines.
const CRATE_LINES_MAX: usize = 32_000;

/// Each crate's directory, its name after `weir-`, and the crates that it may depend on. It may
/// also use their dependencies.
const CRATES: [(&str, &str, &[&str]); 22] = [
    ("core/protocol", "protocol", &[]),
    ("core/log", "log", &["protocol"]),
    ("core/quorum", "quorum", &["protocol"]),
    ("core", "core", &["log", "quorum"]),
    ("bridge/net", "net", &["protocol"]),
    ("bridge/client", "client", &["net"]),
    ("bridge/mirror", "mirror", &["client"]),
    ("bridge/value", "value", &["protocol"]),
    ("bridge/schema", "schema", &["client", "value"]),
    ("bridge/packet", "packet", &["net"]),
    ("bridge/mqtt", "mqtt", &["packet", "schema"]),
    ("bridge/sql", "sql", &["schema"]),
    ("bridge/sink", "sink", &["schema"]),
    ("edge-node/admin", "admin", &["mirror", "mqtt", "sql", "sink"]),
    ("edge-node/machine", "machine", &["net"]),
    ("edge-node/config", "config", &["core", "admin", "machine"]),
    ("edge-node/rollout", "rollout", &["config"]),
    ("edge-node/storage", "storage", &["config"]),
    ("edge-node/tls", "tls", &["storage"]),
    ("edge-node/driver", "driver", &["storage", "rollout"]),
    ("edge-node", "edge-node", &["driver", "tls"]),
    ("edge-node/bin", "bin", &["edge-node"]),
];

fn allowed_dependencies(name: &str) -> BTreeSet<&'static str> {
    let (_, _, direct) = CRATES.iter().find(|it| it.1 == name).expect("the crate is listed");
    direct.iter().flat_map(|it| allowed_dependencies(it)).chain(direct.iter().copied()).collect()
}

/// The dependencies in a manifest that break the layout, or that put test code into the gateway.
fn breaches(name: &str, manifest: &str) -> Vec<String> {
    let allowed = allowed_dependencies(name);
    let (mut found, mut section) = (Vec::new(), "");
    for line in manifest.lines() {
        if line.starts_with('[') {
            section = line;
        }
        let entry =
            line.trim_start_matches("[dependencies.").trim_start_matches("[dev-dependencies.");
        let other = entry.strip_prefix("weir-").and_then(|it| it.split(['.', ' ', ']']).next());
        let Some(other) = other.filter(|_| section.contains("dependencies")) else { continue };
        let is_dev = section.contains("dev-dependencies");
        // A crate depends on itself to enable its test features, and simulations drive real nodes.
        let is_for_tests = [name, "cluster"].contains(&other)
            || name == "mqtt" && ["core", "log"].contains(&other);
        if !(allowed.contains(other) || is_dev && is_for_tests) {
            found.push(format!("weir-{name} depends on weir-{other}"));
        }
        if !is_dev && (line.contains("\"testing\"") || line.contains("\"faults\"")) {
            found.push(format!("weir-{name} enables a test feature of weir-{other}"));
        }
    }
    found
}

#[test]
fn crates_depend_only_on_the_crates_below_them() {
    let mut found = Vec::new();
    for (directory, name, _) in CRATES {
        let manifest = fs::read_to_string(root().join(directory).join("Cargo.toml")).unwrap();
        assert!(manifest.contains(&format!("\nname = \"weir-{name}\"\n")), "{directory}");
        found.extend(breaches(name, &manifest));
    }
    let libraries = sources().iter().filter(|(path, _)| path.ends_with("src/lib.rs"));
    let directories = libraries.filter_map(|(path, _)| path.ancestors().nth(2)?.to_str());
    let unlisted =
        directories.filter(|it| *it != "tests" && !CRATES.iter().any(|row| row.0 == *it));
    found.extend(unlisted.map(|directory| format!("{directory} is missing from CRATES")));
    report("crates", found);
}

#[test]
fn the_rule_for_crates_finds_dependencies_that_break_the_layout() {
    let count = |name, manifest| breaches(name, manifest).len();
    assert_eq!(count("sql", "[dependencies]\nweir-net.workspace = true"), 0);
    assert_eq!(count("sql", "[dependencies]\nweir-mirror.workspace = true"), 1);
    assert_eq!(count("sql", "[dependencies.weir-mirror]\nworkspace = true"), 1);
    assert_eq!(count("sql", "[dev-dependencies]\nweir-core.workspace = true"), 1);
    assert_eq!(count("mqtt", "[dev-dependencies]\nweir-core.workspace = true"), 0);
    assert_eq!(count("mqtt", "[dependencies]\nweir-core.workspace = true"), 1);
    assert_eq!(count("sql", "[dependencies]\nweir-net = { features = [\"testing\"] }"), 1);
}

#[test]
fn a_crate_has_at_most_32_000_lines_of_product_code() {
    let mut found = Vec::new();
    for (directory, name, _) in CRATES {
        let files = product_code(&format!("{directory}/src"));
        let lines = files.iter().flat_map(|(_, code)| code.lines());
        let count = lines.filter(|line| !line.is_empty()).count();
        println!("weir-{name}: {count} lines");
        if count > CRATE_LINES_MAX {
            found.push(format!("weir-{name} has {count} lines"));
        }
    }
    report("crate sizes", found);
}
