//! The group coordinator's view of topics, and of group configs, which operators can alter while
//! the group is running.

use weir_protocol::types::TopicId;

/// A topic that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownTopic<'a> {
    pub name: &'a str,
    pub id: TopicId,
    pub partitions: i32,
}

/// The topics of the cluster.
pub trait Topics {
    fn by_name(&self, name: &str) -> Option<KnownTopic<'_>>;
    fn by_id(&self, id: TopicId) -> Option<KnownTopic<'_>>;

    /// The names of all topics.
    fn names(&self) -> impl Iterator<Item = &str>;

    /// Changes whenever the topics may have changed.
    fn version(&self) -> u64;

    /// Whether the client is authorized for a topic.
    fn is_allowed(&self, name: &str) -> bool;

    /// The configs of a consumer group.
    fn configs(&self, group: &str) -> GroupConfigs;

    /// The configs of a share group.
    fn share_configs(&self, group: &str) -> GroupConfigs;

    /// The configs of a streams group.
    fn streams_configs(&self, group: &str) -> StreamsConfigs;

    /// Whether the client is authorized to create a topic.
    fn may_create(&self, name: &str) -> bool;
}

/// The configs of a consumer group (KIP-848) or a share group (KIP-932), which ignores the
/// assignment interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupConfigs {
    /// `consumer.session.timeout.ms`: a member that is silent for this long is removed.
    pub session_timeout_ms: i32,
    /// `consumer.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i32,
    /// `consumer.assignment.interval.ms`: the minimum time between assignments.
    pub assignment_interval_ms: i32,
}

impl Default for GroupConfigs {
    /// Kafka's defaults, except for the assignment interval. Kafka's one second saves work with
    /// hundreds of members, but on a gateway it would only make the second consumer wait for its
    /// next heartbeat.
    fn default() -> GroupConfigs {
        GroupConfigs {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 0,
        }
    }
}

/// The configs of a streams group (KIP-1071).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamsConfigs {
    /// `streams.session.timeout.ms`, `streams.heartbeat.interval.ms` and
    /// `streams.assignment.interval.ms`.
    pub members: GroupConfigs,
    /// `streams.initial.rebalance.delay.ms`: the time that the first member waits for others.
    pub initial_rebalance_delay_ms: i32,
    /// `streams.num.standby.replicas`: copies of each task's state.
    pub standby_replicas: i32,
}
