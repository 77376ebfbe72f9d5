//! Validates the schema in a request and finds the versions that are the same schema.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use weir_protocol::small::OrderBy;

use super::limits::{NAME_BYTES_MAX, RESPELLED_BYTES_MAX, RESPELLED_VERSIONS_MAX};
use super::{Call, Outcome, Response, contract, error, route};
use crate::format::{Invalid, SCHEMA_BYTES_MAX, Schema, SchemaType};
use crate::state::{Definition, REFERENCES_MAX, Reference, Resolved, Version};

/// The body of a request to register, look up or check a schema.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Submission {
    pub id: Option<i32>,
    pub version: Option<i32>,
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
}

/// A valid schema from a request.
pub struct Candidate {
    /// The text is in the form to store. Metadata and rules are as the client sent them.
    pub definition: Definition,
    pub schema: Schema,
    is_normalized: bool,
}

impl<'a> Call<'a> {
    pub(super) fn look_up(&self, subject: &str) -> Outcome {
        let submission = self.submission()?;
        let with_deleted = self.query.flag("deleted");
        self.require_subject(subject, with_deleted)?;
        if submission.schema.as_deref().is_none_or(str::is_empty) {
            return Err(error::schema_not_found());
        }
        let verbatim = self.find_verbatim(subject, &submission);
        let candidate = match self.candidate(subject, submission) {
            Ok(candidate) => candidate,
            Err(invalid) => return self.reply_with_version(subject, verbatim.ok_or(invalid)?),
        };
        let mut same = candidate.same_text(self, subject, with_deleted);
        same.order_by_key(|version| version.is_deleted);
        let wanted = &candidate.definition;
        // Serializers send no metadata, but must still find versions that inherited some.
        let found = (same.iter().find(|version| contract::is_same(wanted, &version.definition)))
            .or_else(|| same.iter().find(|version| contract::fits(wanted, &version.definition)));
        self.reply_with_version(subject, found.ok_or_else(error::schema_not_found)?)
    }

    /// Finds the version with exactly the text of a request. Clients can keep using a schema that
    /// another registry accepted, even if our parser rejects it.
    pub(super) fn find_verbatim(&self, subject: &str, sent: &Submission) -> Option<&'a Version> {
        let kind = parse_type(sent.schema_type.as_deref()).ok()?;
        let is_plain = sent.metadata.is_none() && sent.rule_set.is_none() && sent.id <= Some(0);
        self.state.versions(subject).iter().rfind(|version| {
            let stored = &version.definition;
            is_plain
                && !version.is_deleted
                && stored.kind == kind
                && Some(&stored.text) == sent.schema.as_ref()
                && stored.references == sent.references.as_deref().unwrap_or_default()
        })
    }

    /// Parses the body, and checks its size and the permission to read its references.
    pub(super) fn submission(&self) -> Result<Submission, Response> {
        let mut submission: Submission = self.json()?;
        if submission.schema.as_ref().is_some_and(|text| text.len() > SCHEMA_BYTES_MAX) {
            return Err(error::too_large("schema", SCHEMA_BYTES_MAX));
        }
        let references = submission.references.as_deref_mut().unwrap_or_default();
        if references.len() > REFERENCES_MAX {
            let problem = format!("the schema has more than {REFERENCES_MAX} references");
            return Err(error::invalid_schema(problem));
        }
        for reference in references {
            if reference.name.len() > NAME_BYTES_MAX {
                return Err(error::too_large("name of a reference", NAME_BYTES_MAX));
            }
            reference.subject = route::subject(&reference.subject)?;
            let number = u32::try_from(reference.version).unwrap_or(0);
            if !self.access.sees_version(&reference.subject, number) {
                self.access.check_read(&reference.subject)?;
            }
        }
        Ok(submission)
    }

    pub(super) fn candidate(
        &self,
        subject: &str,
        submission: Submission,
    ) -> Result<Candidate, Response> {
        let Submission { schema, schema_type, references, metadata, rule_set, .. } = submission;
        let mut definition = Definition {
            kind: parse_type(schema_type.as_deref())?,
            references: references.unwrap_or_default(),
            metadata: metadata.map(contract::clean_metadata).transpose()?,
            rule_set: rule_set.map(contract::clean_rule_set).transpose()?,
            text: schema.unwrap_or_default(),
        };
        if definition.text.trim().is_empty() {
            // A request with only metadata or rules applies them to the latest schema.
            let has_contract = definition.metadata.is_some() || definition.rule_set.is_some();
            let latest = self.state.latest_version(subject).filter(|_| has_contract);
            let latest = &latest.ok_or_else(|| error::invalid_schema("Empty schema"))?.definition;
            definition.kind = latest.kind;
            definition.references.clone_from(&latest.references);
            definition.text.clone_from(&latest.text);
        }
        for reference in &mut definition.references {
            let latest = self.state.latest_version(&reference.subject);
            if let Some(latest) = latest.filter(|_| reference.version == -1) {
                reference.version = i32::try_from(latest.number).unwrap_or(i32::MAX);
            }
        }
        let is_normalized =
            self.query.flag("normalize") || self.config_in_scope(subject).normalize == Some(true);
        if is_normalized {
            definition.references.sort();
            definition.references.dedup();
        }
        let definition = Arc::new(definition);
        let resolved = self.resolve(&definition).map_err(error::invalid_schema)?;
        let schema = self.meter.parse(&resolved).map_err(error::invalid_schema)?;
        let text = schema.text(is_normalized);
        // The text is copied into the version, its record and the response.
        self.meter.keep(resolved.footprint().kept_bytes + 3 * definition.bytes())?;
        drop(resolved);
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(error::too_large("schema", SCHEMA_BYTES_MAX));
        }
        let definition = Definition { text, ..Arc::unwrap_or_clone(definition) };
        Ok(Candidate { definition, schema, is_normalized })
    }

    /// Follows a schema's references, which must be of its own type.
    pub(super) fn resolve(&self, definition: &Arc<Definition>) -> Result<Resolved, Invalid> {
        let resolved = self.state.resolve(0, definition)?;
        match resolved.imports.iter().find(|(_, import)| import.kind != definition.kind) {
            Some((Reference { name, .. }, _)) => {
                Err(Invalid(format!("the reference \"{name}\" is to another schema type")))
            }
            None => Ok(resolved),
        }
    }
}

impl Candidate {
    /// The versions of a subject with this type, text and references, newest first.
    pub(super) fn same_text<'a>(
        &self,
        call: &Call<'a>,
        subject: &str,
        with_deleted: bool,
    ) -> Vec<&'a Version> {
        let versions = (call.state.versions(subject).iter().rev())
            .filter(|version| with_deleted || !version.is_deleted)
            .filter(|version| self.has_same_references(&version.definition));
        let exact: Vec<&Version> = (versions.clone())
            .filter(|version| version.definition.text == self.definition.text)
            .collect();
        if !exact.is_empty() {
            return exact;
        }
        let hash = |text: &str| BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
        let ours = Some(hash(&self.definition.text));
        let theirs = |version: &Version| {
            version
                .printed
                .hash(self.is_normalized, || Some(hash(&self.print(call, &version.definition)?)))
        };
        let mut bytes = 0;
        (versions.take(RESPELLED_VERSIONS_MAX))
            .take_while(|version| {
                bytes += version.definition.text.len();
                bytes <= RESPELLED_BYTES_MAX
            })
            .filter(|version| theirs(version) == ours)
            .filter(|version| self.has_same_text(call, &version.definition))
            .collect()
    }

    /// Other registries store other spellings of a schema, so this prints theirs our way.
    pub(super) fn has_same_text(&self, call: &Call<'_>, stored: &Arc<Definition>) -> bool {
        let ours = &self.definition.text;
        self.has_same_references(stored)
            && (stored.text == *ours || self.print(call, stored).is_some_and(|it| it == *ours))
    }

    fn print(&self, call: &Call<'_>, stored: &Arc<Definition>) -> Option<String> {
        Some(call.meter.parse(&call.resolve(stored).ok()?).ok()?.text(self.is_normalized))
    }

    fn has_same_references(&self, stored: &Definition) -> bool {
        let (ours, theirs) = (&self.definition.references, &stored.references);
        let is_reordered = || {
            ours.iter().all(|reference| theirs.contains(reference))
                && theirs.iter().all(|reference| ours.contains(reference))
        };
        stored.kind == self.definition.kind
            && (ours == theirs || self.is_normalized && is_reordered())
    }
}

fn parse_type(name: Option<&str>) -> Result<SchemaType, Response> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(SchemaType::Avro) };
    serde_json::from_value(json!(name))
        .map_err(|_| error::invalid_schema("the schema type must be AVRO, PROTOBUF or JSON"))
}
