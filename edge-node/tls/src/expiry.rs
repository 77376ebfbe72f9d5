//! Finds out when certificates expire: the configured ones, and those that peers have shown.
//!
//! A certificate file expires with its earliest certificate, since the entire chain must be valid.
//! A CA file expires with its latest, since it holds the old and the new CA during a changeover.
//! Generated certificates are ignored. For the system's CAs, the age of their file counts: some of
//! them are always about to expire, and the danger is a new one that the file lacks.

use super::{Stamp, stamp};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use weir_admin::text::moment::Moment;
use weir_client::Sasl;
use weir_config::kept::is_file_key;
use weir_config::{Config, Origin};
use weir_net::runtime::lock;
use weir_net::tls::met::{self, Peer};
use weir_net::tls::{Certificate, files};
use weir_protocol::small::OrderBy;

/// A certificate that expires sooner than this is reported.
pub const WARNING_SECONDS: i64 = 21 * 86_400;
/// A server renews by itself. Let's Encrypt's certificates of 45 days do so with 15 left.
const SERVER_WARNING_SECONDS: i64 = 14 * 86_400;
/// The servers and the devices that are listed.
const PEERS_MAX: usize = 5;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Expiry {
    /// The key that names the file, such as `mirror.central.ca`, or `server HOST` or `device NAME`.
    pub name: String,
    /// In milliseconds since 1970.
    pub expires_ms: i64,
    /// By the gateway's clock; negative once it has expired.
    pub expires_in_seconds: i64,
    /// The time before its end from which it is reported, if that is not [`WARNING_SECONDS`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning_seconds: Option<i64>,
}

impl Expiry {
    fn new(name: String, expires_ms: i64, warning_seconds: Option<i64>) -> Expiry {
        let expires_in_seconds = (expires_ms - Moment::now().0).div_euclid(1_000);
        Expiry { name, expires_ms, expires_in_seconds, warning_seconds }
    }
}

/// Caches each file's dates until the file changes.
#[derive(Default)]
pub struct Expiries(Mutex<Vec<Cached>>);

struct Cached {
    path: PathBuf,
    stamp: Stamp,
    /// The end and the start of each certificate's validity.
    lives_ms: Vec<(i64, i64)>,
}

impl Expiries {
    /// Skips files that cannot be read, which their users report.
    pub fn of(&self, config: &Config) -> Vec<Expiry> {
        let mut found = Vec::new();
        for setting in config.settings().iter().filter(|it| !it.value.is_empty()) {
            let (key, path) = (&setting.key, Path::new(&setting.value));
            let life = match key.rsplit(['.', '_']).next() {
                _ if !is_file_key(key) || key.starts_with("tls.") && !config.uses_tls() => None,
                Some("ca") => self.lives_ms(path).into_iter().max(),
                Some("certificate" | "issuer") => self.lives_ms(path).into_iter().min(),
                _ => None,
            };
            let Some((end_ms, start_ms)) = life else { continue };
            // The site asks for the next one with a third of its life left.
            let renews = setting.origin == Origin::Order && key.starts_with("mirror.");
            let half_way = Some((end_ms - start_ms) / 6_000).filter(|it| *it < WARNING_SECONDS);
            let warning = half_way.filter(|_| renews && key.ends_with("certificate"));
            found.push(Expiry::new(key.clone(), end_ms, warning));
        }
        found.extend(of_peers());
        found
    }

    fn lives_ms(&self, path: &Path) -> Vec<(i64, i64)> {
        let mut cache = lock(&self.0);
        let stamp = stamp(path);
        if let Some(cached) = cache.iter().find(|it| it.path == path && it.stamp == stamp) {
            return cached.lives_ms.clone();
        }
        let certificates = files::authorities(path).unwrap_or_default();
        let lives = certificates.iter().filter_map(|der| Certificate::read(der));
        let lives_ms: Vec<_> = lives.filter_map(|it| it.expires_ms().zip(it.starts_ms())).collect();
        cache.retain(|cached| cached.path != path && cached.path.exists());
        cache.push(Cached { path: path.into(), stamp, lives_ms: lives_ms.clone() });
        lives_ms
    }
}

/// Lists only those that are due, the soonest first.
fn of_peers() -> Vec<Expiry> {
    let mut all = met::valid();
    all.order_by_key(|(_, expires_ms)| *expires_ms);
    let expiries = all.into_iter().map(|(peer, ms)| match peer {
        Peer::Server(host) => {
            Expiry::new(format!("server {host}"), ms, Some(SERVER_WARNING_SECONDS))
        }
        Peer::Device(name) => Expiry::new(format!("device {name}"), ms, Some(WARNING_SECONDS)),
    });
    expiries.filter(|it| Some(it.expires_in_seconds) < it.warning_seconds).take(PEERS_MAX).collect()
}

/// Returns the seconds since the system's CA file was written, if a mirror depends on it. Only a
/// mirror's link can bring an update, so other clients can be repaired after they have failed.
pub fn system_ca_age_seconds(config: &Config, file: &Path) -> Option<u64> {
    /// The start of the year 2000. Some reproducible builds date every file to 1970.
    const PLAUSIBLE_SECONDS: i64 = 946_684_800;
    config.mirrors.iter().find(|route| {
        let provider =
            matches!(&route.sasl, Some(Sasl::OAuth(it)) if it.url.is_https() && it.ca.is_none());
        provider || route.tls.as_ref().is_some_and(|tls| tls.ca.is_none())
    })?;
    let written =
        Some(std::fs::metadata(file).ok()?.mtime()).filter(|it| *it >= PLAUSIBLE_SECONDS)?;
    (Moment::now().0 / 1_000 - written).try_into().ok()
}
