//! Verifies a mirror and moves groups across it.
//!
//! Both need the mirror's credentials and may take hours on a slow link. So they run as jobs on the
//! gateway, each on a thread of its own, and the client polls for the result. A job that is no
//! longer polled is cancelled, so that an interrupted command stops using the link.

use super::{Error, Result};
use async_channel::Receiver;
use futures_lite::FutureExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use smol::Timer;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_mirror::Route;
use weir_mirror::audit::{self, Access, Move, Progress, Verify, Watch};
use weir_net::runtime::{lock, within};
use weir_protocol::small::SmallMap;

/// Each running job reserves 6 to 16 MB of the memory budget.
const RUNNING_MAX: usize = 2;
/// Results that no client has collected yet.
const JOBS_MAX: usize = 16;
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

pub enum Task {
    Verify(Verify),
    Move(Move),
}

/// A job that is still running.
#[derive(Serialize, Deserialize)]
pub struct Running {
    pub job: String,
    pub progress: Progress,
}

pub enum Polled {
    Running(Running),
    /// An [`audit::Verification`] or an [`audit::Moved`].
    Done(Value),
}

#[derive(Default)]
pub struct Jobs(Mutex<SmallMap<String, Job>>);

#[derive(Clone)]
struct Job {
    watch: Watch,
    result: Receiver<audit::Result<Value>>,
    polled_at: Arc<Mutex<Instant>>,
}

/// Finds a mirror by its name, which may be empty if there is only one.
pub fn find(routes: &[Route], name: &str) -> Result<Route> {
    let names = || routes.iter().map(|route| route.name.as_str()).collect::<Vec<_>>().join(", ");
    match routes {
        [] => Err(Error::Failed("there is no [[mirror]] in the configuration".into())),
        [only] if name.is_empty() => Ok(only.clone()),
        _ if name.is_empty() => {
            Err(Error::Invalid(format!("name one of the mirrors: {}", names())))
        }
        _ => routes.iter().find(|route| route.name == name).cloned().ok_or_else(|| {
            Error::Failed(format!("there is no mirror {name}; the mirrors are: {}", names()))
        }),
    }
}

impl Jobs {
    /// Starts a job and returns its id.
    pub fn start(&self, access: Access, task: Task) -> Result<String> {
        task.check()?;
        let mut jobs = lock(&self.0);
        jobs.retain(|_, job| !job.result.is_closed() || !is_abandoned(&job.polled_at));
        let running = jobs.values().filter(|job| !job.result.is_closed()).count();
        if running >= RUNNING_MAX || jobs.len() >= JOBS_MAX {
            let message = "too many verifications or moves are in progress: try again later";
            return Err(Error::Failed(message.into()));
        }
        let (sender, result) = async_channel::bounded(1);
        let polled_at = Arc::new(Mutex::new(Instant::now()));
        let job = Job { watch: Watch::default(), result, polled_at: polled_at.clone() };
        let watch = job.watch.clone();
        let run = move || {
            let cancelled = async {
                while !is_abandoned(&polled_at) {
                    Timer::after(Duration::from_secs(1)).await;
                }
                Err("the job was cancelled because no client asked for its result".into())
            };
            let result = smol::block_on(Box::pin(task.run(access, watch)).or(cancelled));
            sender.try_send(result).ok();
        };
        let thread = std::thread::Builder::new().name("weir-audit".into()).spawn(run);
        thread.map_err(|error| Error::Failed(format!("cannot start a thread: {error}")))?;
        let id = format!("{:016x}", RandomState::new().hash_one(Instant::now()));
        jobs.insert(id.clone(), job);
        Ok(id)
    }

    /// Waits up to `limit` for a job's result, which is returned only once.
    pub async fn poll(&self, id: &str, limit: Duration) -> Result<Polled> {
        let job = lock(&self.0).get(id).cloned().ok_or_else(|| {
            Error::Failed(format!("there is no job {id}: it has ended, or the gateway restarted"))
        })?;
        *lock(&job.polled_at) = Instant::now();
        let Some(result) = within(limit, job.result.recv()).await else {
            return Ok(Polled::Running(Running { job: id.into(), progress: job.watch.progress() }));
        };
        lock(&self.0).remove(id);
        let result = result.unwrap_or_else(|_| Err("the job ended without a result".into()));
        result.map(Polled::Done).map_err(Error::Failed)
    }
}

impl Task {
    fn check(&self) -> Result<()> {
        match self {
            Task::Verify(Verify { since: Some(since), until: Some(until), .. })
                if since > until =>
            {
                Err(Error::Invalid("since must not be later than until".into()))
            }
            Task::Move(Move { group, .. }) if !(1..=i16::MAX as usize).contains(&group.len()) => {
                Err(Error::Invalid("group must be the name of a consumer group".into()))
            }
            _ => Ok(()),
        }
    }

    async fn run(self, access: Access, watch: Watch) -> audit::Result<Value> {
        Ok(match self {
            Task::Verify(request) => json!(audit::verify(access, &request, watch).await?),
            Task::Move(request) => json!(audit::move_group(access, &request, watch).await?),
        })
    }
}

fn is_abandoned(polled_at: &Mutex<Instant>) -> bool {
    lock(polled_at).elapsed() >= ABANDONED_AFTER
}
