//! The expected outcome of each will.

use super::checks::{Checker, Violation, require};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Its client is connected.
    Held,
    /// It is published then, and not before.
    Due(Instant),
    /// Its client withdrew it, or reconnected in time.
    Off,
    /// The gateway was killed before the change was durable, so either outcome is valid.
    Unsure,
}

#[derive(Clone, Debug)]
struct Will {
    state: State,
    delay: Duration,
    /// Its time had come when the gateway was killed: it need not wait again.
    was_due: bool,
    is_published: bool,
}

/// By payload.
#[derive(Default)]
pub(super) struct Wills {
    all: BTreeMap<String, Will>,
    /// Wills withdrawn since the gateway was last idle.
    undecided: Vec<String>,
    /// The gateways of a site take their time to hand a session over, so delays are not checked.
    is_site: bool,
}

/// Maximum duration of a start or a CONNECT.
const MARGIN: Duration = Duration::from_secs(2);

impl Wills {
    pub fn new(is_site: bool) -> Wills {
        Wills { is_site, ..Wills::default() }
    }

    /// A client sends a CONNECT with a will that has this delay.
    pub fn registered(&mut self, payload: &str, delay: Duration) {
        let will = Will { state: State::Unsure, delay, was_due: self.is_site, is_published: false };
        self.all.insert(payload.into(), will);
    }

    /// The gateway has accepted that CONNECT.
    pub fn holds(&mut self, payload: &str) {
        self.change(payload, |_| State::Held);
    }

    /// The connection has ended.
    pub fn due(&mut self, payload: &str, now: Instant) {
        self.change(payload, |will| match will.state {
            State::Held => State::Due(now + will.delay),
            state => state,
        });
    }

    /// The client has returned; `ends` the session that the will belongs to.
    pub fn returned(&mut self, payload: &str, ends: bool, now: Instant) {
        let (mut is_off, is_site) = (false, self.is_site);
        self.change(payload, |will| match will.state {
            State::Due(when) if when > now && ends => State::Due(now),
            State::Due(when) if when > now && (is_site || when < now + MARGIN) => State::Unsure,
            State::Due(_) if is_site && !will.delay.is_zero() => State::Unsure,
            State::Due(when) if when > now => {
                is_off = true;
                State::Off
            }
            state => state,
        });
        self.undecided.extend(is_off.then(|| payload.into()));
    }

    /// The client has sent a DISCONNECT. `is_read`: the gateway is known to have read it.
    pub fn withdrawn(&mut self, payload: &str, is_read: bool) {
        self.change(payload, |_| if is_read { State::Off } else { State::Unsure });
        self.undecided.push(payload.into());
    }

    /// Notes that all changes are in the log.
    pub fn idle(&mut self) {
        self.undecided.clear();
    }

    /// A gateway was killed that held these wills. Delays start over.
    pub fn killed(&mut self, held: &[String], now: Instant) {
        for payload in std::mem::take(&mut self.undecided) {
            self.change(&payload, |_| State::Unsure);
        }
        for (payload, will) in &mut self.all {
            will.was_due |= matches!(will.state, State::Due(when) if when <= now);
            if matches!(will.state, State::Due(_))
                || will.state == State::Held && held.contains(payload)
            {
                will.state = State::Due(now + will.delay);
            }
        }
    }

    fn change(&mut self, payload: &str, change: impl FnOnce(&Will) -> State) {
        if let Some(will) = self.all.get_mut(payload).filter(|will| !will.is_published) {
            will.state = change(will);
        }
    }

    /// Checks a will that was found in the log.
    pub fn published(&mut self, payload: &str, now: Instant) -> Result<(), Violation> {
        let Some(will) = self.all.get_mut(payload) else { return Ok(()) };
        will.is_published = true;
        let is_time = match will.state {
            State::Held | State::Off => false,
            State::Due(when) => when <= now || will.was_due,
            State::Unsure => true,
        };
        require(Checker::WillInTime, is_time, || format!("{payload} is published: {will:?}"))
    }

    /// Checks that all due wills are in the log.
    pub fn check_published(&self, now: Instant) -> Result<(), Violation> {
        for (payload, will) in &self.all {
            let is_due = matches!(will.state, State::Due(when) if when + 10 * MARGIN <= now);
            let what = || format!("{payload} is not published: {will:?}");
            require(Checker::WillOnce, will.is_published || !is_due, what)?;
        }
        Ok(())
    }
}
