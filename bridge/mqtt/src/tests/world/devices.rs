//! The devices' ends of their connections.

use super::World;
use crate::tests::wire::frame;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

/// Each device has its own address. A client on the gateway itself would be an administrator.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 0);

/// Names a connection. It stays open until [`World::close`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tests) struct Device(usize);

pub(super) struct Socket {
    stream: UnixStream,
    /// Bytes that the socket has not accepted yet, from `sent` on.
    unsent: Vec<u8>,
    sent: usize,
    /// Bytes that were read and that the test has not taken.
    received: Vec<u8>,
    has_ended: bool,
}

impl World {
    /// Connects to the first gateway.
    pub fn connection(&mut self) -> Device {
        self.connection_at(0)
    }

    pub fn connection_at(&mut self, gateway: usize) -> Device {
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + self.devices_count as u32);
        self.connection_from(gateway, address.into()).unwrap()
    }

    /// `None` if the gateway rejects the connection.
    pub fn connection_from(&mut self, gateway: usize, address: IpAddr) -> Option<Device> {
        let (device, socket) = self.socket_pair();
        self.gateway(gateway).accept(socket, address).then_some(device)
    }

    /// Plays the broker that a source connects to.
    pub fn broker(&mut self) -> Device {
        let (device, socket) = self.socket_pair();
        self.cluster.simulation.offer(socket);
        device
    }

    /// A connection, and the gateway's end of it. The gateway only reads and writes its sockets, so
    /// it does not notice that this one is no TCP socket.
    fn socket_pair(&mut self) -> (Device, TcpStream) {
        let (stream, other) = UnixStream::pair().unwrap();
        [&stream, &other].iter().for_each(|end| end.set_nonblocking(true).unwrap());
        let (unsent, received) = (Vec::new(), Vec::new());
        self.devices_count += 1;
        let device = Device(self.devices_count);
        self.sockets.insert(device, Socket { stream, unsent, sent: 0, received, has_ended: false });
        (device, OwnedFd::from(other).into())
    }

    /// Sends bytes. The gateway reads them when the world next runs.
    pub fn send_only(&mut self, device: Device, bytes: &[u8]) {
        self.socket(device).unsent.extend_from_slice(bytes);
    }

    /// Sends bytes, and returns what the device has received when the world has settled.
    pub fn send(&mut self, device: Device, bytes: &[u8]) -> Vec<u8> {
        self.send_only(device, bytes);
        self.run(device)
    }

    /// Like [`World::send`], but lets time pass until a packet arrives or the connection ends.
    #[track_caller]
    pub fn request(&mut self, device: Device, bytes: &[u8]) -> Vec<u8> {
        self.send_only(device, bytes);
        self.wait("the device gets a response", |world| {
            let socket = world.socket(device);
            socket.read();
            socket.has_ended || frame(&socket.received).is_some()
        });
        self.run(device)
    }

    /// Lets the world settle while a device reads, and returns the packets that it received.
    pub fn run(&mut self, device: Device) -> Vec<u8> {
        self.settle();
        while self.socket(device).read() && self.pump() {
            self.settle();
        }
        self.take(device)
    }

    /// Returns the complete packets that a device has received. The world stands still.
    pub fn take(&mut self, device: Device) -> Vec<u8> {
        let socket = self.socket(device);
        socket.read();
        let mut rest = &socket.received[..];
        while let Some((.., after)) = frame(rest) {
            rest = after;
        }
        let partial = socket.received.split_off(socket.received.len() - rest.len());
        std::mem::replace(&mut socket.received, partial)
    }

    /// Whether the gateway has closed the connection.
    pub fn has_ended(&mut self, device: Device) -> bool {
        let socket = self.socket(device);
        socket.read();
        socket.has_ended
    }

    /// The number of bytes that the gateway has not read, beyond those in the socket's buffer.
    pub fn unsent_bytes(&mut self, device: Device) -> usize {
        let socket = self.socket(device);
        socket.unsent.len() - socket.sent
    }

    /// Closes a connection without a DISCONNECT, and lets the world settle.
    pub fn close(&mut self, device: Device) {
        self.close_only(device);
        self.settle();
    }

    pub fn close_only(&mut self, device: Device) {
        self.sockets.remove(&device);
    }

    pub(super) fn write_sockets(&mut self) -> bool {
        let waiting = self.sockets.values_mut().filter(|socket| !socket.unsent.is_empty());
        waiting.fold(false, |has_moved, socket| socket.write() | has_moved)
    }

    fn socket(&mut self, device: Device) -> &mut Socket {
        self.sockets.get_mut(&device).expect("the connection is open")
    }
}

impl Socket {
    fn write(&mut self) -> bool {
        match self.stream.write(&self.unsent[self.sent..]) {
            Ok(written) => self.sent += written,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            Err(_) => self.sent = self.unsent.len(),
        }
        if self.sent == self.unsent.len() {
            (self.unsent, self.sent) = (Vec::new(), 0);
        }
        true
    }

    /// Returns whether there were bytes to read.
    fn read(&mut self) -> bool {
        let before = self.received.len();
        let result = self.stream.read_to_end(&mut self.received);
        self.has_ended |= !result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.received.len() > before
    }
}
