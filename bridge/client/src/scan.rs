//! Reads partitions one record at a time, for callers that keep few of the records.
//!
//! [`super::Consumer`] returns all records of a fetch, decompressed, which can take a hundred times
//! the size of the response. A scan holds the response and one decompressed batch.

use std::ops::ControlFlow;
use std::time::Duration;

use weir_net::runtime;
use weir_protocol::error::ErrorCode;

use super::fetch::NO_IDS;
use super::{
    Client, Error, FetchFrom, FetchLimits, Handling, OwnedRecord, RecordCursor, RequestKind, Result,
};

/// The time to wait for records, and after a retriable error.
const PAUSE: Duration = Duration::from_millis(100);

impl Client {
    /// Fetches once, passes each committed record and its topic to `visit`, and advances
    /// `positions` past it. If `visit` breaks, the next scan starts with that record.
    pub async fn scan(
        &self,
        positions: &mut [FetchFrom],
        mut visit: impl FnMut(&str, &OwnedRecord) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let limits = FetchLimits { max_wait: PAUSE, ..FetchLimits::default() };
        let cursors = match RecordCursor::fetch_all(self, &NO_IDS, positions, limits).await {
            Err(error) if error.is_retriable() => {
                log::debug!("retrying: {error}");
                runtime::sleep(PAUSE).await;
                return Ok(ControlFlow::Continue(()));
            }
            cursors => cursors?,
        };
        let mut has_to_pause = false;
        for mut cursor in cursors {
            let at = &mut positions[cursor.index()];
            match cursor.response().error_code {
                ErrorCode::NONE => {
                    let flow = cursor.visit(|record| visit(&at.topic, record)).await;
                    at.offset = cursor.offset();
                    match flow {
                        Ok(ControlFlow::Continue(())) => {}
                        Err(error) if error.is_memory() => has_to_pause = true,
                        flow => return flow,
                    }
                }
                ErrorCode::OFFSET_OUT_OF_RANGE => {
                    let log = self.log_range(&at.topic, at.partition).await?;
                    at.offset = at.offset.min(log.end).max(log.start);
                }
                code if Handling::of(RequestKind::Fetch, code).repeats() => has_to_pause = true,
                code => Error::check(code, || format!("fetching {}-{}", at.topic, at.partition))?,
            }
        }
        if has_to_pause {
            runtime::sleep(PAUSE).await;
        }
        // Rotate the fetch order, so that a busy partition cannot starve the others.
        positions.rotate_left(positions.len().min(1));
        Ok(ControlFlow::Continue(()))
    }
}
