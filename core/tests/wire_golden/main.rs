//! Bytes captured from real clients, and the responses of Apache Kafka 4.3.1.
//!
//! `golden/*.txt` has one frame per line: request or response, version, client name, and the frame
//! in hexadecimal without its size. A proxy between client and broker captured them.
#![allow(clippy::unwrap_used)]

mod counting;
mod fuzz;

use bytes::Bytes;
use weir_protocol::bytes::Reader;
use weir_protocol::rng::Rng;
use weir_protocol::wire::consumer_offsets::{
    self, ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue,
    ConsumerGroupMetadataValue, ConsumerGroupPart, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue,
    GroupMetadataValue, Key, OffsetCommitValue, StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue, Value,
};
use weir_protocol::wire::decode_request_header;
use weir_protocol::wire::streams_group::Topology;
use weir_protocol::wire::transaction_state::{self, TransactionLogValue};
use weir_protocol::wire::unserved::UNSERVED;
use weir_protocol::wire::{AnyRequest, AnyResponse, ApiKey, CLIENT, SUPPORTED, Writer};

struct Golden {
    key: ApiKey,
    version: i16,
    is_request: bool,
    client: String,
    bytes: Bytes,
}

fn golden() -> Vec<Golden> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let mut frames = Vec::new();
    for range in CLIENT {
        let file = format!("{folder}/{}.txt", range.key.name());
        let text = std::fs::read_to_string(&file).unwrap_or_else(|e| panic!("{file}: {e}"));
        frames.extend(text.lines().map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let [side, version, client, bytes] = words[..] else { panic!("{file}: {line}") };
            Golden {
                key: range.key,
                version: version.parse().unwrap(),
                is_request: side == "request",
                client: client.into(),
                bytes: unhex(bytes),
            }
        }));
    }
    frames
}

fn unhex(text: &str) -> Bytes {
    let digits = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(digits).collect()
}

/// Decodes an entire frame and encodes it again, including the header.
fn again(golden: &Golden, bytes: &Bytes) -> Option<Vec<u8>> {
    let (key, version) = (golden.key, golden.version);
    let mut writer = Writer::default();
    if golden.is_request {
        let (header, mut reader) = decode_request_header(bytes).ok()?;
        let head = bytes.len() - reader.remaining();
        let request = AnyRequest::decode(ApiKey::from_code(header.api_key)?, version, &mut reader);
        writer.put(&bytes[..head]);
        request.ok()?.encode(&mut writer, version);
    } else {
        let head = 4 + usize::from(key.has_flexible_response_header(version));
        let mut reader = Reader::new(bytes.clone());
        writer.put(reader.slice(head).ok()?);
        AnyResponse::decode(key, version, &mut reader).ok()?.encode(&mut writer, version);
    }
    Some(writer.into_vec())
}

#[test]
fn frames_of_clients_and_kafka_are_read_and_written_back_unchanged() {
    for golden in golden() {
        let what = (golden.key, golden.version, golden.is_request, &golden.client);
        let bytes = again(&golden, &golden.bytes).unwrap_or_else(|| panic!("{what:?} is refused"));
        assert!(bytes == golden.bytes, "{what:?}\n{bytes:02x?}\n{:02x?}", &golden.bytes[..]);
    }
}

/// Only brokers send this request, and current ones use version 5. `wire_oracle` checks it against
/// Kafka's schema.
const UNHEARD: &[(ApiKey, i16)] = &[(ApiKey::AddPartitionsToTxn, 4)];

#[test]
fn every_served_version_has_been_captured_from_a_client_and_from_kafka() {
    let heard = golden();
    let mut unheard = Vec::new();
    for range in SUPPORTED {
        for version in range.min.max(0)..=range.max {
            // No client speaks Metadata 0 any more.
            if !range.key.serves(version) || (range.key, version) == (ApiKey::Metadata, 0) {
                continue;
            }
            let is_heard = |is_request| {
                let what = (range.key, version, is_request);
                heard.iter().any(|g| (g.key, g.version, g.is_request) == what)
            };
            if !is_heard(true) || !is_heard(false) {
                unheard.push((range.key, version));
            }
        }
    }
    assert_eq!(unheard, UNHEARD);
}

#[test]
fn every_api_of_kafka_is_served_or_there_is_a_reason() {
    let heard = golden().into_iter().filter(|it| it.key == ApiKey::ApiVersions && !it.is_request);
    let of_kafka = heard.max_by_key(|it| it.version).unwrap();
    let mut reader = Reader::new(of_kafka.bytes.slice(4..));
    let answer = AnyResponse::decode(ApiKey::ApiVersions, of_kafka.version, &mut reader);
    let Ok(AnyResponse::ApiVersions(answer)) = answer else { panic!("{answer:?}") };
    let mut apis: Vec<i16> = answer.api_keys.iter().map(|api| api.api_key).collect();
    apis.sort_unstable();
    let served = SUPPORTED.iter().map(|range| range.key as i16);
    let mut decided: Vec<i16> = served.chain(UNSERVED.iter().map(|api| api.key)).collect();
    decided.sort_unstable();
    assert_eq!(decided, apis);
}

/// Decodes damaged bytes, which may or may not be rejected, and checks that allocations stay in
/// proportion.
fn check_bounded(golden: &Golden, bytes: Bytes, damage: &str) {
    let len = bytes.len();
    let (_, allocated) = counting::allocated(|| again(golden, &bytes));
    assert!(
        allocated <= 1024 + 64 * len,
        "{allocated} bytes for {len} of {:?} {}: {damage}",
        golden.key,
        golden.version,
    );
}

#[test]
fn every_prefix_of_a_frame_is_refused_or_read_within_bounds() {
    for golden in golden() {
        for len in 0..golden.bytes.len() {
            check_bounded(&golden, golden.bytes.slice(..len), "prefix");
        }
    }
}

#[test]
fn a_frame_with_a_bit_flipped_is_refused_or_read_within_bounds() {
    let mut rng = Rng::new(1);
    for golden in golden() {
        for at in 0..golden.bytes.len() {
            let mut bytes = golden.bytes.to_vec();
            bytes[at] ^= 1 << rng.below(8);
            check_bounded(&golden, bytes.into(), &format!("byte {at}"));
        }
    }
}

#[test]
fn kafka_s_own_consumer_offsets_are_read_and_written_back_unchanged() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/__consumer_offsets.txt");
    let text = std::fs::read_to_string(file).unwrap();
    let (mut offsets, mut groups, mut parts) = (0, 0, 0);
    for line in text.lines() {
        let (key, value) = line.split_once(' ').unwrap();
        let key_bytes = unhex(key);
        let key = Key::decode(key_bytes.clone()).unwrap();
        assert_eq!(key.encode(), key_bytes);
        if value == "-" {
            continue; // A tombstone.
        }
        let value = unhex(value);
        let version = i16::from_be_bytes([value[0], value[1]]);
        let again = match key {
            Key::Offset(_) => {
                offsets += 1;
                let value: OffsetCommitValue =
                    consumer_offsets::decode_value(value.clone()).unwrap();
                consumer_offsets::encode_value(&value, version)
            }
            Key::ConsumerGroup(part, _) => {
                parts += 1;
                written_back(part, &value)
            }
            _ => {
                groups += 1;
                let value: GroupMetadataValue =
                    consumer_offsets::decode_value(value.clone()).unwrap();
                consumer_offsets::encode_value(&value, version)
            }
        };
        assert_eq!(again, value);
    }
    assert!(offsets > 0 && groups > 0 && parts > 0);
}

/// Decodes and re-encodes the value of a consumer group record.
fn written_back(part: ConsumerGroupPart, value: &Bytes) -> Vec<u8> {
    fn again<V: Value>(value: &Bytes) -> Vec<u8> {
        consumer_offsets::encode_value(
            &consumer_offsets::decode_value::<V>(value.clone()).unwrap(),
            0,
        )
    }
    use ConsumerGroupPart::*;
    match part {
        GroupMetadata => again::<ConsumerGroupMetadataValue>(value),
        MemberMetadata => again::<ConsumerGroupMemberMetadataValue>(value),
        TargetAssignmentMetadata => again::<ConsumerGroupTargetAssignmentMetadataValue>(value),
        TargetAssignmentMember => again::<ConsumerGroupTargetAssignmentMemberValue>(value),
        CurrentMemberAssignment => again::<ConsumerGroupCurrentMemberAssignmentValue>(value),
        RegularExpression => again::<ConsumerGroupRegularExpressionValue>(value),
        StreamsGroupMetadata => again::<StreamsGroupMetadataValue>(value),
        StreamsMemberMetadata => again::<StreamsGroupMemberMetadataValue>(value),
        StreamsTargetAssignmentMetadata => {
            again::<ConsumerGroupTargetAssignmentMetadataValue>(value)
        }
        StreamsTargetAssignmentMember => again::<StreamsGroupTargetAssignmentMemberValue>(value),
        StreamsCurrentMemberAssignment => again::<StreamsGroupCurrentMemberAssignmentValue>(value),
        StreamsTopology => again::<Topology>(value),
    }
}

#[test]
fn kafka_s_own_transaction_state_is_read_and_written_back_unchanged() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/__transaction_state.txt");
    for line in std::fs::read_to_string(file).unwrap().lines() {
        let (key, value) = line.split_once(' ').unwrap();
        let (key, value) = (unhex(key), unhex(value));
        let id = transaction_state::decode_key(key.clone()).unwrap().unwrap();
        assert_eq!(transaction_state::encode_key(&id), key);
        let version = i16::from_be_bytes([value[0], value[1]]);
        let decoded: TransactionLogValue = consumer_offsets::decode_value(value.clone()).unwrap();
        assert_eq!(consumer_offsets::encode_value(&decoded, version), value);
    }
}
