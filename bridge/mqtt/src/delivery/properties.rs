//! Turns the headers of a record into the MQTT 5 properties of a PUBLISH.
//!
//! A Kafka client may write any header, any number of times, and the packet must still be well
//! formed. A header that cannot be the property it names is passed on as a user property, and one
//! that is not valid text is omitted.

use weir_client::headers;
use weir_packet::{property, put_text};

/// Collects the properties of one record.
pub(super) struct StoredProperties<'a> {
    expiry: Option<u32>,
    /// One bit for each property identifier in `out`. Only user properties may repeat (MQTT 5.0,
    /// 3.3.2.3).
    present: u64,
    out: &'a mut Vec<u8>,
}

impl<'a> StoredProperties<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> StoredProperties<'a> {
        out.clear();
        StoredProperties { expiry: None, present: 0, out }
    }

    pub fn add(&mut self, name: &str, value: &[u8]) {
        let text = std::str::from_utf8(value).ok().filter(|text| !text.contains('\0'));
        let seconds = || text?.parse::<u32>().ok();
        match name {
            headers::EXPIRY if self.expiry.is_none() && seconds().is_some() => {
                self.expiry = seconds();
            }
            headers::PAYLOAD_FORMAT if self.is_first(property::PAYLOAD_FORMAT) => {
                self.out.extend_from_slice(&[property::PAYLOAD_FORMAT, 1]);
            }
            headers::CORRELATION_DATA if self.is_first(property::CORRELATION_DATA) => {
                put_binary(property::CORRELATION_DATA, value, self.out);
            }
            headers::CONTENT_TYPE if text.is_some() && self.is_first(property::CONTENT_TYPE) => {
                put_binary(property::CONTENT_TYPE, value, self.out);
            }
            headers::RESPONSE_TOPIC
                if text.is_some_and(is_topic_name) && self.is_first(property::RESPONSE_TOPIC) =>
            {
                put_binary(property::RESPONSE_TOPIC, value, self.out);
            }
            _ => {
                if let Some(text) = text.filter(|_| !name.contains('\0')) {
                    put_pair(headers::to_property(name), text, self.out);
                }
            }
        }
    }

    /// Returns the Message Expiry Interval and the other properties.
    pub fn finish(self) -> (Option<u32>, &'a [u8]) {
        (self.expiry, self.out)
    }

    /// Notes that a property is present, and returns whether it was missing before.
    fn is_first(&mut self, id: u8) -> bool {
        let is_first = self.present & 1 << id == 0;
        self.present |= 1 << id;
        is_first
    }
}

/// Whether a PUBLISH may carry this topic (MQTT-3.3.2-2, MQTT-4.7.3-1 to -3).
pub(super) fn is_topic_name(topic: &str) -> bool {
    (1..=usize::from(u16::MAX)).contains(&topic.len())
        && !topic.bytes().any(|byte| matches!(byte, b'+' | b'#' | 0))
}

/// Appends a property whose value has a two-byte length, unless the value is too long for that.
pub(super) fn put_binary(id: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if let Ok(len) = u16::try_from(bytes.len()) {
        out.push(id);
        out.extend_from_slice(&len.to_be_bytes());
        out.extend_from_slice(bytes);
    }
}

/// Appends a user property, unless its name or value is too long.
pub(super) fn put_pair(name: &str, value: &str, out: &mut Vec<u8>) {
    if name.len().max(value.len()) <= usize::from(u16::MAX) {
        out.push(property::USER);
        put_text(name, out);
        put_text(value, out);
    }
}
