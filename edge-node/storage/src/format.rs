//! `weir log format`: formats a file or block device as a flash log, and requires confirmation
//! before it overwrites data.

use super::device::{self, Content};
use super::{PRIVATE_FILE, advice, make_private, size};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use weir_admin::text::units::format_bytes;
use weir_log::inspect::{self, Geometry, bytes_of};
use weir_log::{Io, Start};

/// The bytes zeroed at each end of a device to remove old signatures.
const WIPED_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Formatting {
    /// The size of the log. Defaults to the entire device.
    pub bytes: Option<u64>,
    pub node: i32,
    /// The number of times that `--yes` was given.
    pub yes: u8,
}

/// Formats the file or device at `path`. The error is a message for the operator, and mentions it
/// if the contents were changed.
pub fn format(path: &Path, formatting: &Formatting) -> Result<Geometry, String> {
    let is_device = device::is_block_device(path);
    if !is_device && path.starts_with("/dev") {
        return Err(format!("there is no block device {}", path.display()));
    }
    if let Some(user) = device::user(path).filter(|_| is_device && formatting.yes < 2) {
        return Err(format!(
            "{} is {user}: nothing was changed. Unmount it first, or override this check with \
             --yes --yes",
            path.display()
        ));
    }
    let mut options = File::options();
    options.read(true).write(true).create(!is_device).truncate(false).mode(PRIVATE_FILE);
    let existed = path.exists();
    let file = options.open(path).map_err(|error| advice(&error, "open", path))?;
    let made = make(path, &file, is_device, formatting);
    if made.is_err() && !existed {
        // It is empty: it was created above.
        let _ = std::fs::remove_file(path);
    }
    made
}

fn make(
    path: &Path,
    file: &File,
    is_device: bool,
    formatting: &Formatting,
) -> Result<Geometry, String> {
    super::claim(file, path)?;
    let length = device::length(file).map_err(|error| advice(&error, "read", path))?;
    let content = device::content(file, length).map_err(|error| advice(&error, "read", path))?;
    check_overwrite(path, content, formatting.yes)?;
    let bytes = match (formatting.bytes, is_device) {
        (Some(bytes), true) if bytes > length => {
            return Err(format!(
                "{} has {}, which is less than --bytes {bytes}",
                path.display(),
                format_bytes(length)
            ));
        }
        (Some(bytes), _) => bytes,
        (None, true) => length,
        (None, false) => {
            return Err(format!(
                "specify the maximum size of the log: weir log format {} --bytes 8GiB",
                path.display()
            ));
        }
    };
    let start = size::geometry_for(bytes, None)?;
    let Start::Format { store, slot_bytes, slots } = start else {
        unreachable!("figures are those of a format")
    };
    make_private(file, path);
    let end = if is_device { length } else { 0 };
    let mut perform = |io: &Io| match io {
        Io::Write { at, bytes, .. } => file.write_all_at(bytes, *at),
        Io::Flush { .. } => file.sync_all(),
        _ => Ok(()),
    };
    let wiped = wipe(file, end, slot_bytes, slots);
    wiped.and_then(|()| inspect::format(start, formatting.node, &mut perform)).map_err(
        |error| {
            let advice = advice(&error, "format", path);
            format!("{advice}: formatting did not complete, and the previous contents may be lost")
        },
    )?;
    Ok(Geometry { store, node: formatting.node, slot_bytes, slots })
}

/// Checks that `--yes` was given often enough to overwrite the contents.
fn check_overwrite(path: &Path, content: Content, yes: u8) -> Result<(), String> {
    let path = path.display();
    match content {
        Content::Known(name) if yes < 2 => Err(format!(
            "{path} contains {name}: nothing was changed. To overwrite it, run: weir log format \
             {path} --yes --yes"
        )),
        Content::Unknown if yes < 1 => Err(format!(
            "{path} is not empty: nothing was changed. To overwrite it, run: weir log format \
             {path} --yes"
        )),
        _ => Ok(()),
    }
}

/// Wipes old signatures at both ends, and the start of every slot, so that recovery does not search
/// slots that only seem used. A file is truncated instead.
fn wipe(file: &File, device_bytes: u64, slot_bytes: u32, slots: u32) -> io::Result<()> {
    if device_bytes == 0 {
        return file.set_len(0);
    }
    let zeros = vec![0; WIPED_BYTES as usize];
    let end = device_bytes.saturating_sub(WIPED_BYTES);
    file.write_all_at(&zeros, 0)?;
    file.write_all_at(&zeros[..(device_bytes - end) as usize], end)?;
    for slot in 0..=slots {
        let at = bytes_of(slot_bytes, slot) - u64::from(slot_bytes);
        file.write_all_at(&zeros[..inspect::SLOT_HEAD_BYTES], at)?;
    }
    // The superblock is written only when this is durable.
    file.sync_all()
}
