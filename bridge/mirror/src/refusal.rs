//! Handles batches that the target permanently rejects: finds the offending records and the reason.

use std::collections::BTreeMap;

use weir_client::Error;
use weir_client::compress::{SECTION_BYTES_MAX, decompress};
use weir_protocol::batch::{self, Codec};
use weir_protocol::error::ErrorCode;

use crate::context::RouteContext;
use crate::origin::HEADER_OFFSET;
use crate::progress::{Key, Lane};
use crate::rebatch::{Piece, Refused};

#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub piece: Piece,
    pub error: Error,
    /// The records that the target names, by source offset, each with its reason. Empty if the
    /// error concerns the entire batch, such as its size, or if an old broker names none.
    pub records: Vec<(i64, String)>,
}

impl Refusal {
    pub fn new(piece: &Piece, error: Error) -> Refusal {
        let offsets = if error.records.is_empty() { Vec::new() } else { source_offsets(piece) };
        let offset = |index: i32| offsets.get(usize::try_from(index).ok()?).copied();
        let records = error.records.iter();
        let records = records.filter_map(|r| Some((offset(r.index)?, r.message.clone())));
        Refusal { piece: piece.clone(), records: records.collect(), error }
    }
}

/// Azure Event Hubs rejects a compressed batch with UNSUPPORTED_FOR_MESSAGE_FORMAT (the README of
/// Azure/azure-event-hubs-for-kafka, "Compression / Message Format Version issue").
pub(super) fn concerns_codec(error: &Error) -> bool {
    let codes =
        [ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT];
    error.code().is_some_and(|code| codes.contains(&code))
}

pub(super) fn concerns_size(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE))
}

/// Returns the source offset of each record in a batch, or nothing if any of them is unknown.
fn source_offsets(piece: &Piece) -> Vec<i64> {
    let count = piece.header.records_count;
    if i64::from(count) == piece.last - piece.first + 1 {
        return (piece.first..=piece.last).collect();
    }
    // Compaction and loop prevention leave holes, so read the offsets from the headers.
    let section = decompress(piece.codec, &piece.section, SECTION_BYTES_MAX).unwrap_or_default();
    let offsets = batch::records(&section, count).map(|record| {
        let headers = record.ok()?.headers;
        let (_, offset) = headers.iter().filter(|(key, _)| *key == HEADER_OFFSET).last()?;
        std::str::from_utf8(offset?).ok()?.parse().ok()
    });
    offsets.collect::<Option<_>>().unwrap_or_default()
}

/// The workarounds for all partitions of a route. They outlive its sessions.
#[derive(Default)]
pub(crate) struct Rejections(BTreeMap<(Lane, Key), Refused>);

impl Rejections {
    /// Returns the workarounds for one partition.
    pub fn get(&self, lane: Lane, key: &Key) -> Refused {
        self.0.get(&(lane, key.clone())).cloned().unwrap_or_default()
    }

    /// Drops a partition's workarounds if none of them applies from `position` on.
    pub fn expire(&mut self, lane: Lane, key: &Key, position: i64) {
        let entry = (lane, key.clone());
        if self.0.get(&entry).is_some_and(|refused| refused.is_behind(position)) {
            self.0.remove(&entry);
        }
    }

    /// Chooses the next workaround for a rejected batch. In order: unpack it, send it uncompressed,
    /// split it, drop the provenance headers, and finally replace a single record with a gap
    /// marker.
    pub fn add(&mut self, route: &RouteContext, key: (Lane, Key), refusal: Refusal) {
        let Refusal { piece, error, records } = refusal;
        log::warn!("mirror {}: {error}", route.settings().name);
        route.handle().update(|status| status.last_error = Some(error.to_string()));
        let refused = self.0.entry(key).or_default();
        let until = piece.last + 1;
        if error.code() == Some(ErrorCode::INVALID_RECORD) && !records.is_empty() {
            let reason = |message| format!("refused by the target: {message}");
            refused.records.extend(records.into_iter().map(|(at, why)| (at, reason(why))));
        } else if concerns_codec(&error) {
            // The writer has disabled the codec, so the records are resent with another one.
        } else if piece.passed {
            refused.unpack_until = refused.unpack_until.max(until);
        } else if error.code() == Some(ErrorCode::INVALID_TIMESTAMP)
            && refused.timeless_until < until
        {
            refused.refuse_timestamps(&piece, records.into_iter().map(|(offset, _)| offset));
        } else if piece.codec != Codec::None && !concerns_size(&error) {
            refused.plain_until = refused.plain_until.max(until);
        } else if piece.header.records_count > 1 {
            let half = piece.header.records_count / 2;
            // Only ever shrink, or the rejections of two batches would undo each other.
            refused.split_records = match refused.split_records {
                0 => half,
                before => before.min(half),
            };
            refused.split_until = refused.split_until.max(until);
        } else if concerns_size(&error) && refused.bare.insert(piece.first) {
            // The record may fit without the provenance headers.
        } else {
            let (name, at) = (&route.settings().name, piece.first);
            log::warn!("mirror {name}: skipped the record at source offset {at}: {error}");
            refused.records.push((at, format!("refused by the target: {error}")));
        }
    }
}
