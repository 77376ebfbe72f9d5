//! Retained messages: the newest one of each MQTT topic, in a compacted topic of the log. Memory
//! holds their offsets only; a new subscriber is sent them in the order of these, as fast as it
//! takes them.

use super::filters::{Options, is_match};
use crate::ingest::{Ingest, PartitionHandle};
use crate::slab::Key;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::{Bound, Range};

/// Where retained messages are kept: key is the MQTT topic, value the payload.
pub(crate) const TOPIC: &str = "__mqtt_retained";

/// Memory for a topic besides its name: its allocation, and its entry in a half-full tree.
const TOPIC_BYTES: usize = 72;

/// Offsets that all jobs list together, above which further jobs list theirs in [`PARTS`] parts.
const LISTED_MAX: usize = 1 << 18;
const PARTS: usize = 64;
const PART_MIN: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Retained {
    /// The partition; `None` before anybody subscribes.
    pub place: Option<PartitionHandle>,
    newest: BTreeMap<Box<str>, i64>,
    /// New topics whose message has been accepted but not read back yet.
    reserved: HashSet<Box<str>>,
    /// Memory for the topics of both.
    bytes: usize,
    /// Subscriptions that wait until everything is known that was published before.
    waiting: Vec<Waiting>,
    pub jobs: Vec<Job>,
    /// Subscribers that have been sent all that they were owed for a filter.
    pub done: Vec<Key>,
}

#[derive(Debug)]
struct Waiting {
    job: Job,
    /// So many retained messages had been published on this gateway by then.
    after: u64,
    /// Where the topic ended then.
    end: End,
}

/// What a subscription wants of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Want {
    pub options: Options,
    /// What stands below was sent before.
    pub from: i64,
    /// By topic, when the last message was published that its subscriber was sent meanwhile.
    pub newer: HashMap<Box<str>, i64>,
}

impl Want {
    pub fn new(options: Options, from: i64) -> Want {
        Want { options, from, newer: HashMap::new() }
    }

    /// See [`Retained::overtaken`].
    pub fn overtaken(&mut self, topic: &str, time: Option<i64>) {
        match time {
            Some(time) => _ = self.newer.insert(topic.into(), time),
            None => _ = self.newer.remove(topic),
        }
    }
}

/// Other gateways write the topic, too: where it ends, its leader has to say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Unknown,
    Asked,
    At(i64),
}

/// Messages that a subscriber is still to be sent.
#[derive(Debug)]
pub(crate) struct Job {
    pub subscriber: Key,
    /// Of its subscription; empty for what is sent again.
    filter: Box<str>,
    pub want: Want,
    /// Falling.
    offsets: Vec<i64>,
    /// Where the messages are that `offsets` does not list yet.
    unlisted: Range<i64>,
    /// It takes part in what is being read.
    pub reads: bool,
}

impl Retained {
    pub fn len(&self) -> usize {
        self.newest.len()
    }

    /// Whether a topic has a retained message, or one is in flight.
    pub fn has(&self, topic: &str) -> bool {
        self.newest.contains_key(topic) || self.reserved.contains(topic)
    }

    /// The number of such topics.
    pub fn reserved_count(&self) -> usize {
        self.newest.len() + self.reserved.len()
    }

    /// Reserves memory for a new topic, if all topics then take no more than `bytes_max`.
    pub fn reserve(&mut self, topic: &str, bytes_max: usize) -> bool {
        let fits = self.bytes + TOPIC_BYTES + topic.len() <= bytes_max;
        if fits && self.reserved.insert(topic.into()) {
            self.bytes += TOPIC_BYTES + topic.len();
        }
        fits
    }

    /// Somebody subscribes and wants them. `is_alone`: no other gateway writes any.
    pub fn wanted(
        &mut self,
        subscriber: Key,
        filter: &str,
        want: Want,
        is_alone: bool,
        ingest: &Ingest,
    ) {
        let job = Job::new(subscriber, filter.into(), want, Vec::new());
        let after = self.place.map_or(0, |place| ingest.pushed(place));
        let end = if is_alone { End::At(0) } else { End::Unknown };
        self.waiting.push(Waiting { job, after, end });
    }

    /// The partition, if somebody has to ask where it ends; then [`Retained::ends`].
    pub fn ask_end(&mut self) -> Option<PartitionHandle> {
        let place = self.place.filter(|_| self.has_to_ask())?;
        self.waiting.iter_mut().for_each(|waiting| waiting.end.becomes(End::Unknown, End::Asked));
        Some(place)
    }

    pub fn has_to_ask(&self) -> bool {
        self.waiting.iter().any(|waiting| waiting.end == End::Unknown)
    }

    /// The topic ended there when that was asked; `None`: nobody says.
    pub fn ends(&mut self, end: Option<i64>) {
        let end = end.map_or(End::Unknown, End::At);
        self.waiting.iter_mut().for_each(|waiting| waiting.end.becomes(End::Asked, end));
    }

    /// What a client did not acknowledge is sent again.
    pub fn again(&mut self, subscriber: Key, mut offsets: Vec<i64>) {
        self.jobs.retain(|job| job.subscriber != subscriber || !job.is_again());
        offsets.sort_unstable_by_key(|offset| std::cmp::Reverse(*offset));
        if !offsets.is_empty() {
            self.jobs.push(Job::new(subscriber, Box::default(), Want::default(), offsets));
        }
    }

    /// A subscriber was sent a new message that is retained, too: an older one must not follow.
    /// `None`: it had no room for it, so the retained one has to do.
    pub fn overtaken(&mut self, subscriber: Key, topic: &str, time: Option<i64>) {
        for job in self.jobs_of(subscriber) {
            job.want.overtaken(topic, time);
        }
    }

    /// A subscriber is back. What had QoS 0 meanwhile it gets as a retained message only.
    pub fn connected(&mut self, subscriber: Key) {
        self.jobs_of(subscriber).for_each(|job| job.want.newer.clear());
    }

    fn jobs_of(&mut self, subscriber: Key) -> impl Iterator<Item = &mut Job> {
        let waiting = self.waiting.iter_mut().map(|waiting| &mut waiting.job);
        let jobs = waiting.chain(&mut self.jobs);
        jobs.filter(move |job| job.subscriber == subscriber && !job.is_again())
    }

    /// The subscriber is gone, or its subscription to `filter` alone.
    pub fn forget(&mut self, subscriber: Key, filter: Option<&str>) {
        let stays = |job: &Job| {
            job.subscriber != subscriber || filter.is_some_and(|filter| *job.filter != *filter)
        };
        self.waiting.retain(|waiting| stays(&waiting.job));
        self.jobs.retain(stays);
    }

    /// A record of the topic: the newest message of an MQTT topic, or that there is none any more.
    /// No limit applies here, since the message is stored already.
    pub fn learn(&mut self, topic: &str, offset: i64, is_there: bool) {
        let bytes = TOPIC_BYTES + topic.len();
        if self.reserved.remove(topic) {
            self.bytes -= bytes;
        }
        if !is_there {
            self.bytes -= self.newest.remove(topic).map_or(0, |_| bytes);
        } else if let Some(newest) = self.newest.get_mut(topic) {
            *newest = offset;
        } else {
            self.newest.insert(topic.into(), offset);
            self.bytes += bytes;
        }
    }

    pub fn is_newest(&self, topic: &str, offset: i64) -> bool {
        self.newest.get(topic) == Some(&offset)
    }

    /// The topic was read up to `next`: looks for what those who wait are to be sent.
    pub fn known_to(&mut self, next: i64, ingest: &Ingest) {
        let Some(place) = self.place else { return };
        if next < ingest.end(place) {
            return;
        }
        let done = ingest.done(place);
        if done == ingest.pushed(place) {
            // Everything has been read back, so the log has rejected what is still reserved.
            let reserved = std::mem::take(&mut self.reserved);
            self.bytes -= reserved.iter().map(|topic| TOPIC_BYTES + topic.len()).sum::<usize>();
        }
        let is_ready = |waiting: &mut Waiting| {
            waiting.after <= done && matches!(waiting.end, End::At(end) if end <= next)
        };
        let ready = self.waiting.extract_if(.., is_ready);
        for Waiting { mut job, .. } in ready.collect::<Vec<_>>() {
            job.unlisted = job.want.from..i64::MAX;
            self.list_more(job);
        }
    }

    /// Lists the next messages of a job, or ends it if there are none.
    fn list_more(&mut self, mut job: Job) {
        let mut offsets = self.found(&job.filter);
        offsets.retain(|offset| job.unlisted.contains(offset));
        let Some(last) = offsets.first().copied() else { return self.done.push(job.subscriber) };
        let listed: usize = self.jobs.iter().map(|job| job.offsets.capacity()).sum();
        let count = LISTED_MAX.saturating_sub(listed).max(self.len() / PARTS).max(PART_MIN);
        job.offsets = offsets[offsets.len().saturating_sub(count)..].to_vec();
        job.unlisted = job.offsets[0] + 1..last + 1;
        self.jobs.push(job);
    }

    /// Where those stand that match a filter, the last one first.
    fn found(&self, filter: &str) -> Vec<i64> {
        let Some(wildcard) = filter.find(['+', '#']) else {
            return self.newest.get(filter).copied().into_iter().collect();
        };
        // What stands before the first wildcard narrows the search.
        let literal = &filter[..wildcard];
        let begin = literal.trim_end_matches('/');
        let range = self.newest.range::<str, _>((Bound::Included(begin), Bound::Unbounded));
        let near = range.take_while(|(topic, _)| topic.starts_with(begin));
        let matching = near.filter(|(topic, _)| is_match(filter, topic));
        let mut offsets: Vec<i64> = matching.map(|(_, offset)| *offset).collect();
        offsets.sort_unstable_by_key(|offset| std::cmp::Reverse(*offset));
        offsets
    }

    /// Whether anybody takes part in what is being read.
    pub fn is_read(&self) -> bool {
        self.jobs.iter().any(Job::is_read)
    }

    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// From where to read on for those who are `ready`; they take part.
    pub fn read_from(&mut self, ready: impl Fn(Key) -> bool) -> Option<i64> {
        let mut from = None;
        for job in &mut self.jobs {
            job.reads = ready(job.subscriber);
            let next = job.offsets.last().copied().filter(|_| job.reads);
            from = from.into_iter().chain(next).min();
        }
        from
    }

    /// Everything below `next` was read.
    pub fn read_to(&mut self, next: i64) {
        for job in self.jobs.iter_mut().filter(|job| job.reads) {
            while job.offsets.pop_if(|offset| *offset < next).is_some() {}
        }
        let sent: Vec<Job> = self.jobs.extract_if(.., |job| job.offsets.is_empty()).collect();
        for job in sent.into_iter().filter(|job| !job.is_again()) {
            match job.unlisted.is_empty() {
                true => self.done.push(job.subscriber),
                false => self.list_more(Job { reads: false, ..job }),
            }
        }
    }

    /// For which filters a subscriber is still to be sent messages, and from which offset on.
    pub fn owed(&self, subscriber: Key) -> impl Iterator<Item = (&str, i64)> {
        let waiting = self.waiting.iter().map(|waiting| &waiting.job);
        let jobs = waiting.chain(&self.jobs).filter(move |job| job.subscriber == subscriber);
        let from = |job: &Job| job.offsets.last().copied().unwrap_or(job.want.from);
        jobs.filter(|job| !job.is_again()).map(move |job| (&*job.filter, from(job)))
    }
}

impl End {
    fn becomes(&mut self, from: End, to: End) {
        if *self == from {
            *self = to;
        }
    }
}

impl Job {
    fn new(subscriber: Key, filter: Box<str>, want: Want, offsets: Vec<i64>) -> Job {
        Job { subscriber, filter, want, offsets, unlisted: 0..0, reads: false }
    }

    /// Whether its subscriber was sent a message of the topic that is newer than one of this time.
    pub fn is_late(&self, topic: &str, time: i64) -> bool {
        self.want.newer.get(topic).is_some_and(|newer| time < *newer)
    }

    /// Whether it needs more of what is being read.
    pub fn is_read(&self) -> bool {
        self.reads && !self.offsets.is_empty()
    }

    /// It is for messages that were sent before: those that are there, whether the newest or not.
    pub fn is_again(&self) -> bool {
        self.filter.is_empty()
    }

    /// Whether the message at an offset is next.
    pub fn wants(&mut self, offset: i64) -> bool {
        while self.offsets.pop_if(|next| *next < offset).is_some() {}
        self.offsets.last() == Some(&offset)
    }

    pub fn sent(&mut self) {
        self.offsets.pop();
    }
}
