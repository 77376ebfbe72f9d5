//! Reads the partitions of `__queries`, and changes the definitions in it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use super::catalog::{
    CATALOG_WRITER, DEFINITIONS, Definition, Entries, REVISED_VERSION, TOPIC, VERSION,
};
use super::error::Result;
pub use weir_client::Reach;
use weir_client::{
    Broker, Client, NewTopic, OwnedRecord, ProduceTimes, StateTopic, ToPartition, Transaction,
    TransactionalId,
};
use weir_net::budget::{Budget, Pool, Reservation};
use weir_net::runtime::{lock, sleep, wall_ms};

/// The timeout of a change's transaction, after which readers no longer wait for it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a read waits for a transaction to end, or for followers.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Entries of the state can be larger than ordinary records.
const CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("max.message.bytes", "4177920"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
];

/// A copy of one partition that catches up on request. A slow read holds up no other.
pub struct Followed<T> {
    partition: i32,
    copy: Mutex<(TopicId, i64, Entries<T>)>,
    /// The copy is loaded even while memory is short, since `DROP` needs it.
    memory: Mutex<Reservation>,
    bytes_of: fn(&T) -> usize,
    read_at: Mutex<Option<Instant>>,
}

/// New definitions by name. `None` removes one.
pub type Changes = Vec<(String, Option<Definition>)>;

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl<T: DeserializeOwned> Followed<T> {
    pub fn new(partition: i32, budget: &Budget, bytes_of: fn(&T) -> usize) -> Followed<T> {
        let memory = Mutex::new(budget.empty(Pool::State));
        Followed { partition, copy: Mutex::default(), memory, bytes_of, read_at: Mutex::default() }
    }

    pub fn was_read(&self) -> bool {
        self.age().is_some()
    }

    /// The time since it was last read without an error.
    pub fn age(&self) -> Option<Duration> {
        lock(&self.read_at).map(|at| at.elapsed())
    }

    pub fn last_read(&self) -> Entries<T> {
        lock(&self.copy).2.clone()
    }

    pub async fn read(&self, client: &Client, reach: Reach) -> weir_client::Result<Entries<T>> {
        let id = client.topic_id(TOPIC).await?;
        let (mut offset, mut entries) = match lock(&self.copy).clone() {
            (known, offset, entries) if known == id => (offset, entries),
            _ => Default::default(),
        };
        let mut apply = |record| apply(&mut entries, record);
        if id != TopicId::NONE {
            let read = read(client, (self.partition, offset), reach, &mut apply).await;
            // The log was truncated, so the next read starts over.
            let is_beyond =
                |error: &weir_client::Error| error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE);
            if read.as_ref().is_err_and(is_beyond) {
                *lock(&self.copy) = Default::default();
            }
            offset = read?;
        }
        let mut copy = lock(&self.copy);
        if copy.0 != id || copy.1 < offset {
            let bytes = entries.values().flatten().map(|entry| (self.bytes_of)(entry)).sum();
            lock(&self.memory).force_resize(bytes);
            *copy = (id, offset, entries);
        }
        *lock(&self.read_at) = Some(Instant::now());
        Ok(copy.2.clone())
    }
}

impl Followed<Definition> {
    /// Commits the changes that `decide` returns for the current definitions. It is called again
    /// if another gateway writes in between.
    pub async fn change(
        &self,
        client: &Client,
        decide: &dyn Fn(&Entries<Definition>) -> Result<Changes>,
    ) -> Result<()> {
        // A statement that fails or changes nothing writes nothing.
        if decide(&self.read(client, Reach::Complete).await?)?.is_empty() {
            return Ok(());
        }
        prepare(client).await?;
        let start = Instant::now();
        let id = TransactionalId { id: CATALOG_WRITER.into(), timeout: CHANGE_TIMEOUT };
        loop {
            let transaction = Transaction::start(client.clone(), &id).await?;
            let changes = decide(&self.read(client, Reach::Complete).await?)?;
            match commit(transaction, &changes).await {
                Err(error) if is_fenced(&error) && start.elapsed() < CHANGE_TIMEOUT => {
                    sleep(Duration::from_millis(20 + wall_ms() as u64 % 200)).await;
                }
                outcome => break outcome?,
            }
        }
        self.read(client, Reach::Complete).await?;
        Ok(())
    }
}

/// Applies a record of the definitions or of the progress.
pub fn apply<T: DeserializeOwned>(entries: &mut Entries<T>, record: OwnedRecord) {
    let key = String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned();
    let entries = Arc::make_mut(entries);
    let Some(value) = record.value else { return drop(entries.remove(&key)) };
    let is_known = serde_json::from_slice(&value)
        .is_ok_and(|it: Versioned| (VERSION..=REVISED_VERSION).contains(&it.version));
    let entry = if is_known { serde_json::from_slice(&value).ok() } else { None };
    entries.insert(key, entry.map(Arc::new));
}

/// Whether another producer has taken the transactional id.
pub fn is_fenced(error: &weir_client::Error) -> bool {
    matches!(error.code(), Some(ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH))
}

/// Passes on the committed records of a partition from an offset on, and returns the next offset.
/// Unlike [`Client::read_to_end`], it fails rather than skip any.
pub async fn read(
    client: &Client,
    (partition, offset): (i32, i64),
    reach: Reach,
    each: &mut dyn FnMut(OwnedRecord),
) -> weir_client::Result<i64> {
    let mut state = StateTopic::new(TOPIC, partition).at(offset);
    state.catch_up_strictly(client, reach, READ_TIMEOUT, each).await?;
    Ok(state.offset())
}

/// Creates the topic, or corrects the configs that an administrator has changed.
pub async fn prepare(client: &Client) -> weir_client::Result<()> {
    if client.topic_id(TOPIC).await? == TopicId::NONE {
        create(client, &NewTopic::new(TOPIC, 3, &CONFIGS)).await?;
    }
    for (name, wanted) in CONFIGS {
        if client.topic_config(TOPIC, name).await?.as_deref() != Some(wanted) {
            client.set_config(TOPIC, name, wanted.into()).await?;
        }
    }
    Ok(())
}

/// Creates a topic unless it exists, and waits until this gateway knows it.
pub async fn create(client: &Client, topic: &NewTopic) -> weir_client::Result<()> {
    client.ensure_topic(topic).await?;
    client.await_topic(Broker::Any, &topic.name).await.map(drop)
}

async fn commit(mut transaction: Transaction, changes: &Changes) -> weir_client::Result<()> {
    let times = ProduceTimes { repeat_for: CHANGE_TIMEOUT / 2, carry: Duration::ZERO };
    if changes.is_empty() {
        return Ok(());
    }
    if let Some(refused) = transaction.add_partitions(&[(TOPIC.into(), DEFINITIONS)]).await?.pop() {
        return Err(refused.error);
    }
    // A hundred definitions of the largest size do not fit into one batch.
    for changes in changes.chunks(8) {
        let mut batch = Builder::new();
        for (name, definition) in changes {
            let value =
                definition.as_ref().map(|it| serde_json::to_vec(it).expect("it is plain data"));
            batch.push(wall_ms(), Some(name.as_bytes()), value.as_deref(), &[]);
        }
        let stamp = transaction.stamp(TOPIC, DEFINITIONS, batch.records_count());
        let batch = ToPartition {
            topic: TOPIC.into(),
            partition: DEFINITIONS,
            batch: batch.build(Some(stamp)).into(),
        };
        transaction.produce(&[batch], times).await.pop().transpose()?;
    }
    transaction.end(true).await
}
