//! The connection to the node in the same process.

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Instant;
use weir_protocol::holds::Holds;
use weir_protocol::holds::Outlook;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// A connection to the node in the same process, or one whose socket somebody else serves. Frames
/// are whole: no size bytes in front of requests; replies carry theirs as [`Frame`] says. Dropping
/// it closes it.
#[derive(Debug)]
pub struct MemoryConnection {
    pub requests: Sender<Bytes>,
    pub replies: Receiver<Frame>,
}

/// The node's estimate for the unsent records of each route, by name.
#[derive(Debug)]
pub struct Outlooks {
    pub at: Instant,
    pub routes: BTreeMap<String, Outlook>,
}

/// Opens connections to the node in the same process, and by it to the others of its cluster.
pub trait LocalNode: Send + Sync {
    fn connect(&self) -> MemoryConnection;

    /// A connection to another gateway, whose Kafka listener is at `kafka` (`host:port`). One that
    /// does not come about is seen as closed.
    fn connect_to(&self, node: NodeId, kafka: String) -> MemoryConnection;

    /// The node's id, so that what it leads is asked over memory alone.
    fn node(&self) -> NodeId;

    /// Whether the node runs without a listener for peers, so that no other gateway can join it.
    fn is_standalone(&self) -> bool;

    /// Tells the node which records retention must spare, without waiting for it. Returns the
    /// node's response to an earlier call, if there is a new one.
    fn hold(&self, _holds: Holds) -> Option<Outlooks> {
        None
    }

    /// Tells the node which records retention must spare for sinks, in addition to the mirrors'.
    fn hold_for_sinks(&self, _holds: Holds) {}
}
