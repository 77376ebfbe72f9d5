//! A gateway's membership in the consumer group of a shared subscription. Kafka's tools see an
//! ordinary member, but every member reads the delivery log, and the group leader assigns stripes
//! of it: see [`crate::delivery::stripes`].
//!
//! All members commit the same partition, so simultaneous commits overwrite each other. Each member
//! therefore reports its last commit when it joins, and the leader sends everyone the combination.
//! The user data of a subscription is the weight in four bytes, and that of an assignment is the
//! stripes in eight. Either may be followed by an offset in eight bytes and its metadata.

use crate::commands::tasks::unfinished::in_log;
use crate::delivery::LOG;
use crate::delivery::stripes::{Stripes, merge};
use bytes::Bytes;
use std::time::{Duration, Instant};
use weir_client::{
    Broker, Client, CommittedOffset, Error, GroupTimeouts, Membership, prepare_rejoin,
};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition, decode, encode,
};
use weir_protocol::wire::group::JoinGroupResponseMember;

/// Earlier releases divided the users' topics, as `weir.stripes`, and cannot share a group.
const PROTOCOL: &str = "weir.log-stripes";

/// The session timeout is the time after which a failed gateway's messages go to the others.
const TIMEOUTS: GroupTimeouts =
    GroupTimeouts { session: Duration::from_secs(6), rebalance: Duration::from_secs(30) };

/// Short, because a gateway's clients receive nothing while it waits for the others to rejoin.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Minimum interval between rebalances for a changed number of clients.
const REBALANCE_INTERVAL_MIN: Duration = Duration::from_secs(5);

pub(crate) struct Member {
    client: Client,
    membership: Membership,
    /// `None` while the gateway is not a member.
    joined: Option<Joined>,
}

/// The client count that the gateway joined with, and its assignment.
struct Joined {
    clients: usize,
    at: Instant,
    stripes: Stripes,
    heartbeat_due: Instant,
}

impl Joined {
    /// Whether the number of clients has changed enough to need a rebalance.
    fn is_outgrown(&self, clients: usize) -> bool {
        self.stripes != Stripes::ALL
            && runtime::elapsed(self.at) > REBALANCE_INTERVAL_MIN
            && clients.abs_diff(self.clients) * 4 > self.clients
    }
}

impl Member {
    pub fn new(client: Client, group: &str) -> Member {
        Member { client, membership: Membership::outside(group), joined: None }
    }

    /// Sends a heartbeat if one is due. Returns `false` if the gateway must join or rejoin.
    pub async fn stays(&mut self, clients: usize) -> Result<bool, Error> {
        let Some(joined) = &mut self.joined else { return Ok(false) };
        if !joined.is_outgrown(clients) {
            if runtime::now() < joined.heartbeat_due {
                return Ok(true);
            }
            joined.heartbeat_due = runtime::now() + HEARTBEAT;
            match self.client.heartbeat(&self.membership).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is_retriable() => return Ok(true),
                Err(error) => prepare_rejoin(&mut self.membership, error)?,
            }
        }
        self.joined = None;
        Ok(false)
    }

    /// Joins with this gateway's last commit. Returns its stripes and all members' commits, merged.
    pub async fn join(
        &mut self,
        clients: usize,
        committed: Option<CommittedOffset>,
    ) -> Result<(Stripes, Option<CommittedOffset>), Error> {
        let weight = u32::try_from(clients).unwrap_or(u32::MAX).to_be_bytes();
        let user_data = user_data(&weight, committed.as_ref());
        let (client, group) = (self.client.clone(), self.membership.group.clone());
        let join = async || {
            loop {
                match self.join_once(user_data.clone()).await {
                    Ok(assignment) => return Ok(assignment),
                    Err(error) => prepare_rejoin(&mut self.membership, error)?,
                }
            }
        };
        let assignment = client.retry(Broker::Group(&group), join).await?;
        let (bits, reported) = split_user_data(assignment).unwrap_or_default();
        let stripes = Stripes::from_bits(u64::from_be_bytes(bits));
        let at = runtime::now();
        self.joined = Some(Joined { clients, at, stripes, heartbeat_due: at + HEARTBEAT });
        Ok((stripes, reported))
    }

    /// Returns the user data of the assignment.
    async fn join_once(&mut self, user_data: Bytes) -> Result<Option<Bytes>, Error> {
        let subscription = ConsumerProtocolSubscription {
            topics: vec![LOG.into()],
            user_data: Some(user_data),
            ..Default::default()
        };
        let (client, subscription) = (&self.client, encode(&subscription, 1));
        let join = async |membership: &Membership| {
            client.join(membership, TIMEOUTS, PROTOCOL, subscription.clone()).await
        };
        let mut response = join(&self.membership).await?;
        if response.error_code == ErrorCode::MEMBER_ID_REQUIRED {
            self.membership.member_id = response.member_id;
            response = join(&self.membership).await?;
            Error::check(response.error_code, || format!("joining {}", self.membership.group))?;
        }
        let is_leader = response.leader == response.member_id && !response.skip_assignment;
        self.membership.member_id = response.member_id;
        self.membership.generation_id = response.generation_id;
        let divided = if is_leader { divide(&response.members) } else { Vec::new() };
        let assignment = client.sync(&self.membership, TIMEOUTS, PROTOCOL, divided).await?;
        Ok(decode::<ConsumerProtocolAssignment>(assignment).ok().and_then(|it| it.user_data))
    }

    /// Fetches the group's committed offsets.
    pub async fn committed(&self) -> Result<Vec<CommittedOffset>, Error> {
        self.client.committed(&self.membership.group, None, true).await
    }

    pub async fn commit(&self, offsets: &[CommittedOffset]) -> Result<(), Error> {
        self.client.commit_as(&self.membership, offsets).await
    }

    /// Whether this gateway is the only one that delivers the group's messages.
    pub fn is_only_member(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.stripes == Stripes::ALL)
    }

    /// Leaves the group, so that the others need not wait for the session time-out.
    pub async fn leave(self) -> Result<(), Error> {
        match self.membership.member_id.is_empty() {
            true => Ok(()),
            false => self.client.leave(&self.membership).await,
        }
    }
}

/// Computes the assignments as group leader. Every member reads the delivery log and gets some of
/// its stripes.
fn divide(members: &[JoinGroupResponseMember]) -> Vec<(String, Bytes)> {
    let read = |member: &JoinGroupResponseMember| {
        let subscription = decode::<ConsumerProtocolSubscription>(member.metadata.clone()).ok();
        let user_data = split_user_data(subscription.and_then(|it| it.user_data));
        user_data.map_or((1, None), |(weight, offset)| (u32::from_be_bytes(weight), offset))
    };
    let (weights, offsets): (Vec<u32>, Vec<_>) = members.iter().map(read).unzip();
    let merged = offsets.into_iter().flatten().reduce(|one, other| merge(&one, &other));
    let assigned = vec![TopicPartition { topic: LOG.into(), partitions: vec![0] }];
    let divided = members.iter().zip(Stripes::divide(&weights)).map(|(member, stripes)| {
        let user_data = Some(user_data(&stripes.to_bits().to_be_bytes(), merged.as_ref()));
        let assignment =
            ConsumerProtocolAssignment { assigned_partitions: assigned.clone(), user_data };
        (member.member_id.clone(), encode(&assignment, 1))
    });
    divided.collect()
}

fn user_data(head: &[u8], offset: Option<&CommittedOffset>) -> Bytes {
    let mut bytes = head.to_vec();
    if let Some(offset) = offset {
        bytes.extend(offset.offset.to_be_bytes());
        bytes.extend(offset.metadata.as_bytes());
    }
    bytes.into()
}

/// Reverses [`user_data`].
fn split_user_data<const N: usize>(
    bytes: Option<Bytes>,
) -> Option<([u8; N], Option<CommittedOffset>)> {
    let (head, rest) = bytes.as_ref()?.split_first_chunk()?;
    let offset = rest.split_first_chunk().map(|(offset, metadata)| CommittedOffset {
        metadata: String::from_utf8_lossy(metadata).into(),
        ..in_log(i64::from_be_bytes(*offset))
    });
    Some((*head, offset))
}
