//! One connection period of a downward route: schedules fetches and metadata requests.
//!
//! Each leader at the centre holds one fetch until it has records, so a command arrives
//! immediately. All held fetches end at the same time, the end of the *round*. Only then are the
//! connections free for a metadata request.

use std::collections::{BTreeMap, HashMap};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::future::{self, FutureExt};
use weir_client::{
    Client, ErrorKind, FetchFrom, FetchLimits, Fetched, Result as ClientResult, Topic,
};
use weir_net::Backoff;
use weir_net::runtime::{self, LocalBoxed, wall_ms};
use weir_protocol::small::SmallMap;

use super::key::Key;
use super::positions::TopicOffsets;
use super::state::{Inbound, InboundEnd};
use super::timekeeping::NO_TIME;
use super::writer::LocalWriter;
use crate::context::RouteContext;
use crate::settings::LinkKind;
use crate::status::{LAG_UNKNOWN, PartitionStatus, RefusedTopic, State};

/// Interval between checks that this gateway should still run the route.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// No fetch is sent for the last part of a round.
const ROUND_MIN: Duration = Duration::from_millis(200);

/// The time within which a connected device usually acknowledges a command.
const OUTCOMES_WITHIN: Duration = Duration::from_millis(500);

/// The first delay for a partition that fails. It doubles with each failure.
const BLOCKED_FIRST: Duration = Duration::from_millis(500);

pub(super) struct InboundSession<'a> {
    pub route: &'a RouteContext,
    pub inbound: &'a mut Inbound,
    pub writer: &'a mut LocalWriter,
    /// The centre's cluster id.
    pub centre: String,
    pub topics: SmallMap<String, Topic>,
    /// Matching topics that cannot be copied, with the reason.
    pub unusable: Vec<(String, String)>,
    /// The earliest time for the next request for all topics.
    pub list_all_at: Instant,
    pub ends: HashMap<Key, End>,
    /// Whether the next fetches are not held if they can show an end that is not known yet.
    pub may_probe: bool,
    /// The leader epoch in which each partition was checked for lost records.
    pub checked: HashMap<Key, i32>,
    blocked: HashMap<Key, Blocked>,
    /// Whether a response has shown that leaders or topics have changed.
    is_outdated: bool,
    /// At most one for each leader, oldest first.
    pending: Vec<Pending>,
    list_at: Instant,
    round_ends: Instant,
    fetches: usize,
}

/// The end of a partition at the centre, as last reported.
pub(super) struct End {
    pub high_watermark: i64,
    /// The first offset of an open transaction, and when it was first seen.
    pub transaction: Option<(i64, Instant)>,
    /// The timestamp of the last batch that was fetched, if more records follow it.
    pub timestamp: Option<i64>,
}

struct Blocked {
    until: Instant,
    backoff: Backoff,
    reason: String,
}

struct Pending {
    leader: i32,
    response: LocalBoxed<'static, ClientResult<Vec<Fetched>>>,
    partitions: Vec<Key>,
    sent: Instant,
}

/// The reason why the session goes on.
enum Wake {
    Response(Pending, ClientResult<Vec<Fetched>>),
    Journal,
    /// The route was paused or resumed.
    Resumed,
}

impl<'a> InboundSession<'a> {
    pub fn new(
        route: &'a RouteContext,
        inbound: &'a mut Inbound,
        writer: &'a mut LocalWriter,
    ) -> Self {
        let now = runtime::now();
        inbound.commands.start_session();
        InboundSession {
            route,
            inbound,
            writer,
            centre: String::new(),
            topics: SmallMap::new(),
            unusable: Vec::new(),
            list_all_at: now,
            ends: HashMap::new(),
            may_probe: false,
            checked: HashMap::new(),
            blocked: HashMap::new(),
            is_outdated: true,
            pending: Vec::new(),
            list_at: now,
            round_ends: now,
            fetches: 0,
        }
    }

    pub async fn run(&mut self) -> Result<std::convert::Infallible, InboundEnd> {
        let (mut check_at, mut journal) = (runtime::now(), None);
        loop {
            if self.is_outdated && !self.pending.is_empty() {
                self.pending.clear();
                self.route.remote().disconnect();
            }
            if self.pending.is_empty() && self.start_round().await? {
                journal = None;
            }
            if runtime::now() >= check_at {
                self.check().await?;
                check_at = runtime::now() + CHECK_EVERY;
            }
            self.send_fetches();
            let is_idle = self.pending.is_empty();
            let wake_at = if is_idle { check_at.min(self.round_ends) } else { check_at };
            let watched = journal.get_or_insert_with(|| self.watch_journal());
            let handle = self.route.handle();
            let woken = async {
                handle.woken().await;
                Wake::Resumed
            };
            let journalled = async {
                watched.await;
                Wake::Journal
            };
            let events = woken.or(journalled).or(self.next_response());
            let limit = wake_at.saturating_duration_since(runtime::now());
            let Some(wake) = runtime::within(limit, events).await else { continue };
            match wake {
                Wake::Response(pending, response) => {
                    self.handle_response(pending, response).await?
                }
                Wake::Journal => {
                    journal = None;
                    self.report_outcomes().await?;
                }
                Wake::Resumed => {
                    check_at = runtime::now();
                    self.inbound.commands.hurry();
                    self.is_outdated |=
                        !std::mem::take(&mut self.blocked).is_empty() || !self.unusable.is_empty();
                }
            }
        }
    }

    /// The client for a request to the centre. A broker answers the requests of a connection in
    /// order, so another one is needed while a fetch is held.
    pub fn centre_client(&self) -> Client {
        if self.pending.is_empty() { self.route.remote() } else { self.inbound.spare() }.clone()
    }

    /// The committed progress in a topic, or that of a new one.
    pub fn progress_in(&self, topic: &Topic) -> TopicOffsets {
        self.writer.committed().or_new(topic, self.route.target_name(&topic.name))
    }

    async fn check(&mut self) -> Result<(), InboundEnd> {
        self.inbound.check_site().await?;
        self.inbound.measure_rates();
        if self.ends.values().any(|end| end.transaction.is_some()) {
            self.publish_status();
        }
        if self.has_open_commands() {
            self.report_outcomes().await?;
        }
        self.route.set_risk("time", self.has_held_commands().then(|| NO_TIME.into()));
        if self.inbound.time.time().now_ms().is_some() {
            for key in self.inbound.time.held() {
                self.is_outdated |= self.blocked.remove(key).is_some();
            }
            let handle = self.route.handle();
            handle.update(|status| _ = status.last_error.take_if(|it| it.ends_with(NO_TIME)));
        }
        Ok(())
    }

    /// Excludes a partition from fetches for a while. `is_outdated` requests new metadata.
    pub fn block(&mut self, key: Key, reason: String, is_outdated: bool) {
        let before = self.blocked.get(&key);
        let first = || Backoff::new(BLOCKED_FIRST, self.inbound.intervals().blocked_max);
        let mut backoff = before.map_or_else(first, |it| it.backoff.clone());
        if before.is_none_or(|before| before.reason != reason) {
            let message = format!("{}-{}: {reason}", key.0, key.1);
            log::warn!("mirror {}: {message}; retrying", self.route.name());
            self.route.handle().set_error(message);
        }
        let until = runtime::now() + backoff.next_delay();
        self.blocked.insert(key, Blocked { until, backoff, reason });
        self.is_outdated |= is_outdated;
    }

    pub fn unblock(&mut self, key: &Key) {
        self.blocked.remove(key);
    }

    pub fn publish_status(&self) {
        let row = |topic: &Topic, partition: i32| {
            let key = (topic.name.clone(), partition);
            let position = self.writer.committed().offset(topic, partition);
            let has_leader =
                topic.partitions.iter().any(|it| it.index == partition && it.leader >= 0);
            let known = self.ends.get(&key).filter(|_| has_leader);
            let end = known.map_or(position, |end| position.max(end.high_watermark));
            let open = known.and_then(|end| end.transaction).map(|(_, at)| runtime::elapsed(at));
            let timestamp = known.and_then(|end| end.timestamp);
            let age = timestamp.map(|it| wall_ms().saturating_sub(it).max(0) as u64);
            PartitionStatus {
                target_topic: self.route.target_name(&topic.name),
                source_position: position,
                source_end: end,
                lag: known.map_or(LAG_UNKNOWN, |_| end - position),
                open_transaction_ms: open.map(|open| open.as_millis() as u64),
                oldest_waiting_ms: age,
                target_offset: -1,
                gaps: self.inbound.gaps(&key),
                last_error: self.blocked.get(&key).map(|blocked| blocked.reason.clone()),
                topic: key.0,
                partition,
                ..PartitionStatus::default()
            }
        };
        let topics = self.topics.values();
        let rows: Vec<_> =
            topics.flat_map(|it| it.partitions.iter().map(|p| row(it, p.index))).collect();
        let errors = rows.iter().filter_map(|it| Some((it.topic.clone(), it.last_error.clone()?)));
        let mut refused = BTreeMap::new();
        refused.extend(errors.chain(self.unusable.iter().cloned()));
        let refused = refused.into_iter().map(|(topic, reason)| RefusedTopic { topic, reason });
        self.route.handle().update(|status| {
            status.enter(State::Streaming);
            (status.partitions, status.refused) = (rows, refused.collect());
            status.update_totals();
        });
    }

    /// Returns whether the topics have changed.
    async fn start_round(&mut self) -> Result<bool, InboundEnd> {
        let (intervals, mut is_new) = (self.inbound.intervals(), false);
        self.inbound.spare().disconnect();
        if self.is_outdated || runtime::now() + ROUND_MIN >= self.list_at {
            let before = self.topics.clone();
            self.checked.retain(|_, _| !self.is_outdated);
            self.discover().await?;
            (self.is_outdated, self.may_probe) = (false, true);
            let is_same = |name: &String| {
                before.get(name).map(|it| it.id) == self.topics.get(name).map(|it| it.id)
            };
            self.ends.retain(|key, _| is_same(&key.0));
            self.inbound.time.retain(&|key| before.is_empty() || is_same(&key.0));
            self.blocked.retain(|key, _| is_same(&key.0));

            is_new = before != self.topics;
            let has_changed = !before.is_empty() && is_new;
            self.list_at = runtime::now() + self.inbound.next_list_interval(has_changed);
            if self.topics.is_empty() {
                self.inbound.reset_backoff();
            }
        }
        self.renew_notes().await?;
        let now = runtime::now();
        let retries = self.blocked.values().map(|it| it.until).filter(|until| *until > now);
        self.round_ends = retries.fold(self.list_at.min(now + intervals.hold), Instant::min);
        Ok(is_new)
    }

    /// Sends a fetch to each leader that has none.
    fn send_fetches(&mut self) {
        let now = runtime::now();
        let max_wait = self.round_ends.saturating_duration_since(now);
        if max_wait < ROUND_MIN {
            return;
        }
        let mut by_leader: SmallMap<i32, Vec<FetchFrom>> = SmallMap::new();
        for topic in self.topics.values() {
            for partition in topic.partitions.iter().filter(|it| it.leader >= 0) {
                let key = (topic.name.clone(), partition.index);
                let is_blocked = self.blocked.get(&key).is_some_and(|it| it.until > now);
                if !is_blocked && self.pending.iter().all(|it| it.leader != partition.leader) {
                    let offset = self.writer.committed().offset(topic, key.1);
                    let from = FetchFrom { topic: key.0, partition: key.1, offset };
                    by_leader.entry(partition.leader).or_default().push(from);
                }
            }
        }
        let may_probe = std::mem::take(&mut self.may_probe);
        for (leader, mut from) in by_leader {
            // Brokers fill a response in the order of the request, so a fixed order would starve.
            self.fetches += 1;
            let first = self.fetches % from.len();
            from.rotate_left(first);
            let id = |it: &FetchFrom| Some((it.topic.clone(), self.topics.get(&it.topic)?.id));
            let mut ids = BTreeMap::new();
            ids.extend(from.iter().filter_map(id));
            let partitions: Vec<Key> =
                from.iter().map(|it| (it.topic.clone(), it.partition)).collect();
            let is_probe = may_probe && partitions.iter().any(|key| !self.ends.contains_key(key));
            let max_wait = if is_probe { Duration::ZERO } else { max_wait };
            let client = self.route.remote().clone();
            let max_bytes = self.inbound.fetch_bytes() as i32;
            let limits =
                FetchLimits { max_wait, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
            let response =
                async move { client.fetch_by_id(&ids, &from, limits).await }.boxed_local();
            self.pending.push(Pending { leader, response, partitions, sent: now });
        }
    }

    /// Waits for a response. The oldest request goes first, so that a busy leader starves no other.
    async fn next_response(&mut self) -> Wake {
        future::poll_fn(|context| {
            for index in 0..self.pending.len() {
                if let Poll::Ready(response) = self.pending[index].response.poll(context) {
                    return Poll::Ready(Wake::Response(self.pending.remove(index), response));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Reports prompt outcomes before the next fetch takes the connection, which saves a metered
    /// link the handshake of another.
    async fn await_outcomes(&mut self) -> Result<(), InboundEnd> {
        let is_metered = self.route.settings().link == LinkKind::Metered;
        let has_backlog = self.ends.values().any(|end| end.timestamp.is_some());
        let until = runtime::now() + OUTCOMES_WITHIN;
        self.report_outcomes().await?;
        while is_metered && !has_backlog && self.has_open_commands() && runtime::now() < until {
            self.watch_journal().or(runtime::sleep_until(until)).await;
            self.report_outcomes().await?;
        }
        Ok(())
    }

    async fn handle_response(
        &mut self,
        pending: Pending,
        response: ClientResult<Vec<Fetched>>,
    ) -> Result<(), InboundEnd> {
        let took = runtime::elapsed(pending.sent);
        let fetched = match response {
            Ok(fetched) => fetched,
            Err(error) => {
                if error.kind == ErrorKind::TimedOut {
                    self.inbound.note_timeout();
                }
                if self.pending.is_empty() || error.kind == ErrorKind::Login {
                    return Err(InboundEnd::Centre(error));
                }
                // Other leaders may be reachable. If not, the metadata request ends the session.
                for key in pending.partitions {
                    self.ends.remove(&key);
                    self.block(key, error.to_string(), true);
                }
                return Ok(());
            }
        };
        let bytes: usize = fetched.iter().map(|it| it.records.len()).sum();
        self.inbound.note_response(bytes, took);
        self.route.handle().update(|status| status.bytes += bytes as u64);
        let has_moved = self.store(fetched).await?;
        if has_moved && self.has_open_commands() {
            self.await_outcomes().await?;
        }
        self.inbound.reset_backoff();
        self.publish_status();
        // The next response is likely to be as large. The claim is not held during the fetch,
        // because an idle route would then block the rest of the budget for the others.
        drop(self.route.account().admit(bytes.min(self.inbound.fetch_bytes())).await);
        if !has_moved {
            // Guards against a broker that does not hold fetches.
            runtime::sleep_until(pending.sent + ROUND_MIN).await;
        }
        Ok(())
    }
}
