//! Lets the threads of an idle gateway sleep. Many gateways run on solar power.
//!
//! While any thread is in `smol::block_on`, async-io's own thread follows each event with up to ten
//! short sleeps, to see whether that thread takes over (`main_loop` in its `driver.rs`). That saves
//! a thread switch per event under load, but causes two thirds of all wake-ups without load. So a
//! thread is in `smol::block_on` only while it is busy.

use super::{STARTED, Timers, now, sleep_until};
use futures_lite::future;
use smol::{Executor, Timer};
use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// A thread is busy while it is polled this often within [`WINDOW`].
const BUSY_POLLS: u32 = 200;
const WINDOW: Duration = Duration::from_secs(1);

thread_local! {
    static NEARBY: RefCell<Weak<Executor<'static>>> = const { RefCell::new(Weak::new()) };
}

type Work<'a> = Pin<&'a mut dyn Future<Output = ()>>;

/// Runs the future of a long-lived thread to its end.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let (mut output, mut work) = (None, Box::pin(work));
    alternate(pin!(future::poll_fn(|cx| work.as_mut().poll(cx).map(|it| output = Some(it)))));
    output.expect("the work has ended")
}

fn alternate(mut work: Work<'_>) {
    let timers = Timers::of_this_thread();
    while !while_idle(work.as_mut(), &timers) && !smol::block_on(while_busy(work.as_mut(), &timers))
    {
    }
}

/// Remembers a wake-up itself, because blocking code in a task can consume the thread's token.
struct Sleeper {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Wake for Sleeper {
    fn wake(self: Arc<Sleeper>) {
        self.is_woken.store(true, SeqCst);
        self.thread.unpark();
    }
}

/// Returns whether the work has ended.
fn while_idle(mut work: Work<'_>, timers: &Timers) -> bool {
    let sleeper = Arc::new(Sleeper { thread: thread::current(), is_woken: false.into() });
    let waker = Waker::from(sleeper.clone());
    let (mut polls, mut since) = (0, Instant::now());
    while polls < BUSY_POLLS {
        if work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return true;
        }
        loop {
            let next = timers.fire();
            match next {
                _ if sleeper.is_woken.swap(false, SeqCst) => break,
                Some(at) => thread::park_timeout(at.saturating_duration_since(Instant::now())),
                None => thread::park(),
            }
        }
        if since.elapsed() > WINDOW {
            (polls, since) = (0, Instant::now());
        }
        polls += 1;
    }
    false
}

/// Returns whether the work has ended.
async fn while_busy(mut work: Work<'_>, timers: &Timers) -> bool {
    let (mut polls, mut window_end) = (0_u32, Instant::now() + WINDOW);
    let (mut alarm, mut alarm_at) = (Timer::at(window_end), window_end);
    let poll = |cx: &mut Context<'_>| {
        polls = polls.saturating_add(1);
        if work.as_mut().poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        loop {
            let now = Instant::now();
            if now >= window_end {
                if std::mem::take(&mut polls) < BUSY_POLLS {
                    return Poll::Ready(false);
                }
                window_end = now + WINDOW;
            }
            let next = timers.fire().map_or(window_end, |at| at.min(window_end));
            // Setting the alarm wakes async-io's thread, so one that is too early is left alone.
            if next < alarm_at || alarm_at <= now {
                alarm_at = next;
                alarm.set_at(next);
            }
            if Pin::new(&mut alarm).poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    };
    future::poll_fn(poll).await
}

/// The executor of background tasks. smol's own would stay in `smol::block_on` forever.
pub(super) fn executor() -> &'static Executor<'static> {
    static EXECUTOR: Executor<'static> = Executor::new();
    static THREAD: Once = Once::new();
    THREAD.call_once(|| {
        let run = || block_on(EXECUTOR.run(future::pending::<()>()));
        let thread = thread::Builder::new().name("weir-tasks".into()).spawn(run);
        thread.expect("a process that cannot start a thread cannot work");
    });
    &EXECUTOR
}

/// Calls `run` with an executor, which it must run. That gets the tasks that [`spawn_nearby`] is
/// given on this thread meanwhile.
///
/// [`spawn_nearby`]: super::spawn_nearby
pub fn with_nearby_tasks<T>(run: impl FnOnce(&Executor<'static>) -> T) -> T {
    let executor = Rc::new(Executor::new());
    NEARBY.set(Rc::downgrade(&executor));
    run(&executor)
}

pub(super) fn nearby() -> Option<Rc<Executor<'static>>> {
    NEARBY.with_borrow(Weak::upgrade)
}

/// Returns the next multiple of `period` since the start of the process. Periodic work that waits
/// for it shares its wake-ups.
pub fn next_tick(period: Duration) -> Instant {
    #[cfg(feature = "testing")]
    if let Some(now) = super::simulated::now() {
        return now + period;
    }
    let (started, now) = (*STARTED, now());
    let past = now.duration_since(started).as_nanos().checked_rem(period.as_nanos());
    now + period - Duration::from_nanos(past.unwrap_or(0) as u64)
}

/// Sleeps until the [`next_tick`], which is at most `period` away.
pub async fn tick(period: Duration) {
    sleep_until(next_tick(period)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_wake_up_is_lost_when_a_thread_gets_busy_or_idle() {
        let (sender, receiver) = async_channel::bounded(1);
        let sending = std::thread::spawn(move || {
            for number in 0..2_000 {
                if number == 1_000 {
                    std::thread::sleep(WINDOW * 5 / 2);
                }
                sender.send_blocking(number).expect("the receiver is there");
            }
        });
        let receive = async {
            let mut received = Vec::new();
            while let Ok(number) = receiver.recv().await {
                received.push(number);
                crate::runtime::sleep(Duration::from_micros(100)).await;
            }
            received
        };
        let received: Vec<u32> = block_on(receive);
        assert_eq!(received, (0..2_000).collect::<Vec<_>>());
        sending.join().expect("the thread ends");
    }

    #[test]
    fn ticks_are_multiples_of_their_period() {
        for period in [Duration::from_millis(500), Duration::from_secs(2)] {
            let (before, tick) = (Instant::now(), next_tick(period));
            assert!(tick > before && tick <= Instant::now() + period);
            assert_eq!(tick.duration_since(*STARTED).as_nanos() % period.as_nanos(), 0);
        }
    }
}
