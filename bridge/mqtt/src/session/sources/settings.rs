//! The validated settings of a broker that this gateway connects to (`[[mqtt.source]]`).

use super::topics::{Direction, directions};
use crate::packet::Version;
use crate::rules::settings;
use crate::status::SourceStatus;
use std::io;
use std::sync::Arc;
use weir_client::Secret;
use weir_net::tls::client::ClientConfigCache;

#[derive(Clone)]
pub(crate) struct Source {
    pub settings: settings::Source,
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ClientConfigCache>>,
    pub version: Version,
    pub incoming: Direction,
    pub outgoing: Direction,
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.settings.name, self.settings.url)
    }
}

impl settings::Source {
    /// Checks this source. The error is a message for the operator.
    pub fn check(&self) -> Result<(), String> {
        Source::new(self).map(drop)
    }
}

impl Source {
    /// Validates the settings. The error is a message for the operator.
    pub fn new(settings: &settings::Source) -> Result<Source, String> {
        let wrong = |what: String| format!("mqtt.source \"{}\": {what}", settings.name);
        if settings.name.is_empty() {
            return Err("mqtt.source: every source needs a name".into());
        }
        let (has_tls, host, port) = read_url(&settings.url).ok_or_else(|| {
            wrong(format!("url \"{}\" must be mqtt://host:port or mqtts://...", settings.url))
        })?;
        let (incoming, outgoing) = directions(settings).map_err(wrong)?;
        if incoming.is_empty() && outgoing.is_empty() {
            return Err(wrong("filters is empty; [\"#\"] subscribes to everything".into()));
        }
        if settings.qos > 1 {
            return Err(wrong("qos must be 0 or 1; QoS 2 messages are received with QoS 1".into()));
        }
        let version = match settings.version.as_str() {
            "3.1.1" | "4" => Version::V4,
            "5" | "5.0" => Version::V5,
            other => return Err(wrong(format!("version \"{other}\" must be 3.1.1 or 5"))),
        };
        if (1..5).contains(&settings.keep_alive) {
            return Err(wrong("keep_alive must be 0 or at least 5 seconds".into()));
        }
        let tls = has_tls.then(|| Arc::new(ClientConfigCache::new(settings.tls.clone())));
        Ok(Source { settings: settings.clone(), host, port, tls, version, incoming, outgoing })
    }

    /// Reads the password. It is read for each connection, so that it can be replaced.
    pub fn read_password(&self) -> io::Result<String> {
        match self.settings.password_file.as_str() {
            "" => Ok(String::new()),
            path => {
                let password = Secret::File(path.into()).read();
                password.map_err(|why| io::Error::other(format!("password_file {why}")))
            }
        }
    }

    pub fn status(&self) -> SourceStatus {
        let (name, url) = (self.settings.name.clone(), self.settings.url.clone());
        SourceStatus { name, url, ..SourceStatus::default() }
    }
}

/// Returns whether the URL asks for TLS, its host and its port.
fn read_url(url: &str) -> Option<(bool, String, u16)> {
    let (scheme, rest) = url.split_once("://")?;
    let (has_tls, port) = match scheme {
        "mqtt" => (false, 1883),
        "mqtts" => (true, 8883),
        _ => return None,
    };
    let rest = rest.trim_end_matches('/');
    let bracketed = rest.starts_with('[') && rest.ends_with(']');
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !bracketed => (host, port.parse().ok()?),
        _ => (rest, port),
    };
    let valid = !host.is_empty() && !host.contains(['/', '@', ' ']);
    valid.then(|| (has_tls, host.trim_matches(['[', ']']).to_string(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_host_and_port() {
        let check = |url: &str, host: &str, port| {
            let has_tls = url.starts_with("mqtts");
            assert_eq!(read_url(url), Some((has_tls, host.to_string(), port)), "{url}");
        };
        check("mqtts://broker.local", "broker.local", 8883);
        check("mqtts://broker:8884", "broker", 8884);
        check("mqtt://127.0.0.1:1884", "127.0.0.1", 1884);
        check("mqtt://broker.local", "broker.local", 1883);
        check("mqtt://broker/", "broker", 1883);
        check("mqtt://[::1]:1884", "::1", 1884);
        check("mqtt://[::1]", "::1", 1883);
        for url in ["http://x", "mqtt://", "mqtt://x:y", "mqtt://user@x", "x:1883"] {
            assert_eq!(read_url(url), None, "{url}");
        }
    }
}
