//! The effective settings as a list, which the parser fills as it reads each key.
//!
//! Every value has one spelling, so two lists can be compared as text.

#[cfg(test)]
mod tests;

use super::Config;
use super::layer::{NAME as ORDER, SECRET_NAMES};
use super::tree::Source;
use ring::hmac;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use weir_protocol::small::OrderBy;

/// The text that stands for a secret.
const HIDDEN: &str = "***";

#[derive(Clone)]
pub struct Setting {
    /// Mirrors, sinks and sources go by name, as in `sink.NAME.url`. Rules and downlinks are
    /// numbered from 1, as in `mqtt.rule.1.filter`.
    pub key: String,
    /// Without secrets. Empty if the key is not set and has no fixed default.
    pub value: String,
    pub origin: Origin,
    /// The complete value, if `value` hides a part of it.
    secret: Option<Box<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    File { name: Arc<str>, line: usize },
    Environment(String),
    Flag,
    Order,
}

/// All settings of a configuration, whose copies share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    in_force: Arc<[Setting]>,
    pending: Arc<[Setting]>,
}

impl Config {
    /// Every key with its effective value and its origin.
    pub fn settings(&self) -> &[Setting] {
        &self.settings.in_force
    }

    /// The values that the last reload has read but could not apply. A removed key has no value.
    pub fn pending_settings(&self) -> &[Setting] {
        &self.settings.pending
    }

    /// Updates both lists after a reload has copied parts of `wanted` into this configuration.
    /// `is_applied` says whether a key belongs to those parts.
    pub fn adopt_settings(&mut self, wanted: &Config, is_applied: &dyn Fn(&str) -> bool) {
        let mut old: HashMap<_, _> = self.settings().iter().map(|it| (&*it.key, it)).collect();
        let (mut in_force, mut pending) = (Vec::new(), Vec::new());
        for new in wanted.settings() {
            let old = old.remove(&*new.key);
            if old.is_some_and(|old| old.has_same_value(new)) || is_applied(&new.key) {
                in_force.push(new.clone());
            } else {
                in_force.extend(old.cloned());
                pending.push(new.clone());
            }
        }
        let removed = self.settings().iter().filter(|it| old.contains_key(&*it.key));
        for kept in removed.filter(|it| !is_applied(&it.key)) {
            in_force.push(kept.clone());
            pending.push(Setting::new(kept.key.clone(), None));
        }
        self.settings = Settings { pending: pending.into(), ..Settings::new(in_force) };
    }
}

impl Setting {
    pub(super) fn new(key: String, source: Option<&Source>) -> Setting {
        let origin = match source {
            None => Origin::Default,
            Some(Source::File { name, .. }) if &**name == ORDER => Origin::Order,
            Some(Source::File { name, line }) => Origin::File { name: name.clone(), line: *line },
            Some(Source::Environment(name)) => Origin::Environment(name.clone()),
            Some(Source::Flag(_)) => Origin::Flag,
        };
        Setting { key, value: String::new(), origin, secret: None }
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.secret.is_some()
    }

    /// Whether the values are equal, including their hidden parts.
    pub fn has_same_value(&self, other: &Setting) -> bool {
        self.value == other.value && self.secret == other.secret
    }

    /// Returns a digest of the complete value, for comparison with another gateway's. It leaves out
    /// the names of variables and files, which each gateway may choose. `key` must be secret, or
    /// else a weak password could be guessed from the digest.
    pub fn fingerprint(&self, key: &[u8]) -> String {
        let mut parts = self.secret.as_deref().unwrap_or(&self.value).split("${");
        let first = parts.next().unwrap_or_default().to_string();
        let text = parts.fold(first, |text, it| text + it.split_once('}').map_or(it, |it| it.1));
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
        weir_net::text::hex(&tag.as_ref()[..8])
    }

    /// Replaces the value with its public part.
    pub(super) fn hide(&mut self, public: fn(&str) -> String) {
        let shown = public(&self.value);
        if shown != self.value {
            self.secret = Some(std::mem::replace(&mut self.value, shown).into());
        }
    }
}

/// Omits the origin, so that equal configurations look equal.
impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.key, self.value)
    }
}

impl Origin {
    /// The kind of origin, in one word.
    pub fn kind(&self) -> &'static str {
        match self {
            Origin::Default => "default",
            Origin::File { .. } => "file",
            Origin::Environment(_) => "environment",
            Origin::Flag => "flag",
            Origin::Order => "order",
        }
    }

    /// The file and line, or the variable.
    pub fn place(&self) -> Option<String> {
        match self {
            Origin::File { name, line } => Some(format!("{name}:{line}")),
            Origin::Environment(name) => Some(name.clone()),
            _ => None,
        }
    }
}

impl Settings {
    /// Groups the settings by section.
    pub fn new(mut settings: Vec<Setting>) -> Settings {
        settings.order_by_key(|it| it.key.split('.').next().map(String::from));
        Settings { in_force: settings.into(), pending: Arc::default() }
    }
}

/// Spells a size exactly, in the largest unit that divides it.
pub(super) fn spell_bytes(bytes: u64) -> String {
    let units = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("kB", 1_000),
    ];
    in_unit(bytes, &units).unwrap_or_else(|| bytes.to_string())
}

/// Spells a duration exactly, in the largest unit that divides it.
pub(super) fn spell_duration(duration: Duration) -> String {
    let units = [
        ("d", 86_400_000_000),
        ("h", 3_600_000_000),
        ("min", 60_000_000),
        ("s", 1_000_000),
        ("ms", 1_000),
        ("us", 1),
    ];
    in_unit(duration.as_micros() as u64, &units).unwrap_or_else(|| "0s".into())
}

fn in_unit(number: u64, units: &[(&str, u64)]) -> Option<String> {
    let (unit, size) = units.iter().find(|(_, size)| number > 0 && number.is_multiple_of(*size))?;
    Some(format!("{}{unit}", number / size))
}

pub(super) fn spell_list(items: &[String]) -> String {
    let quoted: Vec<String> = items.iter().map(|text| format!("{text:?}")).collect();
    if items.is_empty() { String::new() } else { format!("[{}]", quoted.join(", ")) }
}

/// Spells a list whose order has no meaning.
pub(super) fn spell_set(items: &[String]) -> String {
    let mut items = items.to_vec();
    items.order_by_key(String::clone);
    items.dedup();
    spell_list(&items)
}

/// Hides everything, unless the text only names a variable or a file, as in `Bearer ${TOKEN}`.
pub(super) fn without_text(text: &str) -> String {
    let after_scheme = ["Basic ", "Bearer ", "Token "].iter().find_map(|it| text.strip_prefix(it));
    let name =
        after_scheme.unwrap_or(text).strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    let is_public = text.is_empty() || name.is_some_and(|name| !name.contains('}'));
    if is_public { text.into() } else { HIDDEN.into() }
}

/// Hides the login and the query of a URL.
pub(super) fn without_login(url: &str) -> String {
    let (server, target) = split_url(url);
    match target.split_once('?') {
        Some((path, _)) => format!("{server}{path}?{HIDDEN}"),
        None => server + target,
    }
}

/// Hides the path of a URL too, which is the token of many webhooks.
pub(super) fn without_path(url: &str) -> String {
    match split_url(url) {
        _ if !url.trim_start().to_ascii_lowercase().starts_with("http") => without_text(url),
        (server, "" | "/") => server,
        (server, _) => format!("{server}/{HIDDEN}"),
    }
}

/// Hides a request body that seems to have a token, which some services expect there.
pub(super) fn without_token(body: &str) -> String {
    let text = body.to_lowercase().replace("{key}", "");
    if SECRET_NAMES.iter().any(|name| text.contains(name)) { HIDDEN.into() } else { body.into() }
}

/// Returns the scheme and the address with any login hidden, and the rest of the URL.
fn split_url(url: &str) -> (String, &str) {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    // The slashes of `${file:/path}` do not start the URL's path.
    let mut is_in_reference = false;
    let end = rest.find(|c| {
        is_in_reference = c == '{' || is_in_reference && c != '}';
        !is_in_reference && matches!(c, '/' | '?')
    });
    let (authority, target) = rest.split_at(end.unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        Some((_, address)) => (format!("{scheme}{HIDDEN}@{address}"), target),
        None => (format!("{scheme}{authority}"), target),
    }
}
