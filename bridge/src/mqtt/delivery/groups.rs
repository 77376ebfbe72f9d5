//! Shared subscriptions, `$share/GROUP/FILTER`: each message for one of their members.
//!
//! | a message is | event | then |
//! |---|---|---|
//! | waiting | a member has room: they take turns | out; done, with QoS 0 |
//! | waiting | no connected member may read it | withheld, see [`super::withheld`] |
//! | withheld | a member joins, or the permissions change | read once more |
//! | out | PUBACK | done |
//! | out | the member's connection ends | read once more, for another one |
//! | waiting, out | all members here are full and silent for a minute | another gateway's |
//! | done | everything before it in its partition is done | the group's offset passes it |
//!
//! Of a message that is out only its place in the log is kept: a member that never acknowledges
//! costs no more than its window. The others go on without it; where there is no other on its
//! gateway, those at other gateways get what is waiting here, and what is out, too, since nobody
//! can tell whether it is being worked on.
//!
//! How a group is read for, see [`super::shared`]; where its offsets are kept,
//! [`crate::mqtt::net::shared`]; which gateway hands out what, [`super::stripes`]. QoS 2 is
//! granted as 1: exactly once would tie a message to the one member that it was sent to, however
//! long that is away (MQTT-4.8.2-4 and -5).

use super::Delivery;
use super::filters::Options;
use super::message::{Copy, Message};
use super::stripes::Progress;
use super::subscriber::Room;
use super::withheld::Withheld;
use crate::ingest::{PartitionHandle, TopicNumber};
use crate::mqtt::connection::Outputs;
use crate::slab::Key;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// What a subscription to a filter begins with that is shared.
const PREFIX: &str = "$share/";

/// Groups on one gateway. Each reads all topics that may have messages for it.
const GROUPS_MAX: usize = 100;

/// Payloads that are waiting: with more, nothing is read for a group.
const HELD_BYTES_MAX: usize = 1 << 20;

/// After which time without an acknowledgement a gateway whose members are all full leaves the
/// group's messages to others.
const HELD_UP_MAX: Duration = Duration::from_secs(60);

/// What one message takes beside its payload, roughly.
const MESSAGE_BYTES: usize = 200;

/// The filter of a shared subscription. `None`: it is an ordinary one, or malformed.
pub(crate) fn shared_filter(filter: &str) -> Option<&str> {
    let (group, filter) = filter.strip_prefix(PREFIX)?.split_once('/')?;
    (!group.is_empty() && !group.contains(['+', '#']) && !filter.is_empty()).then_some(filter)
}

pub(crate) fn is_shared(filter: &str) -> bool {
    filter.starts_with(PREFIX)
}

/// Those that have connected members on this gateway, by the whole text of the subscription.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    pub(super) by_name: BTreeMap<Rc<str>, Group>,
    /// Messages that are out, by subscriber and packet identifier.
    pub(super) out: BTreeMap<(u64, u16), Out>,
    /// Groups that nobody reads for yet.
    new: Vec<Rc<str>>,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub filter: Box<str>,
    /// The next one in turn first.
    pub members: VecDeque<(Key, Options)>,
    /// From where on its messages are new is known and committed.
    is_placed: bool,
    /// Its coordinator has reached a limit.
    is_rejected: bool,
    /// It has had members.
    is_begun: bool,
    /// Its messages are being divided again: nothing more is handed out.
    pub is_paused: bool,
    /// What is read for it.
    pub topics: Vec<TopicNumber>,
    pub partitions: BTreeMap<PartitionHandle, Progress>,
    pub waiting: VecDeque<Held>,
    pub held_bytes: usize,
    /// Since when messages wait and no member has room.
    held_up: Option<Instant>,
    pub withheld: Withheld,
}

/// A message that a member has not acknowledged.
#[derive(Debug)]
pub(super) struct Out {
    pub group: Rc<str>,
    pub place: PartitionHandle,
    pub offset: i64,
}

/// A message that is waiting.
#[derive(Debug)]
pub(super) struct Held {
    pub place: PartitionHandle,
    pub offset: i64,
    pub topic: Box<str>,
    qos: u8,
    retain: bool,
    payload: Box<[u8]>,
    expiry: Option<u32>,
    properties: Box<[u8]>,
    stored_in: Option<Box<str>>,
}

impl Held {
    pub fn new((place, offset): (PartitionHandle, i64), message: &Message) -> Held {
        Held {
            place,
            offset,
            topic: message.topic.into(),
            qos: message.qos,
            retain: message.retain,
            payload: message.payload.into(),
            expiry: message.expiry,
            properties: message.properties.into(),
            stored_in: message.stored_in.map(Box::from),
        }
    }

    fn message(&self) -> Message<'_> {
        Message {
            topic: &self.topic,
            publisher: "",
            qos: self.qos,
            retain: self.retain,
            payload: &self.payload,
            time: 0,
            expiry: self.expiry,
            properties: &self.properties,
            stored_in: self.stored_in.as_deref(),
        }
    }

    pub fn bytes(&self) -> usize {
        MESSAGE_BYTES + self.payload.len()
    }
}

impl Group {
    fn done(&mut self, place: PartitionHandle, offset: i64) {
        if let Some(progress) = self.partitions.get_mut(&place) {
            progress.left.remove(&offset);
        }
    }

    /// A message waits for members. One that was out before comes before the others.
    pub fn waits(&mut self, held: Held) {
        self.held_bytes += held.bytes();
        let is_later = |one: &Held| one.place == held.place && one.offset > held.offset;
        let at = match self.waiting.back().is_some_and(is_later) {
            true => self.waiting.iter().position(is_later),
            false => None,
        };
        self.waiting.insert(at.unwrap_or(self.waiting.len()), held);
    }

    /// Whether more may be read for it.
    pub fn has_room(&self) -> bool {
        let is_full = self.held_bytes >= HELD_BYTES_MAX || self.withheld.is_full();
        !self.members.is_empty() && !self.is_paused && !is_full
    }

    /// Whether it is worth reading on for it, where it is behind.
    pub fn has_room_again(&self) -> bool {
        self.has_room() && self.held_bytes < HELD_BYTES_MAX / 2
    }
}

impl Groups {
    /// Whether there may be a group with this name.
    pub fn has_place_for(&self, name: &str) -> bool {
        if let Some(group) = self.by_name.get(name) {
            return group.is_placed || !group.is_rejected;
        }
        if self.by_name.len() >= GROUPS_MAX {
            weir_core::limit_reached!(
                "mqtt: {name:.100} is rejected: this gateway has reached its limit of {GROUPS_MAX} \
                 shared subscriptions in use"
            );
        }
        self.by_name.len() < GROUPS_MAX
    }

    /// The coordinator has no room for a group, so its subscribers are rejected.
    pub fn reject(&mut self, name: &str) {
        if let Some(group) = self.by_name.get_mut(name) {
            group.is_rejected = true;
        }
    }

    /// Somebody wants to become a member: whether its place is known. `None`: there are too many
    /// groups.
    pub fn begin(&mut self, name: &str) -> Option<bool> {
        if let Some(group) = self.by_name.get(name) {
            return Some(group.is_placed);
        }
        if !self.has_place_for(name) {
            return None;
        }
        let (filter, name): (_, Rc<str>) = (shared_filter(name)?.into(), name.into());
        self.by_name.insert(name.clone(), Group { filter, ..Group::default() });
        self.new.push(name);
        Some(false)
    }

    /// A connected client is a member from now on.
    pub fn join(&mut self, name: &str, member: Key, options: Options) {
        self.begin(name);
        let Some(group) = self.by_name.get_mut(name) else { return };
        (group.is_begun, group.held_up) = (true, None);
        group.retry_withheld();
        match group.members.iter_mut().find(|(known, _)| *known == member) {
            Some((_, known)) => *known = options,
            None => group.members.push_back((member, options)),
        }
    }

    /// A member has unsubscribed. What it was sent is still its own.
    pub fn leave(&mut self, name: &str, member: Key) {
        if let Some(group) = self.by_name.get_mut(name) {
            group.members.retain(|(known, _)| *known != member);
        }
    }

    /// A member's connection is gone: others get what it did not acknowledge.
    pub fn disconnected(&mut self, member: Key) {
        let range = (member.to_bits(), 0)..=(member.to_bits(), u16::MAX);
        let lost: Vec<_> = self.out.range(range).map(|(key, _)| *key).collect();
        for Out { group, place, offset } in lost.iter().filter_map(|key| self.out.remove(key)) {
            let group = self.by_name.get_mut(&group);
            if let Some(progress) = group.and_then(|group| group.partitions.get_mut(&place)) {
                progress.again.insert(offset);
            }
        }
        for group in self.by_name.values_mut() {
            group.members.retain(|(known, _)| *known != member);
        }
    }

    /// A member has a message, or does not want it.
    pub fn acknowledged(&mut self, member: Key, packet_identifier: u16) {
        for group in self.by_name.values_mut().filter(|group| group.held_up.is_some()) {
            group.held_up.take_if(|_| group.members.iter().any(|(known, _)| *known == member));
        }
        let out = self.out.remove(&(member.to_bits(), packet_identifier));
        if let Some(Out { group, place, offset }) = out
            && let Some(group) = self.by_name.get_mut(&group)
        {
            group.done(place, offset);
        }
    }

    /// Groups that somebody has to read for.
    pub fn take_new(&mut self) -> Vec<Rc<str>> {
        std::mem::take(&mut self.new)
    }

    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// How many members a group has here.
    pub fn members_count(&self, name: &str) -> usize {
        self.by_name.get(name).map_or(0, |group| group.members.len())
    }

    /// For how many members a group's messages are to come to this gateway. A group that is begun
    /// is going to have one.
    pub fn weight(&self, name: &str, now: Instant) -> usize {
        let Some(group) = self.by_name.get(name) else { return 0 };
        let is_held_up =
            group.held_up.is_some_and(|since| now.saturating_duration_since(since) >= HELD_UP_MAX);
        if is_held_up || group.yields_withheld(now) { 0 } else { group.members.len().max(1) }
    }

    /// Whether a group has had members, and has none any more.
    pub fn is_over(&self, name: &str) -> bool {
        self.by_name.get(name).is_none_or(|group| group.is_begun && group.members.is_empty())
    }

    /// Whether nobody reads for any group.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// It is known and committed from where on a group's messages are new.
    pub fn placed(&mut self, name: &str) {
        if let Some(group) = self.by_name.get_mut(name) {
            group.is_placed = true;
        }
    }

    /// The messages of a group are being divided again: whether nothing is out, so that another
    /// gateway can go on without sending anything twice.
    pub fn pause(&mut self, name: &str) -> bool {
        let Some(group) = self.by_name.get_mut(name) else { return true };
        group.is_paused = true;
        !self.out.values().any(|out| *out.group == *name)
    }
}

/// What became of a message whose turn it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Sent,
    /// No member has room.
    Waits,
    /// It is larger than any member takes.
    TooLarge,
    /// No member may have it.
    Withheld,
}

impl Delivery {
    /// Gives what is waiting for groups to members that have room.
    pub fn hand_out(&mut self, now: Instant, outputs: &mut Outputs) {
        let mut by_name = std::mem::take(&mut self.groups.by_name);
        for (name, group) in by_name.iter_mut().filter(|(_, group)| !group.is_paused) {
            group.retry_if_changed(&mut self.access);
            while let Some(held) = group.waiting.pop_front() {
                let (place, offset) = (held.place, held.offset);
                match self.give_to_one(name, group, &held, outputs) {
                    (Turn::Waits, _) => {
                        group.held_up.get_or_insert(now);
                        group.waiting.push_front(held);
                        break;
                    }
                    (Turn::Sent, Some(key)) => {
                        let group = name.clone();
                        self.groups.out.insert(key, Out { group, place, offset });
                    }
                    (Turn::Withheld, _) => group.withhold(name, &held, self.access.rights(), now),
                    (turn, _) => {
                        self.too_large += u64::from(turn == Turn::TooLarge);
                        group.done(place, offset);
                    }
                }
                group.held_bytes = group.held_bytes.saturating_sub(held.bytes());
                group.held_up = None;
            }
        }
        self.groups.by_name = by_name;
        self.changed |= self.is_group_behind();
    }

    /// Sends a message to the next member that has room. Returns what it is going to be
    /// acknowledged with.
    fn give_to_one(
        &mut self,
        name: &str,
        group: &mut Group,
        held: &Held,
        outputs: &mut Outputs,
    ) -> (Turn, Option<(u64, u16)>) {
        let (message, mut fits) = (held.message(), group.members.is_empty());
        let mut is_withheld = false;
        for _ in 0..group.members.len() {
            let Some((member, options)) = group.members.front().copied() else { break };
            group.members.rotate_left(1);
            let Some(subscriber) = self.subscribers.get_mut(member) else { continue };
            let Some(link) = subscriber.link else { continue };
            if !message.is_allowed(&mut self.access, outputs, link.connection) {
                is_withheld = true;
                continue;
            }
            let identifiers = [options.identifier];
            let mut copy = Copy {
                version: link.version,
                qos: options.qos.min(message.qos),
                dup: false,
                retain: options.as_published && message.retain,
                packet_identifier: 0,
                subscriptions: if options.identifier > 0 { &identifiers } else { &[] },
            };
            if message.packet_bytes(&copy) > link.packet_bytes_max as usize {
                continue;
            }
            fits = true;
            let output = outputs.waiting(link.connection);
            let room = Room {
                output,
                large: self.large_bytes,
                message: message.payload.len(),
                limits: self.capacity.limits(),
            };
            if !subscriber.has_room(&room) {
                continue;
            }
            if copy.qos > 0 {
                copy.packet_identifier = subscriber.window.send_shared();
            }
            self.send(member, &message, &copy, outputs);
            let key = (member.to_bits(), copy.packet_identifier);
            return (Turn::Sent, (copy.qos > 0).then_some(key));
        }
        if !fits && is_withheld {
            return (Turn::Withheld, None);
        }
        if !fits {
            log::debug!("mqtt: a message for {name} is larger than its members take");
        }
        (if fits { Turn::Waits } else { Turn::TooLarge }, None)
    }
}
