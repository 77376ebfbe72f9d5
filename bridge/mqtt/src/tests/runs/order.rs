//! The order in which messages reach a subscriber.

use super::checks::{Checker, Violation, require};
use super::history::{History, Name, Tick};
use std::collections::BTreeMap;

/// The newest messages that have arrived.
#[derive(Default)]
pub(super) struct Order {
    /// By the publisher's connection: when the last one was sent.
    by_connection: BTreeMap<Tick, (Tick, Name)>,
    /// By topic: the one that was sent last.
    by_topic: BTreeMap<&'static str, (Tick, Name)>,
}

impl Order {
    pub fn arrive(&mut self, client: &str, name: Name, history: &History) -> Result<(), Violation> {
        let message = &history.messages[&name.number];
        let attempt = message.attempts[name.attempt];
        let last = self.by_topic.entry(message.topic).or_insert((attempt.sent, name));
        let is_overtaken = message.acknowledged(name.attempt).is_some_and(|at| at < last.0);
        let what = || format!("{client} gets {name:?} after {:?}: {message:?}", last.1);
        require(Checker::TopicOrder, !is_overtaken, what)?;
        if last.0 < attempt.sent {
            *last = (attempt.sent, name);
        }
        let last = self.by_connection.insert(attempt.connection, (attempt.sent, name));
        let what = || format!("{client} gets {name:?} after {last:?}: {message:?}");
        require(Checker::ConnectionOrder, last.is_none_or(|(sent, _)| sent <= attempt.sent), what)
    }
}
