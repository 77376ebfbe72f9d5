//! The Kafka client that the bridge and the command line use, for the local node or any cluster.
//!
//! ```text
//! Client         brokers, metadata, leader routing, retries     request, produce, fetch, topics, …
//! Connection     one broker: pipelined requests, timeouts      TCP, or in memory to the local node
//! Transaction    a transactional producer on top of a client
//! Consumer       a member of a consumer group on top of a client
//! RecordCursor   the batches and records of one fetch          for readers that track offsets
//! Follower       a reader's lag, stalls and holds              for mirrors, sinks and others
//! StateTopic     a compacted topic that stores a component's state
//! Replica        this gateway's copy of a partition            for a gateway without its site
//! Standby        the choice of the gateway that runs a job
//! ```
//!
//! Every request has a timeout, after which its connection is closed. Buffers grow only as data
//! arrives, never to a size that the broker merely announces.

mod admin;
mod alone;
mod assignor;
mod aws;
mod aws_keys;
mod bucket;
#[cfg(test)]
mod budget_tests;
#[cfg(feature = "testing")]
pub mod centre;
pub mod commands;
pub mod compress;
mod connection;
mod consumer;
mod coverage;
mod cursor;
#[cfg(test)]
mod cursor_tests;
mod cut_clock;
mod epochs;
mod error;
mod fetch;
mod follower;
mod frames;
mod gate;
mod group;
mod handling;
pub mod headers;
mod intake;
mod local;
mod login;
#[cfg(test)]
mod login_tests;
mod metadata;
mod murmur;
mod narrow;
mod oauth;
mod open_batch;
mod produce;
mod proxy;
mod records;
mod replicas;
pub mod reserved;
mod routing;
mod scan;
mod secret;
mod selection;
#[cfg(feature = "testing")]
pub mod simulated;
mod standby;
mod state_topic;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
mod tokens;
mod transaction;
mod true_time;
mod versions;

pub use admin::NewTopic;
pub use alone::{AlarmLink, LocalResult, OpenCut};
pub use aws::{Aws, region_of};
pub use bucket::Bucket;
pub use consumer::{Consumer, ConsumerSettings, Polled, prepare_rejoin};
pub use coverage::{Coverage, CoverageLookup, PendingCoverage};
pub use cursor::{OutOfRange, RecordCursor};
pub use cut_clock::{Correction, Dating, UncheckedClock};
pub use epochs::EpochEnd;
pub use error::{Error, ErrorKind, RecordError, Result};
pub use fetch::{EARLIEST, FetchFrom, FetchLimits, Fetched, LATEST, OffsetAt, join_all};
pub use follower::{Bounds, Edge, Follower, FollowerKind, Place, STUCK_AFTER, Waiting, hold_from};
pub use frames::without_size;
pub use gate::{DownlinkGate, DownlinksStarting};
pub use group::{CommittedOffset, GroupTimeouts, Membership};
pub use handling::{Handling, RequestKind};
pub use local::{LOGGING_EPOCH, gateway_slot, site_epoch, slot_of_epoch};
pub use local::{LocalNode, MemoryConnection, Outlooks, SiteView};
pub use login::Sasl;
pub use metadata::{Cluster, Partition, Topic};
pub use murmur::{murmur2, partition_of_key};
pub use narrow::{Selection, Skips};
pub use oauth::{ClientAuth, OAuth};
pub use open_batch::{OpenBatch, RecordBatch, RecordRef, decode_records, open_section};
pub use produce::{Acks, ProduceTimes, Produced, ToPartition, patience};
pub use proxy::Proxy;
pub use records::{Batch, Batches, OwnedRecord, record_timestamp};
pub use replicas::{Replica, fetch_own, request_own};
pub use secret::Secret;
pub use selection::{MqttTopic, StartAt, TopicFilter, matches_pattern};
pub use standby::{Job, Notice, Role, Roster, Standby, Turn};
pub use state_topic::{Reach, StateTopic};
pub use stream::Stream;
pub use transaction::{PartitionError, Transaction, TransactionalId};
pub use true_time::TrueTime;
pub use weir_net::http::escaped;
pub use weir_net::runtime::meter::Meter;

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Request;

use connection::{AnyRequest, Connection, RequestOptions, typed};
use intake::Charging;
use metadata::MetadataCache;
use tokens::Tokens;
use weir_net::budget::Budget;
use weir_net::runtime::{self, Boxed};
use weir_net::tls::client::{ClientConfigCache, ClientTls};
use weir_net::{Backoff, SafeMode};

/// The initial contact with a cluster.
#[derive(Clone)]
pub enum Bootstrap {
    /// The node in this process, through which the other gateways of its site are reached.
    Local(Arc<dyn LocalNode>),
    /// `host:port` of some brokers.
    Tcp(Vec<String>),
}

impl Bootstrap {
    pub fn local_node(&self) -> Option<&dyn LocalNode> {
        match self {
            Bootstrap::Local(node) => Some(&**node),
            Bootstrap::Tcp(_) => None,
        }
    }
}

#[derive(Clone)]
pub struct Settings {
    pub bootstrap: Bootstrap,
    /// The name that brokers use for this client in logs and quotas.
    pub client_id: String,
    pub connect_timeout: Duration,
    /// The time allowed for a response, in addition to any wait that the request specifies.
    pub request_timeout: Duration,
    /// The time for which retriable errors are retried before they are returned.
    pub retry_for: Duration,
    /// A connection that has been idle for longer is reopened.
    pub idle_max: Duration,
    /// TLS for all brokers except the local node. `None` uses plain TCP.
    pub tls: Option<ClientTls>,
    /// The credentials for all brokers except the local node.
    pub sasl: Option<Sasl>,
    /// Keeps using the bootstrap address of a single-broker cluster instead of the advertised one,
    /// which may not resolve even on the broker's own machine.
    pub stays_with_lone_broker: bool,
    /// Sends the controller's requests to any broker, because Weir's gateways forward them.
    pub brokers_forward: bool,
    /// The maximum age of cached metadata. A broker's error can invalidate it earlier.
    pub metadata_age_max: Duration,
    /// Counts and paces all TCP connections, including those for OAuth tokens.
    pub meter: Option<Meter>,
    /// The HTTP proxy for the same connections.
    pub proxy: Option<Proxy>,
}

impl Settings {
    pub fn new(bootstrap: Bootstrap, client_id: &str) -> Settings {
        Settings {
            bootstrap,
            client_id: client_id.to_string(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            retry_for: Duration::from_secs(30),
            idle_max: Duration::from_secs(240),
            tls: None,
            sasl: None,
            stays_with_lone_broker: false,
            brokers_forward: false,
            metadata_age_max: Duration::from_secs(300),
            meter: None,
            proxy: None,
        }
    }
}

/// The destination of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broker<'a> {
    /// Any broker, preferably one that is already connected.
    Any,
    Controller,
    Node(i32),
    Leader(&'a str, i32),
    /// The coordinator of a consumer group.
    Group(&'a str),
    /// The coordinator of a transactional id.
    Transaction(&'a str),
}

/// A client of one cluster. Cheap to clone; clones share connections and metadata.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    charging: Charging,
    narrowing: Option<Arc<narrow::Narrowing>>,
}

struct Inner {
    settings: Arc<Settings>,
    trust: Option<ClientConfigCache>,
    tokens: Tokens,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    slots: SmallMap<String, Arc<Slot>>,
    /// The index of the next bootstrap address to try.
    bootstrap_next: usize,
    /// The number of times that cached metadata was found to be stale.
    invalidations: usize,
    metadata: MetadataCache,
    coordinators: HashMap<(CoordinatorKind, String), i32>,
}

/// A lazily opened connection. It is locked while connecting, so concurrent requests share it.
type Slot = smol::lock::Mutex<Option<Arc<Connection>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum CoordinatorKind {
    Group = 0,
    Transaction = 1,
}

/// The delays between the attempts of a request.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

impl Client {
    pub fn new(settings: Settings) -> Client {
        let trust = settings.tls.clone().map(ClientConfigCache::new);
        let (tokens, state) = (Tokens::default(), Mutex::default());
        Client {
            inner: Arc::new(Inner { settings: Arc::new(settings), trust, tokens, state }),
            charging: Charging::Off,
            narrowing: None,
        }
    }

    /// Returns a clone whose responses and decompressed batches count against [`Client::budget`].
    /// Its fetches wait for memory, so the caller must hold no records of an earlier fetch.
    pub fn budgeted(&self) -> Client {
        Client { charging: Charging::Waiting, ..self.clone() }
    }

    /// Like [`Client::budgeted`], for a caller that holds records: its fetches never wait.
    pub fn budgeted_without_waiting(&self) -> Client {
        Client { charging: Charging::Immediate, ..self.clone() }
    }

    /// The local node's memory budget. It is unlimited for a client of another process.
    pub fn budget(&self) -> Budget {
        self.settings().bootstrap.local_node().map_or_else(Budget::unlimited, LocalNode::budget)
    }

    /// The local node's safe mode. It is off for a client of another process.
    pub fn safe_mode(&self) -> SafeMode {
        self.settings().bootstrap.local_node().map_or_else(SafeMode::default, LocalNode::safe_mode)
    }

    /// The local node's true time. A client of another process gets one of its own.
    pub fn true_time(&self) -> TrueTime {
        self.settings().bootstrap.local_node().map_or_else(TrueTime::default, LocalNode::true_time)
    }

    /// Whether the local node's storage accepts no writes. False for a client of another process.
    pub fn is_read_only(&self) -> bool {
        self.settings().bootstrap.local_node().is_some_and(LocalNode::is_read_only)
    }

    /// The budget that this client's reads count against.
    fn read_budget(&self) -> Budget {
        if self.charging == Charging::Off { Budget::unlimited() } else { self.budget() }
    }

    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Sends a request once. The caller must check the error codes in the response.
    pub async fn request<R: Request + Sync>(
        &self,
        to: Broker<'_>,
        request: &R,
    ) -> Result<R::Response> {
        typed::<R>(self.exchange(to, request, RequestOptions::default()).await)
    }

    /// Like [`Client::request`], for a request that the broker may delay by up to `held`.
    pub async fn request_held<R: Request + Sync>(
        &self,
        to: Broker<'_>,
        request: &R,
        held: Duration,
    ) -> Result<R::Response> {
        typed::<R>(self.exchange(to, request, RequestOptions { held, ..Default::default() }).await)
    }

    fn exchange<'a>(
        &'a self,
        to: Broker<'a>,
        request: &'a dyn AnyRequest,
        options: RequestOptions<'a>,
    ) -> Boxed<'a, Result<Box<dyn Any>>> {
        Box::pin(async move {
            // After a network failure, another broker may have taken over the role.
            let connection = self.connection(to).await.inspect_err(|_| self.forget(to))?;
            connection.exchange(request, options).await.inspect_err(|error| {
                if !error.is_memory() {
                    self.forget(to);
                }
            })
        })
    }

    /// Opens a dedicated connection to another gateway, for a caller that writes its own frames.
    pub async fn frames(&self, node: NodeId) -> Result<MemoryConnection> {
        let kafka = self.node_address(node.0).await?;
        let Bootstrap::Local(local) = &self.inner.settings.bootstrap else {
            return Err(Error::new(ErrorKind::Unsupported, "forwarding to another site"));
        };
        Ok(local.connect_to(node, kafka))
    }

    /// Retries `attempt` after retriable errors, with exponential backoff, for up to `retry_for`.
    /// Refreshes the metadata for `to` if an error suggests that it is stale.
    pub async fn retry<T>(
        &self,
        to: Broker<'_>,
        attempt: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        // Each future may borrow from the closure, so it needs exclusive access to that.
        let attempt = &smol::lock::Mutex::new(attempt);
        Retries::new(self, to).run(|| async move { (*attempt.lock().await)().await }).await
    }

    /// Sends a request and passes its response to `read`. Retries as [`Client::retry`] does.
    fn retry_request<'a, R: Request + Send + Sync + 'a, T: Send>(
        &'a self,
        to: Broker<'a>,
        request: R,
        read: impl Fn(R::Response) -> Result<T> + Send + Sync + 'a,
    ) -> Boxed<'a, Result<T>> {
        self.retry_request_with(to, request, RequestOptions::default(), read)
    }

    fn retry_request_with<'a, R: Request + Send + Sync + 'a, T: Send>(
        &'a self,
        to: Broker<'a>,
        request: R,
        options: RequestOptions<'a>,
        read: impl Fn(R::Response) -> Result<T> + Send + Sync + 'a,
    ) -> Boxed<'a, Result<T>> {
        Box::pin(async move {
            let (request, read) = (&request, &read);
            let attempt =
                move || async move { read(typed::<R>(self.exchange(to, request, options).await)?) };
            Retries::new(self, to).run(attempt).await
        })
    }

    /// Discards the cached metadata for a destination.
    pub fn forget(&self, to: Broker<'_>) {
        let mut state = self.state();
        state.invalidations = state.invalidations.wrapping_add(1);
        match to {
            Broker::Any | Broker::Node(_) | Broker::Controller => state.metadata.expire(),
            Broker::Leader(topic, _) => state.metadata.forget_topic(topic),
            Broker::Group(group) => {
                state.coordinators.remove(&(CoordinatorKind::Group, group.to_string()));
            }
            Broker::Transaction(id) => {
                state.coordinators.remove(&(CoordinatorKind::Transaction, id.to_string()));
            }
        }
    }

    /// The time until no broker throttles this client any more.
    pub fn throttled_for(&self) -> Duration {
        let slots: Vec<Arc<Slot>> = self.state().slots.values().cloned().collect();
        let open = slots.iter().filter_map(|slot| slot.try_lock()?.clone());
        let until = open.map(|connection| connection.throttled_until());
        until.max().map_or(Duration::ZERO, |until| until.saturating_duration_since(runtime::now()))
    }

    /// Closes all connections. The next request opens new ones.
    pub fn disconnect(&self) {
        self.state().slots.clear();
    }

    /// Closes all connections and discards all metadata. Keeps OAuth tokens and TLS sessions.
    pub fn reset(&self) {
        *self.state() = State::default();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        runtime::lock(&self.inner.state)
    }
}

/// The progress of an operation that is retried.
struct Retries<'a> {
    client: &'a Client,
    to: Broker<'a>,
    request_kind: Option<RequestKind>,
    start: Instant,
    backoff: Backoff,
}

impl<'a> Retries<'a> {
    fn new(client: &'a Client, to: Broker<'a>) -> Retries<'a> {
        let (request_kind, start) = (to.request_kind(), runtime::now());
        Retries { client, to, request_kind, start, backoff: RETRY_BACKOFF }
    }

    /// Does not take an async closure, because its futures cannot be required to be `Send`.
    async fn run<T, F>(mut self, mut attempt: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Waits before the next attempt, or returns the error if it must not be retried.
    fn pause(&mut self, error: Error) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let (handling, delay) = (error.handling(self.request_kind), self.backoff.next_delay());
            let retry_for = self.client.settings().retry_for;
            if !handling.repeats() || runtime::elapsed(self.start) + delay > retry_for {
                return Err(error);
            }
            log::debug!("retrying: {error}");
            if handling == Handling::Refresh {
                self.client.forget(self.to);
            }
            runtime::sleep(delay).await;
            Ok(())
        })
    }
}
