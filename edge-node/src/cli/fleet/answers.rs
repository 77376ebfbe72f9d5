//! Prints the answers of sites as the local commands would. They are the sites' data, so every text
//! in them is made harmless.

use crate::cli::args::asking::FormatArgs;
use crate::cli::output::{plain, print, print_json, print_notice_folded};
use crate::cli::sql::{CsvFile, Format, Printer};
use crate::cli::{Outcome, device, last};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use weir_admin::devices::{Device, printable};
use weir_admin::sql::{self, Column, Event};
use weir_admin::text::counted;
use weir_rollout::Subject;
use weir_rollout::operator::{Answer, Answers};

/// No genuine result has more.
const COLUMNS_MAX: usize = 256;

/// Fails if an answer is missing or incomplete.
pub fn print_all(found: Answers, json: bool, format: &FormatArgs) -> Outcome {
    let Answers { serial, question, all } = found;
    match &question.subject {
        Subject::Sql(_) => print_rows(&all, json, format)?,
        subject if json => {
            let sites: Vec<_> = all.iter().map(|answer| with_content(subject, answer)).collect();
            print_json(&json!({ "serial": serial, "sites": sites }))?;
        }
        subject => print_each(subject, &all)?,
    }
    verdict(serial, all.iter())
}

/// Names every site whose answer is missing or incomplete, and then fails.
pub fn verdict<'a>(serial: u64, all: impl Iterator<Item = &'a Answer>) -> Outcome {
    let (mut sites, mut is_waiting) = (BTreeSet::new(), false);
    let all: Vec<&Answer> = all.collect();
    for answer in &all {
        let Some(problem) = &answer.problem else { continue };
        let has_others = all.iter().filter(|it| it.site == answer.site).count() > 1;
        let (name, problem) = (name(answer, has_others), printable(problem, usize::MAX));
        print_notice_folded(&format!("{name}: {problem}\n"));
        sites.insert(&answer.site);
        is_waiting |= answer.waiting;
    }
    if sites.is_empty() {
        return Ok(());
    }
    let later = if is_waiting {
        format!("; try `weir fleet results {serial}` later")
    } else {
        String::new()
    };
    Err(format!(
        "question {serial} has no complete answer from {}{later}",
        counted(sites.len(), "site")
    )
    .into())
}

fn name(answer: &Answer, has_others: bool) -> String {
    match answer.gateway.filter(|_| has_others) {
        Some(gateway) => format!("{}, gateway {gateway}", answer.site),
        None => answer.site.clone(),
    }
}

/// Leaves out rows that are not of the expected form.
fn parsed<T: DeserializeOwned>(answer: &Answer) -> Vec<T> {
    answer.rows.iter().flatten().filter_map(|row| serde_json::from_str(row).ok()).collect()
}

fn with_content<'a>(subject: &Subject, answer: &'a Answer) -> impl Serialize + 'a {
    #[derive(Serialize)]
    struct Entry<'a> {
        #[serde(flatten)]
        answer: &'a Answer,
        #[serde(rename = "answer", skip_serializing_if = "Option::is_none")]
        content: Option<Value>,
    }
    let content = answer.rows.as_ref().map(|_| match subject {
        Subject::Last(_) => json!(last::by_name(parsed(answer))),
        _ => Value::Array(parsed(answer)),
    });
    Entry { answer, content }
}

/// With several answers, each has a heading.
fn print_each(subject: &Subject, all: &[Answer]) -> Outcome {
    let mut gap = "";
    for answer in all {
        let name = name(answer, all.iter().filter(|it| it.site == answer.site).count() > 1);
        if !answer.message.is_empty() {
            print(&format!("{name}: {}\n", printable(&answer.message, usize::MAX)))?;
        }
        let Some(rows) =
            answer.rows.as_ref().filter(|it| !it.is_empty() || answer.problem.is_none())
        else {
            continue;
        };
        if all.len() > 1 {
            print(&format!("{}==> {name} <==\n", std::mem::replace(&mut gap, "\n")))?;
        }
        match subject {
            Subject::Last(request) if rows.is_empty() => print(last::none_found(request, 0))?,
            Subject::Last(_) => last::table(&parsed(answer)).print()?,
            Subject::Devices { .. } if rows.is_empty() => print("no devices\n")?,
            Subject::Devices { .. } => device::table(&parsed::<Device>(answer)).print()?,
            _ => {
                let lines = parsed::<String>(answer);
                print(&String::from_iter(lines.iter().map(|it| printable(it, usize::MAX) + "\n")))?;
            }
        }
        answer.notes.iter().for_each(|note| print_notice_folded(&format!("{}\n", plain(note))));
    }
    Ok(())
}

fn print_rows(all: &[Answer], json: bool, FormatArgs { csv, output }: &FormatArgs) -> Outcome {
    let format = Format::of(json, *csv || output.is_some());
    let mut printer = Printer::new(format, output.as_deref().map(CsvFile::new));
    let (columns, mut count) = (common_columns(all), 0);
    if columns.is_empty() {
        return Ok(());
    }
    let mut site = Column { name: "site".into(), kind: "STRING".into() };
    while columns.iter().any(|it| it.name.eq_ignore_ascii_case(&site.name)) {
        site.name.insert(0, '_');
    }
    printer.event(Event::Header { columns: [&[site], &columns[..]].concat(), follows: false })?;
    for answer in all {
        let place = |column: &Column| answer.columns.iter().position(|it| it.name == column.name);
        let places: Vec<_> = columns.iter().map(place).collect();
        for row in answer.rows.iter().flatten() {
            let cells = sql::cells(row);
            let cell =
                |at: &Option<usize>| at.and_then(|at| cells.get(at)).map_or("null", |it| it.get());
            let cells: Vec<&str> = places.iter().map(cell).collect();
            printer.row(&format!("[{},{}]", json!(answer.site), cells.join(",")));
            count += 1;
        }
        printer.flush()?;
    }
    for Answer { site, notes, problem, .. } in all {
        notes.iter().try_for_each(|note| printer.event(Event::Note(format!("{site}: {note}"))))?;
        if let Some((file, problem)) = printer.file().zip(problem.as_ref()) {
            file.cut_off(&format!("{site}: {problem}"));
        }
    }
    printer.event(Event::Footer { rows: count })
}

/// Sites may declare a stream differently, so columns are matched by name.
fn common_columns(all: &[Answer]) -> Vec<Column> {
    let mut columns = Vec::<Column>::new();
    for column in all.iter().flat_map(|answer| answer.columns.iter().take(COLUMNS_MAX)) {
        match columns.iter_mut().find(|it| it.name == column.name) {
            Some(known) if known.kind != column.kind => known.kind = "ANY".into(),
            Some(_) => {}
            None => columns.push(column.clone()),
        }
    }
    columns
}
