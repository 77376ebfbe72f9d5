//! The QoS 2 publishes of a merge that have had no PUBREL, so that their devices may still resend
//! them to any gateway.
//!
//! A merge recognizes a resend that the site has stored. This is the other direction: a merge
//! announces these publishes before it writes them. A gateway that is sent one of them takes the
//! turn to merge, searches for the merged copy, and writes only what is missing.

use crate::cut::hash;
use crate::session::Missing;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;

/// Time for which a device may still resend a publish after its merge has finished.
const RESENT_WITHIN: Duration = Duration::from_secs(600);

/// The announcement of one gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unreleased {
    pub cut: u64,
    /// The [`fingerprint`] of each publish, and the hash of its identity in the cut.
    pub publishes: Vec<(u64, u64)>,
    /// The partitions that they are merged into, each with an offset before them.
    pub positions: Vec<(String, i32, i64)>,
}

#[derive(Debug, Default)]
pub(crate) struct Announced {
    /// Each gateway's announcement, and the time at which it was withdrawn.
    by_node: SmallMap<NodeId, (Unreleased, Option<Instant>)>,
    search: Search,
}

#[derive(Debug, Default)]
enum Search {
    #[default]
    Idle,
    Wanted,
    Running,
    /// The merged publishes, which cannot change while this gateway has the turn.
    Done(HashMap<u64, Option<Missing>>),
}

/// The state of a publish in the merges of the site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    No,
    /// A search must finish first.
    Unknown,
    /// Its record is stored, and perhaps its entry too.
    Yes(Option<Missing>),
}

/// A hash of a QoS 2 publish that does not change when it is resent.
pub(crate) fn fingerprint(client_id: &[u8], identifier: u16, topic: &str, payload: &[u8]) -> u64 {
    hash(&[client_id, &identifier.to_be_bytes(), topic.as_bytes(), payload])
}

impl Announced {
    pub(super) fn read(&mut self, node: NodeId, unreleased: Option<Unreleased>, now: Instant) {
        match unreleased {
            Some(unreleased) => _ = self.by_node.insert(node, (unreleased, None)),
            None => self.by_node.get_mut(&node).into_iter().for_each(|it| it.1 = Some(now)),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Looks a publish up. One that is not resent shows that its packet identifier is in new use.
    pub fn check(&mut self, fingerprint: u64, is_resent: bool, now: Instant) -> Merged {
        self.by_node
            .retain(|_, (_, withdrawn)| withdrawn.is_none_or(|at| now < at + RESENT_WITHIN));
        let mut all = self.by_node.values_mut().map(|(unreleased, _)| &mut unreleased.publishes);
        if !is_resent {
            all.for_each(|publishes| publishes.retain(|it| it.0 != fingerprint));
            return Merged::No;
        }
        if !all.any(|publishes| publishes.iter().any(|it| it.0 == fingerprint)) {
            return Merged::No;
        }
        match &self.search {
            Search::Done(found) => {
                return found.get(&fingerprint).copied().map_or(Merged::No, Merged::Yes);
            }
            Search::Idle => self.search = Search::Wanted,
            Search::Wanted | Search::Running => {}
        }
        Merged::Unknown
    }

    /// Returns whether a search must begin. It ends with [`Announced::end_search`].
    pub fn begin_search(&mut self) -> bool {
        let is_wanted = matches!(self.search, Search::Wanted);
        if is_wanted {
            self.search = Search::Running;
        }
        is_wanted
    }

    pub fn all(&self) -> Vec<Unreleased> {
        self.by_node.values().map(|(unreleased, _)| unreleased.clone()).collect()
    }

    /// Lets further publishes wait for the next search, since the turn is about to end.
    pub fn pause_search(&mut self) {
        self.search = Search::Running;
    }

    /// Takes the merged publishes by their fingerprints, or `None` once the turn is over.
    pub fn end_search(&mut self, found: Option<HashMap<u64, Option<Missing>>>) {
        self.search = found.map_or(Search::Idle, Search::Done);
    }

    /// Whether a node has an announcement that it has not withdrawn.
    pub fn has(&self, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|(_, withdrawn)| withdrawn.is_none())
    }
}
