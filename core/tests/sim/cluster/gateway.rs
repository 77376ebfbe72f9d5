//! One gateway of a simulated site: a complete node, its disk, and the identity it presents to
//! peers.

use crate::cluster::plan::{Bug, Plan};
use crate::disk::{Disk, Started};
use crate::faults::Faults;
use crate::flash::{Flash, Tear};
use std::collections::BTreeMap;
use weir_core::metadata::controller::Healing;
use weir_core::node::{Input, Node, Output, Phase, Release, Settings};
use weir_core::peer::handshake::Hello;
use weir_core::peer::{VERSION, VERSION_MIN};
use weir_core::quorum::Directory;
use weir_log::{FLUSH_WINDOW, MaintenanceSettings, Start};
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, NodeId, Time, WallTime};

/// The way in which a gateway's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Written data survives.
    Kill,
    /// Unflushed data may be lost.
    Cut,
    /// The entire store is lost.
    Wipe,
}

/// The time for which all gateways must support a feature level before it is used.
const SETTLE: Nanos = Nanos(1_000_000_000);

/// `cluster.replace_after`, which is longer than any single fault.
pub const REPLACE_AFTER_MS: u64 = 12_000;

pub struct Gateway {
    pub id: NodeId,
    pub disk: Disk,
    /// The size of its log, if it is formatted at the next start.
    pub slots: u32,
    /// A copy of the store from an earlier boot.
    image: Option<Flash>,
    /// Whether the store has been formatted, so that it can no longer be empty.
    pub formatted: bool,
    pub node: Option<Node>,
    /// The number of boots.
    pub boot: u32,
    pub serves: bool,
    /// Whether it was asked to stop.
    pub stopping: bool,
    /// Whether the process is frozen, so that no input reaches it.
    pub paused: bool,
    pub tick_at: Option<Time>,
    /// The error of its wall clock.
    pub skew_ms: i64,
    /// The newest version of the peer protocol that it speaks, and the level of its release.
    pub version: u16,
    /// Whether it has been downgraded to an older release.
    pub went_back: bool,
    /// The hello that it sends on new connections.
    pub hello: Option<Hello>,
    /// Whether it is configured without a site, and whether it is not there at all.
    pub is_single: bool,
    pub is_absent: bool,
}

pub fn node_id(index: usize) -> NodeId {
    NodeId(index as i32 + 1)
}

impl Gateway {
    pub fn new(index: usize, plan: &Plan) -> Gateway {
        Gateway {
            id: node_id(index),
            disk: Disk::new(Flash::default(), Faults::default()),
            slots: plan.store.geometry().1,
            image: None,
            formatted: false,
            node: None,
            boot: 0,
            serves: false,
            stopping: false,
            paused: false,
            tick_at: None,
            skew_ms: 0,
            version: if plan.upgrade { VERSION_MIN } else { VERSION },
            went_back: false,
            hello: None,
            is_single: false,
            is_absent: false,
        }
    }

    /// The id of its store, once it has read it.
    pub fn directory(&self) -> Option<Directory> {
        self.hello.as_ref().map(|hello| Directory(hello.directory))
    }

    pub fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Whether it needs a restart.
    pub fn is_ill(&self) -> bool {
        let phase = self.node.as_ref().map(|node| node.status().phase);
        self.stopping || phase == Some(Phase::Fenced)
    }

    /// Starts the process on the disk's current contents.
    pub fn start(&mut self, now: Time, plan: &Plan, index: usize, rng: &mut Rng) {
        self.boot += 1;
        if plan.bug == Bug::OldImage && self.disk.flash.len() > 0 {
            let now = self.disk.flash.clone();
            if let Some(before) = self.image.replace(now) {
                self.disk.flash = before;
            }
        }
        let (slot_bytes, slots) = (plan.store.slot_bytes, self.slots);
        let start = match self.disk.flash.len() {
            0 => Start::Format { store: rng.uuid(), slot_bytes, slots },
            _ => Start::Recover,
        };
        let replace_after = Nanos::from_ms(REPLACE_AFTER_MS);
        let keeps_until_full = plan.keeps_until_full;
        let copy_rate = if keeps_until_full { 512 << 10 } else { 64 << 10 };
        let settings = Settings {
            node: self.id,
            rack: None,
            advertised_host: format!("gw{}", self.id.0),
            advertised_port: 9092,
            advertised_tls: None,
            start,
            medium_bytes: self.disk.flash.len(),
            flush_cap: plan.store.flush_cap,
            flush_window: FLUSH_WINDOW,
            flush_interval: weir_core::node::FLUSH_INTERVAL,
            upkeep: MaintenanceSettings { keeps_until_full, ..Default::default() },
            checkpoint_bytes: plan.store.checkpoint_bytes(),
            tail_cache_bytes: plan.store.tail_cache_bytes,
            footer_cache_bytes: plan.store.footer_cache_bytes,
            index_runs_max: plan.store.index_runs_max,
            topic_defaults: BTreeMap::new(),
            num_partitions: 2,
            default_replication_factor: None,
            auto_create_topics: false,
            voters: (0..if self.is_single { 0 } else { plan.voters }).map(node_id).collect(),
            healing: Healing { is_enabled: Some(plan.heals), replace_after, copy_rate },
            holds_partitions: plan.holds_partitions(index),
            peer_address: (format!("gw{}", self.id.0), 9093),
            release: Release { level: self.version, raise_delay: SETTLE, is_on_trial: false },
            local_access: Default::default(),
            nonces: Default::default(),
            replica_limits: plan.replica_limits(),
            history: Default::default(),
            unguarded: plan.bug.unguarded(),
            seed: match plan.bug {
                Bug::SameIncarnation => index as u64 + 1,
                _ => rng.next_u64(),
            },
        };
        self.node = Some(Node::new(now, settings));
    }

    /// Ends the process.
    pub fn end(&mut self, rng: &mut Rng, end: End) {
        self.node = None;
        (self.serves, self.stopping, self.paused) = (false, false, false);
        (self.tick_at, self.hello) = (None, None);
        // Disk faults during recovery are covered by the single-gateway simulations.
        self.disk.faults = Faults::default();
        match end {
            End::Kill => self.disk.kill(),
            End::Cut => {
                let tear = Tear::random(rng, self.disk.flash.pending_sectors());
                self.disk.cut(rng, tear);
            }
            End::Wipe => {
                self.disk.kill();
                self.empty();
            }
        }
    }

    /// The next start formats the store.
    pub fn empty(&mut self) {
        self.disk.flash = Flash::default();
        self.formatted = false;
    }

    pub fn handle(&mut self, now: Time, input: Input) {
        if let Some(node) = &mut self.node {
            node.handle(now, input);
        }
    }

    /// Returns all of the node's outputs, and its next deadline.
    pub fn outputs(&mut self, now: Time) -> (Vec<Output>, Option<Time>) {
        let Some(node) = &mut self.node else { return (Vec::new(), None) };
        let outputs = std::iter::from_fn(|| node.poll(now)).collect();
        (outputs, node.deadline())
    }

    pub fn tell_time(&mut self, now: Time, wall: WallTime) {
        // A clock that has jumped does not count as synchronised by NTP.
        let (said, trusted) = (WallTime(wall.0 + self.skew_ms), self.skew_ms == 0);
        self.handle(now, Input::WallClock { now: said, trusted });
    }

    pub fn submit(&mut self, io: weir_log::Io, rng: &mut Rng) -> Option<Started> {
        self.disk.submit(io, rng)
    }
}
