//! Whole gateways and their devices, on one thread and in simulated time.
//!
//! ```text
//! gateway  the MQTT broker's tasks      devices  their sockets      kafka  Kafka clients
//! ```
//!
//! Nothing here imitates the product. A gateway is a real node and the real tasks of the MQTT
//! thread. A device has one end of a Unix socket pair, which delivers without delay.

mod devices;
mod gateway;
mod kafka;

pub(super) use devices::Device;
pub(super) use kafka::{header, record, text_of};

use crate::Status;
use crate::rules::settings;
use devices::Socket;
use gateway::Gateway;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_client::Client;
use weir_cluster::{Cluster, Delays, Machine};
use weir_log::{Card, YEAR_SECONDS};
use weir_net::auth::Authority;
use weir_net::runtime;

/// The world has settled when no Kafka request has moved for this long. It is longer than records
/// wait for a batch to fill, and than the first pauses before a request is repeated.
const QUIET: Duration = Duration::from_millis(110);

/// A gateway that is still busy after this many rounds without time passing spins.
const ROUNDS_MAX: usize = 10_000;

/// Maximum time that a test waits for a condition.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct World {
    /// Gateways read these when they start.
    pub settings: settings::Mqtt,
    pub authority: Arc<Authority>,
    gateways: Vec<Option<Gateway>>,
    sockets: BTreeMap<Device, Socket>,
    devices_count: usize,
    /// The test's Kafka client, and the gateway that it uses.
    client: Option<(usize, Client)>,
    /// Last, because it keeps the thread in simulated time while the rest is dropped.
    pub cluster: Cluster,
}

/// The default settings, with one partition for each topic.
pub(super) fn defaults() -> settings::Mqtt {
    settings::Mqtt { default_partitions: 1, ..settings::Mqtt::default() }
}

impl World {
    pub fn new() -> World {
        World::with(defaults())
    }

    /// A standalone gateway.
    pub fn with(settings: settings::Mqtt) -> World {
        World::site(1, settings)
    }

    pub fn site(count: usize, settings: settings::Mqtt) -> World {
        let mut world = World::without_mqtt(count, settings);
        world.start_mqtt();
        world
    }

    /// Starts only the nodes, so that a test can store the data of an earlier release.
    pub fn without_mqtt(count: usize, settings: settings::Mqtt) -> World {
        World::of_nodes(count, settings, None)
    }

    /// A site whose cards should last ten years with so many terabytes written.
    pub fn on_cards(count: usize, settings: settings::Mqtt, terabytes: u64) -> World {
        let (endurance_bytes, wanted_seconds) = (terabytes * 10u64.pow(12), 10 * YEAR_SECONDS);
        let card = Card { endurance_bytes, wanted_seconds };
        let mut world = World::of_nodes(count, settings, Some(card));
        world.start_mqtt();
        world
    }

    fn of_nodes(count: usize, settings: settings::Mqtt, card: Option<Card>) -> World {
        let mut world = World {
            settings,
            authority: Authority::new(&[7; 32]),
            gateways: (0..count).map(|_| None).collect(),
            sockets: BTreeMap::new(),
            devices_count: 0,
            client: None,
            cluster: Cluster::new(count),
        };
        world.cluster.machines.iter_mut().for_each(|machine| machine.card = card);
        (0..count).for_each(|index| world.cluster.start(index));
        world.wait("the nodes serve", |world| world.cluster.machines.iter().all(Machine::is_ready));
        world
    }

    /// Starts the MQTT broker of each running node that has none, and waits until all serve.
    pub fn start_mqtt(&mut self) {
        for index in self.running() {
            self.start_broker(index);
        }
        let serves = |world: &mut World| {
            let serves = |index: &usize| world.gateway(*index).serves();
            world.running().iter().all(serves)
        };
        self.wait("the MQTT brokers serve", serves);
        self.settle();
    }

    fn start_broker(&mut self, index: usize) {
        if self.gateways[index].is_none() {
            let (port, authority) = (self.cluster.port(index), self.authority.clone());
            self.gateways[index] = Some(Gateway::start(&self.settings, port, authority));
        }
    }

    /// Starts a gateway without waiting for it.
    pub fn switch_on(&mut self, index: usize) {
        self.cluster.start(index);
        self.start_broker(index);
    }

    pub fn serves(&self, index: usize) -> bool {
        self.gateways[index].as_ref().is_some_and(Gateway::serves)
    }

    /// The gateways that are neither down nor frozen.
    pub fn running(&self) -> Vec<usize> {
        let all = 0..self.gateways.len();
        all.filter(|index| self.cluster.machines[*index].is_running()).collect()
    }

    /// The first gateway's machine.
    pub fn machine(&mut self) -> &mut Machine {
        &mut self.cluster.machines[0]
    }

    pub fn delays(&mut self) -> &mut Delays {
        &mut self.machine().delays
    }

    pub fn gateway(&self, index: usize) -> &Gateway {
        self.gateways[index].as_ref().expect("the gateway runs")
    }

    /// The first gateway's counters, as `weir status` gets them.
    pub fn status(&mut self) -> Status {
        self.status_at(0)
    }

    pub fn status_at(&mut self, index: usize) -> Status {
        self.gateway(index).refresh_status();
        self.pump();
        self.gateway(index).status()
    }

    /// Ends a gateway's process. Its writes survive, flushed or not.
    pub fn kill(&mut self, index: usize) {
        self.gateways[index] = None;
        self.client.take_if(|(through, _)| *through == index);
        self.cluster.kill(index);
    }

    pub fn cut_power(&mut self, index: usize) {
        self.kill(index);
        self.cluster.machines[index].flash.lose_unflushed();
    }

    pub fn start(&mut self, index: usize) {
        self.cluster.start(index);
        self.start_mqtt();
    }

    /// Cuts the first gateway's power and starts it again.
    pub fn restart(&mut self) {
        self.cut_power(0);
        self.start(0);
    }

    /// Reloads the running gateways one after the other. They also get these settings at a start.
    pub fn reload(&mut self, settings: settings::Mqtt) {
        self.settings = settings;
        self.running().into_iter().for_each(|index| self.reload_at(index));
    }

    /// Gives one gateway [`World::settings`], and returns as soon as its reload does.
    pub fn reload_at(&mut self, index: usize) {
        let done = self.gateway(index).reload(&self.settings);
        assert!(self.wait_closely(TIMEOUT, |_| done.is_closed()), "the reload does not end");
    }

    /// Shuts a gateway's MQTT broker down in order, and then ends the process.
    pub fn stop(&mut self, index: usize) {
        self.begin_stop(index);
        self.finish_stop(index);
    }

    pub fn begin_stop(&mut self, index: usize) {
        self.gateway(index).stop();
    }

    pub fn finish_stop(&mut self, index: usize) {
        self.wait("the MQTT broker stops", |world| world.gateway(index).has_stopped());
        self.kill(index);
    }

    /// Runs until the gateways have finished what needs no timeout.
    pub fn settle(&mut self) {
        let end = runtime::now() + Duration::from_secs(4);
        self.cluster.active_at = runtime::now();
        let is_standalone = self.gateways.len() == 1;
        loop {
            let quiet_at = self.cluster.active_at + QUIET;
            let waits = is_standalone && self.cluster.is_joining();
            if !self.step(if waits { end } else { end.min(quiet_at) }) {
                return;
            }
        }
    }

    pub fn passes(&mut self, seconds: u64) {
        self.passes_ms(seconds * 1_000);
    }

    pub fn passes_ms(&mut self, milliseconds: u64) {
        let end = runtime::now() + Duration::from_millis(milliseconds);
        while self.step(end) {}
        self.cluster.advance_to(end);
        self.settle();
    }

    /// Lets a long time pass in one step, in which no timer fires more than once.
    pub fn skips(&mut self, seconds: u64) {
        self.settle();
        self.cluster.advance_to(runtime::now() + Duration::from_secs(seconds));
        self.settle();
    }

    /// Runs until a condition holds; panics if it does not in time.
    #[track_caller]
    pub fn wait(&mut self, what: &str, holds: impl FnMut(&mut World) -> bool) {
        assert!(self.wait_at_most(TIMEOUT, holds), "timed out waiting until {what}");
    }

    /// Returns whether the condition held in time.
    pub fn wait_at_most(
        &mut self,
        timeout: Duration,
        mut holds: impl FnMut(&mut World) -> bool,
    ) -> bool {
        let end = runtime::now() + timeout;
        self.pump();
        while !holds(self) {
            if !self.step(end) {
                self.cluster.advance_to(end);
                self.pump();
                return holds(self);
            }
        }
        true
    }

    /// Like [`World::wait_at_most`], but looks after each round, also while no time passes.
    pub fn wait_closely(
        &mut self,
        timeout: Duration,
        mut holds: impl FnMut(&mut World) -> bool,
    ) -> bool {
        let end = runtime::now() + timeout;
        while !holds(self) {
            if !self.round() {
                let Some(next) = self.next_deadline(end) else { return false };
                self.cluster.advance_to(next);
            }
        }
        true
    }

    fn next_deadline(&self, end: Instant) -> Option<Instant> {
        let gateways = self.running().into_iter().filter_map(|index| self.gateways[index].as_ref());
        let deadlines = gateways.filter_map(Gateway::deadline).chain(self.cluster.next_deadline());
        deadlines.min().filter(|next| *next <= end)
    }

    /// Advances to the next deadline. Returns false if there is none until `end`.
    fn step(&mut self, end: Instant) -> bool {
        if self.pump() {
            return true;
        }
        let Some(next) = self.next_deadline(end) else { return false };
        self.cluster.advance_to(next);
        self.pump();
        true
    }

    /// Runs everything that can run without time passing. Returns whether anything did.
    pub fn pump(&mut self) -> bool {
        for round in 0..ROUNDS_MAX {
            if !self.round() {
                return round > 0;
            }
        }
        panic!("a gateway spins: it stays busy although no time passes");
    }

    /// Runs each gateway and node once. Returns whether anything happened.
    pub fn round(&mut self) -> bool {
        let mut has_moved = self.write_sockets();
        for (gateway, machine) in self.gateways.iter().zip(&self.cluster.machines) {
            if let Some(gateway) = gateway.as_ref().filter(|_| machine.is_running()) {
                crate::net::context::CLOCK_OFFSET_MS.set(machine.clock_offset_ms);
                has_moved |= gateway.run();
            }
        }
        has_moved | self.cluster.run()
    }
}
