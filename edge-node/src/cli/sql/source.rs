//! The text of a script, and error messages that point into it.

use crate::cli::Failure;
use crate::cli::output::plain;
use std::fs::File;
use std::path::Path;
use unicode_width::UnicodeWidthStr;
use weir_admin::sql::Error;
use weir_net::text;
use weir_sql::Position;

const SCRIPT_BYTES_MAX: u64 = 16 << 20;
/// The characters of a long line that are shown before an error's position, and from it on.
const EXCERPT_BEFORE: usize = 48;
const EXCERPT_AFTER: usize = 24;

pub struct Source {
    /// The path of the file, followed by a colon; empty for other input.
    prefix: String,
    text: String,
}

impl Source {
    pub fn new(text: &str) -> Source {
        Source { prefix: String::new(), text: text.trim_start_matches('\u{feff}').into() }
    }

    pub fn from_argument(text: &str) -> Result<Source, Failure> {
        if !weir_sql::split(text).is_empty() && (!text.starts_with('-') || text.contains('\n')) {
            return Ok(Source::new(text));
        }
        // A misspelt option looks like a comment.
        let what = if text.starts_with('-') { "an option" } else { "a statement" };
        Err(Failure::Usage(format!("{text:?} is not {what}: see weir sql --help")))
    }

    /// Reads a file, or standard input for `-`.
    pub fn read(path: &Path) -> Result<Source, Failure> {
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { "standard input".into() } else { plain(&path.to_string_lossy()) };
        let text = text::read_input(path, SCRIPT_BYTES_MAX).map_err(|why| {
            let message = format!("cannot read {name}: {why}");
            // A file that opens is at fault for its contents, which is a usage error.
            match is_stdin || path.is_file() && File::open(path).is_ok() {
                true => Failure::Usage(message),
                false => Failure::Failed(message),
            }
        })?;
        let prefix = if is_stdin { String::new() } else { format!("{name}: ") };
        Ok(Source { prefix, text })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Explains the error of the statement at `start`. If it is one of several, an error without a
    /// position points to the statement.
    pub fn statement_failure(&self, error: Error, start: Position, has_others: bool) -> Failure {
        let position = match error.position() {
            Some(Position { line: ..=1, column }) => {
                Position { column: start.column.saturating_add(column) - 1, ..start }
            }
            Some(Position { line, column }) => {
                Position { line: start.line.saturating_add(line) - 1, column }
            }
            None if has_others => start,
            None => return self.failure(&error),
        };
        self.failure(&error.at(position))
    }

    /// Explains an error whose position counts from the start of the script.
    pub fn failure(&self, error: &Error) -> Failure {
        let excerpt = error.position().and_then(|it| self.excerpt(it)).unwrap_or_default();
        let message = format!("{}{}{excerpt}", self.prefix, plain(&error.to_string()));
        match error.status {
            400 | 413 => Failure::Usage(message),
            _ => Failure::Failed(message),
        }
    }

    /// Two indented lines: the source around a position, and a caret below it.
    fn excerpt(&self, position: Position) -> Option<String> {
        let line = self.text.split('\n').nth(position.line.checked_sub(1)? as usize)?;
        let line: Vec<char> = plain(&line.trim_end().replace('\t', " ")).chars().collect();
        let at = (position.column.saturating_sub(1) as usize).min(line.len());
        let start = at.saturating_sub(EXCERPT_BEFORE);
        let end = (start + EXCERPT_BEFORE + EXCERPT_AFTER).min(line.len());
        let dots = |is_cut: bool| if is_cut { "..." } else { "" };
        let before = format!("{}{}", dots(start > 0), String::from_iter(&line[start..at]));
        let after = format!("{}{}", String::from_iter(&line[at..end]), dots(end < line.len()));
        Some(format!("\n  {before}{after}\n  {}^", " ".repeat(before.width())))
    }
}
