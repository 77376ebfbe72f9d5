//! The contents of the users' Kafka topics, including records that were since trimmed or deleted.

use super::checks::{Checker, Violation, require};
use super::history::{History, Name};
use crate::tests::wire::unpadded;
use crate::tests::world::{World, text_of};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Store {
    /// The offset up to which each partition was read.
    pub ends: BTreeMap<(String, i32), i64>,
    payloads: BTreeSet<String>,
    numbers: BTreeSet<u32>,
    /// When the last record was sent, by its connection, its MQTT topic and its partition.
    last: BTreeMap<(u64, &'static str, (String, i32)), u64>,
}

impl Store {
    /// Reads the records that are new. Returns the payloads of the wills among them.
    pub fn read(&mut self, world: &mut World, history: &History) -> Result<Vec<String>, Violation> {
        let mut wills = Vec::new();
        for topic in world.topics().into_iter().filter(|topic| !topic.starts_with("__")) {
            for partition in 0..world.partitions_count(&topic) {
                let place = (topic.clone(), partition);
                let from = *self.ends.entry(place.clone()).or_default();
                for record in world.read(&topic, partition, from) {
                    self.ends.insert(place.clone(), record.offset + 1);
                    let payload = unpadded(text_of(record.value.as_ref()));
                    let is_new = payload.is_empty() || self.payloads.insert(payload.clone());
                    let twice = || format!("{payload} is stored twice");
                    match Name::parse(&payload) {
                        Some(name) => {
                            require(Checker::StoredOnce, is_new, twice)?;
                            self.add(name, &place, history)?;
                        }
                        None => {
                            require(Checker::WillOnce, is_new, twice)?;
                            wills.push(payload);
                        }
                    }
                }
            }
        }
        Ok(wills)
    }

    fn add(&mut self, name: Name, at: &(String, i32), history: &History) -> Result<(), Violation> {
        let message = &history.messages[&name.number];
        let is_first = self.numbers.insert(name.number);
        let what = || format!("{name:?} is stored again: {message:?}");
        require(Checker::StoredOnce, is_first || message.qos < 2, what)?;
        let attempt = message.attempts[name.attempt];
        let last = self.last.insert((attempt.connection, message.topic, at.clone()), attempt.sent);
        let what = || format!("{name:?} is stored in {at:?} after a later message");
        require(Checker::StoredInOrder, last.is_none_or(|last| last < attempt.sent), what)
    }

    /// Each message that was acknowledged is stored.
    pub fn check_complete(&self, history: &History) -> Result<(), Violation> {
        for (number, message) in &history.messages {
            let is_required = message.acknowledged.is_some() && !message.is_deletion;
            let what = || format!("{number} is not stored: {message:?}");
            require(Checker::AckedIsDurable, !is_required || self.numbers.contains(number), what)?;
        }
        Ok(())
    }
}
