//! Describes a group of any protocol: its members, committed offsets and lag.

use super::offsets::committed;
use crate::Result;
use crate::error::check_response;
use crate::records::{Offsets, age_ms, oldest_waiting};
use crate::text::moment::Moment;
use serde::Serialize;
use std::time::Duration;
use weir_client::{Broker, Client, CommittedOffset, Edge, FetchFrom};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::consumer_group::ConsumerGroupDescribeRequest;
use weir_protocol::wire::group::DescribeGroupsRequest;
use weir_protocol::wire::share_group::ShareGroupDescribeRequest;
use weir_protocol::wire::streams_group::StreamsGroupDescribeRequest;

/// The wait for the leaders of a group's partitions.
const ENDS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
pub struct Description {
    pub group: String,
    #[serde(flatten)]
    pub state: State,
    pub offsets: Vec<OffsetLag>,
}

/// The state of a group as its coordinator reports it, in one form for all protocols.
#[derive(Serialize)]
pub struct State {
    pub state: String,
    pub protocol_type: String,
    /// The assignor that the members agreed on.
    pub protocol: String,
    pub members: Vec<Member>,
}

#[derive(Serialize)]
pub struct Member {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
}

#[derive(Serialize)]
pub struct OffsetLag {
    pub topic: String,
    pub partition: i32,
    pub committed: i64,
    /// -1 if it is not known, because the partition or its leader is missing.
    pub end: i64,
    /// `None` if the end is not known, and for a [bookmark](super::is_bookmark).
    pub lag: Option<i64>,
    /// Age of the oldest record that the group has not consumed. `None` if there is no such record
    /// or if it cannot be read or has no valid timestamp.
    pub oldest_waiting_ms: Option<u64>,
}

pub async fn describe(client: &Client, name: &str) -> Result<Description> {
    let state = client.retry(Broker::Group(name), async || state(client, name).await).await?;
    let committed = committed(client, name, state.protocol_type == "share").await?;
    let ends = ends_of(client, &committed).await?;
    let now = Moment::now().0;
    let mut offsets = Vec::new();
    for CommittedOffset { topic, partition, offset, .. } in committed {
        let end = ends.get(&(topic.clone(), partition)).copied().unwrap_or(-1);
        let lag = (end >= 0 && !super::is_bookmark(name)).then(|| (end - offset).max(0));
        let mut time = None;
        if lag > Some(0) {
            let mut from = FetchFrom::new(&topic, partition, offset);
            time = oldest_waiting(client, &mut from, |_| ()).await.ok().flatten();
        }
        offsets.push(OffsetLag {
            topic,
            partition,
            committed: offset,
            end,
            lag,
            oldest_waiting_ms: time.and_then(|time| age_ms(time, now)),
        });
    }
    Ok(Description { group: name.into(), state, offsets })
}

/// Tries each group protocol in turn: each has its own request, which finds only its own groups.
async fn state(client: &Client, name: &str) -> weir_client::Result<State> {
    let request = DescribeGroupsRequest { groups: vec![name.into()], ..Default::default() };
    let response = client.request(Broker::Group(name), &request).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    if group.error_code == ErrorCode::GROUP_ID_NOT_FOUND {
        if let Some(state) = consumer_group(client, name).await {
            return Ok(state);
        }
        if let Some(state) = share_group(client, name).await {
            return Ok(state);
        }
        if let Some(state) = streams_group(client, name).await {
            return Ok(state);
        }
    }
    check_response(group.error_code, &group.error_message, &format!("describing group {name}"))?;
    let members = group.members.into_iter().map(|member| Member {
        member_id: member.member_id,
        instance_id: member.group_instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    Ok(State {
        state: group.group_state,
        protocol_type: group.protocol_type,
        protocol: group.protocol_data,
        members: members.collect(),
    })
}

/// Describes a group that uses the consumer protocol of KIP-848.
async fn consumer_group(client: &Client, name: &str) -> Option<State> {
    let request =
        ConsumerGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    let groups = client.request(Broker::Group(name), &request).await.ok()?.groups;
    let group = groups.into_iter().find(|group| !group.error_code.is_error())?;
    let members = group.members.into_iter().map(|member| Member {
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    let (protocol, members) = (group.assignor_name, members.collect());
    Some(State { state: group.group_state, protocol_type: "consumer".into(), protocol, members })
}

/// Describes a share group (KIP-932).
pub(super) async fn share_group(client: &Client, name: &str) -> Option<State> {
    let request = ShareGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    let groups = client.request(Broker::Group(name), &request).await.ok()?.groups;
    let group = groups.into_iter().find(|group| !group.error_code.is_error())?;
    let members = group.members.into_iter().map(|member| Member {
        member_id: member.member_id,
        instance_id: None,
        client_id: member.client_id,
        host: member.client_host,
    });
    let (protocol, members) = (group.assignor_name, members.collect());
    Some(State { state: group.group_state, protocol_type: "share".into(), protocol, members })
}

/// Describes a streams group (KIP-1071).
async fn streams_group(client: &Client, name: &str) -> Option<State> {
    let request =
        StreamsGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    let groups = client.request(Broker::Group(name), &request).await.ok()?.groups;
    let group = groups.into_iter().find(|group| !group.error_code.is_error())?;
    let members = group.members.into_iter().map(|member| Member {
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    let (protocol, members) = (String::new(), members.collect());
    Some(State { state: group.group_state, protocol_type: "streams".into(), protocol, members })
}

/// Returns the end offset of each partition whose leader responds.
async fn ends_of(client: &Client, committed: &[CommittedOffset]) -> Result<Offsets> {
    let mut names: Vec<&str> = committed.iter().map(|offset| &*offset.topic).collect();
    names.dedup();
    let topics = client.cluster(Some(&names)).await?.topics;
    let partitions = committed.iter().filter_map(|offset| {
        let topic = topics.iter().find(|topic| topic.name == offset.topic)?;
        Some((&*topic.name, topic.partitions.iter().find(|it| it.index == offset.partition)?))
    });
    Ok(client.edges(&partitions.collect::<Vec<_>>(), Edge::End, ENDS_TIMEOUT).await)
}
