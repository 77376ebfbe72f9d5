//! The peer protocol: each pair of gateways exchanges frames over one TLS connection.
//!
//! ```text
//! at  bytes  field
//!  0      4  bytes after this field
//!  4      4  CRC-32C over the rest of the frame
//!  8      1  kind
//!  9         payload
//! ```
//!
//! | kind | payload | when |
//! |---|---|---|
//! | 1 hello, 2 answer, 3 proof, 4 welcome, 5 refusal, 6 as 3 | postcard | [`handshake`] |
//! | 16 ping | none | nothing else was sent for a while |
//! | 17 quorum | postcard, of the metadata quorum | any time |
//! | 18 request, 19 response | a Kafka frame without its size | for the controller, by clients |
//! | 20 ask, 21 told | postcard | for the controller, by its peers |
//! | 22 fetch, 24 range fetch | postcard | between replicas |
//! | 23 records, 25 range | size (2 bytes), postcard, record batches | between replicas |
//! | 26 client request | size (2 bytes), postcard client identity, a Kafka frame | as 18 |
//!
//! Requests are answered in order. Replication uses one frame per partition, so that partitions do
//! not wait for each other.
//!
//! Kinds and fields are only ever added, and both sides use the lower of their newest versions. The
//! version is the release's level, which also governs the records that gateways write. See
//! `node::site::level` for what each level adds and when it is used.

pub mod handshake;

use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use weir_protocol::bytes::Malformed;
use weir_protocol::checksum;
use weir_protocol::limits::FRAME_BYTES_MAX;
use weir_protocol::wire::Frame;

/// The newest and the oldest supported version of this protocol.
pub const VERSION: u16 = 12;
pub const VERSION_MIN: u16 = 1;
/// The first version in which gateways connect over TLS.
pub const TLS_VERSION: u16 = 4;

/// Size, checksum and kind.
pub const HEADER_BYTES: usize = 9;
const SIZE_BYTES: usize = 4;

/// The largest frame, in bytes: a Kafka frame of the largest size.
pub const PEER_FRAME_BYTES_MAX: usize = FRAME_BYTES_MAX + 64;
/// The largest frame before the peer is authenticated, in bytes.
pub const HANDSHAKE_BYTES_MAX: usize = 16 << 10;

/// The type of a frame. Kinds below 16 belong to the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Hello = 1,
    Answer = 2,
    Proof = 3,
    Welcome = 4,
    Refusal = 5,
    /// Since version 4.
    ClientProof = 6,
    Ping = 16,
    Quorum = 17,
    Request = 18,
    Response = 19,
    Ask = 20,
    Told = 21,
    Fetch = 22,
    Records = 23,
    /// Since version 2, like `Range`.
    RangeFetch = 24,
    Range = 25,
    /// Since version 4. Earlier versions send `Request` instead.
    ClientRequest = 26,
}

impl Kind {
    fn of(byte: u8) -> Option<Kind> {
        use Kind::*;
        let handshake = [Hello, Answer, Proof, Welcome, Refusal, ClientProof];
        let others =
            [Ping, Quorum, Request, Response, Ask, Told, Fetch, Records, RangeFetch, Range];
        let others = others.into_iter().chain([ClientRequest]);
        handshake.into_iter().chain(others).find(|kind| *kind as u8 == byte)
    }
}

/// A message between two authenticated gateways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Ping,
    Quorum(Bytes),
    /// A Kafka request without its size.
    Request(Bytes),
    Response(Bytes),
    Ask(Bytes),
    Told(Bytes),
    Fetch(Bytes),
    /// A fetch response header and its record batches, which are a single chunk when decoded.
    Records(Bytes, Vec<Bytes>),
    /// A request for offsets that a replica has lost.
    RangeFetch(Bytes),
    /// The response to a `RangeFetch`, laid out like `Records`.
    Range(Bytes, Vec<Bytes>),
    /// The client's identity, and a Kafka request without its size.
    ClientRequest(Bytes, Vec<Bytes>),
}

impl Message {
    pub fn decode(kind: Kind, mut payload: Bytes) -> Result<Message, Malformed> {
        match kind {
            Kind::Ping => Ok(Message::Ping),
            Kind::Quorum => Ok(Message::Quorum(payload)),
            Kind::Request => Ok(Message::Request(payload)),
            Kind::Response => Ok(Message::Response(payload)),
            Kind::Ask => Ok(Message::Ask(payload)),
            Kind::Told => Ok(Message::Told(payload)),
            Kind::Fetch => Ok(Message::Fetch(payload)),
            Kind::RangeFetch => Ok(Message::RangeFetch(payload)),
            Kind::Records | Kind::Range | Kind::ClientRequest => {
                let size = usize::from(payload.try_get_u16().map_err(|_| Malformed)?);
                if size > payload.len() {
                    return Err(Malformed);
                }
                let head = payload.split_to(size);
                let records = (!payload.is_empty()).then_some(payload);
                let records = records.into_iter().collect();
                Ok(match kind {
                    Kind::Records => Message::Records(head, records),
                    Kind::ClientRequest => Message::ClientRequest(head, records),
                    _ => Message::Range(head, records),
                })
            }
            Kind::Hello | Kind::Answer | Kind::Proof => Err(Malformed),
            Kind::Welcome | Kind::Refusal | Kind::ClientProof => Err(Malformed),
        }
    }

    pub fn encode(self) -> Frame {
        match self {
            Message::Ping => frame(Kind::Ping, &[], &[]),
            Message::Quorum(message) => frame(Kind::Quorum, &[], &[message]),
            Message::Request(request) => frame(Kind::Request, &[], &[request]),
            Message::Response(response) => frame(Kind::Response, &[], &[response]),
            Message::Ask(ask) => frame(Kind::Ask, &[], &[ask]),
            Message::Told(told) => frame(Kind::Told, &[], &[told]),
            Message::Fetch(fetch) => frame(Kind::Fetch, &[], &[fetch]),
            Message::RangeFetch(fetch) => frame(Kind::RangeFetch, &[], &[fetch]),
            Message::Records(head, records) => with_head(Kind::Records, head, &records),
            Message::Range(head, records) => with_head(Kind::Range, head, &records),
            Message::ClientRequest(identity, frame) => {
                with_head(Kind::ClientRequest, identity, &frame)
            }
        }
    }

    /// Whether the message may be dropped, because its sender repeats or supersedes it.
    pub fn may_get_lost(&self) -> bool {
        matches!(self, Message::Ping | Message::Quorum(_))
    }
}

fn with_head(kind: Kind, head: Bytes, records: &[Bytes]) -> Frame {
    let size = u16::try_from(head.len()).expect("what stands in front is short");
    let head: Vec<u8> = size.to_be_bytes().into_iter().chain(head).collect();
    frame(kind, &head, records)
}

/// Builds a frame. `chunks` are shared, not copied.
pub fn frame(kind: Kind, head: &[u8], chunks: &[Bytes]) -> Frame {
    let bytes: usize = chunks.iter().map(Bytes::len).sum();
    let after_size = HEADER_BYTES - SIZE_BYTES + head.len() + bytes;
    let size = u32::try_from(after_size).expect("a frame is far below 4 GiB");
    let mut crc = checksum::crc32c_append(checksum::crc32c(&[kind as u8]), head);
    for chunk in chunks {
        crc = checksum::crc32c_append(crc, chunk);
    }
    let mut first = Vec::with_capacity(HEADER_BYTES + head.len());
    first.extend_from_slice(&size.to_be_bytes());
    first.extend_from_slice(&crc.to_be_bytes());
    first.push(kind as u8);
    first.extend_from_slice(head);
    let rest = chunks.iter().filter(|chunk| !chunk.is_empty()).cloned();
    Frame(core::iter::once(Bytes::from(first)).chain(rest).collect())
}

/// The reason why a peer's bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadFrame {
    /// The size field has this invalid value.
    Size(u32),
    Checksum,
    /// A kind that this version does not know.
    Kind(u8),
}

/// Validates a size field against `max`, and returns the number of bytes that follow it.
pub fn frame_len(size: [u8; SIZE_BYTES], max: usize) -> Result<usize, BadFrame> {
    let claimed = u32::from_be_bytes(size);
    match usize::try_from(claimed) {
        Ok(len) if len >= HEADER_BYTES - SIZE_BYTES && len <= max => Ok(len),
        _ => Err(BadFrame::Size(claimed)),
    }
}

/// Verifies the bytes after a size field, and returns the frame's kind and payload.
pub fn open(mut bytes: Bytes) -> Result<(Kind, Bytes), BadFrame> {
    let claimed = bytes.len() as u32;
    if bytes.len() < HEADER_BYTES - SIZE_BYTES {
        return Err(BadFrame::Size(claimed));
    }
    let crc = bytes.get_u32();
    if checksum::crc32c(&bytes) != crc {
        return Err(BadFrame::Checksum);
    }
    let kind = bytes.get_u8();
    Ok((Kind::of(kind).ok_or(BadFrame::Kind(kind))?, bytes))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
