//! The settings of an order from the centre, which lie on top of a gateway's own.
//!
//! Sections are merged by key, and mirrors, sinks and MQTT sources by name. Any other list replaces
//! the gateway's.

#[cfg(test)]
mod tests;

use super::fleet::SITE;
use super::section::{expand, nearest};
use super::tree::{self, Kind, Source, Table, Value};
use super::{Config, Sources, credentials, enrolment, read};
use weir_admin::holdings::Outlet;
use weir_mirror::fleet::orders::is_within;

pub const BYTES_MAX: usize = 64 << 10;

/// The name of a layer in error messages.
pub(super) const NAME: &str = "the order";

/// The sections that `fleet.orders_may_set` can list, and the six permissions that name none.
const PERMISSIONS: &str = "auth connect flash fleet http kafka mirror mqtt queries schemas sink \
                           tls topic_defaults uplink commands credentials logs read release \
                           secrets";

/// These say who a gateway is and whom it obeys, or cannot be undone.
const FIXED: &str = "node cluster peer fleet.name fleet.labels fleet.order_keys \
                     fleet.orders_may_set fleet.confirm_within flash.path flash.bytes \
                     flash.slot_bytes fleet.enrol_username fleet.enrol_password_file \
                     fleet.enrol_bootstrap fleet.enrol_sasl fleet.readable";

pub(super) const NAMED_LISTS: [&str; 3] = ["mirror", "sink", "mqtt.source"];
pub const REPLACED_LISTS: [&str; 2] = ["mqtt.rule", "mqtt.downlink"];

/// The keys that decide who receives a section's credentials, by their first word.
const DESTINATIONS: [&str; 8] =
    ["bootstrap", "url", "upstream", "tls", "ca", "sasl", "proxy", "oauth"];

/// The words of other keys for addresses and logins.
const LOCAL_WORDS: [&str; 7] =
    ["listen", "websocket", "advertise", "username", "file", "certificate", "header"];

/// Parts of the names of headers and URL parameters that hold secrets.
pub(super) const SECRET_NAMES: [&str; 7] =
    ["auth", "cookie", "key", "pass", "secret", "sig", "token"];

impl Sources {
    /// Loads the configuration with a layer, if the gateway's own settings permit that layer.
    pub fn load_with(&self, layer: &str) -> Result<Config, String> {
        self.load_with_files(layer, &[])
    }

    /// The same with the keys and paths of ordered [files](credentials).
    pub fn load_with_files(
        &self,
        layer: &str,
        files: &[(String, String)],
    ) -> Result<Config, String> {
        let (mut values, has_file_settings) = self.values()?;
        let Config { fleet, enrolment, .. } = read(values.clone())?;
        let policy = fleet.and_then(|fleet| fleet.orders).ok_or("fleet.order_keys is not set")?;
        files.iter().try_for_each(|it| credentials::permit(&policy, enrolment.is_some(), &it.0))?;
        let layer = parse(NAME, layer)?;
        for (key, _) in leaves("", &layer) {
            if key.strip_suffix(".name").is_none_or(|list| !NAMED_LISTS.contains(&list)) {
                policy.permit(&key)?;
            }
        }
        expand_all(&mut values);
        enrolment::prepare(&mut values);
        credentials::put_all(&mut values, files);
        let own = logins("", &values);
        merge("", &mut values, layer)?;
        credentials::put_all(&mut values, files);
        if let Some((section, _)) = logins("", &values).iter().find(|it| !own.contains(it)) {
            policy.permit("secrets").map_err(|why| {
                format!("it changes the credentials of {section} or their destination, but {why}")
            })?;
        }
        let mut config = Config { has_file_settings, ..read(values)? };
        // An ordered mirror must not open its topics to questions.
        config.fleet.iter_mut().for_each(|fleet| fleet.orders = Some(policy.clone()));
        match config.fleet.as_ref().is_some_and(|fleet| fleet.mirror.is_some()) {
            true => Ok(config),
            false => Err("it leaves the site no mirror to report through".into()),
        }
    }
}

/// The keys and lists that a layer sets, spelt as in a [`crate::Setting`].
pub fn keys(text: &str) -> Vec<String> {
    values(text).into_iter().map(|(key, _)| key).collect()
}

/// The same, with their values.
pub fn values(text: &str) -> Vec<(String, String)> {
    parse(NAME, text).map(|layer| named_keys("", &layer)).unwrap_or_default()
}

/// The upward mirrors and the sinks that a site would have with a layer, given its `own`.
pub fn outlets(text: &str, site: &str, mut own: Vec<Outlet>) -> Vec<Outlet> {
    let layer = parse(NAME, text).unwrap_or_default();
    for (list, is_sink) in [("mirror", false), ("sink", true)] {
        for item in layer.get(list).into_iter().flat_map(tables) {
            let text = |key| item.get(key).map(|it| spelled(it).replace(SITE, site));
            let texts = |key| match &item.get(key)?.kind {
                Kind::Array(items) => {
                    Some(items.iter().map(|it| spelled(it).replace(SITE, site)).collect())
                }
                _ => Some(vec![text(key)?]),
            };
            let name = text("name").unwrap_or_default();
            let known = own.extract_if(.., |it| (it.is_sink, &it.name) == (is_sink, &name)).next();
            let known = known.unwrap_or_default();
            let is = |key, value, otherwise| text(key).map_or(otherwise, |it| it == value);
            let address = |it: String| it.rsplit("://").next().unwrap_or_default().to_string();
            let brokers =
                texts("bootstrap").map(|all: Vec<String>| all.into_iter().map(address).collect());
            own.extend((!is("direction", "down", false)).then(|| Outlet {
                topics: texts("topics").unwrap_or(known.topics),
                bootstrap: brokers.unwrap_or(known.bootstrap),
                prefix: text("prefix").unwrap_or(known.prefix),
                starts_at_latest: is("start", "latest", known.starts_at_latest),
                is_live_first: is("order", "live-first", known.is_live_first),
                has_gzip: is("gzip", "true", known.has_gzip),
                is_sink,
                name,
            }));
        }
    }
    // The rest of a downward mirror's keys are in the site's own file.
    own.retain(|it| it.is_sink || !it.bootstrap.is_empty());
    own
}

/// Removes the name or number of a mirror, a rule or the like from the key of a [`crate::Setting`].
pub fn unnamed(key: &str) -> String {
    let within = |list: &&str| {
        let (_, rest) = key.strip_prefix(*list)?.strip_prefix('.')?.split_once('.')?;
        Some(format!("{list}.{rest}"))
    };
    NAMED_LISTS.iter().chain(&REPLACED_LISTS).find_map(within).unwrap_or_else(|| key.into())
}

/// Whether a key holds an address or a login, which sites that are otherwise alike differ in.
pub fn is_of_site(key: &str) -> bool {
    let is_local = |word: &str| DESTINATIONS.contains(&word) || LOCAL_WORDS.contains(&word);
    let key = unnamed(key);
    is_fixed(&key) || key.split(['.', '_']).any(is_local)
}

/// Finds the mistakes that do not depend on a site's own settings. `name` is that of the file.
pub fn check(name: &str, text: &str) -> Result<(), String> {
    let errors = read(parse(name, text)?).err().unwrap_or_default();
    // Errors about a whole section, which may be incomplete, have a colon after its name.
    let is_of_one_key = |error: &&str| {
        let message = error.strip_prefix(name).and_then(|rest| rest.split_once(": "));
        let subject = message.and_then(|(_, message)| message.split(' ').next());
        subject.is_some_and(|it| !it.ends_with(':') || it.starts_with("topic_defaults."))
    };
    let errors: Vec<&str> = errors.lines().filter(is_of_one_key).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

pub(super) fn check_permission(entry: &str) -> Result<(), String> {
    let known: Vec<String> = PERMISSIONS.split(' ').map(String::from).collect();
    if is_fixed(entry) {
        Err(format!("lists \"{entry}\", which no order can set"))
    } else if known.iter().any(|section| is_within(entry, section)) {
        Ok(())
    } else {
        Err(format!("lists the unknown \"{entry}\"{}", nearest(entry, &known)))
    }
}

pub(super) fn is_fixed(key: &str) -> bool {
    FIXED.split(' ').any(|fixed| is_within(key, fixed))
}

fn parse(name: &str, text: &str) -> Result<Table, String> {
    let layer = tree::parse(name, text)?;
    for (key, Value { kind, source }) in leaves("", &layer) {
        if is_fixed(&key) {
            return Err(format!("{source}: only the site's own file can set {key}"));
        }
        if kind.text().is_some_and(|text| has_secret(&key, &text)) {
            return Err(format!(
                "{source}: {key} seems to contain a secret, and other sites can read orders. \
                 Refer to a file on the gateway instead"
            ));
        }
    }
    Ok(layer)
}

fn has_secret(key: &str, text: &str) -> bool {
    let is_secret = |(name, value): (&str, &str)| {
        let name = name.to_lowercase();
        (name == "p" || SECRET_NAMES.iter().any(|it| name.contains(it))) && !value.contains("${")
    };
    if let Some(header) = key.strip_prefix("sink.header.") {
        return is_secret((header, text));
    }
    let Some((_, url)) = text.split_once("://") else { return false };
    let login = url.split('/').next().and_then(|authority| authority.rsplit_once('@'));
    let mut parameters = url.split(['?', '&']).skip(1).filter_map(|it| it.split_once('='));
    login.is_some_and(|(login, _)| !login.contains("${")) || parameters.any(is_secret)
}

fn joined(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}

/// The section that a value is, or the sections of a list.
fn tables(value: &Value) -> Vec<&Table> {
    match &value.kind {
        Kind::Table(table) => vec![table],
        Kind::Array(items) => items.iter().flat_map(tables).collect(),
        _ => Vec::new(),
    }
}

/// Lists the values by their dotted keys, without indexes. A list that replaces the gateway's is
/// listed itself, too.
fn leaves<'t>(path: &str, table: &'t Table) -> Vec<(String, &'t Value)> {
    let mut found = Vec::new();
    for (key, value) in table {
        let key = joined(path, key);
        found.extend(tables(value).into_iter().flat_map(|table| leaves(&key, table)));
        match value.kind {
            Kind::Table(_) => {}
            Kind::Array(_) if NAMED_LISTS.contains(&&*key) => {}
            _ => found.push((key, value)),
        }
    }
    found
}

fn named_keys(path: &str, table: &Table) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (key, value) in table {
        let key = joined(path, key);
        match &value.kind {
            Kind::Table(inner) => found.extend(named_keys(&key, inner)),
            Kind::Array(_) if NAMED_LISTS.contains(&&*key) => {
                for item in tables(value) {
                    let name = item.get("name").map(spelled).unwrap_or_default();
                    let own = joined(&key, &name);
                    let keys = named_keys(&own, item).into_iter();
                    found.extend(keys.filter(|it| it.0 != joined(&own, "name")));
                }
            }
            _ => found.push((key, spelled(value))),
        }
    }
    found
}

/// Parses the sections that variables and flags give as text.
pub(super) fn expand_all(table: &mut Table) {
    for value in table.values_mut() {
        if let Kind::Raw(_) = value.kind {
            let parsed = Value { kind: expand(value.kind.clone(), &value.source), ..value.clone() };
            if !tables(&parsed).is_empty() {
                *value = parsed;
            }
        } else if let Kind::Table(inner) = &mut value.kind {
            expand_all(inner);
        }
    }
}

fn merge(path: &str, own: &mut Table, layer: Table) -> Result<(), String> {
    for (key, Value { kind, source }) in layer {
        let path = joined(path, &key);
        match (own.get_mut(&key).map(|it| &mut it.kind), kind) {
            (Some(Kind::Table(own)), Kind::Table(layer)) => merge(&path, own, layer)?,
            (Some(Kind::Array(own)), Kind::Array(items)) if NAMED_LISTS.contains(&&*path) => {
                if items.is_empty() {
                    return Err(format!("{source}: an order cannot remove the site's own {path}"));
                }
                merge_named(&path, own, items)?;
            }
            (_, kind) => _ = own.insert(key, Value { kind, source }),
        }
    }
    Ok(())
}

fn merge_named(path: &str, own: &mut Vec<Value>, items: Vec<Value>) -> Result<(), String> {
    let name = |item: &Value| tables(item).first()?.get("name")?.kind.text();
    for item in items {
        let same = own.iter_mut().find(|it| name(it) == name(&item));
        match (same.map(|it| &mut it.kind), item.kind) {
            (Some(Kind::Table(own)), Kind::Table(layer)) => merge(path, own, layer)?,
            (_, kind) => own.push(Value { kind, source: item.source }),
        }
    }
    Ok(())
}

/// Lists each section that uses a secret of the gateway, with the settings that say which secret
/// goes where. A layer that adds nothing to this list cannot disclose one.
fn logins(path: &str, table: &Table) -> Vec<(String, Vec<String>)> {
    let (mut found, mut settings, mut has_credential) = (Vec::new(), Vec::new(), false);
    for (key, value) in table {
        let inner = tables(value);
        if key != "header" && !inner.is_empty() {
            found.extend(inner.into_iter().flat_map(|table| logins(&joined(path, key), table)));
            continue;
        }
        let headers = inner.iter().flat_map(|table| leaves("", table));
        let is_plain = inner.is_empty();
        for (name, value) in headers.chain(is_plain.then(|| (String::new(), value))) {
            let is_secret = path != "mqtt.rule" && is_credential(key, value);
            if is_secret || key.split('_').next().is_some_and(|it| DESTINATIONS.contains(&it)) {
                settings.push(format!("{key} {name} {}", spelled(value)));
            }
            has_credential |= is_secret;
        }
    }
    settings.sort();
    found.extend(has_credential.then(|| (path.into(), settings)));
    found
}

fn is_credential(key: &str, value: &Value) -> bool {
    let is_own = !matches!(&value.source, Source::File { name, .. } if &**name == NAME);
    let is_file = matches!(key.rsplit('_').next(), Some("file" | "key" | "certificate" | "issuer"));
    // AWS finds its keys without any setting, and a gateway's own URL or header may hold a token.
    is_file && key != "require_certificate"
        || key == "sasl"
        || key.starts_with("aws_")
        || is_own && matches!(key, "url" | "header")
        || spelled(value).contains("${")
}

pub(super) fn spelled(value: &Value) -> String {
    match &value.kind {
        Kind::Array(items) => items.iter().map(spelled).collect::<Vec<_>>().join(","),
        kind => kind.text().unwrap_or_default(),
    }
}
