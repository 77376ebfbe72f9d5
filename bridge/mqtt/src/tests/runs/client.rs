//! A conforming MQTT client: its connection, its state and its expectations.

use super::checks::{Checker, Violation, require};
use super::history::{History, Name, Tick};
use super::order::Order;
use crate::tests::wire::{Arrival, Packet};
use crate::tests::world::Device;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A client's knowledge of its session at the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Session {
    None,
    Present,
    /// The gateway was killed before it answered a CONNECT that changes that.
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Subscription {
    pub qos: u8,
    /// Time of the SUBSCRIBE. Messages acknowledged earlier must not be delivered.
    pub from: Tick,
    /// Time of the SUBACK. All messages published later must be delivered.
    pub since: Option<Tick>,
    /// When the client first asked for retained messages.
    pub retained_from: Option<Tick>,
    /// The client wants it no longer.
    pub is_ending: bool,
}

/// A SUBSCRIBE or UNSUBSCRIBE that awaits its response.
#[derive(Clone, Debug)]
pub(super) enum PendingRequest {
    /// `retained` has the topics and numbers of the retained messages that it must bring.
    Subscribe {
        filter: String,
        qos: u8,
        retained: Vec<(&'static str, u32)>,
    },
    Unsubscribe {
        filter: String,
    },
}

impl PendingRequest {
    fn is_subscribe(&self, to: &str) -> bool {
        matches!(self, PendingRequest::Subscribe { filter, .. } if filter == to)
    }
}

/// A publish that is not finished.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub number: u32,
    /// PUBREL was sent.
    pub is_released: bool,
}

/// A retained message that a new subscription brings.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    pub number: u32,
    /// With QoS 1 or 2: also if the connection ends first.
    pub is_acknowledged: bool,
}

/// The last arrival of a message.
#[derive(Clone, Copy, Debug)]
struct Seen {
    qos: u8,
    connection: Tick,
    kills: u32,
}

pub(super) struct Client {
    pub name: String,
    pub v5: bool,
    pub receive_maximum: u16,
    pub device: Option<Device>,
    pub gateway: usize,
    /// When its last connection began.
    pub connection: Tick,
    /// Its last CONNECT has had no response.
    pub is_unanswered: bool,
    /// CONNACK has come.
    pub is_in: bool,
    /// This connection's session ends with it.
    pub is_clean: bool,
    pub session: Session,
    /// It has requested a clean start, and has had no response.
    pub wants_new: bool,
    /// The payload of its last connection's will.
    pub will: Option<String>,
    /// After a kill of the gateway they may be due once more.
    pub older_wills: Vec<String>,
    pub subscriptions: BTreeMap<String, Subscription>,
    /// Subscriptions that have ended, and when they began. Messages that were queued for one may
    /// still arrive if another subscription matches them (MQTT-3.10.4-2).
    ended: Vec<(String, Tick)>,
    pub requested: BTreeMap<u16, PendingRequest>,
    /// Acknowledgements that it has not sent yet, oldest first.
    pub pending: VecDeque<(u8, u16)>,
    pub publishes: BTreeMap<u16, Outgoing>,
    /// Retained messages that it is to be sent, by topic.
    pub expected: BTreeMap<String, Expected>,
    pub arrived: u64,
    pub repeated: u64,
    /// Unacknowledged QoS 1 or 2 messages on this connection, and whether each must be redelivered
    /// if the connection ends. A retained one may no longer be in the log.
    in_flight: BTreeMap<u16, (String, bool)>,
    /// QoS 2 messages that it has received, until their PUBREL.
    taken: BTreeMap<u16, String>,
    /// Messages with QoS 1 that it did not acknowledge on earlier connections.
    unacknowledged: BTreeSet<String>,
    /// By payload.
    seen: BTreeMap<String, Seen>,
    /// The numbers of the messages that have arrived, not counting retained ones.
    numbers: BTreeSet<u32>,
    /// The numbers of the messages that have arrived with QoS 2.
    numbers_once: BTreeSet<u32>,
    retained_seen: BTreeSet<u32>,
    /// Of all arrivals on this connection, and of the first arrivals in this session.
    connection_order: Order,
    session_order: Order,
}

impl Client {
    pub fn new(name: String, v5: bool, receive_maximum: u16) -> Client {
        Client {
            name,
            v5,
            receive_maximum,
            device: None,
            gateway: 0,
            connection: 0,
            is_unanswered: false,
            is_in: false,
            is_clean: true,
            session: Session::None,
            wants_new: false,
            will: None,
            older_wills: Vec::new(),
            subscriptions: BTreeMap::new(),
            ended: Vec::new(),
            requested: BTreeMap::new(),
            pending: VecDeque::new(),
            publishes: BTreeMap::new(),
            expected: BTreeMap::new(),
            arrived: 0,
            repeated: 0,
            in_flight: BTreeMap::new(),
            taken: BTreeMap::new(),
            unacknowledged: BTreeSet::new(),
            seen: BTreeMap::new(),
            retained_seen: BTreeSet::new(),
            numbers: BTreeSet::new(),
            numbers_once: BTreeSet::new(),
            connection_order: Order::default(),
            session_order: Order::default(),
        }
    }

    /// Forgets the state of a connection that has closed.
    pub fn disconnected(&mut self) {
        self.device = None;
        let was_in = std::mem::take(&mut self.is_in);
        self.requested.clear();
        self.pending.clear();
        let in_flight = std::mem::take(&mut self.in_flight).into_iter();
        let again = in_flight.map(|(_, sent)| sent).filter(|(_, comes_again)| *comes_again);
        self.unacknowledged.extend(again.map(|(payload, _)| payload));
        self.connection_order = Order::default();
        self.expected.retain(|_, expected| expected.is_acknowledged);
        if !was_in {
            // The previous session may still exist.
            let is_sure = self.session == Session::Present && !self.is_clean;
            self.session = if is_sure { Session::Present } else { Session::Unknown };
        } else if self.is_clean {
            self.forget();
        }
    }

    /// The gateway was killed, so it may have forgotten which QoS 1 messages it sent.
    pub fn gateway_killed(&mut self) {
        self.unacknowledged.clear();
    }

    /// Requests a clean start and forgets the last session. Until the response arrives the gateway
    /// may still have that session, so the request is repeated.
    pub fn request_clean_start(&mut self) {
        self.wants_new = true;
        self.forget();
    }

    /// Forgets the session.
    fn forget(&mut self) {
        self.subscriptions.clear();
        self.ended.clear();
        self.publishes.clear();
        self.expected.clear();
        self.taken.clear();
        self.unacknowledged.clear();
        self.seen.clear();
        self.retained_seen.clear();
        self.numbers.clear();
        self.numbers_once.clear();
        self.session_order = Order::default();
    }

    pub fn take(&mut self, packet: Packet, history: &mut History) -> Result<(), Violation> {
        match packet {
            Packet::Connack { present, reason } => self.admitted(present, reason)?,
            Packet::Publish(arrival) => self.message(arrival, history)?,
            Packet::Puback(identifier) => {
                if let Some(done) = self.publishes.remove(&identifier) {
                    history.acknowledge(done.number);
                }
            }
            Packet::Pubrec(identifier) => {
                if let Some(publish) = self.publishes.get_mut(&identifier) {
                    history.acknowledge(publish.number);
                    publish.is_released = true;
                }
                self.pending.push_back((0x62, identifier));
            }
            Packet::Pubrel(identifier) => {
                self.taken.remove(&identifier);
                self.pending.push_back((0x70, identifier));
            }
            Packet::Pubcomp(identifier) => {
                self.publishes.remove(&identifier);
            }
            Packet::Suback { identifier, reason } => {
                require(Checker::Serves, reason <= 2, || format!("SUBACK {reason:#x}"))?;
                self.subscribed(identifier, history);
            }
            Packet::Unsuback(identifier) => {
                if let Some(PendingRequest::Unsubscribe { filter }) =
                    self.requested.remove(&identifier)
                    && self.subscriptions.get(&filter).is_some_and(|one| one.is_ending)
                {
                    let ended = self.subscriptions.remove(&filter);
                    self.ended.extend(ended.map(|ended| (filter, ended.from)));
                }
            }
            Packet::Disconnect(reason) => {
                let what = || format!("{}: DISCONNECT {reason:#x}", self.name);
                require(Checker::Serves, reason == 0x8e, what)?;
            }
        }
        Ok(())
    }

    fn admitted(&mut self, present: bool, reason: u8) -> Result<(), Violation> {
        require(Checker::Serves, reason == 0, || format!("{}: CONNACK {reason:#x}", self.name))?;
        let is_right = match self.session {
            _ if self.is_clean => !present,
            Session::None => !present,
            Session::Present => present,
            Session::Unknown => true,
        };
        let what = || format!("{}: {:?}, but present is {present}", self.name, self.session);
        require(Checker::SessionPresent, is_right, what)?;
        (self.is_in, self.wants_new, self.is_unanswered) = (true, false, false);
        if !present {
            self.forget();
        }
        self.session = if self.is_clean { Session::None } else { Session::Present };
        Ok(())
    }

    fn subscribed(&mut self, identifier: u16, history: &mut History) {
        let requested = self.requested.remove(&identifier);
        let Some(PendingRequest::Subscribe { filter, qos, retained }) = requested else { return };
        let Some(subscription) = self.subscriptions.get_mut(&filter) else { return };
        let is_last = !self.requested.values().any(|requested| requested.is_subscribe(&filter));
        if is_last
            && !subscription.is_ending
            && (subscription.qos != qos || subscription.since.is_none())
        {
            (subscription.qos, subscription.since) = (qos, Some(history.tick()));
        }
        for (topic, number) in retained.into_iter().filter(|_| !subscription.is_ending) {
            let is_acknowledged = qos.min(history.messages[&number].qos) > 0;
            self.expected.insert(topic.into(), Expected { number, is_acknowledged });
        }
    }

    fn message(&mut self, arrival: Arrival, history: &History) -> Result<(), Violation> {
        self.arrived += 1;
        self.unacknowledged.remove(&arrival.payload);
        let Arrival { payload, qos, identifier, dup, .. } = &arrival;
        if *qos > 0 {
            self.identified(&arrival)?;
            self.pending.push_back((if *qos == 1 { 0x40 } else { 0x50 }, *identifier));
        }
        if !*dup {
            self.wanted(&arrival, history)?;
        }
        match Name::parse(payload) {
            Some(name) if arrival.retain => _ = self.retained_seen.insert(name.number),
            Some(name) => {
                self.connection_order.arrive(&self.name, name, history)?;
                if self.numbers.insert(name.number) {
                    self.session_order.arrive(&self.name, name, history)?;
                }
            }
            None => {}
        }
        if *qos == 2 && self.taken.insert(*identifier, payload.clone()).is_some() {
            // It has it, and only its PUBREC was lost.
            self.repeated += 1;
            return Ok(());
        }
        if arrival.retain || payload.is_empty() { Ok(()) } else { self.once(&arrival, history) }
    }

    /// Checks packet identifiers and the number in use.
    fn identified(&mut self, arrival: &Arrival) -> Result<(), Violation> {
        let Arrival { payload, identifier, .. } = arrival;
        let (name, maximum) = (&self.name, usize::from(self.receive_maximum));
        let comes_again = arrival.qos == 1 && !arrival.retain && !payload.is_empty();
        let before = self.in_flight.insert(*identifier, (payload.clone(), comes_again));
        let what = || format!("{name}: {identifier} is {before:?} and {payload}");
        require(Checker::PacketIdentifiers, before.is_none() && *identifier > 0, what)?;
        let taken = self.taken.get(identifier);
        let what = || format!("{name}: {identifier} is {taken:?} and {payload}");
        let is_free = taken.is_none_or(|taken| taken == payload && arrival.qos == 2);
        require(Checker::PacketIdentifiers, is_free, what)?;
        let count = self.in_flight.len();
        let what = || format!("{name}: {count} messages in flight, {maximum} allowed");
        require(Checker::ReceiveMaximum, count <= maximum, what)
    }

    /// Checks that a filter matches, and that a retained message is the newest.
    fn wanted(&self, arrival: &Arrival, history: &History) -> Result<(), Violation> {
        let Arrival { topic, payload, retain, .. } = arrival;
        let matching = self.subscriptions.iter().filter(|(filter, _)| matches(filter, topic));
        let mut matching = matching.map(|(_, subscription)| subscription);
        if *retain {
            let what = || format!("{}: the deletion of {topic} is retained", self.name);
            require(Checker::RetainedDeleted, !payload.is_empty(), what)?;
            let ends = matching.filter_map(|subscription| subscription.retained_from);
            let what = || format!("{}: {payload} of {topic} is retained, not new", self.name);
            let Some(end) = ends.min() else {
                return require(Checker::RetainedNewest, false, what);
            };
            let name = Name::parse(payload);
            require(Checker::RetainedNewest, name.is_some(), what)?;
            return name.map_or(Ok(()), |name| history.check_retained(name, end));
        }
        let name = Name::parse(payload);
        let done = name.and_then(|name| history.messages[&name.number].acknowledged(name.attempt));
        let is_newer = |from: Tick| done.is_none_or(|at| from < at);
        let was_queued = self.ended.iter().any(|(it, from)| matches(it, topic) && is_newer(*from));
        let is_for_it = matching.any(|subscription| was_queued || is_newer(subscription.from));
        let what = || {
            let all = &self.subscriptions;
            format!("{}: {payload} of {topic}, acknowledged at {done:?}, for: {all:?}", self.name)
        };
        require(Checker::OnlyWanted, is_for_it, what)
    }

    fn once(&mut self, arrival: &Arrival, history: &History) -> Result<(), Violation> {
        let Arrival { payload, qos, dup, .. } = arrival;
        let (connection, kills) = (self.connection, history.kills);
        if let Some(name) = Name::parse(payload).filter(|_| *qos == 2) {
            let what = || format!("{}: {payload} again", self.name);
            require(Checker::ExactlyOnce, self.numbers_once.insert(name.number), what)?;
        }
        let before = self.seen.insert(payload.clone(), Seen { qos: *qos, connection, kills });
        let Some(before) = before else { return Ok(()) };
        self.repeated += 1;
        let what = || format!("{}: {payload} again, {before:?}, now {arrival:?}", self.name);
        let checker = if *qos == 1 { Checker::RepeatedWithDup } else { Checker::ExactlyOnce };
        // After a kill the gateway does not know what it has sent with QoS 1.
        let may_repeat = *qos == 1 && before.connection != connection;
        let is_said = *dup || before.kills != kills;
        require(checker, before.qos != *qos || may_repeat && is_said, what)
    }

    /// A packet identifier that it does not use.
    pub fn free_identifier(&self) -> u16 {
        let is_free = |identifier: &u16| {
            !self.publishes.contains_key(identifier) && !self.requested.contains_key(identifier)
        };
        (1..).find(is_free).unwrap()
    }

    /// Removes and encodes up to `count` pending acknowledgements.
    pub fn take_acks(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (first, identifier) in self.pending.drain(..count.min(self.pending.len())) {
            if matches!(first, 0x40 | 0x70) {
                self.in_flight.remove(&identifier);
            }
            bytes.extend([first, 2]);
            bytes.extend(identifier.to_be_bytes());
        }
        bytes
    }

    /// The numbers of the messages that it was promised and has not received.
    pub fn missing(&self, history: &History) -> Vec<u32> {
        let is_promised = |message: &super::history::Message| {
            self.subscriptions.iter().any(|(filter, subscription)| {
                subscription.qos > 0
                    && subscription.since.is_some_and(|since| since < message.first_sent())
                    && matches(filter, message.topic)
            })
        };
        let all = history.messages.iter().filter(|(number, message)| {
            let counts = message.acknowledged.is_some() && !message.is_deletion;
            counts && !self.numbers.contains(number) && is_promised(message)
        });
        all.map(|(number, _)| *number).collect()
    }

    /// Checks that all deliveries are complete, and that each new subscription has brought its
    /// retained messages. With `may_lose`, queue limits may have dropped messages.
    pub fn check_finished(&self, history: &History, may_lose: bool) -> Result<(), Violation> {
        let what = || format!("{}: {:?} wait for PUBREL", self.name, self.taken);
        require(Checker::Finished, self.taken.is_empty(), what)?;
        let what = || format!("{}: {:?} did not come again", self.name, self.unacknowledged);
        require(Checker::Finished, may_lose || self.unacknowledged.is_empty(), what)?;
        for (topic, Expected { number, .. }) in &self.expected {
            let is_newest = history.newest_retained(topic) == Some(*number);
            let has_come = self.retained_seen.contains(number) || self.numbers.contains(number);
            let what = || format!("{}: {number} of {topic}", self.name);
            require(Checker::RetainedComplete, !is_newest || has_come, what)?;
        }
        Ok(())
    }
}

/// Matches a filter level by level, as in the specification, independently of the gateway's code.
pub(super) fn matches(filter: &str, topic: &str) -> bool {
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            (_, None) => return false,
            (wanted, Some(level)) if wanted != "+" && wanted != level => return false,
            _ => {}
        }
    }
    levels.next().is_none()
}
