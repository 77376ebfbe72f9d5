//! Maps module paths to the released log targets.
//!
//! Log lines show their target and `WEIR_LOG` selects by it, so targets are a released interface.
//! They stay the same when code moves to another crate or a module is renamed.

use std::borrow::Cow;

/// Module paths and their targets. The longest matching path applies.
const MOVED: &[(&str, &str)] = &[
    ("weir::gateway::origin", "weir::gateway::guard"),
    ("weir::http::record_access", "weir::http::look"),
    ("weir_admin", "weir::admin"),
    ("weir_client", "weir_bridge::client"),
    ("weir_client::cursor", "weir_bridge::client::read"),
    ("weir_client::state_topic", "weir_bridge::client::read"),
    ("weir_config", "weir::config"),
    ("weir_core::node::replication::repair_server", "weir_core::node::replication::lending"),
    ("weir_core::node::shares::persistence", "weir_core::node::shares::keep"),
    ("weir_core::node::site::controller_requests", "weir_core::node::site::asks"),
    ("weir_core::node::site::enforced_access", "weir_core::node::site::known_access"),
    ("weir_core::node::site::quorum_store", "weir_core::node::site::ledger"),
    ("weir_driver", "weir::driver"),
    ("weir_log", "weir_core::log"),
    ("weir_log::maintenance", "weir_core::log::upkeep"),
    ("weir_log::maintenance::defrag", "weir_core::log::upkeep::gather"),
    ("weir_machine", "weir::machine"),
    ("weir_mirror", "weir_bridge::mirror"),
    ("weir_mirror::context", "weir_bridge::mirror::route"),
    ("weir_mirror::fleet", "weir_bridge::fleet"),
    ("weir_mirror::resume", "weir_bridge::mirror"),
    ("weir_mirror::resume::apply", "weir_bridge::mirror::admission"),
    ("weir_mirror::resume::feature_level", "weir_bridge::mirror::level"),
    ("weir_mirror::resume::partitioning", "weir_bridge::mirror::placement"),
    ("weir_mirror::resume::topics", "weir_bridge::mirror::discover"),
    ("weir_mirror::send", "weir_bridge::mirror"),
    ("weir_mirror::send::rejection", "weir_bridge::mirror::refusal"),
    ("weir_mirror::status", "weir_bridge::mirror"),
    ("weir_mirror::status::statistics", "weir_bridge::mirror::route"),
    ("weir_mqtt", "weir_bridge::mqtt"),
    ("weir_mqtt::commands::tasks", "weir_bridge::mqtt::net"),
    ("weir_mqtt::cut::tasks", "weir_bridge::mqtt::net"),
    ("weir_mqtt::ingest", "weir_bridge::ingest"),
    ("weir_mqtt::pipeline", "weir_bridge::mqtt::hub"),
    ("weir_mqtt::source", "weir_bridge::mqtt::session::sources"),
    ("weir_mqtt::source::outbox", "weir_bridge::mqtt::hub::republish"),
    ("weir_mqtt::source::tasks", "weir_bridge::mqtt::net::source"),
    ("weir_mqtt::stats", "weir_bridge::mqtt::hub::stats"),
    ("weir_mqtt::thread", "weir_bridge::mqtt"),
    ("weir_net", "weir_bridge"),
    ("weir_protocol", "weir_core"),
    ("weir_quorum", "weir_core::quorum"),
    ("weir_schema", "weir_bridge::schema"),
    ("weir_sink", "weir_bridge::sink"),
    ("weir_sql", "weir_bridge::query"),
    ("weir_storage", "weir::storage"),
    ("weir_tls", "weir::tls"),
    ("weir_tls::generated", "weir::tls::made"),
];

/// Returns the target under which a module logs.
pub fn released(module: &str) -> Cow<'_, str> {
    let matching = MOVED.iter().filter(|(path, _)| is_within(module, path));
    match matching.max_by_key(|(path, _)| path.len()) {
        Some((path, target)) => format!("{target}{}", &module[path.len()..]).into(),
        None => module.into(),
    }
}

/// Whether `module` is `path` or one of its submodules.
pub fn is_within(module: &str, path: &str) -> bool {
    module.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn modules_log_under_their_released_targets() {
        for (module, target) in [
            ("weir_log::store::start", "weir_core::log::store::start"),
            ("weir_mqtt::hub::connect", "weir_bridge::mqtt::hub::connect"),
            ("weir_mqtt::ingest::topics", "weir_bridge::ingest::topics"),
            ("weir_net::tls", "weir_bridge::tls"),
            ("weir_sql", "weir_bridge::query"),
            ("weir::limit", "weir::limit"),
            ("weir_logger", "weir_logger"),
        ] {
            assert_eq!(released(module), target);
        }
    }

    /// A row whose module has been renamed again would silently stop matching.
    #[test]
    fn every_row_names_a_module_that_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (path, _) in MOVED {
            let (name, module) = path.split_once("::").unwrap_or((path, "lib"));
            let directory = match name.strip_prefix("weir_") {
                None => "edge-node".to_string(),
                Some("core") => "core".to_string(),
                Some(name @ ("admin" | "config" | "driver" | "machine" | "storage" | "tls")) => {
                    format!("edge-node/{name}")
                }
                Some(name @ ("log" | "protocol" | "quorum")) => format!("core/{name}"),
                Some(name) => format!("bridge/{name}"),
            };
            let file = root.join(directory).join("src").join(module.replace("::", "/"));
            assert!(file.is_dir() || file.with_extension("rs").is_file(), "{path}");
        }
    }
}
