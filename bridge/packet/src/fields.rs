//! A cursor over one packet's bytes that parses MQTT's field types strictly.

use super::{MqttError, reason};

/// The unread bytes of a packet.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub &'a [u8]);

const TOO_SHORT: MqttError = MqttError::malformed("a packet ends in the middle of a field");
const HAS_NULL: MqttError = MqttError::malformed("a string contains U+0000");

impl<'a> Fields<'a> {
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], MqttError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn u8(&mut self) -> Result<u8, MqttError> {
        let (first, rest) = self.0.split_first().ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn u16(&mut self) -> Result<u16, MqttError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(u16::from_be_bytes(*taken))
    }

    pub fn u32(&mut self) -> Result<u32, MqttError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(u32::from_be_bytes(*taken))
    }

    /// Reads a Variable Byte Integer, which must use the shortest encoding (MQTT-1.5.5-1).
    pub fn varint(&mut self) -> Result<u32, MqttError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                if byte == 0 && shift > 0 {
                    return Err(MqttError::malformed("a variable byte integer is too long"));
                }
                return Ok(value);
            }
        }
        Err(MqttError::malformed("a variable byte integer has more than four bytes"))
    }

    pub fn binary(&mut self) -> Result<&'a [u8], MqttError> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    /// UTF-8 without U+0000 (MQTT-1.5.4-1 and -2).
    pub fn string(&mut self) -> Result<&'a str, MqttError> {
        let text = self.utf8()?;
        if text.as_bytes().contains(&0) { Err(HAS_NULL) } else { Ok(text) }
    }

    fn utf8(&mut self) -> Result<&'a str, MqttError> {
        std::str::from_utf8(self.binary()?)
            .map_err(|_| MqttError::malformed("a string is not UTF-8"))
    }

    /// Reads a topic name, which must not contain wildcards.
    pub fn topic_name(&mut self) -> Result<&'a str, MqttError> {
        let topic = self.utf8()?;
        match memchr::memchr3(0, b'+', b'#', topic.as_bytes()) {
            None => Ok(topic),
            Some(_) if topic.contains('\0') => Err(HAS_NULL),
            Some(_) => Err(MqttError::malformed("a topic name contains a wildcard")),
        }
    }

    pub fn packet_identifier(&mut self) -> Result<u16, MqttError> {
        match self.u16()? {
            0 => Err(MqttError::malformed("a packet identifier is 0")),
            identifier => Ok(identifier),
        }
    }

    pub fn end(&self) -> Result<(), MqttError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(MqttError::malformed("a packet has trailing bytes"))
        }
    }

    /// Reads MQTT 5 properties, all of which must be in `allowed`.
    pub fn properties(&mut self, allowed: Allowed) -> Result<Properties<'a>, MqttError> {
        let len = self.varint()?;
        let properties = Properties(self.take(len as usize)?);
        let (mut fields, mut seen) = (Fields(properties.0), 0u64);
        while !fields.0.is_empty() {
            let (id, value) = fields.property()?;
            let bit = 1u64 << id;
            if allowed.0 & bit == 0 {
                return Err(MqttError::malformed("a property is not allowed in this packet type"));
            }
            if seen & bit != 0 && id != property::USER {
                return Err(MqttError::protocol("a property appears twice in a packet"));
            }
            seen |= bit;
            check(id, value)?;
        }
        Ok(properties)
    }

    fn property(&mut self) -> Result<(u8, Value<'a>), MqttError> {
        let id = self.u8()?;
        let value = match id {
            1 | 23 | 25 | 36 | 37 | 40 | 41 | 42 => Value::Number(self.u8()?.into()),
            19 | 33 | 34 | 35 => Value::Number(self.u16()?.into()),
            2 | 17 | 24 | 39 => Value::Number(self.u32()?),
            11 => Value::Number(self.varint()?),
            3 | 8 | 18 | 21 | 26 | 28 | 31 => Value::Text(self.string()?),
            9 | 22 => Value::Binary(self.binary()?),
            38 => Value::Pair(self.string()?, self.string()?),
            _ => return Err(MqttError::malformed("a property identifier is unknown")),
        };
        Ok((id, value))
    }
}

fn check(id: u8, value: Value) -> Result<(), MqttError> {
    match (id, value) {
        (1 | 23 | 25, Value::Number(2..)) => {
            Err(MqttError::protocol("a flag property is not 0 or 1"))
        }
        (11 | 33 | 39, Value::Number(0)) => Err(MqttError::protocol("a property must not be 0")),
        (35, Value::Number(0)) => {
            Err(MqttError::new(reason::TOPIC_ALIAS_INVALID, "a topic alias is 0"))
        }
        (8, Value::Text(topic)) if topic.is_empty() || topic.contains(['+', '#']) => {
            Err(MqttError::protocol("a response topic is empty or contains a wildcard"))
        }
        _ => Ok(()),
    }
}

/// Writes a length-prefixed string, truncated at 64 KiB. Names are far shorter.
pub fn put_text(text: &str, out: &mut Vec<u8>) {
    let bytes = &text.as_bytes()[..text.len().min(usize::from(u16::MAX))];
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Identifiers of the properties that the broker uses.
pub mod property {
    pub const PAYLOAD_FORMAT: u8 = 1;
    pub const MESSAGE_EXPIRY_INTERVAL: u8 = 2;
    pub const CONTENT_TYPE: u8 = 3;
    pub const RESPONSE_TOPIC: u8 = 8;
    pub const CORRELATION_DATA: u8 = 9;
    pub const SUBSCRIPTION_IDENTIFIER: u8 = 11;
    pub const AUTHENTICATION_METHOD: u8 = 21;
    pub const AUTHENTICATION_DATA: u8 = 22;
    pub const RECEIVE_MAXIMUM: u8 = 33;
    pub const TOPIC_ALIAS: u8 = 35;
    pub const USER: u8 = 38;
}

/// A set of property identifiers.
#[derive(Clone, Copy, Debug)]
pub struct Allowed(u64);

impl Allowed {
    pub const fn new(ids: &[u8]) -> Allowed {
        let (mut bits, mut at) = (0, 0);
        while at < ids.len() {
            bits |= 1u64 << ids[at];
            at += 1;
        }
        Allowed(bits)
    }
}

/// A property's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u32),
    Text(&'a str),
    Binary(&'a [u8]),
    Pair(&'a str, &'a str),
}

/// Validated properties, borrowed from their packet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Properties<'a>(&'a [u8]);

impl<'a> Properties<'a> {
    /// Wraps properties in wire format, without the length prefix.
    pub fn new(bytes: &'a [u8]) -> Properties<'a> {
        Properties(bytes)
    }

    /// Their size in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u8, Value<'a>)> + use<'a> {
        let mut fields = Fields(self.0);
        std::iter::from_fn(move || fields.property().ok())
    }

    pub fn number(&self, wanted: u8) -> Option<u32> {
        self.iter().find_map(|(id, value)| match value {
            Value::Number(number) if id == wanted => Some(number),
            _ => None,
        })
    }

    pub fn user(&self, name: &str) -> Option<&'a str> {
        self.iter().find_map(|(_, value)| match value {
            Value::Pair(key, value) if key == name => Some(value),
            _ => None,
        })
    }
}
