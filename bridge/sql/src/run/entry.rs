//! One persistent query in a session: its committed progress, and its task while it runs.
//!
//! | state | event | next state |
//! |---|---|---|
//! | starting | its topic is open and its state is loaded | running |
//! | running | an input cannot be read | waiting; the task stays |
//! | running | its output cannot be written | waiting; it starts again after a pause |
//! | any | `PAUSE`; its owner loses a permission | paused; denied |
//! | running | it reaches a limit | failed |
//! | paused, failed | `RESUME` | starting |
//! | denied | the permission is back | starting |
//!
//! A query that stops drops its task, and with it everything since its last commit.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::outbox::Outbox;
use super::task::{Output, Task};
use super::writer::Writer;
use crate::access::Access;
use crate::catalog::{Definition, PROGRESS, Progress, Query, STATE};
use crate::limits::BURST_BYTES_MAX;
use crate::shared::Shared;
use crate::status::{QueryState, QueryStatus};
use weir_client::{Client, FetchFrom};
use weir_net::runtime::wall_ms;

/// The delay before a query that failed to start or to write is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The reason why a query does not run. It outlives the session in which it arose.
#[derive(Clone, Debug)]
pub struct Halt {
    state: QueryState,
    error: Option<String>,
    /// The query's attempt at that time.
    attempt: u32,
    at: Instant,
}

pub struct Entry {
    definition: Arc<Definition>,
    committed: Progress,
    running: Option<Running>,
    halt: Option<Halt>,
    /// The lag while it does not run.
    lag: u64,
}

struct Running {
    task: Task,
    writer: Writer,
    /// Why an input cannot be read.
    error: Option<String>,
    /// When it first read a record that its last commit does not cover.
    changed_at: Option<Instant>,
    /// Whether it has records in the open transaction.
    has_sent: bool,
}

impl Entry {
    pub fn new(definition: Arc<Definition>, committed: Progress, halt: Option<Halt>) -> Entry {
        Entry { definition, committed, running: None, halt, lag: 0 }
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

    pub fn has_sent(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.has_sent)
    }

    pub fn is_full(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.writer.is_full())
    }

    /// Whether it has results to commit, or a new state that other gateways should see.
    pub fn is_urgent(&self) -> bool {
        let has_results =
            self.running.as_ref().is_some_and(|it| it.has_sent || it.writer.has_pending());
        has_results
            || self.state().0 != self.committed.state && self.state().0 != QueryState::Starting
    }

    /// The time since it first read a record that is not committed.
    pub fn unsaved_for(&self) -> Option<Duration> {
        self.running.as_ref()?.changed_at.map(|at| at.elapsed())
    }

    pub fn state_bytes(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.task.state_bytes())
    }

    pub fn awaited(&self) -> impl Iterator<Item = FetchFrom> {
        self.running.iter().filter(|it| it.error.is_none()).flat_map(|it| it.task.awaited())
    }

    pub fn set_definition(&mut self, definition: Arc<Definition>) {
        self.definition = definition;
    }

    pub fn set_lag(&mut self, lag: u64) {
        self.lag = lag;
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
        self.running = None;
        self.halt = Some(Halt { state, error, attempt: self.query().attempt, at: Instant::now() });
    }

    /// Starts the query if nothing holds it back, and returns whether it did. Its state is empty.
    pub async fn start(&mut self, client: &Client, shared: &Shared) -> bool {
        let (definition, query) = (&*self.definition, self.query());
        let is_over = |halt: &Halt| match halt.state {
            QueryState::Waiting => halt.at.elapsed() >= RETRY_PAUSE,
            QueryState::Failed => halt.attempt != query.attempt,
            _ => false,
        };
        if self.running.is_some() || !self.halt.as_ref().is_none_or(is_over) {
            return false;
        }
        let plan = match definition.plan(query) {
            Ok(plan) => Rc::new(plan),
            Err(error) => {
                self.stop(QueryState::Failed, Some(error.message));
                return false;
            }
        };
        let access = shared.access(&definition.owner);
        match Writer::open((client, shared), (definition, query), plan.clone(), access.clone())
            .await
        {
            Ok(writer) => {
                let time = (query.start.since_ms, query.clock_runs);
                // The results so far are gone if the topic was deleted.
                let Progress { output_id, inputs, .. } = &mut self.committed;
                if std::mem::replace(output_id, writer.topic_id()) != writer.topic_id() {
                    let positions = inputs.iter_mut().flat_map(|input| &mut input.partitions);
                    positions.for_each(|position| position.first = position.offset);
                }
                let task = Task::new(plan, &self.committed, time, (shared.registry(), access));
                self.running =
                    Some(Running { task, writer, error: None, changed_at: None, has_sent: false });
                self.halt = None;
            }
            Err(error) => self.stop(QueryState::Waiting, Some(error.to_string())),
        }
        self.running.is_some()
    }

    /// Applies a record of the state's partition.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) {
        let saved = value
            .and_then(<[u8]>::split_first_chunk)
            .map(|(due, it)| (i64::from_be_bytes(*due), it));
        self.running.iter_mut().for_each(|running| running.task.state().load(key, saved));
    }

    pub async fn fill(&mut self, client: &Client) {
        let Some(running) = &mut self.running else { return };
        running.error = running.task.fill(client).await.err().map(|error| error.to_string());
    }

    /// Works for one turn, and returns whether there is more to do. The error is a limit that the
    /// query has reached. `room` is the memory that the other queries leave.
    pub fn work(&mut self, state_bytes_max: usize, room: usize) -> Result<bool, String> {
        let Some(Running { task, writer, changed_at, .. }) = &mut self.running else {
            return Ok(false);
        };
        let has_more = task.work(writer, state_bytes_max.min(room));
        if task.counters() != self.committed.counters {
            changed_at.get_or_insert_with(Instant::now);
        }
        let advice = "Raise queries.state_bytes and restart, or use fewer keys or shorter windows";
        match task.state_bytes() {
            _ if writer.has_overflowed() => {
                Err(format!("one record caused more than {} MiB of results", BURST_BYTES_MAX >> 20))
            }
            usize::MAX => Err("the values of one key are too large to store".into()),
            bytes if bytes > state_bytes_max => Err(format!(
                "its state has reached the limit of {} KiB. {advice}",
                state_bytes_max >> 10
            )),
            bytes if bytes > room => {
                Err(format!("all queries together have reached their memory limit. {advice}"))
            }
            _ => Ok(has_more),
        }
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
        if let Some(Running { task, changed_at, .. }) = &mut self.running {
            task.state().save(&mut |key, saved| {
                let value = saved.map(|(due, value)| [&due.to_be_bytes(), value].concat());
                let key = [&id, key].concat();
                fits &= outbox.push_to(STATE as usize, now, (Some(&key), value.as_deref()), &[]);
            });
            (self.committed.inputs, self.committed.counters) = (task.positions(), task.counters());
            (self.committed.state_bytes, *changed_at) = (task.state_bytes() as u64, None);
        }
        let key = self.query().progress_key();
        let value = serde_json::to_vec(&self.committed).expect("it is plain data");
        fits && outbox.push_to(PROGRESS as usize, now, (Some(key.as_bytes()), Some(&value)), &[])
    }

    pub fn note_commit(&mut self) {
        self.running.iter_mut().for_each(|running| running.has_sent = false);
    }

    pub fn status(&self, shared: &Shared) -> QueryStatus {
        let (state, error) = self.state();
        let mut status = shared.status_of(&self.definition, &self.committed);
        (status.state, status.error, status.runs_here, status.lag) =
            (state, error.map(String::from), true, self.lag);
        if let Some(Running { task, .. }) = &self.running {
            (status.counters, status.lag, status.state_bytes) =
                (task.counters(), task.lag(), task.state_bytes() as u64);
        }
        status
    }

    fn state(&self) -> (QueryState, Option<&str>) {
        match (&self.running, &self.halt) {
            (Some(Running { error: Some(error), .. }), _) => (QueryState::Waiting, Some(error)),
            (Some(_), _) => (QueryState::Running, None),
            (None, Some(halt)) => (halt.state, halt.error.as_deref()),
            (None, None) => (QueryState::Starting, None),
        }
    }
}
