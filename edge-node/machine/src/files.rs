//! Writes small files so that they survive a power cut, or that do not touch the card.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Replaces the content of a file atomically and durably. `mode`: its permissions, less the umask.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    // The file of an interrupted write may have other permissions.
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
    file.write_all(content.as_ref())?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_directory_of(path)
}

/// Makes the entries of a file's directory durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The place for a file of a data directory that lasts until the next boot: systemd's runtime
/// directory, or else `/dev/shm`.
pub fn path_in_memory(data: &Path, name: &str) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    (fs::canonicalize(data).ok(), fs::metadata(data).ok().map(|it| it.ino())).hash(&mut hasher);
    let directory = std::env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from);
    let directory = directory.filter(|it| it.is_dir()).unwrap_or_else(|| "/dev/shm".into());
    directory.join(format!("weir-{name}-{:016x}", hasher.finish()))
}

/// Every user may write to `/dev/shm`, so links and other users' files are rejected.
pub fn open_in_memory(path: &Path, creates: bool) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(creates).truncate(false).mode(0o600);
    let file = options.custom_flags(libc::O_NOFOLLOW).open(path)?;
    let metadata = file.metadata()?;
    let is_own = metadata.uid() == rustix::process::geteuid().as_raw() && metadata.nlink() == 1;
    if is_own { Ok(file) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
