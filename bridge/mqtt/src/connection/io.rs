//! A connection's input and output: the next step in serving it, and the buffers around its
//! [`Socket`](super::socket::Socket).

use super::extras::Extras;
use super::login::Login;
use super::oversize::Oversize;
use super::{Blocked, Connection, ServedBy};
use std::io;
use std::task::{Context, Poll};

/// The next step in serving a connection.
pub(crate) enum Event {
    Readable,
    /// Readable, and the WebSocket upgrade request comes first.
    Request,
    Writable,
    /// It was blocked, and its buffered input can now be handled.
    Unblocked,
    /// It has ended, and its socket can be closed.
    Ended,
}

impl Connection {
    pub fn event(&self) -> Option<Event> {
        let has_output = self.socket.has_output();
        if self.has_ended() && !has_output && !matches!(self.blocked, Some(Blocked::Closing(_))) {
            return Some(Event::Ended);
        }
        if self.was_blocked && self.blocked.is_none() {
            return Some(Event::Unblocked);
        }
        if has_output && self.socket.is_writable() {
            return Some(Event::Writable);
        }
        let reads = self.socket.is_readable() && self.blocked.is_none() && !self.has_ended();
        reads.then_some(if self.socket.awaits_upgrade() { Event::Request } else { Event::Readable })
    }

    /// Notes that an event was handled. A write can unblock a connection, which then still has
    /// packets to process.
    pub fn event_handled(&mut self, was_write: bool) {
        self.was_blocked = self.blocked.is_some() || was_write && self.was_blocked;
    }

    /// Reads from the socket, and logs in a client that has presented a certificate.
    pub fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let result = self.socket.read(bytes);
        if self.peer.login == Login::NotStarted
            && let Some(user) = self.socket.certified_user()
        {
            self.peer.log_in_by_certificate(user);
        }
        result
    }

    /// Takes the buffered input.
    pub fn take_input(&mut self) -> Vec<u8> {
        self.extras.existing().map(|extras| std::mem::take(&mut extras.input)).unwrap_or_default()
    }

    /// Buffers input until more arrives or the connection is unblocked.
    pub fn buffer_input(&mut self, mut bytes: Vec<u8>) {
        // The bytes after a large packet must not keep its buffer alive.
        if bytes.capacity() > 2 * bytes.len().max(self.reserved_bytes()) + (256 << 10) {
            bytes.shrink_to_fit();
        }
        match bytes.is_empty() {
            true => self.extras.free_if(Extras::is_empty),
            false => self.extras.input = bytes,
        }
    }

    /// Returns the memory reserved for a packet that is incomplete or blocked.
    pub fn reserved_bytes(&self) -> usize {
        self.extras.reserved_bytes
    }

    /// Whether an oversized PUBLISH is being received.
    pub fn has_oversize(&self) -> bool {
        self.extras.oversize.is_some()
    }

    pub fn take_oversize(&mut self) -> Option<Box<Oversize>> {
        self.extras.oversize.take()
    }

    /// Holds an oversized PUBLISH until more of it arrives or the connection is unblocked.
    pub fn hold_oversize(&mut self, oversize: Box<Oversize>) {
        self.extras.oversize = Some(oversize);
    }

    /// Appends a payload to the output, or writes a large one directly.
    #[inline]
    pub fn send_payload(&mut self, payload: &[u8]) {
        let written = self.socket.send_payload(payload);
        if written > 0 {
            self.extras.sent_bytes += written;
        }
    }

    /// Writes as much output as the socket accepts. Returns the bytes sent since the last call, and
    /// an error if the socket has failed. Returns `None` if there is no socket yet.
    pub fn flush(&mut self) -> Option<(usize, io::Result<()>)> {
        self.is_dirty = false;
        let (written, result) = self.socket.flush()?;
        let direct = self.extras.existing().map_or(0, |it| std::mem::take(&mut it.sent_bytes));
        Some((direct + written, result))
    }

    /// Returns the size of the output at the previous call, and its size now.
    #[inline]
    pub fn recount_output(&mut self) -> (usize, usize) {
        let bytes = u32::try_from(self.socket.output_len()).unwrap_or(u32::MAX);
        (std::mem::replace(&mut self.counted_bytes, bytes) as usize, bytes as usize)
    }

    /// Counts a large message that is added to the output.
    pub fn add_large_bytes(&mut self, bytes: usize) {
        self.extras.large_bytes += bytes;
    }

    /// Returns the total size of the large messages added since the last call.
    pub fn take_large_bytes(&mut self) -> usize {
        self.extras.existing().map_or(0, |extras| std::mem::take(&mut extras.large_bytes))
    }

    /// Gives up on the output of an ended connection, and on anything else that it waits for.
    pub fn abort(&mut self) {
        self.socket.discard_output();
        self.blocked = None;
    }

    /// Shuts down the sending side of an ended connection. If this returns `true`, the caller must
    /// start a task that calls [`Connection::poll_hang_up`].
    pub fn start_lingering(&mut self) -> bool {
        let lingers = self.has_ended() && self.socket.shut_down();
        if lingers {
            self.served_by = ServedBy::Own;
        }
        lingers
    }

    /// Discards input until the client has closed its side. Returns false after a reset.
    pub fn poll_hang_up(&mut self, cx: &Context<'_>) -> Poll<bool> {
        let poll = self.socket.discard_input();
        if poll.is_pending() {
            self.extras.lingering = Some(cx.waker().clone());
        }
        poll
    }
}
