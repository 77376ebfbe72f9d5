//! One persistent query in a session: its committed progress, and its task while it runs.
//!
//! | state | event | next state |
//! |---|---|---|
//! | starting | its topic is open and its state is loaded | running |
//! | running | an input or a schema cannot be read | waiting; the task stays |
//! | running | memory or space in the log is short | waiting; the task stays |
//! | running | memory runs out halfway through a record | waiting; it starts again later |
//! | running | its output cannot be written | waiting, until a later attempt has written it |
//! | any | `PAUSE`; its owner loses a permission | paused; denied |
//! | running | its state reaches the limit | failed |
//! | running | it was replaced, and has committed its converted state | starting |
//! | paused, failed | `RESUME` | starting |
//! | failed | it was replaced | starting |
//! | denied | the permission is back | starting |
//!
//! A query that stops drops its task, and with it everything since its last commit.

mod listing;
mod start;

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::clock::Feed;
use super::handover::Handover;
use super::outbox::Outbox;
use super::pace::Pace;
use super::space::{self, Flow};
use super::task::{FieldUse, Output, Task, Turn};
use super::writer::Writer;
use crate::access::Access;
use crate::catalog::{Definition, PROGRESS, Progress, Query, STATE};
use crate::meter::Overrun;
use crate::plan::Change;
use crate::shared::Shared;
use crate::status::{Counters, QueryState, QueryStatus};
use weir_client::{Client, FetchFrom, Follower, STUCK_AFTER};
use weir_net::budget::Pool;
use weir_net::runtime::wall_ms;

/// The longest time for which a query that waits for memory holds up the others.
const PATIENCE: Duration = Duration::from_millis(200);

/// Shorter waits for memory are ordinary turn-taking, and are not reported.
const STARVED_AFTER: Duration = Duration::from_secs(5);

const STATE_ADVICE: &str =
    "Raise queries.state_bytes and restart, or use fewer keys or shorter windows";

/// The reason why a query does not run. It outlives the session in which it arose.
#[derive(Clone, Debug)]
pub struct Halt {
    state: QueryState,
    error: Option<String>,
    /// The query's attempt at that time.
    attempt: u32,
    at: Instant,
    /// The memory that must be free before it is worth starting again.
    needs: Option<(Pool, usize)>,
    /// Whether its output was refused. Starting again does not show that this is over.
    is_refused: bool,
}

pub struct Entry {
    definition: Arc<Definition>,
    committed: Progress,
    running: Option<Running>,
    halt: Option<Halt>,
    /// Its backlog when it last did not work, and whether it has worked since.
    backlog: Backlog,
    is_backlog_stale: bool,
    flow: Flow,
    is_out_of_space: bool,
    pace: Pace,
    listing: Option<listing::Listing>,
}

struct Running {
    task: Task,
    writer: Writer,
    /// Why an input cannot be read.
    error: Option<String>,
    /// Why its output was refused before it started, until results are committed or none are left.
    refusal: Option<String>,
    is_new: bool,
    /// Set once its state is that of a new definition. It must then be committed before any turn.
    handover: Option<Handover>,
    /// When it first read a record that its last commit does not cover.
    changed_at: Option<Instant>,
    /// Whether it has records in the open transaction.
    has_sent: bool,
    follower: Follower<(usize, i32)>,
    /// The time for which it had stalled at its last turn.
    stalled_for: Duration,
    /// Since when its turns have lacked the memory to move.
    starved_since: Option<Instant>,
}

impl Entry {
    pub fn new(definition: Arc<Definition>, committed: Progress, halt: Option<Halt>) -> Entry {
        Entry {
            definition,
            committed,
            running: None,
            halt,
            backlog: Backlog::default(),
            is_backlog_stale: true,
            flow: Flow::default(),
            is_out_of_space: false,
            pace: Pace::default(),
            listing: None,
        }
    }

    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    pub fn query(&self) -> &Query {
        self.definition.query.as_ref().expect("entries are made of queries")
    }

    pub fn committed(&self) -> &Progress {
        &self.committed
    }

    pub fn halt(&self) -> Option<&Halt> {
        self.halt.as_ref()
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether it takes turns.
    pub fn is_working(&self) -> bool {
        self.is_running() && !self.is_out_of_space
    }

    /// Whether it has not had a turn with its current definition yet.
    pub fn is_new(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.is_new || self.is_replaced())
    }

    /// Whether its state belongs to an earlier definition.
    fn is_replaced(&self) -> bool {
        self.committed.revision != self.query().revision
    }

    pub fn has_handed_over(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.handover.is_some())
    }

    pub fn flow(&mut self) -> &mut Flow {
        &mut self.flow
    }

    pub fn has_sent(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.has_sent)
    }

    pub fn is_full(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.writer.is_full())
    }

    /// Whether it has results to commit, or a new state that other gateways should see. The first
    /// loss of each kind counts, too: its count must not return to 0 after an acknowledgement.
    pub fn is_urgent(&self) -> bool {
        self.has_output() || self.has_news()
    }

    /// Like [`Entry::is_urgent`], except for results that can wait for a later commit.
    pub fn is_due(&self) -> bool {
        self.has_output() && self.pace.allows(Instant::now()) || self.has_news()
    }

    fn has_output(&self) -> bool {
        self.running.as_ref().is_some_and(Running::has_results)
            || self.listing.as_ref().is_some_and(listing::Listing::needs_commit)
    }

    fn has_news(&self) -> bool {
        let losses = |it: Counters| [it.late, it.unreadable, it.missed].map(|count| count > 0);
        let has_news = |it: &Running| {
            losses(it.task.counters()) != losses(self.committed.counters)
                || it.task.missing_field() != FieldUse::first_gone(&self.committed.fields)
        };
        self.running.as_ref().is_some_and(has_news)
            || self.has_handed_over()
            || self.state().0 != self.committed.state && self.state().0 != QueryState::Starting
    }

    /// The time since it first read a record that is not committed.
    pub fn unsaved_for(&self) -> Option<Duration> {
        self.running.as_ref()?.changed_at.map(|at| at.elapsed())
    }

    pub fn state_bytes(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.task.state_bytes())
    }

    pub fn saved_bytes_max(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.task.saved_bytes_max())
    }

    /// The memory of the records that it has fetched but not read.
    pub fn buffered_bytes(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.task.buffered_bytes())
    }

    /// The memory of the results that it has not sent.
    pub fn pending_bytes(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.writer.bytes())
    }

    pub fn awaited(&self) -> impl Iterator<Item = FetchFrom> {
        let working = self.running.iter().filter(|it| it.error.is_none() && !self.is_out_of_space);
        working.flat_map(|it| it.task.awaited())
    }

    pub fn set_definition(&mut self, definition: Arc<Definition>) {
        self.definition = definition;
    }

    pub fn needs_backlog(&self, is_due: bool) -> bool {
        !self.is_working() && (is_due || self.is_backlog_stale)
    }

    pub fn set_backlog(&mut self, backlog: Backlog) {
        (self.backlog, self.is_backlog_stale) = (backlog, false);
    }

    pub fn set_out_of_space(&mut self, is_out_of_space: bool) {
        self.is_out_of_space = is_out_of_space;
        if is_out_of_space && self.is_running() {
            let name = &self.definition.source.name;
            weir_protocol::limit_reached!("query {name} is waiting: {}", space::MESSAGE);
            self.release();
        }
    }

    /// Drops the records that it has fetched but not read.
    pub fn release(&mut self) {
        self.running.iter_mut().for_each(|running| running.task.release());
    }

    /// Returns the memory of what it has sent.
    pub fn settle(&mut self) {
        self.running.iter_mut().for_each(|running| running.task.settle(&running.writer));
    }

    /// Applies the current permissions, and returns any reason why the query may not run.
    pub fn check(&mut self, access: Access) -> Option<(QueryState, Option<String>)> {
        if let Some(permission) = self.definition.missing_permission(self.query(), &access) {
            let error = match access.is_removed() {
                true => "its owner has been removed".into(),
                false => format!("its owner may not {permission}"),
            };
            let hint = "Grant the permission, or change the owner with ALTER QUERY";
            return Some(match self.query().is_paused {
                true => (QueryState::Paused, None),
                false => (QueryState::Denied, Some(format!("{error}. {hint}"))),
            });
        }
        if let Some(Running { task, writer, .. }) = &mut self.running {
            task.set_access(access.clone());
            writer.set_access(access);
        }
        self.halt.take_if(|halt| matches!(halt.state, QueryState::Paused | QueryState::Denied));
        self.query().is_paused.then_some((QueryState::Paused, None))
    }

    /// Stops the query. If it has records in the open transaction, that must not be committed.
    pub fn stop(&mut self, state: QueryState, error: Option<String>) {
        let name = &self.definition.source.name;
        if let Some(error) = error.as_ref().filter(|_| self.committed.error != error) {
            log::warn!("query {name}: {state}: {error}");
        }
        let (attempt, at) = (self.query().attempt, Instant::now());
        self.running = None;
        self.listing.iter_mut().for_each(listing::Listing::roll_back);
        self.halt = Some(Halt { state, error, attempt, at, needs: None, is_refused: false });
    }

    /// Stops the query because its output was refused.
    pub fn suspend(&mut self, error: String) {
        self.stop(QueryState::Waiting, Some(error));
        self.halt.iter_mut().for_each(|halt| halt.is_refused = true);
    }

    /// Stops the query at a limit. It starts again by itself if memory was merely short.
    pub fn stop_at(&mut self, overrun: Overrun, state_bytes_max: usize, room: usize) {
        let error = match overrun {
            Overrun::State if room < state_bytes_max => {
                format!("all queries together have reached their memory limit. {STATE_ADVICE}")
            }
            Overrun::State => {
                format!("{} of {} KiB. {STATE_ADVICE}", overrun.message(), state_bytes_max >> 10)
            }
            _ => overrun.message(),
        };
        weir_protocol::limit_reached!("query {} has stopped: {error}", self.definition.source.name);
        let state = if overrun.is_temporary() { QueryState::Waiting } else { QueryState::Failed };
        self.stop(state, Some(error));
        if let (Overrun::Memory(pool, shortage), Some(halt)) = (overrun, &mut self.halt) {
            halt.needs = Some((pool, shortage.bytes));
        }
    }

    pub fn feed(&self) -> Feed {
        self.running.as_ref().map_or(Feed::stopped(self.committed.clock), |it| it.task.feed())
    }

    pub async fn fill(&mut self, client: &Client, feeds: &[Option<Feed>]) {
        let is_current = !self.is_replaced();
        let Some(running) = self.running.as_mut().filter(|_| is_current) else { return };
        let outcome = running.task.fill(client, feeds, PATIENCE).await;
        let obstacle = running.task.obstacle().map(String::from);
        running.error = outcome.err().map(|error| error.to_string()).or(obstacle);
    }

    /// Works for one turn. After an error, the query must be stopped.
    pub fn work(&mut self, state_bytes_max: usize) -> Result<Turn, Overrun> {
        if self.is_replaced() {
            return self.hand_over(state_bytes_max);
        }
        let Some(running) = &mut self.running else { return Ok(Turn::Idle) };
        let pending = running.writer.pending_bytes();
        self.is_backlog_stale = true;
        let turn = running.task.work(&mut running.writer, state_bytes_max)?;
        self.flow.read += running.task.take_read_bytes();
        self.flow.written += (running.writer.pending_bytes() - pending) as u64;
        self.listing.iter_mut().for_each(|listing| listing.update(&mut running.task));
        let Running { task, .. } = &*running;
        if task.counters() != self.committed.counters || task.has_outrun(&self.committed) {
            running.changed_at.get_or_insert_with(Instant::now);
        }
        running.note_turn(turn);
        Ok(turn)
    }

    fn hand_over(&mut self, state_bytes_max: usize) -> Result<Turn, Overrun> {
        let (Some(running @ Running { handover: None, .. }), Some(query)) =
            (&mut self.running, &self.definition.query)
        else {
            return Ok(Turn::Idle);
        };
        let (old, new) = match self.definition.plan(query) {
            Ok(new) => (running.task.plan(), new),
            Err(error) => {
                running.error = Some(error.message);
                return Ok(Turn::Idle);
            }
        };
        let change = Change::new(&old, &new);
        if running.task.hand_over(&change, &mut running.writer, state_bytes_max)? == Turn::Idle {
            running.handover = Some(Handover::new(&change, query));
        }
        Ok(Turn::More)
    }

    pub async fn prepare(&mut self, client: &Client) -> weir_client::Result<()> {
        match &mut self.running {
            Some(running) => running.writer.prepare(client).await,
            None => Ok(()),
        }
    }

    /// Returns the outboxes, whose contents then count as sent.
    pub fn outboxes(&mut self) -> impl Iterator<Item = &mut Outbox> {
        self.running.iter_mut().flat_map(|running| {
            running.has_sent |= running.writer.has_pending();
            running.writer.outboxes()
        })
    }

    /// Adds the progress and the changes of the state to the outbox of `__queries`. Returns false
    /// if a record is too large, in which case the transaction must not be committed.
    pub fn save(&mut self, outbox: &mut Outbox) -> bool {
        let (id, now, mut fits) = (self.query().id.to_be_bytes(), wall_ms(), true);
        let (state, error) = self.state();
        (self.committed.state, self.committed.error) = (state, error.map(String::from));
        if let Some(Running { task, changed_at, handover, .. }) = &mut self.running {
            task.state().save(&mut |key, saved| {
                let value = saved.map(|(due, value)| [&due.to_be_bytes(), value].concat());
                let key = [&id, key].concat();
                fits &= outbox.push_to(STATE as usize, now, (Some(&key), value.as_deref()), &[]);
            });
            task.save(&mut self.committed);
            handover.iter().for_each(|handover| handover.apply(&mut self.committed));
            *changed_at = None;
        }
        if let Some((listing, query)) = self.listing.as_mut().zip(self.definition.query.as_ref()) {
            fits &= listing.save(query, outbox);
        }
        self.committed.version = self.committed.least_version();
        let key = self.query().progress_key();
        let value = serde_json::to_vec(&self.committed).expect("it is plain data");
        fits && outbox.push_to(PROGRESS as usize, now, (Some(key.as_bytes()), Some(&value)), &[])
    }

    /// `patience` is the time for which its next results may wait.
    pub fn note_commit(&mut self, patience: Duration) {
        self.running.take_if(|running| running.handover.is_some());
        if let Some(running) = self.running.as_mut().filter(|running| running.has_sent) {
            (running.has_sent, running.refusal) = (false, None);
            running.task.note_committed();
            self.pace.committed(Instant::now(), patience);
        }
    }

    pub fn status(&self, shared: &Shared) -> QueryStatus {
        let (state, error) = self.state();
        let mut status = shared.status_of(&self.definition, &self.committed);
        (status.state, status.error, status.runs_here) = (state, error.map(String::from), true);
        if let Some(Running { task, .. }) = &self.running {
            (status.counters, status.state_bytes) = (task.counters(), task.state_bytes() as u64);
        }
        self.backlog.report(&mut status);
        if let Some(running) = self.running.as_ref().filter(|_| self.is_working()) {
            status.lag = running.follower.lag();
            let is_stuck = running.stalled_for >= STUCK_AFTER;
            status.stuck_seconds = is_stuck.then_some(running.stalled_for.as_secs());
        }
        status
    }

    fn state(&self) -> (QueryState, Option<&str>) {
        match (&self.running, &self.halt) {
            (Some(_), _) if self.is_out_of_space => (QueryState::Waiting, Some(space::MESSAGE)),
            (Some(running), _) => match running.error.as_deref().or(running.refusal.as_deref()) {
                None => (QueryState::Running, None),
                error => (QueryState::Waiting, error),
            },
            (None, Some(halt)) => (halt.state, halt.error.as_deref()),
            (None, None) => (QueryState::Starting, None),
        }
    }
}

impl Running {
    fn new(task: Task, writer: Writer, refusal: Option<String>) -> Running {
        Running {
            task,
            writer,
            error: None,
            refusal,
            is_new: true,
            handover: None,
            changed_at: None,
            has_sent: false,
            follower: Follower::new(Instant::now()),
            stalled_for: Duration::ZERO,
            starved_since: None,
        }
    }

    fn has_results(&self) -> bool {
        self.has_sent || self.writer.has_pending()
    }

    fn note_turn(&mut self, turn: Turn) {
        self.is_new = false;
        if !self.has_results() {
            self.task.note_committed();
            self.refusal.take_if(|_| turn == Turn::Idle);
        }
        let now = Instant::now();
        let has_moved = self.follower.observe(self.task.places(), now);
        if self.writer.has_pending() && turn == Turn::More {
            self.follower.rest_until(now);
        }
        self.stalled_for =
            now.saturating_duration_since(self.follower.stalled_from(Duration::ZERO));
        let is_starved = turn == Turn::Starved && (!has_moved || self.follower.lag() == Some(0));
        self.starved_since = is_starved.then(|| self.starved_since.unwrap_or(now));
        if self.starved_since.is_some_and(|since| now - since >= STARVED_AFTER) {
            weir_protocol::limit_reached!("query: a query is waiting for memory");
            self.error.get_or_insert_with(|| "the gateway is short of memory".into());
        }
    }
}
