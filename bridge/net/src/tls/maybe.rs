//! An optional TLS layer over a TCP socket.

use super::Session;
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use weir_protocol::auth::Principal;

/// The TLS state of a connection, if it has any. The caller owns and polls the non-blocking socket.
#[derive(Debug, Default)]
pub struct MaybeTls(Option<Box<Session>>);

impl MaybeTls {
    pub fn new(session: Option<Session>) -> MaybeTls {
        MaybeTls(session.map(Box::new))
    }

    pub fn is_encrypted(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the handshake is incomplete, in which case the client's identity is not yet known.
    pub fn is_handshaking(&self) -> bool {
        self.0.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Returns the principal that the peer's certificate names.
    pub fn principal(&self) -> Principal {
        self.0.as_ref().map_or(Principal::Anonymous, |tls| tls.principal())
    }

    /// Returns the server name that a TLS client requested, or else the local address that it
    /// reached.
    pub fn dialed_host(&self, socket: &TcpStream) -> Option<String> {
        match self.0.as_ref()?.server_name() {
            Some(name) => Some(name.into()),
            None => Some(socket.local_addr().ok()?.ip().to_canonical().to_string()),
        }
    }

    /// Reads the available bytes. A short read means that the socket is drained.
    pub fn read(&mut self, mut socket: &TcpStream, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Some(tls) => tls.read(socket, bytes),
            None => socket.read(bytes),
        }
    }

    /// Writes a prefix of the data, which may stay buffered until [`MaybeTls::flush`].
    pub fn write(&mut self, mut socket: &TcpStream, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        match (&mut self.0, chunks) {
            (Some(tls), _) => tls.write(socket, chunks),
            // send(2) has a shorter way through the kernel than writev(2).
            (None, [chunk]) => socket.write(chunk),
            (None, _) => socket.write_vectored(chunks),
        }
    }

    /// Whether encrypted data is still buffered.
    pub fn wants_write(&self) -> bool {
        self.0.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Sends the buffered data. Fails with `WouldBlock` if the socket did not accept all of it.
    pub fn flush(&mut self, socket: &TcpStream) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |tls| tls.flush(socket))
    }

    /// Sends `close_notify`, if the socket accepts it.
    pub fn close(&mut self, socket: &TcpStream) {
        if let Some(tls) = &mut self.0 {
            tls.close(socket);
        }
    }
}
