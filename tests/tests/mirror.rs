//! A gateway mirrors to a real Apache Kafka. Each record must arrive once and in order, even though
//! both are killed and the link is cut or hangs. Records that cannot arrive must be reported.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use weir_bridge::client::{Acks, Broker, Client, OwnedRecord};
use weir_bridge::mirror;
use weir_core::batch::Builder;
use weir_core::rng::Rng;
use weir_core::wire::group::DeleteGroupsRequest;
use weir_core::wire::topics::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use weir_tests::numbered::{
    arrived, batch, client, create, create_with, first_timestamp, numbers, produce, records,
};
use weir_tests::{Gateway, Kafka, wait_for};

fn config(link: &str) -> String {
    format!(
        "[[mirror]]\nname = \"central\"\nbootstrap = [\"{link}\"]\ntopics = [\"plant-.*\"]\n\
         prefix = \"gw1.\"\nrequest_timeout_ms = 2000\n"
    )
}

#[test]
fn each_record_arrives_once_and_in_order_whatever_is_killed_or_cut() {
    let (per_partition, partitions) = (25_000, 4);
    let (centre, link) = Kafka::behind_a_proxy("centre");
    let address = format!("127.0.0.1:{}", link.port);
    let mut gateway = Gateway::new("gateway").config(&config(&address));
    gateway.start();
    let from = client(&gateway.bootstrap());
    smol::block_on(create(&from, "plant-a", partitions));
    let produced = Arc::new(AtomicBool::new(false));
    let done = produced.clone();
    let producer = std::thread::spawn(move || {
        let pause = Duration::from_millis(120);
        smol::block_on(produce(&from, "plant-a", partitions, per_partition, pause));
        done.store(true, Ordering::Relaxed);
    });
    let mut round = 0;
    while !produced.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(2_500));
        match round % 4 {
            0 => {
                gateway.kill();
                gateway.start();
            }
            1 => {
                link.cut();
            }
            2 => {
                link.black_hole(true);
                std::thread::sleep(Duration::from_secs(4));
                link.black_hole(false);
            }
            _ => {
                centre.signal("KILL");
                centre.start();
            }
        }
        round += 1;
    }
    producer.join().unwrap();
    assert!(round >= 4, "the records came faster than the trouble");
    let status = || gateway.http("/api/v1/mirror").map_or(String::new(), |(_, text)| text);
    let to = client(&address);
    smol::block_on(arrived(&to, status, "gw1.plant-a", partitions, per_partition));
}

/// A gateway with a route to a centre, and clients of both.
struct Way {
    gateway: Gateway,
    centre: Kafka,
    from: Client,
    to: Client,
}

impl Way {
    fn new(name: &str, more: &str) -> Way {
        let centre = Kafka::started(&format!("{name}-centre"));
        let mut gateway = Gateway::new(name).config(&(config(&centre.bootstrap()) + more));
        gateway.start();
        let (from, to) = (client(&gateway.bootstrap()), client(&centre.bootstrap()));
        Way { gateway, centre, from, to }
    }

    fn status(&self) -> String {
        self.gateway.http("/api/v1/mirror").map_or(String::new(), |(_, text)| text)
    }

    async fn arrived(&self, topic: &str, count: u32) {
        arrived(&self.to, || self.status(), topic, 1, count).await;
    }

    /// Waits until so many records stand there, markers of gaps among them.
    async fn records(&self, topic: &str, count: usize) -> Vec<OwnedRecord> {
        let start = Instant::now();
        loop {
            let found = records(&self.to, topic, 0).await;
            assert!(found.len() <= count, "{} instead of {count}", found.len());
            if found.len() == count {
                return found;
            }
            assert!(start.elapsed() < Duration::from_secs(60), "{}", self.status());
            smol::Timer::after(Duration::from_millis(200)).await;
        }
    }

    fn pause(&self) {
        self.gateway.weir(&["mirror", "pause", "central"]).success();
        wait_for("the pause", Duration::from_secs(20), || {
            self.status().contains("\"paused\"").then_some(())
        });
    }

    fn resume(&self) {
        self.gateway.weir(&["mirror", "resume", "central"]).success();
    }
}

#[test]
fn trimmed_records_leave_a_gap_marker_and_provenance_is_told() {
    let way = Way::new("mirror-gap", "");
    let Way { from, to, .. } = &way;
    smol::block_on(async {
        create(from, "plant-a", 1).await;
        produce(from, "plant-a", 1, 100, Duration::ZERO).await;
        way.arrived("gw1.plant-a", 100).await;
        way.pause();
        from.produce("plant-a", 0, batch(100..200, false), Acks::All).await.unwrap();
        delete_records(from, "plant-a", 150).await;
        // A topic and a partition that come later.
        create(from, "plant-b", 1).await;
        from.create_partitions("plant-a", 2).await.unwrap();
        from.produce("plant-a", 1, batch(0..100, false), Acks::All).await.unwrap();
        for at in (0..6_000).step_by(300) {
            let large = batch(at..at + 300, true);
            from.produce("plant-b", 0, large, Acks::All).await.unwrap();
        }
        way.resume();
        way.arrived("gw1.plant-b", 6_000).await;
        let found = way.records("gw1.plant-a", 151).await;
        let marker = &found[100];
        assert_eq!(marker.key.as_deref(), Some(mirror::GAP.as_bytes()));
        let value = String::from_utf8(marker.value.clone().unwrap().to_vec()).unwrap();
        assert!(value.starts_with(r#"{"from":100,"to":150,"#), "{value}");
        assert_eq!(numbers(&found[101..]), (150..200).collect::<Vec<_>>());
        let header = |name: &str| {
            let found = found[120].headers.iter().find(|(key, _)| key == name);
            String::from_utf8(found.unwrap().1.clone().unwrap().to_vec()).unwrap()
        };
        let told = [mirror::HEADER_TOPIC, mirror::HEADER_PARTITION, mirror::HEADER_OFFSET];
        assert_eq!(told.map(header), ["plant-a", "0", "169"]);
        assert_eq!(found[120].timestamp, first_timestamp() + 169);
        // What came large and compressed comes as it was, once it is known what the link carries.
        let passed = records(to, "gw1.plant-b", 0).await;
        assert!(passed[5_700..].iter().all(|record| record.headers.is_empty()));
        let grown = numbers(&records(to, "gw1.plant-a", 1).await);
        assert_eq!(grown, (0..100).collect::<Vec<_>>());
    });
}

#[test]
fn what_the_target_refuses_comes_in_another_shape_or_as_a_gap() {
    let way = Way::new("mirror-refused", "");
    let (from, hour) = (&way.from, 3_600_000);
    smol::block_on(async {
        let configs = [("max.message.bytes", "10000"), ("message.timestamp.after.max.ms", "1000")];
        create_with(&way.to, "gw1.plant-a", 1, &configs).await;
        create(from, "plant-a", 1).await;
        from.produce("plant-a", 0, batch(0..100, true), Acks::All).await.unwrap();
        let mut ahead = Builder::new();
        for number in 100..103 {
            let value = format!("{number}:{}", "x".repeat(100));
            ahead.push(first_timestamp() + hour, None, Some(value.as_bytes()), &[]);
        }
        from.produce("plant-a", 0, ahead.build(None).into(), Acks::All).await.unwrap();
        let mut rng = Rng::new(1);
        let huge: Vec<u8> = (0..30_000).map(|_| rng.below(256) as u8).collect();
        let mut builder = Builder::new();
        builder.push(first_timestamp(), None, Some(&huge), &[]);
        from.produce("plant-a", 0, builder.build(None).into(), Acks::All).await.unwrap();
        from.produce("plant-a", 0, batch(104..200, false), Acks::All).await.unwrap();
        let found = way.records("gw1.plant-a", 200).await;
        assert_eq!(numbers(&found[..103]), (0..103).collect::<Vec<_>>());
        assert_eq!(found[101].timestamp, -1);
        assert_eq!(found[103].key.as_deref(), Some(mirror::GAP.as_bytes()));
        assert_eq!(numbers(&found[104..]), (104..200).collect::<Vec<_>>());
    });
}

#[test]
fn what_the_target_forgets_is_not_sent_twice() {
    let mut way = Way::new("mirror-forgotten", "pass_through_bytes = 0\n");
    smol::block_on(async {
        create(&way.from, "plant-a", 1).await;
        produce(&way.from, "plant-a", 1, 1_000, Duration::ZERO).await;
        way.arrived("gw1.plant-a", 1_000).await;
        let status: serde_json::Value = serde_json::from_str(&way.status()).unwrap();
        let group = status["routes"][0]["transactional_id"].as_str().unwrap().to_string();
        // A gateway that is killed has not saved the newest positions: the records there tell them.
        for (from, is_killed) in [(1_000, false), (1_100, true)] {
            if is_killed {
                way.gateway.kill();
            } else {
                assert!(way.gateway.stop().success());
            }
            assert_eq!(way.to.committed(&group, None, true).await.unwrap().len(), 1);
            let forget = DeleteGroupsRequest { groups_names: vec![group.clone()] };
            let answer = way.to.request(Broker::Group(&group), &forget).await.unwrap();
            assert!(!answer.results[0].error_code.is_error());
            way.gateway.start();
            let records = batch(from..from + 100, false);
            way.from.produce("plant-a", 0, records, Acks::All).await.unwrap();
            way.arrived("gw1.plant-a", from + 100).await;
        }
    });
    drop(way.centre);
}

async fn delete_records(client: &Client, topic: &str, offset: i64) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: topic.into(),
            partitions: vec![DeleteRecordsPartition { partition_index: 0, offset }],
        }],
        timeout_ms: 10_000,
    };
    let to = Broker::Leader(topic, 0);
    let answer = client.request(to, &request).await.unwrap();
    assert_eq!(answer.topics[0].partitions[0].low_watermark, offset);
}
