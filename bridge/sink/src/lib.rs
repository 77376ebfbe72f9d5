//! The HTTP sink: posts the records of topics to a webhook or a database, at least once.
//!
//! | module | purpose |
//! |---|---|
//! | `settings`, `secret` | one `[[sink]]`, and its references to variables and files |
//! | `template` | a record as JSON, line protocol or text |
//! | `reader`, `render`, `batch` | fetch committed records, and collect their texts into batches |
//! | `endpoint`, `sender` | one request; retries, and the search for an invalid record |
//! | `diagnosis` | the lines that a database's error refers to |
//! | `rejected`, `replay` | the topic `NAME.rejected`, and sending its records again |
//! | `positions` | the offsets of the group `weir.sink.NAME` |
//! | `supervisor` | decides which gateway sends, commits, and reports holds to retention |
//! | `notify` | sinks that report alarms and problems to a person, instead of records |
//!
//! All sinks of records share one thread, which exists only if there is such a sink. Each has its
//! own connections, so a sink that waits delays no other.

mod batch;
mod diagnosis;
mod endpoint;
pub mod notify;
mod positions;
mod reader;
mod rejected;
mod render;
mod replay;
mod secret;
mod sender;
mod settings;
mod status;
mod supervisor;
mod template;

pub use replay::Resent;
pub use secret::SecretText;
pub use settings::Settings;
pub use status::{SinkState, SinkStatus};
pub use template::{Database, Format};

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use notify::Notifier;
use positions::{History, Positions};
use template::Template;
use weir_client::{FollowerKind, LocalNode, TopicFilter};
use weir_net::auth::Authority;
use weir_net::runtime::{self, lock};
use weir_schema::{Registry, STACK_BYTES};

/// A sink that keeps failing logs at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The sinks of a gateway.
pub struct Sinks {
    node: Arc<dyn LocalNode>,
    authority: Arc<Authority>,
    registry: Option<Registry>,
    reports: Mutex<Vec<Arc<Mutex<Report>>>>,
    /// Held while sinks start or stop. Closing the channel ends the thread.
    thread: Mutex<Option<(async_channel::Sender<()>, JoinHandle<()>)>>,
}

#[derive(Default)]
struct Report {
    status: SinkStatus,
    failing_since: Option<Instant>,
    /// The last time at which the sink was known to be up to date or to make progress.
    moving_at: Option<Instant>,
    unmatched_since: Option<Instant>,
    logged_at: Option<Instant>,
    /// Whether the log has the current failure, and so needs its end.
    is_logged: bool,
}

/// The state that all sinks share on their thread.
struct Context {
    node: Arc<dyn LocalNode>,
    authority: Arc<Authority>,
    registry: Option<Registry>,
    cluster_id: RefCell<String>,
    is_stopping: Cell<bool>,
    sinks_count: usize,
}

/// The state that the sender and the supervisor of one sink share.
struct Sink {
    settings: Settings,
    filter: TopicFilter,
    template: Template,
    positions: Positions,
    replay: Option<replay::Replay>,
    report: Arc<Mutex<Report>>,
    /// Whether this gateway runs the sink.
    is_active: Cell<bool>,
    /// Whether stopping now would repeat records after the restart.
    is_busy: Cell<bool>,
    history: RefCell<History>,
    /// Makes the sender drop its batch and start again from the positions.
    restart: (async_channel::Sender<()>, async_channel::Receiver<()>),
}

impl Sinks {
    pub fn new(
        node: Arc<dyn LocalNode>,
        authority: Arc<Authority>,
        registry: Option<Registry>,
    ) -> Sinks {
        Sinks { node, authority, registry, reports: Mutex::default(), thread: Mutex::default() }
    }

    /// Replaces the running sinks. A sink that keeps its name keeps its position and its totals.
    /// The first call must precede the node's first retention pass.
    pub fn set(&self, settings: &[Settings]) -> Result<(), String> {
        self.stop();
        let mut thread = lock(&self.thread);
        self.node.hold(FollowerKind::Sinks, supervisor::initial_holds(settings));
        let before = self.status();
        let (mut sinks, mut reports) = (Vec::new(), Vec::new());
        for settings in settings {
            let sends_records = settings.notify.is_none();
            let pause = self.node.safe_mode().message().filter(|_| sends_records);
            let totals = before.iter().find(|status| status.name == settings.name).cloned();
            let status = SinkStatus {
                name: settings.name.clone(),
                topics: settings.topics.clone(),
                target: endpoint::target(settings),
                state: if pause.is_some() { SinkState::Paused } else { SinkState::Starting },
                error: pause,
                backlog: None,
                ..totals.unwrap_or_default()
            };
            let moving_at = sends_records.then(runtime::now);
            let report = Arc::new(Mutex::new(Report { status, moving_at, ..Report::default() }));
            reports.push(report.clone());
            if sends_records {
                sinks.push((settings.clone(), settings.filter()?, settings.template()?, report));
            }
        }
        *lock(&self.reports) = reports;
        if sinks.is_empty() {
            return Ok(());
        }
        let context = self.context(sinks.len());
        let (stop, stopped) = async_channel::bounded(1);
        let run = move || {
            let sinks: Vec<Sink> = sinks.into_iter().map(Sink::new).collect();
            runtime::block_on(supervisor::run(&context, &sinks, stopped));
        };
        let builder = std::thread::Builder::new().name("weir-sinks".into()).stack_size(STACK_BYTES);
        let started = builder.spawn(run);
        let started =
            started.map_err(|error| format!("cannot start a thread for sinks: {error}"))?;
        *thread = Some((stop, started));
        Ok(())
    }

    /// Commits the positions and ends the thread. It takes a few seconds at most.
    pub fn stop(&self) {
        let mut running = lock(&self.thread);
        if let Some((stop, thread)) = running.take() {
            stop.close();
            if thread.join().is_err() {
                log::error!("sinks: the thread panicked");
            }
        }
    }

    /// Makes a notifier, which its caller runs, report as the sink of its name.
    pub fn attach(&self, notifier: Notifier) -> Notifier {
        let reports = lock(&self.reports);
        let report = reports.iter().find(|report| lock(report).status.name == notifier.name());
        notifier.reporting_to(report.cloned().unwrap_or_default())
    }

    pub fn status(&self) -> Vec<SinkStatus> {
        let status = |report: &Arc<Mutex<Report>>| {
            let report = lock(report);
            let seconds = |since: Option<Instant>| since.map(|at| runtime::elapsed(at).as_secs());
            SinkStatus {
                failing_seconds: seconds(report.failing_since),
                stalled_seconds: seconds(report.moving_at).unwrap_or(0),
                unmatched_seconds: seconds(report.unmatched_since).unwrap_or(0),
                ..report.status.clone()
            }
        };
        lock(&self.reports).iter().map(status).collect()
    }

    fn context(&self, sinks_count: usize) -> Context {
        Context {
            node: self.node.clone(),
            authority: self.authority.clone(),
            registry: self.registry.clone(),
            cluster_id: RefCell::default(),
            is_stopping: Cell::new(false),
            sinks_count,
        }
    }
}

impl Sink {
    fn new(parts: (Settings, TopicFilter, Template, Arc<Mutex<Report>>)) -> Sink {
        let (settings, filter, template, report) = parts;
        Sink {
            settings,
            filter,
            template,
            positions: Positions::default(),
            replay: None,
            report,
            is_active: Cell::new(false),
            is_busy: Cell::new(false),
            history: RefCell::new(History::new(runtime::now())),
            restart: async_channel::bounded(1),
        }
    }

    fn update(&self, change: impl FnOnce(&mut SinkStatus)) {
        change(&mut lock(&self.report).status);
    }

    fn restart_sender(&self) {
        // A full channel has the same request already.
        self.restart.0.try_send(()).ok();
    }

    /// Notes that the sink is not stalled until `delay` has passed.
    fn rest_for(&self, delay: Duration) {
        let now = runtime::now();
        self.history.borrow_mut().rest_until(now.checked_add(delay).unwrap_or(now));
    }

    /// Updates the lag, and the time at which the sink was last moving.
    fn report_lag(&self) {
        let history = &mut *self.history.borrow_mut();
        let mut report = lock(&self.report);
        report.status.backlog = self.positions.observe(history);
        let Settings { linger, batch_bytes, .. } = self.settings;
        let now = runtime::now();
        report.moving_at = Some(match report.status.state {
            SinkState::Paused => {
                history.rest_until(now);
                now
            }
            SinkState::Standby => {
                let pause = self.settings.pause_after(batch_bytes);
                history.stalled_from(linger + supervisor::COMMIT_INTERVAL + pause)
            }
            _ if report.status.backlog.is_none() => return,
            _ => history.stalled_from(linger).min(now - self.positions.failing_for()),
        });
    }

    fn report_failure(&self, message: String) {
        lock(&self.report).fail(&self.settings.name, message);
    }

    fn report_success(&self) {
        lock(&self.report).succeed(&self.settings.name);
    }

    fn report_state(&self, state: SinkState) {
        lock(&self.report).enter(state);
    }
}

impl Report {
    fn fail(&mut self, name: &str, message: String) {
        if self.logged_at.is_none_or(|at| runtime::elapsed(at) >= LOG_INTERVAL) {
            (self.logged_at, self.is_logged) = (Some(runtime::now()), true);
            log::warn!("sink {name}: {message}; retrying");
        }
        self.failing_since.get_or_insert_with(runtime::now);
        (self.status.state, self.status.error) = (SinkState::Retrying, Some(message));
    }

    fn succeed(&mut self, name: &str) {
        if std::mem::take(&mut self.is_logged) {
            log::info!("sink {name}: sending again");
        }
        self.enter(SinkState::Sending);
    }

    fn enter(&mut self, state: SinkState) {
        (self.status.state, self.status.error, self.failing_since) = (state, None, None);
    }
}
