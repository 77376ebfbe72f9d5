//! Sessions of the site's other gateways, and how one moves here when its client does.
//!
//! Each gateway writes its sessions into a topic of its own, and reads those of all others; so
//! nobody overwrites what another one has written, and no two gateways have to agree first. A
//! session that moves gets a higher epoch: the highest one counts, and of two the higher node id.
//!
//! ```text
//! here                                        there
//! a CONNECT waits; the session is read
//! a record claims it, in a higher epoch   ->  the older connection ends; what is in flight settles
//! it is taken up as it is                 <-  a last record gives it away
//! a record says that it is here           ->  its records there are deleted
//! ```
//!
//! From a gateway that is away nothing comes back: then the session is taken as it was stored last,
//! and what its client has published is looked for in the log (see [`super::restore`]). Sessions of
//! a gateway that stays away move to the first of those that are left, so that their wills are
//! published.
//!
//! Why not one topic for the site, whose partitions' leaders would own the sessions: a client would
//! wait for two gateways with each subscription, and lose its session's owner with a gateway that
//! it does not use. As it is, everything of a session is where its client is, and the site can lose
//! any gateway for ever: the topic is replicated, and whoever takes a session up finds its
//! subscriptions, its place in the log, its will and the packet identifiers in both directions.
//!
//! A clean session without a will has no record. When its client has been there for two seconds, an
//! empty one with a header says so, and an older connection of the client at another gateway ends.
//! What does not stay so long, as a sensor that sleeps again, costs no write.

use super::Hub;
use super::restore::Origin;
use crate::ingest::{PartitionHandle, Record, Ticket};
use crate::mqtt::clock::{Clock, earlier};
use crate::mqtt::connection::Phase;
use crate::mqtt::connection::access::Owner;
use crate::mqtt::headers;
use crate::mqtt::session::{Found, Session, SessionRecord};
use crate::mqtt::topics::Internal;
use crate::slab::Key;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_core::types::NodeId;

/// After which time the other gateways are told of a client without a stored session.
const TOLD_AFTER: Duration = Duration::from_secs(2);

/// How long a gateway that is there has to give a session away.
const GIVEN_WITHIN: Duration = Duration::from_secs(5);

/// Sessions of a lost gateway that are taken up at the same time.
const CLAIMS_MAX: usize = 100;

/// Sessions that are read at the same time.
const READS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Elsewhere {
    known: HashMap<Rc<str>, Entry>,
    claims: BTreeMap<Rc<str>, Claim>,
    /// The partition with each gateway's sessions, and how far it has been read.
    nodes: BTreeMap<NodeId, (PartitionHandle, i64)>,
    /// Gateways that are not there.
    away: BTreeSet<NodeId>,
    /// Sessions that were given away, until their new gateway has them.
    given: BTreeSet<Rc<str>>,
    /// Records of sessions that were here already when this gateway started.
    left: Vec<(Rc<str>, Entry)>,
    /// Claims that wait for something to be read.
    to_read: Vec<Rc<str>>,
    reads_count: usize,
}

/// The newest record of a session in the topic of another gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub node: NodeId,
    pub epoch: u32,
    pub place: PartitionHandle,
    pub offset: i64,
    pub owner: Option<Owner>,
}

/// A session on its way here.
#[derive(Debug)]
struct Claim {
    entry: Entry,
    epoch: u32,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Its last record is being read.
    Reading,
    /// It is claimed; until then it may be given away.
    Claimed { until: Instant, record: SessionRecord },
    /// What its client has published is being looked for.
    Looking { record: SessionRecord },
}

/// What somebody has to read for a claim.
#[derive(Debug)]
pub(crate) enum ToRead {
    /// The record of a session; then [`Hub::session_read`].
    Session(Entry),
    /// The publishes behind its positions; then [`Hub::take_up`].
    Publishes(Entry, SessionRecord),
}

/// A record of a session, as another gateway has written it.
#[derive(Clone, Debug)]
pub(crate) struct Seen<'a> {
    node: NodeId,
    offset: i64,
    client_id: &'a str,
    epoch: u32,
    claims: bool,
    given_to: Option<NodeId>,
    /// The client is there without a stored session, as this user; empty if it is anonymous.
    is_here: Option<&'a str>,
    value: Option<&'a [u8]>,
}

impl<'a> Seen<'a> {
    pub fn new(
        record: &weir_core::batch::Record<'a>,
        node: NodeId,
        offset: i64,
    ) -> Option<Seen<'a>> {
        let header = |wanted: &str| {
            let found = record.headers.iter().find(|(name, _)| *name == wanted);
            found.and_then(|(_, value)| std::str::from_utf8(value?).ok())
        };
        Some(Seen {
            node,
            offset,
            client_id: std::str::from_utf8(record.key?).ok()?,
            epoch: header(headers::SESSION_EPOCH).and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            claims: header(headers::SESSION_CLAIMED).is_some(),
            is_here: header(headers::CLIENT_HERE),
            given_to: header(headers::SESSION_GIVEN).and_then(|node| node.parse().ok()).map(NodeId),
            value: record.value,
        })
    }
}

impl Elsewhere {
    /// What was found at the start; `is_there` is false where a gateway has deleted its record.
    pub fn learn(&mut self, client_id: &str, entry: Entry, is_there: bool) {
        if is_there {
            self.put(client_id, entry);
        } else if self.known.get(client_id).is_some_and(|known| known.node == entry.node) {
            self.known.remove(client_id);
        }
    }

    /// A session is here. Its last gateway deletes its record, unless it is away.
    pub fn is_here(&mut self, client_id: &str) {
        self.left.extend(self.known.remove_entry(client_id));
    }

    fn put(&mut self, client_id: &str, entry: Entry) {
        let newer = |known: &Entry| (known.epoch, known.node) <= (entry.epoch, entry.node);
        match self.known.get_mut(client_id) {
            Some(known) if newer(known) || known.node == entry.node => *known = entry,
            Some(_) => {}
            None => _ = self.known.insert(client_id.into(), entry),
        }
    }

    /// Gateways that are not there.
    pub fn away(&self) -> &BTreeSet<NodeId> {
        &self.away
    }

    pub fn contains(&self, client_id: &str) -> bool {
        self.known.contains_key(client_id)
    }

    /// The gateway that has a client's session, or has claimed it.
    pub fn node_of(&self, client_id: &str) -> Option<NodeId> {
        self.known.get(client_id).map(|entry| entry.node)
    }

    /// Whether another gateway has a session in a higher epoch.
    pub fn has_newer(&self, client_id: &str, epoch: u32) -> bool {
        self.known.get(client_id).is_some_and(|entry| entry.epoch > epoch)
    }

    /// Who has the session of a client at another gateway.
    pub fn owner(&self, client_id: &str) -> Option<&Owner> {
        self.known.get(client_id)?.owner.as_ref()
    }

    /// The gateways whose sessions are read.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    pub fn watch(&mut self, node: NodeId, place: PartitionHandle, from: i64) {
        self.nodes.insert(node, (place, from));
    }

    pub fn read_to(&self, node: NodeId) -> i64 {
        self.nodes.get(&node).map_or(0, |(_, offset)| *offset)
    }

    pub fn set_read_to(&mut self, node: NodeId, next: i64) {
        self.nodes.get_mut(&node).into_iter().for_each(|(_, offset)| *offset = next);
    }

    /// Ends a read that [`Elsewhere::next_to_read`] has asked for.
    pub fn read_done(&mut self) {
        self.reads_count -= 1;
    }

    /// What is to be read next, and for whose session.
    pub fn next_to_read(&mut self) -> Option<(Rc<str>, ToRead)> {
        while self.reads_count < READS_MAX {
            let client_id = self.to_read.pop()?;
            let to_read = match self.claims.get(&client_id).map(|it| (it.entry.clone(), &it.state))
            {
                Some((entry, State::Reading)) => ToRead::Session(entry),
                Some((entry, State::Looking { record })) => {
                    ToRead::Publishes(entry, record.clone())
                }
                _ => continue,
            };
            self.reads_count += 1;
            return Some((client_id, to_read));
        }
        None
    }
}

impl Hub {
    pub fn elsewhere(&mut self) -> &mut Elsewhere {
        &mut self.elsewhere
    }

    /// Whether the session of a client that connects is here, or nowhere. If not, it is on its way.
    pub(crate) fn is_session_here(&mut self, client_id: &Rc<str>) -> bool {
        if self.elsewhere.claims.contains_key(client_id) || self.is_moving(client_id) {
            return false;
        }
        let Some(entry) = self.elsewhere.known.get(client_id).cloned() else { return true };
        self.claim(client_id.clone(), entry);
        false
    }

    fn claim(&mut self, client_id: Rc<str>, entry: Entry) {
        let claim = Claim { epoch: entry.epoch + 1, entry, state: State::Reading };
        self.elsewhere.claims.insert(client_id.clone(), claim);
        self.elsewhere.to_read.push(client_id);
    }

    /// The last record of a session that moves here was read; `None`: it is not there any more.
    pub fn session_read(
        &mut self,
        client_id: &Rc<str>,
        record: Option<SessionRecord>,
        clock: Clock,
    ) {
        self.clock = clock;
        let Some(claim) = self.elsewhere.claims.get_mut(client_id) else { return };
        let Some(record) = record else {
            // A newer one, or that there is none, comes with what is read of the topic.
            self.elsewhere.claims.remove(client_id);
            return self.unblock();
        };
        let (node, epoch) = (claim.entry.node, claim.epoch);
        let until = clock.now + GIVEN_WITHIN;
        claim.state = State::Claimed { until, record: record.clone() };
        self.push_record(
            client_id,
            Some(&record),
            epoch,
            &[(headers::SESSION_CLAIMED, Some(b"1"))],
            Ticket::Nobody,
            clock,
        );
        if self.elsewhere.away.contains(&node) {
            return self.look_for_publishes(client_id, None);
        }
        self.tick_by(Some(until));
    }

    fn look_for_publishes(&mut self, client_id: &Rc<str>, given: Option<SessionRecord>) {
        let Some(claim) = self.elsewhere.claims.get_mut(client_id) else { return };
        let state = std::mem::replace(&mut claim.state, State::Reading);
        let State::Claimed { record, .. } = state else { return claim.state = state };
        claim.state = State::Looking { record: given.unwrap_or(record) };
        self.elsewhere.to_read.push(client_id.clone());
    }

    /// A session is here; `found` are its client's QoS 2 publishes that were not released.
    pub fn take_up(
        &mut self,
        client_id: &Rc<str>,
        record: &SessionRecord,
        found: &[Found],
        now: Instant,
    ) {
        self.clock.go_on(now);
        let Some(claim) = self.elsewhere.claims.remove(client_id) else { return };
        let State::Looking { .. } = claim.state else { return };
        self.elsewhere.known.remove(client_id);
        log::info!(
            "mqtt: the session of \"{client_id}\" has moved here from gateway {}",
            claim.entry.node.0
        );
        let away = self.elsewhere.away.contains(&claim.entry.node);
        let left_in = away.then_some(claim.entry.place);
        let origin = Origin { epoch: claim.epoch, left_in };
        let key = self.restore_session(client_id.clone(), record, found, now, origin);
        key.into_iter().for_each(|key| self.rewrite_session(key));
        self.unblock();
    }

    /// Something new stands in the topic of another gateway's sessions.
    pub fn session_seen(&mut self, seen: Seen, clock: Clock) {
        let Seen { node, offset, epoch, .. } = seen;
        let Some((place, _)) = self.elsewhere.nodes.get(&node).copied() else { return };
        let client_id: Rc<str> = seen.client_id.into();
        let Some(value) = seen.value else {
            if let Some(user) = seen.is_here {
                self.client_is_at(&client_id, (node, user), clock.now);
            }
            return self.session_gone(&client_id, node);
        };
        let owner = SessionRecord::split_owner(value).and_then(|(owner, _)| owner);
        if seen.given_to == Some(self.ingest.node()) {
            if self.elsewhere.claims.get(&client_id).is_some_and(|it| it.entry.node == node) {
                self.look_for_publishes(&client_id, SessionRecord::decode(value));
            }
            return;
        }
        if seen.given_to.is_some() {
            return self.expect_move(&client_id, epoch, clock.now);
        }
        let rights = self.auth.access().rights();
        let own = self.sessions.of_client(&client_id);
        let own = own.and_then(|session| session.owner.as_ref());
        if own.is_some_and(|own| owner.as_ref() != Some(own) && own.exists(&rights)) {
            // Somebody else has taken the name there before he could know of this one.
            return;
        }
        self.elsewhere.put(&client_id, Entry { node, epoch, place, offset, owner });
        self.move_seen(&client_id, epoch, seen.claims);
        if !seen.claims && self.elsewhere.given.remove(&client_id) {
            let own = self.sessions.find(&client_id);
            if own.is_none() {
                self.push_record(&client_id, None, 0, &[], Ticket::Nobody, clock);
            }
        }
        let (own, other) = (self.ingest.node(), node);
        if let Some(claim) = self.elsewhere.claims.get(&client_id)
            && (epoch, other) > (claim.epoch, own)
        {
            self.elsewhere.claims.remove(&client_id);
            if seen.claims {
                self.end_waiting(&client_id, clock.now);
            }
            self.unblock();
        }
        let session_key = self.sessions.find(&client_id);
        if let Some(session) = session_key.and_then(|key| self.sessions.get_mut(key))
            && ((epoch, other) > (session.epoch, own) || !session.stored)
        {
            session.moves_to = Some(node);
            let connection = session.connection;
            log::info!("mqtt: client \"{client_id}\" has moved to gateway {}", node.0);
            connection.into_iter().for_each(|key| self.end_taken_over(key, clock.now));
            session_key.into_iter().for_each(|key| self.give_away(key, clock));
        }
    }

    /// A client is let in: the other gateways may have to be told.
    pub(crate) fn tell_later(&mut self, key: Key) {
        if let Some(connection) = self.connections.get(key).filter(|_| self.notices.is_site()) {
            let when = Some(connection.since + TOLD_AFTER);
            self.tick_by(when);
        }
    }

    /// Tells the other gateways of clients that have no stored session. When to look again.
    pub(crate) fn tell_of_clients(&mut self, clock: Clock) -> Option<Instant> {
        if !self.notices.is_site() {
            return None;
        }
        let (mut next, mut told) = (None, Vec::new());
        for (_, connection) in self.connections.iter_mut() {
            let session = connection.session.and_then(|key| self.sessions.get(key));
            let is_new = !connection.is_told && matches!(connection.phase, Phase::Open);
            if !is_new || connection.extras.source.is_some() || session.is_none_or(|one| one.stored)
            {
                continue;
            }
            let when = connection.since + TOLD_AFTER;
            if when <= clock.now {
                connection.is_told = true;
                let user = Owner::of(&connection.peer).map_or(Box::default(), |owner| owner.user);
                told.push((connection.client_id.clone(), user));
            } else {
                next = earlier(next, Some(when));
            }
        }
        for (client_id, user) in told {
            let here = [(headers::CLIENT_HERE, Some(user.as_bytes()))];
            self.push_record(&client_id, None, 0, &here, Ticket::Nobody, clock);
        }
        next
    }

    /// A client has been connected to another gateway for a while: an older connection ends. One
    /// that nobody was told of is younger, and one of another user has nothing to do with it.
    fn client_is_at(&mut self, client_id: &Rc<str>, (node, user): (NodeId, &str), now: Instant) {
        let rights = self.auth.access().rights();
        let session = self.sessions.of_client(client_id);
        let owner = session.and_then(|session| session.owner.as_ref());
        if owner.is_some_and(|owner| *owner.user != *user && owner.exists(&rights)) {
            return;
        }
        let Some(key) = session.and_then(|session| session.connection) else { return };
        let age = self.connections.get(key).map(|one| now.saturating_duration_since(one.since));
        if age.is_some_and(|age| age > TOLD_AFTER) {
            log::info!("mqtt: client \"{client_id}\" has moved to gateway {}", node.0);
            self.end_taken_over(key, now);
        }
    }

    fn session_gone(&mut self, client_id: &Rc<str>, node: NodeId) {
        if self.elsewhere.known.get(client_id).is_some_and(|entry| entry.node == node) {
            self.elsewhere.known.remove(client_id);
        }
        let waits = |claim: &Claim| {
            claim.entry.node == node && !matches!(claim.state, State::Looking { .. })
        };
        if self.elsewhere.claims.get(client_id).is_some_and(waits) {
            self.elsewhere.claims.remove(client_id);
            self.unblock();
        }
    }

    /// Gives a session to the gateway that has claimed it, once nothing of it is in flight.
    pub(crate) fn give_away(&mut self, key: Key, clock: Clock) {
        let Some(session) = self.sessions.get(key) else { return };
        let Some(node) = session.moves_to.filter(|_| session.is_at_rest()) else { return };
        let (client_id, epoch) = (session.client_id.clone(), session.epoch);
        let (record, subscriber) = (self.session_record(session), session.subscriber);
        let node = node.0.to_string();
        let given = [(headers::SESSION_GIVEN, Some(node.as_bytes()))];
        self.push_record(&client_id, Some(&record), epoch, &given, Ticket::Nobody, clock);
        subscriber.into_iter().for_each(|it| self.delivery.hand_over(it, clock.now));
        self.elsewhere.given.insert(client_id);
        self.drop_session(key);
    }

    /// Which gateways are there. Sessions of those that stay away are taken up by the first of
    /// those that are left.
    pub fn gateways_are(&mut self, there: &BTreeSet<NodeId>, clock: Clock) {
        let nodes: BTreeSet<NodeId> = self.elsewhere.nodes().collect();
        self.notices.set_present(there, clock.now);
        let away: BTreeSet<NodeId> = nodes.difference(there).copied().collect();
        let before = std::mem::replace(&mut self.elsewhere.away, away);
        let gone: BTreeSet<NodeId> = before.intersection(&self.elsewhere.away).copied().collect();
        let left = self.elsewhere.left.extract_if(.., |(_, entry)| gone.contains(&entry.node));
        for (client_id, entry) in left.collect::<Vec<_>>() {
            self.delete_left(entry.place, &client_id, clock);
        }
        if there.first() != Some(&self.ingest.node()) {
            return;
        }
        let free = CLAIMS_MAX.saturating_sub(self.elsewhere.claims.len());
        let lost = self.elsewhere.known.iter().filter(|(client_id, entry)| {
            gone.contains(&entry.node) && !self.elsewhere.claims.contains_key(*client_id)
        });
        let lost: Vec<_> = lost.map(|(id, entry)| (id.clone(), entry.clone())).take(free).collect();
        for (client_id, entry) in lost {
            self.claim(client_id, entry);
        }
    }

    /// Claims that were not answered in time go on without an answer. When to look again.
    pub(crate) fn look_at_claims(&mut self, now: Instant) -> Option<Instant> {
        let (mut next, mut late) = (None, Vec::new());
        for (client_id, claim) in &self.elsewhere.claims {
            match claim.state {
                State::Claimed { until, .. } if until <= now => late.push(client_id.clone()),
                State::Claimed { until, .. } => next = earlier(next, Some(until)),
                _ => {}
            }
        }
        for client_id in late {
            self.look_for_publishes(&client_id, None);
        }
        next
    }

    /// Writes a record into the topic of this gateway's sessions.
    pub(crate) fn push_record(
        &mut self,
        client_id: &str,
        session: Option<&SessionRecord>,
        epoch: u32,
        more: &[(&str, Option<&[u8]>)],
        ticket: Ticket,
        clock: Clock,
    ) {
        let key = client_id.as_bytes();
        let place = self.place(Internal::Sessions);
        let pages = session.map(|session| session.encode_pages(client_id)).unwrap_or_default();
        for (key, value) in &pages {
            let page = Record { timestamp: clock.wall_ms, key, value: Some(value), headers: &[] };
            self.ingest.push(place, &page, Ticket::Nobody, clock.now);
        }
        let value = session.map(SessionRecord::encode);
        let epoch = epoch.to_string();
        let mut headers = vec![(headers::SESSION_EPOCH, Some(epoch.as_bytes()))];
        headers.extend_from_slice(more);
        let headers = if epoch == "0" { more } else { &headers };
        let record = Record { timestamp: clock.wall_ms, key, value: value.as_deref(), headers };
        self.ingest.push(place, &record, ticket, clock.now);
        self.sessions.count_written(1 + pages.len());
    }

    /// A session that came from a gateway that is away is durable here: its record there goes.
    pub(crate) fn clear_left_in(&mut self, key: Key, clock: Clock) {
        let Some(session) = self.sessions.get_mut(key) else { return };
        let Some(place) = session.left_in.take() else { return };
        let client_id = session.client_id.clone();
        self.delete_left(place, &client_id, clock);
    }

    /// Deletes the record of a session among those of a gateway that is away.
    fn delete_left(&mut self, place: PartitionHandle, client_id: &str, clock: Clock) {
        let key = client_id.as_bytes();
        let record = Record { timestamp: clock.wall_ms, key, value: None, headers: &[] };
        self.ingest.push(place, &record, Ticket::Nobody, clock.now);
    }
}

impl Session {
    /// Whether nothing of it is in flight, so that another gateway can take it up as it is.
    fn is_at_rest(&self) -> bool {
        let will_is_sent = |will: &crate::mqtt::session::SessionWill| {
            matches!(will.state, crate::mqtt::session::WillState::Sent(_))
        };
        self.connection.is_none()
            && self.all_durable()
            && !self.will.as_deref().is_some_and(will_is_sent)
    }
}
