//! Gives up leadership while the controller is unreachable, because another gateway may have taken
//! over.
//!
//! | state | event | next state |
//! |---|---|---|
//! | in touch | no message from a controller for [`LEASE_MS`] | cut off |
//! | in touch | it loses its majority and is no longer the controller | cut off soon |
//! | in touch | it becomes [read-only](super::super::read_only) | cut off, until that ends |
//! | cut off | it hears from the controller, or becomes the controller | in touch |
//!
//! While cut off, the gateway responds to new and waiting requests as if it were not the leader. It
//! disconnects clients that look up a leader or coordinator, so that they try another gateway:
//! clients such as librdkafka keep using the same broker while the connection is up. It unloads its
//! groups, and reloads them when it is back in touch. It keeps its role towards the other replicas,
//! which is safe because epochs prevent a former leader from committing anything.
//!
//! A standalone gateway is always in touch, because it is the controller.

use super::super::connections::Caller;
use super::super::{Node, Phase};
use alloc::vec::Vec;
use weir_protocol::auth::Principal;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Nanos, NodeId, PartitionNumber, Time};
use weir_protocol::wire::ApiKey;

/// The lease duration, which is longer than a controller election.
const LEASE_MS: u64 = 2_000;
/// The remaining lease of a deposed controller, which has already been without a majority for a
/// long time.
const DEPOSED_MS: u64 = 500;

impl Node {
    /// Renews the lease if a message came from the controller.
    pub(super) fn renew_lease(&mut self, now: Time, from: NodeId) {
        if self.site.controller_id() == Some(from) {
            self.site.in_touch = now;
            self.check_lease(now);
        }
    }

    pub(super) fn on_deposed(&mut self, now: Time) {
        let ago = Nanos::from_ms(LEASE_MS - DEPOSED_MS);
        self.site.in_touch = Time(now.0.saturating_sub(ago.0));
    }

    /// Returns a partition's leader as reported to clients.
    pub(in crate::node) fn known_leader(&self, number: PartitionNumber) -> Option<NodeId> {
        self.replicas.known_leader(&self.image, number)
    }

    /// Whether a request looks up leaders or coordinators while this gateway is cut off.
    ///
    /// A read-only gateway may stay so for days, so it does not let clients finish connecting:
    /// librdkafka would retry a lookup on the same broker until it times out. Its own clients are
    /// exempt, so that they find the partitions that it serves.
    pub(in crate::node) fn is_lookup_while_cut_off(&self, caller: Caller) -> bool {
        use ApiKey::{ApiVersions, DescribeTopicPartitions, FindCoordinator, Metadata};
        let is_lookup = matches!(caller.api, Metadata | FindCoordinator | DescribeTopicPartitions);
        if !self.replicas.cut_off || !self.is_read_only() {
            return self.replicas.cut_off && is_lookup;
        }
        let identity = self.connections.identity(caller);
        let is_own = identity.is_some_and(|identity| identity.principal == Principal::Gateway);
        !is_own && (is_lookup || caller.api == ApiVersions)
    }

    /// Returns the time at which this gateway is cut off unless it hears from the controller.
    pub(in crate::node) fn lease_end(&self) -> Option<Time> {
        let counts = self.start.is_joined() && !self.site.leads() && !self.replicas.cut_off;
        counts.then(|| self.site.in_touch.plus_ms(LEASE_MS))
    }

    /// Updates whether this gateway is cut off. Must run before any input is handled, because the
    /// process may have been suspended.
    pub(in crate::node) fn check_lease(&mut self, now: Time) {
        if self.site.leads() || !self.start.is_joined() {
            self.site.in_touch = now;
        }
        let cut_off = now >= self.site.in_touch.plus_ms(LEASE_MS)
            || self.is_read_only()
                && self.phase != Phase::Replaying
                && self.site.has_other_members();
        if cut_off == self.replicas.cut_off {
            return;
        }
        self.replicas.cut_off = cut_off;
        match cut_off {
            true if self.is_read_only() => log::warn!(
                "this gateway cannot store anything, so it leaves its site: the other gateways \
                 take over the partitions that they have copies of"
            ),
            true => log::warn!("controller unreachable: giving up leadership of all partitions"),
            false => log::info!("controller reachable again"),
        }
        let held: Vec<PartitionNumber> = self.image.replicas_on(self.settings.node).collect();
        for number in held {
            if cut_off {
                self.fail_waiting(number, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            self.coordinate(now, number);
            self.wake_fetches(number);
        }
        self.release_metadata_requests(now);
    }
}
