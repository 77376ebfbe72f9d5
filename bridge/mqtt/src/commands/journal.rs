//! Tracks the delivery of commands, in memory and in the [journal](weir_client::commands).
//!
//! | step | journal | the command |
//! |---|---|---|
//! | it is queued | `Queued`, if mirrored and not QoS 0 | |
//! | its turn comes | `Sending`, if mirrored, or QoS 2 to a clean session | waits for that |
//! | it expires during that wait | `Withdrawn` | is not sent |
//! | the client answers | `Answered`, at once | is never sent to that client again |
//! | no subscription matches a mirrored one | `Unmatched` | |
//!
//! A clean session leaves no other trace, so the journal is read back before commands are
//! [redelivered](super::redelivery). Many devices take a new client identifier for each connection.
//! So once any client of the failed gateway has answered, only the others that the command was for
//! get it again. [`super::tasks::journal`] does the I/O.

use crate::cut::hash;
use crate::delivery::entry::Entry;
use crate::delivery::{Message, Safeguard};
use std::collections::{BTreeMap, VecDeque};
use weir_client::commands::{self, Event, Step, Tag};
use weir_packet::slab::Key;
use weir_protocol::limit_reached;

/// Limits on the marks in memory, and on the events that wait for storage.
const MARKS_MAX: usize = 20_000;
const UNWRITTEN_MAX: usize = 10_000;

/// The most events in one write.
const WRITE_MAX: usize = 500;

/// The recipient of the mark that concerns the command as a whole.
const ANYONE: u64 = 0;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    node: i32,
    /// By entry and recipient.
    marks: BTreeMap<((i64, u64), u64), Mark>,
    /// The marks below this offset were dropped for lack of memory.
    floor: i64,
    /// By subscriber and packet identifier: the event to complete when the client answers.
    in_flight: BTreeMap<(Key, u16), commands::Delivery>,
    /// Commands without a subscriber, for which one may still return.
    unmatched: BTreeMap<i64, commands::Delivery>,
    unwritten: VecDeque<commands::Delivery>,
    /// By subscriber: the count of written events that will include its last answer.
    answers: BTreeMap<Key, u64>,
    /// The number of events that have been written.
    written: u64,
    /// Whether the last write has failed. Commands do not wait for the journal then.
    is_failing: bool,
    /// Whether the journal is out of reach, because the gateway is cut off.
    is_paused: bool,
    is_wanted: bool,
    /// The offset up to which the stored events have been applied.
    pub(super) read_to: i64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    /// The count of written events that includes this run's `Sending`.
    sending: Option<u64>,
    /// Whether the command has been let go since then.
    is_released: bool,
    /// Whether a new session must not get the command.
    is_spent: bool,
    is_answered: bool,
    /// Whether the recipient is in the command's audience. For [`ANYONE`]: whether this run has
    /// written that audience.
    is_listed: bool,
}

/// A client, or a shared subscription, and the QoS with which it gets a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient<'a> {
    pub name: &'a str,
    pub qos: u8,
    pub is_persistent: bool,
}

impl Journal {
    pub fn new(node: i32) -> Journal {
        Journal { node, ..Journal::default() }
    }

    /// Whether the task has new work. Returns true once.
    pub fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted)
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn wake(&mut self) {
        self.is_wanted = true;
    }

    /// Whether no event waits for a write that can succeed.
    pub fn is_settled(&self) -> bool {
        self.unwritten.is_empty() || self.is_failing || self.is_paused
    }

    /// Whether a connected client has not answered a command yet.
    pub fn awaits_answers(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether an answer of a subscriber waits for a write that can succeed. Its session must not
    /// be stored yet: a crash between the two writes would leave a command without its receipt.
    pub fn has_unwritten_answer(&self, key: Key) -> bool {
        self.answers.contains_key(&key) && !self.is_failing && !self.is_paused
    }

    /// The next events to write. For an MQTT topic, `gateways` counts those that may have a
    /// subscriber, and `audience` lists the [clients](recipient_of) with a clean session here.
    pub fn unwritten_events(
        &mut self,
        gateways: &dyn Fn(&str) -> u32,
        audience: &mut dyn FnMut(&str) -> Vec<u64>,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        for index in 0..self.unwritten.len().min(WRITE_MAX) {
            let mut event = self.unwritten[index].clone();
            if let Step::Unmatched { gateways: count } = &mut event.step {
                *count = gateways(&event.mqtt_topic);
            } else if !matches!(event.step, Step::Queued { .. })
                && !std::mem::replace(&mut self.mark(event.entry, ANYONE).is_listed, true)
            {
                event.audience = audience(&event.mqtt_topic);
                self.unwritten[index].audience.clone_from(&event.audience);
            }
            events.push(Event::Delivery(event));
        }
        events
    }

    /// Notes that the first `count` events are durable, or with `None` that a write has failed.
    pub fn written(&mut self, count: Option<usize>) {
        self.is_failing = count.is_none();
        self.unwritten.drain(..count.unwrap_or(0));
        self.written += count.unwrap_or(0) as u64;
        self.answers.retain(|_, count| *count > self.written);
    }

    /// Applies a stored event. `failed` is the gateway whose clients are expected to return.
    pub fn read(&mut self, event: &commands::Delivery, failed: Option<i32>) {
        let is_final = self.apply(event);
        event.audience.iter().for_each(|it| self.mark(event.entry, *it).is_listed = true);
        self.mark(event.entry, ANYONE).is_spent |= is_final && failed == Some(event.node);
    }

    /// The lowest offset from which commands can be redelivered without a repeat.
    pub(super) fn floor(&self) -> i64 {
        self.floor
    }

    pub(super) fn forget_below(&mut self, offset: i64) {
        self.marks = self.marks.split_off(&((offset, 0), 0));
    }

    pub(super) fn is_answered(&self, entry: (i64, &Message), name: &str) -> bool {
        self.get(key_of(entry), recipient_of(name)).is_answered && Safeguard::Journal.holds()
    }

    /// Whether a new subscription may get a command that is older than it.
    pub(super) fn may_redeliver(&self, entry: (i64, &Message), client_id: &str) -> bool {
        let own = self.get(key_of(entry), recipient_of(client_id));
        let is_closed = self.get(key_of(entry), ANYONE).is_spent && !own.is_listed;
        entry.0 >= self.floor && !own.is_spent && !is_closed
    }

    /// Leaves room for the events that prevent repeats.
    pub fn queued(&mut self, entry: (i64, &Message), name: &str) {
        if self.unwritten.len() < UNWRITTEN_MAX / 2 && !self.is_answered(entry, name) {
            self.push(self.event(entry, name, Step::Queued { client: name.into() }));
        }
    }

    /// Writes `Sending` unless this run has done so. Returns whether the command may go.
    pub(super) fn announce(&mut self, entry: (i64, &Message), to: Recipient) -> bool {
        let key = key_of(entry);
        let recipient = recipient_of(to.name);
        let sending = self.get(key, recipient).sending.unwrap_or_else(|| {
            self.push(self.event(entry, to.name, Step::Sending { qos: to.qos }));
            let count = self.written + self.unwritten.len() as u64;
            *self.mark(key, recipient).sending.insert(count)
        });
        sending <= self.written || self.is_failing
    }

    /// Notes that a command may go, so that it can no longer be withdrawn.
    pub(super) fn release(&mut self, entry: (i64, &Message), name: &str) {
        self.marks
            .entry((key_of(entry), recipient_of(name)))
            .and_modify(|it| it.is_released = true);
    }

    /// Takes this run's `Sending` back, if the command has been waiting ever since.
    pub(super) fn withdraw(&mut self, entry: (i64, &Message), name: &str) {
        let mark = self.marks.get_mut(&(key_of(entry), recipient_of(name)));
        if mark.is_some_and(|it| !it.is_released && it.sending.take().is_some()) {
            self.push(self.event(entry, name, Step::Withdrawn));
        }
    }

    /// Notes that a command was sent. With QoS 0, call [`Journal::answered`] next.
    pub fn sent(&mut self, packet: (Key, u16), entry: &Entry, to: Recipient) {
        let Some(offset) = entry.origin().log_offset() else { return };
        let event = self.event((offset, &entry.message()), to.name, Step::Sending { qos: to.qos });
        self.in_flight.insert(packet, event);
    }

    /// Returns whether the packet was a command.
    pub(super) fn answered(
        &mut self,
        packet: (Key, u16),
        client: &str,
        is_rejected: bool,
        time_ms: impl FnOnce() -> i64,
    ) -> bool {
        let Some(event) = self.in_flight.remove(&packet) else { return false };
        let qos = if let Step::Sending { qos } = event.step { qos } else { 0 };
        let step = Step::Answered { client: client.into(), qos, time_ms: time_ms(), is_rejected };
        self.push(commands::Delivery { step, ..event });
        self.answers.insert(packet.0, self.written + self.unwritten.len() as u64);
        true
    }

    /// Notes that a mirrored command can never be sent, so that its receipt says `rejected`.
    pub fn reject(&mut self, tag: Tag, time_ms: i64) {
        let (client, mqtt_topic, audience) = Default::default();
        let step = Step::Answered { client, qos: 0, time_ms, is_rejected: true };
        // It has no entry in the delivery log.
        let (node, entry, recipient, command) = (self.node, (-1, 0), ANYONE, Some(tag.id));
        self.push(commands::Delivery {
            node,
            entry,
            command,
            mqtt_topic,
            recipient,
            audience,
            step,
        });
    }

    pub fn disconnected(&mut self, key: Key) {
        if !self.in_flight.is_empty() {
            self.in_flight.retain(|(subscriber, _), _| *subscriber != key);
        }
    }

    /// Notes that a command has no subscriber. With `may_return`, the event waits for
    /// [`Journal::clients_have_returned`].
    pub(super) fn unmatched(&mut self, entry: (i64, &Message), may_return: bool) {
        let event = self.event(entry, "", Step::Unmatched { gateways: 1 });
        if !may_return {
            self.push(event);
        } else if self.unmatched.len() < UNWRITTEN_MAX {
            self.unmatched.insert(entry.0, event);
        }
    }

    pub fn matched(&mut self, offset: i64) {
        self.unmatched.remove(&offset);
    }

    pub(super) fn clients_have_returned(&mut self) {
        std::mem::take(&mut self.unmatched).into_values().for_each(|event| self.push(event));
    }

    fn event(&self, entry: (i64, &Message), name: &str, step: Step) -> commands::Delivery {
        commands::Delivery {
            node: self.node,
            entry: key_of(entry),
            command: entry.1.tag().map(|tag| tag.id),
            mqtt_topic: entry.1.topic.into(),
            recipient: recipient_of(name),
            audience: Vec::new(),
            step,
        }
    }

    fn push(&mut self, event: commands::Delivery) {
        self.apply(&event);
        self.is_wanted = true;
        if self.unwritten.len() < UNWRITTEN_MAX {
            return self.unwritten.push_back(event);
        }
        weir_net::incident!(
            commands,
            limit_reached!(
                "mqtt: the outcomes of {UNWRITTEN_MAX} commands wait for storage, and further ones \
                 are not recorded. Their receipts will be missing or wrong"
            )
        );
    }

    /// Returns whether the event ends the command for its recipient.
    fn apply(&mut self, event: &commands::Delivery) -> bool {
        let (is_spent, is_answered) = match event.step {
            Step::Sending { qos } => (qos != 1, false),
            Step::Answered { .. } => (true, true),
            Step::Unmatched { gateways } => return gateways == 1,
            Step::Withdrawn | Step::Queued { .. } => return false,
        };
        let mark = self.mark(event.entry, event.recipient);
        mark.is_spent |= is_spent;
        mark.is_answered |= is_answered;
        is_spent
    }

    fn get(&self, entry: (i64, u64), recipient: u64) -> Mark {
        self.marks.get(&(entry, recipient)).copied().unwrap_or_default()
    }

    fn mark(&mut self, entry: (i64, u64), recipient: u64) -> &mut Mark {
        if self.marks.len() >= MARKS_MAX
            && let Some(((middle, _), _)) = self.marks.keys().nth(MARKS_MAX / 2).copied()
        {
            self.floor = self.floor.max(middle + 1);
            self.forget_below(middle + 1);
        }
        self.marks.entry((entry, recipient)).or_default()
    }
}

/// The hash tells messages apart that have had the same offset, as after a restore or in a cut.
fn key_of((offset, message): (i64, &Message)) -> (i64, u64) {
    (offset, hash(&[message.topic.as_bytes(), &message.time.to_be_bytes()]))
}

pub(crate) fn recipient_of(name: &str) -> u64 {
    hash(&[name.as_bytes()])
}
