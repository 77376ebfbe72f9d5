//! Selects the topics that a mirror or a sink reads, and the position at which it starts.

mod mqtt_topic;
mod pattern;
#[cfg(test)]
mod tests;

pub use mqtt_topic::MqttTopic;

use crate::reserved::{SCHEMAS, is_of_fleet, is_reserved};
use pattern::{PATTERNS_BYTES_MAX, Pattern, PatternError};
use std::sync::Arc;

/// The first offset to read in a partition that has no saved position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartAt {
    #[default]
    Earliest,
    Latest,
}

/// The compiled topic patterns of a mirror or a sink.
#[derive(Clone, Debug, Default)]
pub struct TopicFilter(Vec<Arc<Pattern>>);

impl TopicFilter {
    /// Compiles the patterns. An error names the one that is not a valid regular expression, or
    /// that exceeds their memory.
    pub fn new(patterns: &[String]) -> Result<TopicFilter, String> {
        let mut free_bytes = PATTERNS_BYTES_MAX;
        let compile = |text: &String| {
            let pattern = Pattern::new(text, free_bytes).map_err(|error| error.message(text))?;
            free_bytes -= pattern.bytes();
            Ok(pattern)
        };
        patterns.iter().map(compile).collect::<Result<_, _>>().map(TopicFilter)
    }

    /// The memory that the valid patterns of several filters take together. Fails if it exceeds
    /// their limit.
    pub fn memory_bytes(patterns: &mut dyn Iterator<Item = &String>) -> Result<usize, String> {
        let mut bytes = 0;
        for text in patterns {
            match Pattern::new(text, PATTERNS_BYTES_MAX - bytes) {
                Ok(pattern) => bytes += pattern.bytes(),
                Err(PatternError::Invalid(_)) => {}
                Err(error) => return Err(error.message(text)),
            }
        }
        Ok(bytes)
    }

    /// Whether a topic is selected. Internal topics never are, because they are meaningful only in
    /// their own cluster. The registry's topic holds every user's schemas, so it must be named
    /// exactly.
    pub fn matches(&self, topic: &str) -> bool {
        if is_reserved(topic) {
            return topic == SCHEMAS && self.0.iter().any(|pattern| pattern.text() == SCHEMAS);
        }
        // The topics of a fleet hold no readings, so a wildcard does not select them.
        let is_named = |pattern: &Pattern| pattern.text().replace('\\', "").contains(topic);
        self.0.iter().any(|it| it.matches(topic) && (!is_of_fleet(topic) || is_named(it)))
    }
}

/// Whether a name fits a downlink's pattern, in which `*` stands for any text.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((begin, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(begin) else { return false };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    for text in middle.split('*') {
        let Some(at) = name.find(text) else { return false };
        name = &name[at + text.len()..];
    }
    name.ends_with(end)
}
