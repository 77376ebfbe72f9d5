//! Loads a slot's index from memory or from its footer, or rebuilds it from the slot's groups if
//! the footer is corrupt.

use crate::api::{FetchError, IoResult, RequestId};
use crate::stats::IndexStats;
use crate::store::Store;
use crate::store::disk::Purpose;
use crate::store::layout::footer::SlotIndex;
use crate::store::layout::frame_seed;
use crate::store::reader::footers::Load;
use crate::store::reader::requests::INDEX;
use crate::store::reader::scan::{Seen, outlines};
use crate::store::reader::slot::{SlotRead, SlotReader};
use alloc::boxed::Box;
use bytes::Bytes;
use weir_protocol::batch::Codec;
use weir_protocol::limits::UNPACKED_BYTES_MAX;

impl Store {
    pub(super) fn index_stats(&self) -> IndexStats {
        let runs = || self.partitions.values().map(|partition| &partition.runs);
        IndexStats {
            runs: runs().map(|runs| runs.len() as u64).sum(),
            runs_bytes: runs().map(|runs| runs.memory_bytes() as u64).sum(),
            runs_max: self.runs_max(),
            runs_gathered: 0,
            extents: self.footers.extents() as u64,
            extents_bytes: self.footers.bytes as u64,
            extents_bytes_max: self.footers.bytes_max as u64,
        }
    }

    /// The slots whose footers are not durable yet, with their indexes.
    pub(super) fn unwritten(&self) -> impl Iterator<Item = (u32, &SlotIndex)> {
        let open = self.writer.lanes.iter().filter_map(|lane| lane.open.as_ref());
        let in_flight = self.commit.iter().flat_map(|commit| &commit.sealed);
        let sealed = self.writer.sealed.iter().chain(in_flight);
        open.map(|open| (open.slot, &open.index)).chain(sealed.map(|(slot, index)| (*slot, index)))
    }

    pub fn index_of(&self, slot: u32) -> Option<&SlotIndex> {
        let unwritten = self.unwritten().find(|&(number, _)| number == slot);
        unwritten.map(|(_, index)| index).or_else(|| self.footers.get(slot))
    }

    /// Loads a slot's index into memory, and then emits [`Notice::Index`]. Only one such request
    /// may be in flight.
    pub fn load_index(&mut self, slot: u32) {
        self.load_footer(slot, INDEX);
    }

    /// Reads raw bytes of a slot. [`Notice::Slot`] delivers them.
    pub fn read_slot(&mut self, slot: u32, at: u32, len: u32) {
        self.disk.read(Purpose::Slot, self.geometry.position(slot, at), len);
    }

    /// Like [`Store::read_slot`], but bypasses the page cache. [`Notice::Verified`] delivers the
    /// result.
    pub fn verify_slot(&mut self, slot: u32, at: u32, len: u32) {
        self.disk.read(Purpose::Verify, self.geometry.position(slot, at), len);
    }

    /// Has the driver decompress a batch. [`Notice::Repacked`] delivers the result. Requests are
    /// queued.
    pub fn unpack(&mut self, batch: Bytes, bytes_max: usize) -> RequestId {
        let request_id = self.reads.next_ticket();
        let bytes_max = bytes_max.min(UNPACKED_BYTES_MAX);
        self.disk.unpack(Purpose::Repacked(request_id), batch, bytes_max, None);
        request_id
    }

    /// Like [`Store::unpack`], to compress a batch.
    pub fn compress(&mut self, batch: Bytes, codec: Codec) -> RequestId {
        let request_id = self.reads.next_ticket();
        self.disk.compress(Purpose::Repacked(request_id), batch, codec);
        request_id
    }

    /// Like [`Store::unpack`], to make a pack of consecutive batches.
    pub fn pack(&mut self, batches: Bytes) -> RequestId {
        let request_id = self.reads.next_ticket();
        self.disk.pack(Purpose::Repacked(request_id), batches);
        request_id
    }

    /// Loads a slot's footer, and then resumes the given pending read.
    pub(super) fn load_footer(&mut self, slot: u32, request_id: RequestId) {
        if let Some(load) = self.footers.loads.get_mut(&slot) {
            load.waiting.push(request_id);
            return;
        }
        let seg_seq = self.space.slot(slot).seg_seq;
        let load = Load {
            seg_seq,
            reader: SlotReader::new(&self.geometry, slot, Some(seg_seq)),
            found: SlotIndex::new(self.space.slot(slot).lane, seg_seq),
            waiting: alloc::vec![request_id],
            unreadable: false,
        };
        self.read_on(slot, Box::new(load));
    }

    fn read_on(&mut self, slot: u32, load: Box<Load>) {
        let (at, len) = load.reader.next_read();
        self.disk.read(Purpose::Footer(slot), self.geometry.position(slot, at), len);
        self.footers.loads.insert(slot, load);
    }

    pub(super) fn footer_done(&mut self, slot: u32, result: IoResult, unreadable: bool) {
        let Some(mut load) = self.footers.loads.remove(&slot) else { return };
        let IoResult::Read(bytes) = result else {
            for request_id in load.waiting {
                self.fail_read(request_id, FetchError::Device, None);
            }
            return;
        };
        // Later groups were invalidated when the slot was sealed.
        let last_seq = self.space.slot(slot).last_seq;
        let seed = frame_seed(&self.geometry.store, load.seg_seq);
        let (index, partitions) = (&mut load.found, &self.partitions);
        let read = load.reader.feed(&bytes, |seen| match seen {
            Seen::Group(header, at, group) if header.group_seq <= last_seq => {
                for outline in outlines(&group, seed) {
                    index.add_below_newer(&outline, at, header.group_seq, partitions);
                }
                index.add_group(&header, at + header.padded_bytes() as u32);
            }
            _ => {}
        });
        match read {
            SlotRead::Footer(Some(index)) => return self.footer_found(slot, *load, index),
            SlotRead::Footer(None) => {
                log::warn!(
                    "the footer of slot {slot} is invalid: scanning the slot's commit groups \
                     instead"
                );
                load.reader.walk(None);
            }
            SlotRead::More => load.unreadable |= unreadable,
            SlotRead::End => {
                load.unreadable |= unreadable;
                let index = core::mem::take(&mut load.found);
                return self.footer_found(slot, *load, index);
            }
        }
        self.read_on(slot, load);
    }

    fn footer_found(&mut self, slot: u32, load: Load, index: SlotIndex) {
        if self.space.slot(slot).seg_seq == load.seg_seq {
            self.footers.insert(slot, index);
        }
        for request_id in load.waiting {
            self.resume(request_id);
        }
        if load.unreadable {
            self.footers.forget(slot);
        }
    }
}
