//! A leader in one epoch: validates fetches, maintains the in-sync set, and advances the high
//! watermark.

use super::remote::Remote;
use super::{AlterPartition, Content, Fetch, FetchReply, IsrMember, LogState};
use crate::metadata::PartitionState;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{LeaderEpoch, Nanos, NodeId, Offset, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaderSettings {
    /// Kafka's `replica.lag.time.max.ms`: a follower that has not caught up within this time is out
    /// of sync.
    pub lag: Nanos,
    /// The topic's `min.insync.replicas`, capped at the number of replicas.
    pub min_insync_replicas: usize,
    /// An unanswered [`AlterPartition`] request is resent after this time.
    pub alter_timeout: Nanos,
    /// The delay after a rejected request.
    pub alter_backoff: Nanos,
    /// Whether the next follower may keep a log that ends among the records evicted here. The owner
    /// then serves it empty batches up to the log start.
    pub keeps_gap: bool,
}

impl Default for LeaderSettings {
    fn default() -> LeaderSettings {
        LeaderSettings {
            lag: Nanos::from_ms(10_000),
            min_insync_replicas: 1,
            alter_timeout: Nanos::from_ms(1_000),
            alter_backoff: Nanos::from_ms(250),
            keeps_gap: false,
        }
    }
}

/// The result of validating a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FetchAction {
    /// Send batches from this offset as soon as [`Leader::has_news`].
    Serve { from: Offset },
    /// Send this response immediately.
    Respond(Content),
    /// Drop the fetch: a later one from this follower has already arrived.
    Ignore,
}

/// The effect of a new partition state on this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Decided {
    Adopted,
    /// The state is no newer than the current one.
    Old,
    /// A later epoch has started. This leader must no longer be used.
    Over,
}

/// The leader's view of one follower, for admin tools and the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FollowerStatus {
    pub node: NodeId,
    pub fetch_offset: Offset,
    /// `None` before its first matching fetch of this epoch.
    pub durable: Option<Offset>,
    /// Its log start and its [`LogState::deleted`], if its release reports them.
    pub start: Option<Offset>,
    pub deleted: Option<Offset>,
    pub in_sync: bool,
    /// Whether the follower knows that its log is a prefix of ours, so that consumers may read from
    /// it (KIP-392).
    pub is_readable: bool,
    /// Whether the controller considers it alive.
    pub lives: bool,
    /// The number of times it returned with less than it had confirmed, which means that its
    /// storage loses flushed data.
    pub lies: u32,
}

/// Leads one partition in one epoch. The owner creates a new one for each epoch.
///
/// | in-sync set | event | next |
/// |---|---|---|
/// | committed | a follower's durable end reaches high watermark and `in_sync_from` | requested |
/// | committed | a member lags too long, or has lost what it confirmed | requested |
/// | requested | granted, or decided otherwise: a higher partition epoch | committed |
/// | requested | rejected, timed out | requested or committed; requested members still count |
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    pub settings: LeaderSettings,
    node: NodeId,
    broker_epoch: i64,
    epoch: LeaderEpoch,
    epoch_start: Offset,
    /// Records below this offset were deleted by this or an earlier leader. No replica that could
    /// become leader may bring them back.
    deleted_below: Offset,
    log: LogState,
    high_watermark: Offset,
    partition_epoch: i32,
    /// The committed in-sync set, with this node in it.
    isr: Vec<NodeId>,
    /// Every replica requested under this partition epoch: the controller may have granted it.
    requested: Vec<NodeId>,
    altering_until: Option<Time>,
    alter_not_before: Time,
    /// All other replicas.
    remotes: Vec<Remote>,
    /// See [`PartitionState::in_sync_required`].
    adding_count: usize,
}

impl Leader {
    /// Starts an epoch at `log.end`. `high_watermark` is this gateway's value from the previous
    /// epoch, or zero. `state` must name this node as the leader.
    pub fn new(
        now: Time,
        me: IsrMember,
        state: &PartitionState,
        log: LogState,
        high_watermark: Offset,
        settings: LeaderSettings,
    ) -> Leader {
        assert_eq!(state.leader, Some(me.node), "a gateway leads what the controller gave it");
        let mut leader = Leader {
            settings,
            node: me.node,
            broker_epoch: me.broker_epoch,
            epoch: LeaderEpoch(state.leader_epoch),
            epoch_start: log.end,
            deleted_below: log.deleted,
            log,
            high_watermark: high_watermark.max(log.start).min(log.durable),
            partition_epoch: state.partition_epoch,
            isr: Vec::new(),
            requested: Vec::new(),
            altering_until: None,
            alter_not_before: now,
            remotes: Vec::new(),
            adding_count: 0,
        };
        leader.adopt(now, state);
        leader
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether all records of earlier epochs are committed. Until then the high watermark may be
    /// lower than an earlier leader reported, so offset queries fail with OFFSET_NOT_AVAILABLE.
    pub fn is_settled(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// The committed in-sync set.
    pub fn isr(&self) -> &[NodeId] {
        &self.isr
    }

    /// Checks that the committed in-sync set is large enough to append with `acks=all`.
    pub fn check_insync(&self) -> Result<(), ErrorCode> {
        if self.is_under_min() { Err(ErrorCode::NOT_ENOUGH_REPLICAS) } else { Ok(()) }
    }

    pub fn followers(&self) -> impl Iterator<Item = FollowerStatus> {
        self.remotes.iter().map(|remote| FollowerStatus {
            node: remote.node,
            fetch_offset: remote.fetch_offset,
            durable: remote.durable,
            start: remote.starts.map(|starts| starts.own),
            deleted: remote.copying.map(|copying| copying.deleted),
            in_sync: self.isr.contains(&remote.node),
            is_readable: remote.is_readable(),
            lives: remote.registered.is_some(),
            lies: remote.lies,
        })
    }

    /// Records that the log has grown, or was flushed or trimmed.
    pub fn advance(&mut self, now: Time, log: LogState) {
        assert!(log.end >= self.log.end, "a leader's log is only appended to");
        if log.end > self.log.end {
            let in_sync = self.remotes.iter_mut().filter(|remote| self.isr.contains(&remote.node));
            in_sync.for_each(|remote| remote.before_append(now, self.log.end));
        }
        self.log = log;
        self.raise_high_watermark(now);
    }

    /// Starts deleting the committed records below `to` on all replicas. The owner trims its own
    /// log.
    pub fn delete_below(&mut self, to: Offset) {
        self.deleted_below = self.deleted_below.max(to);
    }

    /// Whether the records below `to` are durably deleted on every replica that could lead next.
    /// False while too few replicas are in sync ([`Leader::check_insync`]), because a replica
    /// outside the set could then be elected.
    pub fn is_deleted_below(&self, to: Offset) -> bool {
        let mut waited_for = self.remotes.iter().filter(|remote| self.is_maximal(remote.node));
        !self.is_under_min()
            && self.log.durable_deleted >= to
            && waited_for.all(|remote| remote.durable.is_some() && remote.starts_at(to))
    }

    /// Whether the follower has yet to learn of a deletion.
    pub fn has_new_start(&self, fetch: &Fetch) -> bool {
        let start = self.deleted_below.min(self.log.deleted);
        fetch.starts.is_some_and(|starts| starts.leader < start)
    }

    /// Updates the broker epochs of the gateways that may hold partitions: neither fenced nor
    /// draining.
    pub fn registered(&mut self, now: Time, brokers: impl Iterator<Item = (NodeId, i64)>) {
        for remote in &mut self.remotes {
            remote.registered = None;
        }
        for (node, broker_epoch) in brokers {
            if let Some(remote) = self.remotes.iter_mut().find(|remote| remote.node == node) {
                remote.registered = Some(broker_epoch);
            }
        }
        self.raise_high_watermark(now);
    }

    /// Records the store that a follower fetches with. Offsets that it confirmed with another
    /// store, such as a card that has since been replaced, no longer count.
    pub fn note_store(&mut self, node: NodeId, store: [u8; 16]) {
        if let Some(remote) = self.remotes.iter_mut().find(|remote| remote.node == node) {
            remote.note_store(store);
        }
    }

    /// Handles a follower's fetch. `epoch_end` returns our log's highest epoch up to the given one
    /// and its end offset, or `None` if there is none.
    pub fn fetched(
        &mut self,
        now: Time,
        from: NodeId,
        fetch: &Fetch,
        epoch_end: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> FetchAction {
        let reject = |code| FetchAction::Respond(Content::refused(code));
        let Some(at) = self.remotes.iter().position(|remote| remote.node == from) else {
            return reject(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        if fetch.leader_epoch < self.epoch {
            return reject(ErrorCode::FENCED_LEADER_EPOCH);
        }
        if fetch.leader_epoch > self.epoch {
            return reject(ErrorCode::UNKNOWN_LEADER_EPOCH);
        }
        let remote = &mut self.remotes[at];
        if remote.registered.is_some_and(|registered| fetch.broker_epoch < registered) {
            return reject(ErrorCode::STALE_BROKER_EPOCH);
        }
        if (fetch.broker_epoch, fetch.sequence) <= (remote.broker_epoch, remote.sequence) {
            return FetchAction::Ignore;
        }
        if fetch.broker_epoch > remote.broker_epoch {
            remote.falls_behind(now, self.log.end);
        }
        (remote.broker_epoch, remote.sequence) = (fetch.broker_epoch, fetch.sequence);
        if let Some(content) = divergence(&self.log, fetch, self.settings.keeps_gap, epoch_end) {
            return FetchAction::Respond(content);
        }
        let in_sync = self.isr.contains(&from);
        let required = if in_sync { self.high_watermark } else { Offset::ZERO };
        remote.confirm(now, fetch, &self.log, required);
        self.raise_high_watermark(now);
        FetchAction::Serve { from: fetch.fetch_offset }
    }

    /// Whether there are new records or a new high watermark for this follower.
    pub fn has_news(&self, node: NodeId) -> bool {
        let remote = self.remotes.iter().find(|remote| remote.node == node);
        remote.is_some_and(|remote| {
            remote.fetch_offset < self.log.end || remote.known_high_watermark < self.high_watermark
        })
    }

    pub fn answer(&self, sequence: u64, content: Content) -> FetchReply {
        FetchReply {
            leader_epoch: self.epoch,
            sequence,
            log_start: match content {
                Content::OutOfRange => self.log.start,
                _ => self.log.deleted,
            },
            high_watermark: self.high_watermark,
            content,
        }
    }

    /// The next time at which [`Leader::alter_partition`] may return a request, or the high
    /// watermark may advance without any input.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        let lagging = self.remotes.iter().filter_map(|remote| {
            let from = remote.lags_from(self.settings.lag);
            let waits = self.is_waited_for(remote) && !remote.has(self.log.end);
            (waits && from > now).then_some(from)
        });
        let due = self.altering_until.unwrap_or(self.alter_not_before);
        lagging.chain(self.needs_alter_partition(now).then_some(due)).min()
    }

    /// Whether there is neither a follower nor a change of the in-sync replicas to look after.
    pub fn is_alone(&self, now: Time) -> bool {
        self.remotes.is_empty() && !self.needs_alter_partition(now)
    }

    /// Returns the request to send to the controller now, if any: a new one or a retry.
    pub fn alter_partition(&mut self, now: Time) -> Option<AlterPartition> {
        self.raise_high_watermark(now);
        let due = self.altering_until.unwrap_or(self.alter_not_before);
        if now < due || !self.needs_alter_partition(now) {
            return None;
        }
        let isr: Vec<IsrMember> = self.desired_isr(now).collect();
        for member in &isr {
            if !self.requested.contains(&member.node) {
                self.requested.push(member.node);
            }
        }
        self.altering_until = Some(now + self.settings.alter_timeout);
        Some(AlterPartition {
            leader_epoch: self.epoch,
            partition_epoch: self.partition_epoch,
            isr,
        })
    }

    /// Backs off after the controller has rejected the request. Its members still count until the
    /// next partition epoch, because an earlier copy of the request may be in flight.
    pub fn refused(&mut self, now: Time) {
        self.altering_until = None;
        self.alter_not_before = now + self.settings.alter_backoff;
    }

    /// Applies a partition state from the controller, requested or not.
    pub fn decided(&mut self, now: Time, state: &PartitionState) -> Decided {
        if state.leader_epoch > self.epoch.0 {
            return Decided::Over;
        }
        if state.leader_epoch < self.epoch.0 || state.partition_epoch <= self.partition_epoch {
            return Decided::Old;
        }
        self.adopt(now, state);
        Decided::Adopted
    }

    fn adopt(&mut self, now: Time, state: &PartitionState) {
        (self.partition_epoch, self.adding_count) = (state.partition_epoch, state.adding.len());
        let before = core::mem::replace(&mut self.isr, state.isr.clone());
        self.requested.clear();
        self.altering_until = None;
        self.remotes.retain(|remote| state.is_replica(remote.node));
        for node in state.replicas.iter().copied().filter(|node| *node != self.node) {
            if !self.remotes.iter().any(|remote| remote.node == node) {
                self.remotes.push(Remote::new(now, node, self.log.end));
            }
        }
        for remote in &mut self.remotes {
            match (before.contains(&remote.node), state.is_in_sync(remote.node)) {
                (false, true) => remote.joined(now, self.log.end),
                (true, false) => remote.falls_behind(now, self.log.end),
                _ => {}
            }
        }
        self.raise_high_watermark(now);
    }

    /// Whether fewer than `min.insync.replicas` are in sync. The high watermark then stops, so that
    /// replicas that left the set recently still have all committed records (KIP-966).
    fn is_under_min(&self) -> bool {
        let replicas = (self.remotes.len() + 1).saturating_sub(self.adding_count);
        self.isr.len() < self.settings.min_insync_replicas.min(replicas)
    }

    /// Moves the high watermark as far as the maximal in-sync set allows.
    fn raise_high_watermark(&mut self, now: Time) {
        if self.is_under_min() {
            return;
        }
        let mut least = self.log.durable;
        for remote in &self.remotes {
            let joining = remote.is_joining(now, self.log.end, self.settings.lag);
            if self.is_maximal(remote.node) || joining {
                // A member that has not fetched in this epoch blocks the high watermark.
                least = least.min(remote.durable.unwrap_or(Offset::ZERO));
            }
        }
        self.high_watermark = self.high_watermark.max(least);
    }

    fn is_maximal(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || self.requested.contains(&node)
    }

    fn is_waited_for(&self, remote: &Remote) -> bool {
        self.is_maximal(remote.node) || remote.may_join()
    }

    /// Whether the in-sync set should change, or an earlier request to add a replica is still
    /// undecided.
    fn needs_alter_partition(&self, now: Time) -> bool {
        let same = self.desired_isr(now).count() == self.isr.len()
            && self.desired_isr(now).all(|member| self.isr.contains(&member.node));
        !same || self.requested.iter().any(|node| !self.isr.contains(node))
    }

    /// The members that the in-sync set should have now.
    fn desired_isr(&self, now: Time) -> impl Iterator<Item = IsrMember> {
        let me = IsrMember { node: self.node, broker_epoch: self.broker_epoch };
        let remotes = self.remotes.iter().filter(move |remote| {
            if self.isr.contains(&remote.node) {
                remote.lost_up_to.is_none() && !remote.lags(now, self.log.end, self.settings.lag)
            } else {
                remote.may_join()
                    && remote.has(self.high_watermark)
                    && remote.has(remote.in_sync_from)
                    && remote.starts_at(self.deleted_below)
            }
        });
        let others = remotes
            .map(|remote| IsrMember { node: remote.node, broker_epoch: remote.incarnation() });
        core::iter::once(me).chain(others)
    }
}

/// The response for a follower whose log is not a prefix of ours, or `None` if it is one.
fn divergence(
    log: &LogState,
    fetch: &Fetch,
    keeps_gap: bool,
    epoch_end: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
) -> Option<Content> {
    if fetch.fetch_offset < log.start && !keeps_gap {
        return Some(Content::OutOfRange);
    }
    // A follower whose log is empty has nothing that could differ, whatever epoch it remembers.
    let is_empty = fetch.fetch_offset == log.start
        && fetch.starts.is_some_and(|starts| starts.own >= fetch.fetch_offset);
    let has_no_epoch = |last| is_empty && epoch_end(last).is_none();
    if let Some(last) = fetch.last_epoch.filter(|last| !has_no_epoch(*last)) {
        // Without an epoch that old, the point of divergence is unknown: entire epochs may have
        // been trimmed since. Kafka instead lets the follower keep its records below our log start
        // offset.
        let Some((epoch, end)) = epoch_end(last) else { return Some(Content::OutOfRange) };
        if epoch < last || end < fetch.fetch_offset {
            return Some(Content::Diverging { epoch, end });
        }
    }
    (fetch.fetch_offset > log.end).then_some(Content::OutOfRange)
}
