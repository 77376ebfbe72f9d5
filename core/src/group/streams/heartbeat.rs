//! Heartbeats of streams groups: validation, and the response.

use super::assign::{Candidate, assign};
use super::topology::{ConfiguredSubtopology, TopologyError, configure};
use super::{Process, Role, id_of_key, subtopology_key, task_ids, topics_of, with_role};
use crate::group::consumer::{
    Delta, Draft, Env, GroupError, JOIN_EPOCH, LEAVE_EPOCH, Member, Partitions, STATIC_LEAVE_EPOCH,
    Subscription, hash_topics, unknown_member,
};
use crate::group::{Caller, Topics};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::GROUP_MEMBERS_MAX;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::streams_group::{
    Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskIds, Topology,
};
use weir_protocol::wire::topics::CreatableTopic;

const STALE_TOPOLOGY: i8 = 0;
const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;

/// The heartbeat interval while internal topics are being created.
const TOPICS_INTERVAL_MS: i32 = 500;

/// The limit for process ids (UUIDs) and host names (at most 253 bytes), which matters because each
/// member receives the endpoints of all others.
const NAME_BYTES_MAX: usize = 253;

/// Configs of the group, and its state in memory.
#[derive(Clone, Debug, Default)]
pub(in crate::group) struct LiveState {
    pub standby_replicas: i32,
    pub delayed_until: Option<Time>,
    pub shutdown_by: Option<String>,
    pub failure: Option<String>,
}

/// The response, and the internal topics to create.
pub(in crate::group) type Outcome = (StreamsGroupHeartbeatResponse, Vec<CreatableTopic>);

pub(super) fn joins(request: &StreamsGroupHeartbeatRequest) -> bool {
    request.member_epoch == JOIN_EPOCH
}

pub(super) fn leaves(request: &StreamsGroupHeartbeatRequest) -> bool {
    request.member_epoch == LEAVE_EPOCH
}

/// Validates a request without looking at the group.
pub(super) fn check(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupError> {
    let tasks = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let is_empty = |tasks: &Option<Vec<TaskIds>>| tasks.as_ref().is_some_and(Vec::is_empty);
    let subtopologies = request.topology.iter().flat_map(|it| &it.subtopologies);
    let is_blank = |text: &String| text.trim().is_empty();
    let host = request.user_endpoint.as_ref().map(|endpoint| &endpoint.host);
    let names = [request.process_id.as_ref(), host];
    let why = match request.member_epoch {
        _ if request.instance_id.is_some() => "Static membership is not yet supported.",
        _ if request.task_offsets.is_some() => "TaskOffsets are not supported yet.",
        _ if request.task_end_offsets.is_some() => "TaskEndOffsets are not supported yet.",
        _ if request.warmup_tasks.as_ref().is_some_and(|it| !it.is_empty()) => {
            "WarmupTasks are not supported yet."
        }
        _ if subtopologies.clone().any(|it| !it.source_topic_regex.is_empty()) => {
            "Regular expressions for source topics are not supported yet."
        }
        _ if is_blank(&request.member_id) => "MemberId can't be empty.",
        _ if is_blank(&request.group_id) => "GroupId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(is_blank) => "RackId can't be empty.",
        _ if names.into_iter().flatten().any(|name| name.len() > NAME_BYTES_MAX) => {
            "ProcessId or UserEndpoint is too long."
        }
        JOIN_EPOCH if request.rebalance_timeout_ms == -1 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        JOIN_EPOCH if !is_empty(tasks[0]) => "ActiveTasks must be empty when (re-)joining.",
        JOIN_EPOCH if !is_empty(tasks[1]) => "StandbyTasks must be empty when (re-)joining.",
        JOIN_EPOCH if !is_empty(tasks[2]) => "WarmupTasks must be empty when (re-)joining.",
        JOIN_EPOCH if request.topology.is_none() => "Topology must be non-null when (re-)joining.",
        STATIC_LEAVE_EPOCH => "InstanceId can't be null.",
        ..STATIC_LEAVE_EPOCH => "MemberEpoch must be greater than or equal to -2.",
        _ if tasks.iter().any(|it| it.is_some()) && tasks.iter().any(|it| it.is_none()) => {
            "If one task-type is non-null, all must be non-null."
        }
        _ if !joins(request) && request.topology.is_some() => {
            "Topology can only be provided when (re-)joining."
        }
        _ => "",
    };
    if !why.is_empty() {
        return Err((ErrorCode::INVALID_REQUEST, why.into()));
    }
    let mut changelogs = subtopologies.flat_map(|it| &it.state_changelog_topics);
    match changelogs.find(|topic| topic.partitions != 0) {
        Some(topic) => {
            let why = format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            );
            Err((ErrorCode::STREAMS_INVALID_TOPOLOGY, why))
        }
        None => Ok(()),
    }
}

impl Draft<'_> {
    /// Handles the heartbeat of a new or known member.
    pub fn streams_heartbeat(
        &mut self,
        env: &Env<'_, impl Topics>,
        live: &LiveState,
        caller: &Caller,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Outcome, GroupError> {
        let id = &request.member_id;
        let reported = reported(request)?;
        let before = self.find_streams_member(request, reported.as_ref())?;
        self.adopt_topology(request.topology.as_ref())?;
        let Some(streams) = &self.group().streams else { return Err(unknown_member(id, self.id)) };
        let topology = streams.topology.clone();
        let declared = before.subscription.updated_by(caller, request);
        let mut status: Vec<Status> = stale(&declared, &topology).into_iter().collect();
        let is_changed = declared != before.subscription;
        if is_changed {
            self.emit(Delta::Member(id.clone(), Some(declared)));
        }
        let Readiness { configured, missing, interval_ms } =
            readiness(&topology, env, live, &mut status)?;
        if let (Some(configured), Some(reported)) = (&configured, &reported) {
            check_tasks(configured, reported)?;
        }
        let hash = metadata_hash(&topology, env.topics, live, configured.is_some());
        if is_changed || hash != self.group().metadata_hash {
            self.bump_epoch(hash);
        }
        if self.group().epoch > self.group().assignment_epoch {
            if self.is_early(env) {
                let why = "Assignment delayed due to the configured assignment interval.";
                status.push(Status { status_code: ASSIGNMENT_DELAYED, status_detail: why.into() });
            } else {
                let targets = self.targets(&configured.unwrap_or_default(), live);
                self.set_targets(env, targets);
            }
        }
        self.reconcile(env, id, false, reported.as_ref());
        status.extend(live.shutdown_by.as_ref().map(|by| Status {
            status_code: SHUTDOWN_APPLICATION,
            status_detail: format!(
                "Streams group member {by} encountered a fatal error and requested a shutdown for \
                 the entire application."
            ),
        }));
        let response = StreamsGroupHeartbeatResponse {
            heartbeat_interval_ms: interval_ms,
            status: Some(status),
            ..self.streams_response(env, &before, request, reported.as_ref())
        };
        Ok((response, missing))
    }

    /// The member before this heartbeat, or a new one.
    fn find_streams_member(
        &self,
        request: &StreamsGroupHeartbeatRequest,
        reported: Option<&Partitions>,
    ) -> Result<Member, GroupError> {
        let id = &request.member_id;
        match self.group().members.get(id) {
            Some(member) => {
                member.check_epoch(request.member_epoch, reported)?;
                Ok(member.clone())
            }
            None if !joins(request) => Err(unknown_member(id, self.id)),
            None if self.group().members.len() >= GROUP_MEMBERS_MAX => {
                Err(crate::group::capacity::full_group("streams", self.id))
            }
            None => Ok(Member::default()),
        }
    }

    /// Adopts the first member's topology, which is fixed until the group is deleted.
    fn adopt_topology(&mut self, declared: Option<&Topology>) -> Result<(), GroupError> {
        let (Some(declared), known) = (declared, &self.group().streams) else { return Ok(()) };
        match known.as_ref().map(|streams| &streams.topology) {
            None => self.emit(Delta::Topology(Some(declared.clone()))),
            Some(known) if known.epoch > declared.epoch || known == declared => {}
            Some(_) => {
                let why = "Topology updates are not supported yet.".into();
                return Err((ErrorCode::INVALID_REQUEST, why));
            }
        }
        Ok(())
    }

    fn targets(&self, configured: &[ConfiguredSubtopology], live: &LiveState) -> Vec<Partitions> {
        let group = self.group();
        let candidates = group.members.iter().map(|(id, member)| Candidate {
            process: member.process_id().unwrap_or_default(),
            target: group.targets.get(id),
        });
        let standby_replicas = usize::try_from(live.standby_replicas).unwrap_or(0);
        assign(&candidates.collect::<Vec<_>>(), configured, standby_replicas)
    }

    /// Builds the response, which includes the assignment if the member may not know it.
    fn streams_response(
        &self,
        env: &Env<'_, impl Topics>,
        before: &Member,
        request: &StreamsGroupHeartbeatRequest,
        reported: Option<&Partitions>,
    ) -> StreamsGroupHeartbeatResponse {
        let group = self.group();
        let current = group.members.get(&request.member_id).map(|it| it.current.clone());
        let current = current.unwrap_or_default();
        let tasks = current.tasks();
        let sends_assignment = joins(request)
            || request.member_epoch < before.current.epoch
            || reported.is_some_and(|has| !has.is_subset(&tasks))
            || !tasks.iter().eq(before.current.assigned.keys());
        let [active_tasks, standby_tasks, warmup_tasks] =
            Role::ALL.map(|role| sends_assignment.then(|| task_ids(&tasks, role)));
        let (endpoint_information_epoch, endpoints) = group.endpoints(env.topics);
        let is_known = endpoint_information_epoch == request.endpoint_information_epoch;
        StreamsGroupHeartbeatResponse {
            member_id: request.member_id.clone(),
            member_epoch: current.epoch,
            active_tasks,
            standby_tasks,
            warmup_tasks,
            endpoint_information_epoch,
            partitions_by_user_endpoint: (!is_known).then_some(endpoints),
            ..StreamsGroupHeartbeatResponse::default()
        }
    }

    pub fn leave_streams_group(
        &mut self,
        wall_ms: i64,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Outcome, GroupError> {
        let id = &request.member_id;
        if !self.group().members.contains_key(id) {
            return Err(unknown_member(id, self.id));
        }
        self.remove(core::slice::from_ref(id), wall_ms);
        let response = StreamsGroupHeartbeatResponse {
            member_id: id.clone(),
            member_epoch: LEAVE_EPOCH,
            status: Some(Vec::new()),
            ..StreamsGroupHeartbeatResponse::default()
        };
        Ok((response, Vec::new()))
    }
}

/// Hashes the topics and configs whose change bumps the group epoch. The lowest bit is `is_ready`.
fn metadata_hash(
    topology: &Topology,
    topics: &impl Topics,
    live: &LiveState,
    is_ready: bool,
) -> i64 {
    let names: BTreeSet<&str> = topology.subtopologies.iter().flat_map(topics_of).collect();
    let hash = hash_topics(&names, topics) ^ i64::from(live.standby_replicas) << 1;
    hash & !1 | i64::from(is_ready)
}

/// The result of checking the topics against the topology.
struct Readiness {
    /// `None` if the topology is not ready, in which case no task is assigned.
    configured: Option<Vec<ConfiguredSubtopology>>,
    /// Missing internal topics that the client is authorized to create.
    missing: Vec<CreatableTopic>,
    /// The heartbeat interval, shortened if readiness may change soon.
    interval_ms: i32,
}

fn readiness(
    topology: &Topology,
    env: &Env<'_, impl Topics>,
    live: &LiveState,
    status: &mut Vec<Status>,
) -> Result<Readiness, GroupError> {
    let mut interval_ms = env.configs.heartbeat_interval_ms;
    let (mut configured, missing) = match configure(topology, env.topics) {
        Ok(configured) => (Some(configured), Vec::new()),
        Err(TopologyError::Invalid(why)) => return Err((ErrorCode::STREAMS_INVALID_TOPOLOGY, why)),
        Err(TopologyError::Topics(status_code, mut status_detail, mut missing)) => {
            let names = missing.iter().map(|topic| topic.name.as_str());
            let forbidden: Vec<&str> = names.filter(|name| !env.topics.may_create(name)).collect();
            if !forbidden.is_empty() {
                let names = forbidden.join(", ");
                status_detail.push_str(&format!("; Unauthorized to CREATE on topics {names}."));
                missing = Vec::new();
            } else if let Some(failure) = live.failure.as_ref().filter(|_| !missing.is_empty()) {
                status_detail.push_str(&format!("; Creation failed: {failure}."));
            } else if !missing.is_empty() {
                interval_ms = interval_ms.min(TOPICS_INTERVAL_MS);
            }
            status.push(Status { status_code, status_detail });
            (None, missing)
        }
    };
    if let Some(until) = live.delayed_until.filter(|until| env.now < *until) {
        let why = "Assignment delayed due to the configured initial rebalance delay.";
        status.push(Status { status_code: ASSIGNMENT_DELAYED, status_detail: why.into() });
        let left_ms = until.since(env.now).0 / 1_000_000 + 1;
        interval_ms = interval_ms.min(i32::try_from(left_ms).unwrap_or(i32::MAX));
        configured = None;
    }
    Ok(Readiness { configured, missing, interval_ms })
}

fn stale(declared: &Subscription, topology: &Topology) -> Option<Status> {
    let epoch = declared.process.as_ref().map_or(0, |process| process.topology_epoch);
    let status_detail = format!(
        "The member's topology epoch {epoch} is behind the group's topology epoch {}.",
        topology.epoch
    );
    (epoch < topology.epoch).then_some(Status { status_code: STALE_TOPOLOGY, status_detail })
}

/// The tasks that the member owns, if the request has them.
fn reported(request: &StreamsGroupHeartbeatRequest) -> Result<Option<Partitions>, GroupError> {
    let declared = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    if declared.iter().any(|tasks| tasks.is_none()) {
        return Ok(None);
    }
    let mut all = Partitions::new();
    for (role, tasks) in Role::ALL.into_iter().zip(declared) {
        for TaskIds { subtopology_id, partitions } in tasks.iter().flatten() {
            let key = subtopology_key(role, subtopology_id)
                .ok_or_else(|| no_subtopology(subtopology_id))?;
            all.extend(partitions.iter().map(|index| (key, *index)));
        }
    }
    Ok(Some(all))
}

fn check_tasks(
    configured: &[ConfiguredSubtopology],
    reported: &Partitions,
) -> Result<(), GroupError> {
    let counts = configured.iter().map(|subtopology| (subtopology.key, subtopology.tasks));
    let counts: SmallMap<TopicId, i32> = counts.collect();
    for task in reported {
        let (key, index) = with_role(Role::Active, *task);
        let tasks = *counts.get(&key).ok_or_else(|| no_subtopology(&id_of_key(key)))?;
        if !(0..tasks).contains(&index) {
            let why = format!(
                "Task {index} for subtopology {} is invalid. Number of tasks for this \
                 subtopology: {tasks}",
                id_of_key(key)
            );
            return Err((ErrorCode::INVALID_REQUEST, why));
        }
    }
    Ok(())
}

fn no_subtopology(id: &str) -> GroupError {
    let why = format!("Subtopology {id} does not exist in the topology.");
    (ErrorCode::INVALID_REQUEST, why)
}

impl Subscription {
    /// Applies the changes of a heartbeat.
    fn updated_by(&self, caller: &Caller, request: &StreamsGroupHeartbeatRequest) -> Subscription {
        let known = self.process.as_deref().cloned().unwrap_or_default();
        let tags = request.client_tags.clone().map(|mut tags| {
            tags.order_by(|one, other| one.key.cmp(&other.key));
            tags
        });
        let process = Process {
            id: request.process_id.clone().unwrap_or(known.id),
            topology_epoch: request.topology.as_ref().map_or(known.topology_epoch, |it| it.epoch),
            endpoint: request.user_endpoint.clone().or(known.endpoint),
            tags: tags.unwrap_or(known.tags),
        };
        Subscription {
            rack_id: request.rack_id.clone().or_else(|| self.rack_id.clone()),
            client_id: caller.client_id.clone(),
            client_host: caller.client_host.clone(),
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                -1 => self.rebalance_timeout_ms,
                ms => ms,
            },
            process: Some(Box::new(process)),
            ..Subscription::default()
        }
    }
}
