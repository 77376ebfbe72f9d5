//! HTTP URLs as they appear in configuration files and on the command line.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// `http[s]://[USER:PASSWORD@]HOST[:PORT][/PATH][?QUERY]`.
///
/// `Display` and `Debug` omit the login and the query, which may be secret. So do parse errors.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    is_https: bool,
    login: Option<(String, String)>,
    /// Without the brackets of an IPv6 address.
    host: String,
    port: Option<u16>,
    /// The port to try before the scheme's standard port, if the URL has none.
    preferred_port: Option<u16>,
    /// Empty, or starting with a slash.
    path: String,
    query: Option<String>,
}

impl Url {
    /// Parses a URL. The error is a message for the operator.
    pub fn parse(text: &str) -> Result<Url, String> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let is_https = match &*scheme.to_ascii_lowercase() {
            "https" => true,
            "http" => false,
            _ => return Err("the URL must start with http:// or https://".into()),
        };
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, address) = match authority.rsplit_once('@') {
            Some((login, address)) => (Some(parse_login(login)?), address),
            None => (None, authority),
        };
        let (host, port) = parse_address(address)?;
        if !target.chars().all(|c| c.is_ascii_graphic() && !"#<>`".contains(c)) {
            return Err("spaces and special characters in the path must be percent-encoded".into());
        }
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path.into(), Some(query.into())),
            None => (target.into(), None),
        };
        Ok(Url { is_https, login, host: host.into(), port, preferred_port: None, path, query })
    }

    /// Makes a URL that is only a scheme and a host try `port` before 80 or 443.
    ///
    /// Such a URL can mean a service on its usual port, as it did in earlier releases, or a reverse
    /// proxy on the standard port.
    pub fn preferring_port(self, port: u16) -> Url {
        let is_bare = self.login.is_none() && self.target("") == "/";
        Url { preferred_port: is_bare.then_some(port), ..self }
    }

    /// Sets the port, unless the URL has one.
    pub fn or_port(self, port: u16) -> Url {
        Url { port: self.port.or(Some(port)), ..self }
    }

    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the user name and password, percent-decoded.
    pub fn login(&self) -> Option<(&str, &str)> {
        self.login.as_ref().map(|(user, password)| (user.as_str(), password.as_str()))
    }

    /// Returns the host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port that is tried first.
    pub fn port(&self) -> u16 {
        self.port.or(self.preferred_port).unwrap_or(self.standard_port())
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Describes the server for messages: `host:8080`, `host:443/prefix` or `host:8443 (or :443)`.
    pub fn server(&self) -> String {
        let (host, path) = (bracketed(&self.host), self.path.trim_end_matches('/'));
        match self.ports()[..] {
            [first, second] => format!("{host}:{first} (or :{second})"),
            _ => format!("{host}:{}{path}", self.port()),
        }
    }

    /// Returns `host:port`.
    pub fn address(&self, port: u16) -> String {
        format!("{}:{port}", bracketed(&self.host))
    }

    /// Returns the ports to try, in order.
    pub(super) fn ports(&self) -> Vec<u16> {
        let mut ports = vec![self.port(), self.port.unwrap_or(self.standard_port())];
        ports.dedup();
        ports
    }

    /// Omits the zone of an address such as `fe80::1%eth0`, which means nothing to the server.
    pub(super) fn host_without_zone(&self) -> &str {
        without_zone(&self.host)
    }

    pub(super) fn host_header(&self, port: u16) -> String {
        let host = bracketed(self.host_without_zone());
        if port == self.standard_port() { host } else { format!("{host}:{port}") }
    }

    /// Returns the request target for `path` below this URL, with the queries of both.
    pub(super) fn target(&self, path: &str) -> String {
        let mut target = match path {
            "" if !self.path.is_empty() => self.path.clone(),
            _ => format!("{}/{}", self.path.trim_end_matches('/'), path.trim_start_matches('/')),
        };
        if let Some(query) = &self.query {
            target.push(if target.contains('?') { '&' } else { '?' });
            target.push_str(query);
        }
        target
    }

    fn standard_port(&self) -> u16 {
        if self.is_https { 443 } else { 80 }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_https { "https" } else { "http" };
        let port = self.port.map_or(String::new(), |port| format!(":{port}"));
        write!(f, "{scheme}://{}{port}{}", bracketed(&self.host), self.path)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Percent-encodes text for a path segment, a query or a form. Only the unreserved characters of
/// RFC 3986 stay as they are, which is also what AWS signatures require.
pub fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
            char::from(byte).to_string()
        }
        other => format!("%{other:02X}"),
    };
    text.bytes().map(escape).collect()
}

fn parse_login(text: &str) -> Result<(String, String), String> {
    let decoded = |part: &str| {
        // The form decoder gives these characters a meaning that they do not have in a URL.
        let part = part.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
        form_urlencoded::parse(part.as_bytes()).map(|(text, _)| text).collect::<String>()
    };
    match text.split_once(':').unwrap_or((text, "")) {
        ("", _) => Err("the user name before the @ is missing".into()),
        (user, password) => Ok((decoded(user), decoded(password))),
    }
}

fn parse_address(text: &str) -> Result<(&str, Option<u16>), String> {
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, _)) if without_zone(host).parse::<Ipv6Addr>().is_err() => {
            return Err("the text in brackets is not an IPv6 address".into());
        }
        Some(parts) => parts,
        None if text.matches(':').count() > 1 => {
            return Err("an IPv6 address must be in brackets, as in [fd00::7]:8080".into());
        }
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    if host.is_empty() {
        return Err("the host is missing".into());
    }
    if !host.chars().all(|c| c.is_alphanumeric() || "-._:%".contains(c)) {
        return Err("the host name contains an invalid character".into());
    }
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(format!("{host} is a wildcard address, which clients cannot connect to"));
    }
    if port.is_empty() {
        return Ok((host, None));
    }
    match port.strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
        Some(port) if port != 0 => Ok((host, Some(port))),
        _ => Err("the port must be a number from 1 to 65535".into()),
    }
}

fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.into() }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_the_host_header_and_the_request_target() {
        for (text, path, host, target) in [
            ("https://login.example/token/", "", "login.example", "/token/"),
            ("HTTPS://login.example:8443?a=b", "", "login.example:8443", "/?a=b"),
            (" http://pump_07:8080/ ", "/api", "pump_07:8080", "/api"),
            ("http://[::1]/gw1/", "/api?x=1", "[::1]", "/gw1/api?x=1"),
            ("http://[fe80::1%eth0]:81/a?key=k", "/b?x=1", "[fe80::1]:81", "/a/b?x=1&key=k"),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((&*url.host_header(url.port()), &*url.target(path)), (host, target));
        }
    }

    #[test]
    fn only_a_bare_host_tries_the_preferred_port_first() {
        let ports = |text| Url::parse(text).unwrap().preferring_port(8083).ports();
        assert_eq!(ports("https://connect/"), [8083, 443]);
        assert_eq!(ports("http://connect"), [8083, 80]);
        assert_eq!(ports("https://connect:9000"), [9000]);
        assert_eq!(ports("https://proxy/connect"), [443]);
        assert_eq!(ports("https://user:password@proxy"), [443]);
    }

    #[test]
    fn a_login_is_decoded_and_never_printed() {
        let url = Url::parse("https://a%40b:hush+%2F&=:@@host/path?key=hush").unwrap();
        assert_eq!(url.login(), Some(("a@b", "hush+/&=:@")));
        assert!(!format!("{url} {url:?} {}", url.server()).contains("hush"));
        for text in ["https://user:hush/x@host", "user:hush@host", "https://user:hush@"] {
            assert!(!Url::parse(text).unwrap_err().contains("hush"), "{text}");
        }
    }

    #[test]
    fn an_invalid_url_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("ftp://a/", "must start with"),
            ("https://", "host is missing"),
            ("https://a b/", "invalid character"),
            ("https://a:x/", "port"),
            ("https://a:0/", "port"),
            ("https://[::1]x/", "port"),
            ("https://fd00::7/", "in brackets"),
            ("https://[gw1]/", "not an IPv6 address"),
            ("http://0.0.0.0:8080", "wildcard"),
            ("https://a/b\r\nc", "percent-encoded"),
            ("https://a/b#c", "percent-encoded"),
        ] {
            let error = Url::parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
