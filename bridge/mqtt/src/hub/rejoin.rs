//! Returns to the site once a [cut](crate::cut) is merged.
//!
//! Meanwhile another gateway may have adopted a session, or served its client.
//!
//! | the site's copy | the local session | result |
//! |---|---|---|
//! | none was ever held there | any | it stays |
//! | is only a claim | was not used since | it is handed over as usual |
//! | exists, or has ended | was not used during the cut | it is dropped |
//! | its client was heard later | was used | it is dropped, and its connection is closed |
//! | otherwise | was used | it gets a higher epoch, which ends the copy |
//!
//! A client whose will the site has published is disconnected, so that it announces itself again.

use super::Hub;
use super::alone::Alone;
use super::restore::Restored;
use crate::clock::Clock;
use crate::cut::{Correction, Offsets};
use crate::delivery::{Heard, RetainedRequest, SiteLog, plain_filter};
use crate::ingest::{TopicMetadata, TopicNumber, TopicSpec};
use crate::notices::{Merged, Notices, fingerprint};
use crate::packet::{Incoming, MqttError, Publish, is_sys, reason};
use crate::session::{Entry, Missing, RemoteSessions, Role, Session, SessionRecord};
use crate::slab::Key;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;
use weir_protocol::small::SmallSet;
use weir_protocol::types::NodeId;

const WILL_PUBLISHED: MqttError = MqttError::new(
    reason::UNSPECIFIED_ERROR,
    "the site published its will while this gateway was cut off, so it must reconnect",
);

/// The site's sessions, as a merge has read them.
#[derive(Debug)]
pub(crate) struct SiteSessions {
    pub remote: RemoteSessions,
    /// The records in this gateway's own topic.
    pub own: Restored,
    /// Other gateways' records of this one's subscribers, from before the merge, with their ranks.
    pub copies: HashMap<Rc<str>, ((u32, NodeId), SessionRecord)>,
    pub correction: Correction,
}

/// Everything that the hub needs to continue in the site.
#[derive(Debug)]
pub(crate) struct Rejoin {
    pub producer: (i64, i16),
    pub topics: Vec<(TopicNumber, TopicMetadata)>,
    pub log: SiteLog,
    pub sessions: SiteSessions,
    pub time: Option<(Instant, i64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contest {
    None,
    Won,
    Lost,
    /// Another gateway has asked for the session, but does not hold it yet.
    Claimed,
}

impl Hub {
    /// Forgets the notices, so that a merge reads them from the start.
    pub fn forget_notices(&mut self) {
        self.notices = Notices::new(self.ingest.node(), self.notices.is_site());
    }

    /// Whether a merge has stored a QoS 2 publish. During a cut, its own merge finds out.
    pub(super) fn find_in_merges(&mut self, message: &Incoming) -> Merged {
        if self.notices.announced().is_empty() || self.cut().is_some() {
            return Merged::No;
        }
        let Publish { packet_identifier, payload, dup, .. } = *message.publish;
        let client_id = message.client_id.as_bytes();
        let fingerprint = fingerprint(client_id, packet_identifier, message.topic, payload);
        self.notices.announced().check(fingerprint, dup, self.clock.now)
    }

    /// Handles the result of an [`super::Action::SearchMerges`].
    pub fn merges_searched(&mut self, found: Option<HashMap<u64, Option<Missing>>>) {
        self.notices.announced().end_search(found);
        self.unblock();
    }

    /// The ends of the local store. That of the retained messages is where their index ends.
    pub fn indexed_ends(&self) -> Offsets {
        let ends = self.ingest.local_ends().unwrap_or_default();
        Offsets { retained: ends.retained.min(self.delivery.retained().end()), ..ends }
    }

    /// The same, if no message is on its way to the store or to the index.
    pub fn settled_ends(&self) -> Option<Offsets> {
        self.ingest.settled_local_ends().filter(|ends| *ends == self.indexed_ends())
    }

    pub fn user_topic(&self, name: &str) -> TopicSpec {
        self.topics.spec_of(name)
    }

    pub fn default_topic(&self) -> TopicSpec {
        self.ingest.spec(self.topics.default_topic())
    }

    /// Whether a client has a persistent session with subscriptions here.
    pub fn has_subscriber(&self, client_id: &str) -> bool {
        let session = self.sessions.of_client(client_id);
        session.is_some_and(|it| it.is_persistent() && it.subscriber.is_some())
    }

    /// The subscribers whose clients have moved to another gateway.
    pub fn moved_subscribers(&self, site: &SiteSessions) -> SmallSet<Key> {
        let sessions = self.sessions.iter().map(|(_, session)| session);
        let has_moved = |contest| matches!(contest, Contest::Lost | Contest::Claimed);
        let moved = sessions.filter(|session| has_moved(self.contest(session, site)));
        moved.filter_map(|session| session.subscriber).collect()
    }

    fn contest(&self, session: &Session, site: &SiteSessions) -> Contest {
        let copy = site.remote.leader(&session.client_id);
        let copy = copy.filter(|copy| copy.owner == session.owner || copy.session_id == session.id);
        let rank = (session.epoch, self.ingest.node());
        let was_held = site.remote.was_held_above(session.id, rank);
        if copy.is_none() && !was_held {
            return Contest::None;
        }
        // A claim depends on this gateway's record, and ends if that is deleted.
        let is_claimed = !was_held && copy.is_some_and(|copy| copy.role == Role::Claimant);
        let lost = if is_claimed { Contest::Claimed } else { Contest::Lost };
        let seen_ms = site.correction.apply(self.seen_ms(session));
        let is_used = session.connection.is_some()
            || self.cut().is_some_and(|cut| session.seen_ms >= cut.since_ms);
        let is_stale = |copy: &Entry| copy.rank() < rank && copy.client_seen_ms == 0;
        match copy {
            Some(copy) if is_stale(copy) => Contest::Won,
            Some(copy) if copy.client_seen_ms > seen_ms => lost,
            // Its client may have waited silently for an acknowledgement until it was sent away.
            Some(_) if self.site.was_connected(session.id) => Contest::Won,
            _ if is_used => Contest::Won,
            _ => lost,
        }
    }

    /// Ends the cut. All local messages must be merged, and the cut's tasks cancelled. `heard`
    /// describes a subscriber that has received the local entries below an offset.
    pub fn join_site(&mut self, rejoin: Rejoin, heard: &dyn Fn(i64) -> Heard, clock: Clock) {
        self.clock = clock;
        let Rejoin { producer, topics, log, sessions, time } = rejoin;
        let contests: Vec<_> =
            self.sessions.iter().map(|(key, it)| (key, self.contest(it, &sessions))).collect();
        let Some(alone) = self.site.take_alone(clock.now) else { return };
        let (cut, since, held) = alone.end();
        let SiteSessions { remote, mut own, copies, correction } = sessions;
        let retained_from = log.retained_from;
        self.set_site_time(time);
        self.remote = remote;
        self.ingest.join_site(producer, &topics, clock.now);
        self.delivery.join_site(log, heard);
        self.delivery.backdate_subscriptions(since, correction.by_ms);
        self.delivery.set_trimmed(self.notices.trimmed_to().min(self.delivery.log_durable()));
        self.restart_rounds();
        self.sessions.cancel_trim();
        held.for_each(|(key, number)| self.acknowledge(key, number));
        for (key, contest) in contests {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            session.seen_ms = correction.apply(session.seen_ms);
            session.positions.clear();
            match contest {
                Contest::Lost => self.abandon(key, None),
                Contest::Won => self.keep_contested(key, &copies, since),
                Contest::Claimed => self.remote.mark_changed(&session.client_id),
                Contest::None => {}
            }
            self.return_session(key, retained_from, &alone);
        }
        let is_ended = |role, offset| role == Role::Holder && offset < cut.sessions_known_to;
        let is_here = |client_id: &str| self.sessions.find(client_id).is_some();
        for client_id in own.remove(|id, role, offset| is_here(id) || is_ended(role, offset)) {
            if !self.wills.is_unfinished(&client_id) {
                self.delete_record(&client_id);
            }
        }
        self.install(own, clock.now);
        self.tick_by(Some(clock.now));
        self.resume_all();
    }

    fn keep_contested(
        &mut self,
        key: Key,
        copies: &HashMap<Rc<str>, ((u32, NodeId), SessionRecord)>,
        cut_since: Instant,
    ) {
        let (epoch, node, clock) =
            (self.remote.outbid(), self.ingest.node(), self.site_clock(self.clock));
        let Some(session) = self.sessions.get_mut(key) else { return };
        let was_adopted = self.remote.was_held_above(session.id, (session.epoch, node));
        session.epoch = epoch;
        self.remote.hold(&session.client_id, session.id, epoch);
        if let Some((_, copy)) = copies.get(&session.client_id).filter(|it| it.1.id == session.id)
            && let Some((subscriber, record)) = session.subscriber.zip(copy.subscriber.as_ref())
        {
            self.delivery.continue_from(subscriber, record, copy.seen_ms > 0, clock);
        }
        let is_old = |it: &Key| self.connections.get(*it).is_some_and(|it| it.since() < cut_since);
        let mourned = session.connection.filter(|it| was_adopted && is_old(it));
        let mourned = mourned.filter(|_| session.will.take().is_some());
        self.sessions.store(key);
        mourned.into_iter().for_each(|key| self.reject(key, WILL_PUBLISHED, clock.now));
    }

    /// Stores a session in the site again, and makes the site log its messages.
    fn return_session(&mut self, key: Key, retained_from: i64, alone: &Alone) {
        let Some(session) = self.sessions.get(key) else { return };
        let (is_stored, subscriber) = (session.stored, session.subscriber);
        if let Some(subscriber) = subscriber {
            let paths = self.delivery.paths_of(subscriber).filter(|path| !is_sys(path));
            for path in paths.map(String::from).collect::<Vec<_>>() {
                let filter = plain_filter(&path);
                // The site has not logged its messages, so it may have missed retained states.
                let is_unlogged =
                    filter == path && self.notices.is_site() && !self.notices.was_covered(filter);
                let owed = alone.retained_owed(subscriber, &path).map(|it| it.min(retained_from));
                if let Some(from) = owed.or(is_unlogged.then_some(retained_from)) {
                    let request = RetainedRequest { from, ..Default::default() };
                    self.delivery.send_retained(subscriber, &path, request);
                }
                self.notices.cover(filter);
            }
            let pin = self.delivery.pin_of(subscriber);
            self.notices.set_keep_from(pin.min(self.notices.own_keep_from()));
        }
        if is_stored {
            self.rewrite_session(key);
        }
    }
}
