//! Finds out when the configured certificates expire.
//!
//! A certificate file expires with its earliest certificate, since the entire chain must be valid.
//! A CA file expires with its latest, since it holds the old and the new CA during a changeover.
//! Generated certificates are ignored. For the system's CAs, the age of their file counts: some of
//! them are always about to expire, and the danger is a new one that the file lacks.

use super::{Stamp, stamp};
use crate::config::Config;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use weir_admin::text::moment::Moment;
use weir_client::Sasl;
use weir_net::runtime::lock;
use weir_net::tls::client::ClientTls;
use weir_net::tls::{Certificate, files};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Expiry {
    /// The key that names the file, such as `tls.certificate` or `mirror.central.ca`.
    pub name: String,
    /// In milliseconds since 1970.
    pub expires_ms: i64,
    /// By the gateway's clock; negative once it has expired.
    pub expires_in_seconds: i64,
}

/// Caches each file's dates until the file changes.
#[derive(Default)]
pub struct Expiries(Mutex<Vec<Cached>>);

struct Cached {
    path: PathBuf,
    stamp: Stamp,
    ends_ms: Vec<i64>,
}

impl Expiries {
    /// Skips files that cannot be read, which their users report.
    pub fn of(&self, config: &Config) -> Vec<Expiry> {
        let (mut found, now_ms) = (Vec::new(), Moment::now().0);
        let mut add = |name: String, path: &Option<PathBuf>| {
            let ends = path.iter().flat_map(|path| self.ends_ms(path));
            if let Some(expires_ms) = if name.ends_with("ca") { ends.max() } else { ends.min() } {
                let expires_in_seconds = (expires_ms - now_ms).div_euclid(1_000);
                found.push(Expiry { name, expires_ms, expires_in_seconds });
            }
        };
        if config.uses_tls() {
            add("tls.certificate".into(), &config.tls.certificate);
            add("tls.issuer".into(), &config.tls.issuer);
            add("tls.client_ca".into(), &config.tls.client_ca);
        }
        let mut add_client = |section: &str, name: &str, tls: &ClientTls| {
            add(format!("{section}.{name}.certificate"), &tls.certificate);
            add(format!("{section}.{name}.ca"), &tls.ca);
        };
        for route in &config.mirrors {
            route.tls.iter().for_each(|tls| add_client("mirror", &route.name, tls));
        }
        config.mqtt.source.iter().for_each(|it| add_client("mqtt.source", &it.name, &it.tls));
        found
    }

    fn ends_ms(&self, path: &Path) -> Vec<i64> {
        let mut cache = lock(&self.0);
        let stamp = stamp(path);
        if let Some(cached) = cache.iter().find(|it| it.path == path && it.stamp == stamp) {
            return cached.ends_ms.clone();
        }
        let certificates = files::authorities(path).unwrap_or_default();
        let ends = certificates.iter().filter_map(|der| Certificate::read(der)?.expires_ms());
        let ends_ms: Vec<i64> = ends.collect();
        cache.retain(|cached| cached.path != path);
        cache.push(Cached { path: path.into(), stamp, ends_ms: ends_ms.clone() });
        ends_ms
    }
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
