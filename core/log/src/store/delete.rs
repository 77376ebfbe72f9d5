//! Deletes partitions by number when their topics are deleted.
//!
//! The log deletes only partitions that are named explicitly. There is no operation that lists the
//! partitions to keep, so incomplete metadata never causes data loss.
//!
//! On flash, a deletion is a truncate frame in the meta lane. The metadata log also records the
//! deletion until a snapshot replaces it. The snapshot is written after the frame in the same lane,
//! so recovery finds at least one of them. Partitions that neither mentions are kept.

use crate::policy::{Policy, Retention, RetentionClass};
use crate::store::writer::pending::Pending;
use crate::store::{Phase, Store};
use alloc::vec::Vec;
use weir_protocol::types::{PartitionNumber, Time};

impl Store {
    pub fn drop_partitions(&mut self, now: Time, numbers: &[PartitionNumber]) {
        let mut deletions = Vec::new();
        for &number in numbers {
            let Some(partition) = self.partitions.remove(&number) else { continue };
            for run in partition.runs.iter() {
                self.space.drop_run(run.slot);
            }
            for slots in self.truncations.remove(&number).into_iter().flatten() {
                self.release(slots, 0);
            }
            deletions.push(Pending::deletion(number, &partition));
        }
        if deletions.is_empty() {
            return;
        }
        self.writer.forget(&self.partitions);
        self.moves.forget(|number| self.partitions.contains_key(&number));
        if matches!(self.phase, Phase::Running) {
            deletions
                .into_iter()
                .for_each(|frame| self.writer.push(now, RetentionClass::Meta, frame));
        }
        self.sweep();
    }

    pub fn keep_unnamed(
        &mut self,
        is_named: impl Fn(PartitionNumber) -> bool,
    ) -> Vec<PartitionNumber> {
        let retention = Retention { yields_to_pressure: true, ..Retention::FOREVER };
        let mut unnamed = Vec::new();
        for (&number, partition) in &mut self.partitions {
            if !is_named(number) && partition.log_end > partition.log_start {
                partition.policy = Policy { retention, ..Policy::forever(partition.lane) };
                unnamed.push(number);
            }
        }
        unnamed
    }
}
