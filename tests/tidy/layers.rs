//! The order of the top-level modules inside a crate. Cargo enforces the order between crates.

use super::{product_code, report, sources, without_comments};
use std::path::Path;

/// The layers of a crate from the bottom up, each as module names separated by spaces. A module may
/// import only modules of lower layers. `*` stands for all unlisted names, which may import each
/// other.
type Layers = &'static [&'static str];

const PROTOCOL: Layers = &["*", "wire batch auth"];
const CORE: Layers = &["peer coordinator", "metadata group share txn", "replica", "node"];
const NET: Layers = &[
    "*",
    "runtime",
    "incidents",
    "budget",
    "filter",
    "tls",
    "auth",
    "listen",
    "http",
    "websocket",
];
const CLIENT: Layers = &["reserved", "compress", "headers", "*", "centre"];
const MIRROR: Layers = &["*", "fleet"];
const ADMIN: Layers = &["text", "*"];
const EDGE_NODE: Layers = &["status", "gateway", "http", "serve", "cli"];

/// The first names of the paths that follow `prefix`, including those in a `{..}` group.
fn names_after(code: &str, prefix: &str) -> Vec<String> {
    let mut names = Vec::new();
    for rest in code.split(prefix).skip(1) {
        let (mut depth, mut starts_path) = (0, true);
        for token in rest.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_') {
            let name = token.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '_');
            if !name.is_empty() && std::mem::take(&mut starts_path) {
                names.push(name.to_string());
            }
            depth += i32::from(token.ends_with('{')) - i32::from(token.ends_with('}'));
            starts_path |= depth == 1 && token.ends_with(',');
            if !rest.starts_with('{') || depth == 0 {
                break;
            }
        }
    }
    names
}

/// The imports of a file, given by its path below `src`, that break the order.
fn breaches(layers: Layers, file: &Path, code: &str) -> Vec<String> {
    let listed = |name: &str| layers.iter().position(|it| it.split(' ').any(|it| it == name));
    let layer = |name: &str| listed(name).or(listed("*"));
    let path = file.with_extension("");
    let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
    // The crate's root declares all modules.
    if parts[0] == "lib" {
        return Vec::new();
    }
    let Some(own) = layer(&parts[0]) else {
        return vec![format!("{} is in no layer", file.display())];
    };
    let depth = parts.iter().filter(|part| *part != "mod").count();
    let mut imports = names_after(code, "crate::");
    imports.extend(names_after(code, &"super::".repeat(depth)));
    let is_too_high = |other: usize| other > own || other == own && layers[own] != "*";
    imports.retain(|name| *name != parts[0] && layer(name).is_some_and(is_too_high));
    imports.iter().map(|name| format!("{} imports {name}", file.display())).collect()
}

fn check(directory: &str, layers: Layers) {
    let files = product_code(directory);
    let all = files.iter().flat_map(|(file, code)| breaches(layers, file, code));
    report(&format!("layers of {directory} ({})", layers.join(" < ")), all.collect());
}

/// In these crates, the rule also covers the tests.
#[test]
fn imports_of_the_core_point_down_only() {
    for (directory, layers) in [("core/protocol/src", PROTOCOL), ("core/src", CORE)] {
        let mut found = Vec::new();
        for (path, text) in sources() {
            let Ok(file) = path.strip_prefix(directory) else { continue };
            // The depth of an inline test module is unknown, so only absolute paths count.
            found.extend(breaches(layers, file, &without_comments(text).replace("super::", "")));
        }
        report(&format!("layers of {directory} ({})", layers.join(" < ")), found);
    }
}

#[test]
fn imports_of_edge_node_point_down_only() {
    check("edge-node/src", EDGE_NODE);
    check("edge-node/admin/src", ADMIN);
}

#[test]
fn imports_of_the_bridge_point_down_only() {
    check("bridge/net/src", NET);
    check("bridge/client/src", CLIENT);
    check("bridge/mirror/src", MIRROR);
}

#[test]
fn the_rule_for_layers_finds_each_way_to_import() {
    let count = |layers, file, code| breaches(layers, Path::new(file), code).len();
    assert_eq!(count(EDGE_NODE, "http/mod.rs", "use crate::cli::Failure;"), 1);
    assert_eq!(count(EDGE_NODE, "http/mod.rs", "use crate::{tls::{a, cli}, cli, serve::b};"), 2);
    assert_eq!(count(EDGE_NODE, "http/mod.rs", "use super::cli;"), 1);
    assert_eq!(count(EDGE_NODE, "http/api/a.rs", "super::super::super::cli::run()"), 1);
    assert_eq!(count(EDGE_NODE, "status/a.rs", "use super::http; use crate::config::a;"), 0);
    assert_eq!(count(EDGE_NODE, "unknown.rs", ""), 1);
    assert_eq!(count(CORE, "group/a.rs", "use crate::{group::b, peer, txn};"), 1);
    assert_eq!(count(CLIENT, "a.rs", "use crate::{b, centre, headers};"), 1);
}

#[test]
fn operations_neither_parse_arguments_nor_render() {
    let mut found = Vec::new();
    for (file, code) in product_code("edge-node/admin/src") {
        // The formatting helpers in `text` are not operations.
        if file.starts_with("text") {
            continue;
        }
        let used = ["clap::", "maud::", "stdout()", "stderr()"].into_iter();
        found.extend(used.filter(|it| code.contains(it)).map(|it| format!("{file:?} uses {it}")));
    }
    report("admin", found);
}
