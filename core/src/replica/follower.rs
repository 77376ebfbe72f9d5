//! A follower in one leader epoch: fetches, truncates its log to match the leader's, and reports
//! its durable end offset.

use super::{Content, Copying, Fetch, FetchReply, LogState, Starts};
use alloc::vec::Vec;
use weir_protocol::types::{LeaderEpoch, Nanos, Offset, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FollowerSettings {
    /// An unanswered fetch is resent after this time. Must be longer than the leader delays a fetch
    /// that has no new data.
    pub timeout: Nanos,
    /// The delay after the first failure. It doubles with each further failure.
    pub backoff: Nanos,
    pub backoff_max: Nanos,
}

impl Default for FollowerSettings {
    fn default() -> FollowerSettings {
        FollowerSettings {
            timeout: Nanos::from_ms(2_000),
            backoff: Nanos::from_ms(20),
            // Kafka's `replica.fetch.backoff.ms`.
            backoff_max: Nanos::from_ms(1_000),
        }
    }
}

/// An action that the owner must apply to its log, in the order returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Drop everything at and above this offset.
    Truncate(Offset),
    /// Drop all records and restart the log, empty, at this offset.
    RestartAt(Offset),
    /// Append the batches that came with the response.
    Append,
    /// The leader's high watermark has moved. Local consumers may read the durable records below
    /// it.
    HighWatermark(Offset),
}

/// Follows one leader in one epoch. The owner creates a new one for each epoch and each restart.
///
/// | state | event | next |
/// |---|---|---|
/// | unmatched | batches from our log end | matched: the leader found our last epoch in its log |
/// | unmatched | diverging, out of range | unmatched, log shorter; fetches immediately |
/// | matched | batches from our log end | matched, log longer |
/// | any | rejected, disconnected, timed out | unchanged; fetches after a backoff |
///
/// While unmatched, only the response to the latest fetch counts, because the log has changed since
/// earlier ones. Once matched, the follower accepts any batches of this epoch that start at its log
/// end.
///
/// The leader responds to the first fetch of an epoch immediately, even if the partition is idle:
/// consumers may read from this replica once the logs match (KIP-392), and the response carries the
/// leader's log start offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Follower {
    settings: FollowerSettings,
    leader_epoch: LeaderEpoch,
    broker_epoch: i64,
    /// The sequence number of the latest fetch. Each epoch has its own range of numbers.
    sequence: u64,
    outstanding: Option<Outstanding>,
    matched: bool,
    high_watermark: Offset,
    /// The offset below which the leader has deleted the records, from its latest response.
    leader_start: Offset,
    failures: u32,
    not_before: Time,
    /// The time, first offset and size of the last throttled response. The pause is derived from
    /// them, so that a new rate applies at once.
    throttled: Option<(Time, Offset, u64)>,
    /// The leader's high watermark in its first response.
    backlog_end: Option<Offset>,
    /// The rate limit while a reassignment copies the replica here, or `None`. Must not be set for
    /// an in-sync replica, since the high watermark waits for it.
    pub throttle: Option<Throttle>,
}

/// A rate limit in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Throttle {
    /// For all records, as in Kafka. A replica whose partition grows faster never catches up.
    All(u64),
    /// For the records that the leader had when the copy began, so that the copy always ends.
    Backlog(u64),
}

/// The fetch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Outstanding {
    until: Time,
    durable: Offset,
    durable_start: Offset,
    durable_deleted: Offset,
}

impl Follower {
    /// Creates a follower. `high_watermark` is this gateway's value from the previous epoch, or
    /// zero.
    pub fn new(
        leader_epoch: LeaderEpoch,
        broker_epoch: i64,
        high_watermark: Offset,
        settings: FollowerSettings,
    ) -> Follower {
        Follower {
            settings,
            leader_epoch,
            broker_epoch,
            sequence: u64::from(leader_epoch.0.unsigned_abs()) << 32,
            high_watermark,
            ..Follower::default()
        }
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Whether the leader has confirmed that our log is a prefix of its own.
    pub fn is_matched(&self) -> bool {
        self.matched
    }

    /// The latest high watermark received from the leader.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The offset to trim our log to, if the leader has deleted records that we still have. Check
    /// after each step and flush, since only durable records are trimmed.
    pub fn trim_due(&self, log: &LogState) -> Option<Offset> {
        let to = self.leader_start;
        (self.matched && log.deleted < to && to <= log.durable).then_some(to)
    }

    /// The time by which [`Follower::next_fetch`] must be called again.
    pub fn deadline(&self) -> Time {
        self.outstanding.map_or(Time::ZERO, |sent| sent.until).max(self.paused_until())
    }

    /// Returns the fetch that is due: a new one, a retry, or one that reports a flush while the
    /// leader delays the previous fetch. Call after each step and flush, and at the deadline.
    pub fn next_fetch(&mut self, now: Time, log: &LogState) -> Option<Fetch> {
        // The high watermark waits for a follower that has reached it.
        if self.throttle.is_none() || log.end >= self.high_watermark {
            self.throttled = None;
        }
        if now < self.paused_until() {
            return None;
        }
        self.throttled = None;
        if let Some(sent) = self.outstanding {
            // Report flushes even before the epoch's first response: a leader without new data may
            // delay that, while its high watermark waits for this report.
            let reports = log.durable > sent.durable
                || log.durable_start > sent.durable_start
                || log.durable_deleted > sent.durable_deleted;
            if now < sent.until && !reports {
                return None;
            }
        }
        let until = now + self.settings.timeout;
        let LogState { durable, durable_start, durable_deleted, .. } = *log;
        self.outstanding = Some(Outstanding { until, durable, durable_start, durable_deleted });
        self.sequence += 1;
        Some(Fetch {
            leader_epoch: self.leader_epoch,
            broker_epoch: self.broker_epoch,
            sequence: self.sequence,
            fetch_offset: log.end,
            durable_offset: log.durable,
            last_epoch: log.last_epoch,
            // A high watermark below the leader's makes it respond immediately.
            high_watermark: if self.matched { self.high_watermark } else { Offset::NONE },
            starts: Some(Starts { leader: self.leader_start, own: log.durable_start }),
            copying: Some(Copying { deleted: durable_deleted, ..Copying::default() }),
        })
    }

    /// Backs off because the fetch could not be sent or its connection has closed.
    pub fn failed(&mut self, now: Time) {
        let doubled = self.settings.backoff.0 << self.failures.min(16);
        self.failures += 1;
        self.outstanding = None;
        self.not_before = now + Nanos(doubled.min(self.settings.backoff_max.0));
    }

    /// Handles the leader's response and returns the steps to apply. `epoch_end` returns our log's
    /// highest epoch up to the given one and its end offset, or `None` if there is none.
    pub fn answered(
        &mut self,
        now: Time,
        answer: &FetchReply,
        log: &LogState,
        epoch_end: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Vec<Step> {
        let current = answer.sequence == self.sequence && self.outstanding.is_some();
        if answer.leader_epoch != self.leader_epoch || !(current || self.matched) {
            return Vec::new();
        }
        match answer.content {
            Content::Batches { from, bytes } if from == log.end => {
                self.outstanding = self.outstanding.filter(|_| !current && bytes == 0);
                self.accept_batches(now, answer, from, bytes)
            }
            _ if !current => Vec::new(),
            Content::Diverging { epoch, end } => {
                let to = common_end(epoch, end, log, epoch_end);
                self.on_divergence(now, to, answer.log_start, log)
            }
            Content::OutOfRange => {
                self.matched = false;
                self.outstanding = None;
                // Starting over also forgets the last epoch, which the leader may not know.
                let is_new = log.end == log.start && log.last_epoch.is_none();
                if log.start == answer.log_start && is_new {
                    self.failed(now);
                    return Vec::new();
                }
                Vec::from([Step::RestartAt(answer.log_start)])
            }
            Content::Batches { .. } | Content::Refused(_) => {
                self.failed(now);
                Vec::new()
            }
        }
    }

    /// Handles a response that continues our log, with or without batches.
    fn accept_batches(
        &mut self,
        now: Time,
        answer: &FetchReply,
        from: Offset,
        bytes: u64,
    ) -> Vec<Step> {
        self.matched = true;
        self.backlog_end.get_or_insert(answer.high_watermark);
        self.failures = 0;
        let mut steps = Vec::new();
        if bytes > 0 {
            steps.push(Step::Append);
            (self.not_before, self.throttled) = (now, self.throttle.map(|_| (now, from, bytes)));
        }
        self.leader_start = self.leader_start.max(answer.log_start);
        if answer.high_watermark > self.high_watermark {
            self.high_watermark = answer.high_watermark;
            steps.push(Step::HighWatermark(answer.high_watermark));
        }
        steps
    }

    /// Handles divergence: the logs match at most up to `to`.
    fn on_divergence(
        &mut self,
        now: Time,
        to: Offset,
        leader_start: Offset,
        log: &LogState,
    ) -> Vec<Step> {
        self.matched = false;
        self.outstanding = None;
        if log.end == log.start && log.last_epoch.is_some() {
            // Nothing is left to truncate but an epoch that the leader does not have.
            return Vec::from([Step::RestartAt(leader_start)]);
        }
        if to >= log.end {
            // The leader contradicts itself. Retry, but not in a tight loop.
            self.failed(now);
            return Vec::new();
        }
        if to < self.high_watermark {
            log::error!(
                "a partition was truncated to offset {to}, below its high watermark {}: the \
                 storage of another replica has lost records that it had confirmed",
                self.high_watermark
            );
            self.high_watermark = to;
        }
        if to < log.start || to < leader_start {
            return Vec::from([Step::RestartAt(leader_start)]);
        }
        Vec::from([Step::Truncate(to)])
    }

    fn paused_until(&self) -> Time {
        let end = |(at, from, bytes)| at + self.pause(from, bytes);
        self.throttled.map_or(Time::ZERO, end).max(self.not_before)
    }

    /// The delay that the throttle imposes after receiving `bytes` that start at `from`.
    fn pause(&self, from: Offset, bytes: u64) -> Nanos {
        let per_second = match self.throttle {
            Some(Throttle::All(rate)) => rate,
            Some(Throttle::Backlog(rate)) if Some(from) < self.backlog_end => rate,
            _ => return Nanos(0),
        };
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(per_second.max(1));
        Nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// The highest offset up to which our log can match the leader's, whose `epoch` ends at `end`. If
/// we have that epoch too, the logs match up to the lower of the two end offsets. Otherwise they
/// match at most to the end of our previous epoch, and the next fetch checks that (KIP-279).
fn common_end(
    epoch: LeaderEpoch,
    end: Offset,
    log: &LogState,
    epoch_end: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
) -> Offset {
    match epoch_end(epoch) {
        Some((ours, our_end)) if ours == epoch => our_end.min(end).min(log.end),
        Some((_, our_end)) => our_end.min(log.end),
        None => log.start,
    }
}
