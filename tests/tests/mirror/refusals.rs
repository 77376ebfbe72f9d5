//! Records that cannot arrive are reported, and a target that forgets gets no duplicates.

use crate::mirror::way::{Way, delete_records};
use std::time::Duration;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_protocol::rng::Rng;
use weir_tests::numbered::{
    batch, create, create_with, first_timestamp, numbers, produce, records,
};

pub fn trimmed_records_leave_a_gap_marker_and_provenance_is_told(mut way: Way) {
    way.start("");
    let Way { from, to, .. } = &way;
    smol::block_on(async {
        create(from, "plant-a", 1).await;
        produce(from, "plant-a", 1, 100, Duration::ZERO).await;
        way.arrived("plant-a", 100).await;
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
        way.arrived("plant-b", 6_000).await;
        let found = way.records("plant-a", 151).await;
        let marker = &found[100];
        assert_eq!(marker.key.as_deref(), Some(weir_mirror::GAP.as_bytes()));
        let value = String::from_utf8(marker.value.clone().unwrap().to_vec()).unwrap();
        assert!(value.starts_with(r#"{"from":100,"to":150,"#), "{value}");
        assert_eq!(numbers(&found[101..]), (150..200).collect::<Vec<_>>());
        let header = |name: &str| {
            let found = found[120].headers.iter().find(|(key, _)| key == name);
            String::from_utf8(found.unwrap().1.clone().unwrap().to_vec()).unwrap()
        };
        let told =
            [weir_mirror::HEADER_TOPIC, weir_mirror::HEADER_PARTITION, weir_mirror::HEADER_OFFSET];
        assert_eq!(told.map(header), ["plant-a", "0", "169"]);
        assert_eq!(found[120].timestamp, first_timestamp() + 169);
        way.from.produce("plant-b", 0, batch(6_000..6_025, true), Acks::All).await.unwrap();
        way.arrived("plant-b", 6_025).await;
        let compressed = records(to, &way.target("plant-b"), 0).await;
        assert!(compressed.iter().all(|record| !record.headers.is_empty()));
        let grown = numbers(&records(to, &way.target("plant-a"), 1).await);
        assert_eq!(grown, (0..100).collect::<Vec<_>>());
    });
}

pub fn what_the_target_refuses_comes_in_another_shape_or_as_a_gap(mut way: Way) {
    way.start("");
    let target = way.target("plant-a");
    let (from, hour) = (&way.from, 3_600_000);
    smol::block_on(async {
        let configs = [("max.message.bytes", "10000"), ("message.timestamp.after.max.ms", "1000")];
        create_with(&way.to, &target, 1, &configs).await;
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
        let found = way.records("plant-a", 200).await;
        assert_eq!(numbers(&found[..103]), (0..103).collect::<Vec<_>>());
        assert_eq!(found[101].timestamp, -1);
        assert_eq!(found[103].key.as_deref(), Some(weir_mirror::GAP.as_bytes()));
        assert_eq!(numbers(&found[104..]), (104..200).collect::<Vec<_>>());
    });
}

pub fn what_the_target_forgets_is_not_sent_twice(mut way: Way) {
    way.start("");
    smol::block_on(async {
        create(&way.from, "plant-a", 1).await;
        produce(&way.from, "plant-a", 1, 1_000, Duration::ZERO).await;
        way.arrived("plant-a", 1_000).await;
        // A gateway that is killed has not saved the newest positions: the records there tell them.
        for (from, is_killed) in [(1_000, false), (1_100, true)] {
            if is_killed {
                way.gateway.kill();
            } else {
                assert!(way.gateway.stop().success());
            }
            way.expire_positions().await;
            way.gateway.start();
            let records = batch(from..from + 100, false);
            way.from.produce("plant-a", 0, records, Acks::All).await.unwrap();
            way.arrived("plant-a", from + 100).await;
        }
    });
}
