//! The clients of a site, which discover gateways as Kafka clients do.
//!
//! A client requests metadata from any gateway, and connects to the leaders and its group's
//! coordinator. It refreshes the metadata when a response says that it has the wrong gateway, a
//! connection closes, or a request times out.

use super::deletions::deleted_records;
use super::plan::Plan;
use super::run::{Cluster, Event, GatewayInput};
use crate::admin::Admin;
use crate::checks::{Verdict, Violation};
use crate::client::{Call, Client, Destination, Leaders, Role, Shared, Target, read, unframed};
use crate::consumer::Consumer;
use crate::node_audit::Audited;
use crate::producer::Producer;
use crate::transactor::{LEDGER, Transactor};
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_core::node::ReplicaRole;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::{ConnId, Nanos, NodeId, Time};
use weir_protocol::wire::encode_request;
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::metadata::MetadataRequest;

/// The permanent topics, with their partition counts.
pub const TOPICS: [(&str, i32); 2] = [("line", 1), ("plant", 3)];
const METADATA_VERSION: i16 = 9;
/// The clients' request timeout.
const TIMEOUT: Nanos = Nanos(5_000_000_000);

/// A connection of a client to a gateway.
pub struct Link {
    pub client: usize,
    pub gateway: usize,
    /// The boot of the gateway that it is connected to.
    boot: u32,
    to_node: Time,
    to_client: Time,
}

/// A client and its view of the site.
pub struct SiteClient {
    client: Client,
    conns: BTreeMap<usize, ConnId>,
    coordinator: Option<NodeId>,
    /// Set if it must refresh its metadata, to the earliest time for that.
    lost: Option<Time>,
    /// The time since which it has been waiting for a response.
    since: Time,
    looking: Option<ConnId>,
}

pub struct Crowd {
    pub shared: Shared,
    site_clients: Vec<SiteClient>,
    pub links: BTreeMap<ConnId, Link>,
    next_conn: u64,
    /// Whether an audit is running, which pauses the clients.
    pub paused: bool,
    /// The responses to the audit.
    pub heard: BTreeMap<ConnId, Vec<Bytes>>,
}

pub fn targets() -> Vec<Target> {
    let each =
        TOPICS.iter().flat_map(|(name, count)| (0..*count).map(|index| (name.to_string(), index)));
    each.collect()
}

fn roles(rng: &mut Rng, plan: &Plan) -> Vec<Role> {
    let targets = targets();
    let mut fixed: Vec<(String, i32)> =
        TOPICS.iter().map(|(name, count)| (name.to_string(), *count)).collect();
    fixed.extend((plan.store.transactors > 0).then(|| (LEDGER.into(), 1)));
    let mut admin = Admin::new(fixed, targets.clone(), rng.percent(40), plan.deletes);
    admin.replication_factor = if plan.heals { -1 } else { plan.replication_factor() };
    admin.configs = vec![("min.insync.replicas", plan.min_insync.to_string())];
    let mut roles = vec![Role::Admin(admin)];
    for _ in 0..plan.producers {
        let target = targets[rng.below(targets.len() as u64) as usize].clone();
        let (idempotent, gives_up) = (rng.percent(75), rng.percent(20));
        roles.push(Role::Producer(Producer::new(target, -1, idempotent, gives_up)));
    }
    for _ in 0..plan.readers {
        roles.push(Role::Consumer(Consumer::alone(targets.clone())));
    }
    let transactor = |index| Transactor::new(index, plan.store.coordinated);
    roles.extend((0..plan.store.transactors).map(transactor).map(Role::Transactor));
    if plan.groups {
        for _ in 0..1 + rng.below(3) {
            roles.push(Role::Consumer(Consumer::new("dashboards", targets.clone())));
        }
    }
    roles
}

impl Crowd {
    pub fn new(rng: &mut Rng, plan: &Plan) -> Crowd {
        let site_client = |role| SiteClient {
            client: Client::new(role),
            conns: BTreeMap::new(),
            coordinator: None,
            lost: Some(Time::ZERO),
            since: Time::ZERO,
            looking: None,
        };
        Crowd {
            shared: Shared { value_bytes_max: plan.store.value_bytes_max, ..Shared::default() },
            site_clients: roles(rng, plan).into_iter().map(site_client).collect(),
            links: BTreeMap::new(),
            next_conn: 1,
            paused: false,
            heard: BTreeMap::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.site_clients.len()
    }

    /// The number of acknowledged batches.
    pub fn acknowledged(&self) -> usize {
        self.shared.histories.values().map(|history| history.acked.len()).sum()
    }

    pub fn connected(&self, gateway: usize) -> Vec<ConnId> {
        let links = self.links.iter().filter(|(_, link)| link.gateway == gateway);
        links.map(|(conn, _)| *conn).collect()
    }

    pub fn is_connected(&self, conn: ConnId, boot: u32) -> bool {
        self.links.get(&conn).is_some_and(|link| link.boot == boot)
    }

    pub fn to_client(&self, conn: ConnId, now: Time) -> Time {
        self.links.get(&conn).map_or(now, |link| link.to_client)
    }

    pub fn connect(&mut self, client: usize, gateway: usize, boot: u32) -> ConnId {
        let conn = ConnId(self.next_conn);
        self.next_conn += 1;
        let (to_node, to_client) = (Time::ZERO, Time::ZERO);
        self.links.insert(conn, Link { client, gateway, boot, to_node, to_client });
        conn
    }
}

/// The pseudo client that owns the connections of the audit and of operators.
pub const AUDIT: usize = usize::MAX;
/// The number of attempts that the audit makes to find a partition's leader.
const LOOKS_MAX: u32 = 300;

impl Audited for Cluster {
    fn shared(&mut self) -> &mut Shared {
        &mut self.crowd.shared
    }

    fn rng(&mut self) -> &mut Rng {
        &mut self.world.rng
    }

    fn ask(&mut self, of: Option<&Target>, frame: Bytes) -> Result<Option<Bytes>, Violation> {
        for _ in 0..LOOKS_MAX {
            if let Some(gateway) = self.leader_of(of) {
                let conn = self.crowd.connect(AUDIT, gateway, self.gateways[gateway].boot);
                self.send(conn, frame.clone());
                while self.crowd.links.contains_key(&conn) {
                    if let Some(frame) = self.crowd.heard.remove(&conn) {
                        self.crowd.links.remove(&conn);
                        return Ok(frame.into_iter().next());
                    }
                    self.step()?;
                }
            }
            self.pass(Nanos::from_ms(100))?;
        }
        let what = format!("nobody answers for {of:?}");
        Err(Violation { checker: "Converges", what })
    }
}

impl Cluster {
    /// The leader of a partition or, without a target, the first gateway that serves.
    pub fn leader_of(&self, target: Option<&Target>) -> Option<usize> {
        let Some((name, partition)) = target else {
            let serves =
                |index: &usize| self.gateways[*index].serves && self.plan.holds_partitions(*index);
            return (0..self.gateways.len()).find(serves);
        };
        let epoch = |index: &usize| {
            let node = self.gateways[*index].node.as_ref()?;
            let topics = node.status().topics;
            let topic = topics.iter().find(|topic| topic.name == *name)?;
            let number = topic.partitions.get(*partition as usize)?.number;
            let replicas = node.replicas_status();
            let leads = replicas.iter().find(|it| it.number == number)?;
            (leads.role == ReplicaRole::Leads).then_some(leads.epoch)
        };
        (0..self.gateways.len()).filter(|index| epoch(index).is_some()).max_by_key(epoch)
    }
}

impl SiteClient {
    fn gateway_for(&self, destination: &Destination, any: usize) -> Option<usize> {
        let node = match destination {
            Destination::Anywhere => return Some(self.conns.keys().next().copied().unwrap_or(any)),
            Destination::ToCoordinator => self.coordinator,
            Destination::ToLeader(target) => self.client.leaders.get(target).map(|(node, _)| *node),
        };
        node.map(|node| node.0 as usize - 1)
    }
}

impl Cluster {
    /// Lets a client refresh its metadata, send requests, or time out a connection.
    pub fn wake(&mut self, index: usize) -> Verdict {
        let now = self.world.now;
        let is_admin = matches!(self.crowd.site_clients[index].client.role, Role::Admin(_));
        if self.crowd.paused || is_admin && !self.operator.is_prepared() {
            self.world.after(Nanos::from_ms(10), Event::Wake(index));
            return Ok(());
        }
        let resets = self.world.rng.below(1000) < self.plan.store.resets;
        let site_client = &self.crowd.site_clients[index];
        let waits = !site_client.client.asked.is_empty() || site_client.looking.is_some();
        if waits && now.since(site_client.since) > TIMEOUT || self.faulty && resets {
            self.leave(index);
        }
        let site_client = &mut self.crowd.site_clients[index];
        if !waits {
            site_client.since = now;
        }
        let pause = match site_client.lost {
            Some(until) if until > now => Nanos::from_ms(20),
            Some(_) if site_client.client.asked.is_empty() => self.look(index),
            Some(_) => Nanos::from_ms(20),
            None => Nanos(self.act(index).0 * self.plan.pace),
        };
        self.world.after(pause, Event::Wake(index));
        Ok(())
    }

    /// Notifies a client that a connection has closed.
    pub fn hang_up_client(&mut self, conn: ConnId) {
        let crowd = &mut self.crowd;
        let Some(link) = crowd.links.remove(&conn) else { return };
        let Some(site_client) = crowd.site_clients.get_mut(link.client) else { return };
        site_client.conns.remove(&link.gateway);
        if !site_client.client.asked.is_empty() || site_client.looking.is_some() {
            self.leave(link.client);
        }
    }

    /// Closes all of a client's connections. Its requests may or may not have taken effect, and it
    /// must refresh its metadata.
    fn leave(&mut self, index: usize) {
        let conns = std::mem::take(&mut self.crowd.site_clients[index].conns);
        for (gateway, conn) in conns {
            if let Some(link) = self.crowd.links.remove(&conn) {
                let what = GatewayInput::Gone { conn };
                self.world.at(link.to_node, Event::To { gateway, what });
            }
        }
        let site_client = &mut self.crowd.site_clients[index];
        site_client.client.lost();
        (site_client.looking, site_client.coordinator) = (None, None);
        site_client.lost = Some(site_client.lost.unwrap_or(Time::ZERO));
    }

    /// Requests metadata from a random gateway.
    fn look(&mut self, index: usize) -> Nanos {
        if self.crowd.site_clients[index].looking.is_some() {
            return Nanos::from_ms(20);
        }
        let gateway = self.world.rng.below(self.gateways.len() as u64) as usize;
        if !self.plan.holds_partitions(gateway) {
            return Nanos::from_ms(1);
        }
        let Some(conn) = self.conn_to(index, gateway) else { return Nanos::from_ms(50) };
        let request = MetadataRequest { topics: None, ..Default::default() };
        let frame = unframed(&encode_request(&request, METADATA_VERSION, 1, None));
        self.crowd.site_clients[index].looking = Some(conn);
        self.crowd.site_clients[index].since = self.world.now;
        self.send(conn, frame);
        Nanos::from_ms(20)
    }

    /// The client's connection to a gateway, or `None` if the gateway is down.
    fn conn_to(&mut self, index: usize, gateway: usize) -> Option<ConnId> {
        if let Some(conn) = self.crowd.site_clients[index].conns.get(&gateway) {
            return Some(*conn);
        }
        if !self.gateways[gateway].serves {
            return None;
        }
        let conn = self.crowd.connect(index, gateway, self.gateways[gateway].boot);
        self.crowd.site_clients[index].conns.insert(gateway, conn);
        Some(conn)
    }

    fn act(&mut self, index: usize) -> Nanos {
        let now = self.world.now;
        let crowd = &mut self.crowd;
        let site_client = &mut crowd.site_clients[index];
        let before = site_client.client.asked.len();
        let (frames, pause) = site_client.client.act(&mut crowd.shared, &mut self.world.rng, now);
        let calls = site_client.client.asked.iter().skip(before);
        let destination: Vec<Destination> = calls.map(|(_, call)| call.destination()).collect();
        let any = self.world.rng.below(self.gateways.len() as u64) as usize;
        for (frame, destination) in frames.into_iter().zip(destination) {
            let gateway = self.crowd.site_clients[index].gateway_for(&destination, any);
            let conn = gateway.and_then(|gateway| self.conn_to(index, gateway));
            let Some(conn) = conn else {
                let later = now + Nanos::from_ms(100);
                self.leave(index);
                self.crowd.site_clients[index].lost = Some(later);
                break;
            };
            self.send(conn, frame);
        }
        pause
    }

    pub fn send(&mut self, conn: ConnId, frame: Bytes) {
        let delay = self.world.delay_us(20, 1_500);
        let at = self.world.now + delay;
        let link = self.crowd.links.get_mut(&conn).expect("it is connected");
        link.to_node = link.to_node.max(at);
        let (gateway, at) = (link.gateway, link.to_node);
        self.world.at(at, Event::To { gateway, what: GatewayInput::Request { conn, frame } });
    }

    pub fn send_back(&mut self, conn: ConnId, frame: Option<Bytes>) {
        let delay = self.world.delay_us(20, 1_500);
        let at = self.world.now + delay;
        if let Some(link) = self.crowd.links.get_mut(&conn) {
            link.to_client = link.to_client.max(at);
            self.world.at(link.to_client, Event::Deliver { conn, frame });
        }
    }

    pub fn deliver(&mut self, conn: ConnId, frame: Option<Bytes>) -> Verdict {
        let now = self.world.now;
        let crowd = &mut self.crowd;
        let Some(link) = crowd.links.get(&conn) else { return Ok(()) };
        let Some(site_client) = crowd.site_clients.get_mut(link.client) else {
            crowd.heard.entry(conn).or_default().extend(frame);
            return Ok(());
        };
        site_client.since = now;
        if site_client.looking == Some(conn) {
            site_client.looking = None;
            return site_client.learn(now, &frame.unwrap_or_default());
        }
        if let (Some((_, Call::Find)), Some(frame)) = (site_client.client.asked.front(), &frame) {
            let found = read::<FindCoordinatorRequest>(frame, 3)?;
            site_client.coordinator =
                (found.error_code == ErrorCode::NONE).then_some(NodeId(found.node_id));
        }
        let deleted = match (site_client.client.asked.front(), &frame) {
            (Some((_, Call::Trim(target, _))), Some(frame)) => deleted_records(target, frame)?,
            _ => None,
        };
        crowd.shared.misdirected = false;
        let rng = &mut self.world.rng;
        let answered = site_client.client.answer(frame.as_ref(), &mut crowd.shared, rng, now);
        if crowd.shared.misdirected {
            // As Kafka's `retry.backoff.ms`.
            site_client.lost = Some(now + Nanos::from_ms(20 + rng.below(100)));
        }
        if let Some((target, below)) = deleted {
            self.note_deleted(&target, below);
        }
        answered
    }
}

impl SiteClient {
    fn learn(&mut self, now: Time, frame: &Bytes) -> Result<(), Violation> {
        let metadata = read::<MetadataRequest>(frame, METADATA_VERSION)?;
        let mut unknown = false;
        let leaders = &mut self.client.leaders;
        for topic in metadata.topics {
            for partition in topic.partitions {
                let target = (topic.name.clone().unwrap_or_default(), partition.partition_index);
                let known = leaders.get(&target).map_or(-1, |(_, epoch)| *epoch);
                unknown |=
                    partition.leader_id < 0 && TOPICS.iter().any(|(name, _)| target.0 == *name);
                if partition.leader_epoch >= known && partition.leader_id >= 0 {
                    leaders.insert(target, (NodeId(partition.leader_id), partition.leader_epoch));
                }
            }
        }
        let known = |leaders: &Leaders| targets().iter().all(|it| leaders.contains_key(it));
        let is_admin = matches!(self.client.role, Role::Admin(_));
        self.lost = match is_admin || known(&self.client.leaders) && !unknown {
            true => None,
            false => Some(now + Nanos::from_ms(100)),
        };
        Ok(())
    }
}
