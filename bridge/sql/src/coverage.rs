//! Tells a mirror which records a windowed table has summarised, so that it can thin a backlog.

use super::catalog::{DEFINITIONS, Definition, PROGRESS, Position, Progress};
use super::plan::Plan;
use super::sql::ast::Shape;
use super::status::QueryState;
use super::store::{Followed, Reach};
use weir_client::{Client, Coverage, CoverageLookup, PendingCoverage};
use weir_net::budget::Budget;

/// Follows the catalog, so that each request reads only what is new.
pub struct Coverages {
    definitions: Followed<Definition>,
    progress: Followed<Progress>,
}

impl Default for Coverages {
    fn default() -> Coverages {
        // Mirrors have their own share of the memory.
        let budget = Budget::unlimited();
        Coverages {
            definitions: Followed::new(DEFINITIONS, &budget, Definition::bytes),
            progress: Followed::new(PROGRESS, &budget, Progress::bytes),
        }
    }
}

impl CoverageLookup for Coverages {
    fn get<'a>(&'a self, client: &'a Client, name: &'a str) -> PendingCoverage<'a> {
        Box::pin(self.read(client, name))
    }
}

impl Coverages {
    async fn read(
        &self,
        client: &Client,
        name: &str,
    ) -> weir_client::Result<Result<Coverage, String>> {
        let definitions = self.definitions.read(client, Reach::Visible).await?;
        let definition = definitions.get(name).and_then(Option::as_deref);
        let Some((definition, query)) = definition.and_then(|it| Some((it, it.query.as_ref()?)))
        else {
            return Ok(Err(format!("there is no query named {name}")));
        };
        let progress = query.progress(&self.progress.read(client, Reach::Visible).await?);
        // The positions say nothing about a new definition until the query has switched to it.
        let replaced = progress.as_ref().and_then(|progress| query.replaced(progress));
        let (definition, basis) = replaced.unwrap_or((definition, query));
        let Progress { state, inputs, output_id, .. } = progress.unwrap_or_default();
        let state = if query.is_paused { QueryState::Paused } else { state };
        if matches!(state, QueryState::Paused | QueryState::Denied | QueryState::Failed) {
            return Ok(Err(format!("the query {name} has the state {state}")));
        }
        let has_results = client.topic(&definition.source.topic).await?.id == output_id;
        let positions = inputs.into_iter().next();
        let plan = definition.plan(basis).ok().filter(is_summary);
        let (Some(plan), Some(positions)) = (plan, positions) else {
            return Ok(Err(format!(
                "{name} is not a table of final results over the tumbling or hopping windows of \
                 one stream, or it leaves some out with HAVING, WHEN or ON CHANGE"
            )));
        };
        let covered = |at: &Position| {
            // SINCE may have skipped any record that was there at the start.
            let skipped_to = if query.start.since_ms.is_some() { at.history_end } else { at.first };
            let mut from = at.first.max(skipped_to);
            // Every window before this offset has closed.
            let closed = at.open.first().map_or(at.offset, |(_, offset)| *offset);
            let mut ranges = Vec::new();
            for &(start, end) in at.left_out.iter().chain(&[(closed, closed)]) {
                ranges.push(from..start.min(closed));
                from = from.max(end);
            }
            ranges.retain(|range| has_results && !range.is_empty());
            ranges
        };
        Ok(Ok(Coverage {
            input: plan.inputs[0].source.topic.clone(),
            input_id: positions.topic_id,
            output: definition.source.topic.clone(),
            covered: positions.partitions.iter().map(covered).collect(),
        }))
    }
}

/// Whether a plan's results can stand in for their records.
pub fn is_summary(plan: &Plan) -> bool {
    let is_final =
        plan.grouping.as_ref().is_some_and(|it| !it.emits_changes && it.having.is_none());
    let has_all = plan.pairing.is_none() && plan.alarm.is_none() && plan.dead_band.is_none();
    is_final && has_all && plan.window().is_some_and(|it| matches!(it.shape, Shape::Hopping { .. }))
}
