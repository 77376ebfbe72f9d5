//! Tests how the source's batches are converted for the target.

use bytes::Bytes;
use weir_client::{OwnedRecord, compress, decode_records};
use weir_protocol::batch::{
    self, Builder, Codec, Header, next_batch, seal, stamp, stamp_append_time,
};
use weir_protocol::types::Offset;

use crate::gap::Gap;
use crate::origin::{HEADER_CLUSTER, HEADER_OFFSET, HEADER_TIMESTAMP, Origin};
use crate::send::rebatch::{Rebatcher, Rules, Workarounds};

fn rebatcher(change: impl FnOnce(&mut Rules)) -> Rebatcher {
    let origin = Origin {
        cluster: "gateway".into(),
        target_cluster: "centre".into(),
        topic: "t".into(),
        partition: 3,
        site: None,
        is_shared: false,
    };
    let mut rules = Rules {
        sends_original: false,
        batch_bytes: 10_000,
        unsupported_codecs: Vec::new(),
        dense: false,
        workarounds: Workarounds::default(),
        end: i64::MAX,
    };
    change(&mut rules);
    Rebatcher::new(origin, rules, 100)
}

/// Builds a source batch at an offset. Its records have 50 bytes, and a `weir.cluster` header for
/// each id in `from`.
fn source(at: i64, values: &[&str], codec: Codec, from: &[&str]) -> (Header, Bytes) {
    let mut builder = Builder::new();
    for value in values {
        let headers: Vec<_> = from.iter().map(|id| (HEADER_CLUSTER, Some(id.as_bytes()))).collect();
        builder.push(1_000, Some(b"k"), Some(value.as_bytes()), &headers);
    }
    let (header, section) = builder.into_section();
    let mut sealed = seal(header, codec, &compress::compress(codec, &section).unwrap(), None);
    stamp(&mut sealed, Offset(at), 7);
    next_batch(&mut Bytes::from(sealed)).unwrap().unwrap()
}

fn take(rebatcher: &mut Rebatcher, batch: (Header, Bytes)) {
    rebatcher.batch(&batch.0, &batch.1);
}

/// Mirrored records, without gap markers.
fn records(rebatcher: &Rebatcher) -> i32 {
    let batches = rebatcher.batches.iter().filter(|batch| !batch.is_marker);
    batches.map(|batch| batch.header.records_count).sum()
}

fn gaps(rebatcher: &Rebatcher) -> usize {
    rebatcher.batches.iter().filter(|batch| batch.is_marker).count()
}

/// The records of every batch, as the target's consumers see them.
fn arrived(rebatcher: &mut Rebatcher) -> Vec<Vec<OwnedRecord>> {
    rebatcher.close();
    let decode = |batch: &crate::send::rebatch::TargetBatch| {
        let sealed = seal(batch.header, batch.codec, &batch.section, None);
        let (header, batch) = next_batch(&mut Bytes::from(sealed)).unwrap().unwrap();
        assert_eq!((header.base_offset.0, header.producer_id), (0, -1));
        assert_eq!(header.records_count, header.last_offset_delta + 1);
        decode_records(&header, &batch, 0).unwrap()
    };
    rebatcher.batches.iter().map(decode).collect()
}

fn header(record: &OwnedRecord, name: &str) -> Option<String> {
    let found = record.headers.iter().find(|(key, _)| key == name)?;
    Some(String::from_utf8(found.1.clone()?.to_vec()).unwrap())
}

fn values(records: &[OwnedRecord]) -> Vec<String> {
    records.iter().map(|r| String::from_utf8(r.value.clone().unwrap().to_vec()).unwrap()).collect()
}

/// Incompressible text.
fn noise(len: usize) -> String {
    let mut rng = weir_protocol::rng::Rng::new(len as u64);
    (0..len).map(|_| char::from(b'!' + rng.below(90) as u8)).collect()
}

#[test]
fn small_batches_become_one_with_provenance_whatever_their_codec() {
    let mut rebatcher = rebatcher(|_| ());
    take(&mut rebatcher, source(100, &["a", "b"], Codec::None, &[]));
    take(&mut rebatcher, source(102, &["c"], Codec::Snappy, &["elsewhere"]));
    take(&mut rebatcher, source(110, &["d"], Codec::Lz4, &[]));
    let arrived = arrived(&mut rebatcher);
    assert_eq!(arrived.len(), 1);
    assert_eq!(values(&arrived[0]), ["a", "b", "c", "d"]);
    let offsets: Vec<_> = arrived[0].iter().filter_map(|r| header(r, HEADER_OFFSET)).collect();
    assert_eq!(offsets, ["100", "101", "102", "110"]);
    assert_eq!((rebatcher.batches[0].first, rebatcher.batches[0].last), (100, 110));
    assert_eq!((rebatcher.position, records(&rebatcher)), (111, 4));
}

#[test]
fn a_position_inside_a_batch_skips_the_mirrored_records() {
    let mut rebatcher = rebatcher(|_| ());
    take(&mut rebatcher, source(98, &["x", "y", "a"], Codec::Zstd, &[]));
    take(&mut rebatcher, source(95, &["x"], Codec::None, &[]));
    assert_eq!(values(&arrived(&mut rebatcher)[0]), ["a"]);
    assert_eq!(rebatcher.position, 101);
}

#[test]
fn only_a_batch_that_is_too_large_to_unpack_passes_through() {
    let (large, huge) = (noise(30_000), "x".repeat(9 << 20));
    let mut rebatcher = rebatcher(|_| ());
    take(&mut rebatcher, source(100, &[&large], Codec::Gzip, &[]));
    take(&mut rebatcher, source(101, &[&huge, "b"], Codec::Zstd, &[]));
    take(&mut rebatcher, source(103, &["c"], Codec::None, &[]));
    let offset = |record: &OwnedRecord| header(record, HEADER_OFFSET);
    let offsets: Vec<_> = arrived(&mut rebatcher).concat().iter().map(offset).collect();
    assert_eq!(offsets, [Some("100".into()), None, None, Some("103".into())]);
    let batch = &rebatcher.batches[1];
    assert!(batch.passed && (batch.first, batch.last) == (101, 102));

    // The target has rejected it as it was.
    let mut rebatcher = self::rebatcher(|rules| rules.workarounds.unpack_until = 101);
    take(&mut rebatcher, source(100, &[&huge], Codec::Zstd, &[]));
    assert_eq!(offset(&arrived(&mut rebatcher)[0][0]).unwrap(), "100");
}

#[test]
fn the_append_time_of_a_batch_becomes_that_of_its_records() {
    let mut batch = source(100, &["a"], Codec::Gzip, &[]).1.to_vec();
    stamp_append_time(&mut batch, 5_000);
    let mut rebatcher = rebatcher(|_| ());
    take(&mut rebatcher, next_batch(&mut Bytes::from(batch)).unwrap().unwrap());
    assert_eq!(arrived(&mut rebatcher)[0][0].timestamp, 5_000);
}

/// The headers that a route of `cluster` appends to a record of that topic's partition 3.
fn route<'a>(cluster: &'a str, topic: &'a str) -> Vec<(&'static str, &'a str)> {
    let place = [("weir.topic", topic), ("weir.partition", "3"), (HEADER_OFFSET, "7")];
    [&[(HEADER_CLUSTER, cluster)], &place[..]].concat()
}

/// Mirrors one batch of records with these keys and headers. Returns the keys that arrive, or for a
/// gap marker its offsets, and the number of loops.
fn mirrored(records: &[(&str, Vec<(&str, &str)>)], value: &str) -> (Vec<String>, u64) {
    let mut builder = Builder::new();
    for (key, headers) in records {
        let headers: Vec<_> = headers.iter().map(|(k, v)| (*k, Some(v.as_bytes()))).collect();
        builder.push(1_000, Some(key.as_bytes()), Some(value.as_bytes()), &headers);
    }
    let (header, section) = builder.into_section();
    let packed = compress::compress(Codec::Zstd, &section).unwrap();
    let mut sealed = seal(header, Codec::Zstd, &packed, None);
    stamp(&mut sealed, Offset(100), 7);
    let mut rebatcher = rebatcher(|rules| rules.batch_bytes = 100_000);
    take(&mut rebatcher, next_batch(&mut Bytes::from(sealed)).unwrap().unwrap());
    let arrived = arrived(&mut rebatcher);
    let name = |(batch, records): (&crate::send::rebatch::TargetBatch, &Vec<OwnedRecord>)| {
        let key = |one: &OwnedRecord| String::from_utf8_lossy(one.key.as_ref().unwrap()).into();
        match batch.is_marker {
            true => vec![format!("{}-{}", batch.first, batch.last)],
            false => records.iter().map(key).collect(),
        }
    };
    assert_eq!(rebatcher.position, 100 + records.len() as i64);
    (rebatcher.batches.iter().zip(&arrived).flat_map(name).collect(), rebatcher.loops)
}

#[test]
fn records_that_routes_bring_back_do_not_loop() {
    let records = [
        ("ring", [route("gateway", "t"), route("elsewhere", "t")].concat()),
        ("onwards", route("elsewhere", "t")),
        ("from the target", route("centre", "t")),
        ("from its backup", route("centre.0badcafe", "t")),
        ("from our backup", [route("gateway.0badcafe", "t"), route("elsewhere", "t")].concat()),
    ];
    assert_eq!(mirrored(&records, "x"), (vec!["onwards".to_string()], 4));
}

#[test]
fn headers_of_a_client_hide_no_record() {
    let marker = [vec![("weir.gap", "trimmed")], route("gateway", "t")].concat();
    let records = [
        ("own id", vec![(HEADER_CLUSTER, "gateway")]),
        ("target's id", vec![(HEADER_CLUSTER, "centre")]),
        ("copied back", route("gateway", "t")),
        ("copied back", route("gateway", "t")),
        ("reply", [route("gateway", "t"), route("centre", "commands")].concat()),
        ("round and round", route("gateway", "renamed").repeat(3)),
        ("weir.gap", marker),
    ];
    let wanted = ["own id", "target's id", "102-103", "reply", "105-105"].map(String::from);
    assert_eq!(mirrored(&records, "x"), (wanted.to_vec(), 4));
}

#[test]
fn rejected_records_are_split_then_lose_their_timestamp_then_become_a_gap() {
    let mut rebatcher = rebatcher(|rules| {
        rules.workarounds.split_until = 104;
        rules.workarounds.split_records = 2;
        rules.workarounds.untimed_until = 101;
        rules.workarounds.records = vec![(102, "too large".into())];
    });
    take(&mut rebatcher, source(100, &["a", "b", "c", "d", "e", "f", "g"], Codec::None, &[]));
    let arrived = arrived(&mut rebatcher);
    let counts: Vec<_> = arrived.iter().map(Vec::len).collect();
    assert_eq!(counts, [2, 1, 4]);
    assert_eq!((arrived[0][0].timestamp, arrived[0][1].timestamp), (-1, 1_000));
    assert_eq!(header(&arrived[0][0], HEADER_TIMESTAMP).unwrap(), "1000");
    assert_eq!(values(&arrived[1]), [r#"{"from":102,"to":103,"reason":"too large"}"#]);
    assert_eq!(header(&arrived[1][0], crate::GAP).unwrap(), "too large");
    assert_eq!((gaps(&rebatcher), records(&rebatcher), rebatcher.position), (1, 6, 107));
}

#[test]
fn only_timestamps_that_are_ahead_are_removed() {
    let _world = super::world::World::start();
    let now = weir_net::runtime::wall_ms();
    let day = 86_400_000;
    let batch = |at: i64| {
        let mut builder = Builder::new();
        for timestamp in [now, now + 2 * day, now + 1] {
            builder.push(timestamp, None, Some(b"v"), &[]);
        }
        let mut sealed = builder.build(None);
        stamp(&mut sealed, Offset(at), 7);
        next_batch(&mut Bytes::from(sealed)).unwrap().unwrap()
    };
    let mut first = rebatcher(|_| ());
    take(&mut first, batch(100));
    first.close();
    let mut workarounds = Workarounds::default();
    workarounds.remove_timestamps(&first.batches[0], [101].into_iter());
    let mut rebatcher = rebatcher(|rules| rules.workarounds = workarounds);
    take(&mut rebatcher, batch(100));
    // The device's next batch is corrected without another rejection.
    take(&mut rebatcher, batch(103));
    let times: Vec<_> = arrived(&mut rebatcher)[0].iter().map(|r| r.timestamp).collect();
    assert_eq!(times, [now, -1, now + 1, now, -1, now + 1]);
}

#[test]
fn a_record_that_just_fits_is_sent_separately_without_headers() {
    let mut rebatcher = rebatcher(|rules| rules.workarounds.headerless = [101].into());
    take(&mut rebatcher, source(100, &["a", "b", "c"], Codec::None, &[]));
    let arrived = arrived(&mut rebatcher);
    let headers: Vec<_> = arrived.iter().map(|records| records[0].headers.len()).collect();
    assert_eq!((arrived.len(), headers), (3, vec![4, 0, 4]));
}

#[test]
fn a_batch_is_closed_before_it_grows_too_large() {
    let mut rebatcher = rebatcher(|_| ());
    let (value, huge) = (noise(3_000), noise(30_000));
    for at in 100..104 {
        take(&mut rebatcher, source(at, &[&value], Codec::None, &[]));
    }
    take(&mut rebatcher, source(104, &[&huge], Codec::None, &[]));
    take(&mut rebatcher, source(105, &["small"], Codec::None, &[]));
    let counts: Vec<_> = arrived(&mut rebatcher).iter().map(Vec::len).collect();
    assert_eq!(counts, [3, 1, 1, 1]);
}

#[test]
fn damaged_records_leave_a_gap_and_a_batch_that_cannot_be_unpacked_passes_through() {
    let mut rebatcher = rebatcher(|_| ());
    let (header, batch) = source(100, &["a", "b"], Codec::None, &[]);
    let cut = batch::seal(header, Codec::None, &batch[61..batch.len() - 1], None);
    let (header, batch) = next_batch(&mut Bytes::from(cut)).unwrap().unwrap();
    rebatcher.batch(&Header { base_offset: Offset(100), ..header }, &batch);
    let (header, _) = source(102, &["c"], Codec::Zstd, &[]);
    let garbage = seal(header, Codec::Zstd, b"no zstd at all", None);
    rebatcher.batch(&Header { base_offset: Offset(102), ..header }, &Bytes::from(garbage));
    assert_eq!((gaps(&rebatcher), rebatcher.position, rebatcher.batches.len()), (1, 103, 2));
    assert!(rebatcher.batches[1].passed);
}

#[test]
fn a_gap_marker_stays_in_order_between_records() {
    let mut rebatcher = rebatcher(|_| ());
    take(&mut rebatcher, source(100, &["a"], Codec::None, &[]));
    rebatcher.gap(&Gap { from: 101, to: 200, reason: "a \"quoted\" reason".into() });
    take(&mut rebatcher, source(200, &["b"], Codec::None, &[]));
    let arrived = arrived(&mut rebatcher);
    let marker = r#"{"from":101,"to":200,"reason":"a \"quoted\" reason"}"#;
    let found: Vec<_> = arrived.iter().flat_map(|records| values(records)).collect();
    assert_eq!(found, ["a", marker, "b"]);
}

#[test]
fn a_hole_is_a_gap_where_nothing_is_compacted() {
    for (dense, expected) in [(false, 0), (true, 1)] {
        let mut rebatcher = rebatcher(|rules| rules.dense = dense);
        take(&mut rebatcher, source(98, &["x", "y", "a"], Codec::None, &[]));
        take(&mut rebatcher, source(101, &["b"], Codec::None, &[]));
        take(&mut rebatcher, source(110, &["c"], Codec::None, &[]));
        assert_eq!((gaps(&rebatcher), rebatcher.position), (expected, 111));
    }
}
