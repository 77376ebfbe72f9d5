//! Reads a partition from an offset to its end: restores state that is kept in a topic.

use std::time::Duration;

use weir_protocol::error::ErrorCode;

use super::records::{Batch, Batches, OwnedRecord, decode_records};
use super::{Client, Error, FetchFrom, FetchLimits, Fetched, Result};
use weir_net::runtime;

/// How long to wait for followers to have what was sent before this gateway started.
const REPLICATED_WITHIN: Duration = Duration::from_secs(30);

impl Client {
    /// Gives every record from an offset (or the start) to the end as of now to `each`, and returns
    /// the offset after them. A topic or partition that does not exist has no records.
    ///
    /// The end is that of the leader's log: what was sent before this gateway stopped may be there
    /// while followers still lack it. Until they have it, or another gateway leads that lacks it,
    /// readers are not given it, and it is waited for.
    pub async fn read_to_end(
        &self,
        topic: &str,
        index: i32,
        offset: Option<i64>,
        mut each: impl FnMut(OwnedRecord),
    ) -> Result<i64> {
        let asked = offset.unwrap_or(0);
        match self.topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                return Ok(asked);
            }
            Err(error) => return Err(error),
            Ok(topic) if topic.partitions.len() <= index as usize => return Ok(asked),
            Ok(_) => {}
        }
        let mut offset = asked.max(self.log_start(topic, index).await?);
        let mut end = self.log_end(topic, index).await?;
        let patience = runtime::now() + REPLICATED_WITHIN;
        while offset < end {
            let from = FetchFrom { topic: topic.into(), partition: index, offset };
            let limits =
                FetchLimits { max_wait: Duration::ZERO, min_bytes: 0, ..Default::default() };
            let fetched = self.fetch(&[from], limits).await?;
            let Some(part) = fetched.into_iter().next() else { return Ok(offset) };
            if part.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                let start = self.log_start(topic, index).await?;
                if start <= offset {
                    return Ok(offset);
                }
                // The topic was trimmed meanwhile, after its state had been written again.
                (offset, end) = (start, self.log_end(topic, index).await?);
                continue;
            }
            Error::check(part.error_code, || format!("reading {topic}-{index} at {offset}"))?;
            let next = walk(&part, offset, &mut each);
            if next == offset && offset < part.high_watermark {
                log::error!(
                    "{topic}-{index} cannot be read at offset {offset}; the rest of the partition \
                     is skipped"
                );
                return Ok(end);
            }
            if next == offset {
                if runtime::now() > patience {
                    log::warn!(
                        "{topic}-{index} is not replicated from offset {offset} to {end}; those \
                         records are skipped"
                    );
                    return Ok(offset);
                }
                runtime::sleep(Duration::from_millis(20)).await;
                end = end.min(self.log_end(topic, index).await?);
            }
            offset = next;
        }
        Ok(offset)
    }
}

/// Gives the records of an answer to `each`; returns the offset after them.
pub fn walk(part: &Fetched, offset: i64, each: &mut impl FnMut(OwnedRecord)) -> i64 {
    let mut next = offset;
    for batch in Batches::new(part) {
        match batch {
            Ok(Batch::Data(header, bytes)) => {
                match decode_records(&header, &bytes, offset) {
                    Ok(records) => records.into_iter().for_each(&mut *each),
                    // Nobody but the bridge writes what is looked for, so it can be passed over.
                    Err(error) => log::warn!("{error}"),
                }
                next = header.last_offset().0 + 1;
            }
            Ok(Batch::Skipped(header)) => next = header.last_offset().0 + 1,
            Err(error) => {
                log::warn!("{error}");
                break;
            }
        }
    }
    next.max(offset)
}
