//! Starts a query from its last commit, with the definition to which its state belongs.

use std::rc::Rc;
use std::time::Duration;

use super::listing::Listing;
use super::{Entry, Halt, Running};
use crate::catalog::Progress;
use crate::meter::Overrun;
use crate::plan::Plan;
use crate::run::handover::rewind;
use crate::run::task::{self, Task};
use crate::run::writer::Writer;
use crate::shared::Shared;
use crate::status::QueryState;
use weir_client::Client;
use weir_net::budget::Pool;

/// The delay before a query that failed to start or to write is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Entry {
    /// Starts the query if nothing holds it back, and returns whether it did. Its state is empty.
    pub async fn start(&mut self, client: &Client, shared: &Shared) -> bool {
        let definition = self.definition.clone();
        let Some(query) = &definition.query else { return false };
        let (budget, limit) = (client.budget(), shared.state_bytes_max());
        let is_free = |(pool, bytes)| budget.try_reserve(pool, bytes).is_ok();
        let is_over = |halt: &Halt| match halt.state {
            QueryState::Waiting => {
                halt.at.elapsed() >= RETRY_PAUSE && halt.needs.is_none_or(is_free)
            }
            QueryState::Failed => halt.attempt != query.attempt,
            _ => false,
        };
        if self.running.is_some() || !self.halt.as_ref().is_none_or(is_over) {
            return false;
        }
        let planned =
            definition.at(&self.committed).and_then(|(it, basis)| Ok((it.plan(basis)?, basis)));
        let (plan, basis) = match planned {
            Ok((plan, basis)) => {
                (Rc::new(Plan { expects_merges: !shared.is_standalone(), ..plan }), basis)
            }
            Err(error) => {
                self.stop(QueryState::Failed, Some(error.message));
                return false;
            }
        };
        let saved = usize::try_from(self.committed.state_bytes).unwrap_or(usize::MAX);
        let meter = match task::meter(&budget, &plan, &self.committed.inputs) {
            _ if saved > limit => Err(Overrun::State),
            Ok(meter) if meter.expect_state(saved) => Ok(meter),
            Ok(meter) => Err(meter.overrun().unwrap_or(Overrun::State)),
            Err(shortage) => Err(Overrun::Memory(Pool::State, shortage)),
        };
        let meter = match meter {
            Ok(meter) => meter,
            Err(overrun) => {
                self.stop_at(overrun, limit, limit);
                return false;
            }
        };
        let access = shared.access(&definition.owner);
        let opened = async {
            rewind(client, (&plan, basis), &mut self.committed).await?;
            let results = (plan.clone(), basis.format);
            Writer::open((client, shared), (&definition, query), results, access.clone()).await
        };
        match opened.await {
            Ok(writer) => {
                let since_ms = query.start.since_ms;
                // The results so far are gone if the topic was deleted.
                let Progress { output_id, inputs, .. } = &mut self.committed;
                if std::mem::replace(output_id, writer.topic_id()) != writer.topic_id() {
                    let positions = inputs.iter_mut().flat_map(|input| &mut input.partitions);
                    positions.for_each(|position| position.first = position.offset);
                }
                let schemas = (shared.registry(), access);
                let mut task = Task::new((plan, meter), &self.committed, since_ms, schemas);
                task.resume(&query.start, &self.committed);
                let stored = shared.progress().last_read();
                self.listing.get_or_insert_with(|| Listing::new((&definition, query), &stored));
                let refusal = self.halt.take().filter(|halt| halt.is_refused);
                self.running = Some(Running::new(task, writer, refusal.and_then(|it| it.error)));
            }
            Err(error) => self.stop(QueryState::Waiting, Some(error.to_string())),
        }
        self.running.is_some()
    }

    /// The committed size is no proof of an empty state, because it leaves out the clocks. Those
    /// remember which windows have been written.
    pub fn may_have_saved_state(&self) -> bool {
        let has_state = self.running.as_ref().is_some_and(|it| it.task.plan().has_state());
        self.committed.state_bytes > 0 || has_state && self.committed.clock.is_some()
    }

    /// Applies a record of the state's partition.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) {
        let saved = value
            .and_then(<[u8]>::split_first_chunk)
            .map(|(due, it)| (i64::from_be_bytes(*due), it));
        self.running.iter_mut().for_each(|running| running.task.load(key, saved));
    }

    /// Stops the query if its state could not be loaded in full.
    pub fn check_loaded(&mut self, state_bytes_max: usize) {
        self.running.iter_mut().for_each(|running| running.task.finish_loading());
        if let Some(overrun) = self.running.as_ref().and_then(|running| running.task.overrun()) {
            self.stop_at(overrun, state_bytes_max, state_bytes_max);
        }
    }
}
