//! A simulated client: a connection, its requests in flight, and a role that chooses the requests.

use crate::admin::Admin;
use crate::checks::{Bounded, Verdict, Violation};
use crate::consumer::Consumer;
use crate::garbage_client::GarbageClient;
use crate::history::{BatchId, History, Sent};
use crate::life::User;
use crate::producer::Producer;
use crate::transactor::{self, Ledger, Transactor};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::{ConnId, Nanos, NodeId, Time};
use weir_protocol::wire::{self, ApiKey, Frame, Request};

/// A topic's name and a partition's index.
pub type Target = (String, i32);

/// The kind of a request in flight, which determines how to read its response.
#[derive(Clone, Debug)]
pub enum Call {
    InitProducerId,
    Produce(BatchId, Target),
    Find,
    Join,
    Sync,
    Heartbeat,
    OffsetFetch,
    OffsetCommit(Vec<(Target, i64)>),
    Fetch(Vec<(Target, i64)>),
    Start(Target),
    Create(String),
    Delete(String),
    Trim(Target, i64),
    /// A request of a user, which tracks the details itself.
    Change,
    /// A read-only request, with a function that checks that its response is readable.
    Question(fn(&Bytes) -> Verdict),
    /// A request of a transactor, which tracks the details itself.
    Transact,
    /// Like `Transact`, but for the transaction coordinator.
    Coordinate,
    Noise,
}

/// The broker that a request must go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Anywhere,
    ToLeader(Target),
    ToCoordinator,
}

impl Call {
    pub fn destination(&self) -> Destination {
        match self {
            Call::Produce(_, target) | Call::Start(target) | Call::Trim(target, _) => {
                Destination::ToLeader(target.clone())
            }
            Call::Fetch(offsets) => offsets
                .first()
                .map_or(Destination::Anywhere, |(target, _)| Destination::ToLeader(target.clone())),
            Call::Transact => Destination::ToLeader(transactor::target()),
            Call::Join | Call::Sync | Call::Heartbeat => Destination::ToCoordinator,
            Call::OffsetFetch | Call::OffsetCommit(_) | Call::Coordinate => {
                Destination::ToCoordinator
            }
            Call::InitProducerId | Call::Find | Call::Noise => Destination::Anywhere,
            Call::Create(_) | Call::Delete(_) => Destination::Anywhere,
            Call::Change | Call::Question(_) => Destination::Anywhere,
        }
    }
}

/// The combined knowledge of all clients, which the checkers use.
#[derive(Clone, Debug, Default)]
pub struct Shared {
    pub histories: BTreeMap<Target, History>,
    pub next_id: u64,
    pub ledger: Ledger,
    /// The member that each partition was assigned to, by group and generation.
    pub owners: BTreeMap<(String, i32, Target), String>,
    /// Acknowledged commits: group and partition, and the offset.
    pub commits: BTreeMap<(String, Target), i64>,
    /// The high watermark reported in each leader epoch.
    pub told: BTreeMap<Target, BTreeMap<i32, i64>>,
    /// Whether each temporary topic must exist, or `None` if that is unknown.
    pub topics: BTreeMap<String, Option<bool>>,
    /// The number of `KAFKA_STORAGE_ERROR` responses, which only disk faults justify.
    pub storage_errors: u64,
    /// Whether the last response indicated that the client has the wrong broker.
    pub misdirected: bool,
    pub answers: u64,
    /// Whether the disk budget may have run out, which allows old records to be deleted.
    pub short: bool,
    pub now_ms: i64,
    /// The current wall clock reading, and the correct time.
    pub wall_ms: i64,
    pub true_ms: i64,
    pub value_bytes_max: u64,
    /// The APIs that have been called so far.
    pub apis: BTreeSet<ApiKey>,
}

/// The context in which a role chooses its requests.
pub struct Context<'a> {
    pub shared: &'a mut Shared,
    pub rng: &'a mut Rng,
    pub now: Time,
    pub asking: Vec<(Bytes, i32, Call)>,
    correlation: i32,
    pub leaders: &'a Leaders,
}

/// The leaders of partitions and their epochs, as far as a client knows. Empty when there is one
/// broker.
pub type Leaders = BTreeMap<Target, (NodeId, i32)>;

pub enum Role {
    Producer(Producer),
    Consumer(Consumer),
    Admin(Admin),
    GarbageClient(GarbageClient),
    User(Box<User>),
    Transactor(Transactor),
}

pub struct Client {
    pub conn: Option<ConnId>,
    pub asked: VecDeque<(i32, Call)>,
    pub role: Role,
    pub leaders: Leaders,
    correlation: i32,
}

impl Client {
    pub fn new(role: Role) -> Client {
        Client { conn: None, asked: VecDeque::new(), role, leaders: Leaders::new(), correlation: 0 }
    }

    /// Lets the client send requests. Returns their frames, and the delay until its next action.
    pub fn act(&mut self, shared: &mut Shared, rng: &mut Rng, now: Time) -> (Vec<Bytes>, Nanos) {
        let (asking, correlation, leaders) = (Vec::new(), self.correlation, &self.leaders);
        let mut context = Context { shared, rng, now, asking, correlation, leaders };
        let in_flight = self.asked.len();
        let pause = match &mut self.role {
            Role::Producer(role) => role.act(&mut context, in_flight),
            Role::Consumer(role) => role.act(&mut context, in_flight),
            Role::Admin(role) => role.act(&mut context, in_flight),
            Role::GarbageClient(role) => role.act(&mut context, in_flight),
            Role::User(role) => role.act(&mut context, in_flight),
            Role::Transactor(role) => role.act(&mut context, in_flight),
        };
        self.correlation = context.correlation;
        let mut frames = Vec::new();
        for (frame, correlation, call) in context.asking {
            self.asked.push_back((correlation, call));
            frames.push(frame);
        }
        (frames, pause)
    }

    /// Handles a response. `None` marks the completion of a request that has no response.
    pub fn answer(
        &mut self,
        frame: Option<&Bytes>,
        shared: &mut Shared,
        rng: &mut Rng,
        now: Time,
    ) -> Verdict {
        let Some((correlation, call)) = self.asked.pop_front() else {
            return Bounded::fails("a response that nobody asked for".into());
        };
        shared.answers += 1;
        let Some(frame) = frame else { return Ok(()) };
        let got = frame.get(..4).and_then(|raw| raw.try_into().ok()).map(i32::from_be_bytes);
        if got != Some(correlation) && !matches!(call, Call::Noise) {
            return Bounded::fails(format!("{call:?} {correlation} got the answer to {got:?}"));
        }
        let (asking, correlation, leaders) = (Vec::new(), self.correlation, &self.leaders);
        let mut context = Context { shared, rng, now, asking, correlation, leaders };
        match &mut self.role {
            Role::Producer(role) => role.answer(&mut context, call, frame),
            Role::Consumer(role) => role.answer(&mut context, call, frame),
            Role::Admin(role) => role.answer(&mut context, call, frame),
            Role::User(role) => role.answer(&mut context, call, frame),
            Role::Transactor(role) => role.answer(&mut context, &call, frame),
            Role::GarbageClient(_) => Ok(()),
        }
    }

    /// Handles a lost connection, and drops its requests in flight.
    pub fn lost(&mut self) {
        self.conn = None;
        self.asked.clear();
        match &mut self.role {
            Role::Producer(role) => role.lost(),
            Role::Consumer(role) => role.lost(),
            Role::Admin(role) => role.lost(),
            Role::User(role) => role.lost(),
            Role::Transactor(role) => role.lost(),
            Role::GarbageClient(_) => {}
        }
    }
}

impl Context<'_> {
    pub fn ask<R: Request>(&mut self, request: &R, version: i16, call: Call) {
        self.correlation += 1;
        self.shared.apis.insert(R::API_KEY);
        let frame = wire::encode_request(request, version, self.correlation, Some("sim"));
        self.asking.push((unframed(&frame), self.correlation, call));
    }

    /// Keeps only the partitions that one random broker leads.
    pub fn of_one_leader(&mut self, mut offsets: Vec<(Target, i64)>) -> Vec<(Target, i64)> {
        if !self.leaders.is_empty() && !offsets.is_empty() {
            let one = self.rng.below(offsets.len() as u64) as usize;
            let leader = self.leaders.get(&offsets[one].0).map(|(node, _)| *node);
            offsets.retain(|(target, _)| self.leaders.get(target).map(|(node, _)| *node) == leader);
        }
        offsets
    }

    /// Sends raw bytes that no well-behaved client would.
    pub fn send(&mut self, frame: Bytes) {
        self.correlation += 1;
        self.asking.push((frame, self.correlation, Call::Noise));
    }

    pub fn pause_ms(&mut self, low: u64, high: u64) -> Nanos {
        Nanos((low * 1000 + self.rng.below((high - low) * 1000)) * 1_000)
    }
}

impl Shared {
    /// Creates a batch for a partition, and records it as sent.
    pub fn new_batch(
        &mut self,
        rng: &mut Rng,
        target: &Target,
        stamp: Option<ProducerStamp>,
    ) -> Sent {
        self.next_id += 1;
        let timestamp = self.now_ms - rng.below(1_000) as i64;
        let sent = Sent::random(rng, BatchId(self.next_id), timestamp, self.value_bytes_max, stamp);
        let history = self.histories.entry(target.clone()).or_default();
        history.sent.insert(sent.id, sent.clone());
        sent
    }

    /// Records a retriable error.
    pub fn refused(&mut self, code: ErrorCode) {
        self.storage_errors += u64::from(code == ErrorCode::KAFKA_STORAGE_ERROR);
        self.misdirected = true;
    }

    pub fn history(&mut self, target: &Target) -> &mut History {
        self.histories.entry(target.clone()).or_default()
    }
}

/// Decodes a response. A malformed one is a violation.
pub fn read<R: Request>(frame: &Bytes, version: i16) -> Result<R::Response, Violation> {
    let decoded = wire::decode_response::<R>(frame, version);
    decoded.map(|(_, response)| response).map_err(|error| Violation {
        checker: "Bounded",
        what: format!("an answer to {:?} {version} does not decode: {error:?}", R::API_KEY),
    })
}

/// A frame as contiguous bytes, without its size.
pub fn unframed(frame: &Frame) -> Bytes {
    let whole: Vec<u8> = frame.0.iter().flat_map(|piece| piece.iter().copied()).collect();
    Bytes::from(whole).slice(4..)
}
