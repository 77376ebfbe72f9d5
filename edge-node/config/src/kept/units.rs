//! Splits settings into the units that are kept or replaced as a whole, and writes them as TOML.
//!
//! A unit is a key of a section, such as `mqtt.rule` with all its rules, or an item of a named
//! list, such as `mirror.central`.

use crate::layer::{NAMED_LISTS, expand_all};
use crate::tree::{Kind, Table, Value};
use std::collections::BTreeMap;

/// The values by their dotted keys.
pub type Units = BTreeMap<String, Value>;

/// Marks the text of a variable or a flag that may be a list, as in `{ "$text" = "a,b" }`.
const RAW: &str = "$text";

pub fn split(mut values: Table) -> Units {
    expand_all(&mut values);
    let mut units = Units::new();
    values.into_iter().for_each(|(key, value)| add(&mut units, key, value));
    units
}

fn add(units: &mut Units, key: String, mut value: Value) {
    match value.kind {
        Kind::Array(items) if NAMED_LISTS.contains(&&*key) => {
            for mut item in items {
                restore_raw(&mut item.kind);
                units.insert(format!("{key}.{}", name_of(&item)), item);
            }
        }
        Kind::Table(table) if !key.contains('.') => {
            table.into_iter().for_each(|(name, it)| add(units, format!("{key}.{name}"), it));
        }
        _ => {
            restore_raw(&mut value.kind);
            units.insert(key, value);
        }
    }
}

fn restore_raw(kind: &mut Kind) {
    match kind {
        Kind::Table(table) => match table.get(RAW).and_then(|it| it.kind.text()) {
            Some(text) => *kind = Kind::Raw(text),
            None => table.values_mut().for_each(|it| restore_raw(&mut it.kind)),
        },
        Kind::Array(items) => items.iter_mut().for_each(|it| restore_raw(&mut it.kind)),
        _ => {}
    }
}

fn name_of(item: &Value) -> String {
    let Kind::Table(table) = &item.kind else { return String::new() };
    table.get("name").and_then(|it| it.kind.text()).unwrap_or_default()
}

/// The list and the name of a unit that is an item of a named list.
fn as_item(key: &str) -> Option<(&'static str, &str)> {
    NAMED_LISTS.iter().find_map(|list| Some((*list, key.strip_prefix(list)?.strip_prefix('.')?)))
}

/// Replaces, adds or removes a unit.
pub fn set(values: &mut Table, key: &str, value: Option<Value>) {
    let Some((list, name)) = as_item(key) else { return set_key(values, key, |it| *it = value) };
    set_key(values, list, |slot| {
        let source = value.as_ref().or(slot.as_ref()).map(|it| it.source.clone());
        let mut items = match slot.take().map(|it| it.kind) {
            Some(Kind::Array(items)) => items,
            _ => Vec::new(),
        };
        items.retain(|item| name_of(item) != name);
        items.extend(value);
        *slot = source.map(|source| Value { kind: Kind::Array(items), source });
    });
}

fn set_key(values: &mut Table, key: &str, change: impl FnOnce(&mut Option<Value>)) {
    let Some((section, key)) = key.split_once('.') else {
        let mut slot = values.remove(key);
        change(&mut slot);
        return values.extend(slot.map(|value| (key.to_string(), value)));
    };
    let mut table = match values.remove(section).map(|it| it.kind) {
        Some(Kind::Table(table)) => table,
        _ => Table::new(),
    };
    let mut slot = table.remove(key);
    change(&mut slot);
    table.extend(slot.map(|value| (key.to_string(), value)));
    if let Some(source) = table.values().next().map(|it| it.source.clone()) {
        values.insert(section.into(), Value { kind: Kind::Table(table), source });
    }
}

/// Visits every text in a value, with its dotted key below `key`.
pub fn edit_texts(key: &str, kind: &mut Kind, edit: &mut dyn FnMut(&str, &mut String)) {
    match kind {
        Kind::Raw(text) | Kind::String(text) => edit(key, text),
        Kind::Array(items) => items.iter_mut().for_each(|it| edit_texts(key, &mut it.kind, edit)),
        Kind::Table(table) => {
            for (name, value) in table.iter_mut() {
                edit_texts(&format!("{key}.{name}"), &mut value.kind, edit);
            }
        }
        _ => {}
    }
}

/// Writes a file from the units' keys and literals.
pub fn to_toml(literals: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (key, literal) in literals.iter().filter(|(key, _)| as_item(key).is_none()) {
        let parts: Vec<String> = key.splitn(2, '.').map(as_key).collect();
        text += &format!("{} = {literal}\n", parts.join("."));
    }
    for list in NAMED_LISTS {
        let items = literals.iter().filter(|(key, _)| as_item(key).is_some_and(|it| it.0 == list));
        let lines: Vec<String> = items.map(|(_, literal)| format!("  {literal},\n")).collect();
        if !lines.is_empty() {
            text += &format!("{list} = [\n{}]\n", lines.concat());
        }
    }
    text
}

/// Writes a value as TOML, on one line.
pub fn literal(kind: &Kind) -> String {
    match kind {
        Kind::Raw(text) if text.contains([',', '[']) => {
            format!("{{ {} = {} }}", quoted(RAW), quoted(text))
        }
        Kind::Raw(text) | Kind::String(text) => quoted(text),
        Kind::Array(items) => {
            let items: Vec<String> = items.iter().map(|it| literal(&it.kind)).collect();
            format!("[{}]", items.join(", "))
        }
        Kind::Table(table) => {
            let pair =
                |(key, it): (&String, &Value)| format!("{} = {}", as_key(key), literal(&it.kind));
            format!("{{ {} }}", table.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        other => other.text().unwrap_or_else(|| quoted("")),
    }
}

fn as_key(key: &str) -> String {
    let is_bare = key.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    if is_bare && !key.is_empty() { key.into() } else { quoted(key) }
}

pub fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        c => c.into(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
