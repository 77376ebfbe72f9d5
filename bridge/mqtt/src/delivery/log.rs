//! This gateway's view of the delivery log.
//!
//! On a site, every gateway follows the end of the log and delivers the new entries. A standalone
//! gateway is the only writer, so it knows a message's offset before the flush and delivers it
//! right away. Such an offset may be reused after a power cut, so it is not stored or used for QoS
//! 2 until it is durable.

use super::entry::Entry;
use super::overtaken::Newest;
use crate::cut::Cut;
use std::collections::VecDeque;

/// The memory for entries that wait for the flush.
const RECENT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Log {
    end: i64,
    durable: i64,
    /// Offsets below this were deleted because no subscriber needed them.
    trimmed_to: i64,
    /// The newest entries, which cannot be fetched yet. A subscriber that is catching up continues
    /// with them; otherwise it could never reach the end while messages keep coming.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    appended_bytes: u64,
    /// During a cut, its id and the first local offset.
    cut: Option<(u64, i64)>,
    /// The cut's entries that repeat one of the site.
    repeats: Vec<i64>,
    newest: Newest,
}

impl Log {
    pub fn end(&self) -> i64 {
        self.end
    }

    pub fn durable(&self) -> i64 {
        self.durable
    }

    pub fn trimmed_to(&self) -> i64 {
        self.trimmed_to
    }

    /// The size of all entries that have been appended since the start.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Appends an entry that is not durable yet.
    pub fn push(&mut self, entry: Entry) {
        self.end += 1;
        self.appended_bytes += entry.bytes().len() as u64;
        self.recent_bytes += entry.bytes().len();
        self.recent.push_back(entry);
        while self.recent_bytes > RECENT_BYTES_MAX {
            self.pop_recent();
        }
    }

    /// Notes that the log is durable up to `end`, with `bytes` more that others have written.
    pub fn advance(&mut self, end: i64, bytes: usize) {
        (self.durable, self.end) = (end.max(self.durable), end.max(self.end));
        self.appended_bytes += bytes as u64;
        while self.recent.front().is_some_and(|entry| entry.origin().offset < self.durable) {
            self.pop_recent();
        }
    }

    /// Starts over with other offsets.
    pub fn reset(&mut self, durable: i64, end: i64) {
        let (trimmed_to, appended_bytes) = (self.trimmed_to.min(durable), self.appended_bytes);
        *self = Log { end, durable, trimmed_to, appended_bytes, cut: self.cut, ..Log::default() };
    }

    pub fn set_trimmed(&mut self, offset: i64) {
        self.trimmed_to = offset.min(self.cut_start().unwrap_or(offset));
    }

    pub fn set_cut(&mut self, cut: Option<&Cut>) {
        self.cut = cut.map(|cut| (cut.id, cut.starts.log));
        self.repeats.clear();
    }

    /// Notes that the next entry repeats one of the site.
    pub fn expect_repeat(&mut self) {
        self.repeats.push(self.end);
    }

    pub fn repeats(&self) -> &[i64] {
        &self.repeats
    }

    pub fn newest(&mut self) -> &mut Newest {
        &mut self.newest
    }

    pub fn cut_id(&self) -> Option<u64> {
        self.cut.map(|(id, _)| id)
    }

    pub fn cut_start(&self) -> Option<i64> {
        self.cut.map(|(_, start)| start)
    }

    /// Whether this gateway is cut off, and may not have the entry at an offset.
    pub fn is_before_cut(&self, offset: i64) -> bool {
        self.cut_start().is_some_and(|start| offset < start)
    }

    /// The entries from `offset` to the end, if they are all in memory.
    pub fn recent_from(&self, offset: i64) -> Option<impl Iterator<Item = &Entry>> {
        let skipped = usize::try_from(offset - self.recent.front()?.origin().offset).ok()?;
        Some(self.recent.iter().skip(skipped))
    }

    fn pop_recent(&mut self) {
        self.recent_bytes -= self.recent.pop_front().map_or(0, |entry| entry.bytes().len());
    }
}
