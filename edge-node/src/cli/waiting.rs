//! Finds the oldest record that waits for a group. Transaction markers and aborted records count as
//! lag, as in Kafka, but no consumer of committed records waits for them.

use std::time::Duration;
use weir_bridge::client::{
    Batch, Batches, Client, EARLIEST, Error, FetchFrom, FetchLimits, decode_records,
};
use weir_core::error::ErrorCode;

/// Bytes of one fetch while markers and aborted records are skipped.
const SKIP_BYTES: i32 = 256 << 10;

/// Returns the timestamp of the first committed record at or after `from`, if there is one. `from`
/// moves past everything else; `skipped` reports that, so a caller that gives up can resume there.
pub async fn oldest_waiting(
    client: &Client,
    from: &mut FetchFrom,
    skipped: impl Fn(&FetchFrom),
) -> Result<Option<i64>, Error> {
    // The first batch comes whole, and is mostly enough.
    let mut bytes = 1;
    loop {
        let limits = FetchLimits {
            max_wait: Duration::ZERO,
            min_bytes: 0,
            max_bytes: bytes,
            partition_max_bytes: bytes,
        };
        let before = from.offset;
        let fetched = client.fetch(std::slice::from_ref(from), limits).await?;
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
