//! Moves a session to the gateway of the site that its client connects to.
//!
//! Each gateway writes its sessions to its own topic and reads those of all others, so gateways
//! need no agreement before they write. A session that moves gets a higher epoch. The highest epoch
//! wins, and among equals the higher node id.
//!
//! ```text
//! new gateway                                   old gateway
//! a CONNECT waits for a check
//! a record claims the session               ->  the old connection ends; its writes complete
//! the session is loaded                     <-  a final record hands it over, with its will
//! a record says that it is held here        ->  the old record is deleted
//! ```
//!
//! A check reads the other gateways' topics to their ends. A gateway runs one before it answers a
//! CONNECT, after it has written a claim, and before it stores a will or a session's first QoS 2
//! publish. So of two gateways that race, at least one sees the other, and a gateway that was
//! frozen learns what it has lost before it acts. After a freeze or a brief cut, the packets that
//! wait for a session's record also wait for a check. A record is deleted only when its session has
//! ended or another gateway holds it, never for a mere claim.
//!
//! If the old gateway is offline or does not answer, the session is loaded from its last record,
//! and its client's publishes are searched for in the log (see [`super::restore`]). The first
//! online gateway adopts the sessions of one that stays offline, so that their wills are published.
//! A claim for a client that is waiting outranks an adoption.
//!
//! That search must come after the old gateway's last write. So the session of a QoS 2 publisher
//! waits until that gateway is either back and hands it over, or serves alone and will merge.
//!
//! Why not one topic for the site, whose partitions' leaders would own the sessions: a client would
//! wait for two gateways with each subscription, and depend on a gateway that it does not use.

use super::Hub;
use crate::delivery::Safeguard;
use crate::ingest::{AckToken, Record};
use crate::session::{
    CHOSEN_HEADER, Entry, IDLE_HEADER, RemoteSessions, Role, Seen, Session, SessionRecord,
    UnreleasedPublish, WillState,
};
use std::rc::Rc;
use std::time::Instant;
use weir_client::headers;
use weir_packet::slab::Key;
use weir_protocol::auth::Authorizer;
use weir_protocol::limit_reached;
use weir_protocol::small::SmallSet;
use weir_protocol::types::NodeId;

/// Sessions that move to this gateway.
impl Hub {
    pub fn remote(&mut self) -> &mut RemoteSessions {
        &mut self.remote
    }

    /// Whether this gateway knows where all sessions were when a connection was opened.
    pub(super) fn knows_sessions(&mut self, key: Key) -> bool {
        let may_ask = self.mode.clients_roam() && !self.is_isolated();
        let connection = self.connections.get(key).filter(|_| may_ask);
        connection.is_none_or(|connection| self.remote.checks().covers_or_fails(connection.since()))
    }

    /// Whether a gateway that takes a session over will wait for its next QoS 2 publish. That needs
    /// a check since the session's first position became durable, and since this gateway was last
    /// frozen: its sockets may still have publishes that their clients have resent elsewhere.
    pub(super) fn is_known_publisher(&mut self, key: Key) -> bool {
        let now = self.clock.now;
        let awake_since = self.mode.awake_since(now).filter(|_| Safeguard::StillHeld.holds());
        let Some(awake_since) = awake_since else { return true };
        let first = self.sessions.get_mut(key).and_then(|session| session.positions.first_mut());
        let used_since = first.map_or(awake_since, |it| *it.used_since.get_or_insert(now));
        self.remote.checks().covers_or_fails(used_since.max(awake_since))
    }

    /// Whether this gateway has read what the others did while they may have taken it for lost.
    ///
    /// An adopted session continues from its last record before the adoption. Its client may still
    /// be connected here, and would get every QoS 2 message twice that it completes meanwhile.
    pub(super) fn knows_of_adoptions(&mut self) -> bool {
        !Safeguard::Adoptions.holds()
            || self.mode.knows_of_adoptions(self.remote.checks(), self.clock.now)
    }

    /// Handles the result of an [`super::Action::CheckSessions`].
    pub fn sessions_checked(&mut self, has_passed: bool) {
        self.reconcile_sessions();
        match has_passed {
            true => self.remote.checks().pass(),
            false => {
                self.remote.checks().fail(self.notices.is_current(self.clock.now), self.clock.now)
            }
        }
        if self.remote.replace_unannounced(false) {
            let next = self.announce_clients();
            self.connections.tick_by(next);
        }
        self.retry_waiting();
    }

    /// Whether a client's session is here or does not exist. Otherwise it is fetched.
    pub(crate) fn is_session_here(&mut self, client_id: &Rc<str>) -> bool {
        if let Some(session) = self.sessions.of_client(client_id) {
            return session.moves_to.is_none();
        }
        // A cut ends this gateway's claims, also those for which a session was handed over.
        let is_abandoned = !self.mode.coordinates() && self.remote.has_copy(client_id);
        let is_given = self.remote.given(client_id).is_some() || is_abandoned;
        if self.remote.leader(client_id).is_none() && !is_given {
            return !self.remote.is_claimed(client_id);
        }
        match self.remote.contested_until(client_id, self.clock.now) {
            Some(until) => self.connections.tick_by(Some(until)),
            None => self.remote.claim(client_id),
        }
        false
    }

    /// Writes the claim for a session whose record has been read.
    pub fn write_claim(&mut self, client_id: &str, record: &SessionRecord) {
        let Some(epoch) = self.remote.unwritten_epoch(client_id) else { return };
        let headers = [(headers::SESSION_CLAIMED, Some(&b"1"[..]))];
        self.push_record(client_id, Some(record), epoch, &headers, AckToken::Untracked);
        self.ingest.hurry(client_id);
        self.remote.record_read(client_id, record);
        let partition = self.ingest.sessions();
        self.remote.claim_written(client_id, self.ingest.pushed(partition));
    }

    pub(super) fn advance_claims(&mut self) -> Option<Instant> {
        if !self.remote.has_claims() {
            return None;
        }
        let done = self.ingest.done(self.ingest.sessions());
        self.remote.advance(done, self.clock.now)
    }

    /// Serves a session that was loaded from `source`. `found` are its unreleased QoS 2 publishes.
    pub fn install_session(
        &mut self,
        (client_id, source): (&Rc<str>, &Entry),
        record: &SessionRecord,
        found: &[UnreleasedPublish],
    ) {
        self.reconcile(client_id);
        self.remote.record_read(client_id, record);
        let Some(epoch) = self.remote.finish_claim(client_id, source) else { return };
        if source.role == Role::Holder {
            self.sessions.notice_cut(self.clock.now);
        }
        let from = source.node.0;
        log::info!("mqtt: the session of \"{client_id}\" has moved here from gateway {from}");
        // The other gateways must see that it was held here, even if it ends right away.
        if record.expiry == 0 {
            self.push_record(client_id, Some(record), epoch, &[], AckToken::Untracked);
        }
        if let Some(key) = self.restore_session(client_id.clone(), record, found, epoch) {
            self.sessions.get_mut(key).into_iter().for_each(|it| it.admits = it.next_version());
            self.rewrite_session(key);
            self.flush_records();
        }
        if self.wills.is_due(client_id) {
            // Session records store no address, so ACLs check the will against the client's new
            // one.
            let waiting = self.connections.iter_mut().find(|(_, it)| it.client_id() == client_id);
            self.wills.set_address(client_id, waiting.and_then(|(_, it)| it.peer().address));
        }
        self.remote.keep_stale_until(self.ingest.pushed(self.ingest.sessions()));
        self.unblock();
    }

    /// Updates the list of online gateways. The first of them adopts the sessions of gateways that
    /// stay offline.
    pub fn set_online_gateways(&mut self, online: &SmallSet<NodeId>) {
        self.notices.set_present(online, self.clock.now);
        let lost = self.remote.set_online(online, self.clock.now);
        if !self.remote.offline().is_empty() {
            self.sessions.notice_cut(self.clock.now);
        }
        for client_id in self.remote.unclaimed() {
            if self.remote.given(&client_id).is_some_and(|(record, _)| record.expiry > 0) {
                self.remote.adopt(&client_id);
            } else if self.remote.forget_given(&client_id) {
                self.delete_record(&client_id);
            }
        }
        let is_first = online.iter().next() == Some(&self.ingest.node());
        if lost.is_empty() || !is_first || !self.notices.is_current(self.clock.now) {
            return;
        }
        let done = self.ingest.done(self.ingest.sessions());
        let leftovers = self.remote.take_leftovers(&lost, done);
        let timestamp = self.clock.wall_ms;
        for (partition, client_id) in leftovers.stale {
            let key = client_id.as_bytes();
            let record = Record { timestamp, key, value: None, headers: &[] };
            self.ingest.push(partition, &record, AckToken::Untracked, self.clock.now);
        }
        for client_id in leftovers.orphans {
            if self.sessions.find(&client_id).is_none() {
                self.remote.adopt(&client_id);
            }
        }
    }
}

/// Sessions that leave this gateway.
impl Hub {
    /// Handles a record from another gateway's topic. [`Hub::reconcile_sessions`] acts on it once
    /// the topic has been read to its end, because a later record may revoke it.
    pub(super) fn session_seen(&mut self, seen: Seen) {
        if let Some(user) = seen.connected_as {
            self.client_announced(seen.client_id, (seen.node, user));
        }
        // A record that another gateway holds the session is final, even if the session has since
        // ended there.
        if let Some(entry) = seen.entry.as_ref().filter(|entry| entry.role == Role::Holder)
            && let Some((key, session)) = self.local_session(seen.client_id)
            && session.id == entry.session_id
            && entry.rank() > (session.epoch, self.ingest.node())
        {
            self.remote.note_held(entry.session_id, entry.rank());
            match self.has_arrived_since(key, entry) {
                true => self.outbid(key),
                false => self.abandon(key, Some(entry.node)),
            }
        }
        self.remote.on_record(seen);
    }

    /// Whether a merge has won a session without knowing that its client had just connected here.
    /// Only this gateway knows the publishes of that connection, so the session must stay.
    fn has_arrived_since(&self, key: Key, winner: &Entry) -> bool {
        let Some(session) = self.sessions.get(key) else { return false };
        let connection = session.connection.and_then(|it| self.connections.get(it));
        let since_ms = connection.map_or(0, |it| self.mode.time_at(it.since(), self.clock));
        let is_claimed = self.remote.leader(&session.client_id).is_some();
        !is_claimed && (1..since_ms).contains(&winner.client_seen_ms)
    }

    /// Keeps a session with an epoch that ends its copies at other gateways.
    pub(super) fn outbid(&mut self, key: Key) {
        let Some(session) = self.sessions.get_mut(key) else { return };
        session.epoch = self.remote.outbid();
        self.remote.hold(&session.client_id, session.id, session.epoch);
        self.sessions.notice_cut(self.clock.now);
        self.sessions.store(key);
        self.rewrite_session(key);
    }

    /// Brings this gateway's sessions and claims in line with the other gateways' new records.
    pub fn reconcile_sessions(&mut self) {
        let changed = self.remote.take_changed();
        changed.iter().for_each(|client_id| self.reconcile(client_id));
        if !changed.is_empty() {
            self.unblock();
        }
    }

    fn reconcile(&mut self, client_id: &Rc<str>) {
        let is_outdated =
            self.remote.given(client_id).is_none() && self.remote.forget_given(client_id);
        if self.remote.drop_lost_claim(client_id) {
            // The claim has replaced this gateway's previous record.
            match self.remote.given(client_id).zip(self.remote.leader(client_id)) {
                Some(((record, epoch), leader)) => {
                    self.push_given(client_id, &record.clone(), (epoch, leader.node));
                }
                None => self.delete_record(client_id),
            }
        } else if is_outdated && !self.remote.is_claimed(client_id) {
            self.delete_record(client_id);
        }
        let rights = self.auth.access().rights();
        let Some((key, session)) = self.local_session(client_id) else { return };
        let winner =
            self.remote.leader(client_id).filter(|entry| self.outranks(entry, session, &rights));
        let winner = winner.map(|entry| (entry.node, entry.role));
        let (id, epoch, is_stored) = (session.id, session.epoch, session.stored);
        let connection = session.connection;
        let Some((node, role)) = winner else {
            self.sessions.get_mut(key).into_iter().for_each(|session| session.moves_to = None);
            return self.remote.hold(client_id, id, epoch);
        };
        if role == Role::Holder && is_stored && !self.notices.is_current(self.clock.now) {
            return self.abandon(key, Some(node));
        }
        let is_handed_over = role == Role::Claimant && is_stored;
        if let Some(session) = self.sessions.get_mut(key) {
            session.moves_to = is_handed_over.then_some(node);
        }
        if let Some(connection) = connection {
            log::info!("mqtt: client \"{client_id}\" has moved to gateway {}", node.0);
            self.end_taken_over(connection);
        }
        match is_handed_over {
            true => self.hand_over_session(key),
            // The client has started a new session there.
            false => self.forget(key),
        }
    }

    /// The current session of a client, or an ended one whose will has not been published.
    fn local_session(&self, client_id: &str) -> Option<(Key, &Session)> {
        let key = self.sessions.find(client_id).or_else(|| self.wills.session_of(client_id))?;
        Some((key, self.sessions.get(key)?))
    }

    fn outranks(&self, entry: &Entry, session: &Session, rights: &Authorizer) -> bool {
        let is_other_user = |own| entry.owner.as_ref() != Some(own);
        // Another user may have taken the identifier there before that gateway knew of this one.
        if let Some(own) = session.owner.as_ref().filter(|own| is_other_user(*own))
            && entry.session_id != session.id
            && own.exists(rights)
        {
            return false;
        }
        match session.stored {
            true => entry.rank() > (session.epoch, self.ingest.node()),
            // The other gateway could not know of it. Earlier releases begin with epoch 0.
            false => entry.epoch >= session.epoch || entry.epoch == 0,
        }
    }

    /// Hands a claimed session over, once none of its records is in flight.
    pub(crate) fn hand_over_session(&mut self, key: Key) {
        let Some(session) = self.sessions.get(key) else { return };
        let Some(node) = session.moves_to else { return };
        let is_due = session.will.as_ref().is_some_and(|it| matches!(it.state, WillState::Sent(_)));
        if session.connection.is_some()
            || !session.all_durable()
            || is_due && !self.wills.cancel(key)
        {
            return;
        }
        let (client_id, epoch) = (session.client_id.clone(), session.epoch);
        let (mut record, subscriber) = (self.session_record(session), session.subscriber);
        // The claimant publishes the will, since it does so too if this record comes late.
        record.will.iter_mut().filter(|_| is_due).for_each(|will| will.delay = 0);
        self.push_given(&client_id, &record, (epoch, node));
        subscriber.into_iter().for_each(|it| self.delivery.hand_over(it, self.clock.now));
        self.remote.give(&client_id, record, epoch, self.clock.now);
        self.drop_session(key);
        self.unblock();
    }

    /// Drops a session that another gateway has taken over without a handover. That gateway has
    /// dealt with the will.
    pub(super) fn abandon(&mut self, key: Key, node: Option<NodeId>) {
        let Some(session) = self.sessions.get_mut(key) else { return };
        let (client_id, connection) = (session.client_id.clone(), session.connection);
        (session.will, session.moves_to) = (None, None);
        let taker = node.map_or("another gateway".into(), |node| format!("gateway {}", node.0));
        log::info!("mqtt: {taker} has taken over the session of \"{client_id}\"");
        let report = |why: &str| {
            weir_net::incident!(repeats, limit_reached!("mqtt: \"{client_id}\" has moved {why}"));
        };
        if !session.all_durable() {
            report(
                "while this gateway was stalled, so its last QoS 2 publishes may be stored twice",
            );
        }
        if session.subscriber.is_some_and(|it| self.delivery.is_unlisted(it)) {
            report("during a merge, and may get the messages from the cut again");
        }
        self.wills.cancel(key);
        self.wills.finished(&client_id);
        connection.into_iter().for_each(|key| self.end_taken_over(key));
        self.forget(key);
    }

    fn push_given(&mut self, client_id: &str, record: &SessionRecord, (epoch, to): (u32, NodeId)) {
        let to = to.0.to_string();
        let given = [(headers::SESSION_GIVEN, Some(to.as_bytes()))];
        self.push_record(client_id, Some(record), epoch, &given, AckToken::Untracked);
        self.ingest.hurry(client_id);
    }

    /// Deletes this gateway's record for a client, unless it belongs to a session that is here.
    pub(super) fn delete_record(&mut self, client_id: &str) {
        if self.sessions.of_client(client_id).is_none_or(|session| !session.stored) {
            self.push_record(client_id, None, 0, &[], AckToken::Untracked);
        }
    }

    /// Writes a record to the topic of this gateway's sessions.
    pub(crate) fn push_record(
        &mut self,
        client_id: &str,
        session: Option<&SessionRecord>,
        epoch: u32,
        more: &[(&str, Option<&[u8]>)],
        token: AckToken,
    ) {
        let (key, timestamp) = (client_id.as_bytes(), self.clock.wall_ms);
        let partition = self.ingest.sessions();
        let pages = session.map(|session| session.encode_pages(client_id)).unwrap_or_default();
        for (key, value) in &pages {
            let page = Record { timestamp, key, value: Some(value), headers: &[] };
            self.ingest.push(partition, &page, AckToken::Untracked, self.clock.now);
        }
        let value = session.map(SessionRecord::encode);
        let epoch = epoch.to_string();
        let seen = session.filter(|it| it.seen_ms > 0).map(|it| it.seen_ms.to_string());
        let subscriber = session.and_then(|session| session.subscriber.as_ref());
        let excludes = subscriber.map(|it| &it.exclusions[..]).filter(|it| !it.is_empty());
        let mut headers = vec![(headers::SESSION_EPOCH, Some(epoch.as_bytes()))];
        headers.extend(seen.as_ref().map(|seen| (headers::SESSION_SEEN, Some(seen.as_bytes()))));
        headers.extend(excludes.map(|excludes| (headers::SESSION_EXCLUDES, Some(excludes))));
        headers.extend_from_slice(more);
        headers.extend(session.filter(|it| it.is_idle()).map(|_| (IDLE_HEADER, None)));
        headers.extend(session.filter(|it| it.has_chosen_max).map(|_| (CHOSEN_HEADER, None)));
        let ahead = subscriber.filter(|it| it.may_be_ahead);
        headers.extend(ahead.map(|_| (headers::SESSION_ONLINE, None)));
        let headers = &headers[usize::from(epoch == "0")..];
        let record = Record { timestamp, key, value: value.as_deref(), headers };
        self.ingest.push(partition, &record, token, self.clock.now);
        self.sessions.count_written(1 + pages.len());
    }
}
