//! Fetches schemas from the centre, with everything that they refer to, and adds them to the copy.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Deserialize;
use serde_json::json;
use smol::lock::MutexGuard;

use super::copy::{self, PARKED};
use super::link::{self, FORWARDING_FAILED, Reply, parse, unusable};
use super::{LANES, Relay, names};
use crate::Unrestricted;
use crate::format::SCHEMA_BYTES_MAX;
use crate::meter::Meter;
use crate::rest::error::id_not_found;
use crate::rest::{Response, Rights};
use crate::state::{Definition, Entry, Guid, NUMBER_MAX, REFERENCES_MAX, Reference, State};
use weir_net::http::Method;
use weir_net::runtime;

/// The most text in a schema and all its references, as for a schema that is registered locally.
const FETCHED_BYTES_MAX: usize = 5 * SCHEMA_BYTES_MAX;

/// An element of the response to `GET /schemas/ids/{id}/versions`.
#[derive(Deserialize)]
struct Use {
    subject: String,
    version: u32,
}

#[derive(Deserialize)]
struct Registered {
    id: u32,
    guid: Option<String>,
}

/// An element of the response to `GET /schemas/guids/{guid}/ids`.
#[derive(Deserialize)]
struct ContextId {
    context: Option<String>,
    id: u32,
}

impl<'a> Relay<'a> {
    /// Waits for a turn to forward a request. Look in the copy again afterwards.
    pub(super) async fn lane(self, key: impl Hash) -> Result<MutexGuard<'a, ()>, Response> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let lane = &self.upstream.lanes[(hasher.finish() % LANES as u64) as usize];
        let busy = "Too many requests are waiting for the central registry";
        let turn = runtime::within(2 * self.upstream.timeout, lane.lock()).await;
        turn.ok_or_else(|| Response::error(FORWARDING_FAILED, busy))
    }

    /// Copies the schema with an id, under one of its subjects that the client may read.
    pub(super) async fn fetch_id(
        self,
        id: u32,
        preferred: Option<&str>,
        rights: &dyn Rights,
    ) -> Result<(), Response> {
        let (link, prefix) = (&self.upstream.link, &self.upstream.prefix);
        let mut missing = id_not_found(id);
        for query in ["", "?deleted=true"] {
            let path = format!("schemas/ids/{id}/versions{query}");
            let mut uses: Vec<Use> = match link.get_cached(&path).await {
                Ok(body) => parse(&body)?,
                Err(error) if error.status == 404 => {
                    missing = error;
                    continue;
                }
                Err(error) if error.status == 403 || link::is_unsupported(&error) => {
                    return Box::pin(self.search_id(id, preferred, rights)).await;
                }
                Err(error) => return Err(error),
            };
            uses.retain(|found| names::check(&found.subject).is_ok());
            if uses.is_empty() {
                continue;
            }
            // The gateway's ACLs say nothing about the subjects of other sites, so those count only
            // if this site has none.
            if uses.iter().any(|found| prefix.at_gateway(&found.subject).is_some()) {
                uses.retain(|found| prefix.at_gateway(&found.subject).is_some());
            }
            let named =
                uses.iter().map(|u| (prefix.at_gateway(&u.subject).unwrap_or(&u.subject), u));
            let permitted =
                named.filter(|(name, _)| rights.may_read(name) || rights.may_write(name));
            let Some((name, found)) = permitted.min_by_key(|(name, _)| Some(*name) != preferred)
            else {
                return Err(Response::error(40301, format!("Not authorized to read schema {id}")));
            };
            let subject = names::segment(&found.subject)?;
            let path = format!("subjects/{subject}/versions/{}{query}", found.version);
            let mut entry = self.entry(&link.get(&path).await?, &found.subject)?;
            if entry.id != id {
                return Err(unusable(&format!("{path} has the id {}, not {id}", entry.id)));
            }
            entry.deleted = !query.is_empty();
            if prefix.at_gateway(&found.subject).is_none() {
                entry.version = PARKED;
            }
            return self.keep(Entry { subject: name.into(), ..entry }).await;
        }
        Err(missing)
    }

    /// Copies the schema with a GUID.
    pub(super) async fn fetch_guid(self, guid: Guid, rights: &dyn Rights) -> Result<(), Response> {
        let link = &self.upstream.link;
        let ids: Vec<ContextId> = match link.get_cached(&format!("schemas/guids/{guid}/ids")).await
        {
            Err(error) if link::is_unsupported(&error) => return Err(id_not_found(guid)),
            reply => parse(&reply?)?,
        };
        let found = ids.iter().find(|it| matches!(it.context.as_deref(), None | Some("" | ".")));
        let id = found.ok_or_else(|| id_not_found(guid))?.id;
        self.fetch_id(id, None, rights).await?;
        self.registry.update(&|state, _| Ok(copy::name(state, id, guid))).await
    }

    /// Returns the path of a version at the centre.
    pub(super) fn version_path(
        self,
        subject: &str,
        number: Option<u32>,
    ) -> Result<String, Response> {
        let version = number.map_or("latest".into(), |number| number.to_string());
        Ok(format!("{}/versions/{version}", self.path("subjects", Some(subject))?))
    }

    /// Copies the version in a response, and returns its number and id.
    pub(super) async fn keep_version(
        self,
        subject: &str,
        body: &[u8],
        is_deleted: bool,
    ) -> Result<(u32, u32), Response> {
        let entry = self.entry(body, &self.upstream.prefix.at_centre(subject))?;
        let kept = (entry.version, entry.id);
        self.keep(Entry { subject: subject.into(), deleted: is_deleted, ..entry }).await?;
        Ok(kept)
    }

    /// Like [`Relay::keep_version`], for the response to a lookup. Karapace omits the references
    /// there (`SchemaResponse` in its `api/routers/requests.py`), so the version is fetched.
    pub(super) async fn keep_found(
        self,
        subject: &str,
        body: &[u8],
        is_deleted: bool,
    ) -> Result<(u32, u32), Response> {
        let Entry { version, id, .. } =
            self.entry(body, &self.upstream.prefix.at_centre(subject))?;
        let query = if is_deleted { "?deleted=true" } else { "" };
        let path = self.version_path(subject, Some(version))? + query;
        let body = self.upstream.link.get(&path).await?;
        if parse::<Registered>(&body)?.id != id {
            return Err(unusable(&format!("{path} does not have the id {id}")));
        }
        self.keep_version(subject, &body, is_deleted).await
    }

    /// Registers a schema at the centre, copies it, and returns its id.
    pub(super) async fn register(
        self,
        subject: &str,
        definition: &Definition,
        query: &str,
    ) -> Result<u32, Response> {
        let path = self.path("subjects", Some(subject))?;
        let body = self.post(&format!("{path}/versions{query}"), definition).await?;
        let Registered { id, guid } = parse(&body)?;
        // The response need not have the version, nor the text as the centre has stored it.
        match self.post(&format!("{path}{query}"), definition).await {
            Ok(found) if parse::<Registered>(&found)?.id == id => {
                self.keep_found(subject, &found, false).await?;
            }
            Err(error) if link::is_failure(&error) => return Err(error),
            // A lookup can miss a schema to which the centre has added metadata.
            _ => self.fetch_id(id, Some(subject), &Unrestricted).await?,
        }
        if let Some(guid) = guid.as_deref().and_then(Guid::parse) {
            self.registry.update(&|state, _| Ok(copy::name(state, id, guid))).await?;
        }
        Ok(id)
    }

    /// Sends a schema to the centre.
    pub(super) async fn post(self, path: &str, definition: &Definition) -> Reply {
        let mut definition = definition.clone();
        for Reference { subject, .. } in &mut definition.references {
            *subject = self.upstream.prefix.at_centre(names::check(subject)?);
        }
        self.upstream.link.send(Method::POST, path, Some(json!(definition).to_string())).await
    }

    /// Reads a version, which must be of the subject that was asked for. It could be of another
    /// one, with other permissions, if the centre has an alias.
    pub(super) fn entry(self, body: &[u8], subject_at_centre: &str) -> Result<Entry, Response> {
        let mut entry: Entry = parse(body)?;
        if entry.subject != subject_at_centre {
            let problem = format!("it is for '{}', not for '{subject_at_centre}'", entry.subject);
            return Err(unusable(&problem));
        }
        if entry.id > NUMBER_MAX || !(1..PARKED).contains(&entry.version) {
            return Err(unusable(&"its id or version is out of range"));
        }
        if entry.definition.text.len() > SCHEMA_BYTES_MAX {
            let message = format!("Schema {} is longer than {SCHEMA_BYTES_MAX} bytes", entry.id);
            return Err(Response::error(42209, message));
        }
        self.upstream.prefix.localize(&mut entry.definition)?;
        Ok(entry)
    }

    pub(super) async fn keep(self, entry: Entry) -> Result<(), Response> {
        let id = entry.id;
        let is_known = |state: &State| {
            let references = state.definition(id).map(|held| held.references.len());
            state.is_from_upstream(id) && references == Some(entry.definition.references.len())
        };
        let is_known = self.read(is_known).await?;
        // For a new id, even the references that the copy has are fetched. The centre may have
        // deleted them and reused their numbers.
        let entries = if is_known { vec![entry] } else { self.with_references(entry).await? };
        let kept = self.registry.update(&|state, meter| copy::add((state, meter), &entries)).await;
        if let Err(response) = &kept
            && !link::is_failure(response)
            && self.upstream.checks.is_new_conflict(id)
        {
            log::error!("schemas: {}", link::message(response));
        }
        kept
    }

    /// Returns the entry after its direct and indirect references, dependencies first.
    async fn with_references(self, entry: Entry) -> Result<Vec<Entry>, Response> {
        let mut bytes = entry.definition.text.len();
        let meter = Meter::of(self.registry.budget());
        let (mut unfinished, mut finished) = (vec![entry], Vec::new());
        while let Some(last) = unfinished.last() {
            let is_fetched = |reference: &Reference| {
                let wanted = (&reference.subject, reference.version.cast_unsigned());
                unfinished.iter().chain(&finished).any(|e| (&e.subject, e.version) == wanted)
            };
            let Some(next) = last.definition.references.iter().find(|r| !is_fetched(r)) else {
                finished.extend(unfinished.pop());
                continue;
            };
            if unfinished.len() + finished.len() > REFERENCES_MAX || bytes > FETCHED_BYTES_MAX {
                return Err(Response::error(42209, "The schema's references exceed the limits"));
            }
            let fetched = self.fetch_reference(next).await?;
            bytes += fetched.definition.text.len();
            meter.keep(fetched.definition.bytes())?;
            unfinished.push(fetched);
        }
        Ok(finished)
    }

    async fn fetch_reference(self, reference: &Reference) -> Result<Entry, Response> {
        let Reference { subject, version, .. } = reference;
        let (link, number) = (&self.upstream.link, version.cast_unsigned());
        let path = self.version_path(subject, Some(number))?;
        let (reply, deleted) = match link.get(&path).await {
            Err(error) if error.status == 404 => {
                (link.get(&format!("{path}?deleted=true")).await, true)
            }
            reply => (reply, false),
        };
        let body = reply.map_err(|error| {
            let problem = format!("version {version} of '{subject}': {}", link::message(&error));
            if link::is_failure(&error) { error } else { unusable(&problem) }
        })?;
        let entry = self.entry(&body, &self.upstream.prefix.at_centre(subject))?;
        if entry.version != number {
            return Err(unusable(&format!("{path} has the version {}", entry.version)));
        }
        Ok(Entry { subject: subject.clone(), deleted, ..entry })
    }
}
