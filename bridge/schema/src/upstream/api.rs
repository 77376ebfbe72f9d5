//! Handles each request from the copy, at the centre, or both.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::link::{self, Reply};
use super::refresh::{Check, Outcome};
use super::{Relay, copy};
use crate::meter::Meter;
use crate::rest::error::{invalid_schema, not_permitted};
use crate::rest::route::{Query, Route, Which};
use crate::rest::{self, Request, Response, Rights};
use crate::state::{Definition, Guid, State};
use crate::{Unavailable, Unrestricted};
use weir_net::http::{Method, escaped};

/// A request and the permissions of its client.
#[derive(Clone, Copy)]
struct Call<'a> {
    request: &'a Request,
    rights: &'a dyn Rights,
}

/// The body of a registration, a lookup or a compatibility check.
#[derive(Deserialize)]
struct Submission {
    id: Option<i32>,
    version: Option<i32>,
    #[serde(flatten)]
    definition: Definition,
}

impl Relay<'_> {
    pub async fn handle(self, request: &Request, rights: &dyn Rights) -> Response {
        match self.dispatch(Call { request, rights }).await {
            Ok(body) => Response { status: 200, body },
            Err(response) => response,
        }
    }

    /// Fetches an id that the gateway itself needs, if the centre has it.
    pub async fn fetch(self, id: u32) -> Result<(), Unavailable> {
        let fetched = async {
            let _lane = self.lane(id).await?;
            if self.read(|state| state.definition(id).is_some()).await? {
                return Ok(());
            }
            self.fetch_id(id, None, &Unrestricted).await
        };
        match fetched.await {
            Err(error) if error.status == 503 => Err(Unavailable::memory(link::message(&error))),
            // Any binary value can look like an id, and a centre with ACLs denies unknown ones.
            Err(error) if matches!(error.status, 403 | 404) => Ok(()),
            Err(error) => Err(Unavailable::store(link::message(&error))),
            Ok(()) => Ok(()),
        }
    }

    async fn dispatch(self, call: Call<'_>) -> Reply {
        let route = Route::parse(call.request)?;
        if !matches!(route, Route::Id(..) | Route::Guid(..)) {
            // Another gateway of the site may just have added to the copy.
            self.registry.catch_up_if_reachable().await;
            let Call { request, rights } = call;
            self.metered(&|state, meter| rest::authorize((state, meter), request, rights))
                .await??;
        }
        // The parsed body is kept while the centre responds.
        let meter = Meter::of(self.registry.budget());
        meter.keep(call.request.tree_bytes().saturating_add(call.request.body.len()))?;
        match route {
            Route::Id(id, _) => self.by_id(call, id).await,
            Route::Guid(guid, _) => self.by_guid(call, guid).await,
            Route::Versions(subject) => self.versions(call, &subject).await,
            Route::Version(subject, Which::Latest, _) => self.version(call, &subject, None).await,
            Route::Version(subject, Which::Number(number), _) => {
                self.version(call, &subject, Some(number)).await
            }
            Route::Register(subject) => self.submit(call, &subject, true).await,
            Route::Lookup(subject) => self.submit(call, &subject, false).await,
            Route::Check(subject, which) => {
                let path = self.path("compatibility/subjects", Some(&subject))?;
                let version = which.map(|which| format!("/{which}")).unwrap_or_default();
                let query = flags(&Query::parse(call.request), &["normalize", "verbose"]);
                let definition = submission(call)?.definition;
                let _lane = self.lane(&subject).await?;
                match self.post(&format!("{path}/versions{version}{query}"), &definition).await {
                    Err(error)
                        if which.is_none()
                            && (error.status == 404 || link::is_unsupported(&error)) =>
                    {
                        self.check_each_version(&subject, &definition, &query).await
                    }
                    reply => reply,
                }
            }
            Route::DeleteSubject(subject) => self.delete(call, &subject, Which::Latest).await,
            Route::DeleteVersion(subject, which) => self.delete(call, &subject, which).await,
            Route::Config(subject) => self.config(call, subject).await,
            Route::SetConfig(Some(subject)) => self.set_config(call, &subject).await,
            Route::Mode(subject) => {
                let query = flags(&Query::parse(call.request), &["defaultToGlobal"]);
                match self.forward(&(self.path("mode", subject.as_deref())? + &query)).await {
                    Err(error) if link::is_failure(&error) => self.local(call).await,
                    reply => reply,
                }
            }
            Route::SetConfig(None) | Route::DeleteConfig(_) => {
                Err(belongs_to_centre("Change this configuration"))
            }
            Route::SetMode(_) | Route::DeleteMode(_) => Err(belongs_to_centre("Change modes")),
            Route::Constant(_) | Route::Schemas | Route::Subjects | Route::Metadata(_) => {
                self.local(call).await
            }
        }
    }

    /// Deletes only versions that the centre has deleted or has never had. An administrator of one
    /// site must not delete the schemas of all.
    async fn delete(self, call: Call<'_>, subject: &str, which: Which) -> Reply {
        let is_local = |state: &State| {
            let subject = state.unalias(subject);
            let mut live = copy::live(state, subject);
            match which {
                Which::Number(number) => {
                    state.version(subject, number).is_some() && live.all(|v| v.number != number)
                }
                Which::Latest => !state.versions(subject).is_empty() && live.next().is_none(),
            }
        };
        if !self.read(is_local).await? {
            return Err(belongs_to_centre("Delete schemas"));
        }
        self.local(call).await
    }

    async fn local(self, call: Call<'_>) -> Reply {
        let response = self.registry.handle_locally(call.request, call.rights).await?;
        if response.status == 200 { Ok(response.body) } else { Err(response) }
    }

    async fn forward(self, path: &str) -> Reply {
        let _lane = self.lane(path).await?;
        self.upstream.link.get_cached(path).await
    }

    async fn by_id(self, call: Call<'_>, id: u32) -> Reply {
        let reply = self.local(call).await;
        if is_final(&reply) {
            if !self.read(|state| state.is_from_upstream(id)).await? {
                self.upstream.checks.request(&Check::Id(id));
            }
            return reply;
        }
        // The copy may also have the id only under subjects that this client may not read.
        let _lane = self.lane(id).await?;
        let reply = self.local(call).await;
        if is_final(&reply) {
            return reply;
        }
        let query = Query::parse(call.request);
        match self.fetch_id(id, query.text("subject"), call.rights).await {
            Ok(()) => self.local(call).await,
            Err(_) if reply.as_ref().is_err_and(|error| error.status == 403) => reply,
            Err(error) => Err(error),
        }
    }

    async fn by_guid(self, call: Call<'_>, guid: Guid) -> Reply {
        let reply = self.local(call).await;
        if is_final(&reply) {
            return reply;
        }
        let _lane = self.lane(guid).await?;
        match self.fetch_guid(guid, call.rights).await {
            Ok(()) => self.local(call).await,
            Err(_) if reply.as_ref().is_err_and(|error| error.status == 403) => reply,
            Err(error) => Err(error),
        }
    }

    async fn versions(self, call: Call<'_>, subject: &str) -> Reply {
        let query = Query::parse(call.request);
        let check = Check::Versions(subject.into());
        if !self.held(subject).await?.is_empty() {
            self.revalidate(&check).await;
        }
        let held = self.held(subject).await?;
        let flags = flags(&query, &["deleted", "deletedOnly"]);
        if held.is_empty() || !flags.is_empty() {
            let path = self.path("subjects", Some(subject))?;
            return match self.forward(&format!("{path}/versions{flags}")).await {
                Err(error) if link::is_failure(&error) => self.local(call).await.or(Err(error)),
                reply => reply,
            };
        }
        let mut numbers: Vec<u32> = held.iter().map(|(number, _)| *number).collect();
        if let Some(Outcome::Found(listed)) = self.upstream.checks.outcome(&check) {
            numbers.extend(listed);
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(to_body(&query.page(numbers.into_iter()).collect()))
    }

    async fn version(self, call: Call<'_>, subject: &str, number: Option<u32>) -> Reply {
        let with_deleted = Query::parse(call.request).flag("deleted");
        let is_held = |state: &State| {
            let version = match number {
                Some(number) => state.version(subject, number),
                None => state.latest_version(subject),
            };
            version.is_some_and(|v| state.is_from_upstream(v.id) && (with_deleted || !v.is_deleted))
        };
        // Whether the centre is known to have deleted the version.
        let was_deleted = |state: &State| {
            let version = number.and_then(|number| state.version(subject, number));
            version.is_some_and(|version| version.is_deleted && state.is_from_upstream(version.id))
        };
        let check = Check::Version(subject.into(), number);
        if self.read(is_held).await? {
            match number {
                None => self.revalidate(&check).await,
                Some(_) => drop(self.upstream.checks.request(&check)),
            }
            return self.local(call).await;
        }
        let (link, path) = (&self.upstream.link, self.version_path(subject, number)?);
        let _lane = self.lane(subject).await?;
        if !self.read(is_held).await? {
            match link.get_cached(&path).await {
                Err(error) if error.status == 404 && with_deleted => {
                    let body = link.get_cached(&format!("{path}?deleted=true")).await?;
                    self.keep_version(subject, &body, true).await?
                }
                Err(error) if link::is_failure(&error) && self.read(was_deleted).await? => {
                    return self.local(call).await;
                }
                reply => self.keep_version(subject, &reply?, false).await?,
            };
        }
        self.local(call).await
    }

    /// Registers a schema or looks it up.
    async fn submit(self, call: Call<'_>, subject: &str, is_registration: bool) -> Reply {
        let Submission { id, version, definition } = submission(call)?;
        if is_registration && id.max(version) > Some(0) {
            return Err(belongs_to_centre("Import schemas with their ids or versions"));
        }
        let query = Query::parse(call.request);
        let find = async |is_loose| {
            let find = |state: &State, meter: &Meter| {
                copy::find((state, meter), subject, &definition, is_loose).map(|v| (v.number, v.id))
            };
            self.metered(&find).await
        };
        if let Some((number, _)) = find(false).await? {
            // If the centre has deleted the version, the schema must be registered again.
            self.revalidate(&Check::Version(subject.into(), Some(number))).await;
        }
        let forward = async {
            let _lane = self.lane(subject).await?;
            if let Some(found) = find(false).await? {
                return Ok(found);
            }
            if is_registration {
                let id =
                    self.register(subject, &definition, &flags(&query, &["normalize"])).await?;
                return Ok((0, id));
            }
            self.look_up(subject, &definition, &query).await
        };
        let (number, id) = match find(false).await? {
            Some(found) => found,
            None => match forward.await {
                Err(error) if link::is_failure(&error) => find(true).await?.ok_or(error)?,
                found => found?,
            },
        };
        if is_registration {
            let receipt = |state: &State| {
                let version = copy::live(state, subject).find(|version| version.id == id);
                let version = version.or_else(|| Some(state.uses(id).next()?.1));
                version.map_or_else(|| json!({ "id": id }), |it| rest::receipt(subject, it))
            };
            return Ok(to_body(&self.read(receipt).await?));
        }
        let format = query.text("format").map(|format| format!("&format={}", escaped(format)));
        let (subject, format) = (escaped(subject), format.unwrap_or_default());
        self.get(format!("/subjects/{subject}/versions/{number}?deleted=true{format}")).await
    }

    async fn look_up(
        self,
        subject: &str,
        definition: &Definition,
        query: &Query,
    ) -> Result<(u32, u32), Response> {
        let path = self.path("subjects", Some(subject))?;
        match self.post(&(path.clone() + &flags(query, &["normalize"])), definition).await {
            Err(error) if error.status == 404 && query.flag("deleted") => {
                let path = path + &flags(query, &["normalize", "deleted"]);
                self.keep_found(subject, &self.post(&path, definition).await?, true).await
            }
            reply => self.keep_found(subject, &reply?, false).await,
        }
    }

    /// Reads from the copy for a client whose permissions have been checked.
    async fn get(self, target: String) -> Reply {
        let request = Request { method: Method::GET, target, body: Bytes::new() };
        self.local(Call { request: &request, rights: &Unrestricted }).await
    }

    async fn config(self, call: Call<'_>, subject: Option<String>) -> Reply {
        let with_global = subject.is_some() && Query::parse(call.request).flag("defaultToGlobal");
        for subject in std::iter::once(subject).chain(with_global.then_some(None)) {
            self.path("config", subject.as_deref())?;
            let is_held = self.read(|state| state.config(subject.as_deref()).is_some()).await?;
            let check = Check::Config(subject);
            if is_held || self.upstream.checks.outcome(&check).is_some() {
                self.revalidate(&check).await;
            } else if let Ok(_lane) = self.lane(&call.request.target).await {
                // A client that is wrongly told that there is no level may set its own.
                self.check(&check).await;
            }
        }
        self.local(call).await
    }

    /// Forwards a subject's compatibility level, which the KafkaJS client sets after it registers a
    /// schema. Offline, it succeeds if that level already applies.
    async fn set_config(self, call: Call<'_>, subject: &str) -> Reply {
        let fields: Value = serde_json::from_slice(&call.request.body).unwrap_or_default();
        let mut set = fields.as_object().into_iter().flatten().filter(|(_, v)| !v.is_null());
        if set.any(|(name, _)| name != "compatibility") {
            return Err(belongs_to_centre("Change settings other than the compatibility level"));
        }
        let Some(level) = fields["compatibility"].as_str().map(str::to_uppercase) else {
            return Err(Response::error(42203, "Invalid compatibility level"));
        };
        let (body, path) = (json!({ "compatibility": level }), self.path("config", Some(subject))?);
        let _lane = self.lane(subject).await?;
        match self.upstream.link.send(Method::PUT, &path, Some(body.to_string())).await {
            Ok(_) => self.check(&Check::Config(Some(subject.into()))).await,
            Err(error) if link::is_failure(&error) => {
                let target = format!("/config/{}?defaultToGlobal=true", escaped(subject));
                if link::parse::<Value>(&self.get(target).await?)?["compatibilityLevel"] != level {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(to_body(&body))
    }
}

/// Whether the centre cannot add anything to the copy's answer.
fn is_final(reply: &Reply) -> bool {
    !matches!(reply, Err(error) if matches!(error.status, 403 | 404))
}

fn submission(call: Call<'_>) -> Result<Submission, Response> {
    serde_json::from_slice(&call.request.body).map_err(invalid_schema)
}

/// Builds a query string from those of the flags that are set. Nothing else is forwarded.
fn flags(query: &Query, names: &[&'static str]) -> String {
    let set = names.iter().filter(|name| query.flag(name)).map(|name| format!("{name}=true"));
    let text = set.collect::<Vec<_>>().join("&");
    if text.is_empty() { text } else { format!("?{text}") }
}

fn belongs_to_centre(action: &str) -> Response {
    not_permitted(format!("This gateway uses a central registry. {action} at the centre"))
}

fn to_body(value: &Value) -> Bytes {
    value.to_string().into()
}
