//! Backups of a running gateway, and gateways restored from them.

use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use weir_client::{Acks, LATEST};
use weir_tests::numbered::{batch, client, create_with, numbers, produce, records};
use weir_tests::tools::{Output, run};
use weir_tests::{Gateway, folder, release_binary, wait_for};

const PARTITIONS: i32 = 2;
/// In a batch of the load: 5 MB/s, which the log of these tests holds for ten seconds.
const CHURN_RECORDS: u32 = 300;

fn backup(gateway: &Gateway, to: &Path) -> Value {
    let text = gateway.weir(&["backup", to.to_str().unwrap(), "--json"]).success();
    serde_json::from_str(&text).unwrap()
}

fn restore(from: &Path, to: &Path, more: &[&str]) -> Output {
    run(Command::new(release_binary()).arg("restore").arg(from).arg("--data").arg(to).args(more))
}

/// The log end offset of each partition.
fn ends(gateway: &Gateway) -> Vec<i64> {
    let client = client(&gateway.bootstrap());
    let asked: Vec<_> = (0..PARTITIONS).map(|index| ("numbers".into(), index, LATEST)).collect();
    let found = smol::block_on(client.list_offsets(&asked)).unwrap();
    found.iter().map(|found| found.offset).collect()
}

/// While producers write, and the log is reused again and again.
#[test]
fn a_backup_has_all_that_was_acknowledged_before_it_began() {
    let mut gateway = Gateway::new("backup").set("flash.bytes=64MiB");
    gateway.start();
    let small = ["--config", "retention.bytes=4MiB", "--partitions", "1"];
    gateway.weir(&[&["topic", "create", "churn"][..], &small].concat()).success();
    let (bootstrap, stop) = (gateway.bootstrap(), Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let churn = std::thread::spawn(move || {
        let client = client(&bootstrap);
        while !stopped.load(Relaxed) {
            let records = batch(0..CHURN_RECORDS, true);
            smol::block_on(client.produce("churn", 0, records, Acks::Leader)).unwrap();
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let bootstrap = gateway.bootstrap();
    let load = std::thread::spawn(move || {
        smol::block_on(async {
            let client = client(&bootstrap);
            // A log that gets full takes none of them.
            let forever = [("retention.ms", "-1")];
            create_with(&client, "numbers", PARTITIONS, &forever).await;
            produce(&client, "numbers", PARTITIONS, 20_000, Duration::from_millis(20)).await;
        });
    });
    let numbers_end = || gateway.weir(&["topic", "describe", "numbers", "--json"]).code == Some(0);
    wait_for("there are numbers", Duration::from_secs(60), || {
        (numbers_end() && ends(&gateway)[0] > 1_000).then_some(())
    });
    let consume = ["consume", "numbers", "--group", "panel", "--from-beginning", "--count", "500"];
    gateway.weir(&consume).success();

    let copy = folder("backup-copy");
    assert_eq!(backup(&gateway, &copy)["damaged"], false);
    let known = ends(&gateway);
    stop.store(true, Relaxed);
    churn.join().unwrap();
    backup(&gateway, &copy);
    let last = backup(&gateway, &copy);
    assert!(last["copied_bytes"].as_u64() < last["bytes"].as_u64(), "{last}");
    load.join().unwrap();
    gateway.kill();

    let data = folder("backup-restored").join("data");
    restore(&copy, &data, &["--node", "7"]).success();
    let restored = Gateway::new("backup-new").in_folder(&data).set("flash.bytes=128MiB");
    let mut restored = restored.set("node.id=7");
    restored.start();
    assert!(restored.log().contains("the log has grown from 64 MiB to 128 MiB"));
    let client = client(&restored.bootstrap());
    for (partition, known) in (0..).zip(known) {
        let found = numbers(&smol::block_on(records(&client, "numbers", partition)));
        assert!(found.len() as i64 >= known, "{} of {known}", found.len());
        assert!(found.iter().copied().eq(0..found.len() as u32), "each once, in order");
    }
    let group = restored.weir(&["group", "describe", "panel"]).success();
    assert!(group.contains("numbers"), "{group}");
    let status = restored.status();
    assert_eq!(status["log"]["damaged_groups"], 0, "{}", status["log"]);
    assert_eq!((&status["log"]["slots"], &status["node"]), (&30.into(), &7.into()));
    restored.weir(&["produce", "numbers", "--value", "one more"]).success();
}

#[test]
fn what_is_no_whole_backup_is_refused_with_its_reason() {
    let (gateway, other) = (Gateway::started("backup-one"), Gateway::started("backup-other"));
    gateway.weir(&["produce", "t", "--value", "1"]).success();
    let copy = folder("backup-bad");
    let refused = |output: Output, words: &str| {
        assert!(output.code == Some(1) && output.stderr.contains(words), "{}", output.stderr);
    };
    let data = folder("backup-refused");
    refused(restore(&copy, &data, &[]), "there is no backup in");
    backup(&gateway, &copy);
    refused(other.weir(&["backup", copy.to_str().unwrap()]), "the backup of another gateway");
    refused(other.weir(&["backup", gateway.folder().to_str().unwrap()]), "holds other files");
    refused(restore(&copy, &gateway.data(), &[]), "is not empty");

    let slots = copy.join("slots");
    let file = fs::read_dir(&slots).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[1..]).unwrap();
    refused(restore(&copy, &data, &[]), "is incomplete");
    // A corrupt file is copied again.
    let rotten: Vec<u8> = bytes.iter().map(|byte| byte ^ 1).collect();
    fs::write(&file, rotten).unwrap();
    assert_eq!(backup(&gateway, &copy)["damaged"], false);
    assert!(restore(&copy, &data, &[]).success().contains("weir serve --data"));

    let manifest = copy.join("backup.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, text.replace("\"version\":", "\"version\":9")).unwrap();
    refused(restore(&copy, &folder("backup-newer"), &[]), "newer weir");
    fs::write(&manifest, text.replace("\"gateways\":1", "\"gateways\":3")).unwrap();
    refused(restore(&copy, &folder("backup-site"), &[]), "the others refill it");
}
