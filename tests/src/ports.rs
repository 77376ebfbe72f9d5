//! Allocates loopback TCP ports for gateways and other servers.

use std::net::TcpListener;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the kernel's ephemeral ports (32,768 and up), so that another test's client cannot occupy
/// a port before its gateway binds it.
const FIRST: u16 = 10_000;
const RANGES: u16 = 22;
const SIZE: u16 = 1_000;

/// The ports of one process. Several processes of tests run at the same time, and a server that is
/// killed shall find its port free when it starts again. So each process has a range to itself as
/// long as it lives: it listens on the first port.
struct Range {
    lock: TcpListener,
    next: AtomicU16,
}

impl Range {
    fn take() -> Range {
        let own = std::process::id() as u16 % RANGES;
        let firsts = (0..RANGES).map(|number| FIRST + (own + number) % RANGES * SIZE);
        let lock = firsts.into_iter().find_map(listen).expect("some range of ports is free");
        Range { lock, next: AtomicU16::new(0) }
    }
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

/// Returns a port that is currently unused. The next port is free too, for Kafka's controller.
pub fn free_port() -> u16 {
    static RANGE: OnceLock<Range> = OnceLock::new();
    let range = RANGE.get_or_init(Range::take);
    let first = range.lock.local_addr().expect("it listens").port();
    let pairs = SIZE / 2 - 1;
    let candidates = (0..pairs).map(|_| {
        let number = range.next.fetch_add(1, Ordering::Relaxed) % pairs;
        first + 2 + 2 * number
    });
    let both_free = |port: &u16| listen(*port).is_some() && listen(port + 1).is_some();
    candidates.into_iter().find(both_free).expect("some port is free")
}
