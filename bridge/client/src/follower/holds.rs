//! Reports unread records to the local node, so that retention spares them while the log has space.
//!
//! Every gateway of a site reports, because each applies retention to its own replicas. A report
//! names positions that are stored already and stays in memory, so it costs no write.

use weir_protocol::holds::{Holds, RouteHolds};
use weir_protocol::limits::SINK_PRIORITY;
use weir_protocol::types::Offset;

use crate::{Client, Outlooks, Topic};

/// The followers of one kind report together, and each report replaces their last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FollowerKind {
    Mirrors,
    Sinks,
    Queries,
    Downlinks,
}

/// Holds the partitions of `topics` from their positions on, at a priority below that of any
/// mirror. Only the names of mirrors have no space.
pub fn hold_from(
    name: &str,
    topics: &[&Topic],
    position: &dyn Fn(&Topic, i32) -> i64,
) -> RouteHolds {
    let unsent = topics.iter().map(|topic| {
        let indexes = 0..topic.partitions.len() as i32;
        (topic.id, indexes.map(|index| Offset(position(topic, index))).collect())
    });
    let unsent = unsent.collect();
    RouteHolds { name: name.into(), priority: SINK_PRIORITY, retention_waits: true, unsent }
}

impl Client {
    /// Reports holds to the local node, if there is one. `topics` are all that exist: while there
    /// is any hold, the node keeps the others in full. So the first report, which must precede the
    /// first retention pass, lists none.
    pub fn hold(
        &self,
        kind: FollowerKind,
        topics: &[Topic],
        routes: Vec<RouteHolds>,
    ) -> Option<Outlooks> {
        let node = self.settings().bootstrap.local_node()?;
        let topics = topics.iter().filter(|topic| !topic.error_code.is_error());
        let topics = topics.map(|topic| (topic.id, topic.partitions.len())).collect();
        node.hold(kind, Holds { routes, topics })
    }
}
