//! Decodes and encodes packets of all MQTT versions. This is the only file that uses the MQTT
//! library.
//!
//! Short fixed-size responses are encoded directly, which avoids building a library value for each.

use super::fields::{property, put_text};
use super::subscribe::{self, Acknowledgement, Filter};
use super::{Framed, MqttError, Publish, frame, reason, validate};
use bytes::BytesMut;
use rumqttc::mqttbytes::v4;
use rumqttc::v5::mqttbytes::v5;
use std::fmt;
use weir_protocol::bytes::put_uvarint;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// 3.1, protocol level 3. Responses are those of 3.1.1, except for Session Present.
    V3,
    /// 3.1.1, protocol level 4.
    #[default]
    V4,
    /// 5.0.
    V5,
}

/// MQTT 3.1.1 has no Receive Maximum. Mosquitto's bridges accept 20 QoS 2 messages in flight, and
/// acknowledge but lose any more. As a broker, Mosquitto sends no more than 20 either.
const RECEIVE_MAXIMUM_V4: u16 = 20;

/// A validated packet other than PUBLISH.
#[derive(Clone, Debug, PartialEq)]
pub enum Packet {
    Connect(Box<Connect>),
    Acknowledgement(Acknowledgement),
    PubRel {
        packet_identifier: u16,
    },
    Subscribe {
        packet_identifier: u16,
        filters: Vec<Filter>,
    },
    Unsubscribe {
        packet_identifier: u16,
        filters: Vec<String>,
    },
    PingReq,
    Auth(Auth),
    Disconnect {
        /// In MQTT 5, any reason code but 0 (such as 0x04) causes the will to be published.
        with_will: bool,
        session_expiry: Option<u32>,
    },
}

/// A password, which may be any bytes. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Box<[u8]>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a password)")
    }
}

/// The contents of an AUTH packet, or the authentication properties of a CONNECT.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    pub reason: u8,
    pub method: Option<Box<str>>,
    pub data: Box<[u8]>,
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AUTH {:#04x} by {:?}", self.reason, self.method)
    }
}

/// The contents of a CONNECT.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Connect {
    pub version: Version,
    /// The client is another broker's bridge.
    pub is_bridge: bool,
    pub client_id: String,
    pub user: Option<Box<str>>,
    pub password: Option<Password>,
    pub clean_start: bool,
    /// Seconds; 0: none.
    pub keep_alive: u16,
    /// In seconds. `None` in 3.1.1, where a persistent session never expires.
    pub session_expiry: Option<u32>,
    /// Set if the client uses enhanced authentication instead of sending a password.
    pub auth: Option<Auth>,
    pub will: Option<Will>,
    /// Maximum number of unacknowledged messages that the client accepts.
    pub receive_maximum: u16,
    /// Size of the largest packet that the client accepts.
    pub packet_bytes_max: u32,
    /// Number of topic aliases that the client accepts.
    pub topic_alias_maximum: u16,
}

/// A will, stored as an encoded PUBLISH packet.
#[derive(Clone, Debug, PartialEq)]
pub struct Will {
    /// Protocol version of `packet`.
    pub version: Version,
    pub packet: Box<[u8]>,
    /// Will Delay Interval, in seconds.
    pub delay: u32,
}

impl Will {
    /// Parses the stored packet.
    pub fn publish(&self) -> Option<Publish<'_>> {
        let Ok(Framed::Complete { first, body, .. }) = frame(&self.packet, u32::MAX) else {
            return None;
        };
        Publish::parse(self.version, first, body).ok()
    }
}

/// The contents of a CONNACK that accepts a client.
#[derive(Clone, Debug, Default)]
pub struct Connack {
    pub session_present: bool,
    pub receive_maximum: u16,
    pub packet_bytes_max: u32,
    pub topic_alias_maximum: u16,
    /// Set if it differs from the interval that the client requested.
    pub session_expiry: Option<u32>,
    /// Server Keep Alive: seconds that replace the client's own keep-alive.
    pub keep_alive: Option<u16>,
    pub assigned_client_id: Option<String>,
    /// The method by which the client has logged in, and the server's last message.
    pub auth: Option<(&'static str, Vec<u8>)>,
}

/// Decodes a complete packet other than PUBLISH. `version` is `None` before CONNECT, in which case
/// the packet must be one. An error includes the version in which to respond.
pub fn decode(
    version: Option<Version>,
    first: u8,
    body: &[u8],
    packet: &[u8],
) -> Result<Packet, (Option<Version>, MqttError)> {
    match (version, first >> 4) {
        (None, 1) => {
            let silent = MqttError::new(0, "the first packet is not MQTT");
            // A client of an unsupported version most likely understands a 3.1.1 response, and
            // bridges try that version next.
            let version = validate::version(body)
                .ok_or((None, silent))?
                .map_err(|rejection| (Some(Version::V4), rejection))?;
            let read = || {
                let named = validate::connect(version, first, body)?;
                let mut renamed = Vec::with_capacity(packet.len());
                write_packet(0x10, &validate::renamed(version, body, &named), &mut renamed);
                let mut packet = library(version, &renamed)?;
                if let Packet::Connect(connect) = &mut packet {
                    connect.is_bridge = named.is_bridge;
                    connect.user = named.user.map(Box::from);
                    connect.password = named.password.map(|bytes| Password(bytes.into()));
                }
                Ok(packet)
            };
            read().map_err(|rejection| (Some(version), rejection))
        }
        (None, _) => Err((None, MqttError::protocol("the first packet is not a CONNECT"))),
        (Some(_), 1) => Err((version, MqttError::protocol("a second CONNECT"))),
        (Some(Version::V5), 14) if body.len() < 2 && first == 0xe0 => {
            // The protocol allows omitting the properties and the reason code, but the library does
            // not.
            let with_will = body.first().is_some_and(|reason| *reason != 0);
            Ok(Packet::Disconnect { with_will, session_expiry: None })
        }
        (Some(known), kind) => validate::packet(known, first, body)
            .and_then(|()| match kind {
                4 | 5 | 7 => subscribe::acknowledgement(first, body).map(Packet::Acknowledgement),
                8 => subscribe::subscribe(known, body),
                10 => subscribe::unsubscribe(known, body),
                15 => validate::auth(body).map(Packet::Auth),
                _ => library(known, packet),
            })
            .map_err(|rejection| (version, rejection)),
    }
}

/// Writes a packet with this first byte and body.
pub(super) fn write_packet(first: u8, body: &[u8], out: &mut Vec<u8>) {
    out.push(first);
    put_uvarint(out, body.len() as u32);
    out.extend_from_slice(body);
}

fn library(version: Version, packet: &[u8]) -> Result<Packet, MqttError> {
    let mut bytes = BytesMut::from(packet);
    let packet = match version {
        Version::V5 => v5::Packet::read(&mut bytes, None).ok().and_then(from_v5),
        _ => v4::Packet::read(&mut bytes, packet.len()).ok().and_then(|p| from_v4(version, p)),
    };
    packet.ok_or(MqttError::malformed("a packet is malformed for its protocol version"))
}

fn from_v4(version: Version, packet: v4::Packet) -> Option<Packet> {
    Some(match packet {
        v4::Packet::Connect(connect) => Packet::Connect(Box::new(Connect {
            version,
            client_id: connect.client_id,
            clean_start: connect.clean_session,
            keep_alive: connect.keep_alive,
            session_expiry: connect.clean_session.then_some(0),
            will: match connect.last_will {
                Some(will) => Some(will_v4(will)?),
                None => None,
            },
            receive_maximum: RECEIVE_MAXIMUM_V4,
            packet_bytes_max: u32::MAX,
            ..Connect::default()
        })),
        v4::Packet::PubRel(release) => Packet::PubRel { packet_identifier: release.pkid },
        v4::Packet::PingReq => Packet::PingReq,
        v4::Packet::Disconnect => Packet::Disconnect { with_will: false, session_expiry: None },
        _ => return None,
    })
}

fn from_v5(packet: v5::Packet) -> Option<Packet> {
    Some(match packet {
        v5::Packet::Connect(connect, will, _login) => {
            let properties = connect.properties.unwrap_or_default();
            let data = properties.authentication_data.as_deref().unwrap_or_default().into();
            let auth = properties.authentication_method.map(|method| Auth {
                reason: 0,
                method: Some(method.into()),
                data,
            });
            Packet::Connect(Box::new(Connect {
                version: Version::V5,
                client_id: connect.client_id,
                clean_start: connect.clean_start,
                keep_alive: connect.keep_alive,
                session_expiry: Some(properties.session_expiry_interval.unwrap_or(0)),
                auth,
                will: match will {
                    Some(will) => Some(will_v5(will)?),
                    None => None,
                },
                receive_maximum: properties.receive_maximum.unwrap_or(u16::MAX),
                packet_bytes_max: properties.max_packet_size.unwrap_or(u32::MAX),
                topic_alias_maximum: properties.topic_alias_max.unwrap_or(0),
                ..Connect::default()
            }))
        }
        v5::Packet::PubRel(release) => Packet::PubRel { packet_identifier: release.pkid },
        v5::Packet::PingReq(_) => Packet::PingReq,
        v5::Packet::Disconnect(disconnect) => Packet::Disconnect {
            with_will: disconnect.reason_code != v5::DisconnectReasonCode::NormalDisconnection,
            session_expiry: disconnect.properties.and_then(|p| p.session_expiry_interval),
        },
        _ => return None,
    })
}

fn will_v4(will: v4::LastWill) -> Option<Will> {
    let mut publish = v4::Publish::from_bytes(will.topic, will.qos, will.message);
    publish.retain = will.retain;
    // A will is never acknowledged, but the encoder requires a packet identifier.
    publish.pkid = 1;
    let mut packet = BytesMut::new();
    publish.write(&mut packet).ok()?;
    Some(Will { version: Version::V4, packet: packet.to_vec().into(), delay: 0 })
}

fn will_v5(will: v5::LastWill) -> Option<Will> {
    let properties = will.properties;
    let delay = properties.as_ref().and_then(|p| p.delay_interval).unwrap_or(0);
    let publish = v5::Publish {
        qos: will.qos,
        retain: will.retain,
        topic: will.topic,
        pkid: 1,
        payload: will.message,
        properties: properties.map(|p| v5::PublishProperties {
            payload_format_indicator: p.payload_format_indicator,
            message_expiry_interval: p.message_expiry_interval,
            response_topic: p.response_topic,
            correlation_data: p.correlation_data,
            user_properties: p.user_properties,
            content_type: p.content_type,
            ..v5::PublishProperties::default()
        }),
        ..v5::Publish::default()
    };
    let mut packet = BytesMut::new();
    publish.write(&mut packet).ok()?;
    Some(Will { version: Version::V5, packet: packet.to_vec().into(), delay })
}

/// Writes a CONNACK that accepts the client, or rejects it with the MQTT 5 reason code in `Err`.
/// 3.1.1 has only five return codes, and gets no CONNACK for other reasons.
pub fn connack(version: Version, result: Result<Connack, u8>, out: &mut Vec<u8>) {
    match (version, result) {
        (Version::V3 | Version::V4, Ok(connack)) => {
            let session_present = connack.session_present && version == Version::V4;
            out.extend_from_slice(&[0x20, 2, u8::from(session_present), 0]);
        }
        (Version::V3 | Version::V4, Err(reason)) => {
            let code = match reason {
                reason::UNSUPPORTED_PROTOCOL_VERSION => 1,
                reason::CLIENT_IDENTIFIER_NOT_VALID => 2,
                reason::SERVER_UNAVAILABLE | reason::QUOTA_EXCEEDED => 3,
                reason::BAD_USER_NAME_OR_PASSWORD => 4,
                reason::NOT_AUTHORIZED => 5,
                _ => return,
            };
            out.extend_from_slice(&[0x20, 2, 0, code]);
        }
        (Version::V5, Err(reason)) => out.extend_from_slice(&[0x20, 3, 0, reason, 0]),
        (Version::V5, Ok(connack)) => {
            let (method, data) = connack.auth.unzip();
            let packet = v5::ConnAck {
                session_present: connack.session_present,
                code: v5::ConnectReturnCode::Success,
                properties: Some(v5::ConnAckProperties {
                    session_expiry_interval: connack.session_expiry,
                    receive_max: Some(connack.receive_maximum),
                    max_qos: None,
                    retain_available: None,
                    max_packet_size: Some(connack.packet_bytes_max),
                    assigned_client_identifier: connack.assigned_client_id,
                    topic_alias_max: Some(connack.topic_alias_maximum),
                    reason_string: None,
                    user_properties: Vec::new(),
                    // A feature whose property is absent is available.
                    wildcard_subscription_available: None,
                    subscription_identifiers_available: None,
                    shared_subscription_available: None,
                    server_keep_alive: connack.keep_alive,
                    response_information: None,
                    server_reference: None,
                    authentication_method: method.map(String::from),
                    authentication_data: data.map(Into::into),
                }),
            };
            let mut bytes = BytesMut::new();
            packet.write(&mut bytes).expect("a CONNACK of ours is far below MQTT's largest packet");
            out.extend_from_slice(&bytes);
        }
    }
}

/// Writes an MQTT 5 AUTH packet.
pub fn auth(reason: u8, method: &str, data: &[u8], out: &mut Vec<u8>) {
    let mut properties = vec![property::AUTHENTICATION_METHOD];
    put_text(method, &mut properties);
    properties.push(property::AUTHENTICATION_DATA);
    let len = u16::try_from(data.len()).expect("a message of SCRAM is short");
    properties.extend_from_slice(&len.to_be_bytes());
    properties.extend_from_slice(data);
    let mut body = vec![reason];
    put_uvarint(&mut body, properties.len() as u32);
    body.extend(properties);
    write_packet(0xf0, &body, out);
}

/// Writes a PUBREL. A non-zero reason code is valid only in MQTT 5.
pub fn pubrel(packet_identifier: u16, reason: u8, out: &mut Vec<u8>) {
    response::write(0x62, packet_identifier, reason, out);
}

/// The responses to PUBLISH and PUBREL, identified by their first bytes.
pub mod response {
    pub const PUBACK: u8 = 0x40;
    pub const PUBREC: u8 = 0x50;
    pub const PUBCOMP: u8 = 0x70;

    /// Writes a PUBACK, PUBREC or PUBCOMP. A non-zero reason code is valid only in MQTT 5.
    pub fn write(first: u8, packet_identifier: u16, reason: u8, out: &mut Vec<u8>) {
        let [high, low] = packet_identifier.to_be_bytes();
        out.extend_from_slice(&[first, 2 + u8::from(reason != 0), high, low]);
        if reason != 0 {
            out.push(reason);
        }
    }
}

/// Writes a SUBACK.
pub fn suback(version: Version, identifier: u16, reasons: &[u8], out: &mut Vec<u8>) {
    write_packet(0x90, &[&head(version, identifier), reasons].concat(), out);
}

/// Writes an UNSUBACK. It has reason codes only in MQTT 5.
pub fn unsuback(version: Version, identifier: u16, reasons: &[u8], out: &mut Vec<u8>) {
    let reasons = if version == Version::V5 { reasons } else { &[] };
    write_packet(0xb0, &[&head(version, identifier), reasons].concat(), out);
}

/// Starts the body of a SUBSCRIBE, an UNSUBSCRIBE or their responses, without properties.
pub(super) fn head(version: Version, identifier: u16) -> Vec<u8> {
    let mut body = identifier.to_be_bytes().to_vec();
    if version == Version::V5 {
        body.push(0);
    }
    body
}

pub fn pingresp(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0xd0, 0]);
}

/// Writes a DISCONNECT with a reason code. Before MQTT 5 a server sends none, so this does nothing.
pub fn disconnect(version: Version, reason: u8, out: &mut Vec<u8>) {
    if version == Version::V5 {
        out.extend_from_slice(&[0xe0, 1, reason]);
    }
}
