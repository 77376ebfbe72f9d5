//! Tests named sites and shared topics between simulated clusters.

use weir_client::centre::Centre;
use weir_client::compress::compress;
use weir_client::{Acks, CommittedOffset, OwnedRecord, partition_of_key};
use weir_protocol::batch::{Builder, Codec, seal};
use weir_protocol::wire::ApiKey;

use crate::gap::Gap;
use crate::settings::{Partitioning, Route};
use crate::tests::world::{Process, World, block_on, produce, wait};
use crate::{GAP, HEADER_SITE, State};

fn route(site: &str, partition: Partitioning) -> Route {
    Route { site: Some(site.into()).filter(|_| !site.is_empty()), partition, ..Route::default() }
}

fn shared(source: &Centre, target: &Centre, site: &str) -> Process {
    Process::with(source, target, route(site, Partitioning::Site))
}

fn header<'a>(record: &'a OwnedRecord, name: &str) -> Vec<&'a str> {
    let named = record.headers.iter().filter(|(key, _)| key == name);
    named.map(|(_, value)| std::str::from_utf8(value.as_deref().unwrap()).unwrap()).collect()
}

/// The records of a topic at the target, by partition.
fn partitions(target: &Centre, topic: &str) -> Vec<Vec<OwnedRecord>> {
    let count = block_on(target.client().topic(topic)).map_or(0, |it| it.partitions.len());
    (0..count).map(|partition| target.records(topic, partition)).collect()
}

fn count(target: &Centre) -> usize {
    partitions(target, "m.t").concat().len()
}

/// A site whose source partitions have numbered records, `site-partition:number`.
struct Site {
    name: &'static str,
    source: Centre,
    ends: Vec<i64>,
}

impl Site {
    fn new(name: &'static str, partitions: usize) -> Site {
        let source = Centre::named(name, 1);
        source.create("t", partitions);
        Site { name, source, ends: vec![0; partitions] }
    }

    fn write(&mut self, partition: usize, count: i64) {
        let mut builder = Builder::new();
        for number in self.ends[partition]..self.ends[partition] + count {
            let value = format!("{}-{partition}:{number}", self.name);
            builder.push(1_000, None, Some(value.as_bytes()), &[]);
        }
        self.ends[partition] += count;
        let (client, batch) = (self.source.client(), builder.build(None).into());
        block_on(client.produce("t", partition as i32, batch, Acks::All)).unwrap();
    }

    fn write_all(&mut self, count: i64) {
        (0..self.ends.len()).for_each(|partition| self.write(partition, count));
    }

    /// Waits until each record is at the target once, and in order within each partition there.
    /// Returns the numbers of the partitions that have any.
    fn check(&self, target: &Centre, process: &Process, run: &str) -> Vec<usize> {
        let mut used = Vec::new();
        let has_all = || {
            let lanes = ["m.t", "m.t.backfill"].map(|topic| partitions(target, topic));
            self.ends.iter().enumerate().all(|(source, end)| {
                let (tag, mut all) = (format!("{}-{source}:", self.name), Vec::new());
                for (index, records) in lanes.iter().flat_map(|lane| lane.iter().enumerate()) {
                    let number = |record: &OwnedRecord| {
                        let value = std::str::from_utf8(record.value.as_deref()?).ok()?;
                        value.strip_prefix(&tag)?.parse::<i64>().ok()
                    };
                    let numbers: Vec<i64> = records.iter().filter_map(number).collect();
                    assert!(numbers.is_sorted(), "OrderKept: {tag} {run}");
                    used.extend(numbers.first().map(|_| index));
                    all.extend(numbers);
                }
                all.sort_unstable();
                assert!(all.is_sorted_by(|a, b| a < b), "UpstreamExactlyOnce: {tag} {run}");
                all.len() as i64 == *end
            })
        };
        wait(run, has_all, || format!("{:#?}", process.handle.snapshot()));
        used.sort_unstable();
        used.dedup();
        used
    }
}

#[test]
fn a_lost_position_is_recovered_from_under_the_records_of_other_sites() {
    let _world = World::start();
    let (mut site, target) = (Site::new("pump", 2), Centre::named("centre", 1));
    target.create("m.t", 1);
    site.write_all(5);
    let process = shared(&site.source, &target, site.name);
    process.wait("the first records", |route| route.records == 10);
    process.stop();
    produce(&target, "m.t", "others", 0..5_000);
    // The next commit arrives, and the gateway loses power before it learns of that.
    let process = shared(&site.source, &target, site.name);
    process.wait("the renewal", |route| route.transactions > 0);
    site.write_all(5);
    site.check(&target, &process, "the second records");
    drop(process);
    produce(&target, "m.t", "others", 0..21_000);
    target.forget_positions();
    site.write_all(5);
    site.check(&target, &shared(&site.source, &target, site.name), "after the expiry");
}

#[test]
fn an_unconfirmed_first_transaction_is_found_after_a_change_to_a_shared_topic() {
    let _world = World::start();
    let (mut site, target) = (Site::new("pump", 2), Centre::named("centre", 1));
    site.write_all(5);
    target.script(|script| script.lose_response = Some(ApiKey::EndTxn));
    let process = Process::with(&site.source, &target, route(site.name, Partitioning::Source));
    wait("the first records", || count(&target) == 10, String::new);
    drop(process);
    target.forget_positions();
    site.write_all(5);
    site.check(&target, &shared(&site.source, &target, site.name), "after the change");
}

#[test]
fn a_recreated_shared_topic_is_noticed_although_others_have_filled_it() {
    let _world = World::start();
    let (mut site, target) = (Site::new("pump", 2), Centre::named("centre", 1));
    target.create("m.t", 1);
    site.write_all(5);
    let process = shared(&site.source, &target, site.name);
    process.wait("the first records", |route| route.records == 10);
    target.create("m.t", 1);
    produce(&target, "m.t", "others", 0..100);
    site.write_all(5);
    site.check(&target, &process, "the new topic");
}

#[test]
fn copies_of_one_card_share_a_partition_without_losing_records() {
    let _world = World::start();
    let (mut first, target) = (Site::new("pump", 3), Centre::named("centre", 1));
    first.write_all(5);
    let process = shared(&first.source, &target, "pump");
    process.wait("the first records", |route| route.records == 15);
    process.stop();
    assert_eq!(partitions(&target, "m.t").len(), 32);
    block_on(target.client().create_partitions("m.t", 33)).unwrap();
    let mut second = Site { name: "copy", source: first.source.copy(), ends: vec![0; 3] };
    let processes = [&first, &second].map(|site| shared(&site.source, &target, "pump"));
    for _ in 0..5 {
        first.write_all(2);
        second.write_all(2);
    }
    let used = first.check(&target, &processes[0], "the original");
    assert_eq!(used, [partition_of_key(b"pump", 32) as usize]);
    assert_eq!(second.check(&target, &processes[1], "the copy"), used);
}

#[test]
fn keys_and_headers_name_the_site_whatever_a_client_claims() {
    let _world = World::start();
    for partition in [Partitioning::Source, Partitioning::Site] {
        let (source, target) = (Centre::named("site", 1), Centre::named("centre", 1));
        source.create("t", 1);
        produce(&source, "t", "trimmed", 0..1);
        let settings = route("pump", partition);
        let process = Process::with(&source, &target, settings.clone());
        process.wait("the first record", |route| route.records == 1);
        process.stop();
        produce(&source, "t", "trimmed", 1..2);
        source.trim("t");
        let mut builder = Builder::new();
        builder.push(1_000, Some(b"a/b"), Some(b"1"), &[(HEADER_SITE, Some(b"other"))]);
        builder.push(1_000, Some(b""), None, &[]);
        let (batch, section) = builder.into_section();
        let batch = seal(batch, Codec::Lz4, &compress(Codec::Lz4, &section).unwrap(), None);
        block_on(source.client().produce("t", 0, batch.into(), Acks::All)).unwrap();
        let process = Process::with(&source, &target, settings);
        process.wait("the other records", |route| route.records == 2);

        let records = partitions(&target, "m.t").concat();
        let keys: Vec<_> = records.iter().map(|it| it.key.as_deref().map(<[u8]>::to_vec)).collect();
        let expected = match partition {
            Partitioning::Source => [None, Some(GAP), Some("a/b"), Some("")],
            Partitioning::Site => ["pump", "pump/weir.gap", "pump/a/b", "pump/"].map(Some),
        };
        assert_eq!(keys, expected.map(|key| key.map(Vec::from)));
        assert!(records.iter().all(|record| header(record, HEADER_SITE) == ["pump"]));
        assert_eq!(header(&records[1], GAP), [Gap::TRIMMED]);
        assert_eq!(header(&records[2], "original.weir.site"), ["other"]);
        assert_eq!(records[3].value, None);
    }
}

#[test]
fn a_route_keeps_the_identity_with_which_it_first_reached_the_target() {
    let _world = World::start();
    for (names, identity) in [(["", "a", "b"], "weir.c.r"), (["a", "b", ""], "weir.site.a.c.r")] {
        let (mut site, target) = (Site::new("c", 1), Centre::named("centre", 1));
        // Being configured does not count.
        target.stop_node(1);
        let process = Process::with(&site.source, &target, route("", Partitioning::Source));
        process.wait("a failure", |route| matches!(route.state, State::BackingOff { .. }));
        drop(process);
        target.start_node(1);
        for name in names {
            site.write_all(5);
            let process = Process::with(&site.source, &target, route(name, Partitioning::Source));
            site.check(&target, &process, name);
            assert_eq!(process.handle.snapshot().routes[0].transactional_id, identity);
        }
    }
}

#[test]
fn a_route_of_the_first_release_keeps_its_positions_when_its_site_is_named() {
    let _world = World::start();
    for partition in [Partitioning::Source, Partitioning::Site] {
        let (mut site, target) = (Site::new("c", 2), Centre::named("centre", 1));
        site.write_all(30);
        target.create("m.t", 2);
        let offsets = [0, 1].map(|partition| CommittedOffset {
            topic: "m.t".into(),
            partition,
            offset: 20,
            leader_epoch: -1,
            metadata: format!("weir1 {} 0-19@0+20", "01".repeat(16)),
        });
        block_on(target.client().commit("weir.c.r", &offsets)).unwrap();
        let process = Process::with(&site.source, &target, route("pump", partition));
        process.wait("the rest", |route| route.records > 0 && route.lag == 0);
        assert_eq!(count(&target), 20);
        assert_eq!(process.handle.snapshot().routes[0].transactional_id, "weir.c.r");
    }
}

#[test]
fn a_shared_topic_that_cannot_hold_the_positions_is_reported_and_left_alone() {
    let _world = World::start();
    let (mut site, target) = (Site::new("pump", 101), Centre::named("centre", 1));
    target.create("m.t", 1);
    site.write(100, 1);
    let process = shared(&site.source, &target, site.name);
    process.wait("the reason", |it| it.refused.iter().any(|it| it.reason.contains("needs 2")));
    assert_eq!((partitions(&target, "m.t").len(), count(&target)), (1, 0));
    block_on(target.client().create_partitions("m.t", 2)).unwrap();
    process.rediscover();
    process.wait("the record", |route| route.records == 1);
}
