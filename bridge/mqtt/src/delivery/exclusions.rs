//! Entries of a site's delivery log that a subscriber does not get, although its filters match.
//!
//! | entry | excluded if |
//! |---|---|
//! | merged from a [cut](crate::cut) | the subscriber received it during the cut |
//! | of the site, during a cut | it received that message or a newer one during the cut |
//! | either of these | it is older than the subscription, unless it is a retained state |
//! | with the retain flag | a new subscription has received it as a retained message |
//!
//! The last case exists because a retained copy is stored before its entry, and a subscription may
//! begin between the two.

use super::entry::Arrival;
use super::message::Message;
use super::subscriptions::Subscriptions;
use crate::clock::Clock;
use crate::cut::hash;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// A message counts as older than a subscription only beyond this error of the site's clock.
const CLOCK_ERROR: Duration = Duration::from_millis(100);

/// Time within which a cut is noticed, and within which an entry follows its retained copy.
const RECENT: Duration = Duration::from_secs(15);

/// The number of subscriptions, and of retained copies, that are remembered for a subscriber.
const REMEMBERED_MAX: usize = 128;

/// The number of topics in each generation of [`LastEntries`].
const TOPICS_MAX: usize = 8_000;

const FORMAT: u8 = 1;

#[derive(Debug, Default)]
pub(super) struct Exclusions {
    heard: Vec<Heard>,
    /// The hashes of recent subscriptions, and their times.
    subscribed: Vec<(u64, Instant)>,
    copies: Vec<SentCopy>,
    /// The offsets of single entries, such as those that were excluded for `copies`.
    skipped: Vec<i64>,
}

/// The messages that a subscriber has received during a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heard {
    pub cut: u64,
    /// It has received the cut's entries below this local offset.
    pub below: i64,
    /// The end of the site's log when the cut was merged.
    pub until: i64,
    /// [Sequences](Message::sequences), each with the time of its newest message that it received.
    /// They are sorted, and list only those that the site has too.
    pub newest: Vec<(u64, i64)>,
    /// The site's own entries for messages that it received.
    pub repeated: Vec<Range<i64>>,
}

/// A retained message that was sent before its entry arrived.
#[derive(Debug)]
struct SentCopy {
    topic: u64,
    publisher: u64,
    time: i64,
    fingerprint: u64,
    /// Whether its topic's messages were being logged, so that its own entry is sure to follow.
    is_logged: bool,
    sent_at: Instant,
}

/// The fingerprint of the last entry with the retain flag, for the topics that had one lately.
#[derive(Debug, Default)]
pub(super) struct LastEntries([HashMap<u64, u64>; 2]);

impl Message<'_> {
    /// The hashes of the sequences in which this message must not follow a newer one: that of its
    /// publisher on its topic, and that of the topic's retained states.
    pub fn sequences(&self) -> impl Iterator<Item = u64> + use<> {
        let own = hash(&[self.publisher.as_bytes(), self.topic.as_bytes()]);
        [own].into_iter().chain(self.retain.then(|| self.topic_hash()))
    }

    fn topic_hash(&self) -> u64 {
        hash(&[self.topic.as_bytes()])
    }

    fn fingerprint(&self) -> u64 {
        hash(&[self.publisher.as_bytes(), &self.time.to_be_bytes(), self.payload])
    }
}

impl LastEntries {
    pub fn note(&mut self, message: &Message) {
        if self.0[0].len() >= TOPICS_MAX {
            self.age();
        }
        self.0[0].insert(message.topic_hash(), message.fingerprint());
    }

    pub fn age(&mut self) {
        self.0[1] = std::mem::take(&mut self.0[0]);
    }

    fn of(&self, message: &Message) -> Option<u64> {
        self.0.iter().find_map(|generation| generation.get(&message.topic_hash())).copied()
    }

    /// Whether the entry of a retained copy has not arrived, or not lately.
    pub fn lacks(&self, copy: &Message) -> bool {
        self.of(copy) != Some(copy.fingerprint())
    }
}

impl Heard {
    fn covers(&self, message: &Message, offset: i64) -> bool {
        let is_old = |sequence| {
            let at = self.newest.binary_search_by_key(&sequence, |(known, _)| *known);
            at.is_ok_and(|at| message.time <= self.newest[at].1)
        };
        self.repeated.iter().any(|offsets| offsets.contains(&offset))
            || !self.newest.is_empty() && message.sequences().any(is_old)
    }
}

impl Exclusions {
    /// Whether an entry is excluded for a subscriber with these subscriptions.
    pub fn has(&self, arrival: &Arrival, subscriptions: &Subscriptions) -> bool {
        let (message, offset) = (&arrival.message, arrival.origin.offset);
        let mut is_late = arrival.mark.is_some();
        for heard in &self.heard {
            let is_heard = match arrival.mark.filter(|mark| mark.cut == heard.cut) {
                Some(mark) => mark.offset < heard.below,
                None => offset < heard.until && heard.covers(message, offset),
            };
            if is_heard {
                return true;
            }
            is_late |= offset < heard.until;
        }
        let is_newer = |path: &str| {
            let made = self.subscribed.iter().find(|it| it.0 == hash(&[path.as_bytes()]));
            made.is_some_and(|(_, at)| *at > arrival.since() + CLOCK_ERROR)
        };
        let mut matching = subscriptions.matching(message.topic);
        self.skipped.contains(&offset)
            || is_late && !message.retain && matching.all(|one| is_newer(&one.path))
    }

    /// Compares an entry that has just been appended with the retained copies that were sent.
    pub fn note_entry(&mut self, arrival: &Arrival) {
        let message = &arrival.message;
        if message.retain
            && let Some(at) = self.copies.iter().position(|copy| copy.topic == message.topic_hash())
        {
            let copy = &self.copies[at];
            let is_same = copy.fingerprint == message.fingerprint();
            let is_earlier = copy.is_logged
                && copy.publisher == hash(&[message.publisher.as_bytes()])
                && message.time <= copy.time;
            self.skipped.extend((is_same || is_earlier).then_some(arrival.origin.offset));
            if is_same || !is_earlier {
                self.copies.swap_remove(at);
            }
        }
    }

    /// Whether the entry of a retained copy may still arrive.
    pub fn is_recent(copy: &Message, clock: Clock) -> bool {
        clock.wall_ms.abs_diff(copy.time) < RECENT.as_millis() as u64
    }

    pub fn add_copy(&mut self, copy: &Message, last: &LastEntries, now: Instant) {
        self.copies.retain(|other| other.topic != copy.topic_hash());
        // Copies are sent in the order of their offsets, and the last ones matter most.
        self.copies.drain(..self.copies.len().saturating_sub(REMEMBERED_MAX - 1));
        self.copies.push(SentCopy {
            topic: copy.topic_hash(),
            publisher: hash(&[copy.publisher.as_bytes()]),
            time: copy.time,
            fingerprint: copy.fingerprint(),
            is_logged: last.of(copy).is_some(),
            sent_at: now,
        });
    }

    pub fn skip(&mut self, offset: i64) {
        self.skipped.push(offset);
    }

    /// Adds a cut whose local offsets began at `start`. Earlier cuts are forgotten if the
    /// subscriber `is_drained`.
    pub fn add_heard(&mut self, heard: Heard, start: i64, is_drained: bool) {
        self.skipped.retain(|offset| *offset < start);
        self.heard.retain(|_| !is_drained);
        self.heard.push(heard);
    }

    /// Adds the messages that the client has received at another gateway.
    pub fn inherit_heard(&mut self, other: Exclusions) {
        for heard in other.heard {
            if !self.heard.contains(&heard) {
                self.heard.push(heard);
            }
        }
    }

    pub fn add_subscription(&mut self, path: &str, now: Instant) {
        let path = hash(&[path.as_bytes()]);
        self.subscribed.retain(|(other, _)| *other != path);
        self.subscribed.extend((self.subscribed.len() < REMEMBERED_MAX).then_some((path, now)));
    }

    /// Moves the times of the subscriptions from before `started_at` back.
    pub fn backdate(&mut self, started_at: Instant, by: Duration) {
        self.subscribed.retain_mut(|(_, at)| {
            *at > started_at || at.checked_sub(by).map(|earlier| *at = earlier).is_some()
        });
    }

    /// Encodes what a session's record must keep, if anything. The times of its subscriptions
    /// matter only if some gateway `may_merge` a cut.
    pub fn encode(&self, may_merge: bool, clock: Clock) -> Vec<u8> {
        if self.heard.is_empty() && (!may_merge || self.subscribed.is_empty()) {
            return Vec::new();
        }
        let age = |at: &Instant| clock.now.saturating_duration_since(*at).as_millis() as i64;
        let subscribed: Vec<_> =
            self.subscribed.iter().map(|(path, at)| (*path, clock.wall_ms - age(at))).collect();
        postcard::to_extend(&(&self.heard, subscribed), vec![FORMAT]).expect("a vector has room")
    }

    pub fn decode(bytes: &[u8], clock: Clock) -> Option<Exclusions> {
        let (heard, subscribed): (_, Vec<(u64, i64)>) =
            postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        let at = |(path, time): (u64, i64)| {
            let age = u64::try_from(clock.wall_ms.saturating_sub(time)).ok()?;
            Some((path, clock.now.checked_sub(Duration::from_millis(age))?))
        };
        let subscribed = subscribed.into_iter().filter_map(at).collect();
        Some(Exclusions { heard, subscribed, ..Exclusions::default() })
    }

    /// Forgets what no entry can meet any more, and returns whether nothing is left. `is_done` says
    /// that the subscriber has had all entries of all cuts.
    pub fn prune(&mut self, has_backlog: bool, is_done: bool, now: Instant) -> bool {
        let is_recent = |at: Instant| now < at + RECENT;
        self.copies.retain(|copy| is_recent(copy.sent_at));
        self.skipped.retain(|_| has_backlog);
        self.heard.retain(|_| !is_done);
        self.subscribed.retain(|(_, at)| !is_done || is_recent(*at));
        self.heard.len() + self.subscribed.len() + self.copies.len() + self.skipped.len() == 0
    }
}
