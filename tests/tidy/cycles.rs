//! The imports between the files of the log, the node, the MQTT broker and the mirror follow their
//! layers and form no cycles.

use super::{product_files, report};
use std::collections::{BTreeMap, BTreeSet};

/// A directory in which imports point down only, and no files form an import cycle.
struct Layered {
    folder: &'static str,
    path: &'static str,
    /// The layers from the bottom up, by a module's path or else its nearest parent's. `""` is the
    /// directory's `mod.rs`. A module that is not listed is above all layers.
    layers: &'static [&'static [&'static str]],
    files_min: usize,
}

const LOG: Layered = Layered {
    folder: "core/log/src",
    path: "crate::",
    layers: &[
        &["api", "faults", "policy", "stats"],
        &["pack"],
        &["store"],
        &["maintenance"],
        &[""],
    ],
    files_min: 40,
};

const MQTT: Layered = Layered {
    folder: "bridge/mqtt/src",
    path: "crate::",
    layers: &[
        &["cut"],
        &["ingest"],
        &["clock", "devices", "safeguard", "status"],
        &["history", "rules", "sparkplug"],
        &["connection", "encoding", "waiting"],
        &["commands", "delivery"],
        &["notices", "session", "source"],
        &["cut::alone", "cut::contest", "cut::merge", "stats", "topics", "wiring"],
        &["mode"],
        &["pipeline"],
        &["commands::forward", "source::endpoint", "source::incoming", "source::outbox"],
        &["hub"],
        &["commands::tasks", "cut::tasks", "net", "source::tasks"],
    ],
    files_min: 60,
};

/// Settings, store, reader and writer, session, route.
const MIRROR: Layered = Layered {
    folder: "bridge/mirror/src",
    path: "crate::",
    layers: &[
        &[
            "backoff",
            "encoded",
            "gap",
            "login",
            "memory",
            "origin",
            "pattern",
            "placement",
            "progress",
            "send::scheduler",
            "session_end",
            "settings",
            "shutdown",
            "status",
            "target",
        ],
        &["acls", "context", "position", "status::backlog", "status::hold", "store", "usage"],
        &[
            "send::batch_set",
            "send::link",
            "send::reader",
            "send::rebatch",
            "send::rejection",
            "send::writer",
        ],
        &["resume", "send", "session", "status::statistics"],
        &["audit", "fleet", "inbound", "route"],
    ],
    files_min: 50,
};

/// The node's files extend `Node`, which `mod.rs` defines.
const NODE: Layered =
    Layered { folder: "core/src/node", path: "crate::node::", layers: &[&[""]], files_min: 50 };

impl Layered {
    fn layer(&self, module: &str) -> usize {
        let parents = module.rmatch_indices("::").map(|(at, _)| &module[..at]);
        let listed = |path| self.layers.iter().position(|layer| layer.contains(&path));
        [module].into_iter().chain(parents).find_map(listed).unwrap_or(self.layers.len())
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

    /// Returns a file's imports from the same directory, as module paths below it. A module may
    /// import its own children, so relative paths to them do not count.
    fn imports(&self, module: &str, text: &str) -> Vec<String> {
        let code = text.lines().map(|line| line.split("//").next().unwrap_or(""));
        let code = code.collect::<Vec<&str>>().join("\n");
        let mut found = Vec::new();
        for import in code.split("\nuse ").skip(1) {
            // An alias becomes a last segment, which leaves the module unchanged.
            let import = import.split(';').next().unwrap_or("").replace(" as ", "::");
            let import = import.replace(char::is_whitespace, "");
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
            |(module, others)| format!("{module} is in a cycle, or imports one: {others:?}");
        breaches.extend(imports.into_iter().map(circle));
        breaches
    }

    fn check(&self) {
        let mut files = BTreeMap::new();
        for (path, text) in product_files(self.folder) {
            let module = path.with_extension("").to_string_lossy().replace('/', "::");
            let is_root = module == "lib" || module == "mod";
            let module = if is_root { "" } else { module.trim_end_matches("::mod") };
            files.insert(module.to_string(), text);
        }
        assert!(files.len() > self.files_min, "{} has {} files only", self.folder, files.len());
        // A renamed module would otherwise move above all layers unnoticed.
        let listed = self.layers.iter().flat_map(|layer| layer.iter());
        let missing = listed.filter(|name| !files.contains_key(**name));
        let missing = missing.map(|name| format!("{name} does not exist"));
        report(&format!("layers of {}", self.folder), missing.collect());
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
fn imports_inside_the_mirror_point_down_only() {
    MIRROR.check();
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
    assert_eq!(of(&[("maintenance::a", "store::b"), ("store::b", "api")]), 0);
    assert_eq!(of(&[("store::b", "maintenance::a")]), 1);
    assert_eq!(of(&[("store::a", "store::b"), ("store::b", "store::a"), ("store::b", "api")]), 2);
    let text = "//! x\nuse crate::store::{\n    a::B, c,\n};\nuse super::d::E;\nfn f() {}\n";
    assert_eq!(LOG.imports("store::x", text), ["store::a::B", "store::c", "store::d::E"]);
    assert_eq!(LOG.imports("policy", "//! x\nuse super::api::A;\n"), ["api::A"]);
    assert_eq!(LOG.imports("policy", "//! x\nuse crate::api as b;\n"), ["api::b"]);
}
