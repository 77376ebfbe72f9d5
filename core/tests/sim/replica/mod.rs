//! One partition on three to five gateways: [`weir_core::replica`] under power cuts, flushes that
//! falsely report success, leader changes, and a network that loses, duplicates and delays messages
//! and can be partitioned.
//!
//! `gateway` models the node's code around the leader and follower. `controller` stands in for the
//! metadata quorum, whose faults are simulated elsewhere. `store` is a log with the guarantees that
//! the flash log is tested for.

mod checks;
mod controller;
mod gateway;
mod mutations;
mod plan;
mod site;
mod store;

use crate::checks::Violation;
use crate::runner::{Tally, seeds};
use plan::Plan;
use site::Site;
use weir_protocol::rng::Rng;

pub fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    change(&mut plan);
    Site::new(seed, plan).run()
}

#[test]
fn replicas_keep_their_promises_under_cuts_and_partitions() {
    seeds("replicas_keep_their_promises", 150, |seed| random(seed, |_| {}));
}
