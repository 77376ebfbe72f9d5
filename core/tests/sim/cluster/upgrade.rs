//! A rolling upgrade from the oldest release to the newest, during other faults. A gateway that is
//! downgraded must not be able to rejoin.
//!
//! An old gateway is simulated by the current code limited to the first level. It stops on a record
//! that it cannot read, which would leave a real old release with a gap in its metadata.

use super::gateway::End;
use super::plan::{Bug, Plan};
use super::run::{Cluster, GatewayInput};
use super::{net::Arrival, random};
use crate::checks::{AlwaysStarts, Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use weir_core::peer::Message;
use weir_core::peer::handshake::Hello;
use weir_core::peer::{VERSION, VERSION_MIN};
use weir_log::OpenError;
use weir_protocol::rng::Rng;
use weir_protocol::types::Nanos;

/// No gateway receives data of a feature level that it does not support.
pub struct AllUnderstand;

impl AllUnderstand {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "AllUnderstand", what })
    }
}

impl Cluster {
    /// Makes the gateway's next boot use the newest release.
    pub fn upgrade(&mut self, index: usize) {
        if self.gateways[index].version < VERSION {
            log::debug!("{:?} gateway {} is upgraded", self.world.now, index + 1);
            self.gateways[index].version = VERSION;
        }
    }

    /// Sets a gateway's hello, and closes its connections to peers below the version that it
    /// requires.
    pub fn introduce(&mut self, index: usize, mut hello: Hello, level: u16) {
        hello.version = match self.plan.bug {
            Bug::TakenForNew => VERSION,
            _ => self.gateways[index].version,
        };
        hello.version_min = VERSION_MIN.max(level);
        self.gateways[index].hello = Some(hello);
        self.gateways[index].formatted = true;
        for other in 0..self.gateways.len() {
            let speaks = self.gateways[other].hello.as_ref().map(|hello| hello.version);
            let link = self.net.link((index, other));
            if speaks.is_some_and(|version| version < level) && link != 0 {
                let what = GatewayInput::Peer { from: other, link, arrival: Arrival::Down };
                self.world.after(Nanos(0), super::run::Event::To { gateway: index, what });
                self.hang_up((index, other), 10_000);
            }
        }
    }

    /// Range fetches need level 2, and requests with a client identity need level 4.
    pub fn may_be_sent(&self, to: usize, message: &Message) -> Verdict {
        let ranges = matches!(message, Message::RangeFetch(_) | Message::Range(..));
        let says_who = matches!(message, Message::ClientRequest(..));
        let version = self.gateways[to].version;
        if ranges && version < 2 || says_who && version < 4 {
            return AllUnderstand::fails(format!("gateway {} is sent {message:?}", to + 1));
        }
        Ok(())
    }

    /// Handles a gateway that cannot open its store.
    pub fn refused(&mut self, index: usize, error: &OpenError) -> Verdict {
        let version = self.gateways[index].version;
        match error {
            OpenError::NewerMetadata { .. } if self.gateways[index].went_back => {
                self.end(index, End::Kill);
                Ok(())
            }
            OpenError::NewerMetadata { .. } => {
                let number = index + 1;
                AllUnderstand::fails(format!("gateway {number}, which knows level {version}"))
            }
            // Power was cut during formatting.
            OpenError::Blank | OpenError::NotALog if !self.gateways[index].formatted => {
                self.end(index, End::Kill);
                self.gateways[index].empty();
                self.boot(index)
            }
            _ => AlwaysStarts::fails(format!("gateway {}: {error:?}", index + 1)),
        }
    }

    /// Checks that the cluster uses the newest level once all gateways support it, and not before.
    pub fn has_its_level(&self) -> Result<(), String> {
        let least = self.gateways.iter().map(|gateway| gateway.version).min();
        let now = self.world.now;
        for node in self.gateways.iter().filter_map(|gateway| gateway.node.as_ref()) {
            let level = node.site_status(now).level;
            if Some(level) != least {
                return Err(format!("the level is {level}, and all know {least:?}"));
            }
        }
        Ok(())
    }

    /// Downgrades one gateway after the cluster's level has been raised.
    fn run_back(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        self.end(index, End::Kill);
        self.gateways[index].version = VERSION_MIN;
        self.gateways[index].went_back = true;
        self.boot(index)?;
        let before = self.crowd.acknowledged();
        self.pass(Nanos::from_ms(12_000))?;
        if self.gateways[index].serves {
            let number = index + 1;
            return AllUnderstand::fails(format!("gateway {number} went back, and serves"));
        }
        if self.plan.stays_available() && self.crowd.acknowledged() == before {
            return AllUnderstand::fails(format!("gateway {} stops the others", index + 1));
        }
        self.end(index, End::Kill);
        self.upgrade(index);
        self.gateways[index].went_back = false;
        self.boot(index)?;
        self.converge()?;
        self.audit()
    }
}

fn back(seed: u64) -> Result<Tally, Violation> {
    let mut plan = Plan::random(&mut Rng::new(seed));
    plan.calm();
    let mut cluster = Cluster::new(seed, plan);
    cluster.run_back()?;
    Ok(cluster.tally())
}

#[test]
fn a_site_is_upgraded_while_everything_goes_wrong() {
    seeds("a_site_is_upgraded", 3, |seed| {
        random(seed, |plan| {
            plan.upgrade = true;
            plan.kills = true;
        })
    });
}

#[test]
fn a_downgraded_gateway_cannot_rejoin() {
    seeds("a_gateway_that_goes_back", 3, back);
}

#[test]
fn a_level_that_is_used_too_early_is_found() {
    must_find("TakenForNew of a site", &["AllUnderstand"], |seed| {
        random(seed, |plan| {
            plan.bug = Bug::TakenForNew;
            plan.upgrade = true;
        })
    });
}

fn old(seed: u64, bug: Bug) -> Result<Tally, Violation> {
    let mut cluster = super::rot::calm(seed, |plan| plan.bug = bug);
    cluster.run_old()?;
    Ok(Tally { harms: cluster.repairs.refills, ..cluster.tally() })
}

#[test]
fn an_old_cluster_repairs_damage_by_refetching_the_partition() {
    let total = seeds("an_old_cluster_repairs_damage_by", 2, |seed| old(seed, Bug::None));
    assert!(total.harms > 0, "nothing was ever started again, so nothing is proved");
}

#[test]
fn a_message_that_an_old_release_does_not_support_is_found() {
    must_find("RangesTooEarly of a site", &["AllUnderstand"], |seed| {
        old(seed, Bug::RangesTooEarly)
    });
}
