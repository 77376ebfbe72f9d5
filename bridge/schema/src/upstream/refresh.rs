//! Compares the copy with the centre in the background, when clients or MQTT rules use it.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::Duration;

use async_channel::{Receiver, Sender};
use futures_lite::future;

use super::freshness::Freshness;
use super::link::{self, parse};
use super::{Relay, Upstream, copy, names};
use crate::meter::Meter;
use crate::rest::Response;
use crate::state::{Config, Record, State};
use crate::{Latest, Unrestricted, lock};
use weir_net::runtime;

/// The longest that a request which the copy can answer waits for a newer answer.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The longest pause after a check that has failed.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The interval at which the subjects of MQTT rules are examined for a check that is due.
const TICK: Duration = Duration::from_secs(1);
const QUEUED_MAX: usize = 256;
const REMEMBERED_MAX: usize = 4_096;

/// Something in the copy that can become out of date.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Check {
    /// A version of a subject, or its latest.
    Version(String, Option<u32>),
    Versions(String),
    Config(Option<String>),
    /// An id from before the gateway had a centre.
    Id(u32),
}

impl std::fmt::Display for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Check::Version(subject, Some(number)) => write!(f, "version {number} of {subject:?}"),
            Check::Version(subject, None) => write!(f, "the latest version of {subject:?}"),
            Check::Versions(subject) => write!(f, "the versions of {subject:?}"),
            Check::Config(Some(subject)) => write!(f, "the configuration of {subject:?}"),
            Check::Config(None) => f.write_str("the global configuration"),
            Check::Id(id) => write!(f, "schema {id}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Failed,
    /// The centre denies the request, or its schema cannot be copied.
    Rejected,
    Absent,
    /// The numbers in the centre's answer.
    Found(Vec<u32>),
    Config(Box<Config>),
}

#[derive(Debug)]
pub(super) struct Checks {
    age_max: Duration,
    known: Mutex<HashMap<Check, Status>>,
    /// Each check comes with a sender that is dropped when it is done.
    queue: Sender<(Check, Sender<()>)>,
    queued: Receiver<(Check, Sender<()>)>,
    /// The ids whose conflict has been logged.
    conflicts: Mutex<HashSet<u32>>,
}

#[derive(Debug, Default)]
struct Status {
    last: Option<Freshness<Outcome>>,
    running: Option<Receiver<()>>,
    /// The reason why the last check has failed or was rejected.
    error: Option<String>,
}

impl Checks {
    pub fn new(age_max: Duration) -> Checks {
        let (queue, queued) = async_channel::bounded(QUEUED_MAX);
        Checks { age_max, known: Mutex::default(), queue, queued, conflicts: Mutex::default() }
    }

    pub fn outcome(&self, check: &Check) -> Option<Outcome> {
        Some(lock(&self.known).get(check)?.last.as_ref()?.value().clone())
    }

    /// Queues a check unless its last outcome is fresh. The channel closes when it is done.
    pub fn request(&self, check: &Check) -> Option<Receiver<()>> {
        self.request_unless(check, |last| last.is_fresh(self.age_max(last)))
    }

    pub fn is_new_conflict(&self, id: u32) -> bool {
        let mut conflicts = lock(&self.conflicts);
        conflicts.len() < REMEMBERED_MAX && conflicts.insert(id)
    }

    /// Queues a check that no client is waiting for. The pause doubles while nothing changes.
    fn poll(&self, check: &Check) {
        self.request_unless(check, |last| match last.value() {
            // Readings may be waiting for the schema.
            Outcome::Failed | Outcome::Rejected => last.is_fresh(self.age_max(last)),
            _ => last.age() < last.unchanged_for().min(self.age_max(last)),
        });
    }

    fn request_unless(
        &self,
        check: &Check,
        is_fresh: impl Fn(&Freshness<Outcome>) -> bool,
    ) -> Option<Receiver<()>> {
        let mut known = lock(&self.known);
        let status = status(&mut known, check);
        if status.running.is_none() && !status.last.as_ref().is_some_and(is_fresh) {
            let (done, running) = async_channel::bounded(1);
            status.running = self.queue.try_send((check.clone(), done)).ok().map(|()| running);
        }
        status.running.clone()
    }

    fn age_max(&self, last: &Freshness<Outcome>) -> Duration {
        if *last.value() == Outcome::Failed { self.age_max.min(RETRY_MAX) } else { self.age_max }
    }

    fn finish(&self, check: &Check, outcome: Outcome, error: Option<String>) {
        let mut known = lock(&self.known);
        let status = status(&mut known, check);
        let last = Some(Freshness::after(status.last.take(), outcome));
        *status = Status { last, running: None, error };
    }
}

fn status<'a>(known: &'a mut HashMap<Check, Status>, check: &Check) -> &'a mut Status {
    if known.len() >= REMEMBERED_MAX && !known.contains_key(check) {
        known.retain(|_, status| status.running.is_some());
    }
    known.entry(check.clone()).or_default()
}

impl Upstream {
    /// The state of a rule's subject that is not in the copy. Starts fetching it if necessary.
    pub fn missing(&self, subject: &str) -> Latest {
        let check = Check::Version(subject.into(), None);
        self.checks.poll(&check);
        match lock(&self.checks.known).get(&check) {
            Some(Status { error: Some(error), .. }) => Latest::Unavailable(error.clone()),
            Some(Status { last: Some(_), .. }) => Latest::Missing,
            _ => Latest::Loading,
        }
    }

    /// Whether the centre was asked for an id from before the gateway had one, and has not
    /// confirmed it. Starts asking if necessary.
    pub fn disowns(&self, id: u32) -> bool {
        let outcome = self.checks.outcome(&Check::Id(id));
        if matches!(outcome, None | Some(Outcome::Failed)) {
            self.checks.poll(&Check::Id(id));
        }
        outcome == Some(Outcome::Rejected)
    }
}

impl Relay<'_> {
    /// Runs the checks, one at a time, for as long as the registry exists.
    pub async fn run(self) {
        let checks = &self.upstream.checks;
        let work = async {
            while let Ok((check, _done)) = checks.queued.recv().await {
                self.check(&check).await;
                self.registry.update_tracked();
            }
        };
        let poll = async {
            loop {
                for subject in self.registry.tracked_subjects() {
                    checks.poll(&Check::Version(subject, None));
                }
                runtime::sleep(TICK).await;
            }
        };
        future::or(future::or(work, poll), self.upstream.link.probe()).await;
    }

    /// Requests a check, and waits for it briefly unless the link is known to be silent.
    pub(super) async fn revalidate(self, check: &Check) {
        if let Some(running) = self.upstream.checks.request(check)
            && !self.upstream.link.is_silent()
        {
            runtime::within(WAIT_MAX, running.recv()).await;
        }
    }

    /// Runs a check now.
    pub(super) async fn check(self, check: &Check) {
        let outcome = match check {
            Check::Version(subject, number) => self.check_version(subject, *number).await,
            Check::Versions(subject) => self.check_versions(subject).await,
            Check::Config(subject) => self.check_config(subject.as_deref()).await,
            Check::Id(id) => {
                self.fetch_id(*id, None, &Unrestricted).await.map(|()| Outcome::Found(vec![*id]))
            }
        };
        let error = outcome.as_ref().err().map(link::message);
        let outcome = outcome.unwrap_or_else(|error| {
            log::debug!("schemas: cannot check {check}: {}", link::message(&error));
            if link::is_failure(&error) { Outcome::Failed } else { Outcome::Rejected }
        });
        self.upstream.checks.finish(check, outcome, error);
    }

    async fn check_version(self, subject: &str, number: Option<u32>) -> Result<Outcome, Response> {
        let mut held = self.held(subject).await?;
        held.retain(|(other, _)| number.is_none_or(|number| number == *other));
        let path = self.version_path(subject, number)?;
        let outcome = match self.upstream.link.get(&path).await {
            Ok(body) => {
                let (found, id) = self.keep_version(subject, &body, false).await?;
                held.retain(|(other, _)| *other > found);
                Outcome::Found(vec![found, id])
            }
            Err(error) if is_absent(&error) => Outcome::Absent,
            Err(error) => return Err(error),
        };
        self.registry.update(&|state, _| Ok(copy::retire(state, subject, &held))).await?;
        Ok(outcome)
    }

    async fn check_versions(self, subject: &str) -> Result<Outcome, Response> {
        let mut held = self.held(subject).await?;
        let path = self.path("subjects", Some(subject))? + "/versions";
        let numbers: Vec<u32> = match self.upstream.link.get(&path).await {
            Ok(body) => parse(&body)?,
            Err(error) if is_absent(&error) => Vec::new(),
            Err(error) => return Err(error),
        };
        held.retain(|(number, _)| !numbers.contains(number));
        self.registry.update(&|state, _| Ok(copy::retire(state, subject, &held))).await?;
        Ok(Outcome::Found(numbers))
    }

    async fn check_config(self, subject: Option<&str>) -> Result<Outcome, Response> {
        let config = match self.upstream.link.get(&self.path("config", subject)?).await {
            // An alias names a subject of the centre, to which other permissions may apply.
            Ok(body) => Some(Config { alias: None, ..parse(&body)? }),
            Err(error) if error.status == 404 => None,
            Err(error) => return Err(error),
        };
        let changes = |state: &State, _: &Meter| {
            let is_changed = state.config(subject) != config.as_ref();
            Ok(Vec::from_iter(is_changed.then(|| Record::config(subject, config.as_ref()))))
        };
        self.registry.update(&changes).await?;
        Ok(config.map_or(Outcome::Absent, |config| Outcome::Config(config.into())))
    }

    /// Returns the centre's path for a subject's resource, or for that of the whole registry.
    pub(super) fn path(self, resource: &str, subject: Option<&str>) -> Result<String, Response> {
        let Some(subject) = subject else { return Ok(resource.into()) };
        let subject = self.upstream.prefix.at_centre(names::check(subject)?);
        Ok(format!("{resource}/{}", names::segment(&subject)?))
    }

    /// The numbers and ids of a subject's live versions. Read them before asking the centre, or a
    /// version that is registered in the meantime looks like one that it has deleted.
    pub(super) async fn held(self, subject: &str) -> Result<Vec<(u32, u32)>, Response> {
        self.read(|state| copy::live(state, subject).map(|v| (v.number, v.id)).collect()).await
    }
}

fn is_absent(error: &Response) -> bool {
    matches!(link::error_code(error), Some(40401 | 40402))
}
