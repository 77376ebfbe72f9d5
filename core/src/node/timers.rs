//! The node's timers and periodic work.

use super::{Node, Phase};
use weir_protocol::types::{Nanos, Time};

/// The interval between retention checks. Kafka uses five minutes, but a gateway's disk is small.
pub(super) const EXPIRE_EVERY: Nanos = Nanos(10_000_000_000);

/// The interval at which the producers of all partitions are counted, and packing may begin.
const LIMIT_PRODUCERS_EVERY: Nanos = Nanos(500_000_000);

#[derive(Debug)]
pub(super) struct Timers {
    expire: Time,
    /// Has no deadline: producers are only added while requests keep the node running.
    limit_producers: Time,
    /// The time of the last input.
    now: Time,
}

impl Timers {
    pub fn new(now: Time) -> Timers {
        Timers { expire: now + EXPIRE_EVERY, limit_producers: now, now }
    }

    pub fn now(&self) -> Time {
        self.now
    }

    pub fn deadline(&self) -> Option<Time> {
        Some(self.expire)
    }
}

impl Node {
    pub(super) fn on_timers(&mut self, now: Time) {
        self.timers.now = now;
        self.with_fetches(|fetches, cx| fetches.expire(cx, now));
        self.release_held(now);
        self.with_shares(now, |shares, cx| shares.tick(cx, now));
        let expired = self.produces.expired(now);
        self.respond_to_produces(expired);
        self.meters.end_mutes(now, &mut self.outputs);
        self.with_logins(|logins, clients| logins.finish_due(clients, now));
        self.expire_deletions(now);
        self.tick_site(now);
        self.tick_replicas(now);
        self.repair(now);
        if now >= self.timers.limit_producers && matches!(self.phase, Phase::Serving) {
            self.timers.limit_producers = now + LIMIT_PRODUCERS_EVERY;
            self.log.limit_producers(self.coordinators.memory);
            self.maintain_packing(now);
        }
        if now < self.timers.expire {
            return;
        }
        self.timers.expire = now + EXPIRE_EVERY;
        if matches!(self.phase, Phase::Serving) {
            self.log.expire(now, self.clock.wall_time(now));
            self.expire_coordinated(now);
            self.check_hanging(now);
        }
    }
}
