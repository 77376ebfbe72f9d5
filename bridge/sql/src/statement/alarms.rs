//! Reads the raised alarms of a query from its stored state, for the statements that need all.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::Context;
use crate::catalog::{self, Progress, Query, STATE};
use crate::engine::{Details, UNLISTED};
use crate::error::Result;
use crate::store::{self, Reach};
use weir_client::OwnedRecord;
use weir_net::budget::Pool;

/// The hash and the timestamp of an alarm take at most this part of the memory of its entry.
const HASH_SHARE: usize = 4;

/// The most raised alarms whose stored results a new query passes on as current.
const CURRENT_MAX: usize = 1_000;

impl Context {
    /// Counts the alarms that a query had raised at its last commit.
    pub(super) async fn count_alarms(&self, query: &Query, progress: &Progress) -> Result<usize> {
        Ok(self.raised_alarms(query, progress).await?.len())
    }

    /// If a topic has the results of alarms, directly or through further queries, returns the
    /// timestamps of those that are not over. Queries pass timestamps on, but not always keys.
    pub(super) async fn current_results(&self, topic: &str) -> Result<Option<Vec<i64>>> {
        let (mut topics, mut next, mut current) = (vec![topic], 0, None::<Vec<i64>>);
        while let Some(&topic) = topics.get(next) {
            next += 1;
            let writers = catalog::queries(&self.definitions);
            for (writer, query) in writers.filter(|(it, _)| it.source.topic == topic) {
                if writer.may_have_alarm() && writer.plan(query).is_ok_and(|it| it.alarm.is_some())
                {
                    let all = self.shared.progress().read(&self.client, Reach::Complete).await?;
                    let progress = query.progress(&all).unwrap_or_default();
                    let raised = self.raised_alarms(query, &progress).await?;
                    current.get_or_insert_default().extend(raised.into_values());
                } else if !topics.contains(&&*query.inputs[0].topic) {
                    topics.push(&query.inputs[0].topic);
                }
            }
        }
        if let Some(current) = &mut current {
            current.sort_unstable();
            current.dedup();
            current.drain(..current.len().saturating_sub(CURRENT_MAX));
        }
        Ok(current)
    }

    /// Returns the timestamp of the result that has raised each alarm, by a hash of its key.
    async fn raised_alarms(&self, query: &Query, progress: &Progress) -> Result<HashMap<u64, i64>> {
        // DROP must work even while memory is short.
        let mut memory = self.client.budget().empty(Pool::Work);
        memory.force_resize(progress.state_bytes as usize / HASH_SHARE);
        let prefix = [&query.id.to_be_bytes()[..], b"A"].concat();
        let (mut raised, hasher) = (HashMap::new(), RandomState::new());
        let mut note = |record: OwnedRecord| {
            let Some(key) = record.key.filter(|it| it.starts_with(&prefix)) else { return };
            let value = record.value.as_deref().and_then(|it| it.get(size_of::<i64>()..));
            match value.filter(|it| *it != UNLISTED).map(Details::read) {
                Some(it) => raised.insert(hasher.hash_one(key), it.map_or(0, |it| it.timestamp)),
                None => raised.remove(&hasher.hash_one(key)),
            };
        };
        if progress.state_bytes > 0 {
            store::read(&self.client, (STATE, 0), Reach::Visible, &mut note).await?;
        }
        Ok(raised)
    }
}
