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
use super::login::{Sasl, await_provider, log_in};
use super::stream::{Stream, unreachable};
use super::throttle::throttle_time;
use super::tokens::Tokens;
use super::versions::Versions;
use crate::{LocalNode, MemoryConnection};
use weir_net::runtime;
use weir_net::runtime::Boxed;
use weir_net::runtime::tcp::Dialer;

/// The way to reach a broker.
#[derive(Clone)]
pub(super) enum Address {
    Local(Arc<dyn LocalNode>),
    /// Another gateway of the site, and the address of its Kafka listener.
    Peer(Arc<dyn LocalNode>, NodeId, String),
    /// `host:port`.
    Tcp(String),
}

/// The part of the client's settings that a connection needs.
#[derive(Clone, Debug)]
pub(super) struct ConnectionSettings {
    pub client_id: String,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
    pub tls: Option<Arc<ClientConfig>>,
    pub sasl: Option<Sasl>,
    pub tokens: Tokens,
    pub dialer: Dialer,
}

enum Transport {
    Memory(MemoryConnection),
    Tcp(Stream),
}

#[derive(Debug)]
pub(super) struct Connection {
    /// The broker's name in error messages.
    broker: String,
    client_id: String,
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
    request_timeout: Duration,
    sasl: Option<Sasl>,
    tokens: Tokens,
    dialer: Dialer,
    /// The time to reauthenticate. Write-locked during reauthentication.
    session: RwLock<Option<Instant>>,
    /// Whether any request but ApiVersions, which needs no login, has received a response.
    has_responded: AtomicBool,
    /// The reason why the connection closed, if it needs an operator's attention.
    rejection: Arc<OnceLock<Error>>,
    _task: smol::Task<()>,
}

/// A type-erased request, so that the sending code is compiled once instead of for forty types.
#[derive(Clone, Copy)]
pub(super) struct AnyRequest<'a> {
    pub key: ApiKey,
    /// See [`framed`].
    pub frame: &'a (dyn Fn(i16, i32, &str) -> Frame + Sync),
}

/// Returns a function that encodes a request, given the version, correlation id and client id.
pub(super) fn framed<R: Request + Sync>(request: &R) -> impl Fn(i16, i32, &str) -> Frame + Sync {
    |version, correlation_id, client| encode_request(request, version, correlation_id, Some(client))
}

/// A response that has not been decoded yet.
#[derive(Debug)]
pub(super) struct RawResponse {
    version: i16,
    bytes: Bytes,
}

impl Connection {
    /// Connects, negotiates API versions, and authenticates.
    pub fn open<'a>(
        address: &'a Address,
        settings: &'a ConnectionSettings,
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
    async fn dial(address: &str, settings: &ConnectionSettings) -> Result<Connection> {
        let (dialer, timeout) = (&settings.dialer, settings.connect_timeout);
        if let Some(sasl) = &settings.sasl {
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
        settings: &ConnectionSettings,
    ) -> Result<Connection> {
        let (sender, receiver) = async_channel::bounded(REQUESTS_IN_FLIGHT_MAX);
        let (stop, stopped) = async_channel::bounded::<()>(1);
        let stopped = async move {
            let _ = stopped.recv().await;
            Ok(())
        };
        let (broker, rejection) = (broker.to_string(), Arc::new(OnceLock::new()));
        let (sasl, task) = match transport {
            Transport::Memory(memory) => {
                (None, runtime::spawn(run_memory(memory, receiver, stopped)))
            }
            Transport::Tcp(stream) => {
                let run = run_tcp(broker.clone(), stream, receiver, stopped, rejection.clone());
                (settings.sasl.clone(), runtime::spawn(run))
            }
        };
        let mut connection = Connection {
            broker,
            client_id: settings.client_id.clone(),
            outgoing: sender,
            stop,
            versions: Versions::default(),
            correlation_id: AtomicI32::new(0),
            opened: runtime::now(),
            used_ms: AtomicU64::new(0),
            throttled_until_ms: AtomicU64::new(0),
            request_timeout: settings.request_timeout,
            sasl,
            tokens: settings.tokens.clone(),
            session: RwLock::new(None),
            dialer: settings.dialer.clone(),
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
        &self.dialer
    }

    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Sends a request and waits for its response.
    pub async fn request<R: Request + Sync>(&self, request: &R) -> Result<R::Response> {
        let frame = framed(request);
        let request = AnyRequest { key: R::API_KEY, frame: &frame };
        self.decoded::<R>(&self.exchange(request, false, Duration::ZERO).await?)
    }

    /// Sends a type-erased request. With `newest`, it uses the newest common version instead of the
    /// usual one. `held` is how long the broker may delay the response.
    pub async fn exchange(
        &self,
        request: AnyRequest<'_>,
        newest: bool,
        held: Duration,
    ) -> Result<RawResponse> {
        let version = match newest {
            true => self.versions.newest(request.key),
            false => self.versions.pick(request.key),
        };
        let version = self.require_version(request.key, version)?;
        self.exchange_in(version, request, held, Some(self.session().await?)).await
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
        let frame = framed(request);
        let request = AnyRequest { key: R::API_KEY, frame: &frame };
        self.decoded::<R>(&self.exchange_in(version, request, Duration::ZERO, None).await?)
    }

    /// Returns the time to reauthenticate.
    async fn log_in(&self) -> Result<Option<Instant>> {
        let Some(sasl) = &self.sasl else { return Ok(None) };
        let lifetime = log_in(sasl, &self.tokens, &self.broker, self).await?;
        Ok(lifetime.map(|lifetime| runtime::now() + lifetime.mul_f64(SESSION_USED)))
    }

    fn require_version(&self, key: ApiKey, version: Option<i16>) -> Result<i16> {
        version.ok_or_else(|| Error::new(ErrorKind::Unsupported, self.context(key)))
    }

    async fn exchange_in(
        &self,
        version: i16,
        request: AnyRequest<'_>,
        held: Duration,
        session: Option<RwLockReadGuard<'_, Option<Instant>>>,
    ) -> Result<RawResponse> {
        runtime::sleep_until(self.throttled_until()).await;
        self.touch();
        let AnyRequest { key, frame } = request;
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed);
        let frame = frame(version, correlation_id, &self.client_id);
        let (reply, received) = async_channel::bounded(1);
        let exchange = async {
            let outgoing = Outgoing { correlation_id, frame, reply };
            self.outgoing.send(outgoing).await.map_err(|_| self.lost(key))?;
            drop(session);
            received.recv().await.map_err(|_| self.lost(key))
        };
        let timeout = async {
            // The timeout restarts after throttling that another response has announced, and after
            // the last wait for the rate limit.
            let mut due = runtime::now() + self.request_timeout + held;
            while due > runtime::now() {
                runtime::sleep_until(due).await;
                let silent = self.throttled_until();
                let since = self.dialer.delayed_until().map_or(silent, |until| until.max(silent));
                due = since + self.request_timeout + held;
            }
            // A hung link looks like a slow one, so fail the other pending requests too.
            self.close();
            Err(Error::new(ErrorKind::TimedOut, self.context(key)))
        };
        let bytes = exchange.or(timeout).await?;
        self.touch();
        Ok(RawResponse { version, bytes })
    }

    pub fn decoded<R: Request>(&self, raw: &RawResponse) -> Result<R::Response> {
        let response = decode_response::<R>(&raw.bytes, raw.version);
        let (_, response) = response.map_err(|_| self.malformed(R::API_KEY))?;
        self.observe_response(R::API_KEY, &response);
        Ok(response)
    }

    fn malformed(&self, key: ApiKey) -> Error {
        self.close();
        Error::new(ErrorKind::Malformed, self.context(key))
    }

    fn observe_response(&self, key: ApiKey, response: &dyn Any) {
        if key != ApiKey::ApiVersions {
            self.has_responded.store(true, Ordering::Relaxed);
        }
        let silent = throttle_time(response);
        if !silent.is_zero() {
            let until = (runtime::elapsed(self.opened) + silent).as_millis() as u64 + 1;
            self.throttled_until_ms.fetch_max(until, Ordering::Relaxed);
        }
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
        let hint = match self.sasl.is_none() && !self.has_responded.load(Ordering::Relaxed) {
            true => " before the first answer; the broker may require a login",
            false => "",
        };
        let why = format!("{}: the connection was lost{hint}", self.context(key));
        Error::new(ErrorKind::Network, why)
    }
}

/// The fraction of a session after which the client reauthenticates, as in the Java client.
const SESSION_USED: f64 = 0.85;
