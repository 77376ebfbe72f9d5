//! Compares the present conditions with those that were reported. Reads no clock.
//!
//! | last reported | now | event |
//! |---|---|---|
//! | nothing, or an end | active, or ended but not settled | started |
//! | nothing, or an end | has come and gone, and has settled | ended |
//! | a start | ended and settled | ended |
//! | a start, as a warning | critical | started |
//!
//! Why a state and not a queue of events: however long the link is down, there is one entry for
//! each condition, and the next message has its final state.
//!
//! Why only ends wait: a person who last heard that all is well must hear of a new alarm
//! immediately. A condition that flaps therefore counts as active until it has settled.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weir_protocol::small::OrderBy;

use super::condition::{Absence, Condition, Event, Id, Kind, Role};

const MINUTE_MS: u64 = 60_000;
/// The time for which a condition must stay away, by the number of its recent reported ends.
const SETTLE_MS: [u64; 5] = [0, MINUTE_MS / 2, 2 * MINUTE_MS, 8 * MINUTE_MS, 30 * MINUTE_MS];
/// The least such time for a problem, which may be missing from a single status.
const PROBLEM_SETTLE_MS: u64 = 10_000;
/// A condition that has not changed for this long no longer counts as flapping.
const MEMORY_MS: u64 = 60 * MINUTE_MS;
/// The time that the lists get to confirm a state from an earlier run or from another gateway.
const CONFIRM_MS: u64 = 2 * MINUTE_MS;
/// A standby keeps an unreported occurrence for this long, in case it has to take over.
const TAKEOVER_MS: u64 = 5 * MINUTE_MS;
/// Further alarms wait for room. The limit keeps the site's record within one batch.
const ALARMS_MAX: usize = 1_000;
/// The same for all kinds, which is more than the sites of a fleet.
const ENTRIES_MAX: usize = 20_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The time since the ledger was created or loaded.
    pub elapsed_ms: u64,
    pub wall_ms: i64,
}

#[derive(Default)]
pub(super) struct Ledger {
    configured_ms: i64,
    entries: BTreeMap<Id, Entry>,
    role: Role,
}

/// A ledger as it outlasts a restart. The JSON keys are stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedLedger {
    configured_ms: i64,
    entries: Vec<Entry>,
}

/// The last report of a condition, which the gateways of a site share. The JSON keys are stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    pub(super) id: Id,
    is_active: bool,
    is_urgent: bool,
    since_ms: i64,
    at_ms: i64,
    ends: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Entry {
    latest: Condition,
    /// The latest start so far. It differs from that of `latest` after a clock was set back.
    newest_ms: i64,
    /// The number of occurrences since the last reported end, and the start of the first.
    count: u32,
    first_ms: i64,
    /// The number of recent reported ends.
    ends: usize,
    sent: Option<Sent>,
    /// Whether the site has yet to learn of `sent`.
    is_unshared: bool,
    /// Whether it started during a cut, so that no other gateway may know of it.
    is_from_cut: bool,
    #[serde(skip)]
    changed_ms: u64,
    #[serde(skip)]
    listed_ms: u64,
    #[serde(skip)]
    trust: Trust,
}

/// The relation between the state of an entry and this gateway's own lists.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Trust {
    /// The state has another origin, and no list has been compared with it.
    #[default]
    Inherited,
    /// The lists have contradicted it since this time.
    Contradicted(u64),
    Confirmed,
}

impl Ledger {
    pub fn new(saved: Option<SavedLedger>, wall_ms: i64) -> Ledger {
        let SavedLedger { configured_ms, entries } =
            saved.unwrap_or(SavedLedger { configured_ms: wall_ms, entries: Vec::new() });
        let entries = entries.into_iter().map(|it| (it.latest.id.clone(), it)).collect();
        Ledger { configured_ms, entries, role: Role::default() }
    }

    pub fn saved(&self) -> SavedLedger {
        let entries = self.entries.values().cloned().collect();
        SavedLedger { configured_ms: self.configured_ms, entries }
    }

    pub fn keep_kinds(&mut self, keeps: impl Fn(Kind) -> bool) {
        self.entries.retain(|id, _| keeps(id.kind));
    }

    pub fn assume(&mut self, role: Role) {
        self.role = role;
    }

    pub fn is_active(&self, id: &Id) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.latest.is_active())
    }

    /// Takes the current list of one kind: its active conditions, and any that ended recently.
    pub fn observe(&mut self, kind: Kind, list: &[Condition], absence: Absence, now: Now) {
        self.configured_ms = self.configured_ms.min(now.wall_ms);
        let active: BTreeSet<&Id> =
            list.iter().filter(|it| it.is_active()).map(|it| &it.id).collect();
        let is_relevant = |it: &&Condition| it.ended_ms.is_none_or(|ms| ms > self.configured_ms);
        let mut list: Vec<&Condition> = list.iter().filter(is_relevant).collect();
        list.order_by_key(|it| (it.is_active(), it.since_ms));
        let limit = if kind == Kind::Alarm { ALARMS_MAX } else { ENTRIES_MAX };
        for condition in list {
            let has_room = self.entries.len() < limit;
            let is_alone = self.role == Role::Alone;
            if let Some(entry) = self.entries.get_mut(&condition.id) {
                let count = entry.count;
                entry.update(condition, active.contains(&condition.id), now);
                entry.is_from_cut |= is_alone && entry.count > count;
            } else if has_room {
                let entry = Entry { is_from_cut: is_alone, ..Entry::new(condition.clone(), now) };
                self.entries.insert(condition.id.clone(), entry);
            }
        }
        let is_full = self.entries.len() >= limit;
        self.entries.retain(|id, entry| {
            if id.kind != kind || active.contains(id) {
                return true;
            }
            entry.miss(absence, self.configured_ms, now);
            if entry.latest.is_active() || entry.is_reported_active() {
                return true;
            }
            let is_left_to_leader =
                self.role == Role::StandsBy && kind.is_shared() && !entry.is_from_cut;
            if is_left_to_leader && entry.age_ms(now) >= TAKEOVER_MS {
                entry.count = 0;
            }
            let unlisted_ms = now.elapsed_ms - entry.listed_ms.max(entry.changed_ms);
            entry.count > 0 || unlisted_ms < if is_full { MINUTE_MS } else { MEMORY_MS }
        });
    }

    /// Makes the lists confirm all shared conditions again. Around a cut, they may lag behind.
    pub fn doubt(&mut self) {
        let shared = self.entries.iter_mut().filter(|(id, _)| id.kind.is_shared());
        shared.for_each(|(_, entry)| entry.trust = Trust::Inherited);
    }

    /// The events that this gateway should report now.
    pub fn due(&self, now: Now) -> Vec<Event> {
        let is_ours = |entry: &&Entry| match (self.role, entry.latest.id.kind) {
            (Role::Leads, _) | (Role::Alone, Kind::Alarm) => true,
            // The site never learns of an alarm that came and went during a cut.
            (Role::StandsBy, Kind::Alarm) => {
                let is_over = entry.is_settled(now) && entry.age_ms(now) >= MINUTE_MS;
                entry.is_from_cut && is_over && !entry.is_reported_active()
            }
            (_, kind) => !kind.is_shared(),
        };
        self.entries.values().filter(is_ours).filter_map(|entry| entry.event(now)).collect()
    }

    /// Notes that the server has accepted these events. Their conditions may have changed since.
    pub fn on_sent(&mut self, events: &[Event], now: Now) {
        for Event { latest, count, .. } in events {
            let Some(entry) = self.entries.get_mut(&latest.id) else { continue };
            if !latest.is_active() {
                entry.count = entry.count.saturating_sub(*count);
                entry.first_ms = entry.latest.since_ms;
                entry.ends = (entry.ends + 1).min(SETTLE_MS.len());
                entry.is_from_cut &= entry.count > 0;
            }
            entry.is_unshared = latest.id.kind.is_shared();
            entry.sent = Some(Sent {
                id: latest.id.clone(),
                is_active: latest.is_active(),
                is_urgent: latest.is_urgent,
                since_ms: latest.since_ms,
                at_ms: now.wall_ms,
                ends: entry.ends,
            });
        }
    }

    /// The site's new record, if this gateway has reported something that the last one lacks.
    pub fn unshared(&self) -> Option<Vec<Sent>> {
        let shared = self.entries.values().filter(|entry| entry.latest.id.kind.is_shared());
        let has_news = self.entries.values().any(|entry| entry.is_unshared);
        has_news.then(|| shared.filter_map(|entry| entry.sent.clone()).collect())
    }

    pub fn on_shared(&mut self, record: &[Sent]) {
        for sent in record {
            if let Some(entry) = self.entries.get_mut(&sent.id) {
                entry.is_unshared &= entry.sent.as_ref() != Some(sent);
            }
        }
    }

    /// Takes over the site's record, except where this gateway has a report of its own to add.
    pub fn adopt(&mut self, record: &[Sent], now: Now) {
        let ids: BTreeSet<&Id> = record.iter().map(|sent| &sent.id).collect();
        self.entries.retain(|id, it| {
            !id.kind.is_shared() || it.is_unshared || !it.is_reported_active() || ids.contains(id)
        });
        for sent in record.iter().filter(|sent| sent.id.kind.is_shared()) {
            let is_old = now.wall_ms.abs_diff(sent.at_ms) >= MEMORY_MS;
            match self.entries.get_mut(&sent.id) {
                Some(entry) if entry.is_unshared || entry.sent.as_ref() == Some(sent) => {}
                Some(entry) if sent.is_active && entry.latest.is_active() => {
                    (entry.sent, entry.ends) = (Some(sent.clone()), sent.ends);
                }
                Some(entry) if is_old && !sent.is_active && !entry.is_reported_active() => {}
                None if is_old && !sent.is_active => {}
                _ => _ = self.entries.insert(sent.id.clone(), Entry::inherited(sent, now)),
            }
        }
    }
}

impl Entry {
    fn new(latest: Condition, now: Now) -> Entry {
        Entry {
            newest_ms: latest.since_ms,
            count: 1,
            first_ms: latest.since_ms,
            latest,
            ends: 0,
            sent: None,
            is_unshared: false,
            is_from_cut: false,
            changed_ms: now.elapsed_ms,
            listed_ms: now.elapsed_ms,
            trust: Trust::Confirmed,
        }
    }

    fn inherited(sent: &Sent, now: Now) -> Entry {
        let latest = Condition {
            id: sent.id.clone(),
            detail: String::new(),
            is_urgent: sent.is_urgent,
            since_ms: sent.since_ms,
            ended_ms: (!sent.is_active).then_some(sent.at_ms),
        };
        Entry {
            count: sent.is_active.into(),
            ends: sent.ends,
            sent: Some(sent.clone()),
            trust: Trust::Inherited,
            ..Entry::new(latest, now)
        }
    }

    /// Applies a listed occurrence. `has_active` is whether the list also has an active one.
    fn update(&mut self, listed: &Condition, has_active: bool, now: Now) {
        self.listed_ms = now.elapsed_ms;
        let is_newer = listed.since_ms > self.newest_ms;
        let is_new = match (self.latest.is_active(), listed.is_active()) {
            (true, true) => is_newer && self.trust == Trust::Confirmed,
            (false, true) if is_newer || !self.resists(now) => true,
            (_, false) if is_newer => true,
            (true, false) if listed.since_ms == self.latest.since_ms && !has_active => false,
            _ => return,
        };
        if is_new || !listed.is_active() {
            self.note_change(now);
        }
        if is_new {
            self.first_ms = if self.count == 0 { listed.since_ms } else { self.first_ms };
            self.count = self.count.saturating_add(1);
        }
        self.newest_ms = self.newest_ms.max(listed.since_ms);
        self.latest.clone_from(listed);
        self.trust = Trust::Confirmed;
    }

    /// Applies a list in which the condition is not active.
    fn miss(&mut self, absence: Absence, configured_ms: i64, now: Now) {
        if absence == Absence::Unknown {
            return;
        }
        if self.latest.is_active() {
            if absence == Absence::Likely && self.resists(now) {
                return;
            }
            // An earlier sink of this name may have left it in the site's record.
            let is_stale = self.sent.as_ref().is_some_and(|sent| sent.at_ms < configured_ms);
            if is_stale && self.trust != Trust::Confirmed {
                (self.sent, self.count) = (None, 0);
            }
            self.latest.ended_ms = Some(now.wall_ms);
            self.note_change(now);
        }
        self.trust = Trust::Confirmed;
    }

    /// Notes that a list contradicts the entry, and returns whether the entry still prevails.
    fn resists(&mut self, now: Now) -> bool {
        if self.trust == Trust::Inherited {
            self.trust = Trust::Contradicted(now.elapsed_ms);
        }
        matches!(self.trust, Trust::Contradicted(since) if now.elapsed_ms - since < CONFIRM_MS)
    }

    fn note_change(&mut self, now: Now) {
        if self.age_ms(now) >= MEMORY_MS {
            self.ends = 0;
        }
        self.changed_ms = now.elapsed_ms;
    }

    fn age_ms(&self, now: Now) -> u64 {
        now.elapsed_ms - self.changed_ms
    }

    fn is_reported_active(&self) -> bool {
        self.sent.as_ref().is_some_and(|sent| sent.is_active)
    }

    fn is_settled(&self, now: Now) -> bool {
        let least_ms = match self.latest.id.kind {
            Kind::Problem | Kind::SiteProblem => PROBLEM_SETTLE_MS,
            Kind::Alarm | Kind::Silence => 0,
        };
        let settle_ms = SETTLE_MS[self.ends.min(SETTLE_MS.len() - 1)].max(least_ms);
        !self.latest.is_active() && self.age_ms(now) >= settle_ms
    }

    fn event(&self, now: Now) -> Option<Event> {
        let is_settled = self.is_settled(now);
        let is_due = match &self.sent {
            Some(sent) if sent.is_active => is_settled || self.latest.is_urgent && !sent.is_urgent,
            _ => self.count > 0,
        };
        is_due.then(|| {
            let ended_ms = self.latest.ended_ms.filter(|_| is_settled);
            let latest = Condition { ended_ms, ..self.latest.clone() };
            Event { latest, count: self.count, first_ms: self.first_ms }
        })
    }
}
