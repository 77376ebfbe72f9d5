//! What is told of subscribers, and what the gateway tells of itself to them: `$SYS` and its
//! status.

use super::Delivery;
use super::deliver::At;
use super::filters::{Options, is_match};
use super::groups::is_shared;
use super::message::{Copy, Message};
use super::readers::Readers;
use super::subscriber::Cursor;
use crate::ingest::{Ingest, PartitionHandle};
use crate::mqtt::connection::Outputs;
use crate::mqtt::packet::is_sys;
use crate::mqtt::status::{Behind, Counters};
use crate::slab::Key;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

/// How many of those who are behind are named.
const BEHIND_MAX: usize = 10;

/// A client that is away, and where its subscriber stands.
type Asleep<'a> = (&'a str, Vec<(PartitionHandle, i64)>);

impl Delivery {
    /// Tells what it has done and has.
    pub fn count(&self, counters: &Counters) {
        let subscribers = self.subscribers.len() + self.asleep_count;
        counters.subscribers.store(subscribers as u64, Relaxed);
        counters.retained.store(self.retained.len() as u64, Relaxed);
        counters.delivered.store(self.delivered, Relaxed);
        counters.dropped.store(self.dropped, Relaxed);
        counters.too_large.store(self.too_large, Relaxed);
        counters.withheld.store(self.withheld, Relaxed);
        counters.overtaken.store(self.overtaken, Relaxed);
        counters.nameless.store(self.downlink.nameless, Relaxed);
    }

    /// Subscriptions of all clients, connected or not: those that are shared, or the others.
    pub fn subscriptions(&mut self, shared: bool) -> usize {
        let all = self.subscribers.iter_mut().flat_map(|(_, one)| &one.subscriptions);
        all.filter(|(filter, _)| is_shared(filter) == shared).count()
    }

    /// Whether a connected client has subscribed to the gateway's own figures.
    pub fn is_sys_wanted(&mut self) -> bool {
        let mut connected = self.subscribers.iter_mut().filter(|(_, one)| one.link.is_some());
        connected.any(|(_, one)| one.subscriptions.iter().any(|(filter, _)| is_sys(filter)))
    }

    /// Gives a figure to all who listen.
    pub fn tell(&mut self, topic: &str, value: &str, outputs: &mut Outputs) {
        self.deliver(&figure(topic, value), At::Now, outputs);
    }

    /// Gives a figure to a client whose subscription is new, if it matches.
    pub fn tell_one(
        &mut self,
        key: Key,
        (filter, options): (&str, Options),
        topic: &str,
        value: &str,
        outputs: &mut Outputs,
    ) {
        let link = self.subscribers.get(key).and_then(|subscriber| subscriber.link);
        let Some(link) = link.filter(|_| is_match(filter, topic)) else { return };
        let identifiers = [options.identifier];
        let copy = Copy {
            version: link.version,
            qos: 0,
            dup: false,
            retain: true,
            packet_identifier: 0,
            subscriptions: if options.identifier > 0 { &identifiers } else { &[] },
        };
        self.send(key, &figure(topic, value), &copy, outputs);
    }

    /// Records that wait in the log for subscribers, each counted once. `asleep` are the places of
    /// those that are away.
    pub fn waiting<'a>(
        &mut self,
        asleep: impl Iterator<Item = Asleep<'a>>,
        ingest: &Ingest,
    ) -> u64 {
        let mut most: BTreeMap<PartitionHandle, u64> = BTreeMap::new();
        let Delivery { subscribers, readers, .. } = self;
        let awake = subscribers.iter_mut().flat_map(|(_, one)| one.cursors.iter().map(at));
        for (place, next) in awake.chain(asleep.flat_map(|(_, cursors)| cursors)) {
            let lag = lag((place, next), readers, ingest);
            most.entry(place).and_modify(|most| *most = lag.max(*most)).or_insert(lag);
        }
        most.values().sum()
    }

    /// Who is furthest behind, the furthest first.
    pub fn behind<'a>(
        &'a mut self,
        asleep: impl Iterator<Item = Asleep<'a>>,
        ingest: &Ingest,
    ) -> Vec<Behind> {
        let Delivery { subscribers, readers, .. } = self;
        let lag = |cursor| lag(cursor, readers, ingest);
        let awake = subscribers.iter_mut().map(|(_, one)| {
            let sum = one.cursors.iter().map(at).map(lag).sum();
            (sum, &*one.client_id, one.link.is_some())
        });
        let asleep = asleep.map(|(client_id, cursors)| {
            let sum = cursors.into_iter().map(lag).sum();
            (sum, client_id, false)
        });
        let all = awake.chain(asleep).filter(|(lag, ..)| *lag > 0);
        let mut all: Vec<(u64, &str, bool)> = all.collect();
        all.sort_unstable_by_key(|(lag, ..)| std::cmp::Reverse(*lag));
        let named = all.iter().take(BEHIND_MAX).map(|(lag, client_id, connected)| Behind {
            client_id: client_id.to_string(),
            connected: *connected,
            lag: *lag,
        });
        named.collect()
    }
}

fn at(cursor: &Cursor) -> (PartitionHandle, i64) {
    (cursor.place, cursor.next)
}

/// Offsets between a subscriber and the end of a partition.
fn lag((place, next): (PartitionHandle, i64), readers: &Readers, ingest: &Ingest) -> u64 {
    // Others write to it, too, but only those who read it learn of that.
    let read = readers.next(place).unwrap_or(0);
    ingest.end(place).max(read).saturating_sub(next).max(0) as u64
}

/// Figures are retained at Mosquitto, too.
fn figure<'a>(topic: &'a str, value: &'a str) -> Message<'a> {
    Message {
        topic,
        publisher: "",
        qos: 0,
        retain: true,
        payload: value.as_bytes(),
        time: i64::MAX,
        expiry: None,
        properties: &[],
        stored_in: None,
    }
}
