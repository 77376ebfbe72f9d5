//! Settings from the environment: `WEIR_KAFKA_LISTEN` is `kafka.listen`.
//!
//! Shells, systemd and Compose do not allow dots in variable names, so `_` also replaces the dots
//! in topic configs and around list indexes: `WEIR_TOPIC_DEFAULTS_RETENTION_MS`,
//! `WEIR_MIRROR_0_PREFIX`, `WEIR_MQTT_RULE_0_FILTER`.

use super::tree::{self, Source, Table};
use log::info;
use weir_core::metadata::configs;

const SECTIONS: [&str; 16] = [
    "node",
    "uplink",
    "fleet",
    "kafka",
    "mqtt",
    "peer",
    "http",
    "connect",
    "schemas",
    "queries",
    "tls",
    "auth",
    "flash",
    "cluster",
    "topic_defaults",
    "mirror",
];

/// Variables that have the prefix of settings but are not settings.
const OTHERS: [&str; 8] = [
    "WEIR_LOG",
    "WEIR_CONFIG",
    "WEIR_GATEWAY",
    "WEIR_BOOTSTRAP",
    "WEIR_HTTP",
    "WEIR_USER",
    "WEIR_PASSWORD_FILE",
    "WEIR_CA",
];

/// Puts every setting of the environment into the table.
pub fn set_all(
    values: &mut Table,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(), String> {
    let mut services = Vec::new();
    for (name, text) in environment {
        let Some(key) = key(&name) else { continue };
        if is_of_a_service(&name, &text) {
            services.push(name);
            continue;
        }
        // An environment file saved on Windows leaves a carriage return after each value.
        tree::set(values, &key, text.trim(), Source::Environment(name))?;
    }
    if !services.is_empty() {
        info!("ignoring service variables set by Kubernetes or Docker: {}", services.join(", "));
    }
    Ok(())
}

/// Returns the key that a variable sets, or `None` if it is not a setting.
fn key(name: &str) -> Option<String> {
    if OTHERS.contains(&name) {
        return None;
    }
    let rest = name.strip_prefix("WEIR_")?.to_ascii_lowercase();
    if rest == "mirror" || rest == "sink" {
        return Some(rest);
    }
    if let Some(key) = rest.strip_prefix("sink_") {
        return sink_key(key);
    }
    let (section, key) = SECTIONS.iter().find_map(|section| {
        let key = rest.strip_prefix(section)?.strip_prefix('_')?;
        (!key.is_empty()).then_some((*section, key))
    })?;
    let key = match section {
        "topic_defaults" => topic_config(key),
        "mirror" | "mqtt" => in_list(key),
        "fleet" if key.starts_with("labels_") => key.replacen('_', ".", 1),
        _ => key.to_string(),
    };
    Some(format!("{section}.{key}"))
}

/// `0_header_x_api_key` is `sink.0.header.x-api-key`. A variable without an index, such as
/// `WEIR_SINK_TOKEN`, is not a setting, so that it can hold a secret.
fn sink_key(key: &str) -> Option<String> {
    let (index, key) = key.split_once('_')?;
    let index: usize = index.parse().ok()?;
    Some(match key.strip_prefix("header_") {
        Some(name) => format!("sink.{index}.header.{}", name.replace('_', "-")),
        None => format!("sink.{index}.{key}"),
    })
}

/// Returns Kafka's name for a topic config that was written without dots.
fn topic_config(key: &str) -> String {
    let mut names = configs::DEFINITIONS.iter().map(|definition| definition.name);
    names.find(|name| name.replace(['.', '-'], "_") == key).unwrap_or(key).to_string()
}

/// `rule_0_filter` is `rule.0.filter`.
fn in_list(key: &str) -> String {
    let parts: Vec<&str> = key.split('_').collect();
    let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let Some(at) = parts.iter().position(is_number) else { return key.to_string() };
    let (list, rest) = (parts[..at].join("_"), parts[at + 1..].join("_"));
    let list = if list.is_empty() { list } else { list + "." };
    format!("{list}{}.{rest}", parts[at])
}

/// Whether Kubernetes or a Docker link set this variable to describe a service. For a service named
/// `weir-kafka`, such variables look like settings: `WEIR_KAFKA_SERVICE_HOST`,
/// `WEIR_KAFKA_PORT=tcp://...` and `WEIR_KAFKA_PORT_9092_TCP_ADDR` (kubelet's
/// `envvars.FromServices`), and for a link `WEIR_KAFKA_NAME=/...` and `WEIR_KAFKA_ENV_...`.
fn is_of_a_service(name: &str, text: &str) -> bool {
    let of_port = |(_, rest): (&str, &str)| {
        let (port, protocol) = rest.split_once('_').unwrap_or((rest, ""));
        let protocol = protocol.split('_').next().unwrap_or("");
        !port.is_empty()
            && port.bytes().all(|byte| byte.is_ascii_digit())
            && matches!(protocol, "TCP" | "UDP" | "SCTP")
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.ends_with("_PORT") && text.contains("://")
        || name.rsplit_once("_PORT_").is_some_and(of_port)
        || name.find("_PORT_").is_some_and(|at| of_port(("", &name[at + 6..])))
        || name.ends_with("_NAME") && text.starts_with('/')
        || name.contains("_ENV_")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn names_without_dots_find_their_keys() {
        for (name, wanted) in [
            ("WEIR_KAFKA_LISTEN", Some("kafka.listen")),
            ("WEIR_TOPIC_DEFAULTS_RETENTION_MS", Some("topic_defaults.retention.ms")),
            ("WEIR_TOPIC_DEFAULTS_MIN_INSYNC_REPLICAS", Some("topic_defaults.min.insync.replicas")),
            ("WEIR_TOPIC_DEFAULTS_RETENTION.MS", Some("topic_defaults.retention.ms")),
            ("WEIR_MIRROR_0_PREFIX", Some("mirror.0.prefix")),
            ("WEIR_MIRROR_12_BYTES_PER_SECOND", Some("mirror.12.bytes_per_second")),
            ("WEIR_MIRROR", Some("mirror")),
            ("WEIR_AUTH_PASSWORD_FILE", Some("auth.password_file")),
            ("WEIR_PASSWORD_FILE", None),
            ("WEIR_MQTT_RULE_0_FILTER", Some("mqtt.rule.0.filter")),
            ("WEIR_MQTT_SOURCE_1_CLIENT_ID", Some("mqtt.source.1.client_id")),
            ("WEIR_MQTT_DEFAULT_TOPIC", Some("mqtt.default_topic")),
            ("WEIR_SINK_0_BATCH_BYTES", Some("sink.0.batch_bytes")),
            ("WEIR_SINK_1_HEADER_X_API_KEY", Some("sink.1.header.x-api-key")),
            ("WEIR_SINK_TOKEN", None),
            ("WEIR_FLEET_NAME", Some("fleet.name")),
            ("WEIR_FLEET_LABELS_PUMP_TYPE", Some("fleet.labels.pump_type")),
            ("WEIR_LOG", None),
            ("WEIR_HTTP", None),
            ("WEIR_SERVICE_HOST", None),
            ("HOME", None),
        ] {
            assert_eq!(key(name).as_deref(), wanted, "{name}");
        }
    }

    #[test]
    fn service_variables_are_not_settings() {
        for (name, text) in [
            ("WEIR_KAFKA_SERVICE_HOST", "10.43.0.5"),
            ("WEIR_KAFKA_SERVICE_PORT", "9092"),
            ("WEIR_KAFKA_SERVICE_PORT_PLAIN", "9092"),
            ("WEIR_MQTT_PORT", "tcp://10.43.0.5:1883"),
            ("WEIR_MQTT_PORT_1883_TCP", "tcp://10.43.0.5:1883"),
            ("WEIR_MQTT_PORT_1883_TCP_PROTO", "tcp"),
            ("WEIR_MQTT_PORT_1883_TCP_PORT", "1883"),
            ("WEIR_HTTP_PORT_53_UDP_ADDR", "10.43.0.5"),
            ("WEIR_KAFKA_NAME", "/site/weir-kafka"),
            ("WEIR_KAFKA_ENV_PATH", "/bin"),
        ] {
            assert!(is_of_a_service(name, text), "{name}");
        }
        for (name, text) in [("WEIR_KAFKA_LISTEN", ":9092"), ("WEIR_KAFKA_PORT", "9092")] {
            assert!(!is_of_a_service(name, text), "{name}");
        }
        let mut values = Table::new();
        let environment = [("WEIR_NODE_ID", "7\r"), ("WEIR_NODE_SERVICE_HOST", "10.43.0.5")];
        let environment = environment.map(|(name, text)| (name.to_string(), text.to_string()));
        set_all(&mut values, environment.into_iter()).unwrap();
        assert!(format!("{values:?}").contains("Raw(\"7\")"), "{values:?}");
        assert!(!format!("{values:?}").contains("service"), "{values:?}");
    }
}
