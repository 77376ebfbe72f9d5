//! Finds messages that a newer one of their client has overtaken.
//!
//! A gateway may have to wait for a new leader of the delivery log. If a client moves meanwhile,
//! its next QoS 0 message can get there first. With QoS 1 and 2 the session waits for its old
//! gateway, or the client resends in order.
//!
//! A merge leaves out the messages that the site has superseded, whatever their QoS. It cannot see
//! the entries that are logged between its read and its write. Each merged entry therefore says how
//! far the merge had read, and the log's readers check the rest.

use super::message::Message;
use super::{Safeguard, header_of, mark_of};
use std::collections::HashMap;
use weir_client::headers;
use weir_protocol::batch::{Header, Record};

/// Two gateways' readings of the site's clock can differ by this much.
const CLOCK_ERROR_MS: i64 = 100;

/// The number of sequences in a generation.
const SEQUENCES_MAX: usize = 4_000;

/// The newest entries of recent [sequences](Message::sequences), in two generations.
#[derive(Debug, Default)]
pub(crate) struct Newest {
    /// The producer and the time of the newest QoS 0 entry.
    qos0: [HashMap<u64, (i64, i64)>; 2],
    /// The offset and the time of the last entry that does not come from a merge.
    last: [HashMap<u64, (i64, i64)>; 2],
    /// The highest offset that `last` has forgotten, until that is reported.
    forgotten: Option<i64>,
}

impl Newest {
    /// Notes the next entry of the site's log, and returns whether it is overtaken.
    pub fn is_overtaken(
        &mut self,
        (batch, record, offset): (&Header, &Record, i64),
        message: &Message,
    ) -> bool {
        if mark_of(record).is_some() {
            let read_to = header_of(record, headers::MERGE_READ_TO)
                .and_then(|text| str::from_utf8(text).ok()?.parse().ok());
            return read_to.is_some_and(|from| self.has_newer(message, from))
                && Safeguard::MergeRace.holds();
        }
        if message.qos == 0 && self.is_late(message, batch.producer_id) {
            return true;
        }
        self.note(message, offset);
        false
    }

    /// Forgets the QoS 0 entries from before the previous call, so that a clock that was set back
    /// does no lasting harm.
    pub fn age(&mut self) {
        self.qos0[1] = std::mem::take(&mut self.qos0[0]);
    }

    /// Notes a QoS 0 entry that a gateway has written as `producer`, unless it is late.
    fn is_late(&mut self, message: &Message, producer: i64) -> bool {
        let Some(sequence) = message.sequences().next() else { return false };
        let known = self.qos0.iter().find_map(|generation| generation.get(&sequence));
        if known.is_some_and(|it| it.0 != producer && it.1 > message.time + CLOCK_ERROR_MS) {
            return true;
        }
        if self.qos0[0].len() >= SEQUENCES_MAX {
            self.age();
        }
        self.qos0[0].insert(sequence, (producer, message.time));
        false
    }

    fn note(&mut self, message: &Message, offset: i64) {
        if self.last[0].len() >= SEQUENCES_MAX {
            self.last.swap(0, 1);
            self.forgotten = self.last[0].drain().map(|(_, (offset, _))| offset).max();
        }
        self.last[0].extend(message.sequences().map(|it| (it, (offset, message.time))));
    }

    /// Whether a newer message was logged at the offset `from` or later.
    fn has_newer(&mut self, message: &Message, from: i64) -> bool {
        if self.forgotten.take_if(|offset| *offset >= from).is_some() {
            weir_net::incident!(
                repeats,
                log::warn!(
                    "mqtt: too many topics had messages during one step of a merge, so a message \
                     from the cut may reach subscribers after a newer one"
                )
            );
        }
        let last = |sequence| self.last.iter().find_map(|generation| generation.get(&sequence));
        let is_newer = |&(offset, time): &(i64, i64)| offset >= from && time > message.time;
        message.sequences().filter_map(last).any(is_newer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(topic: &str, time: i64) -> Message<'_> {
        Message { publisher: "cart", topic, time, ..Message::default() }
    }

    #[test]
    fn only_an_older_message_from_another_gateway_is_overtaken() {
        let mut newest = Newest::default();
        let mut check = |topic, time, producer| newest.is_late(&message(topic, time), producer);
        assert!(!check("speed", 5_000, 2));
        assert!(check("speed", 3_000, 1));
        assert!(!check("load", 3_000, 1));
        assert!(!check("speed", 1_000, 2), "a clock that is set back");
        assert!(!check("speed", 6_000, 1));
    }

    #[test]
    fn a_merged_message_is_compared_with_what_its_merge_has_not_read() {
        let mut newest = Newest::default();
        newest.note(&message("speed", 5_000), 7);
        (8..20_000).for_each(|offset| newest.note(&message("load", offset % 7 * 60_000), offset));
        assert!(newest.has_newer(&message("speed", 3_000), 7));
        assert!(!newest.has_newer(&message("speed", 3_000), 8));
        assert!(!newest.has_newer(&message("speed", 5_000), 7));
    }

    #[test]
    fn forgotten_topics_are_reported_only_if_a_merge_has_not_read_them() {
        let (mut newest, max) = (Newest::default(), SEQUENCES_MAX as i64);
        (0..=2 * max).for_each(|offset| newest.note(&message(&offset.to_string(), 2), offset));
        assert!(newest.has_newer(&message(&max.to_string(), 1), max));
        assert_eq!(newest.forgotten, Some(max - 1));
        assert!(!newest.has_newer(&message("0", 1), 0));
        assert_eq!(newest.forgotten, None);
    }
}
