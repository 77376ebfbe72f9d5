//! Syncs: rounds after which this gateway has seen everything that was stored before they began.
//!
//! A subscription waits for one sync before it is added, so that it starts exactly at the end of
//! the delivery log, and for another before it receives retained messages. The hub runs the rounds,
//! and concurrent requests share one.

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    begun: u64,
    done: u64,
    is_wanted: bool,
}

impl Syncs {
    /// Requests a round that begins after now, and returns its number.
    pub fn request(&mut self) -> u64 {
        self.is_wanted = true;
        self.begun + 1
    }

    pub fn is_done(&self, number: u64) -> bool {
        number <= self.done
    }

    /// Begins the next round, if one is requested.
    pub fn begin(&mut self) -> bool {
        self.begun += u64::from(self.is_wanted);
        std::mem::take(&mut self.is_wanted)
    }

    pub fn finish(&mut self) {
        self.done = self.begun;
    }
}
