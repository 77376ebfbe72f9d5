//! Flushes lazily appended records early when a fetch needs them: see [`crate::node::lazy`].

use super::{Fetch, room};
use crate::node::Node;
use crate::node::lazy::FLUSH_WAIT_MAX;
use alloc::vec::Vec;
use weir_protocol::types::{PartitionNumber, Time};

impl Fetch {
    fn partitions(&self) -> impl Iterator<Item = PartitionNumber> {
        self.targets.iter().filter_map(|target| target.partition.ok())
    }
}

impl Node {
    /// Requests the flush that the fetches waiting for a partition need.
    pub(in crate::node) fn flush_for_fetches(&mut self, now: Time, number: PartitionNumber) {
        let Some(keys) = self.fetches.by_partition.get(&number) else { return };
        let fetches = keys.keys().filter_map(|key| self.fetches.waiting.get(key));
        let readers = Vec::from_iter(fetches.map(|it| (it.caller.conn, it.bytes_missing)));
        for (conn, bytes_missing) in readers {
            self.flush_for_reader(now, conn, bytes_missing);
        }
    }

    /// Parks a fetch until more records are readable. They may have been appended already.
    pub(super) fn wait_for_records(&mut self, now: Time, fetch: Fetch) {
        self.flush_for(now, &fetch);
        self.fetches.park(fetch);
    }

    /// Reads for a fetch once the lazily appended records of its partitions are durable. Consumers
    /// treat the high watermark in the response as the end of the partition.
    pub(super) fn read_flushed(&mut self, now: Time, mut fetch: Fetch) {
        let may_wait = fetch.flush.is_none()
            && !self.connections.is_background(fetch.caller.conn)
            && room::may_wait(self.fetches.waiting_partitions + fetch.targets.len());
        let ends = may_wait.then(|| self.lazy.ends_of(&mut fetch.partitions())).flatten();
        if ends.is_none() {
            self.flush_for(now, &fetch);
            return self.read(fetch);
        }
        (fetch.flush, fetch.deadline) = (ends, now + FLUSH_WAIT_MAX);
        self.log.flush_by(now);
        self.fetches.park(fetch);
    }

    fn flush_for(&mut self, now: Time, fetch: &Fetch) {
        if fetch.partitions().any(|number| self.lazy.has(number)) {
            self.flush_for_reader(now, fetch.caller.conn, fetch.bytes_missing);
        }
    }
}
