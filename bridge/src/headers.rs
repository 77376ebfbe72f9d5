//! The names of the record headers that gateways write.
//!
//! Names that start with `mqtt.` or `weir.` are reserved, so that a device cannot forge a header
//! that Weir or a consumer trusts. A user property with such a name is stored with the prefix
//! [`PROPERTY`], and subscribers receive it under its original name. Kafka clients may write any
//! header; the leader marks their batches instead ([`weir_core::batch::Header::is_external`]).

use std::borrow::Cow;

pub(crate) const TOPIC: &str = "mqtt.topic";
pub(crate) const CLIENT_ID: &str = "mqtt.client_id";
pub(crate) const QOS: &str = "mqtt.qos";

/// The user that the publisher logged in as. Absent for anonymous clients and for sources.
pub(crate) const USER: &str = "mqtt.user";

/// Flags of the PUBLISH, present only when set.
pub(crate) const RETAIN: &str = "mqtt.retain";
pub(crate) const DUP: &str = "mqtt.dup";

/// MQTT 5 properties.
pub(crate) const EXPIRY: &str = "mqtt.expiry";
pub(crate) const PAYLOAD_FORMAT: &str = "mqtt.payload_format";
pub(crate) const CONTENT_TYPE: &str = "mqtt.content_type";
pub(crate) const RESPONSE_TOPIC: &str = "mqtt.response_topic";
pub(crate) const CORRELATION_DATA: &str = "mqtt.correlation_data";

/// The prefix of a user property whose own name is reserved.
pub(crate) const PROPERTY: &str = "mqtt.property.";

/// Identifies a QoS 2 publish of a session that is stored.
pub(crate) const EXCHANGE: &str = "mqtt.exchange";

/// Of a retained message that is a copy of a record: which one's. So each gateway knows how far
/// those are retained that another one copies.
pub(crate) const DOWNLINK_FROM: &str = "mqtt.downlink_from";

/// Of a session's record: its epoch, that a gateway claims it, and to which one it is given.
pub(crate) const SESSION_EPOCH: &str = "mqtt.session_epoch";
pub(crate) const SESSION_CLAIMED: &str = "mqtt.session_claimed";
pub(crate) const SESSION_GIVEN: &str = "mqtt.session_given";

/// Of an empty record: the client is connected there, with a session that has no record. The value
/// is its user.
pub(crate) const CLIENT_HERE: &str = "mqtt.client_here";

/// Returns the name of the header that stores a user property.
pub(crate) fn of_property(name: &str) -> Cow<'_, str> {
    if is_reserved(name) { format!("{PROPERTY}{name}").into() } else { name.into() }
}

/// Returns the name of the user property that a header becomes. Reverses [`of_property`].
pub(crate) fn to_property(name: &str) -> &str {
    name.strip_prefix(PROPERTY).filter(|name| is_reserved(name)).unwrap_or(name)
}

/// Whether a header is one that the gateway wrote about a publish, rather than a user property.
pub(crate) fn is_metadata(name: &str) -> bool {
    name.starts_with("mqtt.") && !name.starts_with(PROPERTY)
}

fn is_reserved(name: &str) -> bool {
    name.starts_with("mqtt.") || name.starts_with("weir.")
}
