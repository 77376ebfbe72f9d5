//! Follows the tallies of losses across resets and restarts, and decides when they go to flash.

use super::{Loss, Mark, Receipt, Subject, Tally};
use crate::status::Kind;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::{Duration, Instant};

/// The version of the file's format.
const VERSION: u32 = 1;
pub const ENTRIES_MAX: usize = 1_000;
/// One more than a summary names, which shows that there are others.
const CLIENTS_MAX: usize = 6;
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
    /// The receipts that other gateways have yet to get, each with its gateway's id.
    pending: Vec<(i32, Receipt)>,
    /// A random number that tells this process from earlier ones.
    run: u32,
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
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pending: Vec<(i32, Receipt)>,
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
    /// The run in which `unacknowledged` last grew, and the number of that change.
    #[serde(skip_serializing_if = "Option::is_none")]
    grew_at: Option<(u32, u64)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clients: Vec<String>,
    /// The tally up to which `clients` has been filled in.
    #[serde(skip)]
    named_to: u64,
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
        let File { version, losses: mut entries, mut pending } = serde_json::from_slice(json)?;
        if version != VERSION {
            return Err(io::Error::other(format!("this release does not know format {version}")));
        }
        entries.truncate(ENTRIES_MAX);
        pending.truncate(ENTRIES_MAX);
        Ok(LossLedger { entries, pending, ..LossLedger::default() })
    }

    pub fn start_run(&mut self, run: u32) {
        self.run = run;
    }

    /// The file's content with only the acknowledgements, if there are any.
    pub fn export(&self) -> Option<serde_json::Value> {
        let losses: Vec<_> = self.entries.iter().filter(|it| it.acknowledged.is_some()).collect();
        let file = File { version: VERSION, losses, pending: Vec::new() };
        serde_json::to_value(&file).ok().filter(|_| !file.losses.is_empty())
    }

    /// Returns the file's content, and a number to pass to [`LossLedger::on_written`].
    pub fn encode(&self) -> (Vec<u8>, u64) {
        let losses = self.entries.iter().filter(|entry| entry.is_stored()).collect();
        let json =
            serde_json::to_vec(&File { version: VERSION, losses, pending: self.pending.clone() });
        (json.expect("the entries are plain data"), self.changes)
    }

    pub fn observe(&mut self, tallies: Vec<(Subject, Tally)>, is_complete: bool, now: Instant) {
        for entry in &mut self.entries {
            entry.absent_since = entry.absent_since.or(Some(now)).filter(|_| is_complete);
        }
        for (subject, tally) in tallies {
            let stamp = (self.run, self.changes + 1);
            let Some(entry) = self.entry(subject, tally.total() > 0) else { continue };
            let change = match tally {
                Tally::SinceStart(total) => entry.count(total, stamp),
                _ => entry.observe(tally, is_complete, now),
            };
            self.note(change);
        }
        let is_gone = |entry: &Entry| entry.absent_since.is_some_and(|at| now - at >= FORGET_AFTER);
        if self.entries.iter().any(|entry| is_gone(entry) && entry.is_stored()) {
            self.note(Change::Minor);
        }
        self.entries.retain(|entry| !is_gone(entry));
    }

    /// Adds the clients that the last observation has found to have lost something. `last` lists
    /// them newest first, each with the tally after its loss.
    pub fn name_clients(&mut self, label: &str, last: &[(String, u64)]) {
        let Some(entry) = self.entries.iter_mut().find(|it| it.subject.label == label) else {
            return;
        };
        for (client, total) in last.iter().rev() {
            if *total > entry.named_to {
                entry.named_to = *total;
                entry.clients.retain(|other| other != client);
                entry.clients.insert(0, client.clone());
            }
        }
        entry.clients.truncate(CLIENTS_MAX);
    }

    pub fn losses(&self) -> Vec<Loss> {
        let loss = |entry: &Entry| {
            let unacknowledged = entry.remainder()?;
            Some(Loss {
                unacknowledged,
                subject: entry.subject.clone(),
                clients: entry.clients.clone(),
            })
        };
        self.entries.iter().filter_map(loss).collect()
    }

    /// Returns false if the subject has no entry.
    pub fn acknowledge(&mut self, subject: &Subject) -> bool {
        let Some(mark) = self.mark(subject) else { return false };
        self.apply(&Receipt { subject: subject.clone(), mark });
        true
    }

    /// The extent of a problem as it was last observed.
    pub fn mark(&self, subject: &Subject) -> Option<Mark> {
        let entry = self.entries.iter().find(|entry| entry.subject == *subject)?;
        Some(match entry.tally? {
            Tally::SinceStart(_) => Mark::GrewAt(entry.grew_at),
            Tally::Stored(value) | Tally::OnRecord(value) => Mark::Count(value),
            Tally::Episode(id) => Mark::Episode(id),
        })
    }

    /// Acknowledges a problem up to a mark, and returns whether that has changed anything.
    pub fn apply(&mut self, Receipt { subject, mark }: &Receipt) -> bool {
        let is_lasting = !matches!(mark, Mark::GrewAt(_));
        let has_changed = self.entry(subject.clone(), is_lasting).is_some_and(|it| it.apply(*mark));
        self.note(if has_changed { Change::Major } else { Change::None });
        has_changed
    }

    /// The acknowledgements of the tallies that are the same on all gateways of a site.
    pub fn shared(&self) -> Vec<Receipt> {
        let receipt = |Entry { subject, acknowledged, .. }: &Entry| {
            let mark = if subject.kind == Kind::Query { Mark::Count } else { Mark::Episode };
            Some(Receipt { subject: subject.clone(), mark: mark((*acknowledged)?) })
        };
        self.entries.iter().filter_map(receipt).filter(Receipt::is_shared).collect()
    }

    pub fn pending(&self) -> &[(i32, Receipt)] {
        &self.pending
    }

    /// Keeps a receipt until another gateway has it. At the limit, the oldest gives way.
    pub fn send(&mut self, gateway: i32, receipt: Receipt) {
        self.pending.retain(|(to, it)| (*to, &it.subject) != (gateway, &receipt.subject));
        self.pending.drain(..self.pending.len().saturating_sub(ENTRIES_MAX - 1));
        self.pending.push((gateway, receipt));
        self.note(Change::Major);
    }

    pub fn on_delivered(&mut self, gateway: i32, receipts: &[Receipt]) {
        self.pending.retain(|(to, it)| *to != gateway || !receipts.contains(it));
        self.note(if receipts.is_empty() { Change::None } else { Change::Major });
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

    fn entry(&mut self, subject: Subject, may_add: bool) -> Option<&mut Entry> {
        let known = self.entries.iter().position(|entry| entry.subject == subject);
        match known {
            Some(at) => self.entries.get_mut(at),
            None if !may_add => None,
            None if self.entries.len() == ENTRIES_MAX => {
                weir_protocol::limit_reached!(
                    "{ENTRIES_MAX} losses are on record, which is the limit: further ones are \
                     reported, but cannot be acknowledged. Remove unused queries and sinks"
                );
                None
            }
            None => {
                self.entries.push(Entry { subject, ..Entry::default() });
                self.entries.last_mut()
            }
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

    /// Observes a [`Tally::SinceStart`].
    fn count(&mut self, total: u64, stamp: (u32, u64)) -> Change {
        self.absent_since = None;
        let before = self.tally.replace(Tally::SinceStart(total)).map_or(0, Tally::total);
        let lost = total.checked_sub(before).unwrap_or(total);
        if lost == 0 {
            return Change::None;
        }
        self.unacknowledged = self.unacknowledged.saturating_add(lost);
        let is_first_of_run = self.grew_at.replace(stamp).is_none_or(|(run, _)| run != stamp.0);
        if is_first_of_run { Change::Major } else { Change::Minor }
    }

    fn apply(&mut self, mark: Mark) -> bool {
        let before = (self.unacknowledged, self.acknowledged);
        match mark {
            // A power cut may have taken back the latest changes.
            Mark::GrewAt(seen) => {
                let is_seen =
                    |(own, seen): ((u32, u64), (u32, u64))| own.0 == seen.0 && own <= seen;
                if self.grew_at == seen || self.grew_at.zip(seen).is_some_and(is_seen) {
                    (self.unacknowledged, self.grew_at) = (0, None);
                    self.clients.clear();
                }
            }
            // Another gateway's count may be a commit behind.
            Mark::Count(value) if self.tally.is_some_and(|tally| tally.total() > value) => {
                self.acknowledged = self.acknowledged.max(Some(value));
            }
            Mark::Episode(_) if self.remainder() == Some(0) => {}
            Mark::Count(value) | Mark::Episode(value) => self.acknowledged = Some(value),
        }
        self.below_since = None;
        before != (self.unacknowledged, self.acknowledged)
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
