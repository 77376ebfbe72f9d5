//! Chooses the gateway that runs a job that only one gateway of a site may run.
//!
//! The serving gateway with the lowest node id runs it, and the others stand by. This is not a
//! lock: during a failover two gateways may both run the job for a moment, so a job that cannot
//! tolerate that must fence its predecessor.
//!
//! Queries and sinks also move off a gateway that is in safe mode: see [`roster`].

mod roster;
#[cfg(test)]
mod tests;

pub use roster::{Job, Notice, Roster, Turn};

use std::time::Duration;

use super::error::Result;
use super::{Client, Cluster};
use weir_net::runtime;

/// The settings with which a job checks whether this gateway should run it.
#[derive(Clone, Copy, Debug)]
pub struct Standby {
    /// The topics whose metadata each check requests. `None` requests all.
    pub topics: Option<&'static [&'static str]>,
    /// The time between two checks while another gateway runs the job.
    pub interval: Duration,
}

/// The result of a check.
#[derive(Debug)]
pub struct Role {
    /// Whether this gateway should run the job. Always true for a client without a local node.
    pub is_first: bool,
    pub cluster: Cluster,
}

impl Standby {
    pub async fn check(&self, client: &Client) -> Result<Role> {
        let cluster = client.cluster(self.topics).await?;
        let local = client.settings().bootstrap.local_node();
        let is_first = local.is_none_or(|it| cluster.brokers.keys().next() == Some(&it.node().0));
        Ok(Role { is_first, cluster })
    }

    /// Like [`Standby::check`], for a job that safe mode pauses. It claims the job if it is this
    /// gateway's turn.
    pub async fn turn(&self, client: &Client, job: Job) -> Result<(Turn, Cluster)> {
        let cluster = client.cluster(self.topics).await?;
        let serving: Vec<i32> = cluster.brokers.keys().copied().collect();
        let local = client.settings().bootstrap.local_node();
        let turn = local.map(|it| it.roster().turn(job, it.node().0, &serving, runtime::now()));
        Ok((turn.unwrap_or(Turn::Here), cluster))
    }

    /// Waits until the next check is due.
    pub async fn wait(&self) {
        runtime::sleep(self.interval).await;
    }
}
