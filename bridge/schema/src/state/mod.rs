//! The registry's state: a fold over the records of `_schemas`.
//!
//! The state is the same whether or not the topic has been compacted. It keeps each schema's text
//! once and never parses it, so it serves whatever another registry accepted.

mod record;
mod resolve;
mod settings;
mod size;
mod spelling;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use self::record::{Definition, Entry, Guid, Record, Reference};
pub use self::resolve::{REFERENCES_MAX, Resolved};
pub use self::settings::{Config, Level, Mode};
use self::size::entry_bytes;
use self::spelling::Spellings;
use super::format::Invalid;

/// The highest id and version number. Clients hold both in signed 32-bit integers.
pub const NUMBER_MAX: u32 = i32::MAX as u32;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Each list is sorted by version number and is not empty.
    subjects: BTreeMap<Arc<str>, Vec<Version>>,
    /// The versions that have an id. Each list is sorted and is not empty.
    uses: HashMap<u32, Vec<Use>>,
    spellings: Spellings,
    /// The empty name stands for the whole registry, here and in `modes`.
    configs: HashMap<String, Config>,
    modes: HashMap<String, Mode>,
    highest_id: u32,
    upstream_ids: HashSet<u32>,
    /// See [`State::bytes`].
    bytes: usize,
}

/// One version of a subject.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub number: u32,
    pub id: u32,
    pub guid: Option<Guid>,
    /// Soft-deleted. The id still resolves.
    pub is_deleted: bool,
    pub definition: Arc<Definition>,
    pub printed: Printed,
}

/// Hashes of a version's text as we print it, plain and normalized. The first lookup that needs one
/// fills it in, so that later ones do not parse the version again. It is a cache, not state.
#[derive(Clone, Debug, Default)]
pub struct Printed([OnceLock<u64>; 2]);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Use {
    /// The id already stood for another text. Such a version sorts last, so the id keeps its
    /// meaning. Only other registries write these.
    is_conflicting: bool,
    subject: Arc<str>,
    number: u32,
}

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    version: Option<u32>,
}

/// The fields of all values that are not schemas or configurations.
#[derive(Deserialize)]
struct Fields {
    id: Option<u32>,
    version: Option<u32>,
    mode: Option<Mode>,
}

impl State {
    /// Applies the next record of the topic. Records of unknown types are skipped. A malformed
    /// value counts as a tombstone, because compaction will drop the value before it.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let spelling = key;
        let Some(key) = parse::<Key>(Some(key)) else { return };
        self.spellings.note(&key, spelling, value.is_some());
        let subject = key.subject.unwrap_or_default();
        let fields = || parse::<Fields>(value);
        match (key.keytype.as_str(), key.version) {
            ("SCHEMA", Some(number)) => {
                // Even a schema that we cannot read may have its id in records.
                self.reserve(fields().and_then(|fields| fields.id));
                match parse::<Entry>(value) {
                    Some(entry) if entry.id <= NUMBER_MAX => self.insert(&subject, number, entry),
                    _ => {
                        if value.is_some() {
                            log::warn!("schemas: version {number} of {subject:?} is malformed");
                        }
                        self.remove(&subject, number);
                    }
                }
            }
            ("CONFIG", _) => {
                set((&mut self.configs, &mut self.bytes), subject, parse(value), Config::bytes);
            }
            ("MODE", _) => {
                let mode = fields().and_then(|fields| fields.mode);
                set((&mut self.modes, &mut self.bytes), subject, mode, |_| 0);
            }
            ("DELETE_SUBJECT", _) => {
                let Some(last) = fields().and_then(|fields| fields.version) else { return };
                for version in self.subjects.get_mut(subject.as_str()).into_iter().flatten() {
                    version.is_deleted |= version.number <= last;
                }
            }
            ("CLEAR_SUBJECT", _) if value.is_some() => self.clear(&subject),
            ("NOOP", _) if subject == record::HIGHEST_ID => {
                self.reserve(fields().and_then(|fields| fields.id));
            }
            ("NOOP", _) if subject.starts_with(record::UPSTREAM_ID) => {
                self.upstream_ids.extend(fields().and_then(|fields| fields.id));
            }
            _ => {}
        }
    }

    /// The subject that a record is about, unless it concerns the whole registry.
    pub fn subject_of(key: &[u8]) -> Option<String> {
        let key = parse::<Key>(Some(key)).filter(|key| key.keytype != "NOOP")?;
        key.subject.filter(|subject| !subject.is_empty())
    }

    /// Whether the central registry has assigned this id.
    pub fn is_from_upstream(&self, id: u32) -> bool {
        self.upstream_ids.contains(&id)
    }

    /// The schema with this id, even if it is soft-deleted. The error is a missing reference.
    pub fn schema(&self, id: u32) -> Option<Result<Resolved, Invalid>> {
        Some(self.resolve(id, self.definition(id)?))
    }

    pub fn definition(&self, id: u32) -> Option<&Arc<Definition>> {
        let in_default_context = self.uses(id).find(|(subject, _)| context(subject).is_empty());
        Some(&in_default_context.or_else(|| self.uses(id).next())?.1.definition)
    }

    pub fn guid(&self, id: u32) -> Option<Guid> {
        self.uses(id).find_map(|(_, version)| version.guid)
    }

    /// The ids of the schema with this GUID.
    pub fn ids_of(&self, guid: Guid) -> impl Iterator<Item = u32> {
        self.all_versions().filter(move |(_, it)| it.guid == Some(guid)).map(|(_, it)| it.id)
    }

    /// The versions that have this id, including soft-deleted ones, with their subjects.
    pub fn uses(&self, id: u32) -> impl Iterator<Item = (&str, &Version)> {
        let uses = self.uses.get(&id).into_iter().flatten();
        uses.filter_map(|by| Some((&*by.subject, self.version(&by.subject, by.number)?)))
    }

    /// All subjects in order, with their versions, including soft-deleted ones.
    pub fn subjects(&self) -> impl Iterator<Item = (&str, &[Version])> {
        self.subjects.iter().map(|(subject, versions)| (&**subject, versions.as_slice()))
    }

    /// The versions that refer directly to a subject, each with the version number it refers to.
    pub fn referrers<'a>(
        &'a self,
        subject: &'a str,
    ) -> impl Iterator<Item = (u32, &'a str, &'a Version)> {
        self.all_versions().flat_map(move |(name, version)| {
            let references = version.definition.references.iter();
            references.filter(move |reference| reference.subject == subject).filter_map(
                move |reference| Some((u32::try_from(reference.version).ok()?, name, version)),
            )
        })
    }

    /// The versions of all subjects in order, including soft-deleted ones.
    pub fn all_versions(&self) -> impl Iterator<Item = (&str, &Version)> {
        self.subjects().flat_map(|(name, versions)| versions.iter().map(move |each| (name, each)))
    }

    /// A subject's versions, oldest first, including soft-deleted ones.
    pub fn versions(&self, subject: &str) -> &[Version] {
        self.subjects.get(subject).map_or(&[], Vec::as_slice)
    }

    /// A version, even if it is soft-deleted.
    pub fn version(&self, subject: &str, number: u32) -> Option<&Version> {
        let versions = self.versions(subject);
        versions.get(versions.binary_search_by_key(&number, |version| version.number).ok()?)
    }

    pub fn latest_version(&self, subject: &str) -> Option<&Version> {
        self.versions(subject).iter().rfind(|version| !version.is_deleted)
    }

    /// The subject that a name stands for: its alias if it has one, or else itself.
    pub fn unalias<'a>(&'a self, subject: &'a str) -> &'a str {
        let alias = self.configs.get(subject).and_then(|config| config.alias.as_deref());
        alias.filter(|alias| !alias.is_empty()).unwrap_or(subject)
    }

    /// The configuration set on exactly this subject, or on the registry.
    pub fn config(&self, subject: Option<&str>) -> Option<&Config> {
        self.configs.get(subject.unwrap_or_default())
    }

    /// The mode set on exactly this subject, or on the registry.
    pub fn mode(&self, subject: Option<&str>) -> Option<Mode> {
        self.modes.get(subject.unwrap_or_default()).copied()
    }

    /// The highest id ever used, or 0.
    pub fn highest_id(&self) -> u32 {
        self.highest_id
    }

    /// The number of versions of all subjects, including soft-deleted ones.
    pub fn version_count(&self) -> usize {
        self.subjects.values().map(Vec::len).sum()
    }

    /// The number of configurations and modes that are set.
    pub fn setting_count(&self) -> usize {
        self.configs.len() + self.modes.len()
    }

    /// The room that all versions and settings take, in memory and in the compacted log.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn reserve(&mut self, id: Option<u32>) {
        self.highest_id = self.highest_id.max(id.filter(|id| *id <= NUMBER_MAX).unwrap_or(0));
    }

    fn insert(&mut self, subject: &str, number: u32, entry: Entry) {
        let Entry { id, guid, definition, deleted, .. } = entry;
        let served = self.uses(id).find(|(other, _)| context(other) == context(subject));
        let served = served.map(|(_, version)| &version.definition);
        let is_conflicting = served.is_some_and(|served| **served != definition);
        let shared = served.filter(|_| !is_conflicting).cloned();
        self.remove(subject, number);
        let definition = shared.unwrap_or_else(|| Arc::new(definition));
        self.bytes += entry_bytes(subject) + definition.bytes();
        let entry = self.subjects.entry(subject.into());
        let name = entry.key().clone();
        let versions = entry.or_default();
        let index = versions.partition_point(|version| version.number < number);
        let printed = Printed::default();
        versions
            .insert(index, Version { number, id, guid, is_deleted: deleted, definition, printed });
        let added = Use { is_conflicting, subject: name, number };
        let uses = self.uses.entry(id).or_default();
        uses.insert(uses.partition_point(|other| *other < added), added);
    }

    fn remove(&mut self, subject: &str, number: u32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let Ok(index) = versions.binary_search_by_key(&number, |version| version.number) else {
            return;
        };
        let Version { id, definition, .. } = versions.remove(index);
        self.bytes -= entry_bytes(subject) + definition.bytes();
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        let Some(uses) = self.uses.get_mut(&id) else { return };
        uses.retain(|by| (&*by.subject, by.number) != (subject, number));
        if uses.is_empty() {
            self.uses.remove(&id);
        }
    }

    /// Drops the soft-deleted versions of a subject, or of all. Confluent's registry asks for this
    /// when it enters IMPORT mode; ours writes tombstones instead.
    fn clear(&mut self, subject: &str) {
        let mut deleted = Vec::new();
        for (name, versions) in &self.subjects {
            if subject.is_empty() || subject == &**name {
                let versions = versions.iter().filter(|version| version.is_deleted);
                deleted.extend(versions.map(|version| (name.clone(), version.number)));
            }
        }
        for (name, number) in deleted {
            self.remove(&name, number);
        }
    }
}

impl Version {
    pub fn entry(&self, subject: &str) -> Entry {
        Entry {
            subject: subject.into(),
            version: self.number,
            id: self.id,
            guid: self.guid,
            definition: Definition::clone(&self.definition),
            deleted: self.is_deleted,
        }
    }
}

impl Printed {
    pub fn hash(&self, is_normalized: bool, compute: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let cell = &self.0[usize::from(is_normalized)];
        cell.get().copied().or_else(|| compute().map(|hash| *cell.get_or_init(|| hash)))
    }
}

impl PartialEq for Printed {
    fn eq(&self, _: &Printed) -> bool {
        true
    }
}

/// The context of a subject like `:.context:name`, or else the empty default context. Confluent's
/// registry numbers each context separately, so a topic that it wrote can have an id in several.
pub fn context(subject: &str) -> &str {
    subject.strip_prefix(":.").and_then(|rest| rest.split_once(':')).map_or("", |(name, _)| name)
}

fn parse<T: DeserializeOwned>(json: Option<&[u8]>) -> Option<T> {
    serde_json::from_slice(json?).ok()
}

/// Sets or removes a setting, and updates the total of bytes.
fn set<T>(
    (map, total): (&mut HashMap<String, T>, &mut usize),
    subject: String,
    value: Option<T>,
    bytes: fn(&T) -> usize,
) {
    let bytes = |value: Option<&T>| value.map_or(0, |it| entry_bytes(&subject) + bytes(it));
    *total = *total + bytes(value.as_ref()) - bytes(map.get(&subject));
    match value {
        Some(value) => map.insert(subject, value),
        None => map.remove(&subject),
    };
}
