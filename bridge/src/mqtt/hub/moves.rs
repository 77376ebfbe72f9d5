//! Keeps a gateway from acting on an outdated view of the site's sessions.
//!
//! Each gateway's sessions are read through a fetch of their own, so their records arrive in any
//! order, and not at all while this gateway is frozen or cut off.

use super::Hub;
use crate::ingest::Ticket;
use crate::mqtt::connection::Phase;
use crate::mqtt::headers;
use crate::mqtt::session::SessionRecord;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_core::types::NodeId;

/// A response about another gateway's sessions counts for this long, if it has taken no longer. A
/// fetch waits for two seconds, and a site needs three to take the sessions of a lost gateway.
const LEASE: Duration = Duration::from_secs(3);

/// How long a client waits for the record of the gateway that its session was given to.
const MOVED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Moves {
    started: Instant,
    /// When each gateway's sessions were last read to their end.
    read_at: BTreeMap<NodeId, Instant>,
    /// Sessions that were given to a gateway whose record has not been read yet: their old epoch,
    /// and the end of the wait.
    expected: BTreeMap<Rc<str>, (u32, Instant)>,
}

impl Moves {
    pub fn new(started: Instant) -> Moves {
        Moves { started, read_at: BTreeMap::new(), expected: BTreeMap::new() }
    }

    /// Notes that a fetch that was sent at `asked` has reached the end of a gateway's sessions.
    pub fn renew_lease(&mut self, node: NodeId, asked: Instant, now: Instant) {
        if now < asked + LEASE {
            self.read_at.insert(node, now);
        }
    }
}

impl Hub {
    /// Whether the other gateways' sessions were read recently. If not, one of them may have taken
    /// this gateway's sessions, and published their wills.
    pub(super) fn are_sessions_current(&self, now: Instant) -> bool {
        let Moves { started, read_at, .. } = &self.moves;
        let mut present = self.elsewhere.nodes().filter(|it| !self.elsewhere.away().contains(it));
        present.all(|node| now < *read_at.get(&node).unwrap_or(started) + LEASE)
    }

    /// Notes that one gateway has given a session to another. It deletes its own record next, which
    /// must not look like the end of the session.
    pub(super) fn expect_move(&mut self, client_id: &Rc<str>, epoch: u32, now: Instant) {
        self.moves.expected.retain(|_, (_, until)| now < *until);
        if !self.elsewhere.has_newer(client_id, epoch) && self.sessions.find(client_id).is_none() {
            self.moves.expected.insert(client_id.clone(), (epoch, now + MOVED_WITHIN));
            self.tick_by(Some(now + MOVED_WITHIN));
        }
    }

    /// Gives away a session that was found at the start, and deletes its record. A gateway whose
    /// claim still waits would take the deletion alone for the end of the session.
    pub(super) fn give_stored(&mut self, client_id: &str, record: &SessionRecord, epoch: u32) {
        if let Some(node) = self.elsewhere.node_of(client_id).map(|node| node.0.to_string()) {
            let given = [(headers::SESSION_GIVEN, Some(node.as_bytes()))];
            self.push_record(client_id, Some(record), epoch, &given, Ticket::Nobody, self.clock);
        }
        self.push_record(client_id, None, 0, &[], Ticket::Nobody, self.clock);
    }

    pub(super) fn is_moving(&mut self, client_id: &str) -> bool {
        let until = self.moves.expected.get(client_id).map(|(_, until)| *until);
        let until = until.filter(|until| self.clock.now < *until);
        self.tick_by(until);
        until.is_some()
    }

    /// Takes note of another gateway's record of a session, which is a claim or the session itself.
    pub(super) fn move_seen(&mut self, client_id: &Rc<str>, epoch: u32, is_claim: bool) {
        if self.moves.expected.get(client_id).is_some_and(|(given, _)| *given < epoch) {
            self.moves.expected.remove(client_id);
            self.unblock();
        }
        if is_claim {
            return;
        }
        // A session that has ended is kept for its will, and is no longer found by its name.
        let ended = self.wills.is_unfinished(client_id).then(|| self.sessions.iter());
        let ended = ended.into_iter().flatten().filter(|(_, it)| it.client_id == *client_id);
        let keys: Vec<_> = ended.map(|(key, _)| key).chain(self.sessions.find(client_id)).collect();
        for key in keys {
            if let Some(session) = self.sessions.get_mut(key) {
                session.is_taken |= session.stored && session.epoch < epoch;
            }
        }
    }

    /// Ends the connections that wait for a session which another gateway has claimed. Their client
    /// has gone there, and each gateway would otherwise outbid the other's claim again and again.
    pub(super) fn end_waiting(&mut self, client_id: &Rc<str>, now: Instant) {
        let all = self.connections.iter_mut();
        let waiting =
            all.filter(|(_, it)| matches!(it.phase, Phase::New) && it.client_id == *client_id);
        for key in waiting.map(|(key, _)| key).collect::<Vec<_>>() {
            self.end(key, now);
        }
    }
}
