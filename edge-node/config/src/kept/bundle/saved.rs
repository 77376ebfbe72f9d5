//! A gateway's settings as a backup holds them: one part without secrets, and one with them.
//!
//! Without its secret, a sink or a mirror is still restored, so that it keeps its records and the
//! status says what it lacks. Its setting then refers to the file or variable that it used before.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use super::{Bundle, has_references, is_file_key, is_in_name, read};
use crate::kept::units::{self, Units};
use crate::kept::{DATA, FILE, FILES, Kept, create_private};
use crate::layer::NAMED_LISTS;
use crate::tree::Kind;
use crate::{Config, Origin, Setting, Sources};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use weir_mirror::fleet::orders::is_within;
use weir_protocol::checksum::crc32c;
use weir_protocol::small::OrderBy;

/// A restore puts the log in a new place, and a token works only once.
const NEVER_SAVED: [&str; 3] = ["node.data", "flash.path", "cluster.join"];

/// The last words of the keys whose files are no secret, unless they hold a private key too.
const PUBLIC_FILES: [&str; 7] =
    ["ca", "certificate", "issuer", "crl", "intermediates", "order_keys", "acl_file"];

/// The sections whose keys only make sense together, like those of a mirror.
const COHERENT: [&str; 3] = ["tls", "schemas", "connect"];

/// A gateway cannot start without these files, but it can without these settings.
const DISPENSABLE: [&[&str]; 2] = [
    &["auth.password_file"],
    &["tls.certificate", "tls.key", "tls.intermediates", "tls.issuer", "tls.issuer_key"],
];

/// The settings without their secrets. The JSON keys are a stored format.
#[derive(Deserialize, Serialize)]
pub struct Saved {
    bundle: Bundle,
    withheld: Vec<Withheld>,
    /// A checksum of the public part of each setting that has secrets. Secrets from an earlier
    /// backup are used only if it is the same, so that a password never goes to another server.
    checksums: BTreeMap<String, String>,
}

#[derive(Deserialize, Serialize)]
struct Withheld {
    /// The key in the bundle, such as `mirror.central`.
    unit: String,
    /// The key that has the secret, such as `mirror.central.password_file`.
    key: String,
    place: Place,
}

/// The place where the restored setting expects its secret.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Place {
    File(String),
    Variable(String),
    /// A new file, for a text that was in the settings themselves.
    NewFile(String),
    /// The value, which has `***` in place of the secret.
    Value,
    /// The whole setting is left out.
    Nowhere,
}

/// The complete form of the settings that have secrets. The JSON keys are a stored format.
#[derive(Deserialize, Serialize)]
pub struct Secrets {
    bundle: Bundle,
    checksums: BTreeMap<String, String>,
}

impl Sources {
    pub fn save(&self) -> Result<Saved, String> {
        let config = self.load()?;
        let (bundle, withheld, checksums) = Default::default();
        let mut saved = Saved { bundle, withheld, checksums };
        for (unit, value) in units::split(self.values()?.0) {
            if !NEVER_SAVED.contains(&&*unit) {
                saved.add(unit, value.kind, &config);
            }
        }
        let checksum =
            |it: &Withheld| (it.unit.clone(), saved.checksum(&it.unit, config.settings()));
        saved.checksums = saved.withheld.iter().map(checksum).collect();
        Ok(saved)
    }

    /// Returns the secrets that `saved` lacks, and notes there which of them cannot be read.
    pub fn save_secrets(&self, saved: &mut Saved) -> Result<Secrets, String> {
        let bundle = self.export(&|unit| saved.checksums.contains_key(unit))?;
        saved.bundle.missing.extend(bundle.missing.iter().cloned());
        saved.bundle.missing.order_by_key(String::clone);
        saved.bundle.missing.dedup();
        Ok(Secrets { bundle, checksums: saved.checksums.clone() })
    }

    /// Fails if [`Sources::restore`] would give an invalid configuration.
    pub fn check_restore(&self, saved: &Saved) -> Result<(), String> {
        let units = self.restored_units(saved)?;
        self.load_keeping(&saved.bundle, &|unit| units.contains(&unit)).map(drop)
    }

    /// Keeps the saved settings in the data directory.
    pub fn restore(&self, saved: &Saved) -> Result<(), String> {
        let units = self.restored_units(saved)?;
        let keys = |unit: &str| units.contains(&unit);
        self.keep(&saved.bundle, &keys)?;
        Kept { is_restored: true, ..self.adopt(&saved.bundle, &keys)? }.write(&self.data()?)?;
        // The operator may have to put secrets there.
        create_private(&self.data()?.join(FILES))
    }

    /// A setting that lacks its secret does not replace the gateway's own.
    fn restored_units<'s>(&self, saved: &'s Saved) -> Result<Vec<&'s str>, String> {
        let own = units::split(self.own_values()?.0);
        let is_incomplete = |unit: &str| saved.withheld.iter().any(|it| it.unit == unit);
        let yields = |it: &str| is_outdated(it, &own) || is_incomplete(it) && own.contains_key(it);
        Ok(saved.bundle.keys().filter(|it| !yields(it)).collect())
    }
}

impl Saved {
    pub fn has_secrets(&self) -> bool {
        !self.withheld.is_empty()
    }

    /// The keys that would lack their secrets, given [`Secrets`] with these checksums.
    pub fn secret_keys_beyond(&self, checksums: &BTreeMap<String, String>) -> Vec<String> {
        let is_uncovered = |it: &&Withheld| checksums.get(&it.unit) != self.checksums.get(&it.unit);
        let withheld = self.withheld.iter().filter(is_uncovered);
        let mut keys: Vec<String> = withheld.map(|it| it.key.clone()).collect();
        keys.dedup();
        keys
    }

    /// Says which files the gateway could not read.
    pub fn unreadable(&self) -> &[String] {
        self.bundle.missing()
    }

    /// Completes the settings that have not changed since their secrets were saved.
    pub fn add_secrets(&mut self, Secrets { mut bundle, checksums }: Secrets) {
        let is_current = |unit: &str| checksums.get(unit) == self.checksums.get(unit);
        bundle.retain(|unit, _| is_current(unit));
        self.withheld.retain(|it| bundle.get(&it.unit).is_none());
        let is_of_bundle = |line: &str| bundle.keys().any(|unit| line.starts_with(unit));
        let is_new = |line: &&String| is_of_bundle(line) && !self.bundle.missing.contains(line);
        let missing: Vec<String> = bundle.missing.iter().filter(is_new).cloned().collect();
        self.bundle.settings.extend(bundle.settings);
        self.bundle.files.extend(bundle.files);
        self.bundle.missing.extend(missing);
    }

    /// Gives the gateway another id, which the voters of its old site do not know.
    pub fn renumber(&mut self, node: i32) {
        if self.bundle.get("cluster.voters").is_some() {
            self.bundle.missing.push("cluster.voters: the list names the previous id".into());
        }
        self.bundle.retain(|unit, _| !["cluster.voters", "node.roles"].contains(&unit));
        self.bundle.set("node.id", &node.to_string());
    }

    /// Leaves out the settings whose missing files would prevent a start. Returns a line for
    /// everything that a gateway in the directory `data` of this machine will lack.
    pub fn prepare(&mut self, data: &Path) -> Vec<String> {
        let placed = |text: &str| text.replace(DATA, &data.display().to_string());
        let mut present = DISPENSABLE.concat();
        present.retain(|unit| self.bundle.get(unit).is_some());
        let mut lines = self.bundle.missing.clone();
        for Withheld { unit, key, place } in &self.withheld {
            let together = DISPENSABLE.iter().find(|keys| keys.contains(&&**unit));
            let lack = match (place, together) {
                (Place::File(path), _) if Path::new(&placed(path)).exists() => continue,
                (Place::File(path), _) if unit == "cluster.secret_file" => format!(
                    "the file {path}, without which the gateway cannot start. Put it back, or \
                     write the same new secret there on every gateway"
                ),
                (Place::File(path), Some(keys)) => {
                    let dropped: Vec<&str> =
                        present.iter().copied().filter(|it| keys.contains(it)).collect();
                    self.bundle.retain(|unit, _| !keys.contains(&unit));
                    format!("the file {path}. Put it back, and set {} again", dropped.join(", "))
                }
                (Place::File(path), None) => format!("the file {path}. Put it back"),
                (Place::Variable(name), _) => format!("the variable {name}. Set it again"),
                (Place::NewFile(name), _) => {
                    format!("its value. Write it to {}", data.join(FILES).join(name).display())
                }
                (Place::Value, _) => {
                    format!("a part of its value. Replace *** in {}", data.join(FILE).display())
                }
                (Place::Nowhere, _) => format!("its value, and so all of {unit}. Set it up again"),
            };
            lines.push(format!("{key}: {}", placed(&lack)));
        }
        lines
    }

    fn add(&mut self, unit: String, mut kind: Kind, config: &Config) {
        // The copies in the data directory move with it.
        let copies = format!("{}/{FILES}/", config.node.data.display());
        let moved = |text: &str| text.replace(&copies, &format!("{DATA}/{FILES}/"));
        let is_hidden = |it: &&Setting| it.is_hidden() && is_within(&it.key, &unit);
        let mut hidden: Vec<&Setting> = config.settings().iter().filter(is_hidden).collect();
        let mut places = Vec::new();
        units::edit_texts(&unit, &mut kind, &mut |key, text| {
            let is_expanded = has_references(key);
            let setting = hidden.iter().position(|it| it.key.eq_ignore_ascii_case(key));
            let found = match setting {
                Some(at) if is_expanded => {
                    let name = hidden.remove(at).key.replace(|c| !is_in_name(c), "_");
                    *text = format!("${{file:{DATA}/{FILES}/{name}}}");
                    vec![Place::NewFile(name)]
                }
                // A sink must not post a body that is not its own.
                Some(at) if !key.starts_with("sink.") => {
                    text.clone_from(&hidden.remove(at).value);
                    vec![Place::Value]
                }
                None if is_expanded => references(text),
                None if is_file_key(key) && !text.is_empty() => self.copy_if_public(key, text),
                _ => Vec::new(),
            };
            for mut place in found {
                if let Place::File(path) = &mut place
                    && path.starts_with(&copies)
                {
                    *path = moved(path);
                    *text = moved(text);
                }
                places.push((key.to_string(), place));
            }
        });
        if hidden.is_empty() {
            self.bundle.settings.insert(unit.clone(), units::literal(&kind));
        } else {
            self.bundle.retain(|_, _| true);
            places = hidden.iter().map(|it| (it.key.clone(), Place::Nowhere)).collect();
        }
        let withheld = |(key, place)| Withheld { unit: unit.clone(), key, place };
        self.withheld.extend(places.into_iter().map(withheld));
    }

    /// Makes `path` refer to a copy, or else returns the place of the secret file.
    fn copy_if_public(&mut self, key: &str, path: &mut String) -> Vec<Place> {
        let original = path.trim_matches('"').to_string();
        let has_name =
            |name: &&str| key.strip_suffix(name).is_some_and(|it| it.ends_with(['.', '_']));
        match PUBLIC_FILES.iter().any(has_name).then(|| read(Path::new(&original))) {
            Some(content) if !content.as_ref().is_ok_and(|it| has_private_key(it)) => {
                *path = self.bundle.copy(key, content).unwrap_or(original);
                Vec::new()
            }
            _ => vec![Place::File(original)],
        }
    }

    fn checksum(&self, unit: &str, settings: &[Setting]) -> String {
        let whole = COHERENT.into_iter().find(|it| is_within(unit, it)).unwrap_or(unit);
        let is_set = |it: &&Setting| it.origin != Origin::Default && is_within(&it.key, whole);
        let values = settings.iter().filter(is_set).map(|it| format!("{}={}\n", it.key, it.value));
        // A renewed certificate may have another key.
        let files = self.bundle.files.iter().filter(|(name, _)| {
            is_within(name, whole) && (name.ends_with("certificate") || name.ends_with("issuer"))
        });
        let text: String = values.chain(files.map(|(_, content)| content.clone())).collect();
        format!("{:08x}", crc32c(text.as_bytes()))
    }
}

impl Secrets {
    /// Identifies the settings that these secrets belong to, without revealing any.
    pub fn checksums(&self) -> &BTreeMap<String, String> {
        &self.checksums
    }
}

/// Whether a restored mirror, sink or source is absent from a list that the gateway has itself. It
/// may have been renamed since the backup, and would then send everything twice.
pub(in crate::kept) fn is_outdated(unit: &str, own: &Units) -> bool {
    let item = if unit == "fleet.mirror" { "mirror" } else { unit };
    let list = NAMED_LISTS.into_iter().find(|list| is_within(item, list));
    !own.contains_key(unit) && list.is_some_and(|list| own.keys().any(|it| is_within(it, list)))
}

/// Lists the files and variables that a sink's URL or header refers to.
fn references(text: &str) -> Vec<Place> {
    let place = |reference: &str| match reference.strip_prefix("file:") {
        Some(path) => Place::File(path.into()),
        None => Place::Variable(reference.into()),
    };
    let text = text.replace("$${", "");
    text.split("${").skip(1).filter_map(|it| Some(place(it.split_once('}')?.0))).collect()
}

/// Also finds one in UTF-16.
fn has_private_key(content: &[u8]) -> bool {
    String::from_utf8_lossy(content).replace('\0', "").contains("PRIVATE KEY")
}
