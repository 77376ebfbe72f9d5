//! Simulated time for one test thread. It advances only when the test advances it.

use async_channel::{Receiver, Sender};
use smol::Executor;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::TcpStream;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use weir_protocol::rng::Rng;

/// The wall clock at the start of a simulation: January 2026.
const WALL_START_MS: i64 = 1_767_225_600_000;

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
}

struct State {
    start: Instant,
    now: Instant,
    /// By deadline and order of creation.
    timers: BTreeMap<(Instant, u64), Waker>,
    timers_count: u64,
    rng: Rng,
    executor: Rc<Executor<'static>>,
    /// Sockets for the connections that a gateway opens to other brokers.
    sockets: (Sender<TcpStream>, Receiver<TcpStream>),
    /// Number of [`Simulation`] values on this thread.
    users: usize,
}

/// Keeps the thread in simulated time. Several of them share one clock.
pub struct Simulation {
    executor: Rc<Executor<'static>>,
}

impl Simulation {
    pub fn start() -> Simulation {
        STATE.with_borrow_mut(|state| {
            let state = state.get_or_insert_with(|| {
                let start = Instant::now();
                State {
                    start,
                    now: start,
                    timers: BTreeMap::new(),
                    timers_count: 0,
                    rng: Rng::new(0),
                    executor: Rc::default(),
                    sockets: async_channel::unbounded(),
                    users: 0,
                }
            });
            state.users += 1;
            Simulation { executor: state.executor.clone() }
        })
    }

    /// Polls background tasks until all of them wait. Returns whether any was polled.
    pub fn run_tasks(&self) -> bool {
        let mut has_run = false;
        while self.executor.try_tick() {
            has_run = true;
        }
        has_run
    }

    /// Gives the next call of [`connect`] its socket.
    pub fn offer(&self, socket: TcpStream) {
        with(|state| state.sockets.0.try_send(socket).is_ok());
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        with(|state| Some(state.timers.first_key_value()?.0.0)).flatten()
    }

    /// Advances the clocks and wakes the timers that are due.
    pub fn advance_to(&self, now: Instant) {
        let due = with(|state| {
            state.now = state.now.max(now);
            let later = state.timers.split_off(&(state.now + Duration::from_nanos(1), 0));
            std::mem::replace(&mut state.timers, later)
        });
        due.into_iter().flat_map(BTreeMap::into_values).for_each(Waker::wake);
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        // Dropping a task drops its timers, which borrow the state again.
        let state = STATE.with_borrow_mut(|state| {
            state.take_if(|state| {
                state.users -= 1;
                state.users == 0
            })
        });
        drop(state);
    }
}

/// A timer in simulated time.
pub(super) struct Sleep {
    key: (Instant, u64),
}

impl Sleep {
    pub fn until(deadline: Instant) -> Sleep {
        let number = with(|state| {
            state.timers_count += 1;
            state.timers_count
        });
        Sleep { key: (deadline, number.unwrap_or_default()) }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if now().is_some_and(|now| now >= self.key.0) {
            return Poll::Ready(());
        }
        drop(with(|state| state.timers.insert(self.key, context.waker().clone())));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        drop(with(|state| state.timers.remove(&self.key)));
    }
}

/// Returns the simulated time. Like the functions below, returns `None` outside a simulation.
pub fn now() -> Option<Instant> {
    with(|state| state.now)
}

pub(super) fn wall_ms() -> Option<i64> {
    with(|state| WALL_START_MS + (state.now - state.start).as_millis() as i64)
}

pub(super) fn random() -> Option<u64> {
    with(|state| state.rng.below(u64::MAX))
}

/// Waits until the test offers a socket. A simulated gateway never opens one itself.
pub async fn connect() -> Option<TcpStream> {
    with(|state| state.sockets.1.clone())?.recv().await.ok()
}

pub(super) fn executor() -> Option<Rc<Executor<'static>>> {
    with(|state| state.executor.clone())
}

fn with<T>(action: impl FnOnce(&mut State) -> T) -> Option<T> {
    STATE.try_with(|state| state.borrow_mut().as_mut().map(action)).ok().flatten()
}
