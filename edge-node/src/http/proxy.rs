//! Distinguishes a client on the gateway itself from one that comes through a local proxy. Both
//! connect from a loopback address, and a proxy does not always identify itself.
//!
//! | sign of a proxy | seen with |
//! |---|---|
//! | `Forwarded`, `Via`, `X-Forwarded-*`, `X-Real-IP` | most proxies |
//! | HTTP/1.0 with a redundant `Connection: close` | nginx's `proxy_pass` |
//! | `Host` names another address or port than the connection's | `Host $host`, TCP forwarders |
//! | the socket belongs to a system account or a known proxy program | any local proxy |
//!
//! No request can hide the last sign. Looking it up takes milliseconds, so it is used only where
//! being on the gateway replaces a login: before there is an administrator.

use super::request::Head;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::Path;

/// Accounts of services, as in Debian's `login.defs`, and systemd's dynamic users up to `nobody`.
const SYSTEM_ACCOUNTS: [RangeInclusive<u32>; 2] = [1..=999, 61_184..=65_534];

/// Proxies are recognized by name when they run as root or as the gateway's own user.
const PROXY_PROGRAMS: [&str; 11] = [
    "apache2",
    "caddy",
    "cloudflared",
    "envoy",
    "frpc",
    "haproxy",
    "httpd",
    "lighttpd",
    "nginx",
    "socat",
    "traefik",
];

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug)]
pub struct Ends {
    pub client: SocketAddr,
    pub gateway: SocketAddr,
}

impl Ends {
    pub fn is_loopback(&self) -> bool {
        self.client.ip().to_canonical().is_loopback()
    }

    /// Whether the request shows that a proxy has forwarded it.
    pub fn is_proxied(&self, head: &Head) -> bool {
        head.is_forwarded || self.is_loopback() && !self.is_addressed_by(&head.sender.host)
    }

    /// Whether a client that has connected directly would send this `Host`.
    fn is_addressed_by(&self, host: &str) -> bool {
        let (name, port) = match host.rsplit_once(':').map(|(name, port)| (name, port.parse())) {
            Some((name, Ok(port))) => (name, Some(port)),
            _ => (host, None::<u16>),
        };
        let name = name.trim_matches(['[', ']']);
        match (name.parse::<IpAddr>(), port) {
            // Any port will do with these names: `ssh -L` forwards from one of the user's choice.
            _ if matches!(name, "localhost" | "127.0.0.1" | "::1") => true,
            (Ok(address), _)
                if !address.is_unspecified()
                    && address.to_canonical() != self.gateway.ip().to_canonical() =>
            {
                false
            }
            // Hand-written requests often have an arbitrary word here, or nothing.
            (Err(_), None) if !name.contains('.') => true,
            _ => port.unwrap_or(80) == self.gateway.port(),
        }
    }

    /// Whether the client's socket belongs to a service. Returns false if Linux does not report
    /// its owner. Blocks.
    pub fn is_from_service(&self) -> bool {
        let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter();
        let mut tables = tables.filter_map(|path| fs::read_to_string(path).ok());
        let Some((user, inode)) = tables.find_map(|table| self.owner(&table)) else { return false };
        let is_own = user == rustix::process::geteuid().as_raw();
        !is_own && SYSTEM_ACCOUNTS.iter().any(|range| range.contains(&user)) || is_of_proxy(inode)
    }

    /// The user id and inode of the client's socket in a table of proc_net(5).
    fn owner(&self, table: &str) -> Option<(u32, u64)> {
        let is_end = |field: &str, end: SocketAddr| {
            socket_address(field) == Some((end.ip().to_canonical(), end.port()))
        };
        table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, _, _, _, _, user, _, inode, ..]
                if is_end(local, self.client) && is_end(remote, self.gateway) =>
            {
                Some((user.parse().ok()?, inode.parse().ok()?))
            }
            _ => None,
        })
    }
}

/// Reads `0100007F:1F90`. The address is printed as 32-bit words in the machine's byte order.
fn socket_address(field: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = field.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?;
        bytes.extend(u32::from_be(word).to_be_bytes());
    }
    let address = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

/// Whether a known proxy program holds the socket.
fn is_of_proxy(inode: u64) -> bool {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let socket = format!("socket:[{inode}]");
    entries(Path::new("/proc")).map(|process| process.path()).any(|process| {
        let name = fs::read_to_string(process.join("comm")).unwrap_or_default();
        PROXY_PROGRAMS.contains(&name.trim_end())
            && entries(&process.join("fd"))
                .any(|file| fs::read_link(file.path()).is_ok_and(|to| to == Path::new(&socket)))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_host_that_is_not_the_listener_gives_a_proxy_away() {
        let (client, gateway) = ("127.0.0.1:5000".parse(), "127.0.0.1:8080".parse());
        let ends = Ends { client: client.unwrap(), gateway: gateway.unwrap() };
        for host in ["", "weir", "localhost:9090", "[::1]:8080", "0.0.0.0:8080", "gw.lan:8080"] {
            assert!(ends.is_addressed_by(host), "{host}");
        }
        for host in ["gw.lan", "gw:81", "10.0.0.7", "10.0.0.7:8080", "[fd00::7]", "127.0.0.2:81"] {
            assert!(!ends.is_addressed_by(host), "{host}");
        }
    }

    #[test]
    fn the_owner_of_a_socket_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gateway = listener.local_addr().unwrap();
        let stream = TcpStream::connect(gateway).unwrap();
        let ends = Ends { client: stream.local_addr().unwrap(), gateway };
        let (user, _) = ends.owner(&fs::read_to_string("/proc/self/net/tcp").unwrap()).unwrap();
        assert_eq!(user, rustix::process::geteuid().as_raw());
        assert!(!ends.is_from_service());
    }
}
