//! Protects the console against requests from other websites.
//!
//! A browser that can reach the gateway also runs pages from the rest of the web. Such a page can
//! send a POST anywhere, which its `Origin` reveals. It can also point its own host name at the
//! gateway (DNS rebinding), which the `Host` reveals. An IP address in `Host` is harmless, and so
//! is a name that cannot be registered, because no foreign page can have been loaded from there.
//! Tools that send neither header are served, and so are health checks under any name.
//!
//! Forms therefore need no CSRF token: browsers send the `Origin` of every form, and send the
//! console's cookies only with its own requests.

use crate::config::Config;
use crate::machine;
use log::warn;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_net::runtime::lock;

/// Suffixes under which names cannot be registered: RFC 6761, RFC 6762, RFC 8375, and ICANN's
/// reservations for private networks.
const PRIVATE: [&str; 9] = [
    "local",
    "localhost",
    "localdomain",
    "lan",
    "home",
    "home.arpa",
    "internal",
    "intranet",
    "test",
];
/// The shortest interval between two warnings about rejected requests.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub struct OriginGuard {
    /// In lower case.
    names: Vec<String>,
    /// `http.host_names`: the names of proxies that serve the console.
    proxies: Mutex<Vec<String>>,
    warned_at: Mutex<Option<Instant>>,
}

/// The headers that show where a request comes from. A missing header is empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sender {
    pub host: String,
    pub origin: String,
    /// The host that a proxy reports. A page from another site cannot set it.
    pub forwarded_host: String,
}

impl OriginGuard {
    pub fn new(config: &Config) -> Arc<OriginGuard> {
        let mut names = machine::names();
        let peer = &config.cluster.peer;
        let kafka = &config.kafka;
        let addresses =
            [&config.http.listen, &kafka.advertise, &kafka.advertise_tls, &peer.advertise];
        let addresses =
            addresses.into_iter().flatten().chain(config.cluster.voters.values().flatten());
        let schemas = config.schemas.iter().flat_map(|it| [&it.listen, &it.listen_tls]);
        let addresses = addresses.chain(schemas.flatten());
        names.extend(addresses.map(|address| address.host.clone()));
        Arc::new(OriginGuard::of(&names, &config.http.host_names))
    }

    fn of(names: &[String], configured: &[String]) -> OriginGuard {
        let names = names.iter().map(|name| host_of(name)).collect();
        let guard = OriginGuard { names, proxies: Mutex::default(), warned_at: Mutex::default() };
        guard.set_host_names(configured);
        guard
    }

    /// Applies `http.host_names`, which can be reloaded.
    pub fn set_host_names(&self, names: &[String]) {
        // `file://` has no host, so its scheme serves as the name.
        let name = |name: &String| host_of(name.strip_suffix("://").unwrap_or(name));
        *lock(&self.proxies) = names.iter().map(name).collect();
    }

    /// The status code and error message for a request that must be rejected.
    pub fn rejection(&self, path: &str, sender: &Sender) -> Option<(u16, String)> {
        let name = host_of(&sender.host);
        let (code, name) = if !self.is_own_page(sender) {
            (403, host_of(&sender.origin))
        } else if name.is_empty() || self.is_known(&name) || matches!(path, "/healthz" | "/readyz")
        {
            return None;
        } else {
            (421, name)
        };
        let message = format!(
            "requests from pages at \"{name}\" are refused: if that is this gateway, or a proxy in \
             front of it, add the name to http.host_names"
        );
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            warn!("http: {message}");
        }
        Some((code, message + "\n"))
    }

    /// The same check for MQTT over WebSocket.
    pub fn websocket(self: &Arc<OriginGuard>) -> weir_mqtt::OriginCheck {
        let guard = self.clone();
        Box::new(move |visitor| {
            let sender = Sender {
                host: visitor.host.into(),
                origin: visitor.origin.into(),
                forwarded_host: visitor.forwarded_host.into(),
            };
            guard.websocket_rejection(&sender)
        })
    }

    /// The WebSocket port serves no pages, so pages from any port of this host are accepted. A
    /// client that sends no `Origin` is not a browser (RFC 6455, 4.1).
    fn websocket_rejection(&self, sender: &Sender) -> Option<(u16, String)> {
        let (scheme, page) = sender.origin.split_once("://").unwrap_or((&sender.origin, ""));
        if scheme.is_empty() {
            return None;
        }
        // A local file has no host, so the first word of its origin, `null` or `file://`, serves as
        // the name.
        let page = host_of(if page.is_empty() { scheme } else { page });
        let without_ports = Sender {
            host: host_of(&sender.host),
            origin: format!("{scheme}://{page}"),
            forwarded_host: host_of(&sender.forwarded_host),
        };
        let (code, mut message) = self.rejection("/mqtt", &without_ports)?;
        if code == 403 && page == "null" {
            message += "Any website can make a browser send this origin, so require a login too.\n";
        }
        Some((code, message))
    }

    /// Whether the requesting page was served by this gateway, according to the browser.
    fn is_own_page(&self, sender: &Sender) -> bool {
        let Sender { host, origin, forwarded_host } = sender;
        if origin.is_empty() {
            return true;
        }
        let Some((_, page)) = origin.split_once("://") else { return false };
        let same = |host: &str| !host.is_empty() && authority(page) == authority(host);
        same(host) || same(forwarded_host) || lock(&self.proxies).contains(&host_of(page))
    }

    fn is_known(&self, name: &str) -> bool {
        let is_private = |suffix: &&str| {
            name.strip_suffix(*suffix).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        name.parse::<IpAddr>().is_ok()
            || !name.contains('.')
            || PRIVATE.iter().any(is_private)
            || self.names.iter().any(|own| own == name)
            || lock(&self.proxies).iter().any(|proxy| proxy == name)
    }
}

/// Host and port in lower case, without a port that the scheme implies.
fn authority(text: &str) -> String {
    let text = text.trim().to_ascii_lowercase();
    let short = text.strip_suffix(":80").or(text.strip_suffix(":443"));
    short.unwrap_or(&text).to_string()
}

/// The host of `host:port`, in lower case.
fn host_of(text: &str) -> String {
    let text = text.trim().to_ascii_lowercase();
    let text = text.split_once("://").map_or(&*text, |(_, rest)| rest);
    let host = match text.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(""),
        // A bare IPv6 address has no port.
        None if text.matches(':').count() > 1 => text,
        None => text.split(':').next().unwrap_or(""),
    };
    host.trim_end_matches('.').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, host: &str, origin: &str, forwarded_host: &str) -> u16 {
        let hosts = "127.0.0.1 localhost\n127.0.1.1 pump-07.plant.example pump-07 # Debian\n";
        let names =
            machine::names_of("pump-07", hosts, "nameserver 10.0.0.1\nsearch site.example\n");
        let text = str::to_string;
        let sender =
            Sender { host: text(host), origin: text(origin), forwarded_host: text(forwarded_host) };
        OriginGuard::of(&names, &[text("Console.Example")])
            .rejection(path, &sender)
            .map_or(200, |(code, _)| code)
    }

    #[test]
    fn the_gateways_own_names_pages_and_proxies_are_served() {
        for (host, origin, forwarded) in [
            ("", "", ""),
            ("127.0.0.1:8080", "", ""),
            ("[fd00::7]:8080", "http://[fd00::7]:8080", ""),
            ("localhost:8080", "http://localhost:8080", ""),
            ("PUMP-07.local.:8080", "", ""),
            ("pump-07.plant.example", "", ""),
            ("pump-07.site.example:8080", "http://pump-07.site.example:8080", ""),
            ("weir:8080", "", ""),
            ("console.example", "https://console.example", ""),
            // A proxy that passes its own name in either header, or not at all.
            ("127.0.0.1:8080", "https://gw.example", "gw.example"),
            ("127.0.0.1:8080", "https://console.example", ""),
        ] {
            assert_eq!(check("/api/v1/status", host, origin, forwarded), 200, "{host} {origin}");
        }
    }

    #[test]
    fn websockets_are_for_pages_of_any_port_of_this_host_and_for_devices() {
        let guard = OriginGuard::of(&["gw.plant.example".into()], &["Panel.Example".into()]);
        for (host, origin, code) in [
            ("anything.example:9001", "", 200),
            ("localhost:9001", "http://localhost:3000", 200),
            ("10.0.0.7:9001", "http://10.0.0.7", 200),
            ("[fd00::7]:9001", "http://[fd00::7]:8080", 200),
            ("gw.plant.example:9001", "http://gw.plant.example:8080", 200),
            ("10.0.0.7:9001", "https://panel.example", 200),
            ("10.0.0.7:9001", "http://evil.example", 403),
            ("10.0.0.7:9001", "null", 403),
            ("evil.example:9001", "http://evil.example:9001", 421),
        ] {
            let sender =
                Sender { host: host.into(), origin: origin.into(), forwarded_host: String::new() };
            let refused = guard.websocket_rejection(&sender).map_or(200, |(code, _)| code);
            assert_eq!(refused, code, "{host} {origin}");
        }
    }

    #[test]
    fn pages_of_other_sites_are_rejected() {
        assert_eq!(check("/api/v1/status", "evil.example", "", ""), 421);
        assert_eq!(
            check("/api/v1/status", "evil.example:8080", "http://evil.example:8080", ""),
            421
        );
        assert_eq!(check("/", "127.0.0.1.evil.example", "", ""), 421);
        for origin in ["http://evil.example", "null", "http://localhost:3000", "http://10.0.0.9"] {
            assert_eq!(
                check("/api/v1/mirror/c/pause", "127.0.0.1:8080", origin, ""),
                403,
                "{origin}"
            );
        }
        assert_eq!(check("/healthz", "checks.example", "", ""), 200);
        assert_eq!(check("/healthz", "checks.example", "http://evil.example", ""), 403);
    }
}
