//! Counts the messages that each session has lost, and reports them to its client.
//!
//! An MQTT 5 client receives the count as a user property on its next messages, until it has
//! acknowledged one of them. Older versions have no such field; `$SYS`, the status and the log
//! report losses for all clients.

use super::message::{Copy, Message};
use super::properties::put_pair;
use crate::mqtt::packet::{Version, is_sys};
use crate::mqtt::status::Missed;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Sessions that are remembered. Those of clients that have ended theirs are not.
const SESSIONS_MAX: usize = 1_000;

/// How many of them are named in the status, those that missed most.
const NAMED_MAX: usize = 10;

/// The user property that tells a client how many records it has missed.
pub(super) const PROPERTY: &str = "weir.missed";

/// By client identifier.
#[derive(Debug, Default)]
pub(crate) struct Gaps(BTreeMap<Rc<str>, Gap>);

#[derive(Debug, Default)]
struct Gap {
    /// Since the gateway started.
    records: u64,
    /// Those that its client does not know of.
    untold: u64,
    /// The packet identifier of a message that tells it, and what that says.
    telling: Option<(u16, u64)>,
}

impl Gaps {
    pub fn add(&mut self, client_id: &Rc<str>, records: u64) {
        if self.0.len() < SESSIONS_MAX || self.0.contains_key(client_id) {
            let gap = self.0.entry(client_id.clone()).or_default();
            gap.records += records;
            gap.untold += records;
        }
    }

    /// The losses that a session's record has to keep until its client knows of them.
    #[inline]
    pub fn untold(&self, client_id: &str) -> u64 {
        self.0.get(client_id).map_or(0, |gap| gap.untold)
    }

    /// The session is over, or goes on at another gateway.
    pub fn forget(&mut self, client_id: &str) {
        self.0.remove(client_id);
    }

    /// The properties of a message that is the first one behind a gap.
    pub fn properties(
        &mut self,
        client_id: &str,
        message: &Message,
        copy: &Copy,
        packet_bytes_max: u32,
    ) -> Option<Vec<u8>> {
        let gap = self.0.get_mut(client_id).filter(|gap| gap.untold > 0)?;
        if copy.version != Version::V5 || gap.telling.is_some() || is_sys(message.topic) {
            return None;
        }
        let mut properties = message.properties.to_vec();
        put_pair(PROPERTY, &gap.untold.to_string(), &mut properties);
        let message = Message { properties: &properties, ..*message };
        if message.packet_bytes(copy) > packet_bytes_max as usize {
            return None;
        }
        match copy.qos {
            0 => gap.untold = 0,
            _ => gap.telling = Some((copy.packet_identifier, gap.untold)),
        }
        Some(properties)
    }

    /// A client has a message.
    pub fn acknowledged(&mut self, client_id: &str, packet_identifier: u16) {
        if let Some(gap) = self.0.get_mut(client_id)
            && let Some((_, told)) = gap.telling.take_if(|(told, _)| *told == packet_identifier)
        {
            gap.untold -= told;
        }
    }

    /// What a client did not acknowledge it is told once more.
    pub fn disconnected(&mut self, client_id: &str) {
        if let Some(gap) = self.0.get_mut(client_id) {
            gap.telling = None;
        }
    }

    /// Client identifiers, and how many records each has missed.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(client_id, gap)| (&**client_id, gap.records))
    }

    /// Who has missed most, the first one first.
    pub fn most(&self) -> Vec<Missed> {
        let mut all: Vec<(&str, u64)> = self.iter().collect();
        all.sort_unstable_by_key(|(_, records)| std::cmp::Reverse(*records));
        let missed = |(client_id, records): &(&str, u64)| Missed {
            client_id: client_id.replace('\0', ""),
            records: *records,
        };
        all.iter().take(NAMED_MAX).map(missed).collect()
    }
}
