//! Decides which writes wait for the flush budget: only those that nobody is waiting for.
//!
//! | write | is hurried |
//! |---|---|
//! | the MQTT broker's readings and sessions | if its request [says so](Haste) |
//! | Produce, OffsetCommit | if the client is [held back](weir_protocol::haste::Pacing) |
//! | Produce | also in a transaction, or if a downlink is waiting to pass it to a device |
//! | any that an MQTT broker needs to read, to accept a subscription or a session | always |
//! | a follower's copy | if its leader's write was |
//! | metadata, group membership, transactions | always |
//! | maintenance | while a producer waits for the space that it frees; large commits never wait |

use super::connections::{Caller, Connections};
use super::fetch::Fetches;
use super::lazy::Lazy;
use super::produce::Produces;
use super::replication::Replicas;
use super::shares::Shares;
use super::site::HISTORY_LEVEL;
use crate::metadata::Image;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem::replace;
use serde::{Deserialize, Serialize};
use weir_log::{Log, Spender};
use weir_protocol::auth::Principal;
use weir_protocol::haste::Haste;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{MQTT_DELIVERY, Nanos, Offset, PartitionNumber, Time, is_reserved};
use weir_protocol::wire::ApiKey;

/// The interval at which a card with a budget affords the transactions of a busy query. Each takes
/// three commits of about two pages, and a card of 32 GB is allowed three pages a second.
const RESULTS_INTERVAL: Nanos = Nanos(10_000_000_000);

/// The causes of a card's recent wear, each list with the heaviest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Wearers {
    /// The clients that had commits hurried, with their percentage of the wear.
    pub clients: Vec<(String, u64)>,
    /// The same for the topics that filled most of the other commits.
    pub topics: Vec<(String, u64)>,
}

/// The parts of the node that know who is waiting for a write, and that hurry it.
pub(super) struct Hurrying<'a> {
    pub now: Time,
    pub log: &'a mut Log,
    pub replicas: &'a mut Replicas,
    pub connections: &'a mut Connections,
    pub fetches: &'a Fetches,
    pub produces: &'a Produces,
    pub shares: &'a Shares,
    pub lazy: &'a Lazy,
    pub flush_interval: Nanos,
}

/// Returns whether the flush that a new request causes may wait for the budget.
pub(super) fn is_patient(
    connections: &mut Connections,
    image: &Image,
    Caller { conn, api, .. }: Caller,
    haste: Option<Haste>,
) -> bool {
    // From this level on, every MQTT broker of the site marks its patient requests.
    let is_urgent = connections.is_for_devices(conn) && image.level() >= HISTORY_LEVEL;
    let now_ms = connections.now_ms();
    let Some(connection) = connections.get_mut(conn) else { return false };
    let haste = haste.filter(|_| connection.identity.principal == Principal::Gateway);
    match (api, haste) {
        (_, Some(Haste::Patient)) => true,
        (_, Some(Haste::Hurried(name))) => {
            connection.on_behalf_of = Some(name);
            false
        }
        (ApiKey::Produce, None) if is_urgent => false,
        (ApiKey::Produce | ApiKey::OffsetCommit, None) => {
            !connection.pacing.ask(now_ms, connection.waiting())
        }
        _ => false,
    }
}

impl Hurrying<'_> {
    /// The milliseconds for which an MQTT broker or a query may hold back further records for these
    /// partitions, if none of its clients waits for them. It is sent as a negative throttle time,
    /// because other clients pause for a positive one.
    pub fn patience_ms(&self, caller: Caller, appended: &[(PartitionNumber, Offset)]) -> i32 {
        let is_for_queries = self.connections.is_for_queries(caller.conn);
        let patience = if is_for_queries && self.log.has_budget() {
            RESULTS_INTERVAL
        } else if self.connections.is_for_devices(caller.conn) {
            // The flush budget may add almost a second before a query sees the records.
            let is_queried = self.lazy.is_queried(self.now);
            Nanos(self.flush_interval.0 / if is_queried { 4 } else { 1 })
        } else {
            return 0;
        };
        let is_awaited = |&(number, _): &(PartitionNumber, Offset)| {
            self.shares.is_waiting_for(number)
                || self.fetches.has_eager_consumer(self.connections, number)
                || is_for_queries && self.fetches.has_downlink(self.connections, number)
        };
        if appended.iter().any(is_awaited) { 0 } else { (patience.0 / 1_000_000) as i32 }
    }

    /// Hurries the batches that a produce request has appended, unless they can wait. Call it
    /// before they are offered to the followers. Returns other partitions whose followers need
    /// to be told.
    pub fn produced(
        self,
        caller: Caller,
        is_transactional: bool,
        ends: &[(PartitionNumber, Offset)],
    ) -> Vec<PartitionNumber> {
        let numbers = || ends.iter().map(|(number, _)| *number);
        let is_command = |number| self.fetches.has_downlink(self.connections, number);
        let is_patient = caller.is_patient
            && !is_transactional
            && (self.connections.is_for_devices(caller.conn) || !numbers().any(is_command));
        let connection = self.connections.get_mut(caller.conn);
        let had_patient =
            connection.is_some_and(|it| replace(&mut it.has_patient_writes, is_patient));
        if is_patient {
            return Vec::new();
        }
        // Responses are sent in order, so the client also waits for its earlier requests.
        let earlier = self.produces.partitions().take_while(|_| had_patient);
        let earlier: Vec<_> = earlier.filter(|it| numbers().all(|own| own != *it)).collect();
        self.flush(Some(caller), numbers().chain(earlier.iter().copied()));
        earlier
    }

    /// Hurries these partitions if a reader cannot see all their records yet.
    pub fn for_reader(self, numbers: &[PartitionNumber]) {
        let is_behind = |number: &PartitionNumber| {
            let high_watermark = self.replicas.high_watermark(*number);
            self.log.partition(*number).is_some_and(|view| high_watermark < view.log_end)
        };
        if numbers.iter().any(is_behind) {
            self.flush(None, numbers.iter().copied());
        }
    }

    /// Flushes what is pending without waiting for the budget, also on these partitions' followers.
    pub fn flush(self, caller: Option<Caller>, numbers: impl IntoIterator<Item = PartitionNumber>) {
        let name = caller.map_or("", |caller| self.connections.name_of(caller.conn));
        self.log.hurry(self.now, name);
        for number in numbers {
            let end = self.log.partition(number).map(|view| view.log_end).unwrap_or_default();
            self.replicas.hurry_followers(number, end, name);
        }
    }
}

impl Wearers {
    pub(super) fn of(log: &Log, image: &Image) -> Wearers {
        let total = log.spenders().map(|(_, share)| share).sum::<u64>().max(1);
        let (mut clients, mut topics) = (SmallMap::<&str, u64>::new(), SmallMap::new());
        for (spender, share) in log.spenders() {
            let (list, name) = match spender {
                Spender::Client(name) => (&mut clients, name.as_str()),
                Spender::Partition(number) => match image.topic_of(*number) {
                    Some(it) if !is_reserved(&it.name) || it.name == MQTT_DELIVERY => {
                        (&mut topics, it.name.as_str())
                    }
                    _ => continue,
                },
            };
            *list.entry(name).or_default() += share;
        }
        let [clients, topics] = [clients, topics].map(|list| {
            let percent = |(name, share): (&&str, &u64)| (String::from(*name), share * 100 / total);
            let mut list: Vec<_> = list.iter().map(percent).collect();
            list.sort_by_key(|(_, percent)| Reverse(*percent));
            list
        });
        Wearers { clients, topics }
    }
}
