//! Finds out the true time for records that can expire, and how old they can be.
//!
//! | source | needs |
//! |---|---|
//! | the centre's controller | Describe on the cluster |
//! | the append time of a receipt or a fleet report | `LogAppendTime` on that topic |
//! | the gateway's clock | NTP, a battery, or a record that has just arrived and agrees with it |

use std::collections::HashMap;
use std::time::{Duration, Instant};

use weir_client::{Client, Error, Fetched, RecordBatch, RecordCursor, TrueTime};
use weir_net::runtime::{self, wall_ms};

use super::expiry::{Age, Clocks, TOLERANCE_MS, lifetime};
use super::key::Key;
use crate::context::RouteContext;
use crate::session_end::{concerns_topic, default_if};

/// Time after which a centre that has not told the time is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(3_600);

pub(super) const NO_TIME: &str = "a command is held back, because the gateway does not know the \
    time. Set up NTP, or set receipts";

/// The state of one route, which outlives its sessions.
pub(super) struct Timekeeper {
    time: TrueTime,
    refused_at: Option<Instant>,
    /// When each partition was last seen with nothing left to copy, and its end then.
    caught_up: HashMap<Key, (Instant, i64)>,
    /// For a partition whose next record is held: since when, and its end then.
    held: HashMap<Key, (Instant, i64)>,
}

impl Timekeeper {
    pub fn new(time: TrueTime) -> Timekeeper {
        Timekeeper { time, refused_at: None, caught_up: HashMap::new(), held: HashMap::new() }
    }

    pub fn time(&self) -> &TrueTime {
        &self.time
    }

    pub fn clocks(&self) -> Clocks {
        Clocks { gateway_ms: wall_ms(), true_ms: self.time.now_ms() }
    }

    /// Asks the centre for the time, unless it has told it or refused to recently.
    pub async fn ask(&mut self, centre: &Client) -> Result<(), Error> {
        let has_refused = self.refused_at.is_some_and(|at| runtime::elapsed(at) < ASK_AGAIN_AFTER);
        if self.time.is_fresh() || has_refused {
            return Ok(());
        }
        let asked_at = runtime::now();
        match centre.controller_time().await {
            Ok(Some(ms)) => self.time.learn(asked_at, ms),
            // A proxy may close the connection on a request that it does not know.
            result => {
                self.refused_at = Some(asked_at);
                default_if(concerns_topic, result)?;
            }
        }
        Ok(())
    }

    /// Confirms the gateway's clock by a response whose records have only just been written.
    pub fn compare_with(&self, fetched: &Fetched) {
        let newest = batches(fetched).map(|batch| batch.header().max_timestamp).max();
        let agreeing = newest.filter(|ms| ms.abs_diff(wall_ms()) < TOLERANCE_MS as u64);
        if let (Some(ms), None) = (agreeing, self.time.now_ms()) {
            self.time.learn(runtime::now(), ms.max(wall_ms()));
        }
    }

    /// The limits on the age of a partition's records, by their offset. With `is_live`, they have
    /// arrived while a fetch was waiting for them.
    pub fn ages(&self, key: &Key, is_live: bool) -> impl Fn(i64) -> Age + use<> {
        let (held, caught_up) = (self.held.get(key).copied(), self.caught_up.get(key).copied());
        move |offset| {
            let min = held.filter(|(_, end)| offset < *end).map(|(at, _)| runtime::elapsed(at));
            let max =
                caught_up.filter(|(_, end)| offset >= *end).map(|(at, _)| runtime::elapsed(at));
            Age {
                min: min.unwrap_or_default(),
                max: if is_live { Some(Duration::ZERO) } else { max },
            }
        }
    }

    /// Notes the position after a response. Returns whether a record has newly been held.
    pub fn note(&mut self, key: &Key, (position, end): (i64, i64), is_held: bool) -> bool {
        if position >= end {
            self.caught_up.insert(key.clone(), (runtime::now(), end));
        }
        if self.held.get(key).is_some_and(|(_, held_end)| position >= *held_end) {
            self.held.remove(key);
        }
        let is_new = is_held && !self.held.contains_key(key);
        if is_new {
            self.held.insert(key.clone(), (runtime::now(), end));
        }
        is_new
    }

    /// The partitions whose next record is held.
    pub fn held(&self) -> impl Iterator<Item = &Key> {
        self.held.keys()
    }

    /// Forgets the partitions whose offsets have lost their meaning.
    pub fn retain(&mut self, stays: &dyn Fn(&Key) -> bool) {
        self.caught_up.retain(|key, _| stays(key));
        self.held.retain(|key, _| stays(key));
    }
}

/// Whether a response may have a record that can expire.
pub(super) fn can_expire(route: &RouteContext, fetched: &Fetched) -> bool {
    let has_expiry = |batch: RecordBatch| {
        // A batch that cannot be inspected cheaply may have such records.
        let Ok(open) = batch.open_within(route.memory().set_bytes()) else { return true };
        open.records().map_while(Result::ok).any(|record| lifetime(&record.data, None).is_some())
    };
    route.settings().expire_after.is_some() || batches(fetched).any(has_expiry)
}

/// The batches of a response, up to the first corrupt one.
pub(super) fn batches(fetched: &Fetched) -> impl Iterator<Item = RecordBatch> {
    RecordCursor::new(fetched.clone(), 0).flatten()
}
