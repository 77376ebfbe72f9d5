//! Compares the settings that all gateways of a site must share.
//!
//! Values travel as keyed fingerprints, beside a text without secrets. Two defaults never differ,
//! although they may depend on the board, and neither does a key that an order sets. Passwords and
//! client keys for other systems may differ, since each gateway can have a login of its own.

use super::transfer::ISSUER;
use crate::config::kept::{Scope, is_file_key};
use crate::config::{Config, Origin, Setting};
use crate::status::Difference;
use crate::storage::backup::keys::fingerprint;
use crate::tls::generated_ca;
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use weir_net::text::hex;

/// The files whose contents decide who may connect or give orders.
const COMPARED_FILES: [&str; 5] =
    ["auth.password_file", "auth.acl_file", "tls.client_ca", "tls.crl", "fleet.order_keys"];

/// The lists whose items are reported as a whole where one gateway lacks them.
const LISTS: [&str; 5] = ["mirror.", "sink.", "mqtt.source.", "mqtt.rule.", "mqtt.downlink."];

/// One gateway's shared settings, by key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    is_witness: bool,
    values: BTreeMap<String, Value>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Value {
    shown: String,
    /// `None` if it is not compared.
    fingerprint: Option<String>,
    is_default: bool,
}

impl Description {
    /// Reads the files in [`files`]. `secret` is the site's.
    pub fn of(config: &Config, secret: &[u8]) -> Description {
        let shared = config.settings().iter().filter(|it| Scope::of(&it.key, false) == Scope::Site);
        let shared = shared.filter(|it| !it.key.starts_with(ISSUER));
        let mut values: BTreeMap<_, _> =
            shared.map(|it| (it.key.clone(), Value::of(it, secret))).collect();
        let ca = generated_ca(config).and_then(|path| fingerprint(&path));
        let shown = format!("the CA {}", ca.as_deref().and_then(|it| it.get(..8)).unwrap_or(""));
        values.insert(ISSUER.into(), Value { shown, fingerprint: ca, is_default: false });
        Description { is_witness: !config.node.roles.broker, values }
    }

    /// Lists where the gateway `node` differs from this one.
    pub fn compare(&self, node: i32, other: &Description) -> Vec<Difference> {
        let keys: BTreeSet<&String> = self.values.keys().chain(other.values.keys()).collect();
        let has_witness = self.is_witness || other.is_witness;
        let mut found: Vec<Difference> = Vec::new();
        for key in keys.into_iter().filter(|key| Scope::of(key, has_witness) == Scope::Site) {
            let values = [self, other].map(|it| it.values.get(key));
            let [own, theirs] = values.map(|it| it.map(|it| &it.fingerprint));
            if own == theirs
                || [own, theirs].contains(&Some(&None))
                || values.iter().flatten().all(|it| it.is_default)
            {
                continue;
            }
            let is_missing = |item: &&str| [self, other].iter().any(|it| it.item(item).is_empty());
            let (key, [here, there]) = match item_of(key).filter(is_missing) {
                Some(item) => (item, [self, other].map(|it| it.item(item))),
                None => {
                    (&**key, values.map(|it| it.map(|it| it.shown.clone()).unwrap_or_default()))
                }
            };
            if found.last().is_none_or(|last| last.key != key) {
                found.push(Difference { node, key: key.into(), here, there });
            }
        }
        found
    }

    /// The keys that are set in an item of a list, with their values.
    fn item(&self, item: &str) -> String {
        let prefix = format!("{item}.");
        let values = self.values.range(prefix.clone()..);
        let values = values.map_while(|(key, it)| Some((key.strip_prefix(&prefix)?, it)));
        let set = values.filter(|it| !it.1.is_default);
        set.map(|(key, it)| format!("{key} = {}", it.shown)).collect::<Vec<_>>().join(", ")
    }
}

impl Value {
    fn of(setting: &Setting, secret: &[u8]) -> Value {
        let mut shown = setting.value.clone();
        let fingerprint = match is_file_key(&setting.key) && !shown.is_empty() {
            true if COMPARED_FILES.contains(&&*setting.key) => {
                let digest = digest(&setting.value, secret);
                shown += &format!(" (contents {})", digest.as_deref().unwrap_or("unknown"));
                digest
            }
            true => Some("a file".into()),
            false => Some(setting.fingerprint(secret)),
        };
        Value {
            shown,
            fingerprint: fingerprint.filter(|_| setting.origin != Origin::Order),
            is_default: setting.origin == Origin::Default,
        }
    }
}

/// The files whose changes outdate a description.
pub fn files(config: &Config) -> Vec<PathBuf> {
    let compared = config.settings().iter().filter(|it| COMPARED_FILES.contains(&&*it.key));
    compared.map(|it| PathBuf::from(&it.value)).chain(generated_ca(config)).collect()
}

fn item_of(key: &str) -> Option<&str> {
    let list = LISTS.iter().find(|list| key.starts_with(**list))?;
    key.get(..list.len() + key[list.len()..].find('.')?)
}

/// Leaves out carriage returns, which an editor on Windows adds.
fn digest(path: &str, secret: &[u8]) -> Option<String> {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    let mut file = Path::new(path).is_file().then(|| File::open(path))?.ok()?;
    let mut block = vec![0; 16 << 10];
    loop {
        match file.read(&mut block).ok()? {
            0 => return Some(hex(&context.sign().as_ref()[..4])),
            count => block[..count].split(|it| *it == b'\r').for_each(|it| context.update(it)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::config::load;

    fn check(own: &[&str], other: &[&str], expected: &[(&str, &str, &str)]) {
        let [own, other] = [own, other].map(|flags| {
            let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
            Description::of(&load(None, std::iter::empty(), &flags).unwrap(), b"secret")
        });
        let found = own.compare(2, &other);
        let found: Vec<_> = found.iter().map(|it| (&*it.key, &*it.here, &*it.there)).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_difference_has_both_values_and_spelling_makes_none() {
        let own = ["cluster.replace_after=60min", "kafka.num_partitions=3", "kafka.listen=:1"];
        check(&own, &["node.id=2"], &[("kafka.num_partitions", "3", "1")]);
    }

    #[test]
    fn a_missing_rule_is_one_difference() {
        let rule = ["mqtt.rule.0.filter=a/#", "mqtt.rule.0.topic=a"];
        check(&[], &rule, &[("mqtt.rule.1", "", "filter = a/#, topic = a")]);
        let witness = ["node.roles=voter", "cluster.voters=1@a,2@b,3@c", "cluster.secret_file=s"];
        check(&witness, &rule, &[]);
    }

    #[test]
    fn secrets_are_compared_but_not_shown() {
        let sink = |url: &'static str| ["sink.0.name=s", "sink.0.topics=t", url];
        let hidden = ("sink.s.url", "http://h/***", "http://h/***");
        check(&sink("sink.0.url=http://h/one"), &sink("sink.0.url=http://h/two"), &[hidden]);
        check(&sink("sink.0.url=http://h/${PATH}"), &sink("sink.0.url=http://h/${file:/t}"), &[]);
    }
}
