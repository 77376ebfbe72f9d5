//! Serves the [local store](weir_protocol::local) and this gateway's own replicas to its MQTT
//! broker, with or without a site.
//!
//! | request | of the local store | of another topic |
//! |---|---|---|
//! | Produce | answered once durable; producer sequences are not checked | unknown |
//! | Fetch, one partition | waits for a record if `max_wait_ms` is not 0 | all that is durable |
//! | DeleteRecords | trims; the log and the retained messages restart at the offset | unknown |
//! | Metadata | | the names of all topics |
//!
//! A replica may be behind, and its last records may not be committed.

use super::clients::Clients;
use super::connections::Caller;
use super::site::PACKS_LEVEL;
use super::{Node, Phase, holds};
use crate::metadata::{Image, Topic};
use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{string::String, vec};
use bytes::Bytes;
use weir_log::{
    Append, AppendError, Batches, Cleanup, FetchError, FetchSpec, Hold, Log, Policy, Rank,
    ReadOutcome, RequestId, Retention, RetentionClass,
};
use weir_protocol::batch::Header;
use weir_protocol::error::ErrorCode;
use weir_protocol::local::{self, Standing};
use weir_protocol::types::{ConnId, LeaderEpoch, Offset, PartitionNumber, Time};
use weir_protocol::wire::fetch::{
    FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use weir_protocol::wire::metadata::{MetadataResponse, MetadataResponseTopic};
use weir_protocol::wire::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use weir_protocol::wire::topics::{DeleteRecordsRequest, DeleteRecordsResponse};
use weir_protocol::wire::{AnyRequest, Frame};

/// The time for which a starting gateway waits for its site before it serves devices alone. It is
/// longer than an election, so that gateways that start together do not.
const SITE_WAIT_MS: u64 = 5_000;

const MQTT_PREFIX: &str = "__mqtt_";

type Ends = Vec<(PartitionNumber, Offset)>;

#[derive(Debug, Default)]
pub(super) struct LocalStore {
    /// The stored metadata of a gateway that has not registered yet.
    image: Option<Box<Image>>,
    /// The time since which the site has had a controller, but no leaders for MQTT.
    leaderless_since: Option<Time>,
    /// Responses that wait until these offsets are durable.
    writes: Vec<(Caller, Frame, Ends)>,
    /// Fetches that wait for the disk, or without a request id for a record.
    reads: Vec<(Option<RequestId>, Caller, FetchSpec)>,
}

/// The parts of the node that the store borrows.
struct Parts<'a> {
    log: &'a mut Log,
    clients: Clients<'a>,
}

impl Node {
    pub fn standing(&self, now: Time) -> Standing {
        let is_overdue =
            |since: Option<Time>| since.is_some_and(|at| at.plus_ms(SITE_WAIT_MS) <= now);
        match self.start.is_joined() {
            // A gateway that hears the controller, but is not heard, keeps its lease.
            true if self.replicas.cut_off || self.is_fenced() => Standing::CutOff,
            true if is_overdue(self.local.leaderless_since) => Standing::CutOff,
            true => Standing::InSite,
            false if is_overdue(self.waits_for_site_since()) => Standing::CutOff,
            false => Standing::Starting,
        }
    }

    /// Notes whether the topics without which MQTT cannot store a message accept records.
    pub(super) fn note_leaders(&mut self, now: Time) {
        let (image, me) = (&self.image, self.settings.node.0);
        let is_stuck = |topic: &Topic| {
            topic.partitions.iter().filter_map(|it| image.state(*it)).any(|state| {
                let required = state.in_sync_required(topic.policy.min_insync_replicas);
                !state.leader.is_some_and(|it| image.is_alive(it)) || state.isr.len() < required
            })
        };
        let is_needed = |topic: &&Topic| match topic.name.strip_prefix(local::SESSIONS_PREFIX) {
            Some(owner) => owner.parse() == Ok(me),
            None => local::SITE_TOPICS.contains(&topic.name.as_str()),
        };
        let since = self.local.leaderless_since.unwrap_or(now);
        let of_mqtt =
            image.topics_from(MQTT_PREFIX).take_while(|it| it.name.starts_with(MQTT_PREFIX));
        let is_leaderless = of_mqtt.filter(is_needed).any(is_stuck);
        self.local.leaderless_since = is_leaderless.then_some(since);
    }

    /// Whether records from a cut exist only on this gateway, or more of them may be stored.
    pub(super) fn has_unmerged(&self) -> bool {
        let partitions = [local::LOG, local::RETAINED, local::RECORDS].map(local::number);
        let mut views = partitions.into_iter().filter_map(|number| self.log.partition(number?));
        let is_alone = self.replicas.cut_off || self.local.leaderless_since.is_some();
        is_alone || views.any(|view| view.log_start < view.log_end)
    }

    /// Whether the controller has given up on this gateway, which has not asked to stop.
    fn is_fenced(&self) -> bool {
        !self.image.is_alive(self.settings.node) && self.heartbeat().is_some_and(|it| !it.stopping)
    }

    /// Whether a connection's requests are for the local store.
    pub(super) fn is_local_client(&self, conn: ConnId) -> bool {
        self.connections.gateway_client_id(conn) == Some(local::CLIENT_ID)
    }

    pub(super) fn on_local_request(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        if self.start.is_joined() {
            self.local.image = None;
        } else if self.local.image.is_none() {
            let image = self.stored_image().filter(|_| self.phase == Phase::Replaying);
            let Some(image) = image else { return self.close(caller) };
            // A log is usually full, and no topic has its policy yet. Retention still waits.
            for topic in image.topics().filter(|topic| topic.policy.retention.yields_to_pressure) {
                let lane = RetentionClass::of_policy(topic.policy.retention, topic.policy.cleanup);
                let cleanup = Cleanup { compact: None, ..topic.policy.cleanup };
                let policy = match self.policy_of(&image, topic) {
                    policy if policy.keeps_until_full && cleanup == policy.cleanup => {
                        Policy { retention: Retention { bytes: -1, ..policy.retention }, ..policy }
                    }
                    Policy { topic, .. } => Policy { lane, cleanup, topic, ..YIELDING },
                };
                for number in topic.partitions.iter().filter(|_| topic.policy.cleanup.delete) {
                    self.log.set_partition(*number, policy);
                }
                holds::apply(&self.holds, topic, &mut self.log);
            }
            if image.level() >= PACKS_LEVEL {
                self.log.start_packing();
            }
            self.local.image = Some(Box::new(image));
        }
        self.with_local(|store, parts, image| store.on_request(parts, image, now, caller, request));
    }

    /// Answers the requests that wait for a flush, or for this result of a read.
    pub(super) fn resume_local(&mut self, read: Option<(RequestId, Result<Batches, FetchError>)>) {
        self.with_local(|store, parts, _| store.resume(parts, read));
    }

    fn with_local(&mut self, run: impl FnOnce(&mut LocalStore, &mut Parts<'_>, &Image)) {
        let Node { local, log, image, connections, outputs, counts, rights, .. } = self;
        let clients = Clients::new(connections, rights, counts, outputs);
        let stored = local.image.take();
        run(local, &mut Parts { log, clients }, stored.as_deref().unwrap_or(image));
        local.image = stored;
    }
}

/// Records that stay until the log is full. All local partitions share a lane, so that a power cut
/// keeps them in the order of their writes.
const YIELDING: Policy = Policy {
    retention: Retention { yields_to_pressure: true, ..Retention::FOREVER },
    cleanup: Cleanup::DELETE,
    ..Policy::forever(RetentionClass::Short)
};

/// Gives the local partitions that the log has recovered their policies.
pub(super) fn configure_recovered(log: &mut Log) {
    for index in local::LOG..=local::STATE {
        if local::number(index).is_some_and(|number| log.partition(number).is_some()) {
            configure(log, index);
        }
    }
}

/// Returns a local partition. Its messages are the last that a full log deletes.
fn configure(log: &mut Log, index: i32) -> Option<PartitionNumber> {
    let number = local::number(index)?;
    let is_state = matches!(index, local::SESSIONS | local::STATE);
    log.set_partition(number, if is_state { Policy::forever(YIELDING.lane) } else { YIELDING });
    log.set_holds(number, vec![Hold { from: Offset::ZERO, rank: Rank::Unsent(i32::MAX) }]);
    Some(number)
}

/// Like [`configure`], but only on first use: a gateway that is never cut off stores none.
fn open(log: &mut Log, topic: &str, index: i32) -> Option<PartitionNumber> {
    let number = local::number(index).filter(|_| topic == local::TOPIC)?;
    if log.partition(number).is_some() { Some(number) } else { configure(log, index) }
}

impl LocalStore {
    pub fn awaits(&self, request_id: RequestId) -> bool {
        self.reads.iter().any(|(id, ..)| *id == Some(request_id))
    }

    pub fn on_closed(&mut self, conn: ConnId) {
        self.reads.retain(|(id, caller, _)| id.is_some() || caller.conn != conn);
    }

    /// Takes the callers that wait for a write.
    pub fn drain(&mut self) -> impl Iterator<Item = Caller> {
        self.writes.drain(..).map(|(caller, ..)| caller)
    }

    fn on_request(
        &mut self,
        parts: &mut Parts<'_>,
        image: &Image,
        now: Time,
        caller: Caller,
        request: AnyRequest,
    ) {
        match request {
            AnyRequest::Produce(request) => self.produce(parts, now, caller, request),
            AnyRequest::Fetch(request) => self.fetch(parts, image, caller, &request),
            AnyRequest::DeleteRecords(request) => {
                delete(parts.log, now, &request);
                parts.clients.send(caller, caller.frame(DeleteRecordsResponse::default()));
            }
            AnyRequest::Metadata(_) => {
                let name = |name: &String| MetadataResponseTopic {
                    name: Some(name.clone()),
                    ..Default::default()
                };
                let topics = image.topics().map(|topic| name(&topic.name)).collect();
                let response = MetadataResponse { topics, ..Default::default() };
                parts.clients.send(caller, caller.frame(response));
            }
            _ => parts.clients.close(caller),
        }
    }

    fn produce(&mut self, parts: &mut Parts<'_>, now: Time, caller: Caller, it: ProduceRequest) {
        let (mut responses, mut ends) = (Vec::new(), Vec::new());
        for topic in it.topic_data {
            let mut partition_responses = Vec::new();
            for data in topic.partition_data {
                let number = open(parts.log, &topic.name, data.index);
                let (error_code, base_offset) =
                    match append(parts.log, now, number, data.records.into_first()) {
                        Ok((number, base, end)) => {
                            ends.push((number, end));
                            (ErrorCode::NONE, base.0)
                        }
                        Err(code) => (code, -1),
                    };
                let (index, rest) = (data.index, PartitionProduceResponse::default());
                partition_responses.push(PartitionProduceResponse {
                    index,
                    error_code,
                    base_offset,
                    ..rest
                });
            }
            let (name, rest) = (topic.name, TopicProduceResponse::default());
            responses.push(TopicProduceResponse { name, partition_responses, ..rest });
        }
        if !caller.is_patient {
            parts.log.hurry(now, parts.clients.connections().name_of(caller.conn));
        }
        let response = ProduceResponse { responses, ..Default::default() };
        self.writes.push((caller, caller.frame(response), ends));
        self.resume(parts, None);
    }

    fn fetch(&mut self, parts: &mut Parts<'_>, image: &Image, caller: Caller, it: &FetchRequest) {
        let first = it.topics.first().and_then(|it| Some((&it.topic, it.partitions.first()?)));
        let Some((topic, wanted)) = first else { return parts.clients.close(caller) };
        let number = match image.topic(topic) {
            _ if topic == local::TOPIC => local::number(wanted.partition),
            topic => topic.and_then(|topic| topic.partition(wanted.partition)),
        };
        let Some(partition) = number else { return parts.clients.close(caller) };
        let (from, bytes_max) = (Offset(wanted.fetch_offset), it.max_bytes.max(0) as usize);
        let spec = FetchSpec { partition, from, end: from, bytes_max, at_least_one: true };
        match it.max_wait_ms > 0 && durable_end(parts.log, partition) == from {
            true => self.reads.push((None, caller, spec)),
            false => self.read(parts, caller, spec),
        }
    }

    fn read(&mut self, parts: &mut Parts<'_>, caller: Caller, spec: FetchSpec) {
        let start = parts.log.partition(spec.partition).map(|view| view.log_start);
        let end = durable_end(parts.log, spec.partition);
        let spec = FetchSpec { from: spec.from.max(start.unwrap_or_default()), end, ..spec };
        let outcome =
            if spec.from < end { parts.log.fetch(spec) } else { Ok(ReadOutcome::Now(Vec::new())) };
        match outcome {
            Ok(ReadOutcome::Later(request_id)) => self.reads.push((Some(request_id), caller, spec)),
            Ok(ReadOutcome::Now(batches)) => self.respond(parts, caller, spec, Ok(batches)),
            Err(error) => self.respond(parts, caller, spec, Err(error)),
        }
    }

    /// Deleted and damaged offsets are skipped: the caller finds the gap in the batches' offsets.
    fn respond(
        &mut self,
        parts: &mut Parts<'_>,
        caller: Caller,
        spec: FetchSpec,
        result: Result<Batches, FetchError>,
    ) {
        let batches = match result {
            Ok(batches) => batches,
            Err(FetchError::Damaged { until }) => {
                let from = until.max(spec.from.plus(1));
                return self.read(parts, caller, FetchSpec { from, ..spec });
            }
            Err(_) => return parts.clients.close(caller),
        };
        let start = parts.log.partition(spec.partition).map(|view| view.log_start);
        let partitions = vec![PartitionData {
            high_watermark: spec.end.0,
            log_start_offset: start.unwrap_or_default().0,
            records: batches.into(),
            ..Default::default()
        }];
        let responses = vec![FetchableTopicResponse { partitions, ..Default::default() }];
        parts.clients.send(caller, caller.frame(FetchResponse { responses, ..Default::default() }));
    }

    fn resume(
        &mut self,
        parts: &mut Parts<'_>,
        read: Option<(RequestId, Result<Batches, FetchError>)>,
    ) {
        if let Some((request_id, result)) = read
            && let Some(at) = self.reads.iter().position(|(id, ..)| *id == Some(request_id))
        {
            let (_, caller, spec) = self.reads.remove(at);
            self.respond(parts, caller, spec, result);
        }
        let is_durable =
            |(number, end): &(PartitionNumber, Offset)| durable_end(parts.log, *number) >= *end;
        for (caller, frame, _) in self.writes.extract_if(.., |it| it.2.iter().all(is_durable)) {
            parts.clients.send(caller, frame);
        }
        let has_moved = |(id, _, spec): &mut (Option<RequestId>, Caller, FetchSpec)| {
            id.is_none() && durable_end(parts.log, spec.partition) != spec.from
        };
        for (_, caller, spec) in self.reads.extract_if(.., has_moved).collect::<Vec<_>>() {
            self.read(parts, caller, spec);
        }
    }
}

fn durable_end(log: &Log, number: PartitionNumber) -> Offset {
    log.partition(number).map(|view| view.durable_end).unwrap_or_default()
}

/// Returns the partition, and the offsets at which the batch starts and ends.
fn append(
    log: &mut Log,
    now: Time,
    number: Option<PartitionNumber>,
    batch: Option<Bytes>,
) -> Result<(PartitionNumber, Offset, Offset), ErrorCode> {
    let partition = number.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let batch = batch.ok_or(ErrorCode::INVALID_RECORD)?;
    let header = Header::parse(&batch).map_err(|_| ErrorCode::INVALID_RECORD)?;
    let base_offset = log.partition(partition).map(|view| view.log_end).unwrap_or_default();
    let (end, leader_epoch) = (base_offset.plus(header.records_count.into()), LeaderEpoch(0));
    match log.append(now, Append { partition, leader_epoch, base_offset, header, batch }) {
        Ok(()) => Ok((partition, base_offset, end)),
        Err(AppendError::TooLarge) => Err(ErrorCode::MESSAGE_TOO_LARGE),
        Err(_) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
    }
}

fn delete(log: &mut Log, now: Time, request: &DeleteRecordsRequest) {
    for topic in &request.topics {
        for it in &topic.partitions {
            let Some(number) = open(log, &topic.name, it.partition_index) else { continue };
            match it.partition_index {
                local::LOG | local::RETAINED => log.restart_at(now, number, Offset(it.offset)),
                _ => log.trim(now, number, Offset(it.offset)),
            }
        }
    }
}
