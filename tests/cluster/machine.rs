//! One simulated machine: a node, its flash device and their faults.

use super::flash::Flash;
use super::link::Delays;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_client::SiteView;
use weir_core::node::{History, Input, Node, Output, Release, Settings};
use weir_core::peer::handshake::Hello;
use weir_log::{FLUSH_WINDOW, Io, IoResult, Start, Startup};
use weir_net::runtime;
use weir_protocol::types::{Nanos, NodeId, Time, WallTime};

/// The smallest slot that holds the largest batch.
const SLOT_BYTES: u32 = 4 << 20;
const SLOTS: u32 = 128;

pub struct Machine {
    pub id: NodeId,
    pub flash: Flash,
    pub delays: Delays,
    /// The process ends when this reaches zero. Each write, each flush and each response to its
    /// MQTT broker is a step.
    pub steps_left: usize,
    /// The process is suspended: nothing runs, and its input is queued.
    pub is_frozen: bool,
    /// Flushes do not finish.
    pub holds_flushes: bool,
    /// Writes and flushes fail, also after a restart.
    pub is_read_only: bool,
    /// The next start is told that the medium comes from a backup.
    pub is_restored: bool,
    /// The card whose endurance is budgeted from the next start on.
    pub card: Option<weir_log::Card>,
    /// Writes to the medium since it was formatted.
    pub writes_count: u64,
    /// The time by which the clock of its MQTT broker is ahead. The site's clock is right.
    pub clock_offset_ms: i64,
    pub(super) site: Arc<Mutex<SiteView>>,
    /// Whether the node has found that it cannot write.
    pub(super) is_fenced: Arc<AtomicBool>,
    pub(super) process: Option<Process>,
    /// Distinguishes the machine from those of other clusters.
    serial: u8,
    starts_count: u64,
}

pub(super) struct Process {
    node: Node,
    started: Instant,
    /// When the node was last told the wall clock.
    synchronized: Instant,
    /// When the node last had a tick.
    ticked: Option<Instant>,
    /// The node's deadline; `None` if it has had input since.
    deadline: Option<Instant>,
    /// Writes and flushes that wait, in order, behind a held flush.
    held: VecDeque<Io>,
    pub inbox: VecDeque<Input>,
    pub hello: Option<Hello>,
    pub is_ready: bool,
}

impl Machine {
    pub(super) fn new(cluster: u8, id: NodeId) -> Machine {
        Machine {
            id,
            serial: cluster << 4 | id.0 as u8,
            flash: Flash::default(),
            delays: Delays::default(),
            steps_left: usize::MAX,
            is_frozen: false,
            holds_flushes: false,
            is_read_only: false,
            is_restored: false,
            card: None,
            writes_count: 0,
            clock_offset_ms: 0,
            site: Arc::default(),
            is_fenced: Arc::default(),
            process: None,
            starts_count: 0,
        }
    }

    /// Whether the process exists and has steps left.
    pub fn is_up(&self) -> bool {
        self.process.is_some() && self.steps_left > 0
    }

    pub fn is_running(&self) -> bool {
        self.is_up() && !self.is_frozen
    }

    pub fn is_ready(&self) -> bool {
        self.is_up() && self.process.as_ref().is_some_and(|process| process.is_ready)
    }

    pub fn status(&self) -> weir_core::node::Status {
        self.process.as_ref().expect("the node runs").node.status()
    }

    pub fn input(&mut self, input: Input) {
        if let Some(process) = &mut self.process {
            process.inbox.push_back(input);
        }
    }

    pub(super) fn start(&mut self, voters: Vec<NodeId>) {
        self.starts_count += 1;
        self.is_fenced.store(false, Relaxed);
        *self.site.lock().unwrap() = SiteView::default();
        (self.steps_left, self.delays) = (usize::MAX, Delays::default());
        (self.is_frozen, self.holds_flushes) = (false, false);
        let store = [self.serial; 16];
        let settings = Settings {
            node: self.id,
            rack: None,
            advertised_host: format!("gateway-{}", self.id.0),
            advertised_port: 9092,
            advertised_tls: None,
            start: match self.flash.medium_bytes() {
                0 => Start::Format { store, slot_bytes: SLOT_BYTES, slots: SLOTS },
                _ => Start::Recover,
            },
            history: History { restored: std::mem::take(&mut self.is_restored), durable_group: 0 },
            medium_bytes: self.flash.medium_bytes(),
            flush_cap: None,
            flush_window: FLUSH_WINDOW,
            flush_interval: weir_core::node::FLUSH_INTERVAL,
            upkeep: weir_log::MaintenanceSettings { card: self.card, ..Default::default() },
            checkpoint_bytes: 4 << 20,
            tail_cache_bytes: 1 << 20,
            footer_cache_bytes: 1 << 20,
            index_runs_max: 100_000,
            topic_defaults: BTreeMap::new(),
            num_partitions: 1,
            default_replication_factor: None,
            auto_create_topics: false,
            voters,
            healing: Default::default(),
            holds_partitions: true,
            peer_address: (format!("gateway-{}", self.id.0), 9093),
            release: Release { raise_delay: Nanos(0), ..Release::default() },
            local_access: Default::default(),
            replica_limits: Default::default(),
            unguarded: Default::default(),
            seed: self.starts_count << 8 | u64::from(self.serial),
            nonces: Default::default(),
        };
        let now = runtime::now();
        self.process = Some(Process {
            node: Node::new(Time(1), settings).with_startup(Startup::Tolerant),
            started: now,
            synchronized: now,
            ticked: None,
            deadline: None,
            held: VecDeque::new(),
            inbox: VecDeque::from([wall_clock()]),
            hello: None,
            is_ready: false,
        });
    }

    /// Counts a step. Returns whether the process lives to take it.
    pub(super) fn step(&mut self) -> bool {
        self.steps_left = self.steps_left.saturating_sub(1);
        self.steps_left > 0
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.process.as_ref().filter(|_| self.is_running())?.deadline
    }

    /// Gives the node its inputs and performs its I/O. Returns the other outputs, or `None` if the
    /// node had nothing to do.
    pub(super) fn run(&mut self, now: Instant, clock_spread_ms: i64) -> Option<Vec<Output>> {
        let is_running = self.is_running();
        let process = self.process.as_mut().filter(|_| is_running)?;
        let is_due = process.deadline.is_some_and(|at| at <= now) && process.ticked != Some(now);
        let has_io = !self.holds_flushes && !process.held.is_empty();
        if !is_due && !has_io && process.inbox.is_empty() {
            return None;
        }
        let mut process = self.process.take()?;
        let time = Time((now - process.started).as_nanos() as u64 + 1);
        if now >= process.synchronized + Duration::from_secs(1) {
            process.synchronized = now;
            process.inbox.push_front(wall_clock());
        }
        if is_due {
            process.ticked = Some(now);
            process.inbox.push_back(Input::Tick);
        }
        while let Some(input) = process.inbox.pop_front() {
            process.node.handle(time, input);
        }
        let mut outputs = Vec::new();
        while let Some(output) = process.node.poll(time) {
            match output {
                Output::Io(io @ (Io::Read { .. } | Io::Verify { .. })) => {
                    let result = self.flash.perform(&io);
                    process.inbox.push_back(Input::Done { op: io.op(), result });
                }
                Output::Io(io) => process.held.push_back(io),
                output => outputs.push(output),
            }
        }
        self.write(&mut process);
        self.is_fenced.store(process.node.is_read_only(), Relaxed);
        let standing = process.node.standing(time);
        let time = (self.clock_offset_ms != 0).then(|| (now, runtime::wall_ms()));
        let mut site = self.site.lock().unwrap();
        let metadata_index = process.node.metadata_index();
        *site = SiteView { time, clock_spread_ms, metadata_index, ..*site };
        site.set_standing(standing, now);
        drop(site);
        let deadline = process.node.deadline().map(|at| Duration::from_nanos(at.0.max(1) - 1));
        process.deadline = deadline.and_then(|after| process.started.checked_add(after));
        self.process = Some(process);
        Some(outputs)
    }

    fn write(&mut self, process: &mut Process) {
        while let Some(io) = process.held.front() {
            if self.holds_flushes && matches!(io, Io::Flush { .. })
                || !matches!(io, Io::Zero { .. }) && !self.step()
            {
                return;
            }
            self.writes_count += u64::from(matches!(io, Io::Write { .. }));
            let result = if self.is_read_only { IoResult::Failed } else { self.flash.perform(io) };
            process.inbox.push_back(Input::Done { op: io.op(), result });
            process.held.pop_front();
        }
    }
}

fn wall_clock() -> Input {
    Input::WallClock { now: WallTime(runtime::wall_ms()), trusted: true }
}
