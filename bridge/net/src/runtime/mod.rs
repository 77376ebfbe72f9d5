//! The clocks, timers, tasks and outgoing sockets of the Kafka client and the MQTT broker.
//!
//! These are the system's clocks, each thread's timers and smol's executor. They are behind this
//! module so that simulations can run the same code on one thread and in simulated time.

pub mod meter;
pub mod receive_buffers;
mod rest;
mod signal;
#[cfg(feature = "testing")]
pub mod simulated;
pub mod socket;
pub mod tcp;
mod tcp_info;
mod timers;
pub mod tunnel;
mod unsent;

pub use rest::{block_on, next_tick, tick, with_nearby_tasks};
pub use signal::Signal;
pub use timers::{Timer, Timers};
pub use unsent::limit_unsent;

use smol::{LocalExecutor, Task};
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A future whose type is erased. Every crate that awaits an `async fn` compiles its own copy of
/// it, so large ones return this instead.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A [`Boxed`] future that must stay on its thread.
pub type LocalBoxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Reads the monotonic clock.
pub fn now() -> Instant {
    #[cfg(feature = "testing")]
    if let Some(now) = simulated::now() {
        return now;
    }
    Instant::now()
}

/// Returns the time that has passed since `start`.
pub fn elapsed(start: Instant) -> Duration {
    now().saturating_duration_since(start)
}

/// The site's time minus the time since [`STARTED`], while [`wall_ms`] follows it. Otherwise 0.
static SITE_ORIGIN_MS: AtomicI64 = AtomicI64::new(0);
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Reads the time, in milliseconds since 1970. A gateway whose clock disagrees with its site's uses
/// the latter, because queries and merges compare the timestamps of different gateways.
pub fn wall_ms() -> i64 {
    match SITE_ORIGIN_MS.load(Ordering::Relaxed) {
        0 => system_ms(),
        origin_ms => origin_ms + STARTED.elapsed().as_millis() as i64,
    }
}

/// Makes [`wall_ms`] run on from the site's time, or else return to the system's clock.
pub fn follow_site(site_ms: Option<i64>) {
    let origin_ms = site_ms.map_or(0, |it| it - STARTED.elapsed().as_millis() as i64);
    SITE_ORIGIN_MS.store(origin_ms, Ordering::Relaxed);
}

/// Reads the system's clock, in milliseconds since 1970.
pub fn system_ms() -> i64 {
    #[cfg(feature = "testing")]
    if let Some(wall_ms) = simulated::wall_ms() {
        return wall_ms;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

/// Returns a random number that is not a secret. It differs between two copies of a card, even if
/// their clocks agree.
pub fn random() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(number) = simulated::random() {
        return number;
    }
    RandomState::new().hash_one(SystemTime::now())
}

pub async fn sleep(duration: Duration) {
    match now().checked_add(duration) {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

pub async fn sleep_until(deadline: Instant) {
    #[cfg(feature = "testing")]
    if simulated::now().is_some() {
        return simulated::Sleep::until(deadline).await;
    }
    Timer::at(deadline).await;
}

/// Returns the result of `work`, or `None` if it takes longer than `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(limit).await;
        None
    };
    futures_lite::future::or(async { Some(work.await) }, late).await
}

/// Runs a task in the background until its handle is dropped.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> Task<T> {
    spawn_boxed(Box::pin(task))
}

/// Like [`spawn`], for a task that only passes messages on for the current thread. If that thread
/// runs such tasks [itself](with_nearby_tasks), each message saves a thread switch.
pub fn spawn_nearby(task: impl Future<Output = ()> + Send + 'static) -> Task<()> {
    let task: Boxed<'static, ()> = Box::pin(task);
    match rest::nearby() {
        Some(executor) => executor.spawn(task),
        None => spawn_boxed(task),
    }
}

/// An executor generates 5 kB of code for each type of future, so it is given only boxed ones.
fn spawn_boxed<T: Send + 'static>(task: Boxed<'static, T>) -> Task<T> {
    #[cfg(feature = "testing")]
    if let Some(executor) = simulated::executor() {
        return executor.spawn(task);
    }
    rest::executor().spawn(task)
}

/// Like [`spawn`], on the executor of the current thread.
pub fn spawn_local<'a>(
    executor: &LocalExecutor<'a>,
    task: impl Future<Output = ()> + 'a,
) -> Task<()> {
    spawn_local_boxed(executor, Box::pin(task))
}

fn spawn_local_boxed<'a>(executor: &LocalExecutor<'a>, task: LocalBoxed<'a, ()>) -> Task<()> {
    executor.spawn(task)
}

/// Runs slow, blocking work on another thread.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    #[cfg(feature = "testing")]
    if simulated::now().is_some() {
        return work();
    }
    blocking::unblock(Box::new(work) as Box<dyn FnOnce() -> T + Send>).await
}

/// Locks a value that a panic cannot leave half changed.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
