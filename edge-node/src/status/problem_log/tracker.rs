//! Turns successive statuses into episodes, and decides when they are written to flash.

use super::{Episode, Episodes, VERSION};
use crate::status::clock::Now;
use crate::status::health::{self, Problem, Severity};
use crate::status::{Status, excerpt};

pub const EPISODES_MAX: usize = 100;
const SUMMARY_CHARACTERS_MAX: usize = 300;
const MINUTE_MS: i64 = 60_000;
/// A problem that returns within this time continues its episode.
const MERGE_MS: i64 = 5 * MINUTE_MS;
/// A gateway that is still starting records no episodes for this long.
const STARTUP_MS: i64 = MINUTE_MS;
/// After a burst of writes, there is one write in each interval.
const WRITE_BURST: i64 = 6;
const WRITE_INTERVAL_MS: i64 = 15 * MINUTE_MS;
/// The interval at which the duration of active episodes is written.
const REFRESH_MS: i64 = 60 * MINUTE_MS;

/// Times of this run are relative to startup, so they follow a correction of the wall clock.
#[derive(Default)]
pub struct Tracker {
    /// The episodes of earlier runs, oldest first, with their dates.
    earlier: Vec<Episode>,
    /// The episodes of this run, oldest first, in milliseconds since startup.
    current: Vec<Episode>,
    /// The date from which on episodes are known, if that is before this run.
    since_date_ms: Option<i64>,
    since_ms: i64,
    started_ms: i64,
    has_served: bool,
    changes: u64,
    changes_saved: u64,
    written_ms: i64,
    /// The time at which a full burst of writes is allowed again.
    rested_ms: i64,
}

impl Tracker {
    pub fn new(saved: Option<Episodes>, now: Now) -> Tracker {
        let since_date_ms = saved.as_ref().map(|saved| saved.since_ms);
        let mut earlier = saved.unwrap_or_default().episodes;
        earlier.truncate(EPISODES_MAX);
        earlier.reverse();
        for episode in earlier.iter_mut().filter(|episode| episode.end_ms.is_none()) {
            episode.end_ms = Some(episode.start_ms.saturating_add_unsigned(episode.duration_ms));
            episode.interrupted = true;
        }
        Tracker { earlier, since_date_ms, started_ms: now.started_ms, ..Tracker::default() }
    }

    pub fn observe(&mut self, status: &Status, now: Now) {
        self.has_served |= status.accepts_clients;
        // Starting and stopping are no episodes, and parts that stop have not recovered.
        if !status.accepts_clients && (self.has_served || now.elapsed_ms < STARTUP_MS) {
            return;
        }
        let is_clock_set =
            std::mem::replace(&mut self.started_ms, now.started_ms) != now.started_ms;
        self.changes += u64::from(is_clock_set && !self.current.is_empty());
        let mut problems = health::problems(status);
        problems.retain(|it| it.severity != Severity::Notice && !is_first_attempt(status, it));
        for episode in self.current.iter_mut().filter(|episode| episode.end_ms.is_none()) {
            episode.duration_ms = now.elapsed_ms.abs_diff(episode.start_ms);
            if !problems.iter().any(|it| is_same(episode, it)) {
                episode.end_ms = Some(now.elapsed_ms);
                self.changes += 1;
            }
        }
        problems.iter().for_each(|problem| self.record(problem, now.elapsed_ms));
    }

    pub fn list(&self, now: Now) -> Episodes {
        let dated = |episode: &Episode| Episode {
            start_ms: now.started_ms + episode.start_ms,
            end_ms: episode.end_ms.map(|end_ms| now.started_ms + end_ms),
            ..episode.clone()
        };
        let current = self.current.iter().rev().map(dated);
        let (mut episodes, ended): (Vec<_>, Vec<_>) = current.partition(|it| it.end_ms.is_none());
        episodes.extend(ended);
        episodes.extend(self.earlier.iter().rev().cloned());
        let since_ms = self.since_date_ms.unwrap_or(now.started_ms + self.since_ms);
        Episodes { version: VERSION, since_ms, episodes }
    }

    /// Whether the file is to be written now. If so, the write counts towards the limit.
    pub fn take_write(&mut self, now: Now) -> bool {
        let now_ms = now.elapsed_ms;
        let is_stale = self.is_unsaved() && now_ms - self.written_ms >= REFRESH_MS;
        let is_allowed = self.rested_ms - now_ms < WRITE_BURST * WRITE_INTERVAL_MS;
        let is_due = is_allowed && (is_stale || self.changes != self.changes_saved);
        if is_due {
            self.written_ms = now_ms;
            self.rested_ms = self.rested_ms.max(now_ms) + WRITE_INTERVAL_MS;
        }
        is_due
    }

    /// Whether the file lacks a change, or the current duration of an active episode.
    pub fn is_unsaved(&self) -> bool {
        self.changes != self.changes_saved || self.current.iter().any(|it| it.end_ms.is_none())
    }

    /// A number to pass to [`Tracker::saved`] once the present list has been written.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    pub fn saved(&mut self, changes: u64) {
        self.changes_saved = changes;
    }

    fn record(&mut self, problem: &Problem, now_ms: i64) {
        let critical = problem.severity == Severity::Critical;
        let is_recent =
            |episode: &Episode| episode.end_ms.is_none_or(|end| now_ms - end <= MERGE_MS);
        let at = match self.current.iter().rposition(|it| is_same(it, problem) && is_recent(it)) {
            Some(at) => at,
            None if !self.make_room(critical, now_ms) => return,
            None => {
                let (label, kind, name) =
                    (problem.label.clone(), problem.kind, problem.name.clone());
                let (start_ms, end_ms) = (now_ms, Some(now_ms));
                self.current.push(Episode {
                    label,
                    kind,
                    name,
                    start_ms,
                    end_ms,
                    ..Episode::default()
                });
                self.current.len() - 1
            }
        };
        let episode = &mut self.current[at];
        if episode.end_ms.take().is_some() {
            episode.count = episode.count.saturating_add(1);
            episode.duration_ms = now_ms.abs_diff(episode.start_ms);
            self.changes += 1;
        }
        if critical || !episode.critical {
            self.changes += u64::from(critical != episode.critical);
            episode.critical = critical;
            episode.summary = excerpt(&problem.summary, SUMMARY_CHARACTERS_MAX);
        }
    }

    /// Drops the oldest episode that has ended if the list is full. If all are active, only a
    /// critical episode is added, and it replaces a warning.
    fn make_room(&mut self, is_critical: bool, now_ms: i64) -> bool {
        if self.earlier.len() + self.current.len() < EPISODES_MAX {
            return true;
        }
        if !self.earlier.is_empty() {
            self.since_date_ms = self.since_date_ms.max(self.earlier.remove(0).end_ms);
            return true;
        }
        let ended = self.current.iter().position(|episode| episode.end_ms.is_some());
        let warning = self.current.iter().position(|episode| is_critical && !episode.critical);
        let Some(at) = ended.or(warning) else { return false };
        let end_ms = self.current.remove(at).end_ms.unwrap_or(now_ms);
        (self.since_date_ms, self.since_ms) = (None, self.since_ms.max(end_ms));
        true
    }
}

fn is_same(episode: &Episode, problem: &Problem) -> bool {
    episode.label == problem.label && episode.kind == problem.kind && episode.name == problem.name
}

/// Whether the problem is only that a source has not finished its first attempt to connect.
fn is_first_attempt(status: &Status, problem: &Problem) -> bool {
    let mut sources = status.mqtt.iter().flat_map(|mqtt| &mqtt.sources);
    problem.label == "SOURCE DOWN"
        && sources.any(|it| it.name == problem.name && it.error.is_none())
}
