//! Redelivers downlink commands to clean sessions after their gateway has failed.
//!
//! Most devices have no persistent session, and would miss a command that was in flight.
//!
//! | event | result |
//! |---|---|
//! | all connected clients have acknowledged a command | the gateway's offset passes it |
//! | the gateway restarts, and a client subscribes within a minute | it starts at that offset |
//! | another gateway fails, and a client subscribes here within a minute | at that gateway's |
//! | a client connected here just before the failure was detected | the same, for all its filters |
//!
//! [`crate::net::unfinished`] stores the offsets.

use super::entry::Source;
use super::jobs::{History, Job, Scope, Task};
use super::message::{Audience, Message};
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
}

impl Commands {
    pub fn logged(&mut self, message: &Message, offset: i64) {
        if message.audience == Audience::Devices {
            self.end = offset + 1;
            self.uncommitted.get_or_insert(offset);
        }
    }

    pub fn return_now(&self) -> bool {
        self.returning.is_some()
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
        Some(unfinished.chain(self.commands.returning).fold(end, i64::min).max(first.min(end)))
    }

    pub fn commands_committed(&mut self, offset: i64) {
        self.commands.uncommitted = (offset < self.commands.end).then_some(offset);
    }

    /// Makes the clients of a lost gateway start at its offset: clients that subscribe from now on,
    /// and clients whose connection `is_new`.
    pub fn expect_returning_clients(
        &mut self,
        from: i64,
        is_new: impl Fn(Key) -> bool,
        outputs: &mut Outputs,
    ) {
        let from = self.commands.returning.map_or(from, |known| known.min(from));
        self.commands.returning = Some(from);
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
        self.commands.returning = None;
    }

    pub(super) fn repeat_commands(&mut self, key: Key, path: Option<&str>) {
        let Some(from) = self.commands.returning.filter(|from| *from < self.log.end()) else {
            return;
        };
        let scope = Scope::Commands { path: path.map(String::from) };
        let history = History { scope, ranges: [(Source::Log, from..self.log.end())].into() };
        self.change(key, |subscriber, _| {
            if !subscriber.is_persistent {
                subscriber.push_job(Job::new(Task::History(history)));
            }
        });
    }
}

/// The lowest offset of a command that a clean session may lack.
fn first_unfinished(subscriber: &Subscriber) -> Option<i64> {
    if subscriber.is_persistent {
        return None;
    }
    let sent = subscriber.window.unacknowledged().filter(|sent| sent.is_command);
    let held = subscriber.queue.items().map(|item| &item.entry);
    let held = held.filter(|entry| entry.message().audience == Audience::Devices);
    let origins = sent.map(|sent| &sent.origin).chain(held.map(|entry| entry.origin()));
    let backlog = subscriber.queue.backlog().map(|backlog| backlog.offsets.start);
    origins.filter_map(|origin| origin.log_offset()).chain(backlog).min()
}
