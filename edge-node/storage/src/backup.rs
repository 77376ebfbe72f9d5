//! The layout of a backup directory, and reading a log from it.
//!
//! ```text
//! backup.json             the gateway that was backed up, and the list of slots; written last
//! keys.json               the generated keys, if they were requested: see `keys`
//! settings.json           the settings without their secrets: see `settings`
//! secrets.json            those secrets, if the keys were requested
//! slots/SEG_SEQ-BYTES     the valid contents of a slot
//! slots/SEG_SEQ-BYTES.N   the same, if the previous backup had other contents under that name
//! ```
//!
//! Each use of a slot has a number, and its contents never change. So the next backup into the same
//! directory copies only new data, and an interrupted backup leaves the previous one intact.
//! Numbers can repeat after a restore or a manual rollback, so a file is kept only if it matches
//! the gateway's slot.
//!
//! A backup has version 1 unless it has a file of the second form, which needs version 2.
//!
//! Why one file per slot: USB sticks are often formatted with FAT, which limits files to 4 GiB and
//! has no sparse files.

pub mod keys;
pub mod settings;

use crate::state_files::{read_file, write_file};
use crate::{self as storage, PRIVATE_FILE, read_up_to};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use weir_core::node::Node;
use weir_log::inspect::{Geometry, bytes_of, superblocks};

const VERSION: u32 = 2;
const VERSION_WITHOUT_VARIANTS: u32 = 1;
const MANIFEST: &str = "backup.json";
const SLOTS: &str = "slots";

/// The description of a log that a gateway sends for a backup, and that the backup stores.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Manifest {
    /// The version of the backup format.
    pub version: u32,
    /// The gateway's release.
    pub weir: String,
    pub made_ms: i64,
    pub node: i32,
    /// The number of gateways in its site.
    pub gateways: usize,
    /// The store's UUID in hexadecimal.
    pub store: String,
    pub slot_bytes: u32,
    pub slots: u32,
    /// The length of the log. Its contents may refer to slots that have since been freed.
    pub medium_bytes: u64,
    /// The last commit group that the copy must contain; 0 from a release that does not report it.
    #[serde(default)]
    pub durable_group: u64,
    /// The fingerprint of the gateway's generated CA, or empty if it uses none. `None` from a
    /// release that does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The acknowledged problems, in the form of `losses.json`, which has its own version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<serde_json::Value>,
    pub uses: Vec<Use>,
}

/// One use of a slot: see [`weir_log::SlotUse`].
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct Use {
    pub slot: u32,
    pub seg_seq: u64,
    pub bytes: u32,
    /// Distinguishes the files of uses that have the same number and size.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub variant: u32,
}

fn is_zero(variant: &u32) -> bool {
    *variant == 0
}

impl Use {
    pub fn path(&self, backup: &Path) -> PathBuf {
        backup.join(SLOTS).join(match self.variant {
            0 => format!("{:012x}-{:x}", self.seg_seq, self.bytes),
            variant => format!("{:012x}-{:x}.{variant}", self.seg_seq, self.bytes),
        })
    }
}

impl Manifest {
    pub fn of(node: &Node, release: &str, made_ms: i64, medium_bytes: u64) -> Manifest {
        let (log, status) = (node.log(), node.log().stats());
        let uses = log.slot_uses().into_iter();
        Manifest {
            version: VERSION_WITHOUT_VARIANTS,
            weir: release.into(),
            made_ms,
            node: node.id().0,
            gateways: node.gateways(),
            store: storage::store_name(&log.store()),
            slot_bytes: status.slot_bytes as u32,
            slots: status.slots,
            medium_bytes: medium_bytes.min(bytes_of(status.slot_bytes as u32, status.slots)),
            durable_group: status.durable_group,
            ca: None,
            acknowledged: None,
            uses: uses
                .map(|it| Use { slot: it.slot, seg_seq: it.seg_seq, bytes: it.bytes, variant: 0 })
                .collect(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.uses.iter().map(|one| u64::from(one.bytes)).sum()
    }

    /// Returns the log's geometry, or `None` if the manifest is inconsistent.
    fn superblock(&self) -> Option<Geometry> {
        let store = u128::from_str_radix(&self.store, 16).ok()?.to_be_bytes();
        let Manifest { node, slot_bytes, slots, .. } = *self;
        let fits = |one: &Use| one.slot < slots && one.bytes <= slot_bytes;
        let is_sound = slot_bytes.is_power_of_two()
            && self.medium_bytes <= bytes_of(slot_bytes, slots)
            && self.uses.iter().all(fits);
        is_sound.then_some(Geometry { store, node, slot_bytes, slots })
    }
}

/// A backup on disk, which may be incomplete.
#[derive(Debug)]
pub struct Backup {
    pub directory: PathBuf,
    pub manifest: Manifest,
    pub(super) superblock: Geometry,
    by_slot: HashMap<u32, Use>,
    /// The file that was read last.
    open: RefCell<Option<(u32, File)>>,
}

impl Backup {
    /// Describes the backup that will be written to a directory.
    pub fn new(directory: &Path, mut manifest: Manifest) -> Result<Backup, String> {
        if manifest.uses.iter().any(|one| one.variant > 0) {
            manifest.version = VERSION;
        }
        let superblock = manifest.superblock();
        let superblock = superblock.ok_or("the backup has an invalid slot size or count")?;
        let by_slot = manifest.uses.iter().map(|one| (one.slot, *one)).collect();
        let (directory, open) = (directory.to_path_buf(), RefCell::default());
        Ok(Backup { directory, manifest, superblock, by_slot, open })
    }

    /// Reads a directory's manifest, if it has one.
    pub fn manifest(directory: &Path) -> Result<Option<Manifest>, String> {
        let path = directory.join(MANIFEST);
        let Ok(text) = fs::read_to_string(&path) else { return Ok(None) };
        let version = serde_json::from_slice::<serde_json::Value>(text.as_bytes());
        let version = version.ok().and_then(|value| value["version"].as_u64());
        if version.is_some_and(|version| version > VERSION.into()) {
            let path = path.display();
            return Err(format!("{path} was written by a newer weir: use that release"));
        }
        let manifest = serde_json::from_slice(text.as_bytes());
        manifest.map(Some).map_err(|error| format!("{} is damaged: {error}", path.display()))
    }

    /// Opens a complete backup.
    pub fn open(directory: &Path) -> Result<Backup, String> {
        let named = directory.display();
        let manifest =
            Backup::manifest(directory)?.ok_or_else(|| match directory.join(SLOTS).is_dir() {
                true => {
                    format!("the backup in {named} was interrupted: run weir backup {named} again")
                }
                false => format!("there is no backup in {named}"),
            })?;
        let backup = Backup::new(directory, manifest)?;
        let missing: Vec<&Use> = backup.missing().collect();
        match missing.first() {
            None => Ok(backup),
            Some(first) => Err(format!(
                "the backup in {named} is incomplete: {} of its {} files are missing or \
                 truncated, starting with {}",
                missing.len(),
                backup.manifest.uses.len(),
                backup.path(first).display()
            )),
        }
    }

    pub fn slots_directory(&self) -> PathBuf {
        self.directory.join(SLOTS)
    }

    pub fn path(&self, of: &Use) -> PathBuf {
        of.path(&self.directory)
    }

    /// Returns the uses whose file is missing or has the wrong size.
    pub fn missing(&self) -> impl Iterator<Item = &Use> {
        let is_there = |one: &Use| {
            fs::metadata(self.path(one)).is_ok_and(|file| file.len() == u64::from(one.bytes))
        };
        self.manifest.uses.iter().filter(move |one| !is_there(one))
    }

    /// Completes the backup: writes the manifest, and deletes files that only the previous backup
    /// used.
    pub fn finish(&self) -> Result<(), String> {
        let text = serde_json::to_string(&self.manifest).map_err(|error| error.to_string())?;
        storage::sync_directory_of(&self.slots_directory().join("0"))
            .and_then(|()| storage::replace(&self.directory.join(MANIFEST), &text, 0o600))
            .map_err(|error| format!("cannot write to {}: {error}", self.directory.display()))?;
        let files = fs::read_dir(self.slots_directory()).into_iter().flatten().flatten();
        let known: Vec<PathBuf> = self.manifest.uses.iter().map(|one| self.path(one)).collect();
        for old in files.map(|file| file.path()).filter(|path| !known.contains(path)) {
            // A leftover file only wastes space, and the next backup tries again.
            let _ = fs::remove_file(old);
        }
        Ok(())
    }

    /// Reads the bytes that the log had at `at`. As in the log, a read must stay within one slot.
    pub fn read(&self, at: u64, len: u32) -> Option<Bytes> {
        let mut bytes = vec![0; len as usize];
        let slot_bytes = u64::from(self.manifest.slot_bytes);
        let Some(slot) = (at / slot_bytes).checked_sub(2) else {
            let block = superblocks(&self.superblock).into_iter().find(|(place, _)| *place == at);
            let block = block.map(|(_, block)| block).unwrap_or_default();
            let known = block.len().min(bytes.len());
            bytes[..known].copy_from_slice(&block[..known]);
            return Some(bytes.into());
        };
        let Some(one) = u32::try_from(slot).ok().and_then(|slot| self.by_slot.get(&slot)) else {
            return Some(bytes.into());
        };
        let mut open = self.open.borrow_mut();
        if open.as_ref().is_none_or(|(slot, _)| *slot != one.slot) {
            *open = Some((one.slot, File::open(self.path(one)).ok()?));
        }
        let (_, file) = open.as_ref()?;
        read_up_to(file, &mut bytes, at % slot_bytes).ok()?;
        Some(bytes.into())
    }
}

/// Reads a JSON file of a backup, if it exists. Its `version` may be at most `version_max`.
fn read_versioned<T: DeserializeOwned>(path: &Path, version_max: u64) -> Result<Option<T>, String> {
    let Some(bytes) = read_file(path)? else { return Ok(None) };
    let value = serde_json::from_slice::<serde_json::Value>(&bytes).unwrap_or_default();
    if value["version"].as_u64().is_some_and(|version| version > version_max) {
        return Err(format!("{} was written by a newer weir", path.display()));
    }
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|error| format!("{} is damaged: {error}", path.display()))
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<(), String> {
    let text = serde_json::to_string(value).map_err(|error| error.to_string())? + "\n";
    write_file(path, text, PRIVATE_FILE)
}
