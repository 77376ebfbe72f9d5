//! Recognizes a gateway that has only ever been started, so that emptying it loses nothing.

use super::super::Node;
use super::rewrite::Stored;
use crate::metadata::{Image, Record, Topic, marks};
use weir_log::inspect::Perform;
use weir_log::{Log, OpenError};
use weir_protocol::local::GATEWAYS_TOPIC;
use weir_protocol::types::{NodeId, SCHEMAS, is_reserved};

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
    let is_untouched = |topic: &Topic| {
        let mut views = topic.partitions.iter().filter_map(|number| log.partition(*number));
        let is_gateways = is_reserved(&topic.name) || topic.name == SCHEMAS;
        HOUSEKEEPING.contains(&&*topic.name)
            || (is_gateways || topic.is_placeholder()) && views.all(|it| it.log_end.0 == 0)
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
        && image.topics().all(is_untouched)
        && !image.snapshot().iter().any(is_from_client)
}
