//! The leader's view of one follower.

use super::{Copying, Fetch, LogState, Starts};
use weir_protocol::types::{Nanos, NodeId, Offset, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Remote {
    pub node: NodeId,
    /// The broker epoch and sequence number of the latest fetch.
    pub broker_epoch: i64,
    pub sequence: u64,
    /// The broker epoch registered with the controller. `None` if fenced, draining or unknown.
    pub registered: Option<i64>,
    /// Our log end offset when the replica was added or the epoch started. It must have this much
    /// on flash to join the in-sync set, because records appended by a sole replica may have been
    /// relied on before they were flushed.
    pub in_sync_from: Offset,
    pub fetch_offset: Offset,
    /// `None` before the first fetch of this epoch that matched our log.
    pub durable: Option<Offset>,
    /// The high watermark that the follower last reported.
    pub known_high_watermark: Offset,
    /// From the latest fetch. Also `None` if the follower's release does not send it.
    pub starts: Option<Starts>,
    pub copying: Option<Copying>,
    /// An offset that the follower confirmed, then lost, and has not reached again.
    pub lost_up_to: Option<Offset>,
    pub lies: u32,
    /// The store that `durable` refers to, if the owner reports it.
    store: Option<[u8; 16]>,
    /// Whether the follower left the in-sync set or restarted, and has not yet reached our log end
    /// of that time. The high watermark does not wait for it, since even a short absence can leave
    /// it far behind.
    is_behind: bool,
    /// The latest time whose log end the follower has on flash.
    caught_up: Option<Time>,
    /// A time and our log end at that time. Once the follower's durable end reaches the offset, it
    /// counts as caught up to that time. Kafka compares with the previous fetch instead, but a
    /// flush spans several fetches.
    catch_up_target: (Time, Offset),
}

impl Remote {
    pub fn new(now: Time, node: NodeId, log_end: Offset) -> Remote {
        let catch_up_target = (now, log_end);
        Remote {
            node,
            broker_epoch: -1,
            in_sync_from: log_end,
            catch_up_target,
            ..Remote::default()
        }
    }

    /// Marks the follower as in sync, and restarts its lag timer.
    pub fn joined(&mut self, now: Time, log_end: Offset) {
        self.is_behind = false;
        self.caught_up = self.caught_up.max(Some(now));
        self.catch_up_target = (now, log_end);
    }

    /// Marks the follower as behind, after it left the in-sync set or restarted.
    pub fn falls_behind(&mut self, now: Time, log_end: Offset) {
        self.is_behind = true;
        self.catch_up_target = (now, log_end);
    }

    /// Call before our log grows. A follower that has the entire log counts as caught up until now,
    /// however old its fetch is: on an idle partition, a fetch can wait longer than the lag limit.
    pub fn before_append(&mut self, now: Time, log_end: Offset) {
        if self.has(log_end) {
            self.caught_up = Some(now);
        }
    }

    pub fn note_store(&mut self, store: [u8; 16]) {
        if self.store.replace(store).is_some_and(|before| before != store) {
            (self.durable, self.lost_up_to, self.lies) = (None, None, 0);
        }
    }

    /// Records a fetch that matched our log. `required` is the offset that the follower must
    /// already have on flash.
    pub fn confirm(&mut self, now: Time, fetch: &Fetch, log: &LogState, required: Offset) {
        let log_end = log.end;
        let durable = fetch.durable_offset.min(fetch.fetch_offset);
        let required = self.durable.map_or(required, |before| before.max(required));
        // An empty follower moves its start back to store a batch that straddles ours.
        let required_total = self.lost_up_to.unwrap_or(required).max(required);
        if durable >= required_total || required_total <= log.start {
            self.lost_up_to = None;
        } else if self.lost_up_to.is_none() {
            log::error!(
                "gateway {} had confirmed records up to {required} but now has only {durable}: its \
                 storage loses flushed data",
                self.node.0
            );
            self.lies += 1;
            self.lost_up_to = Some(required);
        }
        self.fetch_offset = fetch.fetch_offset;
        self.known_high_watermark = fetch.high_watermark;
        (self.starts, self.copying) = (fetch.starts, fetch.copying);
        self.durable = Some(durable);
        self.is_behind &= durable < self.catch_up_target.1;
        if durable >= log_end {
            self.caught_up = Some(now);
            self.catch_up_target = (now, log_end);
        } else if durable >= self.catch_up_target.1 {
            self.caught_up = self.caught_up.max(Some(self.catch_up_target.0));
            self.catch_up_target = (now, log_end);
        }
    }

    pub fn has(&self, end: Offset) -> bool {
        self.durable.is_some_and(|durable| durable >= end)
    }

    /// Whether the follower has reported that the logs match. Releases that do not send their log
    /// start offset never learn this while the partition is idle.
    pub fn is_readable(&self) -> bool {
        self.starts.is_some() && self.known_high_watermark != Offset::NONE
    }

    /// Whether the follower has durably deleted the records below `start`. True for releases that
    /// do not report it, which trim their log on the next response.
    pub fn starts_at(&self, start: Offset) -> bool {
        let deleted = self.copying.map(|it| it.deleted).or(self.starts.map(|it| it.own));
        deleted.is_none_or(|deleted| deleted >= start)
    }

    /// Whether it has been behind our log's end for longer than `lag`.
    pub fn lags(&self, now: Time, log_end: Offset, lag: Nanos) -> bool {
        !self.has(log_end) && now >= self.lags_from(lag)
    }

    /// The time at which the follower starts to lag, unless it catches up first.
    pub fn lags_from(&self, lag: Nanos) -> Time {
        self.caught_up.map_or(Time::ZERO, |caught_up| caught_up + lag)
    }

    /// Whether the follower may join the in-sync set: its log matches, it has lost nothing, and it
    /// is the registered incarnation.
    pub fn may_join(&self) -> bool {
        self.durable.is_some()
            && self.lost_up_to.is_none()
            && self.registered == Some(self.broker_epoch)
    }

    /// Whether the follower is about to join the in-sync set. The high watermark waits for it,
    /// because it could otherwise never catch up under continuous writes.
    pub fn is_joining(&self, now: Time, log_end: Offset, lag: Nanos) -> bool {
        self.may_join() && !self.is_behind && !self.lags(now, log_end, lag)
    }

    /// The broker epoch to send to the controller: that of the latest fetch, or else the registered
    /// one.
    pub fn incarnation(&self) -> i64 {
        if self.broker_epoch >= 0 { self.broker_epoch } else { self.registered.unwrap_or(-1) }
    }
}
