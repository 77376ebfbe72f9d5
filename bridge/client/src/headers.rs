//! The names of the record headers that gateways write.
//!
//! Names that start with `mqtt.` or `weir.` are reserved, so that a device cannot forge a header
//! that Weir or a consumer trusts. A user property with such a name is stored with the prefix
//! [`PROPERTY`], and subscribers receive it under its original name.
//!
//! Kafka clients may write almost any header. [`is_trusted`] decides which ones Weir acts on:
//!
//! | header | trusted from | because the leader |
//! |---|---|---|
//! | `weir.command` | the downward mirror | rejects it in a client's uncompressed batch |
//! | any other reserved one | the MQTT broker and queries | marks a client's batch as external |
//!
//! A client's `weir.query.past` and `weir.retirement` pass too. They only keep its own record from
//! being acted on.

use std::borrow::Cow;
use weir_protocol::batch::{Codec, Header};
use weir_protocol::types::COMMAND_HEADER;

pub const TOPIC: &str = "mqtt.topic";
pub const CLIENT_ID: &str = "mqtt.client_id";
pub const QOS: &str = "mqtt.qos";

/// The user that the publisher logged in as. Absent for anonymous clients and for sources.
pub const USER: &str = "mqtt.user";

/// Flags of the PUBLISH, present only when set.
pub const RETAIN: &str = "mqtt.retain";
pub const DUP: &str = "mqtt.dup";

/// MQTT 5 properties.
pub const EXPIRY: &str = "mqtt.expiry";
pub const PAYLOAD_FORMAT: &str = "mqtt.payload_format";
pub const CONTENT_TYPE: &str = "mqtt.content_type";
pub const RESPONSE_TOPIC: &str = "mqtt.response_topic";
pub const CORRELATION_DATA: &str = "mqtt.correlation_data";

/// The prefix of a user property whose own name is reserved.
pub const PROPERTY: &str = "mqtt.property.";

/// Marks a value that a rule has encoded with a schema. It holds the value's hash, which shows
/// whether an application has kept the headers and replaced the value.
pub const ENCODED: &str = "mqtt.encoded";

/// The payload as it was published, if the value is [`ENCODED`].
pub const ORIGINAL: &str = "mqtt.original";

/// Headers that describe a payload, and their names in a record whose value is [`ENCODED`].
/// Confluent's deserializers prefer the schema in `__value_schema_id` to the one in the value
/// (`dual_schema_id_deserializer` in confluent-kafka), so a device must not set it.
const OF_ORIGINAL: [(&str, &str); 3] = [
    (PAYLOAD_FORMAT, "mqtt.original.payload_format"),
    (CONTENT_TYPE, "mqtt.original.content_type"),
    ("__value_schema_id", "mqtt.original.value_schema_id"),
];

/// The size of a payload that was too large to be stored. The value is then empty.
pub const LEFT_OUT: &str = "mqtt.left_out_bytes";

/// The reason why a message is in a dead-letter topic.
pub const DEAD_LETTER_REASON: &str = "mqtt.dead_letter_reason";

/// In the retained copy of a dead letter, and in a Sparkplug certificate: the topic that has its
/// record, for ACLs.
pub const STORED_IN: &str = "mqtt.stored_in";

/// Identifies a QoS 2 publish of a session that is stored.
pub const EXCHANGE: &str = "mqtt.exchange";

/// On a retained message that is a copy of a record: the position of that record. It tells each
/// gateway how far another one has copied.
pub const DOWNLINK_FROM: &str = "mqtt.downlink_from";

/// On a site's entry for a command: the true time, which not every gateway may know.
pub const TRUE_TIME: &str = "mqtt.true_time";

/// On a session record: its epoch, a gateway's claim to it, and the gateway that it is handed to.
pub const SESSION_EPOCH: &str = "mqtt.session_epoch";
pub const SESSION_CLAIMED: &str = "mqtt.session_claimed";
pub const SESSION_GIVEN: &str = "mqtt.session_given";

/// On an empty record: the client is connected to that gateway, with a session that is not stored.
/// The value is its user name.
pub const CLIENT_HERE: &str = "mqtt.client_here";
/// When a session's client was last heard, by the site's clock. It is stored only if a gateway that
/// is cut off may serve that client too.
pub const SESSION_SEEN: &str = "mqtt.session_seen";
/// Marks a subscriber that was online during such a cut. The header has no value.
pub const SESSION_ONLINE: &str = "mqtt.session_online";
/// The messages that a session must not get because of such a cut.
pub const SESSION_EXCLUDES: &str = "mqtt.session_excludes";

/// Marks a record that a gateway stored while it was cut off from its site, and merged later.
pub const MERGED: &str = "mqtt.merged";
/// Marks the result of an alarm that was over when it became known. Nothing may act on it.
pub const PAST: &str = "weir.query.past";
/// On a result that replaces the earlier ones of its key and window: the window's start, in
/// milliseconds.
pub const WINDOW: &str = "weir.query.window";
/// In a merged entry of the delivery log: the offset below which the merge had read that log.
pub const MERGE_READ_TO: &str = "mqtt.merge_read_to";
/// In the local store: the topic that a record belongs to.
pub const LOCAL_TO: &str = "mqtt.local_to";
/// In the local store: the [`Dating`](crate::Dating) of a reading or of an alarm's command.
pub const LOCAL_CLOCK: &str = "mqtt.local_clock";
/// In the local store: the shared subscriptions that have received a message.
pub const LOCAL_GROUPS: &str = "mqtt.local_groups";

/// On a record without a value: it retires a sensor, and is not for any device or sink.
pub const RETIREMENT: &str = "weir.retirement";

/// Whether the gateway has written a reserved header of a record in this batch.
pub fn is_trusted(name: &str, batch: &Header) -> bool {
    match name {
        // The leader does not look into compressed batches, and the mirror writes none.
        COMMAND_HEADER => batch.codec() == Some(Codec::None),
        _ => !batch.is_external(),
    }
}

/// Returns the name of the header that stores a user property.
pub fn of_property(name: &str) -> Cow<'_, str> {
    if is_reserved(name) { format!("{PROPERTY}{name}").into() } else { name.into() }
}

/// Returns the name of the user property that a header becomes. Reverses [`of_property`].
pub fn to_property(name: &str) -> &str {
    name.strip_prefix(PROPERTY).filter(|name| is_reserved(name)).unwrap_or(name)
}

/// Returns the name that a header has in a record whose value is [`ENCODED`].
pub fn of_original(name: &str) -> &str {
    OF_ORIGINAL.iter().find(|(plain, _)| *plain == name).map_or(name, |(_, renamed)| renamed)
}

/// Reverses [`of_original`].
pub fn to_original(name: &str) -> &str {
    OF_ORIGINAL.iter().find(|(_, renamed)| *renamed == name).map_or(name, |(plain, _)| plain)
}

/// Returns the name that a header has in a copy that the gateway makes of a record. The node trusts
/// the gateway's own batches, so a reserved name that a client wrote must not get into one.
pub fn of_copy(name: &str) -> Cow<'_, str> {
    if is_reserved(name) { format!("original.{name}").into() } else { name.into() }
}

/// Whether a header is one that the gateway wrote about a publish, rather than a user property.
pub fn is_metadata(name: &str) -> bool {
    name.starts_with("mqtt.") && !name.starts_with(PROPERTY)
}

fn is_reserved(name: &str) -> bool {
    name.starts_with("mqtt.") || name.starts_with("weir.")
}
