//! The parameters of a quorum run, all derived from the seed.

use weir_protocol::rng::Rng;

#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: usize,
    /// The number of nodes in the configured voter list.
    pub voters: usize,
    /// The number of entries that the first node has from before it used a quorum.
    pub old_entries: usize,
    pub chaos_ms: u64,
    /// The percentage of messages that are lost.
    pub loss: u64,
    pub duplication: u64,
    /// The maximum delay of most messages. A few take up to `delay_rare_us`.
    pub delay_us: u64,
    pub delay_rare_us: u64,
    pub flush_us: u64,
    /// The maximum time between two faults.
    pub fault_ms: u64,
    pub partitions: bool,
    pub crashes: bool,
    /// The percentage of votes after which the voter reboots immediately.
    pub vote_reboots: u64,
    pub pauses: bool,
    pub wipes: bool,
    pub changes: bool,
    /// The maximum time between two proposals.
    pub propose_ms: u64,
    pub payload_bytes_max: u64,
    /// The number of entries between two snapshots, and a snapshot's maximum size.
    pub snapshot_entries: u64,
    pub snapshot_bytes_max: u64,
    pub bug: Bug,
}

/// Bugs that the simulator can inject at the core's boundary. The checkers must find each one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    #[default]
    None,
    /// A store keeps the term of its election state, but loses the vote.
    VoteNotFlushed,
    /// A store keeps only the terms of its entries.
    TermNotFlushed,
    /// Entries are reported as durable when they are submitted.
    EntriesNotFlushed,
    /// All writes are reported as durable when they are submitted, so messages are sent too early.
    SendBeforePersist,
    /// Every pre-vote is granted.
    NoPreVote,
    /// A wiped store returns with its old directory id.
    WipedVoterVotes,
}

impl Plan {
    pub fn random(rng: &mut Rng) -> Plan {
        let nodes: usize = [1, 2, 3, 3, 3, 4, 5, 5, 6, 7][rng.below(10) as usize];
        let spare = if nodes > 3 { rng.below(nodes as u64 - 2) as usize } else { 0 };
        let mut sometimes = |percent: u64, most: u64| match rng.percent(percent) {
            true => rng.below(most + 1),
            false => 0,
        };
        let (loss, duplication) = (sometimes(50, 30), sometimes(50, 50));
        let old_entries = sometimes(20, 40) as usize;
        Plan {
            nodes,
            voters: nodes - spare,
            old_entries,
            chaos_ms: 10_000 + rng.below(40_000),
            loss,
            duplication,
            delay_us: [1_000, 5_000, 50_000][rng.below(3) as usize],
            delay_rare_us: [20_000, 300_000, 3_000_000][rng.below(3) as usize],
            flush_us: [500, 5_000, 50_000][rng.below(3) as usize],
            fault_ms: [500, 2_000, 8_000][rng.below(3) as usize],
            partitions: rng.percent(70),
            crashes: rng.percent(80),
            vote_reboots: [0, 10, 50][rng.below(3) as usize],
            pauses: rng.percent(30),
            wipes: rng.percent(40),
            changes: rng.percent(60),
            propose_ms: [20, 100, 1_000][rng.below(3) as usize],
            payload_bytes_max: [20, 500, 50_000][rng.below(3) as usize],
            snapshot_entries: [5, 30, 1_000][rng.below(3) as usize],
            snapshot_bytes_max: [50, 5_000, 900_000][rng.below(3) as usize],
            bug: Bug::None,
        }
    }
}
