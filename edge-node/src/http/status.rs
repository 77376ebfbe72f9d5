//! Collects the gateway's status, caches it for the console's pages, and samples it every ten
//! seconds for the charts and the history of problems.

pub use crate::status::Status;

use super::{State, ages};
use crate::status::history::{self, Sample};
use crate::status::rates::Rates;
use crate::status::{Kind, Process};
use smol::lock::Semaphore;
use std::cell::{Cell, LazyCell, Ref, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_admin::groups::is_bookmark;
use weir_client::TopicFilter;
use weir_core::node::GroupStatus;

/// Open pages share a snapshot for this long.
const FRESH_FOR: Duration = Duration::from_millis(900);
/// Rates are not computed against a snapshot that is older than this.
const COMPARED_FOR: Duration = Duration::from_secs(60);
/// A status with more partitions, committed offsets and connections than this takes milliseconds to
/// collect, so it is sampled only twice a minute.
const LARGE_ITEMS: usize = 5_000;
const LARGE_TICKS: u64 = 3;
/// The waits for the ends of partitions on other gateways. A client waits for a status.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Each collection holds a whole status while it waits for other gateways and for the card.
const COLLECTIONS_MAX: usize = 4;

/// The most recent snapshot, and the current rates.
pub struct SnapshotCache {
    last: RefCell<Option<Rc<Snapshot>>>,
    is_outdated: Cell<bool>,
    rates: RefCell<Rates>,
    collections: Semaphore,
}

/// The status at one time, with the previous one for computing rates.
pub struct Snapshot {
    pub status: Rc<Status>,
    at: Instant,
    before: Option<(Rc<Status>, Instant)>,
}

impl Snapshot {
    /// Returns a snapshot that is less than a second old. All pages together cause about one
    /// collection per second.
    pub async fn current(state: &State) -> Rc<Snapshot> {
        let last = state.snapshots.last.borrow().clone();
        let last = last.filter(|last| last.at.elapsed() < COMPARED_FOR);
        let is_outdated = state.snapshots.is_outdated.take();
        let fresh = last.as_ref().filter(|last| last.at.elapsed() < FRESH_FOR && !is_outdated);
        if let Some(snapshot) = fresh {
            return snapshot.clone();
        }
        let before = last.map(|last| (last.status.clone(), last.at));
        let status = Rc::new(Status::collect(state).await);
        state.snapshots.rates.borrow_mut().observe(&status, Instant::now());
        let snapshot = Rc::new(Snapshot { status, at: Instant::now(), before });
        *state.snapshots.last.borrow_mut() = Some(snapshot.clone());
        snapshot
    }

    /// The increase of a counter per second; `None` for the first snapshot.
    pub fn rate(&self, counter: impl Fn(&Status) -> f64) -> Option<f64> {
        let (before, at) = self.before.as_ref()?;
        let increase = counter(&self.status) - counter(before);
        Some(increase.max(0.0) / (self.at - *at).as_secs_f64())
    }
}

impl Default for SnapshotCache {
    fn default() -> SnapshotCache {
        let (last, is_outdated, rates) = Default::default();
        SnapshotCache { last, is_outdated, rates, collections: Semaphore::new(COLLECTIONS_MAX) }
    }
}

impl SnapshotCache {
    pub fn rates(&self) -> Ref<'_, Rates> {
        self.rates.borrow()
    }

    /// Forces a new snapshot, so that the next page shows a change that was just made.
    pub fn outdate(&self) {
        self.is_outdated.set(true);
    }

    /// Frees the snapshot once no page is using it.
    pub fn tidy(&self) {
        self.last.borrow_mut().take_if(|last| last.at.elapsed() >= COMPARED_FOR);
    }
}

/// Records the history and the problems forever, and frees the console's unused caches.
pub async fn maintain(state: &State) {
    let mut sampler = Sampler::default();
    loop {
        let tick = state.trends.borrow().tick();
        sampler.sample(state, tick).await;
        state.parts.observer.problem_log().save_if_due().await;
        state.snapshots.tidy();
        state.readings.tidy();
        state.histories.tidy();
        let next = state.trends.borrow().start_of(tick + 1);
        weir_net::runtime::sleep_until(next).await;
    }
}

#[derive(Default)]
struct Sampler {
    /// The next tick at which the whole status is collected.
    due: u64,
    /// The previous tick, and the bytes written until then.
    written: Option<(u64, u64)>,
}

impl Sampler {
    async fn sample(&mut self, state: &State, tick: u64) {
        let log = state.parts.node.query(|node| node.inspect(|it| it.log().stats())).await;
        let written = self.written.replace((tick, log.payload_bytes)).and_then(|(then, bytes)| {
            let seconds = (tick - then) * history::INTERVAL.as_secs();
            (seconds > 0).then(|| log.payload_bytes.saturating_sub(bytes).div_ceil(seconds))
        });
        let mut samples = vec![Sample { kind: Kind::Storage, name: "", value: written }];
        if tick < self.due {
            let mut history = state.trends.borrow_mut();
            history.repeat(tick);
            return history.record(tick, &samples);
        }
        let mut status = collect(state).await;
        state.snapshots.rates.borrow_mut().observe(&status, Instant::now());
        self.due = tick + if is_large(&status) { LARGE_TICKS } else { 1 };
        complete_lags(state, &mut status, SAMPLE_TIMEOUT).await;
        if status.accepts_clients {
            samples.extend(history::backlogs(&status));
        }
        state.trends.borrow_mut().record(tick, &samples);
    }
}

fn is_large(status: &Status) -> bool {
    let partitions: usize = status.node.topics.iter().map(|topic| topic.partitions.len()).sum();
    let offsets: usize = status.node.groups.iter().map(|group| group.offsets.len()).sum();
    partitions + offsets + status.node.connections.len() > LARGE_ITEMS
}

/// Computes the lag on partitions that other gateways hold, or marks it as unknown.
async fn complete_lags(state: &State, status: &mut Status, timeout: Duration) {
    let port = &state.parts.port;
    if !status.accepts_clients {
        ages::forget_lags(&mut status.node);
    } else if !port.is_standalone() {
        ages::fill_in_lags((&state.client, port.node()), &mut status.node, timeout).await;
    }
    let config = state.parts.running.config();
    for group in &mut status.node.groups {
        forget_idle_offsets(group, &config.sinks);
    }
}

/// Marks the lag as unknown for the gateway's own offsets that nothing is meant to advance.
fn forget_idle_offsets(group: &mut GroupStatus, sinks: &[weir_sink::Settings]) {
    let offsets = group.offsets.iter_mut();
    if is_bookmark(&group.id) {
        offsets.for_each(|it| it.lag = -1);
    } else if let Some(name) = group.id.strip_prefix("weir.sink.") {
        // The sink may have been removed, or have been given other topics.
        let patterns = sinks.iter().find(|it| it.name == name).map_or(&[][..], |it| &it.topics);
        let filter = LazyCell::new(|| TopicFilter::new(patterns).unwrap_or_default());
        offsets.filter(|it| it.lag > 0 && !filter.matches(&it.topic)).for_each(|it| it.lag = -1);
    }
}

/// Collects the part of the status that is in memory, and updates the problem log with it.
pub async fn collect(state: &State) -> Status {
    let parts = &state.parts;
    let status = parts.observer.status(&parts.running.config()).await;
    parts.observer.problem_log().observe(&status);
    status
}

impl Status {
    /// Collects the status from the node, MQTT, the mirrors and the kernel.
    pub(super) async fn collect(state: &State) -> Status {
        let _permit = state.snapshots.collections.acquire().await;
        state.parts.bridge.refresh_statistics().await;
        let mut status = collect(state).await;
        status.process = Process::current(status.uptime_seconds);
        complete_lags(state, &mut status, STATUS_TIMEOUT).await;
        status.newest_record_ms = state.ages.update(&state.client, &mut status.node).await;
        status
    }
}
