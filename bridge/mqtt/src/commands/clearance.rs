//! Decides whether a command may be sent when its turn has come.
//!
//! | the command | result |
//! |---|---|
//! | has expired, or its recipient has answered it | skipped |
//! | is not durable yet, or its [journal](super::journal) event is not | waits |
//! | has its turn while the gateway shuts down | waits for the next start |
//! | is mirrored and can expire, and the true time is unknown | held |
//! | is mirrored and comes from a backup, and the mirror has not decided on it | held |
//!
//! A hold can last as long as the link is down. Later messages must not overtake the command, and
//! local control must go on, so it is given up once it has kept them waiting for [`HOLD_MAX`].

use super::Commands;
use super::journal::Recipient;
use crate::clock::Clock;
use crate::delivery::Message;
use crate::delivery::entry::Entry;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};
use weir_client::TrueTime;
use weir_client::commands::{Event, Tag};
use weir_packet::slab::Key;

/// Long enough for a modem to connect after a power cut.
const HOLD_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Clearances {
    time: TrueTime,
    /// The site's last restore, once it is known.
    restore: Option<i32>,
    /// By topic: the commands of the backup that are still due.
    due: HashMap<String, Vec<(i32, Range<i64>)>>,
    /// Whether a command has been held since the last call of [`Clearances::take_held`].
    has_held: bool,
    /// The start of each subscriber's hold.
    holds: BTreeMap<Key, Instant>,
    is_stopping: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance<'a> {
    /// The message, with its expiry relative to the wall clock.
    Send(Message<'a>),
    Skip,
    Wait,
    Hold,
}

/// The circumstances in which a command has its turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The offset below which the delivery log is durable.
    pub log_durable: i64,
    /// Whether nothing can be written, so that waiting for storage would be in vain.
    pub is_unwritable: bool,
    pub clock: Clock,
}

impl Clearances {
    pub fn new(time: TrueTime) -> Clearances {
        Clearances { time, ..Clearances::default() }
    }

    pub fn time(&self) -> &TrueTime {
        &self.time
    }

    pub fn restore(&self) -> Option<i32> {
        self.restore
    }

    pub fn set_restore(&mut self, restore: i32) {
        self.restore = Some(restore);
    }

    /// Sends no more commands, since their answers would come too late.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub fn take_held(&mut self) -> bool {
        std::mem::take(&mut self.has_held)
    }

    /// Applies a stored event, if it is the mirror's decision after the last restore.
    pub fn read(&mut self, event: Event) {
        if let Event::Resumed { topic, restore, due } = event
            && Some(restore) == self.restore
        {
            self.due.insert(topic, due);
        }
    }

    pub fn end_hold(&mut self, key: Key) {
        self.holds.remove(&key);
    }

    /// Whether a command is still to be sent, as far as restores are concerned.
    fn is_due(&self, Tag { id, restore, .. }: &Tag) -> Option<bool> {
        if *restore >= self.restore? {
            return Some(true);
        }
        let mut due = self.due.get(&id.topic)?.iter();
        Some(due.any(|(partition, it)| *partition == id.partition && it.contains(&id.offset)))
    }

    /// Checks the expiry of a message, and for a command in the log also its age against restores.
    fn check<'a>(&self, entry: &'a Entry, wall_ms: i64) -> Clearance<'a> {
        let mut message = entry.message();
        let Some(tag) = message.tag() else {
            let has_expired = message.has_expired(wall_ms);
            return if has_expired { Clearance::Skip } else { Clearance::Send(message) };
        };
        if let Some(deadline_ms) = tag.deadline_ms {
            let Some(now_ms) = self.time.now_ms() else { return Clearance::Hold };
            if now_ms >= deadline_ms {
                return Clearance::Skip;
            }
            let seconds = ((deadline_ms - now_ms) / 1_000).clamp(1, u32::MAX.into());
            message = Message { time: wall_ms, expiry: Some(seconds as u32), ..message };
        }
        match command_offset(entry, &message).map_or(Some(true), |_| self.is_due(&tag)) {
            Some(true) => Clearance::Send(message),
            Some(false) => Clearance::Skip,
            None => Clearance::Hold,
        }
    }
}

impl Commands {
    /// Decides on a message, which need not be a command.
    pub fn clear<'a>(&mut self, entry: &'a Entry, to: Recipient, turn: &Turn) -> Clearance<'a> {
        let clearance = self.clearances.check(entry, turn.clock.wall_ms);
        if clearance == Clearance::Hold && !std::mem::replace(&mut self.clearances.has_held, true) {
            self.journal.wake();
        }
        if clearance == Clearance::Skip
            && let Some(offset) = command_offset(entry, &entry.message())
        {
            self.journal.withdraw((offset, &entry.message()), to.name);
        }
        let Clearance::Send(timed) = clearance else { return clearance };
        let Some(offset) = command_offset(entry, &timed) else { return clearance };
        let message = entry.message();
        if self.journal.is_answered((offset, &message), to.name) {
            return Clearance::Skip;
        }
        if !message.is_tracked(to.qos) {
            return clearance;
        }
        if self.clearances.is_stopping {
            return Clearance::Wait;
        }
        let needs_event = message.tag().is_some() || to.qos == 2 && !to.is_persistent;
        let is_stored = offset < turn.log_durable
            && (!needs_event
                || self.journal.announce((offset, &message), to)
                || self.journal.is_paused());
        if !is_stored && !turn.is_unwritable {
            return Clearance::Wait;
        }
        self.journal.release((offset, &message), to.name);
        clearance
    }

    /// Whether a subscriber's held command is dropped. The `queued` messages wait with it.
    pub fn gives_up<'a>(
        &mut self,
        (key, client): (Key, &str),
        entry: &Entry,
        mut queued: impl Iterator<Item = &'a Entry>,
        Clock { now, wall_ms, .. }: Clock,
    ) -> bool {
        let held = now.saturating_duration_since(*self.clearances.holds.entry(key).or_insert(now));
        let is_delayed = |it| matches!(self.clearances.check(it, wall_ms), Clearance::Send(_));
        let lifetime = entry.message().expiry.map(|seconds| Duration::from_secs(seconds.into()));
        let gives_up = lifetime.is_some_and(|lifetime| held >= lifetime)
            || held >= HOLD_MAX && queued.any(is_delayed);
        if gives_up {
            weir_net::incident!(
                commands,
                weir_protocol::limit_reached!(
                    "mqtt: a command for {client:?} is dropped after {} s, because the gateway \
                     could not find out whether it is still due. That needs the link to the centre",
                    held.as_secs()
                )
            );
        }
        gives_up
    }

    /// Notes a client's answer to a packet. Returns whether that was a command.
    pub fn answered(&mut self, packet: (Key, u16), client: &str, rejects: bool, at: Clock) -> bool {
        let time_ms = || self.clearances.time.now_ms().unwrap_or(-at.wall_ms);
        self.journal.answered(packet, client, rejects, time_ms)
    }
}

/// The offset of a command in the delivery log. A retained or replayed one has none: its subscriber
/// has asked for the past.
fn command_offset(entry: &Entry, message: &Message) -> Option<i64> {
    entry.origin().log_offset().filter(|_| message.is_command())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::Audience;
    use crate::delivery::entry::Origin;

    #[test]
    fn an_expired_command_is_withdrawn_only_if_it_was_never_let_go() {
        for was_sent in [false, true] {
            let clock = Clock::new(Instant::now(), 0);
            let mut turn = Turn { log_durable: 1, is_unwritable: false, clock };
            let mut it = Commands::default();
            let command =
                Message { audience: Audience::Devices, expiry: Some(2), ..Message::default() };
            let entry = Entry::new(&command, Origin::in_log(0), clock.now);
            let pump = Recipient { name: "pump", qos: 2, is_persistent: false };
            assert_eq!(it.clear(&entry, pump, &turn), Clearance::Wait);
            it.journal.written(Some(1));
            if was_sent {
                assert_eq!(it.clear(&entry, pump, &turn), Clearance::Send(command));
            }
            turn.clock.wall_ms = 5_000;
            assert_eq!(it.clear(&entry, pump, &turn), Clearance::Skip);
            assert_eq!(it.journal.is_settled(), was_sent);
        }
    }
}
