//! A TCP link that a test can cut, delay, throttle, or turn into a black hole that accepts data and
//! never responds.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// A throttled link carries one packet at a time, so that its connections take turns.
const PACKET_BYTES: usize = 1_400;

/// The maximum number of delayed reads per connection and direction.
const READS_IN_FLIGHT: usize = 16;

/// Forwards 127.0.0.1:`port` to another port of the loopback address until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    pub port: u16,
    shared: Shared,
}

#[derive(Clone, Debug, Default)]
struct Shared(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    open: Vec<TcpStream>,
    faults: Faults,
    is_stopped: bool,
    /// When a throttled link has sent what it was given so far, by [`Side`].
    busy_until: [Option<Instant>; 2],
    requests: Vec<(Instant, usize)>,
}

#[derive(Debug, Default)]
struct Faults {
    is_down: bool,
    /// By [`Side`].
    swallows: [bool; 2],
    bytes_until_cut: Option<usize>,
    delay: Duration,
    bytes_per_second: Option<u32>,
}

/// The sender of some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Client,
    Server,
}

impl Proxy {
    pub fn to(target: u16) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Shared::default();
        let accepting = shared.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if accepting.lock().is_stopped {
                    return;
                }
                accept(&accepting, client, target);
            }
        });
        Proxy { port, shared }
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Closes every open connection and returns their number. New ones are accepted.
    pub fn cut(&self) -> usize {
        self.shared.lock().cut()
    }

    /// Cuts the link once more bytes than these have passed, in the middle of an exchange.
    pub fn cut_after(&self, bytes: usize) {
        self.shared.lock().faults.bytes_until_cut = Some(bytes);
    }

    /// Closes every connection, including new ones, until the link is repaired.
    pub fn take_down(&self) {
        let mut state = self.shared.lock();
        state.faults.is_down = true;
        state.cut();
    }

    /// While set, bytes are swallowed in both directions and connections stay open.
    pub fn black_hole(&self, on: bool) {
        self.shared.lock().faults.swallows = [on; 2];
    }

    /// Delivers requests but not their responses, so the client cannot tell what took effect.
    pub fn swallow_responses(&self) {
        self.shared.lock().faults.swallows[Side::Server as usize] = true;
    }

    /// Delays all bytes by this much in each direction.
    pub fn delay(&self, delay: Duration) {
        self.shared.lock().faults.delay = delay;
    }

    /// Limits each direction to a rate, which all connections share.
    pub fn throttle(&self, bytes_per_second: u32) {
        self.shared.lock().faults.bytes_per_second = Some(bytes_per_second);
    }

    /// Ends all faults. Connections that have lost bytes stay silent.
    pub fn repair(&self) {
        self.shared.lock().faults = Faults::default();
    }

    /// When clients have sent how many bytes, in order of time.
    pub fn requests(&self) -> Vec<(Instant, usize)> {
        self.shared.lock().requests.clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.lock().is_stopped = true;
        self.cut();
        TcpStream::connect(("127.0.0.1", self.port)).ok();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl State {
    fn cut(&mut self) -> usize {
        let count = self.open.len() / 2;
        for stream in self.open.drain(..) {
            stream.shutdown(Shutdown::Both).ok();
        }
        count
    }

    /// Accounts for bytes that were read. Returns when they are due, or `None` if they are lost.
    fn admit(&mut self, side: Side, bytes: usize) -> Option<Instant> {
        let now = Instant::now();
        if side == Side::Client {
            self.requests.push((now, bytes));
        }
        if let Some(left) = self.faults.bytes_until_cut {
            self.faults.bytes_until_cut = left.checked_sub(bytes);
            if left < bytes {
                self.cut();
                return None;
            }
        }
        (!self.faults.swallows[side as usize]).then(|| now + self.faults.delay)
    }

    /// Queues a packet on a throttled link. Returns its size and when it has been transmitted.
    fn transmit(&mut self, side: Side, bytes: usize) -> (usize, Instant) {
        let now = Instant::now();
        let Some(rate) = self.faults.bytes_per_second else { return (bytes, now) };
        let bytes = bytes.min(PACKET_BYTES);
        let busy_until = &mut self.busy_until[side as usize];
        let start = busy_until.map_or(now, |until| until.max(now));
        (bytes, *busy_until.insert(start + Duration::from_secs(bytes as u64) / rate))
    }
}

fn accept(shared: &Shared, client: TcpStream, target: u16) {
    let Ok(server) = TcpStream::connect(("127.0.0.1", target)) else { return };
    client.set_nodelay(true).ok();
    server.set_nodelay(true).ok();
    let mut state = shared.lock();
    if state.faults.is_down {
        return;
    }
    for (side, from, to) in [(Side::Client, &client, &server), (Side::Server, &server, &client)] {
        let (Ok(from), Ok(to), shared) = (from.try_clone(), to.try_clone(), shared.clone()) else {
            return;
        };
        thread::spawn(move || forward(&shared, side, &from, &to));
    }
    state.open.extend([client, server]);
}

fn forward(shared: &Shared, side: Side, mut from: &TcpStream, to: &TcpStream) {
    let mut is_broken = false;
    thread::scope(|scope| {
        let (in_flight, arriving) = sync_channel(READS_IN_FLIGHT);
        scope.spawn(move || deliver(shared, side, &arriving, to));
        let mut buffer = [0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let due = shared.lock().admit(side, count);
            // A stream that has lost bytes must never resume, because the rest would be garbage.
            let Some(due) = due.filter(|_| !is_broken) else {
                is_broken = true;
                continue;
            };
            if in_flight.send((due, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    });
    let swallows = |state: &State| state.faults.swallows[side as usize] && !state.is_stopped;
    while is_broken && swallows(&shared.lock()) {
        thread::sleep(Duration::from_millis(20));
    }
    from.shutdown(Shutdown::Both).ok();
    to.shutdown(Shutdown::Both).ok();
}

fn deliver(
    shared: &Shared,
    side: Side,
    arriving: &Receiver<(Instant, Vec<u8>)>,
    mut to: &TcpStream,
) {
    let sleep_until = |at: Instant| thread::sleep(at.saturating_duration_since(Instant::now()));
    for (due, bytes) in arriving {
        sleep_until(due);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (count, at) = shared.lock().transmit(side, rest.len());
            sleep_until(at);
            if to.write_all(&rest[..count]).is_err() {
                return;
            }
            rest = &rest[count..];
        }
    }
}
