//! Makes the last gateway of a site a site of its own: `weir cluster recover`.
//!
//! The gateway becomes the only voter, and the only replica of every partition. The caller marks
//! the log as restored, so the next start announces a new incarnation. The Kafka cluster id stays,
//! since mirrors know the site by it. The quorum gets a new id, and the other gateways' stores are
//! [retired](crate::metadata::marks::RETIRED).

use super::Record;
use super::rewrite::Stored;
use crate::metadata::controller::single_replica_configs;
use crate::metadata::{Image, PartitionState, marks};
use crate::quorum::{ClusterId, Formation};
use alloc::string::String;
use alloc::vec::Vec;
use serde::Serialize;
use weir_log::OpenError;
use weir_log::inspect::Perform;
use weir_protocol::auth::Permission;
use weir_protocol::restore::RESTORE_POINT;
use weir_protocol::types::NodeId;

/// The last known state of a gateway's copy of a topic, by its worst partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Copy {
    Complete,
    Stale,
    Missing,
}

/// The data that a recovery would keep.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Survey {
    /// The other gateways of the site.
    pub others: Vec<i32>,
    /// Whether the gateway has been part of a site, and has stored topics there.
    pub is_broker: bool,
    pub topics: Vec<(String, Copy)>,
    /// See [`Image::closed_default`].
    #[serde(skip)]
    pub closed_default: Option<Permission>,
}

/// Reads what a gateway's log has of its site.
pub fn survey(medium_bytes: u64, node: NodeId, perform: Perform<'_>) -> Result<Survey, OpenError> {
    let stored = Stored::read(medium_bytes, node, perform)?;
    let image = stored.image();
    let copy = |state: &PartitionState| match state.is_replica(node) {
        true if state.is_in_sync(node) || state.elr.contains(&node) => Copy::Complete,
        true => Copy::Stale,
        false => Copy::Missing,
    };
    let topics = image.topics_by_name().map(|topic| {
        let states = topic.partitions.iter().filter_map(|number| image.state(*number));
        (topic.name.clone(), states.map(copy).max().unwrap_or(Copy::Complete))
    });
    Ok(Survey {
        others: image.brokers().map(|it| it.node.0).filter(|it| *it != node.0).collect(),
        is_broker: image.broker(node).is_some_and(|own| own.holds_partitions),
        topics: topics.collect(),
        closed_default: image.closed_default(),
    })
}

/// Rewrites a log that no node has open. `random` becomes the quorum's id. After a power cut, it
/// can be repeated.
pub fn recover(
    medium_bytes: u64,
    node: NodeId,
    random: [u8; 16],
    perform: Perform<'_>,
) -> Result<(), OpenError> {
    let stored = Stored::read(medium_bytes, node, perform)?;
    let mut image = stored.image().clone();
    changes(stored.image(), node).iter().for_each(|record| image.apply(record, 0));
    let alone = Formation::alone(node, stored.directory());
    stored.replace(&image.snapshot(), Formation { cluster: ClusterId(random), ..alone }, perform)
}

/// The records that leave one gateway with everything.
fn changes(image: &Image, node: NodeId) -> Vec<Record> {
    let others = || image.brokers().filter(|broker| broker.node != node);
    let mut retired: Vec<String> = image.retired_stores().into_iter().map(String::from).collect();
    retired.extend(others().map(|broker| marks::store_name(&broker.directory)));
    let mut records: Vec<Record> =
        marks::ALL.iter().map(|name| marks::record(node, name, None)).collect();
    records.push(marks::record(node, marks::RETIRED, Some(&retired.join(","))));
    records.push(marks::record(node, RESTORE_POINT, image.restore_config()));
    records.extend(others().map(|broker| Record::BrokerRemoved { node: broker.node }));
    records.extend(image.voters().map(|(node, _)| Record::VoterRemoved { node }));
    records.extend(single_replica_configs(image));
    for (number, before) in image.states() {
        let Some(of) = image.partition_of(number) else { continue };
        let PartitionState { leader_epoch, partition_epoch, .. } = *before;
        let state = PartitionState { leader_epoch, partition_epoch, ..PartitionState::alone(node) };
        records.push(Record::Partition { topic: of.topic, index: of.index, state });
    }
    // A topic that was on several gateways grows again with the site.
    let spread = |it: &&crate::metadata::Topic| {
        it.partitions.iter().filter_map(|it| image.state(*it)).any(|it| it.replicas.len() > 1)
    };
    records.extend(image.topics().filter(spread).filter_map(|topic| topic.mark_placed(false)));
    records
}
