//! The state that the demo's tasks share, and waiting for it to change.

use super::ledger::ReadingLedger;
use crate::cli::http::READ_TIMEOUT;
use crate::cli::{Failure, HttpTarget, KafkaTarget, Login, Outcome, status};
use crate::status::Status;
use smol::Timer;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::{Client, FetchFrom};
use weir_log::Stats;
use weir_net::http::Request;

/// The interval at which conditions are checked.
pub const TICK: Duration = Duration::from_millis(50);
/// In the story, sensors pause when a reader is this many readings behind. The demo's logs are
/// small, and a high `--rate` or a paused mirror must not push unread readings out of them.
const BACKLOG_MAX: u64 = 20_000;

pub type Shared = Rc<RefCell<World>>;

pub struct World {
    /// The time at which the sensors started.
    pub started: Instant,
    pub sensors: usize,
    /// The time between two readings of a sensor.
    pub period: Duration,
    /// The time from which all sensors report together. Until then, they take turns.
    pub in_step_from: Option<Instant>,
    pub ledger: ReadingLedger,
    /// The gateway, once it is ready.
    pub gateway: Option<Addresses>,
    pub members: [Member; 2],
    /// The statistics of a running gateway's log.
    pub flash: Option<Stats>,
    /// `None` if the demo uses a running gateway.
    pub story: Option<Story>,
    pub phase: Phase,
    /// Whether a signal or a closed output has told the demo to stop.
    pub is_interrupted: bool,
    /// The most recent connection error of any sensor.
    pub sensor_error: Option<String>,
    /// The error that stopped the demo.
    failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Phase {
    Publishing,
    /// Sensors take no new readings, so that the counts can be compared.
    Comparing,
    /// Sensors disconnect once their readings are acknowledged.
    Ending,
    /// Members leave their group.
    Leaving,
    /// The view draws its last frame.
    Done,
}

/// The addresses of a gateway, and the login to use.
#[derive(Clone)]
pub struct Addresses {
    pub kafka: String,
    pub mqtt: String,
    pub http: Option<String>,
    pub login: Login,
}

#[derive(Default)]
pub struct Member {
    pub partitions: Vec<i32>,
    pub read: u64,
}

#[derive(Default)]
pub struct Story {
    /// The result of each step that is complete. The next step is the current one.
    pub results: Vec<String>,
    pub is_link_cut: bool,
    /// The gateway's process id while it serves clients.
    pub gateway_pid: Option<u32>,
    pub centre: String,
    /// The read positions in the centre's topics.
    pub centre_positions: Vec<FetchFrom>,
    /// Lines for plain output that have not been printed yet.
    pub news: Vec<String>,
}

impl World {
    pub fn new(sensors: usize, period: Duration) -> Shared {
        Rc::new(RefCell::new(World {
            started: Instant::now(),
            sensors,
            period,
            in_step_from: None,
            ledger: ReadingLedger::new(sensors),
            gateway: None,
            members: Default::default(),
            flash: None,
            story: None,
            phase: Phase::Publishing,
            is_interrupted: false,
            sensor_error: None,
            failure: None,
        }))
    }

    pub fn story_mut(&mut self) -> &mut Story {
        self.story.get_or_insert_default()
    }

    pub fn fail(&mut self, message: String) {
        self.failure.get_or_insert(message);
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub fn is_backlog_full(&self) -> bool {
        let read = self.ledger.centre.read.min(self.ledger.group.read);
        self.story.is_some() && self.ledger.published.saturating_sub(read) >= BACKLOG_MAX
    }

    /// Whether `--seconds` have passed, or the demo was interrupted.
    pub fn is_over(&self, seconds: Option<u64>) -> bool {
        self.is_interrupted || seconds.is_some_and(|it| self.started.elapsed().as_secs() >= it)
    }

    pub fn check_acknowledged(&self) -> Outcome {
        match (self.ledger.acked, &self.sensor_error) {
            (0, Some(error)) => Err(Failure::Failed(format!("nothing was acknowledged: {error}"))),
            (0, None) => Err(Failure::Failed("nothing was acknowledged".into())),
            _ => Ok(()),
        }
    }
}

/// Waits for a condition, and returns whether it was reached within the limit. The limit counts
/// ticks, so the time that the demo spends suspended does not use it up.
pub async fn until(world: &Shared, limit: Duration, reached: &dyn Fn(&World) -> bool) -> bool {
    let mut waited = Duration::ZERO;
    while !reached(&world.borrow()) {
        if waited >= limit {
            return false;
        }
        Timer::after(TICK).await;
        waited += TICK;
    }
    true
}

/// Completes when any task has failed.
pub async fn failed(world: &Shared) -> Outcome {
    until(world, Duration::MAX, &|world| world.failure.is_some()).await;
    Err(Failure::Failed(world.borrow().failure.clone().unwrap_or_default()))
}

/// Completes with `outcome` when the demo is interrupted.
pub async fn interrupted<T>(world: &Shared, outcome: T) -> T {
    until(world, Duration::MAX, &|world| world.is_interrupted).await;
    outcome
}

impl Addresses {
    pub fn kafka_target(&self) -> KafkaTarget {
        KafkaTarget { bootstrap: Some(self.kafka.clone()), login: self.login.clone(), json: false }
    }

    /// Sends an HTTP request from another thread.
    pub async fn send(&self, request: Request) -> Outcome {
        let target = self.http_target();
        smol::unblock(move || target.body_of(request, READ_TIMEOUT).map(drop)).await
    }

    /// Requests the gateway's status from another thread.
    pub async fn status(&self) -> Option<Box<Status>> {
        let target = self.http_target();
        smol::unblock(move || status::fetch(&target).ok().map(Box::new)).await
    }

    fn http_target(&self) -> HttpTarget {
        HttpTarget { http: self.http.clone(), login: self.login.clone(), json: false }
    }

    pub fn client(&self, name: &str) -> Result<Client, Failure> {
        Ok(Client::new(self.kafka_target().settings(name)?))
    }
}
