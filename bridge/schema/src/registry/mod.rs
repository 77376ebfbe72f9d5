//! The handle through which the listener, the console and MQTT rules use the registry.
//!
//! Requests are decided against a snapshot of the state, and no lock is held meanwhile. Schemas are
//! parsed on the registry's own thread, so that no other thread stalls: a caller passes slow
//! requests to [`Registry::aside`].
//!
//! In safe mode every request fails. MQTT rules keep their schemas, because readings come first.

mod cache;
mod capacity;
mod thread;
mod tracked;
mod users;

use std::fmt;
use std::sync::{Arc, Mutex};

use async_channel::Sender;
use bytes::Bytes;
use weir_protocol::limit_reached;

use super::format::{Invalid, Schema, SchemaType};
use super::meter::{Excess, Meter};
use super::rest::{self, Decision, Request, Response, Rights};
use super::state::{Record, Reference, State};
use super::store::{Decide, Snapshot, Store, Unavailable};
use super::upstream::{self, Relay, Upstream};
use cache::Cache;
pub use capacity::Status;
use tracked::Tracked;
pub use tracked::{Latest, Version};
use weir_client::LocalNode;
use weir_net::SafeMode;
use weir_net::budget::{Budget, Pool, Reservation, WAIT_MAX};
use weir_net::http::Method;
use weir_net::runtime::{self, LocalBoxed};

/// The stack of a thread that parses schemas or SQL. The deepest input needs less than 2 MiB in an
/// unoptimised build. `RLIMIT_DATA` counts untouched pages too, so it is no larger.
pub const STACK_BYTES: usize = 3 << 20;

/// Returns the records that change the state.
pub(super) type Change<'a> = dyn Fn(&State, &Meter) -> Result<Vec<Record>, Response> + 'a;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The lowest id that this registry assigns.
    pub first_id: u32,
    /// The central registry, which assigns all ids if there is one.
    pub upstream: Option<upstream::Settings>,
}

/// A running registry. Clones share it.
#[derive(Clone)]
pub struct Registry(Arc<Shared>);

struct Shared {
    store: Store,
    cache: Cache,
    tracked: Tracked,
    /// The subjects of the current MQTT rules.
    rule_subjects: Mutex<Vec<String>>,
    upstream: Option<Upstream>,
    budget: Budget,
    bytes_max: usize,
    safe_mode: SafeMode,
    jobs: Sender<thread::Job>,
}

/// The latest version of a subject, without its text.
pub struct Listed<'a> {
    pub subject: &'a str,
    pub version: u32,
    pub id: u32,
    pub kind: SchemaType,
    pub references: &'a [Reference],
}

/// The reason why an id yields no schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    NotFound,
    Invalid(Invalid),
    Unavailable(Unavailable),
}

/// The permissions of the gateway itself.
#[derive(Clone, Copy, Debug)]
pub struct Unrestricted;

impl Registry {
    /// Starts following the topic, until the process ends. `log_bytes` is the size of the log.
    pub fn start(
        settings: &Settings,
        node: Arc<dyn LocalNode>,
        log_bytes: u64,
    ) -> Result<Registry, String> {
        weir_client::reserved::reserve_schemas();
        let (budget, safe_mode) = (node.budget(), node.safe_mode());
        let bytes_max = capacity::bytes_max(&budget, log_bytes);
        let (jobs, queued) = async_channel::unbounded();
        let registry = Registry(Arc::new(Shared {
            store: Store::new(node, settings.first_id, bytes_max),
            cache: Cache::default(),
            rule_subjects: Mutex::default(),
            tracked: Tracked::new(budget.clone(), settings.upstream.is_some()),
            upstream: settings.upstream.as_ref().map(|it| Upstream::new(it, budget.clone())),
            budget,
            bytes_max,
            safe_mode,
            jobs,
        }));
        let own = registry.clone();
        let thread = std::thread::Builder::new().name("weir-schemas".into());
        let thread = thread.stack_size(STACK_BYTES).spawn(move || own.run(&queued));
        thread.map_err(|error| format!("cannot start a thread for the registry: {error}"))?;
        Ok(registry)
    }

    /// Handles a request of the REST API. A change is replicated before this returns. The memory of
    /// the response is no longer reserved.
    pub fn handle<'a>(
        &'a self,
        request: Request,
        rights: &'a dyn Rights,
    ) -> LocalBoxed<'a, Response> {
        Box::pin(async move {
            if let Err(paused) = self.check_running() {
                return paused.into();
            }
            match self.relay() {
                Some(relay) => Box::pin(relay.handle(&request, rights)).await,
                None => self.handle_locally(&request, rights).await.unwrap_or_else(|it| it),
            }
        })
    }

    /// Fails in safe mode, with the reason.
    pub fn check_running(&self) -> Result<(), Unavailable> {
        let paused = |why| Err(Unavailable::paused(format!("the schema registry is {why}")));
        self.0.safe_mode.message().map_or(Ok(()), paused)
    }

    /// Passes the latest version of each subject that a client may read to `visit`, in order.
    pub async fn list(
        &self,
        rights: &dyn Rights,
        visit: &mut dyn FnMut(Listed<'_>),
    ) -> Result<(), Unavailable> {
        self.check_running()?;
        self.catch_up_if_reachable().await;
        let state = self.0.store.snapshot().await?.state;
        for (subject, _) in state.subjects() {
            let may_read = |_: &_| rights.is_administrator() || rights.may_read(subject);
            if let Some(latest) = state.latest_version(subject).filter(may_read) {
                let (kind, references) = (latest.definition.kind, &latest.definition.references);
                visit(Listed { subject, version: latest.number, id: latest.id, kind, references });
            }
        }
        Ok(())
    }

    /// Whether a schema with this id exists, and a client may read it.
    pub fn may_read<'a>(
        &'a self,
        id: u32,
        rights: &'a dyn Rights,
    ) -> LocalBoxed<'a, Result<bool, Unavailable>> {
        Box::pin(async move {
            self.check_running()?;
            let meter = Meter::of(&self.0.budget);
            if self.read(|state| rest::may_read_id((state, &meter), id, rights)).await? {
                return Ok(true);
            }
            // Another gateway or the centre may have it.
            let target = format!("/schemas/ids/{id}/subjects?limit=1");
            let request = Request { method: Method::GET, target, body: Bytes::new() };
            let response = self.handle(request, rights).await;
            match response.status {
                503 => Err(Unavailable::memory(upstream::message(&response))),
                200 => Ok(true),
                403 | 404 => Ok(false),
                _ => Err(Unavailable::store(upstream::message(&response))),
            }
        })
    }

    /// Returns the parsed schema with this id, without checking permissions. Its memory stays
    /// reserved until the last reader drops it.
    pub fn schema(&self, id: u32) -> LocalBoxed<'_, Result<Arc<Schema>, LookupError>> {
        Box::pin(async move {
            self.check_running()?;
            let mut found = self.read(|state| state.schema(id)).await?;
            if found.is_none() {
                self.0.store.catch_up().await?;
                if let Some(relay) = self.relay() {
                    Box::pin(relay.fetch(id)).await?;
                }
                found = self.read(|state| state.schema(id)).await?;
            }
            let resolved = found.ok_or(LookupError::NotFound)?.map_err(LookupError::Invalid)?;
            if let Some(parsed) = self.0.cache.get(&resolved) {
                return parsed.map_err(LookupError::Invalid);
            }
            self.ahead(|own| own.0.cache.parse(resolved, &own.0.budget)).await
        })
    }

    /// `mirrored` has the ids in the records that mirrors have copied.
    pub fn status(&self, mirrored: impl Iterator<Item = u32>) -> Status {
        let health = self.0.upstream.as_ref().and_then(Upstream::health);
        let state = self.0.store.loaded().map(|snapshot| snapshot.state);
        Status {
            bytes: state.as_ref().map(|state| state.bytes() as u64),
            bytes_max: self.0.bytes_max as u64,
            versions: state.map(|state| state.version_count() as u64),
            versions_max: rest::VERSIONS_MAX as u64,
            versions_lost: self.0.store.versions_lost(),
            upstream_up: health.as_ref().map(Result::is_ok),
            upstream_error: health.and_then(Result::err),
            local_ids_mirrored: self.local_ids(mirrored),
        }
    }

    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Returns a subject's latest version without blocking or parsing. The first call for a subject
    /// returns [`Latest::Loading`] and starts tracking it.
    pub fn latest(&self, subject: &str) -> Latest {
        self.0.tracked.get(subject).unwrap_or_else(|| {
            self.0.store.signal_change();
            Latest::Loading
        })
    }

    /// A counter that moves whenever a result of [`Registry::latest`] has changed.
    pub fn changes(&self) -> u64 {
        self.0.tracked.changes()
    }

    /// Waits until [`Registry::changes`] differs from `seen`.
    pub async fn changed(&self, seen: u64) {
        self.0.tracked.changed(seen).await;
    }

    /// Handles a request with this site's state alone.
    pub(super) async fn handle_locally(
        &self,
        request: &Request,
        rights: &dyn Rights,
    ) -> Result<Response, Response> {
        let store = &self.0.store;
        let decide = |snapshot: &Snapshot, meter: &Meter, next_id| {
            let decision = rest::decide((&snapshot.state, meter), request, rights, next_id);
            let (state, records) = (&snapshot.state, &decision.records);
            match self.check_capacity(state, records).and(self.check_rules(state, records)) {
                Ok(()) => decision,
                Err(response) => Decision { response, records: Vec::new() },
            }
        };
        let predict = |snapshot: &Snapshot, meter: &Meter| {
            let next_id = store.next_id(&snapshot.state);
            ((snapshot.generation, next_id), decide(snapshot, meter, next_id))
        };
        // An id never changes its meaning, so a lookup that succeeds needs no round trip.
        let is_current = !is_lookup_by_id(request) && store.catch_up_if_reachable().await;
        let mut predicted = self.metered(&predict).await?;
        if !is_current && is_miss(&predicted.0.1.response) {
            drop(predicted);
            store.catch_up().await?;
            predicted = self.metered(&predict).await?;
        }
        let ((mut basis, mut decision), mut memory) = predicted;
        if decision.records.is_empty() {
            return Ok(decision.response);
        }
        // Writing makes a batch and a request of the records.
        let values = decision.records.iter().flat_map(|record| &record.value);
        memory.shrink_to(3 * values.map(Bytes::len).sum::<usize>() + decision.response.body.len());
        let mut memory = Some(memory);
        let mut records = |snapshot: &Snapshot, next_id| {
            // Parsing again would give another gateway time to fence this one.
            if basis != (snapshot.generation, next_id) {
                basis = (snapshot.generation, next_id);
                let meter = memory.take().map_or_else(|| Meter::of(&self.0.budget), Meter::new);
                decision = decide(snapshot, &meter, next_id);
                match meter.finish() {
                    Ok(reservation) => memory = Some(reservation),
                    Err(excess) => {
                        decision = Decision { response: reject(excess), records: vec![] }
                    }
                }
            }
            decision.records.clone()
        };
        self.commit(&mut records).await?;
        Ok(decision.response)
    }

    /// Runs `decide` until it has had all the memory that it asks for, and waits for it in between.
    pub(super) async fn metered<T>(
        &self,
        decide: &dyn Fn(&Snapshot, &Meter) -> T,
    ) -> Result<(T, Reservation), Response> {
        let (mut meter, start) = (Meter::of(&self.0.budget), runtime::now());
        loop {
            let decided = decide(&self.0.store.snapshot().await?, &meter);
            let bytes = match meter.finish() {
                Ok(reservation) => return Ok((decided, reservation)),
                Err(Excess::Memory(shortage))
                    if !shortage.is_permanent && runtime::elapsed(start) < WAIT_MAX =>
                {
                    shortage.bytes
                }
                Err(excess) => return Err(reject(excess)),
            };
            drop(decided);
            meter = Meter::new(
                self.0.budget.reserve(Pool::Work, bytes).await.map_err(Unavailable::from)?,
            );
        }
    }

    /// Commits the records that `decide` returns. Usually there are none, and nothing is written.
    pub(super) async fn update(&self, decide: &Change<'_>) -> Result<(), Response> {
        let decide = |state: &State, meter: &Meter| {
            let records = decide(state, meter)?;
            self.check_capacity(state, &records).map(|()| records)
        };
        if self.metered(&|snapshot, meter| decide(&snapshot.state, meter)).await?.0?.is_empty() {
            return Ok(());
        }
        let mut rejection = None;
        let mut records = |snapshot: &Snapshot, _| {
            let meter = Meter::of(self.budget());
            let decided = decide(&snapshot.state, &meter);
            let decided = meter.finish().map_err(Response::from).and(decided);
            rejection = decided.as_ref().err().cloned();
            decided.unwrap_or_default()
        };
        self.commit(&mut records).await?;
        rejection.map_or(Ok(()), Err)
    }

    /// Reads the state as this gateway has it, once it is loaded.
    pub(super) async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Unavailable> {
        Ok(read(&self.0.store.snapshot().await?.state))
    }

    /// Runs [`Store::write`], and brings the subjects of MQTT rules up to date.
    async fn commit(&self, decide: &mut Decide<'_>) -> Result<(), Unavailable> {
        self.0.store.write(decide).await?;
        self.ahead(Registry::update_tracked).await;
        Ok(())
    }

    /// The subjects that [`Registry::latest`] was called for.
    pub(super) fn tracked_subjects(&self) -> Vec<String> {
        self.0.tracked.subjects()
    }

    /// Applies what other gateways have written, unless the rest of the site is unreachable.
    pub(super) async fn catch_up_if_reachable(&self) {
        self.0.store.catch_up_if_reachable().await;
    }

    fn relay(&self) -> Option<Relay<'_>> {
        self.0.upstream.as_ref().map(|upstream| upstream.with(self))
    }
}

fn reject(excess: Excess) -> Response {
    let response = Response::from(excess);
    limit_reached!("schemas: a request was rejected: {}", upstream::message(&response));
    response
}

/// Whether this is `GET /schemas/ids/{id}`, with or without `/schema`, or a request by GUID.
fn is_lookup_by_id(request: &Request) -> bool {
    let path = request.target.split('?').next().unwrap_or_default();
    let id = path.strip_prefix("/schemas/ids/").map(|rest| rest.trim_end_matches("/schema"));
    let is_by_id = id.is_some_and(|id| !id.contains('/')) || path.starts_with("/schemas/guids/");
    request.method == Method::GET && is_by_id
}

/// Whether a response reports a missing subject, version or schema.
fn is_miss(response: &Response) -> bool {
    response.status == 404 && matches!(upstream::error_code(response), Some(40401..=40403))
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl From<Unavailable> for LookupError {
    fn from(error: Unavailable) -> LookupError {
        LookupError::Unavailable(error)
    }
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LookupError::NotFound => f.write_str("the registry has no schema with this id"),
            LookupError::Invalid(invalid) => write!(f, "the schema is invalid: {invalid}"),
            LookupError::Unavailable(error) => error.fmt(f),
        }
    }
}

impl Rights for Unrestricted {
    fn may_read(&self, _subject: &str) -> bool {
        true
    }

    fn may_write(&self, _subject: &str) -> bool {
        true
    }

    fn is_administrator(&self) -> bool {
        true
    }
}
