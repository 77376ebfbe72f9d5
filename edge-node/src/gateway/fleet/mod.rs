//! Runs the fleet reporter of a named site.
//!
//! It has a thread of its own, so that it works without the HTTP server and while the mirrors are
//! busy. A gateway that has no name or no mirror starts none.

mod alarms;
mod peers;
pub(super) mod sensors;
pub(super) mod summary;

use super::observer::Observer;
use crate::config::Config;
use crate::gateway::MIRROR_STACK_BYTES;
use crate::machine::spawn_thread;
use crate::status::Status;
use async_channel::{Receiver, Sender};
use log::{error, info};
use peers::Peers;
use sensors::{Counts, Watcher};
use smol::Timer;
use smol::future::or;
use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use weir_admin::cluster;
use weir_client::{Bootstrap, Client, Standby};
use weir_mirror::State;
use weir_mirror::fleet::{Observation, Reporter, Settings};
use weir_net::runtime::{lock, unblock, within};

/// A gateway that has had no controller for this long reports by itself, because the gateway that
/// should report may be dead. An election is much shorter.
const ISOLATED_AFTER: Duration = Duration::from_secs(10);

/// The longest wait of the first report for the backlog and the sensors, and its polling interval.
const WARM_UP_MAX: Duration = Duration::from_secs(3);
const WARM_UP_STEP: Duration = Duration::from_millis(200);

/// The longest time that a request to the site may delay a report.
const SITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reporter decides how long to wait between two checks.
const STANDBY: Standby = Standby { topics: Some(&[]), interval: Duration::ZERO };

pub struct Fleet {
    observer: Arc<Observer>,
    phase: Mutex<Phase>,
}

enum Phase {
    /// The gateway does not serve yet. This is the configuration to start with.
    Waiting(Arc<Config>),
    Serving(Option<Thread>),
    Stopped,
}

struct Thread {
    /// The name of the site that it reports for.
    site: String,
    end: Sender<End>,
    handle: JoinHandle<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// Another reporter continues under the same name.
    Reload,
    /// The site no longer reports under this name.
    Retire,
    Shutdown,
}

impl Fleet {
    pub fn new(config: &Config, observer: Arc<Observer>) -> Arc<Fleet> {
        let phase = Mutex::new(Phase::Waiting(Arc::new(config.clone())));
        Arc::new(Fleet { observer, phase })
    }

    /// Starts reporting, now that the gateway serves. Further calls do nothing.
    pub fn start(&self) -> Result<(), String> {
        let mut phase = lock(&self.phase);
        if let Phase::Waiting(config) = &*phase {
            *phase = Phase::Serving(self.spawn(config.clone())?);
        }
        Ok(())
    }

    /// Applies a new configuration. Blocks until the previous reporter has ended.
    pub fn set(&self, config: Arc<Config>) -> Result<(), String> {
        match &mut *lock(&self.phase) {
            Phase::Waiting(waiting) => *waiting = config,
            Phase::Serving(thread) => {
                if let Some(thread) = thread.take() {
                    let stays = config.reporting().is_some_and(|(it, _)| it.name == thread.site);
                    thread.end(if stays { End::Reload } else { End::Retire });
                }
                self.observer.fleet().reset();
                *thread = self.spawn(config)?;
            }
            Phase::Stopped => {}
        }
        Ok(())
    }

    /// Sends the last report. Call it before the mirrors stop, which count its traffic.
    pub async fn stop(self: Arc<Self>) {
        let stop = move || {
            let mut phase = lock(&self.phase);
            if let Phase::Serving(Some(thread)) = std::mem::replace(&mut *phase, Phase::Stopped) {
                thread.end(End::Shutdown);
            }
        };
        unblock(stop).await;
    }

    fn spawn(&self, config: Arc<Config>) -> Result<Option<Thread>, String> {
        let Some(Settings { name: site, mirror, .. }) = config.fleet.clone() else {
            return Ok(None);
        };
        if mirror.is_none() {
            info!(
                "fleet: this gateway belongs to site {site}, and has no mirror to report through"
            );
            return Ok(None);
        }
        info!("fleet: this gateway belongs to site {site}");
        let observer = self.observer.clone();
        let (end, ended) = async_channel::bounded(1);
        let run = move || weir_net::runtime::block_on(run(&config, &observer, ended));
        let handle = spawn_thread("weir-fleet", MIRROR_STACK_BYTES, Box::new(run));
        let handle = handle.map_err(|why| format!("cannot start a thread for reports: {why}"))?;
        Ok(Some(Thread { site, end, handle }))
    }
}

impl Thread {
    fn end(self, end: End) {
        let _ = self.end.try_send(end);
        if self.handle.join().is_err() {
            error!("fleet: the thread panicked");
        }
    }
}

async fn run(config: &Config, observer: &Observer, end: Receiver<End>) {
    let Some((settings, route)) = config.reporting() else { return };
    let port = observer.bridge().port();
    let local = Bootstrap::Local(port.clone());
    let client = || {
        let settings = weir_client::Settings::new(local.clone(), "weir-fleet");
        Client::new(weir_client::Settings { retry_for: SITE_TIMEOUT, ..settings })
    };
    let handle = observer.fleet().clone();
    let mut reporter = Reporter::new(settings.clone(), route.clone(), local.clone(), handle);
    let charge = |reporter: &mut Reporter| {
        observer.bridge().mirrors().meter(&route.name).inspect(|meter| reporter.charge(meter));
    };
    let mut site = ReportedSite::new(client(), config, port.is_standalone());
    // `None` while another gateway reports.
    let counts = RefCell::new(None::<Counts>);
    let public = alarms::public_topics(config, route);
    let mut watcher = Watcher::new(client(), public.clone());
    let mut peers = Peers::new(client());
    let reports = async {
        loop {
            let mut status = observer.status(config).await;
            if !status.accepts_clients && !status.started_alone {
                // The gateway is stopping, which the final report announces separately.
                Timer::after(WARM_UP_STEP).await;
                continue;
            }
            let has_sensors = counts.borrow().as_ref().is_some_and(|it| it.sensors.is_some());
            let wait = match site.duty(&status, has_sensors).await {
                Duty::StandBy => {
                    counts.take();
                    observer.fleet().set_sensors(None);
                    peers.publish(status.node.node, summary::problems(&status)).await;
                    reporter.stand_by().await
                }
                Duty::WarmUp => {
                    counts.borrow_mut().get_or_insert_default();
                    WARM_UP_STEP
                }
                Duty::Report => {
                    let gateways = site.gateways(&status).await;
                    let others =
                        if gateways.0 > 1 { peers.read(&site.others).await } else { Vec::new() };
                    let sensors = counts.borrow_mut().get_or_insert_default().reconcile(&status);
                    let mut report = summary::report(&mut status, gateways, sensors, others);
                    alarms::add(&mut report, &status, &public);
                    reporter.report(Observation { report, mirrors: status.mirror }).await
                }
            };
            charge(&mut reporter);
            Timer::after(wait).await;
        }
    };
    let sensors = async { match watcher.run(settings, observer, &counts).await {} };
    let end = async { end.recv().await.unwrap_or(End::Reload) };
    let end = or(end, or(Box::pin(reports), Box::pin(sensors))).await;
    within(SITE_TIMEOUT, Box::pin(watcher.close(&counts))).await;
    if end != End::Reload {
        peers.withdraw().await;
        reporter.report_stop(end == End::Shutdown).await;
    }
    charge(&mut reporter);
}

/// This gateway's view of its site.
struct ReportedSite {
    client: Client,
    is_standalone: bool,
    /// The number of gateways that are up, and their total.
    gateways: (u32, u32),
    /// The ids of the other gateways that are up.
    others: Vec<i32>,
    /// The time at which this gateway became the reporter.
    responsible_since: Option<Instant>,
    isolated_since: Option<Instant>,
}

enum Duty {
    StandBy,
    /// This gateway reports, but does not know its backlog, sensors and alarms yet.
    WarmUp,
    Report,
}

impl ReportedSite {
    fn new(client: Client, config: &Config, is_standalone: bool) -> ReportedSite {
        let count = config.cluster.voters.values().flatten().count().max(1) as u32;
        ReportedSite {
            client,
            is_standalone,
            gateways: (count, count),
            others: Vec::new(),
            responsible_since: None,
            isolated_since: None,
        }
    }

    /// The gateway that runs the mirrors reports, since only it knows their backlog.
    async fn duty(&mut self, status: &Status, has_sensors: bool) -> Duty {
        let was_responsible = self.responsible_since.is_some();
        let is_responsible = if self.is_standalone {
            true
        } else if status.node.controller_reachable {
            self.isolated_since = None;
            let role = within(SITE_TIMEOUT, STANDBY.check(&self.client)).await;
            role.and_then(Result::ok).map_or(was_responsible, |role| role.is_first)
        } else {
            let isolated = self.isolated_since.get_or_insert_with(Instant::now).elapsed();
            was_responsible || isolated >= ISOLATED_AFTER
        };
        if !is_responsible {
            self.responsible_since = None;
            return Duty::StandBy;
        }
        let is_new =
            self.responsible_since.get_or_insert_with(Instant::now).elapsed() < WARM_UP_MAX;
        let mut states = status.mirror.routes.iter().map(|route| &route.state);
        let is_starting = states.any(|state| matches!(state, State::Connecting | State::Standby));
        let is_informed = has_sensors && status.raised_alarms.is_known;
        if is_new && (is_starting || !is_informed) { Duty::WarmUp } else { Duty::Report }
    }

    async fn gateways(&mut self, status: &Status) -> (u32, u32) {
        if self.is_standalone {
            return self.gateways;
        }
        if !status.node.controller_reachable {
            return (1, self.gateways.1);
        }
        let site = within(SITE_TIMEOUT, Box::pin(cluster::status(&self.client)));
        if let Some(Ok(site)) = site.await {
            let is_up = |gateway: &&cluster::Gateway| site.is_up(gateway);
            self.others = site.gateways.iter().filter(is_up).map(|gateway| gateway.node).collect();
            self.gateways = (self.others.len() as u32, site.gateways.len() as u32);
            self.others.retain(|id| *id != status.node.node);
        }
        self.gateways
    }
}
