//! A connection to another gateway: TLS over TCP, or plain TCP if it runs an older release.
//!
//! Reading and writing may be done by one task or by two. An idle channel holds no buffer of its
//! own.
//!
//! No `close_notify` is sent: every frame carries its size, so truncation is detected anyway.

use super::tls;
use crate::stream::{CHUNKS_MAX, advance};
use bytes::Bytes;
use rustls::Connection;
use smol::Async;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use weir_core::peer::HANDSHAKE_BYTES_MAX;
use weir_net::tls::{MaybeTls, Session};
use weir_protocol::wire::Frame;

/// The most encrypted bytes to buffer: about as much as the socket accepts in one write.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// The most memory that is allocated for a declared size before the bytes arrive.
const CLAIM_BYTES_MAX: usize = 64 << 10;

pub struct Channel {
    socket: Arc<Async<TcpStream>>,
    tls: RefCell<MaybeTls>,
}

impl Channel {
    /// Creates an unencrypted channel.
    pub fn plain(stream: async_net::TcpStream) -> Channel {
        Channel { socket: stream.into(), tls: RefCell::default() }
    }

    /// Performs the TLS handshake. Returns the channel and its channel binding.
    pub async fn encrypted(
        stream: async_net::TcpStream,
        connection: Result<Connection, rustls::Error>,
    ) -> io::Result<(Channel, [u8; 32])> {
        let mut connection = connection.map_err(io::Error::other)?;
        let socket: Arc<Async<TcpStream>> = stream.into();
        let mut read = 0;
        while connection.is_handshaking() || connection.wants_write() {
            if connection.wants_write() {
                socket.write_with(|mut socket| connection.write_tls(&mut socket)).await?;
                continue;
            }
            match socket.read_with(|mut socket| connection.read_tls(&mut socket)).await? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                more => read += more,
            }
            let processed = connection.process_new_packets();
            if processed.is_err() || read > HANDSHAKE_BYTES_MAX {
                // Try to send the alert that explains the failure.
                let _ = connection.write_tls(&mut socket.get_ref());
            }
            processed.map_err(|error| invalid(weir_net::tls::describe(&error)))?;
            if read > HANDSHAKE_BYTES_MAX {
                return Err(invalid("the handshake is too large"));
            }
        }
        let binding = tls::binding(&connection).map_err(io::Error::other)?;
        let tls = MaybeTls::new(Some(Session::new(connection, UNSENT_BYTES_MAX)));
        Ok((Channel { socket, tls: RefCell::new(tls) }, binding))
    }

    pub fn socket(&self) -> &TcpStream {
        (*self.socket).get_ref()
    }

    /// Returns the socket without its TLS session. Neither side may have unread bytes.
    pub fn into_stream(self) -> io::Result<async_net::TcpStream> {
        self.socket().try_clone()?.try_into()
    }

    pub fn shutdown(&self) {
        let _ = self.socket().shutdown(Shutdown::Both);
    }

    /// Reads the available bytes, waiting if there are none. Returns 0 at the end of the stream.
    pub async fn read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        self.socket.read_with(|socket| self.tls.borrow_mut().read(socket, bytes)).await
    }

    /// Reads the size that precedes a frame.
    pub async fn read_size(&self) -> io::Result<[u8; 4]> {
        let (mut bytes, mut have) = ([0; 4], 0);
        while have < bytes.len() {
            match self.read(&mut bytes[have..]).await? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => have += read,
            }
        }
        Ok(bytes)
    }

    /// Returns `head` followed by the next `len` bytes. The peer declared `len`, so the buffer
    /// grows only as bytes arrive. `count` is called with the size of each read.
    pub async fn read_after(
        &self,
        head: &[u8],
        len: usize,
        count: impl Fn(usize),
    ) -> io::Result<Bytes> {
        let (mut have, whole) = (head.len(), head.len() + len);
        let mut bytes = head.to_vec();
        bytes.resize(whole.min(CLAIM_BYTES_MAX), 0);
        while have < whole {
            if have == bytes.len() {
                bytes.resize(whole.min(2 * have), 0);
            }
            let read = self.read(&mut bytes[have..]).await?;
            if read == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            count(read);
            have += read;
        }
        Ok(bytes.into())
    }

    /// Writes a complete frame, and waits until the socket has accepted it.
    pub async fn write(&self, frame: Frame) -> io::Result<()> {
        let mut chunks: VecDeque<Bytes> = frame.0.into();
        while !chunks.is_empty() {
            let mut slices = [IoSlice::new(&[]); CHUNKS_MAX];
            let count = chunks.len().min(CHUNKS_MAX);
            for (slice, chunk) in slices.iter_mut().zip(&chunks) {
                *slice = IoSlice::new(chunk);
            }
            let write = |socket: &TcpStream| self.tls.borrow_mut().write(socket, &slices[..count]);
            let written = self.socket.write_with(write).await?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            advance(&mut chunks, written);
        }
        self.socket.write_with(|socket| self.tls.borrow_mut().flush(socket)).await
    }
}

pub fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
