//! `weir log`: inspects the flash log of a stopped gateway; formats and repairs logs.

pub mod check;

use super::args::{FormatArgs, Log, LogArgs};
use super::output::{Table, print, print_json};
use super::{Failure, Outcome};
use crate::storage::{self, Formatting};
use bytes::Bytes;
use std::fs::File;
use std::path::PathBuf;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_bytes;
use weir_log::OpenError;
use weir_log::inspect::{Item, overview, walk};

pub fn command(log: &Log) -> Outcome {
    match log {
        Log::Check { repair, args } => {
            check::command(&LogFile::open(args, *repair)?, *repair, args.json)
        }
        Log::Dump(args) => dump(&LogFile::open(args, false)?, args.json),
        Log::Stat(args) => stat(&LogFile::open(args, false)?, args.json),
        Log::Format(args) => format(args),
    }
}

fn format(args: &FormatArgs) -> Outcome {
    let formatting = Formatting { bytes: args.bytes, node: args.node, yes: args.yes };
    let made = storage::format(&args.path, &formatting)?;
    let bytes = u64::from(made.slot_bytes) * u64::from(made.slots);
    let name = storage::store_name(&made.store);
    if args.json {
        return print_json(&serde_json::json!({
            "store": name, "slots": made.slots, "slot_bytes": made.slot_bytes,
        }));
    }
    print(&format!(
        "{} is now flash log {name} of node {}: {} slots of {}, {} in total. To use it:\n  \
         weir serve --set flash.path={}\n",
        args.path.display(),
        args.node,
        made.slots,
        format_bytes(u64::from(made.slot_bytes)),
        format_bytes(bytes),
        args.path.display()
    ))
}

/// An open log, locked against other processes.
pub struct LogFile {
    pub path: PathBuf,
    pub file: File,
    pub bytes: u64,
}

impl LogFile {
    fn open(args: &LogArgs, writes: bool) -> Result<LogFile, Failure> {
        let place = args.place.clone().or_else(|| args.data.clone());
        let path = match place.unwrap_or_else(|| "weir-data".into()) {
            folder if folder.is_dir() => folder.join("flash.log"),
            path => path,
        };
        LogFile::at(path, writes)
    }

    pub fn at(path: PathBuf, writes: bool) -> Result<LogFile, Failure> {
        let cannot = |error| {
            let path = path.display();
            format!("cannot read {path}: {error}. Specify a data directory or a flash log")
        };
        let file = File::options().read(true).write(writes).open(&path).map_err(cannot)?;
        let bytes = storage::length(&file).map_err(cannot)?;
        storage::claim(&file, &path)?;
        Ok(LogFile { path, file, bytes })
    }

    /// Reads zeros beyond the end, as the log expects from a file that grows.
    pub fn read(&self, at: u64, len: u32) -> Option<Bytes> {
        let mut bytes = vec![0; len as usize];
        match storage::read_up_to(&self.file, &mut bytes, at) {
            Ok(_) => Some(bytes.into()),
            Err(error) => {
                log::error!("reading {len} bytes at {at}: {error}");
                None
            }
        }
    }

    fn explain_open_error(&self, error: &OpenError) -> Failure {
        Failure::Failed(storage::explain_open_error(error, &self.path))
    }
}

fn dump(log_file: &LogFile, json: bool) -> Outcome {
    let mut outcome = Ok(());
    let walked = walk(log_file.bytes, &mut |at, len| log_file.read(at, len), |item| {
        let line = if json { serde_json::to_string(&item) } else { Ok(describe(&item)) };
        outcome = match line {
            Ok(line) => print(&format!("{line}\n")),
            Err(error) => Err(Failure::Failed(error.to_string())),
        };
        outcome.is_ok()
    });
    walked.map_err(|error| log_file.explain_open_error(&error))?;
    outcome
}

fn describe(item: &Item) -> String {
    match item {
        Item::Slot { slot, lane, seg_seq, boot_epoch, sealed } => {
            let state = if *sealed { "sealed" } else { "open" };
            format!("slot {slot}: lane {lane}, segment {seg_seq}, boot {boot_epoch}, {state}")
        }
        Item::Group { at, group_seq, durable_seq, bytes, frames, boot_epoch, .. } => format!(
            "  {at:>8}  group {group_seq}: {frames} frames, {bytes} bytes, boot {boot_epoch}, \
             durable up to {durable_seq}"
        ),
        Item::Frame { kind, partition, base_offset, last_offset, leader_epoch, bytes, records } => {
            let offsets = match last_offset >= base_offset {
                true => format!("offsets {base_offset} to {last_offset}"),
                false => format!("offset {base_offset}"),
            };
            let records = records.map_or(String::new(), |(count, codec, timestamp)| {
                let time = format_time(timestamp.max(0) as u64);
                format!(", {count} records, {codec}, {time}")
            });
            format!(
                "            {kind}: partition {partition}, {offsets}, epoch {leader_epoch}, \
                 {bytes} bytes{records}"
            )
        }
        Item::Damage { at, bytes, .. } => {
            format!("  {at:>8}  DAMAGED: {bytes} bytes are not a valid group")
        }
        Item::Torn { at, .. } => format!("  {at:>8}  torn by a power cut; nothing acknowledged"),
        Item::NoHeader { slot } => format!("slot {slot}: DAMAGED: its header cannot be read"),
    }
}

fn stat(log_file: &LogFile, json: bool) -> Outcome {
    let overview = overview(log_file.bytes, &mut |at, len| log_file.read(at, len))
        .map_err(|error| log_file.explain_open_error(&error))?;
    let store = storage::store_name(&overview.store);
    if json {
        let mut value = serde_json::to_value(&overview)
            .map_err(|error| format!("cannot write JSON: {error}"))?;
        value["store"] = store.into();
        return print_json(&value);
    }
    let slot_bytes = u64::from(overview.slot_bytes);
    print(&format!(
        "store {store}, node {}\n{} in {} slots of {}, {} free; the file has {}\n",
        overview.node,
        format_bytes(slot_bytes * u64::from(overview.slots)),
        overview.slots,
        format_bytes(slot_bytes),
        format_bytes(slot_bytes * u64::from(overview.stats.slots_free)),
        format_bytes(log_file.bytes),
    ))?;
    let head = ["PARTITION", "LANE", "START", "END", "BYTES", "PRODUCERS", "LOST", "NEWEST"];
    let mut table = Table::new(&head);
    for partition in &overview.partitions {
        let lost: i64 = partition.damaged.iter().map(|(from, until)| until - from).sum();
        let newest = match partition.max_timestamp {
            ..=0 => "-".to_string(),
            timestamp => format_time(timestamp as u64),
        };
        let (start, end) = (partition.log_start, partition.log_end);
        let (number, lane, producers) = (partition.number, partition.lane, partition.producers);
        let bytes = format_bytes(partition.bytes);
        table.row(&[&number, &lane, &start, &end, &bytes, &producers, &lost, &newest]);
    }
    table.print()
}
