//! This gateway's role in its site: a member of the metadata quorum, and the controller while it
//! leads the quorum.
//!
//! A standalone gateway is a site with one voter, and runs the same code.
//!
//! | event | result |
//! |---|---|
//! | the internal partitions have been read | the quorum starts from them |
//! | the quorum persists something | it is appended; the quorum is notified when it is durable |
//! | an entry is committed | its records are applied to the image; the requester is answered |
//! | this gateway becomes leader | it processes `changes` in order, and gateways register |
//! | it loses leadership | the connections of waiting clients are closed |
//! | its own registration and those of all voters are applied | it starts serving |

mod card;
mod controller_requests;
mod enforced_access;
mod features;
mod forward;
mod healing;
mod join;
mod lease;
mod leave;
mod level;
mod members;
mod peers;
mod quorum_store;
mod recover;
mod renumber;
mod rewrite;
mod rollback;
mod status;
mod stored_image;
mod successor;
mod timers;
mod unused;

use super::changes::Change;
use super::{Node, Output};
use crate::metadata::controller::Controller;
use crate::metadata::{self, Broker, Image, Record};
use crate::peer::Message;
use crate::peer::handshake::Hello;
use crate::quorum::{self, Directory, Formation, Position, Quorum};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_log::Log;
use weir_protocol::limits::QUORUM_PAYLOAD_BYTES_MAX;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{NodeId, PartitionNumber, Time, TopicId};

pub use enforced_access::{AccessCopy, AccessState};
pub(super) use forward::{is_for_controller, level_for, to_peer};
pub use level::Release;
pub(super) use level::{
    ACCESS_LEVEL, GROUPS_LEVEL, HISTORY_LEVEL, PACKS_LEVEL, RANGES_LEVEL, SHARES_LEVEL,
    STREAMS_LEVEL, TOOLS_LEVEL, TRANSACTIONS_LEVEL, TRANSACTIONS_V2_LEVEL,
};
pub(super) use members::VoterChange;
pub(super) use quorum_store::{PARTITIONS, Replayed};
pub use recover::{Copy, Survey, recover, survey};
pub use renumber::renumber;
pub use rollback::History;
pub use status::SiteStatus;
pub use unused::is_unused;

/// The metadata log is replaced by a snapshot once it is this many times the snapshot's size, but
/// never while it is below the floor. Replaying such a short log at startup is too cheap to justify
/// the flash wear.
const SNAPSHOT_RATIO: u64 = 4;
const SNAPSHOT_FLOOR_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct SiteMembership {
    node: NodeId,
    /// The quorum's records, collected during replay.
    pub found: Replayed,
    access: enforced_access::EnforcedAccess,
    /// The copy from an earlier run, until the log has been replayed.
    access_copy: Option<AccessCopy>,
    /// Whether damage has left users or ACLs without an administrator, and there is no copy.
    lost_administrator: bool,
    quorum_store: quorum_store::QuorumStore,
    quorum: Option<Quorum>,
    /// The node's image, while `stored_image` has replaced it with a temporary one.
    committed_image: Option<Box<Image>>,
    /// Present while this gateway leads the quorum.
    pub controller: Option<Controller>,
    /// The index of the last entry applied to the image.
    pub applied: u64,
    /// The size of the metadata log, in bytes, above which a snapshot is considered.
    snapshot_above: u64,
    /// The connected peers.
    peers: SmallMap<NodeId, Hello>,
    /// The time of the last message from each peer.
    last_seen: SmallMap<NodeId, Time>,
    /// The time from which this gateway's `lease` counts.
    in_touch: Time,
    /// The latest time at which this gateway stops, once it is shutting down.
    leave_by: Option<Time>,
    requests: controller_requests::ControllerRequests,
    forwarded: forward::Forwarded,
    successors: successor::Successors,
    membership: members::Membership,
    level: level::Level,
    pub card: card::Card,
    /// The time at which the controller next compares the site with its goal.
    next_healing: Time,
    /// The request waiting for a voter change, if any. Changes happen one at a time.
    pub voter_change: Option<VoterChange>,
    /// The last known controller.
    controller_before: Option<NodeId>,
    /// The time at which startup stops waiting for the other gateways.
    serve_by: Option<Time>,
    rollback: rollback::Rollback,
    /// A random id for this run of the gateway.
    incarnation: [u8; 16],
}

impl SiteMembership {
    pub fn new(node: NodeId, incarnation: [u8; 16]) -> SiteMembership {
        let requests = controller_requests::ControllerRequests::new(incarnation);
        SiteMembership {
            node,
            incarnation,
            requests,
            snapshot_above: SNAPSHOT_FLOOR_BYTES,
            ..SiteMembership::default()
        }
    }

    /// Whether the quorum has a member other than this gateway.
    pub fn has_other_members(&self) -> bool {
        self.quorum().is_some_and(|it| it.members().all().any(|member| member.node != self.node))
    }

    pub fn leads(&self) -> bool {
        self.controller.is_some()
    }

    /// Whether this gateway must send heartbeats. The controller's own gateway needs none once it
    /// is registered.
    fn needs_heartbeats(&self, image: &Image) -> bool {
        let joined = |own: &Broker| own.incarnation == self.incarnation && !own.fenced;
        let needless = self.leads() && !self.requests.stopping;
        self.quorum.is_some() && !(needless && image.broker(self.node).is_some_and(joined))
    }

    pub fn quorum(&self) -> Option<&Quorum> {
        self.quorum.as_ref()
    }

    pub fn quorum_mut(&mut self) -> Option<&mut Quorum> {
        self.quorum.as_mut()
    }

    /// Returns the controller's node id, if it is known.
    pub fn controller_id(&self) -> Option<NodeId> {
        self.quorum.as_ref().and_then(Quorum::leader)
    }

    /// Proposes records to the quorum. They take effect when they are committed.
    pub fn propose(&mut self, now: Time, records: &[Record]) -> Option<Position> {
        let proposed = self.quorum.as_mut()?.propose(now, payload(records));
        proposed.inspect_err(|why| log::error!("the metadata quorum refused a change: {why}")).ok()
    }
}

/// Whether the records fit in one proposal.
pub(super) fn fits(records: &[Record]) -> bool {
    payload(records).len() <= QUORUM_PAYLOAD_BYTES_MAX
}

/// Encodes records as the payload of a log entry.
fn payload(records: &[Record]) -> Bytes {
    let bytes = postcard::to_allocvec(records).expect("a record has no type that postcard lacks");
    Bytes::from(bytes)
}

/// Decodes the records of an entry, or returns `None` if this release cannot read them. An entry of
/// term 0 holds a single record.
fn records(position: Position, payload: &[u8]) -> Option<Vec<Record>> {
    let decoded = match position.term {
        0 if payload.is_empty() => Ok(Vec::new()),
        0 => postcard::from_bytes(payload).map(|record| Vec::from([record])),
        _ => postcard::from_bytes(payload),
    };
    decoded.ok()
}

impl Node {
    /// Starts the quorum once its stored state has been replayed.
    pub(super) fn start_quorum(&mut self, now: Time) {
        let me = self.settings.node;
        let directory = Directory(self.log.store());
        let found = core::mem::take(&mut self.site.found);
        self.start.metadata_damaged |= found.damaged;
        let view = self.log.partition(PartitionNumber::METADATA);
        let ends = view.map(|view| (view.log_start, view.durable_end)).unwrap_or_default();
        let mut voters = self.settings.voters.clone();
        if voters.is_empty() {
            voters.push(me);
        }
        let alone = (voters == [me]).then(|| Formation::alone(me, directory));
        let is_alone = alone.is_some();
        let mut store = found.into_store(directory, ends, alone);
        self.read_access(&store, is_alone);
        self.detect_rollback(&mut store, is_alone);
        let settings = quorum::Settings::new(me, voters, self.rng.next_u64());
        match Quorum::start(now, settings, store) {
            Ok(mut quorum) => {
                self.site.peers.keys().for_each(|node| quorum.set_connected(*node, true));
                self.site.quorum = Some(quorum);
            }
            Err(error) => log::error!("this gateway cannot join the metadata quorum: {error}"),
        }
        self.publish_peers();
        self.poll_quorum(now);
    }

    /// Performs the quorum's outputs.
    pub(super) fn poll_quorum(&mut self, now: Time) {
        while let Some(output) = self.site.quorum.as_mut().and_then(Quorum::poll) {
            match output {
                quorum::Output::Persist { token, what } => {
                    self.site.quorum_store.wall_ms = self.clock.wall_ms(now);
                    let log = &mut self.log;
                    let persisted = self.site.quorum_store.persist(now, log, token, &what);
                    if let Some(error) = persisted.err().filter(|_| !self.is_read_only()) {
                        log::error!("cannot write the metadata log: {error}");
                    }
                }
                quorum::Output::Send { to, message } => {
                    let bytes = postcard::to_allocvec(&message);
                    let bytes = bytes.expect("a message has no type that postcard lacks");
                    self.send_to_peer(to, Message::Quorum(bytes.into()));
                }
                quorum::Output::Members { position, members } => {
                    self.on_members(position.index, &members);
                }
                quorum::Output::Restore(snapshot) => {
                    let position = Position { term: 1, ..snapshot.position };
                    let Some(records) = self.decode_entry(position, &snapshot.payload) else {
                        continue;
                    };
                    let empty = Image::new(self.image.own_defaults().clone());
                    let before = core::mem::replace(&mut self.image, empty);
                    for record in records {
                        self.image.apply(&record, snapshot.position.index);
                    }
                    self.site.applied = snapshot.position.index;
                    self.follow_snapshot(now, &before);
                }
                quorum::Output::Committed { position, payload } => {
                    self.on_committed(now, position, &payload);
                }
                quorum::Output::Leads { term } => self.on_leads(now, term),
                quorum::Output::Lost => self.on_lost(now),
                quorum::Output::Stopped(error) => {
                    log::error!("this gateway has left the metadata quorum: {error}");
                }
            }
        }
        self.follow_controller(now);
    }

    /// Handles a change of controller. Requests to the previous one are lost.
    fn follow_controller(&mut self, now: Time) {
        let controller = self.site.controller_id();
        if controller == self.site.controller_before {
            return;
        }
        self.site.controller_before = controller;
        self.fail_controller_requests(now, |requested| Some(requested) != controller);
        self.site.requests.expedite_heartbeat();
        self.forward_parked(now);
    }

    pub(super) fn on_quorum_durable(&mut self, now: Time) {
        if self.site.committed_image.is_some() {
            return;
        }
        if let Some(token) = self.site.quorum_store.durable(now, &mut self.log)
            && let Some(quorum) = &mut self.site.quorum
        {
            quorum.durable(now, token);
        }
        self.poll_quorum(now);
    }

    fn on_committed(&mut self, now: Time, position: Position, payload: &Bytes) {
        let Some(records) = self.decode_entry(position, payload) else { return };
        let mut deleted = Vec::new();
        for record in &records {
            if let Record::TopicDeleted { id } = record {
                deleted.extend(self.image.topic_by_id(*id).cloned());
            }
            self.note_unclean_election(record);
            self.image.apply(record, position.index);
        }
        self.site.applied = position.index;
        self.follow_image(now, &records, &deleted);
        self.on_applied(now, position);
        self.after_applied(now, position.index);
        self.release_metadata_requests(now);
        self.take_snapshot();
    }

    /// Updates the rest of the node for newly applied records. Each affected topic and partition is
    /// updated once, however many of the entry's records concern it.
    fn follow_image(&mut self, now: Time, records: &[Record], deleted: &[metadata::Topic]) {
        let mut gateways = false;
        let (mut topics, mut partitions) = (BTreeSet::new(), BTreeSet::new());
        for record in records {
            match record {
                Record::Broker { .. }
                | Record::BrokerState { .. }
                | Record::BrokerRemoved { .. } => gateways = true,
                Record::BrokerConfig { name, .. } => {
                    gateways |=
                        [metadata::marks::STRAIN, metadata::marks::SHORT].contains(&&**name);
                }
                Record::Partitions { topic, .. } | Record::TopicConfig { topic, .. } => {
                    topics.insert(*topic);
                }
                Record::Partition { topic, index, .. } => {
                    partitions.insert((*topic, *index));
                }
                Record::TopicDefault { .. } => {
                    topics.extend(self.image.topics().map(|topic| topic.id));
                }
                Record::Level { .. } => self.publish_peers(),
                _ => {}
            }
        }
        for topic in &topics {
            self.configure_topic(now, *topic);
        }
        for (topic, index) in partitions.into_iter().filter(|(topic, _)| !topics.contains(topic)) {
            let topic = self.image.topic_by_id(topic);
            if let Some(number) = topic.and_then(|topic| topic.partition(index)) {
                self.follow_partition(now, number);
            }
        }
        if gateways {
            self.follow_gateways(now);
        }
        if !deleted.is_empty() {
            self.on_topics_deleted(now, deleted);
        }
        self.set_throttles(now);
    }

    pub(super) fn configure_all_topics(&mut self, now: Time) {
        let topics: Vec<TopicId> = self.image.topics().map(|topic| topic.id).collect();
        for topic in topics {
            self.configure_topic(now, topic);
        }
    }

    fn follow_gateways(&mut self, now: Time) {
        let own = self.image.broker(self.settings.node);
        if own.is_some_and(|own| own.incarnation == self.site.incarnation && own.fenced) {
            self.site.requests.expedite_heartbeat();
        }
        self.try_join(now);
        self.on_brokers_changed(now);
        self.repair(now);
        self.publish_peers();
    }

    /// Updates the rest of the node after a snapshot has replaced the image.
    fn follow_snapshot(&mut self, now: Time, before: &Image) {
        let gone = |topic: &&metadata::Topic| self.image.topic_by_id(topic.id).is_none();
        let deleted: Vec<metadata::Topic> = before.topics().filter(gone).cloned().collect();
        self.configure_all_topics(now);
        self.follow_gateways(now);
        if !deleted.is_empty() {
            self.on_topics_deleted(now, &deleted);
        }
        self.set_throttles(now);
    }

    /// Tells the driver which peers to connect to.
    fn publish_peers(&mut self) {
        let me = self.settings.node;
        let others = self.image.brokers().filter(|broker| broker.node != me);
        let mut addresses = BTreeMap::new();
        addresses.extend(others.map(|broker| (broker.node, broker.peer.clone())));
        let cluster = self.image.cluster_id().map(|id| id.0);
        let (directory, incarnation) = (self.log.store(), self.site.incarnation);
        let level = self.level();
        self.outputs.push_back(Output::Peers { addresses, cluster, directory, incarnation, level });
    }

    /// Makes this gateway the controller.
    fn on_leads(&mut self, now: Time, term: u64) {
        log::debug!("this gateway is now the controller (term {term})");
        let mut settings = metadata::controller::Settings::new(self.settings.node);
        settings.waits_in_doubt = !self.settings.unguarded.leaves_one_by_one;
        let mut controller = Controller::new(now, settings, &self.image);
        for (node, last_seen) in &self.site.last_seen {
            controller.heard_before(now, *node, *last_seen);
        }
        self.site.controller = Some(controller);
        // Requests may have queued up since the election. They go after the repairs: this gateway's
        // registration would otherwise make it enforce the damaged users and ACLs.
        let is_damaged = self.start.metadata_damaged;
        let waiting = is_damaged.then(|| core::mem::take(&mut self.changes.queue));
        let quorum = self.site.quorum.as_ref();
        let formed = quorum.and_then(|quorum| quorum.status(now).cluster);
        if let Some(cluster) = formed.filter(|_| self.image.cluster_id().is_none()) {
            self.change(now, Change::Record(Record::Cluster { id: TopicId(cluster.0) }));
        }
        self.announce_rollback(now);
        if let Some(waiting) = waiting {
            // Partition numbers that the damaged records assigned must not be reused.
            let numbers = self.log.partitions().map(|(number, _)| number);
            let highest = numbers.filter(|it| !it.is_reserved() && !it.is_local()).max();
            let number = highest.map_or(0, |number| number.0).saturating_add(1);
            self.change(now, Change::Record(Record::NextPartition { number }));
            self.repair_access(now);
            self.changes.queue.extend(waiting);
        }
        self.next_change(now);
        self.site.requests.expedite_heartbeat();
        self.forward_parked(now);
    }

    fn on_lost(&mut self, now: Time) {
        self.site.controller = None;
        self.forget_proposed_level();
        self.on_deposed(now);
        // A controller that removed itself as a voter has thereby completed its change, which is
        // answered when its entry is applied.
        let members = self.site.quorum.as_ref().map(Quorum::members);
        let failed =
            self.site.voter_change.take_if(|it| !members.is_some_and(|all| it.is_complete(all)));
        let callers = core::mem::take(&mut self.changes).abandon();
        for caller in callers.into_iter().chain(failed.map(|it| it.caller)) {
            self.close(caller);
        }
    }

    /// Gives the quorum a snapshot of the image if the metadata log has grown to several times its
    /// size.
    fn take_snapshot(&mut self) {
        let view = self.log.partition(PartitionNumber::METADATA);
        let log_bytes = view.map_or(0, |view| view.bytes);
        if log_bytes <= self.site.snapshot_above || self.site.quorum_store.is_writing_snapshot() {
            return;
        }
        let Some(quorum) = &mut self.site.quorum else { return };
        let image = payload(&self.image.snapshot());
        self.site.snapshot_above = (SNAPSHOT_RATIO * image.len() as u64).max(SNAPSHOT_FLOOR_BYTES);
        if log_bytes > self.site.snapshot_above {
            quorum.snapshot_taken(self.site.applied, image);
        }
    }
}

pub(super) fn configure_partitions(log: &mut Log, policy: weir_log::Policy) {
    for partition in PARTITIONS {
        log.set_partition(partition, policy);
    }
}
