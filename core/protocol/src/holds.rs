//! The reports that mirrors and sinks exchange with the node about records that are not sent yet.

use crate::types::{Offset, TopicId};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A report of what the mirrors have not delivered yet. The default holds nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    pub routes: Vec<RouteHolds>,
    /// The topics that the report covers, mirrored or not, and their partition counts.
    pub topics: BTreeMap<TopicId, usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteHolds {
    pub name: String,
    pub priority: i32,
    /// Whether retention waits for the route. If not, its positions only serve its outlook.
    pub retention_waits: bool,
    /// The first unsent offset of each partition of the route's topics.
    pub unsent: BTreeMap<TopicId, Vec<Offset>>,
}

/// An estimate of how close a mirror's unsent records are to being deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outlook {
    /// Whether there are unsent records in a partition whose policy lets them be deleted.
    pub is_at_risk: bool,
    /// A lower bound on the age of the oldest unsent record.
    pub waiting_ms: u64,
    /// Bytes of the records that are deleted no earlier than the unsent ones, including those.
    pub kept_bytes: u64,
    /// The amount by which `kept_bytes` can grow before unsent records are deleted.
    pub room_bytes: u64,
    /// The time until retention deletes unsent records, if it does not wait for them.
    pub expires_in_ms: Option<u64>,
}
