//! Describes the metadata quorum, and adds and removes its voters (KIP-853).

use super::error::{check_response, retry_change};
use super::{Error, Result};
use crate::text::counted;
use serde::Serialize;
use std::time::{Duration, Instant};
use weir_client::{Broker, Client, ErrorKind};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::OrderBy;
use weir_protocol::types::TopicId;
use weir_protocol::wire::quorum::{
    AddRaftVoterRequest, DescribeQuorumRequest, DescribedPartition, Listener, PartitionData,
    RemoveRaftVoterRequest, ReplicaState, TopicData,
};

const METADATA: &str = "__cluster_metadata";

#[derive(Default, Serialize)]
pub struct Quorum {
    /// -1 while there is no leader.
    pub leader: i32,
    pub leader_epoch: i32,
    pub high_watermark: i64,
    pub members: Vec<Member>,
    /// The leader's wall clock in milliseconds since 1970; -1 if unknown.
    #[serde(skip)]
    pub now_ms: i64,
}

#[derive(Serialize)]
pub struct Member {
    pub node: i32,
    pub voter: bool,
    /// The id of its data directory. For a voter, the one it had when it was added.
    pub directory: String,
    #[serde(skip)]
    directory_id: TopicId,
    #[serde(skip)]
    listeners: Vec<Listener>,
    /// -1 if unknown.
    pub log_end: i64,
    /// The number of metadata records by which it trails the leader.
    pub lag: i64,
    /// The time since its last fetch, measured by the leader's clock.
    pub heard_ms: Option<i64>,
}

impl Quorum {
    fn new(partition: &DescribedPartition, mut listeners: Vec<(i32, Vec<Listener>)>) -> Quorum {
        let voters = partition.current_voters.iter().map(|replica| (replica, true));
        let observers = partition.observers.iter().map(|replica| (replica, false));
        let all: Vec<(&ReplicaState, bool)> = voters.chain(observers).collect();
        let leader = all.iter().find(|(replica, _)| replica.replica_id == partition.leader_id);
        // The leader is always caught up with itself, so this is its current time.
        let now = leader.map_or(-1, |(leader, _)| leader.last_caught_up_timestamp);
        let end = leader.map_or(partition.high_watermark, |(leader, _)| leader.log_end_offset);
        let member = |(replica, voter): (&ReplicaState, bool)| {
            let node = replica.replica_id;
            let known = listeners.iter_mut().find(|(known, _)| *known == node);
            let fetched = replica.last_fetch_timestamp;
            Member {
                node,
                voter,
                directory: replica.replica_directory_id.to_string(),
                directory_id: replica.replica_directory_id,
                listeners: known.map(|(_, it)| std::mem::take(it)).unwrap_or_default(),
                log_end: replica.log_end_offset,
                lag: (end - replica.log_end_offset.max(0)).max(0),
                heard_ms: (fetched >= 0 && now >= 0).then(|| (now - fetched).max(0)),
            }
        };
        let mut members: Vec<Member> = all.into_iter().map(member).collect();
        members.order_by_key(|member| (member.node, !member.voter));
        Quorum {
            leader: partition.leader_id,
            leader_epoch: partition.leader_epoch,
            high_watermark: partition.high_watermark,
            members,
            now_ms: now,
        }
    }

    pub fn voters(&self) -> usize {
        self.members.iter().filter(|member| member.voter).count()
    }

    /// The number of voters that may fail, beyond those that are silent now.
    pub fn may_fail(&self) -> usize {
        let heard = self.members.iter().filter(|member| member.voter && member.is_heard());
        heard.count().saturating_sub(self.voters() / 2 + 1)
    }

    /// Describes the fault tolerance of the voters alone.
    pub fn strength(&self) -> String {
        strength(self.voters(), self.may_fail())
    }

    pub fn role(&self, member: &Member) -> &'static str {
        match member.voter {
            true if member.node == self.leader => "leader",
            true => "voter",
            false => "observer",
        }
    }
}

impl Member {
    /// Whether it has answered the leader within the time for which a gateway may be silent.
    pub fn is_heard(&self) -> bool {
        self.heard_ms.is_some_and(|ms| ms < 2_000)
    }
}

/// For example "3 voters, of which 1 may fail".
pub(super) fn strength(voters: usize, may_fail: usize) -> String {
    let may_fail = match may_fail {
        0 if voters == 1 => "which must not fail".to_string(),
        0 => "of which none may fail".to_string(),
        some => format!("of which {some} may fail"),
    };
    format!("{}, {may_fail}", counted(voters, "voter"))
}

pub async fn describe(client: &Client) -> Result<Quorum> {
    const ACTION: &str = "describing the quorum";
    let topic = TopicData {
        topic_name: METADATA.into(),
        partitions: vec![PartitionData { partition_index: 0 }],
    };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    let attempt = async || {
        let response = client.request(Broker::Controller, &request).await?;
        check_response(response.error_code, &response.error_message, ACTION)?;
        let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        let partition =
            partition.ok_or_else(|| weir_client::Error::new(ErrorKind::Malformed, ACTION))?;
        check_response(partition.error_code, &partition.error_message, ACTION)?;
        let listeners = response.nodes.into_iter().map(|node| (node.node_id, node.listeners));
        Ok(Quorum::new(&partition, listeners.collect()))
    };
    Ok(client.retry(Broker::Controller, attempt).await?)
}

/// Promotes an observer to a voter, waiting up to `timeout` for it to catch up. Returns the new
/// quorum.
pub async fn add_voter(client: &Client, node: i32, timeout: Duration) -> Result<Quorum> {
    let quorum = describe(client).await?;
    // A voter whose data directory was wiped is listed twice; its new directory is the observer.
    let found = quorum.members.iter().find(|member| member.node == node && !member.voter);
    let Some(found) = found else {
        // The controller may have promoted it by itself.
        return match quorum.members.iter().any(|member| member.node == node) {
            true => Ok(quorum),
            false => Err(Error::Failed(format!(
                "the quorum does not know gateway {node}. Start it with the same [cluster] voters \
                 and secret_file as the other gateways, so that it joins as an observer"
            ))),
        };
    };
    let request = AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: timeout.as_millis() as i32,
        voter_id: node,
        voter_directory_id: found.directory_id,
        listeners: found.listeners.clone(),
        ack_when_committed: true,
    };
    let action = format!("adding voter {node}");
    let deadline = Instant::now() + timeout;
    loop {
        let attempt = async || {
            let response = client.request_held(Broker::Controller, &request, timeout).await?;
            check_response(response.error_code, &response.error_message, &action)
        };
        match retry_change(client, ErrorCode::DUPLICATE_VOTER, attempt).await {
            Ok(()) => return describe(client).await,
            // Kafka responds with a timeout while the observer is still catching up.
            Err(error) if error.is_retriable() && Instant::now() < deadline => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Demotes a voter to an observer. Returns the new quorum.
pub async fn remove_voter(client: &Client, node: i32) -> Result<Quorum> {
    let quorum = describe(client).await?;
    let found = quorum.members.iter().find(|member| member.node == node && member.voter);
    let Some(found) = found else {
        return Err(Error::Failed(format!("gateway {node} is not a voter")));
    };
    let request = RemoveRaftVoterRequest {
        cluster_id: None,
        voter_id: node,
        voter_directory_id: found.directory_id,
    };
    let action = format!("removing voter {node}");
    let attempt = async || {
        let response = client.request(Broker::Controller, &request).await?;
        check_response(response.error_code, &response.error_message, &action)
    };
    retry_change(client, ErrorCode::VOTER_NOT_FOUND, attempt).await?;
    describe(client).await
}
