//! A site with sensors and subscribers, whose network fails.

use super::client::Client;
use super::plant::{self, Plant};
use crate::rules::settings;
use crate::tests::site::GATEWAYS;
use crate::tests::world::{World, defaults};
use weir_net::runtime;
use weir_protocol::rng::Rng;

pub(super) struct Scene {
    pub rng: Rng,
    pub world: World,
    /// The first three sensors and subscribers stay at their gateways. The others move.
    pub sensors: Vec<Client>,
    pub subscribers: Vec<Client>,
    pub plant: Option<Plant>,
    /// The gateway and the time of each power cut.
    pub power_cuts: Vec<(usize, i64)>,
    /// The times at which the network has changed.
    pub changes: Vec<i64>,
    pub is_publishing: bool,
    /// Whether gateways get other settings at random times.
    pub is_reloading: bool,
}

impl Scene {
    pub fn new(seed: u64, acknowledge_alone: bool) -> Scene {
        Scene::with(seed, settings::Mqtt { acknowledge_alone, ..defaults() })
    }

    pub fn with_plant(seed: u64, acknowledge_alone: bool) -> Scene {
        let downlink = vec![plant::downlink()];
        let mut scene =
            Scene::with(seed, settings::Mqtt { acknowledge_alone, downlink, ..defaults() });
        scene.plant = Some(Plant::new(&mut scene.world));
        scene.until("the plant is ready", |it| {
            it.plant.iter_mut().flat_map(Plant::clients).all(|it| it.is_subscribed)
        });
        scene
    }

    fn with(seed: u64, settings: settings::Mqtt) -> Scene {
        let settings = settings::Mqtt { default_partitions: 2, ..settings };
        let sensors = (0..GATEWAYS + 2).map(|at| Client::new(&format!("sensor-{at}"), None));
        let filter = |at| if at < GATEWAYS { "+/#" } else { "fixed/#" };
        let subscriber = |at| Client::new(&format!("subscriber-{at}"), Some((filter(at), 2)));
        let mut scene = Scene {
            rng: Rng::new(seed),
            world: World::site(GATEWAYS, settings),
            sensors: sensors.collect(),
            subscribers: (0..GATEWAYS + 1).map(subscriber).collect(),
            plant: None,
            power_cuts: Vec::new(),
            changes: Vec::new(),
            is_publishing: false,
            is_reloading: false,
        };
        scene.until("the clients are ready", |it| it.subscribers.iter().all(|it| it.is_subscribed));
        scene
    }

    pub fn topic(sensor: usize, name: &str) -> String {
        format!("{}/{sensor}/{name}", if sensor < GATEWAYS { "fixed" } else { "mobile" })
    }

    /// Lets time pass, in which the clients publish, acknowledge and reconnect.
    pub fn passes_ms(&mut self, milliseconds: i64) {
        let end = runtime::wall_ms() + milliseconds;
        while runtime::wall_ms() < end {
            for at in 0..self.sensors.len() {
                if self.is_publishing && self.rng.percent(8) {
                    let (qos, retain) = (self.rng.below(3) as u8, self.rng.percent(30));
                    let topic = Scene::topic(at, if retain { "state" } else { "reading" });
                    self.sensors[at].publish(&mut self.world, &topic, qos, retain);
                }
            }
            if self.is_reloading && self.is_publishing && self.rng.percent(3) {
                self.reload();
            }
            let step = std::time::Duration::from_millis(1 + self.rng.below(80));
            self.world.wait_at_most(step, |_| false);
            self.poll_clients();
        }
    }

    /// Gives a gateway other rules, downlinks and limits, which treat the messages as before.
    fn reload(&mut self) {
        let gateway = self.rng.below(GATEWAYS as u64) as usize;
        let mut settings = self.world.settings.clone();
        settings.receive_maximum = 10 + self.rng.below(100) as u16;
        if self.rng.percent(50) {
            let filter = "fixed/#".into();
            settings.rule.push(settings::Rule { filter, partitions: 2, ..Default::default() });
        }
        let topic = ["comm*", "commands", "other"][self.rng.below(3) as usize].to_string();
        settings.downlink.retain(|_| topic == "other");
        settings.downlink.insert(0, settings::Downlink { topic, ..plant::downlink() });
        if self.world.serves(gateway) {
            println!("{}: gateway {gateway} is reloaded", runtime::wall_ms());
            self.world.gateway(gateway).reload(&settings);
        }
    }

    /// Runs a random number of rounds below `count`. Time passes only if nothing else can happen.
    pub fn passes_rounds(&mut self, count: u64) {
        let count = self.rng.below(count);
        println!("{}: {count} rounds pass", runtime::wall_ms());
        for _ in 0..count {
            let mut is_first = true;
            let step = std::time::Duration::from_millis(100);
            self.world.wait_closely(step, |_| !std::mem::take(&mut is_first));
            self.poll_clients();
        }
    }

    fn poll_clients(&mut self) {
        if let Some(plant) = &mut self.plant {
            plant.poll(&mut self.world, &mut self.rng, self.is_publishing);
        }
        for clients in [&mut self.sensors, &mut self.subscribers] {
            for (at, client) in clients.iter_mut().enumerate() {
                client.poll(&mut self.world);
                let gateway = if at < GATEWAYS { at } else { self.rng.below(3) as usize };
                if client.at.is_none() && self.world.serves(gateway) {
                    client.connect(&mut self.world, gateway);
                }
            }
        }
    }

    /// Moves all mobile clients to a gateway.
    pub fn gather_at(&mut self, gateway: usize) {
        println!("{}: the mobile clients move to gateway {gateway}", runtime::wall_ms());
        for client in self.sensors[GATEWAYS..].iter_mut().chain(&mut self.subscribers[GATEWAYS..]) {
            if client.at.is_none_or(|(at, _)| at != gateway) && self.world.serves(gateway) {
                client.close(&mut self.world);
                client.connect(&mut self.world, gateway);
            }
        }
    }

    #[track_caller]
    pub fn until(&mut self, what: &str, holds: impl Fn(&mut Scene) -> bool) {
        let end = runtime::wall_ms() + 90_000;
        while !holds(self) {
            assert!(runtime::wall_ms() < end, "timed out waiting until {what}");
            self.passes_ms(100);
        }
    }

    /// Cuts exactly these gateways off.
    pub fn isolate(&mut self, gateways: &[usize]) {
        println!("{}: gateways {gateways:?} are cut off", runtime::wall_ms());
        self.changes.push(runtime::wall_ms());
        self.world.cluster.isolate(gateways);
    }

    pub fn cut(&mut self, directions: &[(usize, usize)]) {
        println!("{}: directions {directions:?} are cut", runtime::wall_ms());
        self.changes.push(runtime::wall_ms());
        self.world.cluster.cut(directions);
    }

    pub fn cut_power(&mut self, gateway: usize) {
        println!("{}: gateway {gateway} loses power", runtime::wall_ms());
        self.power_cuts.push((gateway, runtime::wall_ms()));
        self.changes.push(runtime::wall_ms());
        self.world.cut_power(gateway);
        let downtime_ms = self.rng.below(3_000) as i64;
        self.passes_ms(downtime_ms);
        self.world.switch_on(gateway);
    }

    /// Moves one of the mobile clients to another gateway.
    pub fn move_client(&mut self) {
        let gateway = self.rng.below(GATEWAYS as u64) as usize;
        let client = match self.rng.below(3) as usize {
            2 => &mut self.subscribers[GATEWAYS],
            at => &mut self.sensors[GATEWAYS + at],
        };
        if self.world.serves(gateway) {
            println!("{}: {} moves to gateway {gateway}", runtime::wall_ms(), client.name);
            if self.rng.percent(50) {
                client.close(&mut self.world);
            }
            client.connect(&mut self.world, gateway);
        }
    }

    /// Repairs the network, and waits until all messages have arrived.
    pub fn heal(&mut self) {
        self.isolate(&[]);
        self.passes_ms(4_000);
        self.is_publishing = false;
        self.until("all cuts are merged", |scene| {
            let is_back =
                |at| scene.world.serves(at) && scene.world.gateway(at).status().cut.is_none();
            let plant = scene.plant.iter_mut().flat_map(Plant::clients);
            let mut clients = scene.sensors.iter_mut().chain(&mut scene.subscribers).chain(plant);
            (0..GATEWAYS).all(is_back) && clients.all(|it| it.is_idle())
        });
        self.passes_ms(8_000);
    }
}
