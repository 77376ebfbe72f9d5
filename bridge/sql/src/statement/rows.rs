//! The rows that a statement returns.

use super::select::Remote;
use crate::error::Result;
use crate::format::json;
use crate::status::Counters;
use crate::value::{Type, Value};
use weir_net::budget::Reservation;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Unique in a result.
    pub name: String,
    /// `BOOLEAN`, `BIGINT`, `DOUBLE`, `STRING`, `TIMESTAMP` (milliseconds), `JSON` or `ANY`.
    pub kind: &'static str,
}

/// A running statement. Dropping it ends it.
#[derive(Default)]
pub struct Rows {
    columns: Vec<Column>,
    listed: Option<Vec<String>>,
    select: Option<Remote>,
    follows: bool,
    summary: Summary,
    /// The memory of `listed`.
    memory: Option<Reservation>,
}

/// The facts about a result, as of its last page.
#[derive(Default)]
pub struct Summary {
    pub counters: Counters,
    pub lag: u64,
    pub notes: Vec<String>,
}

impl Rows {
    pub(super) fn listing(columns: &[(&str, Type)]) -> Rows {
        let columns =
            columns.iter().map(|(name, kind)| Column { name: (*name).into(), kind: kind.name() });
        Rows { columns: columns.collect(), ..Rows::default() }
    }

    pub(super) fn fed_by(self, select: Remote, follows: bool) -> Rows {
        Rows { select: Some(select), follows, ..self }
    }

    pub(super) fn push(&mut self, row: &[Value<'_>]) {
        self.listed.get_or_insert_default().extend(render(row, &|_| true));
    }

    pub(super) fn listed_bytes(&self) -> usize {
        self.listed.iter().flatten().map(String::capacity).sum()
    }

    pub(super) fn keep(&mut self, memory: Reservation) {
        self.memory = Some(memory);
    }

    pub(super) fn add_note(&mut self, note: String) {
        self.summary.notes.push(note);
    }

    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Whether it runs until it is dropped or reaches its `LIMIT`.
    pub fn follows(&self) -> bool {
        self.follows
    }

    /// Works for a few milliseconds, or waits up to a second, and returns the rows so far: each is
    /// the text of a JSON array. The list may be empty. Returns `None` at the end.
    ///
    /// The memory of the rows stays reserved until the next call. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Vec<String>>> {
        let Some(select) = &mut self.select else { return Ok(self.listed.take()) };
        let page = select.next().await?;
        self.summary = page.summary;
        page.rows
    }

    /// The input records that have been read, skipped as late, and so on.
    pub fn counters(&self) -> Counters {
        self.summary.counters
    }

    /// The input records that are still to be read.
    pub fn lag(&self) -> u64 {
        self.summary.lag
    }

    /// Sentences about the result, such as "3 records were unreadable: ...". Complete at the end.
    pub fn notes(&self) -> Vec<String> {
        self.summary.notes.clone()
    }
}

/// Returns a row as a JSON array, if `admit` accepts its memory. JSON that clients could not parse,
/// because it is nested too deep or has numbers out of range, becomes a string.
pub fn render(row: &[Value<'_>], admit: &dyn Fn(usize) -> bool) -> Option<String> {
    let tamed = row.iter().map(|value| match value {
        Value::Json(json) if !json::is_tame(json) => Value::text(weir_value::json::plain(&**json)),
        other => other.borrowed(),
    });
    json::array(&tamed.collect::<Vec<_>>(), admit)
}
