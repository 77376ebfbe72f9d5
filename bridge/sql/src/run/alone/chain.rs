//! Passes records through the queries that run alone, and their results on to the next ones.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::yield_now;
use weir_protocol::batch::{Builder, Record};

use super::load::{self, Loaded};
use super::stage::{Stage, add_record, give_up};
use crate::alarms::{self, Alarms};
use crate::catalog::{Definition, Entries, Progress};
use crate::plan::Input;
use crate::run::clock::{Feed, LONG_AGO};
use crate::run::task::Turn;
use crate::shared::Shared;
use weir_client::{FetchFrom, LocalNode, LocalResult, OpenCut, Result, gateway_slot};
use weir_net::runtime::{sleep, wall_ms};

const STARVED_PAUSE: Duration = Duration::from_millis(100);

pub struct Chain {
    node: Arc<dyn LocalNode>,
    state_bytes_max: usize,
    /// Each comes after those that it reads.
    stages: Vec<Stage>,
    /// The partitions that they read, each with the offset at which they began. The site may
    /// replace later records of a replica, since those need not have been committed.
    sources: Vec<FetchFrom>,
    lacks_memory: bool,
    has_lost_query: bool,
    definitions: Entries<Definition>,
    progress: Entries<Progress>,
}

impl Chain {
    pub async fn load(shared: &Shared, cut: OpenCut) -> Result<Chain> {
        let Loaded { definitions, progress, stages, lacks_memory } = load::all(shared, cut).await?;
        let (node, state_bytes_max) = (shared.node().clone(), shared.state_bytes_max());
        let sources = Vec::new();
        Ok(Chain {
            node,
            state_bytes_max,
            stages,
            sources,
            lacks_memory,
            has_lost_query: false,
            definitions,
            progress,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.stages.is_empty() && !self.lacks_memory
    }

    /// The site's alarms, with the changes that this gateway has made.
    pub fn alarms(&self) -> Alarms {
        let own: Vec<_> = self.stages.iter().map(Stage::alarms).collect();
        let mut all = alarms::merge(&self.definitions, &self.progress, &own, wall_ms());
        all.is_known &= !self.has_lost_query && !self.lacks_memory;
        all
    }

    /// Whether a query is missing that may fit later.
    pub fn lacks_memory(&self) -> bool {
        self.lacks_memory
    }

    pub fn stages(&self) -> &[Stage] {
        &self.stages
    }

    /// The partitions that no query writes.
    pub fn sources(&self) -> impl Iterator<Item = &FetchFrom> {
        self.sources.iter().filter(|it| self.writers(&it.topic).next().is_none())
    }

    /// Reads what the site has stored since the last commit.
    pub async fn catch_up(&mut self, send: &mut dyn FnMut(LocalResult)) -> Result<()> {
        for stage in &mut self.stages {
            for new in stage.open_replicas(&self.node).await {
                self.sources.retain(|it| it.topic != new.topic || it.partition != new.partition);
                self.sources.push(new);
            }
        }
        self.work(LONG_AGO, send).await?;
        let gateway = gateway_slot(self.node.node().0);
        self.stages.iter_mut().for_each(|stage| stage.hear_only(gateway));
        Ok(())
    }

    /// Queues a stored record, and returns whether any query reads its topic.
    pub fn push(&mut self, topic: &str, timestamp: i64, record: &Record<'_>) -> bool {
        let add = |batch: &mut Builder| add_record(batch, timestamp, record);
        let mut is_read = false;
        self.stages.iter_mut().for_each(|stage| is_read |= stage.push(topic, false, &add));
        is_read
    }

    /// Processes all queued records, and the timers that are due by the uptime `covered`.
    pub async fn work(&mut self, covered: i64, send: &mut dyn FnMut(LocalResult)) -> Result<()> {
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let mut index = 0;
            while index < self.stages.len() {
                if self.stages[index + 1..].iter().any(Stage::is_full) {
                    (has_more, index) = (true, index + 1);
                    continue;
                }
                let inputs = &self.stages[index].plan().inputs;
                let feeds: Vec<_> = inputs.iter().map(|it| self.feed(it, covered)).collect();
                self.stages[index].fill(&feeds).await?;
                match self.stages[index].work(self.state_bytes_max) {
                    Ok((turn, results)) => {
                        self.pass_on(index, results, send);
                        has_more |= turn != Turn::Idle;
                        index += 1;
                        if turn == Turn::Starved {
                            sleep(STARVED_PAUSE).await;
                        }
                    }
                    Err(overrun) => {
                        let stage = self.stages.remove(index);
                        self.has_lost_query = true;
                        self.lacks_memory |= give_up(&stage.definition().source.name, overrun);
                    }
                }
            }
            yield_now().await;
        }
        Ok(())
    }

    fn feed(&self, input: &Input, covered: i64) -> Feed {
        let feeds = self.writers(&input.source.topic).map(Stage::feed);
        feeds.reduce(Feed::and).unwrap_or(Feed { passed: covered, is_stamped: false })
    }

    fn writers(&self, topic: &str) -> impl Iterator<Item = &Stage> {
        self.stages.iter().filter(move |it| it.definition().source.topic == topic)
    }

    fn pass_on(&mut self, from: usize, all: Vec<LocalResult>, send: &mut dyn FnMut(LocalResult)) {
        for result in all {
            let LocalResult { topic, timestamp, key, value, .. } = &result;
            let add = |it: &mut Builder| it.push(*timestamp, key.as_deref(), value.as_deref(), &[]);
            self.stages[from + 1..].iter_mut().for_each(|it| _ = it.push(topic, true, &add));
            if self.stages[from].is_acting() {
                send(result);
            }
        }
    }
}
