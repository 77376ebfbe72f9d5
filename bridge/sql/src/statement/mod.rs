//! Executes statements on behalf of a user.
//!
//! Permissions are checked before anything is looked up, and suggestions come only from what the
//! user may see, so that an error reveals no names.

mod alarms;
mod collector;
mod create;
pub mod insert;
mod manage;
mod properties;
mod replace;
mod revise;
mod rows;
mod select;
mod show;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;

pub use rows::{Column, Rows};

use super::access::{Access, Owner};
use super::catalog::{Definition, Entries};
use super::error::{Error, ErrorKind, Result, suggestion};
use super::limits::STATEMENT_BYTES_MAX;
use super::plan::Mode;
use super::shared::{READ_ONLY, Shared};
use super::source::Source;
use super::sql::ast::{Emit, Name, Select, Statement};
use super::sql::{self, Piece};
use weir_client::{Client, Topic, TopicFilter};
use weir_net::auth::User;
use weir_net::budget::{Pool, Reservation};
use weir_net::runtime::sleep;

/// The memory that a parsed statement takes for each byte of its text, at most.
const PARSED_RATIO: usize = 64;

/// A statement, a plan or a listing of up to this much memory needs no reservation, so that an
/// operator can list, pause and drop queries while memory is short.
const FREE_BYTES: usize = 128 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Whether a `SELECT` follows new records, as with `EMIT CHANGES`.
    pub follow: bool,
    /// Rejects statements that change anything, but runs the `SELECT` of a `CREATE ... AS SELECT`.
    pub preview: bool,
    /// For an order of the fleet: a new query starts paused. If its topic has the results of an
    /// earlier query, it reads only new records unless it has `SINCE`.
    pub is_ordered: bool,
}

pub enum Outcome {
    /// A sentence that says what was done.
    Done(String),
    /// The result of `SELECT`, `SHOW`, `DESCRIBE` or `EXPLAIN`.
    Rows(Box<Rows>),
}

/// Everything that a statement needs.
struct Context {
    shared: Arc<Shared>,
    client: Client,
    owner: Owner,
    access: Access,
    is_ordered: bool,
    /// The definitions when the statement started.
    definitions: Entries<Definition>,
}

pub async fn execute(
    shared: &Arc<Shared>,
    piece: Piece<'_>,
    user: &User,
    (options, scope): (Options, Option<TopicFilter>),
) -> Result<Outcome> {
    let (client, owner) = (shared.client(), Owner::of(user, &shared.rights()));
    let parsed_bytes = piece.text.len().min(STATEMENT_BYTES_MAX) * PARSED_RATIO;
    let _memory = match parsed_bytes {
        ..=FREE_BYTES => None,
        bytes => Some(client.budget().reserve(Pool::Work, bytes).await?),
    };
    let statement = sql::parse(piece)?;
    let definitions = shared.read_definitions(&client).await?;
    let context = Context {
        shared: shared.clone(),
        client,
        access: shared.access(&owner).within(scope),
        owner,
        is_ordered: options.is_ordered,
        definitions,
    };
    let rows = match statement {
        Statement::Select(select) => context.select(&select, mode_of(&select, options), None).await,
        Statement::Create(create) if options.preview && create.select.is_some() => {
            let select = Select { late_into: None, ..create.select.unwrap_or_default() };
            context.select(&select, mode_of(&select, options), None).await
        }
        Statement::Show(listing) => context.show(listing).await,
        Statement::Describe(name) => context.describe(&name).await,
        Statement::Explain(name) => context.explain_query(&name),
        Statement::ExplainNew(statement) => match &*statement {
            Statement::Create(create) if context.replaces(create) => {
                let sql = piece.text.get("EXPLAIN".len()..).unwrap_or_default();
                context.explain_replacement(create, sql).await
            }
            _ => context.explain(&statement, options).await,
        },
        _ if options.preview => Err(Error::invalid(piece.start, "this statement has no preview")),
        Statement::Create(create) if context.replaces(&create) => {
            return context.replace(&create, piece.text).await.map(Outcome::Done);
        }
        Statement::Create(create) => {
            return context.create(&create, piece.text).await.map(Outcome::Done);
        }
        Statement::Insert(insert) => return context.insert(&insert).await.map(Outcome::Done),
        Statement::Drop { kind, name, if_exists, deletes_topic } => {
            return context.drop(kind, &name, (if_exists, deletes_topic)).await.map(Outcome::Done);
        }
        Statement::SetPaused(name, is_paused) => {
            return context.set_paused(name.as_ref(), is_paused).await.map(Outcome::Done);
        }
        Statement::SetOwner { name, owner } => {
            return context.set_owner(&name, &owner).await.map(Outcome::Done);
        }
    };
    let mut rows = rows?;
    rows.keep(context.reserve(rows.listed_bytes())?);
    Ok(Outcome::Rows(rows.into()))
}

/// Returns the only statement of a text, if that is a `SELECT` which ends.
pub fn question(text: &str) -> Result<Piece<'_>> {
    let mut pieces = sql::split(text).into_iter();
    let (Some(piece), None) = (pieces.next(), pieces.next()) else {
        return Err(Error::new(ErrorKind::Invalid, "a question is one SELECT statement"));
    };
    match sql::parse(piece)? {
        Statement::Select(select) if mode_of(&select, Options::default()) == Mode::Bounded => {
            Ok(piece)
        }
        Statement::Select(_) => {
            Err(Error::invalid(piece.start, "a question must end: remove EMIT CHANGES"))
        }
        _ => Err(Error::invalid(piece.start, "a question must be a SELECT statement")),
    }
}

fn mode_of(select: &Select, options: Options) -> Mode {
    let follows = options.follow || matches!(select.emit, Some((_, Emit::Changes)));
    if follows { Mode::Following } else { Mode::Bounded }
}

impl Context {
    /// Reserves the memory for a plan or a listing that outlasts a wait.
    fn reserve(&self, bytes: usize) -> Result<Reservation> {
        let mut memory = self.client.budget().empty(Pool::Work);
        memory.try_grow(if bytes > FREE_BYTES { bytes } else { 0 })?;
        Ok(memory)
    }

    /// Fails in safe mode, in which no query reads records.
    fn require_running(&self) -> Result<()> {
        let Some(reason) = self.client.safe_mode().message() else { return Ok(()) };
        let message = format!("queries are {reason}. SHOW, PAUSE and DROP still work");
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Fails if no change can be stored, instead of retrying until a timeout.
    fn require_writable(&self) -> Result<()> {
        let message =
            format!("nothing can be changed, because {READ_ONLY}. SELECT and SHOW still work");
        match self.client.is_read_only() {
            true => Err(Error::new(ErrorKind::Unavailable, message)),
            false => Ok(()),
        }
    }

    /// Returns the definition that a name stands for, or `None` if it stands for a topic.
    ///
    /// A topic can be created under the name of a stream that reads another topic. Neither may then
    /// stand in for the other, so the name means the one that the user may read, or is ambiguous.
    async fn resolve(&self, name: &Name) -> Result<Option<&Definition>> {
        let Some(found) = definition(&self.definitions, name)? else { return Ok(None) };
        let Source { topic, kind, .. } = &found.source;
        let may_read = |topic| self.access.may(Operation::Read, topic);
        if *topic == name.text || !may_read(&name.text) || self.topic(&name.text).await?.is_none() {
            return Ok(Some(found));
        }
        if !may_read(topic) {
            return Ok(None);
        }
        let (text, kind) = (&name.text, kind.name());
        let message = format!(
            "{text} is ambiguous: it is a topic, and a {kind} over the topic {topic}. Drop the \
             {kind}, or declare another name WITH (KAFKA_TOPIC='{text}')"
        );
        Err(conflict(name, message))
    }

    /// Returns the definitions of a query's sources, all of which the user may read.
    async fn sources(&self, select: &Select) -> Result<Vec<Source>> {
        let mut sources = Vec::new();
        for aliased in &select.sources {
            sources.push(self.source(&aliased.name).await?);
        }
        Ok(sources)
    }

    async fn source(&self, name: &Name) -> Result<Source> {
        let definition = self.resolve(name).await?;
        let source =
            definition.map_or_else(|| Source::of_topic(&name.text), |it| it.source.clone());
        self.require(Operation::Read, &source.topic, name, &format!("read {}", name.text))?;
        // A script that runs at the first boot may get here before MQTT has created its topics.
        while self.shared.has_just_started() && self.topic(&source.topic).await?.is_none() {
            sleep(Duration::from_millis(20)).await;
        }
        if self.topic(&source.topic).await?.is_some() {
            return Ok(source);
        }
        let message = match definition {
            Some(_) => format!("the topic {} of {} does not exist", source.topic, name.text),
            None => {
                let topics = self.visible_topics().await?;
                let known = topics.iter().map(|topic| topic.name.as_str());
                let known = known.chain(self.visible().map(|it| it.source.name.as_str()));
                let hint = suggestion(&name.text, known);
                let missing = format!("there is no topic, stream or table {}{hint}", name.text);
                crate::sql::mqtt_hint(&name.text).unwrap_or(missing)
            }
        };
        Err(Error::new(ErrorKind::NotFound, message).at(name.position))
    }

    /// Fails at `name` unless the user has a permission. `action` completes "you may not".
    fn require(&self, operation: Operation, topic: &str, name: &Name, action: &str) -> Result<()> {
        if self.access.may(operation, topic) {
            return Ok(());
        }
        Err(denied(name, format!("you may not {action}")))
    }

    async fn topic(&self, name: &str) -> Result<Option<Topic>> {
        if name.is_empty() || name.len() > properties::TOPIC_BYTES_MAX {
            return Ok(None);
        }
        let absent = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::INVALID_TOPIC_EXCEPTION];
        match self.client.topic(name).await {
            Err(error) if error.code().is_some_and(|code| absent.contains(&code)) => Ok(None),
            topic => Ok(Some(topic?)),
        }
    }

    async fn visible_topics(&self) -> Result<Vec<Topic>> {
        let mut topics = self.client.cluster(None).await?.topics;
        topics.retain(|it| {
            !weir_client::reserved::is_reserved(&it.name)
                && self.access.may(Operation::Describe, &it.name)
        });
        Ok(topics)
    }

    fn visible(&self) -> impl Iterator<Item = &Definition> {
        self.definitions
            .values()
            .flatten()
            .map(|it| &**it)
            .filter(|it| it.is_visible_to(&self.access))
    }

    /// Finds a definition that the user may see.
    fn find<'d>(
        &self,
        definitions: &'d Entries<Definition>,
        name: &Name,
    ) -> Result<&'d Definition> {
        let found = definition(definitions, name)?.filter(|it| it.is_visible_to(&self.access));
        found.ok_or_else(|| {
            let hint = suggestion(&name.text, self.visible().map(|it| it.source.name.as_str()));
            let message = format!("there is no stream or table {}{hint}", name.text);
            Error::new(ErrorKind::NotFound, message).at(name.position)
        })
    }
}

fn definition<'d>(
    definitions: &'d Entries<Definition>,
    name: &Name,
) -> Result<Option<&'d Definition>> {
    match definitions.get(&name.text) {
        Some(None) => {
            Err(conflict(name, format!("{} was created by a newer release of Weir", name.text)))
        }
        found => Ok(found.and_then(Option::as_deref)),
    }
}

fn denied(name: &Name, message: String) -> Error {
    Error::new(ErrorKind::Denied, message).at(name.position)
}

fn conflict(name: &Name, message: String) -> Error {
    Error::new(ErrorKind::Conflict, message).at(name.position)
}
