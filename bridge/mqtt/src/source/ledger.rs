//! The retained values of a source's topics at both brokers, and what makes them equal again.
//!
//! Where the two differ, the value that they last agreed on shows which side has changed:
//!
//! | flow | the remote broker has another value | it has none |
//! |---|---|---|
//! | in | it is taken | the local one is cleared if it came from there |
//! | out | the local one is sent, or its clearing | the local one is sent |
//! | both | as out if the local one has changed, otherwise as in | see below |
//!
//! MQTT does not tell a cleared value from one that the broker has lost or does not let this client
//! read. So a value that was published here is never deleted for being absent there: it is sent
//! again. One that came from there is cleared, unless the broker has lost all its state.
//!
//! A broker that may not be asked is presumed to have the agreed value while it keeps its session.

use super::digest::{Digest, Value};
use super::topics::Flow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Memory for a topic besides its name, with its entries in half-full trees.
const TOPIC_BYTES: usize = 200;

/// Further outgoing values stay [`UNKNOWN`], so they are sent again after a reconnect.
const IN_TRANSIT_MAX: usize = 4_096;

/// Stands for a value that the remote broker may have received.
const UNKNOWN: Value = Some(Digest::MIN);

/// Messages that cross on the link leave each broker with the other's value. So a topic is compared
/// this long after its direction has changed.
const CROSSING: Duration = Duration::from_millis(300);

/// Topics are known by their names at the remote broker.
#[derive(Debug, Default)]
pub(crate) struct RetainedLedger {
    entries: BTreeMap<Rc<str>, Entry>,
    /// The time at which a topic is compared next.
    due: BTreeMap<Rc<str>, Instant>,
    /// Values that were sent, and are not known to have arrived.
    unconfirmed: BTreeMap<Rc<str>, Value>,
    /// Whether outgoing topics are not looked up, so that their agreed values must be exact.
    is_blind: bool,
    /// Their values that are on the way, by their position in the connection. They need no ping of
    /// their own, which would double the packets of a sensor that retains its readings.
    in_transit: VecDeque<(u64, Rc<str>, Value)>,
    /// Topics whose agreed value differs from the stored one.
    unstored: BTreeSet<Rc<str>>,
    /// Whether one of those has gained or lost its value, which a restart must not forget.
    must_store: bool,
    /// Counts live messages.
    events: u64,
    bytes: usize,
    bytes_max: usize,
    is_full: bool,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    flow: Flow,
    agreed: Value,
    local: Value,
    /// The value that the remote broker has sent since the comparison began.
    remote: Value,
    /// Whether the local value came from the remote broker.
    is_theirs: bool,
    /// [`RetainedLedger::events`] after the topic's last live message.
    event: u64,
}

/// A retained message of this gateway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Local {
    pub value: Value,
    pub is_theirs: bool,
}

/// The meaning of a topic for which the remote broker has sent no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// It was asked, and has none.
    Cleared,
    /// It has none, and nothing shows that it has kept any other state.
    Lost,
    /// It could not be asked.
    Unknown,
    /// It may not be asked, but has kept its session.
    Presumed,
}

/// The step that makes both values equal. It applies as long as the local value is this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repair {
    Send(Value),
    Clear(Value),
    /// The remote broker may have cleared the value, but cannot be asked.
    Impossible,
}

impl Entry {
    fn prefers_local(&self) -> bool {
        match self.flow {
            Flow::In => false,
            Flow::Out => true,
            Flow::Both => !self.is_theirs && self.local != self.agreed,
        }
    }
}

impl RetainedLedger {
    /// Starts blind, because queued messages can cross before the broker's kind is considered.
    pub fn new(bytes_max: usize) -> RetainedLedger {
        RetainedLedger { bytes_max, is_blind: true, ..RetainedLedger::default() }
    }

    /// Limits further topics. The known ones stay.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub fn set_blind(&mut self, is_blind: bool) {
        if !std::mem::replace(&mut self.is_blind, is_blind) && is_blind {
            let outgoing = self.entries.iter().filter(|(_, entry)| entry.flow == Flow::Out);
            self.unstored.extend(outgoing.map(|(name, _)| name.clone()));
        }
    }

    /// Forgets the values that were on their way in the previous connection.
    pub fn on_accepted(&mut self) {
        (self.unconfirmed, self.in_transit) = Default::default();
    }

    /// Whether a topic has been left out for lack of memory.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    pub fn topics(&self) -> Vec<Rc<str>> {
        self.entries.keys().cloned().collect()
    }

    pub fn has_value(&self, topic: &str) -> bool {
        self.entries.get(topic).is_some_and(|entry| entry.local.or(entry.agreed).is_some())
    }

    pub fn flow_of(&self, topic: &str) -> Option<Flow> {
        self.entries.get(topic).map(|entry| entry.flow)
    }

    /// Adds a topic if there is memory for it. One that is sent from a local topic and received
    /// into another counts as outgoing once it has been sent.
    pub fn add(&mut self, topic: &str, flow: Flow) {
        if let Some(entry) = self.entries.get_mut(topic) {
            if (entry.flow, flow) == (Flow::In, Flow::Out) {
                (entry.flow, entry.agreed) = (flow, None);
            }
            return;
        }
        let bytes = self.bytes + TOPIC_BYTES + topic.len();
        if bytes > self.bytes_max {
            return self.is_full = true;
        }
        let entry =
            Entry { flow, agreed: None, local: None, remote: None, is_theirs: false, event: 0 };
        self.entries.insert(topic.into(), entry);
        self.bytes = bytes;
    }

    /// Applies a stored record.
    pub fn restore(&mut self, topic: &str, flow: Flow, agreed: Value) {
        self.add(topic, flow);
        self.entries.get_mut(topic).into_iter().for_each(|entry| entry.agreed = agreed);
        self.remove_if_empty(topic);
    }

    /// Notes a local value that was read when [`RetainedLedger::events`] was `since`. Returns
    /// whether it has changed without being sent.
    pub fn on_read(&mut self, topic: &str, local: Local, since: u64) -> bool {
        let entry = self.entries.get_mut(topic).filter(|entry| entry.event <= since);
        entry.is_some_and(|entry| {
            entry.is_theirs = local.is_theirs;
            std::mem::replace(&mut entry.local, local.value) != local.value
        })
    }

    /// Notes a retained message that is on its way to the remote broker.
    pub fn on_sent(&mut self, topic: &str, flow: Flow, sent: (Value, u64), now: Instant) {
        let (value, position) = sent;
        let Some((name, before)) = self.on_live(topic, flow, Local { value, is_theirs: false })
        else {
            return;
        };
        if before.agreed.is_none() || flow == Flow::Out {
            self.agree(topic, UNKNOWN);
        }
        match flow {
            Flow::Both if before.is_theirs => self.compare_at(topic, now + CROSSING),
            Flow::Out => _ = self.due.remove(topic),
            _ => {}
        }
        if flow == Flow::Both || value.is_none() {
            self.unconfirmed.insert(name, value);
        } else {
            self.unconfirmed.remove(topic);
            let has_room = self.in_transit.len() < IN_TRANSIT_MAX;
            self.in_transit.extend(has_room.then_some((position, name, value)));
        }
    }

    /// Notes that the messages up to a position have reached the broker.
    pub fn on_arrived(&mut self, position: u64) {
        let count = self.in_transit.partition_point(|(at, ..)| *at <= position);
        for _ in 0..count {
            if let Some((_, topic, value)) = self.in_transit.pop_front()
                && self.is_local(&topic, value)
            {
                self.agree(&topic, value);
            }
        }
    }

    /// Notes a value of the remote broker that has replaced the local one.
    pub fn on_taken(&mut self, topic: &str, flow: Flow, value: Value, now: Instant) {
        let Some((_, before)) = self.on_live(topic, flow, Local { value, is_theirs: true }) else {
            return;
        };
        if flow == Flow::Both && !before.is_theirs {
            self.compare_at(topic, now + CROSSING);
        }
        self.agree(topic, value);
        self.remove_if_empty(topic);
    }

    /// Whether a value that the remote broker retains is to replace the local one.
    pub fn wants(&self, topic: &str, value: Value) -> bool {
        self.entries.get(topic).is_none_or(|it| it.local != value && !it.prefers_local())
    }

    pub fn is_local(&self, topic: &str, value: Value) -> bool {
        self.entries.get(topic).is_some_and(|entry| entry.local == value)
    }

    /// Notes the value that the remote broker retains.
    pub fn on_seen(&mut self, topic: &str, value: Value) {
        let Some(entry) = self.entries.get_mut(topic) else { return };
        entry.remote = value;
        if entry.local == value {
            self.due.remove(topic);
            self.agree(topic, value);
        }
    }

    /// Takes the values that a round trip is about to confirm.
    pub fn take_unconfirmed(&mut self) -> BTreeMap<Rc<str>, Value> {
        std::mem::take(&mut self.unconfirmed)
    }

    pub fn confirm(&mut self, arrived: BTreeMap<Rc<str>, Value>) {
        for (topic, value) in arrived {
            let has_newer = !self.is_local(&topic, value);
            self.agree(&topic, value.or(UNKNOWN.filter(|_| has_newer)));
            self.remove_if_empty(&topic);
        }
    }

    pub fn compare_at(&mut self, topic: &str, time: Instant) {
        if let Some((name, _)) = self.entries.get_key_value(topic) {
            let due = self.due.entry(name.clone()).or_insert(time);
            *due = time.min(*due);
        }
    }

    /// Schedules the comparison of all topics with one of these flows.
    pub fn compare_all(&mut self, flows: &[Flow], now: Instant) {
        let all = self.entries.iter().filter(|(_, entry)| flows.contains(&entry.flow));
        self.due.extend(all.map(|(name, _)| (name.clone(), now)));
    }

    pub fn has_work(&self) -> bool {
        !(self.due.is_empty() && self.unconfirmed.is_empty()) || self.must_store
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.due.values().copied().min()
    }

    /// Begins the comparison of at most `count` topics.
    pub fn take_due(&mut self, now: Instant, count: usize) -> Vec<Rc<str>> {
        let due = self.due.iter().filter(|(_, time)| **time <= now).take(count);
        let topics: Vec<_> = due.map(|(name, _)| name.clone()).collect();
        for topic in &topics {
            self.due.remove(topic);
            self.entries.get_mut(topic).into_iter().for_each(|entry| entry.remote = None);
        }
        topics
    }

    pub fn is_seen(&self, topic: &str) -> bool {
        self.entries.get(topic).is_some_and(|entry| entry.remote.is_some())
    }

    /// Whether a live message has crossed since [`RetainedLedger::events`] was `since`.
    pub fn is_overtaken(&self, topic: &str, since: u64) -> bool {
        self.entries.get(topic).is_none_or(|entry| entry.event > since)
    }

    /// Ends a comparison. `was_emptied` says that an empty message without a retain flag has come.
    pub fn repair(&mut self, topic: &str, absence: Absence, was_emptied: bool) -> Option<Repair> {
        let entry = *self.entries.get(topic)?;
        let is_known = matches!(absence, Absence::Cleared | Absence::Lost);
        let is_presumed = absence == Absence::Presumed && entry.local == entry.agreed;
        let is_theirs = entry.is_theirs || was_emptied;
        let send = Repair::Send(entry.local);
        let clear = Repair::Clear(entry.local);
        let repair = match entry.flow {
            _ if entry.remote == entry.local && (is_known || entry.local.is_some()) => {
                self.agree(topic, entry.local);
                None
            }
            _ if entry.local.or(entry.agreed).is_none() => None,
            Flow::Out => (!entry.is_theirs && !is_presumed).then_some(send),
            Flow::Both if entry.prefers_local() => Some(send),
            _ if entry.remote.is_some() => None,
            _ if is_theirs && !is_known => Some(Repair::Impossible),
            Flow::In => is_theirs.then_some(clear),
            Flow::Both if is_theirs && absence == Absence::Cleared => Some(clear),
            Flow::Both => (!is_presumed).then_some(send),
        };
        self.remove_if_empty(topic);
        repair
    }

    pub fn must_store(&self) -> bool {
        self.must_store
    }

    /// Takes the agreed values that have changed.
    pub fn take_unstored(&mut self) -> Vec<(Rc<str>, Value)> {
        self.must_store = false;
        let agreed = |topic: &str| self.entries.get(topic).and_then(|entry| entry.agreed);
        let topics = std::mem::take(&mut self.unstored).into_iter();
        topics.map(|topic| (topic.clone(), agreed(&topic))).collect()
    }

    /// Returns the topic's name and its entry as it was before.
    fn on_live(&mut self, topic: &str, flow: Flow, local: Local) -> Option<(Rc<str>, Entry)> {
        self.add(topic, flow);
        let (name, &before) = self.entries.get_key_value(topic).filter(|it| it.1.flow == flow)?;
        let (name, Local { value: local, is_theirs }) = (name.clone(), local);
        self.events += 1;
        self.entries.insert(name.clone(), Entry { local, is_theirs, event: self.events, ..before });
        Some((name, before))
    }

    fn agree(&mut self, topic: &str, value: Value) {
        let Some(entry) = self.entries.get_mut(topic) else { return };
        let before = std::mem::replace(&mut entry.agreed, value);
        let is_added_or_removed = before.is_some() != value.is_some() && entry.flow != Flow::In;
        let is_exact = entry.flow == Flow::Both || entry.flow == Flow::Out && self.is_blind;
        if is_added_or_removed || before != value && is_exact {
            self.unstored.insert(topic.into());
            self.must_store |= is_added_or_removed;
        }
    }

    fn remove_if_empty(&mut self, topic: &str) {
        let is_needed = self.has_value(topic) || self.due.contains_key(topic);
        if !is_needed && self.entries.remove(topic).is_some() {
            self.bytes -= TOPIC_BYTES + topic.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::digest::value_of;
    use super::*;

    #[test]
    fn a_value_that_crosses_before_the_ledger_is_told_that_it_is_blind_is_stored() {
        for could_look_up in [false, true] {
            let (mut ledger, new) = (RetainedLedger::new(1_000), value_of(b"new"));
            ledger.restore("a", Flow::Out, value_of(b"old"));
            could_look_up.then(|| ledger.set_blind(false));
            ledger.on_sent("a", Flow::Out, (new, 1), weir_net::runtime::now());
            ledger.on_arrived(1);
            ledger.set_blind(true);
            assert_eq!(ledger.take_unstored(), [("a".into(), new)]);
        }
    }
}
