//! Describes, alters and enforces client quotas (KIP-13, KIP-219).
//!
//! Each gateway meters its own clients, as each broker does in Kafka. A client that exceeds a quota
//! gets its response immediately, and `throttle_time_ms` tells it how long the driver will stop
//! reading from its connection ([`Output::Mute`]).
//!
//! | quota | measures | charged |
//! |---|---|---|
//! | `producer_byte_rate` | bytes of a Produce request | when it arrives |
//! | `consumer_byte_rate` | bytes of a Fetch response | with the next request |
//! | `request_percentage` | how long the driver was busy with a request | with the next request |
//! | `connection_creation_rate` | a connection from an address | when it is opened |
//!
//! Connections without an address are the gateway's own (MQTT, mirrors): they have no quota. As in
//! Kafka, a client that has not logged in is `ANONYMOUS`.

use super::{Node, Output};
use crate::metadata::quotas::{Payer, QuotaKey, Usage, WINDOW_SECONDS};
use alloc::collections::{BTreeMap, BTreeSet};
use weir_protocol::limits::QUOTA_PAYERS_MAX;
use weir_protocol::types::{ConnId, Nanos, Time};
use weir_protocol::wire::ApiKey;

#[derive(Debug, Default)]
pub(super) struct Meters {
    used: BTreeMap<Payer, (f64, Usage)>,
    /// Muted connections, and when each is unmuted.
    muted: BTreeMap<ConnId, Time>,
    ends: BTreeSet<(Time, ConnId)>,
}

impl Meters {
    pub fn deadline(&self) -> Option<Time> {
        self.ends.first().map(|(end, _)| *end)
    }

    fn add(&mut self, now: Time, (rate, payer): (f64, Payer), amount: f64) -> u64 {
        if !self.used.contains_key(&payer) && self.used.len() >= QUOTA_PAYERS_MAX {
            weir_protocol::limit_reached!(
                "the limit of {QUOTA_PAYERS_MAX} clients with an active quota has been reached: \
                 usage is reset for the least active clients"
            );
            self.make_room(now);
        }
        let (known_rate, usage) = self.used.entry(payer).or_insert((rate, Usage::new(now)));
        *known_rate = rate;
        usage.add(now, rate, amount)
    }

    /// Evicts the entries with no remaining usage or, failing that, the one whose usage expires
    /// first.
    fn make_room(&mut self, now: Time) {
        self.used.retain(|_, (rate, usage)| usage.left(now, *rate) > 0.0);
        if self.used.len() < QUOTA_PAYERS_MAX {
            return;
        }
        let owed = |(rate, usage): &(f64, Usage)| usage.left(now, *rate) / rate;
        let least = self.used.iter().min_by(|(_, a), (_, b)| owed(a).total_cmp(&owed(b)));
        if let Some(payer) = least.map(|(payer, _)| payer.clone()) {
            self.used.remove(&payer);
        }
    }
}

impl Node {
    /// Whether the driver must report request handling times ([`super::Input::Worked`]).
    pub fn meters_time(&self) -> bool {
        self.image.quotas().has(QuotaKey::RequestPercentage)
    }

    /// Charges a new connection to the quota of its address.
    pub(super) fn meter_connection(&mut self, now: Time, conn: ConnId, address: &str) {
        let quota = self.image.quotas().of_address(address);
        let throttle_ms = quota.map_or(0, |quota| self.meters.add(now, quota, 1.0));
        self.mute(now, conn, throttle_ms);
    }

    /// Charges a request to the client's quotas. Returns the throttle time in milliseconds.
    pub(super) fn meter_request(
        &mut self,
        now: Time,
        conn: ConnId,
        api: ApiKey,
        bytes: usize,
    ) -> i32 {
        let Some(connection) = self.connections.get_mut(conn) else { return 0 };
        let fetched = core::mem::take(&mut connection.fetched_bytes);
        connection.has_records |=
            matches!(api, ApiKey::Produce | ApiKey::Fetch | ApiKey::ShareFetch);
        if self.image.quotas().is_empty() {
            return 0;
        }
        let produced = if api == ApiKey::Produce { bytes } else { 0 };
        let used = [
            (QuotaKey::ProducerByteRate, produced),
            (QuotaKey::ConsumerByteRate, fetched),
            // The time spent on earlier requests has already been charged.
            (QuotaKey::RequestPercentage, 0),
        ];
        let throttles = used.map(|(key, amount)| match amount {
            0 if key != QuotaKey::RequestPercentage => 0,
            amount => self.meter(now, conn, key, amount as f64),
        });
        throttles.into_iter().max().unwrap_or(0)
    }

    /// Charges `amount` to one quota. Returns the throttle time in milliseconds.
    fn meter(&mut self, now: Time, conn: ConnId, key: QuotaKey, amount: f64) -> i32 {
        let Some((rate, payer)) = self.quota_of(conn, key) else { return 0 };
        let throttle_ms = self.meters.add(now, (rate, payer), amount);
        self.mute(now, conn, throttle_ms);
        throttle_ms as i32
    }

    /// Charges the time spent handling a request.
    pub(super) fn on_worked(&mut self, now: Time, conn: ConnId, time: Nanos) {
        if let Some(quota) = self.quota_of(conn, QuotaKey::RequestPercentage) {
            self.meters.add(now, quota, percents(time));
        }
    }

    /// Returns the size limit of a fetch response: the remainder of the quota window, but at least
    /// one batch.
    pub(super) fn fetch_bytes_max(&self, now: Time, conn: ConnId) -> usize {
        let quota = self.quota_of(conn, QuotaKey::ConsumerByteRate);
        quota.map_or(usize::MAX, |(rate, payer)| {
            let used = self.meters.used.get(&payer).map_or(0.0, |(_, usage)| usage.left(now, rate));
            ((rate * WINDOW_SECONDS - used) as usize).max(1)
        })
    }

    fn quota_of(&self, conn: ConnId, key: QuotaKey) -> Option<(f64, Payer)> {
        let connection = self.connections.get(conn).filter(|it| !it.identity.host.is_empty())?;
        let user = connection.identity.principal.name();
        self.image.quotas().of_client(key, user, &connection.client_id)
    }

    fn mute(&mut self, now: Time, conn: ConnId, throttle_ms: u64) {
        if throttle_ms == 0 {
            return;
        }
        let end = now.plus_ms(throttle_ms);
        let before = self.meters.muted.get(&conn).copied();
        if before.is_some_and(|before| before >= end) {
            return;
        }
        match before {
            Some(before) => drop(self.meters.ends.remove(&(before, conn))),
            None => self.outputs.push_back(Output::Mute { conn, muted: true }),
        }
        self.meters.muted.insert(conn, end);
        self.meters.ends.insert((end, conn));
    }

    pub(super) fn end_mutes(&mut self, now: Time) {
        while let Some((end, conn)) = self.meters.ends.first().copied()
            && end <= now
        {
            self.forget_mute(conn);
            self.outputs.push_back(Output::Mute { conn, muted: false });
        }
    }

    pub(super) fn forget_mute(&mut self, conn: ConnId) {
        if let Some(end) = self.meters.muted.remove(&conn) {
            self.meters.ends.remove(&(end, conn));
        }
    }
}

/// Converts a duration to a percentage of one second.
fn percents(time: Nanos) -> f64 {
    time.0 as f64 / 1e7
}
