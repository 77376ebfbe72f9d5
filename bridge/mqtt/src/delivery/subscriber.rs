//! The state of one subscriber, connected or offline.

use super::Safeguard;
use super::entry::{Origin, Source};
use super::exclusions::Exclusions;
use super::jobs::{Job, RetainedTask, Task};
use super::message::Message;
use super::queue::{Item, Queue, Slot, Terms};
use super::subscriptions::Subscriptions;
use super::window::Window;
use crate::commands::journal::Recipient;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use weir_packet::Version;
use weir_packet::slab::Key;

/// The messages that an offline session keeps in memory, and at most in its record.
pub(super) const OFFLINE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of messages in flight, even if a client allows more.
const WINDOW_MAX: u16 = 100;

/// Topics that are remembered as superseded. Beyond it a client may get a retained message, then
/// older live ones, and the newest again.
const SUPERSEDED_MAX: usize = 1_000;

#[derive(Debug)]
pub(super) struct Subscriber {
    pub session: Key,
    pub client_id: Rc<str>,
    pub is_persistent: bool,
    pub subscriptions: Subscriptions,
    pub queue: Queue,
    pub window: Window,
    /// Messages below this offset are copied into the session's record, and the log may drop them.
    pub parked_below: i64,
    /// The offset after the last message that it was sent from the log.
    pub sent_below: i64,
    /// It may have got a cut's entries below this offset, before the gateway restarted.
    pub unsure_below: i64,
    /// The size of the message at which the last read stopped for lack of memory.
    pub stalled_bytes: u32,
    /// Whether its record says that it [is idle](Subscriber::is_idle).
    pub is_stored_as_idle: bool,
    /// Whether its record may name a job, which a restart or another gateway would run again.
    pub is_stored_with_job: bool,
    /// Whether a merged entry of the last cut had no room to list it as a receiver.
    pub is_unlisted: bool,
    pub exclusions: Option<Box<Exclusions>>,
    pub online: Option<Box<Online>>,
}

/// The part of a subscriber that exists only while its client is connected.
#[derive(Debug)]
pub(super) struct Online {
    pub link: Link,
    /// The end of the delivery log when the client connected. Older QoS 0 messages are not sent.
    pub since: i64,
    /// Packets that wait for the session's record, each run with the version that it waits for;
    /// `None` until that record is made.
    pub staged: VecDeque<(Option<u32>, Vec<u8>)>,
    /// The number of the newest job, while any may still wait.
    pub last_job: Option<u64>,
    /// Topics with a live retained message in the queue, and the newest job before it. That job and
    /// earlier ones skip the topic, since the client is about to get a newer message.
    pub superseded: HashMap<Box<str>, u64>,
    /// The time until which large publishes wait for room in its queue.
    pub awaited_until: Option<std::time::Instant>,
}

/// A subscriber's connection, and the limits of its client.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub connection: Key,
    pub version: Version,
    pub receive_maximum: u16,
    /// Larger messages are dropped (MQTT-3.1.2-25).
    pub packet_bytes_max: u32,
    /// Set when the other side is a broker.
    pub bridge: Option<Rc<dyn Bridge>>,
}

/// Adapts messages to the broker that a source publishes to.
pub(crate) trait Bridge: std::fmt::Debug {
    /// The topic under which a message is published there, if it has a valid one.
    fn remote_topic(&self, topic: &str) -> Option<String>;
    fn qos_max(&self) -> u8;
    /// Whether messages may carry the retain flag.
    fn retains(&self) -> bool;
    /// Returns the current limit on messages in flight.
    fn window(&self) -> u16;
    /// Whether messages of any QoS must wait, to keep to a rate.
    fn is_throttled(&self) -> bool;
    /// Decides on a PUBLISH that is about to be written, with its remote topic and retain flag.
    fn admit(&self, message: &Message, packet_identifier: Option<u16>, bytes: usize) -> Admission;
    /// Reports a message that cannot be sent.
    fn dropped(&self, topic: &str, why: &str);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Sent,
    /// It is not written, but stays in flight until it is retried.
    Held,
    Dropped,
}

impl Subscriber {
    pub fn new(session: Key, client_id: Rc<str>, is_persistent: bool) -> Subscriber {
        Subscriber {
            session,
            client_id,
            is_persistent,
            subscriptions: Subscriptions::default(),
            queue: Queue::default(),
            window: Window::default(),
            parked_below: 0,
            sent_below: 0,
            unsure_below: 0,
            stalled_bytes: 0,
            is_stored_as_idle: false,
            is_stored_with_job: false,
            is_unlisted: false,
            exclusions: None,
            online: None,
        }
    }

    /// The memory of its messages, and whether it counts as connected.
    pub fn memory(&self) -> (bool, usize) {
        (self.online.is_some(), self.queue.memory_bytes() + self.window.memory_bytes())
    }

    /// The number of further messages that may be in flight.
    pub fn window_capacity(&self) -> usize {
        let max = self.online.as_ref().map_or(0, |it| it.link.receive_maximum.min(WINDOW_MAX));
        let max = self.bridge().map_or(max, |it| it.window().min(max));
        usize::from(max).saturating_sub(self.window.in_flight())
    }

    pub fn as_recipient(&self, qos: u8) -> Recipient<'_> {
        let qos = self.bridge().map_or(qos, |it| it.qos_max().min(qos));
        Recipient { name: &self.client_id, qos, is_persistent: self.is_persistent }
    }

    pub fn bridge(&self) -> Option<&dyn Bridge> {
        self.online.as_ref()?.link.bridge.as_deref()
    }

    /// Lowers the QoS of a message to what the other side accepts.
    pub fn limited(&self, terms: Terms) -> Terms {
        Terms { qos: self.bridge().map_or(terms.qos, |it| it.qos_max().min(terms.qos)), ..terms }
    }

    /// Whether a message at this offset of the log is sent although its QoS is 0.
    pub fn was_online_at(&self, offset: i64) -> bool {
        self.online.as_ref().is_some_and(|online| online.since <= offset)
    }

    /// Whether no message waits for it or for its acknowledgement.
    pub fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.window.iter().next().is_none()
    }

    /// Whether no unsent message is known to wait for it in the delivery log.
    ///
    /// A record that says so is not rewritten as the log grows. Before a full disk can delete a
    /// later message, [`Delivery::park`](super::Delivery::park) saves it or revokes that claim.
    pub fn is_idle(&self) -> bool {
        let is_in_log = |item: &Item| item.logged_at() >= Some(self.parked_below);
        self.queue.backlog().is_none_or(|it| it.is_presumed_empty && it.totals.count == 0)
            && !self.queue.items().any(is_in_log)
            && self.window.first_only_in_log().is_none()
    }

    /// The lowest offset that the delivery log must keep for it.
    pub fn pin(&self) -> Option<i64> {
        let backlog = self.queue.backlog().map(|backlog| backlog.offsets.start);
        let sent = self.window.unacknowledged().filter_map(|sent| sent.origin.log_offset());
        let held = self.queue.items().filter_map(|item| item.logged_at());
        let unparked = sent.chain(held).filter(|offset| *offset >= self.parked_below);
        // A clean session gets nothing twice, so memory is enough for what it holds.
        let stored = self.is_persistent.then(|| unparked.min()).flatten();
        stored.into_iter().chain(backlog).min()
    }

    /// Returns the record that must be read before anything more can be sent.
    pub fn blocking_read(&self) -> Option<Origin> {
        self.online.as_ref()?;
        if let Some(again) = self.window.first_to_resend() {
            return again.copy.is_none().then(|| again.origin.clone());
        }
        match self.queue.front()? {
            Slot::Job(job) => job.next(),
            Slot::Message(_) => None,
        }
    }

    /// Notes that a live message with the retain flag is in the queue, behind all jobs.
    pub fn supersede(&mut self, topic: &str) {
        let Some(online) = &mut self.online else { return };
        if let Some(job) = online.last_job.filter(|_| online.superseded.len() < SUPERSEDED_MAX) {
            online.superseded.insert(topic.into(), job);
        }
    }

    /// Adds a job behind the waiting messages.
    pub fn push_job(&mut self, mut job: Box<Job>) {
        if let (Task::Retained(task), Some(online)) = (&mut job.task, &mut self.online) {
            task.number = online.last_job.map_or(0, |last| last + 1);
            online.last_job = Some(task.number);
        }
        self.queue.push_job(job);
    }

    /// Attaches a connection.
    pub fn connect(&mut self, link: Link, log_end: i64, mut sync: impl FnMut() -> u64) {
        let (staged, superseded) = (VecDeque::new(), HashMap::new());
        let online = Online {
            link,
            since: log_end,
            staged,
            last_job: None,
            superseded,
            awaited_until: None,
        };
        (self.online, self.stalled_bytes) = (Some(Box::new(online)), 0);
        let jobs = self.queue.take_jobs();
        self.resume_jobs(jobs, |task| task.sync = sync());
    }

    /// Queues jobs again. History comes first, because it is older than anything in the log.
    /// Retained messages come last, so that no waiting message replaces a newer state.
    pub fn resume_jobs(&mut self, jobs: Vec<Job>, mut restart: impl FnMut(&mut RetainedTask)) {
        let mut history = Vec::new();
        for mut job in jobs {
            match &mut job.task {
                Task::Retained(task) => {
                    task.live_from = None;
                    restart(task);
                    self.push_job(Box::new(job));
                }
                _ => history.push(Box::new(job)),
            }
        }
        history.into_iter().rev().for_each(|job| self.queue.push_front(Slot::Job(job)));
    }

    /// Detaches the connection, and keeps at most `bytes_max` of messages in memory.
    pub fn disconnect(&mut self, bytes_max: usize) {
        (self.online, self.stalled_bytes) = (None, 0);
        self.window.disconnected();
        if !Safeguard::Window.holds() {
            self.window = Window::default();
        }
        let jobs = self.queue.take_jobs();
        self.queue.retain(|item| item.logged_at().is_some());
        self.queue.unload(bytes_max.min(OFFLINE_BYTES_MAX), self.parked_below);
        jobs.into_iter().rev().for_each(|job| self.queue.push_front(Slot::Job(Box::new(job))));
        if self.memory().1 > bytes_max {
            let parked_below = self.parked_below;
            self.window.retain(|sent| {
                let is_parked =
                    sent.origin.source == Source::Log && sent.origin.offset < parked_below;
                sent.copy.take_if(|_| !is_parked);
                true
            });
        }
    }
}
