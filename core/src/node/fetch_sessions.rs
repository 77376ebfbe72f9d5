//! Fetch sessions (KIP-227): a client lists its partitions once, and then sends only changes.
//!
//! | session epoch of the request | session id | meaning |
//! |---|---|---|
//! | -1 | any | a full fetch without a session; the named session ends |
//! | 0 | any | a full fetch that opens a session; the named session ends |
//! | the next one | of a session | an incremental fetch |
//!
//! An incremental response contains only partitions with records, errors, or a moved high watermark
//! or log start offset. Partitions that had records go to the end of the session's order, so that
//! busy ones do not starve the others.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits;
use weir_protocol::rng::Rng;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Nanos, Time, TopicId};
use weir_protocol::wire::fetch::FetchRequest;

/// A session that has been idle for this long can be evicted for a new one, as in Kafka.
const IDLE: Nanos = Nanos(120_000_000_000);

/// A topic as the client named it: by name before Fetch 13, by id from then on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TopicKey {
    Name(String),
    Id(TopicId),
}

/// A partition to fetch.
#[derive(Clone, Debug)]
pub(super) struct RequestedPartition {
    pub topic: TopicKey,
    pub partition: i32,
    pub from: i64,
    pub bytes_max: i32,
    pub current_leader_epoch: i32,
    /// The high watermark and log start offset last sent to the session's client.
    pub sent: Option<(i64, i64)>,
}

/// The relation of a fetch to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionKind {
    Sessionless,
    /// A full fetch, whose response carries the id of the new session.
    Opened(i32),
    Incremental(i32),
}

#[derive(Debug, Default)]
pub(super) struct Session {
    /// The epoch that the next request must have.
    epoch: i32,
    by_id: bool,
    /// The partitions, in the order in which they are read.
    partitions: BTreeMap<u64, RequestedPartition>,
    turns: BTreeMap<(TopicKey, i32), u64>,
    next_turn: u64,
    used: Time,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_id: SmallMap<i32, Session>,
    partitions: usize,
}

impl Sessions {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Applies a request to its session, and returns the partitions to read, in order.
    pub fn resolve(
        &mut self,
        now: Time,
        rng: &mut Rng,
        version: i16,
        request: &FetchRequest,
    ) -> Result<(SessionKind, Vec<RequestedPartition>), ErrorCode> {
        let by_id = version >= 13;
        if request.session_epoch <= 0 {
            self.remove(request.session_id);
            let requested = named(request, by_id);
            if request.session_epoch < 0 || requested.is_empty() {
                return Ok((SessionKind::Sessionless, requested));
            }
            let kind = self.open(now, rng, by_id, &requested);
            return Ok((kind, requested));
        }
        let id = request.session_id;
        let session = self.by_id.get_mut(&id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != request.session_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.by_id != by_id {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        // Epochs wrap around to 1, because 0 and -1 have special meanings.
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        session.used = now;
        self.partitions -= session.partitions.len();
        for topic in &request.forgotten_topics_data {
            let key = topic_key(by_id, &topic.topic, topic.topic_id);
            for partition in &topic.partitions {
                session.forget(&(key.clone(), *partition));
            }
        }
        for requested in named(request, by_id) {
            session.put(requested);
        }
        self.partitions += session.partitions.len();
        let requested: Vec<RequestedPartition> = session.partitions.values().cloned().collect();
        if session.partitions.is_empty() {
            self.by_id.remove(&id);
            return Ok((SessionKind::Sessionless, requested));
        }
        if self.partitions > limits::FETCH_PARTITIONS_MAX {
            self.remove(id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        Ok((SessionKind::Incremental(id), requested))
    }

    pub fn get_mut(&mut self, id: i32) -> Option<&mut Session> {
        self.by_id.get_mut(&id)
    }

    fn open(
        &mut self,
        now: Time,
        rng: &mut Rng,
        by_id: bool,
        requested: &[RequestedPartition],
    ) -> SessionKind {
        let full = |sessions: &Sessions| {
            sessions.by_id.len() >= limits::FETCH_SESSIONS_MAX
                || sessions.partitions + requested.len() > limits::FETCH_PARTITIONS_MAX
        };
        while full(self) {
            let idlest = self.by_id.iter().min_by_key(|(_, session)| session.used);
            match idlest.filter(|(_, session)| session.used + IDLE <= now).map(|(id, _)| *id) {
                Some(id) => self.remove(id),
                None => {
                    weir_protocol::limit_reached!(
                        "this gateway has reached its limit of {} fetch sessions or {} partitions \
                         in sessions: additional consumers must send full fetch requests, which \
                         are less efficient",
                        limits::FETCH_SESSIONS_MAX,
                        limits::FETCH_PARTITIONS_MAX
                    );
                    return SessionKind::Sessionless;
                }
            }
        }
        let id = loop {
            let id = (rng.next_u64() >> 33) as i32;
            if id != 0 && !self.by_id.contains_key(&id) {
                break id;
            }
        };
        let mut session = Session { epoch: 1, by_id, used: now, ..Session::default() };
        for requested in requested {
            session.put(requested.clone());
        }
        self.partitions += session.partitions.len();
        self.by_id.insert(id, session);
        SessionKind::Opened(id)
    }

    fn remove(&mut self, id: i32) {
        if let Some(session) = self.by_id.remove(&id) {
            self.partitions -= session.partitions.len();
        }
    }
}

impl Session {
    fn put(&mut self, requested: RequestedPartition) {
        let key = (requested.topic.clone(), requested.partition);
        match self.turns.get(&key).and_then(|turn| self.partitions.get_mut(turn)) {
            Some(known) => *known = RequestedPartition { sent: known.sent, ..requested },
            None => {
                self.turns.insert(key, self.next_turn);
                self.partitions.insert(self.next_turn, requested);
                self.next_turn += 1;
            }
        }
    }

    fn forget(&mut self, key: &(TopicKey, i32)) {
        if let Some(turn) = self.turns.remove(key) {
            self.partitions.remove(&turn);
        }
    }

    /// Records the high watermark and log start offset sent to the client. A partition that had
    /// records moves to the end.
    pub fn sent(&mut self, key: &(TopicKey, i32), offsets: (i64, i64), had_records: bool) {
        let Some(turn) = self.turns.get_mut(key) else { return };
        let Some(mut requested) = self.partitions.remove(turn) else { return };
        requested.sent = Some(offsets);
        if had_records {
            *turn = self.next_turn;
            self.next_turn += 1;
        }
        self.partitions.insert(*turn, requested);
    }
}

/// Returns the partitions listed in the request itself.
fn named(request: &FetchRequest, by_id: bool) -> Vec<RequestedPartition> {
    let mut requested = Vec::new();
    for topic in &request.topics {
        let key = topic_key(by_id, &topic.topic, topic.topic_id);
        requested.extend(topic.partitions.iter().map(|partition| RequestedPartition {
            topic: key.clone(),
            partition: partition.partition,
            from: partition.fetch_offset,
            bytes_max: partition.partition_max_bytes,
            current_leader_epoch: partition.current_leader_epoch,
            sent: None,
        }));
    }
    requested
}

fn topic_key(by_id: bool, name: &str, id: TopicId) -> TopicKey {
    if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.into()) }
}
