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
//! session gets only mirrored ones. [`super::tasks::unfinished`] stores the offsets.

use super::Commands;
use crate::delivery::{Message, Safeguard};
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Redelivery {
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
    /// Notes a new entry of the delivery log.
    pub fn logged(&mut self, message: &Message, offset: i64) {
        if message.is_command() {
            self.redelivery.end = offset + 1;
            self.redelivery.uncommitted.get_or_insert(offset);
        }
    }

    /// Forgets all offsets, because the delivery log continues with others.
    pub fn reset_offsets(&mut self) {
        self.redelivery = Redelivery::default();
    }

    /// Whether clients are expected to return for any command.
    pub fn return_now(&self) -> bool {
        self.redelivery.returning.is_some() && self.redelivery.returns_all
    }

    /// The offset from which the delivery log must be kept.
    pub fn pin(&self) -> Option<i64> {
        self.redelivery.uncommitted.into_iter().chain(self.redelivery.returning).min()
    }

    /// The offset below which no returning client lacks a command, and none is `unfinished`.
    /// Returns `None` if there has been no command since the stored offset.
    pub fn finished_to(&self, unfinished: impl Iterator<Item = i64>, durable: i64) -> Option<i64> {
        let end = self.redelivery.end.min(durable);
        let lowest = self.redelivery.uncommitted?.max(self.journal.floor()).min(end);
        Some(unfinished.chain(self.redelivery.returning).fold(end, i64::min).max(lowest))
    }

    pub fn committed(&mut self, offset: i64) {
        self.redelivery.uncommitted = (offset < self.redelivery.end).then_some(offset);
        self.journal.forget_below(offset);
    }

    /// Expects clients that lack the commands among these offsets.
    pub fn expect_clients(&mut self, offsets: Range<i64>, why: Returning) {
        let Redelivery { end, uncommitted, returning, returns_all } = &mut self.redelivery;
        let from = returning.map_or(offsets.start, |known| known.min(offsets.start));
        *returning = Some(from);
        *returns_all |= why == Returning::AfterFailure;
        *end = offsets.end.max(*end);
        *uncommitted = Some(uncommitted.map_or(from, |it| it.min(from)));
    }

    pub fn clients_have_returned(&mut self) {
        self.redelivery = Redelivery { returning: None, returns_all: false, ..self.redelivery };
        self.journal.clients_have_returned();
    }

    /// Notes that no subscription gets a mirrored command.
    pub fn unmatched(&mut self, entry: (i64, &Message)) {
        self.journal.unmatched(entry, self.redelivery.returning.is_some());
    }

    /// The offset from which a new subscription gets older commands, if it does.
    pub fn redelivered_from(&self) -> Option<i64> {
        self.redelivery.returning.filter(|from| *from < self.redelivery.end)
    }

    /// Whether a command from before a client's subscription is redelivered to it.
    pub fn is_redelivered(&self, entry: (i64, &Message), client: &str, is_clean: bool) -> bool {
        let Redelivery { returning, returns_all, .. } = self.redelivery;
        let is_wanted = is_clean && (returns_all || returning.is_none()) || entry.1.tag().is_some();
        is_wanted
            && !self.heard.has(entry.1, client, || 0)
            && !self.heard.has_newer(entry.1, client)
            && (self.journal.may_redeliver(entry, client) || !Safeguard::Journal.holds())
    }
}
