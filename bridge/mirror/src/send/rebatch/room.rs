//! Limits the memory and the work that go into one batch set, whatever the source's batches hold.

/// Decompressed bytes after which a batch set is full, so that other routes get the thread.
const UNPACKED_BYTES_MAX: usize = 64 << 20;

/// A copy of this size is made only after checking that it can be allocated.
const PROBE_FROM_BYTES: usize = 1 << 20;

/// The reason why a rebatcher has not taken all records. They are read again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Full,
    /// The next record or batch is larger than a batch set, and needs the permit for that.
    Oversized,
    OutOfMemory,
}

/// The room in one batch set. It passes from one partition's rebatcher to the next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    bytes_max: usize,
    /// The bytes that the other partitions hold.
    others: usize,
    unpacked: usize,
    allows_oversized: bool,
    has_oversized: bool,
    stop: Option<Stop>,
}

impl Default for Room {
    fn default() -> Room {
        Room::new(usize::MAX, false)
    }
}

impl Room {
    pub fn new(bytes_max: usize, allows_oversized: bool) -> Room {
        let (others, unpacked, has_oversized, stop) = (0, 0, false, None);
        Room { bytes_max, others, unpacked, allows_oversized, has_oversized, stop }
    }

    /// The room for a partition that already holds `held` bytes.
    pub fn enter(self, held: usize) -> Room {
        Room { others: self.others.saturating_sub(held), stop: None, ..self }
    }

    /// The room for the others, after a partition that now holds `held` bytes.
    pub fn leave(self, held: usize) -> Room {
        Room { others: self.others + held, ..self }
    }

    pub fn stop(&self) -> Option<Stop> {
        self.stop
    }

    /// Whether no further batch may be added.
    pub fn is_full(&self) -> bool {
        self.stop == Some(Stop::Full) || self.has_oversized || self.unpacked >= UNPACKED_BYTES_MAX
    }

    pub fn has_oversized(&self) -> bool {
        self.has_oversized
    }

    /// Returns whether a partition that holds `held` bytes may add `bytes`.
    pub(super) fn admit(&mut self, held: usize, bytes: usize) -> bool {
        let is_oversized = self.is_oversized(bytes);
        if self.has_oversized || !is_oversized && self.others + held > self.bytes_max - bytes {
            self.stop = Some(Stop::Full);
        } else if is_oversized && !self.allows_oversized {
            self.stop = Some(Stop::Oversized);
        } else {
            self.has_oversized = is_oversized;
        }
        self.stop.is_none()
    }

    pub(super) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.bytes_max
    }

    /// Returns whether there is memory to copy and compress a record.
    pub(super) fn may_copy(&mut self, bytes: usize) -> bool {
        if bytes >= PROBE_FROM_BYTES && !can_allocate(bytes.saturating_mul(2)) {
            self.run_out();
        }
        self.stop.is_none()
    }

    pub(super) fn note_unpacked(&mut self, bytes: usize) {
        self.unpacked += bytes;
    }

    pub(super) fn run_out(&mut self) {
        self.stop = Some(Stop::OutOfMemory);
    }
}

/// The builder and the compressor abort the process if they cannot allocate.
fn can_allocate(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    let result = probe.try_reserve_exact(bytes);
    std::hint::black_box(&probe);
    result.is_ok()
}
