//! The state of a gateway that serves its devices during a [cut](super).
//!
//! | request | during a cut |
//! |---|---|
//! | CONNECT, SUBSCRIBE | as on a standalone gateway; other sessions come from a replica |
//! | QoS 0 publish, will | stored in the local store, and delivered to this gateway's subscribers |
//! | QoS 1 or 2 publish, with `mqtt.acknowledge_alone` | the same, and acknowledged |
//! | the same, without it | the client is sent away, unless the merge acknowledges it first |
//!
//! The site's clock runs on from its last reading, or after a restart from the newest time that the
//! gateway has stored.

use super::merge::Delivered;
use super::{Correction, Cut, Offsets, hash};
use crate::clock::{Clock, Reading, time_at};
use crate::delivery::Message;
use crate::session::SessionStore;
use crate::status::CutStatus;
use std::collections::{HashSet, VecDeque};
use std::iter::repeat_n;
use std::time::{Duration, Instant};
use weir_client::UncheckedClock;
use weir_packet::Incoming;
use weir_packet::slab::Key;

/// Time after which a client whose publish waits for the site is sent to another gateway.
const SEND_AWAY_AFTER: Duration = Duration::from_secs(5);

/// The number of publishes that are remembered in case their clients resend them.
const REMEMBERED_MAX: usize = 50_000;

#[derive(Debug)]
pub(crate) struct Alone {
    cut: Cut,
    /// When this run began to serve alone, and the site's time then.
    since: Reading,
    /// Present if the gateway has started alone.
    unchecked: Option<UncheckedClock>,
    /// The setting `mqtt.acknowledge_alone`.
    acknowledges: bool,
    /// Completed records of publishes, whose acknowledgements wait for the merge.
    held: VecDeque<(Instant, Key, u32, usize)>,
    /// The hashes of the QoS 1 publishes among them.
    unacknowledged: HashSet<u64>,
    /// Session ids and sequences of QoS 2 publishes that may have been completed elsewhere.
    abandoned: HashSet<(u64, u64)>,
    /// The ids of the sessions whose clients were connected when the cut began.
    connected: HashSet<u64>,
    delivered: Delivered,
    merge: MergeState,
    /// The offset from which a gateway that has started alone lacks the retained messages, and the
    /// subscribers that have asked for some since, with their filters' hashes.
    unknown_retained: Option<(i64, HashSet<(Key, u64)>)>,
}

/// The progress of a merge, as far as it concerns clients and the status.
#[derive(Debug, Default)]
pub(crate) struct MergeState {
    pub is_running: bool,
    /// New messages wait, so that the merge can catch up with the last ones.
    pub holds_messages: bool,
    /// Topics that accept no records, and the time since which some do not.
    pub blocked: Option<(Vec<String>, Instant)>,
}

impl Alone {
    pub fn new(
        cut: Cut,
        since: Reading,
        mut delivered: Delivered,
        sessions: &SessionStore,
        acknowledges: bool,
    ) -> Alone {
        delivered.limit_to(cut.starts.log, cut.since_ms);
        let connected = sessions.iter().filter_map(|(_, it)| it.connection.and(Some(it.id)));
        Alone {
            cut: Cut { acknowledges: cut.acknowledges || acknowledges, ..cut },
            since,
            unchecked: None,
            acknowledges,
            held: VecDeque::new(),
            unacknowledged: HashSet::new(),
            abandoned: HashSet::new(),
            connected: connected.collect(),
            delivered,
            merge: MergeState::default(),
            unknown_retained: None,
        }
    }

    pub fn cut(&self) -> &Cut {
        &self.cut
    }

    /// Replaces the description of the cut, once the new one is durable.
    pub(super) fn cut_stored(&mut self, cut: Cut) {
        self.cut = cut;
    }

    pub fn since(&self) -> Reading {
        self.since
    }

    pub fn acknowledges(&self) -> bool {
        self.acknowledges
    }

    /// Stops acknowledging, or starts if the stored cut says that it may have. Returns the
    /// connections and numbers of the acknowledgements that no longer wait.
    pub fn set_acknowledges(&mut self, is_wanted: bool) -> Vec<(Key, u32)> {
        self.acknowledges = is_wanted && self.cut.acknowledges;
        let count = if self.acknowledges { self.held.len() } else { 0 };
        self.held
            .drain(..count)
            .flat_map(|(_, key, number, n)| repeat_n((key, number), n))
            .collect()
    }

    pub fn merge(&mut self) -> &mut MergeState {
        &mut self.merge
    }

    /// Remembers an acknowledgement if it must wait for the site. Returns whether it must.
    pub fn hold(&mut self, key: Key, number: u32, now: Instant) -> bool {
        match self.held.back_mut() {
            _ if self.acknowledges => {}
            // A Sparkplug message can have thousands of records.
            Some((_, k, n, records)) if (*k, *n) == (key, number) => *records += 1,
            _ => self.held.push_back((now, key, number, 1)),
        }
        !self.acknowledges
    }

    /// The connections and numbers of the acknowledgements that wait.
    pub fn held(&self) -> impl Iterator<Item = (Key, u32)> {
        self.held.iter().flat_map(|(_, key, number, records)| repeat_n((*key, *number), *records))
    }

    /// Takes a connection that has waited too long for an acknowledgement.
    pub(super) fn next_overdue(&mut self, now: Instant) -> Option<Key> {
        self.held.front().filter(|(since, ..)| now >= *since + SEND_AWAY_AFTER)?;
        self.held.pop_front().map(|(_, key, ..)| key)
    }

    /// Notes a QoS 1 publish, and returns whether its acknowledgement was held before.
    pub fn is_resent(&mut self, Incoming { client_id, topic, publish, .. }: &Incoming) -> bool {
        if self.acknowledges {
            return false;
        }
        let identifier = publish.packet_identifier.to_be_bytes();
        let id = hash(&[client_id.as_bytes(), topic.as_bytes(), &identifier, publish.payload]);
        if self.unacknowledged.len() >= REMEMBERED_MAX {
            self.unacknowledged.clear();
        }
        !self.unacknowledged.insert(id) && publish.dup
    }

    /// The offset of the site's entry for a QoS 2 publish, if this one is its resend.
    pub fn take_delivered(&mut self, message: &Incoming) -> Option<i64> {
        let publish = Some(message.publish).filter(|it| it.qos == 2)?;
        let content = [message.topic.as_bytes(), publish.payload];
        let offset = self.delivered.take(message.client_id, publish.packet_identifier, content);
        offset.filter(|_| publish.dup)
    }

    /// The offset at which this gateway's replica had an entry shortly before the cut.
    pub(super) fn offset_before_cut(&self, message: &Message) -> Option<i64> {
        self.delivered.offset_of(message)
    }

    pub fn abandon(&mut self, session_id: u64, sequences: impl Iterator<Item = u64>) {
        if self.abandoned.len() < REMEMBERED_MAX {
            self.abandoned.extend(sequences.map(|sequence| (session_id, sequence)));
        }
    }

    /// The session ids and sequences of the QoS 2 publishes that no PUBREL has completed here.
    pub fn unreleased(&self, sessions: &SessionStore) -> HashSet<(u64, u64)> {
        let sessions = sessions.iter().map(|(_, session)| session);
        let open = sessions.flat_map(|it| it.open.values().map(|one| (it.id, one.sequence)));
        open.chain(self.abandoned.iter().copied()).collect()
    }

    /// Whether a session's client was connected when the cut began.
    pub(super) fn was_connected(&self, session_id: u64) -> bool {
        self.connected.contains(&session_id)
    }

    /// Notes that the site's retained messages from an offset on are unknown during this cut.
    pub(super) fn lacks_retained(&mut self, from: i64) {
        self.unknown_retained = Some((from, HashSet::new()));
    }

    pub fn note_retained_request(&mut self, subscriber: Key, path: &str) {
        let unknown = self.unknown_retained.as_mut();
        if let Some((_, wanted_by)) = unknown.filter(|it| it.1.len() < REMEMBERED_MAX) {
            wanted_by.insert((subscriber, hash(&[path.as_bytes()])));
        }
    }

    /// The offset from which a subscription has not got the retained messages that it asked for.
    pub fn retained_owed(&self, subscriber: Key, path: &str) -> Option<i64> {
        let (from, wanted_by) = self.unknown_retained.as_ref()?;
        wanted_by.contains(&(subscriber, hash(&[path.as_bytes()]))).then_some(*from)
    }

    /// Compares the clock of the cut with a new reading of the site's.
    pub(super) fn correction(&self, time: Option<Reading>, clock: Clock) -> Correction {
        let site_ms = time.map_or(clock.own_ms, |time| time_at(time, clock.now));
        Correction::new(self.since.1, site_ms - time_at(self.since, clock.now))
    }

    pub(super) fn distrust_clock(&mut self) {
        self.unchecked = Some(UncheckedClock::new(self.since.1));
    }

    pub fn unchecked_clock(&self) -> Option<&UncheckedClock> {
        self.unchecked.as_ref()
    }

    /// Describes the cut, given the `ends` of the local store.
    pub fn status(&self, ends: Option<Offsets>, now: Instant) -> CutStatus {
        CutStatus {
            seconds: now.saturating_duration_since(self.since.0).as_secs(),
            merging: self.merge.is_running,
            acknowledges: self.acknowledges,
            records: ends.map_or(0, |it| (it.records - self.cut.records_merged_to).max(0) as u64),
            blocked_topics: self.merge.blocked.clone().map(|it| it.0).unwrap_or_default(),
        }
    }
}
