//! A record reduced to the parts that a comparison needs: its offset, hashes of its fields, and the
//! origin that its headers claim.

use std::hash::{BuildHasher, RandomState};

use weir_client::record_timestamp;
use weir_protocol::batch::{Header, Record};

use super::report::GapMarker;
use crate::encoded::is_of_original;
use crate::gap::{GAP, Gap, is_marker_key};
use crate::origin::{
    HEADER_CLUSTER, HEADER_OFFSET, HEADER_ORIGINAL_SITE, HEADER_PARTITION, HEADER_SITE,
    HEADER_TIMESTAMP, HEADER_TOPIC, Origin, RecordHeader, original_key,
};
use crate::send::rebatch::is_loop;

type Headers<'a> = [RecordHeader<'a>];

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub offset: i64,
    pub content: Content,
    pub kind: Kind,
    pub has_key: bool,
    /// Whether offsets just before this one were removed, as compaction does.
    pub follows_hole: bool,
    /// Whether its headers show that it has passed through another mirror.
    pub is_relayed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A record without this mirror's origin headers. At the centre, its batch was forwarded
    /// unchanged, it was too large for the headers, or comes from another producer.
    Plain,
    /// A record on the gateway that the mirror may skip to break a loop.
    Loop,
    /// A record at the centre with origin headers. `is_current`: of the mirror's current identity.
    Stamped {
        source_offset: i64,
        is_current: bool,
    },
    Marker(Box<GapMarker>),
}

/// The hashes are keyed at random for each run, so no pair of records collides reliably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Content {
    key: u64,
    value: u64,
    headers: u64,
    /// `None` if the centre did not keep the record's own timestamp.
    pub timestamp: Option<i64>,
}

/// Turns the records of one partition into entries.
#[derive(Clone)]
pub(super) struct Decoder {
    pub origin: Origin,
    pub target_partition: i32,
    /// The gateway's cluster id, without an identity suffix.
    pub site: String,
    pub hasher: RandomState,
}

impl Content {
    pub fn key(&self) -> u64 {
        self.key
    }

    /// One hash of key, value and headers.
    pub fn hash(&self) -> u64 {
        self.key ^ self.value.rotate_left(21) ^ self.headers.rotate_left(42)
    }

    /// The names of the fields in which a copy differs from this record.
    pub fn changes(&self, copy: &Content) -> Vec<&'static str> {
        let fields = [
            ("key", self.key != copy.key),
            ("value", self.value != copy.value),
            ("headers", self.headers != copy.headers),
            ("timestamp", copy.timestamp.is_some() && self.timestamp != copy.timestamp),
        ];
        fields.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
    }

    pub fn matches(&self, copy: &Content) -> bool {
        self.changes(copy).is_empty()
    }
}

impl GapMarker {
    /// Whether source offsets are used again after this marker.
    pub(super) fn starts_history(&self) -> bool {
        [Gap::RECREATED, Gap::RESTORED, Gap::TRUNCATED].contains(&self.reason.as_str())
    }

    pub(super) fn is_thinned(&self) -> bool {
        self.reason == Gap::THINNED
    }

    pub(super) fn starts_topic(&self) -> bool {
        self.reason == Gap::RECREATED
    }
}

impl Decoder {
    pub fn at_gateway(&self, batch: &Header, record: &Record<'_>) -> Entry {
        let headers = compared_headers(record);
        let mut entry = self.entry(batch, record, &headers);
        if entry.is_relayed && is_loop(record, &self.origin) {
            entry.kind = Kind::Loop;
        }
        entry
    }

    /// `None` for the records of other sites and other source partitions in a shared topic.
    pub fn at_centre(&self, batch: &Header, record: &Record<'_>) -> Option<Entry> {
        let headers = compared_headers(record);
        let (stamped, own_time) = match &headers[..] {
            [rest @ .., (HEADER_TIMESTAMP, time)] => (rest, number(*time)),
            all => (all, None),
        };
        let stamp = self.stamp(stamped);
        let mut record = Record { ..*record };
        if self.origin.is_shared {
            let named = record.headers.iter().filter(|(name, _)| *name == HEADER_SITE).last();
            let site = match (&stamp, named) {
                (Some(_), named) => named.and_then(|(_, site)| site),
                (None, Some(_)) => return None,
                // It may be a record that was too large for the headers.
                (None, None) => self.origin.site.as_deref().map(str::as_bytes),
            };
            let key = site.and_then(|site| original_key(site, record.key));
            record.key = key.or(stamp.as_ref().map(|_| record.key))?;
        }
        let record = &record;
        let mut entry = self.entry(batch, record, stamp.as_ref().map_or(&headers, |it| it.0));
        let is_replaced = batch.is_log_append_time() || entry.content.timestamp == Some(-1);
        if is_replaced {
            entry.content.timestamp = own_time.filter(|_| stamp.is_some());
        }
        if let Some((own_headers, kind)) = stamp {
            let marker = marker(record, own_headers, entry.offset);
            entry.kind = marker.map_or(kind, |marker| Kind::Marker(Box::new(marker)));
        }
        Some(entry)
    }

    fn entry(&self, batch: &Header, record: &Record<'_>, headers: &Headers<'_>) -> Entry {
        Entry {
            offset: batch.base_offset.0 + i64::from(record.offset_delta),
            content: Content {
                key: self.hasher.hash_one(record.key),
                value: self.hasher.hash_one(record.value),
                headers: self.hasher.hash_one(headers),
                timestamp: Some(record_timestamp(batch, record.timestamp_delta)),
            },
            kind: Kind::Plain,
            has_key: record.key.is_some(),
            follows_hole: false,
            is_relayed: headers.iter().any(|(name, _)| *name == HEADER_CLUSTER),
        }
    }

    /// Splits off the origin headers, if this site wrote them for this partition.
    fn stamp<'a, 'b>(&self, headers: &'a Headers<'b>) -> Option<(&'a Headers<'b>, Kind)> {
        let [
            own @ ..,
            (HEADER_CLUSTER, Some(cluster)),
            (HEADER_TOPIC, Some(topic)),
            (HEADER_PARTITION, partition),
            (HEADER_OFFSET, offset),
        ] = headers
        else {
            return None;
        };
        let suffix = cluster.strip_prefix(self.site.as_bytes())?;
        let is_ours = matches!(suffix, [] | [b'.', ..])
            && *topic == self.origin.topic.as_bytes()
            && number(*partition)? == i64::from(self.origin.partition);
        let is_current = *cluster == self.origin.cluster.as_bytes();
        let source_offset = number(*offset).filter(|offset| (0..i64::MAX).contains(offset))?;
        is_ours.then_some((own, Kind::Stamped { source_offset, is_current }))
    }
}

/// Omits the site headers, which the mirror adds or renames if the site has a name, and those that
/// it may leave out.
fn compared_headers<'a>(record: &Record<'a>) -> Vec<RecordHeader<'a>> {
    let is_site = |name: &str| name == HEADER_SITE || name == HEADER_ORIGINAL_SITE;
    record.headers.iter().filter(|(name, _)| !is_site(name) && !is_of_original(name)).collect()
}

fn marker(record: &Record<'_>, headers: &Headers<'_>, target_offset: i64) -> Option<GapMarker> {
    if !is_marker_key(record.key) || !matches!(headers, [(GAP, _)]) {
        return None;
    }
    let Gap { from, to, reason } = serde_json::from_slice(record.value?).ok()?;
    Some(GapMarker { from, to, reason, target_offset })
}

fn number(value: Option<&[u8]>) -> Option<i64> {
    std::str::from_utf8(value?).ok()?.parse().ok()
}
