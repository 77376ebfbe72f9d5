//! A private network for a test: one namespace per gateway, joined by a bridge, with links that can
//! be cut in one direction. If the machine does not permit this, several loopback addresses are
//! used.
//!
//! A link is cut by adding a neighbour entry that leads nowhere, so packets vanish silently and
//! connections stay open. Unlike `tc netem` and `iptables`, this needs no kernel module. A slow
//! link is a token bucket, which most kernels support, with a queue too short for bursts, so it
//! also loses packets.

use crate::tools;
use std::ffi::OsString;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Gone with everything in it when dropped.
#[derive(Debug)]
pub struct Network {
    /// The names of the namespaces and links, or `None` if loopback addresses are used.
    spaces: Option<Spaces>,
    subnet: String,
    /// Keeps the tests of other processes out of the subnet.
    _claim: UnixDatagram,
}

#[derive(Debug)]
struct Spaces {
    /// Such as `weir-1234-0`; the namespaces have a gateway's number behind it.
    prefix: String,
    bridge: String,
    links: String,
    count: usize,
}

/// An end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The gateway of this number, from 1 up.
    Gateway(usize),
    /// The processes outside the namespaces: the tests and all clients.
    Clients,
}

/// The unused MAC address to which a cut link sends its packets.
const NOBODY: &str = "02:00:00:00:00:ff";

impl Network {
    /// With addresses 1 to `count`.
    pub fn new(count: usize) -> Network {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let (pid, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let (index, _claim) = claim_subnet(pid + number * 37);
        remove_leftovers();
        let spaces = Spaces {
            prefix: format!("weir-{pid}-{number}"),
            bridge: format!("wb{pid}n{number}"),
            links: format!("wl{pid}n{number}-"),
            count,
        };
        // Addresses that RFC 2544 sets aside for tests of networks.
        let subnet = format!("198.{}.{}", 18 + index / 256, index % 256);
        // Made first, so that what was made is taken away whatever fails.
        let network = Network { spaces: Some(spaces), subnet, _claim };
        let Err(why) = network.build() else { return network };
        crate::skipped(&format!("cut links between gateways of a site: {}", why.trim()));
        let (index, _claim) = claim_subnet(index);
        Network {
            spaces: None,
            subnet: format!("127.{}.{}", 100 + index / 256, index % 256),
            _claim,
        }
    }

    fn build(&self) -> Result<(), String> {
        let Some(Spaces { prefix, bridge, links, count }) = &self.spaces else { return Ok(()) };
        let clients = self.address(End::Clients);
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {clients}/24 dev {bridge}"))?;
        ip(&format!("link set {bridge} up"))?;
        for number in 1..=*count {
            let (space, link) = (format!("{prefix}-{number}"), format!("{links}{number}"));
            let address = self.address(End::Gateway(number));
            ip(&format!("netns add {space}"))?;
            ip(&format!("link add {link} type veth peer name eth0 netns {space}"))?;
            ip(&format!("link set {link} master {bridge} up"))?;
            ip(&format!("-n {space} addr add {address}/24 dev eth0"))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(())
    }

    /// Whether links can be cut.
    pub fn is_real(&self) -> bool {
        self.spaces.is_some()
    }

    pub fn address(&self, end: End) -> String {
        match end {
            End::Gateway(number) => format!("{}.{number}", self.subnet),
            End::Clients => format!("{}.254", self.subnet),
        }
    }

    /// The command prefix that runs a program in this gateway's namespace.
    pub fn enter(&self, number: usize) -> Vec<OsString> {
        let Some(spaces) = &self.spaces else { return Vec::new() };
        // `ip netns exec` would also copy all mounts, and so keep the file systems of other tests
        // alive after those have unmounted them.
        let space = format!("--net=/var/run/netns/{}-{number}", spaces.prefix);
        ["nsenter", &space].map(OsString::from).to_vec()
    }

    /// Bytes that were sent from where this gateway is to a port elsewhere, and not received there.
    pub fn unsent_bytes(&self, from: usize, port: u16) -> u64 {
        let program = [self.enter(from), vec!["cat".into(), "/proc/net/tcp".into()]].concat();
        let table = tools::run(Command::new(&program[0]).args(&program[1..])).success();
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let unsent = |line: &str| {
            let mut fields = line.split_whitespace().skip(2);
            let (_, to) = fields.next()?.split_once(':')?;
            // FIN-WAIT-1, LAST-ACK and CLOSING: the end itself counts as one more.
            let ends = matches!(fields.next()?, "04" | "09" | "0B");
            let (unsent, _) = fields.next()?.split_once(':')?;
            let unsent = hex(unsent)?.saturating_sub(u64::from(ends));
            (hex(to)? == u64::from(port)).then_some(unsent)
        };
        table.lines().filter_map(unsent).sum()
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&self, from: End, to: End) {
        self.neighbour(
            from,
            &format!("replace {} lladdr {NOBODY} nud permanent", self.address(to)),
        );
    }

    pub fn cut_both_ways(&self, one: End, other: End) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Cuts a gateway from all others, and from clients if asked.
    pub fn isolate(&self, number: usize, from_clients: bool) {
        let gateway = End::Gateway(number);
        let others = self.ends().filter(|end| *end != gateway);
        for other in others.filter(|end| from_clients || *end != End::Clients) {
            self.cut_both_ways(gateway, other);
        }
    }

    /// Delays a gateway's outgoing packets, and drops some of them.
    pub fn slow_down(&self, number: usize) {
        let Some(Spaces { prefix, .. }) = &self.spaces else { return };
        let shape = "root tbf rate 1mbit burst 4kb limit 8kb";
        let command = format!("-n {prefix}-{number} qdisc replace dev eth0 {shape}");
        if let Err(why) = run("tc", &command) {
            crate::skipped(&format!("slow and lossy links between gateways: {}", why.trim()));
        }
    }

    /// Mends every link.
    pub fn heal(&self) {
        if let Some(Spaces { prefix, count, .. }) = &self.spaces {
            for number in 1..=*count {
                // A link that is not slow has no such discipline, which is no failure.
                run("tc", &format!("-n {prefix}-{number} qdisc del dev eth0 root")).ok();
            }
        }
        for from in self.ends() {
            for to in self.ends().filter(|to| *to != from) {
                // A link that is whole has no such entry, which is no failure.
                self.neighbour(from, &format!("del {}", self.address(to)));
            }
        }
    }

    fn ends(&self) -> impl Iterator<Item = End> + use<> {
        let count = self.spaces.as_ref().map_or(0, |spaces| spaces.count);
        (1..=count).map(End::Gateway).chain([End::Clients])
    }

    fn neighbour(&self, from: End, what: &str) {
        let Some(Spaces { prefix, bridge, .. }) = &self.spaces else { return };
        let result = match from {
            End::Gateway(number) => ip(&format!("-n {prefix}-{number} neigh {what} dev eth0")),
            End::Clients => ip(&format!("neigh {what} dev {bridge}")),
        };
        assert!(result.is_ok() || what.starts_with("del"), "{what}: {result:?}");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(Spaces { prefix, bridge, count, .. }) = &self.spaces {
            (1..=*count).for_each(|number| remove_space(&format!("{prefix}-{number}")));
            ip(&format!("link del {bridge}")).ok();
        }
    }
}

/// Gives the calling thread, and all that it starts, a loopback interface of their own.
///
/// Chromium aborts its connection attempts with `ERR_NETWORK_CHANGED` whenever any interface gains
/// or loses an address, which a [`Network`] in another test does. On a machine that allows no
/// namespaces this does nothing, and there is no such interference either.
pub fn use_private_loopback() {
    use rustix::thread::{UnshareFlags, unshare_unsafe};
    // Sound: only unsharing the table of file descriptors is unsafe.
    #[allow(unsafe_code)]
    if ip("netns list").is_ok() && unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.is_ok() {
        ip("link set lo up").expect("the loopback interface of a new namespace comes up");
    }
}

/// Claims one of 512 subnets, preferably that of `first`, until the returned socket is closed. Two
/// bridges with the same subnet would send one test's clients to the other test's gateways.
fn claim_subnet(first: u32) -> (u32, UnixDatagram) {
    let claim = |index| {
        let name = SocketAddr::from_abstract_name(format!("weir-tests-subnet-{index}")).ok()?;
        Some((index, UnixDatagram::bind_addr(&name).ok()?))
    };
    (first..first + 512).find_map(|it| claim(it % 512)).expect("some subnet is free")
}

/// Ends what runs in a namespace, and takes it away. Its links go with it.
fn remove_space(space: &str) {
    let pids = ip(&format!("netns pids {space}")).unwrap_or_default();
    for pid in pids.split_whitespace() {
        Command::new("kill").args(["-9", pid]).status().ok();
    }
    ip(&format!("netns del {space}")).ok();
}

/// Removes the namespaces and bridges of killed tests, found by the process ids in their names.
fn remove_leftovers() {
    let alive = |pid: &str| std::path::Path::new("/proc").join(pid).exists();
    let spaces = ip("netns list").unwrap_or_default();
    for space in spaces.lines().filter_map(|line| line.split_whitespace().next()) {
        let pid = space.strip_prefix("weir-").and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !alive(pid)) {
            remove_space(space);
        }
    }
    let bridges = ip("-o link show type bridge").unwrap_or_default();
    for bridge in bridges.lines().filter_map(|line| line.split(": ").nth(1)) {
        let pid = bridge.strip_prefix("wb").and_then(|rest| rest.split_once('n'));
        if pid.is_some_and(|(pid, _)| pid.parse::<u32>().is_ok() && !alive(pid)) {
            ip(&format!("link del {bridge}")).ok();
        }
    }
}

fn ip(arguments: &str) -> Result<String, String> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &str) -> Result<String, String> {
    let output = Command::new(program).args(arguments.split_whitespace()).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into())
    } else {
        Err(format!("{program} {arguments}: {}", String::from_utf8_lossy(&output.stderr)))
    }
}
