//! The output buffer for messages: small fields are copied, and large ones are kept as shared
//! chunks.

use super::Frame;
use crate::bytes::put_uvarint;
use alloc::vec::Vec;
use bytes::Bytes;

/// Shorter byte strings are copied. A separate chunk costs an allocation and an entry in the
/// socket's vectored write, which is more expensive than such a small copy.
const SHARED_BYTES_MIN: usize = 1024;

/// Collects the chunks of a frame.
#[derive(Debug, Default)]
pub struct Writer {
    done: Vec<Chunk>,
    open: Vec<u8>,
    /// Bytes in `done`.
    done_bytes: usize,
}

#[derive(Debug)]
enum Chunk {
    Own(Vec<u8>),
    Shared(Bytes),
}

impl Writer {
    /// Creates a writer with space for the size prefix, which [`Writer::into_frame`] fills in.
    pub(super) fn frame() -> Writer {
        let mut open = Vec::with_capacity(256);
        open.extend_from_slice(&[0; 4]);
        Writer { open, ..Writer::default() }
    }

    pub fn put(&mut self, bytes: &[u8]) {
        self.open.extend_from_slice(bytes);
    }

    pub fn uvarint(&mut self, value: u32) {
        put_uvarint(&mut self.open, value);
    }

    /// Writes bytes, sharing their buffer instead of copying if they are large.
    pub fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.put(bytes);
        }
        self.close();
        self.done_bytes += bytes.len();
        self.done.push(Chunk::Shared(bytes.clone()));
    }

    /// Appends the contents of `other`.
    pub fn append(&mut self, mut other: Writer) {
        if other.done.is_empty() {
            return self.put(&other.open);
        }
        self.close();
        self.done_bytes += other.done_bytes;
        self.done.append(&mut other.done);
        self.open = other.open;
    }

    /// Bytes written so far.
    pub fn len(&self) -> usize {
        self.done_bytes + self.open.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the output as one contiguous buffer, for values that are stored.
    pub fn into_vec(mut self) -> Vec<u8> {
        if self.done.is_empty() {
            return self.open;
        }
        self.close();
        let mut all = Vec::with_capacity(self.done_bytes);
        for chunk in &self.done {
            all.extend_from_slice(match chunk {
                Chunk::Own(bytes) => bytes,
                Chunk::Shared(bytes) => bytes,
            });
        }
        all
    }

    pub(super) fn into_frame(mut self) -> Frame {
        let size = u32::try_from(self.len() - 4).expect("a frame is far below 2 GiB");
        if self.done.is_empty() {
            self.open[..4].copy_from_slice(&size.to_be_bytes());
            return Frame([Bytes::from(self.open)].into());
        }
        self.close();
        if let Some(Chunk::Own(first)) = self.done.first_mut() {
            first[..4].copy_from_slice(&size.to_be_bytes());
        }
        let chunks = self.done.into_iter().map(|chunk| match chunk {
            Chunk::Own(bytes) => Bytes::from(bytes),
            Chunk::Shared(bytes) => bytes,
        });
        Frame(chunks.collect())
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.done_bytes += self.open.len();
            self.done.push(Chunk::Own(core::mem::take(&mut self.open)));
        }
    }
}
