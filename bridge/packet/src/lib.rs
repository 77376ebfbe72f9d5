//! MQTT packets: their types, strict validation and decoding. Also the rules that need no broker:
//! the matching of topic filters, and the order of acknowledgements.
//!
//! Why two parsers: the library `rumqttc::mqttbytes` reads and writes every packet except an
//! incoming PUBLISH, but is lenient: it accepts reserved bits, `a/#/b`, U+0000, trailing bytes,
//! packet identifier 0 and more. So [`validate`] checks each packet first. For a PUBLISH, that
//! check already finds every field, borrowed from the socket's buffer, and the record is built from
//! those. This takes 65 ns for 100 bytes, against 220 ns for the library, which copies the topic
//! and counts references.

pub mod acks;
mod burst;
pub mod client;
mod codec;
mod fields;
pub mod filters;
pub mod lazy_box;
pub mod pattern;
mod publish;
mod reserved;
pub mod slab;
pub mod sparkplug;
mod subscribe;
mod validate;

pub use burst::Burst;
pub use codec::{
    Auth, Connack, Connect, Packet, Password, Version, Will, auth, connack, decode, disconnect,
    pingresp, pubrel, response, suback, unsuback,
};
pub use fields::{Fields, Properties, Value, property, put_text};
pub use publish::{Incoming, Publish};
pub use reserved::{is_gateways, is_reserved, is_sys};
pub use subscribe::{Acknowledged, Acknowledgement, Filter, RetainHandling, acknowledgement};

use std::borrow::Cow;

/// The reason for rejecting a packet: an MQTT 5 reason code, and a message for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MqttError {
    pub reason: u8,
    pub why: &'static str,
}

impl MqttError {
    pub const fn new(reason: u8, why: &'static str) -> MqttError {
        MqttError { reason, why }
    }

    pub const fn malformed(why: &'static str) -> MqttError {
        MqttError::new(reason::MALFORMED_PACKET, why)
    }

    pub const fn protocol(why: &'static str) -> MqttError {
        MqttError::new(reason::PROTOCOL_ERROR, why)
    }
}

/// The MQTT 5 reason codes that this broker sends.
pub mod reason {
    pub const SUCCESS: u8 = 0x00;
    pub const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;
    pub const CONTINUE_AUTHENTICATION: u8 = 0x18;
    pub const RE_AUTHENTICATE: u8 = 0x19;
    pub const UNSPECIFIED_ERROR: u8 = 0x80;
    pub const MALFORMED_PACKET: u8 = 0x81;
    pub const PROTOCOL_ERROR: u8 = 0x82;
    pub const IMPLEMENTATION_SPECIFIC_ERROR: u8 = 0x83;
    pub const UNSUPPORTED_PROTOCOL_VERSION: u8 = 0x84;
    pub const CLIENT_IDENTIFIER_NOT_VALID: u8 = 0x85;
    pub const BAD_USER_NAME_OR_PASSWORD: u8 = 0x86;
    pub const NOT_AUTHORIZED: u8 = 0x87;
    pub const SERVER_UNAVAILABLE: u8 = 0x88;
    pub const SERVER_SHUTTING_DOWN: u8 = 0x8b;
    pub const USE_ANOTHER_SERVER: u8 = 0x9c;
    pub const BAD_AUTHENTICATION_METHOD: u8 = 0x8c;
    pub const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    pub const SESSION_TAKEN_OVER: u8 = 0x8e;
    pub const TOPIC_FILTER_INVALID: u8 = 0x8f;
    pub const PACKET_IDENTIFIER_NOT_FOUND: u8 = 0x92;
    pub const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
    pub const TOPIC_ALIAS_INVALID: u8 = 0x94;
    pub const PACKET_TOO_LARGE: u8 = 0x95;
    pub const QUOTA_EXCEEDED: u8 = 0x97;
    pub const ADMINISTRATIVE_ACTION: u8 = 0x98;
}

/// The first packet in a stream of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framed<'a> {
    /// The packet is incomplete, and needs at least this many bytes in total.
    Incomplete(usize),
    Complete {
        /// Type and flags.
        first: u8,
        body: &'a [u8],
        /// The whole packet, fixed header included.
        packet: &'a [u8],
    },
}

/// Returns the length of the fixed header and the Remaining Length, or `None` if more bytes are
/// needed.
pub fn lengths(bytes: &[u8]) -> Result<Option<(usize, usize)>, MqttError> {
    let (mut len, mut at) = (0usize, 1usize);
    loop {
        let Some(&byte) = bytes.get(at) else { return Ok(None) };
        len |= usize::from(byte & 0x7f) << (7 * (at - 1));
        at += 1;
        if byte & 0x80 == 0 {
            return Ok(Some((at, len)));
        }
        if at > 4 {
            return Err(MqttError::malformed("a remaining length has more than four bytes"));
        }
    }
}

/// Finds the client identifier in a CONNECT that may be invalid, incomplete or of an unknown
/// version, so that its rejection can name the device.
pub fn claimed_client_id(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (at, len) = lengths(bytes).ok()??;
    let mut fields = Fields(&bytes[at..bytes.len().min(at + len)]);
    let (_name, level) = (fields.binary().ok()?, fields.u8().ok()?);
    let _flags_and_keep_alive = fields.take(3).ok()?;
    if level & 0x7f >= 5 {
        let properties_bytes = fields.varint().ok()?;
        fields.take(properties_bytes as usize).ok()?;
    }
    fields.binary().ok().map(String::from_utf8_lossy)
}

/// Finds the first packet. Allocates nothing, whatever length the packet claims.
pub fn frame(bytes: &[u8], packet_bytes_max: u32) -> Result<Framed<'_>, MqttError> {
    let Some((at, len)) = lengths(bytes)? else {
        return Ok(Framed::Incomplete(bytes.len().max(1) + 1));
    };
    let total = at + len;
    if total > packet_bytes_max as usize {
        let why = "a packet exceeds the maximum packet size";
        return Err(MqttError::new(reason::PACKET_TOO_LARGE, why));
    }
    match bytes.get(..total) {
        Some(packet) => Ok(Framed::Complete { first: packet[0], body: &packet[at..], packet }),
        None => Ok(Framed::Incomplete(total)),
    }
}

#[cfg(test)]
mod tests;
