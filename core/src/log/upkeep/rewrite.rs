//! The mechanism that cleaning, gathering and key compaction use to rewrite records on flash.
//!
//! A [`Task`] reads the store without changing it and returns its next request, a [`Want`]. A
//! [`Worker`] performs the request and passes back the result. All background writes take this
//! path, so no job depends on another.

use crate::batch::Codec;
use crate::limits::UNPACKED_BYTES_MAX;
use crate::log::api::{Answer, Batches, FetchError, FetchSpec, ReplaceError, Replacement, Ticket};
use crate::log::store::Store;
use crate::log::store::writer::moves::RewriteReason;
use crate::log::store::writer::pending::Pending;
use crate::types::{Nanos, PartitionNumber, Time};
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Debug)]
pub enum Want {
    Nothing,
    /// To be called again after other work.
    Turn,
    /// The index of a slot, in memory.
    Index(u32),
    /// Bytes of a slot: from where, and how many.
    Slot {
        slot: u32,
        at: u32,
        len: u32,
    },
    Read(FetchSpec),
    Unpack(Bytes),
    Pack(Bytes, Codec),
    /// Copies that replace their originals, with the next commit or with one of their own.
    Copy {
        frames: Vec<Pending>,
        commits: bool,
    },
    /// A commit for the copies that wait.
    Commit,
    /// Replace the records of the partition at these offsets.
    Replace(PartitionNumber, Vec<Replacement>),
}

#[derive(Debug)]
pub enum Got {
    /// It is in memory, if it can be read.
    Index,
    Slot(Option<Bytes>),
    Batches(Result<Batches, FetchError>),
    Repacked(Option<Bytes>),
    /// The replacement is durable, or was rejected.
    Replaced(Result<PartitionNumber, ReplaceError>),
}

pub trait Task {
    /// The next piece of work, when nothing is awaited.
    fn next(&mut self, store: &Store) -> Want;

    /// Takes an answer; returns an immediate request.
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

/// A job, and what it waits for.
#[derive(Debug, Default)]
pub struct Worker<T> {
    pub task: T,
    waits: Waits,
}

impl<T: Task> Worker<T> {
    /// When the next turn is due, if it waits for that.
    pub fn due(&self) -> Option<Time> {
        match self.waits {
            Waits::Turn(at) => Some(at),
            _ => None,
        }
    }

    /// Whether something is being read, written or packed for it.
    pub fn is_waiting(&self) -> bool {
        !matches!(self.waits, Waits::Nothing | Waits::Turn(_))
    }

    /// Schedules the next turn at once.
    pub fn begin(&mut self) {
        self.waits = Waits::Turn(Time::ZERO);
    }

    pub fn forget(&mut self) {
        self.waits = Waits::Nothing;
    }

    /// Performs requests of the job until it has to wait, or has none.
    pub fn go_on(&mut self, now: Time, store: &mut Store) {
        self.waits = Waits::Nothing;
        while self.waits == Waits::Nothing {
            match self.task.next(store) {
                Want::Nothing => return,
                want => self.perform(now, store, want),
            }
        }
    }

    /// Passes the answer to the job if it waits for that ticket; else returns it.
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

    /// The same, for answers without a ticket.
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
