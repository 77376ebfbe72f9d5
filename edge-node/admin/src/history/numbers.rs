//! Finds the numbers in a payload: the value itself, or the fields of a JSON document.

use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt::{self, Write};
use weir_net::text::UTF8_MARK;

/// The field name of a payload that is a single value.
pub const WHOLE_VALUE: &str = "value";
/// Fields with a longer path are ignored.
const PATH_BYTES_MAX: usize = 200;
/// Larger numbers are ignored, since sums and axes would overflow.
const MAGNITUDE_MAX: f64 = 1e100;
const BOOLEAN: States = ["false", "true"];
const STATES: [States; 4] = [["off", "on"], BOOLEAN, ["offline", "online"], ["closed", "open"]];

/// The words that stand for 0 and 1.
type States = [&'static str; 2];

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Number {
    pub value: f64,
    /// Set if the value was a boolean, or a word such as `ON`.
    pub states: Option<States>,
}

/// Passes each number to `visit`, with a path such as `ENERGY.Power` or `phases[1]`. Arrays count
/// from 1, as in SQL. Malformed JSON yields the numbers before the error.
pub fn for_each_number(payload: &[u8], visit: &mut dyn FnMut(&str, Number)) {
    let payload = payload.strip_prefix(UTF8_MARK).unwrap_or(payload);
    let Ok(text) = str::from_utf8(payload) else { return };
    // Firmware written in C often sends the string's terminator too.
    let text = text.trim_end_matches('\0').trim();
    let mut walker = Walker { path: String::new(), visit };
    match text.starts_with(['{', '[', '"']) {
        true => _ = (&mut walker).deserialize(&mut serde_json::Deserializer::from_str(text)),
        false => walker.text(text),
    }
}

/// Ranks a field as the one to chart first; the lowest wins. Zigbee2MQTT sorts a device's fields
/// by name, so the first one is usually its battery.
pub fn rank(path: &str) -> usize {
    const MEASUREMENTS: [&str; 8] =
        ["value", "temperature", "power", "pressure", "level", "contact", "occupancy", "state"];
    const HOUSEKEEPING: [&str; 13] = [
        "battery",
        "battery_low",
        "linkquality",
        "rssi",
        "voltage",
        "last_seen",
        "time",
        "timestamp",
        "ts",
        "uptime",
        "uptimesec",
        "id",
        "seq",
    ];
    let name = path.rsplit('.').next().unwrap_or(path);
    let is_it = |word: &&str| word.eq_ignore_ascii_case(name);
    let other = || MEASUREMENTS.len() + usize::from(HOUSEKEEPING.iter().any(is_it));
    MEASUREMENTS.iter().position(is_it).unwrap_or_else(other)
}

/// Visits a JSON document without building a tree of it.
struct Walker<'a> {
    path: String,
    visit: &'a mut dyn FnMut(&str, Number),
}

/// Appends an object's key to a path.
struct Key<'a>(&'a mut String);

impl Walker<'_> {
    fn number(&mut self, value: f64, states: Option<States>) {
        if value.abs() <= MAGNITUDE_MAX && self.path.len() <= PATH_BYTES_MAX {
            let path = if self.path.is_empty() { WHOLE_VALUE } else { &self.path };
            (self.visit)(path, Number { value, states });
        }
    }

    fn text(&mut self, text: &str) {
        if let Ok(value) = text.parse() {
            return self.number(value, None);
        }
        for states in STATES {
            if let Some(value) = states.iter().position(|word| word.eq_ignore_ascii_case(text)) {
                self.number(value as f64, Some(states));
            }
        }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Walker<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Walker<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.number(u8::from(value).into(), Some(BOOLEAN));
        Ok(())
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.number(value as f64, None);
        Ok(())
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.number(value as f64, None);
        Ok(())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.number(value, None);
        Ok(())
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.text(text.trim());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let parent = self.path.len();
        for index in 1_u32.. {
            _ = write!(self.path, "[{index}]");
            let item = items.next_element_seed(&mut *self)?;
            self.path.truncate(parent);
            if item.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let parent = self.path.len();
        while fields.next_key_seed(Key(&mut self.path))?.is_some() {
            fields.next_value_seed(&mut *self)?;
            self.path.truncate(parent);
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<(), E> {
        if !self.0.is_empty() {
            self.0.push('.');
        }
        self.0.push_str(key);
        Ok(())
    }
}
