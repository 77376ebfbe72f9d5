//! Authentication and authorization for all listeners: the current [`Authorizer`] and password
//! checks.
//!
//! Checking a password deliberately takes milliseconds (4,096 rounds of HMAC), so checks run on
//! background threads, a few at a time. Each user's last correct password is cached as a MAC with a
//! per-process key. Devices that all reconnect after a power cut cost one check each, and none the
//! next time.

pub mod files;
pub mod pending;
mod salt;
pub mod sealed;
mod secret;
mod token;

pub use salt::{nonce, random_salt, salted};

use crate::runtime::{self, Boxed};
use async_channel::{Receiver, Sender};
use files::Files;
use pending::PendingLogins;
use ring::hmac;
use rustix::process::setpriority_process;
use secret::Secret;
use smol::lock::Semaphore;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use weir_protocol::auth::scram::{Credential, Exchange, Failed, ITERATIONS_MIN, Mechanism};
use weir_protocol::auth::{Authorizer, Principal};

/// The most users whose last password is cached. An entry takes about 100 bytes.
const CACHED_MAX: usize = 10_000;

/// The highest `nice` value of Linux, which is the lowest priority.
const PRIORITY_LEAST: i32 = 19;

/// A logged-in or anonymous client, whose operations are checked against the ACLs. `host` is its
/// address as ACLs see it.
#[derive(Clone, Debug)]
pub struct User {
    pub principal: Principal,
    pub host: String,
}

/// The users, permissions and password checks that all listeners share.
pub struct Authority {
    rights: RwLock<Arc<Authorizer>>,
    /// Incremented whenever `rights` is replaced.
    version: AtomicU64,
    /// Holds a message while there is a change that `changed` has not reported.
    changes: (Sender<()>, Receiver<()>),
    key: hmac::Key,
    /// The MAC of the secret and the last correct password, by user.
    cached: Mutex<HashMap<String, hmac::Tag>>,
    files: OnceLock<Arc<Files>>,
    /// A secret that no password matches. It is checked for unknown users, so that response times
    /// do not reveal which users exist.
    decoy: Secret,
    /// Permits for ordinary password checks, one per core.
    checks: Arc<Semaphore>,
    /// The permit for Argon2 checks, which take tens of megabytes.
    large_checks: Arc<Semaphore>,
    renewals: Arc<Semaphore>,
    pending: Arc<PendingLogins>,
}

impl Authority {
    /// Creates an authority. `key` must be random, and new for each process.
    pub fn new(key: &[u8; 32]) -> Arc<Authority> {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        Arc::new(Authority {
            rights: RwLock::default(),
            version: AtomicU64::new(0),
            changes: async_channel::bounded(1),
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
            cached: Mutex::default(),
            files: OnceLock::new(),
            decoy: Secret::Scram(Credential::new(Mechanism::Sha512, key, ITERATIONS_MIN, key)),
            checks: Arc::new(Semaphore::new(cores)),
            large_checks: Arc::new(Semaphore::new(1)),
            renewals: Arc::new(Semaphore::new(1)),
            pending: Arc::default(),
        })
    }

    /// Sets the source of the password file's hashes, which [`Authorizer`] may lack. Only the first
    /// call has an effect.
    pub fn set_files(&self, files: Arc<Files>) {
        let _ = self.files.set(files);
    }

    pub fn rights(&self) -> Arc<Authorizer> {
        self.rights.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_rights(&self, rights: Arc<Authorizer>) {
        *self.rights.write().unwrap_or_else(PoisonError::into_inner) = rights;
        self.version.fetch_add(1, Ordering::Release);
        let _ = self.changes.0.try_send(());
    }

    /// Waits until the rights have been set since the last call. Only one task may call it.
    pub async fn changed(&self) {
        let _ = self.changes.1.recv().await;
    }

    /// Returns a number that changes with [`Authority::rights`]. A caller that caches them checks
    /// it before each decision.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The unauthenticated connections of all listeners.
    pub fn pending(&self) -> &Arc<PendingLogins> {
        &self.pending
    }

    /// Handles a client's first SCRAM message. Returns the exchange and the server's first message.
    pub fn begin_scram(
        &self,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<(Exchange, Vec<u8>), Failed> {
        self.rights().begin_scram(mechanism, message, &nonce())
    }

    /// Whether this is the user's password.
    pub fn check<'a>(self: &'a Arc<Self>, user: &'a str, password: &'a [u8]) -> Boxed<'a, bool> {
        Box::pin(async move {
            let secret = self.secret(user).unwrap_or_else(|| self.decoy.clone());
            let known = hmac::sign(&self.key, &[secret.bytes(), password].concat());
            let lock = || runtime::lock(&self.cached);
            let is_cached = lock().get(user).is_some_and(|tag| tag.as_ref() == known.as_ref());
            if is_cached {
                self.renew(user, password);
                return true;
            }
            let checks = match secret {
                Secret::Argon2id(..) => &self.large_checks,
                _ => &self.checks,
            };
            // The thread holds the permit, because it keeps running if this future is dropped.
            let permit = checks.acquire_arc().await;
            let given = password.to_vec();
            let is_right = runtime::unblock(move || {
                let _permit = permit;
                secret.is_of(&given)
            })
            .await;
            if is_right {
                self.renew(user, password);
                let mut cached = lock();
                if cached.len() < CACHED_MAX || cached.contains_key(user) {
                    cached.insert(user.into(), known);
                }
            }
            is_right
        })
    }

    /// Derives SCRAM credentials for a user of the password file, at the lowest priority: after a
    /// power cut all devices log in together, and few of them ever use SCRAM. One derivation runs
    /// at a time, and a user who logs in meanwhile gets credentials at the next login.
    fn renew(&self, user: &str, password: &[u8]) {
        let files = self.files.get().filter(|files| files.wants_renewal(user));
        let Some(files) = files.filter(|_| !self.rights().access().users.contains_key(user)) else {
            return;
        };
        let Some(permit) = self.renewals.try_acquire_arc() else { return };
        let (files, user, password) = (files.clone(), user.to_string(), password.to_vec());
        let renewal = move || {
            let _permit = permit;
            // The priority cannot be raised again, so this does not run in the pool that checks
            // passwords.
            let _ = setpriority_process(None, PRIORITY_LEAST);
            files.renew(&user, &password);
        };
        let thread = std::thread::Builder::new().name("weir-renewal".into()).spawn(renewal);
        if let Err(error) = thread {
            log::debug!("cannot start a thread to rehash a password: {error}");
        }
    }

    /// Returns the secret to check a password against. A site user takes precedence over the
    /// password file. The file's secret does not change when SCRAM credentials are derived.
    fn secret(&self, user: &str) -> Option<Secret> {
        let rights = self.rights();
        if !rights.access().users.contains_key(user)
            && let Some(secret) = self.files.get().and_then(|files| files.secret(user))
        {
            return Some(secret);
        }
        let mechanisms = [Mechanism::Sha512, Mechanism::Sha256];
        let credential = mechanisms.into_iter().find_map(|it| rights.credential(user, it));
        credential.cloned().map(Secret::Scram)
    }
}
