//! The inputs and outputs of the state machine.

use super::duties::{Duties, Sight};
use super::ledger::{Asked, OrderLedger};
use super::questions::Answered;
use super::release::Update;
use super::site::{Member, SiteState};
use crate::Result;
use crate::layers::{self, Cause, Layer, Setback, Trial};
use crate::order::{Command, Release};
use crate::outcome::{Outcome, Reply};
use crate::updater::Progress;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_config::Config;
use weir_mirror::RouteStatus;
use weir_mirror::fleet::orders::{Orders, Policy};
use weir_net::Backoff;
use weir_sql::{Declaration, QueryStatus};

/// A part of the machine either has its result for this round, or needs actions performed first.
pub type Flow<T = ()> = ControlFlow<Vec<Action>, T>;

/// An action results in [`Event::Done`] or [`Event::Failed`], unless it names other events.
pub enum Action {
    /// Reads what the site has stored, and which of its gateways serve. Makes retention wait while
    /// the gateway's layer is not the site's.
    Read,
    /// Finds out which gateways are in sync.
    Survey,
    Publish(Member),
    Save(Box<OrderLedger>),
    /// [`Event::Online`].
    ListGateways,
    /// Connects to the centre with the running settings, or else with the layer. [`Event::Probed`].
    Probe(Option<Layer>),
    /// Connects with the running settings, and then with the layer. [`Event::Compared`].
    Compare(Layer),
    /// Notes the gateway's work. [`Event::Assessed`], or [`Event::Refused`] if a layer would harm
    /// it.
    Assess(Option<Layer>),
    /// [`Event::Observed`].
    Observe,
    Resume(String),
    /// Enters new orders in the ledger, if a look is due.
    Look,
    /// Asks the centre for a name, if that is due. [`Event::Admitted`] once the card is approved.
    Ask,
    /// Makes the card's key that of the site with this name.
    AdoptKey(String),
    TakeName(String, BTreeMap<String, String>),
    /// This and the next three can be [`Event::Refused`].
    Check(Layer),
    CheckRestart,
    Begin(Trial),
    Arm,
    Keep(Layer),
    Abandon(Cause, String),
    SetBack(Setback),
    /// Reloads with the layer that should be in use. [`Event::Applied`].
    Apply,
    EndGuard,
    /// Never returns.
    Restart,
    /// Fetches the next chunk. [`Event::Downloaded`].
    Download(Release),
    SaveUpdate(Update),
    /// Hands the download to the updater, under an id.
    Install(String, Release),
    ClearDownload,
    /// Tells the updater a state, and the reason for it. [`Event::Confirmed`] if that is final.
    SetUplink(&'static str, String),
    ReleaseLevel,
    /// [`Event::Queries`].
    ListQueries,
    /// Runs statements, each with its name. [`Event::Executed`], or a failure if the site is
    /// unavailable and the flag allows another attempt.
    Execute(Vec<(String, String)>, bool),
    /// [`Event::Found`] if one of these topics exists.
    FindTopic(Vec<String>),
    /// Tells the centre what the site runs, if that has changed.
    Disclose(Vec<Declaration>),
    /// Starts a command, whose reply appears in [`Facts::reply`].
    Run(u64, Command),
    /// Works on these questions and no others. They appear in [`Facts::jobs`].
    Answer(Vec<Asked>),
    /// Can be [`Event::Refused`].
    Centre(Request),
    /// Passes the state of the orders and the faults on to the status and the reports.
    Show(Orders, Vec<String>),
    /// Ends the round. [`Event::Due`].
    Pause(Duration),
}

pub enum Request {
    /// Reads the serial of the last command that the site has taken. [`Event::Noted`].
    ReadNote,
    /// Stores that serial, with the site's position among the orders.
    WriteNote(u64, i64),
    /// [`Event::Sent`].
    Send(Outcome),
}

/// The result of the last action, or of the first that was not [`Event::Done`].
pub enum Event {
    /// The start of a round, or of a part's turn in it.
    Due,
    Done,
    /// An error of the site's storage or of the card.
    Failed(String),
    Refused(String),
    Online(Vec<i32>),
    Probed(Result<()>),
    /// Whether the running settings have reached the centre, and whether the layer has.
    Compared(bool, bool),
    /// The name and the labels of the site.
    Admitted(String, BTreeMap<String, String>),
    Assessed(Duties),
    Observed(Box<Sight>),
    /// Whether the rest needs a restart.
    Applied(Result<bool>),
    Downloaded(Result<Chunk>),
    Confirmed,
    Queries(Vec<Declaration>, Vec<QueryStatus>),
    Executed(Option<Refusal>),
    Found(String),
    Noted(Option<u64>),
    Sent(Outcome),
}

/// The error of the first statement that keeps failing.
#[derive(Clone)]
pub struct Refusal {
    pub why: String,
    /// A topic that the statements read, and that does not exist.
    pub missing_topic: Option<String>,
}

#[derive(Clone)]
pub enum Chunk {
    /// The percentage so far, in steps of ten.
    Advanced(u64),
    Waiting(String),
    Complete,
}

/// The state of the gateway at the time of an event.
pub struct Facts<'a> {
    pub config: Arc<Config>,
    pub site: &'a SiteState,
    pub layers: layers::State,
    pub holds_level: bool,
    pub update: &'a Update,
    /// The state of the request in `update`.
    pub progress: Option<Progress>,
    /// Whether this boot tries a release.
    pub is_trying: bool,
    pub installed: Option<String>,
    pub routes: Vec<RouteStatus>,
    /// The [`Orders::news`] of the last report that has reached the centre.
    pub delivered_news: u64,
    pub report_error: Option<String>,
    /// Whether a report has yielded the site's key.
    pub has_key: bool,
    /// The time since 1970, if the centre or a trusted clock has told it.
    pub true_ms: Option<i64>,
    pub wall_ms: i64,
    pub inbox_fault: Option<String>,
    pub reply: Option<Reply>,
    pub jobs: Vec<(&'a Asked, Option<Answered>)>,
}

/// The arguments of one step.
pub struct Input<'a> {
    pub event: Event,
    pub facts: &'a Facts<'a>,
    pub now: Instant,
    /// The number of reports that the machine has requested.
    pub news: &'a Cell<u64>,
}

/// Spaces out the attempts at something that costs traffic.
#[derive(Default)]
pub struct Retry {
    failures: u32,
    last: Option<(Instant, String)>,
}

pub fn perform<T>(actions: impl Into<Vec<Action>>) -> Flow<T> {
    ControlFlow::Break(actions.into())
}

impl Input<'_> {
    pub fn policy(&self) -> &Policy {
        layers::policy(&self.config).expect("the part runs only on a gateway that takes orders")
    }

    /// Makes a report due after this round. Returns a number for [`Facts::delivered_news`].
    pub fn request_report(&self) -> u64 {
        self.news.set(self.news.get() + 1);
        self.news.get()
    }
}

impl<'a> Deref for Input<'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        self.facts
    }
}

impl Retry {
    /// Fails with the last error until the next attempt is due.
    pub fn admit(&self, now: Instant, pause_max: Duration) -> Result<()> {
        let pause = Backoff::new(Duration::from_millis(250), pause_max).delay_after(self.failures);
        match &self.last {
            Some((at, why)) if now - *at < pause => Err(why.clone()),
            _ => Ok(()),
        }
    }

    pub fn note<T>(&mut self, now: Instant, result: Result<T>) -> Result<T> {
        self.last = result.as_ref().err().map(|why| (now, why.clone()));
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        result
    }

    /// Probes the centre if that is due. Otherwise fails with the last error.
    pub fn probe(&mut self, input: &Input, pause_max: Duration) -> Flow<Result<()>> {
        if let Event::Probed(reached) = &input.event {
            return ControlFlow::Continue(self.note(input.now, reached.clone()));
        }
        match self.admit(input.now, pause_max) {
            Ok(()) => perform([Action::Probe(None)]),
            early => ControlFlow::Continue(early),
        }
    }
}
