//! Translates a user's changes into Kafka requests, and interprets the responses.

use super::ledger::{Change, Configs, Ledger, Record};
use crate::checks::Violation;
use crate::client::{Call, Context, Target, read};
use bytes::Bytes;
use weir_protocol::batch::{Builder, ProducerStamp};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::configs::*;
use weir_protocol::wire::group::DeleteGroupsRequest;
use weir_protocol::wire::offsets::*;
use weir_protocol::wire::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use weir_protocol::wire::topics::*;

/// Extracts a response's error code.
pub type Answer = fn(&Bytes) -> Result<ErrorCode, Violation>;

const TIMEOUT_MS: i32 = 30_000;
/// A resource type and the operations of IncrementalAlterConfigs.
const TOPIC: i8 = 2;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Each request has one change, so the first code is its result.
fn first(mut codes: impl Iterator<Item = ErrorCode>) -> Result<ErrorCode, Violation> {
    codes.next().ok_or_else(|| super::violation("an answer without an error code".into()))
}

pub fn ask(context: &mut Context<'_>, ledger: &Ledger, change: &Change) -> Answer {
    let id = |topic: &str| ledger.topics[topic].id;
    match change {
        Change::Create { topic, partitions, configs } => {
            create(context, topic, *partitions, configs)
        }
        Change::Grow { topic, partitions } => grow(context, topic, *partitions),
        Change::Delete { topic } => delete(context, topic, id(topic)),
        Change::Configure { topic, configs, whole: true } => {
            replace_configs(context, topic, configs)
        }
        Change::Configure { topic, configs, whole: false } => {
            change_configs(context, topic, &ledger.topics[topic].configs, configs)
        }
        Change::Produce { to, records, stamp } => produce(context, to, id(&to.0), records, *stamp),
        Change::DeleteRecords { of, before } => delete_records(context, of, *before),
        Change::Commit { group, of, committed } => {
            commit(context, group, of, id(&of.0), committed.offset)
        }
        Change::DeleteOffset { group, of } => delete_offset(context, group, of),
        Change::DeleteGroup { group } => {
            let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
            context.ask(&request, 2, Call::Change);
            |frame| {
                let response = read::<DeleteGroupsRequest>(frame, 2)?;
                first(response.results.iter().map(|group| group.error_code))
            }
        }
    }
}

fn create(context: &mut Context<'_>, name: &str, partitions: usize, configs: &Configs) -> Answer {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: name.clone(),
        value: Some(value.clone()),
    });
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: partitions as i32,
        replication_factor: 1,
        configs: configs.collect(),
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
    context.ask(&request, 7, Call::Change);
    |frame| {
        let response = read::<CreateTopicsRequest>(frame, 7)?;
        first(response.topics.iter().map(|topic| topic.error_code))
    }
}

fn grow(context: &mut Context<'_>, name: &str, partitions: usize) -> Answer {
    let topic =
        CreatePartitionsTopic { name: name.into(), count: partitions as i32, assignments: None };
    let topics = vec![topic];
    let request = CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false };
    context.ask(&request, 3, Call::Change);
    |frame| {
        let response = read::<CreatePartitionsRequest>(frame, 3)?;
        first(response.results.iter().map(|topic| topic.error_code))
    }
}

/// Uses the topic id if it is known.
fn delete(context: &mut Context<'_>, name: &str, id: Option<TopicId>) -> Answer {
    let topic = match id {
        Some(topic_id) => DeleteTopicState { name: None, topic_id },
        None => DeleteTopicState { name: Some(name.into()), topic_id: TopicId::NONE },
    };
    let topics = vec![topic];
    let request = DeleteTopicsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() };
    context.ask(&request, 6, Call::Change);
    |frame| {
        let response = read::<DeleteTopicsRequest>(frame, 6)?;
        first(response.responses.iter().map(|topic| topic.error_code))
    }
}

fn replace_configs(context: &mut Context<'_>, topic: &str, configs: &Configs) -> Answer {
    let configs = configs
        .iter()
        .map(|(name, value)| AlterableConfig { name: name.clone(), value: Some(value.clone()) });
    let resource = AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: topic.into(),
        configs: configs.collect(),
    };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    context.ask(&request, 2, Call::Change);
    |frame| {
        let response = read::<AlterConfigsRequest>(frame, 2)?;
        first(response.responses.iter().map(|resource| resource.error_code))
    }
}

fn change_configs(
    context: &mut Context<'_>,
    topic: &str,
    before: &Configs,
    configs: &Configs,
) -> Answer {
    let config = |name: &String, config_operation, value| IncrementalAlterableConfig {
        name: name.clone(),
        config_operation,
        value,
    };
    let set = configs.iter().map(|(name, value)| config(name, SET, Some(value.clone())));
    let unset = before.keys().filter(|name| !configs.contains_key(*name));
    let resource = IncrementalAlterConfigsResource {
        resource_type: TOPIC,
        resource_name: topic.into(),
        configs: set.chain(unset.map(|name| config(name, DELETE, None))).collect(),
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    context.ask(&request, 1, Call::Change);
    |frame| {
        let response = read::<IncrementalAlterConfigsRequest>(frame, 1)?;
        first(response.responses.iter().map(|resource| resource.error_code))
    }
}

/// Uses the topic id if it is known, as new clients do.
fn produce(
    context: &mut Context<'_>,
    (name, index): &Target,
    id: Option<TopicId>,
    records: &[Record],
    stamp: Option<ProducerStamp>,
) -> Answer {
    let mut builder = Builder::new();
    for record in records {
        let timestamp = record.timestamp.unwrap_or(context.shared.wall_ms);
        builder.push(timestamp, record.key.as_deref(), record.value.as_deref(), &[]);
    }
    let records = Bytes::from(builder.build(stamp)).into();
    let partition_data = vec![PartitionProduceData { index: *index, records }];
    let topic_id = id.unwrap_or(TopicId::NONE);
    let topic_data = vec![TopicProduceData { name: name.clone(), topic_id, partition_data }];
    let request =
        ProduceRequest { transactional_id: None, acks: -1, timeout_ms: TIMEOUT_MS, topic_data };
    fn code<const VERSION: i16>(frame: &Bytes) -> Result<ErrorCode, Violation> {
        let response = read::<ProduceRequest>(frame, VERSION)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        first(partitions.map(|partition| partition.error_code))
    }
    let (version, answer): (i16, Answer) =
        if id.is_some() { (13, code::<13>) } else { (9, code::<9>) };
    context.ask(&request, version, Call::Change);
    answer
}

fn delete_records(context: &mut Context<'_>, (name, index): &Target, offset: i64) -> Answer {
    let partitions = vec![DeleteRecordsPartition { partition_index: *index, offset }];
    let topics = vec![DeleteRecordsTopic { name: name.clone(), partitions }];
    context.ask(&DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS }, 2, Call::Change);
    |frame| {
        let response = read::<DeleteRecordsRequest>(frame, 2)?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        first(partitions.map(|partition| partition.error_code))
    }
}

/// Commits without a member id, like an admin tool or a consumer outside any group.
fn commit(
    context: &mut Context<'_>,
    group: &str,
    (name, index): &Target,
    id: Option<TopicId>,
    offset: i64,
) -> Answer {
    let partition = OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: offset,
        ..Default::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: name.clone(),
        topic_id: id.unwrap_or(TopicId::NONE),
        partitions: vec![partition],
    };
    let topics = vec![topic];
    let request = OffsetCommitRequest { group_id: group.into(), topics, ..Default::default() };
    fn code<const VERSION: i16>(frame: &Bytes) -> Result<ErrorCode, Violation> {
        let response = read::<OffsetCommitRequest>(frame, VERSION)?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        first(partitions.map(|partition| partition.error_code))
    }
    let (version, answer): (i16, Answer) =
        if id.is_some() { (10, code::<10>) } else { (9, code::<9>) };
    context.ask(&request, version, Call::Change);
    answer
}

fn delete_offset(context: &mut Context<'_>, group: &str, (name, index): &Target) -> Answer {
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: *index }];
    let topics = vec![OffsetDeleteRequestTopic { name: name.clone(), partitions }];
    context.ask(&OffsetDeleteRequest { group_id: group.into(), topics }, 0, Call::Change);
    |frame| {
        let response = read::<OffsetDeleteRequest>(frame, 0)?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let codes = partitions.map(|partition| partition.error_code);
        first([response.error_code].into_iter().filter(|code| code.is_error()).chain(codes))
    }
}
