//! Prints options and their values.

use prost_reflect::{DynamicMessage, Kind, Value};
use weir_protocol::small::OrderBy;

use super::names::Names;

/// Returns `name = value` for each option that is set, in the order of the field numbers.
pub fn assignments(options: &DynamicMessage, names: &Names, scope: &str) -> Vec<String> {
    let standard = options.fields().map(|(f, value)| (f.name().to_string(), f.kind(), value));
    let custom = options.extensions().map(|(f, value)| {
        (format!("({})", names.of_extension(scope, f.full_name())), f.kind(), value)
    });
    let mut assignments = Vec::new();
    for (name, kind, value) in standard.chain(custom) {
        for mut literal in literals(&kind, value) {
            if matches!(kind, Kind::Float | Kind::Double) {
                // `protox` accepts `inf` only in defaults and inside braces.
                literal = literal.replace("inf", "1e999");
            }
            // An enum value from a newer descriptor.proto has no name here.
            if kind.as_enum().is_none_or(|item| item.get_value_by_name(&literal).is_some()) {
                assignments.push(format!("{name} = {literal}"));
            }
        }
    }
    assignments
}

/// Returns the text of a single value, or of each element of a list or a map.
pub fn literals(kind: &Kind, value: &Value) -> Vec<String> {
    vec![match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::F32(value) => format!("{value:?}").to_lowercase(),
        Value::F64(value) => format!("{value:?}").to_lowercase(),
        Value::String(value) => quote(value.as_bytes()),
        Value::Bytes(value) => quote(value),
        Value::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|item| item.get_value(*number));
            known.map_or_else(|| number.to_string(), |value| value.name().into())
        }
        Value::Message(message) => aggregate(message),
        Value::List(values) => return values.iter().flat_map(|v| literals(kind, v)).collect(),
        Value::Map(map) => {
            let Some(entry) = kind.as_message() else { return Vec::new() };
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.order_by_key(|(key, _)| *key);
            let print = |(key, value): (&prost_reflect::MapKey, &Value)| {
                let pair = entry
                    .fields()
                    .zip([&Value::from(key.clone()), value])
                    .map(|(field, value)| member(field.name(), &field.kind(), value))
                    .collect::<Vec<_>>();
                enclose('{', &pair, '}')
            };
            return pairs.into_iter().map(print).collect();
        }
    }]
}

fn aggregate(message: &DynamicMessage) -> String {
    let fields = message.fields().map(|(field, value)| match field.kind() {
        Kind::Message(group) if field.is_group() => member(group.name(), &field.kind(), value),
        kind => member(field.name(), &kind, value),
    });
    let extensions = message.extensions().map(|(f, value)| member(f.json_name(), &f.kind(), value));
    enclose('{', &fields.chain(extensions).collect::<Vec<_>>(), '}')
}

fn member(name: &str, kind: &Kind, value: &Value) -> String {
    let literals = literals(kind, value);
    match value {
        Value::List(_) | Value::Map(_) => format!("{name}: {}", enclose('[', &literals, ']')),
        _ => format!("{name}: {}", literals.concat()),
    }
}

/// Puts items between brackets, one on each line.
pub fn enclose(open: char, items: &[String], close: char) -> String {
    match items {
        [] => format!("{open}{close}"),
        _ => format!("{open}\n{}{close}", indent(&items.join(",\n"))),
    }
}

pub fn indent(text: &str) -> String {
    text.lines().flat_map(|line| ["  ", line, "\n"]).collect()
}

pub fn quote(bytes: &[u8]) -> String {
    let octal = |byte: &u8| format!("\\{byte:03o}");
    let mut quoted = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(c.escape_default()),
                _ if c.is_ascii_control() => quoted.push_str(&octal(&(c as u8))),
                _ => quoted.push(c),
            }
        }
        quoted.extend(chunk.invalid().iter().map(octal));
    }
    quoted + "\""
}
