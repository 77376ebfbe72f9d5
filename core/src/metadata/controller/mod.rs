//! The controller: the leader of the metadata quorum, which manages gateways and partitions.
//!
//! A decision takes the image, which reflects all earlier decisions, and the time. It returns the
//! records that implement it and changes nothing. The only state of the [`Controller`] itself is
//! what it last heard from each gateway, and when. That is neither replicated nor stored: a new
//! controller gives every gateway a full timeout, measured by its own monotonic clock.
//!
//! | gateway | event | result |
//! |---|---|---|
//! | unknown, fenced or timed out | registers | fenced, with a new broker epoch |
//! | fenced | heartbeat: it has read its registration | alive: it leads leaderless partitions |
//! | alive | session timeout | fenced: it leaves the in-sync sets and others lead |
//! | alive | drain, or heartbeat: it is stopping | draining: others lead where they can |
//! | draining | heartbeat: it is stopping and leads nothing | fenced, and it may stop |
//! | fenced | removed | unknown, if none of its data is needed |
//!
//! Gateways that fail together leave the in-sync sets together, so that whichever of them returns
//! may lead. A gateway is therefore neither fenced nor registered again while the fate of another
//! is *in doubt*, which lasts for a session at most.
//!
//! The wall clock is used only to pick leader epochs (see `restore`). `heal` moves replicas towards
//! the configured goal, `voters` does the same for votes, and `strain` relieves weak cards.

mod brokers;
mod draft;
mod election;
mod goal;
mod heal;
mod partitions;
mod reassign;
mod removal;
mod restore;
mod strain;
mod voters;

pub use brokers::{Heartbeat, HeartbeatReply, Registration};
pub use election::Election;
pub use goal::{Goal, Healing};
pub use partitions::{Elected, IsrChange, Ranking};
pub use reassign::Reassignment;
pub use removal::single_replica_configs;
pub use strain::CardReport;
pub use voters::VoterStep;

use super::{Image, Record};
use alloc::vec::Vec;
use draft::Draft;
use election::Cause;
use weir_protocol::limits;
use weir_protocol::small::SmallMap;
use weir_protocol::types::{Nanos, NodeId, Time};

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The gateway that the controller runs on.
    pub node: NodeId,
    /// Whether gateways that fail together leave the in-sync sets together.
    pub waits_in_doubt: bool,
}

impl Settings {
    pub fn new(node: NodeId) -> Settings {
        Settings { node, waits_in_doubt: true }
    }
}

/// The records that implement a decision, and the response to send once they are committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision<T> {
    pub records: Vec<Record>,
    pub answer: T,
}

impl<T> Decision<T> {
    /// A decision that changes nothing.
    pub fn only(answer: T) -> Decision<T> {
        Decision { records: Vec::new(), answer }
    }
}

/// A gateway that is silent for this long is fenced: six quorum heartbeats, for a radio link.
const SESSION_MS: u64 = 1_500;
/// The interval at which leadership returns to preferred leaders that are back in sync.
const IMBALANCE_CHECK_MS: u64 = 10_000;
/// The minimum session time left to a gateway that was already silent before this controller
/// started.
const GRACE_MS: u64 = 300;
/// The maximum session time left to a gateway whose connection has closed. Gateways reconnect
/// within 200 ms.
const RECONNECT_MS: u64 = 700;

/// The interval at which a postponed fencing is tried again.
const POSTPONED_MS: u64 = 50;

#[derive(Clone, Copy, Debug)]
struct Session {
    last_seen: Time,
    /// Whether this controller has actually heard from the gateway, as opposed to assuming so at
    /// its start.
    is_confirmed: bool,
    /// The time at which the gateway's next incarnation first tried to register.
    superseded_at: Option<Time>,
}

impl Session {
    fn heard(now: Time) -> Session {
        Session { last_seen: now, is_confirmed: true, superseded_at: None }
    }
}

/// The cluster's controller. It exists while its gateway leads the quorum.
#[derive(Clone, Debug)]
pub struct Controller {
    settings: Settings,
    sessions: SmallMap<NodeId, Session>,
    postponed_until: Time,
    imbalance_check: Time,
    /// See [`epoch_by_clock`](super::epoch_by_clock).
    clock_epoch: i32,
    /// The times since which gateways have been offline without a break.
    absences: SmallMap<NodeId, Time>,
    cards: SmallMap<NodeId, CardReport>,
}

impl Controller {
    pub fn new(now: Time, settings: Settings, image: &Image) -> Controller {
        let session = Session { is_confirmed: false, ..Session::heard(now) };
        Controller {
            settings,
            sessions: image.brokers().map(|broker| (broker.node, session)).collect(),
            postponed_until: now,
            imbalance_check: now.plus_ms(IMBALANCE_CHECK_MS),
            clock_epoch: 0,
            absences: SmallMap::new(),
            cards: SmallMap::new(),
        }
    }

    /// The time of the next [`tick`](Controller::tick).
    pub fn deadline(&self, image: &Image) -> Time {
        let alive = image.brokers().filter(|broker| !broker.fenced);
        let ends = alive.filter_map(|broker| self.session_end(broker.node));
        ends.map(|end| end.max(self.postponed_until)).fold(self.imbalance_check, Time::min)
    }

    /// Fences gateways whose sessions have expired, and restores preferred leaders.
    pub fn tick(&mut self, now: Time, image: &Image) -> Vec<Record> {
        self.forgive_stall(now, image);
        let mut draft = Draft::new(image);
        if let Some(silent) = self.silent_for_good(now, image) {
            draft.leave_together(&silent, None);
        }
        if now >= self.imbalance_check {
            self.imbalance_check = now.plus_ms(IMBALANCE_CHECK_MS);
            restore_preferred_leaders(&mut draft);
        }
        draft.into_records()
    }

    /// The gateways to fence now, or `None` if that must wait for one whose fate is in doubt.
    fn silent_for_good(&mut self, now: Time, image: &Image) -> Option<Vec<NodeId>> {
        let alive = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.node);
        let (silent, others): (Vec<_>, Vec<_>) = alive.partition(|it| self.is_silent(now, *it));
        let holds = |node: &&NodeId| image.replicas_count(**node) > 0;
        let may_wait = |node: &NodeId| self.session_end(*node).map(|end| end.plus_ms(SESSION_MS));
        let waits_until = silent.iter().filter(holds).filter_map(may_wait).min();
        let waits_until = waits_until.filter(|_| self.settings.waits_in_doubt);
        let mut others = others.iter().filter(holds).filter_map(|node| self.sessions.get(node));
        let is_in_doubt =
            |it: &Session| !it.is_confirmed || it.last_seen.plus_ms(SESSION_MS / 2) < now;
        if waits_until.is_some_and(|until| now < until) && others.any(is_in_doubt) {
            self.postponed_until = now.plus_ms(POSTPONED_MS);
            return None;
        }
        let is_back = |node| self.sessions.get(node).is_some_and(|it| it.superseded_at.is_some());
        for NodeId(node) in silent.iter().filter(|node| !is_back(node)) {
            log::warn!(
                "gateway {node} sent no heartbeat within the session timeout and is now fenced"
            );
        }
        Some(silent)
    }

    /// Restarts all sessions if the controller stalled well past its deadline, since it could not
    /// have received heartbeats meanwhile.
    fn forgive_stall(&mut self, now: Time, image: &Image) {
        let late = now.since(self.deadline(image));
        if late > Nanos::from_ms(SESSION_MS / 4) {
            for session in self.sessions.values_mut() {
                session.last_seen = now;
            }
        }
    }

    /// Renews a gateway's session after any message from its current incarnation.
    pub fn heard(&mut self, now: Time, node: NodeId) {
        if let Some(session) = self.sessions.get_mut(&node) {
            *session = Session { superseded_at: session.superseded_at, ..Session::heard(now) };
        }
    }

    /// Backdates a session to when this gateway last heard from `node`, before it became the
    /// controller. A gateway that has long been silent thus gets no full session from a new
    /// controller.
    pub fn heard_before(&mut self, now: Time, node: NodeId, heard: Time) {
        let least = at_most_left(now, GRACE_MS);
        if let Some(session) = self.sessions.get_mut(&node) {
            session.last_seen = heard.max(least).min(now);
        }
    }

    /// Shortens the session of a gateway whose connection has closed: it reconnects soon, or is
    /// dead.
    pub fn disconnected(&mut self, now: Time, node: NodeId) {
        let latest = at_most_left(now, RECONNECT_MS);
        if let Some(session) = self.sessions.get_mut(&node) {
            session.last_seen = session.last_seen.min(latest);
            session.is_confirmed = false;
        }
    }

    fn renew_session(&mut self, now: Time, node: NodeId) {
        self.sessions.insert(node, Session::heard(now));
    }

    fn session_end(&self, node: NodeId) -> Option<Time> {
        let session = self.sessions.get(&node)?;
        Some(session.superseded_at.unwrap_or(session.last_seen.plus_ms(SESSION_MS)))
    }

    fn is_silent(&self, now: Time, node: NodeId) -> bool {
        self.session_end(node).is_none_or(|end| now >= end)
    }
}

/// The last-heard time at which a session has `left_ms` left.
fn at_most_left(now: Time, left_ms: u64) -> Time {
    Time(now.0.saturating_sub(SESSION_MS.saturating_sub(left_ms) * 1_000_000))
}

/// Returns partitions to their preferred leaders that are in sync again.
fn restore_preferred_leaders(draft: &mut Draft<'_>) {
    let image = draft.image;
    let displaced = image.states().filter(|(number, state)| {
        let handicap = |node| draft.fitness(*number, node).handicap();
        let preferred = state.replicas.first().copied();
        state.leader.is_some()
            && state.leader != preferred
            && preferred.is_some_and(|node| state.is_in_sync(node) && image.is_active(node))
            && preferred.map(handicap) <= state.leader.map(handicap)
    });
    let preferred = Cause { election: Election::Preferred, ..Cause::default() };
    for (number, _) in displaced.take(limits::PREFERRED_ELECTIONS_MAX).collect::<Vec<_>>() {
        draft.change(number, preferred, |_| {});
    }
    for broker in image.brokers().filter(|broker| broker.draining && !broker.fenced) {
        draft.hand_over_leaderships(broker.node);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
