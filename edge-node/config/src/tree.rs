//! Raw settings, each with its source: a line of a file, an environment variable or a flag.
//!
//! Later sources replace earlier ones: file, then environment, then `--set`.

use std::fmt;
use std::sync::Arc;
use toml::de::{DeTable, DeValue};
use weir_protocol::small::SmallMap;

pub type Table = SmallMap<String, Value>;

#[derive(Clone, Debug)]
pub struct Value {
    pub kind: Kind,
    pub source: Source,
}

#[derive(Clone, Debug)]
pub enum Kind {
    /// The text of a variable or flag. Its type depends on the key.
    Raw(String),
    String(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    Array(Vec<Value>),
    Table(Table),
    Datetime,
}

#[derive(Clone, Debug)]
pub enum Source {
    File { name: Arc<str>, line: usize },
    Environment(String),
    Flag(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File { name, line } => write!(f, "{name}:{line}"),
            Source::Environment(name) => f.write_str(name),
            Source::Flag(key) => write!(f, "--set {key}"),
        }
    }
}

impl Kind {
    /// Returns the text of a string, a number or a boolean.
    pub fn text(&self) -> Option<String> {
        match self {
            Kind::Raw(text) | Kind::String(text) => Some(text.clone()),
            Kind::Integer(number) => Some(number.to_string()),
            Kind::Float(number) => Some(number.to_string()),
            Kind::Boolean(value) => Some(value.to_string()),
            Kind::Array(_) | Kind::Table(_) | Kind::Datetime => None,
        }
    }

    /// Describes the type, for "expected a string, found ...".
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Raw(_) | Kind::String(_) => "a string",
            Kind::Integer(_) => "a number",
            Kind::Float(_) => "a decimal number",
            Kind::Boolean(_) => "true or false",
            Kind::Array(_) => "a list",
            Kind::Table(_) => "a section",
            Kind::Datetime => "a date",
        }
    }
}

/// Reads a TOML file's text.
pub fn parse(name: &str, text: &str) -> Result<Table, String> {
    let document = Document { text, origin: &Source::File { name: name.into(), line: 1 } };
    match DeTable::parse(text) {
        Ok(table) => Ok(document.table(table.into_inner())),
        Err(error) => {
            let source = document.source(error.span().map_or(0, |span| span.start));
            Err(format!("{source}: {}", error.message()))
        }
    }
}

/// TOML from a file, a variable or a flag.
struct Document<'a> {
    text: &'a str,
    origin: &'a Source,
}

impl Document<'_> {
    /// Returns the source of the byte at `at`. Only a file has lines.
    fn source(&self, at: usize) -> Source {
        let Source::File { name, .. } = self.origin else { return self.origin.clone() };
        let line = 1 + self.text.bytes().take(at).filter(|byte| *byte == b'\n').count();
        Source::File { name: name.clone(), line }
    }

    fn table(&self, table: DeTable<'_>) -> Table {
        let mut values = Table::new();
        for (key, value) in table {
            // The source of a section or value is the line of its key.
            let source = self.source(key.span().start);
            let kind = self.kind(value.into_inner(), &source);
            values.insert(key.into_inner().into_owned(), Value { kind, source });
        }
        values
    }

    fn kind(&self, value: DeValue<'_>, source: &Source) -> Kind {
        match value {
            DeValue::String(text) => Kind::String(text.into_owned()),
            DeValue::Integer(number) => {
                let digits = number.as_str().replace('_', "");
                let parsed = i64::from_str_radix(&digits, number.radix());
                // No setting accepts more than 64 bits. Keep the text for the error message.
                parsed.map_or_else(|_| Kind::String(digits), Kind::Integer)
            }
            DeValue::Float(number) => number
                .as_str()
                .parse()
                .map_or_else(|_| Kind::String(number.as_str().to_string()), Kind::Float),
            DeValue::Boolean(value) => Kind::Boolean(value),
            DeValue::Datetime(_) => Kind::Datetime,
            DeValue::Array(items) => {
                let item = |item: toml::Spanned<DeValue<'_>>| {
                    let source = match item.get_ref() {
                        DeValue::Table(_) => self.source(item.span().start),
                        _ => source.clone(),
                    };
                    Value { kind: self.kind(item.into_inner(), &source), source }
                };
                Kind::Array(items.into_iter().map(item).collect())
            }
            DeValue::Table(table) => Kind::Table(self.table(table)),
        }
    }
}

/// Sets a dotted key, such as `kafka.listen`. A number indexes a list, as in `mirror.0.prefix`.
/// Everything after `topic_defaults.` is one key, because Kafka's keys contain dots.
pub fn set(table: &mut Table, key: &str, text: &str, source: Source) -> Result<(), String> {
    let Some((first, rest)) = key.split_once('.') else {
        table.insert(key.into(), Value { kind: Kind::Raw(text.into()), source });
        return Ok(());
    };
    let section = table
        .entry(first.into())
        .or_insert_with(|| Value { kind: Kind::Table(Table::new()), source: source.clone() });
    if first == "topic_defaults" {
        if let Kind::Table(table) = &mut section.kind {
            table.insert(rest.into(), Value { kind: Kind::Raw(text.into()), source });
        }
        return Ok(());
    }
    set_inside(section, rest, text, source)
}

fn set_inside(section: &mut Value, key: &str, text: &str, source: Source) -> Result<(), String> {
    let (first, rest) = key.split_once('.').unwrap_or((key, ""));
    let index = first.parse::<usize>().ok();
    if let (Some(_), Kind::Table(table)) = (index, &section.kind)
        && table.is_empty()
    {
        section.kind = Kind::Array(Vec::new());
    }
    match (&mut section.kind, index) {
        (Kind::Table(table), _) => set(table, key, text, source),
        (Kind::Array(items), Some(index)) if index <= items.len() && !rest.is_empty() => {
            if index == items.len() {
                items.push(Value { kind: Kind::Table(Table::new()), source: source.clone() });
            }
            set_inside(&mut items[index], rest, text, source)
        }
        (Kind::Array(items), _) => Err(format!(
            "{source}: a list's name must be followed by an index from 0 to {} and a key",
            items.len()
        )),
        (_, _) => Err(format!("{source}: cannot set {key}, because its parent is not a section")),
    }
}

/// Reads flag or environment text as TOML where a key wants a list or a section.
pub fn reparse(text: &str, source: &Source) -> Option<Kind> {
    let text = &format!("value = {text}");
    let (_, value) = DeTable::parse(text).ok()?.into_inner().into_iter().next()?;
    Some(Document { text, origin: source }.kind(value.into_inner(), source))
}
