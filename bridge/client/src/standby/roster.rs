//! Moves the jobs that safe mode pauses to the next gateway, and back.
//!
//! Gateways tell each other in their pings whether they are in safe mode, and which jobs they run.
//! A job belongs to the first serving gateway. While that one is in safe mode, it belongs to the
//! next that is not. A gateway starts a job only when no other reports that it still runs it.
//!
//! Release 0.4 sends no [`Notice`], and runs the jobs exactly when it is first. So it never stands
//! in, and no gateway stands in for it.
//!
//! Why pings and not a topic: a notice must end with the process that sent it, or a gateway that
//! went back to 0.4 would still count as paused.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weir_net::SafeMode;
use weir_net::runtime::lock;
use weir_protocol::small::SmallMap;

/// The time that a gateway gets to connect, or to start a job and report it.
const GRACE: Duration = Duration::from_secs(10);

/// The jobs that safe mode pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Queries = 0,
    Sinks = 1,
}

/// The gateway that runs a job, as far as this one knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// This gateway, until it calls [`Roster::release`].
    Here,
    Elsewhere,
    /// The gateway with this id should run it, but sends no notices.
    Presumed(i32),
    /// None yet, but this gateway or another is about to.
    Starting {
        is_here: bool,
    },
    /// None, although this other gateway should have started it by now.
    Overdue {
        gateway: i32,
        is_stand_in: bool,
    },
    /// None, because all gateways that could are in safe mode. `is_first` is about this gateway.
    Paused {
        is_first: bool,
    },
}

/// A gateway's message to one peer. Unknown bits are ignored.
///
/// | bit | meaning |
/// |---|---|
/// | 0, 1 | it runs the queries, the sinks |
/// | 8 | it is in safe mode |
/// | 9 | it has left safe mode |
/// | 10 | it has seen bit 9 from this peer, so it will start no job in the peer's place |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notice(pub u32);

const PAUSED: u32 = 1 << 8;
const RESUMED: u32 = 1 << 9;
const SAW_RESUMED: u32 = 1 << 10;

/// The notices of a site's gateways. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Roster(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    safe_mode: SafeMode,
    was_paused: bool,
    /// The last ping of each connected gateway: `None` if it had no notice.
    peers: SmallMap<i32, Option<Notice>>,
    jobs: [JobState; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct JobState {
    is_running: bool,
    first_check: Option<Instant>,
    /// The other gateway that should run the job but does not, and since when.
    awaited: Option<(i32, Instant)>,
}

impl Notice {
    fn has(self, bit: u32) -> bool {
        self.0 & bit != 0
    }
}

impl Job {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

impl Roster {
    /// Call this before the first ping.
    pub fn follow(&self, safe_mode: SafeMode) {
        let mut state = lock(&self.0);
        state.was_paused = safe_mode.is_on();
        state.safe_mode = safe_mode;
    }

    /// Returns the notice for the next ping to a peer.
    pub fn notice_for(&self, peer: i32) -> Notice {
        let state = lock(&self.0);
        let is_paused = state.safe_mode.is_on();
        let bits = [
            (Job::Queries.bit(), state.jobs[Job::Queries as usize].is_running),
            (Job::Sinks.bit(), state.jobs[Job::Sinks as usize].is_running),
            (PAUSED, is_paused),
            (RESUMED, state.was_paused && !is_paused),
            (SAW_RESUMED, state.notice_of(peer).is_some_and(|it| it.has(RESUMED))),
        ];
        Notice(bits.iter().filter(|(_, is_set)| *is_set).map(|(bit, _)| bit).sum())
    }

    pub fn on_ping(&self, peer: i32, notice: Option<Notice>) {
        lock(&self.0).peers.insert(peer, notice);
    }

    pub fn on_disconnected(&self, peer: i32) {
        lock(&self.0).peers.remove(&peer);
    }

    /// Lets another gateway start the job. Call this once it has stopped and committed here.
    pub fn release(&self, job: Job) {
        lock(&self.0).jobs[job as usize].is_running = false;
    }

    /// Decides who runs a job, and claims it if that is `own`. `serving` is in ascending order.
    pub(super) fn turn(&self, job: Job, own: i32, serving: &[i32], now: Instant) -> Turn {
        let mut state = lock(&self.0);
        let mut current = state.jobs[job as usize];
        let is_early = now.duration_since(*current.first_check.get_or_insert(now)) < GRACE;
        let awaited = current.awaited.take();
        let peers = || serving.iter().copied().filter(|id| *id != own);
        let runs_elsewhere =
            peers().any(|id| state.notice_of(id).is_some_and(|it| it.has(job.bit())));
        let turn = match state.choose(own, serving) {
            Some(id) if id == own && current.is_running => Turn::Here,
            _ if runs_elsewhere => Turn::Elsewhere,
            None if state.safe_mode.is_on() => {
                Turn::Paused { is_first: serving.first() == Some(&own) }
            }
            None => Turn::Starting { is_here: false },
            Some(id) if id == own => match peers().all(|id| state.has_yielded(id, is_early)) {
                true => Turn::Here,
                false => Turn::Starting { is_here: true },
            },
            Some(id) if state.notice_of(id).is_none() => Turn::Presumed(id),
            Some(gateway) => {
                let since = awaited.filter(|(id, _)| *id == gateway).map_or(now, |(_, at)| at);
                current.awaited = Some((gateway, since));
                match now.duration_since(since) < GRACE {
                    true => Turn::Starting { is_here: false },
                    false => Turn::Overdue { gateway, is_stand_in: serving[0] != gateway },
                }
            }
        };
        current.is_running |= turn == Turn::Here;
        state.jobs[job as usize] = current;
        turn
    }
}

impl State {
    fn notice_of(&self, peer: i32) -> Option<Notice> {
        self.peers.get(&peer).copied().flatten()
    }

    /// Returns the gateway that should run the jobs. One that is not connected may be running them.
    fn choose(&self, own: i32, serving: &[i32]) -> Option<i32> {
        serving.iter().copied().find(|id| match self.peers.get(id) {
            _ if *id == own => !self.safe_mode.is_on(),
            Some(Some(notice)) => !notice.has(PAUSED),
            Some(None) => serving[0] == *id,
            None => true,
        })
    }

    /// Whether a peer's last ping is recent enough to show that it does not stand in.
    fn has_yielded(&self, peer: i32, is_early: bool) -> bool {
        match self.peers.get(&peer) {
            Some(Some(notice)) => !self.was_paused || notice.has(SAW_RESUMED),
            Some(None) => true,
            None => !is_early,
        }
    }
}
