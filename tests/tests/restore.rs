//! The behaviour of mirrors, consumers and producers when a gateway is rolled back, by `weir
//! restore` or by copying its files.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use weir_client::{Acks, Broker, OwnedRecord};
use weir_mirror::GAP;
use weir_protocol::wire::producers::InitProducerIdRequest;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::loopback::Loop;
use weir_tests::numbered::{batch, client, create, numbers, try_records};
use weir_tests::tools::run;
use weir_tests::{Gateway, folder, wait_for};

const TOPIC: &str = "numbers";
/// Records in each backup or image. The later ones reuse source offsets.
const SAVED: usize = 100;

/// A gateway that mirrors to another one.
struct Station {
    gateway: Gateway,
    centre: Gateway,
}

impl Station {
    fn new(name: &str) -> Station {
        let mut centre = Gateway::new(&format!("{name}-centre")).set("flash.bytes=128MiB");
        centre.start();
        let route = format!(
            "[[mirror]]\nname = 'centre'\nbootstrap = ['{}']\ntopics = ['{TOPIC}']\n\
             prefix = 'gw.'\nlinger_ms = 10\n",
            centre.bootstrap()
        );
        let mut gateway = Gateway::new(name).set("flash.bytes=128MiB").config(&route);
        gateway.start();
        smol::block_on(create(&client(&gateway.bootstrap()), TOPIC, 1));
        // A starting mirror finds the topic immediately.
        gateway.restart();
        Station { gateway, centre }
    }

    fn write(&self, numbers: Range<u32>) {
        let client = client(&self.gateway.bootstrap());
        smol::block_on(client.produce(TOPIC, 0, batch(numbers, false), Acks::All)).unwrap();
    }

    /// Writes records and waits until the last one is at the centre.
    fn mirror(&self, numbers: Range<u32>) {
        self.write(numbers.clone());
        self.wait_for(numbers.end - 1);
    }

    fn wait_for(&self, number: u32) {
        wait_for("the record is mirrored", Duration::from_secs(90), || {
            numbers(&self.at_centre().0).contains(&number).then_some(())
        });
    }

    /// The records at the centre, and the gap markers.
    fn at_centre(&self) -> (Vec<OwnedRecord>, Vec<OwnedRecord>) {
        let (client, topic) = (client(&self.centre.bootstrap()), format!("gw.{TOPIC}"));
        let is_there = smol::block_on(client.topic(&topic)).is_ok();
        let records = is_there.then(|| smol::block_on(try_records(&client, &topic, 0)).ok());
        let is_data = |record: &OwnedRecord| record.key.as_deref() != Some(GAP.as_bytes());
        records.flatten().unwrap_or_default().into_iter().partition(is_data)
    }

    /// The centre has the numbers up to `count`, no source offset twice, and this many markers.
    fn check(&self, count: u32, markers_count: usize) {
        self.wait_for(count - 1);
        let (records, markers) = self.at_centre();
        assert_eq!(numbers(&records), (0..count).collect::<Vec<_>>());
        let origin = |record: &OwnedRecord| {
            let is_origin = |name: &str| name == "weir.cluster" || name == "weir.offset";
            record.headers.iter().filter(|(name, _)| is_origin(name)).cloned().collect::<Vec<_>>()
        };
        let later = &records[SAVED..];
        assert_eq!(later.iter().map(origin).collect::<BTreeSet<_>>().len(), later.len());
        assert_eq!(markers.len(), markers_count, "{markers:?}");
    }

    fn backup(&self) {
        let folder = self.gateway.folder().join("backup");
        self.gateway.weir(&["backup", folder.to_str().unwrap()]).success();
    }

    /// Loses the card and restores the backup, without starting the gateway.
    fn restore(&mut self) {
        self.gateway.kill();
        let (backup, data) = (self.gateway.folder().join("backup"), self.gateway.data());
        fs::remove_dir_all(&data).unwrap();
        let restore = ["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()];
        self.gateway.weir(&restore).success();
    }

    /// Starts the gateway without a link, writes records, and restarts it with the link.
    fn write_offline(&mut self, numbers: Range<u32>) {
        let centre = self.centre.bootstrap();
        let online = self.gateway.reconfigure(|it| it.replace(&centre, "127.0.0.1:1"));
        self.gateway.start();
        self.write(numbers);
        assert!(self.gateway.stop().success());
        self.gateway.reconfigure(|_| online.clone());
        self.gateway.start();
    }

    fn leader_epoch(&self) -> i32 {
        let topic = smol::block_on(client(&self.gateway.bootstrap()).topic(TOPIC)).unwrap();
        topic.partitions[0].leader_epoch
    }

    fn epoch_end(&self, epoch: i32) -> i64 {
        let client = client(&self.gateway.bootstrap());
        smol::block_on(client.epoch_end(TOPIC, 0, epoch)).unwrap().unwrap().offset
    }

    fn producer_id(&self) -> i64 {
        let (client, request) =
            (client(&self.gateway.bootstrap()), InitProducerIdRequest::default());
        smol::block_on(client.request(Broker::Any, &request)).unwrap().producer_id
    }
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").args(["-aT", "--sparse=always"]).arg(from).arg(to)).success();
}

#[test]
fn after_a_restore_the_centre_gets_each_record_once_and_clients_see_new_ids() {
    for restarts in [0, 2] {
        let mut station = Station::new(&format!("restore-{restarts}"));
        station.mirror(0..100);
        station.backup();
        (0..restarts).for_each(|_| station.gateway.restart());
        station.mirror(100..200);
        let (epoch, producer_id) = (station.leader_epoch(), station.producer_id());
        station.restore();
        station.write_offline(200..350);
        station.check(350, 1);
        assert!(station.leader_epoch() > epoch && station.producer_id() > producer_id);
        assert_eq!(station.epoch_end(epoch), 100, "consumers are told where the log forks");
    }
}

#[test]
fn a_backlog_arrives_once_however_often_its_backup_is_restored() {
    let mut station = Station::new("restore-twice");
    station.mirror(0..50);
    station.gateway.weir(&["mirror", "pause", "centre"]).success();
    wait_for("the route pauses", Duration::from_secs(30), || {
        let status = station.gateway.http("/api/v1/mirror")?.1;
        status.contains(r#""state":"paused""#).then_some(())
    });
    station.write(50..100);
    station.backup();
    for (round, new) in [(1, 100..130), (2, 130..300)] {
        station.restore();
        station.gateway.start();
        station.write(new.clone());
        station.gateway.weir(&["mirror", "resume", "centre"]).success();
        station.check(new.end, round);
    }
}

#[test]
fn a_backup_from_between_a_restore_and_the_next_contact_repeats_nothing() {
    let mut station = Station::new("restore-chain");
    station.mirror(0..100);
    station.backup();
    station.restore();
    let centre = station.centre.bootstrap();
    let online = station.gateway.reconfigure(|it| it.replace(&centre, "127.0.0.1:1"));
    station.gateway.start();
    station.write(100..150);
    station.backup();
    station.gateway.reconfigure(|_| online.clone());
    station.gateway.restart();
    station.mirror(150..200);
    station.restore();
    station.write_offline(200..300);
    station.check(300, 2);
}

#[test]
fn new_records_that_are_deleted_before_the_next_contact_get_a_gap_marker() {
    let mut station = Station::new("restore-trimmed");
    station.mirror(0..100);
    station.backup();
    station.mirror(100..200);
    station.restore();
    let centre = station.centre.bootstrap();
    let online = station.gateway.reconfigure(|it| it.replace(&centre, "127.0.0.1:1"));
    station.gateway.start();
    station.write(1_000..1_050);
    station.write(200..250);
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 150 }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
    smol::block_on(client(&station.gateway.bootstrap()).request(Broker::Any, &request)).unwrap();
    station.gateway.reconfigure(|_| online.clone());
    station.gateway.restart();
    station.check(250, 2);
    let trimmed = station.at_centre().1.pop().unwrap().value.unwrap();
    // It begins at the saved position, which may lag behind what had been sent.
    let gap: serde_json::Value = serde_json::from_slice(&trimmed).unwrap();
    assert!(gap["from"].as_i64().unwrap() <= 100 && gap["to"] == 150, "{gap}");
}

/// The target's position then belongs to a topic that the restored gateway has never had.
#[test]
fn a_topic_that_was_replaced_after_the_backup_is_not_sent_again() {
    let mut station = Station::new("restore-replaced");
    station.mirror(0..50);
    // These are confirmed, but too soon after the first ones to be saved.
    station.mirror(50..100);
    station.backup();
    station.gateway.weir(&["topic", "delete", TOPIC]).success();
    smol::block_on(create(&client(&station.gateway.bootstrap()), TOPIC, 1));
    station.mirror(100..300);
    station.restore();
    station.write_offline(300..320);
    station.check(320, 2);
}

#[test]
fn a_topic_that_the_centre_got_again_after_the_backup_is_not_sent_a_third_time() {
    for is_copy in [false, true] {
        let mut station = Station::new(&format!("restore-resent-{is_copy}"));
        station.mirror(0..100);
        let (data, image) = (station.gateway.data(), station.gateway.folder().join("image"));
        assert!(station.gateway.stop().success());
        copy(&data, &image);
        station.gateway.start();
        station.backup();
        station.centre.weir(&["topic", "delete", &format!("gw.{TOPIC}")]).success();
        station.mirror(100..200);
        station.wait_for(0);
        if is_copy {
            station.gateway.kill();
            copy(&image, &data);
        } else {
            station.restore();
        }
        station.write_offline(200..350);
        station.check(350, usize::from(!is_copy));
    }
}

/// A query does that with the input that it had not read at the time of the backup.
#[test]
fn verification_names_records_that_were_written_again_after_a_restore() {
    let mut station = Station::new("restore-rewritten");
    station.mirror(0..100);
    station.backup();
    station.mirror(100..130);
    station.restore();
    station.write_offline(100..150);
    station.wait_for(149);
    let report = station.gateway.weir(&["mirror", "verify"]).success();
    assert!(report.contains("30 records from offset 100 on were written again"), "{report}");
    assert!(report.contains("150 records verified"), "{report}");
}

#[test]
fn a_card_that_is_copied_back_loses_and_repeats_nothing_at_the_centre() {
    for (is_stopped, markers) in [(false, 1), (true, 0)] {
        let mut station = Station::new(&format!("copied-back-{is_stopped}"));
        station.mirror(0..100);
        let (data, image) = (station.gateway.data(), station.gateway.folder().join("image"));
        if is_stopped {
            assert!(station.gateway.stop().success());
            copy(&data, &image);
            station.gateway.start();
        } else {
            weir_tests::tools::signal(station.gateway.pid(), "STOP");
            copy(&data, &image);
            weir_tests::tools::signal(station.gateway.pid(), "CONT");
        }
        station.mirror(100..200);
        let producer_id = station.producer_id();
        station.gateway.kill();
        copy(&image, &data);
        station.write_offline(200..350);
        station.check(350, markers);
        assert_ne!(station.producer_id(), producer_id);
    }
}

#[test]
fn a_log_that_is_older_than_its_data_folder_counts_as_restored() {
    let mut station = Station::new("older-log");
    station.mirror(0..100);
    let (log, old) =
        (station.gateway.data().join("flash.log"), station.gateway.folder().join("old"));
    assert!(station.gateway.stop().success());
    copy(&log, &old);
    station.gateway.start();
    station.mirror(100..200);
    let epoch = station.leader_epoch();
    assert!(station.gateway.stop().success());
    // A shorter file is refused outright. A raw partition or a log that has wrapped is not shorter.
    let bytes = fs::metadata(&log).unwrap().len();
    copy(&old, &log);
    fs::File::options().write(true).open(&log).unwrap().set_len(bytes).unwrap();
    station.write_offline(200..350);
    station.check(350, 1);
    assert_eq!(station.epoch_end(epoch), 100);
    assert_eq!(station.gateway.log().matches("older than the rest of the data dir").count(), 1);
}

#[test]
fn a_partition_that_holds_a_later_state_of_the_log_gets_exactly_the_backup() {
    let mut gateway = Gateway::new("restore-raw");
    let Some(partition) = Loop::new(gateway.folder(), 128 << 20) else { return };
    let Some(small) = Loop::new(&folder("restore-small"), 32 << 20) else { return };
    let (device, small) = (partition.device.to_str().unwrap(), small.device.to_str().unwrap());
    gateway.weir(&["log", "format", device, "--bytes", "64MiB"]).success();
    gateway = gateway.set(&format!("flash.path={device}"));
    gateway.start();
    let write = |gateway: &Gateway, numbers| {
        let client = client(&gateway.bootstrap());
        smol::block_on(client.produce(TOPIC, 0, batch(numbers, false), Acks::All)).unwrap();
    };
    smol::block_on(create(&client(&gateway.bootstrap()), TOPIC, 1));
    write(&gateway, 0..100);
    let (backup, data) = (gateway.folder().join("backup"), gateway.data());
    gateway.weir(&["backup", backup.to_str().unwrap()]).success();
    write(&gateway, 100..200);
    let elsewhere = gateway.folder().join("elsewhere");
    let restore = |gateway: &Gateway, data: &Path, more: &[&str]| {
        let places = ["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()];
        gateway.weir(&[&places[..], &["--device"], more].concat())
    };
    let refused = restore(&gateway, &elsewhere, &[device, "--overwrite"]);
    assert!(refused.stderr.contains("in use"), "{refused:?}");

    gateway.kill();
    fs::remove_dir_all(&data).unwrap();
    for (device, advice) in [(device, "add --overwrite"), (small, "larger card")] {
        let refused = restore(&gateway, &data, &[device]);
        assert!(refused.code == Some(1) && refused.stderr.contains(advice), "{refused:?}");
    }
    restore(&gateway, &data, &[device, "--overwrite"]).success();
    gateway.start();
    write(&gateway, 200..300);
    gateway.restart();
    let records = smol::block_on(try_records(&client(&gateway.bootstrap()), TOPIC, 0)).unwrap();
    assert_eq!(numbers(&records), (0..100).chain(200..300).collect::<Vec<_>>());
    gateway.stop();
}

#[test]
fn the_status_says_that_a_topic_which_the_centre_has_lost_was_sent_again() {
    let station = Station::new("restore-resent");
    let is_reported = || station.gateway.weir(&["status"]).stdout.contains("MIRROR RESENT");
    station.mirror(0..10);
    assert!(!is_reported());
    let centre = client(&station.centre.bootstrap());
    smol::block_on(centre.delete_topic(&format!("gw.{TOPIC}"))).unwrap();
    station.mirror(10..20);
    wait_for("the status says so", Duration::from_secs(60), || is_reported().then_some(()));
}
