//! The mechanism that cleaning, defragmentation, key compaction and packing use to rewrite records.
//!
//! A [`Task`] reads the store without changing it and returns its next [`Request`]. A
//! [`Worker`] performs the request and passes back the result. All background writes take this
//! path, so no job depends on another.

use crate::api::{
    Batches, CodecError, FetchError, FetchSpec, ReadOutcome, ReplaceError, Replacement, RequestId,
};
use crate::store::Store;
use crate::store::writer::moves::RewriteReason;
use crate::store::writer::pending::Pending;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow::{self, Break, Continue};
use weir_protocol::batch::Codec;
use weir_protocol::limits::UNPACKED_BYTES_MAX;
use weir_protocol::types::{Nanos, PartitionNumber, Time};

#[derive(Debug)]
pub enum Request {
    Nothing,
    /// Yield to other work, and call the task again after a pause.
    Yield,
    /// Load a slot's index into memory.
    Index(u32),
    /// Read raw bytes of a slot.
    Slot {
        slot: u32,
        at: u32,
        len: u32,
    },
    Read(FetchSpec),
    /// Read without unpacking packs.
    ReadStored(FetchSpec),
    Unpack(Bytes),
    Compress(Bytes, Codec),
    Pack(Bytes),
    WritePacks(PartitionNumber, Vec<Replacement>),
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
pub enum Response {
    /// The index is in memory, unless it was unreadable.
    Index,
    Slot(Option<Bytes>),
    Batches(Result<Batches, FetchError>),
    Repacked(Result<Bytes, CodecError>),
    /// The replacement is durable, or was rejected.
    Replaced(Result<PartitionNumber, ReplaceError>),
}

pub trait Task {
    /// Returns the next request. Called only while no result is outstanding.
    fn next(&mut self, store: &Store) -> Request;

    /// Handles a result, and returns a request to perform immediately.
    fn on_response(&mut self, store: &Store, response: Response) -> Request;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WaitState {
    #[default]
    Nothing,
    Turn(Time),
    Response(RequestId),
    Index,
    Slot,
}

/// The pause between two turns.
const PAUSE: Nanos = Nanos(2_000_000);

/// Runs a task and tracks the result that it is waiting for.
#[derive(Debug, Default)]
pub struct Worker<T> {
    pub task: T,
    waits: WaitState,
}

impl<T: Task> Worker<T> {
    /// The time of the task's next turn, if it has yielded.
    pub fn due(&self) -> Option<Time> {
        match self.waits {
            WaitState::Turn(at) => Some(at),
            _ => None,
        }
    }

    /// Whether a read, write or codec operation is in flight for the task.
    pub fn is_waiting(&self) -> bool {
        !matches!(self.waits, WaitState::Nothing | WaitState::Turn(_))
    }

    /// Schedules a turn immediately.
    pub fn begin(&mut self) {
        self.waits = WaitState::Turn(Time::ZERO);
    }

    pub fn forget(&mut self) {
        self.waits = WaitState::Nothing;
    }

    /// Performs the task's requests until it must wait or has none left.
    pub fn advance(&mut self, now: Time, store: &mut Store) {
        self.waits = WaitState::Nothing;
        while self.waits == WaitState::Nothing {
            match self.task.next(store) {
                Request::Nothing => return,
                request => self.perform(now, store, request),
            }
        }
    }

    /// Passes a result to the task if it is waiting for this request, and otherwise returns it.
    pub fn handle(
        &mut self,
        now: Time,
        store: &mut Store,
        request_id: RequestId,
        response: Response,
    ) -> Option<Response> {
        if self.waits != WaitState::Response(request_id) {
            return Some(response);
        }
        self.deliver(now, store, response);
        None
    }

    /// Like [`Worker::handle`], for slot and index reads, which have no id.
    pub fn handle_slot(&mut self, now: Time, store: &mut Store, response: Response) {
        let awaited = match response {
            Response::Index => WaitState::Index,
            _ => WaitState::Slot,
        };
        if self.waits == awaited {
            self.deliver(now, store, response);
        }
    }

    fn deliver(&mut self, now: Time, store: &mut Store, response: Response) {
        self.waits = WaitState::Nothing;
        let request = self.task.on_response(store, response);
        self.perform(now, store, request);
        if self.waits == WaitState::Nothing {
            self.begin();
        }
    }

    fn perform(&mut self, now: Time, store: &mut Store, mut request: Request) {
        self.waits = loop {
            match request.submit(now, store) {
                Continue(response) => request = self.task.on_response(store, response),
                Break(waits) => break waits,
            }
        };
    }
}

impl Request {
    /// Returns the result if it is available immediately, and otherwise the event to wait for.
    fn submit(self, now: Time, store: &mut Store) -> ControlFlow<WaitState, Response> {
        Break(match self {
            Request::Nothing => WaitState::Nothing,
            Request::Yield => WaitState::Turn(now + PAUSE),
            Request::Copy { frames, commits } => {
                store.copy(frames);
                if commits {
                    store.wake(now);
                }
                WaitState::Nothing
            }
            Request::Commit => {
                store.wake(now);
                WaitState::Nothing
            }
            Request::Index(slot) => {
                store.load_index(slot);
                WaitState::Index
            }
            Request::Slot { slot, at, len } => {
                store.read_slot(slot, at, len);
                WaitState::Slot
            }
            Request::Unpack(batch) => WaitState::Response(store.unpack(batch, UNPACKED_BYTES_MAX)),
            Request::Compress(batch, codec) => WaitState::Response(store.compress(batch, codec)),
            Request::Pack(batches) => WaitState::Response(store.pack(batches)),
            Request::Read(spec) => return reading(store.fetch(spec)),
            Request::ReadStored(spec) => return reading(store.fetch_stored(spec)),
            Request::Replace(number, batches) => {
                return replacing(store.replace(now, number, batches, RewriteReason::Compaction));
            }
            Request::WritePacks(number, packs) => {
                return replacing(store.replace(now, number, packs, RewriteReason::Packing));
            }
        })
    }
}

fn reading(result: Result<ReadOutcome<Batches>, FetchError>) -> ControlFlow<WaitState, Response> {
    match result {
        Ok(ReadOutcome::Later(request_id)) => Break(WaitState::Response(request_id)),
        Ok(ReadOutcome::Now(batches)) => Continue(Response::Batches(Ok(batches))),
        Err(error) => Continue(Response::Batches(Err(error))),
    }
}

fn replacing(result: Result<RequestId, ReplaceError>) -> ControlFlow<WaitState, Response> {
    match result {
        Ok(request_id) => Break(WaitState::Response(request_id)),
        Err(error) => Continue(Response::Replaced(Err(error))),
    }
}
