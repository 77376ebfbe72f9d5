//! The rest of a plant: valves that get commands, workers that share a subscription, and a user
//! whom the ACLs restrict.

use super::client::Client;
use crate::rules::settings;
use crate::tests::site::GATEWAYS;
use crate::tests::users::Permissions;
use crate::tests::world::{World, record};
use futures_lite::future::{self, BoxedLocal, FutureExt};
use weir_client::commands::{CommandId, TAG, Tag};
use weir_client::{Acks, Bootstrap, Settings, headers};
use weir_net::runtime;
use weir_protocol::rng::Rng;

pub(super) const COMMANDS: &str = "commands";
pub(super) const EXPIRY_SECONDS: i64 = 3;

/// The gateway of bob's clients, and the sensor there whose topics he may not use.
pub(super) const DENIED: usize = 1;

const PERMISSIONS: Permissions = Permissions {
    anonymous: true,
    users: &["root", "bob"],
    acls: &[
        // Without an administrator, every user is one.
        "allow root all kafka:kafka-cluster",
        "allow * all #",
        "allow * all kafka:commands",
        "deny bob all fixed/1/#",
        "deny bob read kafka:commands",
    ],
};

pub(super) struct Plant {
    /// Each gateway has a valve with a persistent session and one with a clean session. One of each
    /// kind moves.
    pub valves: Vec<Client>,
    /// The members of a shared subscription. The last gateway has none.
    pub workers: [Client; 2],
    /// Bob's client, which subscribes to everything and publishes where it must not.
    pub bob: Client,
    /// The times at which some gateway was seen to serve alone.
    pub cut_times: Vec<i64>,
    /// For each gateway, a Kafka producer and its request in flight.
    senders: Vec<(weir_client::Client, Option<BoxedLocal<()>>)>,
    commands_count: i64,
}

pub(super) fn downlink() -> settings::Downlink {
    settings::Downlink { topic: COMMANDS.into(), to: "valve/{key}".into(), qos: 2, retain: false }
}

impl Plant {
    pub fn new(world: &mut World) -> Plant {
        world.set_permissions(&PERMISSIONS);
        world.create_topic(COMMANDS, 1, &[]);
        let valve = |number: usize| {
            let mut valve = Client::new(&format!("valve-{number}"), Some(("valve/#", 2)));
            valve.home = (number < 2 * GATEWAYS).then_some(number / 2);
            valve.is_clean = number % 2 == 1;
            valve
        };
        let at = |gateway, name: &str, filter| {
            let mut client = Client::new(name, Some(filter));
            client.home = Some(gateway);
            client.user = (gateway == DENIED).then_some("bob");
            client
        };
        let worker = |it| at(it, &format!("worker-{it}"), ("$share/workers/fixed/#", 1));
        let sender = |gateway| {
            let port = Bootstrap::Local(world.cluster.test_port(gateway));
            (weir_client::Client::new(Settings::new(port, "centre")), None)
        };
        Plant {
            valves: (0..2 * GATEWAYS + 2).map(valve).collect(),
            workers: [0, DENIED].map(worker),
            bob: at(DENIED, "bob", ("#", 2)),
            cut_times: Vec::new(),
            senders: (0..GATEWAYS).map(sender).collect(),
            commands_count: 0,
        }
    }

    pub fn clients(&mut self) -> impl Iterator<Item = &mut Client> {
        self.valves.iter_mut().chain(&mut self.workers).chain([&mut self.bob])
    }

    /// Lets the clients acknowledge, reconnect and move, and sends commands if `is_busy`.
    pub fn poll(&mut self, world: &mut World, rng: &mut Rng, is_busy: bool) {
        let is_alone = |at| world.serves(at) && world.gateway(at).status().cut.is_some();
        if (0..GATEWAYS).any(is_alone) {
            self.cut_times.push(runtime::wall_ms());
        }
        for client in self.clients() {
            client.poll(world);
            let moves = is_busy && client.home.is_none() && rng.below(200) == 0;
            let gateway = client.home.unwrap_or_else(|| rng.below(GATEWAYS as u64) as usize);
            if (client.at.is_none() || moves) && world.serves(gateway) {
                client.close(world);
                client.connect(world, gateway);
            }
        }
        if is_busy && rng.percent(2) {
            self.bob.publish(world, "fixed/1/forged", rng.below(3) as u8, true);
        }
        if is_busy && rng.percent(10) {
            self.send_command(rng);
        }
        for (_, request) in &mut self.senders {
            request.take_if(|it| future::block_on(future::poll_once(it)).is_some());
        }
    }

    /// Writes a command through a random gateway: a plain one, one that expires, or a mirrored one.
    fn send_command(&mut self, rng: &mut Rng) {
        let (client, request @ None) = &mut self.senders[rng.below(GATEWAYS as u64) as usize]
        else {
            return;
        };
        let offset = self.commands_count;
        self.commands_count += 1;
        let id = CommandId { topic: COMMANDS.into(), partition: 0, offset, timestamp: 0 };
        let tag = Tag { id, restore: 0, deadline_ms: None, is_due: true }.encode();
        let expiry = EXPIRY_SECONDS.to_string();
        let kinds = [None, Some((headers::EXPIRY, &*expiry)), Some((TAG, &*tag))];
        let header = kinds[rng.below(3) as usize];
        let batch = record("main", offset.to_string().as_bytes(), header.as_slice(), None);
        let client = client.clone();
        // The checkers read the topic to see which commands it has accepted, and how often.
        let produce = async move { _ = client.produce(COMMANDS, 0, batch, Acks::All).await };
        *request = Some(produce.boxed_local());
    }
}
