//! The MQTT thread's `epoll` reactor: waits for sockets to become ready.
//!
//! Why not `async-io`: its single reactor serves all threads of the process. The thread that waits
//! in it wakes the others for their sockets, and every wait on a socket costs a system call to
//! re-arm it. At 2,000 publishes per second on 50 connections, thread switches took 40 % of the CPU
//! time. Here one thread owns its `epoll`, sockets are registered once, edge-triggered, and only
//! the node's responses come from another thread. One timer of the kernel serves the thread's
//! tasks, and the requests that wait for more messages.

use crate::connection::Connection;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::cell::Cell;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use weir_net::runtime;
use weir_packet::slab::Key;

/// A readiness event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ready {
    /// The timer of [`Reactor::wake_at`] has expired.
    Time,
    Listener(Transport),
    Connection {
        key: Key,
        readable: bool,
        writable: bool,
        /// The peer has closed its side of the connection, so a read will reach the end of the
        /// stream.
        hung_up: bool,
    },
}

/// The transport of MQTT packets. Each has its own listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    WebSocket,
    Tls,
    WebSocketTls,
}

pub(crate) const TRANSPORTS: usize = 4;

impl Transport {
    const ALL: [Transport; TRANSPORTS] =
        [Transport::Tcp, Transport::WebSocket, Transport::Tls, Transport::WebSocketTls];

    pub(crate) fn is_websocket(self) -> bool {
        matches!(self, Transport::WebSocket | Transport::WebSocketTls)
    }

    pub(crate) fn is_encrypted(self) -> bool {
        matches!(self, Transport::Tls | Transport::WebSocketTls)
    }

    /// Whether a client has connected with this transport.
    pub(crate) fn carries(self, client: &Connection) -> bool {
        let socket = client.socket();
        self.is_encrypted() == client.peer().is_encrypted
            && self.is_websocket() == (socket.is_websocket() || socket.awaits_upgrade())
    }
}

#[derive(Debug)]
pub(crate) struct Reactor {
    epoll: OwnedFd,
    alarm: Arc<Alarm>,
    timer: OwnedFd,
    timer_at: Cell<Option<Instant>>,
    /// Time to sleep before the next wait for sockets.
    pause: Cell<Duration>,
}

/// Wakes the MQTT thread from any thread.
#[derive(Debug)]
struct Alarm {
    event: OwnedFd,
    state: AtomicU8,
}

const AWAKE: u8 = 0;
/// The thread is awake, and must poll its tasks once more before it sleeps.
const WOKEN: u8 = 1;
const ASLEEP: u8 = 2;

/// Event tokens that cannot collide with connection keys, whose indexes are far smaller.
const ALARM: u64 = u64::MAX;
const TIMER: u64 = u64::MAX - 1;
/// The first listener token. The others follow in the order of [`Transport::ALL`].
const LISTENERS: u64 = TIMER - TRANSPORTS as u64;

/// An eventfd expects native byte order.
#[allow(clippy::host_endian_bytes)]
const ONE: [u8; 8] = 1u64.to_ne_bytes();

impl Wake for Alarm {
    fn wake(self: Arc<Alarm>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Alarm>) {
        if self.state.swap(WOKEN, SeqCst) == ASLEEP {
            // Each write triggers an edge, so the counter need not be read. It would take centuries
            // to overflow.
            let _ = rustix::io::write(&self.event, &ONE);
        }
    }
}

impl Reactor {
    pub fn new() -> io::Result<Reactor> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &event, EventData::new_u64(ALARM), EventFlags::IN | EventFlags::ET)?;
        let alarm = Arc::new(Alarm { event, state: AtomicU8::new(AWAKE) });
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        epoll::add(&epoll, &timer, EventData::new_u64(TIMER), EventFlags::IN | EventFlags::ET)?;
        Ok(Reactor { epoll, alarm, timer, timer_at: Cell::new(None), pause: Cell::default() })
    }

    /// Reports [`Ready::Time`] at `at`, unless the timer is already set to an earlier time.
    pub fn wake_at(&self, at: Instant) {
        if self.timer_at.get().is_some_and(|set| set <= at) {
            return;
        }
        #[cfg(test)]
        if runtime::simulated::now().is_some() {
            return self.timer_at.set(Some(at));
        }
        // A value of 0 would disarm the timer.
        let left = at.saturating_duration_since(runtime::now()).max(Duration::from_nanos(1));
        let Ok(it_value) = Timespec::try_from(left) else { return };
        let it_interval = Timespec::default();
        let timer = Itimerspec { it_interval, it_value };
        match timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &timer) {
            Ok(_) => self.timer_at.set(Some(at)),
            Err(error) => log::error!("mqtt: setting a timer: {error}"),
        }
    }

    /// Ignores events for this long once the tasks are idle, so that they share one wake-up.
    pub fn pause_when_idle(&self, pause: Duration) {
        self.pause.set(pause);
    }

    /// The time set by [`Reactor::wake_at`]. In a simulation no kernel timer is set.
    #[cfg(test)]
    pub fn timer_at(&self) -> &Cell<Option<Instant>> {
        &self.timer_at
    }

    /// Reports each time a socket becomes readable or writable, until it is closed.
    pub fn add_connection(&self, socket: impl AsFd, key: Key) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(key.to_bits()), flags)?)
    }

    pub fn add_listener(&self, socket: impl AsFd, transport: Transport) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::ET;
        let data = LISTENERS + transport as u64;
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(data), flags)?)
    }

    /// Runs a future to completion, passing readiness events to `ready`.
    pub fn block_on<T>(&self, future: impl Future<Output = T>, mut ready: impl FnMut(Ready)) -> T {
        let waker = Waker::from(self.alarm.clone());
        let mut context = Context::from_waker(&waker);
        let mut future = pin!(future);
        let mut events = Vec::with_capacity(128);
        let timers = runtime::Timers::of_this_thread();
        loop {
            self.alarm.state.store(AWAKE, SeqCst);
            if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
                return value;
            }
            timers.fire().into_iter().for_each(|next| self.wake_at(next));
            if self.alarm.state.load(SeqCst) == AWAKE {
                std::thread::sleep(self.pause.take());
            }
            let sleeps = self.alarm.state.compare_exchange(AWAKE, ASLEEP, SeqCst, SeqCst);
            let no_wait = Timespec::default();
            let timeout = if sleeps.is_ok() { None } else { Some(&no_wait) };
            events.clear();
            if let Err(error) = epoll::wait(&self.epoll, spare_capacity(&mut events), timeout)
                && error != rustix::io::Errno::INTR
            {
                log::error!("mqtt: waiting for sockets: {error}");
                std::thread::sleep(Duration::from_millis(10));
            }
            // The events wake tasks of this thread, which needs no eventfd write now that it is
            // awake.
            self.alarm.state.store(AWAKE, SeqCst);
            for event in &events {
                self.dispatch(event, &mut ready);
            }
        }
    }

    fn dispatch(&self, event: &epoll::Event, ready: &mut impl FnMut(Ready)) {
        let flags = event.flags;
        match event.data.u64() {
            ALARM => {}
            TIMER => {
                self.timer_at.set(None);
                ready(Ready::Time);
            }
            data @ LISTENERS.. => {
                ready(Ready::Listener(Transport::ALL[(data - LISTENERS) as usize]));
            }
            bits => ready(Ready::Connection {
                key: Key::from_bits(bits),
                readable: flags.intersects(
                    EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR,
                ),
                writable: flags.intersects(EventFlags::OUT | EventFlags::HUP | EventFlags::ERR),
                hung_up: flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_future_is_woken_from_another_thread() {
        let reactor = Reactor::new().expect("a reactor");
        let (sender, receiver) = async_channel::bounded(1);
        let thread = std::thread::spawn(move || {
            for number in 0..1_000 {
                sender.send_blocking(number).expect("the receiver is there");
            }
        });
        let mut got = Vec::new();
        reactor.block_on(
            async {
                while let Ok(number) = receiver.recv().await {
                    got.push(number);
                }
            },
            |_| {},
        );
        assert_eq!(got, (0..1_000).collect::<Vec<_>>());
        thread.join().expect("the thread ends");
    }

    #[test]
    fn the_earliest_timer_fires_first() {
        let reactor = Reactor::new().expect("a reactor");
        let (dispatch, waker) = (Cell::new(0), std::cell::RefCell::new(None::<Waker>));
        let begin = Instant::now();
        let ms = Duration::from_millis;
        reactor.wake_at(begin + ms(10_000));
        reactor.wake_at(begin + ms(3));
        reactor.wake_at(begin + ms(5_000));
        let future = std::future::poll_fn(|cx| match dispatch.get() {
            0 => {
                *waker.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        });
        reactor.block_on(future, |ready| {
            assert_eq!(ready, Ready::Time);
            dispatch.set(dispatch.get() + 1);
            waker.borrow_mut().take().into_iter().for_each(Waker::wake);
        });
        assert!((3..5_000).contains(&begin.elapsed().as_millis()));
    }
}
