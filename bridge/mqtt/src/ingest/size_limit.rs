//! Tracks a topic's `max.message.bytes`, for records that go elsewhere if they are too large.
//!
//! Such a record must be redirected before it is queued: afterwards it would lose its position
//! among the publishes of its connection. The limit is read when the topic is opened, and again
//! when it is old or a record is much larger than the earlier ones.

use std::time::{Duration, Instant};
use weir_protocol::limits::MESSAGE_BYTES_MAX;

const AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct SizeLimit {
    bytes_max: Option<usize>,
    read_at: Option<Instant>,
    /// The limit is trusted for batches up to this size.
    checked_bytes: usize,
    /// The value of `checked_bytes` after the limit is next read.
    requested_bytes: usize,
}

impl SizeLimit {
    /// Returns the limit, or `None` if it must be read again for a batch of this size.
    pub fn for_batch(&mut self, bytes: usize, now: Instant) -> Option<usize> {
        if bytes <= self.checked_bytes && self.read_at.is_some_and(|at| now < at + AGE_MAX) {
            return Some(self.bytes_max.unwrap_or(MESSAGE_BYTES_MAX as usize));
        }
        self.requested_bytes = self.requested_bytes.max(bytes + bytes / 2);
        None
    }

    /// Notes the limit. With `None`, the cluster did not respond and the previous limit stays.
    pub fn read(&mut self, bytes_max: Option<usize>, now: Instant) {
        self.bytes_max = bytes_max.or(self.bytes_max);
        (self.read_at, self.checked_bytes) = (Some(now), self.requested_bytes);
    }
}
