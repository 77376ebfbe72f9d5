//! A site with many partitions: a change that affects all of them must take a few metadata entries
//! rather than one per partition, because every entry needs its own flush.

use super::gateway::End;
use super::operator::Operation;
use super::rot::calm;
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, seeds};
use weir_protocol::types::Nanos;
use weir_protocol::wire::topics::{CreatableTopic, CreateTopicsRequest};

const PARTITIONS: i32 = 150;
/// Enough entries for fencing, a registration, and concurrent changes.
const ENTRIES_MAX: u64 = 40;

impl Cluster {
    fn run_many(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        let topic = CreatableTopic {
            name: "many".into(),
            num_partitions: PARTITIONS,
            replication_factor: 3,
            ..Default::default()
        };
        let topics = vec![topic];
        let request = CreateTopicsRequest { topics, timeout_ms: 10_000, ..Default::default() };
        while !self.has_many() {
            self.ask_any(Operation::Else, &request, 5);
            self.pass(Nanos::from_ms(1_000))?;
        }
        self.converge()?;
        let before = self.applied();
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        self.end(index, End::Kill);
        self.pass(Nanos::from_ms(4_000))?;
        self.boot(index)?;
        self.converge()?;
        let entries = self.applied() - before;
        if entries > ENTRIES_MAX {
            let what = format!("{entries} entries for a start beside {PARTITIONS} partitions");
            return Err(Violation { checker: "FewEntries", what });
        }
        Ok(())
    }

    fn has_many(&self) -> bool {
        let mut nodes = self.gateways.iter().filter_map(|gateway| gateway.node.as_ref());
        nodes.any(|node| node.status().topics.iter().any(|topic| topic.name == "many"))
    }

    /// The highest metadata index that any gateway has applied.
    fn applied(&self) -> u64 {
        let nodes = self.gateways.iter().filter_map(|gateway| gateway.node.as_ref());
        nodes.map(|node| node.site_status(self.world.now).applied).max().unwrap_or(0)
    }
}

fn many(seed: u64) -> Result<Tally, Violation> {
    let mut cluster = calm(seed, |_| {});
    cluster.run_many()?;
    Ok(cluster.tally())
}

#[test]
fn a_gateway_that_comes_back_to_many_partitions_costs_few_entries() {
    seeds("a_gateway_that_comes_back_to_many", 2, many);
}
