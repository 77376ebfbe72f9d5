//! Passes a leader's [haste](crate::node::haste) on to its followers, whose flushes the client also
//! waits for. Each response says so until the follower has flushed the hurried records.

use super::Replicas;
use crate::replica::Fetch;
use alloc::string::String;
use weir_protocol::small::SmallSet;
use weir_protocol::types::{NodeId, Offset, PartitionNumber};

#[derive(Debug, Default)]
pub(super) struct Hurry {
    /// A client waits for the records below this offset.
    end: Offset,
    client: String,
    /// The followers that have had a response since.
    told: SmallSet<NodeId>,
}

impl Hurry {
    fn concerns(&self, fetch: &Fetch) -> bool {
        fetch.copying.is_some() && fetch.durable_offset < self.end
    }

    /// Whether a follower needs a response even if it has all the records.
    pub fn is_news(&self, node: NodeId, fetch: &Fetch) -> bool {
        self.concerns(fetch) && !self.told.contains(&node)
    }

    /// Returns the client to name in a response, if the follower must hurry.
    pub fn tell(&mut self, node: NodeId, fetch: &Fetch) -> Option<String> {
        self.told.insert(node);
        self.concerns(fetch).then(|| self.client.clone())
    }
}

impl Replicas {
    pub fn hurry_followers(&mut self, number: PartitionNumber, end: Offset, client: &str) {
        if let Some(Hurry { end: known, client: name, told }) =
            self.leading(number).map(|it| &mut it.hurry).filter(|it| it.end < end)
        {
            (*known, *told) = (end, SmallSet::default());
            name.replace_range(.., client);
        }
    }
}
