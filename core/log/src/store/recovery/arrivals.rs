//! Restores arrival times during recovery.

use crate::store::layout::arrivals;
use crate::store::recovery::replay::Replay;
use bytes::Bytes;

impl Replay {
    /// Applies a frame of arrival times. Marks beyond the log end are dropped at the end of
    /// recovery.
    pub fn arrivals(&mut self, body: &Bytes) {
        let Ok((clock, partitions)) = arrivals::parse(body.clone()) else {
            return log::error!(
                "cannot read arrival times: records may be kept longer than configured"
            );
        };
        self.clock = clock;
        for (number, marks) in partitions {
            if let Some(partition) = self.partitions.get_mut(&number) {
                partition.arrivals.replay(&marks, self.clock.open_ms);
            }
        }
    }
}
