//! `weir group reset`: the offsets at which a group reads on. A share group has such offsets, too:
//! those of the first record that is not done.

use super::super::output::{Table, print, print_json};
use super::super::{Failure, KafkaTarget, Outcome, connect::run};
use crate::text::moment::Moment;
use serde::Serialize;
use weir_bridge::client::{Broker, Client, CommittedOffset, EARLIEST, Error, LATEST};
use weir_core::wire::share_group::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup, ShareGroupDescribeRequest,
};

#[derive(Serialize)]
struct NewOffset {
    topic: String,
    partition: i32,
    offset: i64,
}

#[derive(Clone, Copy)]
pub enum To {
    Offset(i64),
    Shift(i64),
    /// A timestamp, or one of Kafka's two special ones.
    Time(i64),
}

impl To {
    pub fn parse(text: &str) -> Option<To> {
        match text {
            "earliest" => Some(To::Time(EARLIEST)),
            "latest" => Some(To::Time(LATEST)),
            _ if text.starts_with(['+', '-']) => text.parse().ok().map(To::Shift),
            _ => match text.strip_prefix("time:") {
                Some(time) => Moment::parse(time).ok().map(|time| To::Time(time.0)),
                None => text.parse().ok().map(To::Offset),
            },
        }
    }
}

pub const WHERE: &str = "earliest, latest, 1000, +5, -5 or time:6h";

pub fn reset(
    group: &str,
    topics: &[String],
    to: To,
    dry_run: bool,
    target: &KafkaTarget,
) -> Outcome {
    let client = target.client()?;
    let changed = run(async {
        let changed = new_offsets(&client, group, topics, to).await;
        let changed = changed.map_err(|error| target.failure(error))?;
        if changed.is_empty() {
            let sentence =
                format!("group {group} has no committed offsets: name topics by --topic");
            return Err(Failure::Failed(sentence));
        }
        if !dry_run {
            let committed = set(&client, group, &changed).await;
            committed.map_err(|error| target.failure(error))?;
        }
        Ok(changed)
    })?;
    if target.json {
        let row = |offset: &CommittedOffset| NewOffset {
            topic: offset.topic.clone(),
            partition: offset.partition,
            offset: offset.offset,
        };
        let rows: Vec<NewOffset> = changed.iter().map(row).collect();
        return print_json(&rows);
    }
    if dry_run {
        print("would be committed:\n")?;
    }
    let mut table = Table::new(&["TOPIC", "PARTITION", "OFFSET"]);
    for offset in &changed {
        let numbers = [offset.partition.to_string(), offset.offset.to_string()];
        table.row([offset.topic.clone()].into_iter().chain(numbers));
    }
    table.print()
}

pub async fn new_offsets(
    client: &Client,
    group: &str,
    topics: &[String],
    to: To,
) -> Result<Vec<CommittedOffset>, Error> {
    let committed = committed(client, group, is_share(client, group).await).await?;
    let mut partitions: Vec<(String, i32)> = Vec::new();
    for text in topics {
        let one = text.rsplit_once(':').and_then(|(topic, p)| Some((topic, p.parse().ok()?)));
        match one {
            Some((topic, partition)) => partitions.push((topic.to_string(), partition)),
            None => {
                let topic = client.topic(text).await?;
                let each = topic.partitions.iter().map(|p| (text.clone(), p.index));
                partitions.extend(each);
            }
        }
    }
    if topics.is_empty() {
        partitions.extend(committed.iter().map(|offset| (offset.topic.clone(), offset.partition)));
    }
    let before = |topic: &str, partition| {
        let found = committed.iter().find(|o| o.topic == topic && o.partition == partition);
        found.map(|offset| offset.offset)
    };
    let mut changed = Vec::new();
    for (topic, partition) in partitions {
        let at = |time| (topic.clone(), partition, time);
        let bounds = client.list_offsets(&[at(EARLIEST), at(LATEST)]).await?;
        let (start, end) = (bounds[0].offset, bounds[1].offset);
        let offset = match to {
            To::Offset(offset) => offset,
            To::Shift(records) => before(&topic, partition).unwrap_or(end) + records,
            To::Time(time) => match client.list_offsets(&[at(time)]).await?[0].offset {
                // Nothing is that new.
                -1 => end,
                offset => offset,
            },
        };
        changed.push(CommittedOffset {
            topic,
            partition,
            offset: offset.clamp(start, end),
            leader_epoch: -1,
            metadata: String::new(),
        });
    }
    changed.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(changed)
}

/// Whether this is a share group (KIP-932). A group that does not exist yet is none.
async fn is_share(client: &Client, group: &str) -> bool {
    let request = ShareGroupDescribeRequest { group_ids: vec![group.into()], ..Default::default() };
    let response = client.request(Broker::Group(group), &request).await;
    let groups = response.map_or(Vec::new(), |response| response.groups);
    groups.iter().any(|group| !group.error_code.is_error())
}

/// Where a group reads on, in each partition where that is known.
pub async fn committed(
    client: &Client,
    group: &str,
    is_share: bool,
) -> Result<Vec<CommittedOffset>, Error> {
    if !is_share {
        return client.committed(group, None, false).await;
    }
    let asked = DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None };
    let request = DescribeShareGroupOffsetsRequest { groups: vec![asked] };
    let response = client.request(Broker::Group(group), &request).await?;
    let mut offsets = Vec::new();
    for topic in response.groups.into_iter().flat_map(|group| group.topics) {
        let known = topic.partitions.iter().filter(|partition| partition.start_offset >= 0);
        offsets.extend(known.map(|partition| CommittedOffset {
            topic: topic.topic_name.clone(),
            partition: partition.partition_index,
            offset: partition.start_offset,
            leader_epoch: partition.leader_epoch,
            metadata: String::new(),
        }));
    }
    Ok(offsets)
}

/// Has a group without members read on at these offsets.
pub async fn set(client: &Client, group: &str, offsets: &[CommittedOffset]) -> Result<(), Error> {
    if !is_share(client, group).await {
        return client.commit(group, offsets).await;
    }
    let partition = |it: &CommittedOffset| AlterShareGroupOffsetsRequestPartition {
        partition_index: it.partition,
        start_offset: it.offset,
    };
    let topics = offsets.chunk_by(|one, other| one.topic == other.topic);
    let topics = topics.map(|partitions| AlterShareGroupOffsetsRequestTopic {
        topic_name: partitions[0].topic.clone(),
        partitions: partitions.iter().map(partition).collect(),
    });
    let request =
        AlterShareGroupOffsetsRequest { group_id: group.into(), topics: topics.collect() };
    let ask = async || {
        let doing = |message: &Option<String>| match message {
            Some(message) => format!("setting the offsets of group {group}: {message}"),
            None => format!("setting the offsets of group {group}"),
        };
        let response = client.request(Broker::Group(group), &request).await?;
        Error::check(response.error_code, || doing(&response.error_message))?;
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            Error::check(partition.error_code, || doing(&partition.error_message))?;
        }
        Ok(())
    };
    client.retry(Broker::Group(group), ask).await
}
