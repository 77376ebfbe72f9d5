//! Finds messages that a newer one of their client has overtaken.
//!
//! A gateway may have to wait for a new leader of the delivery log. If a client moves meanwhile,
//! its next message can get there first. With QoS 1 and 2 the session waits for its old gateway, or
//! the client resends in order.
//!
//! A merge leaves out the messages that the site has superseded, whatever their QoS. It cannot see
//! the entries that are logged between its read and its write, so the log's readers check those.

use super::message::Message;
use std::collections::{HashMap, VecDeque};

/// Two gateways' readings of the site's clock can differ by this much.
const CLOCK_ERROR_MS: i64 = 100;

/// The number of sequences in each of the two generations, and among the latest entries.
const SEQUENCES_MAX: usize = 4_000;

/// How close in time an entry must be to a merge's write to have raced with it. It takes longer to
/// notice a cut, so this excludes the entries from before the cut, which supersede nothing.
const RACE_MS: u64 = 2_000;

/// The producer and the time of the newest QoS 0 entry of each recent client and topic.
#[derive(Debug, Default)]
pub(crate) struct Newest([HashMap<u64, (i64, i64)>; 2]);

impl Newest {
    /// Notes an entry that a gateway has written as `producer`. Returns whether it is overtaken.
    pub fn is_overtaken(&mut self, message: &Message, producer: i64) -> bool {
        let Some(sequence) = message.sequences().next() else { return false };
        let known = self.0.iter().find_map(|generation| generation.get(&sequence));
        if known.is_some_and(|it| it.0 != producer && it.1 > message.time + CLOCK_ERROR_MS) {
            return true;
        }
        if self.0[0].len() >= SEQUENCES_MAX {
            self.age();
        }
        self.0[0].insert(sequence, (producer, message.time));
        false
    }

    /// Forgets the entries from before the previous call, so that a clock that was set back does no
    /// lasting harm.
    pub fn age(&mut self) {
        self.0[1] = std::mem::take(&mut self.0[0]);
    }
}

/// The times of the site's latest entries, by sequence.
#[derive(Debug, Default)]
pub(crate) struct Latest(VecDeque<(u64, i64)>);

impl Latest {
    pub fn note(&mut self, message: &Message) {
        self.0.extend(message.sequences().map(|sequence| (sequence, message.time)));
        let is_old = |(_, time): &(u64, i64)| time.abs_diff(message.time) > 2 * RACE_MS;
        while self.0.len() > SEQUENCES_MAX || self.0.front().is_some_and(is_old) {
            self.0.pop_front();
        }
    }

    /// Whether a newer message was logged while a merge wrote this one at `written_ms`.
    pub fn supersedes(&self, message: &Message, written_ms: i64) -> bool {
        let has_raced = |time: i64| time > message.time && time.abs_diff(written_ms) < RACE_MS;
        message.sequences().any(|own| self.0.iter().any(|it| it.0 == own && has_raced(it.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_message_from_another_gateway_is_overtaken() {
        let mut newest = Newest::default();
        let mut check = |topic, time, producer| {
            let message = Message { publisher: "cart", topic, time, ..Message::default() };
            newest.is_overtaken(&message, producer)
        };
        assert!(!check("speed", 5_000, 2));
        assert!(check("speed", 3_000, 1));
        assert!(!check("load", 3_000, 1));
        assert!(!check("speed", 1_000, 2), "a clock that is set back");
        assert!(!check("speed", 6_000, 1));
    }
}
