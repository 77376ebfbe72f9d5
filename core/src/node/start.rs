//! Startup: the metadata is read from the log before clients are served.
//!
//! | phase | event | next phase |
//! |---|---|---|
//! | Opening | the log is ready | Replaying: the metadata is read |
//! | Opening | the log cannot be opened | Refused |
//! | Opening | a stop | Stopping, and Stopped when the log is ready |
//! | Replaying | everything is read | Joining: the quorum starts |
//! | Joining | this gateway is registered and not fenced | Serving |
//! | Joining | the log is read-only | Fenced, until the log is writable (`read_only`) |
//!
//! Startup time is bounded, because a snapshot replaces the metadata log once the log is several
//! times the snapshot's size (`site`). Groups and transactions are loaded later (`coordinators`).

use super::{AccessState, Node, Output, Phase, holds, local, site};
use crate::metadata::{self, Image, Topic};
use alloc::collections::VecDeque;
use weir_log::{Batches, FetchError, FetchSpec, Policy, ReadOutcome, RequestId, RetentionClass};
use weir_protocol::types::{MQTT_DELIVERY, Offset, PartitionNumber, Time, TopicId};

/// The size of one read during replay.
const REPLAY_BYTES: usize = 1 << 20;

/// The number of retries of a failed read before the rest of the partition is skipped.
const READ_RETRIES_MAX: u32 = 3;

/// Internal partitions never expire. The metadata log is replaced by snapshots, internal topics are
/// compacted.
const INTERNAL: Policy = Policy::forever(RetentionClass::Meta);

#[derive(Debug, Default)]
pub(super) struct Start {
    /// The partition that is being read.
    reading: Option<Reading>,
    /// Partitions to read after it.
    next: VecDeque<PartitionNumber>,
    stage: Stage,
    replayed_at: Time,
    /// Part of the metadata could not be read.
    pub metadata_damaged: bool,
    /// Commit groups that the data directory knows of, and that are missing at the end of the log.
    pub missing_groups: u64,
}

/// The stage of startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Quorum,
    /// Waiting for the controller to register this gateway.
    Joining,
    Over,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    partition: PartitionNumber,
    from: Offset,
    end: Offset,
    request_id: Option<RequestId>,
    failures: u32,
}

impl Start {
    /// Whether this gateway is registered in its site, and has started its replicas.
    pub fn is_joined(&self) -> bool {
        self.stage == Stage::Over
    }

    pub fn awaits(&self, request_id: RequestId) -> bool {
        self.reading.is_some_and(|reading| reading.request_id == Some(request_id))
    }
}

impl Node {
    pub(super) fn on_log_ready(&mut self, now: Time) {
        // A stop was requested while the log was being opened.
        if self.phase == Phase::Stopping {
            return;
        }
        self.phase = Phase::Replaying;
        site::configure_partitions(&mut self.log, INTERNAL);
        local::configure_recovered(&mut self.log);
        self.start.next.extend(site::PARTITIONS);
        self.replay(now);
    }

    pub(super) fn on_replay_read(&mut self, now: Time, result: Result<Batches, FetchError>) {
        if let Some(reading) = &mut self.start.reading {
            reading.request_id = None;
        }
        self.on_replayed(result);
        self.replay(now);
    }

    /// Continues the replay until it must wait for the disk, or everything has been read.
    fn replay(&mut self, now: Time) {
        loop {
            let Some(reading) = self.start.reading.filter(|reading| reading.from < reading.end)
            else {
                match self.next_partition() {
                    true => continue,
                    false => return self.on_replay_end(now),
                }
            };
            let Reading { partition, from, end, .. } = reading;
            let bytes_max = REPLAY_BYTES;
            let spec = FetchSpec { partition, from, end, bytes_max, at_least_one: true };
            match self.log.fetch(spec) {
                Ok(ReadOutcome::Later(request_id)) => {
                    self.start.reading = Some(Reading { request_id: Some(request_id), ..reading });
                    return;
                }
                Ok(ReadOutcome::Now(batches)) => self.on_replayed(Ok(batches)),
                Err(error) => self.on_replayed(Err(error)),
            }
        }
    }

    /// Advances to the next partition. Returns false if none is left.
    fn next_partition(&mut self) -> bool {
        self.start.reading = None;
        let Some(partition) = self.start.next.pop_front() else { return false };
        let ends = self.log.partition(partition).map(|view| (view.log_start, view.durable_end));
        let (from, end) = ends.unwrap_or_default();
        self.start.reading = Some(Reading { partition, from, end, request_id: None, failures: 0 });
        true
    }

    fn on_replayed(&mut self, result: Result<Batches, FetchError>) {
        let Some(mut reading) = self.start.reading else { return };
        let partition = reading.partition;
        match result {
            Ok(batches) => {
                let mut next = reading.end;
                for bytes in &batches {
                    let Ok(header) = weir_protocol::batch::Header::parse(bytes) else { continue };
                    next = header.last_offset().plus(1);
                    self.site.found.take(partition, bytes);
                }
                reading.from = next.max(reading.from);
            }
            Err(FetchError::Damaged { until }) => {
                log::error!(
                    "partition {} of the flash log is damaged from offset {} to {until}",
                    partition.0,
                    reading.from
                );
                self.start.metadata_damaged |= partition.is_reserved();
                reading.from = until.max(reading.from.plus(1));
            }
            Err(FetchError::Device) if reading.failures < READ_RETRIES_MAX => reading.failures += 1,
            Err(error) => {
                log::error!("partition {} of the flash log cannot be read: {error}", partition.0);
                self.start.metadata_damaged |= partition.is_reserved();
                reading.from = reading.end;
            }
        }
        self.start.reading = Some(reading);
    }

    fn on_replay_end(&mut self, now: Time) {
        if self.start.stage == Stage::Quorum {
            (self.start.stage, self.start.replayed_at) = (Stage::Joining, now);
            self.start_quorum(now);
            if self.is_read_only() && self.phase == Phase::Replaying {
                self.serve_stored_image(now);
            }
        }
    }

    /// Whether this gateway is not registered in its site yet.
    pub(super) fn is_starting(&self) -> bool {
        self.start.stage == Stage::Joining
    }

    /// The time since which this gateway has waited to be registered, if it has a site and could
    /// serve devices without it.
    pub(super) fn waits_for_site_since(&self) -> Option<Time> {
        let waits = self.is_starting() && self.site.has_other_members();
        (waits && self.access_state() == AccessState::Stored).then_some(self.start.replayed_at)
    }

    /// Completes startup once this gateway is registered in its site: sets the policies of all
    /// partitions in the log, and starts its replicas.
    pub(super) fn on_joined(&mut self, now: Time) {
        self.keep_orphaned_partitions();
        self.start.stage = Stage::Over;
        self.configure_all_topics(now);
        self.forget_unused_transactions();
        // The node may have been stopped meanwhile.
        if self.phase == Phase::Replaying {
            self.phase = Phase::Serving;
            self.outputs.push_back(Output::Ready);
            // Before the log evicts anything.
            self.maintain_packing(now);
        }
    }

    /// Spares the log from rebuilding transaction state if there has never been a transaction.
    pub(super) fn forget_unused_transactions(&mut self) {
        if self.image.topic(metadata::TRANSACTION_STATE).is_none() {
            self.log.forget_transactions();
        }
    }

    /// Keeps the partitions that belong to no topic in the metadata. Only a topic deletion drops
    /// partitions.
    fn keep_orphaned_partitions(&mut self) {
        let image = &self.image;
        let is_named = |number: PartitionNumber| {
            number.is_reserved() || number.is_local() || image.partition_of(number).is_some()
        };
        let unnamed = self.log.keep_unnamed(is_named);
        if !unnamed.is_empty() {
            log::warn!(
                "the log has {} partitions that belong to no topic in the metadata: keeping their \
                 records until the disk budget runs out",
                unnamed.len()
            );
        }
    }

    pub(super) fn policy_of(&self, image: &Image, topic: &Topic) -> Policy {
        let policy = match metadata::is_internal(&topic.name) {
            true => Policy { cleanup: topic.policy.cleanup, ..INTERNAL },
            false => Policy {
                keeps_tail: topic.name == MQTT_DELIVERY,
                keeps_until_full: self.settings.upkeep.keeps_until_full
                    && image.has_kafkas_retention(topic),
                ..Policy::new(topic.policy.retention, topic.policy.cleanup)
            },
        };
        Policy { topic: topic.partitions.first().copied(), ..policy }
    }

    /// Sets the policy and the holds of a topic's partitions in the log.
    pub(super) fn configure_topic(&mut self, now: Time, topic: TopicId) {
        let Some(topic) = self.image.topic_by_id(topic) else { return };
        let policy = self.policy_of(&self.image, topic);
        let numbers = topic.partitions.clone();
        numbers.iter().for_each(|&number| self.log.set_partition(number, policy));
        holds::apply(&self.holds, topic, &mut self.log);
        for number in numbers {
            self.follow_partition(now, number);
        }
    }
}
