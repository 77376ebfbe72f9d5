//! The stored form of a subscriber, in its session's record. Fields are encoded by position.

use super::entry::{self, Entry, Origin};
use super::exclusions::Exclusions;
use super::jobs::{History, Job, RetainedTask, Scope, Task};
use super::queue::{Item, Slot, Terms};
use super::subscriber::Subscriber;
use super::window::{Sent, State};
use super::{Delivery, Safeguard};
use crate::clock::Clock;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use weir_packet::filters::Options;
use weir_packet::slab::Key;
use weir_protocol::small::SmallMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriberRecord {
    /// Page 0 of its subscriptions.
    pub subscriptions: Page,
    /// The number of further pages, which are records of their own.
    pub pages_count: u16,
    /// The offset in the delivery log from which on nothing was sent.
    pub next: i64,
    pub(super) sent: Vec<SentRecord>,
    /// Messages below `next` that were not sent, as offset, terms and entry.
    pub(super) parked: Vec<(i64, Terms, Vec<u8>)>,
    /// Filters whose retained messages are still to be sent, each from an offset on.
    pub(super) pending_retained: Vec<(String, i64)>,
    /// The remaining messages that were queued before an upgrade.
    pub(super) history: Option<History>,
    /// Lost messages that its client has not been notified of.
    pub(super) unreported: u64,
    /// The further pages that are to be written with it, or that were found.
    #[serde(skip)]
    pub(super) pages: SmallMap<u16, Page>,
    /// See [`Subscriber::is_idle`]. It is stored as a header of the session's record.
    #[serde(skip)]
    pub is_idle: bool,
    /// Whether it may have got entries of a cut from `next` on. This is a header too.
    #[serde(skip)]
    pub may_be_ahead: bool,
    /// The result of [`Delivery::stored_exclusions`], which is a header too.
    #[serde(skip)]
    pub exclusions: Vec<u8>,
}

/// Up to a hundred subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page(pub(super) Vec<SubscriptionRecord>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SubscriptionRecord {
    pub path: String,
    pub qos: u8,
    pub no_local: bool,
    pub as_published: bool,
    pub identifier: u32,
    pub from: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SentRecord {
    pub packet_identifier: u16,
    pub is_released: bool,
    pub terms: Terms,
    pub origin: Origin,
    /// The entry, if it is parked.
    pub copy: Option<Vec<u8>>,
}

impl Page {
    pub fn has(&self, path: &str) -> bool {
        self.0.iter().any(|subscription| subscription.path == path)
    }
}

impl SubscriberRecord {
    pub fn pages(&self) -> impl Iterator<Item = (u16, &Page)> {
        self.pages.iter().map(|(number, page)| (*number, page))
    }

    /// Adds a page that was read, unless it is left over from when there were more.
    pub fn add_page(&mut self, number: u16, page: Page) {
        if (1..=self.pages_count).contains(&number) {
            self.pages.insert(number, page);
        }
    }
}

impl Delivery {
    /// Builds a subscriber's record, with the pages that have changed.
    pub fn record(&self, key: Key) -> Option<SubscriberRecord> {
        let subscriber = self.subscribers.get(key)?;
        let durable = if Safeguard::Durable.holds() { self.log.durable() } else { self.log.end() };
        let dirty = subscriber.subscriptions.dirty_pages().chain([0]);
        let mut pages: SmallMap<u16, Page> = dirty.map(|page| (page, Page::default())).collect();
        for one in subscriber.subscriptions.iter() {
            let Some(page) = pages.get_mut(&one.page) else { continue };
            let Options { qos, no_local, as_published, identifier, from, .. } = one.options;
            // A start lowers `from` if the log has lost the entries before it.
            let path = one.path.to_string();
            page.0.push(SubscriptionRecord { path, qos, no_local, as_published, identifier, from });
        }
        let mut record = SubscriberRecord {
            subscriptions: pages.remove(&0).unwrap_or_default(),
            pages_count: subscriber.subscriptions.pages_count(),
            pages,
            next: subscriber.queue.backlog().map_or(durable, |it| it.offsets.start.min(durable)),
            sent: sent_records(subscriber, durable),
            unreported: self.outlet.gaps.unreported(&subscriber.client_id),
            is_idle: subscriber.is_idle(),
            may_be_ahead: self.log.cut_id().is_some()
                && (subscriber.online.is_some() || subscriber.unsure_below > 0),
            ..SubscriberRecord::default()
        };
        for item in subscriber.queue.items() {
            match item.logged_at() {
                Some(offset) if offset < subscriber.parked_below => {
                    record.parked.push((offset, item.terms.clone(), item.entry.bytes().to_vec()));
                }
                Some(offset) => record.next = record.next.min(offset),
                None => {}
            }
        }
        let mut unsent = subscriber.queue.fetched_by_job();
        for job in subscriber.queue.jobs() {
            match (&job.task, unsent.take()) {
                (Task::Retained(task), unsent) if Safeguard::RetainedPending.holds() => {
                    record.pending_retained.push((task.path.to_string(), task.resumes_at(unsent)));
                }
                (Task::History(it), unsent) if matches!(it.scope, Scope::Upgrade { .. }) => {
                    record.history = Some(it.resumed_at(unsent));
                }
                _ => {}
            }
        }
        Some(record)
    }

    /// Whether a subscriber has got messages that its record cannot name until they are durable.
    pub fn is_ahead_of_log(&self, key: Key) -> bool {
        self.subscribers.get(key).is_some_and(|one| one.sent_below > self.log.durable())
    }

    /// Schedules all pages of a subscriber to be written with its next record.
    pub fn rewrite_pages(&mut self, key: Key) {
        if let Some(subscriber) = self.subscribers.get_mut(key) {
            subscriber.subscriptions.set_dirty(true);
        }
    }

    /// Adds a subscriber whose session was stored. This gateway has read the log to its end.
    pub fn restore(
        &mut self,
        (session, client_id): (Key, Rc<str>),
        record: &SubscriberRecord,
        clock: Clock,
    ) -> Key {
        if record.unreported > 0 {
            self.outlet.gaps.add(&client_id, record.unreported);
        }
        let key = self.insert(session, client_id, true);
        for (number, page) in [(0, &record.subscriptions)].into_iter().chain(record.pages()) {
            for one in &page.0 {
                let SubscriptionRecord { qos, no_local, as_published, identifier, from, .. } = *one;
                let options =
                    Options { qos, no_local, as_published, identifier, from, is_replay: false };
                self.add_subscription(key, &one.path, options, Some(number));
            }
        }
        let entry = |origin: &Origin, bytes: &[u8]| {
            let message = entry::decode(bytes)?;
            let since = self.arrival_time(&origin.source, &message, clock);
            Some(Entry::new(&message, origin.clone(), since))
        };
        let sent = record.sent.iter().map(|sent| Sent {
            packet_identifier: sent.packet_identifier,
            state: if sent.is_released { State::Released } else { State::ToResend },
            terms: sent.terms.clone(),
            origin: sent.origin.clone(),
            copy: sent.copy.as_ref().and_then(|bytes| entry(&sent.origin, bytes)),
            is_command: false,
        });
        let parked = record.parked.iter().filter_map(|(offset, terms, bytes)| {
            Some(Item { entry: entry(&Origin::in_log(*offset), bytes)?, terms: terms.clone() })
        });
        let (sent, parked): (Vec<Sent>, Vec<Item>) = (sent.collect(), parked.collect());
        let (end, first) = (self.log.end(), record.next.max(self.log.trimmed_to()));
        let (cut, repeats) = (self.log.cut_id(), self.log.repeats().to_vec());
        self.change(key, |subscriber, outlet| {
            let copies = sent.iter().filter_map(|sent| sent.copy.as_ref());
            let copies = copies.chain(parked.iter().map(|item| &item.entry));
            subscriber.parked_below = copies.map(|it| it.origin().offset + 1).max().unwrap_or(0);
            sent.into_iter().for_each(|sent| subscriber.window.push(sent));
            cut.into_iter().for_each(|cut| subscriber.window.move_identifiers(cut));
            subscriber.exclusions = Exclusions::decode(&record.exclusions, clock).map(Box::new);
            repeats
                .into_iter()
                .for_each(|it| subscriber.exclusions.get_or_insert_default().skip(it));
            parked.into_iter().for_each(|item| subscriber.queue.push_back(item));
            subscriber.queue.restore_backlog(first..end, record.is_idle);
            subscriber.is_stored_as_idle = record.is_idle;
            subscriber.unsure_below = if record.may_be_ahead && cut.is_some() { end } else { 0 };
            restore_jobs(subscriber, record);
            subscriber.is_stored_with_job = subscriber.queue.jobs().next().is_some();
            subscriber.subscriptions.set_dirty(false);
            // The record is newer than the log, as in a backup: its offset will be used again.
            outlet.unwritten.extend((record.next > end).then_some(session));
        });
        self.clamp(key);
        key
    }
}

/// The messages in flight. One that is not durable yet is left out, and is sent as a new one.
fn sent_records(subscriber: &Subscriber, durable: i64) -> Vec<SentRecord> {
    let stored = subscriber.window.iter().filter(|sent| sent.origin.log_offset() < Some(durable));
    let record = |sent: &Sent| {
        let is_parked = sent.origin.log_offset().is_some_and(|at| at < subscriber.parked_below);
        SentRecord {
            packet_identifier: sent.packet_identifier,
            is_released: sent.state == State::Released,
            terms: sent.terms.clone(),
            origin: sent.origin.clone(),
            copy: sent.copy.as_ref().filter(|_| is_parked).map(|entry| entry.bytes().to_vec()),
        }
    };
    stored.map(record).collect()
}

fn restore_jobs(subscriber: &mut Subscriber, record: &SubscriberRecord) {
    if let Some(history) = &record.history {
        subscriber.queue.push_front(Slot::Job(Job::new(Task::History(history.clone()))));
    }
    for (path, from) in &record.pending_retained {
        let Some(options) = subscriber.subscriptions.get(path) else { continue };
        let (path, unlisted, listed) = (path.as_str().into(), *from..i64::MAX, Vec::new());
        let task =
            RetainedTask { path, options, number: 0, sync: 0, live_from: None, unlisted, listed };
        subscriber.push_job(Job::new(Task::Retained(task)));
    }
}
