//! The TLS configuration of the listeners: certificates from files or generated ([`generated`]),
//! reloaded when they change.
//!
//! If a client CA is configured, clients are asked for a certificate, which is optional by default.
//! A client without one logs in with a password or is anonymous. An invalid certificate closes the
//! connection.

mod expiry;
mod generated;
mod issuer;
mod rsa_key;
#[cfg(test)]
mod tests;

pub use expiry::{Expiries, Expiry, WARNING_SECONDS, system_ca_age_seconds};

use generated::Ca;
use log::{info, warn};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;
use weir_config::{Address, Config};
use weir_machine as machine;
use weir_net::runtime::lock;
use weir_net::tls::{Acceptor, ClientVerifier, Clock, files, provider};
use weir_protocol::limits::Memory;
use weir_storage::backup::keys;

/// The interval at which the files are polled. The machine's addresses are polled less often.
const POLL_EVERY: Duration = Duration::from_secs(1);
const POLLS_PER_NAME_CHECK: u32 = 10;
/// The delay before the RSA key is generated, so that it does not slow down startup. A client that
/// needs the key ends the delay.
const RSA_DELAY: Duration = Duration::from_secs(10);

/// The source of the certificates.
#[derive(Debug)]
struct Source {
    settings: weir_config::Tls,
    data: PathBuf,
    ca: Ca,
    /// Configured names of the gateway, in addition to the machine's own.
    names: Vec<String>,
    /// Held while certificates are issued and loaded, which two threads do.
    issue_lock: Mutex<()>,
}

/// The gateway's certificate, and the alternative for clients that support only RSA.
#[derive(Debug)]
struct Identities {
    preferred: Arc<CertifiedKey>,
    rsa: Option<Arc<CertifiedKey>>,
}

/// A file's device, inode, size and ctime when it was read. `chmod` and `chown` change the ctime,
/// too.
type Stamp = Option<(u64, u64, u64, i64, i64)>;

/// Supplies the dates that certificates are checked against when the clock is behind. `written_ms`
/// is the time of the last write to the log.
pub fn set_clock(written_ms: Option<i64>) {
    // Packages preserve the modification time of the executable, so it is the build time.
    let built = fs::metadata("/proc/self/exe").map_or(0, |file| file.mtime());
    Clock::raise_floor(u64::try_from(built).unwrap_or(0));
    Clock::raise_floor(written_ms.map_or(0, |ms| u64::try_from(ms / 1000).unwrap_or(0)));
}

/// Loads the TLS configuration of the listeners, and watches its files on a background thread.
pub fn start(config: &Config) -> Result<Arc<Acceptor>, String> {
    let source = Arc::new(Source::of(config));
    // Taken before the files are read, so that a change in between causes a reload.
    let (stamps, names, ca) = (source.stamps(), source.names(), source.ca_stamps());
    let acceptor = Acceptor::new(source.load()?, config.tls.certificate_login.unwrap_or(true));
    // Generating the CA is not a change.
    let ca = ca.or_else(|| source.ca_stamps());
    if own_ca(config).is_some() {
        // Only a later warning depends on it, and the card may be read-only.
        let _ = keys::mark_had_ca(&source.data);
    }
    if source.settings.certificate.is_none() && generated::lacks_rsa(&source.data, &source.ca) {
        // Keeps the thread from finishing before it is announced.
        let _lock = lock(&source.issue_lock);
        let (source, shared) = (source.clone(), acceptor.clone());
        let generator = spawn("weir-rsa", Box::new(move || source.add_rsa(&shared)))?;
        acceptor.set_rsa_generator(Some(generator));
    }
    let shared = acceptor.clone();
    spawn("weir-tls", Box::new(move || source.follow((stamps, names), ca, &shared)))?;
    Ok(acceptor)
}

/// Whether the gateway's certificate is valid for one of its listeners' hosts.
pub fn covers(config: &Config, host: &str) -> bool {
    let Some(certificate) = &config.tls.certificate else { return true };
    let identity = files::identity(certificate, config.tls.key.as_deref());
    identity.is_ok_and(|identity| generated::is_for(&identity, &[host.into()]))
}

/// Returns the CA file that clients must trust, if the gateway generates its certificates.
pub fn generated_ca(config: &Config) -> Option<PathBuf> {
    config.tls.certificate.is_none().then(|| Ca::of(&config.node.data, &config.tls).certificate)
}

/// Returns that file if it is in the data directory, and so is lost with the card.
pub fn own_ca(config: &Config) -> Option<PathBuf> {
    let own = keys::directory(&config.node.data).join(keys::CA_FILE);
    generated_ca(config).filter(|ca| *ca == own && ca.exists())
}

fn spawn(name: &str, work: Box<dyn FnOnce() + Send>) -> Result<Thread, String> {
    let spawned = thread::Builder::new().name(name.into()).spawn(work);
    let fail = |error| format!("cannot start a thread for certificates: {error}");
    Ok(spawned.map_err(fail)?.thread().clone())
}

impl Source {
    fn of(config: &Config) -> Source {
        let (kafka, cluster) = (&config.kafka, &config.cluster);
        let listeners = [&config.http.listen_tls, &kafka.listen_tls];
        let advertised = [&kafka.advertise, &kafka.advertise_tls, &cluster.peer.advertise];
        let addresses = listeners.into_iter().chain(advertised).flatten();
        let addresses = addresses.chain(config.schemas.iter().flat_map(|it| &it.listen_tls));
        let addresses = addresses.chain(cluster.voters.get(&config.node.id).into_iter().flatten());
        let addresses = addresses.chain(cluster.secret_file.as_ref().map(|_| &cluster.peer.listen));
        let mut names: Vec<String> = addresses.map(|address| address.host.clone()).collect();
        for listen in [&config.mqtt.listen_tls, &config.mqtt.websocket_tls] {
            let style = weir_config::Style { schemes: &[], port: None, allows_wildcard: true };
            names.extend(Address::read(listen, style).map(|address| address.host));
        }
        names.extend(config.http.host_names.iter().cloned());
        let (settings, data) = (config.tls.clone(), config.node.data.clone());
        let ca = Ca::of(&data, &settings);
        Source { settings, data, ca, names, issue_lock: Mutex::default() }
    }

    /// Returns all names and addresses that a generated certificate must cover.
    fn names(&self) -> Vec<String> {
        let name = machine::name();
        let mut names =
            vec!["localhost".into(), "weir.local".into(), format!("{name}.local"), name];
        names.extend(machine::addresses().iter().map(ToString::to_string));
        names.extend(machine::names());
        names.extend(self.names.iter().cloned());
        names
    }

    fn load(&self) -> Result<Arc<ServerConfig>, String> {
        let tls = &self.settings;
        tls.memory_bytes(Memory::new(machine::memory::available()))?;
        let (preferred, rsa) = match &tls.certificate {
            Some(certificate) => {
                let mut identity = files::identity(certificate, tls.key.as_deref())?;
                let cas = tls.intermediates.iter().map(|path| files::authorities(path));
                files::complete_chain(&mut identity, &cas.collect::<Result<Vec<_>, _>>()?.concat());
                (identity, None)
            }
            None => {
                let names = self.names();
                let preferred = generated::identity(&self.data, &self.ca, &names)?;
                (preferred, generated::rsa_identity(&self.data, &self.ca, &names))
            }
        };
        let clients: Arc<dyn ClientCertVerifier> = match &tls.client_ca {
            Some(ca) => {
                Arc::new(ClientVerifier::read(ca, tls.crl.as_deref(), tls.require_certificate)?)
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let keys = [&tls.key, &tls.certificate, &tls.issuer_key, &tls.issuer];
        if let Some(key) = keys.into_iter().flatten().next()
            && fs::metadata(key).is_ok_and(|file| file.mode() & 0o004 != 0)
        {
            let key = key.display();
            warn!("every user of this machine can read the private key: run chmod o-r {key}");
        }
        let identities = Identities { preferred: preferred.into(), rsa: rsa.map(Arc::new) };
        let mut config = ServerConfig::builder_with_details(provider(), Arc::new(Clock))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(identities));
        // Devices that all reconnect after a power cut resume with a ticket, which needs no
        // signature and no state on the server.
        config.ticketer = ring::Ticketer::new().map_err(|error| error.to_string())?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 1;
        Ok(Arc::new(config))
    }

    fn reload(&self, acceptor: &Acceptor) -> Result<(), String> {
        let _lock = lock(&self.issue_lock);
        self.load().map(|config| acceptor.set(config))
    }

    /// Generates the RSA key, and adds its certificate to the acceptor.
    fn add_rsa(&self, acceptor: &Acceptor) {
        thread::park_timeout(RSA_DELAY);
        let added = rsa_key::generate().and_then(|key| {
            let _lock = lock(&self.issue_lock);
            generated::add_rsa(&self.data, &self.ca, &self.names(), &key)
        });
        match added.and_then(|()| self.reload(acceptor)) {
            Ok(()) => info!("tls: generated a second certificate for clients that need RSA"),
            Err(error) => warn!("tls: clients that support only RSA cannot connect: {error}"),
        }
        acceptor.set_rsa_generator(None);
    }

    fn stamps(&self) -> Vec<Stamp> {
        let tls = &self.settings;
        let files = [&tls.certificate, &tls.key, &tls.client_ca, &tls.crl];
        files.into_iter().flatten().chain(&tls.intermediates).map(|path| stamp(path)).collect()
    }

    /// The stamps of the issuing CA's files, if it is in use and exists.
    fn ca_stamps(&self) -> Option<[Stamp; 2]> {
        let stamps = [stamp(&self.ca.certificate), stamp(&self.ca.key)];
        (self.settings.certificate.is_none() && stamps[0].is_some()).then_some(stamps)
    }

    /// Reloads the acceptor whenever the files or names change. Never returns.
    fn follow(
        &self,
        (mut stamps, mut names): (Vec<Stamp>, Vec<String>),
        mut ca: Option<[Stamp; 2]>,
        acceptor: &Acceptor,
    ) {
        // The error of the last attempt, and whether it has been logged.
        let (mut polls, mut failed) = (0_u32, None::<(String, bool)>);
        loop {
            thread::sleep(POLL_EVERY);
            polls = polls.wrapping_add(1);
            let now = self.stamps();
            let mut is_due = now != stamps || matches!(failed, Some((_, false)));
            stamps = now;
            // A missing CA is not a change: reloading would replace one that is being moved.
            if let Some(now) = self.ca_stamps() {
                is_due |= ca.replace(now) != Some(now);
            }
            if polls.is_multiple_of(POLLS_PER_NAME_CHECK) {
                // Retry even if no file has changed: space may have been freed on a full disk.
                is_due |= failed.is_some();
                if self.settings.certificate.is_none() {
                    let now = self.names();
                    is_due |= now != names;
                    names = now;
                }
            }
            if !is_due {
                continue;
            }
            failed = match (self.reload(acceptor), failed) {
                (Ok(()), _) => {
                    info!("tls: certificates reloaded for new connections");
                    None
                }
                // A certificate and its key are not renewed at the same moment, so an error is
                // logged only when it has lasted for a second.
                (Err(error), Some((before, is_logged))) if error == before => {
                    if !is_logged {
                        warn!("tls: {error}: the previous certificates stay in use");
                    }
                    Some((error, true))
                }
                (Err(error), _) => Some((error, false)),
            };
        }
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls lists only the schemes that fit the client's cipher suites. If no key fits, it
        // reports what the two sides lack in common.
        let fits = self.preferred.key.choose_scheme(hello.signature_schemes()).is_some();
        Some(self.rsa.as_ref().filter(|_| !fits).unwrap_or(&self.preferred).clone())
    }
}

fn stamp(path: &Path) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}
