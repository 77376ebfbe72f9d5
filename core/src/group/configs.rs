//! Per-group configs, which operators can alter while the group is running.

/// Those of consumer groups (KIP-848).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupConfigs {
    /// `consumer.session.timeout.ms`: a member that is not heard of for so long is gone.
    pub session_timeout_ms: i32,
    /// `consumer.heartbeat.interval.ms`: how often members send heartbeats.
    pub heartbeat_interval_ms: i32,
    /// `consumer.assignment.interval.ms`: how long an assignment holds at least.
    pub assignment_interval_ms: i32,
}

/// What the coordinator needs of those of share groups (KIP-932).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareConfigs {
    /// `share.session.timeout.ms`
    pub session_timeout_ms: i32,
    /// `share.heartbeat.interval.ms`
    pub heartbeat_interval_ms: i32,
}

impl Default for GroupConfigs {
    /// Kafka's, but for the last: it has a second there, which saves work with hundreds of members.
    /// At a gateway the second consumer would wait for its next heartbeat instead.
    fn default() -> GroupConfigs {
        GroupConfigs {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 0,
        }
    }
}

/// Those of streams groups (KIP-1071).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamsConfigs {
    /// `streams.session.timeout.ms`, `streams.heartbeat.interval.ms` and
    /// `streams.assignment.interval.ms`.
    pub members: GroupConfigs,
    /// `streams.initial.rebalance.delay.ms`: how long the first member waits for others.
    pub initial_rebalance_delay_ms: i32,
    /// `streams.num.standby.replicas`: copies of each task's state.
    pub standby_replicas: i32,
}

impl Default for StreamsConfigs {
    fn default() -> StreamsConfigs {
        StreamsConfigs {
            members: GroupConfigs::default(),
            initial_rebalance_delay_ms: 200,
            standby_replicas: 0,
        }
    }
}

impl Default for ShareConfigs {
    fn default() -> ShareConfigs {
        ShareConfigs { session_timeout_ms: 45_000, heartbeat_interval_ms: 5_000 }
    }
}
