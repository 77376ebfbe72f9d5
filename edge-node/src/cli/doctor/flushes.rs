//! Times flushes, and looks for signs that they do not reach the flash.

use super::card::Card;
use super::report::{Check, Verdict};
use crate::storage::DeviceKind;
use serde_json::json;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};
use weir_protocol::rng::Rng;

pub const FILE: &str = "timed-flushes";

const BLOCK_BYTES: u64 = 4_096;
const COUNT_MAX: u64 = 1_000;
/// The fewest flushes that have a 99th percentile.
const COUNT_MIN: usize = 100;
const DURATION_MAX: Duration = Duration::from_secs(20);
const SLOW_P99_MS: f64 = 250.0;
const SLOW_WORST_MS: f64 = 1_000.0;

pub struct Flushes {
    /// Sorted, and not empty.
    times: Vec<Duration>,
    /// The growth of [`Card::durable_requests`], to which other programs contribute too.
    at_device: Option<u64>,
}

impl Flushes {
    pub fn new(mut times: Vec<Duration>, at_device: Option<u64>) -> Flushes {
        times.sort_unstable();
        Flushes { times, at_device }
    }

    /// Writes and flushes one block after another. As in the log, the blocks exist already, so the
    /// file system has no metadata to write.
    pub async fn measure(directory: &Path, card: &Card, limit: Duration) -> io::Result<Flushes> {
        let file = File::create_new(directory.join(FILE))?;
        let positions = (0..COUNT_MAX).map(|index| index * BLOCK_BYTES);
        positions.clone().try_for_each(|at| file.write_all_at(&[0; BLOCK_BYTES as usize], at))?;
        file.sync_all()?;
        let (mut rng, mut times) = (Rng::new(1), Vec::new());
        let (before, end) = (card.durable_requests(), Instant::now() + limit.min(DURATION_MAX));
        for at in positions {
            let block: Vec<u8> =
                (0..BLOCK_BYTES / 8).flat_map(|_| rng.next_u64().to_be_bytes()).collect();
            let start = Instant::now();
            file.write_all_at(&block, at)?;
            file.sync_data()?;
            times.push(start.elapsed());
            if Instant::now() > end {
                break;
            }
            // Lets Ctrl-C through.
            smol::future::yield_now().await;
        }
        let at_device = before.and_then(|before| card.durable_requests()?.checked_sub(before));
        file.set_len(0)?;
        Ok(Flushes::new(times, at_device))
    }

    fn percentile_ms(&self, percent: usize) -> f64 {
        self.times[(self.times.len() * percent).div_ceil(100) - 1].as_micros() as f64 / 1e3
    }

    pub fn durability(&self, card: &Card) -> Check {
        let (count, cache) = (self.times.len(), card.has_write_cache());
        let mut summary = match (cache, self.at_device) {
            (Some(true), Some(seen)) => {
                format!("write cache on; {count} flushes made, {seen} seen at the device")
            }
            (Some(false), Some(seen)) => {
                format!("no write cache; {count} flushed writes made, {seen} seen at the device")
            }
            _ => "the kernel does not show what reaches the device".into(),
        };
        summary.extend(card.no_flush_option().map(|option| format!("; mounted with {option}")));
        let (verdict, advice) = self.judge(card);
        let figures = json!({ "write_cache": cache, "made": count, "at_device": self.at_device });
        Check::new(verdict, &summary).advice(advice).figures(figures)
    }

    fn judge(&self, card: &Card) -> (Verdict, &'static str) {
        // Cautious estimates of the time to program a flash page, or to wait for a platter.
        let (plausible_ms, is_card) = match card.kind() {
            DeviceKind::SdCard => (0.3, true),
            DeviceKind::Emmc => (0.15, true),
            DeviceKind::UsbStick => (0.3, false),
            DeviceKind::Ssd => (0.1, false),
            DeviceKind::Hdd => (2.0, false),
            DeviceKind::Unknown => (0.0, false),
        };
        let lacks_cache = card.has_write_cache() == Some(false);
        if card.is_memory() {
            (Verdict::Failed, "The directory is in memory: name one on the card with --data.")
        } else if card.no_flush_option().is_some() && !lacks_cache {
            (Verdict::Failed, "A power cut can lose acknowledged readings: remove that option.")
        } else if self.at_device.is_some_and(|seen| seen < self.times.len() as u64) {
            (Verdict::Failed, "Flushes are dropped, so a power cut can lose acknowledged readings.")
        } else if self.percentile_ms(50) < plausible_ms {
            let advice = "Flushes are implausibly quick. Unless the device has power-loss \
                          protection, it probably confirms them from its cache.";
            (Verdict::Warning, advice)
        } else if self.at_device.is_none() {
            (Verdict::Unknown, "")
        } else if card.kind() == DeviceKind::Unknown {
            (Verdict::Unknown, "The disk may be virtual, and its host may drop flushes.")
        } else if lacks_cache && !is_card {
            (Verdict::Unknown, "A USB adapter can hide a disk's cache, which is then not flushed.")
        } else {
            (Verdict::Ok, "Nothing suggests that flushes are ignored, but see below.")
        }
    }

    pub fn time(&self) -> Check {
        let [median, p99, worst] = [50, 99, 100].map(|percent| self.percentile_ms(percent));
        let (verdict, advice) = if p99 > SLOW_P99_MS || worst > SLOW_WORST_MS {
            (Verdict::Warning, "Acknowledgements wait this long: try another card.")
        } else if self.times.len() < COUNT_MIN {
            (Verdict::Unknown, "There were too few flushes to judge.")
        } else {
            (Verdict::Ok, "")
        };
        Check::new(verdict, &format!("median {median:.2} ms, p99 {p99:.2} ms, worst {worst:.2} ms"))
            .advice(advice)
            .figures(json!({ "median_ms": median, "p99_ms": p99, "worst_ms": worst }))
    }
}
