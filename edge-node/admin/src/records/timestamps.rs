//! Reads record timestamps, from which the time lag of a group and the age of a topic follow.

use crate::Result;
use std::time::Duration;
use weir_client::{Batch, Batches, Client, EARLIEST, FetchFrom, FetchLimits, decode_records};
use weir_protocol::error::ErrorCode;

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
        let fetched = client.fetch(std::slice::from_ref(from), limits(bytes)).await?;
        let Some(fetched) = fetched.first() else { return Ok(None) };
        if fetched.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            let start =
                client.list_offsets(&[(from.topic.clone(), from.partition, EARLIEST)]).await?;
            from.offset = from.offset.max(start[0].offset);
        }
        for batch in Batches::new(fetched) {
            let header = match batch? {
                Batch::Data(header, batch) => {
                    if let Some(record) = decode_records(&header, &batch, from.offset)?.first() {
                        return Ok(Some(record.timestamp));
                    }
                    header
                }
                Batch::Skipped(header) => header,
            };
            from.offset = from.offset.max(header.last_offset().0 + 1);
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
    let fetched = client.fetch(&[at], limits(1)).await?;
    let batch = fetched.iter().find_map(|fetched| Batches::new(fetched).next()).transpose()?;
    Ok(batch.map(|(Batch::Data(header, _) | Batch::Skipped(header))| header.max_timestamp))
}

/// Returns the limits of a fetch that does not wait for new records.
fn limits(bytes: i32) -> FetchLimits {
    FetchLimits {
        max_wait: Duration::ZERO,
        min_bytes: 0,
        max_bytes: bytes,
        partition_max_bytes: bytes,
    }
}
