//! A client's TCP connection, with one interface for plain and TLS streams.

use bytes::{Buf, Bytes};
use smol::Async;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::task::{Context, Poll, ready};
use weir_net::tls::MaybeTls;
use weir_protocol::auth::Principal;

/// The most slices in one vectored write. Linux accepts up to 1,024.
pub const CHUNKS_MAX: usize = 64;

pub struct Stream {
    socket: Async<TcpStream>,
    tls: RefCell<MaybeTls>,
}

impl Stream {
    pub fn new(socket: TcpStream, tls: MaybeTls) -> io::Result<Stream> {
        Ok(Stream { socket: Async::new(socket)?, tls: RefCell::new(tls) })
    }

    pub fn is_encrypted(&self) -> bool {
        self.tls.borrow().is_encrypted()
    }

    /// Whether the handshake is incomplete, in which case the client's identity is not yet known.
    pub fn is_handshaking(&self) -> bool {
        self.tls.borrow().is_handshaking()
    }

    /// Returns the principal that the client's certificate names.
    pub fn principal(&self) -> Principal {
        self.tls.borrow().principal()
    }

    /// The name or address that a TLS client connected to.
    pub fn dialed_host(&self) -> Option<String> {
        self.tls.borrow().dialed_host(self.socket.get_ref())
    }

    /// Reads the available bytes. A short read means that the socket is drained.
    pub fn read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        self.tls.borrow_mut().read(self.socket.get_ref(), bytes)
    }

    /// Waits until the socket may be readable. Meanwhile sends any pending TLS messages.
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(Err(error)) = self.poll_sent(cx) {
            return Poll::Ready(Err(error));
        }
        self.socket.poll_readable(cx)
    }

    /// Waits until all written data has been passed to the kernel.
    pub fn poll_sent(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.tls.borrow_mut().flush(self.socket.get_ref()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
            ready!(self.socket.poll_writable(cx))?;
        }
    }

    /// Sends TLS's `close_notify`, if the socket accepts it.
    pub fn end(&self) {
        self.tls.borrow_mut().close(self.socket.get_ref());
    }

    pub fn poll_read(&self, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.read(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => return Poll::Ready(read),
            }
            ready!(self.poll_readable(cx))?;
        }
    }

    pub fn poll_write(
        &self,
        cx: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.tls.borrow_mut().write(self.socket.get_ref(), chunks) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                written => return Poll::Ready(written),
            }
            ready!(self.socket.poll_writable(cx))?;
        }
    }

    pub fn poll_close(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(cx))?;
        self.end();
        Poll::Ready(self.socket.get_ref().shutdown(Shutdown::Write))
    }
}

/// Removes the bytes that have been written from the front of a queue.
pub fn advance(outgoing: &mut VecDeque<Bytes>, mut written: usize) {
    while let Some(front) = outgoing.front_mut() {
        if front.len() > written {
            front.advance(written);
            return;
        }
        written -= front.len();
        outgoing.pop_front();
    }
}
