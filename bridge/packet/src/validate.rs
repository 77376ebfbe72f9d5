//! Strict checks that the library lacks, for packets other than PUBLISH.
//!
//! MQTT 3.1 calls the bits that it has no use for "not used"; the rule to close the connection for
//! them came with 3.1.1. Old stacks do set them, so they are ignored in 3.1. Mosquitto 2.1 does so
//! for CONNECT, PUBREL and DISCONNECT, and accepts a 3.1 SUBSCRIBE or UNSUBSCRIBE without a filter
//! (`mosq_p_mqtt31` in its `handle_*.c`).

use super::fields::{Allowed, Fields, Value, property};
use super::{Auth, MqttError, Version, reason};

const CONNECT: Allowed = Allowed::new(&[17, 21, 22, 23, 25, 33, 34, 38, 39]);
const WILL: Allowed = Allowed::new(&[1, 2, 3, 8, 9, 24, 38]);
const ACK: Allowed = Allowed::new(&[31, 38]);
const DISCONNECT: Allowed = Allowed::new(&[17, 31, 38]);
const AUTH: Allowed = Allowed::new(&[21, 22, 31, 38]);

/// Connect Flags: the will itself, and its QoS and retain flag.
const HAS_WILL: u8 = 0x04;
const WILL_OPTIONS: u8 = 0x38;

/// Bit of the protocol level that marks a bridge. Mosquitto sets it (`try_private`, on by default),
/// as do brokers that imitate it.
pub(super) const BRIDGE_BIT: u8 = 0x80;

/// Returns the protocol version of a CONNECT, or an error if it is unsupported. `None` means that
/// the client does not speak MQTT, and is closed without a response.
pub(super) fn version(body: &[u8]) -> Option<Result<Version, MqttError>> {
    let mut fields = Fields(body);
    let name = fields.string().ok()?;
    let level = fields.u8().ok()?;
    match (name, level & !BRIDGE_BIT) {
        ("MQIsdp", 3) => Some(Ok(Version::V3)),
        ("MQTT", 4) => Some(Ok(Version::V4)),
        ("MQTT", 5) => Some(Ok(Version::V5)),
        ("MQTT" | "MQIsdp", _) => {
            let why = "the protocol version is not 3.1, 3.1.1 or 5.0";
            Some(Err(MqttError::new(reason::UNSUPPORTED_PROTOCOL_VERSION, why)))
        }
        _ => None,
    }
}

/// The fields of a CONNECT that the library cannot read.
#[derive(Clone, Copy, Default)]
pub(super) struct Named<'a> {
    pub is_bridge: bool,
    pub user: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    /// The number of bytes that the user name and password occupy at the end.
    len: usize,
}

/// Rewrites the body of a CONNECT with the protocol name and level that the library expects for its
/// version. Removes the user name and password, because the library requires passwords to be text.
pub(super) fn renamed(version: Version, body: &[u8], named: &Named) -> Vec<u8> {
    const NAMED: u8 = 0xc0;
    let mut fields = Fields(body);
    let level = if version == Version::V5 { 5 } else { 4 };
    let mut renamed = [&[0, 4], &b"MQTT"[..], &[level]].concat();
    if fields.binary().and_then(|_| fields.u8()).is_ok()
        && let Ok(flags) = fields.u8()
    {
        renamed.push(connect_flags(version, flags) & !NAMED);
        renamed.extend_from_slice(&fields.0[..fields.0.len().saturating_sub(named.len)]);
    }
    renamed
}

/// Clears the Connect Flags that the version ignores.
fn connect_flags(version: Version, flags: u8) -> u8 {
    match version {
        Version::V3 if flags & HAS_WILL == 0 => flags & !(WILL_OPTIONS | 1),
        Version::V3 => flags & !1,
        Version::V4 | Version::V5 => flags,
    }
}

/// Checks a packet that is neither CONNECT nor PUBLISH.
pub(super) fn packet(version: Version, first: u8, body: &[u8]) -> Result<(), MqttError> {
    let flags_wanted = if matches!(first >> 4, 6 | 8 | 10) { 2 } else { 0 };
    if version != Version::V3 && first & 0x0f != flags_wanted {
        return Err(MqttError::malformed("reserved flags are set"));
    }
    match first >> 4 {
        4..=7 => acknowledgement(version, body),
        // The module `subscribe` checks these as it reads them.
        8 | 10 => Ok(()),
        12 => Fields(body).end(),
        14 => reason_and_properties(version, Fields(body), DISCONNECT),
        15 if version == Version::V5 => Ok(()),
        0 | 15 => Err(MqttError::malformed("a packet type is reserved")),
        _ => Err(MqttError::protocol("a packet type that only a server may send")),
    }
}

/// Validates a CONNECT of this version, and returns its credentials.
pub(super) fn connect(version: Version, first: u8, body: &[u8]) -> Result<Named<'_>, MqttError> {
    if version != Version::V3 && first & 0x0f != 0 {
        return Err(MqttError::malformed("reserved flags are set"));
    }
    let mut fields = Fields(body);
    fields.string()?;
    let is_bridge = fields.u8()? & BRIDGE_BIT != 0;
    let flags = connect_flags(version, fields.u8()?);
    let (has_will, will_qos) = (flags & HAS_WILL != 0, (flags >> 3) & 3);
    let (has_password, has_username) = (flags & 0x40 != 0, flags & 0x80 != 0);
    if flags & 1 != 0 {
        return Err(MqttError::malformed("the reserved flag of a CONNECT is set"));
    }
    if will_qos == 3 || (!has_will && flags & WILL_OPTIONS != 0) {
        return Err(MqttError::malformed("the will flags contradict each other"));
    }
    if version != Version::V5 && has_password && !has_username {
        return Err(MqttError::malformed("a password without a user name"));
    }
    fields.u16()?;
    if version == Version::V5 {
        let properties = fields.properties(CONNECT)?;
        let has = |wanted| properties.iter().any(|(id, _)| id == wanted);
        if has(property::AUTHENTICATION_DATA) && !has(property::AUTHENTICATION_METHOD) {
            return Err(MqttError::protocol("authentication data without a method"));
        }
    }
    fields.string()?;
    if has_will {
        if version == Version::V5 {
            fields.properties(WILL)?;
        }
        if fields.topic_name()?.is_empty() {
            return Err(MqttError::malformed("the will topic is empty"));
        }
        fields.binary()?;
    }
    let mut named = Named { is_bridge, len: fields.0.len(), ..Named::default() };
    // An MQTT 3.1 client may set the user name flag and omit the name (section 3.1).
    if has_username && !(version == Version::V3 && fields.0.is_empty()) {
        named.user = Some(fields.string()?);
    }
    if has_password && !(version == Version::V3 && fields.0.is_empty()) {
        named.password = Some(fields.binary()?);
    }
    fields.end()?;
    Ok(named)
}

fn acknowledgement(version: Version, body: &[u8]) -> Result<(), MqttError> {
    let mut fields = Fields(body);
    fields.packet_identifier()?;
    reason_and_properties(version, fields, ACK)
}

/// Reads an AUTH packet, all of whose fields are optional.
pub(super) fn auth(body: &[u8]) -> Result<Auth, MqttError> {
    let (mut fields, mut auth) = (Fields(body), Auth { reason: 0, method: None, data: [].into() });
    if fields.0.is_empty() {
        return Ok(auth);
    }
    auth.reason = fields.u8()?;
    if !fields.0.is_empty() {
        for (id, value) in fields.properties(AUTH)?.iter() {
            match (id, value) {
                (property::AUTHENTICATION_METHOD, Value::Text(name)) => {
                    auth.method = Some(name.into());
                }
                (property::AUTHENTICATION_DATA, Value::Binary(bytes)) => auth.data = bytes.into(),
                _ => {}
            }
        }
    }
    fields.end()?;
    Ok(auth)
}

/// MQTT 5 allows omitting the properties, and then also the reason code.
fn reason_and_properties(
    version: Version,
    mut fields: Fields,
    allowed: Allowed,
) -> Result<(), MqttError> {
    if version == Version::V5 && !fields.0.is_empty() {
        fields.u8()?;
        if !fields.0.is_empty() {
            fields.properties(allowed)?;
        }
    }
    fields.end()
}
