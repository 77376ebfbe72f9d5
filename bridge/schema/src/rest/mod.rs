//! Confluent's REST API as values, independent of any HTTP server.
//!
//! The reference is <https://docs.confluent.io/platform/current/schema-registry/develop/api.html>.
//! Contexts, exporters and the DEK registry are absent. Rule sets are stored and returned, and
//! clients run them. GUIDs are served if another registry has assigned them.
//!
//! Unlike Confluent's registry, this one removes a schema only when asked to delete it permanently:
//! entering IMPORT mode keeps soft-deleted versions, and an import never replaces a version.

mod access;
mod candidate;
mod compatibility;
mod contract;
mod delete;
pub(super) mod error;
mod limits;
mod read;
mod register;
pub(super) mod route;
mod settings;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::access::Access;
pub(crate) use self::limits::VERSIONS_MAX;
pub(crate) use self::register::receipt;
use self::route::{Query, Route};
use super::format::tree_bytes;
use super::meter::Meter;
use super::state::{Record, State};
use weir_net::http::Method;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    /// The path and the query string, still percent-encoded.
    pub target: String,
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// JSON, except where the API returns the bare text of a Protobuf schema.
    pub body: Bytes,
}

/// The permissions of the client that makes a request.
pub trait Rights {
    fn may_read(&self, subject: &str) -> bool;
    fn may_write(&self, subject: &str) -> bool;
    fn is_administrator(&self) -> bool;
}

/// The outcome of a request. Send the response only after the records are committed.
#[derive(Clone, Debug)]
pub struct Decision {
    pub response: Response,
    /// To be appended in order. Every prefix leaves a valid state.
    pub records: Vec<Record>,
}

/// Everything that a handler needs.
struct Call<'a> {
    state: &'a State,
    meter: &'a Meter,
    access: Access<'a>,
    query: Query,
    body: &'a [u8],
}

/// A decision, or the response that rejects the request.
type Outcome = Result<Decision, Response>;

/// Handles a request without changing anything. A new id is at least `id_floor`, and higher than
/// every id that was ever used. The decision counts only if the meter has refused nothing.
pub(crate) fn decide(
    (state, meter): (&State, &Meter),
    request: &Request,
    rights: &dyn Rights,
    id_floor: u32,
) -> Decision {
    Call::admit((state, meter), request, rights)
        .and_then(|(call, route)| call.handle(&route, id_floor))
        .map(|decision| Decision { records: state.in_all_spellings(decision.records), ..decision })
        .unwrap_or_else(|response| Decision { response, records: Vec::new() })
}

/// Checks only the permissions for a request, for a caller that forwards it to another registry.
/// Listings and lookups by id pass: `decide` filters those by what the state holds.
pub(crate) fn authorize(
    (state, meter): (&State, &Meter),
    request: &Request,
    rights: &dyn Rights,
) -> Result<(), Response> {
    let (call, route) = Call::admit((state, meter), request, rights)?;
    match route {
        Route::Register(_) | Route::Lookup(_) | Route::Check(..) => call.submission().map(drop),
        _ => Ok(()),
    }
}

/// Whether the state has a schema with this id that the client may read.
pub(crate) fn may_read_id((state, meter): (&State, &Meter), id: u32, rights: &dyn Rights) -> bool {
    let access = Access::new(state, rights);
    Call { state, meter, access, query: Query::default(), body: &[] }.find_id(id).is_ok()
}

/// The topic whose ACLs apply to a subject. A context, as in `:.staging:orders-value`, is ignored.
pub fn topic_of(subject: &str) -> &str {
    let qualified = subject.strip_prefix(":.").and_then(|rest| rest.split_once(':'));
    let name = qualified.map_or(subject, |(_, name)| name);
    name.strip_suffix("-key").or(name.strip_suffix("-value")).unwrap_or(name)
}

impl Request {
    /// Whether handling it may parse or compare schemas, which can take seconds.
    pub fn is_slow(&self) -> bool {
        self.method != Method::GET || Query::parse(self).is_serialized()
    }

    /// The memory of the body as a tree of values, of which handling it makes several copies.
    pub(crate) fn tree_bytes(&self) -> usize {
        tree_bytes(&self.body, 96, 700).saturating_mul(3)
    }
}

impl Response {
    /// An error with one of Confluent's codes, whose first three digits are the HTTP status.
    pub fn error(code: u32, message: impl Into<String>) -> Response {
        let status = if code < 1000 { code } else { code / 100 };
        let body = json!({ "error_code": code, "message": message.into() });
        Response { status: u16::try_from(status).unwrap_or(500), body: body.to_string().into() }
    }
}

impl<'a> Call<'a> {
    fn admit(
        (state, meter): (&'a State, &'a Meter),
        request: &'a Request,
        rights: &'a dyn Rights,
    ) -> Result<(Call<'a>, Route), Response> {
        let route = Route::parse(request)?;
        let access = Access::new(state, rights);
        access.check(&route)?;
        meter.keep(request.tree_bytes().saturating_add(2 * request.body.len()))?;
        Ok((
            Call { state, meter, access, query: Query::parse(request), body: &request.body },
            route,
        ))
    }

    fn handle(&self, route: &Route, id_floor: u32) -> Outcome {
        let state = self.state;
        match route {
            Route::Constant(json) => reply_verbatim(*json),
            Route::Schemas => self.list_schemas(),
            Route::Id(id, part) => self.read_id(*id, *part),
            Route::Guid(guid, part) => self.read_guid(*guid, *part),
            Route::Subjects => self.list_subjects(),
            Route::Versions(subject) => self.list_versions(state.unalias(subject)),
            Route::Version(subject, which, part) => {
                self.read_version(state.unalias(subject), *which, *part)
            }
            Route::Metadata(subject) => self.find_by_metadata(state.unalias(subject)),
            Route::Lookup(subject) => self.look_up(state.unalias(subject)),
            Route::Register(subject) => self.register(state.unalias(subject), id_floor),
            Route::Check(subject, which) => self.check(state.unalias(subject), *which),
            Route::DeleteSubject(subject) => self.delete_subject(state.unalias(subject)),
            Route::DeleteVersion(subject, which) => {
                self.delete_version(state.unalias(subject), *which)
            }
            Route::Config(subject) => self.read_config(subject.as_deref()),
            Route::SetConfig(subject) => self.set_config(subject.as_deref()),
            Route::DeleteConfig(subject) => self.delete_config(subject.as_deref()),
            Route::Mode(subject) => self.read_mode(subject.as_deref()),
            Route::SetMode(subject) => self.set_mode(subject.as_deref()),
            Route::DeleteMode(subject) => self.delete_mode(subject.as_deref()),
        }
    }

    /// Parses the body. Unknown fields are no error, because clients keep adding some.
    fn json<T: DeserializeOwned>(&self) -> Result<T, Response> {
        if self.body.trim_ascii_start().first().is_none_or(|first| *first == b'[') {
            return Err(Response::error(422, "The request body must be a JSON object"));
        }
        serde_json::from_slice(self.body).map_err(|error| {
            let code = if error.is_data() { 422 } else { 400 };
            Response::error(code, format!("The request body is not valid: {error}"))
        })
    }
}

fn reply(body: Value) -> Outcome {
    commit(body, Vec::new())
}

fn reply_verbatim(body: impl Into<Bytes>) -> Outcome {
    Ok(Decision { response: Response { status: 200, body: body.into() }, records: Vec::new() })
}

fn commit(body: Value, records: Vec<Record>) -> Outcome {
    Ok(Decision { response: Response { status: 200, body: body.to_string().into() }, records })
}
