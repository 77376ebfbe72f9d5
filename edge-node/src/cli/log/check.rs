//! `weir log check`: verifies all slots in use, lists the damage, and quarantines it on request.

use super::LogFile;
use crate::cli::output::{print, print_either, print_notice};
use crate::cli::{Failure, Outcome};
use crate::storage::backup::Manifest;
use crate::storage::{StoredCounters, is_restored, store_name};
use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use serde::Serialize;
use std::io::{self, ErrorKind, IsTerminal};
use std::os::unix::fs::FileExt;
use std::path::Path;
use weir_admin::text::units::{format_bytes, format_count};
use weir_log::inspect::{Checked, Overview, check, overview, repair};
use weir_log::{Damage, Io, IoResult, OpenError};

/// The result of a check.
#[derive(Serialize)]
pub struct Findings {
    slots: u64,
    groups: u64,
    bytes: u64,
    /// Commit groups torn by a power cut. Nothing in them was acknowledged.
    torn: u64,
    /// Acknowledged groups that recovery would not find intact.
    damaged_groups: u64,
    pub damages: Vec<Damage>,
    /// By partition number: offsets that are lost, or were quarantined before.
    lost: Vec<(u32, i64, i64)>,
    /// Whether all of the damage was already quarantined.
    known: bool,
    repaired: bool,
}

impl Findings {
    /// Checks a copy of the log that `manifest` describes, through a function that reads it.
    pub fn of(
        manifest: &Manifest,
        read: &mut dyn FnMut(u64, u32) -> Option<Bytes>,
    ) -> Result<Findings, OpenError> {
        let mut damages = Vec::new();
        let checked = check(manifest.medium_bytes, read, &mut |checked| match checked {
            Checked::Damage(damage) => damages.push(damage.clone()),
            Checked::Slot(_) => {}
        });
        checked.map(|overview| Findings::new(&overview, damages, manifest.durable_group))
    }

    /// `durable_group` is the last commit group that the log is known to have had. The log alone
    /// cannot tell the loss of its newest commit from a write that a power cut interrupted.
    fn new(overview: &Overview, damages: Vec<Damage>, durable_group: u64) -> Findings {
        let (stats, scrub) = (&overview.stats, &overview.stats.scrub);
        let missing = durable_group.saturating_sub(stats.durable_group);
        let damaged_groups = stats.damaged_groups + missing;
        let lost = overview.partitions.iter().flat_map(|partition| {
            let number = partition.number;
            partition.damaged.iter().map(move |&(from, until)| (number, from, until))
        });
        Findings {
            slots: scrub.slots,
            groups: scrub.groups,
            bytes: scrub.bytes,
            torn: if missing > 0 { 0 } else { stats.torn_groups_dropped },
            damaged_groups,
            damages,
            lost: lost.collect(),
            known: damaged_groups == 0 && stats.damaged_ranges == stats.quarantined_ranges,
            repaired: false,
        }
    }

    /// Whether there is damage that has not been quarantined.
    pub fn has_new_damage(&self) -> bool {
        !self.known || !self.damages.is_empty()
    }

    /// Whether there is any damage, including records that were lost and quarantined earlier.
    pub fn is_damaged(&self) -> bool {
        self.has_new_damage() || !self.lost.is_empty()
    }

    pub fn text(&self) -> String {
        let mut out = format!(
            "{} slots, {} groups, {}\n",
            self.slots,
            format_count(self.groups),
            format_bytes(self.bytes),
        );
        if self.torn > 0 {
            out += &format!("{} torn groups; nothing in them was acknowledged\n", self.torn);
        }
        if self.damaged_groups > 0 {
            out += &format!("damaged: {} groups that were acknowledged\n", self.damaged_groups);
        }
        for damage in &self.damages {
            out += &format!("damaged: {damage}\n");
        }
        let word = if self.known { "quarantined" } else { "lost" };
        for (partition, from, until) in &self.lost {
            out += &format!("{word}: partition {partition}, offsets {from} to {}\n", until - 1);
        }
        let names_partitions = self.damages.iter().any(|damage| !damage.lost.is_empty());
        if names_partitions || !self.lost.is_empty() {
            out += "to find the topic of a partition number, start the gateway and see \
                    topics[].partitions[].number in /api/v1/status\n";
        }
        out
    }
}

pub(super) fn command(log_file: &LogFile, repairs: bool, json: bool) -> Outcome {
    let mut damages = Vec::new();
    let live = io::stderr().is_terminal() && !json;
    let mut visit = |checked: Checked<'_>| match checked {
        Checked::Damage(damage) => damages.push(damage.clone()),
        Checked::Slot(slot) if live => print_notice(&format!("\r\x1b[2Kslot {slot}")),
        Checked::Slot(_) => {}
    };
    // Only a hint. The page cache may still hold what the card has lost since.
    let _ = fadvise(&log_file.file, 0, None, Advice::DontNeed);
    let checked = match repairs {
        true => repair(log_file.bytes, &mut |io| log_file.perform(io), &mut visit),
        false => check(log_file.bytes, &mut |at, len| log_file.read(at, len), &mut visit),
    };
    if live {
        print_notice("\r\x1b[2K");
    }
    let overview = checked.map_err(|error| log_file.explain_open_error(&error))?;
    let directory = log_file.path.parent().unwrap_or(Path::new("."));
    let counters = match is_restored(directory) {
        // The log is meant to be older than its counters.
        true => StoredCounters::default(),
        false => StoredCounters::read(directory, &store_name(&overview.store)),
    };
    let expected = counters.durable_group.saturating_sub(counters.quarantined_groups);
    let findings = Findings { repaired: repairs, ..Findings::new(&overview, damages, expected) };
    let missing = counters.durable_group.saturating_sub(overview.stats.durable_group);
    if repairs && missing > 0 {
        quarantine_groups(log_file, directory, counters, missing)?;
    }
    print_either(json, &findings, &findings.text())?;
    match findings.has_new_damage() {
        true if repairs && json => Ok(()),
        true if repairs => print(
            "quarantined: consumers are given the next offset that can be read; the lost records \
             are not recovered\n",
        ),
        true => Err(Failure::Failed(format!(
            "{} is damaged. The gateway can still start and serve the intact records. Run \
             `weir log check --repair` to quarantine the damage, so that later checks pass",
            log_file.path.display()
        ))),
        false if json => Ok(()),
        false if findings.is_damaged() || missing > 0 => {
            print("there is no new damage; the quarantined records remain lost\n")
        }
        false => print("all checksums are valid\n"),
    }
}

/// Records that a repair has reported the commit groups that are missing at the end of the log. The
/// gateway must still find them missing, although the repair has written groups of its own, because
/// only it can tell its clients and its site.
fn quarantine_groups(
    log_file: &LogFile,
    directory: &Path,
    counters: StoredCounters,
    missing: u64,
) -> Outcome {
    let repaired = overview(log_file.bytes, &mut |at, len| log_file.read(at, len));
    let repaired = repaired.map_err(|error| log_file.explain_open_error(&error))?;
    let durable_group = repaired.stats.durable_group + missing;
    let counters = StoredCounters { durable_group, quarantined_groups: missing, ..counters };
    counters.write(directory, &store_name(&repaired.store)).map_err(|error| {
        Failure::Failed(format!("cannot write life.toml in {}: {error}", directory.display()))
    })
}

impl LogFile {
    /// Performs a disk operation of the log.
    pub fn perform(&self, io: &Io) -> IoResult {
        let done = |result: io::Result<()>| match result {
            Ok(()) => IoResult::Done,
            Err(error) => {
                log::error!("{}: {error}", self.path.display());
                IoResult::Failed
            }
        };
        match io {
            Io::Read { at, len, .. } | Io::Verify { at, len, .. } => {
                self.read(*at, *len).map_or(IoResult::Failed, IoResult::Read)
            }
            Io::Write { at, bytes, .. } => done(self.file.write_all_at(bytes, *at)),
            Io::Zero { at, len, .. } => done(self.file.write_all_at(&vec![0; *len as usize], *at)),
            Io::Flush { .. } => done(self.file.sync_data()),
            Io::Unpack { .. } | Io::Compress { .. } | Io::Pack { .. } => {
                done(Err(ErrorKind::Unsupported.into()))
            }
        }
    }
}
