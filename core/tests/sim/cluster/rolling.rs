//! A rolling restart, as for an upgrade: each gateway hands over leadership before it stops, and
//! clients that retry barely notice.
//!
//! The gateways start with the oldest release and return with the newest. Its new features are used
//! only after the last gateway has returned.

use super::isolation::Watch;
use super::plan::{Bug, Plan};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use weir_core::node::Input;
use weir_protocol::rng::Rng;
use weir_protocol::types::Nanos;

/// During a planned restart, no partition stalls for long, and each gateway completes its shutdown.
pub struct RetriesCoverRestarts;

impl RetriesCoverRestarts {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "RetriesCoverRestarts", what })
    }
}

/// The maximum stall. The next leader is elected before the old one stops, so this is only the
/// clients' time to find it.
const STALL_MAX: Nanos = Nanos(1_500_000_000);
/// A stopping gateway waits up to five seconds for the others, and then writes its checkpoint.
const STOP_MS: u64 = 8_000;
const HEALTHY_MS: u64 = 40_000;
const STEP_MS: u64 = 20;

pub fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    plan.calm();
    (plan.producers, plan.pace, plan.delay_us) = (8, 4, 1_000);
    plan.upgrade = true;
    change(&mut plan);
    let mut cluster = Cluster::new(seed, plan);
    cluster.run_rolling()?;
    Ok(cluster.tally())
}

impl Cluster {
    fn run_rolling(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        let moving = self.moving()?;
        let mut watch = Watch::new(self, moving);
        let first = self.world.rng.below(self.gateways.len() as u64) as usize;
        for step in 0..self.gateways.len() {
            let index = (first + step) % self.gateways.len();
            self.upgrade(index);
            self.restart(index, &mut watch)?;
        }
        self.audit()
    }

    fn restart(&mut self, index: usize, watch: &mut Watch) -> Verdict {
        let begin = self.world.now;
        match self.plan.bug {
            Bug::StopAtOnce => self.end(index, super::gateway::End::Cut),
            _ => {
                self.gateways[index].handle(begin, Input::Stop);
                self.pump(index)?;
            }
        }
        while self.gateways[index].is_up() {
            self.go_on_restarting(index, watch)?;
            if self.world.now.since(begin) > Nanos::from_ms(STOP_MS) {
                let what = format!("gateway {} does not stop", index + 1);
                return RetriesCoverRestarts::fails(what);
            }
        }
        self.boot(index)?;
        while let Err(why) = self.is_healthy() {
            self.go_on_restarting(index, watch)?;
            if self.world.now.since(begin) > Nanos::from_ms(HEALTHY_MS) {
                return RetriesCoverRestarts::fails(why);
            }
        }
        Ok(())
    }

    fn go_on_restarting(&mut self, index: usize, watch: &mut Watch) -> Verdict {
        self.pass(Nanos::from_ms(STEP_MS))?;
        match watch.look(self) {
            Some((target, still)) if still > STALL_MAX => {
                let what = format!("{target:?} stands still: gateway {} is restarted", index + 1);
                RetriesCoverRestarts::fails(what)
            }
            _ => Ok(()),
        }
    }
}

#[test]
fn a_rolling_restart_is_covered_by_client_retries() {
    seeds("a_rolling_restart", 3, |seed| random(seed, |_| {}));
}

#[test]
fn gateways_that_stop_without_a_handover_are_found() {
    must_find("StopAtOnce of a site", &["RetriesCoverRestarts"], |seed| {
        random(seed, |plan| plan.bug = Bug::StopAtOnce)
    });
}
