//! Measures this gateway's card for the controller.

use crate::metadata::controller::CardReport;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use weir_log::{Pressure, Stats};
use weir_protocol::holds::Outlook;
use weir_protocol::types::Time;

const SAMPLE_EVERY_MS: u64 = 1_000;

/// The number of samples whose median counts, so that one stall does not make a card slow.
const SAMPLES: usize = 7;

/// A log is nearly full when unsent records leave less than a third of it, and until they leave
/// half. In percent.
const ROOM_BELOW: u64 = 33;
const ROOM_AGAIN: u64 = 50;

#[derive(Debug, Default)]
pub(in crate::node) struct Card {
    next_sample: Time,
    /// The number of flushes and their total time, at the last sample.
    flushed: (u64, u64),
    /// The mean time of a flush, in each recent second that had any.
    samples_ms: VecDeque<u32>,
    /// Whether a mirror's or a sink's unsent records nearly fill the log.
    is_nearly_full: bool,
    report: CardReport,
}

impl Card {
    pub fn report(&self) -> CardReport {
        self.report
    }

    pub fn note_outlooks<'a>(&mut self, outlooks: impl Iterator<Item = &'a Outlook>) {
        let percent = if self.is_nearly_full { ROOM_AGAIN } else { ROOM_BELOW };
        let mut at_risk = outlooks.filter(|outlook| outlook.is_at_risk);
        let before = self.is_nearly_full;
        self.is_nearly_full =
            at_risk.any(|it| it.room_bytes * 100 < (it.room_bytes + it.kept_bytes) * percent);
        if self.is_nearly_full != before {
            self.next_sample = Time::ZERO;
        }
    }

    /// Takes a sample if one is due. Returns whether the controller must hear of it at once.
    pub fn sample(&mut self, now: Time, stats: impl FnOnce() -> Stats) -> bool {
        if now < self.next_sample {
            return false;
        }
        self.next_sample = now.plus_ms(SAMPLE_EVERY_MS);
        let stats = stats();
        let (count, total_ns) =
            core::mem::replace(&mut self.flushed, (stats.flushes, stats.flush_ns_total));
        if let Some(mean_ns) = (stats.flush_ns_total - total_ns).checked_div(stats.flushes - count)
        {
            self.samples_ms.truncate(SAMPLES - 1);
            self.samples_ms.push_front((mean_ns / 1_000_000) as u32);
        }
        let mut sorted: Vec<u32> = self.samples_ms.iter().copied().collect();
        sorted.sort_unstable();
        let flush_ms = (sorted.len() == SAMPLES).then(|| sorted[SAMPLES / 2]);
        let is_full =
            self.is_nearly_full || stats.disk_full || stats.pressure == Pressure::Refusing;
        let full_at = is_full.then(|| stats.slot_bytes * u64::from(stats.slots));
        core::mem::replace(&mut self.report, CardReport { flush_ms, full_at }).full_at != full_at
    }
}
