//! A client's TCP connection, with one interface for plain and TLS streams.

use futures_lite::{AsyncRead, AsyncWrite};
use smol::Async;
use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use weir_net::tls::MaybeTls;
use weir_protocol::auth::Principal;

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

    pub fn write(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tls.borrow_mut().write(self.socket.get_ref(), chunks)
    }

    /// Waits until the socket may be readable. Meanwhile sends any pending TLS messages.
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(Err(error)) = self.poll_sent(cx) {
            return Poll::Ready(Err(error));
        }
        self.socket.poll_readable(cx)
    }

    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_writable(cx)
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
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.read(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => return Poll::Ready(read),
            }
            ready!(self.poll_readable(cx))?;
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self.write(&[IoSlice::new(bytes)]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                written => return Poll::Ready(written),
            }
            ready!(self.poll_writable(cx))?;
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sent(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(cx))?;
        self.end();
        let closed = self.socket.get_ref().shutdown(Shutdown::Write);
        Poll::Ready(closed)
    }
}
