//! The connection to the node in the same process.

use crate::{FollowerKind, Roster, TrueTime};
use async_channel::{Receiver, Sender};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Instant;
use weir_net::SafeMode;
use weir_net::budget::Budget;
use weir_protocol::holds::Holds;
use weir_protocol::holds::Outlook;
use weir_protocol::local::Standing;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// A gateway of a site stores publishes with this producer epoch or a higher one. Gateways with an
/// earlier release begin at 0, and write no entries for theirs.
pub const LOGGING_EPOCH: i16 = 0x4000;

/// The epochs above it are divided into slots, so that a batch of publishes shows which gateway has
/// received them without taking any more bytes. A gateway that shares its slot, or has used up the
/// epochs in it, is taken for another one. Only silence alarms depend on that.
const SLOTS: i32 = 15;
const EPOCHS_PER_SLOT: i16 = 512;

/// A connection to the local node, or to a peer whose socket another thread serves. Requests have
/// no size prefix; responses have one, as [`Frame`] describes. Dropping it closes the connection.
#[derive(Debug)]
pub struct MemoryConnection {
    pub requests: Sender<Bytes>,
    pub replies: Receiver<Frame>,
}

/// The node's estimate for the unsent records of each route, by name.
#[derive(Debug)]
pub struct Outlooks {
    pub at: Instant,
    pub routes: BTreeMap<String, Outlook>,
}

/// A gateway's view of its site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteView {
    pub standing: Standing,
    /// The time since which the standing is [`Standing::CutOff`].
    pub cut_off_at: Option<Instant>,
    /// The number of times that it became so. A short cut can fall between two checks.
    pub cuts: u32,
    /// A reading of the site's clock, in milliseconds since 1970, and when it was taken. That clock
    /// is the median of the gateways' clocks. `None` if this gateway's own clock agrees with it.
    pub time: Option<(Instant, i64)>,
    /// The difference between the fastest and the slowest clock of the site.
    pub clock_spread_ms: i64,
    /// Changes whenever the node's metadata does, so that nobody has to poll it with requests.
    pub metadata_index: u64,
}

impl SiteView {
    pub fn set_standing(&mut self, standing: Standing, now: Instant) {
        let is_cut_off = standing == Standing::CutOff;
        self.cuts = self.cuts.wrapping_add(u32::from(is_cut_off && self.cut_off_at.is_none()));
        self.cut_off_at = is_cut_off.then(|| self.cut_off_at.unwrap_or(now));
        self.standing = standing;
    }
}

/// Opens connections to the node in this process, and through it to the other gateways.
pub trait LocalNode: Send + Sync {
    fn connect(&self) -> MemoryConnection;

    /// Connects to another gateway, whose Kafka listener is at `kafka` (`host:port`). A failure to
    /// connect appears as a closed connection.
    fn connect_to(&self, node: NodeId, kafka: String) -> MemoryConnection;

    /// The node's id. Requests for this node use an in-memory connection.
    fn node(&self) -> NodeId;

    /// Whether the node runs without a listener for peers, so that no other gateway can join it.
    fn is_standalone(&self) -> bool;

    /// Tells the node which records retention must spare, without waiting for it. Mirrors get the
    /// node's response to an earlier call, if there is a new one.
    fn hold(&self, _kind: FollowerKind, _holds: Holds) -> Option<Outlooks> {
        None
    }

    /// Whether this gateway's storage accepts no writes at all. It may become writable again.
    fn is_read_only(&self) -> bool {
        false
    }

    fn site(&self) -> SiteView {
        SiteView { standing: Standing::InSite, ..SiteView::default() }
    }

    /// The memory that the features beside the broker share.
    fn budget(&self) -> Budget {
        Budget::unlimited()
    }

    fn safe_mode(&self) -> SafeMode {
        SafeMode::default()
    }

    fn roster(&self) -> Roster {
        Roster::default()
    }

    fn true_time(&self) -> TrueTime {
        TrueTime::default()
    }
}

/// The slot of a gateway's producer epochs, from 1 to 15.
pub fn gateway_slot(node: i32) -> u8 {
    node.rem_euclid(SLOTS) as u8 + 1
}

/// The first epoch with which a gateway of a site stores publishes.
pub fn site_epoch(node: NodeId) -> i16 {
    LOGGING_EPOCH + i16::from(gateway_slot(node.0)) * EPOCHS_PER_SLOT
}

/// Reverses [`site_epoch`]. Returns 0 for the epoch of a single gateway or an earlier release.
pub fn slot_of_epoch(epoch: i16) -> u8 {
    let slot = epoch.saturating_sub(LOGGING_EPOCH) / EPOCHS_PER_SLOT;
    if (1..=SLOTS).contains(&slot.into()) { slot as u8 } else { 0 }
}
