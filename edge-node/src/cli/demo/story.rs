//! The story: the link is cut, the gateway is killed, both return, the counts match, and the
//! centre fetches readings that were never mirrored.
//!
//! Each step waits for its condition, so a slow machine tells the same story. It also stays on the
//! screen long enough to be read; `--seconds` shortens only that time.

use super::group::{self, Group};
use super::nursery::{Device, PARTITIONS, TOPICS};
use super::sensor::{Model, Sensor};
use super::stage::{STEP_TIMEOUT, Stage};
use super::view::story::STEPS;
use super::world::{Phase, Shared, Story, World, failed, interrupted, until};
use super::{centre, pull, scene, view};
use crate::cli::mqtt::{Broker, Protocol};
use crate::cli::{DemoArgs, Failure, Outcome};
use futures_lite::FutureExt;
use smol::{LocalExecutor, Task, Timer};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_admin::text::counted;
use weir_admin::text::moment::Moment;
use weir_admin::text::units::format_count;
use weir_admin::topics::{self, NewTopic};
use weir_client::EARLIEST;
use weir_net::runtime::spawn_local;

/// The story is told at full length if `--seconds` allows this many.
const FULL_SECONDS: u64 = 60;
/// The time between readings after the story. Each flush writes at least 4 KiB, so the sensors also
/// report together: a demo that runs for days must be light on an SD card.
const RELAXED_PERIOD: Duration = Duration::from_secs(20);
/// Steps do not wait for new readings from sensors that are slower than this.
const AWAITED_PERIOD_MAX: Duration = Duration::from_secs(2);

struct Narrator<'a> {
    args: &'a DemoArgs,
    world: &'a Shared,
    stage: &'a Stage,
}

pub async fn run(
    args: &DemoArgs,
    world: &Shared,
    executor: &Rc<LocalExecutor<'static>>,
) -> Outcome {
    let stage = Stage::new(world, executor)?;
    let story = Story { centre: stage.centre.kafka.clone(), ..Story::default() };
    world.borrow_mut().story = Some(story);
    let view = spawn_local(executor, view::show(world.clone()));
    let narrator = Narrator { args, world, stage: &stage };
    let outcome = narrator.run(executor).or(failed(world)).or(stage.supervise()).await;
    if let Err(failure) = &outcome {
        world.borrow_mut().fail(failure.message().into());
    }
    // The output may be blocked, so the processes go first.
    let directory = stage.directory();
    drop(stage);
    world.borrow_mut().phase = Phase::Done;
    view.await;
    if world.borrow().gateway.is_some() {
        view::print_summary(&world.borrow(), outcome.is_ok(), Some(&directory));
    }
    outcome
}

impl Narrator<'_> {
    async fn run(&self, executor: &LocalExecutor<'static>) -> Outcome {
        let Narrator { args, world, stage } = *self;
        let cancelled = interrupted(world, Err(Failure::interrupted()));
        let _tasks = self.set_up(executor).or(cancelled).await?;
        self.wait("no reading was acknowledged", &|world| world.ledger.acked > 0).await?;
        let told = async {
            self.tell().await?;
            stage.calm_reports()?;
            if args.seconds.is_none() && args.rate.is_none() {
                let mut world = world.borrow_mut();
                world.period = RELAXED_PERIOD;
                world.in_step_from = Some(Instant::now() + Duration::from_secs(2));
            }
            if !world.borrow().is_over(args.seconds) {
                world.borrow_mut().phase = Phase::Publishing;
            }
            until(world, Duration::MAX, &|world| world.is_over(args.seconds)).await;
            Ok(())
        };
        told.or(interrupted(world, Outcome::Ok(()))).await?;

        // An interrupt can come at any step, so first undo whatever the story has broken.
        world.borrow_mut().phase = Phase::Ending;
        stage.start_gateway().await?;
        stage.restore_link().await?;
        centre::compare(&stage.gateway, &stage.centre, world).await?;
        group::caught_up(world, STEP_TIMEOUT).await
    }

    /// Starts everything, and returns the tasks of the sensors and the readers.
    async fn set_up(&self, executor: &LocalExecutor<'static>) -> Result<Vec<Task<()>>, Failure> {
        let Narrator { args, world, stage } = *self;
        stage.start_centre().await?;
        let centre = centre::client(&stage.centre)?;
        for name in centre::topics() {
            let topic = NewTopic { name, partitions: Some(PARTITIONS), ..NewTopic::default() };
            topics::create(&centre, &topic).await?;
        }
        stage.open_link()?;
        weir_admin::fleet::init(&centre, false).await?;
        weir_rollout::operator::init(&centre, false).await?;
        stage.start_gateway().await?;
        let client = stage.gateway.client("weir-demo")?;
        scene::create_topics(&client).await?;
        let (sensors, now_ms) = (args.sensors as usize, Moment::now().0);
        let broker =
            Broker::new(&stage.gateway.mqtt, &stage.gateway.login, Protocol::PersistentV5)?;
        scene::write_history(&client, sensors, now_ms).await?;
        scene::create_query(&stage.gateway).await?;
        scene::add_devices(&broker).await?;

        let (name, topics) = ("dashboard".into(), TOPICS.map(String::from).into());
        let group = Group { name, topics, start: EARLIEST, world: world.clone() };
        let mut tasks = group.spawn(&stage.gateway, executor)?;
        tasks.push(spawn_local(executor, centre::read(centre, world.clone())));
        for index in 0..sensors {
            let model = Model::Device(Device::new(index, now_ms));
            let sensor = Sensor::new(index, model, broker.clone(), world.clone());
            tasks.push(spawn_local(executor, sensor.run()));
        }
        world.borrow_mut().started = Instant::now();
        world.borrow_mut().gateway = Some(stage.gateway.clone());
        Ok(tasks)
    }

    async fn tell(&self) -> Outcome {
        let Narrator { world, stage, .. } = *self;
        let count = |of: fn(&World) -> u64| of(&world.borrow());
        let backlog = || format_count(count(|it| it.ledger.missing(&it.ledger.centre)));

        let step = self.begin(8);
        self.wait("no reading reached the centre", &|it| it.ledger.centre.read > 0).await?;
        step.await;
        self.end(format!("{} arrived", format_count(count(|it| it.ledger.centre.read))));

        let step = self.begin(11);
        stage.cut_link();
        self.more_readings().await?;
        step.await;
        self.end(format!("the backlog grew to {}", backlog()));

        let step = self.begin(7);
        let pid = world.borrow_mut().story_mut().gateway_pid.unwrap_or_default();
        stage.kill_gateway();
        self.wait("the sensors stayed connected", &|it| it.ledger.connected == 0).await?;
        step.await;
        self.end(format!("kill -9 {pid}, with a backlog of {}", backlog()));

        let (step, started) = (self.begin(8), Instant::now());
        stage.start_gateway().await?;
        let seconds = started.elapsed().as_secs_f64();
        self.wait("the sensors did not reconnect", &|it| it.ledger.connected == it.sensors).await?;
        self.more_readings().await?;
        step.await;
        self.end(format!("ready in {seconds:.1} s, the backlog is {}", backlog()));

        let (step, started, waiting) = (self.begin(7), Instant::now(), backlog());
        let acked = count(|it| it.ledger.acked);
        stage.restore_link().await?;
        // If readings are lost, newer ones make up the number, and the next step reports the loss.
        until(world, STEP_TIMEOUT, &|it| it.ledger.centre.read >= acked).await;
        let seconds = started.elapsed().as_secs_f64();
        step.await;
        self.end(format!("the backlog of {waiting} arrived in {seconds:.1} s"));

        let step = self.begin(4);
        world.borrow_mut().phase = Phase::Comparing;
        centre::compare(&stage.gateway, &stage.centre, world).await?;
        step.await;
        let total = format_count(count(|it| it.ledger.acked));
        self.end(format!("all {total} arrived: 0 lost, 0 duplicated"));

        let step = self.begin(6);
        let pulled = pull::freezer(stage).await?;
        step.await;
        self.end(format!("{} never mirrored, now pulled", counted(pulled, "reading")));
        Ok(())
    }

    /// Announces the next step. The timer expires when the step has been shown for long enough.
    fn begin(&self, seconds: u32) -> Timer {
        let mut world = self.world.borrow_mut();
        let story = world.story_mut();
        let index = story.results.len();
        let (title, caption) = STEPS[index];
        story.news.push(format!("Step {} of {}: {title}. {caption}", index + 1, STEPS.len()));
        let available = self.args.seconds.unwrap_or(FULL_SECONDS).min(FULL_SECONDS);
        Timer::after(Duration::from_secs(available) * seconds / FULL_SECONDS as u32)
    }

    fn end(&self, result: String) {
        let mut world = self.world.borrow_mut();
        let story = world.story_mut();
        story.news.push(format!("Step {} done: {result}", story.results.len() + 1));
        story.results.push(result);
    }

    /// Waits until the gateway has acknowledged a reading that is taken from now on.
    async fn more_readings(&self) -> Outcome {
        let published = self.world.borrow().ledger.published;
        let has_more = |world: &World| {
            let is_idle = world.period > AWAITED_PERIOD_MAX || world.is_backlog_full();
            world.ledger.acked > published || is_idle
        };
        self.wait("the gateway stopped acknowledging readings", &has_more).await
    }

    async fn wait(&self, problem: &str, reached: &dyn Fn(&World) -> bool) -> Outcome {
        if until(self.world, STEP_TIMEOUT, reached).await {
            return Ok(());
        }
        let error = self.world.borrow().sensor_error.clone();
        let error = error.map(|it| format!(" (last error of a sensor: {it})")).unwrap_or_default();
        Err(Failure::Failed(format!("{problem}{error}")))
    }
}
