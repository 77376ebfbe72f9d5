//! Faults that the simulation injects into the log to prove that its checkers detect them.
//!
//! They are compiled only with the `faults` feature, which tests enable. Without it,
//! [`Faults::has`] is always false and the faulty code is optimized away.

/// A guard that is disabled, or a bug that is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Sequence numbers continue after the last valid group, and no boot epoch invalidates stale
    /// ones.
    NoBootEpoch,
    /// A group is accepted even though the next group names a different predecessor.
    NoChain,
    /// Groups after the end recorded in a footer are accepted.
    NoSealing,
    /// Groups of an earlier segment in the slot are accepted.
    NoSegSeq,
    /// A cleaned slot is reused before its copies are durable.
    FreeBeforeReplace,
    /// Truncations are not written.
    NoTruncateFrames,
    /// Every checkpoint is treated as damaged.
    NoCheckpoints,
    /// Recovery does not fall back from a damaged checkpoint to the previous one.
    NoOlderCheckpoint,
    /// Recovery by footers ignores truncations.
    NoTruncationByFooters,
    /// Recovery ignores removed records.
    NoHoles,
    /// Recovery ignores new log start offsets.
    NoLogStarts,
    /// Relocated records that wait to be written ignore truncations.
    UncutMoves,
    /// The index has no limit.
    NoIndexCap,
    /// Defragmentation loses the last batch of each read.
    GatherLoses,
    /// Defragmentation copies batches that were replaced while it read them.
    GatherStale,
    /// After a move, the size of the remaining run is estimated by offsets, and retention relies on
    /// that estimate.
    GuessMoved,
    /// Recovery by footers does not know in which order groups were written.
    NoGroupOrder,
    /// A truncation whose frame is lost is not inferred from leader epochs.
    NoEpochCuts,
    /// A truncation opens a slot of its partition's lane, however few are free.
    TruncateFromReserve,
    /// Records are salvaged from slots that were free at the checkpoint.
    SalvageFreed,
    /// Recovery with few free slots does not start by writing a checkpoint.
    NoFirstCheckpoint,
    /// Without a checkpoint, records missing at the start of a partition are treated as trimmed.
    NoLostBegins,
    /// Groups at the wrong position in their slot are accepted.
    NoPlaces,
    /// One commit relocates all queued frames.
    UnboundedMoves,
    /// The retention clock follows the wall clock.
    FollowWallClock,
    /// Records appended after a truncation inherit the arrival times of the truncated ones.
    UncutArrivals,
    /// Recovery forgets transactions.
    ForgetTransactions,
    /// Slots without live records wait for the next periodic checkpoint, however few are free.
    NoCheckpointForSlots,
    /// Internal topics may use every slot.
    NoMetaReserve,
    /// Evicted records count as deleted, so that the other replicas drop them too.
    SpreadEviction,
    /// Followers get the batches of packs, and a full log evicts without waiting for packing.
    CopyUnpacked,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    #[cfg(feature = "faults")]
    bits: u32,
}

impl Faults {
    /// Adds a fault.
    #[cfg(feature = "faults")]
    pub fn and(self, fault: Fault) -> Faults {
        Faults { bits: self.bits | 1 << fault as u32 }
    }

    #[cfg(feature = "faults")]
    pub fn has(self, fault: Fault) -> bool {
        self.bits >> fault as u32 & 1 == 1
    }

    #[cfg(not(feature = "faults"))]
    pub fn has(self, _: Fault) -> bool {
        false
    }
}
