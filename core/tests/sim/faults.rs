//! Disk faults, and the guarantees that hold despite them.
//!
//! | fault | guarantees that hold |
//! |---|---|
//! | power cut: loses any unflushed sectors, torn at sectors or 16 KiB pages | all |
//! | a failed write, flush, read or zeroing; a full file system | all |
//! | a stall of 250 ms to 5 s | all |
//! | a power cut that damages flushed sectors in the torn page | `DamageIsNamed` |
//! | bit rot in flushed data | `DamageIsNamed` |
//! | an unreadable sector, which affects its 4 KiB block (see `damage`) | `DamageIsNamed` |
//! | a write that is misdirected by one page | `DamageIsNamed` |
//! | a flush that falsely reports success | `DamageIsNamed` |
//!
//! An acknowledged record cannot survive the loss of its only copy, so for the last five faults
//! `DamageIsNamed` replaces `AckedIsDurable`: unaffected records are present, unchanged and in
//! order; affected records are reported as *damaged* and never served; and the log starts and keeps
//! working.
//!
//! It allows the outcomes that a single copy cannot prevent. Data that the last flush before a
//! power cut falsely confirmed looks like a torn tail, and is lost without a report. A partition
//! whose last group is lost ends with the previous group. A producer's sequences may be lost with
//! the groups that held them, so a retried batch may be stored twice. If a second fault or a failed
//! write has destroyed a slot's footer, damage loses the whole group. A slot whose first write was
//! misdirected looks unused and is lost entirely.

use weir_protocol::rng::Rng;

/// The rates of disk faults, per thousand operations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    pub write_error: u64,
    pub flush_error: u64,
    pub read_error: u64,
    pub zero_error: u64,
    /// A stall of 250 ms to 5 s, as on SD cards.
    pub stall: u64,
    /// The percentage of runs in which the file system has space for only part of the log.
    pub full: u64,
    /// A flush that reports `Done` without doing anything.
    pub lying_flush: u64,
    /// A write that is misdirected by one page.
    pub misdirected: u64,
    /// A flipped bit in flushed data, per thousand client actions.
    pub rot: u64,
    /// A power cut that damages flushed sectors of the torn page, per thousand cuts.
    pub neighbours: u64,
}

impl Faults {
    /// Whether any operation can fail.
    pub fn any(&self) -> bool {
        self.write_error + self.flush_error + self.read_error + self.zero_error + self.full > 0
    }

    /// Most runs have a disk without faults; the others have some of them, rarely or often.
    pub fn random(rng: &mut Rng) -> Faults {
        let mut faults = Faults::default();
        if rng.percent(50) {
            return faults;
        }
        let mut sometimes =
            |per_mille: u64| if rng.percent(40) { rng.below(per_mille) + 1 } else { 0 };
        faults.write_error = sometimes(20);
        faults.flush_error = sometimes(20);
        faults.read_error = sometimes(20);
        faults.zero_error = sometimes(100);
        faults.stall = sometimes(10);
        faults.full = sometimes(50);
        faults
    }

    /// Adds some of the faults under which a record may be lost.
    pub fn and_harm(self, rng: &mut Rng) -> Faults {
        let usual = rng.percent(50);
        let mut sometimes =
            |per_mille: u64| if rng.percent(40) { rng.below(per_mille) + 1 } else { 0 };
        Faults {
            lying_flush: sometimes(10),
            misdirected: sometimes(4),
            rot: sometimes(4),
            neighbours: if usual { 10 } else { sometimes(300) },
            ..self
        }
    }
}
