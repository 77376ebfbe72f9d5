//! One accepted connection to another broker: its limits, its keep-alive, and the messages that it
//! has not acknowledged. The delivery consults it for each message that it sends there.
//!
//! | the broker | then |
//! |---|---|
//! | has a Maximum Packet Size | larger messages are dropped, counted and logged |
//! | has no Retain Available | messages are sent without the flag |
//! | has Maximum QoS 0 | messages are sent with QoS 0 |
//! | rejects a message as over its quota | it is sent again after a pause, alone at first |
//! | rejects it for another reason | it is dropped, counted and logged |
//! | closes the connection on a message | see [`super::suspects`] |
//!
//! Mosquitto's bridge applies the same limits (src/handle_connack.c).

use super::digest::digest_of;
use super::settings::Source;
use super::suspects::{Ruling, Suspects, Traits};
use super::traffic::Traffic;
use crate::delivery::{Admission, Bridge, Message};
use crate::status::{Counters, SourceStatus};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_net::Backoff;
use weir_packet::client::{Limits, describe};
use weir_packet::reason;

/// The pause after a message was over the quota. It doubles after every ten pauses in a row.
const QUOTA_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));

/// The slowest link that is waited for, about that of GSM data. A PINGREQ cannot overtake a large
/// message, so the broker's silence means nothing until that message can have arrived. TCP detects
/// a dead link sooner: see `net::source`.
const BYTES_PER_SECOND_MIN: u64 = 1_000;
const TRANSFER_MAX: Duration = Duration::from_secs(3_600);

/// A broker that accepts no message for this long, besides the time for its transfer, is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// Before messages are sent one at a time, the connection must last this long without any.
const IDLE_FIRST: Duration = Duration::from_secs(1);
/// A connection that ends later than this after a message has arrived did not end because of it.
const HANG_UP_WITHIN: Duration = Duration::from_secs(5);
/// The time for which a suspect waits for another message to pass.
const HOLD_MAX: Duration = Duration::from_secs(10);

/// Bounds the requests that are tracked for a broker that never answers a PINGREQ.
const REQUESTS_MAX: usize = 1_000;

/// The parts of a source that all its connections use.
#[derive(Debug)]
pub(super) struct Shared {
    pub source: Rc<Source>,
    pub number: usize,
    pub counters: Arc<Counters>,
    pub traffic: RefCell<Traffic>,
    pub suspects: RefCell<Suspects>,
}

#[derive(Debug)]
pub(crate) struct BrokerLink {
    shared: Rc<Shared>,
    limits: Limits,
    /// Zero if neither side has one.
    keep_alive: Duration,
    pinged_at: Cell<Instant>,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Packets that the broker has not answered, oldest first.
    requests: VecDeque<Request>,
    /// Total size of the messages that were sent, and of the ones known to have arrived.
    sent_bytes: u64,
    arrived_bytes: u64,
    /// Time since which messages have been in flight or rejected for a quota, and none has left.
    waiting_since: Option<Instant>,
    /// Limit on messages in flight: 0 during a pause, then one more with each acknowledgement.
    window: u16,
    paused_until: Option<Instant>,
    pauses_in_a_row: u32,
    /// Topics with a message that waits to be sent again.
    retried_topics: Vec<Box<str>>,
    /// Whether messages have left the session without an acknowledgement since the last tick.
    has_advanced: bool,
    /// Messages that count as in flight but were not written, and the time since when.
    held: Vec<u16>,
    held_since: Option<Instant>,
    /// The numbers of PINGREQs and of PINGRESPs.
    pings: u64,
    pongs: u64,
}

#[derive(Debug)]
struct Request {
    /// 0 for a PINGREQ.
    packet_identifier: u16,
    topic: Box<str>,
    /// [`State::sent_bytes`] after this packet.
    end_bytes: u64,
    /// The traits of a message that is watched, and the time at which it was sent.
    watched: Option<(Traits, Instant)>,
}

/// The work that is due on a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    pub ping: bool,
    /// A pause has ended.
    pub resume: bool,
    /// The session's position has moved, and its record should follow.
    pub store: bool,
    pub next: Option<Instant>,
}

impl Shared {
    /// Changes the source's status.
    pub fn report(&self, change: impl FnOnce(&mut SourceStatus)) {
        self.counters.source(self.number, change);
    }
}

impl BrokerLink {
    pub(super) fn new(shared: Rc<Shared>, announced: Limits, now: Instant) -> BrokerLink {
        let settings = &shared.source.settings;
        let sends_singly = shared.suspects.borrow().sends_singly();
        let limits = Limits {
            packet_bytes_max: announced.packet_bytes_max.min(settings.packet_bytes_max),
            retains: announced.retains && settings.retain,
            ..announced
        };
        // Pinging more often than the broker demands does no harm (MQTT-3.2.2-21).
        let both = [settings.keep_alive, limits.keep_alive];
        let seconds = both.into_iter().filter(|seconds| *seconds > 0).min().unwrap_or(0);
        let state = RefCell::new(State {
            window: if sends_singly { 0 } else { u16::MAX },
            paused_until: sends_singly.then(|| now + IDLE_FIRST),
            ..State::default()
        });
        let keep_alive = Duration::from_secs(seconds.into());
        BrokerLink { shared, limits, keep_alive, pinged_at: Cell::new(now), state }
    }

    pub fn limits(&self) -> Limits {
        self.limits
    }

    pub fn paused_until(&self) -> Option<Instant> {
        self.state.borrow().paused_until
    }

    /// Returns the time for which the broker may currently stay silent. Zero means no limit.
    pub fn silence_max(&self) -> Duration {
        if self.keep_alive.is_zero() {
            return Duration::ZERO;
        }
        self.keep_alive * 3 / 2 + self.state.borrow().transfer_time()
    }

    /// Whether the broker is connected but has stopped accepting messages.
    pub fn is_stuck(&self, now: Instant) -> bool {
        let state = self.state.borrow();
        let since =
            state.waiting_since.filter(|_| state.paused_until.is_some() || state.has_messages());
        since.is_some_and(|since| now >= since + STUCK_AFTER + state.transfer_time())
    }

    pub fn tick(&self, now: Instant) -> Due {
        let ping_every = Some(self.keep_alive / 2).filter(|every| !every.is_zero());
        let ping = ping_every.is_some_and(|every| self.pinged_at.get() + every <= now);
        if ping {
            self.on_pingreq(now);
        }
        let mut state = self.state.borrow_mut();
        if state.held_since.take_if(|since| *since + HOLD_MAX <= now).is_some() {
            self.shared.suspects.borrow_mut().on_held_too_long();
        }
        let resume = state.paused_until.take_if(|until| *until <= now).is_some();
        if resume {
            state.window = 1;
        }
        let next_ping = ping_every.map(|every| self.pinged_at.get() + every);
        let may_hold = self.shared.suspects.borrow().is_holding().then(|| now + HOLD_MAX);
        let release = state.held_since.map(|since| since + HOLD_MAX).or(may_hold);
        let next = next_ping.into_iter().chain(state.paused_until).chain(release).min();
        Due { ping, resume, store: std::mem::take(&mut state.has_advanced), next }
    }

    pub fn has_messages(&self) -> bool {
        self.state.borrow().has_messages()
    }

    /// Notes a PINGREQ, and returns its number.
    pub fn on_pingreq(&self, now: Instant) -> u64 {
        self.pinged_at.set(now);
        let mut state = self.state.borrow_mut();
        state.pings += 1;
        state.track(0, "", None);
        state.pings
    }

    pub fn on_pingresp(&self) {
        let mut state = self.state.borrow_mut();
        state.pongs += 1;
        state.complete(0);
    }

    pub fn is_answered(&self, ping: u64) -> bool {
        self.state.borrow().pongs >= ping
    }

    /// Takes the packet identifiers of held messages whose turn has come.
    pub fn take_released(&self) -> Vec<u16> {
        let mut state = self.state.borrow_mut();
        if state.held_since.is_none() { std::mem::take(&mut state.held) } else { Vec::new() }
    }

    /// Blames the unanswered messages for the end of the connection. Returns whether it is worth
    /// connecting again at once.
    pub(super) fn on_ended(&self, now: Instant) -> bool {
        let state = self.state.borrow();
        let mut suspects = self.shared.suspects.borrow_mut();
        let messages = state.requests.iter().filter(|request| request.packet_identifier != 0);
        let Some(first) = messages.clone().next() else { return false };
        suspects.on_unanswered(messages.map(|request| &*request.topic));
        first.watched.is_some_and(|(traits, sent)| {
            first.end_bytes == state.sent_bytes
                && now < sent + HANG_UP_WITHIN + state.transfer_time()
                && suspects.strike(&first.topic, traits, now)
        })
    }

    /// Handles a PUBACK. Returns whether its message must be resent.
    pub fn on_puback(&self, packet_identifier: u16, reason: u8, now: Instant) -> bool {
        let mut state = self.state.borrow_mut();
        let Some(Request { topic, watched, .. }) = state.complete(packet_identifier) else {
            return false;
        };
        self.shared.suspects.borrow_mut().on_passed(&topic, watched.map(|(traits, _)| traits));
        state.held_since = None;
        let name = &self.shared.source.settings.name;
        if reason == reason::QUOTA_EXCEEDED {
            if state.paused_until.is_none() {
                let pause = QUOTA_BACKOFF.delay_after(state.pauses_in_a_row / 10);
                (state.window, state.paused_until) = (0, Some(now + pause));
                state.pauses_in_a_row += 1;
                weir_protocol::limit_reached!(
                    "mqtt: source \"{name}\": the broker's quota is exceeded; messages are queued \
                     and will be retried in {} s",
                    pause.as_secs()
                );
            }
            state.retried_topics.push(topic);
            self.shared.report(|status| status.retried += 1);
            return true;
        }
        state.waiting_since = (state.paused_until.is_some() || state.has_messages()).then_some(now);
        if reason >= reason::UNSPECIFIED_ERROR {
            let why = format!("the broker rejected it: {}", describe(reason));
            self.dropped_with(&mut state, &topic, &why);
            return false;
        }
        // It has overtaken a rejected message, which must not end up as the topic's latest.
        if state.retried_topics.contains(&topic) {
            return true;
        }
        if state.paused_until.is_none() {
            (state.window, state.pauses_in_a_row) = (state.window.saturating_add(1), 0);
        }
        self.shared.report(|status| status.published += 1);
        false
    }

    fn dropped_with(&self, state: &mut State, topic: &str, why: &str) {
        state.has_advanced = true;
        self.shared.report(|status| status.dropped += 1);
        weir_protocol::limit_reached!(
            "mqtt: source \"{}\": a message for {topic:?} is not forwarded: {why}",
            self.shared.source.settings.name
        );
    }
}

impl Bridge for BrokerLink {
    fn remote_topic(&self, topic: &str) -> Option<String> {
        self.shared.source.outgoing.remap(topic)
    }

    fn qos_max(&self) -> u8 {
        self.limits.qos_max
    }

    fn retains(&self) -> bool {
        self.limits.retains
    }

    fn window(&self) -> u16 {
        let state = self.state.borrow();
        let max = if self.shared.suspects.borrow().sends_singly() { 1 } else { u16::MAX };
        state.window.min(max).saturating_add(state.held.len() as u16)
    }

    fn admit(&self, message: &Message, packet_identifier: Option<u16>, bytes: usize) -> Admission {
        let mut state = self.state.borrow_mut();
        let suspects = self.shared.suspects.borrow();
        let (&Message { topic, payload, retain, .. }, now) = (message, weir_net::runtime::now());
        let traits =
            suspects.watches(topic).then(|| Traits { digest: digest_of("", payload), bytes });
        match (traits.map_or(Ruling::Send, |it| suspects.rule(topic, it, now)), packet_identifier) {
            (Ruling::Send, _) => {}
            (Ruling::Hold, Some(packet_identifier)) => {
                state.held.push(packet_identifier);
                state.held_since.get_or_insert(now);
                return Admission::Held;
            }
            _ => {
                let why = "the broker closes the connection when it gets it, so it is set aside. \
                           It remains in its Kafka topic. Check that broker's permissions, and \
                           its limits on topics, sizes and retained messages";
                self.dropped_with(&mut state, topic, why);
                return Admission::Dropped;
            }
        }
        self.shared.traffic.borrow_mut().on_sent(topic, payload, retain, now);
        state.sent_bytes += bytes as u64;
        if let Some(packet_identifier) = packet_identifier {
            // The window after a pause is 1, so all earlier messages have been answered.
            state.retried_topics.clear();
            state.waiting_since.get_or_insert(now);
            state.track(packet_identifier, topic, traits.zip(Some(now)));
        } else {
            state.has_advanced = true;
            self.shared.report(|status| status.published += 1);
        }
        Admission::Sent
    }

    fn dropped(&self, topic: &str, why: &str) {
        self.dropped_with(&mut self.state.borrow_mut(), topic, why);
    }
}

impl State {
    fn has_messages(&self) -> bool {
        self.requests.iter().any(|request| request.packet_identifier != 0)
    }

    /// The time that the oldest unanswered packet may need to reach the broker.
    fn transfer_time(&self) -> Duration {
        let end = self.requests.front().map_or(self.sent_bytes, |next| next.end_bytes);
        let seconds = end.saturating_sub(self.arrived_bytes) / BYTES_PER_SECOND_MIN;
        Duration::from_secs(seconds).min(TRANSFER_MAX)
    }

    fn track(&mut self, packet_identifier: u16, topic: &str, watched: Option<(Traits, Instant)>) {
        if packet_identifier != 0 || self.requests.len() < REQUESTS_MAX {
            let end_bytes = self.sent_bytes;
            self.requests.push_back(Request {
                packet_identifier,
                topic: topic.into(),
                end_bytes,
                watched,
            });
        }
    }

    fn complete(&mut self, packet_identifier: u16) -> Option<Request> {
        let at = self.requests.iter().position(|it| it.packet_identifier == packet_identifier)?;
        let request = self.requests.remove(at)?;
        self.arrived_bytes = self.arrived_bytes.max(request.end_bytes);
        Some(request)
    }
}
