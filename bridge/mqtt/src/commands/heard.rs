//! The commands that clients have received from [alarms that ran alone](crate::cut::tasks::alarms).
//!
//! The site's queries compute the same results once the cut is merged. A result has the time of its
//! reading wherever it is computed, so its command is recognized by that time and its two topics.
//! The payloads may differ: a timer can fire before or after the next reading.
//!
//! Each gateway lists the commands of its cuts in a [notice](crate::notices), before it merges the
//! readings. So the list survives a power cut, and applies wherever a client connects next.

use super::journal::recipient_of;
use crate::cut::hash;
use crate::delivery::{Message, Safeguard};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;

/// The number of receipts in a list. The oldest are dropped, since their alarms are long over.
const RECEIPTS_MAX: usize = 5_000;
const TOPICS_MAX: usize = 1_000;

/// Time after a merge within which the site's results replace the retained commands.
const RETAINED_WITHIN_MS: u64 = 60_000;

/// After a failover, the site may compute the results of readings that are this much older than a
/// command of the cut. One that seems older still is more likely due to a clock that was set back.
const OVERTAKEN_WITHIN_MS: i64 = 600_000;

/// The list of one gateway. Its fields are stored by position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipts {
    /// Counts the versions of the list.
    serial: u64,
    /// The site's time at the last merge, and the offset of the delivery log where that cut began.
    merged_ms: i64,
    cut_from: i64,
    /// A hash for each command and receiver, the oldest first.
    commands: Vec<u64>,
    /// A hash for each topic of the last cut's commands and each receiver, with the time of the
    /// newest that it has received.
    newest: Vec<(u64, i64)>,
    /// The same as `commands`, once the list is in use.
    #[serde(skip)]
    index: HashSet<u64>,
}

/// Identifies a command, whichever gateway has computed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommandId {
    pub topics: u64,
    pub time: i64,
}

/// The lists of all gateways.
#[derive(Debug, Default)]
pub(crate) struct HeardAlone(SmallMap<NodeId, Receipts>);

impl CommandId {
    pub fn of(message: &Message) -> CommandId {
        let topics = [message.stored_in.unwrap_or_default(), message.topic].map(str::as_bytes);
        CommandId { topics: hash(&topics), time: message.time }
    }

    fn receipt(self, receiver: u64) -> u64 {
        hash(&[&self.topic_for(receiver).to_be_bytes(), &self.time.to_be_bytes()])
    }

    fn topic_for(self, receiver: u64) -> u64 {
        hash(&[&self.topics.to_be_bytes(), &receiver.to_be_bytes()])
    }
}

impl Receipts {
    /// Continues the list with a cut that began at an offset of the delivery log.
    pub fn for_cut(mut self, cut_from: i64) -> Receipts {
        if std::mem::replace(&mut self.cut_from, cut_from) != cut_from {
            self.newest.clear();
        }
        self
    }

    /// Notes that a client or a shared subscription has received a command. Returns whether that
    /// is new. `time_ms` is the command's time, unless that was ahead of the clock.
    pub fn add(&mut self, id: CommandId, receiver: u64, time_ms: i64) -> bool {
        if !self.index.insert(id.receipt(receiver)) {
            return false;
        }
        self.commands.push(id.receipt(receiver));
        if self.commands.len() > RECEIPTS_MAX {
            self.commands.drain(..RECEIPTS_MAX / 10).for_each(|it| _ = self.index.remove(&it));
        }
        let topic = id.topic_for(receiver);
        self.newest.retain(|(other, _)| *other != topic);
        self.newest.drain(..self.newest.len().saturating_sub(TOPICS_MAX - 1));
        self.newest.push((topic, time_ms));
        true
    }

    /// Returns the next version of the list.
    pub fn publish(&mut self, merged_ms: i64) -> Receipts {
        (self.serial, self.merged_ms) = (self.serial + 1, merged_ms);
        self.clone()
    }

    fn has_newer(&self, command: &Message, client_id: &str) -> bool {
        let topic = CommandId::of(command).topic_for(recipient_of(client_id));
        self.newest.iter().any(|(other, time)| *other == topic && *time > command.time)
    }
}

impl HeardAlone {
    /// Takes a gateway's list, unless a later version is known.
    pub fn set(&mut self, node: NodeId, receipts: Receipts) {
        if self.0.get(&node).is_none_or(|known| known.serial <= receipts.serial) {
            let index = receipts.commands.iter().copied().collect();
            self.0.insert(node, Receipts { index, ..receipts });
        }
    }

    pub fn of(&self, node: NodeId) -> Receipts {
        self.0.get(&node).cloned().unwrap_or_default()
    }

    /// Whether a client or a shared subscription has had this command, or a newer one, during a
    /// cut. A subscription that has begun at a later offset than the cut gets a retained one again,
    /// because the site did not have it yet when the subscription asked for it.
    #[inline]
    pub fn has(&self, message: &Message, name: &str, subscribed_at: impl Fn() -> i64) -> bool {
        if self.0.is_empty() || !message.is_command() || !Safeguard::HeardAlone.holds() {
            return false;
        }
        let id = CommandId::of(message);
        let receiver = recipient_of(name);
        let topic = id.topic_for(receiver);
        let newer = id.time.saturating_add(1)..id.time.saturating_add(OVERTAKEN_WITHIN_MS);
        let mut newest = self.0.values().flat_map(|list| &list.newest);
        if newest.any(|(other, time)| *other == topic && newer.contains(time)) {
            return true;
        }
        let receipt = id.receipt(receiver);
        let mut lists = self.0.values().filter(|list| list.index.contains(&receipt));
        lists.any(|list| !message.retain || subscribed_at() <= list.cut_from)
    }

    /// Whether a client has had a newer command on the topic of this one.
    pub fn has_newer(&self, command: &Message, client_id: &str) -> bool {
        self.0.values().any(|list| list.has_newer(command, client_id))
    }

    /// The same for a retained command, while the site's queries are about to replace it.
    pub fn is_outdated(&self, copy: &Message, client_id: &str, now_ms: i64) -> bool {
        let is_recent = |list: &&Receipts| now_ms.abs_diff(list.merged_ms) < RETAINED_WITHIN_MS;
        self.0.values().filter(is_recent).any(|list| list.has_newer(copy, client_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_its_format_and_its_newest_receipts() {
        let command = Message { topic: "horn", stored_in: Some("hot"), ..Message::default() };
        let id = |time| CommandId::of(&Message { time, ..command });
        let mut list = Receipts::default().for_cut(3);
        assert!(list.add(id(5), 7, 4) && !list.add(id(5), 7, 4));
        let stored = postcard::to_extend(&list.publish(9), Vec::new()).expect("it fits");
        let receipt = [166, 139, 230, 184, 220, 177, 235, 173, 207, 1];
        let topic = [239, 196, 242, 240, 167, 230, 239, 170, 105];
        assert_eq!(stored, [&[1, 18, 6, 1][..], &receipt, &[1], &topic, &[8]].concat());
        (6..20_000).for_each(|time| _ = list.add(id(time), 7, 0));
        assert!(list.commands.len() <= RECEIPTS_MAX && !list.add(id(19_999), 7, 0));
    }
}
