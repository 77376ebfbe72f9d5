//! One topic pattern, compiled within a limit on its memory.
//!
//! Why patterns are shared: a short one with counted repetitions compiles to megabytes, and each
//! mirror needs those of all the others. So the process holds each pattern once.

use regex_lite::{Regex, RegexBuilder};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use weir_net::runtime::lock;
use weir_net::text::first_chars;

/// The memory for the patterns of all mirrors, and as much for those of all sinks. It does not grow
/// with the gateway's memory, so that an order is valid or invalid wherever it is checked.
pub(super) const PATTERNS_BYTES_MAX: usize = 8 << 20;
/// The memory of a pattern besides its text and its states.
const PATTERN_BYTES: usize = 256;
/// The memory that the parser of regular expressions takes for each byte, at most.
const SYNTAX_BYTES: usize = 128;

/// The patterns that are in use.
static COMPILED: Mutex<BTreeMap<String, Weak<Pattern>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub(super) struct Pattern {
    text: String,
    /// `None` for a name or a prefix, which are far more common and much smaller without one.
    regex: Option<Regex>,
    bytes: usize,
}

pub(super) enum PatternError {
    Invalid(regex_lite::Error),
    TooLarge,
}

impl Pattern {
    /// Allocates no more than `bytes_max`, even if it fails.
    pub fn new(text: &str, bytes_max: usize) -> Result<Arc<Pattern>, PatternError> {
        let shared = lock(&COMPILED).get(text).and_then(Weak::upgrade);
        let pattern = match shared {
            Some(pattern) => pattern,
            None => {
                let pattern = Arc::new(Pattern::compile(text, bytes_max)?);
                lock(&COMPILED).insert(text.into(), Arc::downgrade(&pattern));
                pattern
            }
        };
        if pattern.bytes > bytes_max { Err(PatternError::TooLarge) } else { Ok(pattern) }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// An upper bound on its memory, including that of a search.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn matches(&self, topic: &str) -> bool {
        if let Some(regex) = &self.regex {
            return regex.is_match(topic);
        }
        let (name, is_prefix) = split_prefix(&self.text);
        let mut name = name.chars();
        let mut topic = topic.chars();
        while let Some(expected) = name.next() {
            let is_match = match (expected, topic.next()) {
                (_, None) => false,
                ('.', _) => true,
                ('\\', found) => found == name.next(),
                (_, found) => found == Some(expected),
            };
            if !is_match {
                return false;
            }
        }
        is_prefix || topic.next().is_none()
    }

    fn compile(text: &str, bytes_max: usize) -> Result<Pattern, PatternError> {
        let bytes = PATTERN_BYTES + 4 * text.len();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if split_prefix(text).0.split("\\.").all(|part| part.chars().all(is_plain)) {
            return Ok(Pattern { text: text.into(), regex: None, bytes });
        }
        if text.len() > bytes_max / SYNTAX_BYTES {
            return Err(PatternError::TooLarge);
        }
        // The library does not report a pattern's size, nor the kind of an error.
        let too_large = RegexBuilder::new("").size_limit(0).build().err();
        let mut builder = RegexBuilder::new(&format!("^(?:{text})$"));
        let mut limit = 512;
        while limit <= bytes_max / 3 {
            match builder.size_limit(limit).build() {
                Ok(regex) => {
                    // A search keeps the positions of every group for every state.
                    let states_bytes = limit.saturating_mul(3 + regex.captures_len());
                    let bytes = bytes.saturating_add(states_bytes);
                    return Ok(Pattern { text: text.into(), regex: Some(regex), bytes });
                }
                Err(error) if Some(&error) == too_large.as_ref() => limit *= 2,
                Err(error) => return Err(PatternError::Invalid(error)),
            }
        }
        Err(PatternError::TooLarge)
    }
}

impl PatternError {
    /// The rest of a sentence that starts with "topics".
    pub fn message(&self, text: &str) -> String {
        let text = first_chars(text, 200);
        match self {
            PatternError::Invalid(why) => {
                format!("{text:?} is not a valid regular expression: {why}")
            }
            PatternError::TooLarge => format!(
                "exceed the {} MiB of memory for patterns at {text:?}: use fewer patterns, groups \
                 or counted repetitions such as {{100}}",
                PATTERNS_BYTES_MAX >> 20
            ),
        }
    }
}

impl Drop for Pattern {
    fn drop(&mut self) {
        let mut compiled = lock(&COMPILED);
        // Another thread may have compiled the same text meanwhile.
        if compiled.get(&self.text).is_some_and(|shared| shared.strong_count() == 0) {
            compiled.remove(&self.text);
        }
    }
}

/// Removes a final `.*`, and returns whether there was one.
fn split_prefix(text: &str) -> (&str, bool) {
    text.strip_suffix(".*").map_or((text, false), |prefix| (prefix, true))
}
