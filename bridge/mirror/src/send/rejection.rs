//! Handles batches that the target permanently rejects: finds the offending records and the reason.

use std::collections::HashMap;

use weir_client::compress::{SECTION_BYTES_MAX, decompress};
use weir_client::{Error, Topic};
use weir_protocol::batch::{self, Codec};
use weir_protocol::error::ErrorCode;

use crate::context::RouteContext;
use crate::origin::HEADER_OFFSET;
use crate::progress::{Key, Lane};
use crate::send::rebatch::{NO_TIMESTAMP, TargetBatch, Workarounds};

#[derive(Clone, Debug)]
pub(crate) struct BatchRejection {
    pub batch: TargetBatch,
    pub error: Error,
    /// The records that the target names, by source offset, each with its reason. Empty if the
    /// error concerns the entire batch, such as its size, or if an old broker names none.
    pub records: Vec<(i64, String)>,
}

impl BatchRejection {
    pub fn new(batch: &TargetBatch, error: Error) -> BatchRejection {
        let offsets = if error.records.is_empty() { Vec::new() } else { source_offsets(batch) };
        let offset = |index: i32| offsets.get(usize::try_from(index).ok()?).copied();
        let records = error.records.iter();
        let records = records.filter_map(|r| Some((offset(r.index)?, r.message.clone())));
        BatchRejection { batch: batch.clone(), records: records.collect(), error }
    }
}

/// Azure Event Hubs rejects a compressed batch with UNSUPPORTED_FOR_MESSAGE_FORMAT (the README of
/// Azure/azure-event-hubs-for-kafka, "Compression / Message Format Version issue").
pub(crate) fn concerns_codec(error: &Error) -> bool {
    let codes =
        [ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT];
    error.code().is_some_and(|code| codes.contains(&code))
}

pub(crate) fn concerns_size(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE))
}

/// Whether a rejected batch can be sent in another form. A gap marker can only lose its timestamp,
/// unless it stands for thinned records, which can be sent instead.
pub(crate) fn has_workaround(batch: &TargetBatch, error: &Error) -> bool {
    let is_timed = batch.header.max_timestamp != NO_TIMESTAMP;
    !batch.is_marker
        || batch.is_thinned
        || is_timed && error.code() == Some(ErrorCode::INVALID_TIMESTAMP)
}

/// Returns the source offset of each record in a batch, or nothing if any of them is unknown.
fn source_offsets(batch: &TargetBatch) -> Vec<i64> {
    let count = batch.header.records_count;
    if i64::from(count) == batch.last - batch.first + 1 {
        return (batch.first..=batch.last).collect();
    }
    // Compaction and loop prevention leave holes, so read the offsets from the headers.
    let section = decompress(batch.codec, &batch.section, SECTION_BYTES_MAX).unwrap_or_default();
    let offsets = batch::records(&section, count).map(|record| {
        let headers = record.ok()?.headers;
        let (_, offset) = headers.iter().filter(|(key, _)| *key == HEADER_OFFSET).last()?;
        std::str::from_utf8(offset?).ok()?.parse().ok()
    });
    offsets.collect::<Option<_>>().unwrap_or_default()
}

/// The workarounds for all partitions of a route. They outlive its sessions.
#[derive(Default)]
pub(crate) struct Rejections(HashMap<(Lane, Key), Workarounds>);

impl Rejections {
    /// Returns the workarounds for one partition.
    pub fn get(&self, lane: Lane, key: &Key) -> Workarounds {
        self.0.get(&(lane, key.clone())).cloned().unwrap_or_default()
    }

    /// Drops a partition's workarounds for the records before `position`.
    pub fn expire(&mut self, lane: Lane, key: &Key, position: i64) {
        let entry = (lane, key.clone());
        let Some(workarounds) = self.0.get_mut(&entry) else { return };
        workarounds.records.retain(|(offset, _)| *offset >= position);
        workarounds.headerless.retain(|offset| *offset >= position);
        if workarounds.is_obsolete(position) {
            self.0.remove(&entry);
        }
    }

    /// Drops the workarounds of topics that have been deleted.
    pub fn retain_topics(&mut self, topics: &[Topic]) {
        self.0.retain(|(_, (name, _)), _| topics.iter().any(|topic| *topic.name == **name));
    }

    /// Chooses the next workaround for a rejected batch. In order: unpack it, send it uncompressed,
    /// split it, drop the provenance headers, and finally replace a single record with a gap
    /// marker.
    pub fn add(&mut self, route: &RouteContext, key: (Lane, Key), rejection: BatchRejection) {
        let BatchRejection { batch, error, records } = rejection;
        log::warn!("mirror {}: {error}", route.name());
        route.handle().set_error(error.to_string());
        let workarounds = self.0.entry(key).or_default();
        let until = batch.last + 1;
        if batch.is_marker {
            workarounds.has_untimed_markers = true;
        } else if error.code() == Some(ErrorCode::INVALID_RECORD) && !records.is_empty() {
            let reason = |message| format!("refused by the target: {message}");
            workarounds.records.extend(records.into_iter().map(|(at, why)| (at, reason(why))));
        } else if concerns_codec(&error) {
            // The writer has disabled the codec, so the records are resent with another one.
        } else if batch.passed {
            workarounds.unpack_until = workarounds.unpack_until.max(until);
        } else if error.code() == Some(ErrorCode::INVALID_TIMESTAMP)
            && workarounds.untimed_until < until
        {
            workarounds.remove_timestamps(&batch, records.into_iter().map(|(offset, _)| offset));
        } else if batch.codec != Codec::None && !concerns_size(&error) {
            workarounds.plain_until = workarounds.plain_until.max(until);
        } else if batch.header.records_count > 1 {
            let half = batch.header.records_count / 2;
            // Only ever shrink, or the rejections of two batches would undo each other.
            workarounds.split_records = match workarounds.split_records {
                0 => half,
                before => before.min(half),
            };
            workarounds.split_until = workarounds.split_until.max(until);
        } else if concerns_size(&error) && workarounds.headerless.insert(batch.first) {
            // The record may fit without the provenance headers.
        } else {
            let (name, at) = (route.name(), batch.first);
            log::warn!("mirror {name}: skipped the record at source offset {at}: {error}");
            workarounds.records.push((at, format!("refused by the target: {error}")));
        }
    }
}
