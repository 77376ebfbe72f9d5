//! The section `[flash]`: the log's place and size, its flushes, and the card's lifetime.

use super::section::Section;
use super::setting::spell_bytes;
use std::path::PathBuf;
use std::time::Duration;
use weir_admin::text::units;
use weir_core::node::FLUSH_INTERVAL;
use weir_log::{Card, FLUSH_WINDOW, YEAR_SECONDS};

/// The default time for one pass of the scrub, in days.
const SCRUB_DAYS: f64 = 7.0;
/// The longest flush window, which delays every acknowledgement.
const FLUSH_WINDOW_MAX: Duration = Duration::from_secs(1);

const FLUSH_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The default target lifetime of a card, in years.
const CARD_YEARS: f64 = 10.0;

#[derive(Clone, Debug)]
pub struct Flash {
    /// A file or a block device. Defaults to `flash.log` in the data directory.
    pub path: Option<PathBuf>,
    /// The total disk budget. The default depends on the free space.
    pub bytes: Option<u64>,
    pub slot_bytes: Option<u32>,
    pub flushes: Flushes,
    /// The longest time that a commit waits for more records, unless the flush cap delays it
    /// further.
    pub window: Duration,
    /// The longest time that records may stay in memory when no client waits for them.
    pub interval: Duration,
    /// The bytes written between checkpoints, which startup must replay. The default depends on the
    /// memory.
    pub checkpoint_bytes: Option<u64>,
    /// The card's stated endurance, and how long it should last.
    pub card: Option<Card>,
    /// With `card_tbw = "auto"`, the seconds that a card of any size should last.
    pub auto_seconds: Option<u64>,
    pub keep_until_full: bool,
    /// The duration of one scrub pass over the entire log. `None` disables the scrub.
    pub scrub: Option<Duration>,
}

/// `flash.flushes_per_second`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flushes {
    ByDevice,
    Unlimited,
    PerSecond(u32),
}

pub(super) fn flash(mut section: Section) -> Flash {
    let path = section.path("path");
    let bytes = section.bytes("bytes", 16 << 20..=u64::MAX);
    let slot = |text: &str| {
        let bytes = units::parse_bytes(text)?;
        let fits = (64 << 10..=64 << 20).contains(&bytes) && bytes.is_power_of_two();
        fits.then_some(bytes as u32)
    };
    let slot_bytes = section.text("slot_bytes", "a power of two from 64KiB to 64MiB", slot);
    if let Some(bytes) = slot_bytes {
        section.show("slot_bytes", &spell_bytes(bytes.into()));
    }
    let per_second = |text: &str| match text {
        "unlimited" | "0" => Some(Flushes::Unlimited),
        number => number.parse().ok().map(Flushes::PerSecond),
    };
    let flushes = section
        .text("flushes_per_second", "a whole number or \"unlimited\"", per_second)
        .unwrap_or(Flushes::ByDevice);
    match flushes {
        Flushes::ByDevice => {}
        Flushes::Unlimited => section.show("flushes_per_second", &"unlimited"),
        Flushes::PerSecond(number) => section.show("flushes_per_second", &number),
    }
    let [window, interval] = [FLUSH_WINDOW, FLUSH_INTERVAL].map(|it| Duration::from_nanos(it.0));
    let window = section.duration_or("flush_window", Duration::ZERO..=FLUSH_WINDOW_MAX, window);
    let interval =
        section.duration_or("flush_interval", Duration::ZERO..=FLUSH_INTERVAL_MAX, interval);
    let checkpoint_bytes = section.bytes("checkpoint_bytes", 1 << 20..=4 << 30);
    let (card, auto_seconds) = card(&mut section, flushes);
    let keep_until_full = section.boolean_or("keep_until_full", false);
    let days = section.float("scrub_days", 0.0..=3_650.0).unwrap_or(SCRUB_DAYS);
    section.show("scrub_days", &days);
    let scrub = (days > 0.0).then(|| Duration::from_secs_f64(days * 86_400.0));
    section.finish();
    Flash {
        path,
        bytes,
        slot_bytes,
        flushes,
        window,
        interval,
        checkpoint_bytes,
        card,
        auto_seconds,
        keep_until_full,
        scrub,
    }
}

/// Reads the card's endurance and target lifetime, from which the wear governor sets the budget.
/// Returns a rated card, or only the lifetime if the endurance is to be estimated.
fn card(section: &mut Section, flushes: Flushes) -> (Option<Card>, Option<u64>) {
    let terabytes = |text: &str| match text {
        "auto" => Some(None),
        number => number.parse().ok().filter(|tbw| (0.1..=1e6).contains(tbw)).map(Some),
    };
    let tbw: Option<Option<f64>> =
        section.text("card_tbw", "a number from 0.1 to 1000000, or \"auto\"", terabytes);
    let years = section.float("card_years", 0.1..=100.0);
    if tbw.is_none() && years.is_some() {
        section.fail("card_years needs card_tbw, the card's rated endurance in terabytes written");
    }
    let years = years.unwrap_or(CARD_YEARS);
    section.show("card_years", &years);
    let wanted_seconds = (years * YEAR_SECONDS as f64) as u64;
    let Some(Some(tbw)) = tbw else { return (None, tbw.map(|_| wanted_seconds)) };
    section.show("card_tbw", &tbw);
    if flushes != Flushes::ByDevice {
        section
            .fail("card_tbw and flushes_per_second both limit the flush rate: remove one of them");
    }
    (Some(Card { endurance_bytes: (tbw * 1e12) as u64, wanted_seconds }), None)
}
