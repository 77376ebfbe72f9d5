//! A simulated central Kafka for tests. It serves the protocol on loopback, or in memory if time is
//! simulated, and injects the faults that a test scripts.
//!
//! ```text
//! Centre        the test's handle: topics, the script, the records received
//! logins        SASL, before and between the other requests
//! socket        listeners and frames; the link's rate, and quotas (KIP-219)
//! handlers, transactions   the request handlers
//! log           a partition: batches, producer sequences, open transactions
//! coordinator   transactional ids, their transactions, committed offsets
//! ```
//!
//! The test controls time: transactions time out and offsets expire on its command. Only slow links
//! and quotas take time, as configured by the test.

mod coordinator;
mod handlers;
mod log;
mod logins;
mod socket;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use weir_net::runtime::{self, lock};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::ApiKey;

use crate::{Bootstrap, Client, OwnedRecord, Settings};
use coordinator::Coordinator;
use log::Log;
pub use logins::Logins;
use socket::Node;

/// The faults to inject. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// Topics that reject writes with TOPIC_AUTHORIZATION_FAILED.
    pub denied: BTreeSet<String>,
    /// Topics with too few replicas in sync: NOT_ENOUGH_REPLICAS.
    pub without_replicas: BTreeSet<String>,
    /// Records whose value has this prefix are rejected individually with INVALID_RECORD.
    pub invalid: Option<&'static str>,
    /// A batch with a later timestamp is rejected with INVALID_TIMESTAMP.
    pub timestamp_max: Option<i64>,
    /// The bandwidth of the link, which all nodes share.
    pub link_bytes_per_second: Option<u64>,
    /// The throttle time of each Produce response. The connection is not served during it.
    pub throttle: Option<Duration>,
    /// `transaction.max.timeout.ms`: INVALID_TRANSACTION_TIMEOUT above it.
    pub transaction_timeout_max: Option<Duration>,
    /// A transaction times out when it exceeds this size: INVALID_PRODUCER_EPOCH.
    pub transaction_bytes_max: Option<usize>,
    /// The most offsets in one commit. More get INVALID_COMMIT_OFFSET_SIZE.
    pub offsets_max: Option<usize>,
    /// A partitioned node that wrongly reports itself as the leader of all partitions.
    pub cut_off: Option<i32>,
    /// Error codes for the next responses of an API. Each is used once.
    pub errors: VecDeque<(ApiKey, ErrorCode)>,
    /// The highest advertised version of each API, to simulate an old cluster.
    pub versions_max: BTreeMap<ApiKey, i16>,
    /// Whether new connections learn that `transaction.version` is 2 (KIP-890).
    pub transactions_v2: bool,
    /// The next request of this API takes effect, but its connection closes before the response.
    pub lose_response: Option<ApiKey>,
    pub logins: Logins,
}

/// A simulated cluster. It stops when the last clone is dropped.
#[derive(Clone)]
pub struct Centre(Arc<Mutex<State>>);

struct State {
    cluster_id: String,
    script: Script,
    nodes: BTreeMap<i32, Node>,
    topics: BTreeMap<String, Topic>,
    topics_created: u8,
    coordinator: Coordinator,
    /// The injected error code for the current request.
    scripted: Option<ErrorCode>,
    requests: BTreeMap<ApiKey, usize>,
    logins: usize,
    logins_rejected: usize,
    /// Bytes of record batches received, including rejected ones.
    batch_bytes: usize,
    /// Requests that arrived on a throttled connection.
    unthrottled: usize,
    /// The time at which the link has transferred all earlier frames.
    link_free: Instant,
    /// The delay of the current response, which is set for an empty Fetch.
    held: Duration,
}

/// Keeps a consumer that waits for records out of a busy loop.
const FETCH_HELD: Duration = Duration::from_millis(10);

#[derive(Clone)]
struct Topic {
    id: TopicId,
    partitions: Vec<Log>,
}

impl Centre {
    /// Starts nodes 1 to `nodes`. Partition leaders are assigned round-robin.
    pub fn start(nodes: i32) -> Centre {
        Centre::named("centre", nodes)
    }

    /// Like [`Centre::start`], with a cluster id, so that a mirror's source and target can differ.
    pub fn named(cluster_id: &str, nodes: i32) -> Centre {
        let state = State {
            cluster_id: cluster_id.into(),
            script: Script::default(),
            nodes: BTreeMap::new(),
            topics: BTreeMap::new(),
            topics_created: 0,
            coordinator: Coordinator::default(),
            scripted: None,
            requests: BTreeMap::new(),
            logins: 0,
            logins_rejected: 0,
            batch_bytes: 0,
            unthrottled: 0,
            link_free: runtime::now(),
            held: Duration::ZERO,
        };
        let centre = Centre(Arc::new(Mutex::new(state)));
        for node in 1..=nodes {
            centre.start_node(node);
        }
        centre
    }

    /// Starts another cluster with the same id and records, like a gateway with a cloned card.
    pub fn copy(&self) -> Centre {
        let (cluster_id, topics) = {
            let state = self.lock();
            (state.cluster_id.clone(), state.topics.clone())
        };
        let copy = Centre::named(&cluster_id, 1);
        copy.lock().topics = topics;
        copy
    }

    /// Changes the injected faults for later requests.
    pub fn script(&self, change: impl FnOnce(&mut Script)) {
        change(&mut self.lock().script);
    }

    pub fn bootstrap(&self) -> Vec<String> {
        self.lock().nodes.values().map(|node| node.address.to_string()).collect()
    }

    /// Returns a client with short timeouts.
    pub fn client(&self) -> Client {
        self.client_within(Duration::from_secs(2))
    }

    pub fn client_within(&self, request_timeout: Duration) -> Client {
        Client::new(Settings {
            request_timeout,
            retry_for: Duration::from_secs(2),
            ..Settings::new(Bootstrap::Tcp(self.bootstrap()), "test")
        })
    }

    /// Creates an empty topic with a new id, replacing any topic of that name.
    pub fn create(&self, name: &str, partitions: usize) {
        self.lock().create(name, partitions);
    }

    /// Kills a node: its connections close and new ones fail. It remains the leader of its
    /// partitions until the test elects another.
    pub fn stop_node(&self, node: i32) {
        let stopped = self.lock().nodes.get_mut(&node).and_then(|node| node.task.take());
        drop(stopped);
    }

    /// Starts a node, or restarts it at its previous address.
    pub fn start_node(&self, node: i32) {
        let address = self.lock().nodes.get(&node).map(|node| node.address);
        let started = socket::listen(node, address, Arc::downgrade(&self.0));
        self.lock().nodes.insert(node, started);
    }

    /// `-1` leaves the partition without a leader.
    pub fn elect(&self, topic: &str, partition: usize, leader: i32) {
        let mut state = self.lock();
        let topic = state.topics.get_mut(topic).expect("the test made the topic");
        topic.partitions[partition].elect(leader);
    }

    /// Expires all producers, as `transactional.id.expiration.ms` and `producer.id.expiration.ms`
    /// do.
    pub fn forget_producers(&self) {
        let mut state = self.lock();
        state.coordinator.producers.clear();
        for topic in state.topics.values_mut() {
            topic.partitions.iter_mut().for_each(|log| log.producers.clear());
        }
    }

    /// Expires all committed offsets, as `offsets.retention.minutes` does.
    pub fn forget_positions(&self) {
        self.lock().coordinator.offsets.clear();
    }

    /// Deletes all records of a topic, as retention does.
    pub fn trim(&self, topic: &str) {
        let mut state = self.lock();
        let topic = state.topics.get_mut(topic).expect("the test made the topic");
        topic.partitions.iter_mut().for_each(Log::trim);
    }

    /// Deletes the records of all topics, as `retention.ms` does.
    pub fn forget_records(&self) {
        for topic in self.lock().topics.values_mut() {
            topic.partitions.iter_mut().for_each(Log::trim);
        }
    }

    /// Returns the committed records of a partition.
    pub fn records(&self, topic: &str, partition: usize) -> Vec<OwnedRecord> {
        let state = self.lock();
        state.topics.get(topic).map_or(Vec::new(), |topic| topic.partitions[partition].committed())
    }

    /// Returns the values of the committed records, as text.
    pub fn values(&self, topic: &str, partition: usize) -> Vec<String> {
        let text = |record: OwnedRecord| {
            String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned()
        };
        self.records(topic, partition).into_iter().map(text).collect()
    }

    /// A group's committed offset.
    pub fn position(&self, group: &str, topic: &str, partition: i32) -> Option<i64> {
        let key = (group.to_string(), topic.to_string(), partition);
        self.lock().coordinator.offsets.get(&key).map(|(offset, _)| *offset)
    }

    /// The number of requests received for an API.
    pub fn requests(&self, key: ApiKey) -> usize {
        self.lock().requests.get(&key).copied().unwrap_or(0)
    }

    /// The numbers of successful and failed logins.
    pub fn logins(&self) -> (usize, usize) {
        let state = self.lock();
        (state.logins, state.logins_rejected)
    }

    /// Bytes of record batches received, including rejected ones.
    pub fn batch_bytes(&self) -> usize {
        self.lock().batch_bytes
    }

    /// The number of requests that arrived on a throttled connection.
    pub fn unthrottled(&self) -> usize {
        self.lock().unthrottled
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl State {
    fn create(&mut self, name: &str, partitions: usize) -> TopicId {
        self.topics_created += 1;
        let id = TopicId([self.topics_created; 16]);
        let nodes: Vec<i32> = self.nodes.keys().copied().collect();
        let leaders = nodes.into_iter().cycle().take(partitions);
        let topic = Topic { id, partitions: leaders.map(Log::new).collect() };
        // Kafka forgets the offsets of a topic that is deleted.
        self.coordinator.offsets.retain(|(_, topic, _), _| topic != name);
        self.topics.insert(name.to_string(), topic);
        id
    }
}
