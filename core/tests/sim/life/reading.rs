//! Reads everything that a client can see on a gateway.

use super::ledger::Configs;
use crate::checks::Violation;
use crate::client::{Leaders, Target, read, unframed};
use crate::fetching::fetch_request;
use crate::node_audit::Audited;
use std::collections::BTreeMap;
use weir_protocol::batch::{self, HEADER_BYTES, Header};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::configs::{DescribeConfigsRequest, DescribeConfigsResource};
use weir_protocol::wire::fetch::FetchRequest;
use weir_protocol::wire::group::{ListGroupsRequest, ListedGroup};
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use weir_protocol::wire::metadata::{MetadataRequest, MetadataResponseTopic};
use weir_protocol::wire::offsets::{OffsetFetchRequest, OffsetFetchRequestGroup};
use weir_protocol::wire::{Request, encode_request};

#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub topics: BTreeMap<String, SeenTopic>,
    pub groups: BTreeMap<String, BTreeMap<Target, i64>>,
}

#[derive(Clone, Debug, Default)]
pub struct SeenTopic {
    pub id: TopicId,
    pub configs: Configs,
    pub partitions: Vec<SeenPartition>,
}

#[derive(Clone, Debug, Default)]
pub struct SeenPartition {
    pub log_start: i64,
    pub log_end: i64,
    pub records: BTreeMap<i64, SeenRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenRecord {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub timestamp: i64,
}

/// `None` if a crash came first.
type Reading<T> = Result<Option<T>, Violation>;

/// The number of consecutive retriable errors that counts as a broker failure.
const RETRIES_MAX: u32 = 20_000;

const TOPIC: i8 = 2;
const SET_FOR_THE_TOPIC: i8 = 1;

macro_rules! or_crash {
    ($reading:expr) => {
        match $reading? {
            Some(read) => read,
            None => return Ok(None),
        }
    };
}

/// Reads the topics and groups whose names begin with `prefix`.
pub fn read_all(of: &mut impl Audited, prefix: &str) -> Reading<Seen> {
    let mut seen = Seen::default();
    let request = MetadataRequest { topics: None, ..Default::default() };
    let metadata = or_crash!(ask(of, &request, 12));
    for topic in metadata.topics {
        let Some(name) = topic.name.clone().filter(|name| name.starts_with(prefix)) else {
            continue;
        };
        let topic = or_crash!(read_topic(of, &name, &topic));
        seen.topics.insert(name, topic);
    }
    let groups = or_crash!(read_groups(of));
    for group in groups.into_iter().filter(|group| group.group_id.starts_with(prefix)) {
        let offsets = or_crash!(read_offsets(of, &group.group_id));
        seen.groups.insert(group.group_id, offsets);
    }
    Ok(Some(seen))
}

fn read_topic(
    of: &mut impl Audited,
    name: &str,
    topic: &MetadataResponseTopic,
) -> Reading<SeenTopic> {
    let configs = or_crash!(read_configs(of, name));
    let mut partitions = Vec::new();
    for index in 0..topic.partitions.len() as i32 {
        partitions.push(or_crash!(read_partition(of, &(name.into(), index))));
    }
    Ok(Some(SeenTopic { id: topic.topic_id, configs, partitions }))
}

fn read_configs(of: &mut impl Audited, name: &str) -> Reading<Configs> {
    let resource = DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = or_crash!(ask(of, &request, 4));
    let all = response.results.into_iter().flat_map(|result| result.configs);
    let set = all.filter(|config| config.config_source == SET_FOR_THE_TOPIC);
    Ok(Some(set.map(|config| (config.name, config.value.unwrap_or_default())).collect()))
}

fn read_partition(of: &mut impl Audited, target: &Target) -> Reading<SeenPartition> {
    'again: loop {
        let log_start = or_crash!(read_offset(of, target, -2));
        let log_end = or_crash!(read_offset(of, target, -1));
        let mut seen = SeenPartition { log_start, log_end, ..SeenPartition::default() };
        let (mut from, mut retries) = (log_start, 0);
        while from < log_end {
            let mut request = fetch_request(of.rng(), &[(target.clone(), from)], &Leaders::new());
            request.max_wait_ms = 0;
            let response = or_crash!(ask::<FetchRequest>(of, &request, 11));
            let data = response.responses.first().and_then(|topic| topic.partitions.first());
            let Some(data) = data else { return missing(target, "no answer to a fetch") };
            match data.error_code {
                // It has expired meanwhile.
                ErrorCode::OFFSET_OUT_OF_RANGE => continue 'again,
                code if code.is_retriable() && retries < RETRIES_MAX => retries += 1,
                ErrorCode::NONE => {
                    let bytes = bytes::Bytes::from(data.records.pieces().concat());
                    let next = take_records(bytes, from, &mut seen.records);
                    if next == from {
                        return missing(target, &format!("nothing to read from {from} on"));
                    }
                    from = next;
                }
                code => return missing(target, &format!("{code:?} at {from}")),
            }
        }
        return Ok(Some(seen));
    }
}

/// Collects the records from offset `from` on, and returns the next offset.
fn take_records(mut bytes: bytes::Bytes, from: i64, into: &mut BTreeMap<i64, SeenRecord>) -> i64 {
    let mut next = from;
    while let Some(Ok((header, batch))) = batch::next_batch(&mut bytes) {
        let base = header.base_offset.0;
        next = header.last_offset().0 + 1;
        for record in records_of(&header, &batch) {
            let offset = base + i64::from(record.0);
            if offset >= from {
                into.insert(offset, record.1);
            }
        }
    }
    next
}

fn records_of(header: &Header, batch: &[u8]) -> Vec<(i32, SeenRecord)> {
    let all = batch::records(&batch[HEADER_BYTES..], header.records_count);
    let seen = all.map(|record| {
        let record = record.expect("a gateway serves batches that can be read");
        let stamped = header.is_log_append_time();
        let timestamp = match stamped {
            true => header.max_timestamp,
            false => header.base_timestamp + record.timestamp_delta,
        };
        let [key, value] = [record.key, record.value].map(|bytes| bytes.map(<[u8]>::to_vec));
        (record.offset_delta, SeenRecord { key, value, timestamp })
    });
    seen.collect()
}

/// -2 is the first offset, -1 the end, as in Kafka.
fn read_offset(of: &mut impl Audited, target: &Target, timestamp: i64) -> Reading<i64> {
    let partition =
        ListOffsetsPartition { partition_index: target.1, timestamp, ..Default::default() };
    let topic = ListOffsetsTopic { name: target.0.clone(), partitions: vec![partition] };
    let request = ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
    for _ in 0..RETRIES_MAX {
        let response = or_crash!(ask(of, &request, 7));
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        match partition.map(|partition| (partition.error_code, partition.offset)) {
            Some((ErrorCode::NONE, offset)) => return Ok(Some(offset)),
            Some((code, _)) if code.is_retriable() => {}
            other => return missing(target, &format!("{other:?} for timestamp {timestamp}")),
        }
    }
    missing(target, "its offsets are never told")
}

/// Retries while the gateway is still loading its groups.
fn read_groups(of: &mut impl Audited) -> Reading<Vec<ListedGroup>> {
    for _ in 0..RETRIES_MAX {
        let listed = or_crash!(ask(of, &ListGroupsRequest::default(), 5));
        if listed.error_code == ErrorCode::NONE {
            return Ok(Some(listed.groups));
        }
    }
    missing(&("groups".into(), -1), "they are never listed")
}

fn read_offsets(of: &mut impl Audited, group: &str) -> Reading<BTreeMap<Target, i64>> {
    let asked = OffsetFetchRequestGroup { group_id: group.into(), ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![asked], ..Default::default() };
    for _ in 0..RETRIES_MAX {
        let response = or_crash!(ask(of, &request, 8));
        let answer = response.groups.into_iter().next().unwrap_or_default();
        if answer.error_code == ErrorCode::NONE {
            let offsets = answer.topics.into_iter().flat_map(|topic| {
                let name = topic.name;
                let partitions = topic.partitions.into_iter();
                partitions
                    .map(move |one| ((name.clone(), one.partition_index), one.committed_offset))
            });
            return Ok(Some(offsets.collect()));
        }
    }
    missing(&(group.into(), -1), "the group's offsets are never told")
}

fn ask<R: Request>(of: &mut impl Audited, request: &R, version: i16) -> Reading<R::Response> {
    of.shared().apis.insert(R::API_KEY);
    let frame = unframed(&encode_request(request, version, 1, None));
    let answer = of.ask(None, frame)?;
    answer.map(|frame| read::<R>(&frame, version)).transpose()
}

fn missing<T>(target: &Target, what: &str) -> Reading<T> {
    Err(super::violation(format!("{target:?}: {what}")))
}
