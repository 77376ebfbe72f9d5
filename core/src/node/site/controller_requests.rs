//! Requests from a gateway to the controller, which may be a peer or the gateway itself.
//!
//! | request | when | without a response |
//! |---|---|---|
//! | register | this incarnation is not in the image | retried with each heartbeat |
//! | heartbeat | often while joining or leaving, otherwise occasionally | retried |
//! | leave in-sync sets | local records were lost to damage | retried at the next check |
//! | change in-sync sets | a leader requests a change | the leader retries |
//! | producer ids | none are left | waiting clients are told to retry |
//! | create topics | a client looked up a missing topic | the client retries |
//! | update the TLS address | the image has a different one | retried after a delay |
//!
//! Pending requests are lost when the connection or the controller is. Any message shows the
//! controller that a gateway is alive. Heartbeats additionally report that the gateway has applied
//! its registration, and that it wants to stop.

use super::super::Node;
use super::super::changes::{After, Ask, Asker, Change, Then, Told};
use super::TRANSACTIONS_LEVEL;
use crate::peer::Message;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Time};

/// The heartbeat interval while a gateway is joining or leaving, and otherwise.
const HEARTBEAT_MS: u64 = 300;
const HEARTBEAT_IDLE_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub(in crate::node) struct Asks {
    last: u64,
    /// Requests in flight, with the controller that each was sent to.
    open: BTreeMap<u64, (NodeId, After)>,
    /// Actions waiting until the entry with that index has been applied to the image.
    until: BTreeMap<u64, Vec<Then>>,
    heartbeat: Time,
    /// The earliest time to publish the TLS address again.
    tls_address: Time,
    /// The last logged reason that the controller rejected this gateway's registration.
    refused: String,
    /// Whether this gateway is shutting down, and whether the controller has allowed it to.
    pub stopping: bool,
    pub may_stop: bool,
}

impl Asks {
    /// Request ids start at a different value in each incarnation, because responses to the
    /// previous one may still arrive.
    pub fn new(incarnation: [u8; 16]) -> Asks {
        let [a, b, c, d, ..] = incarnation;
        Asks { last: u64::from(u32::from_le_bytes([a, b, c, d])) << 32, ..Asks::default() }
    }

    pub fn deadline(&self) -> Time {
        self.heartbeat
    }

    /// Makes the next heartbeat due immediately.
    pub fn hurry(&mut self) {
        self.heartbeat = Time::ZERO;
    }
}

impl Node {
    pub(in crate::node) fn ask(&mut self, now: Time, ask: Ask, after: After) {
        let me = self.settings.node;
        let controller = self.site.controller_id();
        let controller = controller.filter(|it| self.site.is_reachable(*it));
        let Some(controller) = controller else { return self.ask_failed(now, after) };
        self.site.asks.last += 1;
        let id = self.site.asks.last;
        self.site.asks.open.insert(id, (controller, after));
        if controller == me {
            return self.asked(now, Asker::Own(id), ask);
        }
        self.tell_peer(controller, Message::Ask(ask.encode(id).into()));
    }

    /// Queues a gateway's request on this gateway, which is the controller.
    pub(super) fn asked(&mut self, now: Time, asker: Asker, ask: Ask) {
        match ask {
            Ask::CreateTransactions => self.want_level(now, TRANSACTIONS_LEVEL),
            Ask::Level(level) => self.want_level(now, level),
            _ => {}
        }
        self.change(now, Change::Asked(asker, ask));
    }

    /// Sends the controller's response to the gateway that made the request.
    pub(in crate::node) fn tell(&mut self, now: Time, asker: Asker, told: Told) {
        match asker {
            Asker::Own(id) => self.on_told(now, self.settings.node, id, told),
            Asker::Peer(node, id) => {
                let bytes = postcard::to_allocvec(&(id, told));
                let bytes = bytes.expect("what is told has no type that postcard lacks");
                self.tell_peer(node, Message::Told(bytes.into()));
            }
        }
    }

    pub(super) fn on_told(&mut self, now: Time, from: NodeId, id: u64, told: Told) {
        let asked = self.site.asks.open.remove(&id);
        let Some((_, after)) = asked.filter(|(controller, _)| *controller == from) else { return };
        match (told, after) {
            (Told::Done(index), After::Then(then)) if index > self.site.applied => {
                self.site.asks.until.entry(index).or_default().push(then);
            }
            (Told::Done(_), After::Then(then)) => self.then(now, then),
            (Told::Registered(Err(why)), _) => {
                if self.site.asks.refused != why {
                    log::error!(
                        "the controller (gateway {}) refused to register this gateway: {why}",
                        from.0
                    );
                }
                self.site.asks.refused = why;
            }
            (Told::Standing(Ok(standing)), _) => {
                self.site.asks.may_stop |= standing.may_stop && self.site.asks.stopping;
                self.leave(now);
            }
            (Told::Altered(altered), After::AlterPartitions(numbers)) => {
                self.on_alter_partitions_answered();
                let granted = altered.unwrap_or_default();
                let granted = granted.into_iter().map(|one| one.is_ok());
                let all = numbers.into_iter().zip(granted.chain(core::iter::repeat(false)));
                for (number, _) in all.filter(|(_, granted)| !granted) {
                    self.on_alter_partition_refused(now, number);
                }
            }
            (Told::ProducerIds(Ok(block)), _) => self.on_producer_ids(now, block),
            (Told::Failed, after) | (_, after @ After::ProducerIds) => self.ask_failed(now, after),
            _ => {}
        }
    }

    /// Fails a request that could not be delivered to a controller.
    fn ask_failed(&mut self, now: Time, after: After) {
        match after {
            After::Nothing => {}
            After::Then(then) => self.then(now, then),
            After::ProducerIds => self.on_no_producer_ids(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            After::AlterPartitions(numbers) => {
                self.on_alter_partitions_answered();
                for number in numbers {
                    self.on_alter_partition_refused(now, number);
                }
            }
        }
    }

    /// Fails the requests sent to gateways that have disconnected or are no longer the controller.
    pub(super) fn fail_asks(&mut self, now: Time, gone: impl Fn(NodeId) -> bool) {
        let open = core::mem::take(&mut self.site.asks.open);
        let (failed, open) = open.into_iter().partition(|(_, (controller, _))| gone(*controller));
        self.site.asks.open = open;
        let failed: BTreeMap<u64, (NodeId, After)> = failed;
        for (_, after) in failed.into_values() {
            self.ask_failed(now, after);
        }
    }

    /// Runs the actions that were waiting for entries up to `index` to be applied.
    pub(super) fn after_applied(&mut self, now: Time, index: u64) {
        let later = self.site.asks.until.split_off(&(index + 1));
        let due = core::mem::replace(&mut self.site.asks.until, later);
        for then in due.into_values().flatten() {
            self.then(now, then);
        }
    }

    /// Publishes the address for TLS clients, because each gateway lists all gateways.
    pub(super) fn tell_tls_address(&mut self, now: Time) {
        let (me, tls) = (self.settings.node, self.settings.advertised_tls.as_ref());
        let port = tls.map(|tls| tls.port);
        let host = tls.and_then(|tls| tls.host.as_deref());
        let host = host.filter(|host| *host != self.settings.advertised_host);
        let own = self.image.broker(me).filter(|own| !own.fenced);
        let own = own.filter(|own| (own.tls_host(), own.tls_port()) != (host, port));
        let Some(epoch) = own.map(|own| own.epoch).filter(|_| now >= self.site.asks.tls_address)
        else {
            return;
        };
        let controller = self.site.controller_id().and_then(|it| self.site.peers.get(&it));
        let is_old = controller.is_some_and(|hello| hello.version < TRANSACTIONS_LEVEL);
        if !is_old && self.image.brokers().count() > 1 {
            let ask = Ask::TlsAddress { node: me, epoch, port, host: host.map(String::from) };
            self.site.asks.tls_address = now.plus_ms(HEARTBEAT_IDLE_MS);
            self.ask(now, ask, After::Nothing);
        }
    }

    /// Sends a registration or heartbeat, if one is due.
    pub(super) fn beat(&mut self, now: Time) {
        if now < self.site.asks.heartbeat || !self.site.beats(&self.image) {
            return;
        }
        let settled = self.image.is_alive(self.settings.node) && !self.site.asks.stopping;
        let ask = self.heartbeat();
        let pause = if ask.is_some() && settled { HEARTBEAT_IDLE_MS } else { HEARTBEAT_MS };
        self.site.asks.heartbeat = now.plus_ms(pause);
        let ask = match ask {
            Some(heartbeat) => Ask::Heartbeat(heartbeat),
            None => Ask::Register(self.registration()),
        };
        self.ask(now, ask, After::Nothing);
    }
}
