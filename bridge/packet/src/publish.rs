//! An incoming PUBLISH, checked and borrowed from the buffer that it was read into.

use super::fields::{Allowed, Fields, property};
use super::{MqttError, Properties, Version};

/// A PUBLISH packet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publish<'a> {
    pub dup: bool,
    /// 0, 1 or 2.
    pub qos: u8,
    pub retain: bool,
    /// Empty if an MQTT 5 client identifies the topic by `alias`.
    pub topic: &'a str,
    /// 0 with QoS 0.
    pub packet_identifier: u16,
    pub alias: Option<u16>,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
    /// Original size of a payload that was dropped as too large.
    pub left_out: Option<usize>,
}

/// Excludes the Subscription Identifier, which only a server may send (MQTT-3.3.4-6).
const ALLOWED: Allowed = Allowed::new(&[1, 2, 3, 8, 9, 35, 38]);

/// A PUBLISH with its sender and its resolved topic.
#[derive(Clone, Copy, Debug)]
pub struct Incoming<'a> {
    pub client_id: &'a str,
    /// The user that the client logged in as.
    pub user: Option<&'a str>,
    pub topic: &'a str,
    pub publish: &'a Publish<'a>,
}

impl<'a> Publish<'a> {
    /// Whether it clears the retained message of its topic (MQTT-3.3.1-10).
    pub fn clears_retained(&self) -> bool {
        self.retain && self.payload.is_empty() && self.left_out.is_none()
    }

    /// Reads the packet whose first byte is `first`; `body` follows the fixed header.
    pub fn parse(version: Version, first: u8, body: &'a [u8]) -> Result<Publish<'a>, MqttError> {
        let (dup, qos, retain) = (first & 8 != 0, (first >> 1) & 3, first & 1 != 0);
        if qos == 3 {
            return Err(MqttError::malformed("a PUBLISH has QoS 3"));
        }
        // MQTT 3.1 has no rule against the flag, which means nothing with QoS 0.
        let dup = dup && (qos > 0 || version != Version::V3);
        if dup && qos == 0 {
            return Err(MqttError::malformed("a PUBLISH with QoS 0 has the DUP flag set"));
        }
        let mut fields = Fields(body);
        let topic = fields.topic_name()?;
        let packet_identifier = if qos == 0 { 0 } else { fields.packet_identifier()? };
        let (mut properties, mut alias) = (Properties::default(), None);
        if version == Version::V5 {
            properties = fields.properties(ALLOWED)?;
            if !properties.is_empty() {
                alias = properties.number(property::TOPIC_ALIAS).map(|alias| alias as u16);
            }
        }
        if topic.is_empty() && alias.is_none() {
            return Err(match version {
                Version::V5 => MqttError::protocol("a topic name is empty and there is no alias"),
                _ => MqttError::malformed("a topic name is empty"),
            });
        }
        let payload = fields.0;
        Ok(Publish {
            dup,
            qos,
            retain,
            topic,
            packet_identifier,
            alias,
            properties,
            payload,
            left_out: None,
        })
    }
}
