//! Produces single records, looks up offsets and timestamps, and reads and exports records.

mod csv;
mod decode;
mod encode;
mod escape;
mod export;
mod fields;
mod filter;
mod listing;
mod memory;
mod read;
mod scan;

pub use csv::csv_cell;
pub(crate) use csv::put_cell;
pub use decode::{Decoder, Lookup, Texts};
pub use encode::{Encoder, ExportFormat, put_json};
pub use export::Export;
pub use fields::Fields;
pub use filter::Filter;
pub use listing::{Direction, Listing, Row};
pub(crate) use memory::{Pace, can_spare};
pub use memory::{grow_cache, is_needed_back};
pub use read::{Loss, Output, Reader, Record, Span};
pub use scan::{PAGE_TIME, Scan, Start};
pub use weir_value::{Payload, json};

use super::Result;
use crate::text::moment::Moment;
use std::collections::BTreeMap;
use weir_client::partition_of_key;
use weir_client::{Acks, Client, EARLIEST, FetchFrom, FetchLimits, LATEST, RecordCursor};
use weir_protocol::batch::Builder;

/// The fetch size while skipping transaction markers and aborted records.
const SKIP_BYTES: i32 = 256 << 10;

/// A timestamp may be this far in the future and still count as recent.
const CLOCK_SKEW_MS: i64 = 60_000;

/// An offset for each topic and partition.
pub type Offsets = BTreeMap<(String, i32), i64>;

/// The outcome of [`Scan::page`].
pub struct Page {
    /// The position of the next page, in the form that [`Start::parse`] accepts as `at`.
    pub at: String,
    /// Whether the scan has reached the end of every partition.
    pub is_complete: bool,
    /// The number of records read, whether or not they matched the search.
    pub read: u64,
    /// The number of records that were passed because they are damaged.
    pub damaged: u64,
}

/// Explains an answer that lacks damaged records.
pub fn incomplete(damaged: u64) -> String {
    let records = crate::text::counted(damaged as usize, "record");
    format!(
        "the answer may be incomplete: damage on the card has destroyed {records} of this range"
    )
}

/// Writes one record to an existing topic with `acks=all`. The key selects the partition, as in
/// Kafka's Java client; a record without a key goes to partition 0.
pub async fn produce(client: &Client, topic: &str, key: Option<&[u8]>, value: &[u8]) -> Result<()> {
    let partitions = client.topic(topic).await?.partitions.len() as u32;
    let partition = key.map_or(0, |key| partition_of_key(key, partitions.max(1)));
    let mut batch = Builder::new();
    batch.push(Moment::now().0, key, Some(value), &[]);
    produce_batch(client, topic, partition as i32, batch).await
}

/// Writes a batch with `acks=all`.
pub async fn produce_batch(
    client: &Client,
    topic: &str,
    partition: i32,
    batch: Builder,
) -> Result<()> {
    client.produce(topic, partition, batch.build(None).into(), Acks::All).await?;
    Ok(())
}

/// Returns all partitions of the topics, or only the one with index `only`.
pub async fn partitions_of(
    client: &Client,
    topics: &[String],
    only: Option<i32>,
) -> Result<Vec<(String, i32)>> {
    let mut partitions = Vec::new();
    for name in topics {
        let topic = client.topic(name).await?;
        let indexes = topic.partitions.iter().map(|partition| partition.index);
        let indexes = indexes.filter(|index| only.is_none_or(|only| only == *index));
        partitions.extend(indexes.map(|index| (name.clone(), index)));
    }
    Ok(partitions)
}

/// Returns the first offset of each partition at or after `time`, which may also be [`EARLIEST`] or
/// [`LATEST`]. A partition with no record that recent gives its end offset.
pub async fn offsets_at(
    client: &Client,
    partitions: &[(String, i32)],
    time: i64,
) -> Result<Offsets> {
    let look_up = async |time| {
        let queries: Vec<_> = partitions.iter().map(|(t, p)| (t.clone(), *p, time)).collect();
        let (found, mut offsets) = (client.list_offsets(&queries).await?, Offsets::new());
        offsets.extend(found.into_iter().map(|it| ((it.topic, it.partition), it.offset)));
        Result::Ok(offsets)
    };
    let mut found = look_up(time).await?;
    if found.values().any(|offset| *offset < 0) {
        let ends = look_up(LATEST).await?;
        for (partition, offset) in found.iter_mut().filter(|(_, offset)| **offset < 0) {
            *offset = ends.get(partition).copied().unwrap_or_default();
        }
    }
    Ok(found)
}

/// Returns the offsets `count` records before `ends`, or the log start of a shorter partition.
pub async fn offsets_before(client: &Client, ends: &Offsets, count: i64) -> Result<Offsets> {
    let partitions: Vec<(String, i32)> = ends.keys().cloned().collect();
    let mut starts = offsets_at(client, &partitions, EARLIEST).await?;
    for (partition, start) in &mut starts {
        let end = ends.get(partition).copied().unwrap_or(*start);
        *start = end.saturating_sub(count).max(*start);
    }
    Ok(starts)
}

/// Returns the timestamp of the first committed record at or after `from`, if there is one.
///
/// Transaction markers and aborted records count as lag, as in Kafka, but no `read_committed`
/// consumer is waiting for them. `from` advances past them, and `skipped` reports each advance so
/// that a caller that times out can resume from there.
pub async fn oldest_waiting(
    client: &Client,
    from: &mut FetchFrom,
    skipped: impl Fn(&FetchFrom),
) -> Result<Option<i64>> {
    // A fetch always returns the first batch in full, which is usually enough.
    let (mut bytes, client) = (1, &client.budgeted());
    loop {
        let before = from.offset;
        let cursor =
            RecordCursor::fetch(client, from.clone(), FetchLimits::immediate(bytes)).await?;
        let context = || format!("fetching {}-{}", from.topic, from.partition);
        let mut cursor = RecordCursor::checked(cursor, context)?;
        if cursor.is_out_of_range() {
            cursor.skip_deleted(client).await?;
            from.offset = cursor.offset();
        }
        for batch in cursor {
            let batch = batch?;
            let open = batch.open_waiting().await?;
            if let Some(record) = open.unread().next() {
                return Ok(Some(record?.timestamp));
            }
            from.offset = from.offset.max(batch.end_offset());
        }
        if from.offset == before {
            return Ok(None);
        }
        skipped(from);
        bytes = SKIP_BYTES;
    }
}

/// The age of a record. `None` if it has no timestamp, or one that a wrong clock has given it.
pub fn age_ms(timestamp: i64, now: i64) -> Option<u64> {
    (0..=now.saturating_add(CLOCK_SKEW_MS))
        .contains(&timestamp)
        .then(|| (now - timestamp).max(0) as u64)
}

/// Returns the largest timestamp in the batch that contains an offset.
pub async fn batch_timestamp(client: &Client, at: FetchFrom) -> Result<Option<i64>> {
    let cursor = RecordCursor::fetch(&client.budgeted(), at, FetchLimits::immediate(1)).await?;
    let batch = cursor.and_then(|mut cursor| cursor.next()).transpose()?;
    Ok(batch.map(|batch| batch.header().max_timestamp))
}
