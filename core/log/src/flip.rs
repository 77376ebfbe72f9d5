//! A test codec that flips every byte, so that the core cannot read the records itself.

use super::IoResult;
use alloc::vec::Vec;
use weir_protocol::batch::{Codec, HEADER_BYTES, repack};

pub fn pack(batch: &[u8], codec: Codec) -> IoResult {
    flipped(batch, codec)
}

pub fn unpack(batch: &[u8]) -> IoResult {
    flipped(batch, Codec::None)
}

fn flipped(batch: &[u8], codec: Codec) -> IoResult {
    let section = batch.get(HEADER_BYTES..).unwrap_or_default();
    let section: Vec<u8> = section.iter().map(|byte| !byte).collect();
    match repack(batch, codec, &section) {
        Some(batch) => IoResult::Read(batch.into()),
        None => IoResult::Failed,
    }
}
