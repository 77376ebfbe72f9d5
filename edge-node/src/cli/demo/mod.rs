//! `weir demo`: publishes simulated readings over real MQTT connections, consumes them with a group
//! of two, and verifies that every acknowledged reading was read.

mod gateway;
mod ledger;
mod sensor;
mod view;

use crate::admin::groups;
use crate::admin::topics::{self, NewTopic};
use crate::cli::{DemoArgs, Failure, HttpTarget, KafkaTarget, Outcome};
use gateway::{Addresses, Gateway};
use ledger::Ledger;
use sensor::{Mqtt, Sensor};
use smol::{LocalExecutor, Task, Timer};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use view::View;
use weir_bridge::client::{Client, Consumer, ConsumerSettings, LATEST, OwnedRecord};

const MEMBERS: usize = 2;
const TOPIC: &str = "sensors";
/// The time allowed for the first partition assignment, and for reading the last records.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The state shared by the sensors, the consumers and the view.
pub struct World {
    started: Instant,
    sensors: usize,
    ledger: Ledger,
    members: Vec<Member>,
    flash: Option<Flash>,
    hint: String,
    /// Sensors stop publishing, and members read the remaining records.
    ending: bool,
    /// All records are read, so members leave their group.
    leaving: bool,
    /// The error that stopped the demo.
    failure: Option<String>,
    /// The most recent connection error of any sensor.
    sensor_error: Option<String>,
}

#[derive(Default)]
struct Member {
    partitions: Vec<i32>,
    read: u64,
}

struct Flash {
    written_bytes: u64,
    payload_bytes: u64,
    flushes: u64,
    flush_ms_last: f64,
    free_bytes: u64,
}

pub fn command(args: DemoArgs) -> Outcome {
    let (gateway, addresses) = match (&args.bootstrap, &args.mqtt) {
        (Some(kafka), Some(mqtt)) => {
            let (kafka, mqtt) = (kafka.clone(), mqtt.clone());
            let (http, login) = (args.http.clone(), args.login.clone());
            (None, Addresses { kafka, mqtt, http, login })
        }
        _ => {
            let (gateway, addresses) = Gateway::start()?;
            (Some(gateway), addresses)
        }
    };
    let executor = Rc::new(LocalExecutor::new());
    let folder = gateway.as_ref().map(Gateway::folder);
    let demo = executor.run(run(&args, &addresses, folder, executor.clone()));
    smol::block_on(demo)
}

async fn run(
    args: &DemoArgs,
    addresses: &Addresses,
    folder: Option<String>,
    executor: Rc<LocalExecutor<'static>>,
) -> Outcome {
    let run = format!("demo-{}", std::process::id());
    let world = Rc::new(RefCell::new(World {
        started: Instant::now(),
        sensors: args.sensors as usize,
        ledger: Ledger::new(args.sensors as usize),
        members: (0..MEMBERS).map(|_| Member::default()).collect(),
        flash: None,
        hint: format!("weir consume {TOPIC} --key --bootstrap {}", addresses.kafka),
        ending: false,
        leaving: false,
        failure: None,
        sensor_error: None,
    }));
    let mqtt = Mqtt::new(&addresses.mqtt, &addresses.login)?;
    create_topic(addresses).await?;
    let mut members = Vec::new();
    for number in 0..MEMBERS {
        let client = addresses.client(&format!("weir-demo-{}", number + 1))?;
        let member = member(number, client, run.clone(), world.clone());
        members.push(executor.spawn(member));
    }
    until(TIMEOUT, &world, |world| world.members.iter().all(|m| !m.partitions.is_empty())).await?;

    world.borrow_mut().started = Instant::now();
    let period = Duration::from_secs_f64(1.0 / args.rate.clamp(0.001, 10_000.0));
    let mut sensors = Vec::new();
    for number in 0..args.sensors as usize {
        let (broker, world) = (mqtt.clone(), world.clone());
        let sensor = Sensor::new(number, broker, run.clone(), period, world);
        sensors.push(executor.spawn(sensor.run()));
    }
    let mut view = View::new();
    let flash = executor.spawn(watch_flash(addresses.clone(), world.clone()));
    let show = async {
        let end = args.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
        while end.is_none_or(|end| Instant::now() < end) && world.borrow().failure.is_none() {
            Timer::after(view.interval()).await;
            view.draw(&world.borrow());
        }
    };
    // An interrupt stops the sensors, but acknowledged readings are still verified.
    show_until_interrupted(show).await?;
    world.borrow_mut().ending = true;
    drop(flash);
    let finished = async {
        for sensor in sensors {
            sensor.await;
        }
    };
    let limit = async {
        Timer::after(TIMEOUT).await;
    };
    smol::future::or(finished, limit).await;
    let read = until(TIMEOUT, &world, |world| world.ledger.missing() == 0).await;
    leave(members, addresses, &run, &world).await;
    view.end(&world.borrow(), folder.as_deref());
    read?;
    world.borrow().check_acknowledged()
}

impl World {
    fn check_acknowledged(&self) -> Outcome {
        match (self.ledger.acked, &self.sensor_error) {
            (0, Some(error)) => Err(Failure::Failed(format!("nothing was acknowledged: {error}"))),
            (0, None) => Err(Failure::Failed("nothing was acknowledged".into())),
            _ => Ok(()),
        }
    }
}

/// Stops the members and deletes their group, so that it does not stay on a real gateway.
async fn leave(
    members: Vec<Task<()>>,
    addresses: &Addresses,
    group: &str,
    world: &Rc<RefCell<World>>,
) {
    world.borrow_mut().leaving = true;
    let left = async {
        for member in members {
            member.await;
        }
        forget_group(addresses, group).await;
    };
    let limit = async {
        Timer::after(Duration::from_secs(3)).await;
    };
    smol::future::or(left, limit).await;
}

/// Runs until it is done or a signal comes.
async fn show_until_interrupted(show: impl Future<Output = ()>) -> Outcome {
    let (signals, forward) = crate::gateway::signals::stop_signals()
        .map_err(|error| format!("cannot handle signals: {error}"))?;
    let interrupted = async {
        let _ = signals.recv().await;
    };
    smol::future::or(show, smol::future::or(interrupted, forward)).await;
    Ok(())
}

/// Waits for a condition, with a timeout.
async fn until(
    limit: Duration,
    world: &Rc<RefCell<World>>,
    reached: impl Fn(&World) -> bool,
) -> Outcome {
    let end = Instant::now() + limit;
    loop {
        if let Some(failure) = &world.borrow().failure {
            return Err(Failure::Failed(failure.clone()));
        }
        if reached(&world.borrow()) {
            return Ok(());
        }
        if Instant::now() > end {
            let missing = world.borrow().ledger.missing();
            return Err(Failure::Failed(match missing {
                0 => "the consumer group did not get its partitions in time".into(),
                missing => format!("{missing} acknowledged readings were not read"),
            }));
        }
        Timer::after(Duration::from_millis(20)).await;
    }
}

impl Addresses {
    fn target(&self) -> KafkaTarget {
        KafkaTarget { bootstrap: Some(self.kafka.clone()), login: self.login.clone(), json: false }
    }

    fn client(&self, name: &str) -> Result<Client, Failure> {
        Ok(Client::new(self.target().settings(name)?))
    }
}

async fn create_topic(addresses: &Addresses) -> Outcome {
    let topic = NewTopic { name: TOPIC.into(), partitions: Some(4), ..NewTopic::default() };
    let created = topics::create_if_missing(&addresses.client("weir-demo")?, &topic).await;
    created.map(drop).map_err(|error| addresses.target().failure(error))
}

/// Runs one member of the group. It has its own connection, as a separate process would.
async fn member(number: usize, client: Client, run: String, world: Rc<RefCell<World>>) {
    let mut settings = ConsumerSettings { reset_to: LATEST, ..ConsumerSettings::default() };
    settings.limits.max_wait = Duration::from_millis(250);
    settings.heartbeat_interval = Duration::from_millis(500);
    let mut consumer = Consumer::in_group(client, &run, vec![TOPIC.into()], settings);
    let prefix = format!("{run}/sensor");
    while !world.borrow().leaving {
        let polled = match consumer.poll().await {
            Ok(polled) => polled,
            Err(error) => {
                world.borrow_mut().failure = Some(format!("member {}: {error}", number + 1));
                return;
            }
        };
        let now = Instant::now();
        {
            let mut world = world.borrow_mut();
            let positions = consumer.positions().iter().map(|from| from.partition);
            world.members[number].partitions = positions.collect();
            world.members[number].partitions.sort_unstable();
            for record in polled.iter().flat_map(|polled| &polled.records) {
                take(&mut world, number, record, &prefix, now);
            }
        }
        if !polled.is_empty()
            && let Err(error) = consumer.commit().await
        {
            log::debug!("member {}: {error}", number + 1);
        }
    }
    if let Err(error) = consumer.close().await {
        log::debug!("member {}: {error}", number + 1);
    }
}

async fn forget_group(addresses: &Addresses, group: &str) {
    let Ok(client) = addresses.client("weir-demo") else { return };
    if let Err(error) = groups::delete(&client, group).await {
        log::debug!("{error}");
    }
}

fn take(world: &mut World, member: usize, record: &OwnedRecord, prefix: &str, now: Instant) {
    let key = record.key.as_deref().unwrap_or_default();
    if !key.starts_with(prefix.as_bytes()) {
        return;
    }
    let value = record.value.as_deref().unwrap_or_default();
    let Ok(value) = serde_json::from_slice::<serde_json::Value>(value) else { return };
    let (Some(sensor), Some(number)) = (value["sensor"].as_u64(), value["number"].as_u64()) else {
        return;
    };
    world.members[member].read += 1;
    world.ledger.read(sensor as usize, number, now);
    let key = String::from_utf8_lossy(key);
    world.ledger.last = format!("{key}: {} °C", value["celsius"]);
}

/// Looks at what is on flash.
async fn watch_flash(addresses: Addresses, world: Rc<RefCell<World>>) {
    if addresses.http.is_none() {
        return;
    }
    loop {
        let (http, login) = (addresses.http.clone(), addresses.login.clone());
        let target = HttpTarget { http, login, json: false };
        if let Ok(status) = smol::unblock(move || super::status::fetch(&target)).await {
            let log = &status.node.log;
            world.borrow_mut().flash = Some(Flash {
                written_bytes: log.written_bytes,
                payload_bytes: log.payload_bytes,
                flushes: log.flushes,
                flush_ms_last: log.flush_ns_last as f64 / 1e6,
                free_bytes: crate::status::log_free_bytes(log),
            });
        }
        Timer::after(Duration::from_secs(1)).await;
    }
}
