//! A queue of Produce requests for each gateway that leads partitions, and leader discovery.
//!
//! | event | action |
//! |---|---|
//! | a response reports another leader, or a connection closes | the leaders are looked up |
//! | a new leader is found, nothing is in flight | the partition moves to its queue |
//! | a new leader is found, batches are in flight | the old connection is closed |
//! | the same leader is found, or none | retried after a backoff, then looked up again |

use super::pace::Pace;
use super::partition::Partition;
use super::{Ingest, TopicNumber};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_protocol::limits::REQUESTS_IN_FLIGHT_MAX;
use weir_protocol::types::NodeId;

/// Index of the local gateway's queue.
pub(crate) const LOCAL: usize = 0;

/// Response time after which the leaders are looked up again. A gateway that has lost power does
/// not close its connections.
const SLOW: Duration = Duration::from_secs(1);

/// Time after which a response is considered lost. It is much longer than a leader waits for its
/// followers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The queued bytes at which patient records are sent.
const PATIENT_BYTES_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct BrokerQueue {
    pub node: NodeId,
    /// Partitions that have a batch to send.
    pub listed: Vec<usize>,
    /// Requests in flight, oldest first.
    pub requests: VecDeque<Sent>,
    /// Whether a partition with batches in flight here has moved to another leader.
    pub has_lost_leadership: bool,
    pub pace: Pace,
    pub hurry: Hurry,
}

/// How urgent the unsent records are: see [`super::hurry`].
#[derive(Debug, Default)]
pub(super) struct Hurry {
    /// The client that waits for them, if one does. The name may be empty.
    pub client: Option<Rc<str>>,
    /// The arrival of the oldest that will be acknowledged.
    pub since: Option<Instant>,
}

/// A request in flight.
#[derive(Debug)]
pub(super) struct Sent {
    pub correlation_id: i32,
    pub partitions: Vec<usize>,
    pub at: Instant,
    /// Its response does not mean that the records are durable.
    pub is_lazy: bool,
    pub is_hurried: bool,
    /// The arrival of its oldest record that will be acknowledged.
    pub since: Option<Instant>,
}

impl BrokerQueue {
    pub fn new(node: NodeId) -> BrokerQueue {
        BrokerQueue { node, ..BrokerQueue::default() }
    }

    pub fn forget_requests(&mut self) {
        *self = BrokerQueue::new(self.node);
    }

    /// Whether the limit of requests in flight is reached. The leader would not read another
    /// request, and an unread one could be processed late.
    pub fn is_full(&self) -> bool {
        self.requests.len() >= REQUESTS_IN_FLIGHT_MAX
    }
}

/// Adds a partition to its leader's send list if it has a batch to send.
pub(super) fn list(partition: &mut Partition, number: usize, brokers: &mut [BrokerQueue]) {
    if !partition.listed && partition.is_ready() {
        partition.listed = true;
        brokers[partition.broker].listed.push(number);
    }
    if partition.has_full_batch() && partition.is_ready() {
        brokers[partition.broker].pace.batch_filled();
    }
}

impl Ingest {
    /// Returns the id of the local gateway.
    pub fn node(&self) -> NodeId {
        self.brokers[LOCAL].node
    }

    /// Returns the gateways that have a queue. Queues are never removed, since a site has few
    /// gateways.
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.brokers.iter().map(|broker| broker.node)
    }

    /// Whether a broker has a request to send, now or at [`Ingest::sends_at`].
    pub fn has_request(&self, broker: usize) -> bool {
        let has_records = self.ready(broker).next().is_some();
        self.may_send(broker) && (has_records || self.brokers[broker].has_requests_to_hurry())
    }

    /// Returns the time until which a broker's next request should wait for more records, or `None`
    /// to send it immediately.
    pub fn sends_at(&self, broker: usize) -> Option<Instant> {
        let queue = &self.brokers[broker];
        if queue.must_overtake() {
            return None;
        } else if self.ready(broker).next().is_none() {
            return queue.hurries_at();
        }
        let waits = self.ready(broker).map(Partition::waits_until);
        let patient = self.is_patient(broker).then(|| waits.min().flatten()).flatten();
        let at = queue.pace.next(queue.requests.len()).max(patient)?;
        Some(queue.next_request_at(at))
    }

    /// Whether patient records stay behind when the next request is sent, because it causes no
    /// flush that they could share.
    pub(super) fn may_stay_behind(&self, broker: usize, now: Instant) -> bool {
        let waits = |it: &Partition| it.waits_until().is_some_and(|until| now < until);
        self.is_patient(broker) && self.ready(broker).all(|it| waits(it) || it.is_next_lazy())
    }

    fn is_patient(&self, broker: usize) -> bool {
        !self.brokers[broker].pace.is_waited_for() && self.queued_bytes() < PATIENT_BYTES_MAX
    }

    fn ready(&self, broker: usize) -> impl Iterator<Item = &Partition> {
        let listed = self.brokers[broker].listed.iter().map(|number| &self.partitions[*number]);
        listed.filter(|partition| partition.is_ready())
    }

    /// Sends the records that are waiting for others.
    pub fn stop_waiting(&mut self) {
        self.partitions.iter_mut().for_each(|it| it.patience.allowed(Duration::ZERO));
    }

    pub(super) fn may_send(&self, broker: usize) -> bool {
        !self.brokers[broker].is_full() && !self.is_suspended() && !self.local.is_opening()
    }

    /// Returns how long new records can be left unread without delaying any request or response.
    pub fn read_pause(&self, now: Instant) -> Duration {
        let pause = |broker: &BrokerQueue| match broker.requests.is_empty() {
            true => broker.pace.read_pause(now),
            false => Duration::ZERO,
        };
        self.brokers.iter().map(pause).min().unwrap_or_default()
    }

    /// Handles a closed connection to a broker. All batches in flight on it will be resent.
    pub fn disconnected(&mut self, broker: usize, now: Instant) {
        self.brokers[broker].requests.clear();
        self.brokers[broker].has_lost_leadership = false;
        for number in 0..self.partitions.len() {
            let partition = &mut self.partitions[number];
            if partition.broker == broker && !partition.is_empty() {
                partition.disconnected(now);
                let topic = TopicNumber(partition.topic);
                self.list(number);
                self.look_up_leaders(topic);
            }
        }
    }

    /// Returns whether the connection to a broker should be closed. Also schedules leader lookups
    /// if the broker is slow.
    pub fn should_disconnect(&mut self, broker: usize, now: Instant) -> bool {
        let BrokerQueue { requests, listed, has_lost_leadership, .. } = &self.brokers[broker];
        let oldest = requests.front().map(|sent| now.saturating_duration_since(sent.at));
        let give_up = *has_lost_leadership || oldest.is_some_and(|age| age > RESPONSE_TIMEOUT);
        let slow = oldest.is_some_and(|age| age > SLOW);
        let waiting = requests.iter().filter(|_| slow).flat_map(|sent| &sent.partitions);
        let topics = waiting.chain(listed).map(|number| self.partitions[*number].topic);
        for topic in topics.collect::<Vec<_>>() {
            self.look_up_leaders(TopicNumber(topic));
        }
        give_up
    }

    pub(super) fn look_up_leaders(&mut self, topic: TopicNumber) {
        let is_needless = self.local.is_used() || self.topics[topic.0].partitions.is_empty();
        if !is_needless && !std::mem::replace(&mut self.topics[topic.0].is_looking_up, true) {
            self.leader_lookups.push(topic);
        }
    }

    pub fn has_leader_lookups(&self) -> bool {
        !self.leader_lookups.is_empty()
    }

    /// Returns the topics that need a leader lookup. The caller must call [`Ingest::leaders_found`]
    /// for each, even if the lookup fails.
    pub fn take_leader_lookups(&mut self) -> Vec<(TopicNumber, String)> {
        let leader_lookups = std::mem::take(&mut self.leader_lookups);
        let name = |topic: &TopicNumber| self.topics[topic.0].spec.name.clone();
        leader_lookups.iter().map(|topic| (*topic, name(topic))).collect()
    }

    /// Applies the result of a leader lookup, given as pairs of partition index and leader.
    pub fn leaders_found(&mut self, topic: TopicNumber, leaders: &[(i32, NodeId)], now: Instant) {
        self.topics[topic.0].is_looking_up = false;
        if leaders.len() > self.topics[topic.0].partitions.len() {
            self.schedule_open(topic);
        }
        for (index, leader) in leaders {
            let number = self.topics[topic.0].partitions.get(*index as usize).copied();
            if let Some(number) = number {
                self.led_by(number, *leader, now);
                self.list(number);
            }
        }
    }

    /// Moves a partition to its leader's queue. A negative id means that there is no leader, and
    /// the partition stays where it is.
    pub(super) fn led_by(&mut self, number: usize, leader: NodeId, now: Instant) {
        let partition = &mut self.partitions[number];
        if leader.0 < 0 || self.brokers[partition.broker].node == leader {
            return;
        }
        if partition.is_in_flight() {
            self.brokers[partition.broker].has_lost_leadership = true;
            return;
        }
        if std::mem::take(&mut partition.listed) {
            self.brokers[partition.broker].listed.retain(|other| *other != number);
        }
        let known = self.brokers.iter().position(|broker| broker.node == leader);
        partition.broker = known.unwrap_or(self.brokers.len());
        partition.expedite(now);
        if known.is_none() {
            self.brokers.push(BrokerQueue::new(leader));
        }
    }
}
