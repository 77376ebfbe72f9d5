//! The transport of one connection: its non-blocking socket, the TLS and WebSocket layers on top,
//! and the output that the socket has not accepted yet.

use rustix::buffer::spare_capacity;
use std::io::{self, ErrorKind, IoSlice, Read};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::task::Poll;
use weir_net::tls::MaybeTls;
use weir_net::websocket::{Closed, Frames};
use weir_protocol::auth::Principal;

/// A payload of this size would not share a write with other packets anyway.
const DIRECT_BYTES_MIN: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct Socket {
    /// `None` until [`Socket::attach`], and in some tests.
    stream: Option<TcpStream>,
    tls: MaybeTls,
    /// Set once the connection has been upgraded to a WebSocket.
    frames: Option<Box<Frames>>,
    out: Vec<u8>,
    /// The bytes at the front of `out` that have been written already.
    sent: u32,
    awaits_upgrade: bool,
    /// Readiness as reported by the edge-triggered reactor. A flag stays set until an operation
    /// would block.
    is_readable: bool,
    is_writable: bool,
    has_hung_up: bool,
}

/// Setup and state.
impl Socket {
    pub(super) fn new() -> Socket {
        Socket { is_writable: true, ..Socket::default() }
    }

    pub fn attach(&mut self, stream: TcpStream) {
        self.stream = Some(stream);
    }

    pub fn start_tls(&mut self, tls: MaybeTls) {
        self.tls = tls;
    }

    /// Makes the socket expect a WebSocket upgrade request before any MQTT packet.
    pub fn expect_upgrade(&mut self) {
        self.awaits_upgrade = true;
    }

    /// Queues the response to the upgrade request. If it `is_accepted`, all further traffic is
    /// framed.
    pub fn finish_upgrade(&mut self, response: &[u8], is_accepted: bool) {
        self.awaits_upgrade = false;
        self.out.extend_from_slice(response);
        if is_accepted {
            self.frames = Some(Box::new(Frames::after(response)));
        }
    }

    /// Adds the readiness that the reactor has reported.
    pub fn mark_ready(&mut self, readable: bool, writable: bool, hung_up: bool) {
        self.is_readable |= readable;
        self.is_writable |= writable;
        self.has_hung_up |= hung_up;
    }

    pub fn stream(&self) -> Option<&TcpStream> {
        self.stream.as_ref()
    }

    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.stream.as_ref()?.peer_addr().ok()
    }

    pub fn is_websocket(&self) -> bool {
        self.frames.is_some()
    }

    /// Returns the reason why the WebSocket accepts no more input, if any.
    pub fn websocket_closed(&self) -> Option<Closed> {
        self.frames.as_ref()?.closed()
    }

    pub fn awaits_upgrade(&self) -> bool {
        self.awaits_upgrade
    }

    pub fn has_hung_up(&self) -> bool {
        self.has_hung_up
    }

    pub(super) fn is_readable(&self) -> bool {
        self.is_readable
    }

    pub(super) fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Returns the user that the client's certificate names, once the TLS handshake is complete.
    pub(super) fn certified_user(&self) -> Option<Arc<str>> {
        if self.tls.is_handshaking() {
            return None;
        }
        let Principal::User(user) = self.tls.principal() else { return None };
        Some(user)
    }

    /// Returns the stream if it carries MQTT packets without TLS or frames.
    fn plain_stream(&self) -> Option<&TcpStream> {
        self.stream.as_ref().filter(|_| !self.tls.is_encrypted() && self.frames.is_none())
    }
}

/// Input.
impl Socket {
    pub(super) fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.stream {
            Some(stream) => self.tls.read(stream, bytes),
            None => Ok(0),
        }
    }

    /// Reads the rest of a large packet straight into `input`, which needs no zeroing and fewer
    /// system calls. Also returns the number of bytes requested. Returns `None` if `reserved` does
    /// not cover such a packet, or if its bytes must be decoded.
    pub fn read_reserved(
        &self,
        input: &mut Vec<u8>,
        reserved: usize,
    ) -> Option<(usize, io::Result<usize>)> {
        let stream = self.plain_stream()?;
        if input.len() >= reserved || input.capacity() > reserved {
            return None;
        }
        input.reserve_exact(reserved - input.len());
        let space = input.capacity() - input.len();
        Some((space, rustix::io::read(stream, spare_capacity(input)).map_err(Into::into)))
    }

    /// Handles the `bytes` that a read of up to `requested` bytes has returned. Removes any
    /// WebSocket framing in place, and returns the number of MQTT bytes at the front.
    pub fn decode(&mut self, bytes: &mut [u8], requested: usize) -> usize {
        // A short read means that the socket is drained, except for a pending end of stream.
        self.is_readable = bytes.len() == requested || (self.has_hung_up && !bytes.is_empty());
        let Some(frames) = &mut self.frames else { return bytes.len() };
        let len = frames.receive(bytes, &mut self.out);
        self.is_readable |= frames.closed().is_some();
        len
    }

    /// Notes that a read would have blocked.
    pub fn mark_drained(&mut self) {
        self.is_readable = false;
    }

    /// Reads and discards input. Returns `Pending` if the client has not closed its side yet, and
    /// then whether it has done so in an orderly way.
    pub(super) fn discard_input(&self) -> Poll<bool> {
        let Some(mut stream) = self.stream.as_ref() else { return Poll::Ready(false) };
        let mut discarded = [0; 1024];
        for _ in 0..64 {
            match stream.read(&mut discarded) {
                Ok(0) => return Poll::Ready(true),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
                Err(_) => break,
            }
        }
        // A client that keeps sending this much is not reading anyway.
        Poll::Ready(false)
    }
}

/// Output.
impl Socket {
    /// Returns the output buffer, for appending packets.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    pub fn output_len(&self) -> usize {
        self.unsent().len()
    }

    fn unsent(&self) -> &[u8] {
        &self.out[self.sent as usize..]
    }

    pub fn output_capacity(&self) -> usize {
        self.out.capacity()
    }

    pub fn discard_output(&mut self) {
        self.out.clear();
        self.sent = 0;
    }

    /// Whether any output, including that of the TLS layer, has not been written yet.
    pub(super) fn has_output(&self) -> bool {
        !self.out.is_empty() || self.tls.wants_write()
    }

    /// Appends a payload to the output. A large one is offered to the socket first, so that only
    /// the rest is copied. Returns the number of bytes written to the socket.
    #[inline]
    pub(super) fn send_payload(&mut self, payload: &[u8]) -> usize {
        let is_large = payload.len() >= DIRECT_BYTES_MIN;
        let (written, of_payload) = if is_large { self.write_through(payload) } else { (0, 0) };
        self.out.extend_from_slice(&payload[of_payload..]);
        written
    }

    /// Writes as much output as the socket accepts. Returns the number of bytes written, and an
    /// error if the socket has failed. Returns `None` if no stream is attached.
    pub(super) fn flush(&mut self) -> Option<(usize, io::Result<()>)> {
        self.stream.as_ref()?;
        if let Some(frames) = &mut self.frames {
            frames.frame(&mut self.out);
        }
        let (written, result) = self.write();
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.is_writable = false;
            return Some((written, Ok(())));
        }
        Some((written, result))
    }

    /// Shuts down the sending side, once all output is written. Returns whether the client may
    /// still receive that.
    pub(super) fn shut_down(&mut self) -> bool {
        if let Some(frames) = &self.frames {
            // The output is already written, so the socket has space for four bytes.
            (self.out, self.sent) = (frames.close().to_vec(), 0);
            let _ = self.write();
            self.discard_output();
        }
        let Some(stream) = &self.stream else { return false };
        self.tls.close(stream);
        stream.shutdown(Shutdown::Write).is_ok()
    }

    /// Frees the output buffer if it is empty.
    pub(super) fn shrink(&mut self) {
        if self.out.is_empty() {
            self.out = Vec::new();
        }
    }

    /// Writes the output as it is, until it is empty or a write fails.
    fn write(&mut self) -> (usize, io::Result<()>) {
        let Some(stream) = &self.stream else { return (0, Ok(())) };
        let (written, result) = write_all(&mut self.tls, stream, &self.out[self.sent as usize..]);
        self.consume(written);
        (written, result)
    }

    /// Writes the output followed by `payload`. Returns the number of bytes written in total, and
    /// of the payload.
    fn write_through(&mut self, payload: &[u8]) -> (usize, usize) {
        let is_direct = self.is_writable && self.frames.is_none();
        let Some(stream) = self.stream.as_ref().filter(|_| is_direct) else { return (0, 0) };
        // After an error everything stays in the output, and the next flush reports it.
        let unsent = &self.out[self.sent as usize..];
        let slices = [IoSlice::new(unsent), IoSlice::new(payload)];
        let mut written = self.tls.write(stream, &slices).unwrap_or(0);
        let of_output = written.min(unsent.len());
        // TLS accepts a large message in parts.
        if self.tls.is_encrypted() && of_output == unsent.len() {
            written += write_all(&mut self.tls, stream, &payload[written - of_output..]).0;
        }
        self.consume(of_output);
        (written, written - of_output)
    }

    /// Removes `bytes` bytes that were written from the output. The rest is moved to the front only
    /// once it is the smaller part, or a slow reader of a large message would cost quadratic time.
    fn consume(&mut self, bytes: usize) {
        let bytes = std::mem::take(&mut self.sent) as usize + bytes;
        if bytes < self.out.len() / 2 {
            self.sent = bytes as u32;
            return;
        }
        self.out.drain(..bytes);
        // Most devices get a few bytes now and then, which cost next to nothing to allocate again.
        if self.out.is_empty() && self.out.capacity() <= 64 {
            self.out = Vec::new();
        }
        if let Some(frames) = &mut self.frames {
            frames.written(bytes);
        }
    }
}

/// Writes until all bytes are written or a write fails, and returns how many were.
fn write_all(tls: &mut MaybeTls, stream: &TcpStream, bytes: &[u8]) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < bytes.len() {
        match tls.write(stream, &[IoSlice::new(&bytes[written..])]) {
            Ok(more) => written += more,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return (written, Err(error)),
        }
    }
    (written, tls.flush(stream))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::connection::Connection;
    use std::net::TcpListener;

    fn connected() -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut connection = Connection::new(weir_net::runtime::now(), false, "".into());
        connection.socket.attach(socket);
        (connection, listener.accept().unwrap().0)
    }

    #[test]
    fn payloads_keep_their_order_and_are_counted_however_much_the_socket_takes() {
        let (mut connection, mut client) = connected();
        let payload: Vec<u8> = (0..100_003u32).flat_map(u32::to_be_bytes).collect();
        let (mut expected, mut received) = (Vec::new(), Vec::new());
        for number in 0..100 {
            connection.socket.out.push(number);
            connection.send_payload(&payload);
            expected.push(number);
            expected.extend_from_slice(&payload);
            assert!(connection.socket.output_len() < expected.len(), "nothing was sent directly");
            (&client).take(20_000).read_to_end(&mut received).unwrap();
        }
        assert!(!connection.socket.out.is_empty(), "the socket never filled up");
        let reader =
            std::thread::spawn(move || client.read_to_end(&mut received).map(|_| received));
        connection.socket.stream.as_ref().unwrap().set_nonblocking(false).unwrap();
        assert_eq!(connection.flush().unwrap().0, expected.len());
        drop(connection);
        assert!(reader.join().unwrap().unwrap() == expected);
    }

    #[test]
    fn a_failed_direct_write_is_reported_by_the_next_write() {
        let (mut connection, _client) = connected();
        connection.socket.stream.as_ref().unwrap().shutdown(Shutdown::Write).unwrap();
        connection.send_payload(&vec![0; DIRECT_BYTES_MIN]);
        assert_eq!(connection.flush().unwrap().1.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }
}
