//! Heartbeat requests of streams groups, and their state in memory.

use super::heartbeat::{self, LiveState, Outcome};
use crate::coordinator::RequestToken;
use crate::group::capacity::check_member_bytes;
use crate::group::consumer::{Change, ConsumerGroup, Draft, Env, GroupError};
use crate::group::state::{Group, State};
use crate::group::{Caller, Groups, StreamsConfigs, Topics};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::streams_group::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};
use weir_protocol::wire::topics::CreatableTopic;
use weir_protocol::wire::{AnyResponse, Message, Writer};

impl Groups {
    /// Handles StreamsGroupHeartbeat, and returns the internal topics to create.
    pub fn streams_heartbeat(
        &mut self,
        now: Time,
        caller: &Caller,
        request: &StreamsGroupHeartbeatRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) -> Vec<CreatableTopic> {
        let group_id = &request.group_id;
        let configs = topics.streams_configs(group_id);
        let live = self.live(now, request, &configs);
        let env = Env { now, wall_ms: self.wall_ms(now), topics, configs: configs.members };
        let decided = self.decide_streams_heartbeat(&env, &live, caller, request);
        let (change, (response, missing)) = match decided {
            Ok(decided) => decided,
            Err((error_code, why)) => {
                let mut response = StreamsGroupHeartbeatResponse::default();
                (response.error_code, response.error_message) = (error_code, Some(why));
                self.outbox.respond(reply_to, AnyResponse::StreamsGroupHeartbeat(response));
                return Vec::new();
            }
        };
        let reply = (reply_to, AnyResponse::StreamsGroupHeartbeat(response));
        let stays = !heartbeat::leaves(request);
        let session_ms = env.configs.session_timeout_ms;
        let session = stays.then_some((request.member_id.as_str(), session_ms));
        self.finish_heartbeat(now, group_id, change, reply, session);
        if let Some(streams) = self.consumers_of(group_id).and_then(|it| it.streams.as_mut()) {
            streams.delayed_until = live.delayed_until;
            streams.shutdown_by = live.shutdown_by;
        }
        missing
    }

    /// The group's configs and its state in memory. The first member begins the initial rebalance
    /// delay.
    fn live(
        &self,
        now: Time,
        request: &StreamsGroupHeartbeatRequest,
        configs: &StreamsConfigs,
    ) -> LiveState {
        let known = self.consumer_group(&request.group_id).filter(|it| !it.members.is_empty());
        let streams = known.and_then(|group| group.streams.as_ref());
        let shutdown = request.shutdown_application.then(|| request.member_id.clone());
        LiveState {
            standby_replicas: configs.standby_replicas,
            delayed_until: match streams {
                Some(streams) => streams.delayed_until,
                None => Some(now.plus_timeout(configs.initial_rebalance_delay_ms)),
            },
            shutdown_by: streams.and_then(|it| it.shutdown_by.clone()).or(shutdown),
            failure: streams.and_then(|it| it.failure.clone()),
        }
    }

    fn decide_streams_heartbeat(
        &self,
        env: &Env<'_, impl Topics>,
        live: &LiveState,
        caller: &Caller,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<(Change, Outcome), GroupError> {
        heartbeat::check(request)?;
        let mut encoded = Writer::default();
        request.encode(&mut encoded, 0);
        check_member_bytes(encoded.len() + caller.client_id.len())?;
        let group_id = &request.group_id;
        let (new, mut records) = (ConsumerGroup::default(), Vec::new());
        let joins = heartbeat::joins(request);
        let not_found = |why| Err((ErrorCode::GROUP_ID_NOT_FOUND, why));
        let before = match self.groups.get(group_id) {
            Some(Group { consumer: Some(group), .. }) if group.streams.is_some() => &**group,
            // An empty classic group is converted, with its offsets.
            Some(group) if joins && group.consumer.is_none() && group.state == State::Empty => {
                records.extend(group.classic_tombstone());
                &new
            }
            None if self.shares.get(group_id).is_none() => {
                if !joins {
                    return not_found(format!("Streams group {group_id} not found."));
                }
                self.check_new_group(group_id)?;
                &new
            }
            _ => return not_found(format!("Group {group_id} is not a streams group.")),
        };
        let mut draft = Draft::new(group_id, before);
        let reply = match heartbeat::leaves(request) {
            true => draft.leave_streams_group(env.wall_ms, request)?,
            false => draft.streams_heartbeat(env, live, caller, request)?,
        };
        Ok((self.changed(group_id, before, draft.into_change(), records)?, reply))
    }

    /// Keeps the errors of an attempt to create internal topics, for the members' status.
    pub fn note_internal_topics(&mut self, group: &str, failure: Option<String>) {
        if let Some(streams) = self.consumers_of(group).and_then(|it| it.streams.as_mut()) {
            streams.failure = failure;
        }
    }
}
