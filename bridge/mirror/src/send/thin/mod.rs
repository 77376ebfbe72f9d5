//! `thin = "minutes"`: skips the oldest part of a large backlog once the target has the rows of a
//! windowed table that summarise it.
//!
//! The table's topic is an ordinary topic of the route, and is mirrored whether or not there is a
//! backlog. So its rows arrive exactly once like any other records, and thinning needs no position
//! of its own. It only decides when the raw topic's position may jump:
//!
//! ```text
//! step   what happens                                                    ends when
//! plan   reads the table's coverage, and then the ends of its partitions
//! rows   the raw topic is held back, so that the rows get the link       the target has those ends
//! skip   a marker and the position after it go in one transaction        the target has the marker
//! ```
//!
//! A plan lives only in its session. After any failure, the next session plans again from the
//! target's positions, which are either before a marker or after it. A plan is made when a session
//! starts and while its batch sets are full, so a route that keeps up never thins, regardless of
//! the clocks.
//!
//! Sending rows only in place of skipped records would need a map from raw offsets to rows, which
//! out-of-order records and hopping windows make inexact. It would also leave the centre with a
//! table that has holes.
//!
//! The lack of that map has one cost. When rows themselves are lost, nothing tells which raw
//! records they covered. So no record that exists at that time is ever skipped ([`Floor`]).

mod plan;

use std::ops::Range;
use std::time::{Duration, Instant};

use weir_client::{Client, CoverageLookup, Error, FetchFrom, FetchLimits, RecordCursor};
use weir_net::runtime;

use self::plan::{Plan, Problem, Skip, save_floor};
use crate::gap::{Gap, Thinned};
use crate::progress::Key;
use crate::send::batch_set::BatchSet;
use crate::send::pipeline::Pipeline;
use crate::send::reader::{Marker, ReadPartition};
use crate::store::Floor;

/// Interval between plans while the route lags, or while its table cannot be used.
const PLAN_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a route that keeps up checks its table, so that a problem is found before an
/// outage.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Maximum time that the raw topic is held back while no row is sent, as happens after a hanging
/// transaction.
const ROWS_WITHIN: Duration = Duration::from_secs(60);

/// Number of offsets before the end of a skip that are searched for its last record. Transaction
/// markers and aborted records may lie in between.
const LAST_RECORD_OFFSETS: i64 = 16;

/// The state of thinning in one session.
pub(crate) struct Thinning {
    coverages: Box<dyn CoverageLookup>,
    plan: Option<Plan>,
    planned_at: Option<Instant>,
    /// Whether the last batch set was full.
    is_behind: bool,
    has_problem: bool,
    /// Whether the target has rejected a marker, so that the rest of the session sends everything.
    is_rejected: bool,
}

impl Thinning {
    pub fn new(coverages: Box<dyn CoverageLookup>) -> Thinning {
        Thinning {
            coverages,
            plan: None,
            planned_at: None,
            is_behind: false,
            has_problem: false,
            is_rejected: false,
        }
    }

    fn is_due(&self) -> bool {
        let is_urgent = self.is_behind || self.has_problem;
        let interval = if is_urgent { PLAN_INTERVAL } else { CHECK_INTERVAL };
        let is_sending_rows = self.plan.as_ref().is_some_and(|plan| plan.rows_left > 0);
        !self.is_rejected
            && !is_sending_rows
            && self.planned_at.is_none_or(|at| runtime::elapsed(at) >= interval)
    }

    /// Notes whether the last batch set was full. Returns whether [`Thinning::next_markers`] has
    /// work to do before the next one is read.
    pub fn note_batch_set(&mut self, pipeline: &Pipeline<'_>, is_full: bool) -> bool {
        self.is_behind = is_full;
        may_thin(pipeline) && (self.plan.is_some() || self.is_due())
    }

    /// Advances the plan, and returns a batch set of markers if any are due. No batch set may be in
    /// flight. After any error here, the raw records are sent.
    pub async fn next_markers(&mut self, pipeline: &mut Pipeline<'_>) -> Option<BatchSet> {
        pipeline.reader.held = None;
        if !may_thin(pipeline) {
            return None;
        }
        match self.step(pipeline).await {
            Ok(batch_set) => batch_set,
            Err(Problem(problem)) => {
                self.plan = None;
                self.report(pipeline, Some(problem));
                None
            }
        }
    }

    /// Call this before a batch set is sent: the loss of rows must be saved before their gap marker
    /// moves the table's position past them.
    pub async fn note_lost_rows(&mut self, pipeline: &Pipeline<'_>, batch_set: &BatchSet) {
        let Some(thin) = &pipeline.route.settings().thin else { return };
        let parts = batch_set.parts.iter().filter(|part| *part.key.0 == *thin.table);
        if parts.flat_map(|part| &part.batches).any(|batch| batch.is_marker) {
            // The next plan raises the floor. After an outage, that would include its backlog.
            (self.plan, self.planned_at) = (None, None);
            let floor = Floor { table: thin.table.clone(), is_outdated: true, ..Floor::default() };
            save_floor(pipeline.route, floor).await;
        }
    }

    pub fn marker_rejected(&mut self, pipeline: &Pipeline<'_>, problem: String) {
        (self.plan, self.is_rejected) = (None, true);
        self.report(pipeline, Some(problem));
    }

    async fn step(&mut self, pipeline: &mut Pipeline<'_>) -> Result<Option<BatchSet>, Problem> {
        if self.is_due() {
            let is_first = self.planned_at.replace(runtime::now()).is_none();
            self.plan = plan::plan(pipeline, &*self.coverages, is_first || self.is_behind).await?;
            self.report(pipeline, None);
        }
        let Some(mut plan) = self.plan.take() else { return Ok(None) };
        if plan.rows_left > 0 {
            let left = rows_left(pipeline, &plan).map_err(Problem)?;
            if left < plan.rows_left {
                (plan.rows_left, plan.moved_at) = (left, runtime::now());
            } else if runtime::elapsed(plan.moved_at) > ROWS_WITHIN {
                return Err(Problem(format!("no row has been sent for {ROWS_WITHIN:?}")));
            }
        }
        let mut markers = Vec::new();
        if plan.rows_left > 0 {
            pipeline.reader.held = plan.skips.first().map(|skip| skip.key.0.clone());
        } else {
            // A skip stays in the plan until it is committed, because its marker may need
            // resending.
            plan.skips.retain(|skip| pipeline.writer.position(&skip.key) < skip.offsets.end);
            // The records between two skips of a partition are in no row, and are sent first.
            for skips in plan.skips.chunk_by(|a, b| a.key == b.key) {
                markers.extend(skip_markers(pipeline, &skips[0], &plan.target_table).await?);
            }
        }
        self.plan = (!plan.skips.is_empty()).then_some(plan);
        Ok((!markers.is_empty()).then(|| pipeline.reader.marker_batch_set(markers)))
    }

    /// Publishes the reason why the table cannot be used, and logs it when it changes.
    fn report(&mut self, pipeline: &Pipeline<'_>, problem: Option<String>) {
        self.has_problem = problem.is_some();
        let table = pipeline.route.settings().thin.as_ref().map_or("", |thin| &thin.table);
        pipeline.route.handle().update(|status| {
            if let Some(problem) = problem.as_ref().filter(|_| problem != status.thin_error) {
                log::warn!(
                    "mirror {}: cannot thin with {table}: {problem}; any backlog is sent in full",
                    status.name
                );
            }
            status.thin_error = problem;
        });
    }
}

/// Forgets the floor of a table that the route no longer uses, as nothing keeps it current.
pub(crate) async fn forget_floor(pipeline: &Pipeline<'_>) {
    let table = pipeline.route.settings().thin.as_ref().map(|thin| &thin.table);
    if table != Some(&pipeline.route.store().route().floor.table) {
        save_floor(pipeline.route, Floor::default()).await;
    }
}

fn may_thin(pipeline: &Pipeline<'_>) -> bool {
    pipeline.route.settings().thin.is_some() && pipeline.rollback.is_none()
}

/// The number of the table's offsets that the target needs before anything is skipped.
fn rows_left(pipeline: &Pipeline<'_>, plan: &Plan) -> Result<i64, String> {
    let mut left = 0;
    for (key, end) in &plan.row_ends {
        let read = pipeline.reader.partitions.iter().find(|read| read.key == *key);
        let (Some(read), Some(written)) = (read, pipeline.writer.written.get(key)) else {
            return Err(format!("partition {} of the table is not being mirrored", key.1));
        };
        let unsent = (end - written.position.progress.oldest_unsent()).max(0);
        if let Some(error) = read.error.as_ref().filter(|_| read.is_rejected && unsent > 0) {
            return Err(error.clone());
        }
        left += unsent;
    }
    Ok(left)
}

/// The markers for a skip, or none while records before it are still to be sent.
async fn skip_markers(
    pipeline: &Pipeline<'_>,
    skip: &Skip,
    target_table: &str,
) -> Result<Vec<Marker>, Error> {
    let (key, position) = (&skip.key, pipeline.writer.position(&skip.key));
    let is_free = |read: &ReadPartition| read.key == *key && !read.is_stuck();
    let source = pipeline.route.local();
    if !pipeline.reader.partitions.iter().any(is_free) {
        return Ok(Vec::new());
    }
    let (from, to) = (skip.offsets.start.max(position), skip.offsets.end);
    let mut markers = Vec::new();
    if position < from {
        if source.log_start(&key.0, key.1).await? < from {
            return Ok(markers);
        }
        // The reader would report all deleted records as lost, including the covered ones.
        let gap = Gap { from: position, to: from, reason: Gap::TRIMMED.into() };
        markers.push(Marker { key: key.clone(), gap, thinned: None });
    }
    let end = times(source, key, (to - LAST_RECORD_OFFSETS).max(from)..to).await?;
    let thinned = Thinned {
        table: target_table.into(),
        first_timestamp: times(source, key, from..to).await?.map(|(first, _)| first),
        last_timestamp: end.map(|(_, last)| last),
    };
    let gap = Gap { from, to, reason: Gap::THINNED.into() };
    markers.push(Marker { key: key.clone(), gap, thinned: Some(thinned) });
    Ok(markers)
}

/// The first and the last timestamp that one small fetch finds at the start of a range. There are
/// none if the log has dropped that start.
async fn times(
    source: &Client,
    key: &Key,
    offsets: Range<i64>,
) -> Result<Option<(i64, i64)>, Error> {
    const BYTES: i32 = 64 << 10;
    let from = FetchFrom::new(&key.0, key.1, offsets.start);
    let cursor = RecordCursor::fetch(source, from, FetchLimits::immediate(BYTES)).await?;
    let batches = cursor.into_iter().flatten().map_while(Result::ok);
    let mut times = None;
    for batch in batches.take_while(|batch| batch.header().base_offset.0 < offsets.end) {
        let Some(open) = batch.open_if_readable()? else { continue };
        for record in open.records().flatten().filter(|it| offsets.contains(&it.offset)) {
            times = Some((times.map_or(record.timestamp, |(first, _)| first), record.timestamp));
        }
    }
    Ok(times)
}
