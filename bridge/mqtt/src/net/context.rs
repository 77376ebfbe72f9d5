//! The state that the hub's tasks share: the hub, a Kafka client and the executor.

use crate::clock::Clock;
use crate::cut::Offsets;
use crate::cut::tasks::local_store::LocalStore;
use crate::delivery::LOG;
use crate::hub::Hub;
use async_channel::{Receiver, Sender};
use smol::{LocalExecutor, Task};
use std::cell::{Cell, RefCell, RefMut};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};
use weir_client::{Client, Error, FetchFrom, FetchLimits, LATEST, OwnedRecord, RecordCursor};
use weir_client::{Fetched, SiteView, Topic};
use weir_net::runtime::{self, Signal};

/// Initial and maximum interval at which [`Context::until`] checks its condition.
const CHECK_EVERY: Duration = Duration::from_millis(2);
const CHECK_EVERY_MAX: Duration = Duration::from_millis(100);

/// Delay before a failed request is retried.
const PAUSE: Duration = Duration::from_millis(100);

/// Another thread's request for the status, or to inspect and manage clients.
pub(crate) type Query = Box<dyn FnOnce(&Rc<Context>) + Send>;

pub(crate) struct Context {
    hub: RefCell<Hub>,
    client: Client,
    store: LocalStore,
    /// The last entries that were read from the site's delivery log. A cut can begin before this
    /// gateway's replica has them.
    last_entries: RefCell<Option<Fetched>>,
    /// Counts the times that the gateway has left or joined its site, each of which ends the tasks
    /// of an era.
    era: Cell<u64>,
    era_tasks: RefCell<Vec<Task<()>>>,
    /// Its tasks hold this context, so they end when the executor is dropped.
    executor: Weak<LocalExecutor<'static>>,
    changed: Signal,
    /// A channel that the next reload closes, which wakes any number of tasks.
    reload: RefCell<(Sender<()>, Receiver<()>)>,
    pub wakeups: Wakeups,
}

/// The signals by which tasks that wait for work are woken.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// The feeds, to store their positions now.
    pub positions: Signal,
    /// The feeds, to list their topics now.
    pub feeds: Signal,
    /// The task that serves the journal of commands.
    pub journal: Signal,
    /// The task that deletes expired retained messages.
    pub expiry: Signal,
}

impl Context {
    pub fn new(
        hub: Hub,
        client: Client,
        store: LocalStore,
        executor: Weak<LocalExecutor<'static>>,
    ) -> Rc<Context> {
        Rc::new(Context {
            hub: RefCell::new(hub),
            client,
            store,
            last_entries: RefCell::default(),
            era: Cell::new(0),
            era_tasks: RefCell::default(),
            executor,
            changed: Signal::default(),
            reload: RefCell::new(async_channel::bounded(1)),
            wakeups: Wakeups::default(),
        })
    }

    /// Borrows the hub to change it. It is flushed as soon as the calling task yields.
    pub fn hub(&self) -> RefMut<'_, Hub> {
        self.changed.notify();
        self.hub_now()
    }

    /// Borrows the hub and tells it the time, for a caller that flushes it or changes nothing.
    pub fn hub_now(&self) -> RefMut<'_, Hub> {
        RefMut::map(self.hub.borrow_mut(), |hub| hub.at(clock()))
    }

    /// Schedules a flush, after a change through [`Context::peek`].
    pub fn wake(&self) {
        self.changed.notify();
    }

    /// Borrows the hub without scheduling a flush, for a call that does not depend on the time.
    pub fn peek(&self) -> RefMut<'_, Hub> {
        self.hub.borrow_mut()
    }

    /// The site's time, by which messages are dated and expire. This gateway's clock may be wrong.
    pub fn site_ms(&self) -> i64 {
        self.peek().mode().clock(clock()).wall_ms
    }

    /// Returns when a task has changed the hub.
    pub async fn changed(&self) {
        self.changed.wait().await;
    }

    /// Wakes the tasks that depend on the settings.
    pub fn announce_reload(&self) {
        self.reload.replace(async_channel::bounded(1));
        self.wakeups.feeds.notify();
        self.wakeups.journal.notify();
    }

    /// Returns when the hub has new settings.
    pub async fn next_reload(&self) {
        let receiver = self.reload.borrow().1.clone();
        let _ = receiver.recv().await;
    }

    pub fn site(&self) -> SiteView {
        self.store.0.site()
    }

    /// Returns the shared client, for requests that do not block at the broker.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates a client with its own connections, for requests that block at the broker.
    pub fn new_client(&self) -> Client {
        Client::new(self.client.settings().clone())
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.task(task).into_iter().for_each(Task::detach);
    }

    /// Spawns a task that ends when it is dropped. Returns `None` if the thread is ending.
    pub fn task(&self, task: impl Future<Output = ()> + 'static) -> Option<Task<()>> {
        self.executor.upgrade().map(|executor| runtime::spawn_local(&executor, task))
    }

    /// Spawns a task that ends when the gateway leaves or joins its site.
    pub fn spawn_in_era(&self, task: impl Future<Output = ()> + 'static) {
        let mut tasks = self.era_tasks.borrow_mut();
        tasks.retain(|task| !task.is_finished());
        tasks.extend(self.task(task));
    }

    pub fn era(&self) -> u64 {
        self.era.get()
    }

    /// Cancels the tasks of the current era, and closes their connections.
    pub fn next_era(&self) {
        self.era.set(self.era.get() + 1);
        drop(self.era_tasks.take());
        self.client.reset();
        self.changed.notify();
    }

    pub fn store(&self) -> &LocalStore {
        &self.store
    }

    /// See [`crate::mode::Mode::local_starts`].
    pub fn local_starts(&self) -> Option<Offsets> {
        self.peek().mode().local_starts()
    }

    /// Fetches from a partition's leader, or during a cut from this gateway's own log.
    pub async fn fetch(&self, from: FetchFrom, max_bytes: i32) -> Result<RecordCursor, Error> {
        let Some(starts) = self.local_starts() else {
            return fetch_one(&self.client, from, Duration::ZERO, max_bytes).await;
        };
        let (offset, is_before_cut) = (from.offset, from.topic == LOG && from.offset < starts.log);
        let mut fetched = self.store.read_topic(starts, from, max_bytes).await?;
        if is_before_cut
            && fetched.records.is_empty()
            && let Some(last) = &*self.last_entries.borrow()
            && last.headers().any(|batch| (offset..starts.log).contains(&batch.last_offset().0))
        {
            let log_start_offset = last.headers().next().map_or(0, |batch| batch.base_offset.0);
            fetched = Fetched { log_start_offset, ..last.clone() };
        }
        Ok(RecordCursor::new(fetched, offset))
    }

    pub fn keep_entries(&self, fetched: &Fetched) {
        if !fetched.records.is_empty() {
            self.last_entries.replace(Some(fetched.clone()));
        }
    }

    /// Reads a partition from an offset to its end, in the same way. Returns that end.
    pub async fn read_to_end(
        &self,
        (topic, partition): (&str, i32),
        offset: i64,
        mut apply: impl FnMut(OwnedRecord),
    ) -> Result<i64, Error> {
        let Some(starts) = self.local_starts() else {
            return self.client.read_to_end(topic, partition, Some(offset), apply).await;
        };
        self.store.read_to_end(starts, FetchFrom::new(topic, partition, offset), &mut apply).await
    }

    pub async fn until(&self, condition: &dyn Fn(&mut Hub) -> bool) {
        let mut pause = CHECK_EVERY;
        while !condition(&mut self.peek()) {
            runtime::sleep(pause).await;
            pause = (pause + pause / 4).min(CHECK_EVERY_MAX);
        }
    }

    /// Waits until the session records that were written so far are durable.
    pub async fn sessions_stored(&self) {
        let partition = self.peek().ingest().sessions();
        let pushed = self.peek().ingest().pushed(partition);
        if self.peek().ingest().has_pending(partition) {
            self.hub().ingest().hurry_unnamed();
        }
        self.until(&|hub| hub.ingest().done(partition) >= pushed).await;
    }

    /// Waits until all gateways log the filters that this one has announced, and it has read the
    /// delivery log up to that point.
    pub async fn sync(&self) {
        let number = self.hub().delivery().syncs().request();
        self.until(&|hub| hub.delivery().is_synced(number)).await;
    }
}

/// Fetches from one partition. The only error code in a response is `OFFSET_OUT_OF_RANGE`.
pub(crate) async fn fetch_one(
    client: &Client,
    from: FetchFrom,
    max_wait: Duration,
    max_bytes: i32,
) -> Result<RecordCursor, Error> {
    let min_bytes = i32::from(!max_wait.is_zero());
    let limits = FetchLimits { max_wait, min_bytes, max_bytes, partition_max_bytes: max_bytes };
    let what = || format!("reading {}-{} at {}", from.topic, from.partition, from.offset);
    RecordCursor::checked(RecordCursor::fetch(client, from.clone(), limits).await?, what)
}

/// Lists the cluster's topics, retrying forever.
pub(crate) async fn all_topics(client: &Client) -> Vec<Topic> {
    loop {
        match client.cluster(None).await {
            Ok(cluster) => return cluster.topics,
            Err(error) => log::debug!("mqtt: {error}"),
        }
        runtime::sleep(PAUSE).await;
    }
}

/// Returns the end offset of a partition's committed records, if its leader responds in time.
pub(crate) async fn end_of(
    context: &Context,
    partition: (&str, i32),
    deadline: Instant,
) -> Option<i64> {
    loop {
        match context.client().offset_at(partition.0, partition.1, LATEST).await {
            Ok(end) => return Some(end.max(0)),
            Err(error) if runtime::now() > deadline || !error.is_retriable() => {
                log::warn!("mqtt: {error}: subscribers may miss messages or receive them twice");
                return None;
            }
            Err(_) => runtime::sleep(PAUSE).await,
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The time by which the wall clock of the simulated gateway that is running is ahead.
    pub(crate) static CLOCK_OFFSET_MS: Cell<i64> = const { Cell::new(0) };
}

/// Reads the monotonic clock and the wall clock.
pub(crate) fn clock() -> Clock {
    let wall_ms = runtime::wall_ms();
    #[cfg(test)]
    let wall_ms = wall_ms + CLOCK_OFFSET_MS.get();
    Clock::new(runtime::now(), wall_ms)
}
