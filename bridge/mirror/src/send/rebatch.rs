//! Converts the source's batches into batches for the target.
//!
//! Batches are unpacked, given provenance headers, and repacked into larger zstd batches. Only a
//! compressed batch that is too large to unpack passes through, with a new batch header. A loop
//! through such a batch cannot be detected.

pub(crate) mod loops;
mod room;

use std::collections::BTreeSet;

use bytes::Bytes;
use weir_client::compress::{self, SECTION_BYTES_MAX};
use weir_client::{Error, ErrorKind, open_section, record_timestamp};
use weir_net::runtime::wall_ms;
use weir_protocol::batch::{self, Builder, Codec, HEADER_BYTES, Header, Record};
use weir_protocol::types::Offset;

use self::loops::LoopAction;
pub(crate) use self::room::{Room, Stop};
use crate::encoded::SchemaIds;
use crate::gap::{Gap, GapCause, Thinned};
use crate::origin::{HEADER_TIMESTAMP, Origin};

/// Maximum uncompressed size of a batch that is unpacked. A larger one passes through.
const UNPACKED_BYTES_MAX: usize = 8 << 20;

/// A batch with a larger record passes through if it can, since the copy would double its memory.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// A timestamp that is less far ahead than a rejected one, by up to this much, is attributed to the
/// same wrong clock.
const AHEAD_SLACK_MS: i64 = 600_000;

/// Kafka's "no timestamp", which every topic accepts.
pub(crate) const NO_TIMESTAMP: i64 = -1;

/// The rules for building one partition's batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    /// Uncompressed size at which a batch is closed.
    pub batch_bytes: usize,
    /// Codecs that the target does not support.
    pub unsupported_codecs: Vec<Codec>,
    /// Whether offsets are expected to be contiguous. False for compacted topics.
    pub dense: bool,
    pub sends_original: bool,
    pub workarounds: Workarounds,
    /// Records from this offset on are omitted.
    pub end: i64,
}

/// Workarounds for the batches of one partition that the target has rejected, by source offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Workarounds {
    /// Up to this offset nothing passes through.
    pub unpack_until: i64,
    /// Up to this offset nothing is compressed.
    pub plain_until: i64,
    /// Up to this offset batches have at most `split_records` records.
    pub split_until: i64,
    pub split_records: i32,
    /// Up to this offset all timestamps are removed, since the target did not name the bad records.
    pub untimed_until: i64,
    /// Records whose timestamps are removed. The others of their batch keep theirs.
    pub untimed: BTreeSet<i64>,
    /// Timestamps that are at least this far ahead of the clock are removed.
    pub ahead_ms: Option<i64>,
    /// Whether the target has rejected a gap marker's timestamp, which is the gateway's own time.
    pub has_untimed_markers: bool,
    /// Records that fit the target without provenance headers only.
    pub headerless: BTreeSet<i64>,
    /// Records that the target has rejected for good, with its reason. Each becomes a gap.
    pub records: Vec<(i64, String)>,
}

impl Workarounds {
    fn is_untimed(&self, offset: i64, timestamp: i64) -> bool {
        let is_ahead = |by: i64| timestamp.saturating_sub(wall_ms()) >= by;
        offset < self.untimed_until
            || self.untimed.contains(&offset)
            || self.ahead_ms.is_some_and(is_ahead)
    }

    /// Notes that the target has rejected the timestamps of `records`. Later timestamps that are as
    /// far ahead are removed too, or each batch of a device with a wrong clock would be sent twice.
    pub fn remove_timestamps(&mut self, batch: &TargetBatch, records: impl Iterator<Item = i64>) {
        let before = self.untimed.len();
        self.untimed = self.untimed.split_off(&batch.first);
        self.untimed.extend(records);
        if self.untimed.len() == before && before == 0 {
            self.untimed_until = batch.last + 1;
        }
        let ahead = batch.header.max_timestamp.saturating_sub(wall_ms());
        if ahead > 0 {
            let by = ahead - (ahead / 8).min(AHEAD_SLACK_MS);
            self.ahead_ms = Some(self.ahead_ms.map_or(by, |before| before.min(by)));
        }
    }

    /// Whether no workaround applies from `position` on.
    pub fn is_obsolete(&self, position: i64) -> bool {
        self.ahead_ms.is_none() && !self.has_untimed_markers && !self.is_pending(position)
    }

    /// Whether any record from `position` on has been rejected before.
    pub fn is_pending(&self, position: i64) -> bool {
        let ends = [self.unpack_until, self.plain_until, self.split_until, self.untimed_until];
        ends.iter().any(|end| *end > position)
            || [&self.untimed, &self.headerless].iter().any(|set| set.last() >= Some(&position))
            || self.records.iter().any(|(offset, _)| *offset >= position)
    }
}

/// A record batch for the target, complete but for the producer id, epoch and sequence.
#[derive(Clone, Debug)]
pub(crate) struct TargetBatch {
    pub header: Header,
    pub codec: Codec,
    pub section: Bytes,
    /// The first and the last source offset, inclusive.
    pub first: i64,
    pub last: i64,
    pub passed: bool,
    /// Whether it holds a gap marker instead of records.
    pub is_marker: bool,
    /// Whether the marker is for records that were thinned, not lost.
    pub is_thinned: bool,
    /// The cause of the marker's gap, unless it is for thinned records.
    pub cause: Option<GapCause>,
}

impl TargetBatch {
    /// A batch of repacked records with the source offsets from `first` to `last`.
    pub fn new(header: Header, codec: Codec, section: Bytes, (first, last): (i64, i64)) -> Self {
        TargetBatch {
            header,
            codec,
            section,
            first,
            last,
            passed: false,
            is_marker: false,
            is_thinned: false,
            cause: None,
        }
    }

    /// The size of the encoded batch.
    pub fn link_bytes(&self) -> usize {
        HEADER_BYTES + self.section.len()
    }
}

/// Builds one partition's batches for a batch set.
#[derive(Debug, Default)]
pub(crate) struct Rebatcher {
    origin: Origin,
    rules: Rules,
    builder: Builder,
    /// Source offsets of the records in the builder.
    first: i64,
    last: i64,
    /// Consecutive records that have looped back to this site, and still need their gap marker.
    returned: Option<Gap>,
    pub batches: Vec<TargetBatch>,
    /// The memory of `batches`.
    closed_bytes: usize,
    pub room: Room,
    pub loops: u64,
    pub schema_ids: SchemaIds,
    /// The next source offset.
    pub position: i64,
}

impl Rebatcher {
    pub fn new(origin: Origin, rules: Rules, position: i64) -> Rebatcher {
        Rebatcher { origin, rules, position, ..Rebatcher::default() }
    }

    /// The memory that the batches take, including the one that is being built.
    pub fn held_bytes(&self) -> usize {
        self.closed_bytes + if self.builder.is_empty() { 0 } else { self.builder.len() }
    }

    /// Adds a source batch of committed records, or as many of them as fit the [`Room`].
    pub fn batch(&mut self, header: &Header, batch: &Bytes) {
        let (base, next) = (header.base_offset.0, header.last_offset().0 + 1);
        if next <= self.position {
            return;
        }
        self.look_for_a_hole(base);
        // A produced batch must have contiguous offsets, which a compacted one may lack.
        let is_complete = base >= self.position
            && next <= self.rules.end
            && i64::from(header.records_count) == i64::from(header.last_offset_delta) + 1;
        let unsupported = &self.rules.unsupported_codecs;
        let plain = header.codec().is_none_or(|c| c == Codec::None || unsupported.contains(&c));
        let is_named = self.origin.site.is_some();
        // In a shared topic, keys without the site's name could replace another site's records.
        let can_pass_through = is_complete
            && !plain
            && base >= self.rules.workarounds.unpack_until
            && !self.origin.is_shared;
        // Limit the memory for unpacking only if the batch can pass through instead.
        let bytes_max =
            if can_pass_through && !is_named { UNPACKED_BYTES_MAX } else { SECTION_BYTES_MAX };
        let next = next.min(self.rules.end);
        let section = open_section(header, batch, bytes_max);
        let result = section.and_then(|section| self.unpack(header, &section, can_pass_through));
        match result {
            Ok(()) => {}
            Err(error) if error.is_memory() => self.room.run_out(),
            Err(_) if can_pass_through => self.pass_through(header, batch),
            Err(Error { context: reason, .. }) => {
                self.gap(&Gap { from: self.position.max(base), to: next, reason });
            }
        }
        if self.room.stop().is_none() {
            self.position = next;
        }
    }

    /// Stops reporting missing offsets as damage, because the topic is or was compacted.
    pub fn allow_holes(&mut self) {
        self.rules.dense = false;
    }

    /// Skips a batch that consumers do not see: a transaction marker or aborted records.
    pub fn skip(&mut self, header: &Header) {
        self.look_for_a_hole(header.base_offset.0.min(self.rules.end));
        self.position = self.position.max((header.last_offset().0 + 1).min(self.rules.end));
    }

    fn look_for_a_hole(&mut self, base: i64) {
        if self.rules.dense && base > self.position {
            self.gap(&Gap { from: self.position, to: base, reason: Gap::DAMAGED.into() });
        }
    }

    /// Writes a marker for missing records, and continues after them.
    pub fn gap(&mut self, gap: &Gap) {
        self.mark(gap, None, gap.to);
    }

    /// Writes a marker, and continues at `position`, which need not be the end of the gap. That
    /// position is committed if a transaction ends with the marker.
    pub fn mark(&mut self, gap: &Gap, thinned: Option<&Thinned>, position: i64) {
        self.close();
        self.push_marker(gap, thinned, position);
        self.position = position;
    }

    fn push_marker(&mut self, gap: &Gap, thinned: Option<&Thinned>, position: i64) {
        let mut builder = Builder::new();
        let at_ms =
            if self.rules.workarounds.has_untimed_markers { NO_TIMESTAMP } else { wall_ms() };
        gap.write(&mut builder, at_ms, &self.origin, thinned);
        let (header, section) = builder.into_section();
        let batch = TargetBatch::new(header, Codec::None, section.into(), (gap.from, position - 1));
        let is_thinned = thinned.is_some();
        self.add(TargetBatch { is_marker: true, is_thinned, cause: gap.cause(), ..batch });
    }

    fn add(&mut self, batch: TargetBatch) {
        self.closed_bytes += batch.link_bytes() + size_of::<TargetBatch>();
        self.batches.push(batch);
    }

    /// Finishes and compresses the batch that is being built, and writes any pending loop marker.
    pub fn close(&mut self) {
        if let Some(gap) = self.returned.take() {
            self.push_marker(&gap, None, gap.to);
        }
        if self.builder.is_empty() {
            return;
        }
        let (header, section) = std::mem::take(&mut self.builder).into_section();
        let known = |codec: &Codec| {
            !self.rules.unsupported_codecs.contains(codec)
                && self.first >= self.rules.workarounds.plain_until
        };
        let codec = [Codec::Zstd, Codec::Gzip].into_iter().find(known).unwrap_or(Codec::None);
        let packed = compress::compress(codec, &section).unwrap_or_default();
        let is_smaller = !packed.is_empty() && packed.len() < section.len();
        let (codec, mut section) =
            if is_smaller { (codec, packed) } else { (Codec::None, section) };
        // The compressor allocates for the worst case.
        section.shrink_to_fit();
        self.add(TargetBatch::new(header, codec, section.into(), (self.first, self.last)));
    }

    fn pass_through(&mut self, header: &Header, batch: &Bytes) {
        if !self.room.admit(self.held_bytes(), batch.len()) {
            return;
        }
        self.close();
        let offsets = (header.base_offset.0, header.last_offset().0);
        let header = Header {
            base_offset: Offset::ZERO,
            partition_leader_epoch: -1,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            ..*header
        };
        let codec = header.codec().unwrap_or(Codec::None);
        let batch = TargetBatch::new(header, codec, batch.slice(HEADER_BYTES..), offsets);
        self.add(TargetBatch { passed: true, ..batch });
    }

    /// Copies a batch's records from the position on, adding provenance headers. Copies nothing on
    /// an error.
    fn unpack(&mut self, header: &Header, section: &[u8], can_pass: bool) -> Result<(), Error> {
        let (base, count) = (header.base_offset.0, header.records_count);
        let failed = |why: &str| {
            Err(Error::new(ErrorKind::Malformed, format!("the records at offset {base} are {why}")))
        };
        self.room.note_unpacked(section.len());
        // Reading can resume inside the batch only if its offsets identify its records.
        let (mut previous, mut is_divisible) = (-1, true);
        for record in batch::records(section, count) {
            let Ok(record) = record else { return failed("damaged") };
            if can_pass && section.len() > RECORD_BYTES_MAX && size(&record) > RECORD_BYTES_MAX {
                return failed("too large to copy");
            }
            is_divisible &= previous < record.offset_delta;
            previous = record.offset_delta;
        }
        is_divisible &= previous <= header.last_offset_delta;
        for record in batch::records(section, count).flatten() {
            let offset = base + i64::from(record.offset_delta);
            if !(self.position..self.rules.end).contains(&offset) {
                continue;
            }
            if !is_divisible {
                self.record(header, offset, &record);
            } else if !self.try_record(header, offset, &record) {
                self.position = offset;
                break;
            }
        }
        Ok(())
    }

    /// Adds a record if it fits the room. A large one counts with its size after compression.
    fn try_record(&mut self, header: &Header, offset: i64, record: &Record<'_>) -> bool {
        let (bytes, held) = (size(record), self.held_bytes());
        let is_large = self.room.is_oversized(bytes);
        if !self.room.admit(held, if is_large { 0 } else { bytes }) || !self.room.may_copy(bytes) {
            return false;
        }
        if !is_large {
            self.record(header, offset, record);
            return true;
        }
        self.close();
        let (count, held, loops) = (self.batches.len(), self.closed_bytes, self.loops);
        self.record(header, offset, record);
        self.close();
        let fits = self.room.admit(held, self.closed_bytes - held);
        if !fits {
            self.batches.truncate(count);
            (self.closed_bytes, self.loops) = (held, loops);
        }
        fits
    }

    fn record(&mut self, header: &Header, offset: i64, record: &Record<'_>) {
        match loops::classify(record, &self.origin) {
            LoopAction::Send if self.returned.is_some() => self.close(),
            LoopAction::Send => {}
            LoopAction::Skip => return self.loops += 1,
            LoopAction::Mark => return self.mark_returned(offset),
        }
        let workarounds = &self.rules.workarounds;
        if let Some((_, reason)) = workarounds.records.iter().find(|(at, _)| *at == offset) {
            let gap = Gap { from: offset, to: offset + 1, reason: reason.clone() };
            return self.gap(&gap);
        }
        let is_headerless = workarounds.headerless.contains(&offset);
        let records_max =
            if offset < workarounds.split_until { workarounds.split_records } else { i32::MAX };
        let value_bytes = record.value.map_or(0, <[u8]>::len);
        if self.builder.records_count() >= records_max
            || self.builder.len() + value_bytes > self.rules.batch_bytes
            || is_headerless
        {
            self.close();
        }
        if self.builder.is_empty() {
            self.first = offset;
        }
        self.last = offset;
        self.push(header, offset, record);
        if is_headerless {
            self.close();
        }
    }

    fn push(&mut self, header: &Header, offset: i64, record: &Record<'_>) {
        let timestamp = record_timestamp(header, record.timestamp_delta);
        let (partition, offset_text) = (self.origin.partition.to_string(), offset.to_string());
        let timestamp_text;
        let mut headers = Vec::with_capacity(6);
        headers.extend(self.origin.headers(&partition, &offset_text));
        let untimed = self.rules.workarounds.is_untimed(offset, timestamp);
        if self.rules.workarounds.headerless.contains(&offset) {
            headers.clear();
        } else if untimed {
            timestamp_text = timestamp.to_string();
            headers.push((HEADER_TIMESTAMP, Some(timestamp_text.as_bytes())));
        }
        let timestamp = if untimed { NO_TIMESTAMP } else { timestamp };
        self.schema_ids.note(record);
        let omits_original = !self.rules.sends_original
            && !header.is_external()
            && matches!(record.value, Some([0, ..]));
        self.origin.push(&mut self.builder, (timestamp, record), &headers, omits_original);
    }

    /// Omits a record whose headers show that it has looped back, and covers it with a gap marker.
    fn mark_returned(&mut self, offset: i64) {
        self.loops += 1;
        match &mut self.returned {
            Some(gap) if gap.to == offset => gap.to += 1,
            _ => {
                self.close();
                let reason = Gap::RETURNED.into();
                self.returned = Some(Gap { from: offset, to: offset + 1, reason });
            }
        }
    }
}

/// The bytes of a record's key, value and headers.
fn size(record: &Record<'_>) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers = record.headers.iter().map(|(name, value)| 2 + name.len() + len(value));
    len(record.key) + len(record.value) + headers.sum::<usize>()
}

/// Whether a record is omitted, or replaced by a gap marker, to break a loop.
pub(crate) fn is_loop(record: &Record<'_>, origin: &Origin) -> bool {
    loops::classify(record, origin) != LoopAction::Send
}
