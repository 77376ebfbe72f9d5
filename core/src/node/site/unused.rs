//! Recognizes a gateway that has only ever been started, so that emptying it loses nothing.

use super::super::Node;
use super::rewrite::Stored;
use crate::metadata::{Image, Record, Topic, marks};
use weir_log::inspect::Perform;
use weir_log::{Log, OpenError};
use weir_protocol::local::GATEWAYS_TOPIC;
use weir_protocol::types::{NodeId, PartitionNumber, SCHEMAS, is_reserved};

/// The topics that a gateway writes to without any client.
const HOUSEKEEPING: [&str; 2] = ["__mirrors", GATEWAYS_TOPIC];

impl Node {
    /// Whether this gateway is alone, and has no record, user, ACL or topic from any client.
    pub fn is_unused(&self) -> bool {
        is_empty(&self.image, &self.log, self.settings.node)
    }

    /// Whether this gateway's log belongs to a cluster, even if that has no other gateway.
    pub fn has_cluster(&self) -> bool {
        self.site.quorum().is_some_and(|it| it.status(self.timers.now()).cluster.is_some())
    }
}

/// [`Node::is_unused`] for a log that no node has open.
pub fn is_unused(medium_bytes: u64, node: NodeId, perform: Perform<'_>) -> Result<bool, OpenError> {
    let stored = Stored::read(medium_bytes, node, perform)?;
    Ok(is_empty(stored.image(), stored.log(), node))
}

fn is_empty(image: &Image, log: &Log, node: NodeId) -> bool {
    let is_gateways =
        |it: &Topic| is_reserved(&it.name) || it.name == SCHEMAS || it.is_placeholder();
    // The log decides, since damaged metadata may lack a topic whose records are there.
    let has_records = |number: PartitionNumber| {
        let mut housekeeping = image.topics().filter(|it| HOUSEKEEPING.contains(&&*it.name));
        log.partition(number).is_some_and(|it| it.log_end.0 > 0)
            && !number.is_reserved()
            && !housekeeping.any(|it| it.partitions.contains(&number))
    };
    let is_from_client = |record: &Record| match record {
        Record::BrokerConfig { name, .. } => ![marks::HEALS, marks::CLOSED].contains(&&**name),
        Record::TopicDefault { .. }
        | Record::ClientQuota { .. }
        | Record::Credential { .. }
        | Record::Acl { .. }
        | Record::GroupConfig { .. } => true,
        _ => false,
    };
    image.brokers().map(|it| it.node).eq([node])
        && image.topics().all(is_gateways)
        && !log.partitions().any(|(number, _)| has_records(number))
        && !image.snapshot().iter().any(is_from_client)
}
