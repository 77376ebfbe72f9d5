//! Encodes the Produce requests of the ingest.
//!
//! This bypasses `weir_protocol::wire`, so that each batch is copied at most once, into the
//! request. It stays there until the response arrives. The layout is that of Produce 11, a flexible
//! version.

use super::partition::Home;
use super::sealed::{HEADROOM, Sealed};
use super::{Ingest, PRODUCE_VERSION};
use bytes::Bytes;
use weir_protocol::client_ids::MQTT_CLIENT_ID;
use weir_protocol::haste::Haste;
use weir_protocol::local;
use weir_protocol::wire::ApiKey;

/// Time that a leader waits for its followers before it responds. Responses arrive in order, so one
/// stalled partition delays all others of that leader, while a resent batch is appended only once.
/// The leader stops waiting for a dead follower after a second or two.
const REPLICATION_TIMEOUT_MS: i32 = 5_000;

const ACKS_ALL: i16 = -1;

/// With this value, the node may respond to its MQTT broker before the flush.
const ACKS_LAZY: i16 = 1;

impl Ingest {
    /// Encodes a request with the batch last marked as sent in each of these partitions, which must
    /// be sorted by topic.
    pub(super) fn encode(
        &mut self,
        included: &[usize],
        batches_bytes: usize,
        (is_lazy, haste): (bool, Haste<&str>),
    ) -> Bytes {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let mut first =
            included.first().and_then(|it| self.partitions[*it].sent_mut().take_buffer());
        // The request ends with three empty lists of tagged fields.
        let capacity = batches_bytes + HEADROOM * included.len() + 3;
        let mut out = Vec::with_capacity(if first.is_some() { HEADROOM } else { capacity });
        let is_local = self.local.is_used();
        let client_id = if is_local { local::CLIENT_ID } else { MQTT_CLIENT_ID };
        put_head(&mut out, self.correlation_id, client_id, (is_lazy, haste));
        let same_topic =
            |a: &usize, b: &usize| self.partitions[*a].topic == self.partitions[*b].topic;
        let topics: Vec<&[usize]> = included.chunk_by(same_topic).collect();
        put_length(&mut out, topics.len());
        let (mut start, mut ranges) = (0, Vec::with_capacity(included.len()));
        for numbers in topics {
            let name = &self.topics[self.partitions[numbers[0]].topic].spec.name;
            let name = if is_local { local::TOPIC } else { name };
            put_length(&mut out, name.len());
            out.extend_from_slice(name.as_bytes());
            put_length(&mut out, numbers.len());
            for number in numbers {
                let partition = &self.partitions[*number];
                let index = if let Home::Local(it) = partition.home { it } else { partition.index };
                out.extend_from_slice(&index.to_be_bytes());
                let len =
                    first.as_ref().map_or_else(|| partition.sent().len(), |it| it.len() - HEADROOM);
                put_length(&mut out, len);
                if let Some(mut buffer) = first.take() {
                    start = HEADROOM - out.len();
                    buffer[start..HEADROOM].copy_from_slice(&out);
                    buffer.reserve_exact(capacity - buffer.len());
                    out = buffer;
                } else {
                    out.extend_from_slice(partition.sent());
                }
                ranges.push(out.len() - len..out.len());
                out.push(0);
            }
            out.push(0);
        }
        out.push(0);
        let buffer = Bytes::from(out);
        for (number, range) in included.iter().zip(ranges) {
            *self.partitions[*number].sent_mut() = Sealed::Plain(buffer.slice(range));
        }
        buffer.slice(start..)
    }
}

fn put_head(
    out: &mut Vec<u8>,
    correlation_id: i32,
    client_id: &str,
    (is_lazy, haste): (bool, Haste<&str>),
) {
    out.extend_from_slice(&(ApiKey::Produce as i16).to_be_bytes());
    out.extend_from_slice(&PRODUCE_VERSION.to_be_bytes());
    out.extend_from_slice(&correlation_id.to_be_bytes());
    out.extend_from_slice(&[0, client_id.len() as u8]);
    out.extend_from_slice(client_id.as_bytes());
    haste.put_tagged(out);
    // No transactional id.
    out.push(0);
    out.extend_from_slice(&(if is_lazy { ACKS_LAZY } else { ACKS_ALL }).to_be_bytes());
    out.extend_from_slice(&REPLICATION_TIMEOUT_MS.to_be_bytes());
}

/// The length of a compact string or array.
fn put_length(out: &mut Vec<u8>, len: usize) {
    weir_protocol::bytes::put_uvarint(out, len as u32 + 1);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ingest::{AckToken, Kind, LOCAL, PartitionMetadata, Record, TopicMetadata};
    use std::time::{Duration, Instant};
    use weir_protocol::batch::{self, HEADER_BYTES};
    use weir_protocol::types::NodeId;
    use weir_protocol::wire::produce::ProduceRequest;
    use weir_protocol::wire::{Message, decode_request_header};

    /// One topic for each value, with the longest name that Kafka allows.
    fn with_values(values: &[&[u8]], now: Instant) -> Ingest {
        let mut ingest = Ingest::new(NodeId(1), 7, 0);
        for (number, value) in values.iter().enumerate() {
            let topic = ingest.topic(&number.to_string().repeat(249), 1, Kind::Plain);
            let partitions = vec![PartitionMetadata { end: 0, leader: NodeId(1) }];
            ingest.opened(topic, &TopicMetadata { partitions, ..TopicMetadata::default() }, now);
            let record = Record { timestamp: 1, key: b"k", value: Some(value), headers: &[] };
            ingest.push(ingest.partition_for(topic, b"k"), &record, AckToken::Untracked, now);
        }
        ingest
    }

    fn values_of(request: &Bytes) -> Vec<Vec<u8>> {
        let (header, mut reader) = decode_request_header(request).unwrap();
        assert_eq!(header.haste, Some(Haste::Hurried("ü".repeat(50))));
        let request = ProduceRequest::decode(&mut reader, PRODUCE_VERSION).unwrap();
        reader.finish().unwrap();
        let value = |mut records: Bytes| {
            let (_, batch) = batch::next_batch(&mut records).unwrap().unwrap();
            let record = batch::records(&batch[HEADER_BYTES..], 1).next().unwrap().unwrap();
            record.value.unwrap().to_vec()
        };
        let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        partitions.map(|partition| value(partition.records.pieces()[0].clone())).collect()
    }

    #[test]
    fn large_and_small_batches_arrive_intact_and_can_be_sent_again() {
        let (large, small) = (&b"large".repeat(50_000)[..], &b"small"[..]);
        for values in [&[large][..], &[large, small], &[small, large], &[large, large, small]] {
            let now = weir_net::runtime::now();
            let mut ingest = with_values(values, now);
            for _ in 0..2 {
                ingest.hurry("ü".repeat(500));
                assert!(values_of(&ingest.request(LOCAL, now).unwrap()) == values);
                ingest.disconnected(LOCAL, now);
                ingest.resume(now + Duration::from_secs(3));
            }
        }
    }

    #[test]
    fn a_large_batch_is_not_copied_into_its_request() {
        let mut ingest = with_values(&[&vec![1; 1 << 20]], weir_net::runtime::now());
        let batch = ingest.partitions[0].send();
        let (address, len) = (batch.as_ptr(), batch.len());
        assert!(
            ingest.encode(&[0], len, (false, Haste::Patient)).as_ptr_range().contains(&address)
        );
    }
}
