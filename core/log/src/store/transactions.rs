//! Tracks the partitions that must be read again because their transaction state is incomplete.

use crate::api::Event;
use crate::store::Store;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use core::ops::Range;
use weir_protocol::batch::{Header, Producers};
use weir_protocol::limits::Memory;
use weir_protocol::types::{Offset, PartitionNumber};

impl Store {
    /// Finds a partition whose transaction state is being rebuilt, and the offsets to read next.
    pub fn unread_transactions(&mut self) -> Option<(PartitionNumber, Range<Offset>)> {
        if !self.transactions_unread {
            return None;
        }
        let mut any = false;
        let unread = self.partitions.iter().find_map(|(&number, partition)| {
            let offsets = partition.producers.transactions().to_read()?;
            any = true;
            let from = offsets.start.max(partition.log_start);
            // Records that are not durable yet are read once they are.
            (from < partition.durable_end || from >= offsets.end)
                .then_some((number, from..offsets.end.max(from)))
        });
        self.transactions_unread = any;
        unread
    }

    /// Feeds batches to the rebuild. All batches below `next` have now been read.
    pub fn learn_transactions(
        &mut self,
        number: PartitionNumber,
        headers: &[Header],
        next: Offset,
    ) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        headers.iter().for_each(|header| partition.producers.transactions.read(header));
        partition.producers.transactions.read_up_to(next);
        if partition.producers.transactions().to_read().is_none() {
            log::info!("partition {}: rebuilt its transaction state", number.0);
            self.emit(Event::Stable { partition: number });
        }
    }

    pub fn limit_producers(&mut self, memory: Memory) {
        let mut all: Vec<_> = self.partitions.values_mut().map(|one| &mut one.producers).collect();
        Producers::limit_total(&mut all, memory);
    }

    pub fn end_transaction_reading(&mut self) {
        for partition in self.partitions.values_mut() {
            partition.producers.transactions.read_up_to(Offset(i64::MAX));
        }
    }

    /// Forgets aborted transactions whose markers lie in the holes among `frames`.
    pub(super) fn forget_markers(&mut self, number: PartitionNumber, frames: &[Pending]) {
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        for frame in frames.iter().filter(|frame| frame.body.is_empty()) {
            let offsets = frame.header.base_offset..frame.end_offset();
            partition.producers.transactions.remove(&offsets);
        }
    }
}
