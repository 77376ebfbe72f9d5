//! Prints results as a table, JSON Lines or CSV, and notes and progress on standard error.

use super::file::CsvFile;
use super::table::Table;
use crate::cli::Outcome;
use crate::cli::output::{plain, print, print_notice, print_notice_folded};
use serde_json::json;
use std::io::{self, IsTerminal};
use weir_admin::records::csv_cell;
use weir_admin::sql::{self, Column, Event, Progress};
use weir_admin::text::counted;
use weir_admin::text::units::format_count;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Table,
    Json,
    Csv,
}

#[derive(Default)]
pub struct Printer {
    format: Format,
    /// Takes the results instead of standard output.
    file: Option<CsvFile>,
    result: Option<Layout>,
    is_following: bool,
    has_printed_result: bool,
    /// Output that has not been written yet.
    out: String,
    is_terminal: bool,
    shows_progress: bool,
    is_progress_visible: bool,
}

enum Layout {
    Table(Table),
    /// The names of the columns as JSON strings.
    Json(Vec<String>),
    Csv(Vec<Column>),
}

impl Format {
    pub fn of(json: bool, csv: bool) -> Format {
        match (json, csv) {
            (true, _) => Format::Json,
            (false, true) => Format::Csv,
            (false, false) => Format::Table,
        }
    }
}

impl Printer {
    pub fn new(format: Format, file: Option<CsvFile>) -> Printer {
        let (is_terminal, shows_progress) =
            (io::stdout().is_terminal(), io::stderr().is_terminal());
        Printer { format, file, is_terminal, shows_progress, ..Printer::default() }
    }

    pub fn file(&mut self) -> Option<&mut CsvFile> {
        self.file.as_mut()
    }

    /// Whether a result is open that follows new records.
    pub fn is_following(&self) -> bool {
        self.is_following
    }

    pub fn event(&mut self, event: Event) -> Outcome {
        match event {
            Event::Message(message) => match self.format {
                Format::Table => self.out += &format!("{}\n", plain(&message)),
                Format::Json => self.push_json(&json!({ "message": message }).to_string()),
                Format::Csv => self.note(&message)?,
            },
            Event::Header { columns, follows } => {
                self.is_following = follows;
                match &mut self.file {
                    Some(file) => file.header(columns),
                    None => self.start_result(columns),
                }
                self.write(false)?;
                if follows {
                    self.show_progress(&self.describe(Progress::default()));
                }
            }
            Event::Progress(progress) => {
                self.write(false)?;
                self.show_progress(&self.describe(progress));
            }
            Event::Note(note) => {
                if let Some(file) = &mut self.file {
                    file.note(&note);
                }
                self.note(&note)?;
            }
            Event::Footer { rows } => {
                self.end_result()?;
                if self.format == Format::Table && self.is_terminal && self.shows_progress {
                    print_notice(&format!("({})\n", counted(rows as usize, "row")));
                }
            }
            Event::Rows(_) | Event::Done { .. } | Event::Error(_) => {}
        }
        Ok(())
    }

    /// Adds a row, which is a JSON array.
    pub fn row(&mut self, row: &str) {
        if let Some(file) = &mut self.file {
            return file.row(row);
        }
        match &mut self.result {
            Some(Layout::Table(table)) => table.push(row),
            Some(Layout::Json(names)) => {
                let members = names.iter().zip(sql::cells(row));
                let members: Vec<_> = members.map(|(name, it)| format!("{name}:{it}")).collect();
                self.push_json(&format!("{{{}}}", members.join(",")));
            }
            Some(Layout::Csv(columns)) => {
                let cells = columns.iter().zip(sql::cells(row));
                let cells = cells.map(|(column, it)| column.display(it).unwrap_or_default());
                let cells: Vec<String> = cells.collect();
                self.push_csv(&cells);
            }
            None => {}
        }
    }

    /// Writes the output so far, except for the first rows of a table that may still grow wider.
    pub fn flush(&mut self) -> Outcome {
        match &self.result {
            Some(Layout::Table(table)) if !table.has_layout() && !self.is_following => Ok(()),
            _ => self.write(false),
        }
    }

    /// Writes the rest of the current result, if there is one.
    pub fn end_result(&mut self) -> Outcome {
        self.show_progress("");
        self.write(true)?;
        (self.result, self.is_following) = (None, false);
        Ok(())
    }

    fn start_result(&mut self, columns: Vec<Column>) {
        if std::mem::replace(&mut self.has_printed_result, true) {
            self.out += match self.format {
                Format::Table if !self.is_terminal => "\n",
                Format::Csv => "\r\n",
                _ => "",
            };
        }
        let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();
        self.result = Some(match self.format {
            Format::Table => Layout::Table(Table::new(columns, self.is_terminal)),
            Format::Json => Layout::Json(names.iter().map(|it| json!(it).to_string()).collect()),
            Format::Csv => {
                self.push_csv(&names);
                Layout::Csv(columns)
            }
        });
    }

    /// JSON escapes most control characters, but not those from U+007F to U+009F, which terminals
    /// also interpret.
    fn push_json(&mut self, line: &str) {
        for character in line.chars() {
            match character {
                '\u{7f}'..='\u{9f}' => self.out += &format!("\\u{:04x}", u32::from(character)),
                _ => self.out.push(character),
            }
        }
        self.out.push('\n');
    }

    fn push_csv(&mut self, cells: &[String]) {
        let cell = |text: &String| match self.is_terminal {
            true => csv_cell(&plain(text)),
            false => csv_cell(text),
        };
        let line = cells.iter().map(cell).collect::<Vec<_>>().join(",");
        // Readers skip an empty line.
        self.out += if line.is_empty() { "\"\"" } else { &line };
        self.out += "\r\n";
    }

    fn write(&mut self, is_end: bool) -> Outcome {
        if let Some(file) = &mut self.file {
            return file.flush();
        }
        if let Some(Layout::Table(table)) = &mut self.result {
            table.render(&mut self.out, is_end);
        }
        if self.out.is_empty() {
            return Ok(());
        }
        self.show_progress("");
        print(&std::mem::take(&mut self.out))
    }

    fn note(&mut self, note: &str) -> Outcome {
        self.write(!self.is_following)?;
        self.show_progress("");
        print_notice_folded(&format!("{}\n", plain(note)));
        Ok(())
    }

    fn describe(&self, Progress { records, lag, .. }: Progress) -> String {
        let (read, all) = (format_count(records), format_count(records.saturating_add(lag)));
        match self.is_following {
            true => format!("following: {read} read; Ctrl-C stops"),
            false => format!("{read} of {all} records read"),
        }
    }

    /// Replaces the progress line. An empty text removes it.
    fn show_progress(&mut self, text: &str) {
        if self.shows_progress && (self.is_progress_visible || !text.is_empty()) {
            print_notice(&format!("\r\x1b[K{text}"));
            self.is_progress_visible = !text.is_empty();
        }
    }
}
