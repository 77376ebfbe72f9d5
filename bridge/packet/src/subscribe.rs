//! The packets of subscribers: checks and reads filters with their options, and reads the
//! acknowledgements that [`super::validate`] has checked.

use super::fields::{Allowed, Fields, property};
use super::{MqttError, Packet, Version};

/// A topic filter with its subscription options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub path: String,
    pub qos: u8,
    pub no_local: bool,
    pub as_published: bool,
    pub retained: RetainHandling,
    /// Subscription Identifier to send with each message, or 0 if there is none.
    pub identifier: u32,
}

/// Selects when a subscription receives retained messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetainHandling {
    #[default]
    Always,
    IfNew,
    Never,
}

/// An acknowledgement of a message that this side has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub what: Acknowledged,
    pub packet_identifier: u16,
    /// The client rejected the message.
    pub rejected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledged {
    /// PUBACK.
    Once,
    /// PUBREC.
    Received,
    /// PUBCOMP.
    Completed,
}

const SUBSCRIBE: Allowed = Allowed::new(&[11, 38]);
const UNSUBSCRIBE: Allowed = Allowed::new(&[38]);

pub fn acknowledgement(first: u8, body: &[u8]) -> Result<Acknowledgement, MqttError> {
    let mut fields = Fields(body);
    let what = match first >> 4 {
        4 => Acknowledged::Once,
        5 => Acknowledged::Received,
        _ => Acknowledged::Completed,
    };
    let packet_identifier = fields.packet_identifier()?;
    let rejected = fields.u8().is_ok_and(|reason| reason >= 0x80);
    Ok(Acknowledgement { what, packet_identifier, rejected })
}

pub(super) fn subscribe(version: Version, body: &[u8]) -> Result<Packet, MqttError> {
    let mut fields = Fields(body);
    let packet_identifier = fields.packet_identifier()?;
    let identifier = match version {
        Version::V5 => fields.properties(SUBSCRIBE)?.number(property::SUBSCRIPTION_IDENTIFIER),
        _ => None,
    };
    at_least_one(version, &fields)?;
    let mut filters = Vec::new();
    while !fields.0.is_empty() {
        let path = topic_filter(&mut fields)?;
        // MQTT 3.1 ignores all options but the QoS.
        let options = fields.u8()? & if version == Version::V3 { 3 } else { 0xff };
        let reserved = if version == Version::V5 { 0xc0 } else { 0xfc };
        if options & reserved != 0 || options & 3 == 3 {
            return Err(MqttError::malformed("the subscription options are invalid"));
        }
        if options & 0x30 == 0x30 {
            return Err(MqttError::protocol("a retain handling option is 3"));
        }
        if options & 4 != 0 && path.starts_with("$share/") {
            return Err(MqttError::protocol("No Local is set on a shared subscription"));
        }
        filters.push(Filter {
            path,
            qos: options & 3,
            no_local: options & 4 != 0,
            as_published: options & 8 != 0,
            retained: match (options >> 4) & 3 {
                0 => RetainHandling::Always,
                1 => RetainHandling::IfNew,
                _ => RetainHandling::Never,
            },
            identifier: identifier.unwrap_or(0),
        });
    }
    Ok(Packet::Subscribe { packet_identifier, filters })
}

pub(super) fn unsubscribe(version: Version, body: &[u8]) -> Result<Packet, MqttError> {
    let mut fields = Fields(body);
    let packet_identifier = fields.packet_identifier()?;
    if version == Version::V5 {
        fields.properties(UNSUBSCRIBE)?;
    }
    at_least_one(version, &fields)?;
    let mut filters = Vec::new();
    while !fields.0.is_empty() {
        filters.push(topic_filter(&mut fields)?);
    }
    Ok(Packet::Unsubscribe { packet_identifier, filters })
}

fn at_least_one(version: Version, fields: &Fields) -> Result<(), MqttError> {
    if version != Version::V3 && fields.0.is_empty() {
        return Err(MqttError::protocol("a packet without a topic filter"));
    }
    Ok(())
}

/// Reads a filter: `#` only at the end, `+` and `#` only as a whole level (MQTT-4.7.1).
fn topic_filter(fields: &mut Fields) -> Result<String, MqttError> {
    match fields.string()? {
        filter if weir_net::filter_is_valid(filter) => Ok(filter.into()),
        _ => Err(MqttError::malformed("a topic filter is invalid")),
    }
}
