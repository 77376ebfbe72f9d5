//! Start offsets of share groups, for `kafka-share-groups`.

use super::Partition;
use super::state::share_key;
use crate::coordinator::{Record, RequestToken};
use crate::group::consumer::not_found;
use crate::group::{Groups, KnownTopic, Topics, records};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Time, TopicId};
use weir_protocol::wire::AnyResponse;
use weir_protocol::wire::consumer_offsets::ShareStateValue;
use weir_protocol::wire::share_group::*;

impl Groups {
    /// `end` returns the high watermark of a partition, if this gateway has it.
    pub fn describe_share_offsets(
        &self,
        request: &DescribeShareGroupOffsetsRequestGroup,
        topics: &impl Topics,
        end: impl Fn(TopicId, i32) -> Option<i64>,
    ) -> DescribeShareGroupOffsetsResponseGroup {
        let group_id = request.group_id.clone();
        let Some(group) = self.shares.get(&group_id) else {
            let (error_code, why) = self.no_share_group(&group_id);
            let error_message = Some(why);
            return DescribeShareGroupOffsetsResponseGroup {
                group_id,
                error_code,
                error_message,
                ..Default::default()
            };
        };
        let mut requested: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        match &request.topics {
            Some(named) => {
                let named = named.iter().map(|it| (it.topic_name.clone(), it.partitions.clone()));
                requested.extend(named);
            }
            None => {
                // All partitions that are assigned or have a state.
                let assigned = group.members.values().flat_map(|member| &member.assigned);
                let all: BTreeSet<Partition> =
                    group.states.keys().chain(assigned).copied().collect();
                for (id, index) in all {
                    if let Some(topic) = topics.by_id(id).filter(|it| topics.is_allowed(it.name)) {
                        requested.entry(topic.name.into()).or_default().push(index);
                    }
                }
            }
        }
        let describe = |(topic_name, indexes): (String, Vec<i32>)| {
            let checked = check_topic(topics, &topic_name);
            let topic_id = checked.as_ref().map_or(TopicId::NONE, |topic| topic.id);
            let error_code = checked.err().unwrap_or_default();
            let describe = |partition_index: i32| {
                let state = group.states.get(&(topic_id, partition_index));
                let lag = state.and_then(|state| {
                    let ahead = end(topic_id, partition_index)? - state.start_offset;
                    Some((ahead - i64::from(state.delivery_complete_count.max(0))).max(0))
                });
                DescribeShareGroupOffsetsResponsePartition {
                    partition_index,
                    start_offset: state.map_or(-1, |state| state.start_offset),
                    leader_epoch: state.map_or(0, |state| state.leader_epoch.max(0)),
                    lag: lag.unwrap_or(-1),
                    error_code,
                    error_message: None,
                }
            };
            let partitions = indexes.into_iter().map(describe).collect();
            DescribeShareGroupOffsetsResponseTopic { topic_name, topic_id, partitions }
        };
        let topics = requested.into_iter().map(describe).collect();
        DescribeShareGroupOffsetsResponseGroup { group_id, topics, ..Default::default() }
    }

    /// Resets start offsets. The group must be empty, because partition leaders would not learn of
    /// the change.
    pub fn alter_share_offsets(
        &mut self,
        now: Time,
        request: &AlterShareGroupOffsetsRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let mut response = AlterShareGroupOffsetsResponse::default();
        let mut records = Vec::new();
        if let Err((error_code, why)) = self.check_idle(&request.group_id, true) {
            (response.error_code, response.error_message) = (error_code, Some(why));
        } else {
            for topic in &request.topics {
                let known = check_topic(topics, &topic.topic_name);
                let partitions = topic.partitions.iter().map(|requested| {
                    let new = self.decide_reset(now, &request.group_id, &known, requested);
                    let error_code = new.as_ref().err().copied().unwrap_or_default();
                    records.extend(new);
                    let partition_index = requested.partition_index;
                    AlterShareGroupOffsetsResponsePartition {
                        partition_index,
                        error_code,
                        error_message: None,
                    }
                });
                response.responses.push(AlterShareGroupOffsetsResponseTopic {
                    topic_name: topic.topic_name.clone(),
                    partitions: partitions.collect(),
                    topic_id: known.map_or(TopicId::NONE, |topic| topic.id),
                });
            }
        }
        let response = AnyResponse::AlterShareGroupOffsets(response);
        self.append_share_states(&request.group_id, records, reply_to, response);
    }

    fn decide_reset(
        &self,
        now: Time,
        group_id: &str,
        topic: &Result<KnownTopic<'_>, ErrorCode>,
        requested: &AlterShareGroupOffsetsRequestPartition,
    ) -> Result<Record, ErrorCode> {
        let topic = topic.as_ref().map_err(|code| *code)?;
        if !(0..topic.partitions).contains(&requested.partition_index) {
            return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }
        let partition: Partition = (topic.id, requested.partition_index);
        let before = self.shares.get(group_id).and_then(|group| group.states.get(&partition));
        let key = share_key(group_id, topic.id, requested.partition_index);
        if self.is_in_flight(&key) || (before.is_none() && !self.can_add_share_state()) {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let state = ShareStateValue {
            state_epoch: before.map_or(0, |state| state.state_epoch).wrapping_add(1),
            start_offset: requested.start_offset.max(0),
            delivery_complete_count: 0,
            ..self.next_share_state(now, before)
        };
        Ok(records::share_state(&key, Some(&state)))
    }

    pub fn delete_share_offsets(
        &mut self,
        request: &DeleteShareGroupOffsetsRequest,
        topics: &impl Topics,
        reply_to: RequestToken,
    ) {
        let mut response = DeleteShareGroupOffsetsResponse::default();
        let mut records = Vec::new();
        if let Err((error_code, why)) = self.check_idle(&request.group_id, false) {
            (response.error_code, response.error_message) = (error_code, Some(why));
        } else {
            for DeleteShareGroupOffsetsRequestTopic { topic_name } in &request.topics {
                let known = check_topic(topics, topic_name);
                let topic_id = known.as_ref().map_or(TopicId::NONE, |topic| topic.id);
                let group = self.shares.get(&request.group_id);
                let states = group.into_iter().flat_map(|group| group.states.keys());
                let states = states.filter(|(id, _)| *id == topic_id);
                let before = records.len();
                records.extend(states.map(|partition| tombstone(&request.group_id, partition)));
                let error_code = match known {
                    Ok(_) if records.len() == before => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    known => known.err().unwrap_or_default(),
                };
                let why = || "There is no offset information to delete.".into();
                response.responses.push(DeleteShareGroupOffsetsResponseTopic {
                    topic_name: topic_name.clone(),
                    topic_id,
                    error_code,
                    error_message: error_code.is_error().then(why),
                });
            }
        }
        self.append_then_respond(records, reply_to, AnyResponse::DeleteShareGroupOffsets(response));
    }

    /// Checks that a share group has no members. With `creates`, the group need not exist.
    fn check_idle(&self, id: &str, creates: bool) -> Result<(), (ErrorCode, String)> {
        match self.shares.get(id) {
            Some(group) if group.members.is_empty() => Ok(()),
            Some(_) => Err((ErrorCode::NON_EMPTY_GROUP, "The group is not empty.".into())),
            None if creates && !id.is_empty() && !self.groups.contains_key(id) => {
                self.check_new_group(id)
            }
            None => Err(self.no_share_group(id)),
        }
    }

    pub(super) fn no_share_group(&self, id: &str) -> (ErrorCode, String) {
        not_found(id, "share", self.groups.contains_key(id))
    }

    /// The tombstones that delete a share group.
    pub(in crate::group) fn share_tombstones(&self, id: &str) -> Result<Vec<Record>, ErrorCode> {
        let group = self.shares.get(id).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        if !group.members.is_empty() {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        let states = group.states.keys().map(|partition| tombstone(id, partition));
        Ok(states.chain([records::share_group(id, None)]).collect())
    }

    /// Tombstones for the states of deleted topics.
    pub(in crate::group) fn orphaned_shares(&self, topics: &impl Topics) -> Vec<Record> {
        let mut orphans = Vec::new();
        for (id, group) in self.shares.iter() {
            let removed = group.states.keys().filter(|(topic, _)| topics.by_id(*topic).is_none());
            orphans.extend(removed.map(|partition| tombstone(id, partition)));
        }
        orphans
    }
}

fn tombstone(group: &str, (topic, index): &Partition) -> Record {
    records::share_state(&share_key(group, *topic, *index), None)
}

fn check_topic<'a>(topics: &'a impl Topics, name: &str) -> Result<KnownTopic<'a>, ErrorCode> {
    match topics.is_allowed(name) {
        true => topics.by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        false => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
    }
}
