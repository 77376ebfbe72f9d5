//! All clients connect at the same moment, as after a power cut or a restart of the broker.

use crate::report::Latencies;
use crate::{Options, leave, register};
use polling::{Event, Events, PollMode, Poller};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// A client that has no CONNACK after this time counts as rejected.
const PATIENCE: Duration = Duration::from_secs(60);

struct Client {
    stream: TcpStream,
    begun: Instant,
    connects: bool,
    answer: Vec<u8>,
}

/// Clients with the sessions that [`crate::leave`] has made: a CONNACK each, and when it came.
pub fn reconnect(options: &Options) -> io::Result<()> {
    let address: SocketAddr = options.addr.parse().map_err(io::Error::other)?;
    let mut clients = Vec::with_capacity(options.connections);
    let poller = Poller::new()?;
    let begun = Instant::now();
    let mut latencies = Latencies::new(begun);
    for key in 0..options.connections {
        let stream = begin(address)?;
        register(&poller, &stream, Event::writable(key))?;
        clients.push(Client { stream, begun: Instant::now(), connects: true, answer: Vec::new() });
    }
    let mut events = Events::new();
    let (mut open, mut refused) = (clients.len(), 0);
    while open > 0 && begun.elapsed() < PATIENCE {
        events.clear();
        poller.wait(&mut events, Some(PATIENCE.saturating_sub(begun.elapsed())))?;
        for event in events.iter() {
            let client = &mut clients[event.key];
            match client.go_on(event.key) {
                Ok(false) => {
                    let interest = Event::readable(event.key);
                    poller.modify_with_mode(&client.stream, interest, PollMode::Level)?;
                    continue;
                }
                Ok(true) => latencies.add(client.begun, Instant::now()),
                Err(_) => refused += 1,
            }
            open -= 1;
            poller.delete(&client.stream)?;
        }
    }
    println!("{}", latencies.json(begun.elapsed().as_secs_f64(), refused + open as u64, 0));
    Ok(())
}

impl Client {
    /// Sends the CONNECT, then reads the response. Returns whether the response is complete.
    fn go_on(&mut self, number: usize) -> io::Result<bool> {
        if self.connects {
            self.stream.write_all(&leave::connect(number))?;
            self.connects = false;
        }
        let mut bytes = [0; 4];
        match self.stream.read(&mut bytes) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(read) => self.answer.extend_from_slice(&bytes[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
        match self.answer[..] {
            [0x20, 2, _, 0, ..] => Ok(true),
            [_, _, _, _, ..] => Err(io::Error::other(format!("CONNACK {:x?}", self.answer))),
            _ => Ok(false),
        }
    }
}

/// Starts a non-blocking connection attempt.
fn begin(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::NONBLOCK, None)?;
    match connect(&socket, &address) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => Ok(TcpStream::from(socket)),
        Err(error) => Err(error.into()),
    }
}
