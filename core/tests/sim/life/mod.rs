//! Runs a gateway between power cuts while users exercise every API. Topics are created, expanded,
//! deleted and recreated; configs are changed; records, offsets and groups are deleted. Meanwhile
//! the wall clock is wrong, is corrected and jumps, and timestamps are old, new or missing.
//!
//! Each `user` keeps a `ledger` of acknowledged operations. After each start, and occasionally in
//! between, `reading` reads the gateway's full contents and `compare` checks them against the
//! ledgers.
//!
//! # Not covered
//!
//! Every API that the broker serves is exercised: a test fails for a new API unless it is used here
//! or listed in `LEFT_OUT` with a reason. These inputs are not covered here:
//!
//! - setting client quotas and broker configs: the ledger does not track their effects yet;
//! - malformed or out-of-order requests: see `garbage_client` and the node's unit tests;
//! - pipelined requests and group members: see the clients of `population`, which run alongside the
//!   users in every third run;
//! - compressed batches: see `compacting`;
//! - a full or damaged disk, where records may expire early or be lost: see `log_run` and `damage`;
//! - more than one gateway: see `cluster`.

mod compare;
mod ledger;
mod read_only;
mod reading;
mod requests;
mod user;
mod wall;

pub use compare::Moment;
pub use reading::read_all;
pub use user::User;
pub use wall::WallClock;

use crate::checks::Violation;
use crate::node_run::NodeRun;
use crate::plan::{Bug, Plan};
use crate::runner::{Tally, must_find_by, seeds};
use std::collections::BTreeSet;
use weir_protocol::rng::Rng;
use weir_protocol::wire::{ApiKey, SUPPORTED};

pub fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut plan = plan(seed);
    change(&mut plan);
    let mut run = NodeRun::new(seed, plan);
    run.run()?;
    Ok(run.tally())
}

fn plan(seed: u64) -> Plan {
    let mut rng = Rng::new(seed);
    let mut plan = Plan::random(&mut rng);
    plan.users = 1 + rng.below(2) as u32;
    plan.quiet = rng.percent(66);
    plan.life_us = if plan.quiet { 6_000_000 } else { 200_000 };
    plan.value_bytes_max = plan.value_bytes_max.min(600);
    plan.boots = 3 + rng.below(4) as u32;
    plan.slots = 60;
    plan.faults.full = 0;
    plan
}

/// The APIs that the broker serves but no user calls, each with the reason.
const LEFT_OUT: &[(ApiKey, &str)] = &[
    (ApiKey::SaslHandshake, LOGINS),
    (ApiKey::SaslAuthenticate, LOGINS),
    (ApiKey::AlterUserScramCredentials, LOGINS),
    (ApiKey::ShareGroupHeartbeat, SHARES),
    (ApiKey::ShareGroupDescribe, SHARES),
    (ApiKey::ShareFetch, SHARES),
    (ApiKey::ShareAcknowledge, SHARES),
    (ApiKey::ReadShareGroupState, SHARES),
    (ApiKey::WriteShareGroupState, SHARES),
    (ApiKey::DescribeShareGroupOffsets, SHARES),
    (ApiKey::AlterShareGroupOffsets, SHARES),
    (ApiKey::DeleteShareGroupOffsets, SHARES),
    (ApiKey::StreamsGroupHeartbeat, STREAMS),
    (ApiKey::StreamsGroupDescribe, STREAMS),
];
const LOGINS: &str = "users who log in live on a site: see `cluster::access`";
const SHARES: &str = "members of share groups have a simulation of their own in `weir_core::share`";
const STREAMS: &str = "members of streams groups are simulated in `weir_core::group`";

fn violation(what: String) -> Violation {
    Violation { checker: "StateAsAcknowledged", what }
}

#[test]
fn all_acknowledged_changes_survive_each_restart() {
    seeds("all_acknowledged_changes_survive", 25, |seed| random(seed, |_| {}));
}

#[test]
fn users_call_every_api_that_is_not_excluded_for_a_reason() {
    let mut asked = BTreeSet::new();
    for seed in 1..=100 {
        // Users choose their requests at random, so a rare one can take further seeds.
        if seed > 20 && asked.len() + LEFT_OUT.len() >= SUPPORTED.len() {
            break;
        }
        let mut run = NodeRun::new(seed, plan(seed));
        // Other tests report the run's violations.
        drop(run.run());
        asked.append(&mut run.shared.apis);
    }
    for api in SUPPORTED.iter().map(|range| range.key) {
        let left_out = LEFT_OUT.iter().any(|(other, _)| *other == api);
        assert_ne!(asked.contains(&api), left_out, "{}", api.name());
    }
}

#[test]
fn past_bugs_that_lost_user_data_are_found() {
    for bug in
        [Bug::DropUnknown, Bug::FollowWallClock, Bug::AnswerDeletionsEarly, Bug::TellTimeLate]
    {
        must_find_by(&format!("{bug:?}"), "StateAsAcknowledged", |seed| {
            random(seed, |plan| plan.bug = bug)
        });
    }
}
