//! A job's use of the link: after the mirrors, within the data budget, and with retries.

use super::Job;
use crate::agent::inbox::{explain, is_of_link};
use std::time::Duration;
use weir_client::{Error, ErrorKind, Meter};
use weir_mirror::fleet::budget_left;
use weir_mirror::fleet::courier::Courier;
use weir_mirror::{Direction, Route, Status};
use weir_net::Backoff;
use weir_net::runtime::sleep;
use weir_protocol::error::ErrorCode;

pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
pub const NO_BUDGET: &str = "the site's data budget has no room for it";

/// The pauses after failures, which are those of a mirror.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The errors in a row that end a job, unless they are the link's. Finding a record that the centre
/// rejects takes up to 20.
const FAILURES_MAX: u32 = 30;

pub struct Uplink {
    pub courier: Courier,
    pub site: String,
    route: Route,
    mirrors: weir_mirror::Handle,
    meter: Meter,
    /// The meter and the rest of the budget when the job started.
    first_bytes: u64,
    first_left: u64,
    /// Since the last success: all failures, and those that were not the link's.
    failures: (u32, u32),
}

/// The reason why an attempt has ended.
pub enum Setback {
    Centre(Error),
    /// The site's own log cannot be read at the moment.
    Site(String),
    Final(String),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Setback {
        Setback::Centre(error)
    }
}

impl From<weir_admin::Error> for Setback {
    fn from(error: weir_admin::Error) -> Setback {
        Setback::Site(error.to_string())
    }
}

impl Uplink {
    /// Waits until the mirrors have started.
    pub async fn new(job: &Job) -> Uplink {
        let (site, route) = job.config.reporting().expect("the machine has checked that");
        loop {
            let mirrors = job.host.mirrors();
            let Some(meter) = mirrors.meter(&route.name) else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            return Uplink {
                courier: Courier::new(route, &site.name, meter.clone()),
                site: site.name.clone(),
                route: route.clone(),
                first_bytes: meter.bytes(),
                first_left: budget_left(route, &mirrors.snapshot()),
                failures: (0, 0),
                mirrors,
                meter,
            };
        }
    }

    /// The route's traffic since the job started. On a standby, all of it is the job's.
    pub fn spent(&self) -> u64 {
        self.meter.bytes() - self.first_bytes
    }

    /// The bytes that questions may still use: all but a tenth of the budget.
    pub fn room(&self) -> u64 {
        self.room_above(1)
    }

    /// The same for a pull, which could otherwise stop the mirror with the lowest priority. That
    /// happens when two tenths are left.
    pub fn room_for_pull(&self) -> u64 {
        let routes = self.mirrors.snapshot().routes;
        let has_ranks = routes.iter().any(|it| it.priority != self.route.priority);
        self.room_above(if has_ranks && self.route.uplink.bytes_per_month > 0 { 3 } else { 1 })
    }

    /// The name of a mirror that needs the whole link for its backlog.
    pub fn busy_mirror(&self) -> Option<String> {
        self.mirrors.snapshot().routes.into_iter().find(|it| it.is_catching_up).map(|it| it.name)
    }

    /// Waits for the mirrors, but takes a tenth of the link as a low priority does. A site that is
    /// always behind is one that an operator needs to ask.
    pub async fn await_share(&self, bytes: u64) {
        let sent = || self.mirrors.snapshot().routes.iter().map(|it| it.bytes).sum::<u64>();
        let due = sent() + 9 * bytes;
        while self.busy_mirror().is_some() && sent() < due {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a mirror writes a topic at the centre, whose records must not mix with others.
    pub async fn check_free(&self, job: &Job, topic: &str) -> Result<(), Setback> {
        for route in job.config.mirrors.iter().filter(|it| it.direction == Direction::Up) {
            let Some(own) = topic.strip_prefix(&route.prefix) else { continue };
            if route.filter().is_ok_and(|it| it.matches(own))
                && job.client().find_topic(own).await.map_err(weir_admin::Error::from)?.is_some()
            {
                let why = format!("mirror {} already writes the topic {topic}", route.name);
                return Err(Setback::Final(why));
            }
        }
        Ok(())
    }

    pub fn note_success(&mut self) {
        self.failures = (0, 0);
    }

    pub fn failures(&self) -> u32 {
        self.failures.0
    }

    /// Waits before the next attempt, or fails if there is to be none.
    pub async fn recover(&mut self, setback: Setback) -> crate::Result<()> {
        let (why, is_outage) = match setback {
            Setback::Final(why) => return Err(why),
            Setback::Centre(error) if is_refusal(&error) => return Err(explain(&error)),
            Setback::Centre(error) => {
                (explain(&error), is_of_link(&error) || error.kind == ErrorKind::Login)
            }
            Setback::Site(why) => (why, false),
        };
        log::debug!("orders: a question has to wait: {why}");
        self.failures =
            (self.failures.0.saturating_add(1), self.failures.1 + u32::from(!is_outage));
        if self.failures.1 >= FAILURES_MAX {
            return Err(why);
        }
        if self.room() == 0 {
            return Err(NO_BUDGET.into());
        }
        // Errors other than outages often teach the courier something, so most pauses are short.
        let steps = self.failures.0 - self.failures.1 + self.failures.1 / 4;
        sleep(Backoff::new(PAUSE_MIN, PAUSE_MAX).delay_after(steps)).await;
        Ok(())
    }

    fn room_above(&self, tenths: u64) -> u64 {
        let all = budget_left(&self.route, &Status::default());
        // The status is a few seconds old, in which a fast link carries megabytes.
        let left = budget_left(&self.route, &self.mirrors.snapshot());
        let left = left.min(self.first_left.saturating_sub(self.spent()));
        if all == u64::MAX { all } else { left.saturating_sub(all / 10 * tenths) }
    }
}

/// Whether only an administrator of the centre can help.
fn is_refusal(error: &Error) -> bool {
    let codes = [
        ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode::INVALID_TOPIC_EXCEPTION,
        ErrorCode::INVALID_PARTITIONS,
        ErrorCode::POLICY_VIOLATION,
    ];
    error.kind == ErrorKind::Unsupported || error.code().is_some_and(|it| codes.contains(&it))
}
