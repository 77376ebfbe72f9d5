//! Follows the status topic, and knows when its picture of the fleet is out of date.

use super::{Overview, View};
use crate::Result;
use crate::text::units::format_age;
use log::{info, warn};
use smol::Timer;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::{Client, ErrorKind};

/// The time that a fetch waits for a report.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// The centre counts as lost when it has not responded for this long.
const LOST_AFTER: Duration = Duration::from_secs(20);
/// The interval at which the topic's partitions and configs are checked.
const CHECK_EVERY: Duration = Duration::from_secs(15);
/// The monotonic clock drifts, and stops while a machine sleeps.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Some clusters lock out a client whose login fails too often.
const LOGIN_RETRY_PAUSE: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Watch {
    state: RefCell<State>,
}

#[derive(Default)]
enum State {
    #[default]
    Starting,
    Current(Rc<Overview>, Instant),
    Lost(String),
}

impl Watch {
    /// The fleet as of a moment ago, or the reason why it is unknown.
    pub fn overview(&self) -> std::result::Result<Rc<Overview>, String> {
        match &*self.state.borrow() {
            State::Starting => Err("The reports are still being read from the centre.".into()),
            State::Current(overview, at) if at.elapsed() < LOST_AFTER => Ok(overview.clone()),
            State::Current(_, at) => {
                Err(format!("The centre has not responded for {}.", format_age(at.elapsed())))
            }
            State::Lost(reason) => Err(format!("The centre cannot be read: {reason}.")),
        }
    }

    /// Never returns. After any failure, the topic is read again from its start, since it may have
    /// been replaced or truncated.
    pub async fn run(&self, client: &Client) {
        loop {
            let mut pause = RETRY_PAUSE;
            if let Err(error) = self.follow(client).await {
                if matches!(&error, crate::Error::Kafka(it) if it.kind == ErrorKind::Login) {
                    pause = LOGIN_RETRY_PAUSE;
                }
                if !matches!(self.state.replace(State::Lost(error.to_string())), State::Lost(_)) {
                    warn!("fleet: cannot read from the centre, retrying: {error}");
                }
                client.reset();
            }
            Timer::after(pause).await;
        }
    }

    /// Returns when the topic is missing or has changed.
    async fn follow(&self, client: &Client) -> Result<()> {
        let Some(mut view) = View::open(client).await? else {
            self.publish(Overview::without_topic());
            return Ok(());
        };
        let mut checked_at = Instant::now();
        loop {
            let started = Instant::now();
            self.publish(view.overview());
            // A busy fleet always has a new report. This keeps assessing it to a twentieth of the
            // time, apart from the first round, which verifies every signature.
            Timer::after((started.elapsed() * 20).clamp(FETCH_WAIT, LOST_AFTER / 4)).await;
            view.follow(FETCH_WAIT).await?;
            if checked_at.elapsed() >= CHECK_EVERY {
                if view.reader.is_outdated().await? {
                    return Ok(());
                }
                view.read_configs().await;
                if view.clock.age() >= CLOCK_AGE_MAX {
                    view.set_clock().await?;
                }
                checked_at = Instant::now();
            }
        }
    }

    fn publish(&self, overview: Overview) {
        let before = self.state.replace(State::Current(Rc::new(overview), Instant::now()));
        if let State::Lost(_) = before {
            info!("fleet: the centre responds again");
        }
    }
}
