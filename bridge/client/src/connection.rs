//! A connection to one broker, over TCP or in memory, with requests pipelined by correlation id.
//!
//! A dedicated task reads and writes. When either direction fails or a request times out, the task
//! ends and all pending requests fail, so a hung link is abandoned as a whole.
//!
//! If the broker requires SASL, the connection authenticates first, and again before the session
//! expires. No other request is sent meanwhile, because Kafka would treat it as part of the
//! exchange.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_channel::Sender;
use bytes::Bytes;
use futures_lite::FutureExt;
use rustls::ClientConfig;
use smol::lock::{RwLock, RwLockReadGuard};
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::REQUESTS_IN_FLIGHT_MAX;
use weir_protocol::types::NodeId;
use weir_protocol::wire::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use weir_protocol::wire::{ApiKey, Frame, Request, decode_response, encode_request};

use super::error::{Error, ErrorKind, Result};
use super::frames::{Outgoing, run_memory, run_tcp};
use super::intake::Intake;
use super::login::{Sasl, await_provider, log_in};
use super::stream::{Stream, unreachable};
use super::throttle::throttle_time;
use super::tokens::Tokens;
use super::versions::Versions;
use crate::{LocalNode, MemoryConnection, Settings};
use weir_net::runtime::tcp::Dialer;
use weir_net::runtime::{self, Boxed};

/// The way to reach a broker.
pub(super) enum Address {
    Local(Arc<dyn LocalNode>),
    /// Another gateway of the site, and the address of its Kafka listener.
    Peer(Arc<dyn LocalNode>, NodeId, String),
    /// `host:port`.
    Tcp(String),
}

/// The client's settings, and the parts of them that are resolved for one connection.
pub(super) struct ConnectionSettings {
    pub client: Arc<Settings>,
    pub tls: Option<Arc<ClientConfig>>,
    pub tokens: Tokens,
    pub dialer: Dialer,
}

enum Transport {
    Memory(MemoryConnection),
    Tcp(Stream),
}

pub(super) struct Connection {
    /// The broker's name in error messages.
    broker: String,
    settings: Arc<ConnectionSettings>,
    outgoing: Sender<Outgoing>,
    /// Closing this channel ends the task, even during a blocked write. Nothing is sent on it.
    stop: Sender<()>,
    versions: Versions,
    correlation_id: AtomicI32,
    opened: Instant,
    /// Milliseconds after `opened` at which the last request was made.
    used_ms: AtomicU64,
    /// Milliseconds after `opened` until which the broker throttles this connection.
    throttled_until_ms: AtomicU64,
    /// In-memory connections need no login.
    is_tcp: bool,
    /// The time to reauthenticate. Write-locked during reauthentication.
    session: RwLock<Option<Instant>>,
    /// Whether any request but ApiVersions, which needs no login, has received a response.
    has_responded: AtomicBool,
    /// The reason why the connection closed, if it needs an operator's attention.
    rejection: Arc<OnceLock<Error>>,
    _task: smol::Task<()>,
}

/// A type-erased request, so that the sending code is compiled once instead of for forty types.
pub(super) trait AnyRequest: Sync {
    fn key(&self) -> ApiKey;
    fn frame(&self, version: i16, correlation_id: i32, client_id: &str) -> Frame;
    /// Returns `None` if the response is malformed.
    fn response(&self, bytes: &Bytes, version: i16) -> Option<Box<dyn Any>>;
}

impl<R: Request + Sync> AnyRequest for R {
    fn key(&self) -> ApiKey {
        R::API_KEY
    }

    fn frame(&self, version: i16, correlation_id: i32, client_id: &str) -> Frame {
        encode_request(self, version, correlation_id, Some(client_id))
    }

    fn response(&self, bytes: &Bytes, version: i16) -> Option<Box<dyn Any>> {
        Some(Box::new(decode_response::<R>(bytes, version).ok()?.1))
    }
}

/// Restores the type of the response to an [`AnyRequest`].
pub(super) fn typed<R: Request>(response: Result<Box<dyn Any>>) -> Result<R::Response> {
    response.map(|response| *response.downcast().expect("a request decodes its own response"))
}

#[derive(Clone, Copy, Default)]
pub(super) struct RequestOptions<'a> {
    /// Whether to use the newest version that both sides support, instead of the usual one.
    pub newest: bool,
    /// The time for which the broker may delay the response.
    pub held: Duration,
    pub omits_client_id: bool,
    /// The memory for the response, if it counts against the budget.
    pub intake: Option<&'a Arc<Intake>>,
}

impl Connection {
    /// Connects, negotiates API versions, and authenticates. A broker closes the connection after a
    /// wrong password, so the other of two is tried on a new one.
    pub async fn open(address: &Address, settings: &Arc<ConnectionSettings>) -> Result<Connection> {
        let password = settings.client.sasl.as_ref().and_then(Sasl::password);
        let tried = password.and_then(|it| Some((it, it.uses_next()?)));
        match (Connection::open_once(address, settings).await, tried) {
            (Err(error), Some((password, was_next))) if error.kind == ErrorKind::Login => {
                password.set_uses_next(!was_next);
            }
            (opened, _) => return opened,
        }
        Connection::open_once(address, settings).await
    }

    fn open_once<'a>(
        address: &'a Address,
        settings: &'a Arc<ConnectionSettings>,
    ) -> Boxed<'a, Result<Connection>> {
        Box::pin(async move {
            let mut connection = match address {
                Address::Local(node) => {
                    let transport = Transport::Memory(node.connect());
                    let connection =
                        Connection::start("the local node", transport, settings).await?;
                    // The local node requires no login.
                    connection.has_responded.store(true, Ordering::Relaxed);
                    connection
                }
                Address::Peer(local, node, kafka) => {
                    let transport = Transport::Memory(local.connect_to(*node, kafka.clone()));
                    Connection::start(kafka, transport, settings).await?
                }
                Address::Tcp(address) => Connection::dial(address, settings).await?,
            };
            let session = connection.log_in().await?;
            connection.session = RwLock::new(session);
            Ok(connection)
        })
    }

    /// Tries the addresses of a name until one responds to ApiVersions.
    async fn dial(address: &str, settings: &Arc<ConnectionSettings>) -> Result<Connection> {
        #[cfg(feature = "testing")]
        if let Some(memory) = crate::simulated::connect(address) {
            return Connection::start(address, Transport::Memory(memory?), settings).await;
        }
        let dialer = &settings.dialer;
        let timeout = settings.client.connect_timeout;
        if let Some(sasl) = &settings.client.sasl {
            await_provider(sasl, &settings.tokens, dialer).await?;
        }
        let handshake = |socket| async move {
            let stream = Stream::secure(socket, address, settings.tls.clone(), dialer, timeout);
            Connection::start(address, Transport::Tcp(stream.await?), settings).await
        };
        dialer.connect(address, timeout, |error| unreachable(address, error), handshake).await
    }

    async fn start(
        broker: &str,
        transport: Transport,
        settings: &Arc<ConnectionSettings>,
    ) -> Result<Connection> {
        let (sender, receiver) = async_channel::bounded(REQUESTS_IN_FLIGHT_MAX);
        let (stop, stopped) = async_channel::bounded::<()>(1);
        let stopped = async move {
            let _ = stopped.recv().await;
            Ok(())
        };
        let (broker, rejection) = (broker.to_string(), Arc::new(OnceLock::new()));
        let is_tcp = matches!(transport, Transport::Tcp(_));
        let task = match transport {
            Transport::Memory(memory) => {
                runtime::spawn_nearby(run_memory(memory, receiver, stopped))
            }
            Transport::Tcp(tcp) => {
                runtime::spawn(run_tcp(broker.clone(), tcp, receiver, stopped, rejection.clone()))
            }
        };
        let mut connection = Connection {
            broker,
            settings: settings.clone(),
            outgoing: sender,
            stop,
            versions: Versions::default(),
            correlation_id: AtomicI32::new(0),
            opened: runtime::now(),
            used_ms: AtomicU64::new(0),
            throttled_until_ms: AtomicU64::new(0),
            is_tcp,
            session: RwLock::new(None),
            has_responded: AtomicBool::new(false),
            rejection,
            _task: task,
        };
        connection.versions = connection.negotiate().await?;
        Ok(connection)
    }

    /// Whether the connection is open and was used recently. Routers silently drop idle
    /// connections, and reconnecting is cheaper than a timeout.
    pub fn is_usable(&self, idle_max: Duration) -> bool {
        let used = self.opened + Duration::from_millis(self.used_ms.load(Ordering::Relaxed));
        let idle = runtime::elapsed(used.max(self.throttled_until()));
        !self.outgoing.is_closed() && idle < idle_max
    }

    pub fn dialer(&self) -> &Dialer {
        &self.settings.dialer
    }

    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Sends a request and waits for its response.
    pub async fn request<R: Request + Sync>(&self, request: &R) -> Result<R::Response> {
        typed::<R>(self.exchange(request, RequestOptions::default()).await)
    }

    pub async fn exchange(
        &self,
        request: &dyn AnyRequest,
        options: RequestOptions<'_>,
    ) -> Result<Box<dyn Any>> {
        let version = match options.newest {
            true => self.versions.newest(request.key()),
            false => self.versions.pick(request.key()),
        };
        let version = self.require_version(request.key(), version)?;
        self.exchange_in(version, request, options, Some(self.session().await?)).await
    }

    /// Waits until requests may be sent, and reauthenticates if that is due. The guard blocks
    /// reauthentication, so the caller holds it only until its request is queued.
    async fn session(&self) -> Result<RwLockReadGuard<'_, Option<Instant>>> {
        loop {
            let session = self.session.read().await;
            if session.is_none_or(|due| runtime::now() < due) {
                return Ok(session);
            }
            drop(session);
            let mut session = self.session.write().await;
            if session.is_some_and(|due| runtime::now() >= due) {
                log::debug!("logging in to {} again", self.broker);
                *session = self.log_in().await.inspect_err(|_| self.close())?;
            }
        }
    }

    /// Sends a request that is part of the authentication exchange.
    pub async fn login_request<R: Request + Sync>(&self, request: &R) -> Result<R::Response> {
        let version = self.require_version(R::API_KEY, self.versions.newest(R::API_KEY))?;
        self.request_in_version(version, request).await
    }

    async fn request_in_version<R: Request + Sync>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response> {
        typed::<R>(self.exchange_in(version, request, RequestOptions::default(), None).await)
    }

    /// Returns the time to reauthenticate.
    async fn log_in(&self) -> Result<Option<Instant>> {
        let Some(sasl) = self.sasl() else { return Ok(None) };
        // Boxed, because a login would add kilobytes to the future of every request.
        let lifetime = Box::pin(log_in(sasl, &self.settings.tokens, &self.broker, self)).await?;
        Ok(lifetime.map(|lifetime| runtime::now() + lifetime.mul_f64(SESSION_USED)))
    }

    fn sasl(&self) -> Option<&Sasl> {
        self.settings.client.sasl.as_ref().filter(|_| self.is_tcp)
    }

    fn require_version(&self, key: ApiKey, version: Option<i16>) -> Result<i16> {
        version.ok_or_else(|| Error::new(ErrorKind::Unsupported, self.context(key)))
    }

    async fn exchange_in(
        &self,
        version: i16,
        request: &dyn AnyRequest,
        options: RequestOptions<'_>,
        session: Option<RwLockReadGuard<'_, Option<Instant>>>,
    ) -> Result<Box<dyn Any>> {
        runtime::sleep_until(self.throttled_until()).await;
        self.touch();
        let (key, time_max) = (request.key(), self.settings.client.request_timeout + options.held);
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed);
        let client_id = if options.omits_client_id { "" } else { &self.settings.client.client_id };
        let frame = request.frame(version, correlation_id, client_id);
        let (reply, received) = async_channel::bounded(1);
        let exchange = async {
            let outgoing =
                Outgoing { correlation_id, frame, reply, intake: options.intake.cloned() };
            self.outgoing.send(outgoing).await.map_err(|_| self.lost(key))?;
            drop(session);
            received.recv().await.map_err(|_| self.lost(key))
        };
        let timeout = async {
            // The timeout restarts after throttling that another response has announced, and after
            // the last wait for the rate limit.
            let mut due = runtime::now() + time_max;
            while due > runtime::now() {
                runtime::sleep_until(due).await;
                let silent = self.throttled_until();
                let since = self.dialer().delayed_until().map_or(silent, |until| until.max(silent));
                due = since + time_max;
            }
            // A hung link looks like a slow one, so fail the other pending requests too.
            self.close();
            Err(Error::new(ErrorKind::TimedOut, self.context(key)))
        };
        let bytes = exchange.or(timeout).await?;
        self.touch();
        let bytes = bytes?;
        let Some(response) = request.response(&bytes, version) else {
            self.close();
            return Err(Error::malformed(self.context(key)));
        };
        if key != ApiKey::ApiVersions {
            self.has_responded.store(true, Ordering::Relaxed);
        }
        let silent = throttle_time(&*response);
        if !silent.is_zero() {
            let until = (runtime::elapsed(self.opened) + silent).as_millis() as u64 + 1;
            self.throttled_until_ms.fetch_max(until, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Sends ApiVersions v3, which names the client software, and falls back to v0.
    async fn negotiate(&self) -> Result<Versions> {
        let request = ApiVersionsRequest {
            client_software_name: "weir".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
        };
        let mut response: ApiVersionsResponse = self.request_in_version(3, &request).await?;
        if response.error_code == ErrorCode::UNSUPPORTED_VERSION {
            response = self.request_in_version(0, &request).await?;
        }
        Error::check(response.error_code, || self.context(ApiKey::ApiVersions))?;
        Ok(Versions::new(&response))
    }

    fn close(&self) {
        self.outgoing.close();
        self.stop.close();
    }

    /// The time at which the broker stops throttling this connection.
    pub fn throttled_until(&self) -> Instant {
        self.opened + Duration::from_millis(self.throttled_until_ms.load(Ordering::Relaxed))
    }

    fn touch(&self) {
        self.used_ms.store(runtime::elapsed(self.opened).as_millis() as u64, Ordering::Relaxed);
    }

    fn context(&self, key: ApiKey) -> String {
        format!("{} to {}", key.name(), self.broker)
    }

    fn lost(&self, key: ApiKey) -> Error {
        if let Some(rejection) = self.rejection.get() {
            return rejection.clone();
        }
        let is_anonymous = self.is_tcp && self.sasl().is_none();
        let hint = match is_anonymous && !self.has_responded.load(Ordering::Relaxed) {
            true => " before the first answer; the broker may require a login",
            false => "",
        };
        let why = format!("{}: the connection was lost{hint}", self.context(key));
        Error::new(ErrorKind::Network, why)
    }
}

/// The fraction of a session after which the client reauthenticates, as in the Java client.
const SESSION_USED: f64 = 0.85;
