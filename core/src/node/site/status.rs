//! This gateway's view of its site, for operators and for the simulation's checkers.

use super::super::Node;
use crate::quorum;
use serde::Serialize;
use weir_protocol::checksum;
use weir_protocol::types::Time;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SiteStatus {
    /// The controller's node id, if it is known.
    pub controller: Option<i32>,
    /// Whether this gateway is the controller.
    pub leads: bool,
    pub term: u64,
    /// The index of the last entry in the metadata log, and of the last one applied to the image.
    pub last_index: u64,
    pub applied: u64,
    /// The cluster level, which a release must support to join.
    pub level: u16,
}

impl Node {
    pub fn site_status(&self, now: Time) -> SiteStatus {
        let quorum = self.quorum_status(now);
        SiteStatus {
            controller: self.site.controller_id().map(|node| node.0),
            leads: self.site.leads(),
            term: quorum.as_ref().map_or(0, |quorum| quorum.term),
            last_index: quorum.as_ref().map_or(0, |quorum| quorum.last_index),
            applied: self.site.applied,
            level: self.image.level(),
        }
    }

    /// Returns this gateway's view of the quorum, or `None` until its state has been replayed.
    pub fn quorum_status(&self, now: Time) -> Option<quorum::Status> {
        self.site.quorum.as_ref().map(|quorum| quorum.status(now))
    }

    /// Returns a checksum of the image. It is equal on gateways that have applied the same entries.
    pub fn metadata_digest(&self) -> u32 {
        checksum::crc32c(&super::payload(&self.image.snapshot()))
    }
}
