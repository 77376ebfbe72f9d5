//! One session of a route: from fencing and reading the committed positions to the first error.

mod state;

pub(crate) use state::SessionState;

use std::cell::Cell;
use std::time::{Duration, Instant};

use weir_client::{ErrorKind, TransactionalId};
use weir_net::runtime;
use weir_protocol::small::SmallSet;

use self::state::QUICK;
use crate::context::RouteContext;
use crate::login;
use crate::progress::{Key, Lane};
use crate::resume::discover::{Discovered, Discovery};
use crate::resume::handover::take_over;
use crate::resume::identity::Identity;
use crate::resume::refill::skip_backfilled;
use crate::resume::rollback::Rollback;
use crate::send::backfill::{Backfilling, may_overtake};
use crate::send::batch_set::BatchSet;
use crate::send::pipeline::Pipeline;
use crate::send::reader::{IDLE_WAIT, ReadLimits, Reader};
use crate::send::rejection::Rejections;
use crate::send::retention::Retentions;
use crate::send::scheduler::YIELD_MAX;
use crate::send::thin::{Thinning, forget_floor};
use crate::send::writer::{Outcome, Writer};
use crate::session_end::SessionEnd;
use crate::status::statistics::count_delivered;
use crate::status::{RefusedTopic, State};
use crate::store::Carrier;

/// Interval at which unchanged positions are committed again. Kafka expires them after seven days.
const REFRESH_INTERVAL: Duration = Duration::from_secs(12 * 3600);

pub(crate) struct Session<'a> {
    pipeline: Pipeline<'a>,
    state: &'a mut SessionState,
    discovery: Discovery,
    backfilling: Backfilling<'a>,
    thinning: Thinning,
    retentions: Retentions,
    refresh_due: Instant,
    sent_at: Instant,
    /// Time that the last batch set took to send.
    took: Duration,
    /// Whether the next records have already waited, so that their batch set skips the linger.
    is_late: bool,
    /// Whether the route was resumed during the last read.
    was_resumed: Cell<bool>,
}

impl<'a> Session<'a> {
    /// Connects to the target, fences the previous producer, and reads the committed positions.
    pub async fn start(
        route: &'a RouteContext,
        identity: &mut Identity,
        rejections: &'a mut Rejections,
        state: &'a mut SessionState,
    ) -> Result<Session<'a>, SessionEnd> {
        let target = route.remote().clone();
        let target_cluster =
            target.cluster(Some(&[])).await.map_err(SessionEnd::Target)?.cluster_id;
        identity.choose().await?;
        let id = identity.transactional_id();
        let transactional =
            TransactionalId { id: id.clone(), timeout: state.link.transaction_timeout() };
        let transactional = route.settings().transactional.then_some(&transactional);
        let link = state.link.clone();
        let (account, store) = (route.account().clone(), route.store().clone());
        let started = Writer::start(target, transactional, id.clone(), link, account, store);
        let (writer, committed) = started.await.map_err(SessionEnd::Target)?;
        identity.confirm(&id).await?;
        route.handle().update(|status| {
            status.target_cluster = target_cluster.clone();
            status.transactional_id = id.clone();
        });
        let (centre, origin) = (target_cluster.unwrap_or_default(), identity.origin_cluster());
        let carrier = Carrier { centre, route: route.name().into(), group: id, origin };
        Box::pin(take_over(route, &carrier, &committed)).await?;
        state.is_new |= committed.is_empty() && route.store().route().tokens.is_empty();
        let rollback = match Rollback::detect(route, &committed, &carrier.origin).await? {
            Some(rollback) if state.is_drained || !rollback.has_backlog() => {
                state.is_drained = false;
                rollback.resume(route, identity).await;
                return Err(SessionEnd::Again);
            }
            rollback => rollback,
        };
        let token = identity.token().await;
        let reader = Reader::new(route, state.link.clone(), &carrier.origin, &carrier.centre);
        let (skipped, failed_topics) = Default::default();
        Ok(Session {
            discovery: Discovery::new(token, state.is_new),
            backfilling: Backfilling::new(&reader),
            thinning: Thinning::new((state.coverages)()),
            pipeline: Pipeline {
                route,
                reader,
                writer,
                rejections,
                rollback,
                carrier,
                skipped,
                failed_topics,
            },
            retentions: Retentions::default(),
            was_resumed: Cell::new(false),
            state,
            refresh_due: runtime::now(),
            sent_at: runtime::now(),
            took: Duration::ZERO,
            is_late: true,
        })
    }

    /// Streams until something fails or the route is paused.
    pub async fn run(&mut self) -> SessionEnd {
        match self.stream().await {
            Ok(()) if self.pipeline.route.handle().paused() => SessionEnd::Paused,
            Ok(()) => SessionEnd::Again,
            Err(ended) => {
                if let SessionEnd::Target(error) = &ended
                    && matches!(error.kind, ErrorKind::Code(_))
                {
                    self.pipeline.writer.abort().await;
                }
                ended
            }
        }
    }

    async fn stream(&mut self) -> Result<(), SessionEnd> {
        self.discover().await?;
        forget_floor(&self.pipeline).await;
        self.backfilling.overtake(&mut self.pipeline).await?;
        let mut batch_set = self.read(Lane::Live).await?;
        loop {
            if self.was_resumed.take() || self.pipeline.route.handle().was_woken() {
                self.retry_now();
            }
            let due = self.discovery.is_due() || self.pipeline.reader.is_outdated;
            if due && !self.discover().await? {
                return Ok(());
            }
            self.publish();
            // Only a new producer can have a shorter timeout.
            if self.pipeline.writer.has_outdated_timeout() {
                return Ok(());
            }
            if self.pipeline.rollback.is_some() && batch_set.parts.is_empty() && self.is_at_end() {
                self.state.is_drained = true;
                return Ok(());
            }
            let all = self.is_refresh_due();
            if !self.turn(&batch_set).await {
                return Ok(());
            }
            if self.pipeline.route.store().is_due() {
                self.pipeline.route.save().await;
            }
            // A lagging live lane keeps the link.
            let lane = if batch_set.lane == Lane::Live && !batch_set.is_full {
                Lane::Backfill
            } else {
                Lane::Live
            };
            let ahead = if batch_set.parts.is_empty() && !all {
                self.thinning.note_batch_set(&self.pipeline, false);
                None
            } else {
                self.send(batch_set, all).await?
            };
            batch_set = match ahead {
                Some(batch_set) => batch_set,
                None => self.read(lane).await?,
            };
        }
    }

    /// Ends all waits, since an operator has resumed the route and may have repaired the target.
    fn retry_now(&mut self) {
        self.is_late = true;
        self.discovery.hurry();
        let backfill = &mut self.backfilling.reader_mut().partitions;
        for partition in self.pipeline.reader.partitions.iter_mut().chain(backfill) {
            partition.blocked_until = None;
        }
    }

    /// Runs a round of discovery. Returns false if the session must restart.
    async fn discover(&mut self) -> Result<bool, SessionEnd> {
        let format = self.pipeline.writer.format;
        let discovered = self.discovery.run(&mut self.pipeline, self.sent_at).await?;
        if self.pipeline.writer.format != format {
            self.refresh_due = runtime::now();
        }
        self.is_late |= discovered == Discovered::NewPartitions;
        Ok(discovered != Discovered::Outdated)
    }

    /// Reads the next batch set, from the preferred lane if that has records.
    async fn read(&mut self, preferred: Lane) -> Result<BatchSet, SessionEnd> {
        skip_backfilled(&mut self.pipeline);
        let markers = Box::pin(self.thinning.next_markers(&mut self.pipeline)).await;
        // Records that wait for the table's rows or for a marker must not linger as well.
        self.is_late |= markers.is_some() || self.pipeline.reader.held.is_some();
        if let Some(markers) = markers {
            return Ok(markers);
        }
        let mut idle = IDLE_WAIT;
        if self.backfilling.is_overtaking_due(&self.pipeline) {
            self.backfilling.overtake(&mut self.pipeline).await?;
        }
        if self.pipeline.writer.has_backlog() && preferred == Lane::Backfill {
            let batch_set = self.backfilling.read(&mut self.pipeline).await?;
            if !batch_set.parts.is_empty() {
                return Ok(batch_set);
            }
        } else if self.pipeline.writer.has_backlog() {
            (idle, self.is_late) = (Duration::ZERO, true);
        } else {
            self.state.turn.set_waiting(false);
        }
        let (handle, linger) = (self.pipeline.route.handle().clone(), self.linger());
        let is_hurried = || {
            self.was_resumed.set(self.was_resumed.get() || handle.was_woken());
            self.was_resumed.get() || handle.paused()
        };
        let bytes =
            self.backfilling.live_bytes(&self.pipeline).unwrap_or(self.state.batch_set_bytes);
        let limits = ReadLimits { bytes, idle, linger, is_hurried: &is_hurried };
        self.pipeline.reader.next_batch_set(limits).await.map_err(SessionEnd::Source)
    }

    fn linger(&mut self) -> Duration {
        match std::mem::take(&mut self.is_late) {
            true => Duration::ZERO,
            // Records that came during the last transaction have already waited for that long.
            false => self.pipeline.route.account().linger().saturating_sub(self.took),
        }
    }

    /// Sends a batch set. Returns the next one if it was read ahead meanwhile.
    async fn send(
        &mut self,
        batch_set: BatchSet,
        all: bool,
    ) -> Result<Option<BatchSet>, SessionEnd> {
        self.thinning.note_lost_rows(&self.pipeline, &batch_set).await;
        let thins_next = self.thinning.note_batch_set(&self.pipeline, batch_set.is_full);
        // Only a backlog in strict order is read ahead: new records would go stale.
        let reads_ahead = batch_set.is_full
            && !thins_next
            && !self.pipeline.writer.has_backlog()
            && !may_overtake(&self.pipeline);
        let (bytes, start) = (self.state.batch_set_bytes, runtime::now());
        let Pipeline { route, reader, writer, rejections, .. } = &mut self.pipeline;
        let commit = async {
            self.state.shutdown.start_commit();
            let committed = route.account().until_stopped(writer.commit(&batch_set, all)).await;
            self.state.shutdown.end_commit();
            let is_complete = matches!(committed, Some(Ok(_)));
            if is_complete {
                self.state.note_delivered(route, &batch_set, runtime::elapsed(start));
            }
            // Store the committed positions, and drop the workarounds that they have passed.
            for part in &batch_set.parts {
                let Some(written) = writer.written.get(&part.key) else { continue };
                let reached = written.position.progress.reached(batch_set.lane);
                rejections.expire(batch_set.lane, &part.key, reached);
                route.store().confirm(&part.key, &written.position);
            }
            count_delivered(route, &batch_set, writer, is_complete);
            committed
        };
        let ahead = async {
            let limits = ReadLimits::immediate(bytes);
            if reads_ahead { Some(reader.next_batch_set(limits).await) } else { None }
        };
        let (committed, ahead) = futures_lite::future::zip(commit, ahead).await;
        let committed = committed.ok_or(SessionEnd::OverBudget)?;
        (self.sent_at, self.took) = (runtime::now(), runtime::elapsed(start));
        self.is_late |= batch_set.is_full && self.took >= QUICK;
        // Saving spares a later search from reading a batch that was too large to unpack.
        let passed =
            batch_set.parts.iter().flat_map(|part| &part.batches).any(|batch| batch.passed);
        if committed.as_ref().is_ok_and(|it| self.confirm_epochs(&batch_set, it, all)) || passed {
            self.pipeline.route.save().await;
        }
        let outcomes = committed.map_err(SessionEnd::Target)?;
        if all {
            self.refresh_due = runtime::now() + REFRESH_INTERVAL;
        }
        Box::pin(self.retentions.check(self.pipeline.route, &batch_set)).await;
        let bytes_max = self.pipeline.route.settings().transaction_bytes;
        self.backfilling.arrived(&batch_set, self.took, bytes_max);
        let mut ahead = ahead.transpose().map_err(SessionEnd::Source)?;
        for (part, outcome) in batch_set.parts.into_iter().zip(outcomes) {
            let Pipeline { reader, writer, .. } = &mut self.pipeline;
            if let Some(gap) = part.gap.filter(|_| writer.owes_marker(&part.key)) {
                reader.mark_again(&part.key, gap);
            }
            self.handle_outcome((batch_set.lane, part.key), outcome, ahead.as_mut());
        }
        Ok(ahead)
    }

    /// Whether both lanes have read everything, apart from partitions that the target rejects.
    fn is_at_end(&self) -> bool {
        let backfill = self.backfilling.reader();
        let is_stuck = !backfill.partitions.is_empty() && backfill.is_stuck();
        self.pipeline.reader.is_at_end() && (!self.pipeline.writer.has_backlog() || is_stuck)
    }

    /// Whether all positions are to be committed again. Those of an old identity are left alone.
    fn is_refresh_due(&self) -> bool {
        let is_due = runtime::now() >= self.refresh_due;
        is_due && !self.pipeline.writer.written.is_empty() && self.pipeline.rollback.is_none()
    }

    /// Records the leader epochs of the partitions whose positions were committed with a batch set.
    /// Returns whether the store must be saved.
    fn confirm_epochs(&self, batch_set: &BatchSet, outcomes: &[Outcome], all: bool) -> bool {
        let arrived = batch_set.parts.iter().zip(outcomes);
        let arrived = arrived.filter(|(_, outcome)| matches!(outcome, Outcome::Committed));
        let arrived: SmallSet<&Key> = arrived.map(|(part, _)| &part.key).collect();
        let mut has_changed = false;
        let Pipeline { route, reader, rollback, .. } = &self.pipeline;
        for read in reader.partitions.iter().filter(|_| rollback.is_none()) {
            let has_arrived = batch_set.lane == Lane::Live && arrived.contains(&read.key);
            if all || has_arrived {
                has_changed |=
                    route.store().confirm_epoch(&read.key, read.leader_epoch, has_arrived);
            }
        }
        has_changed
    }

    /// Rewinds a partition whose records were not committed, and discards its read-ahead to keep
    /// the order.
    fn handle_outcome(
        &mut self,
        (lane, key): (Lane, Key),
        outcome: Outcome,
        ahead: Option<&mut BatchSet>,
    ) {
        let wait = match outcome {
            Outcome::Committed => return,
            Outcome::Rejected(rejection) if rejection.batch.is_thinned => {
                self.thinning.marker_rejected(&self.pipeline, rejection.error.to_string());
                None
            }
            Outcome::Rejected(rejection) => {
                self.pipeline.rejections.add(self.pipeline.route, (lane, key.clone()), rejection);
                None
            }
            Outcome::Later { error, wait } => {
                let (route, (topic, index)) = (self.pipeline.route.name(), &key);
                let is_slow = login::needs_operator(self.pipeline.route.settings(), &error);
                let wait = wait * if is_slow { login::SLOWER } else { 1 };
                log::warn!(
                    "mirror {route}: {topic}-{index} will be retried in {wait:.0?}: {error}"
                );
                self.pipeline.route.handle().set_error(error.to_string());
                // The topic may have been deleted.
                self.discovery.force_target_check();
                Some((error.to_string(), wait))
            }
        };
        if let Some(ahead) = ahead {
            ahead.parts.retain(|part| part.key != key);
        }
        let reader = match lane {
            Lane::Live => &mut self.pipeline.reader,
            Lane::Backfill => self.backfilling.reader_mut(),
        };
        if let Some(written) = self.pipeline.writer.written.get(&key) {
            let position = written.position.progress.reached(lane);
            reader.rewind(&key, position, self.pipeline.rejections.get(lane, &key), wait);
        }
    }

    /// Waits while routes with a higher priority use the link. Returns false if the route was
    /// paused.
    async fn turn(&mut self, batch_set: &BatchSet) -> bool {
        let (turn, start) = (&self.state.turn, runtime::now());
        turn.set_waiting(!batch_set.parts.is_empty() || self.pipeline.writer.has_backlog());
        let is_catching_up = batch_set.is_full || self.pipeline.writer.has_backlog();
        self.pipeline.route.handle().update(|status| status.is_catching_up = is_catching_up);
        loop {
            if self.pipeline.route.handle().paused() {
                return false;
            }
            if self.state.shutdown.is_requested() {
                std::future::pending::<()>().await;
            }
            let has_yielded = batch_set.parts.is_empty()
                || !batch_set.is_full && runtime::elapsed(start) >= YIELD_MAX;
            if has_yielded || turn.may_send(runtime::now()) {
                turn.sent(batch_set.bytes);
                return true;
            }
            runtime::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Publishes the errors of topics and partitions in the status. The backlog publishes the lag.
    fn publish(&mut self) {
        self.state.throughput.publish(self.pipeline.route.handle());
        let mut refused = self.pipeline.failed_topics.clone();
        let both =
            self.pipeline.reader.partitions.iter().chain(&self.backfilling.reader().partitions);
        for read in both.filter(|read| read.is_rejected || read.is_unreadable()) {
            refused.insert(read.key.0.to_string(), read.error.clone().unwrap_or_default());
        }
        let refused = refused.into_iter().map(|(topic, reason)| RefusedTopic { topic, reason });
        let refused: Vec<RefusedTopic> = refused.collect();
        self.pipeline.route.handle().update(|status| {
            status.enter(State::Streaming);
            if let Some(refused) = refused.first() {
                status.last_error = Some(refused.reason.clone());
            }
            status.refused = refused;
            for row in &mut status.partitions {
                row.last_error = None;
            }
            for read in self.pipeline.reader.partitions.iter().filter(|read| read.error.is_some()) {
                let mut rows = status.partitions.iter_mut();
                let row = rows.find(|row| *read.key.0 == *row.topic && read.key.1 == row.partition);
                if let Some(row) = row {
                    row.last_error = read.error.clone();
                }
            }
        });
    }
}
