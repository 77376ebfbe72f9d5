//! Counts the messages that each session has lost, and reports them to its client.
//!
//! An MQTT 5 client receives the count as a user property on its next message, and again if it
//! disconnects without acknowledging that. Older versions have no such field; `$SYS`, the status
//! and the log report losses for all clients.

use super::message::{Message, PacketFields};
use super::properties::put_pair;
use crate::status::Missed;
use std::rc::Rc;
use weir_packet::{Version, is_sys};
use weir_protocol::small::SmallMap;

/// Maximum number of sessions tracked. Sessions that have ended are removed.
const SESSIONS_MAX: usize = 1_000;

/// Number of sessions that the status lists, by most messages lost.
const NAMED_MAX: usize = 10;

/// The user property that tells a client how many records it has missed.
pub(super) const PROPERTY: &str = "weir.missed";

/// The last clients that have lost messages, even if their sessions have ended. Each is listed with
/// the gateway's total after its loss.
#[derive(Debug, Default)]
pub(crate) struct LastLosses(Vec<(String, u64)>);

/// By client identifier.
#[derive(Debug, Default)]
pub(crate) struct Gaps(SmallMap<Rc<str>, Gap>);

#[derive(Debug, Default)]
struct Gap {
    /// Messages lost since the gateway started.
    records: u64,
    /// Losses that the client has not been notified of.
    unreported: u64,
    /// The unacknowledged messages that report losses: packet identifier and count.
    reporting: Vec<(u16, u64)>,
}

impl LastLosses {
    pub fn add(&mut self, client_id: &str, total: u64) {
        let client_id = client_id.replace('\0', "");
        self.0.retain(|(other, _)| *other != client_id);
        self.0.insert(0, (client_id, total));
        self.0.truncate(NAMED_MAX);
    }

    /// The newest first.
    pub fn list(&self) -> &[(String, u64)] {
        &self.0
    }
}

impl Gaps {
    pub fn add(&mut self, client_id: &Rc<str>, records: u64) {
        if self.0.len() < SESSIONS_MAX || self.0.contains_key(client_id) {
            let gap = self.0.entry(client_id.clone()).or_default();
            gap.records += records;
            gap.unreported += records;
        }
    }

    /// Returns the losses that a session's record must keep until its client is notified.
    #[inline]
    pub fn unreported(&self, client_id: &str) -> u64 {
        self.0.get(client_id).map_or(0, |gap| gap.unreported)
    }

    /// Forgets a session that has ended or moved to another gateway.
    pub fn forget(&mut self, client_id: &str) {
        self.0.remove(client_id);
    }

    /// Returns the properties for the first message after a gap.
    pub fn properties(
        &mut self,
        client_id: &str,
        message: &Message,
        copy: &PacketFields,
        packet_bytes_max: u32,
    ) -> Option<Vec<u8>> {
        let gap = self.0.get_mut(client_id).filter(|gap| gap.unreported > 0)?;
        let news = gap.unreported - gap.reporting.iter().map(|(_, told)| told).sum::<u64>();
        if copy.version != Version::V5 || news == 0 || is_sys(message.topic) {
            return None;
        }
        let mut properties = message.properties.to_vec();
        put_pair(PROPERTY, &news.to_string(), &mut properties);
        let message = Message { properties: &properties, ..*message };
        if message.packet_bytes(copy) > packet_bytes_max as usize {
            return None;
        }
        match copy.qos {
            0 => gap.unreported -= news,
            _ => gap.reporting.push((copy.packet_identifier, news)),
        }
        Some(properties)
    }

    /// Notes that a client has acknowledged a message, and any loss that it reported.
    pub fn acknowledged(&mut self, client_id: &str, packet_identifier: u16) {
        if let Some(gap) = self.0.get_mut(client_id)
            && let Some(at) = gap.reporting.iter().position(|(it, _)| *it == packet_identifier)
        {
            gap.unreported -= gap.reporting.swap_remove(at).1;
        }
    }

    /// Forgets the unacknowledged loss reports, so that they are sent again.
    pub fn disconnected(&mut self, client_id: &str) {
        if let Some(gap) = self.0.get_mut(client_id) {
            gap.reporting.clear();
        }
    }

    /// Client identifiers, and how many records each has missed.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(client_id, gap)| (&**client_id, gap.records))
    }

    /// Returns the sessions that have lost most messages, in descending order.
    pub fn top(&self) -> Vec<Missed> {
        let mut top: Vec<Missed> = Vec::new();
        for (client_id, records) in self.iter() {
            let at = top.partition_point(|other| other.records >= records);
            top.insert(at, Missed { client_id: client_id.replace('\0', ""), records });
            top.truncate(NAMED_MAX);
        }
        top
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(gaps: &mut Gaps, packet_identifier: u16) -> Option<u8> {
        let (version, subscriptions) = (Version::V5, &[][..]);
        let copy = PacketFields {
            version,
            qos: 1,
            dup: false,
            retain: false,
            packet_identifier,
            subscriptions,
        };
        let properties = gaps.properties("c", &Message::default(), &copy, u32::MAX)?;
        properties.last().map(|digit| digit - b'0')
    }

    #[test]
    fn a_loss_is_reported_with_the_next_message_even_while_an_earlier_one_is_unacknowledged() {
        let (mut gaps, client_id) = (Gaps::default(), Rc::from("c"));
        gaps.add(&client_id, 3);
        assert_eq!([report(&mut gaps, 1), report(&mut gaps, 2)], [Some(3), None]);
        gaps.add(&client_id, 4);
        assert_eq!(report(&mut gaps, 3), Some(4));
        gaps.acknowledged("c", 1);
        gaps.disconnected("c");
        assert_eq!(report(&mut gaps, 3), Some(4));
        gaps.acknowledged("c", 3);
        assert_eq!(gaps.unreported("c"), 0);
    }
}
