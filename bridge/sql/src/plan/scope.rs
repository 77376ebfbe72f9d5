//! Resolves column names to slots, and collects the columns to read from each source.

use super::{ComputedTime, Input};
use crate::error::{Error, Position, Result, suggestion};
use crate::format::{Origin, Read, TimeRule};
use crate::source::{Format, Source, SourceColumn};
use crate::sql::ast::Aliased;
use crate::value::Type;

/// The columns that every source has, unless it declares one of the same name.
const BUILT_IN: [(&str, Origin, Type); 6] = [
    ("key", Origin::Key, Type::String),
    ("ROWKEY", Origin::Key, Type::String),
    ("ROWVALUE", Origin::Whole, Type::Any),
    ("ROWTIME", Origin::Timestamp, Type::Timestamp),
    ("ROWPARTITION", Origin::Partition, Type::Bigint),
    ("ROWOFFSET", Origin::Offset, Type::Bigint),
];

pub struct Scope {
    inputs: Vec<Input>,
    aliases: Vec<String>,
    slots: Vec<String>,
}

/// A slot and the type of its values.
pub type Column = (usize, Type);

impl Scope {
    /// `sources` has the definition of each of `names`.
    pub fn new(names: &[Aliased], sources: Vec<Source>) -> Result<Scope> {
        let slots = ["WINDOWSTART", "WINDOWEND", "ALARM"].map(String::from).into();
        let mut scope = Scope { inputs: Vec::new(), aliases: Vec::new(), slots };
        for (Aliased { name, alias }, source) in names.iter().zip(sources) {
            let alias = alias.as_ref().unwrap_or(name);
            if scope.input_named(&alias.text).is_some() {
                let message = format!("two sources are called {}: give one an alias", alias.text);
                return Err(Error::invalid(alias.position, message));
            }
            scope.aliases.push(alias.text.clone());
            scope.inputs.push(Input { source, ..Input::default() });
        }
        for index in 0..scope.inputs.len() {
            scope.inputs[index].key = scope.read(index, Origin::Key, Type::String, "key").0;
            if let Some(name) = scope.inputs[index].source.timestamp.clone() {
                let kind = scope.inputs[index].source.converts_times().then_some(Type::Timestamp);
                scope.inputs[index].time = scope.declared(index, &name, kind).map(|(slot, _)| slot);
            }
        }
        Ok(scope)
    }

    /// Returns the inputs and the names of the slots.
    pub fn finish(self) -> (Vec<Input>, Vec<String>) {
        (self.inputs, self.slots)
    }

    pub fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// Whether the query keeps the [earlier rules](crate::catalog::Query::is_typed).
    pub fn is_untyped(&self) -> bool {
        self.inputs[0].source.is_untyped
    }

    pub fn set_time(&mut self, input: usize, time: ComputedTime) {
        let (slot, _) = self.read(input, Origin::Computed, Type::Timestamp, "ROWTIME");
        (self.inputs[input].time, self.inputs[input].computed_time) = (Some(slot), Some(time));
    }

    /// Whether a slot holds the column that its source takes the time from, in any type.
    pub fn is_time(&self, slot: usize) -> bool {
        let mut times = self.inputs.iter().filter_map(|input| input.time);
        times.any(|time| self.origin(time) == self.origin(slot))
    }

    /// Resolves a name that stands for the whole value to its bytes, without decoding them.
    pub fn payload(
        &mut self,
        input: Option<usize>,
        name: &str,
        wants_bytes: bool,
    ) -> Option<Column> {
        let is = |word: &str| name.eq_ignore_ascii_case(word);
        let index = input.or_else(|| self.input_with(name, Position::default()).ok())?;
        let source = &self.inputs[index].source;
        let is_whole =
            (is("ROWVALUE") || is("value") && source.is_open) && source.column(name).is_none();
        (is_whole && (wants_bytes || source.format == Format::Bytes))
            .then(|| self.read(index, Origin::Stored, Type::Bytes, "ROWVALUE"))
    }

    pub fn alias(&self, input: usize) -> &str {
        &self.aliases[input]
    }

    pub fn input_named(&self, alias: &str) -> Option<usize> {
        let exact = self.aliases.iter().position(|it| it == alias);
        exact.or_else(|| self.aliases.iter().position(|it| it.eq_ignore_ascii_case(alias)))
    }

    pub fn slots_count(&self) -> usize {
        self.slots.len()
    }

    pub fn slot_name(&self, slot: usize) -> &str {
        &self.slots[slot]
    }

    pub fn add_slot(&mut self, name: String) -> usize {
        self.slots.push(name);
        self.slots.len() - 1
    }

    /// Returns the input that fills a slot, and the place in its records.
    pub fn origin(&self, slot: usize) -> Option<(usize, &Origin)> {
        self.inputs.iter().enumerate().find_map(|(index, input)| {
            input.reads.iter().find(|read| read.slot == slot).map(|read| (index, &read.origin))
        })
    }

    pub fn read(&mut self, input: usize, origin: Origin, kind: Type, name: &str) -> Column {
        let reads = &self.inputs[input].reads;
        if let Some(read) = reads.iter().find(|read| read.origin == origin && read.kind == kind) {
            return (read.slot, kind);
        }
        let slot = self.add_slot(match self.inputs.len() {
            1 => name.into(),
            _ => format!("{}.{name}", self.aliases[input]),
        });
        let Input { source, reads, .. } = &mut self.inputs[input];
        let is_from_device = !matches!(origin, Origin::Timestamp | Origin::Computed)
            && !matches!(name, "WINDOWSTART" | "WINDOWEND");
        let time = (kind == Type::Timestamp && is_from_device && source.converts_times())
            .then(|| TimeRule::of(source, source.timestamp.as_deref() == Some(name)).into());
        reads.push(Read { origin, kind, slot, name: name.into(), time });
        (slot, kind)
    }

    /// Resolves `name`, or `alias.name` if the input is given.
    pub fn column(&mut self, input: Option<usize>, name: &str, at: Position) -> Result<Column> {
        let index = input.map_or_else(|| self.input_with(name, at), Ok)?;
        if let Some(column) = self.declared(index, name, None) {
            return Ok(column);
        }
        let Input { source, time, .. } = &self.inputs[index];
        match BUILT_IN.iter().find(|(built_in, ..)| name.eq_ignore_ascii_case(built_in)) {
            Some((_, Origin::Timestamp, kind)) if time.is_some() => Ok((time.unwrap_or(0), *kind)),
            Some((name, origin, kind)) => Ok(self.read(index, origin.clone(), *kind, name)),
            None if !source.is_open => {
                let known = source.columns.iter().map(|column| column.name.as_str());
                let hint = suggestion(name, known.chain(BUILT_IN.map(|(name, ..)| name)));
                Err(Error::invalid(at, format!("{} has no column {name}{hint}", source.name)))
            }
            None if name.eq_ignore_ascii_case("value") => {
                Ok(self.read(index, Origin::Value, Type::Any, "value"))
            }
            None => {
                // A field that is spelt in two ways is still one column, for example in GROUP BY.
                let mut reads = self.inputs[index].reads.iter();
                let known = reads.find(|read| read.name.eq_ignore_ascii_case(name));
                let name = known.map_or(name, |read| &read.name).to_string();
                Ok(self.read(index, Origin::Field(name.clone()), Type::Any, &name))
            }
        }
    }

    /// Reads a declared column, in its own type unless another is wanted.
    fn declared(&mut self, input: usize, name: &str, wanted: Option<Type>) -> Option<Column> {
        let source = &self.inputs[input].source;
        let SourceColumn { name, kind, is_key } = source.column(name)?.clone();
        let origin = match source.format {
            _ if is_key => Origin::Key,
            Format::Delimited(_) => {
                Origin::Position(source.value_columns().position(|column| column.name == name)?)
            }
            _ => Origin::Field(name.clone()),
        };
        Some(self.read(input, origin, wanted.unwrap_or(kind), &name))
    }

    /// Finds the input that a name without an alias belongs to.
    fn input_with(&self, name: &str, at: Position) -> Result<usize> {
        if BUILT_IN.iter().any(|(built_in, ..)| name.eq_ignore_ascii_case(built_in)) {
            return Ok(0);
        }
        let having = |has: &dyn Fn(&Source) -> bool| -> Vec<usize> {
            (0..self.inputs.len()).filter(|index| has(&self.inputs[*index].source)).collect()
        };
        let is_value = name.eq_ignore_ascii_case("value");
        let mut found =
            having(&|source| source.column(name).is_some() || is_value && source.is_open);
        if found.is_empty() {
            found = having(&|source| source.is_open);
        }
        match found[..] {
            [first, second, ..] => {
                let (a, b) = (&self.aliases[first], &self.aliases[second]);
                let message = format!("{name} is ambiguous: write {a}.{name} or {b}.{name}");
                Err(Error::invalid(at, message))
            }
            [] if self.inputs.len() > 1 => {
                let columns = self.inputs.iter().flat_map(|input| &input.source.columns);
                let known = columns.map(|column| &column.name).chain(&self.aliases);
                let hint = suggestion(name, known.map(String::as_str));
                Err(Error::invalid(at, format!("no source has a column {name}{hint}")))
            }
            _ => Ok(found.first().copied().unwrap_or(0)),
        }
    }
}
