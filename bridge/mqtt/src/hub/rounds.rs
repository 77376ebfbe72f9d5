//! The hub's recurring work on the delivery log: syncs for new subscriptions, and the maintenance
//! that allows the log to be trimmed.
//!
//! | sync step | waits until |
//! |---|---|
//! | announcing | this gateway's writes are durable, and all gateways log its announced filters |
//! | querying, on a site or for a lazy flush | it knows where the log and retained messages end |
//! | reading | this gateway has read both up to those offsets |
//!
//! | maintenance step | waits until |
//! |---|---|
//! | old messages expire, small backlogs are parked | the sessions' records are durable |
//! | its notice names the lowest offset that it needs | the trimming gateway has read it |
//! | that gateway announces the trim offset, so no session counts it as a loss | it is durable |
//! | the records are deleted | |

use super::safekeeping::Safekeeping;
use super::unsubscribe::DelayedUnsuback;
use super::{Action, Hub};
use crate::clock::{Clock, earlier};
use crate::slab::Key;
use crate::topics::Internal;
use std::time::{Duration, Instant};

/// Maintenance runs after this many bytes were logged, so its flushes add little to those of the
/// messages.
const MAINTENANCE_BYTES: u64 = 1 << 20;

/// It also runs at this interval to apply the age limit, but then it only rarely writes.
const MAINTENANCE_EVERY: Duration = Duration::from_secs(60);

/// Interval at which a quiet log is trimmed and unused filters are withdrawn.
const TRIM_EVERY: Duration = Duration::from_secs(600);

/// Time after which a sync looks up the end offsets again, since the partitions may have been
/// truncated.
const READ_WITHIN: Duration = Duration::from_secs(2);

const TICK: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Rounds {
    sync: Sync,
    /// On a standalone gateway, the offset of the first entry that this run has logged.
    log_base: i64,
    /// Times of the last maintenance run and the last tick, and the bytes logged by then.
    maintained_at: Instant,
    ticked_at: Instant,
    maintained_bytes: u64,
    /// An offset to keep the log from, once this many session records are durable.
    pending_pin: Option<(i64, u64)>,
    /// The log must keep this offset for downlinks whose position is not stored yet.
    feeds_pin: Option<i64>,
    periodic_at: Instant,
    /// The offset of the last trim. `None` requests another.
    trimmed_for: Option<i64>,
    is_trimming: bool,
    needs_log_start: bool,
    /// Whether the next tick should find out how far the log can be trimmed.
    is_trim_wanted: bool,
    safekeeping: Safekeeping,
    unsubacks: Vec<DelayedUnsuback>,
    /// The earliest deadline that has arisen since the last [`Hub::tick`].
    tick_before: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sync {
    Idle,
    /// With the number of records that were pushed to the retained messages and to the log.
    Announcing([u64; 2]),
    /// The next poll returns an [`Action::FindEnds`].
    ToQuery,
    Querying,
    Reading {
        log_end: i64,
        retained_end: i64,
        until: Instant,
    },
}

impl Rounds {
    pub fn new(now: Instant) -> Rounds {
        Rounds {
            sync: Sync::Idle,
            log_base: 0,
            maintained_at: now,
            ticked_at: now,
            maintained_bytes: 0,
            pending_pin: None,
            feeds_pin: None,
            periodic_at: now,
            trimmed_for: Some(0),
            is_trimming: false,
            needs_log_start: false,
            is_trim_wanted: false,
            safekeeping: Safekeeping::default(),
            unsubacks: Vec::new(),
            tick_before: None,
        }
    }

    pub fn unsubacks(&mut self) -> &mut Vec<DelayedUnsuback> {
        &mut self.unsubacks
    }

    pub fn safekeeping(&mut self) -> &mut Safekeeping {
        &mut self.safekeeping
    }
}

impl Hub {
    /// Takes the time by which [`Hub::tick`] must be called, if a new deadline has arisen.
    pub fn take_deadline(&mut self) -> Option<Instant> {
        self.rounds.tick_before.take()
    }

    pub(super) fn tick_by(&mut self, when: Option<Instant>) {
        self.rounds.tick_before = earlier(self.rounds.tick_before, when);
    }

    /// Starts the current rounds over, because the log has moved to or from the local store.
    pub(super) fn restart_rounds(&mut self) {
        let log = self.internal_partition(Internal::Log);
        self.rounds.log_base = self.delivery.log_end() - self.ingest.done(log) as i64;
        (self.rounds.pending_pin, self.rounds.feeds_pin) = (None, None);
        self.rounds.is_trimming = false;
        if std::mem::replace(&mut self.rounds.sync, Sync::Idle) != Sync::Idle {
            self.delivery.syncs().request();
        }
    }

    /// Initializes a delivery log that ends at `end`.
    pub(super) fn log_opened(&mut self, end: i64) {
        self.rounds.log_base = end;
        self.delivery.reset_log(end, end);
        self.delivery.set_trimmed(self.notices.trimmed_to().min(end));
    }

    /// Tells the delivery how far the log is durable, if only this gateway writes it.
    pub(super) fn note_log_progress(&mut self) {
        if self.shares_log() {
            return;
        }
        let partition = self.internal_partition(Internal::Log);
        let (durable, done) = (self.ingest.end(partition), self.ingest.done(partition) as i64);
        let expected = self.rounds.log_base + done;
        if durable != expected {
            log::warn!(
                "mqtt: the delivery log ends at {durable} instead of {expected}, so subscribers \
                 that are catching up may miss messages or receive them twice"
            );
            self.rounds.log_base = durable - done;
            self.delivery.reset_log(durable, durable + self.delivery.log_end() - expected);
        }
        let (delivery, mut outputs) = self.outputs();
        delivery.flushed(durable, &mut outputs);
    }

    /// Whether the index of retained messages is up to date.
    pub(super) fn is_retained_synced(&self) -> bool {
        !self.shares_log() && self.is_retained_read_back()
    }

    /// Whether the index lacks retained messages that wait for a lazy flush. Requesting the end
    /// offset of their partition starts that flush.
    fn is_retained_unflushed(&self) -> bool {
        let partition = self.internal_partition(Internal::Retained);
        let known_durable = self.ingest.end(partition).max(self.delivery.retained().end());
        known_durable < self.ingest.accepted_end(partition) && !self.ingest.is_unwritable(partition)
    }

    /// Advances the current sync as far as possible.
    pub(super) fn advance_sync(&mut self) {
        let now = self.clock.now;
        loop {
            self.rounds.sync = match self.rounds.sync {
                Sync::Idle if self.delivery.syncs().begin() => {
                    self.ingest.stop_waiting();
                    if self.synced_partitions().iter().any(|it| self.ingest.has_pending(*it)) {
                        self.ingest.hurry(&"".into());
                    }
                    Sync::Announcing(self.synced_partitions().map(|it| self.ingest.pushed(it)))
                }
                Sync::Announcing(_) | Sync::ToQuery | Sync::Querying if self.is_isolated() => {
                    reading(0, 0, now)
                }
                Sync::ToQuery if self.cut().is_some() => {
                    reading(0, self.ingest.accepted_end(self.synced_partitions()[0]), now)
                }
                Sync::Announcing([retained, log]) => {
                    let partitions = self.synced_partitions();
                    let waits = |partition, pushed| {
                        self.ingest.done(partition) < pushed
                            && !self.ingest.is_unwritable(partition)
                    };
                    if waits(partitions[0], retained) || waits(partitions[1], log) {
                        return;
                    }
                    if let Err(until) = self.notices.check_announced(now)
                        && self.writes_notices()
                    {
                        return self.tick_by(until);
                    }
                    match self.notices.is_site() || self.is_retained_unflushed() {
                        true => Sync::ToQuery,
                        false => reading(0, self.ingest.end(partitions[0]), now),
                    }
                }
                Sync::Reading { log_end, retained_end, until } => {
                    let retained = self.delivery.retained().end();
                    if self.delivery.log_end() >= log_end && retained >= retained_end {
                        let (delivery, mut outputs) = self.outputs();
                        delivery.syncs().finish();
                        delivery.resume(&mut outputs);
                        self.unblock();
                        Sync::Idle
                    } else if now >= until {
                        Sync::ToQuery
                    } else {
                        return;
                    }
                }
                Sync::Idle | Sync::ToQuery | Sync::Querying => return,
            };
        }
    }

    fn synced_partitions(&self) -> [crate::ingest::PartitionHandle; 2] {
        [self.internal_partition(Internal::Retained), self.internal_partition(Internal::Log)]
    }

    /// Handles the result of an [`Action::FindEnds`]: the end offsets of the log and the retained
    /// messages.
    pub fn ends_found(&mut self, ends: Option<(i64, i64)>, now: Instant) {
        if self.rounds.sync == Sync::Querying {
            self.rounds.sync =
                ends.map_or(Sync::ToQuery, |(log, retained)| reading(log, retained, now));
        }
    }

    pub(super) fn poll_rounds(&mut self) -> Option<Action> {
        if matches!(self.rounds.sync, Sync::ToQuery) {
            self.rounds.sync = Sync::Querying;
            return Some(Action::FindEnds);
        }
        // The local log is kept until it is merged.
        if self.cut().is_some() {
            return None;
        }
        if std::mem::take(&mut self.rounds.needs_log_start) {
            return Some(Action::FindLogStart);
        }
        let keep_from = Some(self.notices.keep_from());
        let is_due = !self.rounds.is_trimming && self.rounds.trimmed_for != keep_from;
        (is_due && self.notices.trims(self.clock.now)).then(|| {
            (self.rounds.is_trimming, self.rounds.trimmed_for) = (true, keep_from);
            Action::TrimLog
        })
    }

    /// Ends an [`Action::TrimLog`].
    pub fn trim_done(&mut self) {
        self.rounds.is_trimming = false;
    }

    /// Handles the result of an [`Action::FindLogStart`].
    pub fn log_starts_at(&mut self, start: i64, clock: Clock) {
        self.clock = clock;
        let (delivery, mut outputs) = self.outputs();
        delivery.log_starts_at(start.min(delivery.log_durable()), &mut outputs);
    }

    /// Sets or clears the offset from which the log must be kept for the feeds' copies.
    pub fn set_feeds_pin(&mut self, offset: Option<i64>) {
        self.rounds.feeds_pin = offset;
    }

    /// Whether the log holds copies that the stored positions of the feeds do not cover.
    pub(super) fn has_feeds_pin(&self) -> bool {
        self.rounds.feeds_pin.is_some()
    }

    /// Schedules a trim without waiting for the log to grow, because a session has released it.
    pub(super) fn trim_soon(&mut self) {
        self.rounds.is_trim_wanted = true;
    }

    fn pin(&mut self, now: Instant) -> i64 {
        self.delivery.pin(now).min(self.rounds.feeds_pin.unwrap_or(i64::MAX))
    }

    /// Returns the time at which [`Hub::run_maintenance`] is next due. An idle gateway without
    /// subscribers needs none.
    pub(super) fn maintenance_deadline(&self) -> Option<Instant> {
        let Rounds { maintained_at, maintained_bytes, pending_pin, ticked_at, .. } = self.rounds;
        let has_grown = self.delivery.appended_bytes() - maintained_bytes >= MAINTENANCE_BYTES;
        if pending_pin.is_some() || has_grown || self.rounds.is_trim_wanted {
            return Some(ticked_at + TICK);
        }
        let is_in_use = self.delivery.subscribers_count() > 0
            || self.notices.is_site()
            || !self.notices.groups().is_empty()
            || self.notices.own_keep_from() < self.delivery.log_durable();
        is_in_use.then(|| (maintained_at + self.maintenance_period()).max(ticked_at + TICK))
    }

    fn maintenance_period(&self) -> Duration {
        (Duration::from_secs(self.settings.session_queue_seconds.into()) / 8).min(MAINTENANCE_EVERY)
    }

    pub(super) fn run_maintenance(&mut self, clock: Clock) {
        let (now, sessions) = (clock.now, self.internal_partition(Internal::Sessions));
        self.rounds.ticked_at = now;
        let done = self.ingest.done(sessions);
        if let Some((pin, _)) = self.rounds.pending_pin.take_if(|(_, after)| *after <= done) {
            let pin = pin.min(self.pin(now));
            self.notices.set_keep_from(pin);
        }
        let has_grown =
            self.delivery.appended_bytes() - self.rounds.maintained_bytes >= MAINTENANCE_BYTES;
        let is_wanted =
            self.rounds.pending_pin.is_none() && std::mem::take(&mut self.rounds.is_trim_wanted);
        if !has_grown && !is_wanted && now < self.rounds.maintained_at + self.maintenance_period() {
            return;
        }
        self.rounds.maintained_at = now;
        self.rounds.needs_log_start = self.delivery.has_queued();
        let (delivery, mut outputs) = self.outputs();
        delivery.run_maintenance(&mut outputs);
        self.delivery.prune_exclusions(self.site.may_be_cut(now), now);
        let is_periodic = now >= self.rounds.periodic_at + TRIM_EVERY;
        if is_periodic {
            (self.rounds.periodic_at, self.rounds.trimmed_for) = (now, None);
            if self.notices.is_site() {
                self.notices.shrink(self.delivery.all_filters());
            }
        }
        if has_grown || is_periodic || is_wanted {
            self.rounds.maintained_bytes = self.delivery.appended_bytes();
            let pin = self.pin(now);
            if self.rounds.pending_pin.is_none() && pin != self.notices.own_keep_from() {
                // A restart must not depend on finding these publishes in the trimmed log.
                for key in self.sessions_with_open_publishes() {
                    self.sessions.mark_outdated(Some(key));
                }
                self.flush_records(clock);
                self.rounds.pending_pin = Some((pin, self.ingest.pushed(sessions)));
            }
        }
    }

    /// The stored sessions that have an unreleased QoS 2 publish.
    pub(super) fn sessions_with_open_publishes(&self) -> Vec<Key> {
        let open =
            self.sessions.iter().filter(|(_, it)| !it.open.is_empty() && !it.positions.is_empty());
        open.map(|(key, _)| key).collect()
    }
}

fn reading(log_end: i64, retained_end: i64, now: Instant) -> Sync {
    Sync::Reading { log_end, retained_end, until: now + READ_WITHIN }
}
