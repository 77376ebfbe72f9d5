//! Sends a site's reports: on change and at every interval, always the newest state.
//!
//! Reports count toward the route's data budget. Mirrors leave [`LAST_REPORT_BYTES`] of it, which
//! pays for a last report. That report announces that the budget is spent, and that the next one is
//! due at the start of the next billing month. Only a signed order causes a report before then.

use std::time::{Duration, Instant};

use weir_client::{Bootstrap, Meter, TrueTime};
use weir_net::runtime::{self, LocalBoxed, wall_ms};
use weir_net::text::hex;

use super::identity::{Identity, IdentityStore, random};
use super::link::{Failure, Link};
use super::record::{Report, SiteKey};
use super::schedule::{Cause, Schedule};
use super::status::{Delivery, Handle, Settings, State};
use crate::settings::Route;
use crate::status as mirror;
use crate::usage::{LAST_REPORT_BYTES, month_left};

/// Interval between checks of the gateway's state for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Interval at which a standby gateway reads the key, which it cannot do once the site has lost its
/// quorum.
const STANDBY_READ_INTERVAL: Duration = Duration::from_secs(30);

/// Mirrors that have just started show an unused budget until they have read the saved counts.
const BUDGET_READ_WITHIN: Duration = Duration::from_secs(5);

/// Maximum attempts to deliver the last report of a month.
const LAST_ATTEMPTS: u32 = 5;

/// Maximum time by which the last report delays a shutdown.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// A snapshot of the gateway's state.
pub struct Observation {
    /// The reporter fills in the name, the labels, the clock and the fields about reporting.
    pub report: Report,
    pub mirrors: mirror::Status,
}

pub struct Reporter {
    settings: Settings,
    route: Route,
    handle: Handle,
    identities: IdentityStore,
    identity_read: Option<Instant>,
    link: Link,
    time: TrueTime,
    /// The bytes that have been added to the route's count.
    charged: u64,
    /// `None` on a standby gateway.
    run: Option<Run>,
}

/// An unbroken period in which this gateway reports for the site.
struct Run {
    id: String,
    sequence: u64,
    schedule: Schedule,
    first_acknowledged: Option<Instant>,
    /// The last report that the centre has acknowledged.
    last: Option<Report>,
    within_budget_since: Option<Instant>,
    attempts_over_budget: u32,
    /// The latest news of orders for which a report was made due.
    news: u64,
}

impl Reporter {
    /// `route` is the one that the settings name.
    pub fn new(settings: Settings, route: Route, local: Bootstrap, handle: Handle) -> Reporter {
        Reporter {
            time: local.local_node().map(|node| node.true_time()).unwrap_or_default(),
            identities: IdentityStore::new(local, &settings.name),
            identity_read: None,
            link: Link::new(&route, settings.interval),
            charged: 0,
            run: None,
            settings,
            route,
            handle,
        }
    }

    /// Sends a report if one is due, and returns the time until the next call.
    pub fn report(&mut self, observation: Observation) -> LocalBoxed<'_, Duration> {
        Box::pin(async move {
            if let Err(failure) = self.try_report(observation).await {
                self.failed(failure);
            }
            let due = self.run.as_ref().map(|run| run.schedule.due());
            match due.filter(|_| self.handle.state() != State::OverBudget) {
                Some(due) => due.saturating_duration_since(runtime::now()).min(CHECK_INTERVAL),
                None => CHECK_INTERVAL,
            }
        })
    }

    /// Leaves reporting to another gateway of the site, and returns the time until the next call.
    pub fn stand_by(&mut self) -> LocalBoxed<'_, Duration> {
        Box::pin(async move {
            if self.run.take().is_some() {
                log::info!("fleet: another gateway now reports for site {}", self.settings.name);
                self.link.close();
            }
            self.handle.update(|status| (status.state, status.error) = (State::Standby, None));
            let is_stale =
                self.identity_read.is_none_or(|at| runtime::elapsed(at) >= STANDBY_READ_INTERVAL);
            if (is_stale || self.identities.current().is_none())
                && self.identities.refresh().await.is_ok()
            {
                self.identity_read = Some(runtime::now());
            }
            CHECK_INTERVAL / 2
        })
    }

    /// Reports that the site stops on purpose, if the link works. With `is_shutdown`, only this
    /// gateway stops, so it reports nothing if another one can take over.
    pub fn report_stop(&mut self, is_shutdown: bool) -> LocalBoxed<'_, ()> {
        Box::pin(async move {
            let run = self.run.as_mut().filter(|run| run.schedule.failures() == 0);
            let last = run.and_then(|run| run.last.take()).filter(|last| !last.over_budget);
            let Some(last) = last.filter(|last| !is_shutdown || last.gateways_up <= 1) else {
                return;
            };
            let send = Box::pin(self.send(Report { stopped: true, ..last }));
            if let Some(Err(failure)) = runtime::within(STOP_WITHIN, send).await {
                log::warn!("fleet: cannot report the shutdown: {}", failure.message);
            }
        })
    }

    /// Adds the traffic since the last call to the route's meter.
    pub fn charge(&mut self, route: &Meter) {
        let bytes = self.link.bytes();
        let added = bytes - std::mem::replace(&mut self.charged, bytes);
        route.add(added);
        self.handle.update(|status| status.bytes += added);
    }

    async fn try_report(&mut self, observation: Observation) -> Result<(), Failure> {
        let Observation { mut report, mirrors } = observation;
        if self.run.is_none() {
            self.start_run().await?;
        }
        let is_announced = self.identities.current().is_some_and(|it| it.is_over_budget);
        report.over_budget = budget_left(&self.route, &mirrors) <= LAST_REPORT_BYTES;
        let is_starting = mirrors
            .routes
            .iter()
            .any(|route| route.name == self.route.name && route.state == mirror::State::Connecting);
        let (Some(run), now) = (&mut self.run, runtime::now()) else { return Ok(()) };
        let news = report.orders.as_ref().map_or(0, |orders| orders.news);
        let has_news = news > self.handle.delivered_news();
        if has_news && news > run.news {
            (run.news, run.attempts_over_budget) = (news, 0);
            run.schedule.hasten(now);
        }
        let is_silenced = if report.over_budget {
            run.within_budget_since = None;
            is_announced && !has_news || run.attempts_over_budget >= LAST_ATTEMPTS
        } else {
            run.attempts_over_budget = 0;
            run.within_budget_since.take_if(|_| is_starting);
            is_announced && now < *run.within_budget_since.get_or_insert(now) + BUDGET_READ_WITHIN
        };
        if is_silenced {
            self.link.close();
            self.handle.update(|status| (status.state, status.error) = (State::OverBudget, None));
            return Ok(());
        }
        if !run.schedule.admit(&report, now) {
            self.link.keep_open().await;
            return Ok(());
        }
        run.attempts_over_budget += u32::from(report.over_budget);
        let has_peers = report.gateways_up > 1;
        self.send(report).await?;
        if has_peers {
            // While a site forms, two gateways may each create a key. The later one counts.
            let _ = self.identities.refresh().await;
        }
        Ok(())
    }

    async fn start_run(&mut self) -> Result<(), Failure> {
        let id = random().map_err(unavailable)?;
        // On failure, the key that was read as a standby is used.
        let _ = self.identities.refresh().await;
        self.handle.update(|status| status.state = State::Starting);
        self.run = Some(Run {
            id: hex(&id[..6]),
            sequence: 0,
            schedule: Schedule::new(self.settings.interval, runtime::now()),
            first_acknowledged: None,
            last: None,
            within_budget_since: None,
            attempts_over_budget: 0,
            news: 0,
        });
        Ok(())
    }

    async fn send(&mut self, report: Report) -> Result<(), Failure> {
        let identity = self.identities.get_or_create().await.map_err(unavailable)?;
        self.link.prepare().await?;
        let Some(run) = &mut self.run else { return Ok(()) };
        run.sequence += 1;
        let (clock_ms, interval) = (wall_ms(), self.settings.interval);
        let next = match report.over_budget {
            true => month_left(clock_ms, report.clock_trusted, self.route.uplink),
            false => interval,
        };
        let report = Report {
            site: self.settings.name.clone(),
            labels: self.settings.labels.clone(),
            run: run.id.clone(),
            sequence: run.sequence,
            run_ms: run.first_acknowledged.map_or(0, |at| runtime::elapsed(at).as_millis() as u64),
            since_ms: identity.since_ms,
            next_seconds: next.as_millis().div_ceil(1_000) as u64,
            clock_ms,
            ..report
        };
        let key = SiteKey::from_seed(&identity.seed);
        let sent_at = runtime::now();
        let centre_ms = self.link.send(&key.sign(report.clone())).await?;
        centre_ms.into_iter().for_each(|ms| self.time.learn(sent_at, ms));
        run.first_acknowledged.get_or_insert_with(runtime::now);
        run.schedule.succeeded();
        let news = report.orders.as_ref().map_or(0, |orders| orders.news);
        let is_over_budget = run.last.insert(report).over_budget;
        let (at, client) = (runtime::now(), self.link.shared());
        self.succeeded(Delivery { at, news, key: key.into(), client }, is_over_budget);
        let since_ms = identity.since_ms.or(centre_ms).or(Some(clock_ms));
        self.identities.update(Identity { since_ms, is_over_budget, ..identity }).await;
        Ok(())
    }

    fn succeeded(&self, delivery: Delivery, is_over_budget: bool) {
        let (name, route) = (&self.settings.name, &self.route.name);
        if is_over_budget {
            log::warn!("fleet: site {name} stops reporting: the monthly data budget is spent");
        } else if self.handle.state() != State::Reporting {
            let fingerprint = delivery.key.fingerprint();
            log::info!("fleet: site {name} reports through mirror {route}, with key {fingerprint}");
        }
        self.handle.reported(delivery);
    }

    fn failed(&mut self, Failure { cause, message }: Failure) {
        self.handle.update(|status| status.failures += 1);
        if let Some(run) = &mut self.run {
            run.schedule.failed(cause, runtime::now());
            // A dropped connection or a new topic without a leader is not worth a warning.
            if cause == Cause::Unavailable && run.schedule.failures() <= 2 {
                return log::debug!("fleet: {message}");
            }
        }
        if self.handle.state() != State::Failing {
            log::warn!("fleet: site {} cannot report: {message}", self.settings.name);
        }
        self.handle.update(|status| (status.state, status.error) = (State::Failing, Some(message)));
    }
}

/// The rest of the smallest budget. Priorities do not apply: they only stop records.
pub fn budget_left(route: &Route, mirrors: &mirror::Status) -> u64 {
    let left = |budget: u64, used| match budget {
        0 => u64::MAX,
        budget => budget.saturating_sub(used),
    };
    let status = mirrors.routes.iter().find(|status| status.name == route.name);
    let own = left(route.bytes_per_month, status.map_or(0, |it| it.month.bytes));
    match route.ignore_budget {
        true => own,
        false => own.min(left(route.uplink.bytes_per_month, mirrors.uplink.bytes)),
    }
}

fn unavailable(message: String) -> Failure {
    Failure { cause: Cause::Unavailable, message }
}
