//! A gateway that has required logins does not open up when its configuration is lost.

use std::fs;
use weir_tests::Gateway;
use weir_tests::mqtt::{CONNACK, Mqtt, packet};

const CLOSED: &str = "[auth]\nanonymous = false\ndefault = 'deny'\n";
const OTHER: &str = "[kafka]\nnum_partitions = 2\n";

/// Starts the gateway with this `weir.toml`, or without one. Returns whether it admits an anonymous
/// device, after checking that its log and status give the reason exactly if the file does not.
fn admits(gateway: &mut Gateway, toml: Option<&str>) -> bool {
    let file = gateway.folder().join("weir.toml");
    gateway.kill();
    match toml {
        Some(text) => fs::write(file, text).unwrap(),
        None => drop(fs::remove_file(file)),
    }
    let logged = gateway.log().len();
    gateway.start();
    let mut device = Mqtt::raw(gateway.mqtt_port, false).unwrap();
    device.send(&packet(0x10, b"\0\x04MQTT\x04\x02\0\0\0\x01d")).unwrap();
    let (first, body) = device.receive().unwrap();
    assert_eq!(first, CONNACK);
    let is_admitted = body[1] == 0;
    let is_kept = !is_admitted && !toml.is_some_and(|text| text.contains("anonymous"));
    assert_eq!(gateway.log()[logged..].contains("Logins stay required"), is_kept);
    assert_eq!(gateway.status()["problems"].to_string().contains("LOGINS KEPT"), is_kept);
    is_admitted
}

fn restore(gateway: &mut Gateway) {
    let backup = gateway.folder().join("backup");
    let data = gateway.data();
    gateway.weir(&["backup", backup.to_str().unwrap()]).success();
    gateway.kill();
    fs::remove_dir_all(&data).unwrap();
    let restore = ["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()];
    gateway.weir(&restore).success();
    // As with a backup that has no settings.
    let _ = fs::remove_file(data.join("settings.toml"));
}

#[test]
fn only_a_setting_or_deleting_the_key_opens_a_closed_gateway() {
    let gateway = &mut Gateway::new("stays-closed").set("flash.bytes=64MiB");
    for (step, (toml, expected)) in [
        (None, true),
        (Some(CLOSED), false),
        (None, false),
        (Some("# nothing\n"), false),
        (Some(OTHER), true),
        (None, true),
        (Some(CLOSED), false),
        (Some("auth.anonymous = true"), true),
        (None, true),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(admits(gateway, toml), expected, "step {step}");
    }
}

#[test]
fn a_restored_gateway_is_as_closed_as_its_backup() {
    let gateway = &mut Gateway::new("restored-closed").set("flash.bytes=64MiB");
    assert!(!admits(gateway, Some(CLOSED)));
    restore(gateway);
    assert!(!admits(gateway, None));
    assert!(fs::read_to_string(gateway.data().join("closed")).unwrap().contains("\"deny\""));
    assert!(!admits(gateway, Some(OTHER)), "this file never had the key");
    restore(gateway);
    assert!(!admits(gateway, None));
    assert!(admits(gateway, Some("auth.anonymous = true")));
    restore(gateway);
    assert!(admits(gateway, None));
}

#[test]
fn a_missing_or_empty_password_file_admits_no_anonymous_client() {
    let gateway = &mut Gateway::new("passwords-lost").set("flash.bytes=64MiB");
    let passwords = gateway.folder().join("passwords");
    let toml = format!("{CLOSED}password_file = '{}'\n", passwords.display());
    fs::write(&passwords, "").unwrap();
    assert!(!admits(gateway, Some(&toml)));
    assert!(gateway.log().contains("the file has no users"));
    fs::remove_file(&passwords).unwrap();
    assert!(!admits(gateway, Some(&toml)));
    assert!(gateway.status()["refused_files"][0].as_str().unwrap().contains("cannot read"));
}

#[test]
fn a_gateway_that_loses_its_environment_stays_closed() {
    let mut first =
        Gateway::new("closed-by-variable").config(OTHER).env("WEIR_AUTH_ANONYMOUS", "false");
    first.start();
    first.kill();
    let mut second = Gateway::new("closed-without-variable").in_folder(&first.data());
    assert!(!admits(&mut second, Some(OTHER)));
}
