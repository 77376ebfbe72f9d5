//! Serves devices during a [cut](crate::cut), and keeps the site's clock.
//!
//! | request | during a cut |
//! |---|---|
//! | CONNECT, SUBSCRIBE | as on a standalone gateway; other sessions come from a replica |
//! | QoS 0 publish, will | stored in the local store, and delivered to this gateway's subscribers |
//! | QoS 1 or 2 publish, with `mqtt.acknowledge_alone` | the same, and acknowledged |
//! | the same, without it | the client is sent away, unless the merge acknowledges it first |
//!
//! Times in the delivery log, of retained messages and of session records are read from the site's
//! clock, so that an expiry counts elapsed time whichever gateway checks it. During a cut that
//! clock runs on from its last reading, or after a restart from the newest of those times.

use super::Hub;
use crate::clock::Clock;
use crate::cut::merge::{Delivered, RecentPublishes};
use crate::cut::{Correction, Cut, Offsets, hash};
use crate::delivery::{LOG, Message, Outputs, entry};
use crate::encoding::Header;
use crate::ingest::{AckToken, Outcome, PartitionHandle};
use crate::packet::{Incoming, MqttError, reason};
use crate::session::Session;
use crate::slab::Key;
use crate::status::CutStatus;
use crate::topics::Internal;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::time::{Duration, Instant};
use weir_client::headers;
use weir_net::runtime::lock;
use weir_protocol::batch::Record;

/// Time after which a client whose publish waits for the site is sent to another gateway.
const SEND_AWAY_AFTER: Duration = Duration::from_secs(5);

/// The number of publishes that are remembered in case their clients resend them.
const REMEMBERED_MAX: usize = 50_000;

/// A smaller difference between the site's clock and its estimate during a cut is drift.
const CLOCK_ERROR_MS: u64 = 500;

/// Time after the last sign of a cut for which some gateway may still have to merge it.
const CUT_ECHO: Duration = Duration::from_secs(600);

/// A longer gap between two looks at the site means that the process was suspended.
pub(crate) const FROZEN_FROM: Duration = Duration::from_millis(1_500);

const CUT_OFF: MqttError = MqttError::new(
    reason::USE_ANOTHER_SERVER,
    "this gateway is cut off from its site, and mqtt.acknowledge_alone is off",
);

/// This gateway's relation to its site.
#[derive(Debug, Default)]
pub(super) struct Site {
    /// A reading of the site's clock. `None` if this gateway's own agrees with it.
    time: Option<(Instant, i64)>,
    /// The time that a will gets during a cut: that at which its client was last heard.
    backdated_ms: Option<i64>,
    /// When a gateway was last known to be offline or cut off.
    cut_noticed_at: Option<Instant>,
    /// The first and the last time at which the process ran in the site without being suspended.
    awake: Option<(Instant, Instant)>,
    contact: Contact,
    /// Sessions whose packets wait until [`Hub::knows_of_adoptions`].
    held_back: BTreeSet<Key>,
    recent: RecentPublishes,
    alone: Option<Box<Alone>>,
}

/// Whether the controller counts this gateway as online, as of the last look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Contact {
    #[default]
    Unbroken,
    Lost,
    RegainedAt(Instant),
}

#[derive(Debug)]
pub(super) struct Alone {
    cut: Cut,
    /// When this run began to serve alone, and the site's time then.
    since: (Instant, i64),
    /// Completed records of publishes, whose acknowledgements wait for the merge.
    held: VecDeque<(Instant, Key, u32)>,
    /// The hashes of the QoS 1 publishes among them.
    unacknowledged: HashSet<u64>,
    /// Session ids and sequences of QoS 2 publishes that may have been completed elsewhere.
    abandoned: HashSet<(u64, u64)>,
    /// The ids of the sessions whose clients were connected when the cut began.
    connected: HashSet<u64>,
    delivered: Delivered,
    merge: MergeState,
    unknown_retained: Option<UnknownRetained>,
}

/// The retained messages that a gateway lacked when it started alone.
#[derive(Debug)]
struct UnknownRetained {
    from: i64,
    /// The subscribers that have asked for retained messages since, with their filters' hashes.
    wanted_by: HashSet<(Key, u64)>,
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
    /// The offset from which a subscription has not got the retained messages that it asked for.
    pub fn retained_owed(&self, subscriber: Key, path: &str) -> Option<i64> {
        let unknown = self.unknown_retained.as_ref()?;
        unknown.wanted_by.contains(&(subscriber, hash(&[path.as_bytes()]))).then_some(unknown.from)
    }

    /// Returns the cut, its start in this run, and the acknowledgements that are now due.
    pub fn end(&self) -> (&Cut, Instant, impl Iterator<Item = (Key, u32)>) {
        (&self.cut, self.since.0, self.held.iter().map(|(_, key, number)| (*key, *number)))
    }
}

impl Site {
    pub fn cut(&self) -> Option<&Cut> {
        self.alone.as_ref().map(|alone| &alone.cut)
    }

    pub fn clock(&self, own: Clock) -> Clock {
        self.time.map_or(own, |_| Clock { wall_ms: self.time_at(own.now, own), ..own })
    }

    fn time_at(&self, at: Instant, own: Clock) -> i64 {
        let (read_at, time_ms) = self.time.unwrap_or((own.now, own.wall_ms));
        let between = |from, to: Instant| to.saturating_duration_since(from).as_millis() as i64;
        time_ms + between(read_at, at) - between(at, read_at)
    }

    /// The time of a message that is published now.
    pub fn message_ms(&self, own: Clock) -> i64 {
        self.backdated_ms.unwrap_or_else(|| self.time_at(own.now, own))
    }

    /// Makes a will older than anything that its client has published at another gateway since.
    pub fn backdate(&mut self, session: Option<&Session>) {
        let since_ms = self.cut().map(|cut| cut.since_ms);
        self.backdated_ms =
            session.zip(since_ms).map(|(session, since_ms)| match session.seen_ms {
                0 => since_ms,
                seen_ms => seen_ms,
            });
    }

    pub fn notice_cut(&mut self, now: Instant) {
        self.cut_noticed_at = Some(now);
    }

    /// Whether this gateway or another may be serving devices without the site.
    pub fn may_be_cut(&self, now: Instant) -> bool {
        self.alone.is_some() || self.cut_noticed_at.is_some_and(|at| now < at + CUT_ECHO)
    }

    /// Whether a session's client was connected when the cut began.
    pub fn was_connected(&self, session_id: u64) -> bool {
        self.alone.as_ref().is_some_and(|alone| alone.connected.contains(&session_id))
    }

    pub fn hold_back(&mut self, session: Key) {
        self.held_back.insert(session);
    }

    pub fn holds_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub fn take_held_back(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.held_back)
    }

    pub fn holds_messages(&self) -> bool {
        self.alone.as_ref().is_some_and(|alone| alone.merge.holds_messages)
    }

    /// Notes QoS 2 publishes that their client may have completed at another gateway.
    pub fn abandon(&mut self, session_id: u64, sequences: impl Iterator<Item = u64>) {
        if let Some(alone) = self.alone.as_mut().filter(|it| it.abandoned.len() < REMEMBERED_MAX) {
            alone.abandoned.extend(sequences.map(|sequence| (session_id, sequence)));
        }
    }

    /// Notes that a subscription has asked for retained messages, in case some are unknown.
    pub fn note_retained_request(&mut self, subscriber: Key, path: &str) {
        let unknown = self.alone.as_mut().and_then(|alone| alone.unknown_retained.as_mut());
        if let Some(unknown) = unknown.filter(|it| it.wanted_by.len() < REMEMBERED_MAX) {
            unknown.wanted_by.insert((subscriber, hash(&[path.as_bytes()])));
        }
    }

    pub fn take_alone(&mut self, now: Instant) -> Option<Box<Alone>> {
        self.notice_cut(now);
        self.alone.take()
    }
}

impl Hub {
    pub fn cut(&self) -> Option<&Cut> {
        self.site.cut()
    }

    pub fn cut_mut(&mut self) -> Option<&mut Cut> {
        self.site.alone.as_mut().map(|alone| &mut alone.cut)
    }

    /// Whether other gateways write the delivery log too.
    pub(super) fn shares_log(&self) -> bool {
        self.notices.is_site() && self.site.alone.is_none()
    }

    /// Whether a message needs an entry, whatever this gateway's subscribers want.
    pub(super) fn is_logged(&self, topic: &str) -> bool {
        !self.shares_log() || self.notices.is_needed(topic, self.clock.now)
    }

    /// Takes a reading of the site's clock, or `None` if this gateway's own clock agrees with it.
    pub fn set_site_time(&mut self, time: Option<(Instant, i64)>) {
        self.site.time = time;
    }

    /// Notes that the process is running, and returns the time since which it was not suspended.
    pub fn awake_since(&mut self, now: Instant) -> Instant {
        let unbroken = self.site.awake.filter(|(_, last)| now <= *last + FROZEN_FROM);
        let (since, last) = unbroken.unwrap_or((now, now));
        self.site.awake = Some((since, last.max(now)));
        since
    }

    /// Notes whether this gateway is in touch with the controller. Returns whether it is again.
    pub fn note_contact(&mut self, is_in_touch: bool, now: Instant) -> bool {
        let is_back = is_in_touch && self.site.contact == Contact::Lost;
        if is_back {
            self.site.contact = Contact::RegainedAt(now);
        } else if !is_in_touch {
            self.site.contact = Contact::Lost;
        }
        is_back
    }

    /// The time since which the site had no reason to take this gateway for lost, if there is one.
    pub(super) fn present_since(&mut self, now: Instant) -> Option<Instant> {
        let awake_since = self.awake_since(now);
        match self.site.contact {
            Contact::Unbroken => Some(awake_since),
            Contact::Lost => None,
            Contact::RegainedAt(at) => Some(at.max(awake_since)),
        }
    }

    pub fn site_clock(&self, own: Clock) -> Clock {
        self.site.clock(own)
    }

    /// When a session's client was last heard, by the site's clock.
    pub(super) fn seen_ms(&self, session: &Session) -> i64 {
        let connection = session.connection.and_then(|key| self.connections.get(key));
        connection.map_or(session.seen_ms, |it| self.site.time_at(it.last_seen(), self.clock))
    }

    /// Notes an entry of the site's log, whose publish may be resent here during the next cut.
    pub fn note_site_entry(&mut self, record: &Record, offset: i64) {
        self.site.recent.note(record, offset);
    }

    /// Begins or resumes a cut. The tasks that use the site must have been cancelled.
    pub fn leave_site(&mut self, cut: Cut, ends: Offsets, mut delivered: Delivered, clock: Clock) {
        self.clock = clock;
        delivered.add(&self.site.recent);
        delivered.limit_to(cut.starts.log, cut.since_ms);
        let (now, time_ms) = (clock.now, self.site.clock(clock).wall_ms);
        let [sessions, retained, _, log] = self.topics.internal();
        let interrupted = self.ingest.leave_site([log, retained, sessions], ends, now);
        self.internal_topics().iter().for_each(|spec| self.ingest.open_locally(spec.topic, now));
        self.delivery.leave_site(&cut, ends.log);
        self.restart_rounds();
        self.remote.leave_site();
        self.sessions.cancel_trim();
        let cut = Cut { acknowledges: cut.acknowledges || self.settings.acknowledge_alone, ..cut };
        let (held, unacknowledged, abandoned, merge) = Default::default();
        let connected = self.sessions.iter().filter(|(_, it)| it.connection.is_some());
        let (since, connected) = ((now, time_ms), connected.map(|(_, it)| it.id).collect());
        let alone = Alone {
            cut,
            since,
            held,
            unacknowledged,
            abandoned,
            connected,
            delivered,
            merge,
            unknown_retained: None,
        };
        (self.site.time, self.site.alone) = (Some((now, time_ms)), Some(Box::new(alone)));
        for batch in interrupted.entries {
            batch.each((LOG, 0), |record, token| {
                match record.value.and_then(entry::decode) {
                    Some(message) => self.log_alone(message, record.headers, None, token),
                    None => self.outcome(token, Outcome::Durable, now),
                };
            });
        }
        interrupted.done.into_iter().for_each(|token| self.outcome(token, Outcome::Durable, now));
        for key in self.sessions.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            session.moves_to = None;
            if session.stored {
                self.rewrite_session(key);
            }
        }
        self.resume_all();
    }

    /// Notes that the site's retained messages from an offset on are unknown during this cut.
    pub fn lacks_retained(&mut self, from: i64) {
        if let Some(alone) = &mut self.site.alone {
            alone.unknown_retained = Some(UnknownRetained { from, wanted_by: HashSet::new() });
        }
    }

    /// Lets everything that waits try again.
    pub(super) fn resume_all(&mut self) {
        let (delivery, mut outputs) = self.outputs();
        delivery.resume(&mut outputs);
        self.wills.retry_now();
        self.unblock();
        self.report_cut(self.clock.now);
    }

    /// Delivers a message during a cut, and appends its entry to the local log.
    pub(super) fn log_alone(
        &mut self,
        message: Message,
        headers: &[Header],
        copy: Option<PartitionHandle>,
        token: AckToken,
    ) {
        let (connections, access) = (&mut self.connections, self.auth.access());
        let mut outputs = Outputs { connections, access, clock: self.site.clock(self.clock) };
        let (entry, groups) = self.delivery.publish_alone(message, &mut outputs);
        let groups =
            (!groups.is_empty()).then_some((headers::LOCAL_GROUPS, Some(groups.as_bytes())));
        let headers = [headers, groups.as_slice()].concat();
        self.push_entry((entry.bytes(), &headers), copy, token);
    }

    /// The offset at which this gateway's replica had an entry shortly before the cut.
    pub fn offset_before_cut(&self, message: &Message) -> Option<i64> {
        self.site.alone.as_ref()?.delivered.offset_of(message)
    }

    /// Keeps a resent QoS 2 publish from the subscribers that get it from the site's log.
    pub(super) fn skip_if_delivered(&mut self, message: &Incoming) {
        let (publish, Some(alone)) = (message.publish, &mut self.site.alone) else { return };
        let content = [message.topic.as_bytes(), publish.payload];
        if publish.qos == 2
            && let Some(offset) =
                alone.delivered.take(message.client_id, publish.packet_identifier, content)
            && publish.dup
        {
            self.delivery.skip_repeat(message.topic, offset);
        }
    }

    /// Whether the acknowledgement of a publish must wait for the site. If so, it is remembered.
    pub(super) fn holds_acknowledgement(&mut self, key: Key, number: u32) -> bool {
        let alone = self.site.alone.as_mut().filter(|_| !self.settings.acknowledge_alone);
        alone.map(|alone| alone.held.push_back((self.clock.now, key, number))).is_some()
    }

    /// Whether a client that was sent away has returned with a QoS 1 publish that is stored here.
    pub(super) fn is_resent(&mut self, message: &Incoming) -> bool {
        let alone = self.site.alone.as_mut().filter(|_| !self.settings.acknowledge_alone);
        let Some(Alone { unacknowledged, .. }) = alone.map(|it| &mut **it) else { return false };
        let (publish, names) = (message.publish, [message.client_id, message.topic]);
        let identifier = publish.packet_identifier.to_be_bytes();
        let id = hash(&[names[0].as_bytes(), names[1].as_bytes(), &identifier, publish.payload]);
        if unacknowledged.len() >= REMEMBERED_MAX {
            unacknowledged.clear();
        }
        !unacknowledged.insert(id) && publish.dup
    }

    /// Disconnects the clients that have waited too long for an acknowledgement.
    pub fn send_away(&mut self, now: Instant) {
        while let Some(alone) = &mut self.site.alone
            && let Some((since, key, _)) = alone.held.front().copied()
            && now >= since + SEND_AWAY_AFTER
        {
            alone.held.pop_front();
            if self.connections.get(key).is_some_and(|it| !it.has_ended()) {
                self.reject(key, CUT_OFF, now);
            }
        }
    }

    /// Changes the state of the merge, if there is a cut.
    pub fn update_merge(&mut self, update: impl FnOnce(&mut MergeState)) {
        if let Some(alone) = &mut self.site.alone {
            update(&mut alone.merge);
        }
        self.resume_all();
    }

    /// The time since which some topic has kept the merge from finishing.
    pub fn merge_blocked_since(&self) -> Option<Instant> {
        Some(self.site.alone.as_ref()?.merge.blocked.as_ref()?.1)
    }

    /// Compares the clock of the cut with a new reading of the site's.
    pub fn correction(&self, time: Option<(Instant, i64)>, own: Clock) -> Correction {
        let by_ms =
            Site { time, ..Site::default() }.clock(own).wall_ms - self.site.clock(own).wall_ms;
        let from_ms = self.site.alone.as_ref().map_or(0, |alone| alone.since.1 + 1);
        Correction { from_ms, by_ms: if by_ms.unsigned_abs() > CLOCK_ERROR_MS { by_ms } else { 0 } }
    }

    /// The session ids and sequences of the QoS 2 publishes that no PUBREL has completed here.
    pub fn unreleased(&self) -> HashSet<(u64, u64)> {
        let sessions = self.sessions.iter().map(|(_, session)| session);
        let open = sessions.flat_map(|it| it.open.values().map(|one| (it.id, one.sequence)));
        open.chain(self.site.alone.iter().flat_map(|it| it.abandoned.iter().copied())).collect()
    }

    /// Whether the site's delivery log has accepted no entry for this long, although it has space.
    pub fn is_log_stalled(&self, since: Instant) -> bool {
        let log = self.internal_partition(Internal::Log);
        let retained = self.internal_partition(Internal::Retained);
        let is_stalled = |it| self.ingest.waiting_since(it).is_some_and(|oldest| oldest <= since);
        !self.has_outage() && (is_stalled(log) || is_stalled(retained))
    }

    pub fn report_cut(&self, now: Instant) {
        let status = |alone: &Alone| CutStatus {
            seconds: now.saturating_duration_since(alone.since.0).as_secs(),
            merging: alone.merge.is_running,
            acknowledges: self.settings.acknowledge_alone,
            records: self.ingest.local_ends().map_or(0, |ends| {
                ends.records.saturating_sub(alone.cut.records_merged_to).max(0) as u64
            }),
            blocked_topics: alone.merge.blocked.clone().map(|it| it.0).unwrap_or_default(),
        };
        *lock(&self.counters().cut) = self.site.alone.as_deref().map(status);
    }
}
