//! Finds the records of one sensor in a batch without decoding the others.
//!
//! The batch is searched for the sensor's name as plain bytes. Only the records that contain it are
//! parsed, and [`name_of`] has the last word on each.

use crate::readings::name_of;
use bytes::Bytes;
use memchr::memmem::Finder;
use weir_client::compress::SECTION_BYTES_MAX;
use weir_client::{ErrorKind, OwnedRecord, open_section};
use weir_mirror::HEADER_SITE;
use weir_protocol::batch::{self, Header};
use weir_protocol::bytes::SliceReader;

/// Selects the records of one sensor.
pub struct Prefilter {
    name: String,
    /// Records without a name belong to the sensor that is named after their Kafka topic.
    is_topic: bool,
    whole: Finder<'static>,
    /// In a shared topic, a record may store the site and the rest of the name separately.
    last_level: Finder<'static>,
    site_header: Finder<'static>,
}

/// The matching records of a batch, in offset order.
pub struct Matches<'a> {
    filter: &'a Prefilter,
    finder: &'a Finder<'static>,
    header: &'a Header,
    section: Bytes,
    /// The start of the next record in `section`.
    position: usize,
}

impl Prefilter {
    pub fn sensor(topic: &str, name: &str) -> Prefilter {
        let is_topic = name == topic;
        // U+FFFD may stand for any invalid bytes. An empty needle matches every record.
        let finder = |text: &str| {
            let parts = text.split(char::REPLACEMENT_CHARACTER).filter(|_| !is_topic);
            Finder::new(parts.max_by_key(|part| part.len()).unwrap_or("")).into_owned()
        };
        let last_level = name.rsplit('/').next().unwrap_or(name);
        Prefilter {
            name: name.into(),
            is_topic,
            whole: finder(name),
            last_level: finder(last_level),
            site_header: Finder::new(HEADER_SITE),
        }
    }

    /// Decompresses a batch if necessary, and returns the sensor's records in it.
    pub fn matches<'a>(
        &'a self,
        header: &'a Header,
        batch: &Bytes,
    ) -> weir_client::Result<Matches<'a>> {
        let section = open_section(header, batch, SECTION_BYTES_MAX)?;
        let is_shared = self.site_header.find(&section).is_some();
        let finder = if is_shared { &self.last_level } else { &self.whole };
        Ok(Matches { filter: self, finder, header, section, position: 0 })
    }

    /// A test on borrowed bytes that passes every record of the sensor, and few others.
    fn may_match(&self, record: &batch::Record<'_>) -> bool {
        let header = record.headers.iter().find(|(name, _)| *name == "mqtt.topic");
        match header.map_or(record.key, |(_, value)| value) {
            Some(stored) => self.name.ends_with(&*String::from_utf8_lossy(stored)),
            None => self.is_topic,
        }
    }
}

impl Matches<'_> {
    /// Returns `None` if the batch is malformed, and `Some(None)` at its end.
    fn find(&mut self) -> Option<Option<OwnedRecord>> {
        loop {
            let rest = &self.section[self.position..];
            let Some(hit) = self.finder.find(rest).filter(|_| !rest.is_empty()) else {
                return Some(None);
            };
            // Each record starts with its length, which leads to the one that holds the hit.
            let mut reader = SliceReader::new(rest);
            let (mut start, mut end) = (0, 0);
            while end <= hit {
                reader.nullable_bytes().ok()?;
                (start, end) = (end, rest.len() - reader.rest().len());
            }
            self.position += end;
            let record = batch::records(&rest[start..end], 1).next()?.ok()?;
            if !self.filter.may_match(&record) {
                continue;
            }
            let record = self.owned(&record);
            if name_of(&record).map_or(self.filter.is_topic, |name| name == self.filter.name) {
                return Some(Some(record));
            }
        }
    }

    fn owned(&self, record: &batch::Record<'_>) -> OwnedRecord {
        let header = self.header;
        let share = |bytes: &[u8]| self.section.slice_ref(bytes);
        OwnedRecord {
            offset: header.base_offset.0.saturating_add(record.offset_delta.into()),
            timestamp: match header.is_log_append_time() {
                true => header.max_timestamp,
                false => header.base_timestamp.wrapping_add(record.timestamp_delta),
            },
            key: record.key.map(share),
            value: record.value.map(share),
            headers: record.headers.iter().map(|(name, it)| (name.into(), it.map(share))).collect(),
            is_external: header.is_external(),
        }
    }
}

impl Iterator for Matches<'_> {
    type Item = weir_client::Result<OwnedRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = self.find().ok_or_else(|| {
            self.position = self.section.len();
            let context = format!("the records at offset {}", self.header.base_offset);
            weir_client::Error::new(ErrorKind::Malformed, context)
        });
        found.transpose()
    }
}
