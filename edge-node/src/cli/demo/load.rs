//! The demo against a running gateway: publishes readings, and reads them back with a group.
//!
//! The topics start with `demo-PID`, so they cannot be mistaken for those of real devices.

use super::group::{self, Group};
use super::sensor::{Model, Sensor};
use super::view;
use super::world::{Addresses, Phase, Shared, World, failed, interrupted, until};
use crate::cli::locate::Protocol as Listener;
use crate::cli::mqtt::{Broker, Protocol};
use crate::cli::{DemoArgs, Failure, Outcome};
use futures_lite::FutureExt;
use smol::{LocalExecutor, Task, Timer};
use std::time::{Duration, Instant};
use weir_admin::groups;
use weir_admin::topics::{self, NewTopic};
use weir_client::{Client, LATEST};
use weir_net::runtime::{spawn_local, within};

pub const TOPIC: &str = "sensors";
/// The time allowed for the first partition assignment, and for reading the last records.
const TIMEOUT: Duration = Duration::from_secs(20);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn run(
    args: &DemoArgs,
    kafka: &str,
    mqtt: &str,
    world: &Shared,
    executor: &LocalExecutor<'static>,
) -> Outcome {
    let login = args.login.clone();
    let located = || login.gateway.as_ref().and_then(|_| login.locate(Listener::Http).ok()?);
    let http = args.http.clone().or_else(located);
    let gateway = Addresses { kafka: kafka.into(), mqtt: mqtt.into(), http, login };
    let broker = Broker::new(mqtt, &gateway.login, Protocol::CleanV3)?;
    let client = gateway.client("weir-demo")?;
    let name = format!("demo-{}", std::process::id());
    let topics = vec![TOPIC.into()];
    let group = Group { name: name.clone(), topics, start: LATEST, world: world.clone() };
    let mut members = Vec::new();
    let joined = async {
        let topic = NewTopic { name: TOPIC.into(), partitions: Some(4), ..NewTopic::default() };
        let created = topics::create_if_missing(&client, &topic).await;
        created.map_err(|error| gateway.kafka_target().failure(error))?;
        members = group.spawn(&gateway, executor)?;
        let has_joined = |world: &World| world.members.iter().all(|it| !it.partitions.is_empty());
        match until(world, TIMEOUT, &has_joined).await {
            true => Ok(()),
            false => Err(Failure::Failed("the consumer group got no partitions in time".into())),
        }
    };
    joined.or(failed(world)).or(interrupted(world, Err(Failure::interrupted()))).await?;

    world.borrow_mut().started = Instant::now();
    world.borrow_mut().gateway = Some(gateway.clone());
    let sensor =
        |index| Sensor::new(index, Model::Counter(name.clone()), broker.clone(), world.clone());
    let sensors =
        (0..args.sensors as usize).map(|index| spawn_local(executor, sensor(index).run()));
    let sensors: Vec<_> = sensors.collect();
    let view = spawn_local(executor, view::show(world.clone()));
    let _flash = spawn_local(executor, watch_flash(gateway, world.clone()));
    let verified = async {
        until(world, Duration::MAX, &|world| world.is_over(args.seconds)).await;
        world.borrow_mut().phase = Phase::Ending;
        until(world, TIMEOUT, &|_| sensors.iter().all(Task::is_finished)).await;
        group::caught_up(world, TIMEOUT).await
    };
    let outcome = verified.or(failed(world)).await;
    drop(sensors);
    world.borrow_mut().phase = Phase::Leaving;
    within(LEAVE_TIMEOUT, leave(members, &client, &name)).await;
    world.borrow_mut().phase = Phase::Done;
    view.await;
    let outcome = outcome.and_then(|()| world.borrow().check_acknowledged());
    view::print_summary(&world.borrow(), outcome.is_ok(), None);
    outcome
}

/// Waits for the members to leave and deletes their group, so that it does not stay on the gateway.
async fn leave(members: Vec<Task<()>>, client: &Client, group: &str) {
    for member in members {
        member.await;
    }
    if let Err(error) = groups::delete(client, group).await {
        log::debug!("{error}");
    }
}

async fn watch_flash(gateway: Addresses, world: Shared) {
    if gateway.http.is_none() {
        return;
    }
    loop {
        if let Some(status) = gateway.status().await {
            world.borrow_mut().flash = Some(status.node.log);
        }
        Timer::after(Duration::from_secs(1)).await;
    }
}
