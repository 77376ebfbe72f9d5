//! Summarizes a value in one line.

use crate::text::units::format_bytes;
use weir_net::text::{Replacement, first_chars, is_control_or_layout, replace_controls, utf16};
use weir_value::{Node, Payload, Step};

const FIELDS_MAX: usize = 12;
const TEXT_CHARS_MAX: usize = 120;
const FIELD_CHARS_MAX: usize = 32;
/// Anything deeper is shown as text.
const DEPTH_MAX: usize = 8;
const HEX_BYTES_MAX: usize = 8;

/// Fields that are shown first, and fields that are shown last because they describe the device or
/// the message. The names are those of Zigbee2MQTT, Tasmota and Shelly.
const FIRST: &str = "value temperature local_temperature humidity pressure co2 power apower energy \
                     total state contact occupancy water_leak smoke illuminance action";
const LAST: &str = "time timestamp ts last_seen id source linkquality battery battery_low update \
                    device power_outage_count totalstarttime tempunit pressureunit wifi uptimesec \
                    heap sleep sleepmode loadavg mqttcount";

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
struct Leaf {
    parent: String,
    name: String,
    value: String,
}

impl Summary {
    /// Summarizes a value of `bytes` bytes that starts with `head`.
    pub fn of(head: &[u8], bytes: usize) -> Summary {
        let is_binary = |c: char| c.is_control() && !"\t\r\n\x1b".contains(c);
        let is_cut = head.len() < bytes;
        let head = if is_cut && utf16(head).is_some() { &head[..head.len() / 2 * 2] } else { head };
        let payload = if is_cut { Payload::of_start(head) } else { Payload::of(head) };
        let text = Payload::text_of(head).filter(|text| !text.contains(is_binary));
        let Some((payload, text)) = payload.zip(text) else {
            let hex = head.iter().take(HEX_BYTES_MAX).map(|byte| format!(" {byte:02x}"));
            let (hex, more) = (hex.collect::<String>(), bytes > HEX_BYTES_MAX);
            let (size, more) = (format_bytes(bytes as u64), if more { " …" } else { "" });
            return Summary::Note(format!("binary, {size}:{hex}{more}"));
        };
        if text.trim().is_empty() {
            return Summary::Note(if is_cut { format_bytes(bytes as u64) } else { "empty".into() });
        }
        let mut leaves = Vec::new();
        collect(payload.root(), "", 1, &mut leaves);
        match leaves.is_empty() {
            false => Summary::Fields(ranked(&leaves)),
            true => {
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

/// Collects the values in an object or an array that is called `around`.
fn collect(node: Node<'_>, around: &str, depth: usize, leaves: &mut Vec<Leaf>) {
    let mut is_in_list = false;
    for (step, child) in node.children() {
        let name = if let Step::Name(name) = &step { Some(&**name) } else { None };
        if child.has_children() && depth < DEPTH_MAX {
            collect(child, name.unwrap_or(around), depth + 1, leaves);
            is_in_list = false;
            continue;
        }
        let value = match child.text() {
            None if name.is_some() => continue,
            None => "null".into(),
            Some(digits) if child.value().is_number() => digits.into(),
            Some(text) => printable(&text, FIELD_CHARS_MAX),
        };
        // The items of a list follow its name, each as a field of its own.
        let (parent, own) = match name {
            Some(name) => (around, name),
            None if is_in_list => (around, ""),
            None => ("", around),
        };
        is_in_list = name.is_none();
        leaves.push(Leaf { parent: parent.into(), name: own.into(), value });
    }
}

fn ranked(leaves: &[Leaf]) -> Vec<Field> {
    let find =
        |words: &str, name: &str| words.split(' ').position(|word| word.eq_ignore_ascii_case(name));
    let (middle, mut rank) = (FIRST.split(' ').count(), 0);
    let rank_of = |leaf: &Leaf| {
        rank = match find(LAST, &leaf.name).or(find(LAST, &leaf.parent)) {
            // The items of a list stay together.
            _ if leaf.name.is_empty() => rank,
            Some(_) => middle + 1,
            None => find(FIRST, &leaf.name).unwrap_or(middle),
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
                false => leaf.name.clone(),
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
        check(b"21.5\0", 0, "21.5");
        let deep = [b"[".repeat(5_000), b"7".into(), b"]".repeat(5_000)].concat();
        check(&deep, 0, &("[".repeat(FIELD_CHARS_MAX) + "…"));
    }
}
