//! Runs the sinks that notify a person of the gateway's alarms and problems.
//!
//! They have a thread of their own, which exists only if there is such a sink. It runs from before
//! the gateway serves, in safe mode and without a site, since those are problems to report.

mod conditions;
pub mod fleet;
mod group;
mod site;

use super::MIRROR_STACK_BYTES;
use super::observer::Observer;
use crate::config::Config;
use crate::machine::spawn_thread;
use async_channel::{Receiver, Sender};
use conditions::Problems;
use group::Group;
use log::error;
use site::Site;
use smol::Timer;
use smol::future::or;
use std::cell::Cell;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use weir_net::runtime::{lock, unblock, wall_ms};
use weir_protocol::local::Standing;
use weir_sink::Settings;
use weir_sink::notify::{Absence, Kind, Notifier, Origin, Tested};

const FILE: &str = "notified.json";
const ALARMS_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// A gateway that is still starting has no problems for this long.
const STARTUP: Duration = Duration::from_secs(60);

pub struct Notifications {
    observer: Arc<Observer>,
    config: Arc<Mutex<Arc<Config>>>,
    phase: Mutex<Phase>,
}

enum Phase {
    Idle,
    /// Closing the channel ends the thread.
    Running(Sender<()>, JoinHandle<()>),
    Stopped,
}

impl Notifications {
    pub fn new(config: Arc<Config>, observer: Arc<Observer>) -> Arc<Notifications> {
        let config = Arc::new(Mutex::new(config));
        Arc::new(Notifications { observer, config, phase: Mutex::new(Phase::Idle) })
    }

    /// Starts the sinks, or applies a new configuration. Blocks until replaced sinks have stopped.
    pub fn set(&self, config: Arc<Config>) -> Result<(), String> {
        let mut phase = lock(&self.phase);
        let before = std::mem::replace(&mut *lock(&self.config), config.clone());
        let is_same = before.sinks == config.sinks && site_name(&before) == site_name(&config);
        match *phase {
            Phase::Stopped => return Ok(()),
            Phase::Running(..) if is_same => return Ok(()),
            _ => std::mem::replace(&mut *phase, Phase::Idle).end(),
        }
        if config.sinks.iter().all(|sink| sink.notify.is_none()) {
            // A sink that is added later is a new one. The file is usually absent.
            let _ = std::fs::remove_file(config.node.data.join(FILE));
            return Ok(());
        }
        let (stop, stopped) = async_channel::bounded(1);
        let (observer, config) = (self.observer.clone(), self.config.clone());
        let run = move || weir_net::runtime::block_on(run(&observer, &config, stopped));
        let thread = spawn_thread("weir-notify", MIRROR_STACK_BYTES, Box::new(run));
        let thread = thread.map_err(|why| format!("cannot start a thread to notify: {why}"))?;
        *phase = Phase::Running(stop, thread);
        Ok(())
    }

    /// Call this before the bridge stops, which would look like the end of its problems.
    pub async fn stop(self: Arc<Self>) {
        unblock(move || std::mem::replace(&mut *lock(&self.phase), Phase::Stopped).end()).await;
    }
}

impl Phase {
    fn end(self) {
        if let Phase::Running(stop, thread) = self {
            stop.close();
            if thread.join().is_err() {
                error!("notifications: the thread panicked");
            }
        }
    }
}

/// Sends a test message through the sink of this name. The error says why there is no such sink.
pub async fn test(config: &Config, name: &str) -> Result<Tested, String> {
    let origin = Origin { site: site_name(config), gateway: None };
    let sink = config.sinks.iter().find(|sink| sink.name == name);
    if let Some(notifier) = sink.and_then(|sink| Notifier::new(sink, &origin, None)) {
        return Ok(notifier.test().await);
    }
    let notifies = |sink: &&Settings| sink.notify.is_some();
    let names: Vec<&str> = config.sinks.iter().filter(notifies).map(|it| &*it.name).collect();
    Err(match (sink, &names[..]) {
        (Some(_), _) => format!("sink {name} sends records: only a sink with notify can be tested"),
        (None, []) => "no sink has notify: add one to the configuration, and reload".into(),
        (None, names) => format!("there is no such sink: try {}", names.join(" or ")),
    })
}

fn site_name(config: &Config) -> String {
    config.fleet.as_ref().map_or_else(crate::machine::name, |fleet| fleet.name.clone())
}

async fn run(observer: &Observer, config: &Mutex<Arc<Config>>, stopped: Receiver<()>) {
    let first = lock(config).clone();
    let port = observer.bridge().port();
    let gateway = (!port.is_standalone()).then_some(first.node.id);
    let origin = Origin { site: site_name(&first), gateway };
    let attach = |notifier| observer.bridge().sinks().attach(notifier);
    let group = Group::open(first.node.data.join(FILE), &first.sinks, &origin, &attach);
    let site = Site::new(port, &group);
    let is_cut = Cell::new(false);
    let alarms = watch_alarms(observer, &group, &is_cut);
    let problems = watch_problems(observer, config, &group, &is_cut);
    let watch = or(or(alarms, Box::pin(problems)), Box::pin(site.run()));
    let on_sent = || site.wake();
    let run = or(watch, Box::pin(group.run(&on_sent)));
    let stop = async {
        let _ = stopped.recv().await;
        group.finish_sending().await;
    };
    or(stop, async { match run.await {} }).await;
    site.close().await;
    group.save().await;
}

/// `is_cut` is whether the last status showed records that are not merged yet.
async fn watch_alarms(observer: &Observer, group: &Group, is_cut: &Cell<bool>) -> Infallible {
    let port = observer.bridge().port();
    loop {
        if is_cut.get() || port.site().standing == Standing::CutOff {
            group.notifiers().iter().for_each(Notifier::doubt);
        }
        let alarms = observer.bridge().queries().alarms();
        if alarms.is_known {
            let unlisted = alarms.raised_count.saturating_sub(alarms.raised.len() as u64);
            let list = conditions::alarms(alarms);
            group.notifiers().iter().for_each(|it| it.observe_alarms(&list, unlisted));
        }
        Timer::after(ALARMS_INTERVAL).await;
    }
}

async fn watch_problems(
    observer: &Observer,
    config: &Mutex<Arc<Config>>,
    group: &Group,
    is_cut: &Cell<bool>,
) -> Infallible {
    let mut problems = Problems::default();
    loop {
        let config = lock(config).clone();
        let status = observer.status(&config).await;
        is_cut.set(status.cut().is_some());
        if status.accepts_clients || status.started_alone || observer.uptime() >= STARTUP {
            let lasting = problems.lasting(&status, Instant::now(), wall_ms());
            // The view of a gateway that is cut off is out of date.
            let sees_site = status.accepts_clients && status.node.controller_reachable;
            for notifier in group.notifiers() {
                let list = |kind| conditions::select(&lasting, kind, notifier.name());
                notifier.observe(Kind::Problem, &list(Kind::Problem), Absence::Likely);
                if sees_site {
                    notifier.observe(Kind::SiteProblem, &list(Kind::SiteProblem), Absence::Likely);
                }
            }
        }
        drop(status);
        Timer::after(STATUS_INTERVAL).await;
    }
}
