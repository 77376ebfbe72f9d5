//! MQTT topics that are reserved for the broker.

use super::sparkplug::is_certificate;

/// Whether a topic or filter lies under `$SYS`, where the gateway publishes its statistics.
pub fn is_sys(topic: &str) -> bool {
    topic.strip_prefix("$SYS").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether only the gateway may publish to a topic. Client messages elsewhere under `$SYS` are
/// stored but not delivered, as in the first release.
pub fn is_reserved(topic: &str) -> bool {
    if !topic.starts_with('$') {
        return false;
    }
    let below = topic.strip_prefix("$SYS/broker");
    topic == "$SYS"
        || below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        || is_certificate(topic)
}

/// Whether subscribers get only the gateway's own messages on a topic. Another broker's are stored
/// as records, but not delivered.
pub fn is_gateways(topic: &str) -> bool {
    is_sys(topic) || is_certificate(topic)
}
