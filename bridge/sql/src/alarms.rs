//! The list of raised alarms: the keys for which the `WHEN` clause of a query holds.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weir_protocol::small::OrderBy;

use crate::catalog::{self, Definition, Entries, Progress};
use crate::status::QueryState;

/// The most raised and cleared alarms that are listed of one query, and how many such lists fit
/// into that of the site.
pub const RAISED_MAX: usize = 100;
pub const CLEARED_MAX: usize = 50;
const LISTS_MAX: usize = 3;

pub const CLEARED_FOR_MS: i64 = 600_000;

/// The longest sensor and value of a listed alarm.
pub const TEXT_BYTES_MAX: usize = 200;

/// The alarm of one query for one sensor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    pub query: String,
    /// The query's result topic.
    pub output: String,
    /// The result's key, as text.
    pub sensor: String,
    /// The result's columns, as short JSON text.
    pub value: String,
    pub is_silence: bool,
    /// The time at which it was raised.
    pub since_ms: i64,
    pub cleared_ms: Option<i64>,
}

/// The alarms of a site, as one gateway sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarms {
    /// The newest raised alarms, newest first.
    pub raised: Vec<Alarm>,
    /// The number of raised alarms, including those that `raised` has no room for.
    pub raised_count: u64,
    /// Alarms that ended in the last minutes, so that a poller misses no short alarm.
    pub cleared: Vec<Alarm>,
    /// False while this gateway cannot tell yet.
    pub is_known: bool,
}

/// Joins the lists of all queries: its `own` for one that runs here, and else the stored one.
pub fn merge(
    definitions: &Entries<Definition>,
    progress: &Entries<Progress>,
    own: &[(u64, Arc<Alarms>)],
    now_ms: i64,
) -> Alarms {
    let mut all = Alarms { is_known: true, ..Alarms::default() };
    for (definition, query) in catalog::queries(definitions) {
        let own = own.iter().find(|(id, list)| *id == query.id && list.is_known);
        let Some(list) = own.map(|(_, list)| &**list).or(query.stored_alarms(progress)) else {
            // It has last run on an earlier release.
            let has_state = |it: &Progress| {
                it.state_bytes > 0 && matches!(it.state, QueryState::Running | QueryState::Waiting)
            };
            all.is_known &= !(query.stored_progress(progress).is_some_and(has_state)
                && definition.may_have_alarm());
            continue;
        };
        let named = |alarm: &Alarm| Alarm {
            query: definition.source.name.clone(),
            output: definition.source.topic.clone(),
            ..alarm.clone()
        };
        let is_recent = |it: &&Alarm| it.cleared_ms.is_some_and(|at| now_ms - at < CLEARED_FOR_MS);
        all.raised_count += list.raised_count;
        all.raised.extend(list.raised.iter().map(named));
        all.cleared.extend(list.cleared.iter().filter(is_recent).map(named));
        all.raised.order_by(|a, b| b.since_ms.cmp(&a.since_ms));
        all.cleared.order_by(|a, b| b.cleared_ms.cmp(&a.cleared_ms));
        all.raised.truncate(LISTS_MAX * RAISED_MAX);
        all.cleared.truncate(LISTS_MAX * CLEARED_MAX);
    }
    all
}
