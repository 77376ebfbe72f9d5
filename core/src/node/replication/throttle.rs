//! Throttles the copying of replicas that are moved here, so that a move leaves bandwidth for
//! clients.
//!
//! | replicas | rate |
//! |---|---|
//! | named by `kafka-reassign-partitions --throttle` | the one that it has set |
//! | added by the controller | `cluster.copy_rate`, for the records that exist already |
//!
//! Each rate is divided among its replicas. In-sync replicas are never throttled, because the high
//! watermark waits for them.

use super::super::Node;
use crate::metadata::Image;
use crate::metadata::configs::{FOLLOWER_RATE, FOLLOWER_THROTTLED, elements};
use crate::replica::Throttle;
use alloc::format;
use alloc::vec::Vec;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::{NodeId, PartitionNumber, Time};

impl Node {
    /// Recomputes the followers' throttles after rates, ISRs or topics have changed.
    pub(in crate::node) fn set_throttles(&mut self, now: Time) {
        let rates = rates(&self.image, self.settings.node, self.settings.healing.copy_rate);
        let mut changed = Vec::new();
        for (number, following) in self.replicas.all_followed() {
            let throttle = rates.get(&number).copied();
            if core::mem::replace(&mut following.follower.throttle, throttle) != throttle {
                changed.push(number);
            }
        }
        changed.into_iter().for_each(|number| self.replicas.schedule.set(number, Some(now)));
    }
}

/// The limit for each throttled replica of a gateway.
fn rates(image: &Image, me: NodeId, copy_rate: u64) -> SmallMap<PartitionNumber, Throttle> {
    let set_rate = image.broker(me).and_then(|own| own.configs.get(FOLLOWER_RATE)?.parse().ok());
    let is_leaving = |node: &NodeId| {
        !image.is_alive(*node) || image.broker(*node).is_some_and(|it| it.is_leaving())
    };
    let (mut listed, mut added) = (SmallSet::new(), SmallSet::new());
    for number in image.replicas_on(me) {
        let Some(state) = image.state(number).filter(|it| !it.is_in_sync(me)) else { continue };
        let is_placed = image.topic_of(number).is_some_and(|topic| topic.is_placed);
        if set_rate.is_some() && is_listed(image, me, number) {
            listed.insert(number);
        } else if state.adding.contains(&me)
            && (!is_placed || state.removing.iter().any(is_leaving))
        {
            added.insert(number);
        }
    }
    let shares = |numbers: SmallSet<PartitionNumber>, rate: u64, kind: fn(u64) -> Throttle| {
        let share = (rate / (numbers.len() as u64).max(1)).max(1);
        numbers.into_iter().map(move |number| (number, kind(share)))
    };
    let listed = shares(listed, set_rate.unwrap_or(0), Throttle::All);
    listed.chain(shares(added, copy_rate, Throttle::Backlog)).collect()
}

fn is_listed(image: &Image, me: NodeId, number: PartitionNumber) -> bool {
    let Some(of) = image.partition_of(number) else { return false };
    let listed = image.topic_by_id(of.topic).and_then(|it| it.configs.get(FOLLOWER_THROTTLED));
    let this = format!("{}:{}", of.index, me.0);
    listed.is_some_and(|listed| elements(listed).any(|one| one == "*" || one == this))
}
