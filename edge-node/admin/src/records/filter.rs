//! Selects records by time, by sensor, by text and by a SQL condition.

use super::Record;
use crate::{Error, Result};
use weir_client::Selection;
use weir_sql::Condition;

/// In the worst case, a search takes time in proportion to its length for every byte.
const SEARCH_BYTES_MAX: usize = 1_000;

/// Bytes that are frequent in JSON readings, roughly the most frequent first.
const COMMON_BYTES: &[u8] = b"\"0et:,12aiorns .35948l67u_mcdp/-hgbfyv";

/// A record must match every part. The default matches all records.
#[derive(Default)]
pub struct Filter {
    /// The earliest timestamp.
    pub since: Option<i64>,
    /// The first timestamp that is too late.
    pub until: Option<i64>,
    /// See [`Record::sensor`]. Empty stands for all.
    pub sensors: Vec<String>,
    pub search: Option<Search>,
    pub condition: Option<Condition>,
}

/// Finds text regardless of case, without converting the data.
pub struct Search {
    /// The text in both cases. Each character takes the same bytes in both.
    lower: String,
    upper: String,
    /// The position of the byte that is scanned for: the one that should occur least often.
    anchor: usize,
}

impl Filter {
    /// Sets the text that the key, the value or a header value must contain.
    pub fn with_search(self, text: Option<&str>) -> Result<Filter> {
        if text.is_some_and(|text| text.len() > SEARCH_BYTES_MAX) {
            let message = format!("the search text is longer than {SEARCH_BYTES_MAX} bytes");
            return Err(Error::Invalid(message));
        }
        Ok(Filter { search: text.filter(|text| !text.is_empty()).map(Search::new), ..self })
    }

    /// Sets the condition, as it would follow `SELECT * FROM topic WHERE`.
    pub fn with_condition(self, topic: &str, sql: Option<&str>) -> Result<Filter> {
        let condition =
            sql.filter(|sql| !sql.trim().is_empty()).map(|it| Condition::new(topic, it));
        let condition = condition.transpose().map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Filter { condition, ..self })
    }

    /// Includes every record that can match.
    pub fn selection(&self) -> Selection {
        let times = self.since.unwrap_or(i64::MIN)..self.until.unwrap_or(i64::MAX);
        let own = Selection { times, sensors: self.sensors.clone(), is_by_key: false };
        own.and(self.condition.as_ref().map(Condition::selection).unwrap_or_default())
    }

    /// Whether anything but the start time excludes records.
    pub fn is_selective(&self) -> bool {
        let Filter { until, sensors, search, condition, .. } = self;
        until.is_some() || !sensors.is_empty() || search.is_some() || condition.is_some()
    }

    /// Whether the text to search for is missing from a whole batch. Only a record that a schema
    /// decodes can then match.
    pub(super) fn rules_out(&self, batch: &[u8]) -> bool {
        self.search.as_ref().is_some_and(|search| !search.is_in(batch))
    }

    /// Checks the parts that need no schema.
    pub(super) fn matches_stored(&self, record: &Record<'_>) -> bool {
        let time = record.stored.timestamp;
        self.since.is_none_or(|since| time >= since)
            && self.until.is_none_or(|until| time < until)
            && (self.sensors.is_empty() || self.sensors.iter().any(|it| is_of_sensor(record, it)))
    }

    pub(super) fn matches_decoded(&self, record: &Record<'_>) -> Result<bool> {
        let is_found = |search: &Search| {
            let is_in = |bytes: Option<&[u8]>| bytes.is_some_and(|bytes| search.is_in(bytes));
            is_in(record.value())
                || is_in(record.key())
                || record.stored.headers.iter().any(|(_, value)| is_in(value))
        };
        let is_found = self.search.as_ref().is_none_or(is_found);
        let Some(condition) = self.condition.as_ref().filter(|_| is_found) else {
            return Ok(is_found);
        };
        let holds = condition.test(&record.stored, &record.texts.typed);
        holds.map_err(|error| Error::Failed(error.to_string()))
    }
}

/// A sensor's name ends with its MQTT topic or its key, which rules out most records without
/// building the name.
fn is_of_sensor(record: &Record<'_>, sensor: &str) -> bool {
    let may_be = match record.mqtt_topic().or(record.stored.key) {
        Some(end) => sensor.as_bytes().ends_with(end) || !end.is_ascii(),
        None => true,
    };
    (may_be || sensor == record.topic) && record.sensor() == sensor
}

impl Search {
    fn new(text: &str) -> Search {
        // A character whose other case has another length, such as ß, only matches itself.
        let convert = |change: fn(&str) -> String| -> String {
            let each = text.chars().map(String::from).map(|typed| match change(&typed) {
                other if other.len() == typed.len() && other.chars().count() == 1 => other,
                _ => typed,
            });
            each.collect()
        };
        let (lower, upper) = (convert(str::to_lowercase), convert(str::to_uppercase));
        // Keeps a character that is neither its own lower nor upper case findable.
        let typed_or_upper = |((typed, lower), upper)| if typed == lower { upper } else { typed };
        let upper =
            text.chars().zip(lower.chars()).zip(upper.chars()).map(typed_or_upper).collect();
        let rank = |byte: u8| COMMON_BYTES.iter().position(|it| *it == byte).unwrap_or(usize::MAX);
        let rarest = lower.bytes().enumerate().max_by_key(|(_, byte)| rank(*byte));
        Search { anchor: rarest.map_or(0, |(at, _)| at), lower, upper }
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        let (lower, upper) = (self.lower.as_bytes(), self.upper.as_bytes());
        let anchors = bytes.get(self.anchor..).unwrap_or_default();
        // Repetitive data tends to differ at the same position again, so that is compared first.
        let mut differed = 0;
        memchr::memchr2_iter(lower[self.anchor], upper[self.anchor], anchors).any(|start| {
            let Some(bytes) = bytes.get(start..start + lower.len()) else { return false };
            let mut positions = std::iter::once(differed).chain(0..bytes.len());
            let other = positions.find(|at| bytes[*at] != lower[*at] && bytes[*at] != upper[*at]);
            differed = other.unwrap_or(differed);
            other.is_none() && self.has_whole_characters(bytes)
        })
    }

    /// Whether the bytes of each character are all of one case.
    fn has_whole_characters(&self, bytes: &[u8]) -> bool {
        let (lower, upper) = (self.lower.as_bytes(), self.upper.as_bytes());
        self.lower.char_indices().all(|(at, c)| {
            let range = at..at + c.len_utf8();
            [lower, upper].iter().any(|form| form[range.clone()] == bytes[range.clone()])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_ignores_case_in_any_script() {
        for (text, data, is_found) in [
            ("on", r#"{"POWER":"ON"}"#, true),
            ("KÜCHE", "küche/temp", true),
            ("насос", "НАСОС 3", true),
            ("Straße", "STRAßE", true),
            ("aab", "aaab", true),
            ("р", "Ѐ", false),
            ("pump", "pum", false),
            ("exe", "xe ex", false),
            ("exe", "xe exE", true),
        ] {
            assert_eq!(Search::new(text).is_in(data.as_bytes()), is_found, "{text} in {data}");
        }
        let long = "ab".repeat(200);
        assert!(Search::new(&long).is_in(format!("{}{long}", "x".repeat(300)).as_bytes()));
    }
}
