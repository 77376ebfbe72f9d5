//! Runs the components that own their state, lending each the parts of the node that it needs.
//!
//! A component cannot call back into the node. If it needs more than its arguments offer, it
//! queues a request, which is sent here once its handler has returned.

use super::Node;
use super::clients::Clients;
use super::connections::Caller;
use super::fetch::Fetches;
use super::haste::Hurrying;
use super::list_offsets::Searches;
use super::logins::Logins;
use super::read_context::ReadContext;
use super::shares::Shares;
use weir_log::{Batches, FetchError, RequestId};
use weir_protocol::rng::Rng;
use weir_protocol::types::{ConnId, PartitionNumber, Time};
use weir_protocol::wire::fetch::FetchRequest;
use weir_protocol::wire::share_fetch::ShareFetchRequest;

/// The components that run with a [`ReadContext`].
struct Readers<'a> {
    fetches: &'a mut Fetches,
    shares: &'a mut Shares,
    searches: &'a mut Searches,
    /// For the ids of new fetch sessions.
    rng: &'a mut Rng,
}

impl Node {
    pub(super) fn clients(&mut self) -> Clients<'_> {
        Clients::new(&mut self.connections, &self.rights, &mut self.counts, &mut self.outputs)
    }

    pub(super) fn with_logins(&mut self, run: impl FnOnce(&mut Logins, &mut Clients<'_>)) {
        let Node { connections, rights, counts, outputs, logins, .. } = self;
        run(logins, &mut Clients::new(connections, rights, counts, outputs));
    }

    pub(super) fn with_fetches(&mut self, run: impl FnOnce(&mut Fetches, &mut ReadContext<'_>)) {
        let (readers, mut cx) = self.readers();
        run(readers.fetches, &mut cx);
    }

    pub(super) fn with_searches(&mut self, run: impl FnOnce(&mut Searches, &mut ReadContext<'_>)) {
        let (readers, mut cx) = self.readers();
        run(readers.searches, &mut cx);
    }

    /// Runs a handler of the share partitions, and then sends the requests that it has queued.
    pub(super) fn with_shares<T>(
        &mut self,
        now: Time,
        run: impl FnOnce(&mut Shares, &mut ReadContext<'_>) -> T,
    ) -> T {
        let (readers, mut cx) = self.readers();
        let result = run(readers.shares, &mut cx);
        while let Some(request) = self.shares.poll_request() {
            self.send_share_request(now, request);
        }
        result
    }

    pub(super) fn hurrying(&mut self, now: Time) -> Hurrying<'_> {
        let Node { log, replicas, connections, fetches, produces, shares, lazy, .. } = self;
        let flush_interval = self.settings.flush_interval;
        Hurrying {
            now,
            log,
            replicas,
            connections,
            fetches,
            produces,
            shares,
            lazy,
            flush_interval,
        }
    }

    pub(super) fn on_fetch(&mut self, now: Time, caller: Caller, request: FetchRequest) {
        self.lazy.note_fetch(now, (&self.connections, &self.image), caller.conn, &request);
        let quota_bytes = self.fetch_bytes_max(now, caller.conn);
        let (Readers { fetches, rng, .. }, mut cx) = self.readers();
        fetches.on_fetch(&mut cx, now, rng, caller, request, quota_bytes);
    }

    pub(super) fn on_share_fetch(&mut self, now: Time, caller: Caller, request: ShareFetchRequest) {
        let quota_bytes = self.fetch_bytes_max(now, caller.conn);
        self.with_shares(now, |shares, cx| shares.on_fetch(cx, now, caller, request, quota_bytes));
    }

    /// Wakes the fetches and share fetches waiting on a partition that has changed.
    pub(super) fn wake_fetches(&mut self, number: PartitionNumber) {
        self.shares.note_moved(number);
        self.with_fetches(|fetches, cx| fetches.wake(cx, number));
    }

    /// Passes a completed disk read to the component that started it.
    pub(super) fn on_read(
        &mut self,
        now: Time,
        request_id: RequestId,
        result: Result<Batches, FetchError>,
    ) {
        if self.start.awaits(request_id) {
            self.on_replay_read(now, result);
        } else if self.local.awaits(request_id) {
            self.resume_local(Some((request_id, result)));
        } else if self.repair_server.awaits(request_id) {
            self.outputs.extend(self.repair_server.on_read(&mut self.replicas, request_id, result));
        } else if self.shares.awaits(request_id) {
            self.with_shares(now, |shares, cx| shares.on_read(cx, now, request_id, &result));
        } else if !self.on_replica_read(request_id, &result)
            && !self.on_coordinator_read(now, request_id, &result)
        {
            self.with_fetches(|fetches, cx| fetches.on_read(cx, request_id, result));
        }
    }

    fn fetch_bytes_max(&self, now: Time, conn: ConnId) -> usize {
        self.meters.fetch_bytes_max(now, self.image.quotas(), self.connections.get(conn))
    }

    fn readers(&mut self) -> (Readers<'_>, ReadContext<'_>) {
        let Node { fetches, shares, searches, rng, connections, rights, counts, outputs, .. } =
            self;
        let cx = ReadContext {
            settings: &self.settings,
            clock: &self.clock,
            image: &self.image,
            site: &self.site,
            lazy: &self.lazy,
            log: &mut self.log,
            replicas: &mut self.replicas,
            response_memory: &mut self.response_memory,
            clients: Clients::new(connections, rights, counts, outputs),
        };
        (Readers { fetches, shares, searches, rng }, cx)
    }
}
