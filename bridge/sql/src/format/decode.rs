//! Fills the slots of a row from a record. Only the columns that a query names are converted.

use std::borrow::Cow;

use weir_protocol::batch::Headers;

use super::{csv, json};
use crate::source::{Format, Source};
use crate::value::{Type, Value};
use weir_client::headers;

/// A record of an input topic, as it is stored.
pub struct Record<'a> {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Headers<'a>,
}

/// A column that a query reads from a source.
#[derive(Clone, Debug)]
pub struct Read {
    pub origin: Origin,
    pub kind: Type,
    pub slot: usize,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Key,
    /// The field `value` if there is one, or else the whole value.
    Value,
    Whole,
    /// The bytes of the value as they are stored.
    Stored,
    Field(String),
    /// A field of a delimited line.
    Position(usize),
    Timestamp,
    Partition,
    Offset,
    Header(String),
    MqttTopic,
}

impl Origin {
    pub fn is_in_value(&self) -> bool {
        use Origin::*;
        matches!(self, Value | Whole | Field(_) | Position(_))
    }
}

/// Reads a record. `texts` holds its key and its value as text, if they are stored in another
/// encoding. A tombstone fills only the columns outside the value.
pub fn decode<'a>(
    (source, reads): (&Source, &[Read]),
    record: &Record<'a>,
    texts: &'a [Option<String>; 2],
    row: &mut [Value<'a>],
) -> Result<(), String> {
    let header = |wanted: &str| record.headers.iter().filter(|(name, _)| *name == wanted).last()?.1;
    let of_bytes = |bytes: Option<&'a [u8]>| bytes.map_or(Value::Null, Value::of_bytes);
    let mut needs_value = source.format != Format::Auto;
    for Read { origin, slot, .. } in reads {
        needs_value |= origin.is_in_value();
        row[*slot] = match origin {
            Origin::Key => texts[0].as_deref().map_or_else(|| of_bytes(record.key), json::value),
            Origin::Stored => record.value.map_or(Value::Null, |it| Value::Bytes(it.into())),
            Origin::Timestamp => Value::Int(record.timestamp),
            Origin::Partition => Value::Int(record.partition.into()),
            Origin::Offset => Value::Int(record.offset),
            Origin::Header(name) => of_bytes(header(name)),
            Origin::MqttTopic => of_bytes(header(headers::TOPIC).or(record.key)),
            _ => continue,
        };
    }
    if let Some(value) = record.value.filter(|_| needs_value) {
        let text = match &texts[1] {
            Some(text) => text,
            None if matches!(source.format, Format::Avro | Format::Protobuf) => {
                return Err("the value does not start with a schema id".into());
            }
            None => as_text(value)?,
        };
        match source.format {
            Format::Delimited(delimiter) => read_line((source, reads), text, delimiter, row)?,
            _ => read_value((source, reads), text, row)?,
        }
    }
    for Read { kind, slot, name, .. } in reads {
        if row[*slot].fits(*kind) {
            continue;
        }
        row[*slot] = std::mem::take(&mut row[*slot]).cast(*kind);
        if row[*slot].is_null() {
            return Err(format!("the column {name} is not of the type {}", kind.name()));
        }
    }
    Ok(())
}

/// Drops a byte order mark, and the zero with which firmware written in C may end a payload.
fn as_text(value: &[u8]) -> Result<&str, String> {
    if value.first() == Some(&0) {
        return Err("the value is binary, or is encoded and [schemas] is not configured".into());
    }
    let text = str::from_utf8(value).map_err(|_| "the value is not text in UTF-8")?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).trim_end_matches('\0'))
}

fn read_value<'a>(
    (source, reads): (&Source, &[Read]),
    text: &'a str,
    row: &mut [Value<'a>],
) -> Result<(), String> {
    const NOT_JSON: &str = "the value is not valid JSON";
    let (trimmed, mut has_value_field) = (text.trim_ascii(), false);
    let whole = match (source.format, trimmed.as_bytes()) {
        (Format::Text, _) => Value::text(text),
        (Format::Number, _) => Some(with_decimal_comma(trimmed))
            .filter(Value::is_number)
            .ok_or("the value is not a number")?,
        (_, [b'{', ..]) => {
            let is_valid = json::members(trimmed, &mut |name, json| {
                for Read { origin, slot, .. } in reads {
                    let wanted = match origin {
                        Origin::Field(wanted) => wanted,
                        Origin::Value => "value",
                        _ => continue,
                    };
                    if name.len() == wanted.len()
                        && (name == wanted
                            || row[*slot].is_null() && name.eq_ignore_ascii_case(wanted))
                    {
                        row[*slot] = json::value(json);
                        has_value_field |= matches!(origin, Origin::Value);
                    }
                }
            });
            is_valid.then_some(Value::Json(trimmed.into())).ok_or(NOT_JSON)?
        }
        (Format::Auto, []) => Value::Null,
        (Format::Auto, [b'0'..=b'9' | b'-' | b'+' | b'.', ..]) => {
            Some(Value::parse_number(trimmed)).filter(Value::is_number).unwrap_or(Value::text(text))
        }
        _ if json::is_valid(trimmed) => json::value(trimmed),
        // A log line such as "[warn] low battery" is text, but a truncated array is not.
        (Format::Auto, [b'[', second, ..]) if !second.is_ascii_alphabetic() => Err(NOT_JSON)?,
        (Format::Auto, _) => Value::text(text),
        _ => Err(NOT_JSON)?,
    };
    let is_object = matches!(whole, Value::Json(_)) && trimmed.starts_with('{');
    for Read { origin, slot, name, .. } in reads {
        match origin {
            Origin::Whole => row[*slot] = whole.clone(),
            Origin::Value if !has_value_field => row[*slot] = whole.clone(),
            Origin::Field(_) if !source.is_open && !is_object => {
                if source.value_columns().count() > 1 {
                    return Err(format!("the value is not an object, so it has no field {name}"));
                }
                row[*slot] = whole.clone();
            }
            _ => {}
        }
    }
    Ok(())
}

fn read_line<'a>(
    (source, reads): (&Source, &[Read]),
    text: &'a str,
    delimiter: char,
    row: &mut [Value<'a>],
) -> Result<(), String> {
    let fields = csv::split(text, delimiter).ok_or("the value is not a single line of CSV")?;
    let count = source.value_columns().count();
    if fields.len() != count {
        let mut reason = format!("the line has {} fields instead of {count}", fields.len());
        let mut others = [',', ';', '\t', '|'].into_iter().filter(|other| *other != delimiter);
        if let Some(other) = others.find(|other| text.split(*other).count() == count && count > 1) {
            reason += &format!(": its VALUE_DELIMITER may be {other:?}");
        }
        return Err(reason);
    }
    for Read { origin, slot, kind, .. } in reads {
        let field = match origin {
            Origin::Position(index) => fields[*index].clone(),
            Origin::Whole => Some(Cow::Borrowed(text)),
            _ => continue,
        };
        let Some(field) = field else { continue };
        let number = match kind {
            Type::Double if delimiter != ',' => with_decimal_comma(&field),
            Type::Any => Value::parse_number(&field),
            _ => Value::Null,
        };
        row[*slot] = match kind {
            _ if number.is_number() => number,
            Type::Json if field.starts_with(['{', '[']) && json::is_valid(&field) => {
                Value::Json(field)
            }
            _ => Value::Text(field),
        };
    }
    Ok(())
}

fn with_decimal_comma(text: &str) -> Value<'static> {
    match text.contains(',') && text.len() < 64 {
        true => Value::parse_number(&text.replacen(',', ".", 1)),
        false => Value::parse_number(text),
    }
}
