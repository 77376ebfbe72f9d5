//! Carries a query's positions over to the definition that replaces it.
//!
//! `CREATE OR REPLACE` only stores the new definition beside the old one. The query converts its
//! own state, and commits that together with the new revision in its progress. A crash or a
//! failover before that commit leaves the old revision, so the conversion happens exactly once.

use crate::catalog::{InputPositions, Position, Progress, Query};
use crate::coverage::is_summary;
use crate::plan::{Change, Mapping, Mode, Plan};
use weir_client::Client;

/// The changes to a query's progress that belong to its converted state.
pub struct Handover {
    revision: u32,
    inputs: Mapping,
    start: Vec<InputPositions>,
    reloads: Vec<usize>,
    has_first_table: bool,
    /// Whether the old results summarise the records that have been read.
    was_summary: bool,
}

impl Handover {
    pub fn new(change: &Change<'_>, query: &Query) -> Handover {
        Handover {
            revision: query.revision,
            inputs: change.inputs.clone(),
            start: query.start.inputs.clone(),
            reloads: (0..change.inputs.len()).filter(|input| change.reloads(*input)).collect(),
            has_first_table: change.new.joins_tables(),
            was_summary: is_summary(change.old),
        }
    }

    pub fn apply(&self, progress: &mut Progress) {
        let inputs = self.inputs.iter().zip(&self.start).map(|(before, start)| {
            before.and_then(|it| progress.inputs.get(it)).cloned().unwrap_or_else(|| {
                let mut start = start.clone();
                start.partitions.iter_mut().for_each(|it| it.reload_end = Some(it.history_end));
                start
            })
        });
        progress.inputs = inputs.collect();
        for (index, input) in progress.inputs.iter_mut().enumerate() {
            for at in &mut input.partitions {
                if index == 0 && !self.has_first_table && at.is_reloading() {
                    (at.offset, at.epoch) = (at.reload_end.unwrap_or(at.offset), None);
                }
                if !self.was_summary {
                    at.first = at.offset;
                }
            }
        }
        (progress.revision, progress.has_first_table) = (self.revision, self.has_first_table);
        progress.reloads.clone_from(&self.reloads);
    }
}

/// Moves back to the start of each table whose stored rows are incomplete.
pub async fn rewind(
    client: &Client,
    (plan, query): (&Plan, &Query),
    progress: &mut Progress,
) -> weir_client::Result<()> {
    if plan.joins_tables() && !std::mem::replace(&mut progress.has_first_table, true) {
        progress.reloads.push(0);
    }
    for (index, (input, positions)) in plan.inputs.iter().zip(&mut progress.inputs).enumerate() {
        let (topic, id) = (&input.source.topic, positions.topic_id);
        if !progress.reloads.contains(&index) || client.topic_id(topic).await? != id {
            continue;
        }
        // A table would get the rows that SINCE has left out.
        let start = query.start.inputs.get(index);
        let start = start.filter(|it| it.topic_id == id && plan.mode == Mode::Table);
        for (partition, at) in positions.partitions.iter_mut().enumerate() {
            let least = start.and_then(|it| it.partitions.get(partition)).map_or(0, |it| it.offset);
            let offset = client.log_start(topic, partition as i32).await?.max(least);
            if offset < at.offset {
                let reload_end = at.reload_end.max(Some(at.offset));
                let history_end = at.history_end.max(at.offset);
                *at = Position { offset, epoch: None, reload_end, history_end, ..at.clone() };
            }
        }
    }
    progress.reloads.clear();
    Ok(())
}
