//! One query on a gateway that serves alone: its task, and the records that wait for it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use weir_protocol::batch::{self, Builder, ProducerStamp};
use weir_protocol::types::Offset;

use super::load::Planned;
use crate::access::Access;
use crate::alarms::Alarms;
use crate::catalog::{Definition, Position};
use crate::engine::Emitted;
use crate::format::{Record, encode};
use crate::limits::BURST_BYTES_MAX;
use crate::meter::{Meter, Overrun};
use crate::plan::Plan;
use crate::run::clock::{Feed, LONG_AGO};
use crate::run::outbox::Header;
use crate::run::task::{self, Output, Task, Turn};
use crate::shared::Shared;
use crate::source::Format;
use crate::value::Value;
use weir_client::{FetchFrom, Fetched, LocalNode, LocalResult, Replica, Result, fetch_own};
use weir_net::budget::Pool;

/// The most records of a stream's partition that are read to catch up. The rest of a longer
/// backlog is left to the site, so that it does not delay the alarms of the present.
const BACKLOG_MAX: i64 = 20_000;

/// The size of the results after which a turn ends.
const RESULTS_BYTES: usize = 256 << 10;

/// The memory of a result beside its contents.
const RESULT_OVERHEAD: usize = 160;

/// The longest wait for the schema registry, which may need the site.
const SCHEMA_WITHIN: Duration = Duration::from_secs(2);

pub struct Stage {
    definition: Arc<Definition>,
    is_acting: bool,
    access: Access,
    task: Task,
    results: Results,
    alarms: Arc<Alarms>,
    /// For each cursor, the replica that it reads while it catches up.
    replicas: Vec<Option<Replica>>,
    /// For each input, the batches that wait, and whether each holds results.
    inboxes: Vec<VecDeque<(Builder, bool)>>,
    awaits_schema_since: Option<Instant>,
}

struct Results {
    plan: Rc<Plan>,
    format: Format,
    topic: String,
    pending: Vec<LocalResult>,
    bytes: usize,
}

/// Reports a query that cannot continue, and returns whether it may later.
pub fn give_up(name: &str, overrun: Overrun) -> bool {
    weir_net::incident!(
        alarms,
        log::warn!("query {name} does not run while serving alone: {}", overrun.message())
    );
    overrun.is_temporary()
}

impl Stage {
    pub fn new(shared: &Shared, planned: Planned) -> std::result::Result<Stage, Overrun> {
        let Planned { definition, mut plan, format, mut progress, is_acting } = planned;
        // A device's payload is read in place of its encoded form.
        let formats = plan.inputs.iter_mut().map(|input| &mut input.source.format);
        for format in formats.filter(|it| matches!(it, Format::Avro | Format::Protobuf)) {
            *format = Format::Auto;
        }
        progress.inputs.resize_with(plan.inputs.len(), Default::default);
        for input in progress.inputs.iter_mut().filter(|input| input.partitions.is_empty()) {
            input.partitions.push(Position::default());
        }
        let plan = Rc::new(plan);
        let meter = task::meter(&shared.node().budget(), &plan, &progress.inputs)
            .map_err(|shortage| Overrun::Memory(Pool::State, shortage))?;
        meter.limit_state(shared.state_bytes_max());
        let access = shared.access(&definition.owner);
        let start = definition.query.as_ref().map(|it| it.start.clone()).unwrap_or_default();
        let schemas = (shared.registry(), access.clone());
        let topic = definition.source.topic.clone();
        let mut task = Task::new((plan.clone(), meter), &progress, start.since_ms, schemas);
        task.resume(&start, &progress);
        Ok(Stage {
            task,
            alarms: Arc::default(),
            replicas: Vec::new(),
            inboxes: plan.inputs.iter().map(|_| VecDeque::new()).collect(),
            results: Results { plan, format, topic, pending: Vec::new(), bytes: 0 },
            awaits_schema_since: None,
            definition,
            is_acting,
            access,
        })
    }

    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    pub fn id(&self) -> u64 {
        self.definition.query.as_ref().map_or(0, |query| query.id)
    }

    pub fn plan(&self) -> &Plan {
        &self.results.plan
    }

    /// Whether its results go to the devices.
    pub fn is_acting(&self) -> bool {
        self.is_acting
    }

    pub fn feed(&self) -> Feed {
        self.task.feed()
    }

    /// Applies a record of the state's partition.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) {
        let saved = value.and_then(<[u8]>::split_first_chunk);
        self.task.load(key, saved.map(|(due, it)| (i64::from_be_bytes(*due), it)));
    }

    /// Opens the replicas of its inputs, which its next turns read. Returns each partition with the
    /// offset at which they begin.
    pub async fn open_replicas(&mut self, node: &Arc<dyn LocalNode>) -> Vec<FetchFrom> {
        self.task.finish_loading();
        let mut starts = Vec::new();
        for index in 0..self.task.cursors().len() {
            let cursor = &self.task.cursors()[index];
            let (input, partition) =
                (&self.results.plan.inputs[cursor.input()], cursor.partition());
            let topic = input.source.topic.as_str();
            let found = fetch_own(&**node, (topic, partition), i64::MAX, Duration::ZERO, 1).await;
            let end = found.map_or(0, |fetched| fetched.high_watermark);
            if !input.is_lookup && !self.results.plan.joins_tables() {
                self.task.skip_to(index, end - BACKLOG_MAX);
            }
            let offset = self.task.cursors()[index].position().offset;
            let replica = Replica::open(node, FetchFrom::new(topic, partition, offset)).await;
            self.replicas.push(replica.ok());
            starts.push(FetchFrom::new(topic, partition, offset));
        }
        starts
    }

    pub fn hear_only(&mut self, gateway: u8) {
        self.task.hear_only(gateway);
    }

    /// Its id and its alarms.
    pub fn alarms(&self) -> (u64, Arc<Alarms>) {
        (self.id(), self.alarms.clone())
    }

    /// Queues a record for the inputs that read its topic, and returns whether there is any.
    pub fn push(&mut self, topic: &str, is_result: bool, add: &dyn Fn(&mut Builder)) -> bool {
        let inputs = self.results.plan.inputs.iter().zip(&mut self.inboxes);
        let mut is_read = false;
        for (_, inbox) in inputs.filter(|(input, _)| input.source.topic == topic) {
            if inbox.back().is_none_or(|it| it.1 != is_result || it.0.len() >= RESULTS_BYTES) {
                inbox.push_back((Builder::new(), is_result));
            }
            inbox.back_mut().into_iter().for_each(|(batch, _)| add(batch));
            is_read = true;
        }
        is_read
    }

    /// Whether so much waits that the queries before it should pause.
    pub fn is_full(&self) -> bool {
        self.inboxes.iter().any(|inbox| inbox.len() > 2)
    }

    /// Supplies the partitions that have no record left. `feeds` has the progress of each input.
    pub async fn fill(&mut self, feeds: &[Feed]) -> Result<()> {
        // The chain lets a table's query go first, so the task need not wait for it.
        let inputs = self.plan().inputs.iter().zip(feeds);
        let of_streams: Vec<_> =
            inputs.map(|(it, feed)| (!it.is_lookup).then_some(*feed)).collect();
        self.task.prepare(&of_streams).await;
        let since = self.awaits_schema_since.take().unwrap_or_else(Instant::now);
        if self.task.obstacle().is_some() || since.elapsed() >= SCHEMA_WITHIN {
            let name = &self.definition.source.name;
            log::warn!("query {name} skips records that need the schema registry until the merge");
            self.task.forgo_schemas(self.access.clone());
        }
        self.awaits_schema_since = self.task.awaits_schema().then_some(since);
        self.fill_from_replicas().await?;
        let is_catching_up = !self.replicas.is_empty();
        for index in (0..self.task.cursors().len()).filter(|_| !is_catching_up) {
            let cursor = &self.task.cursors()[index];
            if !cursor.has_record() {
                let (input, offset) = (cursor.input(), cursor.position().offset);
                let batch = (cursor.partition() == 0).then(|| self.inboxes[input].pop_front());
                let has_more = !self.inboxes[input].is_empty();
                let covered = if has_more { LONG_AGO } else { feeds[input].passed };
                self.task.supply(index, response(batch.flatten(), offset), covered);
            }
        }
        Ok(())
    }

    async fn fill_from_replicas(&mut self) -> Result<()> {
        for (index, replica) in self.replicas.iter().enumerate() {
            let cursor = &self.task.cursors()[index];
            if !cursor.has_record() {
                let offset = cursor.position().offset;
                let fetched = match replica {
                    Some(replica) => replica.fetch(offset).await?,
                    None => response(None, offset),
                };
                self.task.supply(index, fetched, LONG_AGO);
            }
        }
        let is_done = self.task.cursors().iter().all(|it| !it.has_record() && it.is_at_end());
        if is_done {
            for index in 0..std::mem::take(&mut self.replicas).len() {
                // The records of the cut are no history, even where the replica lacks that.
                self.task.skip_to(index, self.task.cursors()[index].position().history_end);
            }
        }
        Ok(())
    }

    /// Works for one turn, and returns its results. After an error, the stage must be dropped.
    pub fn work(
        &mut self,
        bytes_max: usize,
    ) -> std::result::Result<(Turn, Vec<LocalResult>), Overrun> {
        let turn = self.task.work(&mut self.results, bytes_max)?;
        let results = std::mem::take(&mut self.results.pending);
        self.results.bytes = 0;
        self.task.settle(&self.results);
        self.task.note_committed();
        if self.task.has_alarm_news() {
            self.task.list_alarms(Arc::make_mut(&mut self.alarms));
        }
        // Nothing is saved, but the state keeps the removed keys until it is.
        self.task.state().save(&mut |_, _| {});
        let has_more = !self.replicas.is_empty()
            || self.inboxes.iter().any(|inbox| !inbox.is_empty())
            || self.task.cursors().iter().any(|cursor| cursor.has_record());
        Ok((if turn == Turn::Idle && has_more { Turn::More } else { turn }, results))
    }
}

/// Adds a stored record to a batch. An encoded one gets the payload that its device has published,
/// if that was kept, since the schema registry may need the site.
pub fn add_record(batch: &mut Builder, timestamp: i64, record: &batch::Record<'_>) {
    use weir_client::headers::{ENCODED, LOCAL_TO, ORIGINAL};
    let original = record.headers.iter().find(|(name, _)| *name == ORIGINAL).and_then(|it| it.1);
    let is_dropped =
        |name| name == LOCAL_TO || original.is_some() && matches!(name, ENCODED | ORIGINAL);
    let headers: Vec<Header<'_>> = record.headers.iter().filter(|it| !is_dropped(it.0)).collect();
    batch.push(timestamp, record.key, original.or(record.value), &headers);
}

/// Makes a fetch response that has a batch at an offset, or nothing.
fn response(batch: Option<(Builder, bool)>, offset: i64) -> Fetched {
    let end = offset + batch.as_ref().map_or(0, |(batch, _)| i64::from(batch.records_count()));
    let records = batch.map_or_else(Bytes::new, |(batch, transactional)| {
        let stamp = transactional.then(|| ProducerStamp { transactional, ..Default::default() });
        let mut bytes = batch.build(stamp);
        batch::stamp(&mut bytes, Offset(offset), 0);
        bytes.into()
    });
    let empty = Fetched::new(String::new(), Default::default());
    Fetched { records, high_watermark: end, last_stable_offset: end, ..empty }
}

impl Output for Results {
    fn result(&mut self, emitted: &Emitted<'_>, meter: &Meter) -> bool {
        if emitted.is_past {
            return true;
        }
        if self.bytes > BURST_BYTES_MAX {
            return meter.refuse(Overrun::Results);
        }
        let value = match (emitted.columns, emitted.unchanged) {
            (_, Some(Value::Bytes(stored))) => Some(stored.to_vec()),
            (Some(columns), _) => {
                let (mut value, columns) = (Vec::new(), (&self.plan.outputs[..], columns));
                if !encode(&mut value, self.format, columns, BURST_BYTES_MAX, meter) {
                    return false;
                }
                Some(value)
            }
            (None, _) => None,
        };
        let key = emitted.key.key_bytes().map(|key| key.to_vec());
        let bytes =
            RESULT_OVERHEAD + [&key, &value].into_iter().flatten().map(Vec::len).sum::<usize>();
        let fits = meter.keep(bytes);
        if fits {
            let (topic, timestamp) = (self.topic.clone(), emitted.time);
            self.pending.push(LocalResult { topic, timestamp, key, value, ..Default::default() });
            self.bytes += bytes;
        }
        fits
    }

    /// The site's query sets the record aside once it is merged.
    fn set_aside(&mut self, _: &str, _: &Record<'_>, _: Option<&str>, _: &Meter) {}

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn is_full(&self) -> bool {
        self.bytes >= RESULTS_BYTES
    }
}
