//! An upward route: runs one session after another, and waits in between.
//!
//! ```text
//! state         event                              next
//! any           the source's topics are known      connecting, or paused as it was before
//! connecting    positions are read back            streaming
//! streaming     paused                             paused
//! any           the target fails                   backing off, longer if it rejects the login
//! any           the source fails                   connecting
//! backing off   the backoff ends, or resumed       connecting
//! paused        resumed                            connecting
//! any           a monthly budget is used up        over budget
//! over budget   a new month starts                 connecting
//! connecting    another gateway is the first       standby
//! standby       this gateway is the first          streaming
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_lite::FutureExt;
use weir_client::{
    Client, Cluster, CoverageLookup, EARLIEST, Error, ErrorKind, LATEST, StartAt, Topic,
    TopicFilter,
};
use weir_protocol::error::ErrorCode;

use crate::backlog::{Backlog, offsets, wanted};
use crate::backoff::Backoff;
use crate::ended::Ended;
use crate::link::Link;
use crate::progress::{Key, Lane};
use crate::reader::Load;
use crate::rebatch::Refused;
use crate::session::{Session, next_load_bytes};
use crate::settings::{Route, TRANSACTION_BYTES_MIN};
use crate::status::{RouteHandle, State};
use crate::store::{PartitionProgress, RouteStore, TopicRecord};
use crate::turns::Turns;
use crate::usage::Account;
use crate::writer::Writer;
use crate::{Shared, Stopping, login, target};

/// Retry delays for the source. They are short because the source is this gateway or close to it.
const SOURCE_WAIT: Duration = Duration::from_millis(200);
const SOURCE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Interval at which a standby gateway checks whether it has become the first of its site.
const STANDBY_WAIT: Duration = Duration::from_secs(1);

/// Interval at which a paused route checks whether it was resumed through another gateway.
const PAUSED_WAIT: Duration = Duration::from_secs(10);

/// Failed reads of the route's saved state after which the route continues without it.
const STORE_ATTEMPTS: u32 = 6;

/// Time after startup for which a route waits for partitions that have no leader.
const LEADERS_WITHIN: Duration = Duration::from_secs(30);

/// Size of the first batch set. It is small because the link's speed is still unknown.
const FIRST_LOAD_BYTES: usize = 64 << 10;

/// Minimum period over which rates are averaged.
const RATE_WINDOW: Duration = Duration::from_secs(2);

pub(super) struct Running {
    pub settings: Route,
    pub filter: TopicFilter,
    pub source: Client,
    pub target: Client,
    pub store: RouteStore,
    backlog: Rc<Backlog>,
    pub handle: RouteHandle,
    pub account: Account,
    pub turns: Turns,
    pub turn: usize,
    pub stopping: Stopping,
    pub coverages: fn() -> Box<dyn CoverageLookup>,
    /// Size limit of the next batch set, which follows the speed of the link.
    pub load_bytes: usize,
    pub link: Link,
    pub refused: BTreeMap<(Lane, Key), Refused>,
    /// The source's cluster id.
    pub cluster: String,
    /// Whether the records from before a restore have been sent, as far as the target accepts them.
    pub is_drained: bool,
    /// Whether no earlier release has run this route.
    pub is_new: bool,
    /// The token that marks this process's positions on the target, once it is saved.
    pub token: Option<u64>,
    /// The site's name in the identity of a route that has not saved a token yet.
    pub proposed_site: Option<String>,
    /// Whether the source has responded since it last failed.
    source_seen: bool,
    store_failures: u32,
    started: Instant,
    backoff: Backoff,
    login_backoff: Backoff,
    measured: (Instant, u64, u64),
}

impl Running {
    pub fn new(settings: Route, filter: TopicFilter, source: Client, shared: Shared) -> Running {
        let Shared { store, backlog, handle, account, turns, stopping, coverages } = shared;
        let seed = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |t| t.as_nanos() as u64);
        let turn = turns.register(settings.priority);
        Running {
            filter,
            source,
            store,
            backlog: Rc::new(backlog),
            handle,
            turns,
            turn,
            stopping,
            coverages,
            target: target::client(&settings, account.meter()),
            account,
            load_bytes: FIRST_LOAD_BYTES.min(settings.transaction_bytes),
            link: Link::new(&settings),
            refused: BTreeMap::new(),
            cluster: String::new(),
            is_drained: false,
            is_new: false,
            token: None,
            proposed_site: settings.site.clone(),
            source_seen: false,
            store_failures: 0,
            started: Instant::now(),
            backoff: Backoff::new(seed),
            login_backoff: Backoff::slow(seed),
            measured: (Instant::now(), 0, 0),
            settings,
        }
    }

    /// Runs the route forever. Cancel safe, because the target's committed positions are
    /// authoritative.
    pub async fn run(mut self) {
        let backlog = self.backlog.clone();
        let sessions = async {
            loop {
                let ended = match self.open().await {
                    Ok(()) if self.handle.paused() => Ended::Paused,
                    Ok(()) => self.session().await,
                    Err(ended) => ended,
                };
                self.ended(ended).await;
            }
        };
        sessions.or(backlog.watch()).await;
    }

    async fn session(&mut self) -> Ended {
        // The route may have been resumed while its pause was being saved.
        if let Some(paused) = self.handle.asked() {
            self.save_paused(paused).await;
        }
        let account = self.account.clone();
        let session = async {
            self.handle.update(|status| status.state = State::Connecting);
            match Session::start(self).await {
                Ok(mut session) => session.run().await,
                Err(ended) => ended,
            }
        };
        let ended = account.run(session).await.unwrap_or(Ended::OverBudget);
        self.turns.set_waiting(self.turn, false);
        self.target.reset();
        if self.store.has_unsaved() {
            self.save().await;
        }
        ended
    }

    async fn ended(&mut self, ended: Ended) {
        match ended {
            Ended::Again => {}
            Ended::OverBudget => self.account.wait().await,
            Ended::Paused => {
                self.handle.update(|status| status.state = State::Paused);
                let timer = async {
                    smol::Timer::after(PAUSED_WAIT).await;
                };
                timer.or(self.handle.woken()).await;
            }
            Ended::NotFirst => {
                if self.handle.is_ours() {
                    self.handle.set_ours(false);
                    self.store.clear();
                }
                self.handle.update(|status| {
                    status.state = State::Standby;
                    // Only the gateway that runs the route reports its backlog.
                    status.partitions.clear();
                    status.sum_up();
                });
                smol::Timer::after(STANDBY_WAIT).await;
            }
            Ended::Source(error) => self.source_failed(error).await,
            Ended::Target(error) => self.target_failed(error).await,
        }
    }

    /// Loads the saved state and measures the backlog. Uses only the source, because the link may
    /// be down for days.
    async fn open(&mut self) -> Result<(), Ended> {
        let cluster = self.source.cluster(None).await.map_err(Ended::Source)?;
        self.source_seen = true;
        if let Some(paused) = self.handle.asked() {
            // Save it on a standby gateway too: the gateway that runs the route reads it.
            self.save_paused(paused).await;
        }
        if !cluster.is_first(&self.source.settings().bootstrap) {
            return Err(Ended::NotFirst);
        }
        self.cluster = cluster.cluster_id.clone().unwrap_or_else(|| "unknown".into());
        match self.store.refresh().await {
            Ok(()) => self.store_failures = 0,
            Err(error) if self.store_failures < STORE_ATTEMPTS => {
                self.store_failures += 1;
                return Err(Ended::Source(error));
            }
            Err(error) => log::warn!(
                "mirror {}: the saved state of this route cannot be read: {error}; resuming at \
                 the positions that the target has committed",
                self.settings.name
            ),
        }
        self.handle.saved(self.store.is_paused());
        self.handle.update(|status| status.transactional_id = self.identity());
        self.note_restore(&cluster).await?;
        self.note(&wanted(&self.filter, cluster)).await?;
        self.handle.set_ours(true);
        if let Err(error) = self.backlog.look().await {
            log::debug!("mirror {}: {error}", self.settings.name);
        }
        Ok(())
    }

    /// Records the site's restores that the route has not seen yet.
    async fn note_restore(&mut self, cluster: &Cluster) -> Result<(), Ended> {
        let Some(gateway) = cluster.brokers.keys().next() else { return Ok(()) };
        let mut epochs = match self.source.restore_epochs(*gateway).await {
            Err(error) if error.handling(None).repeats() => return Err(Ended::Source(error)),
            answer => answer.unwrap_or_default(),
        };
        let mut record = self.store.route().unwrap_or_default();
        epochs.retain(|epoch| *epoch > record.history.last_restore);
        if let Some(last) = epochs.last().filter(|_| self.store_failures == 0) {
            record.history.last_restore = *last;
            record.history.pending_restores.extend(epochs);
            self.store.set_route(record);
            self.save().await;
        }
        Ok(())
    }

    /// Whether the route still waits for partitions that have no leader.
    pub fn is_starting(&self) -> bool {
        self.started.elapsed() < LEADERS_WITHIN
    }

    /// Records the start offsets of topics that predate the route's patterns. Later topics are
    /// mirrored from offset 0, even if the link is down for their entire lifetime.
    async fn note(&mut self, topics: &[Topic]) -> Result<(), Ended> {
        let mut record = self.store.route().unwrap_or_default();
        if record.patterns == self.settings.topics {
            return Ok(());
        }
        let before = TopicFilter::new(&record.patterns).unwrap_or_default();
        let is_new = |t: &&Topic| self.store.topic(&t.name).is_none() && !before.matches(&t.name);
        let topics: Vec<Topic> = topics.iter().filter(is_new).cloned().collect();
        let at = if self.settings.start == StartAt::Latest { LATEST } else { EARLIEST };
        let mut found = offsets(&self.source, &topics, at).await;
        // Always mirror the table from its start, or an existing backlog could not be thinned.
        let table = self.settings.thin.as_ref().map(|thin| &thin.table);
        if let Some(table) = topics.iter().find(|topic| Some(&topic.name) == table) {
            found.extend(offsets(&self.source, std::slice::from_ref(table), EARLIEST).await);
        }
        let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        if found.len() < count && self.is_starting() {
            let code = ErrorKind::Code(ErrorCode::LEADER_NOT_AVAILABLE);
            return Err(Ended::Source(Error::new(code, "listing the start offsets of the topics")));
        }
        for topic in topics {
            let place = |index: i32| {
                let first = found.get(&(topic.name.clone(), index)).copied().unwrap_or(0);
                PartitionProgress { position: first, first, ..PartitionProgress::default() }
            };
            let places = topic.partitions.iter().map(|partition| place(partition.index)).collect();
            let record = TopicRecord {
                source_id: topic.id,
                is_older: true,
                places,
                ..TopicRecord::default()
            };
            self.store.set_topic(&topic.name, record);
        }
        record.patterns = self.settings.topics.clone();
        self.store.set_route(record);
        self.save().await;
        Ok(())
    }

    /// Saves the route's unsaved state. Returns false on failure; the next call tries again.
    pub async fn save(&self) -> bool {
        let saved = self.account.save_with(async |usage| self.store.save_with(usage).await).await;
        if let Err(error) = &saved {
            log::warn!("mirror {}: cannot save the positions: {error}", self.settings.name);
        }
        saved.is_ok()
    }

    async fn save_paused(&self, paused: bool) {
        match self.store.save_paused(paused).await {
            Ok(()) => self.handle.saved(paused),
            Err(error) => log::warn!(
                "mirror {}: cannot save the change, so it lasts only until the next restart: \
                 {error}",
                self.settings.name
            ),
        }
    }

    /// Updates the store and the status from the writer's positions after a batch set was sent.
    /// `took` is the time that sending took, or `None` if it failed part way.
    pub fn arrived(&mut self, load: &Load, writer: &Writer, took: Option<Duration>) {
        if took.is_some() {
            self.backoff.reset();
            self.login_backoff.reset();
        }
        if let Some(took) = took.filter(|_| load.lane == Lane::Live && load.is_full) {
            let bytes_max = self.settings.transaction_bytes;
            self.load_bytes = next_load_bytes(self.load_bytes, took, bytes_max);
        }
        self.handle.update(|status| {
            status.bytes += if took.is_some() { load.bytes as u64 } else { 0 };
            status.transactions += u64::from(took.is_some());
            for part in &load.parts {
                let Some(written) = writer.written.get(&part.key) else { continue };
                let (topic, partition) = &part.key;
                let (position, entry) = (&written.position, (load.lane, part.key.clone()));
                let reached = position.progress.reached(load.lane);
                let (records, gaps) = part.arrived(reached);
                if gaps > 0 {
                    log::warn!("mirror {}: a gap in {topic}-{partition}", self.settings.name);
                }
                if let Some(Range { start, end }) = part.thinned(reached) {
                    log::info!(
                        "mirror {}: thinned offsets {start} to {} of {topic}-{partition}; the \
                         target has the table's rows instead",
                        self.settings.name,
                        end - 1
                    );
                    status.thinned += (end - start) as u64;
                }
                if self.refused.get(&entry).is_some_and(|refused| refused.is_behind(reached)) {
                    self.refused.remove(&entry);
                }
                self.store.confirm(&part.key, position);
                status.records += records;
                status.gaps += gaps;
                status.loops += if reached >= part.next { part.loops } else { 0 };
                let mut rows = status.partitions.iter_mut();
                let row = rows.find(|row| *row.topic == **topic && row.partition == *partition);
                if let Some(row) = row {
                    row.moved(&position.progress, position.target_next);
                    row.gaps += gaps;
                }
            }
            status.sum_up();
        });
    }

    /// Updates the rates in the status.
    pub fn measure(&mut self) {
        let (since, records, bytes) = self.measured;
        let seconds = since.elapsed().as_secs_f64();
        if since.elapsed() < RATE_WINDOW {
            return;
        }
        let mut now = (Instant::now(), records, bytes);
        self.handle.update(|status| {
            status.records_per_second = (status.records - records) as f64 / seconds;
            status.bytes_per_second = (status.bytes - bytes) as f64 / seconds;
            (now.1, now.2) = (status.records, status.bytes);
        });
        self.measured = now;
    }

    /// Waits after an error of the source. It does not count as a link failure, and is not reported
    /// until the source has responded once, because the local node starts at the same time.
    async fn source_failed(&mut self, error: Error) {
        let mut wait = SOURCE_WAIT;
        if self.source_seen {
            wait = self.backoff.next().min(SOURCE_WAIT_MAX);
            let reason = format!("the source: {error}");
            log::warn!("mirror {}: {reason}", self.settings.name);
            self.handle.update(|status| status.last_error = Some(reason));
            self.source_seen = false;
        }
        smol::Timer::after(wait).await;
    }

    async fn target_failed(&mut self, error: Error) {
        if error.kind == ErrorKind::TimedOut {
            self.load_bytes = (self.load_bytes / 4).max(TRANSACTION_BYTES_MIN);
        }
        // The coordinator has ended the transaction or expired the producer, so the link itself
        // works.
        let forgotten = matches!(
            error.code(),
            Some(
                ErrorCode::INVALID_PRODUCER_ID_MAPPING
                    | ErrorCode::UNKNOWN_PRODUCER_ID
                    | ErrorCode::INVALID_PRODUCER_EPOCH
                    | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                    | ErrorCode::INVALID_TXN_STATE
                    | ErrorCode::TRANSACTION_ABORTABLE
            )
        );
        let wait_max = if forgotten { Duration::from_secs(1) } else { Duration::MAX };
        self.back_off(error, wait_max).await;
    }

    async fn back_off(&mut self, error: Error, wait_max: Duration) {
        let is_login = error.kind == ErrorKind::Login;
        let wait = match is_login {
            true => self.login_backoff.next() * login::SLOWER,
            false => self.backoff.next(),
        };
        let wait = wait.min(wait_max);
        let reason = error.to_string();
        log::warn!("mirror {}: {reason}; next attempt in {wait:.1?}", self.settings.name);
        self.handle.update(|status| {
            status.failures += 1;
            status.last_error = Some(reason.clone());
            let retry_ms = wait.as_millis() as u64;
            status.state = State::BackingOff { reason, retry_ms };
        });
        let timer = async {
            smol::Timer::after(wait).await;
        };
        let corrected = async {
            match is_login {
                true => login::corrected(&self.settings).await,
                false => std::future::pending().await,
            }
        };
        timer.or(self.handle.woken()).or(corrected).await;
    }
}
