//! Serves what is stored while the log accepts no writes, and rejects everything else immediately.
//!
//! | state | event | next state |
//! |---|---|---|
//! | writable | the log is fenced, or a write waits for space on the disk | read-only |
//! | read-only | the write that waited has completed | writable |
//!
//! A read-only gateway takes no part in its site: the quorum's timers stop, and the driver keeps it
//! disconnected, so the other gateways take over as after a crash. It is cut off for all partitions
//! that have another replica, and serves only its own. A standalone gateway is the case in which
//! all partitions are its own. One that is not registered yet first needs `site::stored_image`.

use super::access::cluster_rejection;
use super::changes::OnApplied;
use super::connections::Caller;
use super::coordinators::decode_response_to;
use super::{Node, Phase};
use alloc::string::String;
use alloc::vec::Vec;
use weir_log::Startup;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{PartitionNumber, Time};
use weir_protocol::wire::configs::{AlterConfigsRequest, IncrementalAlterConfigsRequest};
use weir_protocol::wire::topics::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
};
use weir_protocol::wire::{AnyRequest, ApiKey, Frame};

/// The error for a request that needs a write, and its message.
pub(super) const CODE: ErrorCode = ErrorCode::KAFKA_STORAGE_ERROR;
pub(super) const MESSAGE: &str = "This gateway's flash storage no longer accepts writes: its card \
                                  is read-only or failing, or its disk is full.";

impl Node {
    /// Chooses how a new node treats a device that is failing.
    #[must_use]
    pub fn with_startup(mut self, startup: Startup) -> Node {
        self.log.set_startup(startup);
        self
    }

    /// Whether the node can store nothing. It must not be connected to its peers meanwhile.
    pub fn is_read_only(&self) -> bool {
        self.replicas.is_read_only
    }

    pub(super) fn on_fenced(&mut self, now: Time) {
        log::error!(
            "the card accepts no writes: the gateway serves only the stored records, and is \
             read-only until it is restarted. Check the kernel log, and replace the card if it has \
             failed"
        );
        self.follow_log(now);
    }

    pub(super) fn on_writes_blocked(&mut self, now: Time, blocked: bool) {
        self.log.set_blocked(now, blocked);
        self.follow_log(now);
    }

    fn follow_log(&mut self, now: Time) {
        let is_read_only = self.log.is_read_only();
        if is_read_only == core::mem::replace(&mut self.replicas.is_read_only, is_read_only) {
            return;
        }
        if is_read_only {
            self.fail_writes(now);
        }
        match (is_read_only, self.phase) {
            (true, Phase::Serving) => self.phase = Phase::Fenced,
            (true, Phase::Replaying) => return self.serve_stored_image(now),
            (false, Phase::Fenced) if self.start.is_joined() => self.phase = Phase::Serving,
            (false, Phase::Fenced) => return self.drop_stored_image(now),
            _ => return,
        }
        self.check_lease(now);
        let held: Vec<PartitionNumber> = self.image.replicas_on(self.settings.node).collect();
        for number in held {
            // Their state must be that of the durable records, without the batches in flight.
            self.resign_coordinator(now, number);
            self.coordinate(now, number);
        }
    }

    /// Ends all requests that are waiting for a write. It may still be found on flash later, so
    /// their connections are closed, which leaves the outcome open.
    fn fail_writes(&mut self, now: Time) {
        let callers: Vec<Caller> = self
            .produces
            .drain()
            .chain(self.deletions.drain())
            .chain(self.markers.drain())
            .chain(self.local.drain())
            .chain(self.changes.abandon())
            .chain(self.site.voter_change.as_ref().map(|change| change.caller))
            .collect();
        for caller in callers {
            self.close(caller);
        }
        self.fail_controller_requests(now, |_| true);
        self.forget_lazy(now);
    }

    /// Responds to a request that changes the metadata. A request about topics that would change
    /// nothing, such as creating one that exists, gets its usual response.
    pub(super) fn reject_change(&mut self, now: Time, caller: Caller, request: AnyRequest) {
        if let Some(rejection) = cluster_rejection(caller, &request, (CODE, MESSAGE)) {
            self.counts.error(caller.api, CODE);
            return self.send(caller, rejection);
        }
        // This belongs to the change in flight, which may still be committed.
        let replaced = core::mem::take(&mut self.produces.replaced);
        let (records, then) = self.decide_request(now, caller, request);
        self.produces.replaced = replaced;
        if records.is_empty() {
            return self.run_action(now, then);
        }
        self.counts.error(caller.api, CODE);
        let rejection = match &then {
            OnApplied::Send(_, response) => without_successes(caller, response),
            _ => None,
        };
        match rejection {
            Some(rejection) => self.send(caller, rejection),
            None => self.close(caller),
        }
    }
}

/// Turns the successes in the response to a request about topics or configs into storage errors.
fn without_successes(caller: Caller, response: &Frame) -> Option<Frame> {
    macro_rules! failed {
        ($request:ty, $results:ident) => {{
            let mut response = decode_response_to::<$request>(Some(response), caller.version)?;
            for result in response.$results.iter_mut().filter(|it| !it.error_code.is_error()) {
                (result.error_code, result.error_message) = (CODE, Some(String::from(MESSAGE)));
            }
            Some(caller.frame(response))
        }};
    }
    match caller.api {
        ApiKey::CreateTopics => failed!(CreateTopicsRequest, topics),
        ApiKey::DeleteTopics => failed!(DeleteTopicsRequest, responses),
        ApiKey::CreatePartitions => failed!(CreatePartitionsRequest, results),
        ApiKey::AlterConfigs => failed!(AlterConfigsRequest, responses),
        ApiKey::IncrementalAlterConfigs => failed!(IncrementalAlterConfigsRequest, responses),
        _ => None,
    }
}
