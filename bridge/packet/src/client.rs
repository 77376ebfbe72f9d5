//! The client side of MQTT, for connections to other brokers: encodes requests, decodes responses.

use super::codec::{head, write_packet};
use super::fields::{Allowed, Fields, Properties, property, put_text};
use super::validate::BRIDGE_BIT;
use super::{MqttError, Version};

/// The contents of a CONNECT.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    pub version: Version,
    pub client_id: &'a str,
    /// Whether the session ends with the connection. Otherwise it never expires.
    pub is_clean: bool,
    pub will: Option<StateMessage<'a>>,
    /// Seconds; 0: none.
    pub keep_alive: u16,
    /// Sets Mosquitto's bridge bit, which asks an MQTT 3.1.1 broker not to echo messages.
    pub is_bridge: bool,
    /// Maximum number of unacknowledged messages that an MQTT 5 broker may send.
    pub receive_maximum: u16,
    /// If it is empty, the password is not sent either.
    pub username: &'a str,
    pub password: &'a str,
}

/// The message that says whether a source is connected: 1, or 0 as its will.
#[derive(Clone, Copy, Debug)]
pub struct StateMessage<'a> {
    pub topic: &'a str,
    pub qos: u8,
    pub retain: bool,
}

/// A packet from a broker, other than a PUBLISH or its acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerPacket<'a> {
    /// Reason 0 accepts the connection.
    Connack {
        session_present: bool,
        reason: u8,
        limits: Limits,
    },
    Suback {
        packet_identifier: u16,
        reasons: &'a [u8],
    },
    Unsuback {
        packet_identifier: u16,
    },
    Pingresp,
    Disconnect {
        reason: u8,
    },
}

/// The limits that a broker announces in its CONNACK (MQTT 5, 3.2.2.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub receive_maximum: u16,
    pub qos_max: u8,
    pub retains: bool,
    pub packet_bytes_max: u32,
    /// Seconds; 0 if the broker demands none.
    pub keep_alive: u16,
}

impl Limits {
    fn new(properties: Properties) -> Limits {
        const SERVER_KEEP_ALIVE: u8 = 19;
        const MAXIMUM_QOS: u8 = 36;
        const RETAIN_AVAILABLE: u8 = 37;
        const MAXIMUM_PACKET_SIZE: u8 = 39;
        let number = |id| properties.number(id);
        Limits {
            receive_maximum: number(property::RECEIVE_MAXIMUM).map_or(u16::MAX, |it| it as u16),
            qos_max: number(MAXIMUM_QOS).map_or(2, |qos| qos as u8),
            retains: number(RETAIN_AVAILABLE) != Some(0),
            packet_bytes_max: number(MAXIMUM_PACKET_SIZE).unwrap_or(u32::MAX),
            keep_alive: number(SERVER_KEEP_ALIVE).map_or(0, |seconds| seconds as u16),
        }
    }
}

const CONNACK: Allowed =
    Allowed::new(&[17, 18, 19, 21, 22, 26, 28, 31, 33, 34, 36, 37, 38, 39, 40, 41, 42]);
const ACK: Allowed = Allowed::new(&[31, 38]);
const DISCONNECT: Allowed = Allowed::new(&[17, 28, 31, 38]);

/// Writes a CONNECT.
///
/// It sets no Maximum Packet Size, because an MQTT 5 broker would silently drop larger messages.
pub fn connect(login: &Login, out: &mut Vec<u8>) {
    const SESSION_EXPIRY_INTERVAL: u8 = 17;
    let v5 = login.version == Version::V5;
    let has_username = !login.username.is_empty();
    let has_password = has_username && !login.password.is_empty();
    let level = match v5 {
        true => 5,
        false if login.is_bridge => 4 | BRIDGE_BIT,
        false => 4,
    };
    let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', level];
    let will = login.will.map_or(0, |will| u8::from(will.retain) << 5 | will.qos << 3 | 1 << 2);
    let flags = u8::from(has_username) << 7 | u8::from(has_password) << 6;
    body.push(flags | will | u8::from(login.is_clean) << 1);
    body.extend_from_slice(&login.keep_alive.to_be_bytes());
    if v5 {
        body.extend_from_slice(&[8, SESSION_EXPIRY_INTERVAL]);
        body.extend_from_slice(&if login.is_clean { 0 } else { u32::MAX }.to_be_bytes());
        body.push(property::RECEIVE_MAXIMUM);
        body.extend_from_slice(&login.receive_maximum.to_be_bytes());
    }
    put_text(login.client_id, &mut body);
    if let Some(will) = login.will {
        body.extend(v5.then_some(0));
        put_text(will.topic, &mut body);
        put_text("0", &mut body);
    }
    if has_username {
        put_text(login.username, &mut body);
    }
    if has_password {
        put_text(login.password, &mut body);
    }
    write_packet(0x10, &body, out);
}

/// Writes the PUBLISH that says that a source is connected.
pub fn announce(version: Version, state: StateMessage, identifier: u16, out: &mut Vec<u8>) {
    let mut body = Vec::new();
    put_text(state.topic, &mut body);
    if state.qos > 0 {
        body.extend_from_slice(&identifier.to_be_bytes());
    }
    body.extend((version == Version::V5).then_some(0));
    body.push(b'1');
    write_packet(0x30 | state.qos << 1 | u8::from(state.retain), &body, out);
}

/// Writes a SUBSCRIBE for one filter. An MQTT 5 broker is asked not to echo this client's messages,
/// and to keep the retain flag of live ones.
pub fn subscribe(version: Version, identifier: u16, filter: &str, qos: u8, out: &mut Vec<u8>) {
    const NO_LOCAL: u8 = 1 << 2;
    const AS_PUBLISHED: u8 = 1 << 3;
    let mut body = head(version, identifier);
    put_text(filter, &mut body);
    // No Local on a shared subscription is a protocol error (MQTT-3.8.3-4).
    let no_local = if filter.starts_with("$share/") { 0 } else { NO_LOCAL };
    let options = no_local | AS_PUBLISHED;
    body.push(if version == Version::V5 { qos | options } else { qos });
    write_packet(0x82, &body, out);
}

pub fn unsubscribe(version: Version, identifier: u16, filter: &str, out: &mut Vec<u8>) {
    let mut body = head(version, identifier);
    put_text(filter, &mut body);
    write_packet(0xa2, &body, out);
}

pub fn pingreq(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0xc0, 0]);
}

/// Writes a DISCONNECT that leaves the session at the broker.
pub fn leave(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0xe0, 0]);
}

impl<'a> BrokerPacket<'a> {
    /// Reads the packet whose first byte is `first`; `body` follows the fixed header.
    pub fn parse(
        version: Version,
        first: u8,
        body: &'a [u8],
    ) -> Result<BrokerPacket<'a>, MqttError> {
        let (v5, mut fields) = (version == Version::V5, Fields(body));
        Ok(match first {
            0x20 => {
                let (flags, reason) = (fields.u8()?, fields.u8()?);
                let properties = match v5 && !fields.0.is_empty() {
                    true => fields.properties(CONNACK)?,
                    false => Properties::default(),
                };
                let limits = Limits::new(properties);
                BrokerPacket::Connack { session_present: flags & 1 != 0, reason, limits }
            }
            0x90 => {
                let packet_identifier = fields.packet_identifier()?;
                if v5 {
                    fields.properties(ACK)?;
                }
                BrokerPacket::Suback { packet_identifier, reasons: fields.0 }
            }
            0xb0 => BrokerPacket::Unsuback { packet_identifier: fields.packet_identifier()? },
            0xd0 => BrokerPacket::Pingresp,
            0xe0 if v5 => {
                let reason = if fields.0.is_empty() { 0 } else { fields.u8()? };
                if !fields.0.is_empty() {
                    fields.properties(DISCONNECT)?;
                }
                BrokerPacket::Disconnect { reason }
            }
            _ => return Err(MqttError::protocol("a packet that no broker sends to a subscriber")),
        })
    }
}

/// Names a reason code of MQTT 5 (section 2.4).
pub fn describe(reason: u8) -> String {
    let name = match reason {
        0x87 => "not authorized",
        0x8b => "server shutting down",
        0x8d => "keep-alive timeout",
        0x8e => "session taken over",
        0x8f => "topic filter invalid",
        0x90 => "topic name invalid",
        0x95 => "packet too large",
        0x96 => "message rate too high",
        0x97 => "quota exceeded",
        0x99 => "payload format invalid",
        0x9a => "retain not supported",
        _ => return format!("reason {reason:#04x}"),
    };
    format!("{name} (reason {reason:#04x})")
}
