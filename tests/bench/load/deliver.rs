//! Measures the latency and throughput of delivery from publishers to subscribers.
//!
//! Each payload starts with the time at which it was due. At full speed, at most one window of
//! messages is in flight to the slowest subscriber.

use crate::connection::{fixed_header, frame, packet, string};
use crate::report::Latencies;
use crate::{Options, register};
use polling::{Event, Events, Poller};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const TOPIC: &str = "fan/out/topic";

/// A subscriber, or a publisher, which gets acknowledgements only.
#[derive(Debug)]
struct Peer {
    stream: TcpStream,
    input: Vec<u8>,
    out: Vec<u8>,
    received: u64,
}

impl Peer {
    fn open(options: &Options, name: &str, subscribes: bool) -> io::Result<Peer> {
        let mut stream = TcpStream::connect(&options.addr)?;
        stream.set_nodelay(true)?;
        let connect = [string("MQTT"), vec![4, 2, 2, 88], string(name)].concat();
        stream.write_all(&packet(0x10, &connect))?;
        stream.read_exact(&mut [0; 4])?;
        if subscribes {
            let subscribe = [vec![0, 1], string("fan/#"), vec![options.qos]].concat();
            stream.write_all(&packet(0x82, &subscribe))?;
            let mut suback = [0; 5];
            stream.read_exact(&mut suback)?;
            if suback[4] > 2 {
                return Err(io::Error::other("the subscription is refused"));
            }
        }
        stream.set_nonblocking(true)?;
        Ok(Peer { stream, input: Vec::new(), out: Vec::new(), received: 0 })
    }

    fn publish(&mut self, options: &Options, identifier: u16, due_us: u64) {
        let mut body = string(TOPIC);
        if options.qos > 0 {
            body.extend_from_slice(&identifier.max(1).to_be_bytes());
        }
        body.extend_from_slice(&due_us.to_be_bytes());
        let padding = options.payload.saturating_sub(8);
        self.out.extend(fixed_header(0x30 | options.qos << 1, body.len() + padding));
        self.out.extend(body);
        self.out.resize(self.out.len() + padding, b'x');
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.out.is_empty() {
            match self.stream.write(&self.out) {
                Ok(written) => drop(self.out.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads the available bytes, and acknowledges messages.
    fn receive(&mut self, start: Instant, latencies: &mut Latencies) -> io::Result<()> {
        let mut buffer = [0; 64 << 10];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::Error::other("closed by the broker")),
                Ok(read) => self.input.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        let (now, mut at) = (Instant::now(), 0);
        while let Some((first, begin, end)) = frame(&self.input[at..]) {
            let body = &self.input[at + begin..at + end];
            at += end;
            if first >> 4 != 3 {
                continue;
            }
            let mut payload = &body[2 + TOPIC.len()..];
            if first & 6 != 0 {
                self.out.extend_from_slice(&[0x40, 2, payload[0], payload[1]]);
                payload = &payload[2..];
            }
            let due = payload.first_chunk().map_or(0, |due| u64::from_be_bytes(*due));
            latencies.add(start + Duration::from_micros(due), now);
            self.received += 1;
        }
        self.input.drain(..at);
        self.flush()
    }
}

pub fn deliver(options: &Options) -> io::Result<()> {
    let name = |what: &str, number| format!("{what}-{number}");
    let peers = (0..options.connections).map(|n| Peer::open(options, &name("subscriber", n), true));
    let mut peers: Vec<Peer> = peers.collect::<io::Result<_>>()?;
    let stalled = (0..options.stalled).map(|n| Peer::open(options, &name("stalled", n), true));
    let _stalled: Vec<Peer> = stalled.collect::<io::Result<_>>()?;
    let subscribers = peers.len();
    for number in 0..options.publishers {
        peers.push(Peer::open(options, &name("publisher", number), false)?);
    }
    let poller = Poller::new()?;
    for (key, peer) in peers.iter().enumerate() {
        register(&poller, &peer.stream, Event::readable(key))?;
    }
    let start = Instant::now();
    let measured_from = start + Duration::from_secs_f64(options.warmup);
    let end = measured_from + Duration::from_secs_f64(options.seconds);
    let (mut latencies, mut events, mut sent) =
        (Latencies::new(measured_from), Events::new(), 0u64);
    while Instant::now() < end {
        let slowest = peers[..subscribers].iter().map(|peer| peer.received).min().unwrap_or(0);
        let elapsed = start.elapsed().as_secs_f64();
        let allowed = match options.rate > 0.0 {
            true => (elapsed * options.rate) as u64,
            false => slowest + u64::from(options.window) * options.publishers as u64,
        };
        while sent < allowed {
            let due = match options.rate > 0.0 {
                true => (sent + 1) as f64 / options.rate * 1e6,
                false => start.elapsed().as_secs_f64() * 1e6,
            };
            let publisher = subscribers + sent as usize % options.publishers;
            peers[publisher].publish(options, sent as u16, due as u64);
            sent += 1;
        }
        for publisher in &mut peers[subscribers..] {
            publisher.flush()?;
        }
        events.clear();
        // A timer may come a millisecond late, so it looks all the time before a message is due.
        let wait = match options.rate > 0.0 {
            true => (sent + 1) as f64 / options.rate - start.elapsed().as_secs_f64() - 0.001,
            false => 0.001,
        };
        poller.wait(&mut events, Some(Duration::from_secs_f64(wait.max(0.0))))?;
        for event in events.iter() {
            peers[event.key].receive(start, &mut latencies)?;
        }
    }
    println!("{}", latencies.json(options.seconds, 0, 0));
    Ok(())
}
