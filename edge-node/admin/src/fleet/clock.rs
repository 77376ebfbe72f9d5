//! Finds the centre's current time. Reports are dated by it, and this machine's clock may be off.
//!
//! Kafka has no request for the time, so these sources are tried in order:
//!
//! | source | requires |
//! |---|---|
//! | this machine's clock, if it agrees with the newest record | a report in the last seconds |
//! | the quorum leader's `LastCaughtUpTimestamp` (KIP-836) | Describe on the cluster |
//! | the `LogAppendTime` of a tombstone with the key `.clock` | Write on the topic |
//!
//! Failing that, this machine's clock is used until a report arrives, and the output says so.

use crate::quorum;
use crate::text::moment::Moment;
use std::time::{Duration, Instant};
use weir_client::{Acks, Client};
use weir_mirror::fleet::record::TOPIC;
use weir_protocol::batch::Builder;

/// No site can have this name.
const PROBE_KEY: &[u8] = b".clock";
/// Clocks that differ by less than this agree. It is well below the grace period of a report.
const AGREEMENT_MS: i64 = 4_000;

/// A reading of a clock, which the monotonic clock carries forward.
#[derive(Clone, Copy)]
pub struct Clock {
    ms: i64,
    read_at: Instant,
    is_centre: bool,
}

impl Clock {
    /// `appended_ms` is the broker's timestamp on the newest record.
    pub async fn find(client: &Client, appended_ms: Option<i64>) -> Clock {
        let local_ms = Moment::now().0;
        if appended_ms.is_some_and(|ms| (0..AGREEMENT_MS).contains(&local_ms.saturating_sub(ms))) {
            return Clock::centre(local_ms);
        }
        // The controller may be another machine than the broker that dates the records.
        let earliest_ms = appended_ms.map_or(0, |ms| ms.saturating_sub(AGREEMENT_MS));
        if let Ok(quorum) = quorum::describe(client).await
            && quorum.now_ms >= earliest_ms
        {
            return Clock::centre(quorum.now_ms);
        }
        if appended_ms.is_some() {
            let mut batch = Builder::new();
            batch.push(local_ms, Some(PROBE_KEY), None, &[]);
            let probe = client.produce_once(None, TOPIC, 0, batch.build(None).into(), Acks::Leader);
            if let Ok(produced) = probe.await
                && produced.log_append_time_ms >= 0
            {
                return Clock::centre(produced.log_append_time_ms);
            }
        }
        Clock::local(appended_ms)
    }

    fn centre(ms: i64) -> Clock {
        Clock { ms, read_at: Instant::now(), is_centre: true }
    }

    /// This machine's clock, but no earlier than the newest record.
    pub fn local(appended_ms: Option<i64>) -> Clock {
        let ms = Moment::now().0.max(appended_ms.unwrap_or(0));
        Clock { ms, read_at: Instant::now(), is_centre: false }
    }

    /// Takes the timestamp of a record that has just been read. The record may have waited, so the
    /// clock is not set back a little, which would make a silent site appear well again.
    pub fn observe(&mut self, appended_ms: i64) {
        const WAIT_MS_MAX: i64 = 10_000;
        let waited_ms = self.at(Instant::now()).saturating_sub(appended_ms);
        if !self.is_centre || !(0..WAIT_MS_MAX).contains(&waited_ms) {
            *self = Clock::centre(appended_ms);
        }
    }

    pub fn is_centre(&self) -> bool {
        self.is_centre
    }

    pub fn age(&self) -> Duration {
        self.read_at.elapsed()
    }

    /// The time at an instant before or after the reading, in milliseconds since 1970.
    pub fn at(&self, instant: Instant) -> i64 {
        let after = instant.saturating_duration_since(self.read_at).as_millis() as i64;
        let before = self.read_at.saturating_duration_since(instant).as_millis() as i64;
        self.ms.saturating_add(after - before)
    }
}
