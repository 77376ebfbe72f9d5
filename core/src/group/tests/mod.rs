//! The test harness for groups: a log that loses unflushed writes, clients, and a clock.

#![allow(clippy::unwrap_used)]

mod consumer_simulation;
mod consumers;
mod failover;
mod live_records;
mod membership;
mod migration;
mod offsets;
mod shares;
mod simulation;
mod static_members;
mod streams;
mod topologies;
mod transactions;

use super::*;
use alloc::collections::BTreeMap;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec;
use bytes::Bytes;
use weir_protocol::types::TopicId;
use weir_protocol::wire::group::*;
use weir_protocol::wire::offsets::*;

const GROUP: &str = "dashboards";

/// The topics (name, id, partition count), and the number of standby replicas of streams groups.
#[derive(Clone, Default)]
struct Model(Vec<(String, TopicId, i32)>, i32);

impl Model {
    fn known(&self, is: impl Fn(&(String, TopicId, i32)) -> bool) -> Option<KnownTopic<'_>> {
        let (name, id, partitions) = self.0.iter().find(|topic| is(topic))?;
        Some(KnownTopic { name, id: *id, partitions: *partitions })
    }
}

impl Topics for Model {
    fn by_name(&self, name: &str) -> Option<KnownTopic<'_>> {
        self.known(|topic| topic.0 == name)
    }

    fn by_id(&self, id: TopicId) -> Option<KnownTopic<'_>> {
        self.known(|topic| topic.1 == id)
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|topic| topic.0.as_str())
    }

    /// Topics are only ever added.
    fn version(&self) -> u64 {
        self.0.iter().map(|topic| 1 + topic.2 as u64).sum()
    }

    fn is_allowed(&self, _: &str) -> bool {
        true
    }

    fn configs(&self, _: &str) -> GroupConfigs {
        GroupConfigs::default()
    }

    fn share_configs(&self, _: &str) -> GroupConfigs {
        GroupConfigs::default()
    }

    fn streams_configs(&self, _: &str) -> StreamsConfigs {
        StreamsConfigs {
            members: GroupConfigs::default(),
            initial_rebalance_delay_ms: 200,
            standby_replicas: self.1,
        }
    }

    fn may_create(&self, _: &str) -> bool {
        true
    }
}

struct World {
    groups: Groups,
    settings: Settings,
    topics: Model,
    now: Time,
    wall: Option<i64>,
    /// The durable records.
    log: Vec<Record>,
    /// Batches that are appended but not flushed.
    unflushed: VecDeque<(AppendToken, Vec<Record>)>,
    /// Whether each append is flushed immediately.
    flushes_itself: bool,
    replies: BTreeMap<RequestToken, AnyResponse>,
    next_ticket: u64,
    starts: u64,
}

impl World {
    fn new() -> World {
        let settings = Settings {
            offsets_retention_check_interval_ms: 0,
            memory: weir_protocol::limits::Memory::SMALLEST,
        };
        World {
            groups: Groups::new(settings.clone(), 0),
            settings,
            topics: Model(vec![("sensors".into(), TopicId([7; 16]), 4)], 0),
            now: Time::ZERO.plus_ms(1_000),
            wall: None,
            log: Vec::new(),
            unflushed: VecDeque::new(),
            flushes_itself: true,
            replies: BTreeMap::new(),
            next_ticket: 0,
            starts: 0,
        }
    }

    fn reply_to(&mut self) -> RequestToken {
        self.next_ticket += 1;
        RequestToken(self.next_ticket)
    }

    /// Performs all pending outputs.
    fn pump(&mut self) {
        while let Some(output) = self.groups.poll(self.now) {
            match output {
                Output::Respond { reply_to, response } => {
                    assert!(self.replies.insert(reply_to, response).is_none(), "answered twice");
                }
                Output::Append { token, records, .. } => self.unflushed.push_back((token, records)),
            }
            if self.flushes_itself {
                self.flush();
            }
        }
    }

    fn flush(&mut self) {
        while self.flush_one() {}
    }

    fn flush_one(&mut self) -> bool {
        let Some((token, records)) = self.unflushed.pop_front() else { return false };
        self.log.extend(records);
        self.groups.durable(self.now, token);
        true
    }

    /// Advances time, stopping at each timer.
    fn pass(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        self.pump();
        while let Some(at) = self.groups.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.pump();
        }
        self.now = end;
    }

    /// Simulates a power cut, which loses unflushed batches and pending requests.
    fn restart(&mut self) {
        self.unflushed.clear();
        self.replies.clear();
        self.starts += 1;
        self.groups = Groups::new(self.settings.clone(), self.starts);
        self.groups.set_wall_clock(self.now, self.wall.map(WallTime));
        self.load();
    }

    /// Simulates a failover, which the first `kept` unflushed batches survive. Waiting clients get
    /// an error response.
    fn fail_over(&mut self, kept: usize) {
        self.pump();
        let kept = kept.min(self.unflushed.len());
        self.log.extend(self.unflushed.drain(..kept).flat_map(|(_, records)| records));
        self.unflushed.clear();
        self.starts += 1;
        let begun = Groups::new(self.settings.clone(), self.starts);
        let ended = core::mem::replace(&mut self.groups, begun);
        for (reply_to, response) in ended.resign(self.now) {
            assert!(self.replies.insert(reply_to, response).is_none(), "answered twice");
        }
        self.groups.set_wall_clock(self.now, self.wall.map(WallTime));
        self.load();
    }

    fn load(&mut self) {
        for record in &self.log {
            self.groups.apply(record, None).unwrap();
        }
        self.groups.loaded(self.now);
        self.groups.forget_deleted_topics(&self.topics);
        self.pump();
    }

    fn take(&mut self, reply_to: RequestToken) -> AnyResponse {
        self.pump();
        self.replies.remove(&reply_to).expect("an answer")
    }

    fn is_answered(&mut self, reply_to: RequestToken) -> bool {
        self.pump();
        self.replies.contains_key(&reply_to)
    }

    fn ask_join(&mut self, version: i16, request: JoinGroupRequest) -> RequestToken {
        let reply_to = self.reply_to();
        let caller = Caller {
            api_version: version,
            client_id: "app".into(),
            client_host: "/10.0.0.7".into(),
        };
        self.groups.join(self.now, &caller, request, &self.topics.clone(), reply_to);
        self.pump();
        reply_to
    }

    fn joined(&mut self, reply_to: RequestToken) -> JoinGroupResponse {
        match self.take(reply_to) {
            AnyResponse::JoinGroup(response) => response,
            other => panic!("{other:?}"),
        }
    }

    fn ask_sync(&mut self, joined: &JoinGroupResponse, assigned: &[(&str, &str)]) -> RequestToken {
        let reply_to = self.reply_to();
        let assign = |(member, assignment): &(&str, &str)| SyncGroupRequestAssignment {
            member_id: member.to_string(),
            assignment: Bytes::copy_from_slice(assignment.as_bytes()),
        };
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: assigned.iter().map(assign).collect(),
            ..SyncGroupRequest::default()
        };
        self.groups.sync(self.now, request, &self.topics.clone(), reply_to);
        self.pump();
        reply_to
    }

    fn synced(&mut self, reply_to: RequestToken) -> Result<String, ErrorCode> {
        match self.take(reply_to) {
            AnyResponse::SyncGroup(response) if response.error_code.is_error() => {
                Err(response.error_code)
            }
            AnyResponse::SyncGroup(response) => {
                Ok(String::from_utf8(response.assignment.to_vec()).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    fn heartbeat(&mut self, joined: &JoinGroupResponse, instance: Option<&str>) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            group_instance_id: instance.map(String::from),
        };
        let response = self.groups.heartbeat(self.now, &request);
        self.pump();
        response.error_code
    }

    fn leave(&mut self, members: &[(&str, Option<&str>)]) -> Vec<ErrorCode> {
        let member = |(id, instance): &(&str, Option<&str>)| MemberIdentity {
            member_id: id.to_string(),
            group_instance_id: instance.map(String::from),
            reason: None,
        };
        let members = members.iter().map(member).collect();
        let request =
            LeaveGroupRequest { group_id: GROUP.into(), members, ..LeaveGroupRequest::default() };
        let response = self.groups.leave(self.now, 5, request);
        self.pump();
        response.members.iter().map(|member| member.error_code).collect()
    }

    /// Sends a dynamic member's JoinGroup, which is answered when the join phase ends.
    fn member(&mut self, id: &str) -> RequestToken {
        self.ask_join(5, join_request(id, None))
    }

    /// Joins a new dynamic member as real clients do, by getting a member id first.
    fn new_member(&mut self) -> (String, RequestToken) {
        let reply_to = self.member("");
        let response = self.joined(reply_to);
        assert_eq!(response.error_code, ErrorCode::MEMBER_ID_REQUIRED);
        let reply_to = self.member(&response.member_id);
        (response.member_id, reply_to)
    }

    /// A stable group of `count` dynamic members, the leader first. Each one's assignment is its
    /// index.
    fn stable_group(&mut self, count: usize) -> Vec<JoinGroupResponse> {
        let requested: Vec<RequestToken> = (0..count).map(|_| self.new_member().1).collect();
        self.pass(2_000);
        let mut joined: Vec<_> =
            requested.into_iter().map(|reply_to| self.joined(reply_to)).collect();
        joined.sort_by_key(|response| response.member_id != response.leader);
        self.sync_all(&joined);
        joined
    }

    fn sync_all(&mut self, joined: &[JoinGroupResponse]) {
        let places: Vec<String> = (0..joined.len()).map(|position| position.to_string()).collect();
        let assigned: Vec<(&str, &str)> =
            joined.iter().zip(&places).map(|(j, position)| (&*j.member_id, &**position)).collect();
        for (position, member) in joined.iter().enumerate().rev() {
            let sync = self.ask_sync(member, if position == 0 { &assigned } else { &[] });
            if position == 0 {
                assert_eq!(self.synced(sync), Ok("0".to_string()));
            }
        }
    }

    fn view(&self) -> Option<GroupView<'_>> {
        self.groups.views().find(|view| view.id == GROUP)
    }

    fn state(&self) -> State {
        self.groups.groups[GROUP].state
    }
}

fn join_request(id: &str, instance: Option<&str>) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        member_id: id.into(),
        group_instance_id: instance.map(String::from),
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range"), protocol("sticky")],
        reason: None,
    }
}

/// A protocol whose metadata subscribes to the topic `sensors`.
fn protocol(name: &str) -> JoinGroupRequestProtocol {
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x07sensors\xff\xff\xff\xff");
    JoinGroupRequestProtocol { name: name.into(), metadata }
}
