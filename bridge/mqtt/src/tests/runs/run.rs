//! One run: random events for a gateway and its clients, generated from a seed.

use super::checks::{Checker, Violation, require};
use super::client::{Client, Outgoing, PendingRequest, Subscription, matches};
use super::faults::Fault;
use super::gateway::configure;
use super::history::{History, Message};
use super::store::Store;
use super::wills::Wills;
use crate::delivery::Safeguard;
use crate::rules::settings;
use crate::tests::subscribing::subscribe;
use crate::tests::wire::{Connect, Packet, Will, decode, packet, publish, pubrel, text};
use crate::tests::world::World;
use std::time::Duration;
use weir_cluster::Flash;
use weir_net::runtime;
use weir_protocol::rng::Rng;

pub(super) const TOPICS: &[&str] = &["a", "a/1", "a/2", "b/1", "b/1/x"];
const FILTERS: &[&str] = &["#", "a/#", "a/+", "a/1", "+/1", "b/1/#", "+/+", "b/1"];

/// Counts of the events in one or more runs, to show that the runs exercise something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub kills: u64,
    pub published: u64,
    pub arrived: u64,
    pub repeated: u64,
    pub topic_changes: u64,
    /// Number of times that the delivery log was found trimmed.
    pub trims: u64,
    /// Messages that sessions lost to their queue limits, and the losses that the gateways counted.
    pub lost: u64,
    pub reported: u64,
}

impl Tally {
    pub fn add(&mut self, other: &Tally) {
        self.kills += other.kills;
        self.published += other.published;
        self.arrived += other.arrived;
        self.repeated += other.repeated;
        self.topic_changes += other.topic_changes;
        self.trims += other.trims;
        self.lost += other.lost;
        self.reported += other.reported;
    }
}

pub(super) struct Run {
    pub rng: Rng,
    pub fault: Fault,
    pub world: World,
    /// The gateway that waits for its start.
    pub down: Option<usize>,
    /// The first gateway's medium as it was a few moments ago.
    pub earlier_flash: Flash,
    /// Sessions have such small queue limits that they lose messages.
    pub may_lose: bool,
    pub store: Store,
    pub tally: Tally,
    pub clients: Vec<Client>,
    pub history: History,
    pub wills: Wills,
    pub number: u32,
    /// Packets that clients got.
    pub packets_count: u64,
    /// Bytes that payloads are padded with, so that output waits for clients.
    pub padding: usize,
    /// Prints what happens.
    pub is_traced: bool,
}

/// Runs gateways and clients for a while. Then all clients receive their messages, and none may be
/// missing.
pub(super) fn run_seed(seed: u64, gateways: usize, fault: Fault) -> Result<Tally, Violation> {
    let mut run = Run::new(seed, gateways, fault);
    for random_step in 0..80 {
        if random_step % 5 == 0 && fault == Fault::FlushIgnored {
            run.earlier_flash = run.world.machine().flash.clone();
        }
        run.random_step()?;
    }
    run.finish()?;
    let sum = |count: fn(&Client) -> u64| run.clients.iter().map(count).sum();
    Ok(Tally {
        kills: run.history.kills.into(),
        published: run.history.messages.len() as u64,
        arrived: sum(|client| client.arrived),
        repeated: sum(|client| client.repeated),
        ..run.tally
    })
}

impl Run {
    fn new(seed: u64, gateways: usize, fault: Fault) -> Run {
        Safeguard::remove(if let Fault::Without(safeguard) = fault {
            Some(safeguard)
        } else {
            None
        });
        let (mut rng, mut settings) = (Rng::new(seed), settings::Mqtt::default());
        configure(&mut settings, &mut rng);
        let may_lose = rng.percent(15);
        let padding = if rng.percent(30) { 30_000 } else { 0 };
        if may_lose {
            settings.session_queue_bytes = 5 * (padding as u64 + 10);
            settings.session_queue_seconds = 60 + 600 * rng.below(2) as u32;
        }
        let clients = (0..2 + rng.below(3)).map(|number| {
            let v5 = rng.percent(50);
            let maximum = [1, 2, 3, 10, 100][rng.below(5) as usize];
            // The gateway's default window for a client without a Receive Maximum.
            Client::new(format!("c{number}"), v5, if v5 { maximum } else { 20 })
        });
        let clients = clients.collect();
        Run {
            rng,
            fault,
            world: match seed % 3 {
                0 => World::on_cards(gateways, settings, 4),
                _ => World::site(gateways, settings),
            },
            down: None,
            earlier_flash: Flash::default(),
            may_lose,
            store: Store::default(),
            tally: Tally::default(),
            clients,
            history: History::default(),
            wills: Wills::new(gateways > 1),
            number: 0,
            packets_count: 0,
            padding,
            is_traced: std::env::var("SIM_TRACE").is_ok(),
        }
    }

    pub fn trace(&self, what: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>7} {}", runtime::wall_ms() % 10_000_000, what());
        }
    }

    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.rng.below(all.len() as u64) as usize]
    }

    /// Performs one random event, during which the power may be cut.
    fn random_step(&mut self) -> Result<(), Violation> {
        let at = self.rng.below(self.clients.len() as u64) as usize;
        self.disturb();
        let seconds = 1 + self.rng.below(40);
        if !self.clients[at].is_in {
            match self.clients[at].device.is_some() && self.rng.percent(70) {
                true => self.talk(at, &[])?,
                false => self.connect(at, None)?,
            }
        } else {
            match self.rng.below(100) {
                0..3 => self.connect(at, None)?,
                3..8 => self.drop_connection(at)?,
                8..10 => self.leave(at)?,
                10..20 => self.subscribe(at)?,
                20..24 => self.unsubscribe(at)?,
                24..60 => self.publish(at)?,
                60..85 => self.acknowledge_some(at)?,
                85..91 => self.pass(seconds),
                91..94 => self.change_topic()?,
                97 if !self.is_site() => self.trim_log()?,
                94..97 if !self.is_site() => self.bring_back(),
                _ => self.talk(at, &[])?,
            }
        }
        self.fail_if_due()?;
        if !self.is_site() {
            self.read_store()?;
            if !self.is_disturbed() && self.world.machine().is_up() {
                self.wills.idle();
            }
        }
        Ok(())
    }

    /// A client sends `bytes` and handles the packets that it receives.
    pub fn talk(&mut self, at: usize, bytes: &[u8]) -> Result<(), Violation> {
        let Client { device: Some(device), is_in: was_in, .. } = self.clients[at] else {
            return Ok(());
        };
        if !bytes.is_empty() {
            let name = &self.clients[at].name;
            self.trace(|| format!("{name} sends {}", bytes[..bytes.len().min(150)].escape_ascii()));
        }
        let out = self.world.send(device, bytes);
        self.take(at, &out, usize::MAX)?;
        let (has_ended, client) = (self.world.has_ended(device), &self.clients[at]);
        let is_in = client.is_in;
        let what = || format!("{}: the connection has ended", client.name);
        require(Checker::Serves, !has_ended || !is_in, what)?;
        if has_ended {
            // The log was so slow that the gateway did not let it wait any longer.
            self.ended(at);
        }
        if is_in && !was_in { self.publish_again(at) } else { Ok(()) }
    }

    /// A client receives some of the packets that were in flight.
    pub fn take(&mut self, at: usize, out: &[u8], count: usize) -> Result<(), Violation> {
        for mut packet in decode(self.clients[at].v5, out).into_iter().take(count) {
            if let Packet::Publish(arrival) = &mut packet {
                match self.fault {
                    Fault::DupCleared => arrival.dup = false,
                    Fault::OneIdentifier => arrival.identifier = arrival.identifier.min(1),
                    _ => {}
                }
            }
            self.packets_count += 1;
            self.trace(|| format!("{} gets {packet:?}", self.clients[at].name));
            let client = &mut self.clients[at];
            if let (Packet::Connack { .. }, Some(will)) = (&packet, &client.will) {
                self.wills.holds(will);
            }
            client.take(packet, &mut self.history)?;
        }
        Ok(())
    }

    pub fn connect(&mut self, at: usize, is_clean: Option<bool>) -> Result<(), Violation> {
        let (now, mut gateway) = (runtime::now(), self.pick_gateway());
        // Two gateways cannot know which of their CONNECTs is the newer one.
        let Client { gateway: last, is_unanswered, .. } = self.clients[at];
        if is_unanswered && self.world.running().contains(&last) {
            gateway = last;
        }
        // Most clients have persistent sessions, with an occasional clean start.
        let often = if at == 0 || at % 2 == 1 { 4 } else { 85 };
        let is_clean = is_clean.unwrap_or(self.rng.percent(often)) || self.clients[at].wants_new;
        // An older connection stays open until the new one has taken the session over.
        let older = self.clients[at].device.take();
        if older.is_some() {
            self.ended(at);
        }
        let will = self.rng.percent(40).then(|| {
            self.number += 1;
            let topic = self.pick(TOPICS).into();
            let delay = [0, 0, 5, 30][self.rng.below(4) as usize];
            Will { topic, payload: format!("will{}", self.number), delay }
        });
        let client = &mut self.clients[at];
        client.older_wills.extend(client.will.take());
        for before in &client.older_wills {
            self.wills.returned(before, is_clean, now);
        }
        if let Some(will) = &will {
            let delay = if client.v5 && !is_clean { will.delay } else { 0 };
            self.wills.registered(&will.payload, Duration::from_secs(delay.into()));
            client.will = Some(will.payload.clone());
        }
        (client.is_clean, client.is_unanswered) = (is_clean, true);
        if is_clean {
            client.request_clean_start();
        }
        (client.gateway, client.connection) = (gateway, self.history.tick());
        client.device = Some(self.world.connection_at(gateway));
        let connect = Connect {
            name: &client.name,
            v5: client.v5,
            is_clean,
            receive_maximum: match self.fault {
                Fault::LargerWindow => 100,
                _ => client.receive_maximum,
            },
            will: will.as_ref(),
        };
        let bytes = connect.encode();
        self.trace(|| format!("c{at} connects to gateway {gateway}, clean {is_clean}, {will:?}"));
        self.talk(at, &bytes)?;
        if let Some(older) = older {
            self.world.close(older);
        }
        Ok(())
    }

    /// Resends the unfinished publishes of an earlier connection, in the same order.
    fn publish_again(&mut self, at: usize) -> Result<(), Violation> {
        let mut all: Vec<_> = self.clients[at].publishes.clone().into_iter().collect();
        all.sort_by_key(|(_, publish)| publish.number);
        let mut again = Vec::new();
        for (mut identifier, one) in all {
            if self.fault == Fault::RepeatedAsNew && !one.is_released {
                let publishes = &mut self.clients[at].publishes;
                publishes.remove(&identifier);
                identifier += 1_000;
                publishes.insert(identifier, one.clone());
            }
            again.extend(match one.is_released {
                true => pubrel(identifier),
                false => self.encode(at, identifier, one.number),
            });
        }
        self.talk(at, &again)
    }

    /// Closes a client's connection.
    fn ended(&mut self, at: usize) {
        self.trace(|| format!("{} has no connection", self.clients[at].name));
        self.clients[at].device.into_iter().for_each(|device| self.world.close_only(device));
        self.clients[at].disconnected();
        if let Some(will) = &self.clients[at].will {
            self.wills.due(will, runtime::now());
        }
    }

    /// Drops a connection without a DISCONNECT, with packets in flight.
    fn drop_connection(&mut self, at: usize) -> Result<(), Violation> {
        let Some(device) = self.clients[at].device else { return Ok(()) };
        let (out, count) = (self.world.take(device), self.rng.below(6) as usize);
        self.take(at, &out, count)?;
        self.ended(at);
        self.world.settle();
        Ok(())
    }

    /// Sends a DISCONNECT, which withdraws the will.
    fn leave(&mut self, at: usize) -> Result<(), Violation> {
        self.talk(at, &[])?;
        let Some(device) = self.clients[at].device else { return Ok(()) };
        let bytes: &[u8] = if self.fault == Fault::DisconnectLost { &[] } else { &[0xe0, 0] };
        let out = self.world.send(device, bytes);
        self.take(at, &out, usize::MAX)?;
        // It is not read while an earlier packet waits for the log, but it may be later.
        let is_read = self.world.has_ended(device) || bytes.is_empty();
        if let Some(will) = self.clients[at].will.take() {
            self.wills.withdrawn(&will, is_read);
        }
        self.ended(at);
        self.world.settle();
        Ok(())
    }

    fn subscribe(&mut self, at: usize) -> Result<(), Violation> {
        let (filter, qos) = (self.pick(FILTERS), self.rng.below(3) as u8);
        let client = &mut self.clients[at];
        // Retained messages are sent always, for a new subscription, or never.
        let handling = if client.v5 { self.rng.below(3) as u8 } else { 0 };
        let from = self.history.tick();
        let known = client.subscriptions.get(filter);
        let (is_new, is_known) = (known.is_none(), known.is_some_and(|one| one.since.is_some()));
        let subscription = client.subscriptions.entry(filter.into()).or_insert_with(|| {
            Subscription { qos, from, since: None, retained_from: None, is_ending: false }
        });
        subscription.is_ending = false;
        if subscription.qos != qos {
            // Until it is granted, either may hold.
            subscription.since = None;
        }
        if handling == 0 || handling == 1 && !is_known {
            // Retained messages of an earlier request may still be in flight.
            subscription.retained_from.get_or_insert(from);
        }
        let wants_retained = handling == 0 || handling == 1 && is_new;
        let topics = TOPICS.iter().filter(|topic| wants_retained && matches(filter, topic));
        let retained = topics.filter_map(|it| Some((*it, self.history.newest_retained(it)?)));
        let identifier = client.free_identifier();
        let requested =
            PendingRequest::Subscribe { filter: filter.into(), qos, retained: retained.collect() };
        client.requested.insert(identifier, requested);
        let bytes = subscribe(client.v5, identifier, filter, qos | handling << 4);
        self.talk(at, &bytes)
    }

    fn unsubscribe(&mut self, at: usize) -> Result<(), Violation> {
        let client = &mut self.clients[at];
        let count = client.subscriptions.len() as u64;
        let one = client.subscriptions.iter_mut().nth(self.rng.below(count) as usize);
        let Some((filter, subscription)) = one else { return Ok(()) };
        (subscription.is_ending, subscription.since) = (true, None);
        let filter = filter.clone();
        client.expected.retain(|topic, _| !matches(&filter, topic));
        let identifier = client.free_identifier();
        client.requested.insert(identifier, PendingRequest::Unsubscribe { filter: filter.clone() });
        let properties: &[u8] = if client.v5 { &[0] } else { &[] };
        let bytes = packet(0xa2, &[&identifier.to_be_bytes(), properties, &text(&filter)]);
        self.talk(at, &bytes)
    }

    fn publish(&mut self, at: usize) -> Result<(), Violation> {
        let mut all = Vec::new();
        for _ in 0..1 + self.rng.below(5) {
            let (topic, is_deletion) = (self.pick(TOPICS), self.rng.percent(6));
            let (qos, retain) = (self.rng.below(3) as u8, is_deletion || self.rng.percent(20));
            let (attempts, acknowledged) = (Vec::new(), None);
            let message = Message { topic, qos, retain, is_deletion, attempts, acknowledged };
            all.extend(self.start_publish(at, message));
        }
        self.talk(at, &all)
    }

    /// Returns the packet of a new message.
    pub fn start_publish(&mut self, at: usize, message: Message) -> Vec<u8> {
        self.number += 1;
        let (number, client) = (self.number, &mut self.clients[at]);
        let identifier = client.free_identifier();
        if message.qos > 0 {
            client.publishes.insert(identifier, Outgoing { number, is_released: false });
        }
        self.history.messages.insert(number, message);
        self.encode(at, identifier, number)
    }

    /// The packet of the next attempt to publish a message.
    fn encode(&mut self, at: usize, identifier: u16, number: u32) -> Vec<u8> {
        let mut payload = self.history.send(number, self.clients[at].connection);
        let message = &self.history.messages[&number];
        let dup = if message.attempts.len() > 1 { 8 } else { 0 };
        let flags = dup | message.qos << 1 | u8::from(message.retain);
        if self.padding > 0 && !message.is_deletion {
            payload = format!("{payload} {}", "x".repeat(self.padding));
        }
        publish(self.clients[at].v5, flags, message.topic, identifier, &payload)
    }

    /// A client acknowledges some of what it has got.
    fn acknowledge_some(&mut self, at: usize) -> Result<(), Violation> {
        let pending = self.clients[at].pending.len() as u64;
        let count = if self.rng.percent(50) { pending } else { self.rng.below(pending + 1) };
        let take_acks = self.clients[at].take_acks(count as usize);
        self.talk(at, &take_acks)
    }

    /// Requests are delayed for a moment only: a longer delay is a failure of the node.
    fn pass(&mut self, seconds: u64) {
        self.end_delays();
        self.world.passes(if self.is_site() { seconds / 4 } else { seconds });
    }
}
