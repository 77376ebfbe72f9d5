//! Gets answers from central registries that lack an endpoint, or deny it to the gateway's login.

use serde_json::{Value, json};

use super::copy::PARKED;
use super::link::{self, Reply, parse};
use super::{Relay, names};
use crate::rest::{Response, Rights};
use crate::state::{Definition, Entry};
use weir_net::http::escaped;
use weir_protocol::small::OrderBy;

/// The most subjects in which an id is looked for. Each costs a request.
const SEARCHED_MAX: usize = 100;

/// Holds the schemas whose subject the centre does not reveal. As with an internal topic, only
/// administrators may read it.
const UNKNOWN_SUBJECT: &str = "__unknown";

impl Relay<'_> {
    /// Copies the schema with an id, and finds its subject by lookups. Redpanda lists an id's
    /// versions only to a login that may describe the whole registry ("Schema Registry
    /// Authorization" in its manual). The client's hint is verified, since it decides permissions.
    pub(super) async fn search_id(
        self,
        id: u32,
        hint: Option<&str>,
        rights: &dyn Rights,
    ) -> Result<(), Response> {
        let (link, prefix) = (&self.upstream.link, &self.upstream.prefix);
        let hint = hint.filter(|subject| names::check(subject).is_ok());
        let query = hint.map(|it| format!("?subject={}", escaped(&prefix.at_centre(it))));
        let path = format!("schemas/ids/{id}{}", query.unwrap_or_default());
        let mut fields: serde_json::Map<_, _> = parse(&link.get_cached(&path).await?)?;
        let place = [("subject", json!(UNKNOWN_SUBJECT)), ("version", json!(1)), ("id", json!(id))];
        fields.extend(place.map(|(name, value)| (name.to_string(), value)));
        let entry = self.entry(Value::from(fields).to_string().as_bytes(), UNKNOWN_SUBJECT)?;
        if let Some(subject) = hint
            && self.keep_if_in(subject, &entry).await?
        {
            return Ok(());
        }
        // A client that keeps asking for a schema that it may not read causes no further search.
        if self.read(|state| state.is_from_upstream(id) && state.definition(id).is_some()).await? {
            return Ok(());
        }
        let listed: Vec<String> = match link.get_cached("subjects").await {
            Err(error) if error.status < 500 || link::is_unsupported(&error) => Vec::new(),
            reply => parse(&reply?)?,
        };
        let mut subjects: Vec<_> = listed.iter().filter_map(|it| prefix.at_gateway(it)).collect();
        subjects.retain(|subject| names::check(subject).is_ok() && Some(*subject) != hint);
        subjects.order_by_key(|subject| !rights.may_read(subject));
        for subject in subjects.into_iter().take(SEARCHED_MAX) {
            if self.keep_if_in(subject, &entry).await? {
                return Ok(());
            }
        }
        self.keep(Entry { version: PARKED, ..entry }).await
    }

    /// Copies a subject's version with this schema and id, and returns whether there is one.
    async fn keep_if_in(self, subject: &str, entry: &Entry) -> Result<bool, Response> {
        let path = self.path("subjects", Some(subject))? + "?deleted=true";
        match self.post(&path, &entry.definition).await {
            Ok(found) if parse::<Value>(&found)?["id"] == entry.id => {
                let kept = match self.keep_found(subject, &found, false).await {
                    Err(error) if error.status == 404 => {
                        self.keep_found(subject, &found, true).await
                    }
                    kept => kept,
                };
                kept.map(|_| true)
            }
            Err(error) if link::is_failure(&error) && !link::is_unsupported(&error) => Err(error),
            _ => Ok(false),
        }
    }

    /// Checks a schema against the versions that a registration would, one at a time. Karapace has
    /// no compatibility check without a version.
    pub(super) async fn check_each_version(
        self,
        subject: &str,
        definition: &Definition,
        query: &str,
    ) -> Reply {
        let link = &self.upstream.link;
        let path = self.path("subjects", Some(subject))? + "/versions";
        let mut numbers: Vec<u32> = match link.get(&path).await {
            Err(error) if error.status == 404 => Vec::new(),
            reply => parse(&reply?)?,
        };
        numbers.sort_unstable();
        let count =
            if numbers.len() > 1 && self.is_transitive(subject).await? { usize::MAX } else { 1 };
        for number in numbers.iter().rev().take(count) {
            let path = format!("compatibility/{path}/{number}{query}");
            let verdict = self.post(&path, definition).await?;
            if parse::<Value>(&verdict)?["is_compatible"] != true {
                return Ok(verdict);
            }
        }
        Ok(json!({ "is_compatible": true, "messages": [] }).to_string().into())
    }

    async fn is_transitive(self, subject: &str) -> Result<bool, Response> {
        let link = &self.upstream.link;
        let path = self.path("config", Some(subject))? + "?defaultToGlobal=true";
        let config: Value = match link.get(&path).await {
            Err(error) if error.status == 404 => parse(&link.get("config").await?)?,
            reply => parse(&reply?)?,
        };
        Ok(config["compatibilityLevel"].as_str().is_some_and(|it| it.ends_with("_TRANSITIVE")))
    }
}
