//! `weir demo`: publishes simulated readings over real MQTT connections, and verifies that every
//! acknowledged reading arrives.
//!
//! On its own, the demo starts a gateway and a centre and tells the [`story`] of an outage. Given
//! a running gateway, it only puts [`load`] on it. Sensors, readers and the view are tasks of one
//! thread that share a [`World`].

mod centre;
mod group;
mod ledger;
mod link;
mod load;
mod nursery;
mod pull;
mod scene;
mod sensor;
mod stage;
mod story;
mod view;
mod world;

use crate::cli::{DemoArgs, Failure, Outcome, scratch};
use crate::gateway::signals::{hangups, stop_signals};
use futures_lite::{AsyncReadExt, FutureExt};
use signal_hook::consts::SIGHUP;
use smol::LocalExecutor;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_net::runtime::spawn_local;
use world::{Shared, World};

/// Readings per second from each sensor, unless `--rate` is given.
const DEFAULT_RATE: f64 = 5.0;
/// Signals this close together are one request: `timeout` and a closing terminal both send two.
const REPEAT_WINDOW: Duration = Duration::from_secs(1);

pub fn command(args: &DemoArgs) -> Outcome {
    if let Some(config) = &args.child {
        return scratch::run_child(config);
    }
    let rate = args.rate.unwrap_or(DEFAULT_RATE);
    if rate.is_nan() {
        return Err(Failure::Usage("--rate must be a number".into()));
    }
    let kafka = match args.login.gateway {
        Some(_) => args.login.locate(super::locate::Protocol::Kafka)?,
        None => args.bootstrap.clone(),
    };
    crate::serve::raise_file_limit();
    let period = Duration::from_secs_f64(1.0 / rate.clamp(0.001, 10_000.0));
    let world = World::new(args.sensors as usize, period);
    let executor = Rc::new(LocalExecutor::new());
    let signals = watch_signals(world.clone());
    let signals = signals.map_err(|error| format!("cannot handle signals: {error}"))?;
    let _signals = spawn_local(&executor, signals);
    let demo = match (&kafka, &args.mqtt) {
        (Some(kafka), Some(mqtt)) => load::run(args, kafka, mqtt, &world, &executor).boxed_local(),
        _ => story::run(args, &world, &executor).boxed_local(),
    };
    smol::block_on(executor.run(demo))
}

/// The first signal stops the sensors, and their readings are still verified. A second one gives
/// up on that.
fn watch_signals(world: Shared) -> std::io::Result<impl Future<Output = ()>> {
    // Installing a handler overwrites what the parent process has set.
    let survives_hangup = is_hangup_ignored();
    let (signals, forward) = stop_signals()?;
    let mut hangups = hangups()?;
    let watch = async move {
        let mut first = None;
        loop {
            let hangup = async {
                if survives_hangup || !matches!(hangups.read(&mut [0]).await, Ok(1)) {
                    std::future::pending::<()>().await;
                }
            };
            hangup.or(async { _ = signals.recv().await }).await;
            let mut world = world.borrow_mut();
            world.is_interrupted = true;
            if first.get_or_insert_with(Instant::now).elapsed() > REPEAT_WINDOW {
                world.fail("interrupted before all readings were verified".into());
            }
        }
    };
    Ok(forward.or(watch))
}

/// Whether the demo was started with SIGHUP ignored, as by `nohup`. See proc_pid_status(5).
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}
