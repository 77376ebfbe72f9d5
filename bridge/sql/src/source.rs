//! Describes how the records of a topic are read as rows.
//!
//! These types are stored as JSON in the catalog, so their field names are a format.

use serde::{Deserialize, Serialize};

use super::value::Type;

/// A stream, a table, or a topic without a declaration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub name: String,
    pub topic: String,
    pub kind: Kind,
    pub format: Format,
    pub columns: Vec<SourceColumn>,
    /// Whether any other name stands for a field of the value.
    pub is_open: bool,
    /// The column that holds a record's time, or else an expression that yields it.
    pub timestamp: Option<String>,
    /// The pattern or the unit of that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp_format: Option<String>,
    /// The zone of times that have no offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Set for the inputs of a query that is not [typed](crate::catalog::Query::is_typed).
    #[serde(skip)]
    pub is_untyped: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    #[default]
    Topic,
    Stream,
    Table,
    /// A table with one row for each key and window. It is read like a stream.
    WindowedTable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Avro, Protobuf, JSON, a number or text, whichever a record is.
    #[default]
    Auto,
    Json,
    Delimited(char),
    Number,
    Text,
    Bytes,
    Avro,
    Protobuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceColumn {
    pub name: String,
    pub kind: Type,
    pub is_key: bool,
}

impl Source {
    pub fn of_topic(topic: &str) -> Source {
        Source { name: topic.into(), topic: topic.into(), is_open: true, ..Source::default() }
    }

    /// Finds a column by its exact name, or else regardless of case.
    pub fn column(&self, name: &str) -> Option<&SourceColumn> {
        let exact = self.columns.iter().find(|column| column.name == name);
        exact.or_else(|| self.columns.iter().find(|column| column.name.eq_ignore_ascii_case(name)))
    }

    /// Whether the units and zones of its times are converted. An untyped query takes any number
    /// for milliseconds, unless the declaration says otherwise.
    pub fn converts_times(&self) -> bool {
        !self.is_untyped || self.has_time_rules()
    }

    /// Whether its time has a format or a zone, or is computed.
    pub fn has_time_rules(&self) -> bool {
        let is_computed = self.timestamp.as_ref().is_some_and(|it| self.column(it).is_none());
        is_computed || self.timestamp_format.is_some() || self.time_zone.is_some()
    }

    pub fn value_columns(&self) -> impl Iterator<Item = &SourceColumn> {
        self.columns.iter().filter(|column| !column.is_key)
    }
}

impl SourceColumn {
    pub fn new(name: &str, kind: Type, is_key: bool) -> SourceColumn {
        SourceColumn { name: name.into(), kind, is_key }
    }
}

impl Kind {
    pub fn is_table(self) -> bool {
        matches!(self, Kind::Table | Kind::WindowedTable)
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Topic => "topic",
            Kind::Stream => "stream",
            Kind::Table | Kind::WindowedTable => "table",
        }
    }
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Format::Auto => "detected",
            Format::Json => "JSON",
            Format::Delimited(_) => "DELIMITED",
            Format::Number => "NUMBER",
            Format::Text => "TEXT",
            Format::Bytes => "BYTES",
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
        }
    }
}
