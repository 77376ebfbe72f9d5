//! Handles a PUBLISH above the size limit: its payload is read and discarded in chunks, and a
//! record with its headers reports the dropped payload.
//!
//! Before MQTT 5, a broker cannot announce a maximum packet size. A disconnected client would
//! resend the same packet forever, and its later messages would never arrive. An MQTT 5 client
//! knows the Maximum Packet Size, so it is rejected. No maximum is announced to the brokers of
//! sources, because they would drop larger messages silently.

use weir_packet::{Fields, MqttError, Publish, Version, lengths};

#[derive(Debug)]
pub(crate) struct Oversize {
    first: u8,
    /// The packet without its fixed header and its payload.
    head: Box<[u8]>,
    payload_bytes: usize,
    /// Bytes of the payload that have not arrived yet.
    missing_bytes: usize,
}

impl Oversize {
    /// Parses the start of a PUBLISH, and also returns the number of bytes consumed. Returns `None`
    /// if more are needed.
    pub fn begin(version: Version, bytes: &[u8]) -> Result<Option<(Oversize, usize)>, MqttError> {
        let Some((at, len)) = lengths(bytes)? else { return Ok(None) };
        let mut fields = Fields(&bytes[at..]);
        let qos = bytes[0] >> 1 & 3;
        let mut skip_head = || {
            fields.binary()?;
            if qos > 0 {
                fields.u16()?;
            }
            if version == Version::V5 {
                let properties_bytes = fields.varint()?;
                fields.take(properties_bytes as usize)?;
            }
            Ok::<(), MqttError>(())
        };
        if skip_head().is_err() {
            return Ok(None);
        }
        let head = &bytes[at..bytes.len() - fields.0.len()];
        let payload_bytes = len
            .checked_sub(head.len())
            .ok_or(MqttError::malformed("a packet ends in the middle of a field"))?;
        let oversize = Oversize {
            first: bytes[0],
            head: head.into(),
            payload_bytes,
            missing_bytes: payload_bytes,
        };
        oversize.publish(version)?;
        Ok(Some((oversize, at + head.len())))
    }

    /// Discards the part of `bytes` that belongs to the payload, and returns its length.
    pub fn skip(&mut self, bytes: &[u8]) -> usize {
        let skipped = bytes.len().min(self.missing_bytes);
        self.missing_bytes -= skipped;
        skipped
    }

    pub fn is_complete(&self) -> bool {
        self.missing_bytes == 0
    }

    /// Returns the packet with an empty payload.
    pub fn publish(&self, version: Version) -> Result<Publish<'_>, MqttError> {
        let publish = Publish::parse(version, self.first, &self.head)?;
        Ok(Publish { left_out: Some(self.payload_bytes), ..publish })
    }
}
