//! Sends requests to the centre's registry, and tells its answers from failures of the link.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Settings;
use super::freshness::Freshness;
use crate::format::{SCHEMA_BYTES_MAX, tree_bytes};
use crate::lock;
use crate::meter::Meter;
use crate::rest::Response;
use weir_net::budget::Budget;
use weir_net::http::{self, Client, ErrorKind, Limits, Method, header};
use weir_net::runtime::{self, tcp::Dialer};

const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The largest schema, with room for JSON escapes and metadata.
const BODY_BYTES_MAX: usize = 3 * SCHEMA_BYTES_MAX;
/// A larger response is requested again once its memory is reserved.
const SMALL_BODY_BYTES: usize = 128 << 10;
/// The pause between two probes of a registry that is unavailable grows within these limits.
const PROBE_PAUSE_MIN: Duration = Duration::from_secs(2);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Ends the message for a response that no endpoint of a registry has made.
const NO_ENDPOINT: &str = "is schemas.upstream the registry's base URL?";
/// The pause after a failure that needs an operator, such as a rejected password.
const REJECTED_PAUSE: Duration = Duration::from_secs(5);
/// A transient failure that takes less time causes no pause.
const QUICK: Duration = Duration::from_secs(2);
/// Limits on the responses that [`Link::get_cached`] remembers.
const CACHED_MAX: usize = 128;
const CACHED_BYTES_MAX: usize = 4 << 10;
const CACHED_AGE_MAX: Duration = Duration::from_secs(60);

pub(super) const FORWARDING_FAILED: u32 = 50003;

/// The body of a successful response, or the error to give to the client.
pub(super) type Reply = Result<Bytes, Response>;

#[derive(Debug)]
pub(super) struct Link {
    client: Client,
    settings: Settings,
    budget: Budget,
    /// The latest failure, until a request succeeds.
    outage: Mutex<Option<Outage>>,
    /// The time and the outcome of the latest request that shows whether the registry works.
    health: Mutex<Option<(Instant, Result<(), String>)>>,
    cached: Mutex<HashMap<String, Freshness<Reply>>>,
}

#[derive(Debug)]
struct Outage {
    failure: Failure,
    /// Requests fail without being sent until then.
    retry_at: Instant,
}

#[derive(Debug)]
struct Failure {
    reason: String,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Silent,
    Transient,
    Rejected,
}

#[derive(Deserialize)]
struct ErrorBody {
    error_code: u32,
    message: Option<String>,
}

impl Link {
    pub fn new(settings: &Settings, budget: Budget) -> Link {
        Link {
            client: Client::new(settings.url.clone(), settings.tls.clone()),
            settings: settings.clone(),
            budget,
            outage: Mutex::default(),
            health: Mutex::default(),
            cached: Mutex::default(),
        }
    }

    /// Whether the latest request timed out.
    pub fn is_silent(&self) -> bool {
        lock(&self.outage).as_ref().is_some_and(|outage| outage.failure.cause == Cause::Silent)
    }

    /// Whether the registry works, or else why not. `None` until the first request has ended.
    pub fn health(&self) -> Option<Result<(), String>> {
        lock(&self.health).clone().map(|(_, health)| health)
    }

    /// Keeps [`Link::health`] current while no other request does. Never returns.
    pub async fn probe(&self) {
        let mut worked_at = Instant::now();
        loop {
            runtime::sleep(PROBE_PAUSE_MIN).await;
            let mut pause = self.settings.refresh;
            match self.health() {
                Some(Ok(())) => worked_at = Instant::now(),
                _ => pause = pause.min(worked_at.elapsed() / 8).min(PROBE_PAUSE_MAX),
            }
            if lock(&self.health).as_ref().is_none_or(|(at, _)| at.elapsed() >= pause)
                && let Err(error) = self.get("config").await
                && is_unsupported(&error)
            {
                self.note_health(Err(format!("it does not respond as a registry; {NO_ENDPOINT}")));
            }
        }
    }

    fn note_health(&self, health: Result<(), String>) {
        *lock(&self.health) = Some((Instant::now(), health));
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.send(Method::GET, path, None).await
    }

    /// Like [`Link::get`], but a client that keeps asking for something that the gateway does not
    /// store, such as an id that does not exist, causes less and less traffic.
    pub async fn get_cached(&self, path: &str) -> Reply {
        if let Some(cached) = lock(&self.cached).get(path)
            && cached.is_fresh(CACHED_AGE_MAX)
        {
            return cached.value().clone();
        }
        let reply = self.get(path).await;
        let bytes = path.len() + reply.as_ref().map_or_else(|error| error.body.len(), Bytes::len);
        let mut cached = lock(&self.cached);
        let before = cached.remove(path);
        if bytes <= CACHED_BYTES_MAX && !reply.as_ref().is_err_and(is_failure) {
            if cached.len() == CACHED_MAX {
                cached.clear();
            }
            cached.insert(path.into(), Freshness::after(before, reply.clone()));
        }
        reply
    }

    pub async fn send(&self, method: Method, path: &str, body: Option<String>) -> Reply {
        let started = Instant::now();
        if let Some(outage) = lock(&self.outage).as_mut() {
            if started < outage.retry_at {
                return Err(unavailable(&outage.failure.reason));
            }
            if outage.failure.cause == Cause::Silent {
                // Only this request waits for a link that is probably still silent.
                outage.retry_at = started + self.settings.timeout;
            }
        }
        let server = self.settings.url.server();
        let failure = match self.exchange(method, path, body).await {
            Ok(reply) => {
                if lock(&self.outage).take().is_some() {
                    log::info!("schemas: the central registry {server} is available again");
                }
                if !reply.as_ref().is_err_and(is_unsupported) {
                    self.note_health(Ok(()));
                }
                return reply;
            }
            Err(failure) => failure,
        };
        self.note_health(Err(failure.reason.clone()));
        let mut outage = lock(&self.outage);
        if outage.as_ref().is_none_or(|outage| outage.failure.cause != failure.cause) {
            log::warn!(
                "schemas: the central registry {server} is unavailable: {}. Only the schemas that \
                 this site has already seen are served",
                failure.reason
            );
        }
        // A failure that was quick costs little to repeat. It may also concern only one subject,
        // and even a short pause would then fail the next one's request every time.
        let pause = match (failure.cause, started.elapsed()) {
            (Cause::Rejected, _) => REJECTED_PAUSE,
            (Cause::Transient, elapsed) if elapsed < QUICK => Duration::ZERO,
            (_, elapsed) => elapsed,
        };
        let response = unavailable(&failure.reason);
        *outage = Some(Outage { failure, retry_at: Instant::now() + pause });
        Err(response)
    }

    /// All requests may be repeated. The caller must parse the body without waiting in between.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<String>,
    ) -> Result<Reply, Failure> {
        let meter = Meter::of(&self.budget);
        let mut reply = self.attempt((&method, path, &body), SMALL_BODY_BYTES).await?;
        if reply.is_none() {
            if let Err(excess) = meter.fit(BODY_BYTES_MAX) {
                return Ok(Err(excess.into()));
            }
            reply = self.attempt((&method, path, &body), BODY_BYTES_MAX).await?;
        }
        let too_large =
            || Err(unusable(&format!("it exceeds the limit of {BODY_BYTES_MAX} bytes")));
        Ok(reply.unwrap_or_else(too_large).and_then(|body| {
            let parsed_bytes = tree_bytes(&body, 192, 1_400).saturating_add(3 * body.len());
            drop(meter);
            Meter::of(&self.budget).fit(parsed_bytes)?;
            Ok(body)
        }))
    }

    /// Returns `None` if the response is longer than `body_bytes_max`.
    async fn attempt(
        &self,
        (method, path, body): (&Method, &str, &Option<String>),
        body_bytes_max: usize,
    ) -> Result<Option<Reply>, Failure> {
        let rejected = |reason: String| Failure { reason, cause: Cause::Rejected };
        let Settings { login, proxy, timeout, .. } = &self.settings;
        let mut request =
            http::Request::new(method.clone(), path).header(header::ACCEPT, CONTENT_TYPE);
        if let Some(body) = body {
            request = request.body(CONTENT_TYPE, body.clone());
        }
        if let Some((user, password)) = login {
            let password = password.read();
            let password = password.map_err(|why| format!("upstream_password_file {why}"));
            request = request.basic_auth(user, &password.map_err(rejected)?);
        }
        let tunnel = proxy.as_ref().map(|proxy| proxy.tunnel()).transpose();
        let dialer = Dialer::new(None, tunnel.map_err(|error| rejected(error.to_string()))?);
        let limits = Limits { timeout: *timeout, read_timeout: *timeout, body_bytes_max };
        let error = match self.client.send_with(&dialer, request, limits).await {
            Ok(response) => {
                return classify(response.status.as_u16(), response.body.into()).map(Some);
            }
            Err(error) => error,
        };
        let cause = match error.kind() {
            // These concern one request, and must not hold up others.
            ErrorKind::TooLarge => return Ok(None),
            ErrorKind::Invalid => return Ok(Some(Err(unusable(&error)))),
            ErrorKind::TimedOut => Cause::Silent,
            _ if error.is_transient() => Cause::Transient,
            _ => Cause::Rejected,
        };
        Err(Failure { reason: error.to_string(), cause })
    }
}

fn unavailable(reason: &str) -> Response {
    let message =
        format!("This request needs the central registry, which is unavailable: {reason}");
    Response::error(FORWARDING_FAILED, message)
}

/// Passes on only errors that a registry made. A 404 from a reverse proxy must not look like a
/// deleted subject, and a 401 must not tell a client that its own password is wrong.
fn classify(status: u16, body: Bytes) -> Result<Reply, Failure> {
    let response = Response { status, body };
    let (reason, cause) = match (status, error_code(&response)) {
        (200..300, _) => return Ok(Ok(response.body)),
        (401, _) => {
            let advice = "check upstream_username and upstream_password_file";
            (format!("it rejects the gateway's login ({advice})"), Cause::Rejected)
        }
        (408 | 429 | 500.., _) => (format!("it responds with status {status}"), Cause::Transient),
        (400.., Some(code)) if code != 404 => return Ok(Err(response)),
        _ => {
            let problem = format!("status {status}; {NO_ENDPOINT}");
            return Ok(Err(unusable(&problem)));
        }
    };
    Err(Failure { reason, cause })
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Response> {
    serde_json::from_slice(body).map_err(|error| unusable(&error))
}

pub(super) fn unusable(problem: &dyn std::fmt::Display) -> Response {
    let problem = problem.to_string();
    let message = format!("The central registry's response is unusable: {problem:.300}");
    Response::error(FORWARDING_FAILED, message)
}

pub(crate) fn error_code(response: &Response) -> Option<u32> {
    serde_json::from_slice::<ErrorBody>(&response.body).ok().map(|body| body.error_code)
}

pub(crate) fn message(response: &Response) -> String {
    let body = serde_json::from_slice::<ErrorBody>(&response.body).ok();
    body.and_then(|body| body.message).unwrap_or_else(|| format!("status {}", response.status))
}

/// Whether the centre gave no answer, as opposed to a negative one.
pub(super) fn is_failure(response: &Response) -> bool {
    response.status >= 500
}

/// Whether the centre, or a proxy in front of it, does not serve the endpoint.
pub(super) fn is_unsupported(response: &Response) -> bool {
    response.status == 405 || message(response).ends_with(NO_ENDPOINT)
}
