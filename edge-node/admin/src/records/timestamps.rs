//! Reads record timestamps, from which the time lag of a group and the age of a topic follow.

use crate::Result;
use weir_client::{Client, FetchFrom, FetchLimits, RecordCursor};

/// The fetch size while skipping transaction markers and aborted records.
const SKIP_BYTES: i32 = 256 << 10;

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
    let mut bytes = 1;
    loop {
        let before = from.offset;
        let cursor =
            RecordCursor::fetch(client, from.clone(), FetchLimits::immediate(bytes)).await?;
        let Some(mut cursor) = cursor else { return Ok(None) };
        if cursor.is_out_of_range() {
            cursor.skip_deleted(client).await?;
            from.offset = cursor.offset();
        }
        for batch in cursor {
            let batch = batch?;
            if let Some(record) = batch.open()?.decode(from.offset)?.first() {
                return Ok(Some(record.timestamp));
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

/// Returns the largest timestamp in the batch that contains an offset.
pub async fn batch_timestamp(client: &Client, at: FetchFrom) -> Result<Option<i64>> {
    let cursor = RecordCursor::fetch(client, at, FetchLimits::immediate(1)).await?;
    let batch = cursor.and_then(|mut cursor| cursor.next()).transpose()?;
    Ok(batch.map(|batch| batch.header().max_timestamp))
}
