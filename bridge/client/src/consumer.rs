//! Consumes topics, either as a member of a consumer group or with manually assigned partitions.
//!
//! [`Consumer::poll`] joins the group, sends heartbeats and fetches. There is no background task,
//! so a caller that stops polling for longer than the session timeout loses its partitions. It uses
//! the classic group protocol with the eager range assignor; the group leader checks for new
//! partitions.

use std::time::{Duration, Instant};

use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::consumer_protocol::{
    self, ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use weir_protocol::wire::group::JoinGroupResponse;

use super::assignor;
use super::error::{Error, Result};
use super::fetch::{EARLIEST, FetchFrom, FetchLimits, LATEST, NO_IDS};
use super::group::{CommittedOffset, GroupTimeouts, Membership};
use super::handling::{Handling, RequestKind};
use super::records::OwnedRecord;
use super::{Broker, Client, RecordCursor, Retries};
use weir_net::runtime::{self, Boxed};

#[derive(Clone, Debug)]
pub struct ConsumerSettings {
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// The start of a partition without a committed offset: [`EARLIEST`] or [`LATEST`].
    pub reset_to: i64,
    pub limits: FetchLimits,
}

impl Default for ConsumerSettings {
    fn default() -> ConsumerSettings {
        ConsumerSettings {
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(30),
            heartbeat_interval: Duration::from_secs(2),
            reset_to: LATEST,
            limits: FetchLimits::default(),
        }
    }
}

/// Records of one partition, in order.
#[derive(Clone, Debug)]
pub struct Polled {
    pub topic: String,
    pub partition: i32,
    pub high_watermark: i64,
    pub records: Vec<OwnedRecord>,
}

pub struct Consumer {
    client: Client,
    settings: ConsumerSettings,
    group: Option<Group>,
    /// The next offset of each assigned partition, in fetch order.
    positions: Vec<FetchFrom>,
    /// The offsets to commit, if they differ from `positions`.
    processed: Option<Vec<FetchFrom>>,
}

struct Group {
    topics: Vec<String>,
    member: Membership,
    joined: bool,
    heartbeat_due: Instant,
    /// On the group leader: the partition counts that it assigned, and the time of the next check.
    assigned_counts: Option<(SmallMap<String, i32>, Instant)>,
}

/// The interval at which the group leader checks for new partitions.
const TOPICS_INTERVAL: Duration = Duration::from_secs(10);

impl Consumer {
    /// Creates a group member, which joins on the first poll.
    pub fn in_group(
        client: Client,
        group: &str,
        topics: Vec<String>,
        settings: ConsumerSettings,
    ) -> Consumer {
        let member = Membership::outside(group);
        let group = Group {
            topics,
            member,
            joined: false,
            heartbeat_due: runtime::now(),
            assigned_counts: None,
        };
        Consumer { client, settings, group: Some(group), positions: Vec::new(), processed: None }
    }

    /// Creates a consumer without a group, which starts at the given offsets.
    pub fn of_partitions(
        client: Client,
        from: Vec<FetchFrom>,
        settings: ConsumerSettings,
    ) -> Consumer {
        Consumer { client, settings, group: None, positions: from, processed: None }
    }

    /// The assigned partitions and the next offset of each.
    pub fn positions(&self) -> &[FetchFrom] {
        &self.positions
    }

    /// Replaces the partitions and their offsets.
    pub fn seek(&mut self, positions: Vec<FetchFrom>) {
        self.positions = positions;
    }

    /// Sets the offsets that later commits use instead of the polled positions.
    pub fn set_processed(&mut self, offsets: Vec<FetchFrom>) {
        self.processed = Some(offsets);
    }

    /// The generation id, which changes with each rebalance. It is -1 outside a group.
    pub fn generation(&self) -> i32 {
        let group = self.group.as_ref().filter(|group| group.joined);
        group.map_or(-1, |group| group.member.generation_id)
    }

    /// Joins the group or keeps the membership alive, without fetching.
    pub fn rest(&mut self) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            match &self.group {
                Some(group) if !group.joined => self.join().await,
                _ => self.keep_alive().await.map(drop),
            }
        })
    }

    /// Returns new records, waiting at most `limits.max_wait`. The result is also empty when a
    /// rebalance starts.
    pub fn poll(&mut self) -> Boxed<'_, Result<Vec<Polled>>> {
        Box::pin(async move {
            if self.group.as_ref().is_some_and(|group| !group.joined) {
                self.join().await?;
            }
            if !self.keep_alive().await? {
                return Ok(Vec::new());
            }
            if self.positions.is_empty() {
                runtime::sleep(self.settings.limits.max_wait.min(Duration::from_millis(500))).await;
                return Ok(Vec::new());
            }
            let mut polled = Vec::new();
            let (client, limits) = (&self.client, self.settings.limits);
            let cursors = RecordCursor::fetch_all(client, &NO_IDS, &self.positions, limits).await;
            let cursors = match cursors {
                Err(error) if error.is_retriable() => {
                    log::debug!("retrying: {error}");
                    runtime::sleep(Duration::from_millis(200)).await;
                    return Ok(Vec::new());
                }
                cursors => cursors?,
            };
            for cursor in cursors {
                polled.extend(self.read(cursor).await?);
            }
            // Rotate the fetch order, so that a busy partition cannot starve the others.
            self.positions.rotate_left(1);
            Ok(polled)
        })
    }

    /// Commits the polled positions, or those of [`Consumer::set_processed`].
    pub async fn commit(&mut self) -> Result<()> {
        let Some(group) = &self.group else { return Ok(()) };
        let offsets = self.processed.as_ref().unwrap_or(&self.positions).iter();
        let offsets = offsets
            .map(|at| CommittedOffset::new(&at.topic, at.partition, at.offset, String::new()));
        self.client.commit_as(&group.member, &offsets.collect::<Vec<_>>()).await
    }

    /// Leaves the group, so that it rebalances without waiting for the session timeout. Does not
    /// commit.
    pub async fn close(self) -> Result<()> {
        match self.group {
            Some(group) if group.joined => self.client.leave(&group.member).await,
            _ => Ok(()),
        }
    }

    async fn read(&mut self, mut cursor: RecordCursor) -> Result<Option<Polled>> {
        let position = &mut self.positions[cursor.index()];
        let (topic, partition) = (position.topic.clone(), position.partition);
        match cursor.response().error_code {
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                position.offset = reset(&self.client, position, self.settings.reset_to).await?;
                return Ok(None);
            }
            code if Handling::of(RequestKind::Fetch, code).repeats() => {
                runtime::sleep(Duration::from_millis(100)).await;
                return Ok(None);
            }
            code => Error::check(code, || format!("fetching {topic}-{partition}"))?,
        }
        let mut records = Vec::new();
        while let Some(batch) = cursor.next() {
            match batch?.open() {
                // Failing would lose the records that this poll has already moved past.
                Err(error) if error.is_memory() => {
                    runtime::sleep(Duration::from_millis(100)).await;
                    break;
                }
                open => records.extend(open?.decode(position.offset)?),
            }
            position.offset = cursor.offset();
        }
        let high_watermark = cursor.response().high_watermark;
        Ok((!records.is_empty()).then_some(Polled { topic, partition, high_watermark, records }))
    }

    /// Sends a heartbeat if one is due, and checks for new partitions. If a rebalance is needed,
    /// commits the positions and returns false; the next poll then rejoins.
    async fn keep_alive(&mut self) -> Result<bool> {
        let Some(group) = &mut self.group else { return Ok(true) };
        let grown = match &mut group.assigned_counts {
            Some((counts, due)) if runtime::now() >= *due => {
                *due = runtime::now() + TOPICS_INTERVAL;
                let topics = counts.keys().chain(&group.topics).map(String::as_str).collect();
                partition_counts(&self.client, topics).await? != *counts
            }
            _ => false,
        };
        if !grown {
            if runtime::now() < group.heartbeat_due {
                return Ok(true);
            }
            group.heartbeat_due = runtime::now() + self.settings.heartbeat_interval;
            match self.client.heartbeat(&group.member).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is_retriable() => return Ok(true),
                Err(error) => prepare_rejoin(&mut group.member, error)?,
            }
        }
        group.joined = false;
        if let Err(error) = self.commit().await {
            log::debug!("the group rebalanced before the offsets were committed: {error}");
        }
        self.positions.clear();
        Ok(false)
    }

    async fn join(&mut self) -> Result<()> {
        let Some(group) = &mut self.group else { return Ok(()) };
        let (client, settings, to) = (&self.client, &self.settings, group.member.group.clone());
        let mut retries = Retries::new(client, Broker::Group(&to));
        let assigned = loop {
            let error = match join_once(client, group, settings).await {
                Ok(assigned) => break assigned,
                Err(error) => error,
            };
            if let Err(error) = prepare_rejoin(&mut group.member, error) {
                retries.pause(error).await?;
            }
        };
        group.joined = true;
        group.heartbeat_due = runtime::now() + settings.heartbeat_interval;
        let committed = client.committed(&to, Some(&assigned), true).await?;
        let mut positions = Vec::new();
        for (topic, partition) in assigned {
            let found = committed.iter().find(|c| c.topic == topic && c.partition == partition);
            let offset = match found {
                Some(committed) => committed.offset,
                None => client.offset_at(&topic, partition, settings.reset_to).await?,
            };
            positions.push(FetchFrom { topic, partition, offset });
        }
        self.positions = positions;
        Ok(())
    }
}

/// Returns the offset to resume at after OFFSET_OUT_OF_RANGE. The error lacks the log start offset,
/// so that is looked up: a consumer that fell behind retention skips no remaining record.
async fn reset(client: &Client, from: &FetchFrom, reset_to: i64) -> Result<i64> {
    let FetchFrom { ref topic, partition, offset } = *from;
    let find = |time| client.offset_at(topic, partition, time);
    let start = find(EARLIEST).await?;
    let (next, why) = match offset < start {
        true => (start, "has been deleted"),
        false => (find(reset_to).await?, "is beyond the end of the log"),
    };
    log::warn!("{topic}-{partition}: offset {offset} {why}; resuming at {next}");
    Ok(next)
}

/// Sends JoinGroup and SyncGroup, and returns this member's partitions.
async fn join_once(
    client: &Client,
    group: &mut Group,
    settings: &ConsumerSettings,
) -> Result<Vec<(String, i32)>> {
    let timeouts =
        GroupTimeouts { session: settings.session_timeout, rebalance: settings.rebalance_timeout };
    let subscription =
        ConsumerProtocolSubscription { topics: group.topics.clone(), ..Default::default() };
    let subscription = consumer_protocol::encode(&subscription, 1);
    let mut answer =
        client.join(&group.member, timeouts, assignor::NAME, subscription.clone()).await?;
    if answer.error_code == ErrorCode::MEMBER_ID_REQUIRED {
        group.member.member_id = answer.member_id;
        answer = client.join(&group.member, timeouts, assignor::NAME, subscription).await?;
        Error::check(answer.error_code, || format!("joining group {}", group.member.group))?;
    }
    group.member.member_id = answer.member_id.clone();
    group.member.generation_id = answer.generation_id;
    group.assigned_counts = None;
    let mut assignments = Vec::new();
    if answer.leader == answer.member_id && !answer.skip_assignment {
        let (counts, encoded) = assign(client, &answer).await?;
        assignments = encoded;
        group.assigned_counts = Some((counts, runtime::now() + TOPICS_INTERVAL));
    }
    let assignment = client.sync(&group.member, timeouts, assignor::NAME, assignments).await?;
    if assignment.is_empty() {
        return Ok(Vec::new());
    }
    let assignment: ConsumerProtocolAssignment = consumer_protocol::decode(assignment)
        .map_err(|_| Error::malformed("the group's assignment"))?;
    let partitions = assignment.assigned_partitions.into_iter();
    Ok(partitions
        .flat_map(|t| t.partitions.into_iter().map(move |p| (t.topic.clone(), p)))
        .collect())
}

/// Assigns the partitions to the members, as the group leader.
async fn assign(
    client: &Client,
    answer: &JoinGroupResponse,
) -> Result<(SmallMap<String, i32>, Vec<(String, bytes::Bytes)>)> {
    let mut subscriptions = SmallMap::new();
    for member in &answer.members {
        let id = &member.member_id;
        let subscription = consumer_protocol::decode(member.metadata.clone());
        let ConsumerProtocolSubscription { topics, .. } = subscription
            .map_err(|_| Error::malformed(format!("the subscription of member {id}")))?;
        subscriptions.insert(id.clone(), topics);
    }
    let topics = subscriptions.values().flatten().map(String::as_str).collect();
    let counts = partition_counts(client, topics).await?;
    let assignment = assignor::range(&subscriptions, &counts);
    let encoded = assignment.into_iter().map(|(member, topics)| {
        let topic = |(topic, partitions)| TopicPartition { topic, partitions };
        let assigned_partitions = topics.into_iter().map(topic).collect();
        let assignment = ConsumerProtocolAssignment { assigned_partitions, user_data: None };
        (member, consumer_protocol::encode(&assignment, 1))
    });
    Ok((counts, encoded.collect()))
}

/// Returns each topic's number of partitions, which is 0 if it does not exist.
async fn partition_counts(client: &Client, mut topics: Vec<&str>) -> Result<SmallMap<String, i32>> {
    topics.sort_unstable();
    topics.dedup();
    let cluster = client.cluster(Some(&topics)).await?;
    let count = |topic: &super::Topic| topic.partitions.len() as i32;
    Ok(cluster.topics.iter().map(|topic| (topic.name.clone(), count(topic))).collect())
}

/// Prepares the member to rejoin after a rebalance or an eviction. Returns any other error.
pub fn prepare_rejoin(member: &mut Membership, error: Error) -> Result<()> {
    match error.code() {
        Some(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(()),
        Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION) => {
            member.member_id.clear();
            member.generation_id = -1;
            Ok(())
        }
        _ => Err(error),
    }
}
