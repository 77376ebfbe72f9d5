//! Decides which gateway keeps a session after a [cut](super).
//!
//! Meanwhile another gateway may have adopted the session, or served its client.
//!
//! | the site's copy | the local session | result |
//! |---|---|---|
//! | none was ever held there | any | it stays |
//! | is only a claim | was not used since | it is handed over as usual |
//! | exists, or has ended | was not used during the cut | it is dropped |
//! | its client was heard later | was used | it is dropped, and its connection is closed |
//! | otherwise | was used | it gets a higher epoch, which ends the copy |
//!
//! The client may reach the copy after the merge has read it. That gateway then answers with a
//! still higher epoch, so the result is the same as if the client had come a moment earlier.

use super::Correction;
use super::alone::Alone;
use crate::session::{Entry, RemoteSessions, Role, Session, SessionRecord};
use std::collections::HashMap;
use std::rc::Rc;
use weir_protocol::types::NodeId;

/// Other gateways' records of this one's subscribers, from before the merge, with their ranks.
pub(crate) type SessionCopies = HashMap<Rc<str>, ((u32, NodeId), SessionRecord)>;

/// The sessions of the other gateways, as a merge has read them.
#[derive(Debug)]
pub(crate) struct SiteSessions {
    pub node: NodeId,
    pub remote: RemoteSessions,
    pub copies: SessionCopies,
    pub correction: Correction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contest {
    None,
    Won,
    Lost,
    /// Another gateway has asked for the session, but does not hold it yet.
    Claimed,
}

impl SiteSessions {
    /// Decides on a local session, whose client was last heard at `seen_ms` by the cut's clock.
    pub fn contest(&self, session: &Session, seen_ms: i64, alone: &Alone) -> Contest {
        let copy = self.remote.leader(&session.client_id);
        let copy = copy.filter(|copy| copy.owner == session.owner || copy.session_id == session.id);
        let rank = (session.epoch, self.node);
        let was_held = self.remote.was_held_above(session.id, rank);
        if copy.is_none() && !was_held {
            return Contest::None;
        }
        // A claim depends on this gateway's record, and ends if that is deleted.
        let is_claimed = !was_held && copy.is_some_and(|copy| copy.role == Role::Claimant);
        let lost = if is_claimed { Contest::Claimed } else { Contest::Lost };
        let is_used = session.connection.is_some() || session.seen_ms >= alone.cut().since_ms;
        let is_stale = |copy: &Entry| copy.rank() < rank && copy.client_seen_ms == 0;
        match copy {
            Some(copy) if is_stale(copy) => Contest::Won,
            Some(copy) if copy.client_seen_ms > self.correction.apply(seen_ms) => lost,
            // Its client may have waited silently for an acknowledgement until it was sent away.
            Some(_) if alone.was_connected(session.id) => Contest::Won,
            _ if is_used => Contest::Won,
            _ => lost,
        }
    }
}
