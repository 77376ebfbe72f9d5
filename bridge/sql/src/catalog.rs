//! The streams, tables and queries of a site, and how far each query has come, as they are stored
//! in the compacted topic `__queries`.
//!
//! | partition | key | value | written by |
//! |---|---|---|---|
//! | 0 | the name | [`Definition`] as JSON | any gateway, in a transaction that fences the others |
//! | 1 | the query's id in hex | [`Progress`] as JSON | the running gateway, with the results |
//! | 1 | the same, and `.alarms` | a [`Progress`] with only the list of its alarms | the same |
//! | 2 | the id (8 bytes), a key of the state | its due time (8 bytes), its value | the same |
//!
//! A query is planned anew from its SQL at every start, and its state depends on the order of the
//! slots in that plan. A change to that order is a change of this format.
//!
//! Why the list of alarms is a record of its own: it changes far less often than the positions. An
//! earlier release deletes it when it takes the queries over, so it is never out of date.
//!
//! Why not store positions as a consumer group's offsets: offsets expire after seven days, cannot
//! hold a partition's time, and would cost two more requests in every transaction.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weir_protocol::auth::Operation;
use weir_protocol::small::SmallMap;
use weir_protocol::types::TopicId;

use super::access::{Access, Owner};
use super::alarms::Alarms;
use super::engine::Outages;
use super::error::{Error, ErrorKind, Result};
use super::plan::{self, Mode, Plan};
use super::run::FieldUse;
use super::source::{Format, Source};
use super::sql::ast::Statement;
use super::sql::{self, Piece};
use super::status::{Counters, QueryState};

pub const TOPIC: &str = "__queries";
pub const DEFINITIONS: i32 = 0;
pub const PROGRESS: i32 = 1;
pub const STATE: i32 = 2;

/// The version of both JSON formats and of the state. A gateway leaves other versions alone.
pub const VERSION: u32 = 1;

/// The version of a query that has been replaced, and of its progress while it reads a table again.
/// A release that knows only the first would misread the state, or repeat results.
/// Definitions with [rules for their time](Source::has_time_rules) have it too.
pub const REVISED_VERSION: u32 = 2;

/// The transactional ids of changes to the definitions, and of results. Only gateways may use them.
pub const CATALOG_WRITER: &str = "weir.queries.catalog";
pub const RESULTS_WRITER: &str = "weir.queries.results";

/// The memory of a string beside its contents.
const STRING_OVERHEAD: usize = 64;

/// The records of a partition by key. `None` stands for one that this release cannot read.
pub type Entries<T> = Arc<SmallMap<String, Option<Arc<T>>>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    pub version: u32,
    /// The topic and its format. For a query, this is the topic of its results.
    pub source: Source,
    pub sql: String,
    pub owner: Owner,
    pub query: Option<Query>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Query {
    /// Random, so that a query that is created again under its name inherits nothing.
    pub id: u64,
    /// The sources as they were defined when the query or one of them was last changed.
    pub inputs: Vec<Source>,
    pub start: Start,
    /// The format that was asked for. `Auto` is JSON, or the input's value for `SELECT *`.
    pub format: Format,
    pub late_into: Option<String>,
    pub partitions: i32,
    pub replicas: i16,
    /// Whether time advances while no records arrive.
    pub clock_runs: bool,
    pub is_paused: bool,
    /// Counts `RESUME` statements and edits, each of which lets a failed query try again.
    pub attempt: u32,
    /// False if it was created when a bare `nan` and Protobuf's 64-bit integers were text. They
    /// stay so for it, since its conditions and the keys of its state may depend on that.
    #[serde(default)]
    pub is_typed: bool,
    /// Counts the times that it has been replaced.
    #[serde(default)]
    pub revision: u32,
    /// The replaced definitions to which its state may still belong. There are at most two.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<Definition>,
}

/// The positions at which a query starts reading.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Start {
    pub inputs: Vec<InputPositions>,
    /// The time of `SINCE`.
    pub since_ms: Option<i64>,
    /// Absent if an earlier release has created the query.
    #[serde(default)]
    pub created_ms: Option<i64>,
    /// If its stored records are the results of alarms: the timestamps of those that were not over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<Vec<i64>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    pub version: u32,
    pub inputs: Vec<InputPositions>,
    /// The topic that has the results of the records since each position's `first`.
    #[serde(default)]
    pub output_id: TopicId,
    pub counters: Counters,
    pub state: QueryState,
    pub error: Option<String>,
    pub state_bytes: u64,
    /// Absent until the first commit, and if one time served all keys.
    #[serde(default)]
    pub clock: Option<SavedClock>,
    /// The revision of the query to which the positions and the state belong.
    #[serde(default)]
    pub revision: u32,
    /// The inputs whose tables must be read again at the next start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reloads: Vec<usize>,
    /// Whether a join of tables has stored the rows of its first one. A release that does not keep
    /// them up to date drops this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_first_table: bool,
    /// Whether its alarm has yet to reach the time of its creation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_history: bool,
    #[serde(default, skip_serializing_if = "Outages::is_default")]
    pub outages: Outages,
    /// Only under [`Query::alarms_key`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alarms: Option<Alarms>,
    /// The fields on which its alarm depends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldUse>,
}

/// The steady clock by which a query measures arrivals, as of its last commit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SavedClock {
    /// Its time, and that of the wall clock.
    pub now: i64,
    pub wall: i64,
    /// The process that ran the query, and the clock's time when that started.
    pub process: u64,
    pub origin: i64,
    /// Everything that arrived before this time had been read.
    pub horizon: Option<i64>,
    /// Whether any reading had a time that was not a gateway's timestamp.
    pub has_own_times: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct InputPositions {
    pub topic_id: TopicId,
    pub partitions: Vec<Position>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// The next offset to read, and the leader epoch of the batch before it.
    pub offset: i64,
    pub epoch: Option<i32>,
    /// The time of the last record, or 0 before the first.
    pub time: i64,
    /// The offset since which no record has been missed, and the output topic has been the same.
    pub first: i64,
    /// The end of the partition when the query started. `SINCE` filters the records before it.
    pub history_end: i64,
    /// For each generation of windows that is open, its first offset.
    pub open: Vec<(i64, i64)>,
    /// Ranges of offsets that include every record since `first` that is missing from a window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<(i64, i64)>,
    /// The records before this offset only fill a table, and cause no results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_end: Option<i64>,
}

impl Start {
    /// The most stored records of the first input that the query reads. Offsets also count the
    /// markers of transactions, and records that were compacted.
    pub fn history_count(&self) -> i64 {
        let partitions = self.inputs.iter().take(1).flat_map(|input| &input.partitions);
        partitions.map(|it| it.history_end - it.offset).sum()
    }
}

impl InputPositions {
    /// The next offset to read, if these are positions in that topic and have the partition.
    pub fn offset(&self, topic: TopicId, index: i32) -> Option<i64> {
        Some(self.partitions.get(index as usize).filter(|_| self.topic_id == topic)?.offset)
    }
}

impl Position {
    pub fn reloads(&self, offset: i64) -> bool {
        // A restore lowers the end of the history.
        self.reload_end.is_some_and(|end| offset < end.min(self.history_end))
    }

    pub fn is_reloading(&self) -> bool {
        self.reloads(self.offset)
    }
}

impl Definition {
    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        let of_source = |source: &Source| {
            let columns = source.columns.iter().map(|it| STRING_OVERHEAD + it.name.len());
            4 * STRING_OVERHEAD + source.name.len() + source.topic.len() + columns.sum::<usize>()
        };
        let of_query = |query: &Query| {
            query.inputs.iter().map(of_source).sum::<usize>()
                + positions_bytes(&query.start.inputs)
                + query.start.current.as_deref().map_or(0, size_of_val)
                + query.earlier.iter().map(Definition::bytes).sum::<usize>()
        };
        let own = size_of::<Definition>() + self.sql.len() + of_source(&self.source);
        own + self.query.as_ref().map_or(0, of_query)
    }

    /// False if it certainly has no `WHEN`. This is much cheaper than planning it.
    pub fn may_have_alarm(&self) -> bool {
        self.sql.as_bytes().windows(4).any(|word| word.eq_ignore_ascii_case(b"when"))
    }

    /// Plans the query again from its SQL.
    pub fn plan(&self, query: &Query) -> Result<Plan> {
        let piece = Piece { text: &self.sql, start: Default::default(), is_terminated: true };
        let damaged = || Error::new(ErrorKind::Invalid, "its definition is damaged");
        let Statement::Create(create) = sql::parse_stored(piece, query.is_typed)? else {
            return Err(damaged());
        };
        let select = create.select.filter(|select| select.sources.len() == query.inputs.len());
        let mode = if self.source.kind.is_table() { Mode::Table } else { Mode::Stream };
        let input = |source: &Source| Source { is_untyped: !query.is_typed, ..source.clone() };
        let inputs = query.inputs.iter().map(input).collect();
        let plan = plan::plan(&select.ok_or_else(damaged)?, inputs, mode, query.format)?;
        Ok(Plan { clock_runs: query.clock_runs, ..plan })
    }

    /// Returns the revision of the query to which some progress belongs.
    pub fn at(&self, progress: &Progress) -> Result<(&Definition, &Query)> {
        let found = self.query.as_ref().and_then(|query| {
            query
                .replaced(progress)
                .or((query.revision == progress.revision).then_some((self, query)))
        });
        let message = "its state belongs to an unknown definition: DROP it and create it again";
        found.ok_or_else(|| Error::new(ErrorKind::Conflict, message))
    }

    /// Its name in a message to a user who may not be allowed to see it.
    pub fn name_for(&self, access: &Access) -> &str {
        if self.is_visible_to(access) { &self.source.name } else { "another query" }
    }

    /// The topic in which the query sets records aside.
    pub fn aside(&self, query: &Query) -> String {
        query.late_into.clone().unwrap_or_else(|| format!("{}.rejected", self.source.name))
    }

    /// Returns the first permission that the query needs and `access` lacks.
    pub fn missing_permission(&self, query: &Query, access: &Access) -> Option<String> {
        let reads = query.inputs.iter().map(|input| (Operation::Read, "read", &input.topic));
        let outputs = [&self.source.topic].into_iter().chain(&query.late_into);
        let mut needed = reads.chain(outputs.map(|topic| (Operation::Write, "write to", topic)));
        let (_, verb, topic) =
            needed.find(|(operation, _, topic)| !access.may(*operation, topic))?;
        Some(format!("{verb} the topic {topic}"))
    }

    pub fn is_visible_to(&self, access: &Access) -> bool {
        access.may(Operation::Read, &self.source.topic) || self.is_managed_by(access)
    }

    pub fn is_managed_by(&self, access: &Access) -> bool {
        access.is_administrator() || access.owns(&self.owner, &self.source.topic)
    }
}

impl Progress {
    pub fn least_version(&self) -> u32 {
        let mut positions = self.inputs.iter().flat_map(|input| &input.partitions);
        if self.revision > 0 || positions.any(Position::is_reloading) {
            REVISED_VERSION
        } else {
            VERSION
        }
    }

    /// Progress without a clock does not say which records were left out, so any may have been.
    fn upgraded(mut self) -> Progress {
        if self.clock.is_none() && self.counters.late + self.counters.unreadable > 0 {
            let positions = self.inputs.iter_mut().flat_map(|input| &mut input.partitions);
            positions.for_each(|position| position.first = position.offset);
        }
        self
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        let alarms = self.alarms.iter().flat_map(|it| it.raised.iter().chain(&it.cleared));
        let alarms = alarms.map(|it| 3 * STRING_OVERHEAD + it.sensor.len() + it.value.len());
        size_of::<Progress>() + positions_bytes(&self.inputs) + alarms.sum::<usize>()
    }
}

impl Query {
    pub fn progress_key(&self) -> String {
        format!("{:016x}", self.id)
    }

    pub fn alarms_key(&self) -> String {
        self.progress_key() + ".alarms"
    }

    pub fn stored_alarms<'p>(&self, all: &'p Entries<Progress>) -> Option<&'p Alarms> {
        all.get(&self.alarms_key())?.as_ref()?.alarms.as_ref()
    }

    /// Returns the earlier definition to which some progress belongs, if it does to one.
    pub fn replaced(&self, progress: &Progress) -> Option<(&Definition, &Query)> {
        let mut earlier = self.earlier.iter().filter_map(|it| Some((it, it.query.as_ref()?)));
        earlier.find(|(_, query)| query.revision == progress.revision)
    }

    /// Keeps only the definition of its last commit, and the one that it may be switching to.
    pub fn forget_earlier(&mut self, all: &Entries<Progress>) {
        let committed = self.stored_progress(all).map(|progress| progress.revision);
        let is_needed =
            |it: &Query| Some(it.revision) == committed || it.revision + 1 == self.revision;
        self.earlier.retain(|it| it.query.as_ref().is_some_and(is_needed));
    }

    pub fn stored_progress<'p>(&self, all: &'p Entries<Progress>) -> Option<&'p Progress> {
        all.get(&self.progress_key())?.as_deref()
    }

    /// Returns its last committed progress, or its start. `None` if that cannot be read.
    pub fn progress(&self, all: &Entries<Progress>) -> Option<Progress> {
        match all.get(&self.progress_key()) {
            Some(saved) => saved.as_deref().cloned().map(Progress::upgraded),
            None => Some(Progress {
                version: VERSION,
                revision: self.revision,
                inputs: self.start.inputs.clone(),
                is_in_history: true,
                ..Progress::default()
            }),
        }
    }
}

/// Iterates over the definitions that are queries.
pub fn queries(
    definitions: &Entries<Definition>,
) -> impl Iterator<Item = (&Arc<Definition>, &Query)> {
    definitions.values().flatten().filter_map(|it| Some((it, it.query.as_ref()?)))
}

fn positions_bytes(inputs: &[InputPositions]) -> usize {
    let positions = inputs.iter().flat_map(|input| &input.partitions);
    positions
        .map(|it| size_of::<Position>() + size_of_val(&it.open[..]) + size_of_val(&it.left_out[..]))
        .sum()
}
