//! Cluster levels, which let gateways of different releases run in one cluster.
//!
//! Each release has a level: the newest version that it supports of the peer protocol and of the
//! records in the metadata log.
//!
//! | level | adds |
//! |---|---|
//! | 1 | the protocol and records of the first release |
//! | 2 | the cluster level, as a metadata record; range requests |
//! | 3 | client quotas and site-wide topic defaults, as metadata records |
//! | 4 | users and ACLs as records; client identity in forwarded requests; TLS between gateways |
//! | 5 | transactions: their topic, and their batches and markers in partitions; TLS ports |
//! | 6 | KIP-890 transactions: leaders verify partitions with the coordinator |
//! | 7 | consumer groups (KIP-848): their records in `__consumer_offsets`, and group configs |
//! | 8 | share groups (KIP-932): their records in `__consumer_offsets` |
//! | 9 | streams groups (KIP-1071): their records in `__consumer_offsets` |
//! | 10 | mirror positions in their second format; snapshots record compacted topics |
//! | 11 | packs in each gateway's log |
//! | 12 | followers copy packs as packs; leaders report replicas with a short history |
//!
//! | data | level used |
//! |---|---|
//! | messages between two gateways | the lower of their levels, exchanged in the handshake |
//! | records that all gateways read | the cluster level, even if some gateways are offline |
//!
//! The controller raises the cluster level once every registered gateway and every quorum member
//! has been connected for a while and supports the higher level. From then on, handshakes require
//! that version: on the controller when it proposes the level, and on other gateways when they read
//! it. An older release is rejected with a message on both sides, and can join once it is upgraded.
//! A downgraded gateway that finds a higher level in its own log stops.
//!
//! If an operator uses a feature of a newer level and all gateways support it, the level is raised
//! immediately. It is raised to the newest level that all support, because that request rules out a
//! downgrade anyway.
//!
//! Why it is automatic: Kafka leaves this step to an operator (KIP-584), because it cannot be
//! undone. Gateways run unattended, so a waiting period replaces the operator's decision.

use super::super::changes::Change;
use super::super::{Node, Output, Phase};
use crate::metadata::Record;
use crate::peer;
use crate::quorum::Position;
use alloc::vec::Vec;
use weir_log::{OpenError, Start};
use weir_protocol::types::{Nanos, NodeId, Time};

const CHECK_EVERY_MS: u64 = 500;

/// The level at which replicas request and serve lost ranges.
pub(in crate::node) const RANGES_LEVEL: u16 = 2;

/// The level that adds client quotas and topic defaults to the metadata.
pub(in crate::node) const TOOLS_LEVEL: u16 = 3;

/// The level that adds users and ACLs to the metadata.
pub(in crate::node) const ACCESS_LEVEL: u16 = 4;

/// The level that enables transactions.
pub(in crate::node) const TRANSACTIONS_LEVEL: u16 = 5;

/// The level that enables transaction protocol version 2.
pub(in crate::node) const TRANSACTIONS_V2_LEVEL: u16 = 6;

/// The level that enables consumer groups (KIP-848).
pub(in crate::node) const GROUPS_LEVEL: u16 = 7;

/// The level that enables share groups.
pub(in crate::node) const SHARES_LEVEL: u16 = 8;

/// The level that enables streams groups.
pub(in crate::node) const STREAMS_LEVEL: u16 = 9;

/// The level from which each gateway packs its old batches.
pub(in crate::node) const PACKS_LEVEL: u16 = 11;

/// The level at which replicas copy packs, and tell evicted records from deleted ones.
pub(in crate::node) const HISTORY_LEVEL: u16 = 12;

/// The capabilities of a gateway's release. Simulations use this to model older releases.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub level: u16,
    /// The time for which all gateways must have supported a level before the cluster is raised to
    /// it.
    pub raise_delay: Nanos,
    /// Whether a gateway of the site may still go back to its previous release.
    pub is_on_trial: bool,
}

impl Default for Release {
    /// The wait leaves an operator time to undo an upgrade.
    fn default() -> Release {
        Release { level: peer::VERSION, raise_delay: Nanos::from_ms(600_000), is_on_trial: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct Level {
    next: Time,
    /// The level that all gateways support, if it is above the cluster's, and since when.
    known: Option<(u16, Time)>,
    proposed: Option<u16>,
}

impl Node {
    /// Sets whether this gateway or a connected one is trying an update. The level is not raised
    /// meanwhile, because the previous release could not start again.
    pub fn set_on_trial(&mut self, is_on_trial: bool) {
        self.settings.release.is_on_trial = is_on_trial;
    }

    /// Returns the level that a gateway must support to join.
    pub(super) fn level(&self) -> u16 {
        self.image.level().max(self.site.level.proposed.unwrap_or_default())
    }

    pub(super) fn maintain_level(&mut self, now: Time) {
        let is_highest = self.image.level() >= self.settings.release.level;
        let waits = is_highest || now < self.site.level.next || !self.changes.is_idle();
        if !self.site.leads() || waits {
            return;
        }
        // A proposed level is in the image by now, or was not accepted.
        let before = core::mem::take(&mut self.site.level);
        let all = self.level_of_all(now).filter(|level| *level > self.image.level());
        let since = match (before.known, all) {
            (Some((known, since)), Some(level)) if known == level => since,
            _ => now,
        };
        let next = now.plus_ms(CHECK_EVERY_MS);
        let known = all.map(|level| (level, since));
        let due = all.filter(|_| since + self.settings.release.raise_delay <= now);
        self.site.level = Level { next, known, proposed: due };
        if let Some(level) = due {
            log::info!(
                "every gateway supports cluster level {level}: raising the cluster to that level. \
                 Older releases can no longer join"
            );
            self.publish_peers();
            self.change(now, Change::Record(Record::Level { level }));
        }
    }

    /// Raises the cluster to the level that a request needs, if all gateways are connected and
    /// support it. Otherwise the request is rejected when it is decided.
    pub(in crate::node) fn require_level(&mut self, now: Time, level: u16) {
        if !self.site.leads() || self.level() >= level {
            return;
        }
        let known = self.level_of_all(now).filter(|all| *all >= level);
        let Some(level) = known else { return };
        log::info!(
            "raising the cluster to level {level} because a request requires it. Older releases \
             can no longer join"
        );
        self.site.level.proposed = Some(level);
        self.publish_peers();
        self.change(now, Change::Record(Record::Level { level }));
    }

    /// Lets the log pack once the level rules out the releases that cannot read packs. A log that
    /// this run has formatted does not wait for that while it fills up, since it has no earlier
    /// release to go back to. Call it only while the node is serving.
    pub(in crate::node) fn maintain_packing(&mut self, now: Time) {
        if self.image.level() >= PACKS_LEVEL {
            self.log.start_packing();
        } else if self.settings.start != Start::Recover && self.log.needs_packing() {
            self.require_level(now, PACKS_LEVEL);
        }
    }

    /// Returns the highest level that every gateway supports, or `None` while any of them is
    /// offline or trying an update.
    fn level_of_all(&self, now: Time) -> Option<u16> {
        let me = self.settings.node;
        let members = self.quorum_status(now)?.members;
        let members = members.all().chain(&members.demoted).map(|member| member.node);
        let registered = self.image.brokers().map(|broker| broker.node);
        let is_here = |node: NodeId| node == me || self.site.is_connected(node);
        let is_settled = !self.settings.release.is_on_trial;
        (is_settled && members.chain(registered).all(is_here)).then(|| self.connected_level())
    }

    /// Returns the level of this gateway's release, and that of each connected peer's.
    pub(in crate::node) fn supported_levels(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let peers = self.site.peers.values().map(|hello| (hello.node, hello.version));
        peers.chain([(self.settings.node, self.settings.release.level)])
    }

    /// Returns the time left until the level is raised. Only the controller knows it.
    pub(in crate::node) fn level_wait_ms(&self) -> Option<u64> {
        let (_, since) = self.site.level.known.filter(|(level, _)| *level > self.image.level())?;
        let due = since + self.settings.release.raise_delay;
        Some(due.0.saturating_sub(self.site.level.next.0) / 1_000_000)
    }

    /// Returns the highest level that this gateway and all connected peers support.
    pub(in crate::node) fn connected_level(&self) -> u16 {
        let own = self.settings.release.level;
        self.site.peers.values().map(|hello| hello.version).fold(own, u16::min)
    }

    /// Withdraws the proposed level, so that gateways that were rejected because of it can connect
    /// again.
    pub(super) fn forget_proposed_level(&mut self) {
        if core::mem::take(&mut self.site.level).proposed.is_some() {
            self.publish_peers();
        }
    }

    /// Whether a peer supports the required level. One that does not was in its handshake when the
    /// level was raised, and the driver is told to disconnect it.
    pub(super) fn supports_level(&mut self, node: NodeId, version: u16) -> bool {
        let level = self.level();
        if version < level {
            log::warn!(
                "gateway {} supports cluster levels up to {version}, but the cluster is at level \
                 {level}: upgrade that gateway",
                node.0
            );
            self.publish_peers();
        }
        version >= level
    }

    /// Decodes the records of an entry, and stops the node if this release cannot read them.
    /// Skipping them would give it a different image than the other gateways, and make it drop data
    /// that it does not know about.
    pub(super) fn decode_entry(
        &mut self,
        position: Position,
        payload: &[u8],
    ) -> Option<Vec<Record>> {
        let known = self.settings.release.level;
        let newer = |record: &Record| matches!(record, Record::Level { level } if *level > known);
        let records = super::records(position, payload);
        let records = records.filter(|records| !records.iter().any(newer));
        if records.is_none() && self.phase != Phase::Refused {
            self.phase = Phase::Refused;
            self.outputs.push_back(Output::Refused(OpenError::NewerMetadata { known }));
        }
        records.filter(|_| self.phase != Phase::Refused)
    }
}
