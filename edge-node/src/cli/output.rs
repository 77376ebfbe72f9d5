//! Prints the output of commands: tables, wrapped text, progress and JSON.

use super::Failure;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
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

    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<String> = cells.into_iter().map(|cell| plain(&cell)).collect();
        assert_eq!(cells.len(), self.head.len(), "a row has a cell for each column");
        self.rows.push(cells);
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

    pub fn print(&self) -> Result<(), Failure> {
        print(&self.render(io::stdout().is_terminal()))
    }
}

/// Replaces control characters, which a terminal could interpret.
pub fn plain(text: &str) -> String {
    replace_controls(text, char::is_control, Replacement::MARK)
}

/// Prints text, wrapping long lines if the output is a terminal.
pub fn print_folded(text: &str) -> Result<(), Failure> {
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

/// A progress line, shown only if standard error is a terminal.
pub struct Progress {
    what: &'static str,
    done: u64,
    all: u64,
    shown_at: Option<Instant>,
    is_shown: bool,
}

impl Progress {
    /// `all` is the total number of bytes.
    pub fn new(what: &'static str, all: u64) -> Progress {
        let shown_at = io::stderr().is_terminal().then(Instant::now);
        Progress { what, done: 0, all, shown_at, is_shown: false }
    }

    pub fn add(&mut self, bytes: u64) {
        self.done += bytes;
        let Some(shown_at) = self.shown_at.filter(|it| it.elapsed() >= Duration::from_millis(500))
        else {
            return;
        };
        self.shown_at = Some(shown_at + shown_at.elapsed());
        self.is_shown = true;
        let (done, all) = (format_bytes(self.done), format_bytes(self.all));
        print_notice(&format!("\r\x1b[K{done} of {all} {}", self.what));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            print_notice("\r\x1b[K");
        }
    }
}

/// Prints to standard output. If the reader has closed it, as `head` does, the process exits
/// successfully.
pub fn print(text: &str) -> Result<(), Failure> {
    print_bytes(text.as_bytes())
}

/// Like [`print`], for arbitrary bytes.
pub fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        result => {
            result.map_err(|error| Failure::Failed(format!("cannot write the output: {error}")))
        }
    }
}

pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| Failure::Failed(format!("cannot write JSON: {error}")))?;
    // `serde_json` leaves DEL, the C1 controls and bidi controls in strings as they are.
    let mut safe = String::with_capacity(text.len() + 1);
    for c in text.chars().chain(['\n']) {
        match c != '\n' && is_control_or_bidi(c) {
            true => safe += &format!("\\u{:04x}", u32::from(c)),
            false => safe.push(c),
        }
    }
    print(&safe)
}

/// Reports an action on each name, as "created a" or as `{"created": ["a"]}`.
pub fn print_done(verb: &str, names: &[String], json: bool) -> Result<(), Failure> {
    if json {
        return print_json(&BTreeMap::from([(verb, names)]));
    }
    names.iter().try_for_each(|name| print(&format!("{verb} {name}\n")))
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
        table.row(["a".into(), "7".into()]);
        table.row(["long\x1b[31m".into(), "1,000".into()]);
        let lines = ["TOPIC      BYTES", "a              7", "long\u{fffd}[31m  1,000"];
        assert_eq!(table.render(false), format!("{}\n", lines.join("\n")));
        let mut table = Table::new(&["AT", "RACK", "UP"]);
        table.row(["10.0.0.7:80".into(), "-".into(), "9 s".into()]);
        table.row(["a".into(), "-".into(), "-".into()]);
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
