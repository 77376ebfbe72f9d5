//! One Kafka client's connection.
//!
//! | state | event | next |
//! |---|---|---|
//! | new | it has logged in, or no login is required | open |
//! | new | 10 s pass, or a request exceeds 16 KiB | closed |
//! | open | the node closes it | closing: stops reading, writes the remaining output |
//! | new, open | an HTTP `OPTIONS` request | closing, with the gateway's listeners as output |
//! | open | end of stream, error, bad frame size | closed |
//! | closing | everything is written, error | closed |
//!
//! One task reads and writes. It holds no buffer while idle: bytes are read into a scratch buffer
//! that all connections share, and pending responses are sent in one vectored write.

use super::Shared;
use super::budget::{Allowance, Demand};
use super::frames::{BadSize, FrameReader, SIZE_BYTES};
use crate::stream::{CHUNKS_MAX, Stream, advance};
use bytes::Bytes;
use log::{debug, info, warn};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use weir_core::node::Input;
use weir_net::auth::pending::{self, Permit};
use weir_net::tls;
use weir_protocol::auth::{Client, Principal};
use weir_protocol::limits::{BEFORE_LOGIN_BYTES_MAX, FRAME_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX};
use weir_protocol::types::ConnId;
use weir_protocol::wire::Frame;

/// The unsent response bytes at which a slow reader's requests are no longer read. It is slightly
/// more than one full fetch of a typical client.
const UNSENT_BYTES_MAX: usize = 2 << 20;

pub struct Socket {
    pub id: ConnId,
    pub peer: SocketAddr,
    stream: Stream,
    /// The time of connection in the driver's coarse seconds, until the TLS handshake and any
    /// required login are complete.
    awaits_login_since: Cell<Option<u32>>,
    /// The permit that the connection holds until it has logged in.
    permit: Cell<Option<Permit>>,
    /// Whether the node has been notified of the connection.
    is_open: Cell<bool>,
    outgoing: RefCell<VecDeque<Bytes>>,
    unsent_bytes: Cell<usize>,
    /// The budget bytes that each in-flight request holds, oldest first.
    in_flight: RefCell<VecDeque<u32>>,
    closing: Cell<bool>,
    /// Whether a quota has paused reading.
    muted: Cell<bool>,
    stalled: Cell<bool>,
    has_partial_frame: Cell<bool>,
    /// The time of the last read, write or wait for the node, in the driver's coarse seconds.
    moved_at: Cell<u32>,
    waker: RefCell<Option<Waker>>,
}

/// Why a connection ended.
enum End {
    Closed,
    Stalled,
    BadSize(BadSize),
    Io(io::Error),
}

impl Socket {
    /// Creates a connection. It has a permit if the client must log in.
    pub fn new(
        id: ConnId,
        peer: SocketAddr,
        stream: Stream,
        permit: Option<Permit>,
        now: u32,
    ) -> Rc<Socket> {
        Rc::new(Socket {
            id,
            peer,
            stream,
            awaits_login_since: Cell::new(Some(now)),
            permit: Cell::new(permit),
            is_open: Cell::new(false),
            outgoing: RefCell::default(),
            unsent_bytes: Cell::new(0),
            in_flight: RefCell::default(),
            closing: Cell::new(false),
            muted: Cell::new(false),
            stalled: Cell::new(false),
            has_partial_frame: Cell::new(false),
            moved_at: Cell::new(now),
            waker: RefCell::default(),
        })
    }

    /// Completes the oldest in-flight request, and returns the budget bytes that it held.
    pub fn complete_request(&self, reply: Option<Frame>, shared: &Shared) -> usize {
        if self.unsent_bytes.get() == 0 {
            self.moved_at.set(shared.seconds.get());
        }
        if let Some(frame) = reply {
            self.unsent_bytes.set(self.unsent_bytes.get() + frame.len());
            shared.replied(frame.len());
            self.outgoing.borrow_mut().extend(frame.0.into_iter().filter(|p| !p.is_empty()));
        }
        self.wake();
        let bytes = self.in_flight.borrow_mut().pop_front();
        bytes.expect("the node answers a request once") as usize
    }

    pub fn awaits_login(&self) -> bool {
        self.awaits_login_since.get().is_some()
    }

    /// Marks the client as authenticated.
    pub fn logged_in(&self) {
        self.awaits_login_since.set(None);
        self.permit.take();
        self.wake();
    }

    pub fn close(&self) {
        self.closing.set(true);
        self.wake();
    }

    /// Pauses or resumes reading.
    pub fn mute(&self, muted: bool, now: u32) {
        self.muted.set(muted);
        self.moved_at.set(now);
        self.wake();
    }

    /// Closes the connection if it has been stalled or idle for longer than these limits, in
    /// seconds.
    pub fn check_progress(&self, now: u32, stall_max: u32, idle_max: u32) {
        let still = now.saturating_sub(self.moved_at.get());
        // A client that is not read cannot finish its frame, so that is not a stall.
        let is_read = !self.muted.get() && self.in_flight.borrow().len() < REQUESTS_IN_FLIGHT_MAX;
        let mid_way = is_read && self.has_partial_frame.get() || self.unsent_bytes.get() > 0;
        let idle = !mid_way && self.in_flight.borrow().is_empty();
        let waited = self.awaits_login_since.get().map_or(0, |since| now.saturating_sub(since));
        let is_late = waited > pending::LOGIN_TIMEOUT.as_secs() as u32;
        if mid_way && still > stall_max || idle && still > idle_max || is_late {
            self.stalled.set(true);
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Reads and writes until the connection ends, and then releases its resources.
    pub async fn run(self: Rc<Self>, shared: Rc<Shared>) {
        let mut reader = FrameReader::default();
        let end = std::future::poll_fn(|cx| self.poll(cx, &shared, &mut reader)).await;
        match end {
            End::Closed => debug!("{}: closed", self.peer),
            End::Stalled => debug!("{}: closed because the connection stalled", self.peer),
            End::Io(error) if error.kind() == ErrorKind::InvalidData => {
                info!("{}: closed: {}", self.peer, tls::explain(&error));
            }
            End::Io(error) => debug!("{}: {error}", self.peer),
            End::BadSize(bad) => warn!("{}: closed: {}", self.peer, describe(bad)),
        }
        self.stream.end();
        self.permit.take();
        let held: u32 = self.in_flight.take().iter().sum();
        shared.budget.release(held as usize);
        shared.budget.resize_partial(reader.partial_bytes(), 0);
        shared.budget.end_frame(self.id);
        shared.sent(self.unsent_bytes.get());
        shared.sockets.set(shared.sockets.get() - 1);
        shared.routes.borrow_mut().remove(&self.id);
        if self.is_open.get() {
            shared.inbox.push(Input::Closed { conn: self.id });
        }
    }

    fn poll(&self, cx: &mut Context<'_>, shared: &Shared, reader: &mut FrameReader) -> Poll<End> {
        if !self.waker.borrow().as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker.replace(Some(cx.waker().clone()));
        }
        if self.stalled.get() {
            return Poll::Ready(End::Stalled);
        }
        if let Poll::Ready(Err(error)) = self.poll_write(cx, shared) {
            return Poll::Ready(End::Io(error));
        }
        if self.closing.get() {
            shared.budget.stop_waiting(self.id);
            let written = self.outgoing.borrow().is_empty() && self.stream.poll_sent(cx).is_ready();
            return if written { Poll::Ready(End::Closed) } else { Poll::Pending };
        }
        self.poll_read(cx, shared, reader)
    }

    /// Notifies the node of the connection, once any TLS handshake has identified the client.
    fn open(&self, shared: &Shared) {
        if self.is_open.get() || self.stream.is_handshaking() {
            return;
        }
        self.is_open.set(true);
        let (host, principal) = (self.peer.ip().to_string(), self.stream.principal());
        if principal != Principal::Anonymous {
            debug!("{}: authenticated by certificate as {}", self.peer, principal.name());
        }
        let client = Client { principal: &principal, host: &host };
        if shared.authority.rights().admits(&client) {
            self.logged_in();
        }
        let (encrypted, dialed_host) = (self.stream.is_encrypted(), self.stream.dialed_host());
        shared.inbox.push(Input::Opened { conn: self.id, host, encrypted, principal, dialed_host });
    }

    /// Writes until the queue is empty or the socket would block.
    fn poll_write(&self, cx: &mut Context<'_>, shared: &Shared) -> Poll<io::Result<()>> {
        let mut outgoing = self.outgoing.borrow_mut();
        while !outgoing.is_empty() {
            let mut slices = [IoSlice::new(&[]); CHUNKS_MAX];
            let count = outgoing.len().min(CHUNKS_MAX);
            for (slice, chunk) in slices.iter_mut().zip(outgoing.iter()) {
                *slice = IoSlice::new(chunk);
            }
            let written = ready!(self.stream.poll_write(cx, &slices[..count]))?;
            advance(&mut outgoing, written);
            self.unsent_bytes.set(self.unsent_bytes.get() - written);
            shared.sent(written);
            self.moved_at.set(shared.seconds.get());
        }
        // Release the capacity of a queue that was long.
        if outgoing.capacity() > CHUNKS_MAX {
            outgoing.shrink_to_fit();
        }
        self.stream.poll_sent(cx)
    }

    fn poll_read(
        &self,
        cx: &mut Context<'_>,
        shared: &Shared,
        reader: &mut FrameReader,
    ) -> Poll<End> {
        loop {
            self.open(shared);
            let allowed = ready!(self.poll_allowed_bytes(cx, shared, reader));
            let mut scratch = shared.scratch.borrow_mut();
            let room = allowed.min(scratch.len());
            let is_drained = match self.stream.read(&mut scratch[..room]) {
                Ok(0) => return Poll::Ready(End::Closed),
                Ok(read) => {
                    self.moved_at.set(shared.seconds.get());
                    self.open(shared);
                    if let Err(bad) = self.take(&scratch[..read], shared, reader) {
                        return self.on_bad_size(bad, shared);
                    }
                    // After a short read, the next one would probably block.
                    read < room
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => true,
                Err(error) if error.kind() == ErrorKind::Interrupted => false,
                Err(error) => return Poll::Ready(End::Io(error)),
            };
            if is_drained && let Err(error) = ready!(self.stream.poll_readable(cx)) {
                return Poll::Ready(End::Io(error));
            }
        }
    }

    /// Answers a command that asks for the gateway's listeners, and ends any other connection.
    fn on_bad_size(&self, bad: BadSize, shared: &Shared) -> Poll<End> {
        if bad.claimed != *b"OPTI" || !self.in_flight.borrow().is_empty() {
            return Poll::Ready(End::BadSize(bad));
        }
        let response = shared.options_response.borrow().clone();
        self.unsent_bytes.set(self.unsent_bytes.get() + response.len());
        shared.replied(response.len());
        self.outgoing.borrow_mut().extend(Some(response).filter(|it| !it.is_empty()));
        self.close();
        Poll::Pending
    }

    /// Waits until the connection may read, and returns how many bytes.
    fn poll_allowed_bytes(
        &self,
        cx: &Context<'_>,
        shared: &Shared,
        reader: &FrameReader,
    ) -> Poll<usize> {
        // A client that is logging in waits for each response.
        let (in_flight_max, bytes_max) = match self.awaits_login() {
            true => (1, BEFORE_LOGIN_BYTES_MAX),
            false => (REQUESTS_IN_FLIGHT_MAX, usize::MAX),
        };
        let in_flight = self.in_flight.borrow().len();
        if self.muted.get()
            || in_flight >= in_flight_max
            || self.unsent_bytes.get() >= UNSENT_BYTES_MAX
            || self.unsent_bytes.get() > 0 && shared.reply_capacity() == 0
        {
            shared.budget.stop_waiting(self.id);
            return Poll::Pending;
        }
        let frame_bytes = reader.declared_bytes();
        let demand = Demand { conn: self.id, frame_bytes, has_requests_in_flight: in_flight > 0 };
        let allowance = shared.budget.allow(demand, cx);
        // A client that is kept waiting after a frame's size holds no memory, so it cannot stall.
        let exempt_bytes = if allowance == Allowance::Nothing { SIZE_BYTES } else { 0 };
        self.has_partial_frame.set(reader.partial_bytes() > exempt_bytes);
        match allowance {
            Allowance::Anything => Poll::Ready(bytes_max),
            Allowance::Frame => Poll::Ready(bytes_max.min(reader.missing_bytes())),
            Allowance::Nothing => {
                // A client that waits for the node has not stalled.
                if shared.budget.is_backlogged() {
                    self.moved_at.set(shared.seconds.get());
                }
                Poll::Pending
            }
        }
    }

    fn take(&self, bytes: &[u8], shared: &Shared, reader: &mut FrameReader) -> Result<(), BadSize> {
        let partial_before = reader.partial_bytes();
        let mut in_flight = self.in_flight.borrow_mut();
        let mut taken = 0;
        let awaits_login = self.awaits_login();
        let max = if awaits_login { BEFORE_LOGIN_BYTES_MAX } else { FRAME_BYTES_MAX };
        let fed = reader.feed(bytes, max, |frame| {
            in_flight.push_back(frame.len() as u32);
            taken += frame.len();
            shared.inbox.push(Input::Request { conn: self.id, frame });
        });
        shared.budget.take(taken);
        shared.budget.resize_partial(partial_before, reader.partial_bytes());
        fed?;
        self.has_partial_frame.set(reader.partial_bytes() > 0);
        if partial_before > 0 && (taken > 0 || reader.partial_bytes() == 0) {
            shared.budget.end_frame(self.id);
        }
        Ok(())
    }
}

fn describe(BadSize { claimed }: BadSize) -> String {
    let size = i32::from_be_bytes(claimed);
    let limit = format!(
        "invalid request size of {size} bytes. The limit is {FRAME_BYTES_MAX} bytes \
         (socket.request.max.bytes), or {BEFORE_LOGIN_BYTES_MAX} before a client has logged in"
    );
    let reason = match &claimed {
        b"GET " | b"POST" | b"HEAD" | b"PUT " => {
            "HTTP client on the Kafka port: connect to the HTTP port instead"
        }
        [0x16, 0x03, ..] => "TLS client on the plain port: connect to kafka.listen_tls instead",
        [0x10, ..] => "MQTT client on the Kafka port: connect to the MQTT port instead",
        _ => &limit,
    };
    reason.to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::budget::Budget;
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use weir_net::auth::Authority;

    const REQUEST: &[u8] = b"\0\0\0\x02hi";

    /// A connection that has received these bytes at second 0.
    fn socket_with(bytes: &[u8]) -> (Rc<Socket>, Shared) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let stream = Stream::new(TcpStream::connect(peer).unwrap(), Default::default()).unwrap();
        let socket = Socket::new(ConnId(1), peer, stream, None, 0);
        let budget = Rc::new(Budget::new(1 << 20));
        let shared = Shared::new(Default::default(), budget, Authority::new(&[0; 32]), 1 << 28);
        socket.logged_in();
        socket.take(bytes, &shared, &mut FrameReader::default()).unwrap();
        (socket, shared)
    }

    fn is_stalled_at(socket: &Socket, now: u32) -> bool {
        socket.check_progress(now, 5, 600);
        socket.stalled.get()
    }

    #[test]
    fn a_client_has_time_to_read_a_response_that_it_has_waited_for() {
        let (socket, shared) = socket_with(&REQUEST.repeat(2));
        for now in [30, 35] {
            shared.seconds.set(now);
            socket.complete_request(Some(Frame(vec![Bytes::from(REQUEST)])), &shared);
            assert!(!is_stalled_at(&socket, now));
        }
        assert!(is_stalled_at(&socket, 36), "the first response is still unread");
    }

    #[test]
    fn a_frame_does_not_stall_while_it_waits_for_earlier_requests() {
        let bytes = REQUEST.repeat(REQUESTS_IN_FLIGHT_MAX + 1);
        let (socket, shared) = socket_with(&bytes[..bytes.len() - 1]);
        assert!(!is_stalled_at(&socket, 30));
        shared.seconds.set(30);
        socket.complete_request(None, &shared);
        assert_eq!([35, 36].map(|now| is_stalled_at(&socket, now)), [false, true]);
    }
}
