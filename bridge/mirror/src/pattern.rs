//! Finds the literal names and prefixes in the topic patterns of a route.

use weir_client::TopicFilter;

/// Compiles each of several patterns by itself. A single one needs no filter besides the route's.
pub(crate) fn separate(patterns: &[String]) -> Vec<(String, Option<TopicFilter>)> {
    let filter = |pattern| TopicFilter::new(std::slice::from_ref(pattern)).unwrap_or_default();
    patterns.iter().map(|it| (it.clone(), (patterns.len() > 1).then(|| filter(it)))).collect()
}

/// The patterns that select none of the topics of a route.
pub(crate) fn unmatched(
    patterns: &[(String, Option<TopicFilter>)],
    topics: &[&str],
) -> Vec<String> {
    let selects = |filter: &Option<TopicFilter>| {
        topics.iter().any(|topic| filter.as_ref().is_none_or(|filter| filter.matches(topic)))
    };
    patterns.iter().filter(|(_, filter)| !selects(filter)).map(|(it, _)| it.clone()).collect()
}

/// The topic that a pattern names, if it has no special characters other than dots.
pub(super) fn literal(pattern: &str) -> Option<String> {
    let name = pattern.replace("\\.", ".");
    (!name.is_empty() && name.chars().all(is_legal)).then_some(name)
}

/// Whether a character may be part of a topic's name.
pub(super) fn is_legal(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// Like [`alternatives`], but as narrow as possible where a pattern contains dots.
pub(crate) fn names(pattern: &str) -> Vec<(String, bool)> {
    pub const ESCAPED_DOT: &str = "/";
    if let Some(name) = literal(pattern) {
        return vec![(name, false)];
    }
    let found = alternatives(&pattern.replace("\\.", ESCAPED_DOT)).into_iter();
    found.map(|(name, is_prefix)| (name.replace(ESCAPED_DOT, "."), is_prefix)).collect()
}

/// Returns the literal prefix of each alternative in a pattern.
pub(crate) fn alternatives(pattern: &str) -> Vec<(String, bool)> {
    match pattern.contains('(') {
        true => vec![beginning(pattern)],
        false => pattern.split('|').map(beginning).collect(),
    }
}

/// Returns the literal prefix of all names that match a pattern, and whether more text may follow
/// it. `*` means every name.
fn beginning(pattern: &str) -> (String, bool) {
    const SPECIAL: &[char] = &['.', '*', '+', '?', '(', ')', '[', ']', '{', '}', '^', '$', '\\'];
    let plain = pattern.find(SPECIAL).map(|at| {
        // An optional character is not part of the prefix.
        let is_optional = pattern[at..].starts_with(['*', '?', '{']);
        let end = pattern[..at].char_indices().last().map_or(0, |(last, _)| last);
        &pattern[..if is_optional { end } else { at }]
    });
    match plain {
        None => (pattern.into(), false),
        Some("") => ("*".into(), false),
        Some(plain) => (plain.into(), true),
    }
}
