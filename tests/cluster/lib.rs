//! Real nodes in the test's thread, with their media, their peer connections and their clients.
//!
//! ```text
//! machine  a node and its faults      flash   a mock device        link  Kafka connections
//! trace    the log of a run           network  cuts between machines
//! ```
//!
//! Time is simulated and advances only from deadline to deadline, so a run can be repeated.

#![allow(clippy::unwrap_used)]

mod flash;
mod link;
mod machine;
mod network;
pub mod seeds;
mod trace;

pub use flash::Flash;
pub use link::Delays;
pub use machine::Machine;

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use link::{Link, Port};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_client::LocalNode;
use weir_core::node::{Input, Output};
use weir_core::peer::Message;
use weir_core::peer::handshake::Hello;
use weir_net::runtime;
use weir_net::runtime::simulated::Simulation;
use weir_protocol::types::{ConnId, NodeId};
use weir_protocol::wire::ApiKey;

/// The shortest step of the clock, for a node whose deadline stays in the past.
const STEP_MIN: Duration = Duration::from_micros(100);

pub struct Cluster {
    pub machines: Vec<Machine>,
    /// When a Kafka request or response last moved.
    pub active_at: Instant,
    /// Fetch requests that MQTT brokers have sent.
    pub fetches_count: u64,
    links: Vec<Link>,
    links_count: u64,
    opened: (Sender<Link>, Receiver<Link>),
    /// Pairs of machines with a peer connection, the lower index first.
    peers: BTreeSet<(usize, usize)>,
    network: network::Network,
    pub simulation: Simulation,
}

impl Cluster {
    /// Machines with empty media. None of them runs yet.
    pub fn new(count: usize) -> Cluster {
        Cluster::numbered(0, count)
    }

    /// One of several clusters in a simulation. Each number leads to another cluster id.
    pub fn numbered(number: u8, count: usize) -> Cluster {
        let simulation = Simulation::start();
        trace::start();
        Cluster {
            machines: (1..=count as i32).map(|id| Machine::new(number, NodeId(id))).collect(),
            active_at: runtime::now(),
            fetches_count: 0,
            links: Vec::new(),
            links_count: 0,
            opened: async_channel::unbounded(),
            peers: BTreeSet::new(),
            network: Default::default(),
            simulation,
        }
    }

    pub fn start(&mut self, index: usize) {
        let is_site = self.machines.len() > 1;
        let voters = self.machines.iter().map(|machine| machine.id).filter(|_| is_site).collect();
        self.machines[index].start(voters);
    }

    /// Ends a process. Its writes stay on the medium.
    pub fn kill(&mut self, index: usize) {
        self.accept();
        self.machines[index].process = None;
        self.network.forget(index);
        let (gone, links) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|link| link.to == index || link.owner == Some(index));
        self.links = links;
        for Link { to, conn, .. } in gone {
            self.machines[to].input(Input::Closed { conn });
        }
        let node = self.machines[index].id;
        for other in 0..self.machines.len() {
            if self.peers.remove(&(index.min(other), index.max(other))) {
                self.machines[other].input(Input::PeerDown { node });
            }
        }
    }

    /// Returns the port through which a gateway's MQTT broker reaches the nodes.
    pub fn port(&self, index: usize) -> Arc<dyn LocalNode> {
        self.port_for(Some(index), index)
    }

    /// The same for the test. Its connections are not delayed and count no steps.
    pub fn test_port(&self, index: usize) -> Arc<dyn LocalNode> {
        self.port_for(None, index)
    }

    fn port_for(&self, owner: Option<usize>, index: usize) -> Arc<dyn LocalNode> {
        let (node, opened) = (self.machines[index].id, self.opened.0.clone());
        let is_fenced = self.machines[index].is_fenced.clone();
        let (is_standalone, site) = (self.machines.len() == 1, self.machines[index].site.clone());
        Arc::new(Port { owner, node, is_standalone, opened, is_fenced, site })
    }

    /// Runs one round without advancing time. Returns whether anything happened.
    pub fn run(&mut self) -> bool {
        let mut has_moved = self.simulation.run_tasks();
        self.accept();
        self.time_out();
        has_moved |= self.forward();
        let now = runtime::now();
        let offsets = || self.machines.iter().map(|machine| machine.clock_offset_ms);
        let spread_ms = offsets().max().unwrap() - offsets().min().unwrap();
        for index in 0..self.machines.len() {
            let Some(outputs) = self.machines[index].run(now, spread_ms) else { continue };
            has_moved = true;
            outputs.into_iter().for_each(|output| self.perform(index, output));
        }
        has_moved
    }

    pub fn is_joining(&self) -> bool {
        self.links.iter().any(Link::is_joining)
    }

    /// The next time at which a node or a timer has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        let nodes = self.machines.iter().filter_map(Machine::deadline);
        let arrival = |link: &Link| link.arrival(self.machines[link.owner?].delays);
        let nodes =
            nodes.chain(self.network.deadline()).chain(self.links.iter().filter_map(arrival));
        let next = nodes.chain(self.simulation.next_deadline()).min()?;
        Some(next.max(runtime::now() + STEP_MIN))
    }

    pub fn advance_to(&self, now: Instant) {
        self.simulation.advance_to(now);
    }

    /// Accepts new connections. A connection to a node that is not ready is closed, like its port.
    fn accept(&mut self) {
        while let Ok(mut link) = self.opened.1.try_recv() {
            let Some(machine) = self.machines.get(link.to) else { continue };
            if machine.is_ready() || machine.is_up() && link.owner == Some(link.to) {
                self.links_count += 1;
                link.conn = ConnId(self.links_count);
                self.links.push(link);
            }
        }
    }

    /// Moves requests to the nodes and responses to the clients.
    fn forward(&mut self) -> bool {
        let mut has_moved = false;
        for link in &mut self.links {
            let from = link.owner.unwrap_or(link.to);
            let owner = link.owner.map(|owner| &mut self.machines[owner]);
            let delays = owner.as_ref().map(|owner| owner.delays).unwrap_or_default();
            match owner {
                Some(owner) if !owner.is_running() => continue,
                Some(owner) => {
                    let arrives = self.network.carries(link.to, from);
                    while arrives && link.has_response(delays) && owner.step() {
                        link.deliver_response();
                        has_moved = true;
                    }
                }
                None => {
                    while link.has_response(delays) {
                        link.deliver_response();
                        has_moved = true;
                    }
                }
            }
            while self.network.carries(from, link.to)
                && let Some(frame) = link.next_request(delays)
            {
                trace::request(link.owner, link.to, &frame);
                let is_fetch = frame.starts_with(&(ApiKey::Fetch as i16).to_be_bytes());
                self.fetches_count += u64::from(is_fetch && link.owner.is_some());
                self.machines[link.to].input(Input::Request { conn: link.conn, frame });
                has_moved = true;
            }
        }
        for link in self.links.extract_if(.., |link| link.is_closed()) {
            self.machines[link.to].input(Input::Closed { conn: link.conn });
        }
        if has_moved {
            self.active_at = runtime::now();
        }
        has_moved
    }

    fn perform(&mut self, index: usize, output: Output) {
        let id = self.machines[index].id;
        let process = self.machines[index].process.as_mut().unwrap();
        match output {
            Output::Reply { conn, frame } => {
                if let Some(link) = self.links.iter_mut().find(|link| link.conn == conn) {
                    link.respond(frame);
                }
            }
            Output::Close { conn } => {
                self.links.retain(|link| link.conn != conn);
                process.inbox.push_back(Input::Closed { conn });
            }
            Output::Send { to, message } => self.send(index, (to.0 - 1) as usize, message),
            Output::Peers { cluster, directory, incarnation, .. } => {
                let hello = Hello::new(id, directory, incarnation, [0; 32]);
                process.hello = Some(Hello { cluster, ..hello });
                self.connect_peers(index);
            }
            Output::Ready => process.is_ready = true,
            // Tests give the MQTT broker its users and permissions directly.
            Output::Authorizer(_) => {}
            other => panic!("node {}: unexpected {other:?}", id.0),
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        if !self.peers.contains(&(from.min(to), from.max(to))) {
            return;
        }
        if !self.network.carries(from, to) {
            return self.network.delay((from, to), message);
        }
        let (from, message) = (self.machines[from].id, received(message));
        self.machines[to].input(Input::Peer { from, message });
    }

    fn connect_peers(&mut self, index: usize) {
        let hello = |machine: &Machine| machine.process.as_ref()?.hello.clone().map(Box::new);
        for other in (0..self.machines.len()).filter(|other| *other != index) {
            let hellos = hello(&self.machines[index]).zip(hello(&self.machines[other]));
            if let Some((own, others)) = hellos
                && self.network.connects(index, other)
                && self.peers.insert((index.min(other), index.max(other)))
            {
                self.machines[other].input(Input::PeerUp { node: own.node, hello: own });
                self.machines[index].input(Input::PeerUp { node: others.node, hello: others });
            }
        }
    }
}

/// A peer message as a socket delivers it: its records are in one buffer.
fn received(message: Message) -> Message {
    let joined = |records: Vec<Bytes>| {
        let joined = Bytes::from(records.concat());
        if joined.is_empty() { Vec::new() } else { vec![joined] }
    };
    match message {
        Message::Records(head, records) => Message::Records(head, joined(records)),
        Message::Range(head, records) => Message::Range(head, joined(records)),
        other => other,
    }
}
