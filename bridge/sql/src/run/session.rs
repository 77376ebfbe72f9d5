//! Runs all persistent queries under one producer epoch, from fencing to the first error.
//!
//! A session starts by fencing its predecessor, which aborts or completes what that left open, and
//! then reads everything back. Every error ends the session, so it never matters whether a commit
//! whose response was lost has happened.
//!
//! Why one transaction for all queries, at most once a second: each costs several flushes whatever
//! its size. On a card with a flush budget, steady results [wait longer](super::pace).
//!
//! Queries take turns in rounds. Those whose last turn was cheap go first, and each owner's queries
//! get a limited time in a round, so that costly queries delay few others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;

use super::backlog::Survey;
use super::clock::Feed;
use super::entry::{Entry, Halt};
use super::inputs::wait_for_records;
use super::orphans;
use super::outbox::{Failure, Outbox, Sender};
use super::runner::whose_turn;
use super::space::Space;
use super::task::Turn;
use crate::catalog::{self, Definition, Entries, Progress, RESULTS_WRITER, STATE, TOPIC};
use crate::limits::QUERY_SHARES;
use crate::shared::Shared;
use crate::source::Source;
use crate::status::QueryState;
use crate::store::{self, Reach};
use weir_client::{Client, ErrorKind, OwnedRecord, Transaction, TransactionalId};
use weir_net::budget::{Budget, Pool};
use weir_net::runtime::sleep_until;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a query without results saves its position.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// The least time between two rounds that have both reached the end of their inputs.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// The interval between checks of the definitions, the site and the lag of stopped queries.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time that a transaction blocks consumers if no other gateway takes over.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The time after which the remaining queries of an owner wait for the next round.
const OWNER_TIME: Duration = Duration::from_millis(100);

/// Results and state are produced early once they take this much memory, but committed no sooner.
const PENDING_BYTES_MAX: usize = 2 << 20;

pub struct Session<'s> {
    shared: &'s Shared,
    client: Client,
    /// A fetch that waits holds up the requests behind it, so it has connections of its own.
    waiter: Client,
    budget: Budget,
    sender: Sender,
    space: Space,
    /// The outbox of `__queries`.
    own: Outbox,
    entries: Vec<Entry>,
    /// For each entry, a time that orders the turns. A costly turn moves it further ahead.
    due: Vec<Instant>,
    definitions: Entries<Definition>,
    progress: Entries<Progress>,
    rights_version: Option<u64>,
    checked_at: Instant,
    /// When all queries last had their turns, unless one of them had more to do.
    rested_at: Option<Instant>,
    committed_at: Option<Instant>,
}

/// The reason why a session ends.
pub enum End {
    /// The gateway stops or cannot write, another one has taken over, or a query was dropped.
    Over,
    /// A query has stopped with records in the open transaction.
    Abort,
    Failed(Failure),
}

impl<'s> Session<'s> {
    /// `halts` has the queries that an earlier session has stopped, by id.
    pub async fn start(shared: &'s Shared, halts: &[(u64, Halt)]) -> Result<Session<'s>, Failure> {
        let client = shared.client();
        let id = TransactionalId { id: RESULTS_WRITER.into(), timeout: TRANSACTION_TIMEOUT };
        let sender = Sender::new(Transaction::start(client.clone(), &id).await?);
        store::prepare(&client).await?;
        let own = Outbox::open(&client, TOPIC).await?;
        if client.topic(TOPIC).await?.partitions.len() <= STATE as usize {
            let context = format!("the topic {TOPIC} was not created by Weir: delete it");
            return Err(weir_client::Error::new(ErrorKind::Login, context).into());
        }
        let mut session = Session {
            definitions: shared.definitions().read(&client, Reach::Complete).await?,
            progress: shared.progress().read(&client, Reach::Complete).await?,
            waiter: shared.client(),
            budget: client.budget(),
            space: Space::default(),
            entries: Vec::new(),
            due: Vec::new(),
            rights_version: None,
            checked_at: Instant::now(),
            rested_at: None,
            committed_at: None,
            shared,
            client,
            sender,
            own,
        };
        session.add_entries(halts);
        let Session { client, definitions, progress, sender, own, .. } = &mut session;
        orphans::remove(client, (definitions, progress), (sender, own)).await?;
        Ok(session)
    }

    pub fn halts(&self) -> Vec<(u64, Halt)> {
        self.entries.iter().filter_map(|it| Some((it.query().id, it.halt()?.clone()))).collect()
    }

    /// Lets the queries that write to a topic wait.
    pub fn suspend_writers(&mut self, topic: &str, error: &weir_client::Error) {
        for entry in &mut self.entries {
            let definition = entry.definition();
            let writes =
                definition.source.topic == topic || definition.aside(entry.query()) == topic;
            if writes && entry.is_running() {
                entry.suspend(error.to_string());
                self.shared.set_waiting(&error.to_string(), Some(entry.query().id));
            }
        }
    }

    pub async fn run(&mut self) -> End {
        let mut is_woken = true;
        loop {
            match self.round(is_woken).await {
                Ok(is_signalled) => is_woken = is_signalled,
                Err(end) => return end,
            }
        }
    }

    /// Returns whether the definitions may have changed.
    async fn round(&mut self, is_woken: bool) -> Result<bool, End> {
        let start = Instant::now();
        let is_checking = is_woken || self.checked_at.elapsed() >= CHECK_INTERVAL;
        if is_checking {
            self.follow_catalog().await?;
            self.check_permissions()?;
            self.start_queries().await?;
        }
        // A script wakes the session with each statement, which is no reason for all to fetch.
        let is_rested = self.rested_at.is_some_and(|at| at.elapsed() < COMMIT_INTERVAL / 2);
        let are_resting = is_woken && is_rested;
        let has_more = self.take_turns(are_resting).await?;
        if has_more || !are_resting {
            self.rested_at = (!has_more).then_some(start);
        }
        if self.entries.iter().any(Entry::has_handed_over) {
            self.commit(false).await?;
            self.start_queries().await?;
        } else if self.committed_at.is_none_or(|at| at.elapsed() >= COMMIT_INTERVAL) {
            self.commit(false).await?;
        }
        let mut survey = Survey::default();
        for entry in self.entries.iter_mut().filter(|entry| entry.needs_backlog(is_checking)) {
            entry.set_backlog(survey.backlog(&self.client, entry.query(), entry.committed()).await);
        }
        let statuses = self.entries.iter().map(|it| (it.query().id, it.status(self.shared)));
        self.shared.set_status(statuses.collect());
        self.shared.set_alarms(self.entries.iter().filter_map(Entry::alarms).collect());
        if has_more {
            return Ok(self.shared.take_signal());
        }
        let signalled = async {
            self.shared.signalled().await;
            true
        };
        Ok(self.wait(start).or(signalled).await)
    }

    /// Returns whether any query has more to do. While the others rest, only new ones take a turn.
    async fn take_turns(&mut self, are_resting: bool) -> Result<bool, End> {
        self.due.resize(self.entries.len(), Instant::now());
        let mut order: Vec<usize> = (0..self.entries.len()).collect();
        order.sort_by_key(|index| self.due[*index]);
        let (mut has_more, mut spent) = (false, Vec::<(usize, Duration)>::new());
        for index in order {
            self.space.check(&self.client, &mut self.entries, self.sender.sent_bytes()).await;
            if !self.entries[index].is_working() || are_resting && !self.entries[index].is_new() {
                continue;
            }
            let owner = |index: usize| self.entries[index].definition().owner.name();
            let own = spent.iter().filter(|(other, _)| owner(*other) == owner(index));
            if own.map(|(_, time)| *time).sum::<Duration>() >= OWNER_TIME {
                has_more = true;
                continue;
            }
            let (turn, cost) = self.take_turn(index).await?;
            has_more |= turn == Turn::More;
            spent.push((index, cost));
            self.due[index] = Instant::now() + cost * 2 * self.entries.len() as u32;
        }
        Ok(has_more)
    }

    /// Returns the outcome and the time that the turn has taken. Finding no records costs nothing.
    async fn take_turn(&mut self, index: usize) -> Result<(Turn, Duration), End> {
        let start = Instant::now();
        let feed = |input: &Source| {
            let writers =
                self.entries.iter().filter(|it| it.definition().source.topic == input.topic);
            writers.map(Entry::feed).reduce(Feed::and)
        };
        let feeds: Vec<_> = self.entries[index].query().inputs.iter().map(feed).collect();
        self.entries[index].fill(&self.client, &feeds).await;
        self.entries[index].note_cut(self.shared);
        // Permissions are checked after the fetch, so that nothing is used that arrived later.
        self.check_permissions()?;
        let (filled_at, has_records) = (Instant::now(), self.entries[index].buffered_bytes() > 0);
        let turn = self.work(index)?;
        let cost = if has_records || turn == Turn::Starved { start } else { filled_at }.elapsed();
        // Queries keep records between turns only in half of the memory for them, and only while no
        // other task needs it. The rest fetch theirs again, so that any number can catch up.
        let buffered = self.entries.iter().map(Entry::buffered_bytes).sum::<usize>();
        if turn == Turn::Starved || buffered > 0 && self.budget.is_contended() {
            self.entries.iter_mut().for_each(Entry::release);
        } else if buffered > 0 && buffered > self.budget.capacity(Pool::Section) / 2 {
            self.entries[index].release();
        }
        let pending = self.entries.iter().map(Entry::pending_bytes).sum::<usize>();
        if self.entries[index].is_full() || pending > PENDING_BYTES_MAX || turn == Turn::Starved {
            self.prepare().await?;
            self.send().await?;
        }
        Ok((turn, cost))
    }

    /// Waits for the next commit if one is needed, and otherwise for records. Returns false.
    async fn wait(&self, round_start: Instant) -> bool {
        let next_commit = self.committed_at.map_or(round_start, |at| at + COMMIT_INTERVAL);
        sleep_until(next_commit.max(round_start + ROUND_INTERVAL)).await;
        if !self.entries.iter().any(Entry::is_due) {
            // In a site, the request returns only when all leaders have responded.
            let limit = if self.shared.is_standalone() { CHECK_INTERVAL } else { ROUND_INTERVAL };
            let awaited = self.entries.iter().flat_map(Entry::awaited).collect();
            wait_for_records(&self.waiter, awaited, limit).await;
        }
        false
    }

    fn work(&mut self, index: usize) -> Result<Turn, End> {
        let (limit, own) = (self.shared.state_bytes_max(), self.entries[index].state_bytes());
        let others = self.entries.iter().map(Entry::state_bytes).sum::<usize>() - own;
        let room = limit.saturating_mul(QUERY_SHARES).saturating_sub(others).max(own);
        let entry = &mut self.entries[index];
        entry.work(limit.min(room)).or_else(|overrun| {
            let has_sent = entry.has_sent();
            entry.stop_at(overrun, limit, room);
            if has_sent { Err(End::Abort) } else { Ok(Turn::Idle) }
        })
    }

    fn stop(&mut self, index: usize, state: QueryState, error: Option<String>) -> Result<(), End> {
        let has_sent = self.entries[index].has_sent();
        self.entries[index].stop(state, error);
        if has_sent { Err(End::Abort) } else { Ok(()) }
    }

    /// Applies new definitions, and ends the session if it should not continue.
    async fn follow_catalog(&mut self) -> Result<(), End> {
        self.checked_at = Instant::now();
        let definitions = self.shared.definitions().read(&self.client, Reach::Visible).await?;
        let current = |entry: &Entry| {
            catalog::queries(&definitions).find(|(_, it)| it.id == entry.query().id)
        };
        if self.client.is_read_only() || self.entries.iter().any(|entry| current(entry).is_none()) {
            return Err(End::Over);
        }
        let has_queries = catalog::queries(&definitions).next().is_some();
        let is_over = self.shared.is_stopping()
            || !has_queries
            || whose_turn(&self.client).await? != weir_client::Turn::Here;
        let is_edited = |it: &Entry| {
            it.is_working() && current(it).is_some_and(|new| new.1.revision != it.query().revision)
        };
        // The old definition gets the records that have arrived since the last round.
        if !is_over && self.entries.iter().any(is_edited) {
            self.take_turns(false).await?;
        }
        let pauses = |it: &Entry| it.is_running() && current(it).is_some_and(|it| it.1.is_paused);
        if is_over || self.entries.iter().any(|it| pauses(it) || it.has_handed_over()) {
            self.check_permissions()?;
            self.entries.iter_mut().for_each(Entry::note_end);
            self.commit(true).await?;
        }
        if is_over {
            return Err(End::Over);
        }
        if !Arc::ptr_eq(&definitions, &self.definitions) {
            for entry in &mut self.entries {
                if let Some((definition, _)) = current(entry) {
                    entry.set_definition(definition.clone());
                }
            }
            (self.definitions, self.rights_version) = (definitions, None);
            self.add_entries(&[]);
        }
        Ok(())
    }

    /// Adds the queries that are new. One whose progress is of a newer release is left alone.
    fn add_entries(&mut self, halts: &[(u64, Halt)]) {
        for (definition, query) in catalog::queries(&self.definitions) {
            if self.entries.iter().all(|entry| entry.query().id != query.id)
                && let Some(progress) = query.progress(&self.progress)
            {
                let halt =
                    halts.iter().find(|(id, _)| *id == query.id).map(|(_, halt)| halt.clone());
                self.entries.push(Entry::new(definition.clone(), progress, halt));
            }
        }
    }

    fn check_permissions(&mut self) -> Result<(), End> {
        let version = self.shared.rights_version();
        if self.rights_version.replace(version) == Some(version) {
            return Ok(());
        }
        for index in 0..self.entries.len() {
            let access = self.shared.access(&self.entries[index].definition().owner);
            if let Some((state, error)) = self.entries[index].check(access) {
                self.stop(index, state, error)?;
            }
        }
        Ok(())
    }

    async fn start_queries(&mut self) -> Result<(), End> {
        let mut loading = Vec::new();
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if entry.start(&self.client, self.shared).await && entry.may_have_saved_state() {
                loading.push((entry.query().id.to_be_bytes(), index));
            }
        }
        if loading.is_empty() {
            return Ok(());
        }
        self.entries.iter_mut().for_each(Entry::release);
        // State is written only right before a commit, so the open transaction has none.
        let mut load = |record: OwnedRecord| {
            if let Some((id, key)) = record.key.as_deref().and_then(<[u8]>::split_first_chunk)
                && let Some((_, index)) = loading.iter().find(|(wanted, _)| wanted == id)
            {
                self.entries[*index].load(key, record.value.as_deref());
            }
        };
        store::read(&self.client.budgeted(), (STATE, 0), Reach::Complete, &mut load).await?;
        for (_, index) in loading {
            self.entries[index].check_loaded(self.shared.state_bytes_max());
        }
        Ok(())
    }

    /// Produces the contents of the queries' outboxes.
    async fn send(&mut self) -> Result<(), End> {
        let mut outboxes: Vec<_> = self.entries.iter_mut().flat_map(Entry::outboxes).collect();
        self.sender.send(&mut outboxes).await.map_err(End::Failed)?;
        self.entries.iter_mut().for_each(Entry::settle);
        Ok(())
    }

    async fn prepare(&mut self) -> Result<(), End> {
        for index in 0..self.entries.len() {
            if let Err(error) = self.entries[index].prepare(&self.client).await {
                self.stop(index, QueryState::Waiting, Some(error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Commits if any query needs it. The others join in when their own turn is near.
    async fn commit(&mut self, saves_all: bool) -> Result<(), End> {
        let start = Instant::now();
        self.prepare().await?;
        let has_waited =
            |entry: &Entry, time: Duration| entry.unsaved_for().is_some_and(|it| it >= time);
        let saves_all =
            saves_all || self.entries.iter().any(|entry| has_waited(entry, SAVE_INTERVAL));
        let is_urgent =
            self.own.bytes() > 0 || self.sender.is_open() || self.entries.iter().any(Entry::is_due);
        if !is_urgent && !saves_all {
            return Ok(());
        }
        let age_min = if saves_all { Duration::ZERO } else { SAVE_INTERVAL * 2 / 3 };
        // A commit frees memory, so it cannot wait for any. It copies one query's state at a time.
        let mut memory = self.budget.empty(Pool::Work);
        for entry in &mut self.entries {
            if !entry.is_urgent() && !has_waited(entry, age_min) {
                continue;
            }
            if self.own.bytes() + entry.saved_bytes_max() > PENDING_BYTES_MAX {
                self.sender.send(&mut [&mut self.own]).await.map_err(End::Failed)?;
            }
            memory.force_resize(self.own.bytes() + entry.saved_bytes_max());
            if !entry.save(&mut self.own) {
                let error = format!("its state or its positions do not fit into {TOPIC}");
                entry.stop(QueryState::Failed, Some(error));
                return Err(End::Abort);
            }
        }
        let mut outboxes: Vec<_> = self.entries.iter_mut().flat_map(Entry::outboxes).collect();
        outboxes.push(&mut self.own);
        self.sender.send(&mut outboxes).await.map_err(End::Failed)?;
        drop(memory);
        self.entries.iter_mut().for_each(Entry::settle);
        if self.sender.is_open() {
            let patience = self.sender.commit().await?;
            // Another query may raise an alarm from these results.
            let inputs = self.entries.iter().flat_map(|it| &it.query().inputs);
            let inputs: Vec<_> = inputs.map(|input| input.topic.clone()).collect();
            for entry in &mut self.entries {
                let is_read = inputs.contains(&entry.definition().source.topic);
                entry.note_commit(if is_read { Duration::ZERO } else { patience });
            }
            self.committed_at = Some(start);
        }
        Ok(())
    }
}

impl From<weir_client::Error> for End {
    fn from(error: weir_client::Error) -> End {
        End::Failed(error.into())
    }
}
