//! Wills: published when a client vanishes, and remembered until they are durable.

use super::Hub;
use super::publish::records;
use crate::ingest::Ticket;
use crate::mqtt::clock::Clock;
use crate::mqtt::connection::access::Owner;
use crate::mqtt::packet::{Framed, Incoming, Publish, Version, frame, is_reserved};
use crate::mqtt::session::{Session, SessionWill, WILL, WillState};
use crate::slab::Key;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// How long wills wait that found no room.
const AGAIN: Duration = Duration::from_millis(100);

/// A will that has to be published now.
#[derive(Debug)]
pub(crate) struct DueWill {
    pub session: Key,
    pub client_id: Rc<str>,
    /// The session's user when the will fell due. Another may take the session over meanwhile.
    pub owner: Option<Owner>,
    pub address: Option<IpAddr>,
    pub version: Version,
    pub packet: Box<[u8]>,
}

impl Hub {
    /// Publishes the wills that are due, as far as there is room and their topics are open. Those
    /// that have to wait are not looked at again for a moment: there may be many, and for long.
    pub fn publish_wills(&mut self, clock: Clock) {
        self.clock = clock;
        if self.wills_wait_until.is_none_or(|until| until <= clock.now) {
            self.publish_all_wills(clock);
        }
    }

    pub(crate) fn publish_all_wills(&mut self, clock: Clock) {
        let before = self.wills.len();
        for will in std::mem::take(&mut self.wills) {
            if !self.publish_will(&will, clock) {
                self.wills.push_back(will);
            }
        }
        self.wills_wait_until = (!self.wills.is_empty()).then(|| clock.now + AGAIN);
        if self.wills.len() < before {
            self.unblock();
        }
    }

    /// A client goes and does not want its will published.
    pub(crate) fn take_back_will(&mut self, key: Key) {
        let session_key = self.connections.get(key).and_then(|connection| connection.session);
        let session = session_key.and_then(|key| self.sessions.get_mut(key));
        if let Some(session) = session
            && session.will.take().is_some()
            && session.lasts()
        {
            self.write_session(session_key);
        }
    }

    /// Puts the will of a session on its way if its time has come.
    pub(crate) fn send_will(&mut self, session_key: Key, now: Instant) {
        let will = self.sessions.get(session_key).and_then(|session| session.will.as_ref());
        if will.is_some_and(|will| matches!(will.state, WillState::Due(when) if when <= now)) {
            self.send_will_now(session_key);
        }
    }

    /// The same for a session that ends.
    pub(crate) fn send_will_now(&mut self, session_key: Key) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        let Some(SessionWill { will, state }) = session.will.as_deref_mut() else { return };
        if !matches!(state, WillState::Sent(_)) {
            // One that is retained is in two topics.
            *state = WillState::Sent(if will.packet[0] & 1 == 0 { 1 } else { 2 });
            let (version, packet) = (will.version, will.packet.clone());
            let (client_id, owner) = (session.client_id.clone(), session.owner.clone());
            self.wills_sent.insert(client_id.clone());
            self.wills.push_back(DueWill {
                session: session_key,
                client_id,
                owner,
                address: session.address,
                version,
                packet,
            });
        }
    }

    /// A will is in the log: its session need not remember it.
    pub(crate) fn will_durable(&mut self, session_key: Key) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        match session.will.as_mut().map(|will| &mut will.state) {
            Some(WillState::Sent(records)) if *records > 1 => return *records -= 1,
            Some(WillState::Sent(_)) => {}
            _ => return,
        }
        session.will = None;
        session.open.remove(&WILL);
        self.wills_sent.remove(&session.client_id);
        match session.connection.is_none() && session.expiry == 0 {
            true => self.forget(session_key),
            false => self.write_session(Some(session_key)),
        }
        self.settle(Some(session_key));
    }

    /// Whether the will is done with.
    fn publish_will(&mut self, will: &DueWill, clock: Clock) -> bool {
        let Ok(Framed::Whole { first, body, .. }) = frame(&will.packet, u32::MAX) else {
            return true;
        };
        let Ok(publish) = Publish::parse(will.version, first, body) else { return true };
        let owner = will.owner.as_ref();
        let (client_id, user) = (&*will.client_id, owner.map(|owner| &*owner.user));
        let message = Incoming { client_id, user, topic: publish.topic, publish: &publish };
        // The first check keeps a will that is denied from creating its rule's topic.
        let sender = (owner, will.address);
        if !self.delivery.access.allows_will(sender, &message, None) {
            return self.deny_will(will, &publish);
        }
        if is_reserved(publish.topic) {
            self.tells_sys(publish.topic, publish.payload);
            (0..records(&publish)).for_each(|_| self.will_durable(will.session));
            return true;
        }
        let is_unretained = !self.may_retain(publish.topic, &publish);
        let stored = Publish { retain: publish.retain && !is_unretained, ..publish };
        let message = Incoming { publish: &stored, ..message };
        let Ok(target) = self.target(&message, clock.now) else { return false };
        if let Some(topic) = self.diverted_to(target).map(String::from)
            && !self.delivery.access.allows_will(sender, &message, Some(&topic))
        {
            return self.deny_will(will, &publish);
        }
        let mut identity = None;
        let session = self.sessions.get(will.session);
        // A start publishes what a durable record has.
        if session.is_some_and(|session| session.stored && session.is_durable(session.admits)) {
            if !self.has_position(will.session, target.place) {
                return false;
            }
            identity = self.sessions.get_mut(will.session).map(Session::publishes_will);
        }
        if is_unretained {
            // There is no retained copy to wait for.
            self.will_durable(will.session);
        }
        let ticket = Ticket::Will { session: will.session };
        self.push(target, &message, identity.as_deref(), [ticket; 2], clock);
        true
    }

    fn deny_will(&mut self, will: &DueWill, publish: &Publish) -> bool {
        log::info!("mqtt: client \"{}\" may not publish its will", will.client_id);
        self.counters.publishes_denied.fetch_add(1, Relaxed);
        (0..records(publish)).for_each(|_| self.will_durable(will.session));
        true
    }
}
