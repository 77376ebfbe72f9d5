//! Reads from and writes to the sockets of MQTT connections.
//!
//! One task serves all connections in turn, so an idle connection needs neither a task nor a
//! buffer.

use super::{Net, READ_BYTES};
use crate::connection::{Connection, Event};
use futures_lite::future;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;
use weir_net::runtime::receive_buffers::CHECKED_READ_BYTES;
use weir_net::{runtime, tls};
use weir_packet::slab::Key;

/// Number of connections served before their output is written and other tasks get to run.
const TURNS: usize = 16;

/// A round also ends when it has made this much output for subscribers. Once their buffers are
/// full, further messages would take the slower way through their queues.
const ROUND_OUTPUT_BYTES: usize = 32 << 10;

/// Time that clients get to close their sockets at shutdown. Their kernels have received the last
/// packets by then, or will later.
const SHUTDOWN_LINGER: Duration = Duration::from_millis(100);

impl Net {
    /// Serves connections forever.
    pub async fn serve(self: Rc<Net>) {
        loop {
            future::poll_fn(|cx| self.context.peek().connections().poll_ready(cx)).await;
            let output_bytes = || self.context.peek().delivery().output_bytes();
            // Large payloads go straight to their sockets, so they may not show up as output.
            let payload_bytes = || self.context.peek().delivery().counts().delivered_bytes;
            let payload_bytes_max = payload_bytes() + ROUND_OUTPUT_BYTES as u64;
            let (mut turns, output_bytes_max) = (0, output_bytes() + ROUND_OUTPUT_BYTES);
            while turns < TURNS
                && let Some(key) = { self.context.peek().connections().next_ready() }
            {
                self.serve_one(key);
                let continues =
                    output_bytes() < output_bytes_max && payload_bytes() < payload_bytes_max;
                turns = if continues { turns + 1 } else { TURNS };
            }
            self.flush();
            if turns == TURNS {
                future::yield_now().await;
            }
        }
    }

    /// Handles one event of a connection.
    fn serve_one(self: &Rc<Net>, key: Key) {
        let event = self.context.peek().connections().get(key).and_then(Connection::event);
        let is_write = matches!(event, Some(Event::Writable));
        let is_open = match event {
            None => return,
            Some(Event::Ended) => false,
            Some(Event::Writable) => {
                self.context.hub_now().write(key);
                true
            }
            Some(Event::Unblocked) => self.with_input(key, |net, input| {
                let used = net.context.hub_now().bytes(key, input);
                input.drain(..used);
                true
            }),
            Some(Event::Request) => self.with_input(key, |net, input| net.read_request(key, input)),
            Some(Event::Readable) => self.with_input(key, |net, input| net.read(key, input)),
        };
        if !is_open {
            return self.leave(key);
        }
        let mut hub = self.context.peek();
        let Some(connection) = hub.connections().get_mut(key) else { return };
        connection.event_handled(is_write);
        let silence = connection.deadline();
        if connection.event().is_some() {
            hub.connections().wake(key);
        }
        drop(hub);
        if let Some(end) = silence {
            self.tick_before(end);
        }
    }

    /// Passes a connection's buffered input to `act`, and stores what remains of it.
    fn with_input(&self, key: Key, act: impl FnOnce(&Net, &mut Vec<u8>) -> bool) -> bool {
        let mut hub = self.context.peek();
        let Some(connection) = hub.connections().get_mut(key) else { return false };
        let mut input = connection.take_input();
        drop(hub);
        let is_open = act(self, &mut input);
        if let Some(connection) = self.context.peek().connections().get_mut(key) {
            connection.buffer_input(input);
        }
        is_open
    }

    /// Appends the available bytes to the buffered input, and passes it to the hub. Returns whether
    /// the connection is still open.
    fn read(&self, key: Key, input: &mut Vec<u8>) -> bool {
        if self.end_closed_websocket(key) {
            return true;
        }
        let mut buffer = self.read_buffer.borrow_mut();
        // A large packet accumulates in its own buffer.
        let large = input.len() > buffer.len() / 2;
        let len = input.len();
        let bytes_max = self.context.peek().read_bytes_max(key, len);
        let (space, result) = if large {
            self.read_large(key, input, bytes_max)
        } else {
            let space = bytes_max.min(buffer.len() - len);
            buffer[..len].copy_from_slice(input);
            (space, self.read_socket(key, &mut buffer[len..len + space]))
        };
        let read = match result {
            Ok(0) => return false,
            Ok(read) => read,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                0
            }
            Err(_) => return false,
        };
        self.context.peek().count_received(read);
        if read >= CHECKED_READ_BYTES {
            self.check_receive_buffer(key);
        }
        let mut end = len + read;
        if let Some(connection) = self.context.peek().connections().get_mut(key) {
            let bytes = if large { &mut input[len..end] } else { &mut buffer[len..end] };
            end = len + connection.socket_mut().decode(bytes, space);
        }
        if read > 0 && end == len {
            // Only a packet resets the keep-alive timer (MQTT-3.1.2-24).
            input.truncate(len);
            return true;
        }
        if large {
            input.truncate(end);
            let used = self.context.hub_now().bytes(key, input);
            input.drain(..used);
        } else {
            let bytes = &buffer[..end];
            let used = self.context.hub_now().bytes(key, bytes);
            input.clear();
            input.extend_from_slice(&bytes[used..]);
        }
        true
    }

    fn check_receive_buffer(&self, key: Key) {
        let mut hub = self.context.peek();
        let connections = &*hub.connections();
        if let Some(socket) = connections.get(key).and_then(|it| it.socket().stream()) {
            let is_open = |key| connections.get(key).is_some();
            self.receive_buffers
                .borrow_mut()
                .check(key.to_bits(), socket, |it| is_open(Key::from_bits(it)));
        }
    }

    /// Appends to `input`, which may then end in unused bytes. Also returns the number of bytes
    /// requested.
    fn read_large(
        &self,
        key: Key,
        input: &mut Vec<u8>,
        bytes_max: usize,
    ) -> (usize, io::Result<usize>) {
        let mut hub = self.context.peek();
        let connection = hub.connections().get(key);
        let reserved = connection.map_or(0, Connection::reserved_bytes);
        let direct = connection.and_then(|it| it.socket().read_reserved(input, reserved));
        drop(hub);
        direct.unwrap_or_else(|| {
            let (len, space) = (input.len(), bytes_max.min(READ_BYTES));
            // Growing step by step would copy the packet several times.
            input.reserve_exact((reserved + READ_BYTES).saturating_sub(len));
            input.resize(len + space, 0);
            (space, self.read_socket(key, &mut input[len..]))
        })
    }

    /// Reads from a connection's socket, and logs TLS errors.
    pub(super) fn read_socket(&self, key: Key, bytes: &mut [u8]) -> io::Result<usize> {
        let mut hub = self.context.peek();
        let Some(connection) = hub.connections().get_mut(key) else { return Ok(0) };
        let result = connection.read(bytes);
        if let Err(error) = &result
            && error.kind() == ErrorKind::InvalidData
        {
            log::info!("mqtt: {}: closed: {}", connection.peer().host(), tls::explain(error));
            let address = connection.peer().address;
            if let Some((name, why)) = tls::met::take_refused() {
                hub.record_refusal(&name, address, why);
            }
        }
        result
    }

    /// Closes a connection. Closing with unread input would send a reset, which could overtake the
    /// last output. So the input is read and discarded for up to a second first.
    fn leave(self: &Rc<Net>, key: Key) {
        let mut hub = self.context.hub_now();
        let Some(connection) = hub.connections().get_mut(key) else { return };
        if connection.start_lingering() {
            drop(hub);
            return self.context.spawn(self.clone().linger(key));
        }
        hub.closed(key);
    }

    async fn linger(self: Rc<Net>, key: Key) {
        let stops = self.context.peek().connections().is_stopping();
        let timeout = if stops { SHUTDOWN_LINGER } else { Duration::from_secs(1) };
        future::or(future::poll_fn(|cx| self.poll_end(cx, key)), runtime::sleep(timeout)).await;
        self.context.hub_now().closed(key);
        self.flush();
    }

    /// Waits until a client has hung up.
    fn poll_end(&self, cx: &Context<'_>, key: Key) -> Poll<()> {
        let mut hub = self.context.peek();
        let Some(connection) = hub.connections().get_mut(key) else { return Poll::Ready(()) };
        if std::task::ready!(connection.poll_hang_up(cx)) {
            hub.record_hang_up(key);
        }
        Poll::Ready(())
    }
}
