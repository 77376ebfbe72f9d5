//! The replicas on this gateway: leaders, followers, and their high watermarks.
//!
//! Whenever a partition's state changes in the metadata image, this gateway's role in it is
//! re-evaluated. For a partition that it does not lead, clients get NOT_LEADER_OR_FOLLOWER and look
//! up the leader.
//!
//! | event | leader | follower |
//! |---|---|---|
//! | the log has grown, or was flushed | the high watermark moves, fetches are served | fetches |
//! | a fetch | served immediately, or parked until something changes | |
//! | a response | | truncates, appends, fetches again |
//! | a deadline | requests another in-sync set | fetches again |
//! | the peer disconnects | drops its fetch | waits for it to reconnect |

mod copy;
mod following;
mod history;
mod hurry;
mod leading;
mod readers;
mod repair;
mod repair_server;
mod schedule;
mod status;
mod throttle;
mod unflushed;

use super::site::RANGES_LEVEL;
use super::{Node, Settings, Unguarded};
use crate::metadata::PartitionState;
use crate::replica::{
    Decided, Fetch, Follower, FollowerSettings, FollowerStatus, IsrMember, Leader, LeaderSettings,
    LogState,
};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
pub(super) use copy::Response;
pub(super) use repair_server::RepairServer;
use schedule::Schedule;
pub use status::{ReplicaRole, ReplicaStatus};
use unflushed::UnflushedBatches;
use weir_log::{Log, RequestId};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{LeaderEpoch, Nanos, NodeId, Offset, PartitionNumber, Time};

/// The time that a follower waits for a response. Leaders hold fetches until something changes, and
/// disconnects are reported separately, so this only covers messages that are lost silently.
const FETCH_TIMEOUT: Nanos = Nanos(30_000_000_000);

#[derive(Debug, Default)]
pub(super) struct Replicas {
    node: NodeId,
    by_number: BTreeMap<PartitionNumber, Replica>,
    schedule: Schedule,
    /// Batches that were appended to partitions with followers, and are not durable yet.
    unflushed: UnflushedBatches,
    /// Disk reads in flight for followers.
    reads: BTreeMap<RequestId, leading::FollowerFetch>,
    /// Followed partitions that pause fetching until the log has flushed or packed enough.
    held: BTreeSet<PartitionNumber>,
    /// Led partitions that may need an ISR change.
    altering: BTreeSet<PartitionNumber>,
    /// Led partitions that may need an ISR change once the request in flight has been answered, or
    /// has timed out at `altering_until`.
    altering_next: BTreeSet<PartitionNumber>,
    altering_until: Option<Time>,
    /// The time at which the leaders next compare the histories of their replicas.
    next_ranking: Time,
    damage_check: DamageCheck,
    /// The repairs in progress.
    active_repairs: BTreeMap<PartitionNumber, repair::Repair>,
    /// Damaged partitions that have requested removal from the ISR.
    leaving: BTreeSet<PartitionNumber>,
    repair_schedule: Schedule,
    range_sequence: u64,
    /// Whether all connected gateways support range requests. Compacted partitions are always
    /// copied in full instead.
    supports_ranges: bool,
    compacted: BTreeSet<PartitionNumber>,
    /// Counts since startup: damaged ranges that were restored from other gateways, and partitions
    /// that were copied again in full.
    pub repairs: u64,
    pub refills: u64,
    unguarded: Unguarded,
    /// Whether the controller is unreachable. Clients are then told that this gateway leads
    /// nothing.
    pub cut_off: bool,
    /// Whether the log accepts no writes. A gateway that is cut off for that reason still serves
    /// the partitions that only it holds, because their records can no longer change.
    pub is_read_only: bool,
}

/// The schedule of the periodic check for damage.
#[derive(Debug, Default)]
struct DamageCheck {
    last: Option<Time>,
    /// Whether a read has failed since the last check.
    is_due: bool,
}

#[derive(Debug)]
struct Replica {
    role: Role,
    /// The highest value known on this gateway.
    high_watermark: Offset,
}

#[derive(Debug)]
enum Role {
    Leads(Box<Leading>),
    Follows(Box<Following>),
    /// The partition has no leader.
    Waits,
}

#[derive(Debug)]
struct Leading {
    leader: Leader,
    /// Followers' fetches that are waiting for a change.
    parked: SmallMap<NodeId, Fetch>,
    hurry: hurry::Hurry,
}

#[derive(Debug)]
struct Following {
    leader: NodeId,
    follower: Follower,
    copy: copy::Wishes,
}

impl Replicas {
    pub fn new(settings: &Settings) -> Replicas {
        let supports_ranges = settings.release.level >= RANGES_LEVEL;
        let Settings { node, unguarded, .. } = *settings;
        Replicas { node, supports_ranges, unguarded, ..Replicas::default() }
    }

    /// Returns the leader state of a partition, if this gateway may serve clients as its leader.
    pub fn leader(&self, number: PartitionNumber) -> Result<&Leader, ErrorCode> {
        let leader = self.led(number).filter(|_| !self.is_cut_off(number));
        leader.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }

    fn led(&self, number: PartitionNumber) -> Option<&Leader> {
        match &self.by_number.get(&number)?.role {
            Role::Leads(leading) => Some(&leading.leader),
            _ => None,
        }
    }

    /// Returns the end of the records that consumers may see.
    pub fn high_watermark(&self, number: PartitionNumber) -> Offset {
        self.by_number.get(&number).map_or(Offset::ZERO, |replica| replica.high_watermark)
    }

    /// Deletes the records below `offset` on all replicas of a partition that this gateway leads.
    pub fn delete_below(&mut self, number: PartitionNumber, offset: Offset) {
        if let Some(leading) = self.leading(number) {
            leading.leader.delete_below(offset);
        }
    }

    /// Whether this gateway leads the partition, and it has followers.
    pub fn is_followed(&self, number: PartitionNumber) -> bool {
        self.led(number).is_some_and(|leader| leader.followers().next().is_some())
    }

    /// Whether this gateway leads the partition and has its only replica. Appended records are then
    /// lost or kept together with the rest of this gateway's log.
    pub fn is_only_replica(&self, number: PartitionNumber) -> bool {
        self.leader(number).is_ok_and(|leader| leader.followers().next().is_none())
    }

    /// Whether another gateway is in sync, so that records damaged here are available there.
    pub fn is_elsewhere(&self, number: PartitionNumber) -> bool {
        match self.by_number.get(&number).map(|replica| &replica.role) {
            Some(Role::Leads(leading)) => leading.leader.isr().len() > 1,
            Some(Role::Follows(_)) => true,
            Some(Role::Waits) | None => false,
        }
    }

    /// Whether the damaged records below `until` may exist on another gateway: one that is in sync,
    /// is catching up, or has yet to be sent a repair request. A follower that has not fetched in
    /// this epoch may have everything.
    pub fn may_be_repaired(&self, number: PartitionNumber, until: Offset) -> bool {
        let repair = self.active_repairs.get(&number);
        let waits = repair.is_none_or(|repair| !repair.gave_up);
        let lost_it = |node| repair.is_some_and(|it| it.repairer.is_known_to_lack(node, until));
        let may_have = |it: FollowerStatus| match (it.durable, self.repairs_ranges(number)) {
            (durable, false) => it.lives && durable.is_none_or(|durable| durable >= until),
            (Some(_), true) if it.fetch_offset < until => false,
            (_, true) => waits && !lost_it(it.node),
        };
        let guards = !self.unguarded.past_what_is_lost;
        let followed = |leader: &Leader| guards && leader.followers().any(may_have);
        self.is_elsewhere(number) || self.leader(number).is_ok_and(followed)
    }

    /// Whether this partition can be repaired by requesting only its lost ranges.
    fn repairs_ranges(&self, number: PartitionNumber) -> bool {
        let known = self.supports_ranges || self.unguarded.ranges_at_any_level;
        known && !self.unguarded.whole_partitions && !self.compacted.contains(&number)
    }

    /// Whether this gateway leads the partition but does not know yet how far earlier leaders
    /// committed.
    pub fn is_high_watermark_stale(&self, number: PartitionNumber) -> bool {
        self.leader(number).is_ok_and(|leader| !leader.is_settled())
    }

    pub fn deadline(&self) -> Option<Time> {
        let damage_check = self.damage_check.is_due.then(|| self.damage_check.next());
        let due = [&self.schedule, &self.repair_schedule].into_iter().filter_map(Schedule::first);
        let waits = !self.altering_next.is_empty();
        let alter_partitions = waits.then(|| self.altering_until.unwrap_or(Time::ZERO));
        due.map(|(time, _)| time).chain(damage_check).chain(alter_partitions).min()
    }

    /// Brings the damage check forward, because a read has failed on records that another gateway
    /// has.
    pub fn note_damage(&mut self) {
        self.damage_check.is_due = true;
    }

    fn leading(&mut self, number: PartitionNumber) -> Option<&mut Leading> {
        match &mut self.by_number.get_mut(&number)?.role {
            Role::Leads(leading) => Some(leading),
            _ => None,
        }
    }

    fn following(&mut self, number: PartitionNumber) -> Option<&mut Following> {
        match &mut self.by_number.get_mut(&number)?.role {
            Role::Follows(following) => Some(following),
            _ => None,
        }
    }

    fn all_followed(&mut self) -> impl Iterator<Item = (PartitionNumber, &mut Following)> {
        self.by_number.iter_mut().filter_map(|(number, replica)| match &mut replica.role {
            Role::Follows(following) => Some((*number, &mut **following)),
            _ => None,
        })
    }

    /// Drops the state of a partition that this gateway no longer holds.
    pub fn forget(&mut self, number: PartitionNumber) {
        self.by_number.remove(&number);
        self.schedule.set(number, None);
        self.active_repairs.remove(&number);
        self.leaving.remove(&number);
        self.repair_schedule.set(number, None);
        self.compacted.remove(&number);
        self.unflushed.forget(number);
        self.altering.remove(&number);
        self.altering_next.remove(&number);
    }

    /// Returns the partitions that this gateway follows from a leader.
    fn followed_from(&self, node: NodeId) -> Vec<PartitionNumber> {
        let from =
            |replica: &Replica| matches!(&replica.role, Role::Follows(it) if it.leader == node);
        let followed = self.by_number.iter().filter(|(_, replica)| from(replica));
        followed.map(|(number, _)| *number).collect()
    }
}

pub(super) fn log_state(log: &Log, number: PartitionNumber) -> Option<LogState> {
    let view = log.partition(number)?;
    Some(LogState {
        start: view.log_start,
        end: view.log_end,
        durable: view.durable_end,
        // A log that has just been restarted at another offset may revert to its old state after a
        // crash.
        durable_start: view.durable_start.min(view.durable_end),
        deleted: view.deleted,
        durable_deleted: view.durable_deleted.min(view.durable_end),
        last_epoch: view.last_epoch,
    })
}

impl Node {
    /// Applies a partition's state in the image to the local replica.
    pub(super) fn follow_partition(&mut self, now: Time, number: PartitionNumber) {
        if !self.start.is_joined() {
            return;
        }
        let me = self.settings.node;
        let Some(state) = self.image.state(number).cloned() else {
            return self.stop_holding(now, number);
        };
        if !state.is_replica(me) {
            self.stop_holding(now, number);
            return self.empty(now, number);
        }
        let topic = self.image.topic_of(number);
        match topic.is_some_and(|topic| topic.policy.cleanup.compact.is_some()) {
            true => self.replicas.compacted.insert(number),
            false => self.replicas.compacted.remove(&number),
        };
        let before = self.replicas.high_watermark(number);
        match state.leader {
            Some(leader) if leader == me => self.lead(now, number, &state, before),
            Some(leader) => self.follow(now, number, &state, leader, before),
            None => self.set_role(number, Role::Waits, before),
        }
        self.moved(now, number);
        self.coordinate(now, number);
    }

    fn set_role(&mut self, number: PartitionNumber, role: Role, high_watermark: Offset) {
        let led = self.replicas.led(number).is_some();
        let leads = matches!(role, Role::Leads(_));
        self.replicas.by_number.insert(number, Replica { role, high_watermark });
        self.replicas.schedule.set(number, None);
        if led && !leads {
            self.replicas.unflushed.forget(number);
            self.replicas.altering.remove(&number);
        }
        if led {
            // The new leader may lack the records that requests are waiting for, so clients must
            // retry there.
            self.fail_waiting(number, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.wake_fetches(number);
    }

    /// Leads a partition of a gateway that is read-only before it has registered.
    pub(super) fn lead_stored(&mut self, now: Time, number: PartitionNumber) {
        let Some(state) = self.image.state(number).cloned() else { return };
        self.lead(now, number, &state, Offset::ZERO);
        self.moved(now, number);
        self.coordinate(now, number);
    }

    fn lead(
        &mut self,
        now: Time,
        number: PartitionNumber,
        state: &PartitionState,
        high_watermark: Offset,
    ) {
        let topic = self.image.topic_of(number);
        let settings = LeaderSettings {
            min_insync_replicas: topic.map_or(1, |topic| topic.policy.min_insync_replicas),
            ..LeaderSettings::default()
        };
        if let Some(leading) = self.replicas.leading(number) {
            leading.leader.settings = settings;
            if let Some(log) = log_state(&self.log, number) {
                leading.leader.advance(now, log);
            }
            if leading.leader.decided(now, state) != Decided::Over {
                // A replica that a reassignment adds is new to the leader.
                return self.update_live_brokers(now, number);
            }
        }
        let Some(log) = log_state(&self.log, number) else { return };
        let Some(own) = self.image.broker(self.settings.node) else { return };
        let me = IsrMember { node: own.node, broker_epoch: own.epoch.0 as i64 };
        let leader = Leader::new(now, me, state, log, high_watermark, settings);
        let leading = Leading { leader, parked: SmallMap::new(), hurry: Default::default() };
        self.set_role(number, Role::Leads(Box::new(leading)), high_watermark);
        self.update_live_brokers(now, number);
    }

    fn follow(
        &mut self,
        now: Time,
        number: PartitionNumber,
        state: &PartitionState,
        leader: NodeId,
        high_watermark: Offset,
    ) {
        let epoch = LeaderEpoch(state.leader_epoch);
        let Some(own) = self.image.broker(self.settings.node) else { return };
        if let Some(following) = self.replicas.following(number)
            && following.leader == leader
            && following.follower.leader_epoch() == epoch
        {
            return;
        }
        let settings = FollowerSettings { timeout: FETCH_TIMEOUT, ..FollowerSettings::default() };
        let broker_epoch = own.epoch.0 as i64;
        let follower = Follower::new(epoch, broker_epoch, high_watermark, settings);
        let following = Following { leader, follower, copy: copy::Wishes::new(&self.log, number) };
        self.set_role(number, Role::Follows(Box::new(following)), high_watermark);
        self.fetch_next(now, number);
    }

    /// Stops the local replica of a partition that was reassigned or deleted.
    fn stop_holding(&mut self, now: Time, number: PartitionNumber) {
        self.fail_waiting(number, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        self.replicas.forget(number);
        self.wake_fetches(number);
        self.coordinate(now, number);
    }

    /// Frees the space of a partition that has been moved to other gateways, which have all of its
    /// records.
    fn empty(&mut self, now: Time, number: PartitionNumber) {
        if self.log.partition(number).is_some_and(|view| view.log_end > Offset::ZERO) {
            log::info!("partition {}: moved to other gateways; deleting the local copy", number.0);
            self.log.restart_at(now, number, Offset::ZERO);
        }
    }

    /// Fails all requests that are waiting for a partition's replicas.
    pub(super) fn fail_waiting(&mut self, number: PartitionNumber, code: ErrorCode) {
        let failed = self.produces.failed(number, code);
        self.respond_to_produces(failed);
        self.fail_deletions(number, code);
        self.fail_markers(number, code);
    }

    /// Re-evaluates a partition after its log has grown, been flushed or been trimmed, or a
    /// follower has fetched.
    pub(super) fn moved(&mut self, now: Time, number: PartitionNumber) {
        let Some(state) = log_state(&self.log, number) else { return };
        let Some(leading) = self.replicas.leading(number) else {
            return self.fetch_next(now, number);
        };
        leading.leader.advance(now, state);
        let high_watermark = leading.leader.high_watermark();
        let is_alone = leading.parked.is_empty() && leading.leader.is_alone(now);
        self.replicas.unflushed.durable(number, state.durable);
        self.set_high_watermark(number, high_watermark);
        let answers = self.produces.advanced(number, state.durable, high_watermark);
        self.respond_to_produces(answers);
        self.advance_deletions(number);
        self.advance_markers(number);
        if is_alone {
            self.replicas.schedule.set(number, None);
        } else {
            self.serve_parked(now, number);
            self.replicas.altering.insert(number);
        }
        self.advance_coordinator(now, number);
    }

    fn set_high_watermark(&mut self, number: PartitionNumber, high_watermark: Offset) {
        self.log.set_high_watermark(number, high_watermark);
        if let Some(replica) = self.replicas.by_number.get_mut(&number) {
            replica.high_watermark = high_watermark;
        }
        self.wake_fetches(number);
    }

    /// Runs all replication work that is due.
    pub(super) fn tick_replicas(&mut self, now: Time) {
        self.fetch_held(now);
        for number in self.replicas.schedule.take_due(now) {
            match self.replicas.led(number).is_some() {
                true => self.moved(now, number),
                false => self.fetch_next(now, number),
            }
        }
        for number in self.replicas.repair_schedule.take_due(now) {
            self.advance_repair(now, number);
        }
        self.alter_partition(now);
    }

    pub(super) fn on_replica_peer_up(&mut self, now: Time, node: NodeId) {
        self.replicas.supports_ranges = self.connected_level() >= RANGES_LEVEL;
        for number in self.replicas.followed_from(node) {
            self.fetch_next(now, number);
        }
    }

    pub(super) fn on_replica_peer_down(&mut self, now: Time, node: NodeId) {
        self.replicas.supports_ranges = self.connected_level() >= RANGES_LEVEL;
        for number in self.replicas.followed_from(node) {
            if let Some(following) = self.replicas.following(number) {
                following.follower.failed(now);
            }
            self.replicas.schedule.set(number, None);
        }
        for repair in self.replicas.active_repairs.values_mut() {
            repair.repairer.gone(now, node);
        }
        for replica in self.replicas.by_number.values_mut() {
            if let Role::Leads(leading) = &mut replica.role {
                leading.parked.remove(&node);
            }
        }
    }
}
