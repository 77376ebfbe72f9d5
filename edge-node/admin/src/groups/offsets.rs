//! Reads and resets the committed offsets of a group. For a share group, these are its start
//! offsets: the first record of each partition that has not been acknowledged.

use super::NewOffset;
use super::describe::share_group;
use crate::Result;
use crate::error::{check_response, send};
use crate::records::partitions_of;
use crate::text::moment::Moment;
use weir_client::{Broker, Client, CommittedOffset, EARLIEST, LATEST};
use weir_protocol::small::OrderBy;
use weir_protocol::wire::share_group::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
};

pub struct Reset {
    pub group: String,
    /// Each is `TOPIC` or `TOPIC:PARTITION`. If empty, all partitions with a committed offset.
    pub topics: Vec<String>,
    pub to: ResetTo,
    /// Computes the new offsets without committing them.
    pub dry_run: bool,
}

#[derive(Clone, Copy)]
pub enum ResetTo {
    Offset(i64),
    /// A number of records relative to the committed offset, or to the end if there is none.
    Shift(i64),
    /// A timestamp, [`EARLIEST`] or [`LATEST`].
    Time(i64),
}

impl ResetTo {
    /// One example of each form that [`ResetTo::parse`] accepts.
    pub const EXAMPLES: &'static str = "earliest, latest, 1000, +5, -5 or time:6h";

    pub fn parse(text: &str) -> Option<ResetTo> {
        match text {
            "earliest" => Some(ResetTo::Time(EARLIEST)),
            "latest" => Some(ResetTo::Time(LATEST)),
            _ if text.starts_with(['+', '-']) => text.parse().ok().map(ResetTo::Shift),
            _ => match text.strip_prefix("time:") {
                Some(time) => Moment::parse(time).ok().map(|time| ResetTo::Time(time.0)),
                None => text.parse().ok().map(ResetTo::Offset),
            },
        }
    }
}

/// Resets the offsets of a group that has no members, and returns them. Each offset is clamped to
/// the range of its partition. The result is empty if there is no partition to reset.
pub async fn reset(client: &Client, reset: &Reset) -> Result<Vec<NewOffset>> {
    let is_share = share_group(client, &reset.group).await.is_some();
    let offsets = new_offsets(client, reset, is_share).await?;
    if !reset.dry_run && !offsets.is_empty() {
        match is_share {
            true => set_start_offsets(client, &reset.group, &offsets).await?,
            false => client.commit(&reset.group, &offsets).await?,
        }
    }
    let new =
        |CommittedOffset { topic, partition, offset, .. }| NewOffset { topic, partition, offset };
    Ok(offsets.into_iter().map(new).collect())
}

async fn new_offsets(
    client: &Client,
    reset: &Reset,
    is_share: bool,
) -> Result<Vec<CommittedOffset>> {
    let Reset { group, topics, to, .. } = reset;
    let committed = committed(client, group, is_share).await?;
    let mut partitions: Vec<(String, i32)> = Vec::new();
    for text in topics {
        let one = text.rsplit_once(':').and_then(|(topic, p)| Some((topic, p.parse().ok()?)));
        if let Some((topic, partition)) = one {
            partitions.push((topic.to_string(), partition));
        } else {
            partitions.extend(partitions_of(client, std::slice::from_ref(text), None).await?);
        }
    }
    if topics.is_empty() {
        partitions.extend(committed.iter().map(|offset| (offset.topic.clone(), offset.partition)));
    }
    let mut changed = Vec::new();
    for (topic, partition) in partitions {
        let at = |time| (topic.clone(), partition, time);
        let bounds = client.list_offsets(&[at(EARLIEST), at(LATEST)]).await?;
        let (start, end) = (bounds[0].offset, bounds[1].offset);
        let offset = match *to {
            ResetTo::Offset(offset) => offset,
            ResetTo::Shift(records) => {
                let before =
                    committed.iter().find(|o| o.topic == topic && o.partition == partition);
                before.map_or(end, |before| before.offset).saturating_add(records)
            }
            ResetTo::Time(time) => match client.list_offsets(&[at(time)]).await?[0].offset {
                // No record is that recent.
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
    changed.order_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(changed)
}

/// Returns the committed offsets of a group, or the start offsets of a share group.
pub(super) async fn committed(
    client: &Client,
    group: &str,
    is_share: bool,
) -> Result<Vec<CommittedOffset>> {
    if !is_share {
        return Ok(client.committed(group, None, false).await?);
    }
    let query = DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None };
    let request = DescribeShareGroupOffsetsRequest { groups: vec![query] };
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

async fn set_start_offsets(
    client: &Client,
    group: &str,
    offsets: &[CommittedOffset],
) -> Result<()> {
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
    let action = format!("setting the offsets of group {group}");
    let response = send(client, Broker::Group(group), &request, |response| {
        check_response(response.error_code, &response.error_message, &action)?;
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            check_response(partition.error_code, &partition.error_message, &action)?;
        }
        Ok(())
    });
    Ok(response.await.map(drop)?)
}
