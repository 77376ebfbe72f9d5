//! `weir mirror verify` names every kind of difference, and reports none where there is none.

use super::{PATIENCE, Station, TARGET, TOPIC, abort_some, append, end, trim, weir_centre};
use serde_json::json;
use std::process::Command;
use weir_client::{Client, OwnedRecord};
use weir_tests::numbered::{client, create, create_with, first_timestamp, records};
use weir_tests::{Gateway, release_binary, tools, wait_for};

fn record(key: &str, value: &str) -> OwnedRecord {
    OwnedRecord {
        offset: 0,
        timestamp: first_timestamp(),
        key: Some(key.to_string().into()),
        value: Some(value.to_string().into()),
        headers: Vec::new(),
        is_external: false,
    }
}

pub(super) fn recreate(client: &Client, topic: &str, configs: &[(&str, &str)]) {
    smol::block_on(client.delete_topic(topic)).unwrap();
    smol::block_on(create_with(client, topic, 1, configs));
}

#[test]
fn each_kind_of_difference_is_named_with_and_without_origin_headers() {
    type Edit = fn(&mut Vec<OwnedRecord>, usize);
    let edits: [(&str, &[&str], Edit); 8] = [
        ("missing", &[], |all, at| drop(all.remove(at))),
        ("duplicated", &[], |all, at| all.insert(at, all[at].clone())),
        ("duplicated", &[], |all, at| all.push(all[at].clone())),
        ("reordered", &[], |all, at| all.swap(at, at + 1)),
        ("changed", &["key"], |all, at| all[at].key = Some("other".into())),
        ("changed", &["value"], |all, at| all[at].value = None),
        ("changed", &["headers"], |all, at| all[at].headers.insert(0, ("h".into(), None))),
        ("changed", &["timestamp"], |all, at| all[at].timestamp += 1),
    ];
    let count = if weir_tests::long() { 1_000_000 } else { 600 };
    let centre = weir_centre("differences");
    let station = Station::new("differences", &centre.bootstrap(), "");
    station.write(0..300, false);
    station.write(300..390, true);
    station.write(390..count, false);
    station.wait_until_mirrored();
    station.agrees(count);
    station.pause();
    let originals = station.sent_without_headers(300..390);
    for (kind, fields, edit) in edits {
        for at in [345, count as usize - 100] {
            let mut edited = originals.clone();
            edit(&mut edited, at);
            edited.insert(320, record("another", "producer"));
            recreate(&station.centre, TARGET, &[]);
            append(&station.centre, TARGET, &edited);
            let result = station.verify(&["central"]);
            let found = &result["partitions"][0]["difference"];
            let found = json!([found["kind"], found["offset"], found["fields"]]);
            assert_eq!(found, json!([kind, at, fields]), "{result}");
        }
    }
    let output = station.gateway.weir(&["mirror", "verify"]);
    assert!(output.stdout.contains("has changed in its timestamp"), "{output:?}");
}

#[test]
fn gaps_retention_aborts_and_other_producers_are_no_difference() {
    let centre = weir_centre("explained");
    let station = Station::new("explained", &centre.bootstrap(), "");
    station.write(0..100, false);
    station.wait_until_mirrored();
    abort_some(&station.centre, TARGET);
    append(&station.centre, TARGET, &[record("another", "producer")]);
    station.write(100..190, true);
    abort_some(&station.local, TOPIC);
    append(&station.local, TOPIC, &vec![record("same", "same"); 10]);
    station.wait_until_mirrored();
    assert_eq!(station.agrees(200)["others"], 1);

    trim(&station.centre, TARGET, 40);
    assert_eq!(station.agrees(160)["unchecked"], 40);
    trim(&station.local, TOPIC, 130);
    assert_eq!(station.agrees(70)["unchecked"], 0);

    station.pause();
    let lost = end(&station.local, TOPIC);
    station.write(200..300, false);
    station.agrees(70);
    trim(&station.local, TOPIC, lost + 50);
    station.resume();
    station.wait_until_mirrored();
    let gap = &station.agrees(50)["gaps"][0];
    assert_eq!(json!([gap["from"], gap["to"]]), json!([lost, lost + 50]));

    station.pause();
    recreate(&station.local, TOPIC, &[]);
    station.write(1_000..1_120, false);
    station.agrees(0);
    station.resume();
    station.wait_until_mirrored();
    station.agrees(120);
}

#[test]
fn compaction_on_either_side_is_no_difference() {
    let compacted = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "100"),
        ("max.compaction.lag.ms", "100"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let centre = weir_centre("compacted");
    let station = Station::new("compacted", &centre.bootstrap(), "");
    let all: Vec<_> = (0..300).map(|n| record(&format!("{}", n % 7), &format!("{n}"))).collect();
    // The gateway's newest batch neither loses records nor supersedes older ones.
    all.chunks(293).for_each(|batch| append(&station.local, TOPIC, batch));
    station.wait_until_mirrored();
    for (gateway, client, topic, unchecked) in
        [(&centre, &station.centre, TARGET, 293), (&station.gateway, &station.local, TOPIC, 7)]
    {
        for (name, value) in compacted {
            gateway
                .weir(&["topic", "alter", topic, "--config", &format!("{name}={value}")])
                .success();
        }
        wait_for("compaction", PATIENCE, || {
            (smol::block_on(records(client, topic, 0)).len() <= 14).then_some(())
        });
        assert_eq!(station.agrees(7)["unchecked"], unchecked);
    }
}

/// The centre looks as if the mirror had read from a replica that was further in its compaction.
#[test]
fn a_superseded_record_without_a_copy_is_missing_only_if_the_topic_is_not_compacted() {
    let centre = weir_centre("superseded");
    let station = Station::new("superseded", &centre.bootstrap(), "");
    let all: Vec<_> = (0..30).map(|n| record(&format!("{}", n % 7), &format!("{n}"))).collect();
    append(&station.local, TOPIC, &all);
    station.wait_until_mirrored();
    station.pause();
    let mut copies = smol::block_on(records(&station.centre, TARGET, 0));
    copies.retain(|copy| !(5..24).contains(&copy.offset));
    recreate(&station.centre, TARGET, &[]);
    append(&station.centre, TARGET, &copies);
    let missing = || {
        let report = &station.verify(&[])["partitions"][0];
        json!([report["missing"], report["difference"]["offset"]])
    };
    assert_eq!(missing(), json!([19, 5]));

    for config in ["min.compaction.lag.ms=3600000", "cleanup.policy=compact"] {
        station.gateway.weir(&["topic", "alter", TOPIC, "--config", config]).success();
    }
    assert_eq!(missing(), json!([1, 23]), "it is the newest record of its key");
    append(&station.local, TOPIC, &[record("2", "not sent yet")]);
    assert_eq!(station.agrees(11)["unchecked"], 19);

    station.gateway.weir(&["topic", "alter", TOPIC, "--config", "cleanup.policy=delete"]).success();
    assert_eq!(missing(), json!([19, 5]), "earlier compaction excuses nothing");
    let notes = station.verify(&[])["partitions"][0]["notes"].to_string();
    assert!(notes.contains("used to be compacted"), "{notes}");
}

#[test]
fn a_time_limit_reads_only_its_part() {
    let centre = weir_centre("limited");
    let station = Station::new("limited", &centre.bootstrap(), "");
    station.write(0..20_000, false);
    station.wait_until_mirrored();
    let all = station.verify(&[])["bytes_read"].as_u64().unwrap();
    let [since, until] = [19_000, 19_500].map(|number| (first_timestamp() + number).to_string());
    let part = station.verify(&["--topic", TOPIC, "--since", &since, "--until", &until]);
    assert_eq!(part["partitions"][0]["verified"], 500, "{part}");
    assert!(part["bytes_read"].as_u64().unwrap() < all, "{part} of {all}");
    for (options, code) in [(["--topic", "other"], 1), (["--since", "soon"], 2)] {
        let output = station.gateway.weir(&[&["mirror", "verify"], &options[..]].concat());
        assert_eq!(output.code, Some(code), "{output:?}");
    }
}

#[test]
fn what_the_centre_rejects_or_rewrites_is_no_difference() {
    let centre = weir_centre("strict");
    let configs = [("max.message.bytes", "2000"), ("message.timestamp.before.max.ms", "86400000")];
    smol::block_on(create_with(&client(&centre.bootstrap()), TARGET, 1, &configs));
    let station = Station::new("strict", &centre.bootstrap(), "");
    let mut rng = weir_protocol::rng::Rng::new(1);
    let mut noise = |bytes| OwnedRecord {
        value: Some((0..bytes).map(|_| rng.below(256) as u8).collect()),
        ..record("k", "")
    };
    let old = OwnedRecord { timestamp: 1_000, ..record("k", "old") };
    append(&station.local, TOPIC, &[noise(10), old, noise(1_900), noise(5_000), noise(10)]);
    station.wait_until_mirrored();
    let report = station.agrees(4);
    assert_eq!(json!([report["gap_count"], report["gaps"][0]["from"]]), json!([1, 3]));
}

#[test]
fn both_histories_of_a_restored_gateway_are_told_apart() {
    let centre = weir_centre("restored");
    let mut station = Station::new("restored", &centre.bootstrap(), "");
    station.write(0..100, false);
    station.wait_until_mirrored();
    let backup = station.gateway.folder().join("backup");
    station.gateway.weir(&["backup", backup.to_str().unwrap()]).success();
    station.write(100..200, false);
    station.wait_until_mirrored();
    let identity = station.route()["transactional_id"].clone();
    station.gateway.stop();
    std::fs::remove_dir_all(station.gateway.data()).unwrap();
    let mut restore = Command::new(release_binary());
    tools::run(restore.arg("restore").arg(&backup).arg("--data").arg(station.gateway.data()))
        .success();
    station.gateway.start();
    station.write(500..550, false);
    wait_for("the new identity", PATIENCE, || {
        let id = &station.route()["transactional_id"];
        (*id != identity && *id != "").then_some(())
    });
    station.wait_until_mirrored();
    assert_eq!(station.agrees(150)["others"], 100);
}

#[test]
fn the_mirror_must_be_named_if_there_are_several() {
    let centre = weir_centre("several");
    let route = |name: &str| {
        let centre = centre.bootstrap();
        format!("[[mirror]]\nname = '{name}'\nbootstrap = ['{centre}']\ntopics = ['{name}']\n")
    };
    let mut gateway = Gateway::new("audit-several").config(&(route("a") + &route("b")));
    gateway.start();
    smol::block_on(create(&client(&gateway.bootstrap()), "a", 2));
    let output = gateway.weir(&["mirror", "verify"]);
    assert!(output.code == Some(2) && output.stderr.contains("a, b"), "{output:?}");
    assert_eq!(gateway.weir(&["mirror", "verify", "c"]).code, Some(1));
    gateway.weir(&["mirror", "verify", "a"]).success();
    gateway.weir(&["mirror", "verify", "b"]).success();
}
