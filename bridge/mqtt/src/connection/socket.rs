//! Writes a connection's output to its socket.

use super::Connection;
use std::io::{self, ErrorKind, IoSlice};

/// A payload of this size would not share a write with other packets anyway.
const DIRECT_BYTES_MIN: usize = 64 << 10;

impl Connection {
    /// Writes as much output as the socket accepts. Returns the bytes sent since the last call, and
    /// the error that stopped the write. The remainder is moved to the front only once, although
    /// TLS accepts a large message in parts.
    pub fn write_socket(&mut self) -> (usize, io::Result<()>) {
        let Some(socket) = &self.socket else { return (0, Ok(())) };
        let mut written = 0;
        let result = loop {
            let rest = &self.out[written..];
            if rest.is_empty() {
                break self.tls.flush(socket);
            }
            match self.tls.write(socket, &[IoSlice::new(rest)]) {
                Ok(more) => written += more,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };
        self.written(written);
        let sent = self.extras.existing().map_or(0, |it| std::mem::take(&mut it.sent_bytes));
        (sent + written, result)
    }

    /// Appends a payload to the output. A large one is offered to the socket first, so that only
    /// the rest is copied.
    #[inline]
    pub fn send_payload(&mut self, payload: &[u8]) {
        let sent = if payload.len() >= DIRECT_BYTES_MIN { self.write_through(payload) } else { 0 };
        self.out.extend_from_slice(&payload[sent..]);
    }

    /// Writes the output followed by `payload`, and returns how much of the payload was sent.
    fn write_through(&mut self, payload: &[u8]) -> usize {
        let is_plain = !self.tls.is_encrypted() && self.frames.is_none();
        let Some(socket) = self.socket.as_ref().filter(|_| is_plain && self.writable) else {
            return 0;
        };
        // After an error everything stays in the output, and `write_socket` fails in its turn.
        let pieces = [IoSlice::new(&self.out), IoSlice::new(payload)];
        let sent = self.tls.write(socket, &pieces).unwrap_or(0);
        let of_output = sent.min(self.out.len());
        self.written(of_output);
        self.extras.sent_bytes += sent;
        sent - of_output
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{Shutdown, TcpListener, TcpStream};

    fn connected() -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut connection = Connection::new(weir_net::runtime::now(), false, "".into());
        connection.socket = Some(socket);
        (connection, listener.accept().unwrap().0)
    }

    #[test]
    fn payloads_keep_their_order_and_are_counted_however_much_the_socket_takes() {
        let (mut connection, mut client) = connected();
        let payload: Vec<u8> = (0..100_003u32).flat_map(u32::to_be_bytes).collect();
        let (mut expected, mut received) = (Vec::new(), Vec::new());
        for number in 0..100 {
            connection.out.push(number);
            connection.send_payload(&payload);
            expected.push(number);
            expected.extend_from_slice(&payload);
            assert!(connection.out.len() < expected.len(), "nothing was sent directly");
            (&client).take(20_000).read_to_end(&mut received).unwrap();
        }
        assert!(!connection.out.is_empty(), "the socket never filled up");
        let reader =
            std::thread::spawn(move || client.read_to_end(&mut received).map(|_| received));
        connection.socket.as_ref().unwrap().set_nonblocking(false).unwrap();
        assert_eq!(connection.write_socket().0, expected.len());
        drop(connection);
        assert!(reader.join().unwrap().unwrap() == expected);
    }

    #[test]
    fn a_failed_direct_write_is_reported_by_the_next_write() {
        let (mut connection, _client) = connected();
        connection.socket.as_ref().unwrap().shutdown(Shutdown::Write).unwrap();
        connection.send_payload(&vec![0; DIRECT_BYTES_MIN]);
        assert_eq!(connection.write_socket().1.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }
}
