//! Moves the hub's components to the local store when a [cut](crate::cut) begins, and back to the
//! site once it is merged.
//!
//! A client whose will the site has published is disconnected, so that it announces itself again.

use super::Hub;
use super::restore::Restored;
use crate::clock::Reading;
use crate::cut::alone::{Alone, MergeState};
use crate::cut::contest::{Contest, SessionCopies, SiteSessions};
use crate::cut::merge::Delivered;
use crate::cut::{Cut, Offsets};
use crate::delivery::{Delivery, Heard, LOG, RetainedRequest, SiteLog, entry, plain_filter};
use crate::ingest::{Outcome, TopicMetadata, TopicNumber};
use crate::session::Role;
use std::collections::HashSet;
use std::ops::Range;
use std::time::Instant;
use weir_packet::slab::Key;
use weir_packet::{MqttError, is_sys, reason};
use weir_protocol::small::SmallSet;

const WILL_PUBLISHED: MqttError = MqttError::new(
    reason::UNSPECIFIED_ERROR,
    "the site published its will while this gateway was cut off, so it must reconnect",
);

/// Everything that the hub needs to continue in the site.
#[derive(Debug)]
pub(crate) struct Rejoin {
    pub producer: (i64, i16),
    pub topics: Vec<(TopicNumber, TopicMetadata)>,
    pub log: SiteLog,
    pub sessions: SiteSessions,
    /// The records in this gateway's own topic of sessions.
    pub own: Restored,
    pub time: Option<Reading>,
}

impl Hub {
    /// Begins or resumes a cut, at `time_ms` by the site's clock. The tasks that use the site must
    /// have been cancelled.
    pub fn leave_site(&mut self, cut: Cut, ends: Offsets, delivered: Delivered, time_ms: i64) {
        let now = self.clock.now;
        let interrupted = self.ingest.leave_site(ends, now);
        self.internal_topics().iter().for_each(|spec| self.ingest.open_locally(spec.topic, now));
        self.delivery.leave_site(&cut, ends.log);
        self.rounds.restart(&self.ingest, &mut self.delivery);
        self.remote.leave_site();
        self.topics.births().cancel_load();
        self.sessions.cancel_trim();
        let acknowledges = self.settings.acknowledge_alone;
        self.mode.leave(Alone::new(cut, (now, time_ms), delivered, &self.sessions, acknowledges));
        self.at(self.clock);
        for batch in interrupted.entries {
            batch.each((LOG, 0), |record, token| match record.value.and_then(entry::decode) {
                Some(message) => {
                    let mut pipeline = self.pipeline();
                    let delivered = pipeline.delivery.publish_alone(message, &mut pipeline.outputs);
                    pipeline.push_local_entry(delivered, record.headers, None, token);
                }
                None => self.outcome(token, Outcome::Durable),
            });
        }
        interrupted.done.into_iter().for_each(|token| self.outcome(token, Outcome::Durable));
        for key in self.sessions.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            session.moves_to = None;
            if session.stored {
                self.rewrite_session(key);
            }
        }
        self.resume_all();
    }

    /// Lets everything that waits try again.
    pub fn resume_all(&mut self) {
        self.deliver(Delivery::resume);
        self.retry_waiting();
        self.report_cut();
    }

    /// Changes the state of the merge, if there is a cut.
    pub fn update_merge(&mut self, update: impl FnOnce(&mut MergeState)) {
        self.mode.alone().map(Alone::merge).map(update);
        self.resume_all();
    }

    /// Applies a change of `mqtt.acknowledge_alone` to the current cut, as far as that allows it.
    pub fn follow_acknowledge_alone(&mut self) {
        let Some(alone) = self.mode.alone() else { return };
        for (key, number) in alone.set_acknowledges(self.settings.acknowledge_alone) {
            self.acknowledge(key, number);
        }
        self.report_cut();
    }

    pub fn report_cut(&mut self) {
        let status =
            self.mode.alone().map(|it| it.status(self.ingest.local_ends(), self.clock.now));
        self.counters().lock().cut = status;
    }

    /// See [`Alone::unreleased`].
    pub fn unreleased(&mut self) -> HashSet<(u64, u64)> {
        self.mode.alone().map(|alone| alone.unreleased(&self.sessions)).unwrap_or_default()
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

    /// Whether a client has a persistent session with subscriptions here.
    pub fn has_subscriber(&self, client_id: &str) -> bool {
        let session = self.sessions.of_client(client_id);
        session.is_some_and(|it| it.is_persistent() && it.subscriber.is_some())
    }

    /// The subscribers whose clients have moved to another gateway.
    pub fn moved_subscribers(&mut self, site: &SiteSessions) -> SmallSet<Key> {
        let contests = self.contests(site).into_iter();
        let moved = contests.filter(|(_, it)| matches!(it, Contest::Lost | Contest::Claimed));
        moved.filter_map(|(key, _)| self.sessions.subscriber_of(Some(key))).collect()
    }

    fn contests(&mut self, site: &SiteSessions) -> Vec<(Key, Contest)> {
        let seen: Vec<_> = self.sessions.iter().map(|(_, it)| self.seen_ms(it)).collect();
        let Some(alone) = self.mode.alone() else { return Vec::new() };
        let sessions = self.sessions.iter().zip(seen);
        sessions.map(|((key, it), seen_ms)| (key, site.contest(it, seen_ms, alone))).collect()
    }

    /// Ends the cut. All local messages must be merged, and the cut's tasks cancelled. `heard`
    /// describes a subscriber that has received the local entries before a range, and perhaps
    /// those in it.
    pub fn join_site(&mut self, rejoin: Rejoin, heard: &dyn Fn(Range<i64>) -> Heard) {
        let Rejoin { producer, topics, log, sessions, mut own, time } = rejoin;
        let contests = self.contests(&sessions);
        let Some(alone) = self.mode.rejoin(time) else { return };
        self.at(self.clock);
        self.sessions.notice_cut(self.clock.now);
        let (since, _) = alone.since();
        let SiteSessions { remote, copies, correction, .. } = sessions;
        let retained_from = log.retained_from;
        self.remote = remote;
        self.ingest.join_site(producer, &topics, self.clock.now);
        self.delivery.join_site(log, heard);
        self.topics.births().cancel_load();
        self.topics.births().clear();
        self.delivery.backdate_subscriptions(since, correction.by_ms());
        self.delivery.set_trimmed(self.notices.trimmed_to());
        self.rounds.restart(&self.ingest, &mut self.delivery);
        self.sessions.cancel_trim();
        alone.held().for_each(|(key, number)| self.acknowledge(key, number));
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
        let known_to = alone.cut().sessions_known_to;
        let is_ended = |role, offset| role == Role::Holder && offset < known_to;
        let is_here = |client_id: &str| self.sessions.find(client_id).is_some();
        for client_id in own.remove(|id, role, offset| is_here(id) || is_ended(role, offset)) {
            if !self.wills.is_unfinished(&client_id) {
                self.delete_record(&client_id);
            }
        }
        self.install(own);
        self.connections.tick_by(Some(self.clock.now));
        self.resume_all();
    }

    fn keep_contested(&mut self, key: Key, copies: &SessionCopies, cut_since: Instant) {
        let Some(session) = self.sessions.get_mut(key) else { return };
        let rank = (session.epoch, self.ingest.node());
        let was_adopted = self.remote.was_held_above(session.id, rank);
        if let Some((_, copy)) = copies.get(&session.client_id).filter(|it| it.1.id == session.id)
            && let Some((subscriber, record)) = session.subscriber.zip(copy.subscriber.as_ref())
        {
            self.delivery.continue_from(subscriber, record, copy.seen_ms > 0, self.clock);
        }
        let is_old = |it: &Key| self.connections.get(*it).is_some_and(|it| it.since() < cut_since);
        let mourned = session.connection.filter(|it| was_adopted && is_old(it));
        let mourned = mourned.filter(|_| session.will.take().is_some());
        self.outbid(key);
        mourned.into_iter().for_each(|key| self.reject(key, WILL_PUBLISHED));
    }

    /// Stores a session in the site again, and makes the site log its messages.
    fn return_session(&mut self, key: Key, retained_from: i64, alone: &Alone) {
        if let Some(subscriber) = self.sessions.subscriber_of(Some(key)) {
            let paths = self.delivery.paths_of(subscriber).filter(|path| !is_sys(path));
            for path in paths.map(String::from).collect::<Vec<_>>() {
                let filter = plain_filter(&path);
                // The site has not logged its messages, so it may have missed retained states.
                let is_unlogged = filter == path
                    && self.mode.exchanges_notices()
                    && !self.notices.was_covered(filter);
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
        if self.sessions.get(key).is_some_and(|session| session.stored) {
            self.rewrite_session(key);
        }
    }
}
