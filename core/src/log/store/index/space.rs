//! Tracks which slots are free, what the others hold, and how many are reserved.

use crate::log::policy::RetentionClass;
use crate::log::store::layout::BLOCK;
use alloc::vec;
use alloc::vec::Vec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SlotState {
    #[default]
    Free,
    Open,
    Sealed,
    /// A write to it failed. What is in it is still read; it is not written again until the next
    /// restart.
    Abandoned,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Slot {
    pub state: SlotState,
    pub lane: u8,
    pub seg_seq: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    /// Bytes of record batches that were written to it, and of their frames.
    pub filled: u32,
    pub framed: u32,
    /// Of those, what the cleaner copied since startup; nothing once some of it has died.
    pub copied: u32,
    /// Runs of partitions that are in it.
    pub runs: u32,
    /// The newest group that moved records out of it.
    pub moved_seq: u64,
    /// The slot was written up to here before, so writes below do not cost the file system's
    /// journal.
    pub zeroed: u32,
}

impl Slot {
    fn is_dead(&self) -> bool {
        self.state == SlotState::Sealed && self.runs == 0
    }
}

/// The state of checkpoints and footers that decides which slots [`Space::sweep`] may free.
#[derive(Debug)]
pub struct Sweep {
    /// The last group that the newest durable checkpoint covers.
    pub checkpointed: u64,
    /// Whether new checkpoints would release the slots of the present ones without taking as many.
    pub unpins: bool,
    /// Slots whose footer is not durable yet.
    pub without_footer: Vec<u32>,
}

/// The kinds of appends that were rejected for lack of slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rejected {
    pub user_data: bool,
    /// The size of the largest batch that an internal topic could not append.
    pub internal: Option<usize>,
}

impl Rejected {
    pub fn any(self) -> bool {
        self.user_data || self.internal.is_some()
    }
}

#[derive(Debug, Default)]
pub struct Space {
    slots: Vec<Slot>,
    /// Where the search for a free slot continues: slots are used in turn, so that wear is even.
    cursor: u32,
    free: u32,
    /// The disk is full of other files: slots that were never written may have no room.
    pub disk_full: bool,
    /// Slots that hold the last two durable checkpoints.
    pub pinned: Vec<u32>,
    pub next_seg_seq: u64,
    /// Slots without live records that the next one or two checkpoints free.
    pub dead: u32,
    /// Runs in all slots.
    pub runs: u64,
    /// Counts the runs that appends have added, and those that a full index has denied them.
    runs_wanted: u64,
}

impl Space {
    /// A medium of which the first `present` slots exist already.
    pub fn new(slots: u32, present: u32, slot_bytes: u32) -> Space {
        let mut space = Space {
            slots: vec![Slot::default(); slots as usize],
            next_seg_seq: 1,
            free: slots,
            ..Space::default()
        };
        for slot in space.slots.iter_mut().take(present as usize) {
            slot.zeroed = slot_bytes;
        }
        space
    }

    pub fn slot(&self, slot: u32) -> &Slot {
        &self.slots[slot as usize]
    }

    pub fn slot_mut(&mut self, slot: u32) -> &mut Slot {
        &mut self.slots[slot as usize]
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &Slot)> {
        (0u32..).zip(&self.slots)
    }

    pub fn count(&self) -> u32 {
        self.slots.len() as u32
    }

    pub fn free(&self) -> u32 {
        self.free
    }

    /// Slots that are free, or need only a checkpoint to become free.
    pub fn available(&self) -> u32 {
        self.free + self.dead
    }

    /// Slots that appends of user data must leave: [`Space::meta_reserve`], and for cleaning the
    /// larger of 4 slots and 2 % (an eighth on media of less than 32 slots); at least 4 % in all.
    pub fn reserve(&self) -> u32 {
        let cleaning = (self.count() / 8).clamp(1, 4).max(self.count() / 50);
        (cleaning + self.meta_reserve()).max(self.count() / 25)
    }

    /// Slots that internal topics and transaction markers must leave. There are at least two: one
    /// for cleaning, and one for the checkpoint after a restart.
    pub fn meta_reserve(&self) -> u32 {
        (self.count() / 8).clamp(2, 4)
    }

    /// Slots that only checkpoints and the metadata quorum may use.
    pub fn last_reserve(&self) -> u32 {
        self.meta_reserve() / 2
    }

    /// When no more than this is free, data is expired before its time: 8 %, and above the reserve.
    pub fn pressure(&self) -> u32 {
        (self.count() * 2 / 25).max(self.reserve() + (self.count() / 16).clamp(1, 4))
    }

    /// A warning is logged when no more than this is free: half as much again as
    /// [`Space::pressure`], but at most a sixteenth of the slots more.
    pub fn low(&self) -> u32 {
        self.pressure() + self.pressure().div_ceil(2).min((self.count() / 16).max(1))
    }

    /// Hysteresis of these limits. It is no larger than the distance between them, or a log that
    /// wraps would be reported as rejecting produce forever.
    pub fn slack(&self) -> u32 {
        (self.count() / 100).max(2).min(self.pressure() - self.reserve())
    }

    /// When no more than this is free, space that costs little to reclaim is reclaimed, so that
    /// only live records cause a warning.
    pub fn tight(&self) -> u32 {
        self.low() + self.slack()
    }

    /// The slot that [`Space::take`] gives next.
    pub fn next_free(&self) -> Option<u32> {
        let count = self.count();
        let around = (0..count).map(|step| (self.cursor + step) % count);
        let mut free = around.filter(|&slot| self.slot(slot).state == SlotState::Free);
        match self.disk_full {
            true => free.clone().find(|&slot| self.slot(slot).zeroed > 0).or_else(|| free.next()),
            false => free.next(),
        }
    }

    /// Opens a free slot for a lane.
    pub fn take(&mut self, lane: u8) -> Option<u32> {
        let slot = self.next_free()?;
        self.cursor = (slot + 1) % self.count();
        let seg_seq = self.next_seg_seq;
        self.next_seg_seq += 1;
        self.free -= 1;
        let Slot { zeroed, runs, .. } = *self.slot(slot);
        *self.slot_mut(slot) =
            Slot { state: SlotState::Open, lane, seg_seq, zeroed, runs, ..Slot::default() };
        Some(slot)
    }

    /// For recovery by footers alone, which does not know the free slots: frees slots without live
    /// records. In the meta lane these may hold deletions that no checkpoint has, so they are freed
    /// only if there is no room for a checkpoint otherwise, oldest first.
    pub fn free_dead(&mut self) {
        let dead = self.iter().filter(|(_, slot)| slot.is_dead());
        let mut dead: Vec<(bool, u64, u32)> = dead
            .map(|(number, slot)| (slot.lane == RetentionClass::Meta as u8, slot.seg_seq, number))
            .collect();
        dead.sort_unstable();
        let mut free =
            self.slots.iter().filter(|slot| slot.state == SlotState::Free).count() as u32;
        for (meta, _, number) in dead {
            if !meta || free < self.reserve() {
                self.slot_mut(number).state = SlotState::Free;
                free += 1;
            }
        }
    }

    /// After recovery has set the slots: continues behind this slot.
    pub fn resume(&mut self, last: Option<u32>) {
        self.cursor = last.map_or(0, |slot| (slot + 1) % self.count());
        self.free = self.slots.iter().filter(|slot| slot.state == SlotState::Free).count() as u32;
    }

    /// Frees slots without live records that the last checkpoint does not need, and counts those
    /// that further checkpoints would free.
    ///
    /// Slots with groups after the checkpoint are kept, as recovery has to read them. So are slots
    /// whose records were moved after it: the checkpoint still refers to them.
    pub fn sweep(&mut self, sweep: &Sweep, mut freed: impl FnMut(u32)) {
        self.dead = 0;
        for (number, slot) in (0u32..).zip(self.slots.iter_mut()) {
            if !slot.is_dead() {
                continue;
            }
            let is_covered = slot.last_seq.max(slot.moved_seq) <= sweep.checkpointed;
            if self.pinned.contains(&number) {
                self.dead += u32::from(sweep.unpins);
            } else if is_covered && !sweep.without_footer.contains(&number) {
                slot.state = SlotState::Free;
                self.free += 1;
                freed(number);
            } else {
                self.dead += 1;
            }
        }
    }

    /// Frees a slot without live records although no checkpoint covers that yet; `kept` are not
    /// considered. It prefers a slot that recovery does not have to read, and then one with user
    /// data, because the meta lane holds deletions.
    pub fn free_uncovered(&mut self, checkpointed: u64, kept: &[u32]) -> Option<u32> {
        let dead = self.iter().filter(|(number, slot)| slot.is_dead() && !kept.contains(number));
        let (number, _) = dead.min_by_key(|(_, slot)| {
            (slot.last_seq > checkpointed, slot.lane == RetentionClass::Meta as u8, slot.seg_seq)
        })?;
        self.slot_mut(number).state = SlotState::Free;
        self.free += 1;
        self.dead = self.dead.saturating_sub(1);
        self.pinned.retain(|&pinned| pinned != number);
        Some(number)
    }

    /// The size of record batches in a slot with their frame headers.
    pub fn framed(&self, slot: u32, batch_bytes: u64) -> u64 {
        let slot = self.slot(slot);
        batch_bytes * u64::from(slot.framed.max(1)) / u64::from(slot.filled.max(1))
    }

    /// Only for [`Fault::FreeBeforeReplace`](crate::log::faults::Fault::FreeBeforeReplace).
    pub fn free_early(&mut self, slot: u32) {
        self.slot_mut(slot).state = SlotState::Free;
        self.free += 1;
        self.cursor = slot;
    }

    /// Runs moved by a group: how many more or less each slot has.
    pub fn note_moved(&mut self, changes: &[(u32, i32)], group_seq: u64) {
        for &(number, more) in changes {
            self.runs = self.runs.saturating_add_signed(more.into());
            let slot = self.slot_mut(number);
            slot.runs = slot.runs.checked_add_signed(more).expect("runs are counted");
            if more <= 0 {
                slot.moved_seq = slot.moved_seq.max(group_seq);
            }
            if more <= 0 && group_seq > slot.last_seq {
                slot.copied = 0;
            }
        }
    }

    pub fn add_run(&mut self, slot: u32) {
        self.slot_mut(slot).runs += 1;
        self.runs += 1;
        self.runs_wanted += 1;
    }

    /// Notes an append that was rejected because the index is full.
    pub fn deny_run(&mut self) {
        self.runs_wanted += 1;
    }

    pub fn runs_wanted(&self) -> u64 {
        self.runs_wanted
    }

    pub fn take_run(&mut self, slot: u32) {
        self.slot_mut(slot).runs -= 1;
        self.runs -= 1;
    }

    pub fn drop_run(&mut self, slot: u32) {
        self.take_run(slot);
        self.slot_mut(slot).copied = 0;
    }
}

/// Slots are zeroed in pieces of about this many bytes, so that no commit waits long. Groups of
/// this size and more are written without zeros first.
pub const ZERO_BYTES: u32 = 16 * BLOCK;
