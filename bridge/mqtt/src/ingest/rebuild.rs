//! Rewrites batches before they are sent again.

use super::sealed::Sealed;
use std::ops::Range;
use weir_client::headers::LEFT_OUT;
use weir_client::headers::{ORIGINAL, TOPIC, is_metadata};
use weir_protocol::batch::{self, Builder, Codec, HEADER_BYTES, Header, ProducerStamp, Record};

pub(super) fn header(bytes: &[u8]) -> Header {
    Header::parse(bytes).expect("a batch that was built here has a header")
}

/// Returns the records of a batch that was built here, each with its timestamp.
pub(super) fn records(bytes: &[u8]) -> impl Iterator<Item = (i64, Record<'_>)> {
    let header = header(bytes);
    batch::records(&bytes[HEADER_BYTES..], header.records_count).map(move |record| {
        let record = record.expect("a batch that was built here has its records");
        (header.base_timestamp + record.timestamp_delta, record)
    })
}

/// Copies a batch with another producer stamp.
pub(super) fn restamped(bytes: &[u8], stamp: Option<ProducerStamp>) -> Sealed {
    batch::seal(header(bytes), Codec::None, &bytes[HEADER_BYTES..], stamp).into()
}

/// Copies a batch without its records' timestamps, so that the leader accepts it regardless of its
/// clock.
pub(super) fn untimed(bytes: &[u8]) -> Sealed {
    const NO_TIMESTAMP: i64 = -1;
    let mut builder = Builder::with_capacity(bytes.len());
    for (_, record) in records(bytes) {
        builder.push_with(NO_TIMESTAMP, record.key, record.value, record.headers, &[]);
    }
    builder.build(None).into()
}

/// Copies a batch of one record without the value and the user properties. Also returns the
/// record's MQTT topic and the size of the value. Returns `None` if the value was already dropped.
pub(super) fn without_value(bytes: &[u8]) -> Option<(Sealed, (String, usize))> {
    let (timestamp, record) = records(bytes).next()?;
    let own = |(name, _): &(&str, Option<&[u8]>)| is_metadata(name) && *name != ORIGINAL;
    let mut headers: Vec<_> = record.headers.iter().filter(own).collect();
    if headers.iter().any(|(name, _)| *name == LEFT_OUT) {
        return None;
    }
    let topic = headers.iter().find(|(name, _)| *name == TOPIC).and_then(|(_, topic)| *topic);
    let topic = String::from_utf8_lossy(topic.unwrap_or_default()).into_owned();
    let left_out = record.value.unwrap_or_default().len();
    let size = left_out.to_string();
    headers.push((LEFT_OUT, Some(size.as_bytes())));
    let mut builder = Builder::new();
    builder.push(timestamp, record.key, Some(&[]), &headers);
    Some((builder.build(None).into(), (topic, left_out)))
}

/// Copies a batch with only the records whose index lies in `kept`.
pub(super) fn rebuilt(bytes: &[u8], kept: Range<usize>) -> Sealed {
    let mut builder = Builder::with_capacity(bytes.len());
    for (timestamp, record) in records(bytes).take(kept.end).skip(kept.start) {
        builder.push_with(timestamp, record.key, record.value, record.headers, &[]);
    }
    builder.build(None).into()
}
