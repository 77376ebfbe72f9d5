//! Lets the threads of an idle gateway sleep. Many gateways run on solar power.
//!
//! While any thread is in `smol::block_on`, async-io's own thread follows each event with up to ten
//! short sleeps, to see whether that thread takes over (`main_loop` in its `driver.rs`). That saves
//! a thread switch per event under load, but causes two thirds of all wake-ups without load. So a
//! thread is in `smol::block_on` only while it is busy.

use super::{STARTED, now, sleep_until};
use futures_lite::future;
use smol::{Executor, Timer};
use std::pin::{Pin, pin};
use std::sync::Once;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// A thread is busy while it is polled this often within [`WINDOW`].
const BUSY_POLLS: u32 = 200;
const WINDOW: Duration = Duration::from_secs(1);

type Work<'a> = Pin<&'a mut dyn Future<Output = ()>>;

/// Runs the future of a long-lived thread to its end.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut output = None;
    alternate(pin!(async { output = Some(work.await) }));
    output.expect("the work has ended")
}

fn alternate(mut work: Work<'_>) {
    while !future::block_on(while_idle(work.as_mut())) && !smol::block_on(while_busy(work.as_mut()))
    {
    }
}

/// Returns whether the work has ended.
async fn while_idle(mut work: Work<'_>) -> bool {
    let (mut polls, mut since) = (0, Instant::now());
    let poll = |cx: &mut Context<'_>| {
        if since.elapsed() > WINDOW {
            (polls, since) = (0, Instant::now());
        }
        polls += 1;
        if polls > BUSY_POLLS { Poll::Ready(false) } else { work.as_mut().poll(cx).map(|()| true) }
    };
    future::poll_fn(poll).await
}

/// Returns whether the work has ended.
async fn while_busy(mut work: Work<'_>) -> bool {
    let (mut polls, mut window) = (0_u32, Timer::after(WINDOW));
    let poll = |cx: &mut Context<'_>| {
        while Pin::new(&mut window).poll(cx).is_ready() {
            if std::mem::take(&mut polls) < BUSY_POLLS {
                return Poll::Ready(false);
            }
            window.set_after(WINDOW);
        }
        polls = polls.saturating_add(1);
        work.as_mut().poll(cx).map(|()| true)
    };
    future::poll_fn(poll).await
}

/// The executor of background tasks. smol's own would stay in `smol::block_on` forever.
pub(super) fn executor() -> &'static Executor<'static> {
    static EXECUTOR: Executor<'static> = Executor::new();
    static THREAD: Once = Once::new();
    THREAD.call_once(|| {
        let run = || block_on(EXECUTOR.run(future::pending::<()>()));
        let thread = std::thread::Builder::new().name("weir-tasks".into()).spawn(run);
        thread.expect("a process that cannot start a thread cannot work");
    });
    &EXECUTOR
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
        let received: Vec<u32> = block_on(futures_lite::StreamExt::collect(receiver));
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
