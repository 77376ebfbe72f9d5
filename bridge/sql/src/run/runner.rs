//! The query thread: one session after another on the first serving gateway of a site that is not
//! in safe mode, and only the status on the others and on a read-only card.
//!
//! While a gateway is cut off from its site, two may both consider themselves first. They then
//! fence each other, which is slow but creates no duplicates.

use std::time::{Duration, Instant};

use futures_lite::FutureExt;

use super::backlog::Survey;
use super::clock::Moment;
use super::elsewhere::Elsewhere;
use super::entry::Halt;
use super::holds;
use super::outbox::Failure;
use super::session::{End, Session};
use crate::catalog::{self, Definition, Entries, TOPIC};
use crate::shared::{READ_ONLY, Shared};
use crate::status::QueryState;
use crate::store::{Reach, is_fenced};
use weir_client::{Client, Job, Standby, Turn};
use weir_net::Backoff;
use weir_net::runtime::sleep;
use weir_protocol::local::Standing;

const STANDBY: Standby = Standby { topics: Some(&[TOPIC]), interval: Duration::from_secs(1) };

/// The pause after a failed session. It doubles while sessions keep failing.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Failures that are closer together than this count as repeated.
const REPEATED_WITHIN: Duration = Duration::from_secs(30);

/// The timeout of the last commit when the gateway stops.
const STOP_WITHIN: Duration = Duration::from_secs(3);

struct Runner<'s> {
    shared: &'s Shared,
    client: Client,
    halts: Vec<(u64, Halt)>,
    /// Whether the last turn was a session, whose status then still stands.
    has_run: bool,
    /// The time and the message of the last failure.
    failed: Option<(Instant, String)>,
    /// The topics that could not be written recently, and when.
    refused: Vec<(String, Instant)>,
    backoff: Backoff,
    elsewhere: Elsewhere,
}

/// Runs until the gateway stops or the site has no queries.
pub async fn run(shared: &Shared) {
    let mut runner = Runner {
        shared,
        client: shared.client(),
        halts: Vec::new(),
        has_run: false,
        failed: None,
        refused: Vec::new(),
        backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        elsewhere: Elsewhere::default(),
    };
    let work = async {
        while !shared.is_stopping() {
            let outcome = runner.turn().await;
            shared.release();
            match outcome {
                Ok(true) => {}
                Ok(false) => return,
                Err(failure) => runner.recover(failure).await,
            }
        }
    };
    let deadline = async {
        shared.stopped().await;
        sleep(STOP_WITHIN).await;
    };
    Box::pin(work).or(deadline).or(note_cuts(shared)).or(Box::pin(holds::keep(shared))).await;
    shared.release();
    shared.set_status(Vec::new());
}

/// Notes when the gateway is cut off, since silence alarms hear no sensor meanwhile. Never returns.
async fn note_cuts(shared: &Shared) {
    if shared.is_standalone() {
        return std::future::pending().await;
    }
    loop {
        if shared.node().site().standing == Standing::CutOff {
            shared.note_cut(Moment::now().uptime);
        }
        sleep(STANDBY.interval).await;
    }
}

/// Finds out who runs the queries. Unless it is in safe mode, only the query thread may call this.
pub async fn whose_turn(client: &Client) -> weir_client::Result<Turn> {
    Ok(STANDBY.turn(client, Job::Queries).await?.0)
}

impl Runner<'_> {
    /// Runs one session, or stands by for a moment. Returns false if there is nothing left to do.
    async fn turn(&mut self) -> Result<bool, Failure> {
        let definitions = self.shared.definitions().read(&self.client, Reach::Visible).await?;
        let has_queries = catalog::queries(&definitions).next().is_some();
        let turn = whose_turn(&self.client).await?;
        if turn == Turn::Here && !self.client.is_read_only() {
            if !self.has_run {
                self.report(&definitions, turn).await?;
                self.has_run = true;
            }
            // Without queries, the session only removes what the last one has left behind.
            return self.session().await.map(|()| has_queries);
        }
        (self.halts, self.has_run) = (Vec::new(), false);
        self.report(&definitions, turn).await?;
        STANDBY.wait().or(self.shared.signalled()).await;
        Ok(has_queries)
    }

    /// Publishes the status as of the last commit. The state is corrected unless another gateway
    /// is known to run the queries.
    async fn report(
        &mut self,
        definitions: &Entries<Definition>,
        turn: Turn,
    ) -> Result<(), Failure> {
        let own = match turn {
            Turn::Here if self.client.is_read_only() => {
                Some((QueryState::Waiting, Some(READ_ONLY.into())))
            }
            Turn::Here | Turn::Starting { is_here: true } => Some((QueryState::Starting, None)),
            Turn::Paused { .. } => {
                self.client.safe_mode().message().map(|it| (QueryState::Paused, Some(it)))
            }
            _ => None,
        };
        let progress = self.shared.progress().read(&self.client, Reach::Visible).await?;
        self.shared.set_alarms(Vec::new());
        let (mut statuses, mut survey) = (Vec::new(), Survey::default());
        for (definition, query) in catalog::queries(definitions) {
            let Some(progress) = query.progress(&progress) else { continue };
            let mut status = self.shared.status_of(definition, &progress);
            if let Some(own) = &own {
                status.runs_here = turn != Turn::Paused { is_first: false };
                (status.state, status.error) =
                    if query.is_paused { (QueryState::Paused, None) } else { own.clone() };
            }
            let backlog = survey.backlog(&self.client, query, &progress).await;
            match progress.state {
                // A query that runs elsewhere may have read far beyond its last commit.
                QueryState::Starting | QueryState::Running | QueryState::Waiting
                    if own.is_none() =>
                {
                    status.lag = backlog.lag;
                }
                _ => backlog.report(&mut status),
            }
            statuses.push((query.id, status));
        }
        self.elsewhere.correct(&mut statuses, turn, Instant::now());
        self.shared.set_status(statuses);
        Ok(())
    }

    async fn session(&mut self) -> Result<(), Failure> {
        let mut session = Box::pin(Session::start(self.shared, &self.halts)).await?;
        let outcome = match Box::pin(session.run()).await {
            End::Over | End::Abort => Ok(()),
            End::Failed(failure) => Err(failure),
        };
        // A new session cures most faults, such as a deleted topic. If it has not, the queries of
        // that topic wait, so that the others can continue.
        self.refused.retain(|(_, at)| at.elapsed() < REPEATED_WITHIN);
        if let Err(Failure { topic: Some(topic), error }) = &outcome
            && !is_fenced(error)
        {
            if self.refused.iter().any(|(before, _)| before == topic) {
                session.suspend_writers(topic, error);
            }
            self.refused.push((topic.clone(), Instant::now()));
        }
        self.halts = session.halts();
        outcome
    }

    async fn recover(&mut self, Failure { topic, error }: Failure) {
        let message = error.to_string();
        let before = self.failed.take().filter(|(at, _)| at.elapsed() < REPEATED_WITHIN);
        // DROP fences the session on purpose.
        if is_fenced(&error) {
            log::debug!("query: {message}");
            return sleep(PAUSE_MIN * 2).await;
        }
        let is_shared = topic.as_ref().is_none_or(|topic| topic == TOPIC);
        if before.is_none() || !is_shared {
            self.backoff.reset();
        }
        if is_shared && before.is_none_or(|(_, logged)| logged != message) {
            log::warn!("query: {message}. Queries will resume from their last commit");
        }
        if is_shared {
            self.shared.set_waiting(&message, None);
        }
        self.failed = Some((Instant::now(), message));
        sleep(self.backoff.next_delay()).or(self.shared.stopped()).await;
    }
}
