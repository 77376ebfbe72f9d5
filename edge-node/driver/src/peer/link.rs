//! A connection to an authenticated peer.
//!
//! | state | event | next |
//! |---|---|---|
//! | new | the node has been notified of the peer | open |
//! | new, open | it fails, goes silent, stops reading, or is replaced | closed |
//!
//! Each side sends a [ping](super::report) of about 45 bytes every second. A peer that sends
//! nothing for three seconds is considered dead, which matches a gateway's session timeout at the
//! controller. Any byte counts as a sign of life, since a large frame takes time.
//!
//! Quorum messages, which may be lost, overtake the others: an election must not wait for records.

use super::Times;
use super::channel::{Channel, invalid};
use super::report::Report;
use crate::budget::Budget;
use bytes::Bytes;
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::task::{Context, Poll, Waker};
use std::time::Instant;
use weir_core::peer::handshake::Hello;
use weir_core::peer::{self, BadFrame, Kind, Message, PEER_FRAME_BYTES_MAX};
use weir_net::runtime::{Timer, next_tick};
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// The queue size above which messages that may be lost are dropped.
const QUEUE_LOSABLE_BYTES_MAX: usize = 1 << 20;
/// The queue size above which the peer is considered dead: 1.5 times the largest frame.
pub const QUEUE_BYTES_MAX: usize = 24 << 20;
/// The size up to which frames are combined into one write. A quorum message waits for at most one
/// such write.
const BATCH_BYTES: usize = 256 << 10;

pub struct Link {
    pub hello: Hello,
    pub queue: Queue,
    times: Times,
    received_at: Cell<Instant>,
    /// The relay through which this gateway has dialed it.
    through: Option<NodeId>,
    report: RefCell<Report>,
}

/// The messages waiting to be sent to a peer.
#[derive(Default)]
pub struct Queue {
    state: Cell<State>,
    losable: RefCell<VecDeque<Frame>>,
    others: RefCell<VecDeque<Frame>>,
    /// The bytes that are queued or being written.
    bytes: Cell<usize>,
    /// Wakes the task that runs the link.
    waker: RefCell<Option<Waker>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    New,
    Open,
    /// Closed, with the reason.
    Closed(&'static str),
}

impl Queue {
    /// Marks the connection as known to the node, so that the node's output is sent on it.
    pub fn open(&self) {
        if self.state.get() == State::New {
            self.state.set(State::Open);
        }
    }

    pub fn is_open(&self) -> bool {
        self.state.get() == State::Open
    }

    pub fn close(&self, why: &'static str) {
        if !matches!(self.state.get(), State::Closed(_)) {
            self.state.set(State::Closed(why));
        }
        self.wake();
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Queues a message. Closes the connection if the queue is full, since the peer has stopped
    /// reading.
    pub fn push(&self, message: Message) {
        let losable = message.may_get_lost();
        let frame = message.encode();
        let bytes = self.bytes.get() + frame.len();
        if losable && bytes > QUEUE_LOSABLE_BYTES_MAX {
            return;
        }
        if bytes > QUEUE_BYTES_MAX {
            return self.close("it has stopped reading");
        }
        self.bytes.set(bytes);
        let queue = if losable { &self.losable } else { &self.others };
        queue.borrow_mut().push_back(frame);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Resolves with the reason when the link is closed. The task is also woken when there is
    /// something to write.
    fn poll_closed(&self, cx: &Context<'_>) -> Poll<io::Result<Infallible>> {
        if let State::Closed(why) = self.state.get() {
            return Poll::Ready(Err(io::Error::other(why)));
        }
        self.waker.replace(Some(cx.waker().clone()));
        Poll::Pending
    }

    /// Combines the next frames into one, and returns it with its size.
    fn poll_next(&self) -> Poll<(Frame, usize)> {
        let (mut next, mut bytes) = (Frame(Vec::new()), 0);
        let (mut losable, mut others) = (self.losable.borrow_mut(), self.others.borrow_mut());
        while bytes < BATCH_BYTES
            && let Some(frame) = losable.pop_front().or_else(|| others.pop_front())
        {
            bytes += frame.len();
            next.0.extend(frame.0);
        }
        if bytes > 0 { Poll::Ready((next, bytes)) } else { Poll::Pending }
    }
}

impl Link {
    pub fn new(hello: Hello, times: Times, through: Option<NodeId>) -> Link {
        let (queue, report) = Default::default();
        Link { hello, queue, times, received_at: Cell::new(Instant::now()), through, report }
    }

    pub fn dialed_through(&self) -> Option<NodeId> {
        self.through
    }

    /// The link's relay, whichever side has dialed. `own` is this gateway.
    pub fn relay(&self, own: NodeId) -> Option<NodeId> {
        self.through.or_else(|| self.report().relay_to(own))
    }

    pub fn report(&self) -> Ref<'_, Report> {
        self.report.borrow()
    }

    /// Reads and writes until the link ends, and returns the reason. `receive` gets each message
    /// and the budget bytes that it holds. `report` returns the contents of a ping.
    pub async fn run(
        &self,
        channel: Channel,
        budget: &Budget,
        report: impl Fn() -> Vec<u8>,
        receive: impl AsyncFn(Message, usize),
    ) -> String {
        let closed = std::future::poll_fn(|cx| self.queue.poll_closed(cx));
        let work =
            smol::future::or(self.read(&channel, budget, receive), self.write(&channel, report));
        let Err(error) = smol::future::or(closed, smol::future::or(work, self.silence())).await;
        self.queue.close("it has ended");
        channel.shutdown();
        match error.kind() {
            ErrorKind::UnexpectedEof => "it closed the connection".into(),
            _ => error.to_string(),
        }
    }

    async fn read(
        &self,
        channel: &Channel,
        budget: &Budget,
        receive: impl AsyncFn(Message, usize),
    ) -> io::Result<Infallible> {
        loop {
            let held = Held { budget, bytes: Cell::new(0) };
            let count = |bytes| {
                self.received_at.set(Instant::now());
                held.take(bytes);
            };
            let (kind, payload) = read_frame(channel, PEER_FRAME_BYTES_MAX, count).await?;
            if kind == Kind::Ping {
                self.report.borrow_mut().update(&payload, Instant::now());
            }
            let message = Message::decode(kind, payload)
                .map_err(|_| invalid(format!("a malformed message of type {}", kind as u8)))?;
            let bytes = if message == Message::Ping { 0 } else { held.bytes.take() };
            receive(message, bytes).await;
        }
    }

    async fn write(
        &self,
        channel: &Channel,
        report: impl Fn() -> Vec<u8>,
    ) -> io::Result<Infallible> {
        let mut timer = Timer::at(Instant::now());
        loop {
            let ping = async {
                (&mut timer).await;
                timer = Timer::at(next_tick(self.times.ping_every));
                (peer::frame(Kind::Ping, &report(), &[]), 0)
            };
            let next = std::future::poll_fn(|_| self.queue.poll_next());
            let (frame, bytes) = smol::future::or(ping, next).await;
            channel.write(frame).await?;
            self.queue.bytes.set(self.queue.bytes.get() - bytes);
        }
    }

    /// Fails once the peer has been silent for too long.
    async fn silence(&self) -> io::Result<Infallible> {
        let silence_max = self.times.silence_max;
        loop {
            let end = self.received_at.get() + silence_max;
            if end <= Instant::now() {
                let text = format!("nothing was received for {} ms", silence_max.as_millis());
                return Err(io::Error::new(ErrorKind::TimedOut, text));
            }
            Timer::at(end).await;
        }
    }
}

/// The budget bytes that a frame holds. They are released on drop, unless they were handed over.
struct Held<'a> {
    budget: &'a Budget,
    bytes: Cell<usize>,
}

impl Held<'_> {
    fn take(&self, bytes: usize) {
        self.budget.take(bytes);
        self.bytes.set(self.bytes.get() + bytes);
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.budget.release(self.bytes.get());
    }
}

/// Reads the next frame. `count` is called with the size of each read.
pub async fn read_frame(
    channel: &Channel,
    max: usize,
    count: impl Fn(usize),
) -> io::Result<(Kind, Bytes)> {
    let size = channel.read_size().await?;
    let len = peer::frame_len(size, max).map_err(bad)?;
    peer::open(channel.read_after(&[], len, count).await?).map_err(bad)
}

fn bad(bad: BadFrame) -> io::Error {
    invalid(match bad {
        BadFrame::Size(claimed) => {
            format!("invalid frame size of {claimed} bytes: it is using a different protocol")
        }
        BadFrame::Checksum => "a frame was corrupted in transit".into(),
        BadFrame::Kind(kind) => {
            format!("a message of kind {kind}, which this release does not support")
        }
    })
}
