//! Parses `SELECT`.

use super::ast::{
    Aliased, DeadBand, Emit, Expression, Item, Join, Name, Select, Since, Term, Timing, Trigger,
    When,
};
use super::lexer::Kind;
use super::parser::{Parser, split_duration, unit_ms};
use crate::error::{Error, Result};
use crate::eval::Operator;
use crate::limits::JOINS_MAX;
use crate::value::Value;
use weir_client::MqttTopic;

const CLAUSES: [&str; 11] = [
    "WHERE",
    "WINDOW",
    "GROUP BY",
    "HAVING",
    "WHEN",
    "PARTITION BY",
    "SINCE",
    "EMIT",
    "LATE INTO",
    "ORDER BY",
    "LIMIT",
];

impl Parser<'_> {
    /// Parses the rest of the statement after the word `SELECT`.
    pub fn select(&mut self) -> Result<Select> {
        let mut select = Select { items: self.list(",", &Parser::item)?, ..Select::default() };
        self.expect("FROM")?;
        select.sources.push(self.source()?);
        while let Some((source, join)) = self.join()? {
            if select.joins.len() == JOINS_MAX {
                let message = format!("a query can have at most {JOINS_MAX} joins");
                return Err(Error::invalid(join.position, message));
            }
            select.sources.push(source);
            select.joins.push(join);
        }
        let mut seen = Vec::new();
        'clauses: loop {
            let position = self.position();
            for clause in CLAUSES {
                if !self.eat_phrase(clause)? {
                    continue;
                }
                if seen.contains(&clause) {
                    return Err(Error::invalid(position, format!("{clause} appears twice")));
                }
                seen.push(clause);
                self.clause(clause, &mut select)?;
                continue 'clauses;
            }
            return Ok(select);
        }
    }

    /// Parses the `SELECT` of a `CREATE` that has these properties.
    pub fn select_with(&mut self, properties: &[(Name, Name)]) -> Result<Select> {
        let mut select = Select { timing: Timing::of(properties), ..self.select()? };
        if let (Some(zone), Some((_, window))) = (&select.timing.zone, &mut select.window) {
            window.shape = window.shape.in_zone(&zone.text, zone.position)?;
        }
        Ok(select)
    }

    fn item(&mut self) -> Result<Item> {
        let position = self.position();
        if self.eat("*") {
            return Ok(Item::All(position, None));
        }
        if self.is_at_name() && self.following().is(".") && self.beyond()[0].is("*") {
            let alias = self.name("an alias")?;
            self.expect(". *")?;
            return Ok(Item::All(position, Some(alias)));
        }
        let (expression, next) = (self.expression()?, self.token());
        if let Term::Arithmetic(_, rest) = &expression.term
            && let Some((Operator::Add | Operator::Subtract, last)) = rest.last()
            && matches!(last.term, Term::Literal(_))
            && self.is_strict
            && next.text.len() > 2
            && unit_ms(next.text).is_some()
        {
            let message = "a duration is not supported here: times are milliseconds, so use a \
                           number. If this is the column's name, put AS before it";
            return Err(Error::invalid(next.position, message));
        }
        self.reject_as_alias(&["ISNULL", "NOTNULL"])?;
        Ok(Item::One(expression, self.alias()?))
    }

    /// Rejects the words of other dialects that would pass for an alias.
    fn reject_as_alias(&self, words: &[&str]) -> Result<()> {
        let is_next = self.is_strict && words.iter().any(|word| self.token().is(word));
        if is_next { Err(self.unexpected("an alias")) } else { Ok(()) }
    }

    fn source(&mut self) -> Result<Aliased> {
        let name = self.topic("a topic, stream or table")?;
        if self.token().is("/") {
            let (mut text, mut end) = (name.text, self.token().start);
            while self.token().start == end && !matches!(self.token().text, "" | ";" | ")" | ",") {
                let token = self.advance();
                (text, end) = (text + token.text, token.end());
            }
            return Err(Error::invalid(name.position, mqtt_hint(&text).unwrap_or_default()));
        }
        self.reject_as_alias(&["CROSS", "NATURAL", "OUTER", "ASOF", "ANTI", "SEMI"])?;
        Ok(Aliased { name, alias: self.alias()? })
    }

    fn join(&mut self) -> Result<Option<(Aliased, Join)>> {
        let position = self.position();
        let sides = [("LEFT", [true, false]), ("RIGHT", [false, true]), ("FULL", [true, true])];
        let is_outer = self.eat_one(&sides);
        if is_outer.is_some() {
            self.eat("OUTER");
            self.expect("JOIN")?;
        } else if !self.eat_phrase("INNER JOIN")? && !self.eat("JOIN") {
            return Ok(None);
        }
        let source = self.source()?;
        let within = if self.eat("WITHIN") { Some(self.duration()?) } else { None };
        let has_grace = within.is_some() && self.eat_phrase("GRACE PERIOD")?;
        let grace = if has_grace { Some(self.duration()?) } else { None };
        self.expect("ON")?;
        let (is_outer, on) = (is_outer.unwrap_or_default(), self.expression()?);
        Ok(Some((source, Join { position, is_outer, within, grace, on })))
    }

    fn clause(&mut self, clause: &str, select: &mut Select) -> Result<()> {
        let position = self.position();
        match clause {
            "WHERE" => select.filter = Some(self.expression()?),
            "WINDOW" => select.window = Some((position, self.window()?)),
            "GROUP BY" => select.groups = self.expressions()?,
            "HAVING" => select.having = Some(self.expression()?),
            "WHEN" => select.when = Some(self.when()?),
            "PARTITION BY" => {
                select.partition_by = Some(self.expression()?);
                if self.token().is(",") {
                    let message = "PARTITION BY supports one expression: use ARRAY[a, b]";
                    return Err(Error::invalid(self.position(), message));
                }
            }
            "SINCE" => select.since = Some(self.since()?),
            "EMIT" => select.emit = Some((position, self.emit()?)),
            "LATE INTO" => select.late_into = Some(self.topic("a topic")?),
            "ORDER BY" => select.order = self.list(",", &Parser::sort_key)?,
            _ => {
                let count = self.number("a number of rows")?;
                if count.fract() != 0.0 {
                    return Err(Error::invalid(position, "LIMIT must be a whole number"));
                }
                select.limit = Some((position, count as u64));
            }
        }
        Ok(())
    }

    /// Returns an expression to sort by, and whether the order is descending.
    fn sort_key(&mut self) -> Result<(Expression, bool)> {
        Ok((self.expression()?, !self.eat("ASC") && self.eat("DESC")))
    }

    fn when(&mut self) -> Result<When> {
        let mut hold = 0;
        let trigger = if self.token().is("SILENT") && self.following().is("FOR") {
            self.expect("SILENT FOR")?;
            Trigger::Silence(self.positive_duration()?)
        } else {
            let raise = self.expression()?;
            if self.eat("FOR") {
                hold = self.positive_duration()?;
            }
            let clear = if self.eat("UNTIL") { Some(self.expression()?) } else { None };
            Trigger::Alarm { raise, clear }
        };
        Ok(When { trigger, hold, emits_clear: self.eat_phrase("WITH CLEAR")? })
    }

    fn since(&mut self) -> Result<Since> {
        if self.eat("NOW") {
            return Ok(Since::Now);
        }
        let (token, text) = (self.token(), self.token().unquoted());
        if token.kind != Kind::Text || split_duration(&text).is_some() {
            return self.duration().map(Since::Ago);
        }
        self.advance();
        if text.eq_ignore_ascii_case("now") {
            return Ok(Since::Now);
        }
        let time = Some(Value::text(text)).filter(|time| time.number().is_null());
        time.and_then(|time| time.as_time()).map(Since::Time).ok_or_else(|| {
            let message =
                "expected a duration such as '1 hour', or a time such as '2026-01-31 12:00'";
            Error::invalid(token.position, message)
        })
    }

    fn emit(&mut self) -> Result<Emit> {
        if let Some(emit) = self.eat_one(&[("FINAL", Emit::Final), ("CHANGES", Emit::Changes)]) {
            return Ok(emit);
        }
        if !self.eat_phrase("ON CHANGE")? {
            return Err(self.unexpected("FINAL, CHANGES or ON CHANGE"));
        }
        let mut band = DeadBand::default();
        if self.eat("BY") {
            band.width = self.number("the width of the dead band")?;
            band.is_percent = self.eat("PERCENT") || self.eat("%");
        }
        if self.eat_phrase("OR EVERY")? {
            band.every = Some(self.positive_duration()?);
        }
        Ok(Emit::OnChange(band))
    }
}

/// Says how to select the messages of an MQTT topic, if `name` is one.
pub fn mqtt_hint(name: &str) -> Option<String> {
    let condition = MqttTopic::recognize(name)?.condition();
    Some(format!("{name} is {}. Try FROM sensors WHERE {condition}", MqttTopic::EXPLANATION))
}
