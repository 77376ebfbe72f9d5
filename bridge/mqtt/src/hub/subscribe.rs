//! SUBSCRIBE, and the acknowledgements of subscribers.

use super::{Hub, Step};
use crate::connection::Blocked;
use crate::delivery::filters::{LEVELS_MAX, Options};
use crate::delivery::groups::{is_shared, shared_filter};
use crate::delivery::{
    Granted, Link, ReplayPlan, RetainedRequest, Safeguard, plain_filter, replay,
};
use crate::packet::{
    Acknowledged, Acknowledgement, Filter, RetainHandling, Version, is_sys, pubrel, reason, suback,
};
use crate::session::Release;
use crate::slab::Key;
use crate::topics::Internal;
use std::time::{Duration, Instant};

/// Limits on how far a session's record may lag behind its client's acknowledgements. After a power
/// cut the client gets those messages again.
const ACKNOWLEDGED_MAX: u32 = 1_000;
const RECORD_AGE_MAX: Duration = Duration::from_secs(60);

impl Hub {
    pub(super) fn subscribe(
        &mut self,
        key: Key,
        packet_identifier: u16,
        filters: &[Filter],
    ) -> Step {
        let Some(connection) = self.connections.get(key) else { return Step::Handled };
        let Some(session_key) = connection.session() else { return Step::Handled };
        // A bridge's messages would loop between two brokers. Before MQTT 5 it cannot request No
        // Local, so Mosquitto assumes it.
        let is_bridge = connection.is_bridge();
        let reasons = self.grant((key, session_key), filters);
        let granted =
            filters.iter().zip(reasons.iter().copied()).filter(|(_, reason)| *reason <= 2);
        let granted: Vec<(&Filter, u8)> = granted.collect();
        if let Some(why) = self.prepare(key, session_key, &granted) {
            return Step::Wait(why);
        }
        let Some(subscriber) = self.subscriber(key, session_key) else { return Step::Handled };
        self.record_rejected(key, filters, &reasons);
        let mut sys = Vec::new();
        for (filter, qos) in granted {
            let (path, identifier) = (filter.path.as_str(), filter.identifier);
            let (no_local, as_published) =
                (filter.no_local || is_bridge, filter.as_published || is_bridge);
            let options = Options { qos, no_local, as_published, identifier, ..Options::default() };
            let is_new = self.delivery.subscribe(subscriber, path, options);
            self.note_subscription(path);
            if is_new && self.notices.is_site() {
                self.delivery.note_subscribed(subscriber, path, self.clock.now);
            }
            let wants_retained = match filter.retained {
                _ if is_shared(path) => false,
                RetainHandling::Always => true,
                RetainHandling::IfNew => is_new,
                RetainHandling::Never => false,
            };
            let subscribed_ms = self.site.clock(self.clock).wall_ms;
            match replay::split(path, subscribed_ms).and_then(|(_, since)| since) {
                // The retained messages are among the stored ones.
                Some(since_ms) => {
                    let plan = ReplayPlan { path: path.into(), since_ms, subscribed_ms };
                    self.delivery.send_replay(subscriber, plan);
                }
                None if wants_retained && is_sys(path) => sys.push(path),
                None if wants_retained => {
                    self.site.note_retained_request(subscriber, path);
                    self.delivery.send_retained(subscriber, path, self.retained_request(is_new));
                }
                None => {}
            }
        }
        let mut packet = Vec::new();
        suback(self.version(key), packet_identifier, &reasons, &mut packet);
        self.respond(subscriber, &packet);
        sys.into_iter().for_each(|filter| self.send_statistics(subscriber, filter));
        Step::Handled
    }

    pub(super) fn retained_request(&self, is_new: bool) -> RetainedRequest {
        let is_new_on_site = is_new && self.shares_log();
        RetainedRequest { is_synced: self.is_retained_synced(), is_new_on_site, from: 0 }
    }

    fn record_rejected(&mut self, key: Key, filters: &[Filter], reasons: &[u8]) {
        for (filter, _) in filters.iter().zip(reasons).filter(|(_, reason)| **reason > 2) {
            // Before MQTT 5, all rejections have the same code.
            let (access, connection) = (self.auth.access(), self.connections.get(key));
            let plain = plain_filter(&filter.path);
            let what = match connection.is_some_and(|it| access.allows_filter(it, plain)) {
                true => "Subscription rejected: the filter is invalid, or a limit is reached",
                false => "Subscription denied by the ACLs",
            };
            self.record_denial(key, what, &filter.path);
        }
    }

    /// Returns the reason why new subscriptions must wait, if any: their group's offset, or on a
    /// site a sync.
    fn prepare(
        &mut self,
        key: Key,
        session_key: Key,
        granted: &[(&Filter, u8)],
    ) -> Option<Blocked> {
        let subscriber = self.subscriber_of(Some(session_key));
        let (mut is_new, mut lacks_offset) = (false, false);
        for path in granted.iter().map(|(filter, _)| &filter.path).filter(|path| !is_sys(path)) {
            self.notices.cover(plain_filter(path));
            is_new |= subscriber.is_none_or(|one| !self.delivery.is_subscribed(one, path));
            lacks_offset |=
                is_shared(path) && self.delivery.groups_mut().begin(path) == Some(false);
            lacks_offset |= self.is_group_ending(path);
        }
        if lacks_offset && !self.has_outage() {
            return Some(Blocked::Group);
        }
        let connection = self.connections.get_mut(key)?;
        if connection.awaited_sync() == 0 && is_new && self.notices.is_site() {
            connection.await_sync(self.delivery.syncs().request());
        }
        if !self.delivery.is_synced(connection.awaited_sync()) {
            return Some(Blocked::Subscription);
        }
        connection.finish_sync();
        None
    }

    pub(super) fn respond(&mut self, subscriber: Key, packet: &[u8]) {
        self.stats.traffic().packets_sent += 1;
        let (delivery, mut outputs) = self.outputs();
        delivery.respond(subscriber, packet, &mut outputs);
        delivery.flush(subscriber, &mut outputs);
    }

    /// The granted QoS of each filter, or the reason why it is rejected.
    fn grant(&mut self, (key, session_key): (Key, Key), filters: &[Filter]) -> Vec<u8> {
        let (subscriber, version) = (self.subscriber_of(Some(session_key)), self.version(key));
        let (access, connection) = (self.auth.access(), self.connections.get(key));
        access.refresh();
        let may =
            |path: &str| connection.is_some_and(|it| access.allows_filter(it, plain_filter(path)));
        let mut granted = Granted::default();
        let rejected =
            |reason| if version == Version::V5 { reason } else { reason::UNSPECIFIED_ERROR };
        let grant = |filter: &Filter| match filter {
            _ if replay::split(&filter.path, 0).is_none()
                || filter.path.split('/').count() > LEVELS_MAX =>
            {
                rejected(reason::TOPIC_FILTER_INVALID)
            }
            _ if !may(&filter.path) => rejected(reason::NOT_AUTHORIZED),
            _ if !self.delivery.grant_filter(subscriber, &filter.path, &mut granted) => {
                rejected(reason::QUOTA_EXCEEDED)
            }
            Filter { path, qos, .. } if is_shared(path) => match shared_filter(path) {
                None => rejected(reason::TOPIC_FILTER_INVALID),
                Some(_) if !self.delivery.groups().admits_group(path) => {
                    rejected(reason::QUOTA_EXCEEDED)
                }
                Some(_) => (*qos).min(1),
            },
            _ => filter.qos,
        };
        filters.iter().map(grant).collect()
    }

    pub(super) fn subscriber_of(&self, session: Option<Key>) -> Option<Key> {
        self.sessions.get(session?)?.subscriber
    }

    /// The subscriber of a connected session; a new one if it has none.
    fn subscriber(&mut self, key: Key, session_key: Key) -> Option<Key> {
        let session = self.sessions.get_mut(session_key)?;
        if session.subscriber.is_none() {
            let (client_id, is_persistent) = (session.client_id.clone(), session.is_persistent());
            session.subscriber = Some(self.delivery.insert(session_key, client_id, is_persistent));
            self.resume(key);
        }
        self.subscriber_of(Some(session_key))
    }

    /// Starts delivery to a client that has been accepted, if its session has a subscriber.
    pub(super) fn resume(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key) else { return };
        let session = connection.session().and_then(|session| self.sessions.get(session));
        let Some((session, version)) = session.zip(connection.version()) else { return };
        let Some(subscriber) = session.subscriber else { return };
        let (receive_maximum, packet_bytes_max) =
            (connection.limits().receive_maximum(), connection.limits().packet_bytes_max());
        let link =
            Link { connection: key, version, receive_maximum, packet_bytes_max, bridge: None };
        self.delivery.set_persistent(subscriber, session.is_persistent());
        let sys = self.delivery.paths_of(subscriber).find(|path| is_sys(path)).map(String::from);
        sys.into_iter().for_each(|path| self.note_subscription(&path));
        if self.is_unwritable(Internal::Sessions) && self.delivery.has_releases(subscriber) {
            self.connections.get_mut(key).into_iter().for_each(|it| it.require_reconnect());
        }
        let (delivery, mut outputs) = self.outputs();
        delivery.connected(subscriber, link, &mut outputs);
    }

    /// Handles a client's PUBACK, PUBREC or PUBCOMP.
    pub(super) fn acknowledged(&mut self, key: Key, acknowledgement: Acknowledgement) {
        let Acknowledgement { what, packet_identifier, rejected, .. } = acknowledgement;
        let Some(session_key) = self.connections.get(key).and_then(|it| it.session()) else {
            return;
        };
        let subscriber = self.subscriber_of(Some(session_key));
        let (delivery, mut outputs) = self.outputs();
        let known =
            subscriber.is_some_and(|it| delivery.acknowledged(it, acknowledgement, &mut outputs));
        let session = self.sessions.get_mut(session_key).filter(|session| session.is_persistent());
        if what == Acknowledged::Received && !rejected {
            match session.filter(|_| known && Safeguard::Release.holds()) {
                Some(session) => {
                    let version = session.next_version();
                    session.releases.push_back((version, Release::Pubrel(packet_identifier)));
                    self.sessions.mark_dirty(Some(session_key));
                }
                None => {
                    let unknown = !known && self.version(key) == Version::V5;
                    let reason = if unknown { reason::PACKET_IDENTIFIER_NOT_FOUND } else { 0 };
                    pubrel(packet_identifier, reason, self.output(key));
                }
            }
        } else if let Some(session) = session {
            session.acknowledged += 1;
            match session.acknowledged >= ACKNOWLEDGED_MAX {
                true => self.sessions.mark_outdated(Some(session_key)),
                false => self.record_soon(session_key, self.clock.now),
            }
        }
    }

    /// Schedules the record of a persistent session to be written within [`RECORD_AGE_MAX`].
    pub(super) fn record_soon(&mut self, session_key: Key, now: Instant) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        if session.is_persistent() && session.record_before.is_none() {
            session.record_before = Some(now + RECORD_AGE_MAX);
            self.tick_by(Some(now + RECORD_AGE_MAX));
        }
    }
}
