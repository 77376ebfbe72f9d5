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
use super::subscriber::Subscriber;
use super::{Delivery, Safeguard};
use crate::clock::Clock;
use crate::cut::hash;
use crate::slab::Key;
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
    /// The offsets of the entries that were excluded for `copies`.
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

impl Subscriber {
    /// Whether an entry of the delivery log is excluded.
    pub fn excludes(&self, arrival: &Arrival) -> bool {
        let (message, offset) = (&arrival.message, arrival.origin.offset);
        if !Safeguard::Exclusions.holds() {
            return false;
        }
        if arrival.mark.is_some_and(|mark| mark.has_receiver(&self.client_id)) {
            return true;
        }
        let Some(exclusions) = &self.exclusions else { return false };
        let mut is_late = arrival.mark.is_some();
        for heard in &exclusions.heard {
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
            let made = exclusions.subscribed.iter().find(|it| it.0 == hash(&[path.as_bytes()]));
            made.is_some_and(|(_, at)| *at > arrival.since() + CLOCK_ERROR)
        };
        let mut matching = self.subscriptions.matching(message.topic);
        exclusions.skipped.contains(&offset)
            || is_late && !message.retain && matching.all(|one| is_newer(&one.path))
    }

    /// Like [`Subscriber::excludes`], for an entry that has just been appended.
    pub fn excludes_new(&mut self, arrival: &Arrival) -> bool {
        let message = &arrival.message;
        if let Some(Exclusions { copies, skipped, .. }) = self.exclusions.as_deref_mut()
            && message.retain
            && let Some(at) = copies.iter().position(|copy| copy.topic == message.topic_hash())
        {
            let copy = &copies[at];
            let is_same = copy.fingerprint == message.fingerprint();
            let is_earlier = copy.is_logged
                && copy.publisher == hash(&[message.publisher.as_bytes()])
                && message.time <= copy.time;
            skipped.extend((is_same || is_earlier).then_some(arrival.origin.offset));
            if is_same || !is_earlier {
                copies.swap_remove(at);
            }
        }
        self.excludes(arrival)
    }

    /// Notes that a new subscription gets a retained message whose entry has not arrived.
    pub fn expect_entry(&mut self, copy: &Message, last: &LastEntries, clock: Clock) {
        let is_recent = clock.wall_ms.abs_diff(copy.time) < RECENT.as_millis() as u64;
        if !is_recent || self.subscriptions.matching(copy.topic).nth(1).is_some() {
            return;
        }
        let copies = &mut self.exclusions.get_or_insert_default().copies;
        copies.retain(|other| other.topic != copy.topic_hash());
        // Copies are sent in the order of their offsets, and the last ones matter most.
        copies.drain(..copies.len().saturating_sub(REMEMBERED_MAX - 1));
        copies.push(SentCopy {
            topic: copy.topic_hash(),
            publisher: hash(&[copy.publisher.as_bytes()]),
            time: copy.time,
            fingerprint: copy.fingerprint(),
            is_logged: last.of(copy).is_some(),
            sent_at: clock.now,
        });
    }

    pub fn add_heard(&mut self, heard: Heard) {
        let is_drained = self.is_drained();
        let all = &mut self.exclusions.get_or_insert_default().heard;
        all.retain(|_| !is_drained);
        all.push(heard);
    }

    /// Adds what its client has received at a gateway that has merged its cut earlier. `bytes` are
    /// the exclusions in that gateway's record.
    pub fn inherit_heard(&mut self, bytes: &[u8]) {
        let Some((heard, _)) = decode(bytes) else { return };
        let all = &mut self.exclusions.get_or_insert_default().heard;
        for heard in heard {
            if !all.contains(&heard) {
                all.push(heard);
            }
        }
    }

    /// Restores the result of [`Delivery::stored_exclusions`].
    pub fn restore_exclusions(&mut self, bytes: &[u8], clock: Clock) {
        let Some((heard, subscribed)) = decode(bytes) else { return };
        let at = |(path, time): (u64, i64)| {
            let age = u64::try_from(clock.wall_ms.saturating_sub(time)).ok()?;
            Some((path, clock.now.checked_sub(Duration::from_millis(age))?))
        };
        let subscribed = subscribed.into_iter().filter_map(at).collect();
        self.exclusions = Some(Box::new(Exclusions { heard, subscribed, ..Exclusions::default() }));
    }
}

/// A subscriber's [`Heard`], and the hashes and wall-clock times of its recent subscriptions.
type Stored = (Vec<Heard>, Vec<(u64, i64)>);

fn decode(bytes: &[u8]) -> Option<Stored> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

impl Delivery {
    /// Notes the time of a new subscription on a site.
    pub fn note_subscribed(&mut self, key: Key, path: &str, now: Instant) {
        let Some(subscriber) = self.subscribers.get_mut(key) else { return };
        let subscribed = &mut subscriber.exclusions.get_or_insert_default().subscribed;
        let path = hash(&[path.as_bytes()]);
        subscribed.retain(|(other, _)| *other != path);
        subscribed.extend((subscribed.len() < REMEMBERED_MAX).then_some((path, now)));
    }

    /// Corrects the times of the subscriptions from before a restart at `started_at`, after which the
    /// gateway's idea of the site's clock was `behind_ms` slow.
    pub fn backdate_subscriptions(&mut self, started_at: Instant, behind_ms: i64) {
        let behind = Duration::from_millis(behind_ms.try_into().unwrap_or(0));
        for exclusions in self.subscribers.iter_mut().filter_map(|it| it.1.exclusions.as_mut()) {
            exclusions.subscribed.retain_mut(|(_, at)| {
                *at > started_at || at.checked_sub(behind).map(|earlier| *at = earlier).is_some()
            });
        }
    }

    /// Encodes the exclusions that a session's record must keep. The times of its subscriptions
    /// matter only if there `is_cut`. Returns nothing if there are none.
    pub fn stored_exclusions(&self, key: Key, is_cut: bool, clock: Clock) -> Vec<u8> {
        let exclusions = self.subscribers.get(key).and_then(|it| it.exclusions.as_deref());
        let is_needed =
            |it: &&Exclusions| !it.heard.is_empty() || is_cut && !it.subscribed.is_empty();
        let Some(Exclusions { heard, subscribed, .. }) = exclusions.filter(is_needed) else {
            return Vec::new();
        };
        let age = |at: &Instant| clock.now.saturating_duration_since(*at).as_millis() as i64;
        let subscribed: Vec<_> =
            subscribed.iter().map(|(path, at)| (*path, clock.wall_ms - age(at))).collect();
        postcard::to_extend(&(heard, subscribed), vec![FORMAT]).expect("a vector has room for it")
    }

    /// Forgets the exclusions that no entry can meet any more. With `is_cut`, some gateway may have
    /// entries to merge.
    pub fn prune_exclusions(&mut self, is_cut: bool, now: Instant) {
        self.retained.last_entries.age();
        let is_recent = |at: Instant| now < at + RECENT;
        for (_, subscriber) in self.subscribers.iter_mut() {
            let has_backlog = subscriber.queue.backlog().is_some();
            let is_done = !is_cut && subscriber.is_drained();
            subscriber.exclusions.take_if(|it| {
                it.copies.retain(|copy| is_recent(copy.sent_at));
                it.skipped.retain(|_| has_backlog);
                it.heard.retain(|_| !is_done);
                it.subscribed.retain(|(_, at)| !is_done || is_recent(*at));
                it.heard.len() + it.subscribed.len() + it.copies.len() + it.skipped.len() == 0
            });
        }
    }
}
