//! Builds the records of a publish, whose headers hold its MQTT metadata.

use crate::delivery::Message;
use crate::encoding::Header;
use crate::ingest::Record;
use std::borrow::Cow;
use weir_client::headers;
use weir_client::headers::LEFT_OUT;
use weir_packet::{Incoming, Properties, Publish, Value, property};

/// Passes a message on as if a client had published it with the retain flag.
pub(crate) fn with_publish<T>(message: &Message, then: impl FnOnce(&Incoming) -> T) -> T {
    let mut properties = message.properties.to_vec();
    if let Some(seconds) = message.expiry {
        properties.push(property::MESSAGE_EXPIRY_INTERVAL);
        properties.extend(seconds.to_be_bytes());
    }
    let Message { qos, topic, payload, .. } = *message;
    let properties = Properties::new(&properties);
    let publish = &Publish { qos, retain: true, topic, properties, payload, ..Publish::default() };
    then(&Incoming { client_id: message.publisher, user: None, topic, publish })
}

/// Builds the record of a retained message or of its certificate, whose `topic` is the key.
/// `copied` is a header that identifies the record that it comes from.
pub(crate) fn retained_record(
    (topic, message): (&str, &Incoming),
    copied: Option<(&str, &str)>,
    timestamp: i64,
    push: impl FnOnce(&Record),
) {
    let publish = message.publish;
    let is_there = !publish.payload.is_empty() && publish.left_out.is_none();
    with_headers(message, copied, |headers| {
        let value = is_there.then_some(publish.payload);
        push(&Record { timestamp, key: topic.as_bytes(), value, headers });
    });
}

/// Builds a record's headers: its origin, its MQTT metadata, then the user properties. False and
/// absent values are omitted, so `mqtt.retain` and `mqtt.dup` appear only when set.
pub(crate) fn with_headers(
    message: &Incoming,
    identity: Option<(&str, &str)>,
    push: impl FnOnce(&[Header]),
) {
    let publish = message.publish;
    let qos = [b'0' + publish.qos];
    let mut fixed: [Header; 8] = [("", None); 8];
    let left_out = publish.left_out.map(|bytes| bytes.to_string());
    let mut count = 0;
    let mut add = |name, value| {
        fixed[count] = (name, Some(value));
        count += 1;
    };
    add(headers::TOPIC, message.topic.as_bytes());
    add(headers::CLIENT_ID, message.client_id.as_bytes());
    add(headers::QOS, &qos);
    if let Some(user) = message.user {
        add(headers::USER, user.as_bytes());
    }
    if publish.retain {
        add(headers::RETAIN, b"1");
    }
    if publish.dup {
        add(headers::DUP, b"1");
    }
    if let Some((name, identity)) = identity {
        add(name, identity.as_bytes());
    }
    if let Some(left_out) = &left_out {
        add(LEFT_OUT, left_out.as_bytes());
    }
    if publish.properties.is_empty() {
        return push(&fixed[..count]);
    }
    let mut all = fixed[..count].to_vec();
    let expiry = publish.properties.number(property::MESSAGE_EXPIRY_INTERVAL);
    let expiry = expiry.map(|seconds| seconds.to_string());
    if let Some(expiry) = &expiry {
        all.push((headers::EXPIRY, Some(expiry.as_bytes())));
    }
    let properties: Vec<_> = publish.properties.iter().filter_map(property_header).collect();
    all.extend(properties.iter().map(|(name, value)| (&**name, Some(*value))));
    push(&all);
}

/// Returns the header that stores a property, if the property is forwarded to subscribers.
fn property_header((id, value): (u8, Value<'_>)) -> Option<(Cow<'_, str>, &[u8])> {
    let (name, value): (&str, &[u8]) = match (id, value) {
        (property::PAYLOAD_FORMAT, Value::Number(1)) => (headers::PAYLOAD_FORMAT, b"1"),
        (property::CONTENT_TYPE, Value::Text(text)) => (headers::CONTENT_TYPE, text.as_bytes()),
        (property::RESPONSE_TOPIC, Value::Text(text)) => (headers::RESPONSE_TOPIC, text.as_bytes()),
        (property::CORRELATION_DATA, Value::Binary(data)) => (headers::CORRELATION_DATA, data),
        (_, Value::Pair(name, value)) => {
            return Some((headers::of_property(name), value.as_bytes()));
        }
        _ => return None,
    };
    Some((name.into(), value))
}
