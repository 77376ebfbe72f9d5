//! Publishes that arrive together, and differ only in their payloads and packet identifiers.
//!
//! A fast sensor sends such bursts, and so does a device that has queued readings while it was
//! offline. Their topic needs to be validated, authorized and routed only once.

use super::{Framed, Publish, frame};

/// Larger packets gain nothing, and may have to wait for memory.
const PACKET_BYTES_MAX: u32 = 16 << 10;

/// The input that follows a PUBLISH. The default is empty.
#[derive(Debug, Default)]
pub struct Burst<'a> {
    first: u8,
    /// The encoded fields before and after the packet identifier.
    topic: &'a [u8],
    properties: &'a [u8],
    input: &'a [u8],
    taken_bytes: usize,
    packet_bytes_max: u32,
}

impl<'a> Burst<'a> {
    /// Continues after `publish`, which was parsed from a `first` byte and a `body`.
    pub fn after(
        publish: &Publish,
        (first, body): (u8, &'a [u8]),
        input: &'a [u8],
        packet_bytes_max: u32,
    ) -> Burst<'a> {
        if publish.retain || publish.qos == 2 {
            return Burst::default();
        }
        let fields = &body[..body.len() - publish.payload.len()];
        let (topic, rest) = fields.split_at(2 + publish.topic.len());
        let properties = &rest[2 * usize::from(publish.qos)..];
        let packet_bytes_max = packet_bytes_max.min(PACKET_BYTES_MAX);
        Burst { first, topic, properties, input, taken_bytes: 0, packet_bytes_max }
    }

    /// Takes the next packet if it belongs to the burst, and returns its identifier and payload.
    /// Any other packet stays in the input, whether it is valid or not.
    pub fn take(&mut self) -> Option<(u16, &'a [u8])> {
        let framed = frame(&self.input[self.taken_bytes..], self.packet_bytes_max);
        let Ok(Framed::Complete { first, body, packet }) = framed else { return None };
        let rest = body.strip_prefix(self.topic).filter(|_| first == self.first)?;
        let (identifier, rest) = match rest {
            _ if first >> 1 & 3 == 0 => (0, rest),
            [] | [_] | [0, 0, ..] => return None,
            [high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        };
        let payload = rest.strip_prefix(self.properties)?;
        self.taken_bytes += packet.len();
        Some((identifier, payload))
    }

    pub fn taken_bytes(&self) -> usize {
        self.taken_bytes
    }
}
