//! Decides which writes wait for the flush budget: only those that nobody is waiting for.
//!
//! | write | is hurried |
//! |---|---|
//! | the MQTT broker's readings and sessions | if its request [says so](Haste) |
//! | Produce, OffsetCommit | if the client is [held back](weir_protocol::haste::Pacing) |
//! | Produce | also in a transaction, or if a downlink is waiting to pass it to a device |
//! | a follower's copy | if its leader's write was |
//! | metadata, group membership, transactions | always |
//! | maintenance | never, but large commits do not wait |

use super::Node;
use super::connections::Caller;
use super::site::HISTORY_LEVEL;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use serde::{Deserialize, Serialize};
use weir_log::Spender;
use weir_protocol::auth::Principal;
use weir_protocol::haste::Haste;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{ConnId, MQTT_DELIVERY, Offset, PartitionNumber, Time, is_reserved};
use weir_protocol::wire::ApiKey;

/// The causes of a card's recent wear, each list with the heaviest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Wearers {
    /// The clients that had commits hurried, with their percentage of the wear.
    pub clients: Vec<(String, u64)>,
    /// The same for the topics that filled most of the other commits.
    pub topics: Vec<(String, u64)>,
}

impl Node {
    /// Returns whether the flush that a new request causes may wait for the budget.
    pub(super) fn is_patient(&mut self, conn: ConnId, api: ApiKey, haste: Option<Haste>) -> bool {
        // From this level on, every MQTT broker of the site marks its patient requests.
        let is_urgent =
            self.connections.is_for_devices(conn) && self.image.level() >= HISTORY_LEVEL;
        let now_ms = self.connections.now_ms();
        let Some(connection) = self.connections.get_mut(conn) else { return false };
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

    /// Hurries the batches that a produce request has appended, unless they can wait. Call it
    /// before they are offered to the followers.
    pub(super) fn hurry_produced(
        &mut self,
        now: Time,
        caller: Caller,
        is_transactional: bool,
        ends: &[(PartitionNumber, Offset)],
    ) {
        let is_command = |&(number, _): &(PartitionNumber, Offset)| {
            self.fetches.has_downlink(&self.connections, number)
        };
        let is_patient = caller.is_patient
            && !is_transactional
            && (self.connections.is_for_devices(caller.conn) || !ends.iter().any(is_command));
        let Some(connection) = self.connections.get_mut(caller.conn) else { return };
        let had_patient = core::mem::replace(&mut connection.has_patient_writes, is_patient);
        if is_patient {
            return;
        }
        // Responses are sent in order, so the client also waits for its earlier requests.
        let earlier: Vec<_> = self.produces.partitions().take_while(|_| had_patient).collect();
        self.hurry(now, Some(caller), ends.iter().map(|it| it.0).chain(earlier.iter().copied()));
        for number in earlier.into_iter().filter(|it| ends.iter().all(|end| end.0 != *it)) {
            self.serve_parked(now, number);
        }
    }

    /// Flushes what is pending without waiting for the budget, also on these partitions' followers.
    pub(super) fn hurry(
        &mut self,
        now: Time,
        caller: Option<Caller>,
        numbers: impl IntoIterator<Item = PartitionNumber>,
    ) {
        let name = caller.map_or("", |caller| self.connections.name_of(caller.conn));
        self.log.hurry(now, name);
        for number in numbers {
            let end = self.log.partition(number).map(|view| view.log_end).unwrap_or_default();
            self.replicas.hurry_followers(number, end, name);
        }
    }

    pub(super) fn wearers(&self) -> Wearers {
        let total = self.log.spenders().map(|(_, share)| share).sum::<u64>().max(1);
        let (mut clients, mut topics) = (SmallMap::<&str, u64>::new(), SmallMap::new());
        for (spender, share) in self.log.spenders() {
            let (list, name) = match spender {
                Spender::Client(name) => (&mut clients, name.as_str()),
                Spender::Partition(number) => match self.image.topic_of(*number) {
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
