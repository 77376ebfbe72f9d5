//! Redelivers downlink commands to new subscriptions after a gateway has failed.
//!
//! Most devices have no persistent session, and would miss a command that was in flight. On a new
//! card no device has one, and mirrored commands may arrive before the devices do.
//!
//! | event | result |
//! |---|---|
//! | all connected clients have acknowledged a command | the gateway's offset passes it |
//! | the gateway restarts, and a client subscribes within a minute | it starts at that offset |
//! | another gateway fails, and a client subscribes here within a minute | at that gateway's |
//! | a client connected here just before the failure was detected | the same, for all its filters |
//!
//! The [journal](super::journal) excludes the commands that a client has had, and a persistent
//! session gets only mirrored ones. [`crate::commands::tasks::unfinished`] stores the offsets.

use super::entry::{Arrival, Source};
use super::filters::Subscription;
use super::jobs::{History, Job, Scope, Task};
use super::journal::Journal;
use super::message::Message;
use super::subscriber::Subscriber;
use super::{Delivery, Outputs, Safeguard};
use crate::slab::Key;

#[derive(Debug, Default)]
pub(super) struct Commands {
    /// The offset after the newest command.
    end: i64,
    /// The first command that the stored offset has not passed.
    uncommitted: Option<i64>,
    /// The offset at which new subscriptions start while clients are expected to return.
    returning: Option<i64>,
    /// Whether they also get the commands that local clients have written.
    returns_all: bool,
}

/// The reason why clients are expected to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Returning {
    /// Their gateway has failed.
    AfterFailure,
    /// This gateway has started for the first time, perhaps in place of another.
    ToNewCard,
}

impl Commands {
    pub fn logged(&mut self, message: &Message, offset: i64) {
        if message.is_command() {
            self.end = offset + 1;
            self.uncommitted.get_or_insert(offset);
        }
    }

    pub fn return_now(&self) -> bool {
        self.returning.is_some() && self.returns_all
    }

    pub fn pin(&self) -> Option<i64> {
        self.uncommitted.into_iter().chain(self.returning).min()
    }
}

impl Delivery {
    /// The offset below which no connected or returning client lacks a command. Returns `None` if
    /// there has been no command since the stored offset.
    pub fn commands_finished_to(&self) -> Option<i64> {
        let all = self.subscribers.iter().filter(|_| Safeguard::Unfinished.holds());
        let unfinished = all.filter_map(|(_, subscriber)| first_unfinished(subscriber));
        let end = self.commands.end.min(self.log.durable());
        let first = self.commands.uncommitted?;
        let lowest = first.max(self.tracking.journal.floor()).min(end);
        Some(unfinished.chain(self.commands.returning).fold(end, i64::min).max(lowest))
    }

    pub fn commands_committed(&mut self, offset: i64) {
        self.commands.uncommitted = (offset < self.commands.end).then_some(offset);
        self.tracking.journal.forget_below(offset);
    }

    /// Makes the clients of a lost gateway start at its offset: clients that subscribe from now on,
    /// and clients whose connection `is_new`.
    pub fn expect_returning_clients(
        &mut self,
        (from, why): (i64, Returning),
        is_new: impl Fn(Key) -> bool,
        outputs: &mut Outputs,
    ) {
        let from = self.commands.returning.map_or(from, |known| known.min(from));
        self.commands.returning = Some(from);
        self.commands.returns_all |= why == Returning::AfterFailure;
        self.commands.end = self.commands.end.max(self.log.end());
        self.commands.uncommitted = Some(self.commands.uncommitted.map_or(from, |it| it.min(from)));
        let online =
            self.subscribers.iter().filter_map(|(key, it)| Some((key, it.online.as_ref()?)));
        let new = online.filter(|(_, online)| is_new(online.link.connection));
        for key in new.map(|(key, _)| key).collect::<Vec<_>>() {
            self.repeat_commands(key, None);
            self.flush(key, outputs);
        }
    }

    pub fn clients_have_returned(&mut self) {
        (self.commands.returning, self.commands.returns_all) = (None, false);
        self.tracking.journal.clients_have_returned();
    }

    /// Reports a mirrored command that none of the subscriptions just found will get.
    pub(super) fn note_audience(&mut self, (offset, message): (i64, &Message)) {
        let gets_it = |one: &Subscription| {
            let subscriber = self.subscribers.get(one.subscriber);
            one.options.qos.min(message.qos) > 0 || subscriber.is_some_and(|it| it.online.is_some())
        };
        if !self.found.iter().any(gets_it)
            && !self.groups.has_match(message.topic)
            && message.tag().is_some()
        {
            self.tracking.journal.unmatched((offset, message), self.commands.returning.is_some());
        }
    }

    pub(super) fn repeat_commands(&mut self, key: Key, path: Option<&str>) {
        let Some(from) = self.commands.returning.filter(|from| *from < self.commands.end) else {
            return;
        };
        let scope = Scope::Commands { path: path.map(String::from) };
        let history = History { scope, ranges: [(Source::Log, from..self.log.end())].into() };
        // The older subscriptions of a persistent session have missed nothing.
        self.change(key, |subscriber, _| {
            if !subscriber.is_persistent || path.is_some() {
                subscriber.push_job(Job::new(Task::History(history)));
            }
        });
    }
}

/// Whether a command from before a subscription is redelivered to it.
pub(super) fn is_redelivered(
    (commands, journal): (&Commands, &Journal),
    subscriber: &Subscriber,
    Arrival { message, origin, .. }: &Arrival,
) -> bool {
    let is_wanted = !subscriber.is_persistent
        && (commands.returns_all || commands.returning.is_none())
        || message.tag().is_some();
    is_wanted
        && subscriber.window.iter().all(|sent| sent.origin != *origin)
        && (journal.may_redeliver((origin.offset, message), &subscriber.client_id)
            || !Safeguard::Journal.holds())
}

/// The lowest offset of a command that a clean session may lack, or that is being redelivered.
fn first_unfinished(subscriber: &Subscriber) -> Option<i64> {
    let redelivered = subscriber.queue.jobs().filter_map(|job| match &job.task {
        Task::History(History { scope: Scope::Commands { .. }, .. }) => Some(job.next()?.offset),
        _ => None,
    });
    if subscriber.is_persistent {
        return redelivered.min();
    }
    let sent = subscriber.window.unacknowledged().filter(|sent| sent.is_command);
    let held = subscriber.queue.items().map(|item| &item.entry);
    let held = held.filter(|entry| entry.message().is_command());
    let origins = sent.map(|sent| &sent.origin).chain(held.map(|entry| entry.origin()));
    let backlog = subscriber.queue.backlog().map(|backlog| backlog.offsets.start);
    origins.filter_map(|origin| origin.log_offset()).chain(backlog).chain(redelivered).min()
}
