//! Rules for the source tree that neither the compiler nor clippy checks: sizes, layers and
//! forbidden constructs.

#![allow(clippy::unwrap_used)]

mod components;
mod crates;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use weir_tests::root;

const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
const COLUMNS_MAX: usize = 100;
/// Crates in `Cargo.lock`, our own and those of the tests included.
const CRATES_MAX: usize = 360;

/// The rooms of `core`, from the vocabulary up: a room imports only rooms of lower layers.
const LAYERS: [&[&str]; 7] = [
    &["types", "bytes", "checksum", "error", "limits", "rng"],
    &["wire", "batch", "auth"],
    &["log", "peer", "coordinator"],
    &["quorum", "metadata", "group", "share", "txn"],
    &["replica"],
    &["node"],
    &[],
];

fn sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for room in ["core", "edge-node", "bridge", "tests"] {
        collect(&root().join(room), &mut found);
    }
    assert!(found.len() > 20, "the walk found {} source files only", found.len());
    found
}

/// The files below a directory, by their paths in it, without comments and tests.
fn product_code(directory: &str) -> Vec<(PathBuf, String)> {
    let is_test = |part: &std::ffi::OsStr| {
        let name = part.to_string_lossy();
        name.trim_end_matches(".rs").ends_with("tests") || name == "noise.rs"
    };
    let product = sources().into_iter().filter_map(|(path, text)| {
        let path = path.strip_prefix(directory).ok().filter(|it| !it.iter().any(is_test))?;
        let lines = text.split("\nmod tests {").next()?.lines();
        let code: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        Some((path.to_path_buf(), code.join("\n")))
    });
    product.collect()
}

fn collect(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(folder).expect("a room of the tree can be read").flatten() {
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
        if line.ends_with(';') {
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
        for (line, length) in long_functions(&text) {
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
}

fn layer_of(room: &str) -> Option<usize> {
    LAYERS.iter().position(|rooms| rooms.contains(&room))
}

#[test]
fn imports_of_the_core_point_down_only() {
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        let Ok(inside) = path.strip_prefix("core/src") else { continue };
        let room = inside.components().next().expect("a file").as_os_str().to_string_lossy();
        let room = room.trim_end_matches(".rs").to_string();
        if room == "lib" {
            continue;
        }
        let own = layer_of(&room).unwrap_or_else(|| panic!("{room} has no layer in LAYERS"));
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            for part in code.split("crate::").skip(1) {
                let word = |c: char| c.is_alphanumeric() || c == '_';
                let target: String = part.chars().take_while(|c| word(*c)).collect();
                let below =
                    layer_of(&target).is_none_or(|layer| layer < own || own == 0 && layer == 0);
                if target != room && !below {
                    breaches.push(format!(
                        "{}:{}: {room} imports {target}",
                        path.display(),
                        number + 1
                    ));
                }
            }
        }
    }
    report("layers (vocabulary < wire, batch < log < metadata, group < node)", breaches);
}

/// A folder inside which imports point down only, and no files import each other in a circle.
struct Layered {
    folder: &'static str,
    path: &'static str,
    /// The layers from the bottom up, by the first part of a module's path. `""` is the directory's
    /// `mod.rs`. A module that is not listed is above all layers.
    layers: &'static [&'static [&'static str]],
    files_min: usize,
}

const LOG: Layered = Layered {
    folder: "core/src/log",
    path: "crate::log::",
    layers: &[&["api", "faults", "policy", "stats"], &["store"], &["upkeep"], &[""]],
    files_min: 40,
};

const MQTT: Layered = Layered {
    folder: "bridge/src/mqtt",
    path: "crate::mqtt::",
    layers: &[
        &["clock", "devices", "guard", "packet", "status"],
        &["history", "rules", "websocket"],
        &["connection", "encoding"],
        &["delivery"],
        &["notices", "session"],
        &["topics", "wiring"],
        &["hub"],
        &["net"],
    ],
    files_min: 60,
};

/// Each file of the node adds to `Node`, which stands in `mod.rs`.
const NODE: Layered =
    Layered { folder: "core/src/node", path: "crate::node::", layers: &[&[""]], files_min: 50 };

impl Layered {
    fn layer(&self, module: &str) -> usize {
        let first = module.split("::").next().unwrap_or("");
        let found = self.layers.iter().position(|layer| layer.contains(&first));
        found.unwrap_or(self.layers.len())
    }

    /// An import as a path below the folder; `None` if it leads elsewhere.
    fn inside(&self, module: &str, import: &str) -> Option<String> {
        if let Some(rest) = import.strip_prefix(self.path) {
            return Some(rest.into());
        }
        let (mut above, mut rest) = (module, import.strip_prefix("super::")?);
        loop {
            above = above.rsplit_once("::").map_or("", |(above, _)| above);
            match rest.strip_prefix("super::") {
                Some(shorter) if !above.is_empty() => rest = shorter,
                Some(_) => return None,
                None => return Some(format!("{above}::{rest}").trim_start_matches("::").into()),
            }
        }
    }

    /// Returns a file's imports from the same directory, as module paths below it.
    fn imports(&self, module: &str, text: &str) -> Vec<String> {
        let code = text.lines().map(|line| line.split("//").next().unwrap_or(""));
        let code = code.collect::<Vec<&str>>().join("\n");
        // Tests may know everything.
        let code = code.split("\nmod tests {").next().unwrap_or("");
        let mut found = Vec::new();
        for import in code.split("\nuse ").skip(1) {
            let import = import.split(';').next().unwrap_or("").replace(char::is_whitespace, "");
            let Some(import) = self.inside(module, &import) else { continue };
            match import.split_once('{') {
                Some((path, names)) => {
                    let names = names.trim_end_matches('}').split(',');
                    let names = names.filter(|name| !name.is_empty());
                    found.extend(names.map(|name| format!("{path}{name}")));
                }
                None => found.push(import),
            }
        }
        found
    }

    /// Breaches of the order among modules that import these others.
    fn breaches(&self, mut imports: BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
        let all = imports.iter();
        let up = all.flat_map(|(module, others)| others.iter().map(move |other| (module, other)));
        let up = up.filter(|(module, other)| self.layer(module) < self.layer(other));
        let mut breaches: Vec<String> = up.map(|(a, b)| format!("{a} imports {b}")).collect();
        // Removes modules that import no remaining module, until only cycles are left.
        loop {
            let left: BTreeSet<String> = imports.keys().cloned().collect();
            imports.retain(|_, others| others.iter().any(|other| left.contains(other)));
            if imports.len() == left.len() {
                break;
            }
        }
        let circle =
            |(module, others)| format!("{module} is in a circle, or above one: {others:?}");
        breaches.extend(imports.into_iter().map(circle));
        breaches
    }

    fn check(&self) {
        let mut files = BTreeMap::new();
        for (path, text) in sources() {
            let Ok(inside) = path.strip_prefix(self.folder) else { continue };
            let module = inside.with_extension("").to_string_lossy().replace('/', "::");
            let module = module.strip_suffix("mod").map_or(&*module, |folder| folder);
            let module = module.trim_end_matches("::").to_string();
            if !module.split("::").any(|part| part == "tests") && module != "flip" {
                files.insert(module, text);
            }
        }
        assert!(files.len() > self.files_min, "{} has {} files only", self.folder, files.len());
        let module_of = |import: &str| {
            let ends = import.match_indices("::").map(|(at, _)| at).chain([import.len()]);
            let known = ends.map(|end| &import[..end]).filter(|path| files.contains_key(*path));
            known.last().unwrap_or("").to_string()
        };
        let imports = files.iter().map(|(module, text)| {
            let others = self.imports(module, text).into_iter().map(|import| module_of(&import));
            (module.clone(), others.filter(|other| other != module).collect())
        });
        report(&format!("layers of {}", self.folder), self.breaches(imports.collect()));
    }
}

#[test]
fn imports_inside_the_log_point_down_only() {
    LOG.check();
}

#[test]
fn no_imports_inside_the_node_run_in_a_circle() {
    NODE.check();
}

#[test]
fn imports_inside_the_mqtt_side_point_down_only() {
    MQTT.check();
}

#[test]
fn the_rule_for_folders_finds_circles_and_imports_that_run_up() {
    let of = |pairs: &[(&str, &str)]| {
        let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for &(module, other) in pairs {
            imports.entry(other.into()).or_default();
            imports.entry(module.into()).or_default().insert(other.into());
        }
        LOG.breaches(imports).len()
    };
    assert_eq!(of(&[("upkeep::a", "store::b"), ("store::b", "api")]), 0);
    assert_eq!(of(&[("store::b", "upkeep::a")]), 1);
    assert_eq!(of(&[("store::a", "store::b"), ("store::b", "store::a"), ("store::b", "api")]), 2);
    let text = "//! x\nuse crate::log::store::{\n    a::B, c,\n};\nuse super::d::E;\nfn f() {}\n";
    assert_eq!(LOG.imports("store::x", text), ["store::a::B", "store::c", "store::d::E"]);
    assert_eq!(LOG.imports("policy", "//! x\nuse super::api::A;\n"), ["api::A"]);
}

/// Files that are told the time, so that the simulation can choose it.
const TOLD_THE_TIME: [&str; 7] = [
    "bridge/src/ingest",
    "bridge/src/mqtt/connection",
    "bridge/src/mqtt/delivery",
    "bridge/src/mqtt/hub",
    "bridge/src/mqtt/notices",
    "bridge/src/mqtt/packet",
    "bridge/src/mqtt/session",
];

#[test]
fn what_decides_is_told_the_time() {
    let mut breaches = Vec::new();
    for (path, text) in sources() {
        // It talks to the node, and waits.
        let is_told = TOLD_THE_TIME.iter().any(|folder| path.starts_with(folder));
        if !is_told || path.ends_with("ingest/topics.rs") || path.ends_with("ingest/tests.rs") {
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
