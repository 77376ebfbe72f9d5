//! Knows which replicas have evicted records that others still have.
//!
//! A replica's *shortness* is the number of its partition's replicas with a longer history. Leaders
//! report it, the controller stores it as a [mark](super::marks), and elections prefer the least.

use super::configs::elements;
use super::{Image, Record, Topic, is_internal, marks};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, PartitionNumber, is_reserved};

/// The replicas whose shortness is not 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Shortness(BTreeMap<(NodeId, PartitionNumber), u8>);

impl Shortness {
    pub fn get(&self, number: PartitionNumber, node: NodeId) -> u8 {
        self.0.get(&(node, number)).copied().unwrap_or(0)
    }

    /// Returns whether that changes anything.
    pub fn set(&mut self, number: PartitionNumber, node: NodeId, shortness: u8) -> bool {
        let before = match shortness {
            0 => self.0.remove(&(node, number)),
            _ => self.0.insert((node, number), shortness),
        };
        before.unwrap_or(0) != shortness
    }

    pub fn apply_mark(&mut self, node: NodeId, mark: Option<&str>) {
        self.0.retain(|(other, _), _| *other != node);
        let parse = |entry: &str| {
            let (number, shortness) = entry.split_once(':')?;
            Some(((node, PartitionNumber(number.parse().ok()?)), shortness.parse::<u8>().ok()?))
        };
        self.0.extend(mark.into_iter().flat_map(elements).filter_map(parse));
    }

    /// The record of a gateway's mark, without the replicas that it no longer has.
    pub fn record(&self, image: &Image, node: NodeId) -> Record {
        let entry = |number: PartitionNumber| {
            self.0.get(&(node, number)).map(|shortness| format!("{}:{shortness}", number.0))
        };
        let mark = image.replicas_on(node).filter_map(entry).collect::<Vec<String>>().join(",");
        marks::record(node, marks::SHORT, Some(&*mark).filter(|mark| !mark.is_empty()))
    }
}

impl Image {
    pub fn shortness(&self, number: PartitionNumber, node: NodeId) -> u8 {
        self.shortness.get(number, node)
    }
}

impl Topic {
    /// Whether the topic is a user's, and keeps its records as they arrived.
    pub fn is_history(&self) -> bool {
        !is_reserved(&self.name) && !is_internal(&self.name) && !self.policy.is_compacted()
    }
}
