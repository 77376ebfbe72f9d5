//! The packets of subscribers, after [`super::validate`]: filters with their options, and
//! acknowledgements of messages.

use super::fields::{Allowed, Fields, property};
use super::{MqttError, Packet, Version, validate};

/// A topic filter with its subscription options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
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
pub(crate) enum RetainHandling {
    #[default]
    Always,
    IfNew,
    Never,
}

/// An acknowledgement of a message that this side has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub what: Acknowledged,
    pub packet_identifier: u16,
    /// The client rejected the message.
    pub rejected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledged {
    /// PUBACK.
    Once,
    /// PUBREC.
    Received,
    /// PUBCOMP.
    Completed,
}

const ANY: Allowed = Allowed::new(&[11, 31, 38]);

pub(crate) fn acknowledgement(first: u8, body: &[u8]) -> Result<Acknowledgement, MqttError> {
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
        Version::V5 => fields.properties(ANY)?.number(property::SUBSCRIPTION_IDENTIFIER),
        _ => None,
    };
    let mut filters = Vec::new();
    while !fields.0.is_empty() {
        let path = fields.string()?.to_string();
        let options = validate::subscription_options(version, fields.u8()?);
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
        fields.properties(ANY)?;
    }
    let mut filters = Vec::new();
    while !fields.0.is_empty() {
        filters.push(fields.string()?.to_string());
    }
    Ok(Packet::Unsubscribe { packet_identifier, filters })
}
