//! `weir backup`: copies the log and the settings of a running gateway, and verifies the copy.
//!
//! The gateway does not pause for a backup. If it reuses a slot before that slot is copied, the
//! backup starts another round with the gateway's new state, and copies only what is missing.
//!
//! A block that the gateway cannot read is copied as zeros, so that a failing card can still be
//! saved. That never happens to an existing backup, which may hold the only good copy.

mod settings;

use super::args::backup::BackupArgs;
use super::log::check::Findings;
use super::output::{Progress, plain_lines, print, print_folded, print_json};
use super::{Failure, Outcome};
use crate::http::CHUNK_BYTES;
use crate::storage::backup::keys::SealedKeys;
use crate::storage::backup::{Backup, Manifest, Use};
use crate::storage::check_free_space;
use settings::Parts;
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use weir_admin::text::counted;
use weir_admin::text::units::format_bytes;
use weir_log::inspect::{Item, walk};
use weir_net::http::{Method, Response};
use weir_protocol::small::OrderBy;

/// The maximum number of rounds. Each one has less to copy, unless the gateway overwrites its
/// entire log faster than it can be copied.
const ROUNDS_MAX: u32 = 50;

/// The end of a slot, with the trailer of its footer.
const TAIL_BYTES: u32 = 4096;
/// The unit in which a card fails to read.
const BLOCK_BYTES: u32 = 4096;

pub fn command(args: &BackupArgs) -> Outcome {
    let before = may_hold(&args.folder)?;
    let parts = Parts::fetch(args)?;
    let unreadable = before.is_none().then(BTreeSet::new);
    let mut run = Run { args, copied_bytes: 0, copied: BTreeSet::new(), unreadable };
    for _ in 0..ROUNDS_MAX {
        let mut manifest: Manifest = args.target.get(PATH)?;
        if before.as_ref().is_some_and(|before| before.store != manifest.store) {
            return Err(Failure::Failed(format!(
                "{} holds the backup of another gateway, or of a log that has since been \
                 replaced: use a separate directory",
                args.folder.display()
            )));
        }
        if !choose_files(&mut run, before.as_ref(), &mut manifest)? {
            continue;
        }
        let backup = Backup::new(&args.folder, manifest)?;
        if !copy(&mut run, &backup)? {
            continue;
        }
        let findings = Findings::of(&backup.manifest, &mut |at, len| backup.read(at, len));
        let findings = findings.map_err(|error| {
            let why = crate::storage::explain_open_error(&error, &args.folder);
            format!("the backup is unusable, because its log cannot be opened: {why}")
        })?;
        if findings.has_new_damage() && remove_damaged_old_files(&run, &backup, &findings) {
            continue;
        }
        backup.finish()?;
        parts.write(&args.folder)?;
        return print_summary(&run, &backup, &findings, &parts);
    }
    Err(Failure::Failed(
        "the gateway overwrites its log faster than it can be copied: run `weir backup` over a \
         faster link, or when the load is lower"
            .into(),
    ))
}

/// One run of the command, and the data that it has copied.
struct Run<'a> {
    args: &'a BackupArgs,
    copied_bytes: u64,
    /// The segments that were copied in full.
    copied: BTreeSet<u64>,
    /// The segments and positions of the blocks that were replaced with zeros. `None` if such a
    /// block fails the backup.
    unreadable: Option<BTreeSet<(u64, u32)>>,
}

const PATH: &str = "/api/v1/backup";

/// Returns the backup that a directory already holds. Fails if it holds anything else.
fn may_hold(directory: &Path) -> Result<Option<Manifest>, Failure> {
    let before = Backup::manifest(directory)?;
    let mut files = fs::read_dir(directory).into_iter().flatten().flatten();
    if before.is_none() && files.any(|file| file.file_name() != "slots") {
        let message = format!("{} holds other files: use an empty directory", directory.display());
        return Err(Failure::Failed(message));
    }
    Ok(before)
}

/// Deletes the files of an earlier backup that may have been corrupted since, so that they are
/// copied again. Returns whether there were any. Intact files stay, because the gateway's own slot
/// may be the damaged one.
fn remove_damaged_old_files(run: &Run, backup: &Backup, findings: &Findings) -> bool {
    let mut intact = BTreeSet::new();
    // A slot that cannot be read ends the walk, and the rest count as damaged.
    let _ = walk(backup.manifest.medium_bytes, &mut |at, len| backup.read(at, len), |item| {
        match item {
            Item::Slot { slot, sealed: true, .. } => _ = intact.insert(slot),
            Item::Damage { slot, .. } => _ = intact.remove(&slot),
            _ => {}
        }
        true
    });
    findings.damages.iter().for_each(|damage| _ = intact.remove(&damage.slot));
    let old = backup.manifest.uses.iter().filter(|one| !run.copied.contains(&one.seg_seq));
    let damaged = old.filter(|one| !intact.contains(&one.slot));
    damaged.filter(|one| fs::remove_file(backup.path(one)).is_ok()).count() > 0
}

/// Picks a file for each slot: an existing one only if it matches the slot, and never one that the
/// previous backup still needs for other contents. Returns false if the gateway has reused a slot.
fn choose_files(
    run: &mut Run,
    before: Option<&Manifest>,
    manifest: &mut Manifest,
) -> Result<bool, Failure> {
    let before = before.iter().flat_map(|manifest| &manifest.uses);
    let before: HashMap<_, _> = before.map(|it| ((it.seg_seq, it.bytes), it.variant)).collect();
    let slot_bytes = manifest.slot_bytes;
    for one in &mut manifest.uses {
        let needed = before.get(&(one.seg_seq, one.bytes)).copied();
        for variant in needed.into_iter().chain([needed.map_or(0, |variant| variant + 1)]) {
            one.variant = variant;
            let path = one.path(&run.args.folder);
            let is_fresh = Some(variant) != needed && run.copied.contains(&one.seg_seq);
            let file = File::open(&path).ok().filter(|_| !is_fresh);
            let Some(file) = file else { continue };
            match matches(run, one, &file, slot_bytes)? {
                None => return Ok(false),
                Some(true) => break,
                Some(false) if Some(variant) == needed => {}
                Some(false) => drop(fs::remove_file(path)),
            }
        }
    }
    Ok(true)
}

/// Whether a file has the contents of a slot; `None` when the gateway has reused the slot. For a
/// full slot, only the last block is compared: it holds the checksum of the last commit group,
/// which covers all earlier ones.
fn matches(
    run: &mut Run,
    one: &Use,
    file: &File,
    slot_bytes: u32,
) -> Result<Option<bool>, Failure> {
    let from = if one.bytes == slot_bytes { one.bytes.saturating_sub(TAIL_BYTES) } else { 0 };
    for at in (from..one.bytes).step_by(CHUNK_BYTES as usize) {
        let Some(chunk) = chunk(run, one, at)? else { return Ok(None) };
        let mut kept = vec![0; chunk.len()];
        if file.read_exact_at(&mut kept, at.into()).is_err() || kept != chunk {
            return Ok(Some(false));
        }
    }
    Ok(Some(true))
}

/// Reads the next chunk of a slot. Returns `None` if the gateway has reused the slot.
fn chunk(run: &mut Run, one: &Use, at: u32) -> Result<Option<Vec<u8>>, Failure> {
    read(run, one, at..one.bytes.min(at.saturating_add(CHUNK_BYTES)))
}

/// Reads a range of a slot, block by block if the gateway cannot read all of it.
fn read(run: &mut Run, one: &Use, range: Range<u32>) -> Result<Option<Vec<u8>>, Failure> {
    let Range { start: at, end } = range;
    let (Use { slot, seg_seq, .. }, bytes) = (one, end - at);
    let path = format!("{PATH}/{slot}?seg_seq={seg_seq}&at={at}&bytes={bytes}");
    let Response { status, body, .. } = run.args.target.send_empty(Method::GET, &path)?;
    match (status.as_u16(), &mut run.unreadable) {
        (200, _) if body.len() == bytes as usize => Ok(Some(body)),
        (409, _) => Ok(None),
        (500, None) => Err(Failure::Failed(format!(
            "the gateway cannot read slot {slot} of its log, so its card may be failing. The \
             backup in {} is kept. Use an empty directory to save everything that can be read",
            run.args.folder.display()
        ))),
        (500, Some(unreadable)) if bytes <= BLOCK_BYTES => {
            unreadable.insert((*seg_seq, at));
            Ok(Some(vec![0; bytes as usize]))
        }
        (500, Some(_)) => {
            let starts = (at..end).step_by(BLOCK_BYTES as usize);
            let blocks = starts.map(|at| read(run, one, at..end.min(at + BLOCK_BYTES)));
            let blocks: Option<Vec<Vec<u8>>> = blocks.collect::<Result<_, _>>()?;
            Ok(blocks.map(|blocks| blocks.concat()))
        }
        _ => Err(run.args.target.explain_status(status, &body)?),
    }
}

/// Copies the missing slots. Returns false if the gateway has reused one of them.
fn copy(run: &mut Run, backup: &Backup) -> Result<bool, Failure> {
    let cannot = |error| format!("cannot write to {}: {error}", backup.directory.display());
    let directory = backup.slots_directory();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(cannot)?;
    let mut missing: Vec<&Use> = backup.missing().collect();
    // The oldest are reused first.
    missing.order_by_key(|one| one.seg_seq);
    let bytes: u64 = missing.iter().map(|one| u64::from(one.bytes)).sum();
    check_free_space(&backup.directory, bytes)?;
    let mut progress = Progress::new("copied", bytes);
    for one in missing {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = file.open(backup.path(one)).map_err(cannot)?;
        for at in (0..one.bytes).step_by(CHUNK_BYTES as usize) {
            let Some(chunk) = chunk(run, one, at)? else {
                drop(fs::remove_file(backup.path(one)));
                return Ok(false);
            };
            file.write_all(&chunk).map_err(cannot)?;
            run.copied_bytes += chunk.len() as u64;
            progress.add(chunk.len() as u64);
        }
        file.sync_data().map_err(cannot)?;
        run.copied.insert(one.seg_seq);
    }
    Ok(true)
}

fn print_summary(run: &Run, backup: &Backup, findings: &Findings, parts: &Parts) -> Outcome {
    let Manifest { node, made_ms, uses, .. } = &backup.manifest;
    let unreadable = run.unreadable.as_ref().map_or(0, BTreeSet::len);
    let is_damaged = findings.is_damaged() || unreadable > 0;
    let (has_keys, keys_text) = keys_summary(run.args, &backup.manifest);
    let settings = parts.summary(&run.args.folder);
    let parts_text = plain_lines(&(settings.text + &keys_text));
    if run.args.target.json {
        return print_json(&serde_json::json!({
            "node": node, "made_ms": made_ms, "bytes": backup.manifest.bytes(),
            "slots": uses.len(), "copied_bytes": run.copied_bytes, "damaged": is_damaged,
            "keys": has_keys, "settings": settings.has_settings,
            "settings_missing": settings.missing,
        }));
    }
    let directory = run.args.folder.display();
    print(&format!(
        "backup of gateway {node}: {} in {}, {} copied in this run\n",
        format_bytes(backup.manifest.bytes()),
        counted(uses.len(), "slot"),
        format_bytes(run.copied_bytes),
    ))?;
    if unreadable > 0 {
        print(&format!("the gateway could not read {}\n", counted(unreadable, "block")))?;
    }
    match is_damaged {
        true => print(&format!(
            "{}the gateway's log has the same damage; everything else can be restored\n\
             {parts_text}",
            findings.text()
        )),
        false => print_folded(&format!(
            "all checksums are valid. To restore it: weir restore {directory} --data NEW\n\
             {parts_text}"
        )),
    }
}

/// Returns whether the backup now holds the gateway's keys, and a line that says so.
fn keys_summary(args: &BackupArgs, manifest: &Manifest) -> (bool, String) {
    let (has_keys, text) = match (SealedKeys::read(&args.folder), manifest.ca.as_deref()) {
        (Err(error), _) => return (false, format!("{error}: add --keys to replace it\n")),
        (Ok(Some(keys)), Some(ca)) if !ca.is_empty() && keys.ca != ca => {
            (false, "the keys in the backup are those of an earlier CA: add --keys to replace them")
        }
        (Ok(Some(_)), _) if args.keys => (true, "the keys are included, encrypted"),
        (Ok(Some(_)), _) => (true, "the keys of an earlier run stay in the backup"),
        (Ok(None), _) if args.keys => (false, "the gateway has no generated keys to include"),
        (Ok(None), Some("")) => (false, "to include any generated TLS keys, add --keys"),
        (Ok(None), _) => (
            false,
            "the gateway's CA is not in the backup, so a restore would lock out TLS devices: add \
             --keys to include it, encrypted with a passphrase",
        ),
    };
    (has_keys, format!("{text}\n"))
}
