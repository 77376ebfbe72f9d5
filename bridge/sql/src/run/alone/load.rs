//! Reads the site's queries from this gateway's replica of `__queries`, and chooses those to run.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use weir_protocol::local;

use super::stage::Stage;
use crate::catalog::{self, DEFINITIONS, Definition, Entries, PROGRESS, Progress, STATE, TOPIC};
use crate::plan::Plan;
use crate::shared::Shared;
use crate::source::Format;
use crate::status::QueryState;
use crate::store;
use weir_client::{FetchFrom, OpenCut, OwnedRecord, Replica, Result, fetch_own};

/// A query that may run.
pub struct Planned {
    pub definition: Arc<Definition>,
    pub plan: Plan,
    pub format: Format,
    pub progress: Progress,
    /// Whether it is an alarm, or reads the results of one.
    pub is_acting: bool,
}

pub struct Loaded {
    pub definitions: Entries<Definition>,
    pub progress: Entries<Progress>,
    /// The alarms and the queries around them. Each comes after those that it reads.
    pub stages: Vec<Stage>,
    /// Whether any is missing for lack of memory.
    pub lacks_memory: bool,
}

/// A gateway without a replica has those that it has last read from the site.
pub async fn definitions(shared: &Shared) -> Entries<Definition> {
    let stored = entries(shared, DEFINITIONS).await.ok().filter(|all| !all.is_empty());
    stored.unwrap_or_else(|| shared.definitions().last_read())
}

pub async fn progress(shared: &Shared) -> Result<Entries<Progress>> {
    entries(shared, PROGRESS).await
}

/// Starts the queries from their last commit.
pub async fn all(shared: &Shared, cut: OpenCut) -> Result<Loaded> {
    let stored = entries(shared, DEFINITIONS).await?;
    let has_replica = !stored.is_empty();
    let (definitions, known) = match has_replica {
        true => (stored, progress(shared).await?),
        false => (shared.definitions().last_read(), shared.progress().last_read()),
    };
    let served = if cut.is_resumed { served_ms(shared).await? } else { None };
    let planned = catalog::queries(&definitions).filter_map(|(definition, query)| {
        let mut progress = query.progress(&known).filter(|it| it.state != QueryState::Failed)?;
        let access = shared.access(&definition.owner);
        if query.is_paused || definition.missing_permission(query, &access).is_some() {
            return None;
        }
        let (revision, basis) = definition.at(&progress).ok()?;
        let plan = revision.plan(basis).ok()?;
        // Without its state, a query needs its tables from their start.
        let tables = progress.inputs.iter_mut().zip(&plan.inputs).filter(|it| it.1.is_lookup);
        for (input, _) in tables.filter(|_| !has_replica) {
            input.partitions.iter_mut().for_each(|position| position.offset = 0);
        }
        served.iter().for_each(|served| note_served(&mut progress, served));
        let (definition, is_acting) = (definition.clone(), plan.alarm.is_some());
        Some(Planned { definition, plan, format: basis.format, progress, is_acting })
    });
    let (mut stages, mut lacks_memory) = (Vec::new(), false);
    for planned in around_alarms(planned.collect()) {
        let name = planned.definition.source.name.clone();
        match Stage::new(shared, planned) {
            Ok(stage) => stages.push(stage),
            Err(overrun) => lacks_memory |= super::stage::give_up(&name, overrun),
        }
    }
    if !stages.is_empty() && !has_replica {
        weir_net::incident!(
            alarms,
            log::warn!(
                "this gateway has no replica of {TOPIC}, so its alarms begin the cut as if \
                 none were raised"
            )
        );
    }
    if !stages.is_empty() {
        let mut load = |record: OwnedRecord| {
            if let Some((id, key)) = record.key.as_deref().and_then(<[u8]>::split_first_chunk)
                && let Some(stage) = stages.iter_mut().find(|it| it.id().to_be_bytes() == *id)
            {
                stage.load(key, record.value.as_deref());
            }
        };
        let state = Replica::open(shared.node(), FetchFrom::new(TOPIC, STATE, 0)).await?;
        state.read(&mut load).await?;
    }
    Ok(Loaded { definitions, progress: known, stages, lacks_memory })
}

/// The times of the first and the last entry that the cut has from before this start.
async fn served_ms(shared: &Shared) -> Result<Option<Range<i64>>> {
    let log = (local::TOPIC, local::LOG);
    let fetch = |offset| fetch_own(&**shared.node(), log, offset, Duration::ZERO, 1);
    let first = fetch(0).await?;
    let last = fetch(first.high_watermark - 1).await?.headers().last();
    Ok(first.headers().next().zip(last).map(|(a, b)| a.base_timestamp..b.max_timestamp))
}

/// Keeps the time in which the gateway has served alone from counting as an outage, so that a
/// silence that it has reported is found again, and is cleared when the sensor returns.
fn note_served(progress: &mut Progress, served: &Range<i64>) {
    let Some(clock) = progress.clock.as_mut().filter(|it| it.wall < served.end) else { return };
    progress.outages.note_off(clock.now..clock.now + (served.start - clock.wall).max(0));
    (clock.now, clock.wall) = (clock.now + served.end - clock.wall, served.end);
}

async fn entries<T: DeserializeOwned>(shared: &Shared, partition: i32) -> Result<Entries<T>> {
    let mut entries = Entries::default();
    let replica = Replica::open(shared.node(), FetchFrom::new(TOPIC, partition, 0)).await?;
    replica.read(&mut |record| store::apply(&mut entries, record)).await?;
    Ok(entries)
}

/// Keeps the alarms, the queries that follow from them, and all that those read, in the order in
/// which records pass through them.
fn around_alarms(mut waiting: Vec<Planned>) -> Vec<Planned> {
    let reads = |reader: &Planned, writer: &Planned| {
        reader.plan.inputs.iter().any(|input| input.source.topic == writer.definition.source.topic)
    };
    let mut ordered: Vec<Planned> = Vec::new();
    while !waiting.is_empty() {
        let is_ready = |it: &Planned| waiting.iter().all(|other| !reads(it, other));
        let mut next = waiting.remove(waiting.iter().position(is_ready).unwrap_or(0));
        next.is_acting |= ordered.iter().any(|it| it.is_acting && reads(&next, it));
        ordered.push(next);
    }
    let mut needed: Vec<Planned> = Vec::new();
    for planned in ordered.into_iter().rev() {
        if planned.is_acting || needed.iter().any(|it| reads(it, &planned)) {
            needed.push(planned);
        }
    }
    needed.reverse();
    needed
}
