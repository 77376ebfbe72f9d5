//! The leader's view of one follower.

use super::{Fetch, LogState, Starts};
use crate::types::{Nanos, NodeId, Offset, Time};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Remote {
    pub node: NodeId,
    /// The incarnation that fetched last, and the number of that fetch.
    pub broker_epoch: i64,
    pub sequence: u64,
    /// The incarnation that the controller knows. `None`: fenced, draining or unknown.
    pub registered: Option<i64>,
    /// Our log's end when it became a replica, or the epoch began: it joins the in-sync set with
    /// that on flash. What the only replica has appended may have been relied on before its flush.
    pub in_sync_from: Offset,
    pub fetch_offset: Offset,
    /// `None` before the first fetch of this epoch that matched our log.
    pub durable: Option<Offset>,
    /// The high watermark that it knows.
    pub told: Offset,
    /// As it said last; `None` also for a release that does not say.
    pub starts: Option<Starts>,
    /// It came back with less than this, which it had confirmed, and has not got there since.
    pub owes: Option<Offset>,
    pub lies: u32,
    /// The store that `durable` refers to, if the owner says.
    store: Option<[u8; 16]>,
    /// It left the in-sync set, or began again, and has not had since what our log had then. Nobody
    /// waits for it: however short it was away, it may be far behind.
    is_behind: bool,
    /// When it last had, on flash, all that was in our log then.
    caught_up: Option<Time>,
    /// Our log's end at a moment. When its durable end gets there, it had caught up with that
    /// moment. Kafka compares with the fetch before; a flush takes more than one fetch.
    mark: (Time, Offset),
}

impl Remote {
    pub fn new(now: Time, node: NodeId, log_end: Offset) -> Remote {
        Remote {
            node,
            broker_epoch: -1,
            sequence: 0,
            registered: None,
            in_sync_from: log_end,
            fetch_offset: Offset::ZERO,
            durable: None,
            told: Offset::ZERO,
            starts: None,
            owes: None,
            lies: 0,
            store: None,
            is_behind: false,
            caught_up: None,
            mark: (now, log_end),
        }
    }

    /// It is in the in-sync set from now on, and has `lag` from now on to stay.
    pub fn joined(&mut self, now: Time, log_end: Offset) {
        self.is_behind = false;
        self.caught_up = self.caught_up.max(Some(now));
        self.mark = (now, log_end);
    }

    /// It is not in the in-sync set any more, or another incarnation of it fetches.
    pub fn falls_behind(&mut self, now: Time, log_end: Offset) {
        self.is_behind = true;
        self.mark = (now, log_end);
    }

    /// Our log is about to grow. A follower that has all of it is caught up until now, however long
    /// ago it fetched: on a quiet partition its fetch waits for longer than the lag allows.
    pub fn before_append(&mut self, now: Time, log_end: Offset) {
        if self.has(log_end) {
            self.caught_up = Some(now);
        }
    }

    pub fn note_store(&mut self, store: [u8; 16]) {
        if self.store.replace(store).is_some_and(|before| before != store) {
            (self.durable, self.owes, self.lies) = (None, None, 0);
        }
    }

    /// Takes note of a fetch that matched our log. `owed`: what it has to have on flash already.
    pub fn confirm(&mut self, now: Time, fetch: &Fetch, log: &LogState, owed: Offset) {
        let log_end = log.end;
        let durable = fetch.durable_offset.min(fetch.fetch_offset);
        let owed = self.durable.map_or(owed, |before| before.max(owed));
        // An empty follower moves its start back to store a batch that straddles ours.
        let owed_in_all = self.owes.unwrap_or(owed).max(owed);
        if durable >= owed_in_all || owed_in_all <= log.start {
            self.owes = None;
        } else if self.owes.is_none() {
            log::error!(
                "gateway {} had confirmed records up to {owed} but now has only {durable}: its \
                 storage loses flushed data",
                self.node.0
            );
            self.lies += 1;
            self.owes = Some(owed);
        }
        self.fetch_offset = fetch.fetch_offset;
        self.told = fetch.high_watermark;
        self.starts = fetch.starts;
        self.durable = Some(durable);
        self.is_behind &= durable < self.mark.1;
        if durable >= log_end {
            self.caught_up = Some(now);
            self.mark = (now, log_end);
        } else if durable >= self.mark.1 {
            self.caught_up = self.caught_up.max(Some(self.mark.0));
            self.mark = (now, log_end);
        }
    }

    pub fn has(&self, end: Offset) -> bool {
        self.durable.is_some_and(|durable| durable >= end)
    }

    /// Whether it has said that the logs match. A release that does not say where its log begins
    /// does not hear that they do while the partition is quiet.
    pub fn is_readable(&self) -> bool {
        self.starts.is_some() && self.told != Offset::NONE
    }

    /// Whether its log begins there, or beyond, on flash. One that does not say is not waited for:
    /// it trims its log with the next answer.
    pub fn begins_at(&self, start: Offset) -> bool {
        self.starts.is_none_or(|starts| starts.own >= start)
    }

    /// Whether it has been behind our log's end for longer than `lag`.
    pub fn lags(&self, now: Time, log_end: Offset, lag: Nanos) -> bool {
        !self.has(log_end) && now >= self.lags_from(lag)
    }

    /// From when on it lags, unless it catches up before.
    pub fn lags_from(&self, lag: Nanos) -> Time {
        self.caught_up.map_or(Time::ZERO, |caught_up| caught_up + lag)
    }

    /// Whether it is the incarnation that the controller knows as alive.
    pub fn may_join(&self) -> bool {
        self.durable.is_some() && self.owes.is_none() && self.registered == Some(self.broker_epoch)
    }

    /// Whether it will be in sync soon, so that the high watermark waits for it: it would never get
    /// there otherwise while records come in all the time.
    pub fn is_joining(&self, now: Time, log_end: Offset, lag: Nanos) -> bool {
        self.may_join() && !self.is_behind && !self.lags(now, log_end, lag)
    }

    /// The incarnation in a request: the one that fetches, or the one that the controller knows.
    pub fn incarnation(&self) -> i64 {
        if self.broker_epoch >= 0 { self.broker_epoch } else { self.registered.unwrap_or(-1) }
    }
}
