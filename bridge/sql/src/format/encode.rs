//! Writes the columns of a result as the value of a record.

use super::{csv, json};
use crate::plan::{Output, Role};
use crate::source::Format;
use crate::value::Value;

/// Replaces the contents of `out`. Stops early once they are longer than `bytes_max`.
pub fn encode(
    out: &mut Vec<u8>,
    format: Format,
    (columns, values): (&[Output], &[Value<'_>]),
    bytes_max: usize,
) {
    out.clear();
    let stored = columns.iter().zip(values).filter(|(column, _)| column.role != Role::Key);
    for (index, (column, value)) in stored.enumerate() {
        if out.len() > bytes_max {
            return;
        }
        match (format, value) {
            (Format::Delimited(delimiter), _) => {
                if index > 0 {
                    out.extend(delimiter.encode_utf8(&mut [0; 4]).as_bytes());
                }
                if let Some(text) = value.borrowed().into_text() {
                    csv::write(out, &text, delimiter);
                }
            }
            (Format::Text, Value::Bytes(bytes)) => out.extend(&**bytes),
            (Format::Text, _) => {
                out.extend(value.borrowed().into_text().unwrap_or_default().bytes())
            }
            (_, Value::Json(object)) if column.role == Role::Spread && object.starts_with('{') => {
                let is_taken = |name: &str| {
                    columns.iter().any(|other| other.role == Role::Value && other.name == name)
                };
                json::members(object, &mut |name, json| {
                    if !is_taken(name) {
                        member(out, name, &Value::Json(json.into()));
                    }
                });
            }
            _ => member(out, &column.name, value),
        }
    }
    if !matches!(format, Format::Delimited(_) | Format::Text) {
        out.extend(if out.is_empty() { &b"{}"[..] } else { b"}" });
    }
}

fn member(out: &mut Vec<u8>, name: &str, value: &Value<'_>) {
    out.push(if out.is_empty() { b'{' } else { b',' });
    json::write(out, &Value::text(name));
    out.push(b':');
    json::write(out, value);
}
