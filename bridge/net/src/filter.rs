//! The syntax of MQTT topic filters, which ACL files and the broker both check.

/// Whether a topic filter is valid: it is not empty, `+` and `#` occupy an entire level, and `#` is
/// the last level.
pub fn filter_is_valid(filter: &str) -> bool {
    if filter.is_empty() {
        return false;
    }
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        let last = levels.peek().is_none();
        let valid = match level {
            "+" => true,
            "#" => last,
            _ => !level.contains(['+', '#']),
        };
        if !valid {
            return false;
        }
    }
    true
}
