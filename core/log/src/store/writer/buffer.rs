//! Assembles the bytes of a group, without copying or reading most of a large batch.
//!
//! The disk is idle while a commit is assembled, so each pass over a batch costs throughput as well
//! as CPU time. The whole blocks inside a large batch are therefore written straight from the
//! request's buffer. Only its two ends are copied, so that every write still consists of whole
//! blocks. The bytes on flash are the same either way.

use crate::store::layout::frame::{FRAME_HEADER_BYTES, Kind};
use crate::store::layout::group::{GROUP_HEADER_BYTES, GroupHeader};
use crate::store::layout::{BLOCK, pad};
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::batch::HEADER_BYTES;
use weir_protocol::checksum::Summed;

/// Below this size, copying a batch is cheaper than the two additional writes.
const LARGE_BYTES: usize = 128 << 10;
/// Below this size, the two ends that are copied anyway take up much of a batch.
const SHARED_BYTES_MIN: usize = 32 << 10;
// The group's checksum must be able to reuse that of every shared batch.
const _: () = assert!(SHARED_BYTES_MIN >= HEADER_BYTES + Summed::WORTHWHILE_BYTES);

/// Selects the batches that are written straight from their request's buffer.
#[derive(Clone, Copy, Debug)]
pub enum Sharing {
    /// None, so that the group is one contiguous buffer.
    Off,
    ForSpeed,
    ForMemory,
}

impl Sharing {
    fn applies_to(self, frame: &Pending) -> bool {
        let bytes_min = match self {
            Sharing::Off => return false,
            Sharing::ForSpeed => LARGE_BYTES,
            Sharing::ForMemory => SHARED_BYTES_MIN,
        };
        // Only a newly appended batch is known to match its own checksum.
        frame.header.kind == Kind::Batch && frame.body.len() >= bytes_min
    }
}

#[derive(Debug)]
pub struct GroupBuffer {
    copied: Vec<u8>,
    /// The position of the group in `copied`, after the slot's header if there is one.
    start: usize,
    sharing: Sharing,
    /// The blocks that were not copied, each with the position in `copied` at which they belong.
    shared: Vec<(usize, Bytes)>,
    summed: Vec<(Range<usize>, Summed)>,
}

impl GroupBuffer {
    /// A buffer with space for `frames`.
    pub fn new(slot_header: &[u8], frames: &[Pending], sharing: Sharing) -> GroupBuffer {
        let copied_bytes = |frame: &Pending| match sharing.applies_to(frame) {
            true => FRAME_HEADER_BYTES + HEADER_BYTES + 2 * BLOCK as usize,
            false => frame.header.frame_bytes(),
        };
        let (start, bytes) = (slot_header.len(), frames.iter().map(copied_bytes).sum::<usize>());
        let mut copied = Vec::with_capacity(start + pad(GROUP_HEADER_BYTES + bytes));
        copied.extend_from_slice(slot_header);
        copied.resize(start + GROUP_HEADER_BYTES, 0);
        GroupBuffer { copied, start, sharing, shared: Vec::new(), summed: Vec::new() }
    }

    pub fn push(&mut self, frame: &Pending, seed: u32) {
        let (header, body, out) = (frame.stored_header(), &frame.body, &mut self.copied);
        let body_at = out.len() + FRAME_HEADER_BYTES;
        let summed = if self.sharing.applies_to(frame) {
            // The batch's header is always copied, because its offset and epoch are stamped there.
            let from = pad(body_at + HEADER_BYTES) - body_at;
            let blocks = from..body.len() - (body.len() - from) % BLOCK as usize;
            self.shared.push((body_at + from, body.slice(blocks.clone())));
            header.put_batch_without(seed, body, blocks, out)
        } else {
            header.put(seed, body, out)
        };
        if summed.bytes() >= Summed::WORTHWHILE_BYTES {
            self.summed.push((body_at..out.len(), summed));
        }
    }

    /// Completes `header`, and returns the chunks to write in order.
    pub fn finish(mut self, header: &mut GroupHeader, seed: u32) -> Vec<Bytes> {
        header.finish(&mut self.copied, self.start, seed, &self.summed);
        let (mut copied, mut done) = (Bytes::from(self.copied), 0);
        let mut chunks = Vec::with_capacity(2 * self.shared.len() + 1);
        for (at, blocks) in self.shared {
            chunks.extend([copied.split_to(at - done), blocks]);
            done = at;
        }
        if !copied.is_empty() {
            chunks.push(copied);
        }
        chunks
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use weir_protocol::batch::Builder;
    use weir_protocol::rng::Rng;
    use weir_protocol::types::{Offset, PartitionNumber};

    fn frame(kind: Kind, value: &[u8]) -> Pending {
        let mut builder = Builder::new();
        builder.push(1, None, Some(value), &[]);
        Pending::with_body(kind, PartitionNumber(3), Offset(77), builder.build(None).into())
    }

    fn assemble(slot_header: &[u8], frames: &[Pending], sharing: Sharing) -> Vec<Bytes> {
        let mut buffer = GroupBuffer::new(slot_header, frames, sharing);
        frames.iter().for_each(|frame| buffer.push(frame, 5));
        buffer.finish(&mut GroupHeader::default(), 9)
    }

    #[test]
    fn sharing_gives_the_same_bytes_in_whole_blocks_at_every_alignment() {
        let (mut rng, block) = (Rng::new(1), BLOCK as usize);
        let noise: Vec<u8> = (0..20_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let large = frame(Kind::Batch, &noise[..SHARED_BYTES_MIN]);
        for shift in 0..block {
            let first = frame(Kind::Batch, &noise[..200 + shift]);
            let frames = [first, large.clone(), large.clone()];
            let slot_header = &noise[..shift % 2 * block];
            let chunks = assemble(slot_header, &frames, Sharing::ForMemory);
            let joined = chunks.concat();
            let whole = assemble(slot_header, &frames, Sharing::Off);
            assert!(whole == [&joined], "shifted by {shift}");
            let group = &joined[slot_header.len()..];
            assert!(GroupHeader::peek(group).unwrap().verify(group, 9));
            assert!(chunks.iter().all(|chunk| !chunk.is_empty() && chunk.len() % block == 0));
            let is_shared = |chunk: &&Bytes| large.body.as_ptr_range().contains(&chunk.as_ptr());
            assert_eq!(chunks.iter().filter(is_shared).count(), 2);
        }
    }

    #[test]
    fn a_moved_batch_with_a_wrong_checksum_does_not_damage_its_group() {
        let mut moved = frame(Kind::Replace, &alloc::vec![0; SHARED_BYTES_MIN]);
        let mut body = moved.body.to_vec();
        body[20_000] = 1;
        moved.body = body.into();
        let group = assemble(&[], &[moved], Sharing::ForMemory).concat();
        assert!(GroupHeader::peek(&group).unwrap().verify(&group, 9));
    }
}
