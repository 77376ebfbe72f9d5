//! How records are printed: as they are, as JSON, and as CSV that spreadsheets open.

use super::args::records::Format;
use super::output::lossy;
use crate::text::moment::format_time;
use base64ct::{Base64, Encoding};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use weir_bridge::client::OwnedRecord;

pub const CSV_HEAD: &[u8] = b"time,topic,partition,offset,key,value\r\n";

/// A record, and where it stands.
pub struct Printed<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub record: &'a OwnedRecord,
}

impl Printed<'_> {
    /// `safe`: a terminal shows it, which control characters could drive.
    pub fn put(&self, out: &mut Vec<u8>, format: Format, with_key: bool, safe: bool) {
        let record = self.record;
        match format {
            Format::Json => {
                out.extend_from_slice(self.json().to_string().as_bytes());
                out.push(b'\n');
            }
            Format::Csv => self.csv(out),
            Format::Value => {
                if with_key {
                    raw(out, record.key.as_ref(), safe);
                    out.push(b'\t');
                }
                raw(out, record.value.as_ref(), safe);
                out.push(b'\n');
            }
        }
    }

    /// RFC 4180.
    fn csv(&self, out: &mut Vec<u8>) {
        let OwnedRecord { offset, timestamp, key, value, .. } = self.record;
        let time = u64::try_from(*timestamp).map(format_time).unwrap_or_default();
        let cells = [
            time,
            cell(self.topic),
            self.partition.to_string(),
            offset.to_string(),
            key.as_ref().map(bytes_cell).unwrap_or_default(),
            value.as_ref().map(bytes_cell).unwrap_or_default(),
        ];
        out.extend_from_slice(cells.join(",").as_bytes());
        out.extend_from_slice(b"\r\n");
    }

    /// JSON holds text only. Of bytes that are none it gets what can be read, and all of them in
    /// base64.
    pub fn json(&self) -> Value {
        let record = self.record;
        let text = |bytes: &Option<Bytes>| bytes.as_deref().map(lossy);
        let mut headers = Map::new();
        let mut exact = Map::new();
        for (name, value) in &record.headers {
            headers.insert(name.clone(), text(value).map_or(Value::Null, Value::String));
            exact.extend(base64_of(value).map(|base64| (name.clone(), base64)));
        }
        let mut json = json!({
            "topic": self.topic,
            "partition": self.partition,
            "offset": record.offset,
            "timestamp": record.timestamp,
            "key": text(&record.key),
            "value": text(&record.value),
            "headers": headers,
        });
        let headers = (!exact.is_empty()).then_some(Value::Object(exact));
        for (name, base64) in [
            ("key_base64", base64_of(&record.key)),
            ("value_base64", base64_of(&record.value)),
            ("headers_base64", headers),
        ] {
            if let Some(base64) = base64 {
                json[name] = base64;
            }
        }
        json
    }
}

fn raw(out: &mut Vec<u8>, bytes: Option<&Bytes>, safe: bool) {
    let bytes = bytes.map(|bytes| &bytes[..]).unwrap_or_default();
    if !safe {
        return out.extend_from_slice(bytes);
    }
    let shown = |c: char| match c {
        '\n' | '\t' => c,
        c if c.is_control() => '\u{fffd}',
        c => c,
    };
    out.extend_from_slice(lossy(bytes).chars().map(shown).collect::<String>().as_bytes());
}

fn bytes_cell(bytes: &Bytes) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => cell(text),
        Err(_) => format!("base64:{}", Base64::encode_string(bytes)),
    }
}

/// Text that a spreadsheet would take for a formula gets an apostrophe in front, which keeps it
/// text (OWASP, "CSV injection"); numbers below zero stay numbers.
fn cell(text: &str) -> String {
    let is_formula =
        text.starts_with(['=', '+', '-', '@', '\t', '\r']) && text.trim().parse::<f64>().is_err();
    let text = if is_formula { format!("'{text}") } else { text.to_string() };
    match text.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    }
}

/// Bytes that are no text, in base64 (RFC 4648).
fn base64_of(bytes: &Option<Bytes>) -> Option<Value> {
    let bytes = bytes.as_deref().filter(|bytes| std::str::from_utf8(bytes).is_err())?;
    Some(Value::String(Base64::encode_string(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_are_in_base64_as_well() {
        let base64 = |bytes: &'static [u8]| base64_of(&Some(Bytes::from_static(bytes)));
        assert_eq!(base64("21 °C".as_bytes()), None);
        for (bytes, text) in
            [(&b"\xff"[..], "/w=="), (b"\xff\xfe", "//4="), (b"\xff\xd8\xff\xe0", "/9j/4A==")]
        {
            assert_eq!(base64(bytes), Some(Value::String(text.into())));
        }
    }

    #[test]
    fn a_spreadsheet_reads_what_was_said_and_runs_nothing() {
        for (text, wanted) in [
            ("21.5", "21.5"),
            ("-3.5", "-3.5"),
            ("=1+1", "'=1+1"),
            ("-cmd|' /c calc'", "'-cmd|' /c calc'"),
            ("a,b", "\"a,b\""),
            ("say \"on\"\nnow", "\"say \"\"on\"\"\nnow\""),
            ("@SUM(A1,A2)", "\"'@SUM(A1,A2)\""),
        ] {
            assert_eq!(cell(text), wanted);
        }
    }

    #[test]
    fn a_terminal_gets_text_only() {
        let mut out = Vec::new();
        raw(&mut out, Some(&Bytes::from_static(b"\x1b[31mred\ttab\nnext\x07")), true);
        assert_eq!(String::from_utf8_lossy(&out), "\u{fffd}[31mred\ttab\nnext\u{fffd}");
    }
}
