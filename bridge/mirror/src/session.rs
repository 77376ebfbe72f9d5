//! One session of a route: from fencing and reading the committed positions to the first error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_client::{ErrorKind, TransactionalId};

use crate::backfill::Backfilling;
use crate::ended::Ended;
use crate::position::Positions;
use crate::progress::{Key, Lane};
use crate::reader::{IDLE_WAIT, Load, Pace, Reader};
use crate::rollback::Rollback;
use crate::route::Running;
use crate::settings::TRANSACTION_BYTES_MIN;
use crate::status::{RefusedTopic, State};
use crate::thin::Thinning;
use crate::turns::YIELD_MAX;
use crate::writer::{Outcome, Writer};

/// Interval at which unchanged positions are committed again. Kafka expires them after seven days.
const REFRESH_INTERVAL: Duration = Duration::from_secs(12 * 3600);

/// The next batch set grows after one that took less than `QUICK`, and shrinks after one that took
/// more than `SLOW`.
const QUICK: Duration = Duration::from_secs(2);
const SLOW: Duration = Duration::from_secs(8);

pub(super) struct Session<'a> {
    pub route: &'a mut Running,
    pub reader: Reader,
    pub backfilling: Backfilling,
    pub thinning: Thinning,
    pub writer: Writer,
    /// The group's committed positions. Each is removed when its partition is added.
    pub committed: Positions,
    pub topics_failed: BTreeMap<String, String>,
    /// The token that marks positions as those of this process.
    pub token: Option<u64>,
    /// Set while the records from before a restore are sent under the old identity.
    pub rollback: Option<Rollback>,
    pub discover_due: Instant,
    pub refresh_due: Instant,
    pub sent_at: Instant,
    /// Time that the last batch set took to send.
    took: Duration,
    /// Time of the last check of the target's topics. `None` forces a check.
    pub target_checked: Option<Instant>,
    /// Whether the next records have already waited, so that their batch set skips the linger.
    pub is_late: bool,
}

impl<'a> Session<'a> {
    /// Connects to the target, fences the previous producer, and reads the committed positions.
    pub async fn start(route: &'a mut Running) -> Result<Session<'a>, Ended> {
        let target = route.target.clone();
        let target_cluster = target.cluster(Some(&[])).await.map_err(Ended::Target)?.cluster_id;
        route.choose_identity().await?;
        let id = route.identity();
        let transactional =
            TransactionalId { id: id.clone(), timeout: route.link.transaction_timeout() };
        let transactional = route.settings.transactional.then_some(&transactional);
        let started = Writer::start(target, transactional, id.clone(), route.link.clone()).await;
        let (mut writer, committed) = started.map_err(Ended::Target)?;
        route.confirm_identity(&id).await?;
        (writer.account, writer.store) = (Some(route.account.clone()), Some(route.store.clone()));
        route.handle.update(|status| {
            status.target_cluster = target_cluster.clone();
            status.transactional_id = id;
        });
        route.is_new |=
            committed.is_empty() && route.store.route().is_none_or(|it| it.tokens.is_empty());
        let rollback = match Rollback::detect(route, &committed).await? {
            Some(rollback) if route.is_drained || !rollback.has_backlog() => {
                route.is_drained = false;
                rollback.resume(route).await;
                return Err(Ended::Again);
            }
            rollback => rollback,
        };
        let (cluster, token) = (route.origin_cluster(), route.token().await);
        let settings = &route.settings;
        let keeps_names = settings.prefix.is_empty();
        let reader = Reader {
            lane: Lane::Live,
            source: route.source.clone(),
            cluster: cluster.into(),
            target_cluster: target_cluster.unwrap_or_default().into(),
            site: settings.site.as_deref().map(Into::into),
            is_shared: settings.shared_site().is_some(),
            pass_through_bytes: if keeps_names { 0 } else { settings.pass_through_bytes },
            link: route.link.clone(),
            prefix: settings.prefix.as_str().into(),
            partitions: Vec::new(),
            is_outdated: false,
            held: None,
        };
        Ok(Session {
            thinning: Thinning::new((route.coverages)()),
            route,
            backfilling: Backfilling::new(&reader),
            reader,
            writer,
            committed,
            topics_failed: BTreeMap::new(),
            token,
            rollback,
            discover_due: Instant::now(),
            refresh_due: Instant::now(),
            sent_at: Instant::now(),
            took: Duration::ZERO,
            target_checked: Some(Instant::now()),
            is_late: true,
        })
    }

    /// Streams until something fails or the route is paused.
    pub async fn run(&mut self) -> Ended {
        match self.stream().await {
            Ok(()) if self.route.handle.paused() => Ended::Paused,
            Ok(()) => Ended::Again,
            Err(ended) => {
                if let Ended::Target(error) = &ended
                    && matches!(error.kind, ErrorKind::Code(_))
                {
                    self.writer.abort().await;
                }
                ended
            }
        }
    }

    async fn stream(&mut self) -> Result<(), Ended> {
        self.discover().await?;
        self.forget_floor().await;
        self.overtake().await?;
        let mut load = self.read(Lane::Live).await?;
        loop {
            let due = Instant::now() >= self.discover_due || self.reader.is_outdated;
            if due && !self.discover().await? {
                return Ok(());
            }
            self.publish();
            // Only a new producer can have a shorter timeout.
            if self.writer.has_outdated_timeout() {
                return Ok(());
            }
            if self.rollback.is_some() && load.parts.is_empty() && self.is_at_end() {
                self.route.is_drained = true;
                return Ok(());
            }
            let all = self.is_refresh_due();
            if !self.turn(&load).await {
                return Ok(());
            }
            if self.route.store.is_due() {
                self.route.save().await;
            }
            // A lagging live lane keeps the link.
            let lane =
                if load.lane == Lane::Live && !load.is_full { Lane::Backfill } else { Lane::Live };
            let ahead = match load.parts.is_empty() && !all {
                true => {
                    self.note_load(false);
                    None
                }
                false => self.send(load, all).await?,
            };
            load = match ahead {
                Some(load) => load,
                None => self.read(lane).await?,
            };
        }
    }

    /// Reads the next batch set, from the preferred lane if that has records.
    async fn read(&mut self, preferred: Lane) -> Result<Load, Ended> {
        if let Some(markers) = Box::pin(self.thin()).await {
            return Ok(markers);
        }
        let mut idle = IDLE_WAIT;
        if self.is_overtaking_due() {
            self.overtake().await?;
        }
        if self.writer.has_backlog() && preferred == Lane::Backfill {
            let load = self.read_backfill(self.route.settings.transaction_bytes).await?;
            if !load.parts.is_empty() {
                return Ok(load);
            }
        } else if self.writer.has_backlog() {
            (idle, self.is_late) = (Duration::ZERO, true);
        } else {
            self.route.turns.set_waiting(self.route.turn, false);
        }
        let (handle, linger) = (self.route.handle.clone(), self.linger());
        let is_hurried = || handle.was_woken() || handle.paused();
        let pace = Pace { bytes: self.live_bytes(), idle, linger, is_hurried: &is_hurried };
        self.reader.next_load(pace).await.map_err(Ended::Source)
    }

    fn linger(&mut self) -> Duration {
        match std::mem::take(&mut self.is_late) {
            true => Duration::ZERO,
            // Records that came during the last transaction have already waited for that long.
            false => self.route.account.linger().saturating_sub(self.took),
        }
    }

    /// Sends a batch set. Returns the next one if it was read ahead meanwhile.
    async fn send(&mut self, load: Load, all: bool) -> Result<Option<Load>, Ended> {
        self.note_lost_rows(&load).await;
        let thins_next = self.note_load(load.is_full);
        // Only a backlog in strict order is read ahead: new records would go stale.
        let reads_ahead =
            load.is_full && !thins_next && !self.writer.has_backlog() && !self.may_overtake();
        let (bytes, start) = (self.route.load_bytes, Instant::now());
        let (reader, writer, route) = (&mut self.reader, &mut self.writer, &mut *self.route);
        let commit = async {
            route.stopping.committing.fetch_add(1, Ordering::Relaxed);
            let committed = route.account.until_stopped(writer.commit(&load, all)).await;
            route.stopping.committing.fetch_sub(1, Ordering::Relaxed);
            route.arrived(&load, writer, matches!(committed, Some(Ok(_))).then(|| start.elapsed()));
            committed
        };
        let ahead = async {
            let (idle, linger) = (Duration::ZERO, Duration::ZERO);
            match reads_ahead {
                true => {
                    Some(reader.next_load(Pace { bytes, idle, linger, is_hurried: &|| true }).await)
                }
                false => None,
            }
        };
        let (committed, ahead) = futures_lite::future::zip(commit, ahead).await;
        let committed = committed.ok_or(Ended::OverBudget)?;
        (self.sent_at, self.took) = (Instant::now(), start.elapsed());
        self.is_late |= load.is_full && self.took >= QUICK;
        // Pass-through records have no origin headers, so only the saved position shows their
        // progress.
        let passed = load.parts.iter().flat_map(|part| &part.pieces).any(|piece| piece.passed);
        if committed.as_ref().is_ok_and(|it| self.confirm_epochs(&load, it, all)) || passed {
            self.route.save().await;
        }
        let outcomes = committed.map_err(Ended::Target)?;
        if all {
            self.refresh_due = Instant::now() + REFRESH_INTERVAL;
        }
        self.backfilling.arrived(&load, self.took, self.route.settings.transaction_bytes);
        let mut ahead = ahead.transpose().map_err(Ended::Source)?;
        for (part, outcome) in load.parts.into_iter().zip(outcomes) {
            self.settle((load.lane, part.key), outcome, ahead.as_mut());
        }
        Ok(ahead)
    }

    /// Whether both lanes have read everything, apart from partitions that the target rejects.
    fn is_at_end(&self) -> bool {
        let backfill = &self.backfilling.reader;
        let is_stuck = !backfill.partitions.is_empty() && backfill.is_stuck();
        self.reader.is_at_end() && (!self.writer.has_backlog() || is_stuck)
    }

    /// Whether all positions are to be committed again. Those of an old identity are left alone.
    fn is_refresh_due(&self) -> bool {
        let is_due = Instant::now() >= self.refresh_due;
        is_due && !self.writer.written.is_empty() && self.rollback.is_none()
    }

    /// Records the leader epochs of the partitions whose positions were committed with a batch set.
    /// Returns whether the store must be saved.
    fn confirm_epochs(&self, load: &Load, outcomes: &[Outcome], all: bool) -> bool {
        let arrived = load.parts.iter().zip(outcomes);
        let arrived = arrived.filter(|(_, outcome)| matches!(outcome, Outcome::Committed));
        let arrived: BTreeSet<&Key> = arrived.map(|(part, _)| &part.key).collect();
        let mut is_news = false;
        for read in self.reader.partitions.iter().filter(|_| self.rollback.is_none()) {
            let has_arrived = load.lane == Lane::Live && arrived.contains(&read.key);
            if all || has_arrived {
                is_news |=
                    self.route.store.confirm_epoch(&read.key, read.leader_epoch, has_arrived);
            }
        }
        is_news
    }

    /// Rewinds a partition whose records were not committed, and discards its read-ahead to keep
    /// the order.
    fn settle(&mut self, (lane, key): (Lane, Key), outcome: Outcome, ahead: Option<&mut Load>) {
        let wait = match outcome {
            Outcome::Committed => return,
            Outcome::Refused(refusal) if refusal.piece.is_thinned => {
                self.marker_refused(refusal.error.to_string());
                None
            }
            Outcome::Refused(refusal) => {
                self.route.refuse((lane, key.clone()), refusal);
                None
            }
            Outcome::Later { error, wait } => {
                log::warn!(
                    "mirror {}: {}-{} will be retried in {wait:.0?}: {error}",
                    self.route.settings.name,
                    key.0,
                    key.1
                );
                self.route.handle.update(|status| status.last_error = Some(error.to_string()));
                // The topic may have been deleted.
                self.target_checked = None;
                Some((error.to_string(), wait))
            }
        };
        if let Some(ahead) = ahead {
            ahead.parts.retain(|part| part.key != key);
        }
        let reader =
            if lane == Lane::Live { &mut self.reader } else { &mut self.backfilling.reader };
        if let Some(written) = self.writer.written.get(&key) {
            let position = written.position.progress.reached(lane);
            reader.read_again(&key, position, self.route.refused(lane, &key), wait);
        }
    }

    /// Waits while routes with a higher priority use the link. Returns false if the route was
    /// paused.
    async fn turn(&mut self, load: &Load) -> bool {
        let (route, start) = (&mut *self.route, Instant::now());
        route.turns.set_waiting(route.turn, !load.parts.is_empty() || self.writer.has_backlog());
        loop {
            if route.handle.paused() {
                return false;
            }
            if route.stopping.wanted.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            let has_yielded =
                load.parts.is_empty() || !load.is_full && start.elapsed() >= YIELD_MAX;
            if has_yielded || route.turns.may_send(route.turn, Instant::now()) {
                route.turns.sent(route.turn, load.bytes);
                return true;
            }
            smol::Timer::after(Duration::from_millis(20)).await;
        }
    }

    /// Publishes the errors of topics and partitions in the status. [`super::backlog`] publishes
    /// the lag.
    fn publish(&mut self) {
        self.route.measure();
        let mut refused = self.topics_failed.clone();
        let both = self.reader.partitions.iter().chain(&self.backfilling.reader.partitions);
        for read in both.filter(|read| read.is_refused) {
            refused.insert(read.key.0.to_string(), read.error.clone().unwrap_or_default());
        }
        let refused = refused.into_iter().map(|(topic, reason)| RefusedTopic { topic, reason });
        let refused: Vec<RefusedTopic> = refused.collect();
        self.route.handle.update(|status| {
            status.state = State::Streaming;
            if let Some(refused) = refused.first() {
                status.last_error = Some(refused.reason.clone());
            }
            status.refused = refused;
            for row in &mut status.partitions {
                row.last_error = None;
            }
            for read in self.reader.partitions.iter().filter(|read| read.error.is_some()) {
                let mut rows = status.partitions.iter_mut();
                let row = rows.find(|row| *read.key.0 == *row.topic && read.key.1 == row.partition);
                if let Some(row) = row {
                    row.last_error = read.error.clone();
                }
            }
        });
    }
}

/// Returns the size limit of the next batch set, given the duration of the last one.
pub(super) fn next_load_bytes(bytes: usize, took: Duration, max: usize) -> usize {
    if took < QUICK {
        (bytes * 2).min(max)
    } else if took > SLOW {
        (bytes / 2).max(TRANSACTION_BYTES_MIN)
    } else {
        bytes
    }
}
