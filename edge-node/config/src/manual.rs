//! Checks the manual's tables of configuration keys against the code: every key appears once, with
//! its actual default.

#![allow(clippy::unwrap_used)]

use super::load;
use std::collections::BTreeSet;

const MANUAL: &str = include_str!("../../docs/configuration.md");

/// Repeatable sections, each with its required keys.
const LISTS: [(&str, &str); 5] = [
    ("mqtt.rule", r##"filter="#",topic="t""##),
    ("mqtt.downlink", r##"topic="t",to="t""##),
    ("mqtt.source", r##"name="n",url="mqtt://h:1",filters=["#"]"##),
    ("mirror", r#"name="n",bootstrap=["h:1"],topics=["t"]"#),
    ("sink", r#"name="n",url="http://h",topics=["t"]"#),
];

/// Builds the `--set` argument for a key. A key of a repeatable section gets a section of its own.
fn flag(key: &str, value: &str) -> String {
    let is_text = value.parse::<f64>().is_err() && !matches!(value, "true" | "false" | "[]");
    let value = if is_text { format!("\"{value}\"") } else { value.to_string() };
    let list = LISTS
        .iter()
        .find(|(list, _)| key.strip_prefix(list).is_some_and(|name| name.starts_with('.')));
    match list {
        Some((list, needed)) => {
            format!("{list}=[{{{needed},{}={value}}}]", &key[list.len() + 1..])
        }
        None => format!("{key}={value}"),
    }
}

fn loaded(flag: &str) -> Result<String, String> {
    load(None, std::iter::empty(), &[flag.to_string()]).map(|config| format!("{config:?}"))
}

/// The keys of a section, taken from the error message for an unknown key.
fn keys_of(section: &str) -> Vec<String> {
    let error = loaded(&flag(&format!("{section}.zzzzzzzzzzzzzzzzzzzzzzzz"), "1")).unwrap_err();
    let (_, keys) = error.split_once("; valid keys are ").unwrap_or_else(|| panic!("{error}"));
    let line = keys.lines().next().unwrap();
    line.split(", ").map(|key| key.replace("[0]", "")).collect()
}

fn keys() -> BTreeSet<String> {
    let lists: Vec<&str> = LISTS.iter().map(|(list, _)| *list).collect();
    let sections = [
        "node", "cluster", "peer", "kafka", "http", "connect", "tls", "auth", "mqtt", "flash",
        "uplink", "schemas", "queries", "fleet",
    ];
    let all = sections.iter().chain(&lists).flat_map(|section| keys_of(section));
    all.filter(|key| !lists.contains(&key.as_str())).collect()
}

/// Returns the key and default of each row in the manual's key tables.
fn rows() -> Vec<(String, String)> {
    let cell = |text: &str| text.trim().to_string();
    let row = |line: &str| {
        let mut cells = line.strip_prefix("| `")?.split(" | ");
        let key = cells.next()?.strip_suffix('`')?.to_string();
        let default = cells.next().map(cell)?;
        cells.next().is_some().then_some((key, default))
    };
    let tables = MANUAL.split("| key | default |").skip(1);
    tables
        .flat_map(|table| {
            table
                .lines()
                .take_while(|line| {
                    line.is_empty() || line.starts_with('|') || line.starts_with(' ')
                })
                .filter_map(row)
        })
        .collect()
}

#[test]
fn the_manual_names_every_key_once() {
    let mut named: Vec<String> = rows().into_iter().map(|(key, _)| key).collect();
    named.sort();
    assert_eq!(named, keys().into_iter().collect::<Vec<_>>());
}

#[test]
fn the_manual_names_the_actual_defaults() {
    let mut compared = 0;
    for (key, default) in rows() {
        let value = default.strip_prefix('`').and_then(|value| value.strip_suffix('`'));
        let Some(value) = value.filter(|value| !value.contains('`')) else { continue };
        let list = LISTS.iter().find(|(list, _)| key.starts_with(&format!("{list}.")));
        let without = match list {
            Some((list, needed)) => loaded(&format!("{list}=[{{{needed}}}]")),
            None => loaded("node.id=1"),
        };
        assert_eq!(loaded(&flag(&key, value)), without, "{key} = {value}");
        compared += 1;
    }
    assert!(compared > 30, "{compared} defaults were compared");
}

#[test]
fn every_key_is_listed_once_as_a_setting() {
    let flags = LISTS.map(|(list, needed)| format!("{list}=[{{{needed}}}]"));
    let config = load(None, std::iter::empty(), &flags).unwrap();
    let unnamed = |key: &str| key.replace(".n.", ".").replace(".1.", ".");
    let mut listed: Vec<String> = config.settings().iter().map(|it| unnamed(&it.key)).collect();
    // Two sections with arbitrary keys, and a key that has no effect.
    listed.extend(["fleet.labels", "sink.header", "mirror.pass_through_bytes"].map(String::from));
    listed.sort();
    assert_eq!(listed, keys().into_iter().collect::<Vec<_>>());
}

/// GO-2026-4827 (NATS): passwords on the command line were shown by monitoring. Weir reads every
/// secret from a file.
#[test]
fn no_key_takes_a_secret_itself() {
    let secrets = ["password", "secret", "token", "credentials"];
    for key in keys().iter().filter(|key| secrets.iter().any(|secret| key.contains(secret))) {
        assert!(key.ends_with("_file") || key == "mirror.aws_credentials", "{key}");
    }
}
