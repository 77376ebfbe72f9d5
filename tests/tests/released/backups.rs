//! Backups and MQTT sessions of earlier releases.
//!
//! `ef738f7.tar.xz` contains a store from that release and a backup of it (version 1), with an open
//! transaction, a retained message, and an offline session with queued messages. `backup-2.tar.xz`
//! contains a version 2 backup. `session-format-6.tar.xz` contains a store in which a session and a
//! shared subscription have messages waiting in the delivery log.

use super::{filled, found, is_wanted, pack, unpacked};
use serde_json::Value;
use std::fs;
use std::path::Path;
use weir_tests::Gateway;
use weir_tests::tools::{command, run};

const WAITING: [&str; 3] = ["open", "close", "stop"];

fn mosquitto(gateway: &Gateway, line: &str) -> String {
    run(&mut command(&format!("mosquitto_{line} -q 1 -p {}", gateway.mqtt_port))).success()
}

fn backup(gateway: &Gateway, to: &Path) -> Value {
    let text = gateway.weir(&["backup", to.to_str().unwrap(), "--json"]).success();
    serde_json::from_str(&text).unwrap()
}

/// Restores a backup into the data folder of a stopped gateway, and starts that.
fn restore(gateway: &mut Gateway, from: &Path) {
    let data = gateway.data();
    let _ = fs::remove_dir_all(&data);
    gateway.weir(&["restore", from.to_str().unwrap(), "--data", data.to_str().unwrap()]).success();
    gateway.start();
}

#[test]
fn the_store_and_the_backup_of_ef738f7_open_whole() {
    if is_wanted("ef738f7") {
        let mut gateway = filled();
        gateway.start();
        mosquitto(&gateway, "sub -c -i valve -t valves/7 -E");
        for payload in WAITING {
            mosquitto(&gateway, &format!("pub -t valves/7 -m {payload}"));
        }
        mosquitto(&gateway, "pub -r -t settings/limit -m 80");
        backup(&gateway, &gateway.folder().join("backup"));
        pack(gateway, "ef738f7", &["data", "backup"]);
    }
    let (mut gateway, left) = unpacked("ef738f7");
    let check = |gateway: &Gateway, when: &str| {
        assert_eq!(found(gateway), left, "{when}");
        let waiting = mosquitto(gateway, "sub -c -i valve -t valves/7 -C 3 -W 30");
        assert_eq!(waiting.lines().collect::<Vec<_>>(), WAITING, "{when}");
        assert_eq!(mosquitto(gateway, "sub -t settings/limit -C 1 -W 30").trim(), "80", "{when}");
    };
    gateway.start();
    check(&gateway, "after the upgrade");
    gateway.kill();
    let folder = gateway.folder().join("backup");
    restore(&mut gateway, &folder);
    check(&gateway, "after the restore");
    let next = backup(&gateway, &folder);
    assert!(next["copied_bytes"].as_u64() < next["bytes"].as_u64(), "old files are kept: {next}");
}

#[test]
fn sessions_of_format_6_keep_their_messages() {
    // More filters than one record of a session holds.
    let filters: String = (0..200).map(|number| format!(" -t valves/{number}")).collect();
    let (session, shared) = ("sub -c -i valve", "sub -t $share/crew/valves/#");
    if is_wanted("session-format-6") {
        let mut gateway = filled();
        gateway.start();
        mosquitto(&gateway, &format!("{session}{filters} -E"));
        mosquitto(&gateway, &format!("{shared} -E"));
        for (payload, number) in WAITING.into_iter().zip([7, 199, 0]) {
            mosquitto(&gateway, &format!("pub -t valves/{number} -m {payload}"));
        }
        pack(gateway, "session-format-6", &["data"]);
    }
    let (mut gateway, left) = unpacked("session-format-6");
    gateway.start();
    assert_eq!(found(&gateway), left);
    for subscriber in [format!("{session} -t other"), shared.into()] {
        let waiting = mosquitto(&gateway, &format!("{subscriber} -C 3 -W 30"));
        assert_eq!(waiting.lines().collect::<Vec<_>>(), WAITING, "{subscriber}");
    }
}

/// Two histories from one backup fill the same slots, to the same length, with other records.
#[test]
fn a_backup_after_a_restore_has_the_new_history() {
    let (mut gateway, _) = unpacked("ef738f7");
    let [old, folder] = ["backup", "next"].map(|name| gateway.folder().join(name));
    for history in ["lost", "kept"] {
        restore(&mut gateway, &old);
        gateway.weir(&["topic", "create", "notes"]).success();
        gateway.weir(&["produce", "notes", "--value", history]).success();
        // The slots are sealed now, and so have their full length in both histories.
        gateway.restart();
        backup(&gateway, &folder);
        gateway.kill();
    }
    let manifest = fs::read_to_string(folder.join("backup.json")).unwrap();
    assert!(manifest.contains(r#""version":2"#), "the histories share no file name: {manifest}");
    restore(&mut gateway, &folder);
    assert_eq!(notes(&gateway), "kept");
    if is_wanted("backup-2") {
        pack(gateway, "backup-2", &["next"]);
    }
}

#[test]
fn a_backup_of_version_2_is_restored_whole() {
    let (mut gateway, left) = unpacked("backup-2");
    let folder = gateway.folder().join("next");
    restore(&mut gateway, &folder);
    assert_eq!((found(&gateway), notes(&gateway).as_str()), (left, "kept"));
}

fn notes(gateway: &Gateway) -> String {
    gateway.weir(&["consume", "notes", "--from-beginning", "--exit"]).success().trim().into()
}
