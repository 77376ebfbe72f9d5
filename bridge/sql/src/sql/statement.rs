//! Parses every statement but `SELECT`.

use super::ast::{Create, Declared, Expression, Insert, Listing, Name, Statement};
use super::lexer::{Kind as TokenKind, Piece};
use super::parser::Parser;
use crate::error::{Error, ErrorKind, Position, Result};
use crate::limits::{COLUMNS_MAX, STATEMENT_BYTES_MAX};
use crate::source::Kind;

const KINDS: [(&str, Kind); 2] = [("STREAM", Kind::Stream), ("TABLE", Kind::Table)];

const LISTINGS: [(&str, Listing); 5] = [
    ("QUERIES", Listing::Queries),
    ("STREAMS", Listing::Streams),
    ("TABLES", Listing::Tables),
    ("TOPICS", Listing::Topics),
    ("FUNCTIONS", Listing::Functions),
];

/// Statements of ksqlDB that Weir lacks, and what to do instead.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("SET", "a query starts at the oldest record unless it has SINCE"),
    ("TERMINATE", "use PAUSE or DROP"),
];

pub fn parse(piece: Piece<'_>) -> Result<Statement> {
    parse_stored(piece, true)
}

/// Parses a query by the rules under which it was [created](crate::catalog::Query::is_typed).
pub fn parse_stored(piece: Piece<'_>, is_typed: bool) -> Result<Statement> {
    let mut parser = start(piece)?;
    // `CREATE OR REPLACE` has only ever had the strict rules.
    parser.is_strict = is_typed || parser.following().is("OR");
    let statement = parser.statement()?;
    parser.finish("the end of the statement").map(|()| statement)
}

/// Parses an expression, which may follow the word `WHERE`.
pub fn parse_condition(text: &str) -> Result<Expression> {
    let first = Position { line: 1, column: 1 };
    let mut parser = start(Piece { text, start: first, is_terminated: true })?;
    parser.eat("WHERE");
    let condition = parser.expression()?;
    parser.finish("the end of the condition").map(|()| condition)
}

fn start(piece: Piece<'_>) -> Result<Parser<'_>> {
    if piece.text.len() > STATEMENT_BYTES_MAX {
        let message = format!("the statement is longer than {} KiB", STATEMENT_BYTES_MAX >> 10);
        return Err(Error::new(ErrorKind::Limit, message).at(piece.start));
    }
    Ok(Parser::new(piece))
}

impl Parser<'_> {
    fn finish(&mut self, wanted: &str) -> Result<()> {
        self.eat(";");
        match self.token().kind {
            TokenKind::End => Ok(()),
            _ => Err(self.unexpected(wanted)),
        }
    }

    fn statement(&mut self) -> Result<Statement> {
        const SOURCE: &str = "the name of a stream or table";
        if let Some(statement) = self.query()? {
            Ok(statement)
        } else if self.eat_phrase("INSERT INTO")? {
            self.insert().map(Statement::Insert)
        } else if self.eat("DROP") {
            self.drop_statement()
        } else if self.eat("SHOW") || self.eat("LIST") {
            let listing = self.eat_one(&LISTINGS).map(Statement::Show);
            listing.ok_or_else(|| self.unexpected("QUERIES, STREAMS, TABLES, TOPICS or FUNCTIONS"))
        } else if self.eat("DESCRIBE") {
            let name = self.topic(SOURCE)?;
            self.eat("EXTENDED");
            Ok(Statement::Describe(name))
        } else if self.eat("EXPLAIN") {
            match self.query()? {
                Some(statement) => Ok(Statement::ExplainNew(statement.into())),
                None => self.topic("a statement or the name of a query").map(Statement::Explain),
            }
        } else if let Some(is_paused) = self.eat_one(&[("PAUSE", true), ("RESUME", false)]) {
            let is_all = self.following().kind == TokenKind::End && self.eat("ALL");
            let name = if is_all { None } else { Some(self.query_name()?) };
            Ok(Statement::SetPaused(name, is_paused))
        } else if self.eat("ALTER") {
            let name = self.query_name()?;
            self.expect("OWNER TO")?;
            Ok(Statement::SetOwner { name, owner: self.topic("the name of a user")? })
        } else if let Some((word, hint)) = UNSUPPORTED.iter().find(|(it, _)| self.token().is(it)) {
            Err(Error::invalid(self.position(), format!("{word} is not supported: {hint}")))
        } else {
            Err(self.unexpected(
                "SELECT, CREATE, INSERT, DROP, SHOW, DESCRIBE, EXPLAIN, PAUSE or RESUME",
            ))
        }
    }

    fn query(&mut self) -> Result<Option<Statement>> {
        if self.eat("SELECT") {
            Ok(Some(Statement::Select(self.select()?.into())))
        } else if self.eat("CREATE") {
            Ok(Some(Statement::Create(self.create()?.into())))
        } else {
            Ok(None)
        }
    }

    /// Parses a name that may follow the word `QUERY`, `STREAM` or `TABLE`.
    fn query_name(&mut self) -> Result<Name> {
        let (token, following) = (self.token(), self.following());
        if following.kind != TokenKind::End && following.start > token.end() {
            let _ = self.eat("QUERY") || self.eat_one(&KINDS).is_some();
        }
        self.topic("the name of a query")
    }

    fn drop_statement(&mut self) -> Result<Statement> {
        let kind = self.eat_one(&KINDS);
        if kind.is_none() && !self.eat("QUERY") {
            return Err(self.unexpected("STREAM or TABLE"));
        }
        let if_exists = self.eat_phrase("IF EXISTS")?;
        let name = self.topic("a name")?;
        let deletes_topic = self.eat_phrase("DELETE TOPIC")?;
        Ok(Statement::Drop { kind, name, if_exists, deletes_topic })
    }

    fn create(&mut self) -> Result<Create> {
        let or_replace = self.eat_phrase("OR REPLACE")?;
        let is_forced = or_replace && self.eat("FORCE");
        let kind = self.eat_one(&KINDS).ok_or_else(|| self.unexpected("STREAM or TABLE"))?;
        let if_not_exists = self.eat_phrase("IF NOT EXISTS")?;
        let name = self.topic("a name")?;
        if or_replace && if_not_exists {
            return Err(Error::invalid(name.position, "use either OR REPLACE or IF NOT EXISTS"));
        }
        let columns = if self.eat("(") { self.declared_columns()? } else { Vec::new() };
        let properties = if self.eat_phrase("WITH (")? { self.properties()? } else { Vec::new() };
        let has_select = columns.is_empty() && self.eat_phrase("AS SELECT")?;
        let select = if has_select { Some(self.select_with(&properties)?) } else { None };
        Ok(Create { kind, name, if_not_exists, or_replace, is_forced, columns, properties, select })
    }

    fn insert(&mut self) -> Result<Insert> {
        let (name, mut columns) = (self.topic("the name of a stream or table")?, Vec::new());
        if self.eat("(") {
            columns = self.list(",", &|parser| parser.any_name("the name of a column"))?;
            self.expect(")")?;
        }
        if let Some(extra) = columns.get(COLUMNS_MAX) {
            let message = format!("a row can have at most {COLUMNS_MAX} columns");
            return Err(Error::invalid(extra.position, message));
        }
        if self.token().is("SELECT") || self.token().is("WITH") {
            let message = "INSERT INTO ... SELECT is not supported: use CREATE STREAM ... WITH \
                           (KAFKA_TOPIC='...') AS SELECT";
            return Err(Error::invalid(self.position(), message));
        }
        self.expect("VALUES")?;
        let rows = self.list(",", &|parser| {
            parser.expect("(")?;
            let row = parser.list(",", &Self::expression)?;
            parser.expect(")").map(|()| row)
        })?;
        Ok(Insert { name, columns, rows })
    }

    fn declared_columns(&mut self) -> Result<Vec<Declared>> {
        let mut columns = Vec::new();
        loop {
            let (name, kind) = (self.any_name("the name of a column")?, self.type_name()?);
            if columns.len() == COLUMNS_MAX {
                let message = format!("a source can have at most {COLUMNS_MAX} columns");
                return Err(Error::invalid(name.position, message));
            }
            let is_key = self.eat_phrase("PRIMARY KEY")? || self.eat("KEY");
            columns.push(Declared { name, kind, is_key });
            if !self.eat(",") {
                return self.expect(")").map(|()| columns);
            }
        }
    }

    fn properties(&mut self) -> Result<Vec<(Name, Name)>> {
        let properties = self.list(",", &|parser| {
            let name = parser.topic("the name of a property")?;
            parser.expect("=")?;
            Ok((name, parser.topic("a value")?))
        })?;
        self.expect(")").map(|()| properties)
    }
}
