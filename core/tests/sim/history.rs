//! The clients' history of one partition: the batches that they sent, had acknowledged, and read.
//!
//! Each batch has an id in the first eight bytes of its first record's value, so it can be
//! recognized anywhere.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weir_log::Retention;
use weir_protocol::batch::{self, Builder, HEADER_BYTES, Header, ProducerStamp};
use weir_protocol::rng::Rng;
use weir_protocol::types::Time;

/// Bytes of a batch that a broker may change: base offset, length and leader epoch.
const STAMPED_BYTES: usize = 16;

/// Identifies a batch uniquely within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(pub u64);

/// A batch that was sent to a partition.
#[derive(Clone, Debug)]
pub struct Sent {
    pub id: BatchId,
    pub bytes: Bytes,
    pub records_count: i64,
    pub timestamps: Vec<i64>,
    /// Set for an idempotent producer, whose batch must be in the log at most once, in sequence
    /// order.
    pub stamp: Option<ProducerStamp>,
    /// The number of times it was sent to the broker.
    pub attempts: u32,
}

/// An idempotent producer of one partition.
#[derive(Clone, Debug, Default)]
pub struct Producer {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub next_sequence: i32,
    /// Sent and not acknowledged, in order.
    pub pending: VecDeque<BatchId>,
}

/// A batch that the log accepted, durable or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    pub id: BatchId,
    /// The time of the append.
    pub at: Time,
    pub end: i64,
    pub leader_epoch: i32,
}

/// A batch in the log, as a reader found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub base_offset: i64,
    pub records_count: i64,
    pub id: BatchId,
}

/// An entire partition, read from its log start offset to its end.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub log_start: i64,
    pub high_watermark: i64,
    pub batches: Vec<Found>,
    /// The offset ranges that the log reports as damaged.
    pub damaged: Vec<(i64, i64)>,
    /// The batches that were durably removed when the read started.
    pub gone: BTreeSet<i64>,
}

#[derive(Clone, Debug, Default)]
pub struct History {
    pub sent: BTreeMap<BatchId, Sent>,
    /// The batches accepted since the last restart or found by recovery, by base offset.
    pub placed: BTreeMap<i64, Placed>,
    /// The acknowledged batches, by base offset.
    pub acked: BTreeMap<i64, BatchId>,
    /// The batches that readers received, by base offset.
    pub served: BTreeMap<i64, BatchId>,
    /// The highest high watermark that any client has seen.
    pub high_watermark: i64,
    /// The highest log start offset that trimming and retention justify.
    pub log_start_max: i64,
    /// The batches reported as damaged, by base offset. One may become readable again from another
    /// copy, but only at the same offset.
    pub damaged: BTreeMap<i64, BatchId>,
    /// Batches that recovery dropped and that were not resent.
    pub dropped: BTreeSet<BatchId>,
    /// Batches that were removed from the log, by base offset.
    pub removed: BTreeMap<i64, Removed>,
    /// Whether damage may have lost a truncation, so that its records may or may not be back. From
    /// then on, only acknowledged and untruncated batches are checked.
    pub blurred: bool,
}

/// A batch that was replaced by a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removed {
    pub id: BatchId,
    pub end: i64,
    /// Whether the hole is durable. Until then the batch may or may not be present.
    pub gone: bool,
}

impl Sent {
    pub fn random(
        rng: &mut Rng,
        id: BatchId,
        timestamp: i64,
        value_bytes_max: u64,
        stamp: Option<ProducerStamp>,
    ) -> Sent {
        let mut builder = Builder::new();
        let count = if rng.percent(60) { 1 } else { 1 + rng.below(6) };
        let mut timestamps = Vec::new();
        for index in 0..count {
            // Records without a timestamp have -1 each.
            let timestamp = if timestamp < 0 { -1 } else { timestamp + index as i64 };
            let mut value = id.0.to_be_bytes().to_vec();
            let len = 8 + rng.below(value_bytes_max);
            value.resize(len as usize, (id.0 + index) as u8);
            timestamps.push(timestamp);
            builder.push(timestamp, None, Some(&value), &[]);
        }
        let bytes = Bytes::from(builder.build(stamp));
        Sent { id, bytes, records_count: count as i64, timestamps, stamp, attempts: 1 }
    }
}

impl Producer {
    pub fn stamp(&self) -> ProducerStamp {
        ProducerStamp {
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence: self.next_sequence,
            transactional: false,
        }
    }

    /// Abandons the pending batches, as a producer does after a non-retriable error.
    pub fn begin_new_epoch(&mut self) {
        if self.producer_epoch == i16::MAX {
            (self.producer_id, self.producer_epoch) = (self.producer_id + 1_000_000, 0);
        } else {
            self.producer_epoch += 1;
        }
        self.next_sequence = 0;
        self.pending.clear();
    }
}

impl Found {
    /// Identifies a batch that was read. The error explains why it matches none that was sent.
    pub fn recognise(history: &History, batch: &Bytes) -> Result<Found, String> {
        let header = Header::parse(batch).map_err(|error| format!("not a batch: {error:?}"))?;
        let base_offset = header.base_offset.0;
        let section = batch.get(HEADER_BYTES..).unwrap_or_default();
        let first = batch::records(section, header.records_count).next();
        let Some(Ok(record)) = first else {
            return Err(format!("the batch at {base_offset} has no readable record"));
        };
        let value = record.value.unwrap_or_default();
        let Some(id) = value.get(..8).and_then(|raw| raw.try_into().ok()) else {
            return Err(format!("the batch at {base_offset} has no identity"));
        };
        let id = BatchId(u64::from_be_bytes(id));
        let Some(sent) = history.sent.get(&id) else {
            return Err(format!("{id:?} at {base_offset} was never sent to this partition"));
        };
        if sent.bytes.get(STAMPED_BYTES..) != batch.get(STAMPED_BYTES..) {
            return Err(format!("{id:?} at {base_offset} is not as it was sent"));
        }
        Ok(Found { base_offset, records_count: sent.records_count, id })
    }

    pub fn end(&self) -> i64 {
        self.base_offset + self.records_count
    }
}

impl History {
    /// Records the result of a recovery: dropped unacknowledged batches must stay dropped, and the
    /// others count as served. While a range is being `replaced`, its batches may still disappear.
    pub fn learn(&mut self, audit: &Audit, replaced: bool) {
        let there: BTreeSet<i64> = audit.batches.iter().map(|found| found.base_offset).collect();
        self.removed.retain(|base, _| replaced || !there.contains(base));
        let read = self.removed.range_mut(audit.log_start..audit.high_watermark);
        read.for_each(|(base, removed)| removed.gone |= !there.contains(base));
        let there = audit.batches.iter().map(|found| found.id);
        let known = self.acked.values().chain(self.served.values()).copied();
        let known = known.chain(self.damaged.values().copied());
        let known = known.chain(self.removed.values().map(|removed| removed.id));
        // The audit says nothing about batches below the log start offset, and a power cut may
        // undo their expiry.
        let expired = self.placed.range(..audit.log_start).map(|(_, placed)| placed.id);
        let kept: BTreeSet<BatchId> = there.chain(known).chain(expired).collect();
        self.dropped.extend(self.sent.keys().filter(|id| !kept.contains(id)));
        self.serve(audit.batches.iter());
        self.high_watermark = self.high_watermark.max(audit.high_watermark);
    }

    /// Handles a possibly lost truncation, after which only acknowledged batches are known. Those
    /// matching `may_be_gone` may have been replaced by the truncated records.
    pub fn blur(&mut self, may_be_gone: impl Fn(i64) -> bool) {
        self.blurred = true;
        self.acked.retain(|base, _| !may_be_gone(*base));
        self.placed.clear();
        self.served.clear();
        self.removed.clear();
        self.dropped.clear();
    }

    pub fn serve<'a>(&mut self, batches: impl Iterator<Item = &'a Found>) {
        let stays = batches.filter(|found| !self.removed.contains_key(&found.base_offset));
        self.served.extend(stays.map(|found| (found.base_offset, found.id)));
    }

    /// Records that a hole will replace a batch.
    pub fn remove(&mut self, base: i64) {
        let Placed { id, end, .. } = self.placed[&base];
        self.removed.insert(base, Removed { id, end, gone: false });
        self.acked.remove(&base);
        self.served.remove(&base);
    }

    /// Whether the offsets `from..until` may be empty, given the `damaged` ranges.
    pub fn may_be_hole(&self, from: i64, until: i64, damaged: &[(i64, i64)]) -> bool {
        let mut at = from;
        while at < until {
            let removed = self.removed.range(..=at).next_back().map(|(_, removed)| removed.end);
            let lost = damaged.iter().filter(|(from, _)| *from <= at).map(|(_, until)| *until);
            match removed.into_iter().chain(lost).max() {
                Some(end) if end > at => at = end,
                _ => return false,
            }
        }
        from < until
    }

    /// Records that the log reports `from..until` as unreadable. Batches that no client has seen
    /// count as damaged too, since another copy of them may be read later.
    pub fn name_damaged(&mut self, from: i64, until: i64) {
        let placed = self.placed.range(from..until).map(|(base, placed)| (*base, placed.id));
        self.damaged.extend(placed.filter(|(_, id)| !self.dropped.contains(id)));
        self.damage(from, until);
    }

    /// Marks the acknowledged and served batches in `from..until` as damaged.
    pub fn damage(&mut self, from: i64, until: i64) {
        let known = self.acked.range(from..until).chain(self.served.range(from..until));
        self.damaged.extend(known.map(|(base, id)| (*base, *id)));
        self.acked.retain(|base, _| *base < from || *base >= until);
        self.served.retain(|base, _| *base < from || *base >= until);
    }

    /// Records that a batch is resent.
    pub fn send_again(&mut self, id: BatchId) -> Sent {
        self.dropped.remove(&id);
        let sent = self.sent.get_mut(&id).expect("only what was sent is sent again");
        sent.attempts += 1;
        sent.clone()
    }

    /// Drops the batches beyond the log end that recovery found. Returns false if that end is
    /// inside a batch.
    pub fn ends_at(&mut self, end: i64) -> bool {
        self.placed.retain(|base, _| *base < end);
        let last = self.placed.last_key_value();
        last.is_none_or(|(_, placed)| placed.end == end || end <= self.log_start_max)
    }

    /// The first record from `start` on whose timestamp is at least `wanted`: offset and timestamp.
    pub fn first_at_or_after(&self, wanted: i64, start: i64) -> Option<(i64, i64)> {
        let mut there = self.placed.iter().filter(|(base, _)| !self.removed.contains_key(base));
        there.find_map(|(base, placed)| {
            let timestamps = self.sent[&placed.id].timestamps.iter();
            let mut records = timestamps.enumerate().map(|(index, ts)| (base + index as i64, *ts));
            records.find(|(offset, timestamp)| *offset >= start && *timestamp >= wanted)
        })
    }

    /// Whether a batch below `log_start` is neither too old nor beyond the bytes that are kept.
    pub fn expired_early(&self, log_start: i64, now: Time, retention: Retention) -> bool {
        let mut bytes = self.bytes_from(log_start);
        let below = self.placed.range(self.log_start_max.min(log_start)..log_start);
        let there = below.filter(|(base, _)| !self.removed.contains_key(base));
        let bytes_max = retention.bytes.max(0) as u64;
        there.rev().any(|(_, placed)| {
            let sent = &self.sent[&placed.id];
            // The log counts in whole milliseconds.
            let age_ms = now.since(placed.at).0.div_ceil(1_000_000);
            let too_old = u64::try_from(retention.ms).is_ok_and(|ms| age_ms >= ms);
            let too_much = retention.bytes >= 0 && bytes >= bytes_max;
            bytes += sent.bytes.len() as u64;
            placed.end <= log_start && !too_old && !too_much
        })
    }

    fn bytes_from(&self, offset: i64) -> u64 {
        let is_gone = |base| self.removed.get(base).is_some_and(|removed| removed.gone);
        let placed = self.placed.range(offset..).filter(|(base, _)| !is_gone(*base));
        placed.map(|(_, placed)| self.sent[&placed.id].bytes.len() as u64).sum()
    }
}
