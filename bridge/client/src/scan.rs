//! Reads partitions one record at a time, for callers that keep few of the records.
//!
//! [`super::Consumer`] returns all records of a fetch, decompressed, which can take a hundred times
//! the size of the response. A scan holds the response and one decompressed batch.

use super::error::{Error, ErrorKind, Result};
use super::fetch::{EARLIEST, FetchFrom, FetchLimits, Fetched, LATEST};
use super::records::{Batch, Batches, OwnedRecord, open_section, record_timestamp};
use super::{Asked, Client, Handling};
use crate::compress::SECTION_BYTES_MAX;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use weir_net::runtime;
use weir_protocol::batch::{self, Header};
use weir_protocol::error::ErrorCode;

/// The time to wait for records, and after a retriable error.
const PAUSE: Duration = Duration::from_millis(100);

impl Client {
    /// Fetches once, passes each committed record to `visit`, and advances `positions` past it.
    /// If `visit` breaks, the next scan starts with that record.
    pub async fn scan(
        &self,
        positions: &mut [FetchFrom],
        mut visit: impl FnMut(&FetchFrom, &OwnedRecord) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let limits = FetchLimits { max_wait: PAUSE, ..FetchLimits::default() };
        let responses = match self.fetch(positions, limits).await {
            Err(error) if error.is_retriable() => {
                log::debug!("retrying: {error}");
                runtime::sleep(PAUSE).await;
                return Ok(ControlFlow::Continue(()));
            }
            responses => responses?,
        };
        let mut has_to_pause = false;
        for fetched in responses {
            let is_it = |at: &&mut FetchFrom| {
                at.partition == fetched.partition && at.topic == fetched.topic
            };
            let Some(at) = positions.iter_mut().find(is_it) else { continue };
            match fetched.error_code {
                ErrorCode::NONE => {
                    if visit_batches(&fetched, at, &mut visit)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                ErrorCode::OFFSET_OUT_OF_RANGE => at.offset = self.nearest_offset(at).await?,
                code if Handling::of(Asked::Fetch, code).repeats() => has_to_pause = true,
                code => {
                    let context = format!("fetching {}-{}", at.topic, at.partition);
                    return Err(Error::new(ErrorKind::Code(code), context));
                }
            }
        }
        if has_to_pause {
            runtime::sleep(PAUSE).await;
        }
        // Rotate the fetch order, so that a busy partition cannot starve the others.
        positions.rotate_left(positions.len().min(1));
        Ok(ControlFlow::Continue(()))
    }

    /// The offset in the partition's log that is closest to a position outside it.
    async fn nearest_offset(&self, at: &FetchFrom) -> Result<i64> {
        let wanted = [EARLIEST, LATEST].map(|time| (at.topic.clone(), at.partition, time));
        let found = self.list_offsets(&wanted).await?;
        Ok(at.offset.min(found[1].offset).max(found[0].offset))
    }
}

fn visit_batches(
    fetched: &Fetched,
    at: &mut FetchFrom,
    visit: &mut impl FnMut(&FetchFrom, &OwnedRecord) -> ControlFlow<()>,
) -> Result<ControlFlow<()>> {
    for batch in Batches::new(fetched) {
        let header = match batch? {
            Batch::Data(header, batch) => {
                if visit_records(&header, &batch, at, visit)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                header
            }
            Batch::Skipped(header) => header,
        };
        at.offset = at.offset.max(header.last_offset().0 + 1);
    }
    Ok(ControlFlow::Continue(()))
}

fn visit_records(
    header: &Header,
    batch: &Bytes,
    at: &mut FetchFrom,
    visit: &mut impl FnMut(&FetchFrom, &OwnedRecord) -> ControlFlow<()>,
) -> Result<ControlFlow<()>> {
    let section = open_section(header, batch, SECTION_BYTES_MAX)?;
    let share = |bytes: &[u8]| section.slice_ref(bytes);
    for record in batch::records(&section, header.records_count) {
        let record = record.map_err(|_| {
            let context = format!("the records at offset {}", header.base_offset);
            Error::new(ErrorKind::Malformed, context)
        })?;
        let offset = header.base_offset.0 + i64::from(record.offset_delta);
        if offset < at.offset {
            continue;
        }
        let record = OwnedRecord {
            offset,
            timestamp: record_timestamp(header, record.timestamp_delta),
            is_external: header.is_external(),
            key: record.key.map(share),
            value: record.value.map(share),
            headers: record.headers.iter().map(|(k, v)| (k.into(), v.map(share))).collect(),
        };
        if visit(at, &record).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at.offset = offset + 1;
    }
    Ok(ControlFlow::Continue(()))
}
