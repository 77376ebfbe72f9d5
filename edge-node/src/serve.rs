//! `weir serve`: starts a gateway from its configuration, data directory, driver, bridge and HTTP
//! server.

use crate::config::{Address, Config};
use crate::driver::{Driver, End, Handle, Limits, Progress};
use crate::gateway::bridge::Bridge;
use crate::gateway::crashes::Crashes;
use crate::gateway::fleet::Fleet;
use crate::gateway::listeners::Contact;
use crate::gateway::listening::Listening;
use crate::gateway::logins::{self, Logins};
use crate::gateway::node::Node;
use crate::gateway::observer::Observer;
use crate::gateway::origin::OriginGuard;
use crate::gateway::reload::{self, Running};
use crate::gateway::signals::{stop_signals, survive_file_size_limit};
use crate::gateway::site;
use crate::gateway::sockets::{Sockets, advertise, advertise_tls, bind};
use crate::http::{self, Parts};
use crate::machine::gauge::Gauge;
use crate::machine::memory;
use crate::storage::{self, Store, flush_cap};
use crate::tls;
use async_channel::Receiver;
use log::{info, warn};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use smol::{LocalExecutor, Task, Timer};
use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_client::LocalNode;
use weir_core::node::{Phase, Release, Settings, Status};
use weir_log::{MaintenanceSettings, ScrubPlan};
use weir_net::budget::Budget;
use weir_net::runtime::{block_on, spawn_local, with_nearby_tasks};
use weir_protocol::auth::Local;
use weir_protocol::auth::scram::Nonces;
use weir_protocol::limits::Memory;
use weir_protocol::local::Standing;
use weir_protocol::types::{Nanos, NodeId};
use weir_rollout::Layers;

/// The time allowed for writing pending responses after the node has stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of systemd's watchdog during a restart by an order, as long as that for a start.
const RESTART_WATCHDOG: Duration = Duration::from_secs(180);
/// The interval at which a starting gateway checks whether it has to serve its devices alone.
const STANDING_POLL: Duration = Duration::from_millis(100);
/// The cache of the most recent writes, which serves consumers at the end of the log.
const TAIL_CACHE_BYTES: u64 = 4 << 20;
const FOOTER_CACHE_BYTES: u64 = 8 << 20;
/// The limit on index runs: 16 MiB, and up to half as much again in spare capacity.
const INDEX_RUNS_MAX: u64 = 1 << 20;

/// Runs a gateway until it receives a stop signal. The error is a message for the operator.
pub fn serve(config: &Config, layers: &Arc<Layers>) -> Result<(), String> {
    match serve_once(config, layers) {
        Ok(Next::Exit) => Ok(()),
        Ok(Next::Restart) => Err(layers.start_again()),
        Err(error) => Err(layers.recover(error)),
    }
}

/// The step after a clean stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Exit,
    Restart,
}

fn serve_once(config: &Config, layers: &Arc<Layers>) -> Result<Next, String> {
    raise_file_limit();
    reserve_files(config.kafka.connections_max + config.mqtt.connections_max);
    survive_file_size_limit().map_err(|error| format!("cannot handle signals: {error}"))?;
    if site::prepare_store(config, layers)? {
        return Ok(Next::Restart);
    }
    let (store, file) = Store::open(&config.node.data, config.node.id, &config.flash)?;
    weir_rollout::keep_log_lines(config);
    let crashes = Crashes::open(&config.node.data);
    config.log_warnings();
    let executor = Rc::new(LocalExecutor::new());
    spawn_local(&executor, crashes.clone().watch()).detach();
    let result = open_sockets(config, &store).and_then(|sockets| {
        let running = run((config, layers), (store, file), sockets, &crashes, executor.clone());
        let running = Box::pin(running);
        with_nearby_tasks(|connections| block_on(connections.run(executor.run(running))))
    });
    result.inspect_err(|_| crashes.failed())
}

fn open_sockets(config: &Config, store: &Store) -> Result<Sockets, String> {
    let bind_one = |what, key, address: &Option<Address>| {
        address.as_ref().map(|address| bind(what, key, address)).transpose()
    };
    tls::set_clock(store.written_ms);
    let acceptor = config.uses_tls().then(|| tls::start(config)).transpose()?;
    let schemas = config.schemas.as_ref().map(|it| (&it.listen, &it.listen_tls));
    let (schemas, schemas_tls) = schemas.unwrap_or((&None, &None));
    Ok(Sockets {
        acceptor,
        kafka: bind("Kafka", "kafka.listen", &config.kafka.listen)?,
        kafka_tls: bind_one("Kafka", "kafka.listen_tls", &config.kafka.listen_tls)?,
        console: bind_one("HTTP", "http.listen", &config.http.listen)?,
        console_tls: bind_one("HTTP", "http.listen_tls", &config.http.listen_tls)?,
        schemas: bind_one("the schema registry", "schemas.listen", schemas)?,
        schemas_tls: bind_one("the schema registry", "schemas.listen_tls", schemas_tls)?,
        peers: site::peers(config)?,
    })
}

async fn run(
    (config, layers): (&Config, &Arc<Layers>),
    (mut store, file): (Store, File),
    sockets: Sockets,
    crashes: &Arc<Crashes>,
    executor: Rc<LocalExecutor<'static>>,
) -> Result<Next, String> {
    let mut listening = Listening::of(&sockets);
    let logins = Logins::open(config, &store)?;
    let (settings, flushes) = settings(config, &store, &sockets, logins.files().local())?;
    let Sockets { acceptor, kafka, kafka_tls, console, console_tls, schemas, schemas_tls, peers } =
        sockets;
    let (log_path, authority) = (store.log_path(), logins::authority(logins.files())?);
    let (limits, log_file) = (limits(config, &store, layers), (&*log_path, file, store.extent));
    let (driver, handle, progress) =
        Driver::new(settings, limits, log_file, peers, authority.clone(), executor.clone())
            .map_err(|error| format!("cannot start a thread: {error}"))?;
    logins.watch(&driver)?;
    let access_file = driver.keep_access_copy(&config.node.data);
    let port = bridge_port(&driver, crashes);
    let (guard, rights, tls) = (OriginGuard::new(config), authority.clone(), acceptor.clone());
    let bridge = Bridge::start(config, &store, guard.websocket(), port.clone(), rights, tls)?;
    bridge.with_mqtt(|mqtt| listening.add_mqtt(mqtt));
    let _alarms = bridge.watch_cuts().map(|watch| spawn_local(&executor, watch));
    let node = Node::new(handle.clone(), &executor);
    let observer = Observer::new(node.clone(), bridge.clone(), logins.clone(), &store, config);
    let fleet = Fleet::new(config, observer.clone());
    let running = Running::new(config, layers, &observer, &fleet, &guard, crashes);
    spawn_local(&executor, reload::watch(running.clone())).detach();
    spawn_local(&executor, site::agree(running.clone(), handle.clone())).detach();
    let auth = http::AuthConfig { authority, tls_port: listening.http_tls.map(|at| at.port()) };
    let log = Arc::new(store.reader()?);
    let contact = Contact::open(config, &listening, &driver)?;
    let parts =
        Parts { node, bridge: bridge.clone(), observer, running, guard, auth, port, log, contact };
    http::start_registry([(schemas, None), (schemas_tls, acceptor.clone())], parts.clone())?;
    http::start([(console, None), (console_tls, acceptor.clone())], parts.clone())?;
    let accept = driver.listen([Some((kafka, None)), kafka_tls.map(|it| (it, acceptor))]);
    let node = executor.spawn(driver.run());
    let signals = watch_stop_signals(&executor)?;
    parts.running.notifications().set(parts.running.config())?;

    let mut is_signalled = false;
    let started =
        smol::future::or(started(&mut store, &handle, (&parts, &fleet), progress), async {
            is_signalled = signals.recv().await.is_ok();
            Ok(false)
        });
    let mut accepting = Vec::new();
    if started.await? {
        crashes.opened_log(|| handle.status());
        accepting.extend(accept.into_iter().map(|accept| spawn_local(&executor, accept)));
        accepting.extend(serve_bridge(config, &parts, &executor)?);
        listening.print((config, &logins), &store, &flushes, crashes.notice());
        announce_serving(&handle, (&parts, &fleet), crashes)?;
    }
    // A signal that interrupted startup also triggers the shutdown.
    let next = Rc::new(Cell::new(is_signalled.then_some(Next::Exit)));
    let stop = stop(handle.clone(), parts, fleet, accepting, crashes.clone());
    let stop = spawn_local(&executor, stop_after(signals, layers.clone(), next.clone(), stop));
    let watchdog = spawn_local(&executor, watchdog());
    let end = smol::future::or(node, save_wear_counters(&mut store, &handle)).await;
    drop(watchdog);
    handle.written(DRAIN_TIMEOUT).await;
    access_file.write(&handle).await;
    drop(stop);
    ended(store, &handle, end).map(|()| next.get().unwrap_or(Next::Exit))
}

/// Tells systemd, the site and the centre that the gateway serves.
fn announce_serving(
    handle: &Handle,
    (parts, fleet): (&http::Parts, &Fleet),
    crashes: &Crashes,
) -> Result<(), String> {
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    crashes.notify_serving();
    handle.set_serving(true);
    parts.observer.set_started_alone(false);
    fleet.start().and_then(|()| parts.running.wake_agent())
}

/// Lets devices connect, and returns the task that looks for queries.
fn serve_bridge(
    config: &Config,
    parts: &http::Parts,
    executor: &LocalExecutor<'static>,
) -> Result<Option<Task<()>>, String> {
    parts.bridge.serve()?;
    logins::watch_resets(config, parts.port.clone())?;
    let queries = config.node.roles.broker.then(|| parts.bridge.queries().clone().watch());
    Ok(queries.map(|watch| spawn_local(executor, watch)))
}

/// Creates the process's one memory budget, and a port that hands it out.
fn bridge_port(driver: &Driver, crashes: &Crashes) -> Arc<dyn LocalNode> {
    let gauge = Gauge::default();
    let probe = Box::new(move || gauge.used_bytes());
    let budget = Budget::new(Memory::new(memory::available()), Some(probe));
    Arc::new(driver.port.for_bridge(budget, crashes.safe_mode().clone()))
}

fn watch_stop_signals(executor: &LocalExecutor<'static>) -> Result<Receiver<()>, String> {
    let (signals, forward) =
        stop_signals().map_err(|error| format!("cannot handle signals: {error}"))?;
    spawn_local(executor, forward).detach();
    Ok(signals)
}

fn ended(mut store: Store, handle: &Handle, end: End) -> Result<(), String> {
    if let End::Refused(error) = end {
        store.note_refusal(&error);
        return Err(storage::explain_open_error(&error, &store.log_path()));
    }
    let log = handle.status().log;
    store.counters.take(&log);
    store.stopped();
    info!("stopped{}", if log.read_only { "" } else { "; all data has been flushed" });
    Ok(())
}

fn limits(config: &Config, store: &Store, layers: &Layers) -> Limits {
    Limits {
        connections_max: config.kafka.connections_max,
        idle_seconds_max: config.kafka.idle_max.as_secs() as u32,
        memory_bytes: memory::available(),
        clock_floor_ms: store.written_ms,
        trials: layers.trials().clone(),
    }
}

/// Waits until all clients may be served. Returns false if the driver ends before that, or if the
/// gateway restarts to join a site.
async fn started(
    store: &mut Store,
    handle: &Handle,
    (parts, fleet): (&http::Parts, &Fleet),
    progress: Receiver<Progress>,
) -> Result<bool, String> {
    let mut kept = false;
    loop {
        let next = smol::future::or(async { Ok(progress.recv().await.ok()) }, async {
            // Only a wait for the site extends systemd's timeout. A wait for the disk does not.
            match kept {
                true => {
                    wait_for_site(store, handle, parts, fleet).await.map(|never| match never {})
                }
                false => std::future::pending().await,
            }
        });
        let Some(progress) = next.await? else { return Ok(false) };
        // Peers are about to learn of this log, so it must survive a restart under its final name.
        if !std::mem::replace(&mut kept, true) {
            store.started()?;
        }
        match (progress, handle.peers()) {
            (Progress::Ready, _) => {
                store.serving(&handle.status().log)?;
                return Ok(!site::join_as_configured(&parts.running).await);
            }
            (Progress::Open, Some(peers)) => {
                if !handle.inspect(|node| node.has_cluster()) {
                    peers.set_new();
                }
                peers.join();
            }
            (Progress::Open, None) => {}
        }
    }
}

/// Waits for the site, and serves MQTT devices alone once the node has given up waiting. Returns
/// only if their listeners cannot be opened.
async fn wait_for_site(
    store: &mut Store,
    handle: &Handle,
    parts: &http::Parts,
    fleet: &Fleet,
) -> Result<Infallible, String> {
    let is_cut_off = async {
        // A witness has no devices.
        let has_devices = parts.running.config().node.roles.broker;
        while !(has_devices && handle.site().standing == Standing::CutOff) {
            Timer::after(STANDING_POLL).await;
        }
    };
    smol::future::or(is_cut_off, async { match site::wait(handle).await {} }).await;
    parts.bridge.serve()?;
    parts.observer.set_started_alone(true);
    fleet.start().unwrap_or_else(|error| warn!("{error}"));
    // The site may be away for days, and systemd's watchdog runs once it has been told READY.
    let upkeep = smol::future::zip(watchdog(), save_wear_counters(store, handle));
    Ok(smol::future::zip(site::wait_alone(handle), upkeep).await.0)
}

/// The wear counters are saved at this interval, and after this many programmed bytes. That bounds
/// what a power cut loses.
const SAVE_EVERY: Duration = Duration::from_secs(3_600);
const SAVE_BYTES: u64 = 1 << 30;

/// Saves the wear counters periodically. Never returns.
async fn save_wear_counters(store: &mut Store, handle: &Handle) -> End {
    let mut kept = (Instant::now(), store.counters.life.programmed_bytes);
    loop {
        Timer::after(Duration::from_secs(60)).await;
        let Status { log, phase, .. } = handle.status();
        // A gateway that started on a full disk completes its start only when it has space again.
        if phase == Phase::Serving
            && let Err(error) = store.serving(&log)
        {
            warn!("{error}");
        }
        let programmed = log.life.programmed_bytes.saturating_sub(kept.1);
        if kept.0.elapsed() >= SAVE_EVERY || programmed >= SAVE_BYTES {
            kept = (Instant::now(), log.life.programmed_bytes);
            store.counters.take(&log);
            store.save_counters();
        }
    }
}

fn settings(
    config: &Config,
    store: &Store,
    sockets: &Sockets,
    local_access: Arc<Local>,
) -> Result<(Settings, String), String> {
    let (flush_cap, flushes) = flush_cap(&config.flash, &store.counters, store.medium);
    let (card, budget) = storage::card_budget(&config.flash, store.medium);
    let (life, keeps_until_full) = (store.counters.life, config.flash.keep_until_full);
    let advertise = match &config.kafka.advertise {
        Some(address) => address.clone(),
        None => advertise("clients", "kafka", &config.kafka.listen, &sockets.kafka),
    };
    let peer = site::peer_address(config, sockets.peers.as_ref().map(|peers| &peers.listener));
    let advertised_tls =
        sockets.kafka_tls.as_ref().and_then(|it| advertise_tls(config, it, (&advertise, &peer)));
    let memory_bytes = memory::available();
    let small = memory_bytes < 700 << 20;
    let checkpoint_bytes = if small { 16 << 20 } else { 64 << 20 };
    let (seed, key) = (storage::random()?, storage::random()?);
    let scrub = config.flash.scrub.map(|pass| ScrubPlan {
        pass: Nanos(u64::try_from(pass.as_nanos()).unwrap_or(u64::MAX)),
        slot: store.counters.scrub_slot,
        quarantine_unreadable: false,
    });
    let settings = Settings {
        node: NodeId(config.node.id),
        rack: config.node.rack.clone(),
        advertised_host: advertise.host,
        advertised_port: advertise.port,
        advertised_tls,
        start: store.start,
        history: store.history(),
        medium_bytes: store.bytes,
        flush_cap,
        upkeep: MaintenanceSettings { card, budget, life, scrub, keeps_until_full },
        checkpoint_bytes: config.flash.checkpoint_bytes.unwrap_or(checkpoint_bytes),
        flush_window: Nanos(config.flash.window.as_nanos() as u64),
        flush_interval: Nanos(config.flash.interval.as_nanos() as u64),
        tail_cache_bytes: TAIL_CACHE_BYTES.min(memory_bytes / 128).max(1 << 20) as usize,
        footer_cache_bytes: FOOTER_CACHE_BYTES.min(memory_bytes / 128).max(1 << 20) as usize,
        index_runs_max: INDEX_RUNS_MAX.min(memory_bytes / 1024).max(128 << 10) as u32,
        topic_defaults: config.topic_defaults.clone(),
        num_partitions: config.kafka.num_partitions,
        default_replication_factor: config.kafka.default_replication_factor,
        auto_create_topics: config.kafka.auto_create_topics,
        voters: config.cluster.voters.keys().map(|id| NodeId(*id)).collect(),
        healing: config.cluster.healing,
        holds_partitions: config.node.roles.broker,
        peer_address: (peer.host, peer.port),
        release: Release::default(),
        local_access,
        replica_limits: Default::default(),
        unguarded: Default::default(),
        seed: u64::from_be_bytes(seed),
        nonces: Nonces::new(key),
    };
    Ok((settings, flushes))
}

/// Raises the limit on open files. The usual soft limit of 1,024 is below the gateway's connection
/// limits.
pub(crate) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current < limit.maximum {
        let raised = Rlimit { current: limit.maximum.map(|max| max.min(65_536)), ..limit };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            warn!("cannot raise the open file limit: {error}");
        }
    }
}

/// Grows the kernel's table of open files, by 8 bytes each. Once there are other threads, each
/// doubling waits for an RCU grace period (`expand_fdtable` in Linux's `fs/file.c`). That stops a
/// listener for 10 to 20 ms at a time, just when all devices return after a restart.
fn reserve_files(count: usize) {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let highest = (count as u64).min(limit.saturating_sub(1));
    drop(rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), highest as i32));
}

/// Runs `stop` after a signal or an order to restart, or immediately if `next` is set. A signal
/// during the stop cancels the restart.
async fn stop_after(
    signals: Receiver<()>,
    layers: Arc<Layers>,
    next: Rc<Cell<Option<Next>>>,
    stop: impl Future<Output = ()>,
) {
    let signalled = async || {
        if next.get() != Some(Next::Exit) && signals.recv().await.is_err() {
            std::future::pending::<()>().await;
        }
        next.set(Some(Next::Exit));
        let _ = sd_notify::notify(&[NotifyState::Stopping]);
    };
    // systemd is not told of a restart, since it would then wait for the process to exit.
    let ordered = async {
        layers.restart_requested().await;
        next.set(Some(Next::Restart));
        set_watchdog(sd_notify::watchdog_enabled().map(|period| period.max(RESTART_WATCHDOG)));
    };
    smol::future::or(signalled(), ordered).await;
    smol::future::zip(signalled(), stop).await;
    let _ = signals.recv().await;
    warn!("second stop signal: exiting immediately. All acknowledged data has been flushed");
    std::process::exit(1);
}

/// Stops the listeners, then the bridge, then the node, since each may need the next.
async fn stop(
    handle: Handle,
    parts: http::Parts,
    fleet: Arc<Fleet>,
    accepting: Vec<Task<()>>,
    crashes: Arc<Crashes>,
) {
    crashes.stopping();
    info!("stopping");
    handle.set_serving(false);
    parts.observer.set_started_alone(false);
    drop(accepting);
    parts.running.notifications().stop().await;
    fleet.stop().await;
    // The bridge's counters end with it, so its last losses are recorded first.
    parts.observer.status(&parts.running.config()).await;
    parts.bridge.stop().await;
    parts.observer.close().await;
    handle.stop();
}

fn set_watchdog(period: Option<Duration>) {
    if let Some(Ok(microseconds)) = period.map(|period| period.as_micros().try_into()) {
        let _ = sd_notify::notify(&[NotifyState::WatchdogUsec(microseconds)]);
    }
}

/// Notifies systemd's watchdog that this thread, which owns the node, is still running.
async fn watchdog() {
    let Some(period) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    // A restart by an order has extended it.
    set_watchdog(Some(period));
    loop {
        let _ = sd_notify::notify(&[NotifyState::Watchdog]);
        Timer::after(period / 3).await;
    }
}
