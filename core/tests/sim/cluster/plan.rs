//! The parameters of a site run, all derived from the seed.

use crate::faults::Faults;
use crate::plan;
use weir_core::node::Unguarded;
use weir_log::Fault;
use weir_protocol::limits::ReplicaLimits;
use weir_protocol::rng::Rng;

/// Scaled to the clients' traffic as a real gateway's limits are to its link.
const REPLICA_LIMITS: ReplicaLimits = ReplicaLimits {
    fetch_min: 2 << 10,
    fetch_max: 16 << 10,
    fetch_all: 32 << 10,
    pending: 8 << 10,
};

/// Bugs in the node's integration, injected by the driver around it. The checkers must find each
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    #[default]
    None,
    /// `acks=all` is acknowledged as soon as the leader has flushed.
    AcknowledgeAtDurableEnd,
    /// Followers report their log's end as durable.
    UndurableEnds,
    /// Followers treat all records that they receive as committed.
    TellUncommitted,
    /// Some followers are sent batches with other values.
    SendAnother,
    /// A restarted gateway counts as the same incarnation.
    SameIncarnation,
    /// A gateway is started on an old copy of its store.
    OldImage,
    /// A broken connection is never re-established.
    ConnectOnce,
    /// Followers receive a lower high watermark than before.
    TellLess,
    /// A group's leader receives an assignment that is not stored.
    ForgetAssignments,
    /// Offset commits are acknowledged but not stored.
    ForgetCommits,
    /// ACLs are acknowledged but not stored.
    ForgetAcls,
    /// A voter's removal is acknowledged, but it keeps voting.
    ForgetVotes,
    /// A gateway stops immediately, without a controlled shutdown.
    StopAtOnce,
    /// A silent gateway counts as alive.
    HeardForEver,
    /// A gateway learns late that a peer has disconnected.
    LateHangUps,
    /// Every candidate claims to have all entries.
    BoastOfEntries,
    /// A partition without a leader gets one that is not in sync.
    ElectAnybody,
    /// The controller is not notified of records lost to damage.
    HideLosses,
    /// A gateway of an old release counts as one of the newest.
    TakenForNew,
    /// Followers keep fetching, however much data waits to be flushed.
    AskOnAndOn,
    /// A damaged replica reports its entire log as durable.
    WholeWhileDamaged,
    /// Lost ranges are repaired before the logs are known to match.
    UnmatchedRanges,
    /// Ranges are requested although the cluster has gateways that do not support that.
    RangesTooEarly,
    /// A lost range is repaired by refetching the entire partition.
    WholePartitions,
    /// The only in-sync replica lets readers skip its lost records.
    PastWhatIsLost,
    /// Replaying a deletion drops all partitions that the metadata does not know yet.
    DropsUnknown,
    /// Followers do not report their log start offsets, like the first releases.
    HidesStarts,
    /// A leaving gateway's replica is dropped although another one is out of sync.
    DropsEarly,
    /// Followers drop the records that their leader has evicted.
    SpreadsEviction,
    /// Followers get history unpacked, and evict it without waiting for packing.
    CopiesUnpacked,
    /// Elections ignore the length of the replicas' histories.
    ElectsShortHistory,
    /// Gateways that fail together leave the in-sync sets one by one.
    LeavesOneByOne,
}

impl Bug {
    /// The node's guards that this bug disables.
    pub fn unguarded(self) -> Unguarded {
        Unguarded {
            whole_while_damaged: self == Bug::WholeWhileDamaged,
            unmatched_ranges: self == Bug::UnmatchedRanges,
            ranges_at_any_level: self == Bug::RangesTooEarly,
            whole_partitions: self == Bug::WholePartitions,
            past_what_is_lost: self == Bug::PastWhatIsLost,
            drops_unknown: self == Bug::DropsUnknown,
            drops_replicas_early: self == Bug::DropsEarly,
            ignores_histories: self == Bug::ElectsShortHistory,
            leaves_one_by_one: self == Bug::LeavesOneByOne,
            log: match self {
                Bug::SpreadsEviction => weir_log::Faults::default().and(Fault::SpreadEviction),
                Bug::CopiesUnpacked => weir_log::Faults::default().and(Fault::CopyUnpacked),
                _ => weir_log::Faults::default(),
            },
            ..Unguarded::default()
        }
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    /// The stores, and the clients' batches.
    pub store: plan::Plan,
    pub gateways: usize,
    /// The number of voters. They come first, and the other gateways are observers.
    pub voters: usize,
    /// Whether the last voter holds no partitions.
    pub witness: bool,
    /// `min.insync.replicas` of all topics.
    pub min_insync: usize,
    pub producers: u64,
    /// The factor by which clients are slower than in single-gateway runs.
    pub pace: u64,
    pub readers: u64,
    pub groups: bool,
    pub faults_ms: u64,
    /// The maximum time between two faults.
    pub fault_every_ms: u64,
    pub kills: bool,
    /// Whether power cuts hit one, some or all gateways.
    pub cuts: bool,
    pub partitions: bool,
    pub pauses: bool,
    pub clock_jumps: bool,
    pub wipes: bool,
    pub stops: bool,
    /// Whether stores may fake flushes until their next power cut.
    pub lies: bool,
    /// Whether a minority of the gateways has disks that fail and stall.
    pub sick_disks: bool,
    /// Whether voters are added and removed.
    pub members: bool,
    /// Whether replicas are moved, gateways drained, and preferred leaders elected.
    pub moves: bool,
    /// Whether the controller moves replicas and votes by itself. Topics are then created with one
    /// replica, on the first gateway.
    pub heals: bool,
    /// Whether the logs keep their records until they are full, as on a new card.
    pub keeps_until_full: bool,
    /// Whether a topic is deleted before the run's topics are created, and records are deleted
    /// continuously.
    pub deletes: bool,
    /// Whether all gateways start with the oldest release, and are upgraded at some restart.
    pub upgrade: bool,
    /// The percentage of quorum messages that are lost, as when the driver drops them on a full
    /// link.
    pub loss: u64,
    pub duplication: u64,
    /// The maximum delay of messages between gateways.
    pub delay_us: u64,
    pub bug: Bug,
}

impl Plan {
    pub fn random(rng: &mut Rng) -> Plan {
        let gateways = [3, 3, 3, 4, 5, 7][rng.below(6) as usize];
        // The others are observers.
        let voters = if rng.percent(40) { 3 } else { gateways };
        let witness = rng.percent(25);
        let data_gateways = gateways - usize::from(witness);
        let harmless = Faults::default();
        let store = plan::Plan {
            slots: 80,
            slot_bytes: 256 << 10,
            value_bytes_max: [64, 300, 1_000][rng.below(3) as usize],
            faults: Faults { write_error: 1, flush_error: 2, read_error: 2, stall: 4, ..harmless },
            retention: false,
            ..plan::Plan::random(rng)
        };
        Plan {
            store,
            gateways,
            voters,
            witness,
            min_insync: if data_gateways < 3 && rng.percent(70) { 1 } else { 2 },
            producers: 2 + rng.below(3),
            pace: [2, 4, 10][rng.below(3) as usize],
            readers: rng.below(3),
            groups: false,
            faults_ms: 10_000 + rng.below(20_000),
            fault_every_ms: [500, 2_000, 6_000][rng.below(3) as usize],
            kills: rng.percent(70),
            cuts: rng.percent(60),
            partitions: rng.percent(60),
            pauses: rng.percent(40),
            clock_jumps: rng.percent(30),
            wipes: rng.percent(30),
            stops: rng.percent(40),
            lies: rng.percent(30),
            sick_disks: rng.percent(30),
            members: rng.percent(40),
            moves: rng.percent(40),
            heals: false,
            keeps_until_full: false,
            loss: [0, 5, 30][rng.below(3) as usize],
            duplication: [0, 10, 50][rng.below(3) as usize],
            delay_us: [500, 5_000, 30_000][rng.below(3) as usize],
            upgrade: rng.percent(25),
            deletes: rng.percent(50),
            bug: Bug::None,
        }
    }

    /// Disables faults and disk pressure, and makes writes succeed with one gateway down.
    pub fn calm(&mut self) {
        self.min_insync = self.min_insync.min(self.replication_factor() as usize - 1);
        self.store.slots = 300;
        self.store.faults = Faults::default();
        (self.kills, self.cuts, self.partitions, self.pauses) = (false, false, false, false);
        (self.clock_jumps, self.wipes, self.stops) = (false, false, false);
        (self.lies, self.sick_disks, self.members, self.moves) = (false, false, false, false);
        (self.upgrade, self.deletes) = (false, false);
        (self.loss, self.duplication) = (0, 0);
        self.store.resets = 0;
    }

    /// Makes packs so small that most records are in one when a follower copies them.
    pub fn packed(&mut self) {
        (self.store.slot_bytes, self.store.slots) = (32 << 10, 640);
        self.store.checkpoint_bytes = self.store.checkpoint_bytes.max(256 << 10);
        (self.store.value_bytes_max, self.pace, self.upgrade) = (64, 1, false);
        (self.wipes, self.moves, self.deletes) = (true, true, false);
        self.store.transactors = 2 * u64::from(self.kills);
    }

    pub fn replica_limits(&self) -> ReplicaLimits {
        match self.bug {
            Bug::AskOnAndOn => ReplicaLimits { pending: usize::MAX, ..REPLICA_LIMITS },
            _ => REPLICA_LIMITS,
        }
    }

    pub fn replication_factor(&self) -> i16 {
        let data_gateways = self.gateways - usize::from(self.witness);
        data_gateways.min(3) as i16
    }

    /// Whether the gateway's disk fails. Only a minority does, and never a majority of the
    /// replicas.
    pub fn is_sick(&self, gateway: usize) -> bool {
        self.sick_disks && gateway == 0
    }

    /// Whether writes succeed with one gateway down.
    pub fn stays_available(&self) -> bool {
        self.min_insync < self.replication_factor() as usize
    }

    pub fn holds_partitions(&self, gateway: usize) -> bool {
        !(self.witness && gateway + 1 == self.voters)
    }
}
