//! A real gateway's storage: card wear, an exhausted disk budget, raw partitions, damage, and disks
//! that reject writes. Once the fault is cleared, no acknowledged record may be missing.

mod read_only;

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_client::{Acks, Client, CommittedOffset, Error};
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_tests::loopback::Loop;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Gateway, folder, numbered, release_binary, wait_for};

const SLOT_BYTES: u64 = 4 << 20;
/// The text with which startup errors say that the log is unchanged.
const UNTOUCHED: &str = "left untouched";
const VALID: &str = "all checksums are valid";
const CUT_SHORT: [&str; 4] = ["is truncated", UNTOUCHED, "restore it from a copy", "truncate -s"];

/// Publishes numbers with `padding` extra bytes, up to `until` or the first that is not
/// acknowledged. Returns the first unacknowledged number.
fn publish(gateway: &Gateway, from: u64, until: u64, padding: usize) -> u64 {
    let Ok((mut mqtt, _)) = Mqtt::connect(gateway.mqtt_port, false, "ledger", true) else {
        return from;
    };
    mqtt.stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    for number in from..until {
        let payload = format!("{number:08} {}", "x".repeat(padding));
        let id = (number % 65_535 + 1) as u16;
        let sent = mqtt.publish("ledger", payload.as_bytes(), 1, id, false);
        let acked = sent.and_then(|()| mqtt.receive());
        if !acked.is_ok_and(|(kind, body)| kind == PUBACK && body[..2] == id.to_be_bytes()) {
            return number;
        }
    }
    until
}

/// The numbers that a consumer finds, in order, each once.
fn stored(gateway: &Gateway) -> Vec<u64> {
    let line = format!("kcat -b {} -C -t sensors -o beginning -e -q", gateway.bootstrap());
    let read = run(&mut command(&line)).success();
    let mut numbers: Vec<u64> =
        read.lines().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
    numbers.dedup();
    numbers
}

fn weir(args: &[&str], path: &Path) -> Output {
    run(Command::new(release_binary()).args(args).arg(path))
}

/// Starts a gateway that must refuse, with these words, and leave the file as it is.
fn refused(gateway: &Gateway, log: &Path, words: &[&str]) {
    let before = fs::read(log).ok();
    let output = run(&mut gateway.command());
    assert_eq!(output.code, Some(1), "{}", output.stderr);
    for word in words {
        assert!(output.stderr.contains(word), "does not say {word}: {}", output.stderr);
    }
    assert!(fs::read(log).ok() == before, "the log was changed: {}", output.stderr);
}

#[test]
fn the_card_sets_the_cap_and_its_life_is_counted_over_restarts() {
    let mut gateway = Gateway::new("card").set("flash.card_tbw=30").set("flash.card_years=10");
    gateway.start();
    assert_eq!(publish(&gateway, 0, 50, 10), 50);
    let log = gateway.status()["log"].clone();
    assert_eq!(log["cap_per_second"], 5);
    let programmed = log["life"]["programmed_bytes"].as_u64().unwrap();
    assert!(programmed >= 16_384 * log["flushes"].as_u64().unwrap(), "{log}");
    let [payload, written, flushes] = ["payload_bytes", "written_bytes", "flushes"]
        .map(|key| log["life"][key].as_u64().unwrap_or_else(|| panic!("{key}: {log}")));
    assert!(0 < payload && payload < written && written < programmed && flushes > 0, "{log}");
    let (mut sensor, _) = Mqtt::connect(gateway.mqtt_port, false, "sensor", true).unwrap();
    wait_for("a sensor that does not wait is delayed", Duration::from_secs(60), || {
        sensor.publish("level", b"1", 1, 1, false).unwrap();
        (gateway.status()["log"]["cap_wait_ns_total"].as_u64()? > 1_000_000_000).then_some(())
    });
    let said = gateway.weir(&["status"]).success();
    assert!(said.contains("flush cap: 5 a second") && said.contains("years"), "{said}");
    let (_, metrics) = gateway.http("/metrics").unwrap();
    for name in ["weir_flash_flush_cap 5", "weir_flash_forecast_years", "cap_wait_seconds_total"] {
        assert!(metrics.contains(name), "{name}");
    }
    for name in ["life_programmed_bytes_total", "life_written_bytes_total", "write_amplification"] {
        let name = format!("weir_flash_{name} ");
        let found = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok());
        assert!(found > Some(0.0), "{name}{found:?}");
    }
    assert!(gateway.stop().success());
    gateway.start();
    let after = gateway.status()["log"]["life"].clone();
    assert!(after["programmed_bytes"].as_u64().unwrap() >= programmed, "{after}");
    assert!(after["flushes"].as_u64().unwrap() >= log["life"]["flushes"].as_u64().unwrap());
}

#[test]
fn the_budget_is_never_exceeded_and_running_out_of_it_is_said() {
    let mut gateway = Gateway::new("budget").set("flash.bytes=64MiB");
    gateway.start();
    let bench = ["bench", "produce", "--records", "1200", "--size", "100000", "--batch", "8"];
    gateway.weir(&bench).success();
    let log = gateway.status()["log"].clone();
    let held: u64 = fs::read_dir(gateway.data())
        .unwrap()
        .map(|entry| entry.unwrap().metadata().unwrap().len())
        .sum();
    assert!(held <= (64 << 20) + 4096, "{held} bytes are in the data folder");
    let pressure = log["pressure"].as_str().unwrap();
    assert!(matches!(pressure, "expiring" | "refusing"), "{log}");
    assert!(log["expired_early_records"].as_u64().unwrap() > 0, "{log}");
    let said = gateway.log();
    for words in ["the oldest records will expire early", "expiring the oldest records early"] {
        assert!((1..10).contains(&said.matches(words).count()), "{words}: {said}");
    }
    check_pressure_metric(&gateway);
    assert!(gateway.weir(&["status"]).success().contains("DISK BUDGET"));
}

/// The pressure on the disk budget, from the gateway's status.
fn pressure(gateway: &Gateway) -> String {
    gateway.status()["log"]["pressure"].as_str().unwrap().to_string()
}

/// Checks that the metrics agree with the status. The pressure may change between two requests.
fn check_pressure_metric(gateway: &Gateway) {
    wait_for("the metrics show the pressure", Duration::from_secs(20), || {
        let line = format!("weir_flash_pressure{{state=\"{}\"}} 1", pressure(gateway));
        gateway.http("/metrics").unwrap().1.contains(&line).then_some(())
    });
}

/// Numbered records that packing cannot shrink. A log of other records gains room for as long as
/// maintenance runs, so it has no one moment at which it is full.
fn unpackable(numbers: Range<u32>) -> Vec<u8> {
    let mut builder = Builder::new();
    for number in numbers {
        let mut rng = Rng::new(number.into());
        let noise = (0..3_000).map(|_| rng.below(256) as u8);
        let value: Vec<u8> = format!("{number}:").bytes().chain(noise).collect();
        builder.push(numbered::first_timestamp(), None, Some(&value), &[]);
    }
    builder.build(None)
}

/// Appends numbers to a topic until not even one more is taken. Gives how many were acknowledged,
/// why no more were, and each state of the disk budget on the way.
fn fill(gateway: &Gateway, client: &Client, topic: &str) -> (u32, Error, Vec<String>) {
    let mut states = vec![pressure(gateway)];
    let (mut acked, mut count) = (0, 15);
    loop {
        assert!(acked < 6_000, "{acked} records are in 16 MiB: {states:?}");
        let batch = unpackable(acked..acked + count).into();
        let sent = smol::block_on(client.produce_once(None, topic, 0, batch, Acks::All));
        let state = pressure(gateway);
        if states.last() != Some(&state) {
            check_pressure_metric(gateway);
            states.push(state);
        }
        match sent {
            Ok(_) => acked += count,
            Err(error) if count == 1 => return (acked, error, states),
            // The slot that is still open may have room for less.
            Err(_) => count = 1,
        }
    }
}

/// Checks that a full log still serves acknowledged records and accepts offset commits.
fn serves_readers(gateway: &Gateway, client: &Client, acked: u32, committed: i64) {
    let kept = smol::block_on(numbered::records(client, "kept", 0));
    assert!(numbered::numbers(&kept).into_iter().eq(0..acked));
    assert_eq!(stored(gateway), (0..10).collect::<Vec<_>>());
    let (topic, metadata) = ("kept".to_string(), String::new());
    let offset =
        CommittedOffset { topic, partition: 0, offset: committed, leader_epoch: -1, metadata };
    smol::block_on(client.commit("readers", &[offset])).unwrap();
    let found = smol::block_on(client.committed("readers", None, false)).unwrap();
    assert_eq!(found[0].offset, committed);
}

#[test]
fn a_log_of_what_nobody_lets_go_refuses_producers_until_there_is_room_and_nothing_else() {
    let mut gateway = Gateway::new("refusing").set("topic_defaults.retention.ms=-1");
    gateway = gateway.set("flash.slot_bytes=1MiB").set("flash.bytes=16MiB");
    gateway = gateway.set("flash.flushes_per_second=0");
    gateway.start();
    let client = numbered::client(&gateway.bootstrap());
    smol::block_on(numbered::create_with(&client, "kept", 1, &[("retention.ms", "-1")]));
    assert_eq!(publish(&gateway, 0, 10, 10), 10);
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, true, "refused", true).unwrap();
    let (acked, error, states) = fill(&gateway, &client, "kept");
    assert_eq!(error.code(), Some(ErrorCode::KAFKA_STORAGE_ERROR), "{error}");
    assert_eq!(states, ["roomy", "low", "expiring", "refusing"]);
    let said = gateway.log();
    let lines = [
        "the oldest records will expire early",
        "expiring the oldest records",
        "rejecting produce requests;",
    ];
    let places = lines.map(|line| said.find(line).unwrap_or_else(|| panic!("{line}: {said}")));
    assert!(places.is_sorted(), "{said}");
    assert!(gateway.weir(&["status"]).success().contains("DISK BUDGET USED UP"));
    serves_readers(&gateway, &client, acked, 7);

    let kcat = format!("kcat -b {} -P -t kept", gateway.bootstrap());
    let once = format!("{kcat} -X message.send.max.retries=0");
    // Larger than the last record that `fill` has tried, for which the open slot had no room.
    let large = "refused ".repeat(500);
    let refused = run_with_input(&mut command(&once), large.as_bytes());
    let words = "Disk error when trying to access log file";
    assert!(refused.code != Some(0) && refused.stderr.contains(words), "{refused:?}");
    device.publish("ledger", large.as_bytes(), 1, 7, false).unwrap();
    // A device forgets a publish that is answered, whatever the reason: this one is not.
    device.send(&[0xc0, 0]).unwrap();
    assert_eq!(device.receive().unwrap(), (0xd0, Vec::new()));
    let log = gateway.status()["log"].clone();
    assert!(log["full_refusals"].as_u64() >= Some(3), "{log}");
    assert_eq!(log["expired_early_records"], 0, "{log}");

    gateway.restart();
    serves_readers(&gateway, &client, acked, 8);
    // The start may have freed a slot.
    smol::block_on(numbered::create_with(&client, "rest", 1, &[("retention.ms", "-1")]));
    fill(&gateway, &client, "rest");
    let refusals = gateway.status()["log"]["full_refusals"].as_u64();
    // A client that retries, as its error code tells it to, succeeds once there is free space.
    let waits = move || run_with_input(&mut command(&kcat), format!("{acked}:late\n").as_bytes());
    let waiting = std::thread::spawn(waits);
    wait_for("another batch is refused", Duration::from_secs(20), || {
        (gateway.status()["log"]["full_refusals"].as_u64() > refusals).then_some(())
    });
    let room = ["topic", "alter", "kept", "--config", "retention.bytes=1048576"];
    gateway.weir(&room).success();
    waiting.join().unwrap().success();
    wait_for("enough of the disk budget is free", Duration::from_secs(20), || {
        (pressure(&gateway) == "roomy").then_some(())
    });
    assert!(gateway.log().contains("of the disk budget is free again"), "{}", gateway.log());
    let kept = numbered::numbers(&smol::block_on(numbered::records(&client, "kept", 0)));
    assert!((1..acked).contains(&kept[0]), "{kept:?}");
    assert!(kept.iter().copied().eq(kept[0]..=acked), "the newest are there: {kept:?}");
    assert_eq!(publish(&gateway, 10, 20, 10), 20);
}

#[test]
fn a_raw_partition_is_a_log_once_it_was_formatted_for_it() {
    let Some(mut medium) = Loop::new(&folder("raw"), 128 << 20) else { return };
    let device = medium.device.clone();
    let mut gateway = Gateway::new("raw-data").set(&format!("flash.path={}", device.display()));
    let blank = run(&mut gateway.command());
    assert!(blank.stderr.contains("weir log format"), "{}", blank.stderr);

    let mount = folder("raw-mount");
    medium.mount(&mount);
    let mounted = weir(&["log", "format", "--yes"], &device);
    assert_eq!(mounted.code, Some(1));
    assert!(mounted.stderr.contains("mounted on"), "{}", mounted.stderr);
    run(Command::new("umount").arg(&mount)).success();
    let ext4 = weir(&["log", "format", "--yes"], &device);
    assert!(ext4.stderr.contains("ext4") && ext4.stderr.contains("--yes --yes"), "{ext4:?}");
    weir(&["log", "format", "--yes", "--yes"], &device).success();
    let again = weir(&["log", "format", "--yes"], &device);
    assert!(again.stderr.contains("another weir flash log"), "{}", again.stderr);

    gateway.start();
    assert_eq!(publish(&gateway, 0, 300, 1_000), 300);
    let busy = weir(&["log", "format", "--yes"], &device);
    assert_eq!(busy.code, Some(1), "{busy:?}");
    gateway.restart();
    assert_eq!(stored(&gateway), (0..300).collect::<Vec<_>>());
    assert!(!gateway.data().join("flash.log").exists());
    gateway.kill();
    weir(&["log", "check"], &device).success();
}

/// A gateway with numbers in its log, stopped; and that log.
fn with_numbers(name: &str, count: u64) -> (Gateway, PathBuf) {
    let mut gateway = Gateway::new(name).set("flash.bytes=64MiB");
    gateway.start();
    assert_eq!(publish(&gateway, 0, count, 10_000), count);
    assert!(gateway.stop().success());
    let log = gateway.data().join("flash.log");
    (gateway, log)
}

#[test]
fn damage_is_named_quarantined_and_stops_no_start() {
    let (mut gateway, log) = with_numbers("damage", 1_000);
    weir(&["log", "check"], &log).success();
    gateway.rot("00000100 xxx");
    let found = weir(&["log", "check"], &log);
    assert_eq!(found.code, Some(1), "{found:?}");
    let words = ["commit groups ", "lost partition ", "offsets 100 to 100", "/api/v1", "--repair"];
    for word in words {
        assert!(format!("{}{}", found.stdout, found.stderr).contains(word), "{word}: {found:?}");
    }
    gateway.start();
    let rest: Vec<u64> = (0..1_000).filter(|number| *number != 100).collect();
    assert_eq!(stored(&gateway), rest, "consumers are given the next offset that can be read");
    assert!(gateway.stop().success());

    weir(&["log", "check", "--repair"], &log).success();
    let clean = weir(&["log", "check"], &log).success();
    assert!(clean.contains("quarantined: partition") && !clean.contains(VALID), "{clean}");
    gateway.start();
    assert_eq!(stored(&gateway), rest);
    assert_eq!(publish(&gateway, 1_000, 1_100, 10), 1_100);
}

#[test]
fn a_destroyed_last_commit_is_reported_by_the_backup_the_check_and_the_status() {
    let mut gateway = Gateway::new("last-commit").set("flash.bytes=64MiB");
    gateway.start();
    assert_eq!(publish(&gateway, 0, 5, 10), 5);
    let path = gateway.data().join("flash.log");
    let at = fs::read(&path).unwrap().windows(10).position(|it| it == b"00000004 x").unwrap();
    let log = File::options().write(true).open(&path).unwrap();
    log.write_all_at(&[0; 4096], at as u64 / 4096 * 4096).unwrap();
    let said = gateway.weir(&["backup", folder("last-commit-copy").to_str().unwrap()]).success();
    assert!(said.contains("damaged") && !said.contains(VALID), "{said}");
    assert!(gateway.stop().success());
    let found = weir(&["log", "check"], &path);
    assert!(found.code == Some(1) && found.stdout.contains("offsets 4 to 4"), "{found:?}");
    gateway.start();
    assert!(gateway.weir(&["status"]).stdout.contains("DAMAGED"));
    assert!(gateway.stop().success());
    assert_eq!(weir(&["log", "check"], &path).code, Some(1), "a start is not a repair");
    gateway.start();
    assert!(gateway.weir(&["status"]).stdout.contains("DAMAGE FOUND"), "not acknowledged yet");
}

#[test]
fn commits_that_are_missing_at_the_end_are_reported_by_the_check_and_after_a_repair() {
    let mut gateway = Gateway::new("missing-end").set("flash.bytes=64MiB");
    gateway.start();
    assert_eq!(publish(&gateway, 0, 5, 10), 5);
    let path = gateway.data().join("flash.log");
    let older = fs::read(&path).unwrap();
    assert_eq!(publish(&gateway, 5, 15, 10), 15);
    assert!(gateway.stop().success());
    File::options().write(true).open(&path).unwrap().write_all_at(&older, 0).unwrap();
    assert_eq!(weir(&["log", "check"], &path).code, Some(1));
    weir(&["log", "check", "--repair"], &path).success();
    assert!(!weir(&["log", "check"], &path).success().contains(VALID));
    gateway.start();
    assert!(gateway.weir(&["status"]).stdout.contains("COMMITS LOST"));
}

#[test]
fn the_scrub_finds_rot_that_nobody_reads() {
    let (gateway, _) = with_numbers("scrub", 1_000);
    let mut gateway = gateway.set("flash.scrub_days=0.00001");
    gateway.start();
    gateway.rot("00000050 xxx");
    let scrub = wait_for("the scrub finds it", Duration::from_secs(60), || {
        let scrub = gateway.status()["log"]["scrub"].clone();
        (scrub["damages"].as_u64() > Some(0)).then_some(scrub)
    });
    assert_eq!((&scrub["damages"], &scrub["lost_offsets"]), (&1.into(), &1.into()), "{scrub}");
    assert!(gateway.log().contains("offsets 50 to 50"), "{}", gateway.log());
    let (_, metrics) = gateway.http("/metrics").unwrap();
    assert!(metrics.contains("weir_flash_scrub_damages_total 1"));
    assert!(gateway.weir(&["status"]).success().contains("DAMAGED"));
}

#[test]
fn bad_stores_are_refused_with_a_sentence_and_left_as_they_are() {
    let (gateway, log) = with_numbers("bad-store", 1_500);
    let whole = fs::read(&log).unwrap();
    let (slot, len) = (SLOT_BYTES as usize, whole.len());
    let mut newer = whole.clone();
    (newer[9], newer[43]) = (9, !newer[43]);
    let mut swapped = whole.clone();
    swapped[2 * slot..4 * slot].rotate_left(slot);
    let (donor, theirs) = with_numbers("donor", 10);
    let other = fs::read(&theirs).unwrap();
    let mut differ = whole.clone();
    differ[..4096].copy_from_slice(&other[..4096]);
    for (content, words) in [
        (newer, &["format 9", UNTOUCHED, "run the newer weir", "--data DIR"][..]),
        (swapped, &["slots out of order", "slot 0", "slot 1", UNTOUCHED, "copy the log again"]),
        (whole[..len - 4096].to_vec(), &CUT_SHORT),
        (other, &["identity.toml", UNTOUCHED, "Put the right log back", "delete identity.toml"]),
        (vec![0; len], &["formatting was interrupted", "Delete it and start again"]),
    ] {
        fs::write(&log, &content).unwrap();
        refused(&gateway, &log, words);
    }
    fs::remove_file(gateway.data().join("identity.toml")).unwrap();
    fs::write(&log, &differ).unwrap();
    let words = ["superblocks differ", UNTOUCHED, "restore it from a copy", "--data DIR"];
    refused(&gateway, &log, &words);
    fs::write(&log, &whole[..6 * slot]).unwrap();
    fs::remove_file(gateway.data().join("life.toml")).unwrap();
    refused(&gateway, &log, &CUT_SHORT);
    drop(donor);
}

/// Nothing that was acknowledged before or while writes failed is lost when they work again.
fn survives(mut gateway: Gateway, acked: u64, cause_gone: impl FnOnce()) {
    let phase = wait_for("the gateway is fenced", Duration::from_secs(20), || {
        let phase = gateway.status()["phase"].clone();
        (phase == "fenced").then_some(phase)
    });
    assert_eq!(phase, "fenced");
    assert!(gateway.log().contains("fenced"), "{}", gateway.log());
    assert_eq!(stored(&gateway)[..acked as usize], (0..acked).collect::<Vec<_>>(), "reads go on");
    gateway.kill();
    cause_gone();
    gateway.start();
    let found = stored(&gateway);
    assert_eq!(found[..acked as usize], (0..acked).collect::<Vec<_>>());
    let next = found.len() as u64;
    assert_eq!(publish(&gateway, next, next + 100, 10), next + 100);
    assert_eq!(stored(&gateway).len() as u64, next + 100);
}

/// A gateway that runs on an ext4 file system of 128 MiB, which is mounted there.
fn on_a_small_file_system(name: &str) -> Option<(Loop, PathBuf, Gateway)> {
    let mut medium = Loop::new(&folder(name), 128 << 20)?;
    let mount = folder(&format!("{name}-mount"));
    medium.mount(&mount);
    let gateway = Gateway::new(&format!("{name}-data")).set("flash.bytes=100MiB");
    let mut gateway = gateway.in_folder(&mount.join("data"));
    gateway.start();
    Some((medium, mount, gateway))
}

/// Fills a file system with a file named `filler`. That includes the blocks reserved for root,
/// because the test may run as root.
fn fill_disk(mount: &Path) {
    let filler = File::create(mount.join("filler")).unwrap();
    let mut at = 0;
    for piece in [vec![1; 64 << 10], vec![1; 1 << 10]] {
        while filler.write_all_at(&piece, at).is_ok() {
            at += piece.len() as u64;
        }
    }
}

#[test]
fn a_disk_that_others_fill_takes_readings_again_when_there_is_room() {
    let Some((_medium, mount, mut gateway)) = on_a_small_file_system("full") else { return };
    let acked = publish(&gateway, 0, 100, 10_000);
    assert_eq!(acked, 100);
    fill_disk(&mount);
    let acked = publish(&gateway, acked, 5_000, 100_000);
    assert!((100..5_000).contains(&acked), "{acked}");
    assert!(gateway.log().contains("the disk is full"), "{}", gateway.log());
    assert_eq!(gateway.status()["log"]["disk_full"], true);

    gateway.kill();
    gateway.start();
    let found = stored(&gateway);
    assert_eq!(found[..acked as usize], (0..acked).collect::<Vec<_>>(), "it starts and serves");
    fs::remove_file(mount.join("filler")).unwrap();
    wait_for("readings are taken", Duration::from_secs(20), || {
        (gateway.status()["log"]["disk_full"] == false).then_some(())
    });
    let next = found.len() as u64;
    assert_eq!(publish(&gateway, next, next + 100, 10), next + 100);
    assert_eq!(stored(&gateway).len() as u64, next + 100);
}

#[test]
fn a_limit_of_file_sizes_fences_the_gateway_and_loses_nothing() {
    let mut gateway = Gateway::new("fsize").set("flash.bytes=64MiB");
    gateway.start();
    let acked = publish(&gateway, 0, 100, 10_000);
    let limit = fs::metadata(gateway.data().join("flash.log")).unwrap().len() + (1 << 20);
    let pid = gateway.pid().to_string();
    run(Command::new("prlimit").args(["--pid", &pid, &format!("--fsize={limit}")])).success();
    let acked = publish(&gateway, acked, 5_000, 100_000);
    assert!((100..5_000).contains(&acked), "{acked}");
    survives(gateway, acked, || {});
}

#[test]
fn a_read_only_file_system_is_named_at_the_start() {
    let Some(mut medium) = Loop::new(&folder("ro-empty"), 128 << 20) else { return };
    let mount = folder("ro-empty-mount");
    medium.mount(&mount);
    fs::create_dir(mount.join("data")).unwrap();
    medium.remount("ro");
    // Without a log there is nothing to serve.
    let gateway = Gateway::new("ro-empty-data").in_folder(&mount.join("data"));
    refused(&gateway, &mount.join("data/flash.log"), &["read-only"]);
}
