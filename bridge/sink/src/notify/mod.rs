//! Notifies a person of alarms and problems through a sink's webhook.
//!
//! | module | purpose |
//! |---|---|
//! | `condition` | alarms, problems and silent sites, in one form |
//! | `ledger` | compares them with what was reported, and damps those that flap |
//! | `pace` | spaces out messages |
//! | `message`, `zone`, `form` | the words, their local times, and each service's request |
//!
//! The caller supplies the conditions and stores the ledger. Nothing here reads or writes the log,
//! because the log may be the part that is broken.

mod condition;
mod form;
mod ledger;
mod message;
mod pace;
mod zone;

pub use condition::{Absence, Condition, Id, Kind, Role};
pub use form::Form;
pub use ledger::{SavedLedger, Sent};
pub use message::Origin;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weir_net::runtime::{self, lock};

use super::endpoint::{self, Endpoint, Failure, Outcome};
use super::{Report, Settings, SinkState};
use condition::Event;
use form::Rendered;
use ledger::{Ledger, Now};
use message::Message;
use pace::Pace;
use zone::Zone;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which an event waits for others with the same cause.
const GATHER: Duration = Duration::from_secs(1);
/// The same if all events are late. A gateway that returns from a cut may have reported them.
const GATHER_LATE: Duration = Duration::from_secs(4);
const LATE_MS: i64 = 10_000;
/// The longest pause between attempts, without and with a response.
const RETRY_MAX: Duration = Duration::from_secs(20);
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(60);

/// The settings that make a sink send notifications instead of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    pub form: Form,
    pub sends_alarms: bool,
    pub sends_problems: bool,
    /// An IANA name, or `None` for the machine's zone.
    pub time_zone: Option<String>,
}

/// The server's response to a test message. The JSON keys are a published interface.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tested {
    /// The scheme, host and port.
    pub target: String,
    /// `None` if there was no response.
    pub status: Option<u16>,
    /// The start of the response, without secrets.
    pub response: String,
    /// `None` if the server has accepted the message.
    pub error: Option<String>,
}

/// One sink that sends notifications.
pub struct Notifier {
    settings: Settings,
    notify: Notify,
    origin: Origin,
    ledger: RefCell<Ledger>,
    /// The number of raised alarms, if the list does not have them all.
    raised_count: Cell<Option<u64>>,
    is_sending: Cell<bool>,
    started: Instant,
    report: Arc<Mutex<Report>>,
}

impl Notify {
    pub(super) fn check(&self) -> Result<(), String> {
        match &self.time_zone {
            Some(name) if Zone::named(name).is_none() => {
                Err(format!("time_zone {name:?} is unknown: use a name such as \"Europe/Berlin\""))
            }
            _ => Ok(()),
        }
    }

    fn zone(&self) -> Zone {
        self.time_zone.as_deref().and_then(Zone::named).unwrap_or_else(Zone::of_machine)
    }

    fn sends(&self, kind: Kind) -> bool {
        match kind {
            Kind::Alarm => self.sends_alarms,
            Kind::Problem | Kind::SiteProblem => self.sends_problems,
            Kind::Silence => true,
        }
    }
}

impl Notifier {
    /// Returns `None` for a sink that sends records. Without `saved`, the sink is new.
    pub fn new(sink: &Settings, origin: &Origin, saved: Option<SavedLedger>) -> Option<Notifier> {
        let notify = sink.notify.clone()?;
        let mut ledger = Ledger::new(saved, runtime::wall_ms());
        ledger.keep_kinds(|kind| notify.sends(kind));
        Some(Notifier {
            settings: sink.clone(),
            notify,
            origin: origin.clone(),
            ledger: RefCell::new(ledger),
            raised_count: Cell::new(None),
            is_sending: Cell::new(false),
            started: runtime::now(),
            report: Arc::default(),
        })
    }

    pub(super) fn reporting_to(self, report: Arc<Mutex<Report>>) -> Notifier {
        Notifier { report, ..self }
    }

    pub fn name(&self) -> &str {
        &self.settings.name
    }

    /// Takes the current list of one kind: its active conditions, and any that ended recently. Do
    /// not call this while the list is unknown.
    pub fn observe(&self, kind: Kind, list: &[Condition], absence: Absence) {
        if self.notify.sends(kind) {
            self.ledger.borrow_mut().observe(kind, list, absence, self.now());
        }
    }

    /// Takes the list of alarms, which omits `unlisted` raised ones.
    pub fn observe_alarms(&self, list: &[Condition], unlisted: u64) {
        let count = unlisted + list.iter().filter(|it| it.is_active()).count() as u64;
        self.raised_count.set((self.notify.sends_alarms && unlisted > 0).then_some(count));
        let absence = if unlisted > 0 { Absence::Unknown } else { Absence::Likely };
        self.observe(Kind::Alarm, list, absence);
    }

    pub fn is_active(&self, id: &Id) -> bool {
        self.ledger.borrow().is_active(id)
    }

    pub fn assume(&self, role: Role) {
        self.ledger.borrow_mut().assume(role);
    }

    /// Notes that the lists may lag behind what was reported, as they do around a cut.
    pub fn doubt(&self) {
        self.ledger.borrow_mut().doubt();
    }

    /// Takes over the site's record of what its gateways have reported.
    pub fn adopt(&self, mut record: Vec<Sent>) {
        record.retain(|sent| self.notify.sends(sent.id.kind));
        self.ledger.borrow_mut().adopt(&record, self.now());
    }

    /// The site's new record, if there is one to write. Pass it to [`Notifier::on_shared`] then.
    pub fn unshared(&self) -> Option<Vec<Sent>> {
        self.ledger.borrow().unshared()
    }

    pub fn on_shared(&self, record: &[Sent]) {
        self.ledger.borrow_mut().on_shared(record);
    }

    pub fn saved(&self) -> SavedLedger {
        self.ledger.borrow().saved()
    }

    /// Whether stopping now could repeat a message after the restart.
    pub fn is_sending(&self) -> bool {
        self.is_sending.get()
    }

    pub fn is_failing(&self) -> bool {
        lock(&self.report).failing_since.is_some()
    }

    /// Sends what is due, and calls `on_sent` after each message.
    pub async fn run(&self, on_sent: &dyn Fn()) -> Infallible {
        let (mut pace, mut pause) = (Pace::default(), Duration::ZERO);
        lock(&self.report).enter(SinkState::Sending);
        loop {
            runtime::sleep(pause.max(POLL_INTERVAL)).await;
            let (now, waiting) = (self.now(), self.due());
            if waiting.is_empty() {
                pause = Duration::ZERO;
                lock(&self.report).enter(SinkState::Sending);
            }
            if waiting.is_empty() || !pace.allows(now.elapsed_ms) {
                continue;
            }
            if pause.is_zero() {
                let is_late = |it: &Event| {
                    let changed_ms = it.latest.ended_ms.unwrap_or(it.latest.since_ms);
                    now.wall_ms.saturating_sub(changed_ms) > LATE_MS
                };
                let gather = if waiting.iter().all(is_late) { GATHER_LATE } else { GATHER };
                runtime::sleep(gather).await;
            }
            let events = self.due();
            if events.is_empty() {
                continue;
            }
            pause = match self.deliver(&events).await {
                Ok(()) => {
                    pace.on_sent(self.now().elapsed_ms);
                    on_sent();
                    Duration::ZERO
                }
                Err(failure) => {
                    let max =
                        if failure.response.is_some() { REFUSED_RETRY_MAX } else { RETRY_MAX };
                    (pause * 2).clamp(POLL_INTERVAL, max).max(failure.retry_after)
                }
            };
        }
    }

    /// Sends a test message once.
    pub async fn test(&self) -> Tested {
        let message = Message::test(&self.origin, &self.notify.zone(), runtime::wall_ms());
        let (sent, response) = self.post(self.notify.form.render(&message)).await;
        let (status, response) = response.unzip();
        Tested {
            target: endpoint::target(&self.settings),
            status,
            response: response.unwrap_or_default(),
            error: sent.err().map(|failure| failure.message),
        }
    }

    fn now(&self) -> Now {
        let elapsed_ms = runtime::elapsed(self.started).as_millis() as u64;
        Now { elapsed_ms, wall_ms: runtime::wall_ms() }
    }

    fn due(&self) -> Vec<Event> {
        let events = self.ledger.borrow().due(self.now());
        lock(&self.report).status.backlog = Some(events.len() as u64);
        events
    }

    async fn deliver(&self, events: &[Event]) -> Result<(), Failure> {
        let raised_count = self.raised_count.get();
        let message = Message::new(&self.origin, events, raised_count, &self.notify.zone());
        self.is_sending.set(true);
        let (sent, _) = self.post(self.notify.form.render(&message)).await;
        self.is_sending.set(false);
        let mut report = lock(&self.report);
        match &sent {
            Ok(bytes) => {
                self.ledger.borrow_mut().on_sent(events, self.now());
                report.status.records_sent += events.len() as u64;
                report.status.bytes_sent += *bytes as u64;
                report.status.backlog = Some(0);
                report.succeed(self.name());
            }
            Err(failure) => {
                report.status.requests_failed += 1;
                report.fail(self.name(), failure.message.clone());
            }
        }
        sent.map(drop)
    }

    /// Returns the size of an accepted body, and the status and text of any response. Messages are
    /// rare, so each has its own connection.
    async fn post(&self, request: Rendered) -> (Result<usize, Failure>, Option<(u16, String)>) {
        let mut endpoint = Endpoint::new(&self.settings);
        let exchange = match endpoint.exchange(request.body, &request.headers).await {
            Ok(exchange) => exchange,
            Err(failure) => return (Err(failure), None),
        };
        let is_refusal = self.notify.form.is_refusal(exchange.body());
        let response = exchange.quote();
        let sent = match endpoint.outcome(exchange) {
            Outcome::Accepted(_) if is_refusal => {
                Err("the server responded that it has not posted the message".to_string().into())
            }
            Outcome::Accepted(bytes) => Ok(bytes),
            Outcome::Failed(failure) => Err(failure),
            // Nothing in a message is invalid, so the cause is the URL or the form.
            Outcome::Rejected(response) => {
                let (status, retry_after) = (response.status, response.retry_after);
                let message = format!("the server responded with {status} (check url and notify)");
                Err(Failure { retry_after, response: Some(response), ..message.into() })
            }
        };
        (sent, Some(response))
    }
}
