//! `weir mirror offsets` moves a group without skipping or repeating a record.

use super::{PATIENCE, Station, TARGET, TOPIC, abort_some, append, end, weir_centre};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_client::{
    Batch, Batches, Client, CommittedOffset, Consumer, ConsumerSettings, FetchFrom, FetchLimits,
    decode_records,
};
use weir_protocol::rng::Rng;
use weir_tests::numbered::numbers;
use weir_tests::tools::{Output, run};
use weir_tests::{Kafka, kafka, root, wait_for};

const GROUP: &str = "billing";
const BACKFILL: &str = "gw1.numbers.backfill";

impl Station {
    fn try_move(&self, options: &[&str]) -> Output {
        self.gateway.weir(&[&["mirror", "offsets", "--group", GROUP, "--json"], options].concat())
    }

    /// Waits while the group is ahead of the mirror.
    fn move_to(&self, side: &str) -> Value {
        let output = wait_for("the move", PATIENCE, || {
            Some(self.try_move(&["--to", side])).filter(|it| !it.stderr.contains("is ahead"))
        });
        serde_json::from_str(&output.success()).unwrap()
    }

    #[track_caller]
    fn refuses(&self, options: &[&str], reason: &str) {
        let output = self.try_move(options);
        assert!(output.code == Some(1) && output.stderr.contains(reason), "{output:?}");
    }
}

fn committed(client: &Client, topic: &str) -> Option<i64> {
    let all = smol::block_on(client.committed(GROUP, None, true)).unwrap();
    all.iter().find(|it| it.topic == topic).map(|it| it.offset)
}

fn commit(client: &Client, topic: &str, offset: i64) {
    let (topic, metadata) = (topic.into(), "note".into());
    let offset = CommittedOffset { topic, partition: 0, offset, leader_epoch: -1, metadata };
    smol::block_on(client.commit(GROUP, &[offset])).unwrap();
}

/// Reads up to `count` records from the group's offset, commits, and returns their numbers.
fn consume(client: &Client, topic: &str, count: usize) -> Vec<u32> {
    let (mut offset, end) = (committed(client, topic).unwrap_or(0), end(client, topic));
    let mut records = Vec::new();
    while offset < end && records.len() < count {
        let from = [FetchFrom { topic: topic.into(), partition: 0, offset }];
        let fetched = smol::block_on(client.fetch(&from, FetchLimits::default())).unwrap();
        for batch in Batches::new(&fetched[0]).map(Result::unwrap) {
            if let Batch::Data(header, bytes) = &batch {
                records.extend(decode_records(header, bytes, offset).unwrap());
            }
            let (Batch::Data(header, _) | Batch::Skipped(header)) = batch;
            offset = header.last_offset().0 + 1;
        }
    }
    commit(client, topic, records.get(count).map_or(offset, |record| record.offset));
    numbers(&records[..count.min(records.len())])
}

/// Stops the load even if an assertion fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_group_moves_to_apache_kafka_and_back_under_load() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let seed = std::env::var("AUDIT_SEED").map_or_else(|_| now(), |seed| seed.parse().unwrap());
    let centre = Kafka::started("audit-moves-centre");
    let station = Station::new("moves", &centre.bootstrap(), "");
    station.write(0..100, false);
    station.wait_until_mirrored();
    let (stop, read_count) = (AtomicBool::new(false), AtomicU32::new(0));
    let mut read = Vec::new();
    let written = std::thread::scope(|scope| {
        let load = scope.spawn(|| write_until(&station, seed, &read_count, &stop));
        let stopping = Stop(&stop);
        let mut rng = Rng::new(seed);
        for round in 0..if weir_tests::long() { 1_000 } else { 12 } {
            for (client, topic, side) in
                [(&station.local, TOPIC, "centre"), (&station.centre, TARGET, "gateway")]
            {
                let count = if rng.below(5) == 0 { usize::MAX } else { rng.below(90) as usize };
                read.extend(consume(client, topic, count));
                assert!(read.iter().copied().eq(0..read.len() as u32), "seed {seed}: {round}");
                read_count.store(read.len() as u32, Ordering::Relaxed);
                station.move_to(side);
            }
        }
        assert_eq!(station.verify(&[])["agrees"], true, "seed {seed}");
        drop(stopping);
        load.join().unwrap()
    });
    station.wait_until_mirrored();
    station.agrees(written);

    let moved = station.move_to("centre");
    let offset = committed(&station.centre, TARGET).unwrap();
    assert_eq!(moved["checkpoints_topic"], "gw1.checkpoints.internal", "{moved}");
    let mut java = kafka::script();
    java.arg("connect").arg(root().join("tests/clients/TranslateOffsets.java"));
    let translated = run(java.args([&centre.bootstrap(), "gw1", GROUP])).success();
    assert!(translated.contains(&format!("{TARGET}-0 {offset} note\n")), "{translated}");
    read.extend(consume(&station.centre, TARGET, usize::MAX));
    assert!(read.iter().copied().eq(0..written), "seed {seed}");
    refuses_a_group_with_members(&station, &station.centre, TARGET, "centre");
}

/// Writes all kinds of batches, and stays a little ahead of the reader. Returns their count.
fn write_until(station: &Station, seed: u64, read: &AtomicU32, stop: &AtomicBool) -> u32 {
    let (mut rng, mut written) = (Rng::new(!seed), 100);
    while !stop.load(Ordering::Relaxed) {
        if written > read.load(Ordering::Relaxed) + 400 {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        }
        let (is_large, count) = (rng.below(3) == 0, 1 + rng.below(60) as u32);
        station.write(written..written + count, is_large);
        written += count;
        match rng.below(12) {
            0 => abort_some(&station.local, TOPIC),
            1 => abort_some(&station.centre, TARGET),
            _ => {}
        }
    }
    written
}

fn refuses_a_group_with_members(station: &Station, client: &Client, topic: &str, side: &str) {
    let settings =
        ConsumerSettings { session_timeout: Duration::from_secs(120), ..Default::default() };
    let mut member = Consumer::in_group(client.clone(), GROUP, vec![topic.into()], settings);
    wait_for("the member to join", PATIENCE, || {
        smol::block_on(member.poll()).unwrap();
        (member.generation() > 0).then_some(())
    });
    station.refuses(&["--to", side, "--dry-run"], "active members");
    station.refuses(&["--to", side], "active members");
}

#[test]
fn a_move_is_refused_unless_it_is_exact() {
    let centre = weir_centre("refused");
    let station = Station::new("refused", &centre.bootstrap(), "");
    station.write(0..100, false);
    station.wait_until_mirrored();
    station.refuses(&[], "no committed offsets");
    commit(&station.local, TOPIC, 40);
    let preview: Value = serde_json::from_str(&station.try_move(&["--dry-run"]).success()).unwrap();
    assert_eq!(preview["offsets"][0]["target_offset"], 40);
    station.pause();
    station.write(100..110, false);
    commit(&station.local, TOPIC, 105);
    station.refuses(&[], "is ahead of the mirror");
    assert_eq!(committed(&station.centre, TARGET), None);
    refuses_a_group_with_members(&station, &station.local, TOPIC, "gateway");
}

#[test]
fn a_move_reads_little_even_without_origin_headers() {
    let centre = weir_centre("search");
    let station = Station::new("search", &centre.bootstrap(), "");
    station.write(0..3_000, true);
    station.wait_until_mirrored();
    station.pause();
    let sent = station.sent_without_headers(0..3_000);
    let group = station.route()["transactional_id"].as_str().unwrap().to_string();
    let positions = smol::block_on(station.centre.committed(&group, None, true)).unwrap();
    super::verify::recreate(&station.centre, TARGET, &[]);
    sent.chunks(30).for_each(|batch| append(&station.centre, TARGET, batch));
    smol::block_on(station.centre.commit(&group, &positions)).unwrap();
    let all = station.verify(&[])["bytes_read"].as_u64().unwrap();
    commit(&station.local, TOPIC, 1_234);
    for (side, client, topic, next) in
        [("centre", &station.centre, TARGET, 1_234), ("gateway", &station.local, TOPIC, 1_235)]
    {
        let moved = station.move_to(side);
        assert!(moved["bytes_read"].as_u64().unwrap() < all / 3, "{moved} of {all}");
        assert_eq!(consume(client, topic, 1), [next]);
    }
}

#[test]
fn a_backfill_topic_is_verified_and_moved_with_its_topic() {
    let centre = weir_centre("backfill");
    let station = Station::new("backfill", &centre.bootstrap(), "order = 'live-first'\n");
    station.write(0..100, false);
    station.wait_until_mirrored();
    station.pause();
    station.write(100..1_000, true);
    station.write(1_000..1_500, false);
    station.resume();
    assert_eq!(station.verify(&[])["agrees"], true);
    station.wait_until_mirrored();
    station.write(1_500..1_590, true);
    station.wait_until_mirrored();
    station.agrees(1_590);
    smol::block_on(station.centre.topic(BACKFILL)).expect("the backlog was overtaken");

    commit(&station.local, TOPIC, 500);
    station.move_to("centre");
    assert_eq!(consume(&station.centre, BACKFILL, 10), Vec::from_iter(500..510));
    station.move_to("gateway");
    assert_eq!(committed(&station.local, TOPIC), Some(510));
    let live = consume(&station.centre, TARGET, usize::MAX);
    station.refuses(&["--back"], "cannot express");
    let read = [consume(&station.centre, BACKFILL, usize::MAX), live].concat();
    assert_eq!(read, Vec::from_iter(510..1_590));
    station.move_to("gateway");
    assert_eq!(committed(&station.local, TOPIC), Some(1_590));
}
