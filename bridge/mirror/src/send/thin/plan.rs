//! Decides which offsets a route skips: those beyond its limits that the table covers.

use std::ops::Range;
use std::time::{Duration, Instant};

use weir_client::{Coverage, CoverageLookup, Error, Topic};
use weir_net::runtime::{self, wall_ms};

use crate::context::RouteContext;
use crate::progress::Key;
use crate::send::pipeline::Pipeline;
use crate::settings::Thin;
use crate::status::backlog::sizes;
use crate::store::Floor;

/// Maximum time for which the lookup of a table delays the route, whatever state queries are in.
const COVERAGE_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Plan {
    pub skips: Vec<Skip>,
    /// The table's topic at the target.
    pub target_table: String,
    /// The offsets up to which the target must have the table's partitions.
    pub row_ends: Vec<(Key, i64)>,
    /// Number of those offsets that the target lacks. It last fell at `moved_at`.
    pub rows_left: i64,
    pub moved_at: Instant,
}

pub(super) struct Skip {
    pub key: Key,
    pub offsets: Range<i64>,
}

/// A partition of the table's input.
struct Waiting {
    key: Key,
    position: i64,
    log: Range<i64>,
    /// The size of the partition on the gateway.
    bytes: i64,
    /// The first record that is not older than the limit.
    recent: i64,
}

/// Why a plan failed, as a clause for the operator.
pub(super) struct Problem(pub String);

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        Problem(error.to_string())
    }
}

/// Checks that the table can be used, and plans the skips if `is_behind`.
pub(super) async fn plan(
    pipeline: &Pipeline<'_>,
    coverages: &dyn CoverageLookup,
    is_behind: bool,
) -> Result<Option<Plan>, Problem> {
    let Some(thin) = &pipeline.route.settings().thin else { return Ok(None) };
    let source = pipeline.route.local();
    let Some(found) = runtime::within(COVERAGE_WITHIN, coverages.get(source, &thin.table)).await
    else {
        return Err(Problem(format!("its progress could not be read within {COVERAGE_WITHIN:?}")));
    };
    let coverage = found?.map_err(Problem)?;
    check_topics(pipeline, thin, &coverage).map_err(Problem)?;
    let (table, input) = (source.topic(&thin.table).await?, source.topic(&coverage.input).await?);
    let floor = floor(pipeline.route, &table, &input).await?;
    if !is_behind {
        return Ok(None);
    }
    let waiting = waiting(pipeline, thin, &input).await?;
    let (mut skips, mut is_over_limit) = (Vec::new(), false);
    for (waiting, cut) in waiting.iter().zip(cuts(&waiting, thin.after_bytes)) {
        let index = waiting.key.1 as usize;
        let from = waiting.position.max(floor.get(index).copied().unwrap_or(0));
        is_over_limit |= cut > waiting.position;
        for covered in coverage.covered.get(index).into_iter().flatten() {
            let offsets = from.max(covered.start)..cut.min(covered.end);
            skips.extend((!offsets.is_empty()).then(|| Skip { key: waiting.key.clone(), offsets }));
        }
    }
    if skips.is_empty() && is_over_limit {
        let is_floor = |it: &Waiting| floor.get(it.key.1 as usize) > Some(&it.position);
        return Err(Problem(match waiting.iter().any(is_floor) {
            true => "some rows for the backlog were deleted or rejected".into(),
            false => "it has no rows for the backlog yet (see SHOW QUERIES)".into(),
        }));
    } else if skips.is_empty() {
        return Ok(None);
    }
    // The log end, not the last stable offset: the query's transaction may be visible in its
    // coverage before it is in the table.
    let mut row_ends = Vec::new();
    for partition in &table.partitions {
        let end = source.log_end(&table.name, partition.index).await?;
        row_ends.push(((table.name.as_str().into(), partition.index), end));
    }
    let target_table = pipeline.route.target_name(&table.name);
    let (rows_left, moved_at) = (i64::MAX, runtime::now());
    Ok(Some(Plan { skips, target_table, row_ends, rows_left, moved_at }))
}

/// Checks that the session mirrors both the table and its input.
fn check_topics(pipeline: &Pipeline<'_>, thin: &Thin, coverage: &Coverage) -> Result<(), String> {
    let Coverage { input, output, .. } = coverage;
    if *output != thin.table {
        return Err(format!("its topic is {output}: create it without KAFKA_TOPIC"));
    }
    if !pipeline.route.filter().matches(input) {
        return Err(format!("it reads {input}, which is not one of the mirror's topics"));
    }
    let find = |topic: &String| {
        let found = pipeline.reader.partitions.iter().find(|read| *read.key.0 == **topic);
        let failure = pipeline.failed_topics.get(topic).cloned();
        found.ok_or_else(|| failure.unwrap_or(format!("{topic} is not being mirrored yet")))
    };
    if find(output)?.compacted {
        return Err("its topic is compacted, so newer rows replace older ones".into());
    }
    match find(input)?.topic_id == coverage.input_id {
        true => Ok(()),
        false => Err(format!("it has not read the current topic {input} yet")),
    }
}

/// Brings the floor up to date, and returns its offsets.
async fn floor(route: &RouteContext, table: &Topic, input: &Topic) -> Result<Vec<i64>, Error> {
    let source = route.local();
    let mut floor = route.store().route().floor;
    if floor.table != table.name {
        // Rows that were deleted before now may not have reached the target.
        floor = Floor { table: table.name.clone(), ..Floor::default() };
        for partition in &table.partitions {
            let first = route.store().partition_progress(table, partition.index).first;
            floor.is_outdated |=
                first > 0 || source.log_start(&table.name, partition.index).await? > 0;
        }
    }
    if std::mem::take(&mut floor.is_outdated) {
        floor.input_id = input.id;
        for partition in &input.partitions {
            floor.offsets.push(source.log_end(&input.name, partition.index).await?);
        }
    }
    let offsets = if floor.input_id == input.id { floor.offsets.clone() } else { Vec::new() };
    save_floor(route, floor).await;
    Ok(offsets)
}

async fn waiting(
    pipeline: &Pipeline<'_>,
    thin: &Thin,
    input: &Topic,
) -> Result<Vec<Waiting>, Error> {
    let source = pipeline.route.local();
    let sizes = sizes(source, std::slice::from_ref(input)).await;
    let mut waiting = Vec::new();
    for read in pipeline.reader.partitions.iter().filter(|read| *read.key.0 == *input.name) {
        let log = source.log_range(&input.name, read.key.1).await?;
        let mut recent = 0;
        if let Some(age) = thin.older_than {
            let time = (wall_ms() - age.as_millis() as i64).max(0);
            let found = source.offset_at(&input.name, read.key.1, time).await?;
            recent = if found < 0 { log.end } else { found };
        }
        let bytes = sizes.get(&(input.name.clone(), read.key.1)).copied().unwrap_or(0);
        let (key, position) = (read.key.clone(), pipeline.writer.position(&read.key));
        waiting.push(Waiting { key, position, log, bytes, recent });
    }
    Ok(waiting)
}

pub(super) async fn save_floor(route: &RouteContext, floor: Floor) {
    let mut record = route.store().route();
    if record.floor != floor {
        record.floor = floor;
        route.store().set_route(record);
        route.save().await;
    }
}

/// For each partition, the offset before which records exceed a limit or are already deleted. All
/// partitions keep the same share of their backlog.
fn cuts(waiting: &[Waiting], bytes_max: Option<u64>) -> Vec<i64> {
    let count = |it: &Waiting| (it.log.end - it.position.max(it.log.start)).max(0) as f64;
    let bytes =
        |it: &Waiting| count(it) * it.bytes as f64 / (it.log.end - it.log.start).max(1) as f64;
    let total: f64 = waiting.iter().map(bytes).sum();
    let kept = bytes_max.map_or(1.0, |max| (max as f64 / total.max(1.0)).min(1.0));
    let cut = |it: &Waiting| (it.log.end - (count(it) * kept).ceil() as i64).max(it.recent);
    waiting.iter().map(cut).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A partition whose records have 100 bytes each.
    fn waiting(position: i64, log: Range<i64>, recent: i64) -> Waiting {
        let bytes = (log.end - log.start) * 100;
        Waiting { key: ("t".into(), 0), position, log, bytes, recent }
    }

    #[test]
    fn the_newest_records_within_both_limits_are_kept() {
        let two = [waiting(100, 0..400, 0), waiting(0, 0..100, 0)];
        assert_eq!(cuts(&two, Some(40_000)), [100, 0]);
        assert_eq!(cuts(&two, Some(10_000)), [325, 75]);
        let old = [waiting(100, 0..400, 390), waiting(0, 0..100, 10)];
        assert_eq!(cuts(&old, Some(10_000)), [390, 75]);
        assert_eq!(cuts(&old, None), [390, 10]);
    }

    #[test]
    fn deleted_records_are_cut_however_small_the_rest_is() {
        assert_eq!(cuts(&[waiting(5, 90..100, 0), waiting(0, 0..0, 0)], Some(1 << 20)), [90, 0]);
    }
}
