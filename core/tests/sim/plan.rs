//! The parameters of a run (sizes, rates and faults), all derived from the seed.

use crate::faults::Faults;
use crate::work::IN_FLIGHT_MAX;
use weir_core::node;
use weir_log::{FLUSH_WINDOW, Fault, Faults as LogFaults, FlushCap, Start};
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, NodeId, Time, WallTime};

#[derive(Clone, Debug)]
pub struct Plan {
    pub slot_bytes: u32,
    pub slots: u32,
    pub checkpoint_bytes: u64,
    pub tail_cache_bytes: usize,
    pub footer_cache_bytes: usize,
    pub index_runs_max: u32,
    pub flush_cap: Option<FlushCap>,
    pub partitions: u32,
    pub value_bytes_max: u64,
    /// The number of crashes, and the maximum time between two of them.
    pub boots: u32,
    pub life_us: u64,
    /// The maximum pause between two client actions.
    pub pause_us: u64,
    /// Whether idempotent producers resend unacknowledged batches or abandon them.
    pub resend_at_start: bool,
    /// Whether records are trimmed and expire.
    pub retention: bool,
    /// Whether batches are removed and rewritten.
    pub replaces: bool,
    /// The rate at which a client's connection breaks, per thousand actions.
    pub resets: u64,
    /// The number of barely used slots that power cuts can leave between checkpoints: one per cut
    /// for each lane in use.
    pub slots_cut_max: u64,
    pub faults: Faults,
    pub bug: Bug,
    /// Whether recovery treats every checkpoint as damaged.
    pub no_checkpoints: bool,
    /// Whether partitions are occasionally truncated.
    pub truncates: bool,
    /// Whether a log on its own packs. In a node, the cluster level decides, and this aims the
    /// damage at packs.
    pub packs: bool,
    /// The number of users, which call every API.
    pub users: u32,
    /// The number of transactional producers.
    pub transactors: u64,
    /// Whether gateways coordinate those producers' transactions.
    pub coordinated: bool,
    /// Whether the users are the only clients. They then act seldom, lifetimes are long, and the
    /// wall clock is wrong.
    pub quiet: bool,
    /// The tail cache forgets its readers before each action, as it does after a quiet period.
    pub reads_rarely: bool,
}

/// Broker bugs that the simulator can inject at the core's boundary. The checkers must find each
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    #[default]
    None,
    /// The response is sent after the write, and the flush only comes with the next write.
    AcknowledgeBeforeFlush,
    /// A failed sync is retried, and the second result is trusted.
    RetryFailedSync,
    /// A batch that an idempotent producer repeats is appended again.
    ForgetSequences,
    /// Readers see what is not flushed yet.
    ServeUnflushed,
    /// A group's leader receives an assignment that is not stored.
    ForgetAssignments,
    /// Offset commits are acknowledged but not stored.
    ForgetCommits,
    /// A topic's deletion also drops all partitions that the metadata does not know yet.
    DropUnknown,
    /// DeleteRecords is acknowledged before the deletion is durable.
    AnswerDeletionsEarly,
    /// The driver reports the wall clock only once a second, even when it is set.
    TellTimeLate,
    /// No checkpoint is ever written.
    NoCheckpoints,
    /// Recovery's guards against stale tails are off: boot epoch, chain and sealing.
    ResurrectTails,
    /// Recovery accepts groups left over from an earlier use of a slot.
    ReuseWithoutSegSeq,
    /// A read that failed on one bad sector is not retried in smaller parts.
    FailWholeReads,
    /// The scrub reads from a cache, which has no bit rot.
    CachedScrub,
    /// A slot that is cleaned is reused before its copies are durable.
    FreeBeforeReplace,
    /// Removed records return after a restart.
    ForgetHoles,
    /// Recovery forgets log start offsets.
    ForgetLogStarts,
    /// The driver's codec loses the last record of what it packs.
    LosePacked,
    /// The log uses more disk space than its budget.
    TooManySlots,
    /// Truncations are not logged.
    ForgetTruncations,
    /// Without a checkpoint, recovery trusts footer entries for truncated records.
    ResurrectByFooters,
    /// A hole that waits to be written is not shortened when its partition is truncated.
    UncutHoles,
    /// The index has no cap.
    UncappedIndex,
    /// Gathering loses a batch.
    ForgetGathered,
    /// A batch that is removed while it is being gathered returns.
    GatherStale,
    /// The bytes that remain after a batch is moved are estimated from offsets.
    GuessMoved,
    /// Without a checkpoint, old holes hide newer records at the same offsets, because footers do
    /// not record the order of groups.
    HideByHoles,
    /// If damage loses a truncation, the records appended after it are ignored.
    KeepStale,
    /// Recovery salvages old data from a freed slot whose reuse was torn.
    SalvageFreed,
    /// Without a checkpoint, records lost at a partition's start are treated as trimmed.
    TrimWhatIsLost,
    /// Recovery accepts groups that were misdirected within their slot.
    CountStrays,
    /// Each write has a flush of its own.
    FlushEachWrite,
    /// A commit is written block by block.
    WriteInPieces,
    /// All pending moves go into one commit.
    MoveAllAtOnce,
    /// Retention uses the wall clock, which may be wrong or jump.
    FollowWallClock,
    /// Records appended after a truncation inherit the arrival times of the truncated ones.
    KeepArrivals,
    /// Recovery forgets which transactions are open or aborted.
    ForgetTransactions,
    /// Transaction markers are acknowledged but not stored.
    ForgetMarkers,
    /// `read_committed` consumers get all records.
    ReadUncommitted,
    /// EndTxn is acknowledged without reaching the coordinator.
    ForgetEnds,
    /// Leaders acknowledge markers without writing them.
    LoseMarkers,
    /// A power cut may keep records of a transaction and lose the coordinator's record before them.
    DisorderTransactions,
}

impl Plan {
    pub fn random(rng: &mut Rng) -> Plan {
        let slot_bytes = 1 << (16 + rng.below(4));
        Plan {
            slot_bytes,
            slots: 24 + rng.below(32) as u32,
            checkpoint_bytes: u64::from(slot_bytes) << rng.below(3),
            tail_cache_bytes: 1 << (12 + rng.below(8)),
            footer_cache_bytes: 1 << (12 + rng.below(8)),
            index_runs_max: 10_000,
            flush_cap: rng.percent(25).then_some(FlushCap { per_second: 50, burst: 20 }),
            partitions: 1 + rng.below(6) as u32,
            value_bytes_max: [64, 600, 4_000, u64::from(slot_bytes)][rng.below(4) as usize]
                .min(u64::from(slot_bytes) / 16),
            boots: 2 + rng.below(7) as u32,
            life_us: [3_000, 60_000, 1_000_000][rng.below(3) as usize],
            pause_us: [100, 2_000, 20_000][rng.below(3) as usize],
            resend_at_start: rng.percent(80),
            retention: rng.percent(60),
            replaces: true,
            resets: [0, 5, 50][rng.below(3) as usize],
            slots_cut_max: 16,
            faults: Faults::random(rng),
            bug: Bug::None,
            no_checkpoints: false,
            truncates: rng.percent(60),
            packs: false,
            users: 0,
            transactors: 0,
            coordinated: false,
            quiet: false,
            reads_rarely: false,
        }
    }

    /// A small log on a disk without faults, whose every crash point can be tried.
    pub fn small(rng: &mut Rng) -> Plan {
        Plan {
            slot_bytes: 32 << 10,
            slots: 12,
            checkpoint_bytes: 64 << 10,
            tail_cache_bytes: 8 << 10,
            partitions: 1 + rng.below(3) as u32,
            value_bytes_max: [64, 600, 2_000][rng.below(3) as usize],
            faults: Faults::default(),
            retention: rng.percent(50),
            ..Plan::random(rng)
        }
    }

    /// A batch has up to six records.
    pub fn batch_bytes_bound(&self) -> u64 {
        256 + 6 * (self.value_bytes_max + 64)
    }

    /// Each batch of 32 KiB or more that is in flight may add two writes, because it is not copied.
    pub fn operations_outstanding_bound(&self) -> usize {
        let has_large_batches = self.batch_bytes_bound() >= 32 << 10;
        let large = if has_large_batches { IN_FLIGHT_MAX * self.partitions as usize } else { 0 };
        64 + 2 * large
    }

    /// The slot size in bytes, and the number of slots.
    pub fn geometry(&self) -> (u32, u32) {
        match self.bug {
            Bug::TooManySlots => (self.slot_bytes, self.slots + 4),
            _ => (self.slot_bytes, self.slots),
        }
    }

    pub fn node_unguarded(&self) -> node::Unguarded {
        node::Unguarded {
            drops_unknown: self.bug == Bug::DropUnknown,
            answers_deletions_early: self.bug == Bug::AnswerDeletionsEarly,
            loses_markers: self.bug == Bug::LoseMarkers,
            disorders_transactions: self.bug == Bug::DisorderTransactions,
            log: self.log_faults(),
            ..Default::default()
        }
    }

    pub fn log_faults(&self) -> LogFaults {
        let fault = match self.bug {
            Bug::ResurrectTails => {
                let faults = self.start_faults().and(Fault::NoBootEpoch);
                return faults.and(Fault::NoChain).and(Fault::NoSealing);
            }
            Bug::ReuseWithoutSegSeq => Fault::NoSegSeq,
            Bug::FreeBeforeReplace => Fault::FreeBeforeReplace,
            Bug::ForgetTruncations => Fault::NoTruncateFrames,
            Bug::ResurrectByFooters => Fault::NoTruncationByFooters,
            Bug::ForgetHoles => Fault::NoHoles,
            Bug::ForgetLogStarts => Fault::NoLogStarts,
            Bug::UncutHoles => Fault::UncutMoves,
            Bug::UncappedIndex => Fault::NoIndexCap,
            Bug::ForgetGathered => Fault::GatherLoses,
            Bug::GatherStale => Fault::GatherStale,
            Bug::GuessMoved => Fault::GuessMoved,
            Bug::HideByHoles => Fault::NoGroupOrder,
            Bug::KeepStale => Fault::NoEpochCuts,
            Bug::SalvageFreed => Fault::SalvageFreed,
            Bug::TrimWhatIsLost => Fault::NoLostBegins,
            Bug::CountStrays => Fault::NoPlaces,
            Bug::MoveAllAtOnce => Fault::UnboundedMoves,
            Bug::FollowWallClock => Fault::FollowWallClock,
            Bug::KeepArrivals => Fault::UncutArrivals,
            Bug::ForgetTransactions => Fault::ForgetTransactions,
            _ => return self.start_faults(),
        };
        self.start_faults().and(fault)
    }

    fn start_faults(&self) -> LogFaults {
        let none = LogFaults::default();
        if self.no_checkpoints { none.and(Fault::NoCheckpoints) } else { none }
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        if self.bug == Bug::NoCheckpoints { u64::MAX / 4 } else { self.checkpoint_bytes }
    }

    /// The bound on index runs: the cap, one run for each slot that cleaning fills, and the splits
    /// from replacing twelve batches.
    pub fn index_runs_bound(&self) -> u64 {
        u64::from(self.index_runs_max + self.slots + 24)
    }

    /// Superblocks and slots.
    pub fn medium_bytes(&self) -> u64 {
        u64::from(self.slot_bytes) * u64::from(self.slots + 2)
    }

    /// The space that the file system has for the log.
    pub fn room(&self, rng: &mut Rng) -> u64 {
        match rng.percent(self.faults.full) {
            true => self.medium_bytes() * (30 + rng.below(70)) / 100,
            false => u64::MAX,
        }
    }

    /// The bound on recovery's reads: superblocks, all slot headers, the checkpoint's root, and the
    /// slots written since (each twice, and its footer once). Each failed write may have used one
    /// more slot.
    pub fn start_read_bytes_max(&self, failed_writes: u64) -> u64 {
        let slot = u64::from(self.slot_bytes);
        let visited = 2 * self.checkpoint_bytes.div_ceil(slot) + self.slots_cut_max;
        let visited = visited + failed_writes;
        let fixed = 32 * 4096 + u64::from(self.slots) * 4608 + slot.min(1 << 20);
        // Recovery also searches the next free slot: first its footer, then its groups.
        let searched = slot + slot.min(64 << 10);
        fixed + searched + visited * (2 * slot + slot.min(64 << 10))
    }

    /// The correct wall clock time.
    pub fn wall(&self, now: Time) -> WallTime {
        WallTime(1_750_000_000_000 + (now.0 / 1_000_000) as i64)
    }

    /// The settings of a standalone node for one boot.
    pub fn node_settings(&self, start: Start, medium_bytes: u64, seed: u64) -> node::Settings {
        node::Settings {
            node: NodeId(1),
            rack: None,
            advertised_host: "gw1".into(),
            advertised_port: 9092,
            advertised_tls: None,
            start,
            medium_bytes,
            flush_cap: self.flush_cap,
            flush_window: FLUSH_WINDOW,
            flush_interval: [Nanos(0), Nanos(5_000_000), node::FLUSH_INTERVAL][(seed % 3) as usize],
            upkeep: Default::default(),
            checkpoint_bytes: self.checkpoint_bytes(),
            tail_cache_bytes: self.tail_cache_bytes,
            footer_cache_bytes: self.footer_cache_bytes,
            index_runs_max: self.index_runs_max,
            topic_defaults: Default::default(),
            num_partitions: 2,
            default_replication_factor: None,
            auto_create_topics: false,
            voters: Vec::new(),
            healing: Default::default(),
            holds_partitions: true,
            peer_address: ("gw".into(), 9093),
            release: Default::default(),
            local_access: Default::default(),
            nonces: Default::default(),
            replica_limits: Default::default(),
            history: Default::default(),
            unguarded: self.node_unguarded(),
            seed,
        }
    }
}
