//! A complete site: three to seven nodes, each with its own flash, an unreliable network, and Kafka
//! clients that discover the nodes.
//!
//! `run` executes a seed: first faults (`chaos`), then everything heals and the site must make
//! progress. `gateway` is one node with its disk, `net` the network between gateways, `crowd` the
//! clients and their leader and coordinator discovery, and `truth` the checkers' state. `mutations`
//! tests the checkers. `history` and `decade` start from full logs, which `meter` writes.

mod access;
mod chaos;
mod crowd;
mod decade;
mod deletions;
mod failover;
mod gateway;
mod healing;
mod history;
mod history_kept;
mod isolation;
mod many;
mod meter;
mod mutations;
mod net;
mod operator;
mod plan;
mod rolling;
mod rot;
mod run;
mod truth;
mod upgrade;

use crate::checks::Violation;
use crate::runner::{Tally, seeds};
use plan::Plan;
use run::Cluster;
use weir_protocol::rng::Rng;

pub fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    change(&mut plan);
    let mut cluster = Cluster::new(seed, plan);
    cluster.run()?;
    Ok(cluster.tally())
}

/// Runs a site with new logs, with logs that are mostly packs, or now and then with full ones.
pub fn campaign(seed: u64) -> Result<Tally, Violation> {
    match seed / 20 % 16 {
        15 => history::random(seed, plan::Bug::None),
        turn if turn % 3 == 2 => random(seed, Plan::packed),
        _ => random(seed, |_| {}),
    }
}

#[test]
fn a_calm_site_forms_and_replicates() {
    seeds("a_calm_site_forms_and_replicates", 2, |seed| random(seed, Plan::calm));
}

#[test]
fn a_site_keeps_its_promises_under_random_faults() {
    seeds("a_site_keeps_its_promises", 6, |seed| random(seed, |_| {}));
}

#[test]
fn a_site_whose_logs_are_mostly_packs_keeps_its_promises() {
    let tally = seeds("a_site_with_packs", 4, |seed| random(seed, Plan::packed));
    assert!(tally.packed_bytes > 0, "nothing was packed");
}

#[test]
fn groups_keep_their_offsets_when_gateways_fail() {
    seeds("groups_keep_their_offsets", 3, |seed| random(seed, |plan| plan.groups = true));
}

/// A gateway waited forever for metadata entries that were truncated before they were flushed. It
/// sent no vote meanwhile, so no controller was elected.
#[test]
fn a_voter_does_not_wait_for_entries_that_were_cut() {
    random(40, |plan| plan.groups = true).unwrap_or_else(|violation| panic!("{violation:?}"));
}
