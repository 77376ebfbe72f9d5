//! Loads Mosquitto's password and ACL files, and reloads them when they change.
//!
//! | file | at startup | later |
//! |---|---|---|
//! | valid | applied | applied at the next check |
//! | invalid or too large | the last valid version applies; without one, startup fails | the same |
//!
//! Some hash formats do not work for every client: Kafka's Java client requires 4,096 iterations,
//! and SCRAM cannot use `$6$` or Argon2. So when a user first logs in with the plain password, as
//! MQTT devices do, both SCRAM credentials are derived from it and stored.

mod acl;
mod contents;
mod last_valid;
mod passwords;
mod stored;
#[cfg(test)]
mod tests;

pub use contents::{FileError, FileKind};

use super::Authority;
use super::salt::credentials;
use super::secret::Secret;
use crate::runtime::lock;
use contents::Entries;
use last_valid::LastValid;
use log::{error, info, warn};
use passwords::Account;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use stored::{Renewed, Stored, hash_of};
use weir_protocol::auth::scram::{Credential, ITERATIONS_MIN};
use weir_protocol::auth::{AclFile, Local, Mapping, Permission};
use weir_protocol::limits::Memory;

/// A change is detected at one poll and loaded at the next. By then, a program that writes the file
/// in place, as `mosquitto_passwd` does, has finished.
const POLL_EVERY: Duration = Duration::from_millis(300);
/// Derived credentials are written in batches, because 10,000 devices may log in together.
const WRITE_EVERY: Duration = Duration::from_secs(10);
/// The most users that are remembered after their `user` line was removed from the ACL file.
const FORMER_USERS_MAX: usize = 10_000;

#[derive(Clone, Debug)]
pub struct Settings {
    /// Whether clients may connect without logging in.
    pub anonymous: bool,
    /// The permission for resources without an ACL.
    pub default: Permission,
    /// See [`Local::has_registry`].
    pub has_registry: bool,
    pub password_file: Option<PathBuf>,
    pub acl_file: Option<PathBuf>,
    /// The data directory. Without one, nothing is stored.
    pub directory: Option<PathBuf>,
    pub memory: Memory,
}

/// The loaded password file and ACL file.
pub struct Files {
    settings: Settings,
    state: Mutex<State>,
    /// Locked during each call, so that the listener never gets an older [`Local`] after a newer
    /// one.
    listener: Mutex<Option<Listener>>,
}

type Listener = Box<dyn Fn(Arc<Local>) + Send>;

struct State {
    users: BTreeMap<String, Account>,
    mqtt: Option<AclFile>,
    mapping: Mapping,
    /// The files to poll, until [`Files::watch`] moves them to its thread.
    watched: Vec<Watched>,
    stored: Stored,
    /// The reasons why files are not in force as they are on disk.
    refusals: Vec<(FileKind, String)>,
    /// Whether a file has been applied since the last call of [`Files::take_reloaded`].
    is_reloaded: bool,
    /// When `stored` was last written, and whether it has changed since.
    written_at: Option<Instant>,
    is_dirty: bool,
    /// Whether the result of [`Files::local`] has changed since its last call.
    is_new: bool,
}

impl Files {
    /// Reads the files. The error is a message for the operator.
    pub fn open(settings: Settings) -> Result<Arc<Files>, String> {
        let mut stored = settings.directory.as_deref().map(Stored::read).unwrap_or_default();
        let mut older = std::mem::take(&mut stored.contents);
        let forgets_users = settings.acl_file.is_none() && !stored.acl_users.is_empty();
        if forgets_users {
            stored.acl_users.clear();
        }
        let state = State {
            users: BTreeMap::new(),
            mqtt: None,
            mapping: Mapping::default(),
            watched: Vec::new(),
            is_dirty: !older.is_empty() || forgets_users,
            stored,
            refusals: Vec::new(),
            is_reloaded: false,
            written_at: None,
            is_new: false,
        };
        let files = Files { settings, state: Mutex::new(state), listener: Mutex::default() };
        let Settings { password_file, acl_file, .. } = &files.settings;
        let kinds = [(FileKind::Passwords, password_file), (FileKind::Acl, acl_file)];
        // Copies from an older release move first, because even a failed start rewrites `logins`.
        for (kind, path) in kinds {
            let Some(path) = path else {
                files.last_valid(kind).iter().for_each(LastValid::remove);
                continue;
            };
            if let Some(file) = older.remove(&path.to_string_lossy().into_owned()) {
                files.keep(kind, path, &file);
            }
        }
        for (kind, path) in kinds {
            path.iter().try_for_each(|path| files.start(kind, path))?;
        }
        files.write();
        Ok(Arc::new(files))
    }

    /// Returns the users and permissions that the files define.
    pub fn local(&self) -> Arc<Local> {
        let mut state = self.state();
        state.is_new = false;
        let users = state.users.iter().filter_map(|(name, Account { secret, .. })| {
            let credentials = match (state.renewed(name, secret), secret) {
                (Some(renewed), _) => renewed.to_vec(),
                (None, Secret::Scram(credential)) => vec![credential.clone()],
                (None, _) => return None,
            };
            Some((name.clone(), credentials))
        });
        Arc::new(Local {
            anonymous: self.settings.anonymous,
            users: users.collect(),
            names: state.users.keys().cloned().collect(),
            mqtt: state.mqtt.clone(),
            mapping: state.mapping.clone(),
            default: self.settings.default,
            has_registry: self.settings.has_registry,
        })
    }

    /// Polls the files and reports changes to the callback, until `self` is dropped. It uses its
    /// own thread, because the files may be on a network mount that hangs.
    pub fn watch(
        self: &Arc<Files>,
        on_change: impl Fn(Arc<Local>) + Send + 'static,
    ) -> io::Result<()> {
        *lock(&self.listener) = Some(Box::new(on_change));
        let mut watched = std::mem::take(&mut self.state().watched);
        if watched.is_empty() {
            return Ok(());
        }
        let files = Arc::downgrade(self);
        let poll = move || {
            while let Some(files) = files.upgrade() {
                for file in &mut watched {
                    if file.has_changed() {
                        match files.take(file.kind, &file.path) {
                            Ok(()) => info!("{} was reloaded", file.path.display()),
                            Err(why) => error!("{why}: the previous version stays in force"),
                        }
                    }
                }
                files.notify();
                files.write();
                drop(files);
                std::thread::sleep(POLL_EVERY);
            }
        };
        std::thread::Builder::new().name("weir-logins".into()).spawn(poll).map(drop)
    }

    /// The reason for each file whose previous version has stayed in force.
    pub fn refusals(&self) -> Vec<String> {
        self.state().refusals.iter().map(|(_, why)| why.clone()).collect()
    }

    /// Whether [`FileKind::memory_bytes`] may have changed since the last call.
    pub fn take_reloaded(&self) -> bool {
        std::mem::take(&mut self.state().is_reloaded)
    }

    /// Returns a user's secret from the password file.
    pub(super) fn secret(&self, user: &str) -> Option<Secret> {
        self.state().users.get(user).map(|account| account.secret.clone())
    }

    /// Whether a user of the file still lacks credentials that every Kafka client supports.
    pub(super) fn wants_renewal(&self, user: &str) -> bool {
        let state = self.state();
        state.users.get(user).is_some_and(|account| state.renewed(user, &account.secret).is_none())
    }

    /// Derives SCRAM credentials from a verified password, unless the user has them. Takes
    /// milliseconds.
    pub(super) fn renew(&self, user: &str, password: &[u8]) {
        let secret = self.secret(user).filter(|it| self.state().renewed(user, it).is_none());
        let Some(of) = secret else { return };
        let iterations = match &of {
            Secret::Scram(credential) => credential.iterations.max(ITERATIONS_MIN),
            _ => ITERATIONS_MIN,
        };
        let Ok(credentials) = credentials(password, iterations) else { return };
        let renewed = Renewed { of: hash_of(of.bytes()), credentials: credentials.into() };
        let mut state = self.state();
        state.stored.renewed.insert(user.into(), renewed);
        state.is_dirty = true;
        state.is_new = true;
    }

    /// Calls the listener if anything has changed.
    fn notify(&self) {
        let listener = lock(&self.listener);
        let is_new = self.state().is_new;
        if let Some(listener) = listener.as_ref().filter(|_| is_new) {
            listener(self.local());
        }
    }

    /// Applies a file at startup, or else its last valid version.
    fn start(&self, kind: FileKind, path: &Path) -> Result<(), String> {
        self.state().watched.push(Watched::new(kind, path));
        let Err(why) = self.take(kind, path) else { return Ok(()) };
        // That version has fitted before, so an upgrade or a smaller board does not stop it now.
        let bytes_max = self.settings.memory.granting_bytes_max();
        let last = self.last_valid(kind).and_then(|copy| copy.read(path));
        if last.is_none_or(|file| self.apply(kind, path, &file, bytes_max).is_err()) {
            return Err(why);
        }
        error!("{why}: the last valid version stays in force until the file is corrected");
        Ok(())
    }

    /// Reads a file, and applies it if it is valid and fits the memory.
    fn take(&self, kind: FileKind, path: &Path) -> Result<(), String> {
        let taken = contents::read(path).and_then(|file| {
            self.apply(kind, path, &file, self.settings.memory.auth_file_bytes())?;
            self.keep(kind, path, &file);
            Ok(())
        });
        let taken = taken.map_err(|error| error.message);
        let mut state = self.state();
        state.refusals.retain(|(refused, _)| *refused != kind);
        state.refusals.extend(taken.clone().err().map(|why| (kind, why)));
        taken
    }

    fn apply(
        &self,
        kind: FileKind,
        path: &Path,
        file: &[u8],
        bytes_max: usize,
    ) -> Result<(), FileError> {
        let contents::Contents { entries, mut remarks, bytes } =
            kind.parse(path, file, bytes_max)?;
        match entries {
            Entries::Users(users) => {
                let mut state = self.state();
                state.stored.renewed.retain(|name, _| users.contains_key(name));
                state.users = users;
            }
            Entries::Rules(mut rules) => {
                let mut state = self.state();
                remarks.extend(state.remember_acl_users(rules.users().map(String::from).collect()));
                state.stored.acl_users.iter().for_each(|name| rules.start_user(name));
                // Logins wait for the lock.
                drop(state);
                let rules = rules.finish(self.settings.memory.listed_acls_bytes());
                self.state().mqtt = Some(rules);
            }
        }
        contents::note_in_force(path, bytes);
        remarks.iter().for_each(|remark| warn!("{}: {remark}", path.display()));
        let mut state = self.state();
        state.is_new = true;
        state.is_reloaded = true;
        Ok(())
    }

    /// Stores a file as the last valid version.
    fn keep(&self, kind: FileKind, path: &Path, file: &[u8]) {
        if let Some(Err(error)) = self.last_valid(kind).map(|copy| copy.write(path, file)) {
            warn!("cannot store a copy of {} in the data directory: {error}", path.display());
        }
    }

    fn last_valid(&self, kind: FileKind) -> Option<LastValid> {
        Some(LastValid::new(self.settings.directory.as_deref()?, kind))
    }

    /// Writes the stored state if it has changed, at most once per [`WRITE_EVERY`].
    fn write(&self) {
        let is_due = self.state().written_at.is_none_or(|at| at.elapsed() >= WRITE_EVERY);
        if is_due {
            self.write_now();
        }
    }

    fn write_now(&self) {
        let mut state = self.state();
        if let (true, Some(directory)) = (state.is_dirty, &self.settings.directory) {
            state.written_at = Some(Instant::now());
            state.is_dirty = false;
            if let Err(error) = state.stored.write(directory) {
                let directory = directory.display();
                warn!("cannot store credentials in {directory}: {error}");
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.write_now();
    }
}

/// Checks that a password file can contain this hash.
pub fn check_hash(hash: &str) -> Result<(), String> {
    Secret::read(hash).map(drop)
}

impl Authority {
    /// Whether a user who has logged in with a password may use this MQTT client identifier.
    pub fn allows_client_id(&self, user: &str, client_id: &str) -> bool {
        let files = self.files.get().filter(|_| !self.rights().access().users.contains_key(user));
        let bound = files.and_then(|files| files.state().users.get(user)?.client_id.clone());
        bound.is_none_or(|bound| *bound == *client_id)
    }

    /// Passes the MQTT broker's new topic mapping to the node.
    pub fn set_mapping(&self, mapping: Mapping) {
        let Some(files) = self.files.get() else { return };
        {
            let mut state = files.state();
            (state.mapping, state.is_new) = (mapping, true);
        }
        files.notify();
    }
}

impl State {
    /// Merges the ACL file's current users with its former ones: removing a site user's lines must
    /// not give that user `auth.default`. Returns a warning if some are forgotten.
    fn remember_acl_users(&mut self, mut users: BTreeSet<String>) -> Option<String> {
        let former: Vec<&String> = self.stored.acl_users.difference(&users).collect();
        let forgotten = former.len().saturating_sub(FORMER_USERS_MAX);
        let former: Vec<String> = former.into_iter().skip(forgotten).cloned().collect();
        users.extend(former);
        self.is_dirty |= users != self.stored.acl_users;
        self.stored.acl_users = users;
        (forgotten > 0).then(|| {
            format!(
                "{forgotten} removed users were forgotten, because at most {FORMER_USERS_MAX} are \
                 remembered. If they are site users, auth.default now applies to them; set it to \
                 \"deny\""
            )
        })
    }

    fn renewed(&self, user: &str, secret: &Secret) -> Option<&[Credential]> {
        let renewed = self.stored.renewed.get(user)?;
        (renewed.of == hash_of(secret.bytes())).then_some(&renewed.credentials[..])
    }
}

/// A file that is polled for changes.
struct Watched {
    kind: FileKind,
    path: PathBuf,
    loaded: FileStamp,
    seen: FileStamp,
}

/// The inode, size, mtime and ctime of a file, or `None` if it does not exist.
type FileStamp = Option<[i64; 6]>;

impl Watched {
    fn new(kind: FileKind, path: &Path) -> Watched {
        let stamp = stamp_of(path);
        Watched { kind, path: path.to_path_buf(), loaded: stamp, seen: stamp }
    }

    /// Whether the file differs from the loaded version, and is unchanged since the previous poll.
    fn has_changed(&mut self) -> bool {
        let stamp = stamp_of(&self.path);
        let is_quiet = std::mem::replace(&mut self.seen, stamp) == stamp;
        let has_changed = is_quiet && stamp != self.loaded;
        if has_changed {
            self.loaded = stamp;
        }
        has_changed
    }
}

fn stamp_of(path: &Path) -> FileStamp {
    let data = fs::metadata(path).ok()?;
    let (inode, size) = (data.ino() as i64, data.size() as i64);
    Some([inode, size, data.mtime(), data.mtime_nsec(), data.ctime(), data.ctime_nsec()])
}
