//! Lazy flushing: records that need no acknowledgement share a later flush.
//!
//! Producers with `acks=0` and MQTT publishers with QoS 0 get no acknowledgement. Their batches
//! stay in memory for up to `flush_interval`, and are written with the first commit that anything
//! else causes. Readers still see only durable records, so they bring that commit forward:
//!
//! | reader of the partition | the flush starts |
//! |---|---|
//! | a client that is waiting in a fetch | immediately, or when its `fetch.min.bytes` are pending |
//! | a fetch that is due, ListOffsets, DeleteRecords | immediately, and the request waits for it |
//! | the gateway's own mirrors, sinks and console | one interval after the previous one |
//! | its queries, which may raise an alarm | half an interval after the previous one |
//!
//! Because of the second rule, a client that reads to the end finds everything published before.
//!
//! Partitions with followers are not flushed lazily. A follower that holds back its flush would
//! delay the high watermark, and a leader that holds back records would lose them in a failover.
//! There the MQTT broker holds QoS 0 messages back instead, for as long as the leader allows.

use super::Node;
use super::connections::{Caller, Connections};
use super::replication::Replicas;
use crate::metadata::Image;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use weir_log::Log;
use weir_protocol::types::{ConnId, Nanos, Offset, PartitionNumber, Time, is_reserved};
use weir_protocol::wire::AnyRequest;
use weir_protocol::wire::fetch::{FetchRequest, FetchTopic};
use weir_protocol::wire::list_offsets::{DEBUGGING_REPLICA_ID, EARLIEST};

/// The default for `flash.flush_interval`.
pub const FLUSH_INTERVAL: Nanos = Nanos(2_000_000_000);

/// The pending bytes up to which batches are appended lazily. Beyond that, a producer waits for the
/// flush, which slows it down to the speed of the disk.
pub(super) const LAZY_BYTES_MAX: usize = 128 << 10;

/// The time for which a query is assumed to go on after a fetch.
const QUERIED_FOR: Nanos = Nanos(10_000_000_000);

/// The maximum wait for a stalled flush, after which a request is served from the durable records.
pub(super) const FLUSH_WAIT_MAX: Nanos = Nanos(2_000_000_000);

/// The offsets up to which a request needs its partitions to be readable.
#[derive(Debug, Default)]
pub(super) struct Ends(Vec<(PartitionNumber, Offset)>);

impl Ends {
    /// Whether all of these offsets are visible to readers, or no longer exist. A durable commit is
    /// not enough, because the high watermarks of its partitions advance afterwards, one at a time.
    pub fn are_visible(&self, log: &Log, replicas: &Replicas) -> bool {
        self.0.iter().all(|&(number, end)| {
            let log_end = log.partition(number).map(|view| view.log_end);
            log_end.is_none_or(|log_end| replicas.high_watermark(number) >= end.min(log_end))
        })
    }
}

fn is_durable(log: &Log, number: PartitionNumber, end: Offset) -> bool {
    log.partition(number).is_none_or(|view| view.durable_end >= end.min(view.log_end))
}

#[derive(Debug, Default)]
pub(super) struct Lazy {
    /// The end offset of each partition's last lazily appended batch, until it is durable.
    ends: BTreeMap<PartitionNumber, Offset>,
    /// Requests waiting for the flush, in arrival order. Fetches wait in `Fetches` instead.
    held: VecDeque<Held>,
    /// The time until which a query is assumed to read from this gateway.
    queried_until: Time,
}

#[derive(Debug)]
struct Held {
    caller: Caller,
    request: AnyRequest,
    ends: Ends,
    deadline: Time,
}

impl Lazy {
    pub fn deadline(&self) -> Option<Time> {
        self.held.front().map(|held| held.deadline)
    }

    pub fn has(&self, number: PartitionNumber) -> bool {
        self.ends.contains_key(&number)
    }

    pub fn is_queried(&self, now: Time) -> bool {
        now < self.queried_until
    }

    /// Notes that the site has queries, if this connection has fetched a user's topic for one.
    pub fn note_fetch(
        &mut self,
        now: Time,
        (connections, image): (&Connections, &Image),
        conn: ConnId,
        request: &FetchRequest,
    ) {
        let is_own = |topic: &FetchTopic| match image.topic_by_id(topic.topic_id) {
            Some(known) => is_reserved(&known.name),
            None => is_reserved(&topic.topic),
        };
        if connections.is_for_queries(conn) && !request.topics.iter().all(is_own) {
            self.queried_until = now + QUERIED_FOR;
        }
    }

    /// Returns the end offsets of the lazily appended records in these partitions, if any.
    pub fn ends_of(&self, numbers: &mut dyn Iterator<Item = PartitionNumber>) -> Option<Ends> {
        if self.ends.is_empty() {
            return None;
        }
        let ends = Vec::from_iter(numbers.filter_map(|it| Some((it, *self.ends.get(&it)?))));
        (!ends.is_empty()).then_some(Ends(ends))
    }

    /// Returns the ends that a request must wait for, and the partitions that it hurries.
    fn needs(
        &self,
        connections: &Connections,
        image: &Image,
        conn: ConnId,
        request: &AnyRequest,
    ) -> (Option<Ends>, Vec<PartitionNumber>) {
        let number = |topic: &str, index| image.topic(topic)?.partition(index);
        let mut awaited = Vec::new();
        let ends = match request {
            AnyRequest::ListOffsets(request) => {
                let requested = request.topics.iter().flat_map(|topic| {
                    topic.partitions.iter().filter_map(|it| {
                        Some((number(&topic.name, it.partition_index)?, it.timestamp))
                    })
                });
                // An MQTT broker will read up to the log ends that it asks for, while a device
                // waits for its subscription or its session.
                if request.replica_id == DEBUGGING_REPLICA_ID && connections.is_for_devices(conn) {
                    awaited.extend(requested.clone().map(|(number, _)| number));
                }
                let requested = requested.filter(|(_, timestamp)| *timestamp != EARLIEST);
                match connections.measures_lag(conn) {
                    true => None,
                    false => self.ends_of(&mut requested.map(|(number, _)| number)),
                }
            }
            AnyRequest::DeleteRecords(request) => {
                self.ends_of(&mut request.topics.iter().flat_map(|topic| {
                    topic.partitions.iter().filter_map(|it| number(&topic.name, it.partition_index))
                }))
            }
            _ => None,
        };
        (ends, awaited)
    }
}

impl Node {
    /// Notes a lazily appended batch, and requests its flush if a reader is waiting for it.
    pub(super) fn appended_lazily(&mut self, now: Time, number: PartitionNumber, end: Offset) {
        self.lazy.ends.insert(number, end);
        if self.shares.is_waiting_for(number) {
            return self.log.flush_by(now);
        }
        self.with_fetches(|fetches, cx| fetches.request_flush(cx, now, number));
    }

    /// Holds a request that depends on end offsets until its partitions' lazily appended records
    /// are durable. Returns the request if it can be served now.
    pub(super) fn hold_for_flush(
        &mut self,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) -> Option<AnyRequest> {
        let (ends, awaited) =
            self.lazy.needs(&self.connections, &self.image, caller.conn, &request);
        ends.iter().for_each(|_| self.log.flush_by(now));
        self.hurrying(now).for_reader(&awaited);
        awaited.into_iter().for_each(|number| self.serve_parked(now, number));
        let Some(ends) = ends else { return Some(request) };
        self.lazy.held.push_back(Held { caller, request, ends, deadline: now + FLUSH_WAIT_MAX });
        None
    }

    /// Called after a commit: forgets the ends that it has made durable.
    pub(super) fn on_lazy_durable(&mut self, now: Time) {
        self.lazy.ends.retain(|&number, &mut end| !is_durable(&self.log, number, end));
        self.release_held(now);
    }

    /// Stops waiting for a flush, because the log has become read-only.
    pub(super) fn forget_lazy(&mut self, now: Time) {
        for Held { caller, request, .. } in core::mem::take(&mut self.lazy).held {
            self.dispatch(now, caller, request);
        }
    }

    /// Serves the held requests whose flush has completed or whose wait has expired.
    pub(super) fn release_held(&mut self, now: Time) {
        while let Some(first) = self.lazy.held.front()
            && (first.deadline <= now || first.ends.are_visible(&self.log, &self.replicas))
            && let Some(Held { caller, request, .. }) = self.lazy.held.pop_front()
        {
            self.dispatch(now, caller, request);
        }
    }
}
