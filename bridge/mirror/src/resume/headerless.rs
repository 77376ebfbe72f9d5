//! Recognises the mirrored records that have no origin headers, by comparing them with the source.
//!
//! Those are a compressed batch that was too large to unpack, or that an earlier release forwarded
//! unchanged, and a record that the target accepts only without headers. Each is one batch there.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

use weir_client::{
    Client, FetchFrom, FetchLimits, OpenBatch, RecordBatch, RecordCursor, RecordRef, Result,
};
use weir_protocol::batch::{Codec, Header};

use crate::origin::{HEADER_OFFSET, Origin};
use crate::resume::decide::Finding;

/// A smaller record never loses its headers, and another producer may have written the same one.
const RECORD_BYTES_MIN: usize = 1 << 10;

/// The offsets of a batch, and what identifies its last record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprint {
    base_offset: i64,
    count: i32,
    /// `None` if the batch cannot be unpacked.
    hash: Option<u64>,
    timestamp: Option<i64>,
}

impl Fingerprint {
    pub fn of_batch(header: &Header, open: Option<&OpenBatch>) -> Fingerprint {
        let last = open.and_then(|open| open.records().flatten().last());
        let fingerprint =
            Fingerprint::new(header.base_offset.0, header.records_count, last.as_ref());
        let timestamp = fingerprint.timestamp.and_then(|it| original_timestamp(header, it));
        Fingerprint { timestamp, ..fingerprint }
    }

    pub fn offsets(&self) -> Range<i64> {
        self.base_offset..self.base_offset + i64::from(self.count)
    }

    fn new(base_offset: i64, count: i32, last: Option<&RecordRef<'_>>) -> Fingerprint {
        let hash = last.map(|RecordRef { data, .. }| {
            // Another site's copy of the same value has more origin headers.
            let hops = data.headers.iter().filter(|it| it.0 == HEADER_OFFSET).count();
            let mut hasher = DefaultHasher::new();
            (data.value, hops).hash(&mut hasher);
            hasher.finish()
        });
        Fingerprint { base_offset, count, hash, timestamp: last.map(|it| it.timestamp) }
    }

    fn is_copy_of(&self, source: &Fingerprint) -> bool {
        (self.count, self.hash) == (source.count, source.hash)
            && (self.timestamp.is_none() || self.timestamp == source.timestamp)
    }
}

/// Returns `None` if the mirror or the target may have replaced a record's timestamp.
pub(crate) fn original_timestamp(batch: &Header, timestamp: i64) -> Option<i64> {
    (timestamp >= 0 && !batch.is_log_append_time()).then_some(timestamp)
}

/// Moves a position past the source's next records, as long as the target's batches include them.
/// Returns `None` if they do not include the first.
pub(crate) async fn position_after(
    source: &Client,
    origin: &Origin,
    mut position: i64,
    mut at_target: &[Fingerprint],
) -> Result<Option<Finding>> {
    let mut found = None;
    while !at_target.is_empty() {
        let Some(batch) = next_batch(source, origin, position).await? else { break };
        let header = batch.header();
        let open = batch.open_if_readable()?;
        let may_have_passed =
            header.base_offset.0 >= position && header.codec() != Some(Codec::None);
        let whole = may_have_passed.then(|| Fingerprint::of_batch(header, open.as_ref()));
        let first = open.as_ref().and_then(|open| open.unread().flatten().next());
        let first = first.filter(|it| it.data.value.is_some_and(|it| it.len() >= RECORD_BYTES_MIN));
        let single = first.map(|it| Fingerprint::new(it.offset, 1, Some(&it)));
        let copy = |sent| Some((sent, at_target.iter().position(|it| it.is_copy_of(&sent))?));
        let Some((sent, index)) = whole.into_iter().chain(single).find_map(copy) else { break };
        position = sent.offsets().end;
        found = Some(Finding { target_next: at_target[index].offsets().end, ..position.into() });
        at_target = &at_target[index + 1..];
    }
    Ok(found)
}

/// Returns the source's first batch of data that ends after a position.
pub(crate) async fn next_batch(
    source: &Client,
    origin: &Origin,
    position: i64,
) -> Result<Option<RecordBatch>> {
    let from = FetchFrom::new(&origin.topic, origin.partition, position);
    let limits = FetchLimits { max_wait: Duration::ZERO, ..FetchLimits::default() };
    let batches = RecordCursor::fetch(source, from, limits).await?.into_iter().flatten();
    Ok(batches.flatten().find(RecordBatch::is_data))
}
