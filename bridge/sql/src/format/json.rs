//! Picks values out of JSON text without building a tree, and writes values as JSON.
//!
//! `serde_json` skips a value without recursion, so deep nesting costs no stack.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::value::Value;

/// Receives the name and the JSON text of each member. The elements of an array have no name.
type Each<'f, 'a> = &'f mut dyn FnMut(&str, &'a str);

struct Walk<'f, 'a>(Each<'f, 'a>);

#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] std::borrow::Cow<'a, str>);

/// Visits the members of an object. Returns false if the text is anything but one valid object.
pub fn members<'a>(text: &'a str, each: Each<'_, 'a>) -> bool {
    let mut reader = serde_json::Deserializer::from_str(text);
    reader.deserialize_map(Walk(each)).is_ok() && reader.end().is_ok()
}

fn elements<'a>(text: &'a str, each: Each<'_, 'a>) -> bool {
    let mut reader = serde_json::Deserializer::from_str(text);
    reader.deserialize_seq(Walk(each)).is_ok() && reader.end().is_ok()
}

pub fn is_valid(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Finds a member by its exact name, or else regardless of case.
pub fn field<'a>(text: &'a str, wanted: &str) -> Option<&'a str> {
    let mut found = None;
    let is_valid = members(text, &mut |name, json| {
        if name == wanted || found.is_none() && name.eq_ignore_ascii_case(wanted) {
            found = Some(json);
        }
    });
    found.filter(|_| is_valid)
}

/// `index` counts from 1, or from -1 for the last element.
pub fn element(text: &str, index: i64) -> Option<&str> {
    let wanted = if index < 0 { length(text)? + 1 + index } else { index };
    let (mut count, mut found) = (0, None);
    let is_valid = elements(text, &mut |_, json| {
        count += 1;
        if count == wanted {
            found = Some(json);
        }
    });
    found.filter(|_| is_valid)
}

pub fn length(text: &str) -> Option<i64> {
    let mut count = 0;
    elements(text, &mut |_, _| count += 1).then_some(count)
}

/// Converts valid JSON that has no white space around it.
pub fn value(json: &str) -> Value<'_> {
    match json.as_bytes().first() {
        Some(b'{' | b'[') => Value::Json(json.into()),
        Some(b'"') if json.contains('\\') => {
            serde_json::from_str::<String>(json).map_or(Value::Null, Value::text)
        }
        Some(b'"') => Value::text(&json[1..json.len() - 1]),
        Some(b't') => Value::Bool(true),
        Some(b'f') => Value::Bool(false),
        _ => Value::parse_number(json),
    }
}

/// Appends a value on one line.
pub fn write(out: &mut Vec<u8>, value: &Value<'_>) {
    let written = match value {
        Value::Null => return out.extend(b"null"),
        // In valid JSON, a line break can only be white space.
        Value::Json(json) => return out.extend(json.bytes().filter(|b| !b"\r\n".contains(b))),
        Value::Bool(truth) => serde_json::to_writer(out, truth),
        Value::Int(number) => serde_json::to_writer(out, number),
        Value::Double(number) => serde_json::to_writer(out, number),
        Value::Text(_) | Value::Bytes(_) => {
            serde_json::to_writer(out, &*value.borrowed().into_text().unwrap_or_default())
        }
    };
    written.expect("a vector takes any value");
}

pub fn write_array(out: &mut Vec<u8>, values: &[Value<'_>]) {
    out.push(b'[');
    for (index, value) in values.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(out, value);
    }
    out.push(b']');
}

impl<'a> Visitor<'a> for Walk<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<(), M::Error> {
        while let Some((Key(name), json)) = map.next_entry::<Key<'a>, &'a RawValue>()? {
            (self.0)(&name, json.get());
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut sequence: S) -> Result<(), S::Error> {
        while let Some(json) = sequence.next_element::<&'a RawValue>()? {
            (self.0)("", json.get());
        }
        Ok(())
    }
}
