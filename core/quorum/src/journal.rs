//! The in-memory entries after the newest snapshot, with their contents.
//!
//! The Raft implementation keeps only positions; this is the same log with payloads and directory
//! ids. Entries are few and small, because a snapshot replaces them before they accumulate.

use super::types::{Content, Entry, Members, Position};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use weir_protocol::small::SmallMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    /// The position just before the first entry.
    start: Position,
    entries: VecDeque<Entry>,
    /// The members at `start`. `members` holds later changes, by entry index.
    base: Members,
    members: SmallMap<u64, Members>,
    bytes: u64,
}

impl Journal {
    pub fn new(start: Position, base: Members) -> Journal {
        Journal { start, base, ..Journal::default() }
    }

    /// Sets the initial members of a new cluster, keeping any entries from before it.
    pub fn set_initial_members(&mut self, members: Members) {
        self.base = members;
    }

    pub fn start(&self) -> Position {
        self.start
    }

    pub fn last_index(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    /// The approximate size of all entries, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.start.index + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// The newest members, which are in effect even before they are committed (Raft, section 4.1).
    pub fn latest_members(&self) -> &Members {
        self.members.last().map_or(&self.base, |(_, members)| members)
    }

    /// The index of the newest membership entry.
    pub fn latest_members_index(&self) -> u64 {
        self.members.last().map_or(self.start.index, |(index, _)| *index)
    }

    pub fn members_at(&self, index: u64) -> &Members {
        self.members.range(..=index).next_back().map_or(&self.base, |(_, members)| members)
    }

    /// Drops everything from `from_index` on, then appends.
    pub fn replace(&mut self, from_index: u64, entries: &[Entry]) {
        assert!(
            from_index > self.start.index && from_index <= self.last_index() + 1,
            "entries follow those that are there"
        );
        while self.last_index() >= from_index {
            let removed = self.entries.pop_back().expect("the last index is an entry's");
            self.bytes -= removed.size() as u64;
        }
        self.members.retain(|index, _| *index < from_index);
        for entry in entries {
            self.bytes += entry.size() as u64;
            self.entries.push_back(entry.clone());
            if let Content::Members(members) = &entry.content {
                let index = self.last_index();
                self.members.insert(index, members.clone());
            }
        }
    }

    /// Drops the entries that a snapshot at `start` replaces.
    pub fn compact_to(&mut self, start: Position, members: Members) {
        if self.term(start.index) != Some(start.term) {
            *self = Journal::new(start, members);
            return;
        }
        while self.start.index < start.index {
            let removed = self.entries.pop_front().expect("the position is in the log");
            self.bytes -= removed.size() as u64;
            self.start.index += 1;
        }
        self.start = start;
        self.base = members;
        self.members.retain(|index, _| *index > start.index);
    }

    /// The entries after `previous` and up to `last`, as far as they fit in a message. `None` if
    /// the log no longer has those positions.
    pub fn between(
        &self,
        previous: Position,
        last: Position,
        entries_max: usize,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        if previous == last {
            // A heartbeat names the leader's last entry and carries none.
            return Some(Vec::new());
        }
        let is_intact = self.term(previous.index) == Some(previous.term)
            && self.term(last.index) == Some(last.term)
            && previous.index < last.index;
        if !is_intact {
            return None;
        }
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in previous.index + 1..=last.index {
            let entry = self.get(index)?;
            bytes += entry.size();
            if !entries.is_empty() && (bytes > bytes_max || entries.len() == entries_max) {
                break;
            }
            entries.push(entry.clone());
        }
        Some(entries)
    }
}
