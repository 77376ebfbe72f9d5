//! Counts the records that have no copy at the centre.
//!
//! Each replica compacts a topic at its own pace, so this gateway may still have a record that
//! another one had removed before the mirror read it there. A record that compaction may remove is
//! therefore not missing.

use std::collections::HashMap;

use super::entry::Entry;

/// The keys that can wait for a newer record, at about 100 bytes each. Records with further keys
/// count as missing.
const KEYS_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Missing {
    is_compacted: bool,
    /// Records that are missing unless a newer one has the same key, by the hash of that key.
    undecided: HashMap<u64, Entry>,
    certain: u64,
    first_certain: Option<Entry>,
    compactable: u64,
}

impl Missing {
    pub fn new(is_compacted: bool) -> Missing {
        Missing { is_compacted, ..Missing::default() }
    }

    /// Must be called for every record in offset order, whether it has a copy or not.
    pub fn supersede(&mut self, newer: &Entry) {
        if self.is_undecided() && self.undecided.remove(&newer.content.key()).is_some() {
            self.compactable += 1;
        }
    }

    pub fn add(&mut self, record: Entry) {
        if self.is_compacted && !record.has_key {
            self.compactable += 1;
        } else if self.is_compacted && self.undecided.len() < KEYS_MAX {
            self.undecided.insert(record.content.key(), record);
        } else {
            self.certain += 1;
            self.first_certain.get_or_insert(record);
        }
    }

    /// Whether later records can still change the counts.
    pub fn is_undecided(&self) -> bool {
        !self.undecided.is_empty()
    }

    pub fn count(&self) -> u64 {
        self.certain + self.undecided.len() as u64
    }

    pub fn compactable(&self) -> u64 {
        self.compactable
    }

    pub fn first(&self) -> Option<&Entry> {
        self.undecided.values().chain(&self.first_certain).min_by_key(|record| record.offset)
    }
}
