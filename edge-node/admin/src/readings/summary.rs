//! Summarizes a value in one line.
//!
//! Only the start of a value may be at hand, so JSON is read with a scanner that accepts a
//! truncated document. It does not recurse, and keeps numbers as they were written.

use crate::text::units::format_bytes;
use weir_net::text::{Replacement, first_chars, is_control_or_layout, replace_controls};

const FIELDS_MAX: usize = 12;
const TEXT_CHARS_MAX: usize = 120;
const FIELD_CHARS_MAX: usize = 32;
const HEX_BYTES_MAX: usize = 8;

/// Fields that are shown first, and fields that are shown last because they describe the device or
/// the message. The names are those of Zigbee2MQTT and Tasmota.
const FIRST: &str = "value temperature local_temperature humidity pressure co2 power energy total \
                     state contact occupancy water_leak smoke illuminance action";
const LAST: &str = "time timestamp ts last_seen id linkquality battery battery_low update device \
                    power_outage_count totalstarttime tempunit pressureunit wifi uptimesec heap \
                    sleep sleepmode loadavg mqttcount";

#[derive(Debug, PartialEq, Eq)]
pub enum Summary {
    /// A remark in place of a value, such as "empty".
    Note(String),
    Text(String),
    /// The fields of a JSON value, the most telling first.
    Fields(Vec<Field>),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Field {
    pub name: String,
    pub value: String,
}

/// A value in a JSON document, with its own name and that of the object around it.
struct Leaf<'a> {
    parent: &'a str,
    name: &'a str,
    value: String,
}

impl Summary {
    /// Summarizes a value of `bytes` bytes that starts with `head`.
    pub fn of(head: &[u8], bytes: usize) -> Summary {
        let is_binary = |c: char| c.is_control() && !"\t\r\n\x1b".contains(c);
        let Some(text) = str::from_utf8(head).ok().filter(|text| !text.contains(is_binary)) else {
            let hex = head.iter().take(HEX_BYTES_MAX).map(|byte| format!(" {byte:02x}"));
            let (hex, more) = (hex.collect::<String>(), bytes > HEX_BYTES_MAX);
            let (size, more) = (format_bytes(bytes as u64), if more { " …" } else { "" });
            return Summary::Note(format!("binary, {size}:{hex}{more}"));
        };
        let (text, is_cut) = (text.trim_start_matches('\u{feff}').trim(), head.len() < bytes);
        if text.is_empty() {
            return Summary::Note(if is_cut { format_bytes(bytes as u64) } else { "empty".into() });
        }
        match leaves(text, is_cut).filter(|leaves| !leaves.is_empty()) {
            Some(leaves) => Summary::Fields(ranked(&leaves)),
            None => {
                let words: Vec<&str> = text.split_whitespace().collect();
                let more = if is_cut { "…" } else { "" };
                Summary::Text(printable(&(words.join(" ") + more), TEXT_CHARS_MAX))
            }
        }
    }

    /// The summary in about `chars` characters. A field is either complete or omitted.
    pub fn line(&self, chars: usize) -> String {
        let fields = match self {
            Summary::Note(text) | Summary::Text(text) => return printable(text, chars),
            Summary::Fields(fields) => fields,
        };
        let mut line = String::new();
        for Field { name, value } in fields {
            let field = if name.is_empty() { value.clone() } else { format!("{name}={value}") };
            if !line.is_empty() && line.chars().count() + field.chars().count() > chars {
                return line + "…";
            }
            line += &(field + " ");
        }
        line.trim_end().into()
    }
}

/// Shortens a text to `chars` characters, and escapes any that would control a terminal or reverse
/// the text around them.
pub fn printable(text: &str, chars: usize) -> String {
    let start = first_chars(text, chars);
    let shown = replace_controls(start, is_control_or_layout, Replacement::Escape);
    if start.len() < text.len() { shown + "…" } else { shown }
}

/// Returns the values in a JSON object or array, or `None` if the text is something else.
fn leaves(text: &str, is_cut: bool) -> Option<Vec<Leaf<'_>>> {
    let mut rest = text.starts_with(['{', '[']).then_some(text)?;
    // The names of the open objects and arrays.
    let mut open: Vec<&str> = Vec::new();
    let (mut leaves, mut name, mut is_in_list) = (Vec::<Leaf>::new(), None, false);
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' => string_length(rest),
            '{' | '}' | '[' | ']' | ',' | ':' => Some(1),
            _ => rest.find([',', '}', ']', ' ', '\t', '\r', '\n']),
        };
        // A token that reaches the end may have lost digits.
        let Some(length) = length else { break };
        let token = &rest[..length];
        rest = rest[length..].trim_start();
        let around = open.last().copied().unwrap_or_default();
        let value = match first {
            '{' | '[' => {
                open.push(name.take().unwrap_or(around));
                is_in_list = false;
                continue;
            }
            '}' | ']' => {
                open.pop()?;
                is_in_list = false;
                continue;
            }
            ',' | ':' => continue,
            '"' if rest.starts_with(':') || rest.is_empty() => {
                name = Some(token.trim_matches('"'));
                continue;
            }
            '"' => printable(&serde_json::from_str::<String>(token).ok()?, FIELD_CHARS_MAX),
            _ if token == "null" && name.take().is_some() => continue,
            _ if matches!(token, "true" | "false" | "null") => token.into(),
            _ => token.parse::<f64>().ok().map(|_| token.into())?,
        };
        // The items of a list follow its name, each as a field of its own.
        let is_item = name.is_none();
        let (parent, own) = match name.take() {
            Some(name) => (around, name),
            None if is_in_list => (around, ""),
            None => ("", around),
        };
        is_in_list = is_item;
        leaves.push(Leaf { parent, name: own, value });
    }
    (is_cut || open.is_empty() && rest.is_empty()).then_some(leaves)
}

/// The length of the JSON string that `text` starts with, including its quotes.
fn string_length(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    Some(end? + 2)
}

fn ranked(leaves: &[Leaf<'_>]) -> Vec<Field> {
    let find =
        |words: &str, name: &str| words.split(' ').position(|word| word.eq_ignore_ascii_case(name));
    let (middle, mut rank) = (FIRST.split(' ').count(), 0);
    let rank_of = |leaf: &Leaf| {
        rank = match find(LAST, leaf.name).or(find(LAST, leaf.parent)) {
            // The items of a list stay together.
            _ if leaf.name.is_empty() => rank,
            Some(_) => middle + 1,
            None => find(FIRST, leaf.name).unwrap_or(middle),
        };
        rank
    };
    let ranks: Vec<usize> = leaves.iter().map(rank_of).collect();
    let mut fields = Vec::new();
    for rank in 0..=middle + 1 {
        let of_rank = leaves.iter().zip(&ranks).filter(|(_, it)| **it == rank);
        for (leaf, _) in of_rank.take(FIELDS_MAX - fields.len()) {
            let is_ambiguous =
                |other: &Leaf| other.name == leaf.name && other.parent != leaf.parent;
            let is_nested = !leaf.parent.is_empty() && !leaf.name.is_empty();
            let name = match is_nested && (rank > middle || leaves.iter().any(is_ambiguous)) {
                true => format!("{}.{}", leaf.parent, leaf.name),
                false => leaf.name.into(),
            };
            fields
                .push(Field { name: printable(&name, FIELD_CHARS_MAX), value: leaf.value.clone() });
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(value: &[u8], missing_bytes: usize, line: &str) {
        assert_eq!(Summary::of(value, value.len() + missing_bytes).line(60), line);
    }

    #[test]
    fn json_is_summarized_with_its_measurements_first() {
        let zigbee = br#"{"battery":97,"humidity":45.20,"pm25":3,"x":null,"temperature":-1e3}"#;
        check(zigbee, 0, "temperature=-1e3 humidity=45.20 pm25=3 battery=97");
        let tasmota =
            br#"{"Time":"2026-12-26T10:00:00","A":{"Temp":1},"B":{"Temp":2,"On":"a\"b"}}"#;
        check(tasmota, 0, "A.Temp=1 B.Temp=2 On=a\"b Time=2026-12-26T10:00:00");
        check(
            "\u{feff}{\r\n \"xyz\": [1, 2],\r\n \"b\": true\r\n}".as_bytes(),
            0,
            "xyz=1 2 b=true",
        );
    }

    #[test]
    fn a_truncated_number_is_left_out() {
        check(br#"{"a":1,"b":123"#, 4, "a=1");
        check(br#"{"a":1,"b""#, 4, "a=1");
    }

    #[test]
    fn other_values_stay_harmless_text() {
        check(b"[INFO] pump\r\n started", 0, "[INFO] pump started");
        check(br#"{"a":1"#, 0, r#"{"a":1"#);
        check("\x1b[2J\u{202e}".as_bytes(), 0, r"\u{1b}[2J\u{202e}");
        check(b"\xff\xd8\0", 2045, "binary, 2 KiB: ff d8 00 …");
        check(b"", 0, "empty");
        check(&[b"[".repeat(5_000), b"7".into(), b"]".repeat(5_000)].concat(), 0, "7");
    }
}
