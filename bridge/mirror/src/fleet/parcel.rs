//! A batch of pulled records. They get the origin headers of mirrored ones, after `weir.pull`.

use std::ops::Range;

use weir_client::compress::compress_tightly;
use weir_net::runtime::wall_ms;
use weir_protocol::batch::{Builder, Codec, HEADER_BYTES, Header, Headers, Record};

use crate::gap::Gap;
use crate::origin::{HEADER_TIMESTAMP, Origin};
use crate::send::rebatch::NO_TIMESTAMP;

/// The serial of the pull that has copied a record.
const HEADER_PULL: &str = "weir.pull";

pub struct Parcel {
    builder: Builder,
    pull: String,
    origin: Origin,
    rules: Rules,
    bytes_max: usize,
    /// The partition and the offset of the last record.
    last: Option<(i32, i64)>,
    gaps: u64,
}

/// A stored record, and its place in the log.
pub struct Pulled<'a> {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Headers<'a>,
}

/// A compressed batch.
pub struct Packed {
    pub(super) header: Header,
    pub(super) codec: Codec,
    pub(super) section: Vec<u8>,
    pub(super) last: Option<(i32, i64)>,
}

/// The lessons of the batches that the centre has rejected.
#[derive(Clone)]
pub(super) struct Rules {
    sends_original: bool,
    pub records_max: i32,
    pub untimed: Untimed,
    /// A record that a gap marker replaces, and the reason.
    pub rejected: Option<((i32, i64), String)>,
}

/// The records whose timestamp moves to a header.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Untimed {
    None,
    Future,
    All,
}

impl Rules {
    pub fn new(sends_original: bool) -> Rules {
        Rules { sends_original, records_max: i32::MAX, untimed: Untimed::None, rejected: None }
    }
}

impl Parcel {
    pub(super) fn new(pull: u64, origin: Origin, rules: Rules, bytes_max: usize) -> Parcel {
        let (builder, pull) = (Builder::new(), pull.to_string());
        Parcel { builder, pull, origin, rules, bytes_max, last: None, gaps: 0 }
    }

    /// Adds a record, unless the parcel is full. An empty one takes any record.
    pub fn push(&mut self, pulled: &Pulled<'_>) -> bool {
        let Pulled { partition, offset, timestamp, key, value, headers } = *pulled;
        let bytes = self.bytes() + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        if !self.builder.is_empty()
            && (bytes > self.bytes_max || self.builder.records_count() >= self.rules.records_max)
        {
            return false;
        }
        if let Some((_, why)) = self.rules.rejected.clone().filter(|it| it.0 == (partition, offset))
        {
            self.mark(partition, offset..offset + 1, &why);
            return true;
        }
        let is_untimed = match self.rules.untimed {
            Untimed::None => false,
            Untimed::Future => timestamp > wall_ms(),
            Untimed::All => true,
        };
        let (place, time) = ([partition.to_string(), offset.to_string()], timestamp.to_string());
        let mut added = vec![(HEADER_PULL, Some(self.pull.as_bytes()))];
        added.extend(is_untimed.then_some((HEADER_TIMESTAMP, Some(time.as_bytes()))));
        added.extend(self.origin.headers(&place[0], &place[1]));
        let record = Record { offset_delta: 0, timestamp_delta: 0, key, value, headers };
        let timed = (if is_untimed { NO_TIMESTAMP } else { timestamp }, &record);
        self.origin.push(&mut self.builder, timed, &added, !self.rules.sends_original);
        self.last = Some((partition, offset));
        true
    }

    /// Adds a gap marker.
    pub fn mark(&mut self, partition: i32, offsets: Range<i64>, reason: &str) {
        let gap = Gap { from: offsets.start, to: offsets.end, reason: reason.into() };
        let at_ms = if self.rules.untimed == Untimed::All { NO_TIMESTAMP } else { wall_ms() };
        gap.write(&mut self.builder, at_ms, &Origin { partition, ..self.origin.clone() }, None);
        self.gaps += 1;
    }

    /// The size before compression.
    pub fn bytes(&self) -> usize {
        self.builder.len()
    }

    /// The number of records, without the gap markers.
    pub fn records(&self) -> u64 {
        self.builder.records_count() as u64 - self.gaps
    }

    pub fn gaps(&self) -> u64 {
        self.gaps
    }

    pub fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    pub(super) fn pack(self, codec: Codec) -> Packed {
        Packed { last: self.last, ..Packed::new(self.builder, codec) }
    }
}

impl Packed {
    pub(super) fn new(batch: Builder, codec: Codec) -> Packed {
        let (header, section) = batch.into_section();
        match compress_tightly(codec, &section).ok().filter(|it| it.len() < section.len()) {
            Some(section) => Packed { header, codec, section, last: None },
            None => Packed { header, codec: Codec::None, section, last: None },
        }
    }

    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.section.len()
    }

    /// The traffic that sending it causes, with all requests and packet headers.
    pub fn cost(&self) -> u64 {
        crate::usage::cost(self.bytes() as u64)
    }

    pub(super) fn count(&self) -> i32 {
        self.header.records_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_marker_loses_its_timestamp_together_with_all_records() {
        for (untimed, is_timed) in [(Untimed::None, true), (Untimed::All, false)] {
            let rules = Rules { untimed, ..Rules::new(false) };
            let mut parcel = Parcel::new(1, Origin::default(), rules, 1_000);
            parcel.mark(0, 3..5, Gap::TRIMMED);
            assert_eq!(parcel.pack(Codec::None).header.max_timestamp != NO_TIMESTAMP, is_timed);
        }
    }
}
