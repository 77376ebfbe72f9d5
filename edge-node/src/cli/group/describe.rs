//! `weir group describe`: members, committed offsets and lag, of groups of every protocol.

use super::super::output::{Table, print, print_folded, print_json};
use super::super::waiting::oldest_waiting;
use super::super::{KafkaTarget, Outcome, connect::run};
use super::listed;
use super::offsets::committed;
use crate::text::moment::Moment;
use crate::text::units::{format_age, format_count};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use weir_bridge::client::{Broker, Client, CommittedOffset, Error, FetchFrom, LATEST};
use weir_core::error::ErrorCode;
use weir_core::wire::consumer_group::ConsumerGroupDescribeRequest;
use weir_core::wire::group::DescribeGroupsRequest;
use weir_core::wire::share_group::ShareGroupDescribeRequest;
use weir_core::wire::streams_group::StreamsGroupDescribeRequest;

#[derive(Serialize)]
pub struct Description {
    pub group: String,
    #[serde(flatten)]
    pub state: State,
    pub offsets: Vec<OffsetLag>,
}

/// What a coordinator says of a group, whatever its protocol is.
#[derive(Serialize)]
pub struct State {
    pub state: String,
    pub protocol_type: String,
    /// The assignor that the members agreed on.
    protocol: String,
    pub members: Vec<Member>,
}

#[derive(Serialize)]
pub struct Member {
    member_id: String,
    instance_id: Option<String>,
    pub client_id: String,
    host: String,
}

#[derive(Serialize)]
pub struct OffsetLag {
    pub topic: String,
    pub partition: i32,
    pub committed: i64,
    pub end: i64,
    pub lag: i64,
    /// Age of the oldest record that the group has not read; `None`: there is none, or its time is
    /// unknown.
    pub oldest_waiting_ms: Option<u64>,
}

pub fn command(names: &[String], target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let groups = run(async {
        let names = match names {
            [] => {
                let all = listed(&client).await.map_err(|error| target.failure(error))?;
                all.into_iter().map(|group| group.group).collect()
            }
            names => names.to_vec(),
        };
        let mut groups = Vec::new();
        for name in &names {
            groups.push(described(&client, name).await.map_err(|error| target.failure(error))?);
        }
        Ok(groups)
    })?;
    if target.json {
        return print_json(&groups);
    }
    if groups.is_empty() {
        return print("no groups yet\n");
    }
    for (at, group) in groups.iter().enumerate() {
        let gap = if at > 0 { "\n" } else { "" };
        group.print(gap)?;
    }
    Ok(())
}

impl Description {
    fn print(&self, gap: &str) -> Outcome {
        let assignor = match self.state.protocol.as_str() {
            "" => String::new(),
            protocol => format!(", {protocol}"),
        };
        print_folded(&format!("{gap}{}: {}{assignor}\n", self.group, self.state.state))?;
        if !self.state.members.is_empty() {
            let mut table = Table::new(&["MEMBER", "CLIENT", "HOST"]);
            for member in &self.state.members {
                let host = member.host.trim_start_matches('/').to_string();
                table.row([member.member_id.clone(), member.client_id.clone(), host]);
            }
            table.print()?;
        }
        if self.offsets.is_empty() {
            return print("no committed offsets\n");
        }
        let heads = ["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "TIME LAG"];
        let mut table = Table::new(&heads);
        for offset in &self.offsets {
            table.row([
                offset.topic.clone(),
                offset.partition.to_string(),
                offset.committed.to_string(),
                offset.end.to_string(),
                format_count(offset.lag.max(0) as u64),
                time_lag(offset.lag, offset.oldest_waiting_ms),
            ]);
        }
        table.print()
    }
}

/// How far behind a group is in time: 0 where it has read everything, `-` where that is unknown.
pub fn time_lag(lag: i64, oldest_waiting_ms: Option<u64>) -> String {
    match oldest_waiting_ms {
        _ if lag <= 0 => "0 s".into(),
        Some(age) => format_age(Duration::from_millis(age)),
        None => "-".into(),
    }
}

pub async fn described(client: &Client, name: &str) -> Result<Description, Error> {
    let state = client.retry(Broker::Group(name), async || state(client, name).await).await?;
    let committed = committed(client, name, state.protocol_type == "share").await?;
    let ends = ends(client, &committed).await?;
    let now = Moment::now().0;
    let mut offsets = Vec::new();
    for CommittedOffset { topic, partition, offset, .. } in committed {
        let end = ends.get(&(topic.clone(), partition)).copied().unwrap_or(-1);
        let time = match end > offset {
            true => {
                let mut from = FetchFrom { topic: topic.clone(), partition, offset };
                oldest_waiting(client, &mut from, |_| ()).await?
            }
            false => None,
        };
        offsets.push(OffsetLag {
            topic,
            partition,
            committed: offset,
            end,
            lag: (end - offset).max(0),
            oldest_waiting_ms: time.map(|time| (now - time).max(0) as u64),
        });
    }
    Ok(Description { group: name.into(), state, offsets })
}

/// Each protocol has a request of its own, which knows only the groups that speak it.
async fn state(client: &Client, name: &str) -> Result<State, Error> {
    let request = DescribeGroupsRequest { groups: vec![name.into()], ..Default::default() };
    let response = client.request(Broker::Group(name), &request).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    if group.error_code == ErrorCode::GROUP_ID_NOT_FOUND {
        if let Some(state) = of_consumers(client, name).await {
            return Ok(state);
        }
        if let Some(state) = of_sharers(client, name).await {
            return Ok(state);
        }
        if let Some(state) = of_streams(client, name).await {
            return Ok(state);
        }
    }
    let context = || match &group.error_message {
        Some(message) => format!("describing group {name}: {message}"),
        None => format!("describing group {name}"),
    };
    Error::check(group.error_code, context)?;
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

/// A consumer group of KIP-848.
async fn of_consumers(client: &Client, name: &str) -> Option<State> {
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

/// A share group (KIP-932).
async fn of_sharers(client: &Client, name: &str) -> Option<State> {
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

/// An application of Kafka Streams that has a group of its own kind (KIP-1071).
async fn of_streams(client: &Client, name: &str) -> Option<State> {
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

type Ends = BTreeMap<(String, i32), i64>;

/// Where the partitions end; those of deleted topics are missing.
async fn ends(client: &Client, committed: &[CommittedOffset]) -> Result<Ends, Error> {
    let mut ends = Ends::new();
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for offset in committed {
        by_topic.entry(&offset.topic).or_default().push(offset.partition);
    }
    for (topic, partitions) in by_topic {
        let Ok(known) = client.topic(topic).await else { continue };
        let there = partitions
            .into_iter()
            .filter(|partition| known.partitions.iter().any(|known| known.index == *partition));
        let wanted: Vec<_> = there.map(|p| (topic.to_string(), p, LATEST)).collect();
        for found in client.list_offsets(&wanted).await? {
            ends.insert((found.topic, found.partition), found.offset);
        }
    }
    Ok(ends)
}
