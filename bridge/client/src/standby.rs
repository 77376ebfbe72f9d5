//! Chooses the gateway that runs a job that only one gateway of a site may run.
//!
//! The serving gateway with the lowest node id runs it, and the others stand by. This is not a
//! lock: during a failover two gateways may both run the job for a moment, so a job that cannot
//! tolerate that must fence its predecessor.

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

    /// Waits until the next check is due.
    pub async fn wait(&self) {
        runtime::sleep(self.interval).await;
    }
}
