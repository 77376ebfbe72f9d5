//! Delivers messages during a [cut](crate::cut), and returns the subscribers to the site's log.
//!
//! | a subscriber's message from the cut | when the cut is merged |
//! |---|---|
//! | acknowledged | its merged entry is [excluded](super::exclusions) |
//! | in flight | the same, and the session's record keeps a copy |
//! | waiting | it is dropped, and arrives again as its merged entry |
//!
//! Each subscriber then reads the site's log from where the cut began.

use super::entry::{self, Arrival, Entry, Origin, Source};
use super::exclusions::Heard;
use super::jobs::Task;
use super::message::Message;
use super::queue::Item;
use super::subscriber::Subscriber;
use super::window::{Sent, State};
use super::{Delivery, Outputs, Retained, Safeguard, SubscriberRecord};
use crate::clock::Clock;
use crate::commands::journal::recipient_of;
use crate::cut::{Cut, Mark};
use std::ops::Range;
use weir_packet::filters::is_match;
use weir_packet::slab::Key;
use weir_protocol::small::{SmallMap, SmallSet};

/// The origin of a message that exists only in memory and in its session's record.
const NOWHERE: Origin = Origin { source: Source::Log, offset: -1 };

/// The number of connected clients that the entry of a command lists.
const CONNECTED_MAX: usize = 1_000;

/// The size from which the mark of a merged entry lists only subscribers that have moved.
const MARK_BYTES_MAX: usize = 512;

/// The site's partitions, as they are when a cut is merged.
#[derive(Debug)]
pub(crate) struct SiteLog {
    /// The entries that this gateway has not distributed.
    pub unread: Range<i64>,
    pub retained: Retained,
    /// The offset from which the retained messages have changed since the cut began.
    pub retained_from: i64,
}

impl Delivery {
    /// Continues in the local log, which ends at `end`.
    pub fn leave_site(&mut self, cut: &Cut, end: i64) {
        self.log.set_cut(Some(cut));
        self.commands.journal().set_paused(true);
        self.restart_requests();
        self.reset_log(end, end);
        for (_, subscriber) in self.subscribers.iter_mut() {
            subscriber.window.move_identifiers(cut.id);
            subscriber.is_unlisted = false;
        }
    }

    /// Delivers a message and returns its entry, which the caller appends to the local log. Also
    /// returns the shared subscriptions that got it, as the receivers of a [`Mark`].
    pub fn publish_alone(&mut self, message: Message, outputs: &mut Outputs) -> (Entry, String) {
        let now = outputs.clock.now;
        let mut arrival = Arrival::new(message, Origin::in_log(self.log.end()), now);
        self.distribute(&mut arrival, outputs);
        self.log.push(arrival.entry());
        let mut receivers = String::new();
        let mut by_name = std::mem::take(&mut self.groups.by_name);
        for (name, group) in
            by_name.iter_mut().filter(|(_, it)| is_match(&it.filter, message.topic))
        {
            let takes = |member| {
                self.subscribers.get(member).is_some_and(|it| {
                    let link = it.online.as_ref().map(|online| online.link.connection);
                    it.queue.backlog().is_none()
                        && self.outlet.capacity.admits(it, message.size())
                        && link.is_some_and(|link| message.is_allowed(outputs, link))
                })
            };
            if !Safeguard::Untaken.holds() {
                Mark::add_receiver(&mut receivers, name);
            }
            // If no member takes it, the group gets it from the site.
            if let Some((member, terms)) = group.take_turn(&message, takes) {
                let item = Item { entry: Entry::new(&message, NOWHERE, now), terms };
                self.change(member, |subscriber, _| subscriber.queue.push_back(item));
                self.flush(member, outputs);
                Mark::add_receiver(&mut receivers, name);
            }
        }
        self.groups.by_name = by_name;
        (arrival.entry(), receivers)
    }

    /// Adds the subscribers to a mark that have acknowledged the entry at a local offset. Those
    /// that have not `moved` may still do so before the merge ends.
    pub fn add_receivers(
        &mut self,
        (topic, offset): (&str, i64),
        moved: &SmallSet<Key>,
        mark: &mut String,
    ) {
        let Some(start) = self.log.cut_start() else { return };
        self.filters.matches(topic, &mut self.found);
        for all in self.found.chunk_by(|a, b| a.subscriber == b.subscriber) {
            let key = all[0].subscriber;
            let Some(subscriber) = self.subscribers.get_mut(key) else { continue };
            let local = start..self.log.end();
            if (moved.contains(&key) || subscriber.is_persistent)
                && all.iter().any(|one| one.options.from <= offset)
                && offset < first_unheard(subscriber, local, |sent| sent.state != State::Released)
            {
                match moved.contains(&key) || mark.len() < MARK_BYTES_MAX {
                    true => Mark::add_receiver(mark, &subscriber.client_id),
                    false => subscriber.is_unlisted = true,
                }
            }
        }
    }

    /// Whether a gateway that takes a subscriber over without a handover may repeat the last cut.
    pub fn is_unlisted(&self, key: Key) -> bool {
        self.subscribers.get(key).is_some_and(|subscriber| subscriber.is_unlisted)
    }

    /// Adds the connected subscribers of a topic to the receivers of a mark.
    pub fn add_connected(&mut self, topic: &str, mark: &mut String) {
        self.filters.matches(topic, &mut self.found);
        let keys = self.found.chunk_by(|a, b| a.subscriber == b.subscriber);
        let all = keys.filter_map(|all| self.subscribers.get(all[0].subscriber));
        for subscriber in all.filter(|it| it.online.is_some()).take(CONNECTED_MAX) {
            Mark::add_receiver(mark, &subscriber.client_id);
        }
    }

    /// Lists the subscribers that the entry at a local offset was for, or its retained copy, each
    /// with whether it has received it. One that has `moved` does not get its messages in flight.
    pub fn receivers(
        &mut self,
        (topic, offset): (&str, i64),
        is_retained: bool,
        moved: &SmallSet<Key>,
    ) -> SmallMap<u64, bool> {
        let local = self.log.cut_start().unwrap_or(0)..self.log.end();
        self.filters.matches(topic, &mut self.found);
        let all = self.found.chunk_by(|a, b| a.subscriber == b.subscriber);
        let receivers = all.filter_map(|all| {
            let key = all[0].subscriber;
            let subscriber = self.subscribers.get(key)?;
            let is_missing = |sent: &Sent| match moved.contains(&key) {
                true => sent.state != State::Released,
                false => is_unsent(sent),
            };
            let has_heard = offset < first_unheard(subscriber, local.clone(), is_missing);
            let is_for_it = is_retained || all.iter().any(|one| one.options.from <= offset);
            is_for_it.then(|| (recipient_of(&subscriber.client_id), has_heard))
        });
        receivers.collect()
    }

    /// Returns to the site's log. `heard` describes a subscriber that has received the local
    /// entries before a range, and perhaps those in it.
    pub fn join_site(&mut self, site: SiteLog, heard: &dyn Fn(Range<i64>) -> Heard) {
        let SiteLog { unread, retained, retained_from } = site;
        // Entries from a replica that the site has replaced count as local ones.
        let local = self.log.cut_start().unwrap_or(0).min(unread.start)..self.log.end();
        self.log.set_cut(None);
        self.commands.journal().set_paused(false);
        self.log.reset(unread.end, unread.end);
        self.retained.replace(retained);
        let is_local = |origin: &Origin| match origin.source {
            Source::Log => origin.offset >= unread.start,
            Source::Retained => origin.offset >= retained_from,
            Source::Topic(_) => false,
        };
        for key in self.subscribers.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            let sync = self.syncs.request();
            self.lower_subscriptions(key, unread.start);
            self.change(key, |subscriber, _| {
                let jobs = subscriber.queue.take_jobs();
                let below = first_unheard(subscriber, local.clone(), is_unsent);
                let unsure = below..std::mem::take(&mut subscriber.unsure_below);
                subscriber.add_heard(Heard { until: unread.end, ..heard(unsure) }, local.start);
                subscriber.window.retain(|sent| {
                    let stays = !is_local(&sent.origin) || !is_unsent(sent);
                    if is_local(&sent.origin) {
                        sent.origin = NOWHERE;
                        sent.copy = sent.copy.take().map(|it| it.moved_to(NOWHERE));
                    }
                    stays
                });
                subscriber.queue.retain(|item| !is_local(item.entry.origin()));
                subscriber.queue.extend_backlog(unread.clone());
                subscriber.parked_below = subscriber.parked_below.min(unread.start);
                subscriber.sent_below = subscriber.sent_below.min(unread.start);
                subscriber.online.iter_mut().for_each(|it| it.since = it.since.min(unread.start));
                subscriber.resume_jobs(jobs, |task| {
                    task.unlisted = task.unlisted.start.min(retained_from)..i64::MAX;
                    task.sync = sync;
                });
            });
        }
        self.restart_requests();
        self.reset_log(unread.end, unread.end);
    }

    /// Takes over the progress of a copy of the session, which another gateway has held during the
    /// cut. Unless its client `was_served` there, only the trimmed part of the log is skipped.
    pub fn continue_from(
        &mut self,
        key: Key,
        copy: &SubscriberRecord,
        was_served: bool,
        at: Clock,
    ) {
        let in_flight = copy.sent.iter().filter(|sent| !sent.is_released);
        let in_flight =
            in_flight.filter_map(|it| Some((it.origin.log_offset()?, &it.terms, &it.copy)));
        let uncopied = in_flight.clone().filter(|it| it.2.is_none()).map(|it| it.0);
        let next = uncopied.fold(copy.next, i64::min);
        let next = next.min(if was_served { self.log.end() } else { self.log.trimmed_to() });
        let copied =
            in_flight.filter_map(|(offset, terms, bytes)| Some((offset, terms, bytes.as_ref()?)));
        let kept =
            copied.chain(copy.parked.iter().map(|(offset, terms, bytes)| (*offset, terms, bytes)));
        self.change(key, |subscriber, _| {
            let Some(start) = subscriber.queue.backlog().map(|it| it.offsets.start) else { return };
            let is_due = |offset: &i64| *offset == NOWHERE.offset || (start..next).contains(offset);
            for (offset, terms, bytes) in kept.filter(|it| is_due(&it.0)) {
                let Some(message) = entry::decode(bytes) else { continue };
                let mut arrival = Arrival::new(message, Origin::in_log(offset), at.now);
                if !subscriber.excludes(&arrival) {
                    subscriber
                        .queue
                        .push_back(Item { entry: arrival.entry(), terms: terms.clone() });
                    subscriber.parked_below = subscriber.parked_below.max(offset + 1);
                }
            }
            subscriber.queue.advance(next);
            subscriber.inherit_heard(&copy.exclusions, at);
        });
    }

    /// Repeats the reads and the joins of groups, whose tasks were cancelled.
    fn restart_requests(&mut self) {
        self.reads.forget_requests();
        self.groups.restart();
        for (key, subscriber) in self.subscribers.iter_mut() {
            if let Some(Task::Replay { is_requested, .. }) =
                subscriber.queue.job_mut().map(|job| &mut job.task)
            {
                *is_requested = false;
            }
            self.waiting.extend(subscriber.online.is_some().then_some(key));
        }
    }
}

impl SubscriberRecord {
    /// Adapts a record from the site to a cut, in which the offsets from `end` on are local ones.
    pub fn limit_to(&mut self, end: i64) {
        self.next = self.next.min(end);
        let pages = self.pages.values_mut().chain([&mut self.subscriptions]);
        pages.flat_map(|page| &mut page.0).for_each(|one| one.from = one.from.min(end));
        for sent in self.sent.iter_mut().filter(|sent| sent.origin.log_offset() >= Some(end)) {
            sent.origin = NOWHERE;
        }
        self.parked.retain(|(offset, ..)| *offset < end);
    }
}

/// Whether a message in flight is dropped at the merge.
fn is_unsent(sent: &Sent) -> bool {
    sent.state == State::ToResend && sent.copy.is_none() && sent.terms.qos < 2
}

/// The first offset in `local` that a subscriber has not received. Its messages in flight count as
/// received, unless `is_missing` says otherwise.
fn first_unheard(one: &Subscriber, local: Range<i64>, is_missing: impl Fn(&Sent) -> bool) -> i64 {
    let in_flight = one.window.iter().filter(|sent| is_missing(sent)).map(|sent| &sent.origin);
    let origins = in_flight.chain(one.queue.items().map(|item| item.entry.origin()));
    let held = origins.filter_map(Origin::log_offset).find(|offset| *offset >= local.start);
    let backlog = one.queue.backlog().filter(|backlog| backlog.offsets.end > local.start);
    held.or(backlog.map(|backlog| backlog.offsets.start.max(local.start))).unwrap_or(local.end)
}
