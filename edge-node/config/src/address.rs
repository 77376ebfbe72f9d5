//! Parses `host:port` addresses. The port may be optional, an IPv6 address is in brackets, and a
//! scheme as in Kafka's `listeners` may come first.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

/// The syntax that an address may have.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// The accepted schemes, in lower case. They are ignored.
    pub schemes: &'static [&'static str],
    /// The default port.
    pub port: Option<u16>,
    /// Whether a wildcard host is allowed.
    pub allows_wildcard: bool,
}

/// The address of a Kafka broker.
pub const KAFKA: Style = Style {
    schemes: &["plaintext", "sasl_plaintext", "tcp"],
    port: Some(9092),
    allows_wildcard: false,
};

/// The address of a listener. An empty host is a wildcard, as in ":9092".
pub const LISTEN: Style = Style {
    schemes: &["plaintext", "tcp", "mqtt", "ws", "http"],
    port: None,
    allows_wildcard: true,
};

/// The address of a TLS listener. Kafka's `SASL_SSL` means the same as `SSL`, because the client
/// chooses how to log in.
pub const LISTEN_TLS: Style = Style {
    schemes: &["ssl", "sasl_ssl", "tls", "mqtts", "wss", "https"],
    port: None,
    allows_wildcard: true,
};

impl Address {
    pub(super) fn loopback(port: u16) -> Address {
        Address { host: "127.0.0.1".into(), port }
    }

    /// Parses an address. The error is a message for the operator.
    pub fn read(text: &str, style: Style) -> Result<Address, String> {
        let text = text.trim();
        let rest = match text.split_once("://") {
            Some((scheme, rest)) => {
                let scheme = scheme.to_ascii_lowercase();
                if !style.schemes.contains(&scheme.as_str()) {
                    let is_tls = LISTEN_TLS.schemes.contains(&scheme.as_str());
                    let hint = match style.allows_wildcard && is_tls {
                        true => ": TLS listeners have separate keys, such as kafka.listen_tls",
                        false => "",
                    };
                    return Err(format!("{scheme}:// is not supported here{hint}"));
                }
                rest.strip_suffix('/').unwrap_or(rest)
            }
            None => text,
        };
        if rest.contains(',') {
            return Err("expected one address, not a list".into());
        }
        let (host, port) = split(rest)?;
        let port = match port {
            Some(port) => port.parse().map_err(|_| format!("{port:?} is not a valid port"))?,
            None => style.port.ok_or("the port is missing")?,
        };
        let host = if style.allows_wildcard && matches!(host, "" | "*") { "0.0.0.0" } else { host };
        check_host(host, style.allows_wildcard)?;
        if port == 0 && !style.allows_wildcard {
            return Err("clients cannot connect to port 0".into());
        }
        Ok(Address { host: host.into(), port })
    }

    /// Whether the host is a wildcard address.
    pub fn is_wildcard(&self) -> bool {
        self.host.parse().is_ok_and(|address: IpAddr| address.is_unspecified())
    }

    /// Whether only this machine can reach it.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }
}

/// Splits off the port, if there is one, and removes the brackets from the host.
fn split(text: &str) -> Result<(&str, Option<&str>), String> {
    if let Some((host, rest)) = text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        if !host.contains(':') {
            return Err("brackets are only for IPv6 addresses".into());
        }
        return match rest.strip_prefix(':') {
            Some(port) => Ok((host, Some(port))),
            None if rest.is_empty() => Ok((host, None)),
            None => Err("expected a colon before the port".into()),
        };
    }
    match text.matches(':').count() {
        0 => Ok((text, None)),
        1 => Ok(text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)))),
        _ => Err("an IPv6 address must be in brackets, as in [fd00::7]:9092".into()),
    }
}

fn check_host(host: &str, allows_wildcard: bool) -> Result<(), String> {
    // A zone, as in fe80::1%eth0, names a local network interface.
    let address = host.split_once('%').map_or(host, |(address, _)| address);
    if host.contains(':') && address.parse::<Ipv6Addr>().is_err() {
        return Err(format!("{host:?} is not a valid IPv6 address"));
    }
    if !allows_wildcard && (host == "0.0.0.0" || address.parse() == Ok(Ipv6Addr::UNSPECIFIED)) {
        return Err("clients cannot connect to a wildcard address".into());
    }
    let legal = |c: char| c.is_alphanumeric() || "-._:%".contains(c);
    match host {
        "" => Err("the host is missing".into()),
        _ if !host.chars().all(legal) => Err(format!("{host:?} is not a valid host name")),
        _ => Ok(()),
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{open}{}{close}:{}", self.host, self.port)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, read) in [
            ("gw1.local:9092", "gw1.local:9092"),
            ("PLAINTEXT://gw1.local:9092", "gw1.local:9092"),
            ("plaintext://[FD00::7]:9092/", "[FD00::7]:9092"),
            (" pump_07 ", "pump_07:9092"),
            ("[::1]", "[::1]:9092"),
            ("192.168.1.7:19092", "192.168.1.7:19092"),
        ] {
            assert_eq!(Address::read(text, KAFKA).unwrap().to_string(), read, "{text}");
        }
        for (text, read) in
            [(":9092", "0.0.0.0:9092"), ("PLAINTEXT://:9", "0.0.0.0:9"), ("[::]:0", "[::]:0")]
        {
            assert_eq!(Address::read(text, LISTEN).unwrap().to_string(), read, "{text}");
        }
    }

    #[test]
    fn an_unusable_address_is_rejected_with_the_reason() {
        for (text, why) in [
            ("SSL://gw1:9092", "ssl:// is not supported here"),
            ("0.0.0.0:9092", "wildcard address"),
            ("[::]:9092", "wildcard address"),
            ("gw1.local, gw1:9092", "a list"),
            ("fd00::7:9092", "in brackets"),
            ("[gw1]:9092", "only for IPv6"),
            ("gw1 local:9092", "not a valid host name"),
            ("gw1/path:9092", "not a valid host name"),
            ("gw1:0", "port 0"),
            ("gw1:99999", "not a valid port"),
            (":9092", "the host is missing"),
            ("", "the host is missing"),
        ] {
            let error = Address::read(text, KAFKA).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(Address::read("gw1", LISTEN).unwrap_err().contains("port is missing"));
        assert!(Address::read("SSL://:9094", LISTEN).unwrap_err().contains("kafka.listen_tls"));
        assert_eq!(Address::read("SSL://:9094", LISTEN_TLS).unwrap().to_string(), "0.0.0.0:9094");
        assert!(Address::read("http://:8443", LISTEN_TLS).unwrap_err().contains("not supported"));
    }
}
