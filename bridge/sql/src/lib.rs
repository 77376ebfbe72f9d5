//! Stream SQL: answers questions about topics, and keeps queries running exactly once.
//!
//! | module | purpose |
//! |---|---|
//! | `sql` | parses statements |
//! | `plan` | checks names and types once, and turns a `SELECT` into steps |
//! | `value`, `eval`, `format` | values, expressions, and the formats of records |
//! | `engine` | runs the steps: joins, windows, alarms and their state; no I/O |
//! | `meter` | reserves a query's memory before it grows, and limits the work for one record |
//! | `catalog`, `store` | the definitions, positions and state in the topic `__queries` |
//! | `run` | reads topics, and commits results, state and positions in one transaction |
//! | `statement` | executes a statement with a user's permissions |
//! | `permits`, `worker` | limit the `SELECT`s of each user, and give them a thread |
//! | `alarms` | lists the raised alarms of all queries |
//! | `condition` | tests single records for the console, exports and `weir consume` |
//!
//! Persistent queries share one thread and `SELECT`s another, each of which exists only while it
//! has work. Other statements read no records, and run on the thread of their caller. One task
//! reads all partitions of a query, so grouping or joining on any column needs no repartitioning.

mod access;
mod alarms;
mod catalog;
mod condition;
mod coverage;
mod engine;
mod error;
mod eval;
mod format;
mod limits;
mod meter;
mod permits;
mod plan;
mod run;
mod shared;
mod source;
mod sql;
mod statement;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod value;
mod worker;

pub use alarms::{Alarm, Alarms};
pub use condition::Condition;
pub use coverage::Coverages;
pub use error::{Error, ErrorKind, Position, Result};
pub use format::Record;
pub use limits::STATEMENT_BYTES_MAX;
pub use shared::FindSkips;
pub use sql::{Declaration, Piece, split};
pub use statement::{Column, Options, Outcome, Rows, question};
pub use status::{Counters, QueryState, QueryStatus};

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use async_channel::{Receiver, Sender};

use run::alone::DestinationOf;
use shared::Shared;
use weir_client::{AlarmLink, FollowerKind, LocalNode, TopicFilter, hold_from};
use weir_net::auth::{Authority, User};
use weir_net::runtime::{LocalBoxed, lock, within};
use weir_protocol::auth::Principal;
use weir_protocol::small::OrderBy;
use weir_schema::{Registry, STACK_BYTES};

/// The interval at which a gateway without a query thread checks for queries created elsewhere.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The memory for the state of one query.
    pub state_bytes: u64,
    /// The longest time that a `SELECT` works before it has read everything.
    pub timeout: Duration,
}

/// The queries of a site, as one gateway sees them. Clones share them.
#[derive(Clone)]
pub struct Queries {
    shared: Arc<Shared>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    /// Holds a message once a statement may have created a query.
    created: (Sender<()>, Receiver<()>),
}

impl Queries {
    pub fn new(
        settings: &Settings,
        node: Arc<dyn LocalNode>,
        authority: Arc<Authority>,
        registry: Option<Registry>,
        find_skips: FindSkips,
    ) -> Queries {
        let shared = Arc::new(Shared::new(settings, node, authority, registry, find_skips));
        Queries { shared, thread: Arc::default(), created: async_channel::bounded(1) }
    }

    /// Makes retention spare all records until [`Queries::watch`] has found out which are needed.
    /// Call it before the node's first retention pass.
    pub fn hold_everything(&self) {
        let hold = hold_from(run::holds::NAME, &[], &|_, _| 0);
        self.shared.client().hold(FollowerKind::Queries, &[], vec![hold]);
    }

    /// Starts the thread whenever the site has queries. Run it once the gateway serves.
    pub fn watch(self) -> LocalBoxed<'static, ()> {
        Box::pin(async move {
            let mut client = None;
            self.shared.note_serving();
            while !self.shared.is_stopping() {
                let connected = client.get_or_insert_with(|| self.shared.client());
                let definitions = Box::pin(self.shared.read_definitions(connected)).await;
                let has_queries = definitions.map(|all| catalog::queries(&all).next().is_some());
                match has_queries {
                    Ok(true) => {
                        client = None;
                        self.run_thread().await;
                    }
                    Ok(false) => _ = connected.hold(FollowerKind::Queries, &[], Vec::new()),
                    Err(_) => _ = Box::pin(run::holds::report(&self.shared, connected)).await,
                }
                let may_change = has_queries != Ok(false) || !self.shared.is_standalone();
                if !may_change {
                    client = None;
                }
                let pause = if may_change { WATCH_INTERVAL } else { Duration::MAX };
                within(pause, self.created.1.recv()).await;
            }
        })
    }

    /// Runs the site's alarms whenever this gateway serves alone. Run it from the start.
    pub fn watch_cuts(
        self,
        link: AlarmLink,
        destination_of: DestinationOf,
    ) -> LocalBoxed<'static, ()> {
        Box::pin(run::alone::watch(self.shared, link, destination_of))
    }

    /// Commits what is pending and ends the thread. Blocks.
    pub fn stop(&self) {
        self.shared.stop();
        let thread = lock(&self.thread).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            log::error!("query: the thread panicked");
        }
    }

    pub fn status(&self) -> Vec<QueryStatus> {
        let mut statuses: Vec<_> = self.shared.statuses().into_iter().map(|(_, it)| it).collect();
        statuses.order_by(|a, b| a.name.cmp(&b.name));
        statuses
    }

    /// Lists the site's raised alarms, without a request or a lock that is held for long.
    pub fn alarms(&self) -> Alarms {
        self.shared.alarms()
    }

    /// Lists the site's streams and tables, except those of a newer release.
    pub fn declarations(&self) -> LocalBoxed<'_, Result<Vec<Declaration>>> {
        Box::pin(async move {
            let all = self.shared.read_definitions(&self.shared.client()).await?;
            let parsed = all.values().flatten().map(|it| {
                let start = Position { line: 1, column: 1 };
                let is_typed = it.query.as_ref().is_some_and(|query| query.is_typed);
                let piece = Piece { text: &it.sql, start, is_terminated: true };
                Declaration::parse_stored(piece, is_typed)
            });
            parsed.collect()
        })
    }

    /// Runs one statement with the user's permissions. The future is not `Send`, and needs a stack
    /// of `schema::STACK_BYTES`. Positions in errors count from `piece.start`.
    pub fn execute<'a>(
        &'a self,
        piece: Piece<'a>,
        user: &'a User,
        options: Options,
    ) -> LocalBoxed<'a, Result<Outcome>> {
        /// Even a statement that fails or is abandoned may have changed the definitions.
        struct Notify<'q>(Option<&'q Queries>);
        impl Drop for Notify<'_> {
            fn drop(&mut self) {
                let Some(queries) = self.0 else { return };
                queries.shared.signal();
                let _ = queries.created.0.try_send(());
            }
        }
        Box::pin(async move {
            let mut notify = Notify(Some(self));
            let outcome = statement::execute(&self.shared, piece, user, (options, None)).await;
            notify.0.take_if(|_| matches!(outcome, Ok(Outcome::Rows(_))));
            outcome
        })
    }

    /// Runs a [`question`] from the centre, which may read only the topics in `scope`.
    pub fn ask<'a>(
        &'a self,
        text: &'a str,
        scope: TopicFilter,
    ) -> LocalBoxed<'a, Result<Box<Rows>>> {
        Box::pin(async move {
            let user = User { principal: Principal::Gateway, host: String::new() };
            let options = (Options::default(), Some(scope));
            match statement::execute(&self.shared, question(text)?, &user, options).await? {
                Outcome::Rows(rows) => Ok(rows),
                Outcome::Done(_) => unreachable!("a SELECT has rows"),
            }
        })
    }

    /// Starts the thread, and waits until it ends.
    async fn run_thread(&self) {
        let (shared, (alive, ended)) = (self.shared.clone(), async_channel::bounded::<()>(1));
        let builder = std::thread::Builder::new().name("weir-query".into()).stack_size(STACK_BYTES);
        let started = builder.spawn(move || {
            weir_net::runtime::block_on(run::run(&shared));
            drop(alive);
        });
        match started {
            Ok(thread) => *lock(&self.thread) = Some(thread),
            Err(error) => {
                log::error!("query: cannot start a thread: {error}");
                self.shared.set_waiting(&format!("cannot start a thread: {error}"), None);
            }
        }
        let _ = ended.recv().await;
    }
}
