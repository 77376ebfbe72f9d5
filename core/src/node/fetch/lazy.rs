//! Flushes lazily appended records early when a fetch needs them: see [`crate::node::lazy`].

use super::{Fetch, Fetches, may_wait};
use crate::node::connections::Connections;
use crate::node::lazy::FLUSH_WAIT_MAX;
use crate::node::read_context::ReadContext;
use weir_protocol::types::{ConnId, Nanos, PartitionNumber, Time};

impl Fetch {
    fn partitions(&self) -> impl Iterator<Item = PartitionNumber> {
        self.targets.iter().filter_map(|target| target.partition.ok())
    }
}

impl Fetches {
    /// Requests the flush that the fetches waiting for a partition need.
    pub(in crate::node) fn request_flush(
        &self,
        cx: &mut ReadContext<'_>,
        now: Time,
        number: PartitionNumber,
    ) {
        for fetch in self.waiting_for(number) {
            flush_for_reader(cx, now, fetch.caller.conn, fetch.bytes_missing);
        }
    }

    /// Whether a client waits for the partition's next record, and not for a batch of them.
    pub(in crate::node) fn has_eager_consumer(
        &self,
        connections: &Connections,
        number: PartitionNumber,
    ) -> bool {
        self.waiting_for(number).any(|fetch| {
            let conn = fetch.caller.conn;
            let is_own = connections.is_background(conn) || connections.is_for_devices(conn);
            !is_own && fetch.bytes_missing <= 1
        })
    }

    /// Whether an MQTT broker waits for the partition's next record, to pass it on to devices.
    pub(in crate::node) fn has_downlink(
        &self,
        connections: &Connections,
        number: PartitionNumber,
    ) -> bool {
        self.waiting_for(number).any(|fetch| connections.is_for_devices(fetch.caller.conn))
    }

    fn waiting_for(&self, number: PartitionNumber) -> impl Iterator<Item = &Fetch> {
        let keys = self.by_partition.get(&number).into_iter().flat_map(|it| it.keys());
        keys.filter_map(|key| self.waiting.get(key))
    }

    /// Parks a fetch until more records are readable. They may have been appended already.
    pub(super) fn wait_for_records(&mut self, cx: &mut ReadContext<'_>, now: Time, fetch: Fetch) {
        flush_for(cx, now, &fetch);
        self.park(fetch);
    }

    /// Reads for a fetch once the lazily appended records of its partitions are durable. Consumers
    /// treat the high watermark in the response as the end of the partition.
    pub(super) fn read_flushed(&mut self, cx: &mut ReadContext<'_>, now: Time, mut fetch: Fetch) {
        let can_park = fetch.flush.is_none()
            && !cx.clients.connections().is_background(fetch.caller.conn)
            && may_wait(self.waiting_partitions + fetch.targets.len());
        let ends = can_park.then(|| cx.lazy.ends_of(&mut fetch.partitions())).flatten();
        if ends.is_none() {
            flush_for(cx, now, &fetch);
            return self.read(cx, fetch);
        }
        (fetch.flush, fetch.deadline) = (ends, now + FLUSH_WAIT_MAX);
        cx.log.flush_by(now);
        self.park(fetch);
    }
}

fn flush_for(cx: &mut ReadContext<'_>, now: Time, fetch: &Fetch) {
    if fetch.partitions().any(|number| cx.lazy.has(number)) {
        flush_for_reader(cx, now, fetch.caller.conn, fetch.bytes_missing);
    }
}

/// Requests the flush of lazily appended records for a reader that is waiting for them.
fn flush_for_reader(cx: &mut ReadContext<'_>, now: Time, conn: ConnId, bytes_missing: usize) {
    let connections = cx.clients.connections();
    if connections.is_background(conn) {
        let interval = cx.settings.flush_interval.0 >> u8::from(connections.is_for_queries(conn));
        cx.log.flush_by(now.max(cx.log.committed_at() + Nanos(interval)));
    } else if bytes_missing <= cx.log.pending_bytes() {
        cx.log.flush_by(now);
    }
}
