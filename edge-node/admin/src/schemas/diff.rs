//! Lays out schemas for reading, and finds the lines in which two of them differ.

use serde::{Deserialize, Serialize};
use similar::{ChangeTag, TextDiff};
use std::time::Duration;

/// After this long the comparison settles for a longer list of changes.
const DIFF_TIME: Duration = Duration::from_millis(200);
const CONTEXT_LINES: usize = 3;

#[derive(Debug, Serialize, Deserialize)]
pub struct Difference {
    pub from_version: u32,
    /// Each starts with `+`, `-` or a space. A line `…` separates the changed places.
    pub lines: Vec<String>,
}

pub fn lines(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::configure().timeout(DIFF_TIME).diff_lines(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        lines.extend((!lines.is_empty()).then(|| "…".to_string()));
        lines.extend(group.iter().flat_map(|op| diff.iter_changes(op)).map(|change| {
            let sign = match change.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            format!("{sign} {}", change.value().trim_end())
        }));
    }
    lines
}

/// Indents compact JSON. Unlike a `serde_json::Value`, this keeps the order of the keys.
pub fn indented(json: &str) -> String {
    let (mut out, mut depth, mut chars) = (String::new(), 0usize, json.chars().peekable());
    let new_line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(16)));
    while let Some(c) = chars.next() {
        match c {
            '"' => {
                out.push(c);
                while let Some(c) = chars.next() {
                    out.push(c);
                    match c {
                        '\\' => out.extend(chars.next()),
                        '"' => break,
                        _ => {}
                    }
                }
            }
            '{' | '[' if matches!(chars.peek(), Some('}' | ']')) => {
                out.extend([c].into_iter().chain(chars.next()))
            }
            '{' | '[' | ',' => {
                depth += usize::from(c != ',');
                out += &format!("{c}{}", new_line(depth));
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                out += &format!("{}{c}", new_line(depth));
            }
            ':' => out += ": ",
            c if c.is_ascii_whitespace() => {}
            c => out.push(c),
        }
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_order_and_its_strings() {
        let expected = "{\n  \"z\": \"a, \\\"{b}\\\\\",\n  \"a\": [\n    1,\n    []\n  ]\n}\n";
        assert_eq!(indented(r#"{"z":"a, \"{b}\\","a":[1,[]]}"#), expected);
        assert_eq!(lines("a\nb\n", "a\nc\n"), ["  a", "- b", "+ c"]);
    }
}
