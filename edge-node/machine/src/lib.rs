//! This machine's host names and addresses, which browsers use to reach it and its certificate must
//! cover. Also starts threads.

pub mod files;
pub mod gauge;
pub mod last_words;
pub mod memory;
pub mod recent;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::thread::{self, JoinHandle};

/// Returns the host name.
pub fn name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns all of this machine's names.
pub fn names() -> Vec<String> {
    names_of(&name(), &read("/etc/hosts"), &read("/etc/resolv.conf"))
}

/// Returns all addresses at which this machine may be reached.
pub fn addresses() -> Vec<IpAddr> {
    addresses_of(&read("/proc/net/fib_trie"), &read("/proc/net/if_inet6"))
}

/// Starts a thread. The work is boxed, because each type of closure would generate 3 kB of code.
pub fn spawn_thread(
    name: &str,
    stack_bytes: usize,
    work: Box<dyn FnOnce() + Send>,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.into()).stack_size(stack_bytes).spawn(work)
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the host name, the names on lines of /etc/hosts that have it or a loopback address, and
/// the host name in each search domain.
pub fn names_of(node: &str, hosts: &str, resolv: &str) -> Vec<String> {
    let mut names = vec![node.to_string()];
    for line in hosts.lines() {
        let line = line.split('#').next().unwrap_or("");
        let mut words = line.split_whitespace();
        let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
        let line: Vec<String> = words.map(str::to_string).collect();
        if address.is_some_and(|it| it.is_loopback()) || line.iter().any(|name| name == node) {
            names.extend(line);
        }
    }
    for line in resolv.lines() {
        let mut words = line.split_whitespace();
        if matches!(words.next(), Some("search" | "domain")) {
            names.extend(words.map(|domain| format!("{node}.{domain}")));
        }
    }
    names
}

/// Parses the addresses from the kernel's two tables, since the system call for that would need
/// `unsafe`. Temporary IPv6 addresses (`IFA_F_TEMPORARY`) are omitted: they last a day and serve
/// outgoing connections.
fn addresses_of(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    let mut last = None;
    for line in fib_trie.lines() {
        match line.trim().strip_prefix("|-- ") {
            Some(address) => last = address.parse::<Ipv4Addr>().ok(),
            None if line.contains("/32 host LOCAL") => addresses.extend(last.map(IpAddr::V4)),
            None => {}
        }
    }
    const TEMPORARY: u32 = 0x01;
    for line in if_inet6.lines() {
        let mut words = line.split_whitespace();
        let address = words.next().and_then(|word| u128::from_str_radix(word, 16).ok());
        let flags = words.nth(3).and_then(|word| u32::from_str_radix(word, 16).ok());
        if let (Some(address), Some(flags)) = (address, flags)
            && flags & TEMPORARY == 0
        {
            addresses.push(IpAddr::V6(Ipv6Addr::from_bits(address)));
        }
    }
    addresses.sort();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_and_permanent_addresses_are_listed() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n\
                    Local:\n  +-- 10.0.0.0/24 2 0 2\n     |-- 10.0.0.0\n        /24 link UNICAST\n\
                    \x20    |-- 10.0.0.7\n        /32 host LOCAL\n     |-- 10.0.0.255\n\
                    \x20       /32 link BROADCAST\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        let inet6 = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fd000000000000000000000000000007 02 40 00 00     eth0\n\
                     fd00000000000000a1b2c3d4e5f60708 02 40 00 01     eth0\n";
        let addresses = addresses_of(trie, inet6).iter().map(IpAddr::to_string).collect::<Vec<_>>();
        assert_eq!(addresses, ["10.0.0.7", "127.0.0.1", "::1", "fd00::7"]);
        assert!(addresses_of("", "").is_empty());
    }
}
