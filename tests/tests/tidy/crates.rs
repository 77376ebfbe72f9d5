//! The order of the top-level modules of `edge-node` and `bridge`. A module may import only the
//! modules listed before it, which also rules out cycles.

use super::{product_code, report};
use std::path::Path;

const EDGE_NODE: [&str; 14] = [
    "text", "machine", "config", "storage", "driver", "tls", "status", "admin", "gateway", "http",
    "serve", "cli", "lib", "main",
];

const BRIDGE: [&str; 22] = [
    "lib", "text", "rare", "reserved", "slab", "runtime", "compress", "filter", "headers", "tls",
    "auth", "listen", "http", "client", "ingest", "schema", "query", "mirror", "fleet", "sink",
    "mqtt", "centre",
];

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
fn breaches(order: &[&str], file: &Path, code: &str) -> Vec<String> {
    let path = file.with_extension("");
    let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
    let Some(own) = order.iter().position(|module| *module == parts[0]) else {
        return vec![format!("{} has no place in the order", file.display())];
    };
    // The crate's root declares all modules.
    if parts[0] == "lib" {
        return Vec::new();
    }
    let depth = parts.iter().filter(|part| *part != "mod").count();
    let mut imports = names_after(code, "crate::");
    imports.extend(names_after(code, &"super::".repeat(depth)));
    imports.retain(|name| order.iter().position(|module| module == name) > Some(own));
    imports.iter().map(|name| format!("{} imports {name}", file.display())).collect()
}

fn check(directory: &str, order: &[&str]) {
    let files = product_code(directory);
    assert!(files.len() > 50, "{directory} has only {} files", files.len());
    let all = files.iter().flat_map(|(file, code)| breaches(order, file, code));
    report(&format!("layers of {directory} ({})", order.join(" < ")), all.collect());
}

#[test]
fn imports_of_edge_node_point_down_only() {
    check("edge-node/src", &EDGE_NODE);
}

#[test]
fn imports_of_the_bridge_point_down_only() {
    check("bridge/src", &BRIDGE);
}

#[test]
fn the_rule_for_crates_finds_each_way_to_import() {
    let count = |file, code| breaches(&EDGE_NODE, Path::new(file), code).len();
    assert_eq!(count("http/mod.rs", "use crate::cli::Failure;"), 1);
    assert_eq!(count("http/mod.rs", "use crate::{admin::{a, cli}, cli, serve::b};"), 2);
    assert_eq!(count("http/mod.rs", "use super::cli;"), 1);
    assert_eq!(count("http/api/a.rs", "super::super::super::cli::run()"), 1);
    assert_eq!(count("admin/a.rs", "use super::http; use crate::text::units;"), 0);
    assert_eq!(count("unknown.rs", ""), 1);
}

#[test]
fn operations_neither_parse_arguments_nor_render() {
    let mut found = Vec::new();
    for (file, code) in product_code("edge-node/src/admin") {
        let used = ["clap::", "maud::", "stdout()", "stderr()"].into_iter();
        found.extend(used.filter(|it| code.contains(it)).map(|it| format!("{file:?} uses {it}")));
    }
    report("admin", found);
}
