//! Converts keys and values that name a schema to JSON.
//!
//! Only schemas that the user may read are used. Otherwise a user could learn any schema by writing
//! a record with its id.
//!
//! A query waits at a record for as long as the registry cannot say what its id stands for. Bytes
//! that probably only look like an id get [`WAIT_MAX`]: see [`Schemas::is_doubtful`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;

use crate::access::Access;
use crate::format::Record;
use crate::meter::Meter;
use weir_client::headers;
use weir_net::runtime::{LocalBoxed, sleep};
use weir_schema::format::{Schema, split_id};
use weir_schema::{LookupError, Registry, Unavailable};

const KNOWN_MAX: usize = 128;

/// The time for which an id without a schema is cached.
const MISS_LIFETIME: Duration = Duration::from_secs(30);

/// The longest wait for a doubtful id. The query then waits for no other for [`WAIT_PAUSE`].
const WAIT_MAX: Duration = Duration::from_secs(10);
const WAIT_PAUSE: Duration = Duration::from_secs(600);

/// The pause between two lookups is a tenth of the wait so far, within these limits.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The memory that decoding a small value starts with. It doubles until the JSON fits.
const DECODED_BYTES_MIN: usize = 4 << 10;

/// The longest time for which a lookup blocks the other queries.
const TURN: Duration = Duration::from_millis(100);

/// One of the origin headers that a mirror adds.
const MIRRORED: &str = "weir.cluster";

type Found = Result<Arc<Schema>, Miss>;

pub struct Schemas {
    registry: Option<Registry>,
    access: Access,
    known: Vec<(u32, Instant, Found)>,
    pending: Option<Lookup>,
    /// Since when, and why, the schema of the next record is unavailable.
    waiting: Option<(Instant, String)>,
    /// The time at which the query gave up on a doubtful id.
    waited: Option<Instant>,
}

struct Lookup {
    id: u32,
    is_doubtful: bool,
    result: LocalBoxed<'static, Result<Found, Unavailable>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Miss {
    Unknown,
    Unavailable,
}

pub enum Fault {
    /// The meter is overrun, or [`Schemas::look_up`] must be called. Then try the record again.
    Pending,
    Unreadable(String),
}

impl Schemas {
    pub fn new(registry: Option<Registry>, access: Access) -> Schemas {
        Schemas { registry, access, known: Vec::new(), pending: None, waiting: None, waited: None }
    }

    pub fn set_access(&mut self, access: Access) {
        *self = Schemas { waited: self.waited, ..Schemas::new(self.registry.take(), access) };
    }

    /// The reason why the query cannot continue, if it waits for a schema.
    pub fn obstacle(&self) -> Option<&str> {
        self.waiting.as_ref().map(|(_, reason)| reason.as_str())
    }

    pub fn is_looking_up(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the key and the value as JSON, each only if it names a schema.
    pub fn texts(
        &mut self,
        record: &Record<'_>,
        needs_value: bool,
        meter: &Meter,
    ) -> Result<[Option<String>; 2], Fault> {
        let key = match record.key.map(|key| self.decode(key, record, meter)) {
            Some(Err(Fault::Pending)) => return Err(Fault::Pending),
            // A binary key is used as it is.
            key => key.and_then(Result::ok).flatten(),
        };
        let value = match record.value.filter(|_| needs_value) {
            Some(value) => self.decode(value, record, meter)?,
            None => None,
        };
        Ok([key, value])
    }

    /// Continues the lookup that is pending, if there is one.
    pub async fn look_up(&mut self) {
        let Some(lookup) = &mut self.pending else { return self.waiting = None };
        let timeout = async {
            if self.waiting.is_none() {
                sleep(TURN).await;
            }
            None
        };
        let Some(result) = async { Some((&mut lookup.result).await) }.or(timeout).await else {
            return;
        };
        let (id, is_doubtful) = (lookup.id, lookup.is_doubtful);
        self.pending = None;
        let since = self.waiting.take().map_or_else(Instant::now, |(since, _)| since);
        self.waited.take_if(|at| at.elapsed() >= WAIT_PAUSE);
        let found = match result {
            Ok(found) => found,
            Err(why) if why.is_short_of_memory() => return self.known.clear(),
            Err(_) if is_doubtful && (self.waited.is_some() || since.elapsed() >= WAIT_MAX) => {
                self.waited.get_or_insert_with(Instant::now);
                Err(Miss::Unavailable)
            }
            Err(why) => {
                return self.waiting = Some((since, format!("it needs schema {id}. {why}")));
            }
        };
        if self.known.len() == KNOWN_MAX {
            let oldest_miss = self.known.iter().position(|(.., found)| found.is_err());
            drop(self.known.remove(oldest_miss.unwrap_or(0)));
        }
        self.known.push((id, Instant::now(), found));
    }

    /// Whether a record's id may be an accident: the query has met no schema, and the bytes are a
    /// device's raw payload, or the key of a value that names none.
    fn is_doubtful(&self, record: &Record<'_>) -> bool {
        let has = |wanted| record.headers.iter().any(|(name, _)| name == wanted);
        // A mirror leaves out the header that marks an encoded payload.
        let is_raw = has(headers::TOPIC) && !has(headers::ENCODED) && !has(MIRRORED);
        (is_raw || record.value.is_some_and(|value| split_id(value).is_none()))
            && self.known.iter().all(|(.., found)| found.is_err())
    }

    fn decode(
        &mut self,
        bytes: &[u8],
        record: &Record<'_>,
        meter: &Meter,
    ) -> Result<Option<String>, Fault> {
        let (Some(registry), [0, ..]) = (&self.registry, bytes) else { return Ok(None) };
        let (id, body) =
            split_id(bytes).ok_or_else(|| Fault::Unreadable("the value is binary".into()))?;
        self.known.retain(|(_, at, found)| found.is_ok() || at.elapsed() < MISS_LIFETIME);
        let applies =
            |found: &Found| !matches!(found, Err(Miss::Unavailable)) || self.is_doubtful(record);
        let Some((.., found)) = self.known.iter().find(|it| it.0 == id && applies(&it.2)) else {
            if self.pending.is_none() {
                let waited = self.waiting.as_ref().map(|(since, _)| since.elapsed());
                let result = Box::pin(fetch(registry.clone(), self.access.clone(), id, waited));
                self.pending = Some(Lookup { id, is_doubtful: self.is_doubtful(record), result });
            }
            return Err(Fault::Pending);
        };
        let reason = match found.as_ref().map(|schema| to_json(schema, body, meter)) {
            Ok(json) => return json.map(Some),
            Err(Miss::Unknown) => "the value names no schema that the user may read",
            Err(_) => "the schema registry cannot provide the value's schema now",
        };
        Err(Fault::Unreadable(reason.into()))
    }
}

fn to_json(schema: &Schema, body: &[u8], meter: &Meter) -> Result<String, Fault> {
    let mut bytes = (8 * body.len()).min(body.len() + (1 << 20)).max(DECODED_BYTES_MIN);
    while meter.expect_values(bytes.saturating_mul(2)) {
        match schema.decode_typed(body, bytes) {
            Ok(Some(json)) if meter.spend(json.len()) && meter.hold(json.capacity()) => {
                return Ok(json);
            }
            Ok(_) => bytes = bytes.saturating_mul(2),
            Err(_) => return Err(Fault::Unreadable("the value does not match its schema".into())),
        }
    }
    Err(Fault::Pending)
}

/// Runs on the registry's thread, because a query polls its lookup only during its turns.
async fn fetch(
    registry: Registry,
    access: Access,
    id: u32,
    waited: Option<Duration>,
) -> Result<Found, Unavailable> {
    let lookup = async move |registry: Registry| {
        if let Some(waited) = waited {
            sleep((waited / 10).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX)).await;
        }
        if !registry.may_read(id, &access).await? {
            return Ok(Err(Miss::Unknown));
        }
        match registry.schema(id).await {
            Err(LookupError::Unavailable(why)) => Err(why),
            found => Ok(found.map_err(|_| Miss::Unknown)),
        }
    };
    let result = registry.aside(|registry| Box::pin(async move { lookup(registry).await })).await;
    if result.as_ref().is_err_and(Unavailable::is_short_of_memory) {
        sleep(RETRY_PAUSE).await;
    }
    result
}
