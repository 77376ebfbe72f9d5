//! Splits a byte stream into Kafka frames: a four-byte size, followed by that many bytes.
//!
//! The buffer grows as bytes arrive, never from the declared size. It is released between frames,
//! so an idle connection needs no buffer.

use bytes::Bytes;

pub const SIZE_BYTES: usize = 4;

#[derive(Debug, Default)]
pub struct FrameReader {
    /// The unfinished frame, size bytes included.
    partial: Vec<u8>,
}

/// A declared frame size that is negative or above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadSize {
    pub claimed: [u8; SIZE_BYTES],
}

impl FrameReader {
    /// The buffered bytes of the unfinished frame.
    pub fn partial_bytes(&self) -> usize {
        self.partial.len()
    }

    /// The declared size of the unfinished frame, once that has arrived.
    pub fn declared_bytes(&self) -> Option<usize> {
        self.partial.first_chunk().map(|size| u32::from_be_bytes(*size) as usize)
    }

    /// The bytes that complete the next size, or the frame if its size is known. Never zero.
    pub fn missing_bytes(&self) -> usize {
        SIZE_BYTES + self.declared_bytes().unwrap_or(0) - self.partial.len()
    }

    /// Consumes the next bytes of the stream, and calls `frame` with each complete frame, without
    /// its size prefix. `bytes_max` is the current limit on a frame's size.
    pub fn feed(
        &mut self,
        mut chunk: &[u8],
        bytes_max: usize,
        mut frame: impl FnMut(Bytes),
    ) -> Result<(), BadSize> {
        if !self.partial.is_empty() {
            chunk = self.finish(chunk, bytes_max, &mut frame)?;
        }
        while let Some((claimed, rest)) = chunk.split_first_chunk() {
            let len = frame_len(*claimed, bytes_max)?;
            let Some((body, after)) = rest.split_at_checked(len) else { break };
            frame(Bytes::copy_from_slice(body));
            chunk = after;
        }
        self.partial.extend_from_slice(chunk);
        Ok(())
    }

    /// Appends the bytes that belong to the unfinished frame, and returns the rest.
    fn finish<'a>(
        &mut self,
        chunk: &'a [u8],
        bytes_max: usize,
        frame: &mut impl FnMut(Bytes),
    ) -> Result<&'a [u8], BadSize> {
        let mut rest = chunk;
        if self.partial.len() < SIZE_BYTES {
            rest = self.append(rest, SIZE_BYTES);
        }
        let Some(claimed) = self.partial.first_chunk() else { return Ok(rest) };
        let whole = SIZE_BYTES + frame_len(*claimed, bytes_max)?;
        rest = self.append(rest, whole);
        if self.partial.len() == whole {
            let bytes = Bytes::from(std::mem::take(&mut self.partial));
            frame(bytes.slice(SIZE_BYTES..));
        }
        Ok(rest)
    }

    fn append<'a>(&mut self, chunk: &'a [u8], whole: usize) -> &'a [u8] {
        let (mine, rest) = chunk.split_at(chunk.len().min(whole - self.partial.len()));
        if self.partial.capacity() - self.partial.len() < mine.len() {
            // Double the buffered size, but never exceed the frame's size.
            let wanted = (2 * self.partial.len()).max(self.partial.len() + mine.len()).min(whole);
            self.partial.reserve_exact(wanted - self.partial.len());
        }
        self.partial.extend_from_slice(mine);
        rest
    }
}

fn frame_len(claimed: [u8; SIZE_BYTES], bytes_max: usize) -> Result<usize, BadSize> {
    match usize::try_from(i32::from_be_bytes(claimed)) {
        Ok(len) if len <= bytes_max => Ok(len),
        _ => Err(BadSize { claimed }),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use weir_protocol::limits::{BEFORE_LOGIN_BYTES_MAX, FRAME_BYTES_MAX};
    use weir_protocol::rng::Rng;

    fn stream(frames: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        for frame in frames {
            out.extend_from_slice(&(frame.len() as i32).to_be_bytes());
            out.extend_from_slice(frame);
        }
        out
    }

    #[test]
    fn frames_are_reassembled_however_the_stream_is_split() {
        let frames: [&[u8]; 5] = [b"one", b"", b"three is longer", b"4", &[7; 300]];
        let bytes = stream(&frames);
        for step in 1..=bytes.len() {
            let (mut reader, mut found) = (FrameReader::default(), Vec::new());
            for chunk in bytes.chunks(step) {
                reader.feed(chunk, FRAME_BYTES_MAX, |frame| found.push(frame)).unwrap();
            }
            assert_eq!(found, frames, "chunks of {step} bytes");
            assert_eq!(reader.partial_bytes(), 0);
        }
    }

    #[test]
    fn a_claimed_size_allocates_nothing() {
        let mut reader = FrameReader::default();
        let claim = (FRAME_BYTES_MAX as i32).to_be_bytes();
        reader.feed(&claim, FRAME_BYTES_MAX, |_| panic!("no frame")).unwrap();
        reader.feed(&[1; 100], FRAME_BYTES_MAX, |_| panic!("no frame")).unwrap();
        assert!(reader.partial.capacity() < 1000);
    }

    #[test]
    fn a_size_beyond_the_limit_or_below_zero_is_rejected() {
        for claimed in [*b"GET ", [0xff; 4], (FRAME_BYTES_MAX as i32 + 1).to_be_bytes()] {
            for step in [1, 4] {
                let mut reader = FrameReader::default();
                let fed: Result<(), BadSize> = claimed
                    .chunks(step)
                    .try_for_each(|chunk| reader.feed(chunk, FRAME_BYTES_MAX, |_| ()));
                assert_eq!(fed, Err(BadSize { claimed }));
            }
        }
    }

    /// CVE-2026-58210 (NATS): a request that never ends, before the login.
    #[test]
    fn a_client_holds_16_kib_before_login() {
        let sound = stream(&[b"request", &[7; 900], b""]);
        for seed in crate::noise::seeds() {
            let mut rng = Rng::new(seed);
            let mut reader = FrameReader::default();
            for _ in 0..1_000 {
                let mut bytes = sound.clone();
                rng.mutate(&mut bytes);
                let cut = rng.below(bytes.len() as u64 + 1) as usize;
                let parts = bytes.split_at(cut);
                let mut feed = |part| reader.feed(part, BEFORE_LOGIN_BYTES_MAX, drop);
                if feed(parts.0).and_then(|()| feed(parts.1)).is_err() {
                    reader = FrameReader::default();
                }
                assert!(reader.partial.capacity() <= SIZE_BYTES + BEFORE_LOGIN_BYTES_MAX);
            }
        }
    }
}
