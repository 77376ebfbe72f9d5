//! The parameters of a replication run, all derived from the seed.

use weir_protocol::rng::Rng;

/// Replication bugs that the gateways' driver injects at the core's boundary. The checkers must
/// find each one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    #[default]
    None,
    /// A new follower truncates to its high watermark without comparing epochs, like Kafka before
    /// KIP-101.
    TruncateByHighWatermark,
    /// Fetches do not carry the epoch of the last record: Kafka before KIP-279.
    NoEpochInFetch,
    /// Fetches and responses of another leader epoch are accepted, like Kafka before KIP-320.
    NoFencing,
    /// The leader counts records that it has not flushed.
    AcknowledgeBeforeFlush,
    /// The leader counts records that followers have not flushed, as Kafka does.
    UndurableEnds,
    /// Any follower that fetches joins the in-sync set.
    ExpandTooEarly,
    /// A follower joins the in-sync set once it has flushed up to the high watermark, even below
    /// the epoch's start, like Kafka before KAFKA-7128.
    EpochStartIgnored,
    /// The high watermark is the least end of the committed in-sync set only.
    NoMaximalSet,
    /// A new leader reports offsets before its epoch's start is committed, like Kafka before
    /// KIP-207.
    TellUnsettled,
    /// Consumers read up to the log's end.
    ServeUncommitted,
    /// A leader that restarts quickly continues in its epoch.
    LeadOnAfterCut,
    /// The controller trusts the log of a gateway that returns from a power cut.
    TrustAfterCut,
    /// Records count as deleted when the leader does not serve them any more.
    DeleteOnLeaderOnly,
    /// AlterPartition requests never reach the controller.
    LoseAlterPartitions,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub replicas: i32,
    pub min_insync: usize,
    /// The number of gateways, from the first on, that report flushes without performing them.
    pub liars: i32,
    pub session_ms: u64,
    pub lag_ms: u64,
    /// The duration of the phase with faults.
    pub faults_ms: u64,
    /// The mean time between two faults, and between two records.
    pub fault_every_ms: u64,
    pub produce_every_ms: u64,
    pub flush_us: u64,
    pub delay_us: u64,
    /// The percentage of messages that are lost.
    pub loss: u64,
    pub duplication: u64,
    /// The number of messages per thousand that arrive seconds late.
    pub late: u64,
    pub bug: Bug,
}

impl Plan {
    pub fn random(rng: &mut Rng) -> Plan {
        let replicas = 3 + rng.below(3) as i32;
        let min_insync = 1 + rng.below(replicas as u64 / 2 + 1) as usize;
        // A committed record must be on at least one honest gateway's flash.
        let liars = if rng.percent(40) { rng.below(min_insync as u64) as i32 } else { 0 };
        Plan {
            replicas,
            min_insync,
            liars,
            session_ms: 300 + rng.below(700),
            lag_ms: 500 + rng.below(1_500),
            faults_ms: 15_000,
            fault_every_ms: [100, 300, 1_000][rng.below(3) as usize],
            produce_every_ms: [20, 60, 200][rng.below(3) as usize],
            flush_us: [500, 5_000, 40_000][rng.below(3) as usize],
            delay_us: [500, 5_000, 50_000][rng.below(3) as usize],
            loss: [0, 3, 30][rng.below(3) as usize],
            duplication: [0, 5, 50][rng.below(3) as usize],
            late: [0, 10, 50][rng.below(3) as usize],
            bug: Bug::None,
        }
    }
}
