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

use super::Action;
use super::unsubscribe::DelayedUnsuback;
use crate::delivery::{Delivery, Safeguard};
use crate::ingest::Ingest;
use crate::mode::Mode;
use crate::notices::Notices;
use crate::pipeline::Pipeline;
use crate::rules::settings;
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
pub(crate) struct Rounds {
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
    /// The bytes that had been logged at the last round of [safekeeping](super::safekeeping).
    saved_bytes: u64,
    wants_positions: bool,
    unsubacks: Vec<DelayedUnsuback>,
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
            saved_bytes: 0,
            wants_positions: false,
            unsubacks: Vec::new(),
        }
    }

    pub(super) fn unsubacks(&mut self) -> &mut Vec<DelayedUnsuback> {
        &mut self.unsubacks
    }

    /// Initializes a delivery log that ends at `end`.
    pub fn log_opened(&mut self, end: i64) {
        self.log_base = end;
    }

    /// Starts the current rounds over, because the log has moved to or from the local store.
    pub fn restart(&mut self, ingest: &Ingest, delivery: &mut Delivery) {
        self.log_base = delivery.log_end() - ingest.done(ingest.log()) as i64;
        self.pending_pin = None;
        self.feeds_pin = None;
        self.is_trimming = false;
        if std::mem::replace(&mut self.sync, Sync::Idle) != Sync::Idle {
            delivery.syncs().request();
        }
    }

    /// Tells the delivery how far the log is durable, if only this gateway writes it.
    pub fn note_log_progress(
        &mut self,
        Pipeline { mode, ingest, delivery, outputs, .. }: &mut Pipeline,
    ) {
        if mode.reads_entries_back() {
            return;
        }
        let durable = ingest.end(ingest.log());
        let expected = self.log_base + ingest.done(ingest.log()) as i64;
        if durable != expected {
            log::warn!(
                "mqtt: the delivery log ends at {durable} instead of {expected}, so subscribers \
                 that are catching up may miss messages or receive them twice"
            );
            self.log_base += durable - expected;
            delivery.reset_log(durable, durable + delivery.log_end() - expected);
        }
        delivery.flushed(durable, outputs);
    }

    /// Advances the current sync as far as possible. Returns whether one has finished.
    pub fn advance_sync(&mut self, pipeline: &mut Pipeline) -> bool {
        let Pipeline { mode, ingest, delivery, notices, outputs, .. } = pipeline;
        let now = outputs.clock.now;
        let mut has_finished = false;
        loop {
            self.sync = match self.sync {
                Sync::Idle if delivery.syncs().begin() => {
                    ingest.stop_waiting();
                    let partitions = [ingest.retained(), ingest.log()];
                    if partitions.iter().any(|it| ingest.has_pending(*it)) {
                        ingest.hurry_unnamed();
                    }
                    Sync::Announcing(partitions.map(|it| ingest.pushed(it)))
                }
                Sync::Announcing(_) | Sync::ToQuery | Sync::Querying
                    if mode.is_isolated(ingest) =>
                {
                    reading(0, 0, now)
                }
                Sync::ToQuery if mode.local_starts().is_some() => {
                    reading(0, ingest.accepted_end(ingest.retained()), now)
                }
                Sync::Announcing([pushed_retained, pushed_log]) => {
                    let retained = ingest.retained();
                    let waits = |it, pushed| ingest.done(it) < pushed && !ingest.is_unwritable(it);
                    if waits(retained, pushed_retained) || waits(ingest.log(), pushed_log) {
                        return has_finished;
                    }
                    if let Err(until) = notices.check_announced(now)
                        && mode.writes_notices(ingest)
                    {
                        outputs.connections.tick_by(until);
                        return has_finished;
                    }
                    // Requesting the end offset starts the lazy flush that the index may wait for.
                    let durable = ingest.end(retained).max(delivery.retained().end());
                    let is_unflushed =
                        durable < ingest.accepted_end(retained) && !ingest.is_unwritable(retained);
                    match mode.exchanges_notices() || is_unflushed {
                        true => Sync::ToQuery,
                        false => reading(0, ingest.end(retained), now),
                    }
                }
                Sync::Reading { log_end, retained_end, .. }
                    if delivery.log_end() >= log_end
                        && delivery.retained().end() >= retained_end =>
                {
                    delivery.syncs().finish();
                    delivery.resume(outputs);
                    has_finished = true;
                    Sync::Idle
                }
                Sync::Reading { until, .. } if now >= until => Sync::ToQuery,
                _ => return has_finished,
            };
        }
    }

    /// Handles the result of an [`Action::FindEnds`]: the end offsets of the log and the retained
    /// messages.
    pub fn ends_found(&mut self, ends: Option<(i64, i64)>, now: Instant) {
        if self.sync == Sync::Querying {
            self.sync = ends.map_or(Sync::ToQuery, |(log, retained)| reading(log, retained, now));
        }
    }

    pub fn poll(&mut self, mode: &Mode, notices: &Notices, now: Instant) -> Option<Action> {
        if matches!(self.sync, Sync::ToQuery) {
            self.sync = Sync::Querying;
            return Some(Action::FindEnds);
        }
        if std::mem::take(&mut self.wants_positions) {
            return Some(Action::StorePositions);
        }
        // The local log is kept until it is merged.
        if !mode.coordinates() {
            return None;
        }
        if std::mem::take(&mut self.needs_log_start) {
            return Some(Action::FindLogStart);
        }
        let keep_from = Some(notices.keep_from());
        if self.is_trimming || self.trimmed_for == keep_from || !notices.trims(now) {
            return None;
        }
        self.is_trimming = true;
        self.trimmed_for = keep_from;
        Some(Action::TrimLog)
    }

    /// Ends an [`Action::TrimLog`].
    pub fn trim_done(&mut self) {
        self.is_trimming = false;
    }

    /// Sets or clears the offset from which the log must be kept for the feeds' copies.
    pub fn set_feeds_pin(&mut self, offset: Option<i64>) {
        self.feeds_pin = offset;
    }

    /// Begins a round of safekeeping if the log has grown by a `step`. Returns that growth.
    pub fn begin_safekeeping(&mut self, logged_bytes: u64, step: u64) -> Option<u64> {
        let grown = logged_bytes - self.saved_bytes;
        (grown >= step && Safeguard::Safekeeping.holds()).then(|| {
            self.saved_bytes = logged_bytes;
            self.wants_positions = self.feeds_pin.is_some();
            grown
        })
    }

    /// Schedules a trim without waiting for the log to grow, because a session has released it.
    pub fn trim_soon(&mut self) {
        self.is_trim_wanted = true;
    }

    /// Returns the time at which [`Rounds::maintain`] is next due. An idle gateway without
    /// subscribers needs none.
    pub fn maintenance_deadline(&self, pipeline: &Pipeline) -> Option<Instant> {
        let Pipeline { settings, mode, delivery, notices, .. } = pipeline;
        if self.pending_pin.is_some() || self.has_grown(delivery) || self.is_trim_wanted {
            return Some(self.ticked_at + TICK);
        }
        let is_in_use = delivery.subscribers_count() > 0
            || mode.exchanges_notices()
            || !notices.groups().is_empty()
            || notices.own_keep_from() < delivery.log_durable();
        is_in_use.then(|| self.maintenance_due(settings).max(self.ticked_at + TICK))
    }

    fn has_grown(&self, delivery: &Delivery) -> bool {
        delivery.appended_bytes() - self.maintained_bytes >= MAINTENANCE_BYTES
    }

    fn maintenance_due(&self, settings: &settings::Mqtt) -> Instant {
        let age_max = Duration::from_secs(settings.session_queue_seconds.into());
        self.maintained_at + MAINTENANCE_EVERY.min(age_max / 8)
    }

    /// Returns an offset from which the log can be kept once the sessions are stored. With
    /// `may_merge`, some gateway may still have to merge a cut.
    pub fn maintain(&mut self, pipeline: &mut Pipeline, may_merge: bool) -> Option<i64> {
        let Pipeline { settings, mode, ingest, delivery, notices, outputs, .. } = pipeline;
        let now = outputs.clock.now;
        self.ticked_at = now;
        let feeds_pin = self.feeds_pin.unwrap_or(i64::MAX);
        let done = ingest.done(ingest.sessions());
        if let Some((pin, _)) = self.pending_pin.take_if(|(_, after)| *after <= done) {
            notices.set_keep_from(pin.min(delivery.pin(now)).min(feeds_pin));
        }
        let has_grown = self.has_grown(delivery);
        let is_wanted = self.pending_pin.is_none() && std::mem::take(&mut self.is_trim_wanted);
        if !has_grown && !is_wanted && now < self.maintenance_due(settings) {
            return None;
        }
        self.maintained_at = now;
        self.needs_log_start = delivery.has_queued();
        delivery.run_maintenance(outputs);
        delivery.prune_exclusions(may_merge, now);
        if now >= self.periodic_at + TRIM_EVERY {
            self.periodic_at = now;
            self.trimmed_for = None;
            if mode.exchanges_notices() {
                notices.shrink(delivery.all_filters());
            }
        } else if !has_grown && !is_wanted {
            return None;
        }
        self.maintained_bytes = delivery.appended_bytes();
        let pin = delivery.pin(now).min(feeds_pin);
        (self.pending_pin.is_none() && pin != notices.own_keep_from()).then_some(pin)
    }

    /// Keeps the log from `pin` on, once so many session records are durable.
    pub fn pin_after(&mut self, pin: i64, records: u64) {
        self.pending_pin = Some((pin, records));
    }
}

fn reading(log_end: i64, retained_end: i64, now: Instant) -> Sync {
    Sync::Reading { log_end, retained_end, until: now + READ_WITHIN }
}
