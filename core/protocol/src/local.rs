//! The local store: partitions that one gateway keeps for itself while it is cut off from its site.
//!
//! They are not in the metadata, so they need no controller. Only the gateway's MQTT broker reaches
//! them, with the client id [`CLIENT_ID`], as the partitions of [`TOPIC`].

use crate::types::PartitionNumber;

/// Requests with this client id are served from the gateway's own log, whoever leads a partition.
pub const CLIENT_ID: &str = "weir-mqtt-local";

pub const TOPIC: &str = "__mqtt_local";

/// The continuation of the site's delivery log.
pub const LOG: i32 = 0;
/// The continuation of the site's retained messages.
pub const RETAINED: i32 = 1;
/// The records of all users' topics.
pub const RECORDS: i32 = 2;
pub const SESSIONS: i32 = 3;
/// The state of the current or last cut.
pub const STATE: i32 = 4;

/// The site's topics without which a gateway cannot serve its devices. It also needs the topic of
/// its sessions, whose name is this prefix and its node id.
pub const SITE_TOPICS: [&str; 3] = [crate::types::MQTT_DELIVERY, RETAINED_TOPIC, GATEWAYS_TOPIC];
pub const RETAINED_TOPIC: &str = "__mqtt_retained";
pub const GATEWAYS_TOPIC: &str = "__mqtt_gateways";
pub const SESSIONS_PREFIX: &str = "__mqtt_sessions-";

const FIRST_NUMBER: u32 = u32::MAX - 16;

/// A gateway's connection with its site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It is reading its log, or waits for its site and cannot serve without it.
    #[default]
    Starting,
    /// It is in touch with the controller. A standalone gateway that has started always is.
    InSite,
    /// It knows its site's users and topics, but no controller is reachable, or the
    /// [`SITE_TOPICS`] accept no records.
    CutOff,
}

/// The number in the log of one of the partitions above.
pub fn number(index: i32) -> Option<PartitionNumber> {
    (LOG..=STATE).contains(&index).then(|| PartitionNumber(FIRST_NUMBER + index as u32))
}

impl PartitionNumber {
    /// Whether this is a partition of the local store.
    pub fn is_local(self) -> bool {
        (FIRST_NUMBER..=FIRST_NUMBER + STATE as u32).contains(&self.0)
    }
}
