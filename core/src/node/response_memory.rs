//! Limits the total size of all fetch responses.
//!
//! A response stays in memory until the client reads it. The driver therefore reports how much
//! memory is left for responses, and each fetch gets a share. If none is left, the fetch waits
//! until other clients have read their responses or disconnected.

use weir_protocol::limits::{FETCHES_READING_MAX, MESSAGE_BYTES_MAX};

/// One response may use an eighth of the remaining memory. Clients that do not read their responses
/// then leave enough for many others, and clients that do read simply fetch again.
const SHARE: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ResponseMemory {
    /// The memory that the driver last reported as available. Unlimited while `None`.
    bytes: Option<usize>,
    /// The size of the responses that the driver has not drained yet, and so has not accounted for.
    unreported: usize,
    /// The memory reserved for disk reads in flight.
    reserved: usize,
    reading: usize,
}

impl ResponseMemory {
    pub fn set(&mut self, bytes: usize) {
        self.bytes = Some(bytes);
    }

    /// Returns how many of the requested bytes a fetch may use now, or `None` if it must wait. The
    /// first batch is returned regardless of its size, so the largest possible batch must fit.
    pub fn share(&self, wanted: usize) -> Option<usize> {
        if self.reading >= FETCHES_READING_MAX {
            return None;
        }
        let Some(bytes) = self.bytes else { return Some(wanted) };
        let left = bytes.saturating_sub(self.unreported + self.reserved);
        (left >= MESSAGE_BYTES_MAX as usize).then(|| wanted.min(left / SHARE))
    }

    /// Reserves memory for a disk read of at most `bytes`.
    pub fn begin_read(&mut self, bytes: usize) {
        self.reading += 1;
        self.reserved += bytes;
    }

    pub fn end_read(&mut self, bytes: usize) {
        self.reading -= 1;
        self.reserved -= bytes;
    }

    pub fn note_response(&mut self, bytes: usize) {
        self.unreported += bytes;
    }

    /// Called when the driver has drained all responses. Its next report accounts for them.
    pub fn on_drained(&mut self) {
        self.unreported = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn unread_responses_stay_within_the_memory_limit() {
        let mut response_memory = ResponseMemory::default();
        assert_eq!(response_memory.share(8 * MIB), Some(8 * MIB));
        response_memory.set(32 * MIB);
        let mut taken = 0;
        while let Some(bytes) = response_memory.share(8 * MIB) {
            response_memory.note_response(bytes.max(MIB));
            taken += bytes.max(MIB);
        }
        let filled = 32 * MIB - MESSAGE_BYTES_MAX as usize..=32 * MIB;
        assert!(filled.contains(&taken), "{taken}");
        response_memory.on_drained();
        assert_eq!(response_memory.share(8 * MIB), Some(4 * MIB));
    }

    #[test]
    fn disk_reads_in_flight_count_against_the_limit() {
        let mut response_memory = ResponseMemory::default();
        response_memory.set(4 * MIB);
        response_memory.begin_read(3 * MIB);
        assert_eq!(response_memory.share(MIB), None);
        response_memory.end_read(3 * MIB);
        assert_eq!(response_memory.share(MIB), Some(MIB / 2));
        for _ in 0..FETCHES_READING_MAX {
            response_memory.begin_read(0);
        }
        assert_eq!(response_memory.share(MIB), None);
    }
}
