//! The node's side of what is read for subscribers.

use super::world::World;
use crate::client::OwnedRecord;
use crate::mqtt::delivery::{Kind, RETAINED};
use crate::mqtt::net::fetch::Next;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use weir_core::batch::{Builder, ProducerStamp, stamp};
use weir_core::error::ErrorCode;
use weir_core::types::Offset;
use weir_core::wire::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use weir_core::wire::{ApiKey, Frame, Message, decode_request_header, encode_response};

/// Requests that wait, and what this life of the gateway has written.
#[derive(Default)]
pub(super) struct Fetches {
    pub waiting: BTreeMap<Kind, Bytes>,
    /// Where the logs ended when the gateway started.
    pub ended: BTreeMap<(String, i32), usize>,
    /// Where partitions begin whose oldest records retention took.
    pub starts: BTreeMap<(String, i32), usize>,
    /// Offsets of retained messages that compaction took.
    pub compacted: BTreeSet<usize>,
    /// The node is slow: so many answers come.
    pub answers_left: Option<usize>,
}

impl World {
    /// Answers what can be answered; whether that was anything.
    pub fn serve_fetches(&mut self) -> bool {
        let mut moved = self.place_readers();
        for kind in [Kind::New, Kind::Missed] {
            if self.fetches.waiting.contains_key(&kind)
                && self.hub.is_fetch_outdated(self.node, kind, self.now)
            {
                self.fetches.waiting.remove(&kind);
                self.hub.delivery.readers.disconnected(self.node, kind);
            }
            let clock = self.clock();
            match self.hub.fetch(self.node, kind, clock) {
                Next::Ask(request) => _ = self.fetches.waiting.insert(kind, request),
                Next::Settle => moved = true,
                Next::Nothing => {}
            }
            let Some(request) = self.fetches.waiting.get(&kind).cloned() else { continue };
            if self.fetches.answers_left == Some(0) {
                continue;
            }
            let Some(reply) = self.fetch(&request, kind) else { continue };
            self.fetches.waiting.remove(&kind);
            if let Some(left) = &mut self.fetches.answers_left {
                *left -= 1;
            }
            let clock = self.clock();
            self.hub.fetched((self.node, kind), reply, clock).expect("an answer to what was asked");
            moved = true;
        }
        moved
    }

    fn place_readers(&mut self) -> bool {
        // Here all records are of one moment.
        for moment in std::mem::take(&mut self.hub.delivery.moments) {
            self.hub.delivery.replay_from(moment, Some(0));
        }
        let places = self.hub.delivery.readers.take_unplaced();
        for place in &places {
            let (topic, index) = self.hub.ingest.name(*place);
            let end = self.logs.get(&(topic.to_string(), index)).map_or(0, Vec::len);
            self.hub.delivery.readers.placed(*place, end as i64);
        }
        if !places.is_empty() {
            self.hub.unblock();
        }
        let is_lost = self.topics.lost.as_deref() == Some(RETAINED);
        let retained = self.hub.delivery.retained.ask_end().filter(|_| !is_lost);
        if is_lost {
            self.hub.retained_ends(None);
        } else if retained.is_some() {
            let end = self.logs.get(&(RETAINED.to_string(), 0)).map_or(0, Vec::len);
            self.hub.retained_ends(Some(end as i64));
        }
        !places.is_empty() || retained.is_some()
    }

    /// `None`: there is nothing new, so it waits.
    fn fetch(&self, request: &Bytes, kind: Kind) -> Option<Frame> {
        let (header, mut reader) = decode_request_header(request).expect("a header");
        let request = FetchRequest::decode(&mut reader, header.api_version).expect("a Fetch");
        let mut response = FetchResponse::default();
        let mut is_new = kind == Kind::Missed;
        for topic in request.topics {
            let mut partitions = Vec::new();
            for part in topic.partitions {
                let key = (topic.topic.clone(), part.partition);
                let log = self.logs.get(&key).map_or(&[][..], Vec::as_slice);
                let (from, end) = (part.fetch_offset as usize, log.len());
                let own_from = self.fetches.ended.get(&key).copied().unwrap_or(0);
                let start = self.fetches.starts.get(&key).copied().unwrap_or(0);
                let is_there = |(offset, _): &(usize, _)| {
                    key.0 != RETAINED || !self.fetches.compacted.contains(offset)
                };
                let few = log.iter().enumerate().skip(from).filter(is_there);
                let few = few.take(if from < start { 0 } else { self.fetch_records_max });
                let batches = few.flat_map(|(offset, record)| {
                    let is_own =
                        record.timestamp % 16 == i64::from(self.node.0) && offset >= own_from;
                    batch(record, offset, is_own)
                });
                is_new |= from < end;
                let is_lost = self.topics.lost.as_ref() == Some(&key.0);
                let out = from < start || from > end;
                let error_code = match out {
                    _ if is_lost => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                    true => ErrorCode::OFFSET_OUT_OF_RANGE,
                    false => ErrorCode::NONE,
                };
                partitions.push(PartitionData {
                    partition_index: part.partition,
                    error_code,
                    high_watermark: end as i64,
                    log_start_offset: start as i64,
                    records: Bytes::from(batches.collect::<Vec<u8>>()).into(),
                    ..Default::default()
                });
            }
            let topic = topic.topic;
            response.responses.push(FetchableTopicResponse {
                topic,
                partitions,
                ..Default::default()
            });
        }
        let version = header.api_version;
        is_new.then(|| encode_response(&response, ApiKey::Fetch, version, header.correlation_id))
    }
}

fn batch(record: &OwnedRecord, offset: usize, is_own: bool) -> Vec<u8> {
    let mut builder = Builder::new();
    let headers: Vec<_> =
        record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    builder.push(record.timestamp, key, value, &headers);
    let own =
        ProducerStamp { producer_id: 7, producer_epoch: 0, base_sequence: 0, transactional: false };
    let mut bytes = builder.build(is_own.then_some(own));
    if record.is_external {
        weir_core::batch::stamp_external(&mut bytes);
    }
    stamp(&mut bytes, Offset(offset as i64), 0);
    bytes
}
