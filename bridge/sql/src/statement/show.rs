//! `SHOW`, `DESCRIBE` and `EXPLAIN`.

use super::rows::Rows;
use super::{Context, Options, mode_of, properties};
use crate::catalog::{Definition, Progress};
use crate::error::{Error, ErrorKind, Result};
use crate::eval::{AGGREGATES, FUNCTIONS};
use crate::limits::{COLUMNS_MAX, NAME_BYTES_MAX};
use crate::plan::{self, Mode, Plan, REWRITTEN};
use crate::source::{Format, Source};
use crate::sql::ast::{Aliased, Expression, Item, Listing, Name, Select, Statement, Term};
use crate::status::{Counters, QueryState, QueryStatus};
use crate::value::{Type, Value};
use weir_value::Node;

/// The number of records that `DESCRIBE` samples in each partition.
const SAMPLE: i64 = 50;

const TEXT: Type = Type::String;

impl Context {
    pub(super) async fn show(&self, listing: Listing) -> Result<Rows> {
        let mut rows;
        match listing {
            Listing::Queries => return Ok(self.show_queries()),
            Listing::Streams | Listing::Tables => {
                rows = Rows::listing(&[
                    ("name", TEXT),
                    ("topic", TEXT),
                    ("format", TEXT),
                    ("is_query", Type::Boolean),
                ]);
                let wants_tables = listing == Listing::Tables;
                for it in self.visible().filter(|it| it.source.kind.is_table() == wants_tables) {
                    let Source { name, topic, format, .. } = &it.source;
                    rows.push(&[
                        Value::text(name),
                        Value::text(topic),
                        Value::text(format.name()),
                        Value::Bool(it.query.is_some()),
                    ]);
                }
            }
            Listing::Topics => {
                rows = Rows::listing(&[("name", TEXT), ("partitions", Type::Bigint)]);
                for topic in self.visible_topics().await? {
                    rows.push(&[
                        Value::text(&topic.name),
                        Value::Int(topic.partitions.len() as i64),
                    ]);
                }
            }
            Listing::Functions => {
                rows = Rows::listing(&[("name", TEXT), ("kind", TEXT)]);
                let scalars =
                    FUNCTIONS.iter().map(|it| it.0).chain(REWRITTEN).map(|name| (name, "scalar"));
                for (name, kind) in scalars.chain(AGGREGATES.map(|(name, _)| (name, "aggregate"))) {
                    rows.push(&[Value::text(name), Value::text(kind)]);
                }
            }
        }
        Ok(rows)
    }

    fn show_queries(&self) -> Rows {
        let numbers =
            ["lag", "records_in", "records_out", "late", "unreadable", "missed", "state_bytes"];
        let texts = [("name", TEXT), ("state", TEXT)].into_iter();
        let columns: Vec<_> =
            texts.chain(numbers.map(|it| (it, Type::Bigint))).chain([("error", TEXT)]).collect();
        let (mut rows, statuses) = (Rows::listing(&columns), self.shared.statuses());
        for (definition, query) in self.visible().filter_map(|it| Some((it, it.query.as_ref()?))) {
            let status =
                statuses.iter().find(|(id, _)| *id == query.id).map(|(_, status)| status.clone());
            let status =
                status.unwrap_or_else(|| self.shared.status_of(definition, &Progress::default()));
            let lag = status.lag.map_or(Value::Null, |lag| Value::Int(lag as i64));
            let QueryStatus { name, state, counters, state_bytes, error, .. } = status;
            let Counters { records_in, records_out, late, unreadable, missed } = counters;
            // The status may be a moment behind the definition.
            let state = match state {
                _ if query.is_paused => QueryState::Paused,
                QueryState::Paused if error.is_none() => QueryState::Starting,
                state => state,
            };
            let numbers = [records_in, records_out, late, unreadable, missed, state_bytes];
            let mut row = vec![Value::text(name), Value::text(state.to_string()), lag];
            row.extend(numbers.map(|number| Value::Int(number as i64)));
            row.push(error.map_or(Value::Null, Value::text));
            rows.push(&row);
        }
        rows
    }

    pub(super) async fn describe(&self, name: &Name) -> Result<Rows> {
        let definition = self.resolve(name).await?.filter(|it| it.is_visible_to(&self.access));
        let (source, note) = match definition {
            Some(definition) => (definition.source.clone(), self.origin(definition)),
            None => {
                let note = "is a topic. The columns are those of its newest records";
                (self.source(name).await?, format!("{} {note}", name.text))
            }
        };
        let mut columns = Vec::new();
        if source.columns.iter().all(|column| !column.is_key) && source.column("key").is_none() {
            columns.push(("key".to_string(), TEXT, true));
        }
        columns.extend(source.columns.iter().map(|it| (it.name.clone(), it.kind, it.is_key)));
        if source.is_open {
            let sampled = match self.sample(name).await {
                Err(error) if error.kind == ErrorKind::Denied => Vec::new(),
                sampled => sampled?,
            };
            let sampled = sampled.into_iter().filter(|(name, _)| source.column(name).is_none());
            columns.extend(sampled.map(|(name, kind)| (name, kind, false)));
        }
        let mut rows =
            Rows::listing(&[("column", TEXT), ("type", TEXT), ("is_key", Type::Boolean)]);
        for (name, kind, is_key) in columns {
            rows.push(&[Value::text(name), Value::text(kind.name()), Value::Bool(is_key)]);
        }
        rows.add_note(note);
        Ok(rows)
    }

    pub(super) fn explain_query(&self, name: &Name) -> Result<Rows> {
        let definition = self.find(&self.definitions, name)?;
        let Some(query) = &definition.query else {
            let message = format!("{} is not a query: use DESCRIBE", name.text);
            return Err(Error::invalid(name.position, message));
        };
        let mut rows = steps(Some(&definition.plan(query)?));
        rows.add_note(self.origin(definition));
        Ok(rows)
    }

    pub(super) async fn explain(&self, statement: &Statement, options: Options) -> Result<Rows> {
        let plan = if let Statement::Select(select) = statement {
            plan::plan(select, self.sources(select).await?, mode_of(select, options), Format::Json)?
        } else if let Statement::Create(create) = statement
            && let Some(select) = &create.select
        {
            self.plan_query(create, select, &properties::read(create)?).await?
        } else {
            return Err(Error::new(ErrorKind::Invalid, "a declaration has no steps to explain"));
        };
        Ok(steps(Some(&plan)))
    }

    /// Only users who may manage a definition see the name of its owner.
    fn origin(&self, definition: &Definition) -> String {
        let sql = definition.sql.lines().map(str::trim).collect::<Vec<_>>().join(" ");
        match definition.is_managed_by(&self.access) {
            true => format!("Owned by {}: {sql}", definition.owner.name()),
            false => sql,
        }
    }

    /// Returns the fields of a source's newest records, and their types.
    async fn sample(&self, name: &Name) -> Result<Vec<(String, Type)>> {
        let value =
            Expression { position: name.position, term: Term::Names(vec!["ROWVALUE".into()]) };
        let sources = vec![Aliased { name: name.clone(), alias: None }];
        let select = Select { items: vec![Item::One(value, None)], sources, ..Select::default() };
        let mut rows = self.select(&select, Mode::Bounded, Some(SAMPLE)).await?;
        let mut found = Vec::<(String, Type)>::new();
        let mut note = |name: &str, field: Node<'_>| {
            let kind = match field.value() {
                Value::Null => return,
                value => Type::of(&value),
            };
            let has_room = found.len() < COLUMNS_MAX && name.len() <= NAME_BYTES_MAX;
            match found.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) if *known == kind => {}
                Some((_, known)) if known.is_number() && kind.is_number() => *known = Type::Double,
                Some((_, known)) => *known = Type::Any,
                None if has_room => found.push((name.into(), kind)),
                None => {}
            }
        };
        while let Some(page) = rows.next().await? {
            for value in page.iter().filter_map(|row| Node::of_json(row).element(1)) {
                value.members().for_each(|(name, field)| note(&name, field));
                if !value.is_object() {
                    note("value", value);
                }
            }
        }
        if found.is_empty() {
            found.push(("value".into(), Type::Any));
        }
        Ok(found)
    }
}

/// Lists the steps of a plan. A declaration has none.
pub fn steps(plan: Option<&Plan>) -> Rows {
    let mut rows = Rows::listing(&[("step", TEXT), ("detail", TEXT), ("state", TEXT)]);
    plan.into_iter().flat_map(plan::explain).for_each(|step| rows.push(&step.map(Value::text)));
    rows
}
