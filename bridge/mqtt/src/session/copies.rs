//! An index of the records that the gateways of a site have of each client's session.

use super::record::{SessionRecord, seen_ms};
use crate::connection::access::Owner;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;
use weir_client::{OwnedRecord, headers};
use weir_protocol::types::NodeId;

/// The role that a gateway's record gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It serves the session.
    Holder,
    /// It has requested the session.
    Claimant,
    /// It has handed the session over, and the record is the final state.
    Giver,
}

/// The newest record of a session in one gateway's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub node: NodeId,
    pub offset: i64,
    pub session_id: u64,
    pub epoch: u32,
    pub role: Role,
    pub owner: Option<Owner>,
    pub seen_at: Instant,
    /// See [`SessionRecord::seen_ms`].
    pub client_seen_ms: i64,
    /// The session has moved on since, so this record only waits to be deleted.
    pub is_stale: bool,
}

/// Orders the records of a client: the higher epoch wins, and then the higher node id.
pub(crate) type Rank = (u32, NodeId);

impl Entry {
    /// Orders records by how new their state is. A claim only repeats an earlier record.
    pub fn recency(&self) -> (bool, Rank) {
        (self.role != Role::Claimant, self.rank())
    }

    pub fn rank(&self) -> Rank {
        (self.epoch, self.node)
    }
}

/// A record from a topic of sessions.
#[derive(Clone, Debug)]
pub(crate) struct Seen<'a> {
    pub node: NodeId,
    pub client_id: &'a str,
    /// `None` for a tombstone.
    pub entry: Option<Entry>,
    /// The user of a client that is connected without a stored session; empty if it is anonymous.
    pub connected_as: Option<&'a str>,
}

impl<'a> Seen<'a> {
    /// Returns `None` for a record that is not about a session, such as a page of subscriptions.
    pub fn new(
        (node, offset): (NodeId, i64),
        (key, value): (Option<&'a [u8]>, Option<&[u8]>),
        header: impl Fn(&str) -> Option<&'a [u8]>,
        now: Instant,
    ) -> Option<Seen<'a>> {
        let text = |name| std::str::from_utf8(header(name)?).ok();
        let entry = value.and_then(SessionRecord::identify).map(|(owner, session_id)| Entry {
            node,
            offset,
            session_id,
            epoch: text(headers::SESSION_EPOCH).and_then(|it| it.parse().ok()).unwrap_or(0),
            role: match (header(headers::SESSION_CLAIMED), header(headers::SESSION_GIVEN)) {
                (Some(_), _) => Role::Claimant,
                (_, Some(_)) => Role::Giver,
                _ => Role::Holder,
            },
            owner,
            seen_at: now,
            client_seen_ms: seen_ms(header(headers::SESSION_SEEN)),
            is_stale: false,
        });
        let client_id = std::str::from_utf8(key?).ok()?;
        Some(Seen { node, client_id, entry, connected_as: text(headers::CLIENT_HERE) })
    }

    pub fn of(record: &'a OwnedRecord, node: NodeId, now: Instant) -> Option<Seen<'a>> {
        let header = |name: &str| record.headers.iter().find(|it| it.0 == name)?.1.as_deref();
        let contents = (record.key.as_deref(), record.value.as_deref());
        Seen::new((node, record.offset), contents, header, now)
    }
}

/// At most one entry for each client and gateway.
#[derive(Debug, Default)]
pub(super) struct Copies {
    by_client: HashMap<Rc<str>, Vec<Entry>>,
}

impl Copies {
    pub fn put(&mut self, client_id: &str, entry: Entry) {
        let Some(entries) = self.by_client.get_mut(client_id) else {
            self.by_client.insert(client_id.into(), vec![entry]);
            return;
        };
        entries.retain(|other| other.node != entry.node);
        entries.push(entry);
        let holders = entries.iter().filter(|entry| entry.role == Role::Holder);
        if let Some(holder) = holders.max_by_key(|entry| entry.rank()) {
            let (session_id, rank) = (holder.session_id, holder.rank());
            self.supersede(client_id, session_id, rank);
        }
    }

    pub fn remove(&mut self, client_id: &str, node: NodeId) {
        let Some(entries) = self.by_client.get_mut(client_id) else { return };
        entries.retain(|entry| entry.node != node);
        if entries.is_empty() {
            self.by_client.remove(client_id);
        }
    }

    /// Marks the records that a holder of this rank has made stale. Another session of the client
    /// is left alone: topics are read in no common order, so it may be the later one.
    pub fn supersede(&mut self, client_id: &str, session_id: u64, rank: Rank) {
        for entry in self.by_client.get_mut(client_id).into_iter().flatten() {
            entry.is_stale |= entry.session_id == session_id && entry.rank() < rank
                || entry.role == Role::Claimant && entry.epoch < rank.0;
        }
    }

    pub fn mark_stale(&mut self, is_stale: impl Fn(&Entry) -> bool) {
        self.by_client.values_mut().flatten().for_each(|entry| entry.is_stale |= is_stale(entry));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Rc<str>, &Entry)> {
        self.by_client.iter().flat_map(|(id, entries)| entries.iter().map(move |it| (id, it)))
    }

    pub fn client_ids(&self) -> impl Iterator<Item = &str> {
        self.by_client.keys().map(|client_id| &**client_id)
    }

    pub fn current(&self, client_id: &str) -> impl Iterator<Item = &Entry> {
        self.by_client.get(client_id).into_iter().flatten().filter(|entry| !entry.is_stale)
    }

    /// The gateway that has the session or is about to get it.
    pub fn leader(&self, client_id: &str) -> Option<&Entry> {
        self.current(client_id).filter(|it| it.role != Role::Giver).max_by_key(|it| it.rank())
    }

    /// The record with the newest state.
    pub fn source(&self, client_id: &str) -> Option<&Entry> {
        self.current(client_id).max_by_key(|entry| entry.recency())
    }
}
