//! Chooses the size of a new log, and the flush rate limit for its device.

use super::{advice, directory_of, random};
use crate::Medium;
use rustix::fs::{StatVfs, statvfs};
use std::path::Path;
use weir_admin::text::units::format_bytes;
use weir_config::{self as config, Flushes};
use weir_log::{Card, CardBudget, FlushCap, Start, YEAR_SECONDS};

/// The slots of the smallest log: an open slot and its successor for each busy lane, the reserve,
/// and some spare slots.
const SLOTS_MIN: u64 = 14;
/// The superblock and its copy take a slot each.
const SUPERBLOCK_SLOTS: u64 = 2;
const SLOT_BYTES_SMALL: u64 = 4 << 20;
/// The slot size of the smallest log, which has 16 MiB.
const SLOT_BYTES_TINY: u64 = 1 << 20;
/// The disk budget when nothing is configured.
const BYTES_DEFAULT: u64 = 8 << 30;

/// The geometry of a new log in a file.
pub(super) fn of_new(path: &Path, flash: &config::Flash) -> Result<Start, String> {
    let directory = directory_of(path);
    let stat = statvfs(directory).map_err(|error| advice(&error.into(), "inspect", directory))?;
    let start = choose(free_bytes(&stat), flash)
        .map_err(|message| format!("{}: {message}", directory.display()))?;
    if let Start::Format { slot_bytes, .. } = start
        && flash.slot_bytes.is_none()
        && u64::from(slot_bytes) < SLOT_BYTES_SMALL
    {
        log::warn!(
            "flash.bytes is below {}, so the new log has slots of {}: it cannot store or \
             replicate a record batch of that size, regardless of max.message.bytes. Use the same \
             slot size on all gateways of a site, or keep max.message.bytes below the smallest one",
            format_bytes(bytes_min(SLOT_BYTES_SMALL)),
            format_bytes(slot_bytes.into()),
        );
    }
    Ok(start)
}

/// Free bytes of a file system; unlimited if it does not report them, like some of FUSE.
pub fn free_bytes(stat: &StatVfs) -> u64 {
    if stat.f_blocks == 0 { u64::MAX } else { stat.f_bavail.saturating_mul(stat.f_frsize) }
}

/// Fails if a directory has less than `bytes` of free space. Unknown free space counts as enough.
pub fn check_free_space(directory: &Path, bytes: u64) -> Result<(), String> {
    let free = statvfs(directory).map_or(u64::MAX, |stat| free_bytes(&stat));
    if free >= bytes {
        return Ok(());
    }
    let (free, bytes) = (format_bytes(free), format_bytes(bytes));
    Err(format!("{} has {free} free, and {bytes} are needed", directory.display()))
}

/// The geometry of a new log on a file system with this many free bytes.
fn choose(free: u64, flash: &config::Flash) -> Result<Start, String> {
    let least = bytes_min(flash.slot_bytes.map_or(SLOT_BYTES_TINY, u64::from));
    if free < least {
        return Err(format!(
            "only {} are free, and a flash log needs at least {}: free some space, or choose \
             another disk with --data DIR",
            format_bytes(free),
            format_bytes(least),
        ));
    }
    // Smaller slots limit the size of batches for the life of the log, so the user must ask for a
    // log that needs them.
    let usual = bytes_min(flash.slot_bytes.map_or(SLOT_BYTES_SMALL, u64::from));
    let fits = (free / 4 * 3).max(if free >= usual { usual } else { least });
    let bytes = flash.bytes.unwrap_or(BYTES_DEFAULT.min(fits).max(usual));
    if bytes > free {
        return Err(format!(
            "the log needs {} (flash.bytes), but only {} are free: free some space, or choose a \
             smaller size, for example with --set flash.bytes={}MiB",
            format_bytes(bytes),
            format_bytes(free),
            fits >> 20,
        ));
    }
    geometry_for(bytes, flash.slot_bytes)
}

fn bytes_min(slot_bytes: u64) -> u64 {
    (SLOTS_MIN + SUPERBLOCK_SLOTS) * slot_bytes
}

/// The geometry of a log that takes at most this many bytes.
pub(super) fn geometry_for(bytes: u64, slot_bytes: Option<u32>) -> Result<Start, String> {
    let slot_bytes = slot_bytes.map_or_else(|| self::slot_bytes(bytes), u64::from);
    let slots = (bytes / slot_bytes).saturating_sub(SUPERBLOCK_SLOTS);
    if slots < SLOTS_MIN {
        return Err(format!(
            "a flash log needs at least {} but would only get {}: raise flash.bytes",
            format_bytes(bytes_min(slot_bytes)),
            format_bytes(bytes),
        ));
    }
    let slots = u32::try_from(slots)
        .map_err(|_| "flash.bytes is too large: raise flash.slot_bytes".to_string())?;
    // A random UUID of version 4 (RFC 9562).
    let mut store: [u8; 16] = random()?;
    store[6] = store[6] & 0x0f | 0x40;
    store[8] = store[8] & 0x3f | 0x80;
    Ok(Start::Format { store, slot_bytes: slot_bytes as u32, slots })
}

/// 4 MiB from 64 MiB to 8 GiB, then about 2,048 slots, up to 16 MiB each. A smaller log has the
/// largest slots of which it holds [`SLOTS_MIN`].
fn slot_bytes(bytes: u64) -> u64 {
    match bytes {
        0..0x200_0000 => SLOT_BYTES_TINY,
        0x200_0000..0x400_0000 => 2 * SLOT_BYTES_TINY,
        0x400_0000..=0x2_0000_0000 => SLOT_BYTES_SMALL,
        0x2_0000_0001..=0x4_0000_0000 => 2 * SLOT_BYTES_SMALL,
        _ => 4 * SLOT_BYTES_SMALL,
    }
}

/// Returns the card's endurance, as configured or estimated, and whether it limits the flushes.
/// `flushes_per_second` overrides an estimate.
pub fn card_budget(flash: &config::Flash, medium: Medium) -> (Option<Card>, CardBudget) {
    let wanted_seconds = flash.auto_seconds.unwrap_or(10 * YEAR_SECONDS);
    let estimate = medium.endurance_bytes().map(|it| Card { endurance_bytes: it, wanted_seconds });
    match (flash.card, flash.auto_seconds, flash.flushes) {
        (Some(card), ..) => (Some(card), CardBudget::Rated),
        (None, Some(_), Flushes::ByDevice) => (estimate, CardBudget::Estimated),
        _ => (estimate, CardBudget::Off),
    }
}

/// Returns the flush cap, and a description of it or of the card's budget for the startup message.
pub fn flush_cap(
    flash: &config::Flash,
    counters: &super::StoredCounters,
    medium: Medium,
) -> (Option<FlushCap>, String) {
    let cap = |per_second: u32| FlushCap { per_second, burst: per_second.saturating_mul(5) };
    let said = |cap: Option<FlushCap>, why: &str| match cap {
        Some(cap) => (Some(cap), format!("at most {} flushes a second{why}", cap.per_second)),
        None => (None, format!("flushes are not capped{why}")),
    };
    let (card, budget) = card_budget(flash, medium);
    match (flash.flushes, card.filter(|_| budget != CardBudget::Off)) {
        (Flushes::Unlimited, _) => said(None, " (flash.flushes_per_second)"),
        (Flushes::PerSecond(rate), _) => said(Some(cap(rate)), " (flash.flushes_per_second)"),
        (Flushes::ByDevice, Some(card)) => {
            let description = format!(
                "a budget of {} flushes a second ({:.1} TB in {:.1} years, {:.3} TB so far)",
                card.flushes_per_second(&counters.life, 0),
                card.endurance_bytes as f64 / 1e12,
                card.wanted_seconds as f64 / YEAR_SECONDS as f64,
                counters.life.programmed_bytes as f64 / 1e12,
            );
            (None, description)
        }
        (Flushes::ByDevice, None) => said(medium.kind.flushes_per_second().map(cap), ""),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use weir_config::Flash;

    #[test]
    fn a_file_system_that_reports_no_size_is_not_full() {
        assert_eq!(free_bytes(&statvfs("/proc/self").unwrap()), u64::MAX);
        assert!(free_bytes(&statvfs("/").unwrap()) < u64::MAX);
    }

    #[test]
    fn a_small_log_gets_the_largest_slots_that_leave_it_enough() {
        for (mib, slot_mib, count) in [(16, 1, 14), (31, 1, 29), (32, 2, 14), (64, 4, 14)] {
            let Ok(Start::Format { slot_bytes, slots, .. }) = geometry_for(mib << 20, None) else {
                panic!("{mib} MiB are rejected")
            };
            assert_eq!((slot_bytes, slots), (slot_mib << 20, count), "{mib} MiB");
        }
    }

    #[test]
    fn the_suggested_size_is_accepted() {
        let flash = |bytes, slot_bytes| Flash {
            path: None,
            bytes,
            slot_bytes,
            flushes: Flushes::ByDevice,
            window: std::time::Duration::ZERO,
            interval: std::time::Duration::ZERO,
            checkpoint_bytes: None,
            card: None,
            auto_seconds: None,
            keep_until_full: false,
            scrub: None,
        };
        for slot_bytes in [None, Some(64 << 10), Some(1 << 20), Some(16 << 20)] {
            for free in [1, 17, 40, 63, 64, 65, 86, 200, 5_000, 100_000].map(|mib: u64| mib << 20) {
                let refused = choose(free, &flash(Some(free + 1), slot_bytes)).unwrap_err();
                let Some((_, advised)) = refused.split_once("flash.bytes=") else {
                    assert!(refused.contains("another disk"), "{refused}");
                    assert!(choose(free, &flash(None, slot_bytes)).is_err());
                    continue;
                };
                let bytes = weir_admin::text::units::parse_bytes(advised).unwrap();
                assert!(choose(free, &flash(Some(bytes), slot_bytes)).is_ok(), "{refused}");
                let is_tiny = slot_bytes.is_none() && free < 64 << 20;
                assert_eq!(choose(free, &flash(None, slot_bytes)).is_err(), is_tiny, "{free}");
            }
        }
    }
}
