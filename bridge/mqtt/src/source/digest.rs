//! Short digests, by which a source recognizes payloads without keeping them.

use sha1::{Digest as _, Sha1};
use std::num::NonZeroU64;

/// The first eight bytes of a SHA-1. Digests are stored, so the function must not change.
pub(crate) type Digest = NonZeroU64;

/// The retained value of a topic, if it has one.
pub(crate) type Value = Option<Digest>;

pub(crate) fn value_of(payload: &[u8]) -> Value {
    (!payload.is_empty()).then(|| digest_of("", payload))
}

pub(super) fn digest_of(topic: &str, payload: &[u8]) -> Digest {
    let sum = Sha1::new().chain_update(topic).chain_update([0]).chain_update(payload).finalize();
    let first = sum.first_chunk().expect("a SHA-1 has 20 bytes");
    Digest::MIN | u64::from_be_bytes(*first)
}
