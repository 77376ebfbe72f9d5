//! Finds the Kafka or HTTP address of the gateway that the user has named, by whichever address.
//!
//! The named port is asked for the gateway's [`Listeners`], without a login. Another listener is
//! used only once it has shown that it belongs to the same process, because ports may be forwarded
//! and a host may run several gateways. If the user has asked for TLS in any way, only TLS
//! listeners are used.

use super::Failure;
use super::args::Login;
use super::connect::{is_secure, kafka_address};
use super::http::parse_url;
use crate::config::Address;
use crate::gateway::listeners::{Listeners, PACKAGE_CA, PATH};
use std::fs::File;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use weir_net::http::{Client, Error, ErrorKind, Limits, Method, Request, Url};
use weir_net::runtime::lock;
use weir_net::tls::client::ClientTls;

pub use crate::gateway::listeners::Protocol;

const TIMEOUT: Duration = Duration::from_secs(5);

/// An address as the user has given it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Named {
    text: String,
    /// The option or the variable.
    origin: &'static str,
    /// `None` if it may be either.
    protocol: Option<Protocol>,
}

/// The search for one listener of a gateway.
struct Search<'a> {
    named: &'a Named,
    login: &'a Login,
    wanted: Protocol,
    wants_tls: bool,
}

/// The response to a request for the listeners.
enum Probed {
    Gateway(Listeners),
    /// An HTTP server that does not tell, such as a gateway with release 0.4.
    OtherServer,
    Failed(Error),
}

impl Protocol {
    fn other(self) -> Protocol {
        if self == Protocol::Http { Protocol::Kafka } else { Protocol::Http }
    }

    /// The name in messages, the option, the variable and the table of the configuration.
    fn words(self) -> [&'static str; 4] {
        match self {
            Protocol::Http => ["HTTP", "--http", "WEIR_HTTP", "http"],
            Protocol::Kafka => ["Kafka", "--bootstrap", "WEIR_BOOTSTRAP", "kafka"],
        }
    }

    pub(super) fn default_port(self, is_tls: bool) -> u16 {
        match (self, is_tls) {
            (Protocol::Http, false) => 8080,
            (Protocol::Http, true) => 8443,
            (Protocol::Kafka, false) => 9092,
            (Protocol::Kafka, true) => 9094,
        }
    }

    /// Formats an address as `--http` or `--bootstrap` takes it.
    fn address(self, url: &Url) -> String {
        let address = url.address(url.port());
        match (self, url.is_https()) {
            (_, false) => address,
            (Protocol::Http, true) => format!("https://{address}"),
            (Protocol::Kafka, true) => format!("ssl://{address}"),
        }
    }
}

impl Login {
    /// Whether `--gateway` or any variable names a gateway.
    pub fn names_gateway(&self) -> bool {
        self.named(Protocol::Http, &variable).is_some()
    }

    /// Returns the value that `--http` or `--bootstrap` has in effect while it is absent, or `None`
    /// for the default.
    pub(super) fn locate(&self, wanted: Protocol) -> Result<Option<String>, Failure> {
        /// A command keeps to the gateway that it has found first.
        static FOUND: Mutex<Vec<((Named, Protocol), String)>> = Mutex::new(Vec::new());
        let Some(named) = self.named(wanted, &variable) else { return Ok(None) };
        if named.protocol == Some(wanted) {
            return Ok(Some(named.text));
        }
        let key = (named, wanted);
        if let Some((_, address)) = lock(&FOUND).iter().find(|(known, _)| *known == key) {
            return Ok(Some(address.clone()));
        }
        let texts = key.0.text.split(',').map(str::trim);
        let has_tls_scheme = texts.clone().any(|text| is_secure(text) || has_scheme(text, "https"));
        let wants_tls = self.tls(has_tls_scheme).is_some();
        let mut outcome = Ok(String::new());
        for text in texts {
            let named = Named { text: text.into(), ..key.0 };
            outcome = Search { named: &named, login: self, wanted, wants_tls }.run();
            if !matches!(outcome, Err(Failure::Failed(_))) {
                break;
            }
        }
        let mut address = outcome?;
        if wants_tls && !address.contains("://") {
            address.insert_str(0, if wanted == Protocol::Http { "https://" } else { "ssl://" });
        }
        lock(&FOUND).push((key, address.clone()));
        Ok(Some(address))
    }

    /// Returns the address and the CA to use in place of the default plain listener, if that
    /// belongs to a site. All its gateways may advertise 127.0.0.1 there, which leads to this one.
    pub(super) fn tls_of_local_site(&self) -> Option<(String, ClientTls)> {
        static FOUND: OnceLock<Option<String>> = OnceLock::new();
        if self.names_gateway() || self.tls(false).is_some() || File::open(PACKAGE_CA).is_err() {
            return None;
        }
        let find = || {
            let plain = url_of("127.0.0.1", Protocol::Kafka.default_port(false), false).ok()?;
            let Probed::Gateway(listeners) = self.probe(&plain) else { return None };
            let bound = listeners.addresses(Protocol::Kafka, true).pop();
            let Address { host, port } =
                bound.filter(|it| listeners.site_needs_tls && it.is_wildcard())?;
            Some(format!("{}:{port}", if host.contains(':') { "[::1]" } else { "127.0.0.1" }))
        };
        let tls = ClientTls { ca: Some(PACKAGE_CA.into()), ..ClientTls::default() };
        Some((FOUND.get_or_init(find).clone()?, tls))
    }

    /// Asks a plain Kafka listener for the HTTP port of its gateway.
    pub(super) fn http_port_at(&self, kafka: &str, is_tls: bool) -> Option<u16> {
        let url = Url::parse(&format!("http://{kafka}")).ok()?;
        let Probed::Gateway(listeners) = self.probe(&url) else { return None };
        Some(listeners.addresses(Protocol::Http, is_tls).first()?.port)
    }

    /// Finds the HTTP address of the gateway at a Kafka address, without guessing.
    pub(super) fn http_address_at(&self, kafka: &str) -> Option<String> {
        let wants_tls = self.tls(is_secure(kafka)).is_some();
        let Address { host, port } = kafka_address(kafka, wants_tls).ok()?;
        let url = url_of(&host, port, wants_tls).ok()?;
        let Probed::Gateway(listeners) = self.probe(&url) else { return None };
        let named = &Named { text: kafka.into(), origin: "--bootstrap", protocol: None };
        Search { named, login: self, wanted: Protocol::Http, wants_tls }
            .choose(&url, &listeners)
            .ok()
    }

    fn named(&self, wanted: Protocol, variable: &dyn Fn(&str) -> Option<String>) -> Option<Named> {
        let of = |protocol: Protocol| {
            let [_, _, origin, _] = protocol.words();
            Some(Named { text: variable(origin)?, origin, protocol: Some(protocol) })
        };
        let either = |text, origin| Some(Named { text, origin, protocol: None });
        (self.gateway.clone().and_then(|text| either(text, "--gateway")))
            .or_else(|| of(wanted))
            .or_else(|| either(variable("WEIR_GATEWAY")?, "WEIR_GATEWAY"))
            .or_else(|| of(wanted.other()))
    }

    fn probe(&self, url: &Url) -> Probed {
        let client = Client::new(url.clone(), self.tls(true).unwrap_or_default());
        let limits = Limits { timeout: TIMEOUT, read_timeout: TIMEOUT, body_bytes_max: 64 << 10 };
        match smol::block_on(client.send(Request::new(Method::OPTIONS, PATH), limits)) {
            Ok(response) => {
                serde_json::from_slice(&response.body).map_or(Probed::OtherServer, Probed::Gateway)
            }
            Err(error) if matches!(error.kind(), ErrorKind::Redirect | ErrorKind::TooLarge) => {
                Probed::OtherServer
            }
            Err(error) => Probed::Failed(error),
        }
    }
}

impl Search<'_> {
    fn run(&self) -> Result<String, Failure> {
        let text = &self.named.text;
        let protocol = match text.contains("://") {
            true if has_scheme(text, "http") || has_scheme(text, "https") => Some(Protocol::Http),
            true => Some(Protocol::Kafka),
            false => self.named.protocol,
        };
        let url = match protocol {
            Some(Protocol::Kafka) => kafka_address(text, self.wants_tls)
                .and_then(|address| url_of(&address.host, address.port, self.wants_tls)),
            _ => parse_url(text, self.wants_tls),
        };
        let url = url.map_err(|why| {
            let (origin, shown) = (self.named.origin, text.rsplit('@').next().unwrap_or(text));
            Failure::Usage(format!("{origin} {shown}: expected HOST, HOST:PORT or a URL: {why}"))
        })?;
        let has_port = text.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
        match protocol {
            Some(protocol) if protocol == self.wanted => Ok(text.clone()),
            None if text.contains('/') => self.at_port(&url, Some(Protocol::Http)),
            None if !has_port => self.at_host(url.host()),
            _ => self.at_port(&url, protocol),
        }
    }

    /// Tries the default ports, those of the wanted protocol first.
    fn at_host(&self, host: &str) -> Result<String, Failure> {
        let mut are_all_closed = true;
        for is_tls in [self.wants_tls, !self.wants_tls] {
            for protocol in [self.wanted, self.wanted.other()] {
                let url = url_of(host, protocol.default_port(is_tls), is_tls)?;
                match self.login.probe(&url) {
                    Probed::Gateway(listeners) => return self.choose(&url, &listeners),
                    Probed::OtherServer => are_all_closed = false,
                    Probed::Failed(error) if error.kind() == ErrorKind::Refused => {}
                    Probed::Failed(error) if are_all_closed && is_of_tls(&error) => {
                        return Err(self.unreachable(&url, &error));
                    }
                    Probed::Failed(_) => return Ok(self.named.text.clone()),
                }
            }
        }
        Ok(self.named.text.clone())
    }

    fn at_port(&self, url: &Url, protocol: Option<Protocol>) -> Result<String, Failure> {
        let mut probed = self.login.probe(url);
        let is_unexpected = |error: &Error| {
            matches!(error.kind(), ErrorKind::NotHttp | ErrorKind::NotTls | ErrorKind::Network)
        };
        if matches!(&probed, Probed::Failed(error) if is_unexpected(error)) {
            let url = url_of(url.host(), url.port(), !url.is_https())?;
            match self.login.probe(&url) {
                Probed::Gateway(listeners) => return self.choose(&url, &listeners),
                Probed::Failed(error) if is_of_tls(&error) => probed = Probed::Failed(error),
                _ => {}
            }
        }
        // A Kafka listener closes the connection in release 0.4, and is silent during a start.
        let (guess, error) = match probed {
            Probed::Gateway(listeners) => return self.choose(url, &listeners),
            Probed::OtherServer => (Protocol::Http, None),
            Probed::Failed(error) if is_of_tls(&error) || error.kind() == ErrorKind::Refused => {
                return Err(self.unreachable(url, &error));
            }
            Probed::Failed(error) => (Protocol::Kafka, Some(error)),
        };
        if protocol.unwrap_or(guess) == self.wanted {
            return Ok(self.named.text.clone());
        }
        self.at_default_port(url).ok_or_else(|| {
            let ([name, option, ..], origin) = (self.wanted.words(), self.named.origin);
            let cause = error.map(|error| format!(" ({error})")).unwrap_or_default();
            Failure::Failed(format!(
                "{} from {origin} does not tell its {name} address{cause}. It may be starting, \
                 or have an earlier release: give that address with {option}",
                url.server()
            ))
        })
    }

    /// Returns the wanted default port on the same host, unless it may be another gateway's.
    fn at_default_port(&self, named: &Url) -> Option<String> {
        let (other, is_tls) = (self.wanted.other(), self.wants_tls);
        let url = url_of(named.host(), self.wanted.default_port(is_tls), is_tls).ok()?;
        let is_same = match self.login.probe(&url) {
            Probed::Gateway(it) => {
                it.addresses(other, is_tls).iter().any(|it| it.port == named.port())
            }
            _ => named.port() == other.default_port(is_tls),
        };
        is_same.then(|| self.wanted.address(&url))
    }

    /// Picks the wanted listener of the gateway that has responded at `at`.
    fn choose(&self, at: &Url, listeners: &Listeners) -> Result<String, Failure> {
        let needs_tls = self.wants_tls || at.is_https();
        if listeners.protocol == self.wanted && at.is_https() == needs_tls {
            let is_url = self.named.text.contains('/');
            return Ok(if is_url { self.named.text.clone() } else { self.wanted.address(at) });
        }
        let mut tls_failure = None;
        for url in candidates(at, listeners, self.wanted, needs_tls) {
            match self.login.probe(&url) {
                Probed::Gateway(it)
                    if it.instance == listeners.instance && it.protocol == self.wanted =>
                {
                    return Ok(self.wanted.address(&url));
                }
                Probed::Failed(error) if is_of_tls(&error) => {
                    tls_failure.get_or_insert_with(|| self.unreachable(&url, &error));
                }
                _ => {}
            }
        }
        let ([name, option, _, table], gateway) = (self.wanted.words(), at.server());
        let key = format!("{table}.listen{}", if needs_tls { "_tls" } else { "" });
        let cause = match listeners.addresses(self.wanted, needs_tls).last() {
            None => format!("has no {key}: add it to its settings"),
            Some(bound) => format!(
                "does not respond at its {key}, {bound}. Open that listener to this machine, or \
                 give the address that reaches it with {option}"
            ),
        };
        let message = format!("this command needs {name}, but the gateway at {gateway} {cause}");
        Err(tls_failure.unwrap_or(Failure::Failed(message)))
    }

    fn unreachable(&self, url: &Url, error: &Error) -> Failure {
        let hint = match error.kind() {
            ErrorKind::Refused => ". Is the gateway running?",
            ErrorKind::Untrusted => ". Specify the certificate of its CA with --ca FILE",
            _ => "",
        };
        let (server, origin) = (url.server(), self.named.origin);
        Failure::Failed(format!(
            "cannot reach {server}: {error}. That gateway is named by {origin}{hint}"
        ))
    }
}

/// Lists the addresses at which a listener may be reached: on the named host, and on its own.
fn candidates(at: &Url, listeners: &Listeners, wanted: Protocol, needs_tls: bool) -> Vec<Url> {
    // An unencrypted response must not choose the host that gets a password over TLS.
    let is_trusted = at.is_https() || !needs_tls;
    let mut urls = Vec::new();
    for is_tls in [false, true].into_iter().filter(|is_tls| *is_tls || !needs_tls) {
        let addresses = listeners.addresses(wanted, is_tls);
        let named = addresses.iter().map(|it| (at.host(), it.port));
        let own = addresses.iter().filter(|_| is_trusted && is_tls == needs_tls);
        let all = named.chain(own.map(|it| (&*it.host, it.port)));
        // A wildcard is no URL.
        for url in all.filter_map(|(host, port)| url_of(host, port, is_tls).ok()) {
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
    }
    urls
}

fn url_of(host: &str, port: u16, is_tls: bool) -> Result<Url, String> {
    let (scheme, address) =
        (if is_tls { "https" } else { "http" }, Address { host: host.into(), port });
    Url::parse(&format!("{scheme}://{address}"))
}

fn has_scheme(text: &str, scheme: &str) -> bool {
    text.trim().split_once("://").is_some_and(|(it, _)| it.eq_ignore_ascii_case(scheme))
}

fn is_of_tls(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Untrusted | ErrorKind::Tls)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_option_comes_first_and_the_other_protocols_variable_last() {
        let origin = |option: Option<&str>, set: &str, wanted| {
            let login = Login { gateway: option.map(String::from), ..Login::none() };
            let variable = |name: &str| set.contains(name).then(|| "gw".to_string());
            login.named(wanted, &variable).map(|named| named.origin)
        };
        let all = "WEIR_HTTP WEIR_GATEWAY WEIR_BOOTSTRAP";
        assert_eq!(origin(Some("gw"), all, Protocol::Http), Some("--gateway"));
        assert_eq!(origin(None, all, Protocol::Kafka), Some("WEIR_BOOTSTRAP"));
        assert_eq!(origin(None, "WEIR_HTTP WEIR_GATEWAY", Protocol::Kafka), Some("WEIR_GATEWAY"));
        assert_eq!(origin(None, "WEIR_HTTP", Protocol::Kafka), Some("WEIR_HTTP"));
        assert_eq!(origin(None, "", Protocol::Kafka), None);
    }

    #[test]
    fn tls_excludes_plain_listeners_and_hosts_from_an_unencrypted_response() {
        let listeners = json!({
            "instance": "1", "protocol": "http", "http": [], "http_tls": [],
            "kafka": ["[::1]:1"], "kafka_tls": ["other:2", "0.0.0.0:3"],
        });
        let listeners: Listeners = serde_json::from_value(listeners).unwrap();
        let check = |at, needs_tls| {
            let urls = candidates(&Url::parse(at).unwrap(), &listeners, Protocol::Kafka, needs_tls);
            urls.iter().map(|url| Protocol::Kafka.address(url)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(check("http://gw:80", false), "gw:1 [::1]:1 ssl://gw:2 ssl://gw:3");
        assert_eq!(check("http://gw:80", true), "ssl://gw:2 ssl://gw:3");
        assert_eq!(check("https://gw:80", true), "ssl://gw:2 ssl://gw:3 ssl://other:2");
    }
}
