//! The mechanism that cleaning, gathering and key compaction use to rewrite records on flash.
//!
//! A [`Task`] reads the store without changing it and returns its next request, a [`Want`]. A
//! [`Worker`] performs the request and passes back the result. All background writes take this
//! path, so no job depends on another.

use crate::api::{Answer, Batches, FetchError, FetchSpec, ReplaceError, Replacement, Ticket};
use crate::store::Store;
use crate::store::writer::moves::RewriteReason;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::Codec;
use weir_protocol::limits::UNPACKED_BYTES_MAX;
use weir_protocol::types::{Nanos, PartitionNumber, Time};

#[derive(Debug)]
pub enum Want {
    Nothing,
    /// Yield to other work, and call the task again after a pause.
    Turn,
    /// Load a slot's index into memory.
    Index(u32),
    /// Read raw bytes of a slot.
    Slot {
        slot: u32,
        at: u32,
        len: u32,
    },
    Read(FetchSpec),
    Unpack(Bytes),
    Pack(Bytes, Codec),
    /// Queue copies that supersede their originals. Request a commit if `commits` is set, and
    /// otherwise join the next one.
    Copy {
        frames: Vec<Pending>,
        commits: bool,
    },
    /// Request a commit for the queued copies.
    Commit,
    /// Replace the records of the partition at these offsets.
    Replace(PartitionNumber, Vec<Replacement>),
}

#[derive(Debug)]
pub enum Got {
    /// The index is in memory, unless it was unreadable.
    Index,
    Slot(Option<Bytes>),
    Batches(Result<Batches, FetchError>),
    Repacked(Option<Bytes>),
    /// The replacement is durable, or was rejected.
    Replaced(Result<PartitionNumber, ReplaceError>),
}

pub trait Task {
    /// Returns the next request. Called only while no result is outstanding.
    fn next(&mut self, store: &Store) -> Want;

    /// Handles a result, and returns a request to perform immediately.
    fn take(&mut self, store: &Store, got: Got) -> Want;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Waits {
    #[default]
    Nothing,
    Turn(Time),
    Answer(Ticket),
    Index,
    Slot,
}

/// The pause between two turns.
const PAUSE: Nanos = Nanos(2_000_000);

/// Runs a task and tracks the result that it is waiting for.
#[derive(Debug, Default)]
pub struct Worker<T> {
    pub task: T,
    waits: Waits,
}

impl<T: Task> Worker<T> {
    /// The time of the task's next turn, if it has yielded.
    pub fn due(&self) -> Option<Time> {
        match self.waits {
            Waits::Turn(at) => Some(at),
            _ => None,
        }
    }

    /// Whether a read, write or codec operation is in flight for the task.
    pub fn is_waiting(&self) -> bool {
        !matches!(self.waits, Waits::Nothing | Waits::Turn(_))
    }

    /// Schedules a turn immediately.
    pub fn begin(&mut self) {
        self.waits = Waits::Turn(Time::ZERO);
    }

    pub fn forget(&mut self) {
        self.waits = Waits::Nothing;
    }

    /// Performs the task's requests until it must wait or has none left.
    pub fn go_on(&mut self, now: Time, store: &mut Store) {
        self.waits = Waits::Nothing;
        while self.waits == Waits::Nothing {
            match self.task.next(store) {
                Want::Nothing => return,
                want => self.perform(now, store, want),
            }
        }
    }

    /// Passes a result to the task if it is waiting for this request, and otherwise returns it.
    pub fn handle(
        &mut self,
        now: Time,
        store: &mut Store,
        ticket: Ticket,
        got: Got,
    ) -> Option<Got> {
        if self.waits != Waits::Answer(ticket) {
            return Some(got);
        }
        self.answer(now, store, got);
        None
    }

    /// Like [`Worker::handle`], for slot and index reads, which have no id.
    pub fn handle_slot(&mut self, now: Time, store: &mut Store, got: Got) {
        let awaited = match got {
            Got::Index => Waits::Index,
            _ => Waits::Slot,
        };
        if self.waits == awaited {
            self.answer(now, store, got);
        }
    }

    fn answer(&mut self, now: Time, store: &mut Store, got: Got) {
        self.waits = Waits::Nothing;
        let want = self.task.take(store, got);
        self.perform(now, store, want);
        if self.waits == Waits::Nothing {
            self.begin();
        }
    }

    fn perform(&mut self, now: Time, store: &mut Store, mut want: Want) {
        loop {
            let got = match want {
                Want::Nothing => return,
                Want::Turn => return self.waits = Waits::Turn(now + PAUSE),
                Want::Copy { frames, commits } => {
                    store.copy(frames);
                    if commits {
                        store.wake(now);
                    }
                    return;
                }
                Want::Commit => return store.wake(now),
                Want::Index(slot) => {
                    self.waits = Waits::Index;
                    return store.load_index(slot);
                }
                Want::Slot { slot, at, len } => {
                    self.waits = Waits::Slot;
                    return store.read_slot(slot, at, len);
                }
                Want::Unpack(batch) => {
                    return self.waits = Waits::Answer(store.unpack(batch, UNPACKED_BYTES_MAX));
                }
                Want::Pack(batch, codec) => {
                    return self.waits = Waits::Answer(store.pack(batch, codec));
                }
                Want::Read(spec) => match store.fetch(spec) {
                    Ok(Answer::Later(ticket)) => return self.waits = Waits::Answer(ticket),
                    Ok(Answer::Now(batches)) => Got::Batches(Ok(batches)),
                    Err(error) => Got::Batches(Err(error)),
                },
                Want::Replace(number, replacements) => {
                    match store.replace(now, number, replacements, RewriteReason::Compaction) {
                        Ok(ticket) => return self.waits = Waits::Answer(ticket),
                        Err(error) => Got::Replaced(Err(error)),
                    }
                }
            };
            want = self.task.take(store, got);
        }
    }
}
