//! Encodes records as JSON lines or as CSV rows. Neither contains a character that a terminal would
//! act on.

use super::csv::put_cell;
use super::escape::{JSON, is_short_and_plain, put_escape};
use super::{Fields, Record};
use crate::text::moment::format_time;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::borrow::Cow;
use weir_net::text::UTF8_MARK;
use weir_net::text::is_control_or_bidi;
use weir_protocol::batch::Headers;

const DAY_MS: u64 = 86_400_000;

type Header<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportFormat {
    Csv,
    /// One JSON object per line.
    Json,
}

pub struct Encoder {
    format: ExportFormat,
    pub(super) fields: Fields,
    /// The day of the previous row, and its date. Formatting one takes longer than a whole row.
    date: (Option<u64>, String),
}

impl Encoder {
    /// Only CSV has columns for `fields`.
    pub fn new(format: ExportFormat, fields: Option<Fields>) -> Encoder {
        let fields = fields.filter(|_| format == ExportFormat::Csv).unwrap_or_default();
        Encoder { format, fields, date: Default::default() }
    }

    /// The byte-order mark, without which Excel reads CSV in the computer's code page. JSON must
    /// not have one (RFC 8259, 8.1).
    pub fn mark(&self) -> &'static [u8] {
        if self.format == ExportFormat::Csv { UTF8_MARK } else { b"" }
    }

    pub(super) fn put_header(&self, out: &mut Vec<u8>) {
        if self.format == ExportFormat::Csv {
            out.extend_from_slice(b"time,topic,partition,offset,key,value,mqtt_topic");
            self.fields.put_header(out);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Appends a record and a line end.
    pub fn put(&mut self, out: &mut Vec<u8>, record: &Record<'_>) {
        if self.format == ExportFormat::Json {
            put_json(out, record);
            return out.push(b'\n');
        }
        if let Ok(ms) = u64::try_from(record.stored.timestamp) {
            self.put_time(out, ms);
        }
        out.push(b',');
        put_cell(out, record.topic.as_bytes());
        for number in [record.stored.partition.into(), record.stored.offset] {
            out.push(b',');
            put_number(out, number);
        }
        for cell in [record.key(), record.value(), record.mqtt_topic()] {
            out.push(b',');
            put_cell(out, cell.unwrap_or_default());
        }
        if !self.fields.is_empty() {
            self.fields.put_cells(out, record.value());
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Appends the same text as [`format_time`].
    fn put_time(&mut self, out: &mut Vec<u8>, ms: u64) {
        let mut time = *b"00:00:00.000Z";
        if self.date.0 != Some(ms / DAY_MS) {
            self.date = (Some(ms / DAY_MS), format_time(ms));
            self.date.1.truncate(self.date.1.len() - time.len());
        }
        let mut rest = (ms % DAY_MS) as u32;
        let digits = [(11, 10), (10, 10), (9, 10), (7, 10), (6, 6), (4, 10), (3, 6)];
        for (at, base) in digits {
            time[at] += (rest % base) as u8;
            rest /= base;
        }
        (time[0], time[1]) = (b'0' + (rest / 10) as u8, b'0' + (rest % 10) as u8);
        out.extend_from_slice(self.date.1.as_bytes());
        out.extend_from_slice(&time);
    }
}

/// Appends the JSON form. JSON can only hold text, so a key, value or header that is not UTF-8
/// appears twice: decoded lossily, and exactly in a `_base64` field. The same goes for one that was
/// decoded with a schema.
pub fn put_json(out: &mut Vec<u8>, record: &Record<'_>) {
    let Record { topic, stored, texts } = record;
    put_headers(out, stored.headers);
    out.extend_from_slice(b",\"key\":");
    put_part(out, "key", (record.key(), stored.key), texts.ids[0]);
    out.extend_from_slice(b",\"mqtt_topic\":");
    put_text(out, record.mqtt_topic());
    for (name, number) in [
        (",\"offset\":", stored.offset),
        (",\"partition\":", stored.partition.into()),
        (",\"timestamp\":", stored.timestamp),
    ] {
        out.extend_from_slice(name.as_bytes());
        put_number(out, number);
    }
    out.extend_from_slice(b",\"topic\":");
    put_text(out, Some(topic.as_bytes()));
    out.extend_from_slice(b",\"value\":");
    put_part(out, "value", (record.value(), stored.value), texts.ids[1]);
    out.push(b'}');
}

/// Appends the text of the key or the value, and the members that go with it.
fn put_part(
    out: &mut Vec<u8>,
    name: &str,
    (shown, stored): (Option<&[u8]>, Option<&[u8]>),
    schema_id: Option<u32>,
) {
    if !put_text(out, shown) || schema_id.is_some() {
        let base64 = BASE64_STANDARD.encode(stored.unwrap_or_default());
        out.extend_from_slice(format!(",\"{name}_base64\":\"{base64}\"").as_bytes());
    }
    if let Some(id) = schema_id {
        out.extend_from_slice(format!(",\"{name}_schema_id\":{id}").as_bytes());
    }
}

/// Opens the object with `headers`, and `headers_base64` if any is binary. A repeated name has an
/// array.
fn put_headers(out: &mut Vec<u8>, headers: Headers<'_>) {
    let (mut few, mut many): ([Header<'_>; 8], Vec<Header<'_>>) = Default::default();
    let list = few.get_mut(..headers.len()).unwrap_or_else(|| {
        many.resize(headers.len(), Header::default());
        &mut many[..]
    });
    list.iter_mut().zip(headers.iter_bytes()).for_each(|(slot, header)| *slot = header);
    list.sort_by_key(|(name, _)| *name);
    let groups = || list.chunk_by(|a, b| a.0 == b.0);
    let mut is_exact = true;
    out.extend_from_slice(b"{\"headers\":");
    put_groups(out, &mut groups(), &mut |out, value| is_exact &= put_text(out, value));
    if is_exact {
        return;
    }
    let is_binary = |value: &[u8]| str::from_utf8(value).is_err();
    let mut binary = groups().filter(|group| group.iter().any(|it| it.1.is_some_and(is_binary)));
    out.extend_from_slice(b",\"headers_base64\":");
    put_groups(out, &mut binary, &mut |out, value| {
        let base64 = value.filter(|value| is_binary(value)).map(|it| BASE64_STANDARD.encode(it));
        put_text(out, base64.as_ref().map(String::as_bytes));
    });
}

type PutValue<'f> = &'f mut dyn FnMut(&mut Vec<u8>, Option<&[u8]>);

fn put_groups<'a>(
    out: &mut Vec<u8>,
    groups: &mut dyn Iterator<Item = &'a [Header<'a>]>,
    put_value: PutValue<'_>,
) {
    out.push(b'{');
    for (index, group) in groups.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        put_text(out, Some(group[0].0));
        out.push(b':');
        if let [(_, value)] = group {
            put_value(out, *value);
            continue;
        }
        for (index, (_, value)) in group.iter().enumerate() {
            out.push(if index == 0 { b'[' } else { b',' });
            put_value(out, *value);
        }
        out.push(b']');
    }
    out.push(b'}');
}

/// Appends a string or `null`. Returns whether it is exact, that is, the bytes were UTF-8.
fn put_text(out: &mut Vec<u8>, bytes: Option<&[u8]>) -> bool {
    let Some(bytes) = bytes else {
        out.extend_from_slice(b"null");
        return true;
    };
    let mut is_exact = true;
    out.push(b'"');
    let start = out.len();
    if is_short_and_plain(bytes) {
        out.extend_from_slice(bytes);
    } else if !JSON.put(out, bytes) {
        out.truncate(start);
        let text = String::from_utf8_lossy(bytes);
        is_exact = matches!(text, Cow::Borrowed(_));
        put_printable(out, &text);
    }
    out.push(b'"');
    is_exact
}

/// Unlike `serde_json`, this also escapes DEL and the C1 controls, such as U+009B (CSI).
fn put_printable(out: &mut Vec<u8>, text: &str) {
    let (bytes, mut copied) = (text.as_bytes(), 0);
    for (at, c) in text.char_indices().filter(|(_, c)| is_control_or_bidi(*c)) {
        JSON.put(out, &bytes[copied..at]);
        match c {
            '\n' => out.extend_from_slice(b"\\n"),
            '\r' => out.extend_from_slice(b"\\r"),
            '\t' => out.extend_from_slice(b"\\t"),
            c => put_escape(out, c),
        }
        copied = at + c.len_utf8();
    }
    JSON.put(out, &bytes[copied..]);
}

fn put_number(out: &mut Vec<u8>, number: i64) {
    serde_json::to_writer(out, &number).expect("a vector takes any number");
}
