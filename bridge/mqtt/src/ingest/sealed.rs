//! The bytes of a sealed batch.
//!
//! A large batch is built with free space in front of it, so that its buffer can become the Produce
//! request without a copy.

use super::Record;
use bytes::Bytes;
use std::ops::Deref;
use weir_protocol::batch::{Builder, HEADER_BYTES, ProducerStamp};

/// Enough for the start of a Produce request, with a topic name of up to 249 bytes.
pub(super) const HEADROOM: usize = 320 + weir_protocol::haste::TAGGED_BYTES_MAX;

/// Smaller batches are copied, which also frees the unused part of their buffers.
const LARGE_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) enum Sealed {
    /// The batch follows [`HEADROOM`] free bytes.
    WithHeadroom(Vec<u8>),
    Plain(Bytes),
}

/// A builder for a batch that starts with `record`, and will probably grow to `expected_bytes`.
pub(super) fn builder_for(record: &Record, expected_bytes: usize) -> Builder {
    // Growing copies the whole buffer, so this allows for all length fields and a request's end.
    let field = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) + 10;
    let headers = record.headers.iter().map(|(name, value)| name.len() + field(*value));
    let record_bytes = record.key.len() + field(record.value) + headers.sum::<usize>() + 32;
    let bytes = expected_bytes.max(HEADER_BYTES + record_bytes);
    Builder::with_headroom(if bytes >= LARGE_BYTES { HEADROOM } else { 0 }, bytes)
}

impl Sealed {
    pub fn new(builder: Builder, stamp: Option<ProducerStamp>) -> Sealed {
        let bytes = builder.len();
        let buffer = builder.build(stamp);
        match buffer.len() - bytes {
            0 => buffer.into(),
            HEADROOM if bytes >= LARGE_BYTES => Sealed::WithHeadroom(buffer),
            headroom => Sealed::Plain(Bytes::from(buffer).slice(headroom..)),
        }
    }

    /// Takes the buffer if it has headroom. The caller must then replace this batch.
    pub fn take_buffer(&mut self) -> Option<Vec<u8>> {
        match self {
            Sealed::WithHeadroom(buffer) => Some(std::mem::take(buffer)),
            Sealed::Plain(_) => None,
        }
    }
}

impl From<Vec<u8>> for Sealed {
    fn from(batch: Vec<u8>) -> Sealed {
        Sealed::Plain(batch.into())
    }
}

impl Deref for Sealed {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Sealed::WithHeadroom(buffer) => &buffer[HEADROOM..],
            Sealed::Plain(bytes) => bytes,
        }
    }
}
