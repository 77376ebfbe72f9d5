//! The time as far as it is established, which decides whether a command has expired.
//!
//! A board without a clock battery starts with the time of its last shutdown, so its wall clock
//! makes old commands look fresh. Here the time is either known, from a source that vouches for it,
//! or unknown. Between readings it follows the monotonic clock.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weir_net::runtime::{self, lock};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::quorum::{DescribeQuorumRequest, PartitionData, TopicData};

use super::{Broker, Client, Error, Result};

/// A newer reading of the centre's clock is preferred to the gateway's own, because commands carry
/// the centre's timestamps.
const FRESH_FOR: Duration = Duration::from_secs(600);

/// The monotonic clock is assumed to be slow by one part in this many, twice a crystal's tolerance.
const DRIFT_PARTS: i64 = 10_000;

/// Shared by the threads of a gateway. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct TrueTime(Arc<Mutex<Readings>>);

/// Times in milliseconds since 1970, each with an instant that is not after it.
#[derive(Debug, Default)]
struct Readings {
    own: Option<(Instant, i64)>,
    learned: Option<(Instant, i64)>,
}

impl TrueTime {
    /// The time in milliseconds since 1970. It errs towards the future.
    pub fn now_ms(&self) -> Option<i64> {
        let Readings { own, learned } = *lock(&self.0);
        let fresh = learned.filter(|(at, _)| runtime::elapsed(*at) < FRESH_FOR);
        let (at, ms) = fresh.or(own).or(learned)?;
        let elapsed_ms = runtime::elapsed(at).as_millis() as i64;
        Some(ms + elapsed_ms + elapsed_ms / DRIFT_PARTS)
    }

    /// Whether the centre has told the time recently.
    pub fn is_fresh(&self) -> bool {
        lock(&self.0).learned.is_some_and(|(at, _)| runtime::elapsed(at) < FRESH_FOR)
    }

    /// Sets the gateway's wall clock, or `None` unless NTP or a battery clock confirms it.
    pub fn set_own(&self, ms: Option<i64>) {
        lock(&self.0).own = ms.map(|ms| (runtime::now(), ms));
    }

    /// Takes a time that another clock showed at `asked_at` or later.
    pub fn learn(&self, asked_at: Instant, ms: i64) {
        lock(&self.0).learned = Some((asked_at, ms));
    }
}

impl Client {
    /// Reads the clock of the cluster's controller, which needs Describe on the cluster. No Kafka
    /// request is meant for this, but the quorum's leader reports the present as the time of its
    /// own last fetch (KIP-836; `LeaderState.describeReplicaState` in Kafka).
    pub async fn controller_time(&self) -> Result<Option<i64>> {
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions }];
        let response = self.request(Broker::Any, &DescribeQuorumRequest { topics }).await?;
        Error::check(response.error_code, || "describing the quorum".into())?;
        let mut quorums = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let Some(quorum) = quorums.find(|it| it.error_code == ErrorCode::NONE) else {
            return Ok(None);
        };
        let leader = quorum.current_voters.iter().find(|it| it.replica_id == quorum.leader_id);
        Ok(leader.map(|it| it.last_fetch_timestamp).filter(|ms| *ms > 0))
    }
}
