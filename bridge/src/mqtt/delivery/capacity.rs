//! The limits on the memory of all subscribers together: their filters, and messages that they
//! have not read yet.

use super::Delivery;
use super::filters::memory_bytes;
use super::subscriber::{OUTPUT_BYTES_MAX, OutputLimits};
use crate::mqtt::connection::Connection;
use crate::slab::Key;
use weir_core::limit_reached;
use weir_core::limits::Memory;

/// Subscriptions of one client. Home automation has one for each device.
const SUBSCRIPTIONS_MAX: usize = 10_000;

/// Memory for the filters of one client, which is enough for ten thousand usual ones, and for those
/// of all connected clients.
const CLIENT_FILTERS_BYTES_MAX: usize = 16 << 20;
const FILTERS_BYTES_MAX: usize = 64 << 20;

/// A subscriber may always have this many bytes unread.
const OUTPUT_BYTES_MIN: usize = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct Capacity {
    memory: Memory,
    /// Bytes that wait for the sockets of all subscribers.
    output_bytes: usize,
    subscribers_count: usize,
    /// The memory that the filters of offline sessions take once their clients are back.
    pub offline_filters_bytes: u64,
}

/// The filters of one SUBSCRIBE that have been granted so far.
#[derive(Default)]
pub(crate) struct Granted {
    count: usize,
    bytes: usize,
}

impl Capacity {
    pub fn new(memory: Memory) -> Capacity {
        Capacity { memory, ..Capacity::default() }
    }

    /// The limits of each subscriber. While much is unread, each gets an equal share.
    pub(super) fn limits(&self) -> OutputLimits {
        let (max, large) = (self.memory.mqtt_output_bytes(), self.memory.mqtt_large_output_bytes());
        let share = if self.output_bytes < max { max } else { max / self.subscribers_count.max(1) };
        OutputLimits { each: share.clamp(OUTPUT_BYTES_MIN, OUTPUT_BYTES_MAX), large }
    }

    /// Updates the total after the output of a connection has grown or shrunk.
    pub fn count_output(&mut self, connection: &mut Connection) {
        let bytes = u32::try_from(connection.out.len()).unwrap_or(u32::MAX);
        self.release_output(std::mem::replace(&mut connection.counted_bytes, bytes));
        self.output_bytes += bytes as usize;
    }

    pub fn release_output(&mut self, counted_bytes: u32) {
        self.output_bytes -= counted_bytes as usize;
    }

    pub(super) fn set_subscribers(&mut self, count: usize) {
        self.subscribers_count = count;
    }
}

impl Delivery {
    /// Whether a client may have a filter besides those that it has and those in `granted`. A
    /// client may always subscribe to one of its filters again.
    pub fn grant_filter(&self, key: Option<Key>, filter: &str, granted: &mut Granted) -> bool {
        let subscriber = key.and_then(|key| self.subscribers.get(key));
        let known = subscriber.map_or(&[][..], |one| &one.subscriptions);
        if known.iter().any(|(known, _)| **known == *filter) {
            return true;
        }
        let bytes = granted.bytes + memory_bytes(filter);
        let own = subscriber.map_or(0, |one| one.filters_bytes) + bytes;
        if known.len() + granted.count >= SUBSCRIPTIONS_MAX || own > CLIENT_FILTERS_BYTES_MAX {
            limit_reached!(
                "mqtt: the subscription to \"{filter:.100}\" is rejected: its client has reached \
                 the limit of {SUBSCRIPTIONS_MAX} subscriptions or {} MiB of memory. Use wildcards",
                CLIENT_FILTERS_BYTES_MAX >> 20
            );
            return false;
        }
        let (connected, max) =
            (self.filters_bytes + bytes, self.capacity.memory.subscriptions_bytes());
        let all = connected as u64 + self.capacity.offline_filters_bytes;
        if connected > FILTERS_BYTES_MAX || all > max as u64 {
            limit_reached!(
                "mqtt: the subscription to \"{filter:.100}\" is rejected: subscriptions have \
                 reached their limit of {} MiB of memory. Use wildcards, or let unused sessions \
                 expire sooner with mqtt.session_expiry_max",
                if connected > FILTERS_BYTES_MAX { FILTERS_BYTES_MAX >> 20 } else { max >> 20 }
            );
            return false;
        }
        *granted = Granted { count: granted.count + 1, bytes };
        true
    }
}
