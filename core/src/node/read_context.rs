//! The node state that Fetch, ShareFetch and ListOffsets need in order to read partitions.

use super::clients::Clients;
use super::clock::Clock;
use super::lazy::Lazy;
use super::replication::Replicas;
use super::response_memory::ResponseMemory;
use super::settings::Settings;
use super::site::SiteMembership;
use crate::metadata::Image;
use weir_log::Log;
use weir_protocol::error::ErrorCode;

/// Borrowed from the node for the duration of one handler call.
pub(super) struct ReadContext<'a> {
    pub settings: &'a Settings,
    pub clock: &'a Clock,
    pub image: &'a Image,
    pub site: &'a SiteMembership,
    pub lazy: &'a Lazy,
    /// Mutable to start reads, and to bring flushes forward.
    pub log: &'a mut Log,
    /// Mutable only to report damage.
    pub replicas: &'a mut Replicas,
    pub response_memory: &'a mut ResponseMemory,
    pub clients: Clients<'a>,
}

/// Whether the error would only recur if the client retried immediately.
pub(super) fn is_unknown(code: ErrorCode) -> bool {
    use ErrorCode as Code;
    matches!(
        code,
        Code::UNKNOWN_TOPIC_OR_PARTITION
            | Code::UNKNOWN_TOPIC_ID
            | Code::TOPIC_AUTHORIZATION_FAILED
    )
}
