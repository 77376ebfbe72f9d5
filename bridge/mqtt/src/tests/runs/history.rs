//! The history of publishes, as observed by the clients.
//!
//! Time is a counter of events at the clients. The checkers use nothing else, so they hold for any
//! design of the broker.

use super::checks::{Checker, Violation, require};
use std::collections::BTreeMap;

pub(super) type Tick = u64;

/// One attempt to publish a message. It is the payload, so that an arrival shows which it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub number: u32,
    pub attempt: usize,
}

impl Name {
    /// `None` for a will and for an empty payload.
    pub fn parse(payload: &str) -> Option<Name> {
        let (number, attempt) = payload.split_once('.')?;
        Some(Name { number: number.parse().ok()?, attempt: attempt.parse().ok()? })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub topic: &'static str,
    pub qos: u8,
    pub retain: bool,
    /// It has no payload, and deletes a retained message.
    pub is_deletion: bool,
    pub attempts: Vec<Attempt>,
    pub acknowledged: Option<Tick>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// Unique among all clients.
    pub connection: Tick,
    pub sent: Tick,
}

impl Message {
    pub fn first_sent(&self) -> Tick {
        self.attempts[0].sent
    }

    /// When an attempt was acknowledged. With QoS 1 each attempt is a message of its own.
    pub fn acknowledged(&self, attempt: usize) -> Option<Tick> {
        self.acknowledged.filter(|_| self.qos == 2 || attempt + 1 == self.attempts.len())
    }

    /// Whether it was certainly published after an attempt of another message.
    fn follows(&self, other: &Message, attempt: usize) -> bool {
        let (own, others) = (self.attempts[0], other.attempts[attempt]);
        own.connection == others.connection && own.sent > others.sent
            || other.acknowledged(attempt).is_some_and(|at| at < own.sent)
    }
}

#[derive(Default)]
pub(super) struct History {
    now: Tick,
    /// By number.
    pub messages: BTreeMap<u32, Message>,
    /// Number of times that a gateway was killed.
    pub kills: u32,
}

impl History {
    pub fn tick(&mut self) -> Tick {
        self.now += 1;
        self.now
    }

    /// A client sends a message, perhaps again. Returns the payload.
    pub fn send(&mut self, number: u32, connection: Tick) -> String {
        let sent = self.tick();
        let message = self.messages.get_mut(&number).unwrap();
        message.attempts.push(Attempt { connection, sent });
        let attempt = message.attempts.len() - 1;
        if message.is_deletion { String::new() } else { format!("{number}.{attempt}") }
    }

    pub fn acknowledge(&mut self, number: u32) {
        let now = self.tick();
        self.messages.get_mut(&number).unwrap().acknowledged.get_or_insert(now);
    }

    /// Checks that a message may be the retained one for a subscription that was sent at
    /// `requested`.
    pub fn check_retained(&self, name: Name, requested: Tick) -> Result<(), Violation> {
        let message = &self.messages[&name.number];
        require(Checker::RetainedNewest, message.retain, || format!("{name:?} is not retained"))?;
        let replaces = |(_, other): &(&u32, &Message)| {
            other.acknowledged.is_some_and(|at| at < requested)
                && other.follows(message, name.attempt)
        };
        let Some((number, newer)) = self.retained(message.topic).rfind(replaces) else {
            return Ok(());
        };
        let checker =
            if newer.is_deletion { Checker::RetainedDeleted } else { Checker::RetainedNewest };
        require(checker, false, || format!("{name:?} is retained after {number}: {newer:?}"))
    }

    /// The number of a topic's retained message, if there certainly is one and it is certain which.
    pub fn newest_retained(&self, topic: &str) -> Option<u32> {
        let (number, newest) = self.retained(topic).next_back()?;
        let is_older = |(other, message): (&u32, &Message)| {
            other == number || (0..message.attempts.len()).all(|at| newest.follows(message, at))
        };
        let is_certain = newest.acknowledged.is_some() && self.retained(topic).all(is_older);
        (is_certain && !newest.is_deletion).then_some(*number)
    }

    fn retained(&self, topic: &str) -> impl DoubleEndedIterator<Item = (&u32, &Message)> {
        self.messages.iter().filter(move |(_, message)| message.retain && message.topic == topic)
    }
}
