//! A client that sends garbage: the broker must respond or close the connection, and keep running.

use crate::client::Context;
use bytes::Bytes;
use weir_protocol::types::Nanos;
use weir_protocol::wire::fetch::FetchRequest;
use weir_protocol::wire::metadata::MetadataRequest;
use weir_protocol::wire::{SUPPORTED, encode_request};

#[derive(Default)]
pub struct GarbageClient {}

impl GarbageClient {
    pub fn act(&mut self, context: &mut Context<'_>, in_flight: usize) -> Nanos {
        if in_flight < 8 {
            let frame = self.noise(context);
            context.send(frame);
        }
        context.pause_ms(5, 200)
    }

    /// A valid request header followed by random bytes, or a real request with flipped bits.
    fn noise(&mut self, context: &mut Context<'_>) -> Bytes {
        let rng = &mut *context.rng;
        let mut bytes = match rng.below(3) {
            0 => crate::client::unframed(&encode_request(&FetchRequest::default(), 12, 7, None))
                .to_vec(),
            1 => crate::client::unframed(&encode_request(&MetadataRequest::default(), 9, 7, None))
                .to_vec(),
            _ => {
                let key = rng.below(SUPPORTED.len() as u64) as i16;
                let mut bytes = key.to_be_bytes().to_vec();
                bytes.extend_from_slice(&(rng.below(14) as i16).to_be_bytes());
                bytes.extend_from_slice(&[0, 0, 0, 7, 0xff, 0xff]);
                bytes.resize(10 + rng.below(80) as usize, 0);
                bytes
            }
        };
        for _ in 0..1 + rng.below(6) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << rng.below(8);
        }
        bytes.truncate(rng.below(bytes.len() as u64 * 3) as usize);
        Bytes::from(bytes)
    }
}
