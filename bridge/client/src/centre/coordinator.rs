//! Transactional ids with their open transactions, and the offsets that groups have committed.

use std::collections::{BTreeMap, BTreeSet};

use weir_protocol::error::ErrorCode;

use super::State;

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// By transactional id.
    pub producers: BTreeMap<String, Producer>,
    /// Offset and metadata by group, topic and partition.
    pub offsets: BTreeMap<(String, String, i32), (i64, String)>,
    producer_ids: i64,
}

#[derive(Debug, Default)]
pub(super) struct Producer {
    id: i64,
    epoch: i16,
    /// Whether a transaction is open. If not, `committed` has the outcome of the last one.
    open: bool,
    committed: Option<bool>,
    pub partitions: BTreeSet<(String, i32)>,
    pub offsets: BTreeMap<(String, String, i32), (i64, String)>,
    /// Bytes of batches in the open transaction.
    pub bytes: usize,
}

/// The producer identity that a request presents.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim<'a> {
    pub transactional_id: &'a str,
    pub producer_id: i64,
    pub producer_epoch: i16,
}

impl State {
    /// Handles InitProducerId: fences the previous producer and aborts its open transaction.
    pub(super) fn init_producer(&mut self, claim: Claim<'_>) -> Result<(i64, i16), ErrorCode> {
        let name = claim.transactional_id;
        match self.coordinator.producers.get(name) {
            Some(known)
                if claim.producer_id >= 0
                    && (known.id, known.epoch) != (claim.producer_id, claim.producer_epoch) =>
            {
                return Err(ErrorCode::PRODUCER_FENCED);
            }
            Some(known) if known.open => self.finish(name, false),
            Some(_) => {}
            None => {
                self.coordinator.producer_ids += 1;
                let id = self.coordinator.producer_ids;
                let new = Producer { id, epoch: -1, ..Producer::default() };
                self.coordinator.producers.insert(name.to_string(), new);
            }
        }
        let producer = self.coordinator.producers.get_mut(name).expect("it was just looked up");
        producer.epoch += 1;
        producer.committed = None;
        Ok((producer.id, producer.epoch))
    }

    /// Returns the producer of a request, after checking its id and epoch.
    pub(super) fn producer(&mut self, claim: Claim<'_>) -> Result<&mut Producer, ErrorCode> {
        let producer = self.coordinator.producers.get_mut(claim.transactional_id);
        let producer = producer.filter(|known| known.id == claim.producer_id);
        let producer = producer.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        if producer.epoch != claim.producer_epoch {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        Ok(producer)
    }

    /// Handles EndTxn. A retry after a lost response gets the same result.
    pub(super) fn end_transaction(
        &mut self,
        claim: Claim<'_>,
        commit: bool,
    ) -> Result<(), ErrorCode> {
        let producer = self.producer(claim)?;
        match (producer.open, producer.committed) {
            (true, _) => self.finish(claim.transactional_id, commit),
            (false, Some(before)) if before == commit => {}
            (false, _) => return Err(ErrorCode::INVALID_TXN_STATE),
        }
        Ok(())
    }

    /// EndTxn of protocol 2, which returns the next epoch. A retry has the old one, and only an
    /// abort may be empty (`TransactionCoordinator.endTransaction`).
    pub(super) fn end_and_bump(
        &mut self,
        claim: Claim<'_>,
        commit: bool,
    ) -> Result<(i64, i16), ErrorCode> {
        let bumped = Claim { producer_epoch: claim.producer_epoch + 1, ..claim };
        let next = (bumped.producer_id, bumped.producer_epoch);
        if let Ok(Producer { open: false, committed: Some(before), .. }) = self.producer(bumped) {
            return if *before == commit { Ok(next) } else { Err(ErrorCode::INVALID_TXN_STATE) };
        }
        let producer = self.producer(claim)?;
        if commit && !producer.open {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        producer.epoch += 1;
        self.finish(claim.transactional_id, commit);
        Ok(next)
    }

    /// Aborts a transaction and bumps the epoch, as `transaction.timeout.ms` does.
    pub(super) fn time_out(&mut self, transactional_id: &str) {
        self.finish(transactional_id, false);
        if let Some(producer) = self.coordinator.producers.get_mut(transactional_id) {
            producer.epoch += 1;
        }
    }

    fn finish(&mut self, transactional_id: &str, commit: bool) {
        let Some(producer) = self.coordinator.producers.get_mut(transactional_id) else { return };
        (producer.open, producer.committed, producer.bytes) = (false, Some(commit), 0);
        let (id, offsets) = (producer.id, std::mem::take(&mut producer.offsets));
        for (topic, partition) in std::mem::take(&mut producer.partitions) {
            if let Some(topic) = self.topics.get_mut(&topic) {
                topic.partitions[partition as usize].end_transaction(id, commit);
            }
        }
        if commit {
            self.coordinator.offsets.extend(offsets);
        }
    }
}

impl Producer {
    pub fn open(&mut self) {
        self.open = true;
    }
}
