//! Prints the output of commands: tables, wrapped text, progress and JSON.

use super::{Failure, Outcome};
use serde::Serialize;
use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
use weir_admin::records::json::indented;
use weir_admin::text::units::format_bytes;
use weir_net::text::{Replacement, is_control_or_bidi, replace_controls};

/// A text table with a header row. Numeric columns are right-aligned.
pub struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(head: &[&'static str]) -> Table {
        Table { head: head.to_vec(), rows: Vec::new() }
    }

    pub fn row(&mut self, cells: &[&dyn Display]) {
        let cells: Vec<String> = cells.iter().map(|cell| plain(&cell.to_string())).collect();
        assert_eq!(cells.len(), self.head.len(), "a row has a cell for each column");
        self.rows.push(cells);
    }

    /// Like [`Table::row`], for a row whose cells are computed.
    pub fn row_of(&mut self, cells: &[String]) {
        self.row(&cells.iter().map(|cell| cell as &dyn Display).collect::<Vec<_>>());
    }

    pub fn render(&self, bold: bool) -> String {
        let width = |column: usize| {
            let cells = self.rows.iter().map(|row| row[column].chars().count());
            cells.max().unwrap_or(0).max(self.head[column].len())
        };
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        // With or without a unit.
        let is_number = |text: &String| {
            let number = text.split(' ').next().unwrap_or_default().replace(',', "");
            number.parse::<f64>().is_ok()
        };
        let is_right = |column: usize| {
            let mut cells = self.rows.iter().map(|row| &row[column]).filter(|text| *text != "-");
            cells.clone().next().is_some() && cells.all(is_number)
        };
        let right: Vec<bool> = (0..self.head.len()).map(is_right).collect();
        let mut out = String::new();
        let mut line = |cells: &mut dyn Iterator<Item = &str>, bold: bool| {
            let mut text = String::new();
            for (column, cell) in cells.enumerate() {
                let space = " ".repeat(widths[column].saturating_sub(cell.chars().count()));
                let gap = if column > 0 { "  " } else { "" };
                let (before, after) = if right[column] { (&*space, "") } else { ("", &*space) };
                text += &format!("{gap}{before}{cell}{after}");
            }
            let text = text.trim_end();
            out += &if bold { format!("\x1b[1m{text}\x1b[0m\n") } else { format!("{text}\n") };
        };
        line(&mut self.head.iter().copied(), bold);
        for row in &self.rows {
            line(&mut row.iter().map(String::as_str), false);
        }
        out
    }

    pub fn print(&self) -> Outcome {
        print(&self.render(io::stdout().is_terminal()))
    }

    /// Prints the table of `items`, or `empty` if it has no rows. With `json`, prints the items.
    pub fn print_list(&self, json: bool, items: &impl Serialize, empty: &str) -> Outcome {
        if json || self.rows.is_empty() { print_either(json, items, empty) } else { self.print() }
    }
}

/// Replaces control characters, which a terminal could interpret.
pub fn plain(text: &str) -> String {
    replace_controls(text, char::is_control, Replacement::MARK)
}

/// Prints text, wrapping long lines if the output is a terminal.
pub fn print_folded(text: &str) -> Outcome {
    print(&screen().map_or_else(|| text.to_string(), |(_, columns)| folded(text, columns)))
}

/// Like [`print_folded`], but to standard error.
pub fn print_notice_folded(text: &str) {
    print_notice(
        &size(io::stderr()).map_or_else(|| text.into(), |(_, columns)| folded(text, columns)),
    );
}

/// Lines and columns of the terminal, if the output is one.
pub fn screen() -> Option<(usize, usize)> {
    size(io::stdout())
}

fn size(terminal: impl AsFd) -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(terminal).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then_some((size.ws_row.into(), size.ws_col.into()))
}

/// Wraps lines at spaces. Table rows, recognized by two consecutive spaces, are not wrapped.
pub fn folded(text: &str, columns: usize) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let (mut line, mut indent) = (line, "");
        while line.chars().count() + indent.len() > columns && !line.contains("  ") {
            let room = columns.saturating_sub(indent.len()).max(1);
            let end = line.char_indices().nth(room).map_or(line.len(), |(at, _)| at);
            let space = match line[end..].starts_with(' ') {
                true => Some(end),
                false => line[..end].rfind(' '),
            };
            let Some(space) = space else { break };
            out += &format!("{indent}{}\n", &line[..space]);
            (line, indent) = (&line[space + 1..], "  ");
        }
        out += &format!("{indent}{line}\n");
    }
    out
}

/// Writes a notice to standard error. A write error, such as a full disk, must not fail the
/// command, whereas `eprint!` would panic.
pub fn print_notice(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Asks on the terminal whether to do `action`. If not, it fails with the message `otherwise`.
pub fn confirm(action: &str, otherwise: &str) -> Outcome {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("{otherwise}: add --yes to {}", action.to_lowercase())));
    }
    print_notice(&format!("{action}? [y/N] "));
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    match &*answer.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::Failed(otherwise.into())),
    }
}

/// A line on standard error that is redrawn at an interval. It is shown only on a terminal.
pub struct ProgressLine {
    interval: Duration,
    shown_at: Option<Instant>,
    is_shown: bool,
}

impl ProgressLine {
    pub fn new(interval: Duration) -> ProgressLine {
        let shown_at = io::stderr().is_terminal().then(Instant::now);
        ProgressLine { interval, shown_at, is_shown: false }
    }

    /// Calls `text` only if the line is due.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if self.shown_at.is_some_and(|at| at.elapsed() >= self.interval) {
            print_notice(&format!("\r{}", text()));
            (self.shown_at, self.is_shown) = (Some(Instant::now()), true);
        }
    }

    pub fn clear(&self) {
        if self.is_shown {
            print_notice("\r\x1b[K");
        }
    }
}

/// The progress of a copy. Dropping this clears its line.
pub struct Progress {
    what: &'static str,
    done: u64,
    all: u64,
    line: ProgressLine,
}

impl Progress {
    /// `all` is the total number of bytes.
    pub fn new(what: &'static str, all: u64) -> Progress {
        Progress { what, done: 0, all, line: ProgressLine::new(Duration::from_millis(500)) }
    }

    pub fn add(&mut self, bytes: u64) {
        self.done += bytes;
        self.line.show(|| {
            let (done, all) = (format_bytes(self.done), format_bytes(self.all));
            format!("\x1b[K{done} of {all} {}", self.what)
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.line.clear();
    }
}

/// Prints to standard output. If the reader has closed it, as `head` does, the process exits
/// successfully.
pub fn print(text: &str) -> Outcome {
    print_bytes(text.as_bytes())
}

/// Like [`print`], for arbitrary bytes.
pub fn print_bytes(bytes: &[u8]) -> Outcome {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        result => result.map_err(|error| format!("cannot write the output: {error}").into()),
    }
}

/// Prints indented JSON. It is serialized in compact form first, so that each type shares its
/// serializer with the HTTP API.
pub fn print_json(value: &impl Serialize) -> Outcome {
    print_indented(serde_json::to_string(value))
}

fn print_indented(json: serde_json::Result<String>) -> Outcome {
    let json = json.map_err(|error| format!("cannot write JSON: {error}"))?;
    let text = indented(&json, usize::MAX);
    // `serde_json` leaves DEL, the C1 controls and bidi controls in strings as they are.
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c != '\n' && is_control_or_bidi(c) {
            true => safe += &format!("\\u{:04x}", u32::from(c)),
            false => safe.push(c),
        }
    }
    print(&safe)
}

/// Prints `value` if `json` is set, and otherwise `text`.
pub fn print_either(json: bool, value: &impl Serialize, text: &str) -> Outcome {
    if json { print_json(value) } else { print(text) }
}

/// Reports an action on each name, as "created a" or as `{"created": ["a"]}`.
pub fn print_done(verb: &str, names: &[String], json: bool) -> Outcome {
    if json {
        return print_json(&serde_json::json!({ verb: names }));
    }
    names.iter().try_for_each(|name| print(&format!("{verb} {name}\n")))
}

/// Replaces the control characters in each line of a text.
pub fn plain_lines(text: &str) -> String {
    text.lines().map(|line| plain(line) + "\n").collect()
}

/// Joins numbers with commas.
pub fn listed(numbers: &[i32]) -> String {
    numbers.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

/// Joins messages into text, one per line.
pub fn lines(messages: &[String]) -> String {
    messages.iter().map(|message| format!("{message}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_columns_are_right_aligned_and_control_characters_are_replaced() {
        let mut table = Table::new(&["TOPIC", "BYTES"]);
        table.row(&[&"a", &"7"]);
        table.row(&[&"long\x1b[31m", &"1,000"]);
        let lines = ["TOPIC      BYTES", "a              7", "long\u{fffd}[31m  1,000"];
        assert_eq!(table.render(false), format!("{}\n", lines.join("\n")));
        let mut table = Table::new(&["AT", "RACK", "UP"]);
        table.row(&[&"10.0.0.7:80", &"-", &"9 s"]);
        table.row(&[&"a", &"-", &"-"]);
        let lines = ["AT           RACK   UP", "10.0.0.7:80  -     9 s", "a            -       -"];
        assert_eq!(table.render(false), format!("{}\n", lines.join("\n")));
    }

    #[test]
    fn text_is_wrapped_and_tables_are_not() {
        let text = "one two three four\nA      B       C       D\n";
        assert_eq!(folded(text, 10), "one two\n  three\n  four\nA      B       C       D\n");
        assert_eq!(folded("°°° °°°°°\nwithout_a_space", 4), "°°°\n  °°°°°\nwithout_a_space\n");
    }
}
