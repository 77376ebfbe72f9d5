//! Follows the tallies of losses across resets and restarts, and decides when they go to flash.

use super::{Loss, Subject, Tally};
use serde::{Deserialize, Serialize};
use std::io;
use std::time::{Duration, Instant};

/// The version of the file's format.
const VERSION: u32 = 1;
pub const ENTRIES_MAX: usize = 1_000;
/// A stored tally that stays below its acknowledged value for this long has really fallen. A query
/// that returns to its last commit counts the same records again sooner.
const FALLEN_AFTER: Duration = Duration::from_secs(20);
/// The entry of a part that has been absent for this long is dropped.
const FORGET_AFTER: Duration = Duration::from_secs(3_600);
/// The pause after a write that failed. Others need none: a problem causes one major change when it
/// appears, and the next only when an operator acknowledges it.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The longest delay of a change that does not affect which problems a restart shows.
const MINOR_DELAY: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub struct LossLedger {
    entries: Vec<Entry>,
    /// The number of changes so far, that of the last major one, and the number in the file.
    changes: u64,
    major: u64,
    saved: u64,
    unsaved_since: Option<Instant>,
    paused_until: Option<Instant>,
    is_writing: bool,
}

#[derive(Serialize, Deserialize)]
struct File<E> {
    version: u32,
    losses: Vec<E>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(flatten)]
    subject: Subject,
    /// The unacknowledged sum of a [`Tally::SinceStart`], over all its resets.
    unacknowledged: u64,
    /// The acknowledged value of any other tally.
    acknowledged: Option<u64>,
    /// The latest tally of this run.
    #[serde(skip)]
    tally: Option<Tally>,
    #[serde(skip)]
    absent_since: Option<Instant>,
    #[serde(skip)]
    below_since: Option<Instant>,
}

/// The effect of an observation on the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    Minor,
    /// A restart would hide a problem, or bring one back, if this were not written.
    Major,
}

impl LossLedger {
    pub fn decode(json: &[u8]) -> io::Result<LossLedger> {
        let File { version, losses: mut entries } = serde_json::from_slice(json)?;
        if version != VERSION {
            return Err(io::Error::other(format!("this release does not know format {version}")));
        }
        entries.truncate(ENTRIES_MAX);
        Ok(LossLedger { entries, ..LossLedger::default() })
    }

    /// Returns the file's content, and a number to pass to [`LossLedger::on_written`].
    pub fn encode(&self) -> (Vec<u8>, u64) {
        let losses = self.entries.iter().filter(|entry| entry.is_stored()).collect();
        let json = serde_json::to_vec(&File { version: VERSION, losses });
        (json.expect("the entries are plain data"), self.changes)
    }

    pub fn observe(&mut self, tallies: Vec<(Subject, Tally)>, is_complete: bool, now: Instant) {
        for entry in &mut self.entries {
            entry.absent_since = entry.absent_since.or(Some(now)).filter(|_| is_complete);
        }
        for (subject, tally) in tallies {
            let known = self.entries.iter().position(|entry| entry.subject == subject);
            let at = match known {
                Some(at) => at,
                None if tally.total() == 0 => continue,
                None if self.entries.len() == ENTRIES_MAX => {
                    weir_protocol::limit_reached!(
                        "{ENTRIES_MAX} losses are on record, which is the limit: further ones are \
                         reported, but cannot be acknowledged. Remove unused queries and sinks"
                    );
                    continue;
                }
                None => {
                    self.entries.push(Entry { subject, ..Entry::default() });
                    self.entries.len() - 1
                }
            };
            let change = self.entries[at].observe(tally, is_complete, now);
            self.note(change);
        }
        let is_gone = |entry: &Entry| entry.absent_since.is_some_and(|at| now - at >= FORGET_AFTER);
        if self.entries.iter().any(|entry| is_gone(entry) && entry.is_stored()) {
            self.note(Change::Minor);
        }
        self.entries.retain(|entry| !is_gone(entry));
    }

    pub fn losses(&self) -> Vec<Loss> {
        let loss = |entry: &Entry| {
            Some(Loss { unacknowledged: entry.remainder()?, subject: entry.subject.clone() })
        };
        self.entries.iter().filter_map(loss).collect()
    }

    /// Returns false if the subject has no entry.
    pub fn acknowledge(&mut self, subject: &Subject) -> bool {
        let entry = self.entries.iter_mut().find(|entry| entry.subject == *subject);
        let Some(entry) = entry else { return false };
        (entry.unacknowledged, entry.below_since) = (0, None);
        entry.acknowledged = match entry.tally {
            Some(Tally::Stored(value) | Tally::OnRecord(value) | Tally::Episode(value)) => {
                Some(value)
            }
            Some(Tally::SinceStart(_)) | None => None,
        };
        self.note(Change::Major);
        true
    }

    pub fn is_saved(&self) -> bool {
        self.saved == self.changes
    }

    /// Whether the file is to be written now. If so, call [`LossLedger::on_written`] afterwards.
    pub fn take_write(&mut self, now: Instant) -> bool {
        if self.is_saved() {
            return false;
        }
        let waited = now - *self.unsaved_since.get_or_insert(now);
        let is_paused = self.is_writing || self.paused_until.is_some_and(|until| now < until);
        let is_due = !is_paused && (self.major > self.saved || waited >= MINOR_DELAY);
        self.is_writing |= is_due;
        is_due
    }

    /// `changes` comes from [`LossLedger::encode`], and is `None` if the write failed.
    pub fn on_written(&mut self, changes: Option<u64>, now: Instant) {
        self.is_writing = false;
        self.paused_until = changes.is_none().then(|| now + RETRY_PAUSE);
        if let Some(changes) = changes {
            (self.saved, self.unsaved_since) = (changes, None);
        }
    }

    fn note(&mut self, change: Change) {
        self.changes += u64::from(change != Change::None);
        if change == Change::Major {
            self.major = self.changes;
        }
    }
}

impl Entry {
    fn observe(&mut self, tally: Tally, is_complete: bool, now: Instant) -> Change {
        self.absent_since = None;
        let before = self.tally.replace(tally).map_or(0, Tally::total);
        match tally {
            Tally::SinceStart(total) => self.add(total.checked_sub(before).unwrap_or(total)),
            Tally::Stored(total) | Tally::OnRecord(total)
                if is_complete && self.acknowledged.is_some_and(|value| total < value) =>
            {
                let below = now - *self.below_since.get_or_insert(now);
                let is_cleared = total == 0 && before > 0;
                if !is_cleared && below < FALLEN_AFTER {
                    return Change::None;
                }
                // A stored counter falls only if its part was removed and created again.
                let remains = matches!(tally, Tally::OnRecord(1..));
                (self.acknowledged, self.below_since) = (remains.then_some(total), None);
                Change::Major
            }
            _ => {
                self.below_since = None;
                Change::None
            }
        }
    }

    fn add(&mut self, lost: u64) -> Change {
        let before = self.unacknowledged;
        self.unacknowledged = before.saturating_add(lost);
        match (before, lost) {
            (_, 0) => Change::None,
            (0, _) => Change::Major,
            _ => Change::Minor,
        }
    }

    /// The number that is not acknowledged; `None` until the part has reported in this run.
    fn remainder(&self) -> Option<u64> {
        Some(match self.tally? {
            Tally::SinceStart(_) => self.unacknowledged,
            Tally::Stored(total) | Tally::OnRecord(total) => {
                total.saturating_sub(self.acknowledged.unwrap_or(0))
            }
            Tally::Episode(id) => u64::from(self.acknowledged != Some(id)),
        })
    }

    fn is_stored(&self) -> bool {
        self.unacknowledged > 0 || self.acknowledged.is_some()
    }
}
