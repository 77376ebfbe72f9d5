//! The verdicts for hardware that a test machine lacks, from files like those of its kernel.

#![allow(clippy::unwrap_used)]

use super::board::{Board, Heat};
use super::card::{Card, Mount};
use super::flushes::Flushes;
use super::rate;
use super::report::{Check, Report, Verdict};
use crate::cli::scratch::Directory;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Creates the files of `NAME=TEXT;...` in a directory below a new root.
fn tree(below: &str, files: &str) -> Directory {
    let root = Directory::create(&std::env::temp_dir(), "weir-board-").unwrap();
    for (name, text) in files.split(';').filter_map(|file| file.split_once('=')) {
        let path = root.path().join(below).join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }
    root
}

#[test]
fn flushes_are_ok_only_if_they_reach_a_known_device_in_a_plausible_time() {
    for (disk, cache, mount, micros, seen, verdict) in [
        ("mmcblk0", "back", "ext4 rw", 3_000, Some(100), "ok"),
        ("mmcblk0", "through", "ext4 rw", 3_000, Some(120), "ok"),
        ("mmcblk0", "back", "ext4 rw", 3_000, Some(2), "failed"),
        ("mmcblk0", "back", "ext4 rw,nobarrier", 3_000, Some(100), "failed"),
        ("mmcblk0", "back", "tmpfs rw", 3_000, None, "failed"),
        ("mmcblk0", "back", "ext4 rw", 100, Some(100), "warning"),
        ("mmcblk0", "back", "ext4 rw", 3_000, None, "unknown"),
        ("sda", "through", "ext4 rw", 3_000, Some(100), "unknown"),
        ("vda", "back", "ext4 rw", 3_000, Some(100), "unknown"),
    ] {
        let files = format!("device/type=SD;queue/rotational=0;queue/write_cache=write {cache}");
        let root = tree(disk, &files);
        let mounts = format!("a / tmpfs rw 0 0\nb /my\\040card {mount} 0 0\nc /my tmpfs rw 0 0");
        let found = Mount::find(&mounts, Path::new("/my card/weir"));
        let card = Card::new(found, Some(root.path().join(disk)));
        let check = Flushes::new(vec![Duration::from_micros(micros); 100], seen).durability(&card);
        assert_eq!(check.json()["verdict"], verdict, "{disk} {cache} {mount} {micros} {seen:?}");
    }
}

#[test]
fn slow_flushes_are_a_warning_and_few_prove_nothing() {
    let check = |count| {
        Flushes::new((1..=count).rev().map(Duration::from_millis).collect(), None).time().json()
    };
    assert_eq!(check(200)["summary"], "median 100.00 ms, p99 198.00 ms, worst 200.00 ms");
    assert_eq!([1, 200, 300].map(|it| check(it)["verdict"].take()), ["unknown", "ok", "warning"]);
}

#[test]
fn the_sustained_rate_is_the_one_after_throttling() {
    for (seconds, halves_at, verdict) in [(180, 90, "warning"), (180, 55, "ok"), (1, 0, "unknown")]
    {
        let sample = |at: u64| (Duration::from_secs(at), 2_000 * (at + at.min(halves_at)));
        let check = rate::check(&(0..=seconds).map(sample).collect::<Vec<_>>(), 0).json();
        assert!(check["verdict"] == verdict && check["readings_per_second"] == 2_000, "{check}");
    }
}

#[test]
fn only_an_active_hardware_watchdog_is_ok() {
    for (files, verdict) in [
        ("", "warning"),
        ("a/dev=247:0", "unknown"),
        ("a/state=inactive", "warning"),
        ("a/state=active;a/identity=Software Watchdog", "warning"),
        ("a/state=active", "unknown"),
        ("a/state=inactive;b/state=active;b/identity=Broadcom BCM2835 Watchdog timer", "ok"),
    ] {
        let root = tree("sys/class/watchdog", files);
        assert_eq!(Board::new(root.path()).watchdog().json()["verdict"], verdict, "{files}");
    }
}

#[test]
fn the_clock_must_be_synchronized_and_agree_with_a_real_time_clock() {
    for (is_synchronized, files, verdict) in [
        (true, "", "ok"),
        (true, "rtc0/since_epoch=7;rtc1/since_epoch=5001", "ok"),
        (true, "rtc0/since_epoch=7", "warning"),
        (true, "rtc0/name=rtc-ds1307", "warning"),
        (false, "rtc0/since_epoch=5000", "warning"),
    ] {
        let root = tree("sys/class/rtc", files);
        let check = Board::new(root.path()).clock(is_synchronized, 5_000);
        assert_eq!(check.json()["verdict"], verdict, "{files}");
    }
}

#[test]
fn a_moment_of_heat_or_low_voltage_is_remembered() {
    for (files, verdict) in [
        ("thermal/a/temp=60000;hwmon/a/in0_lcrit_alarm=0", "ok"),
        ("thermal/a/temp=81000", "warning"),
        ("hwmon/a/in0_lcrit_alarm=1", "warning"),
    ] {
        let mut heat = Heat::default();
        assert_eq!(heat.check().json()["verdict"], "unknown");
        for files in [files, "thermal/a/temp=50000;hwmon/a/in0_lcrit_alarm=0"] {
            heat.sample(&Board::new(tree("sys/class", files).path()));
        }
        assert_eq!(heat.check().json()["verdict"], verdict, "{files}");
    }
}

#[test]
fn a_raspberry_pi_is_not_ok_unless_its_voltage_was_measured() {
    for (model, alarm, verdict, summary) in [
        ("Raspberry Pi 4 Model B", "", "unknown", "the voltage was not measured"),
        ("Raspberry Pi 4 Model B", "class/hwmon/a/in0_lcrit_alarm=0", "ok", "no under-voltage"),
        ("Pine64 RockPro64", "", "ok", "the voltage was not measured"),
    ] {
        let files = format!("firmware/devicetree/base/model={model};class/thermal/a/temp=50000");
        let root = tree("sys", &format!("{files};{alarm}"));
        let board = Board::new(root.path());
        let mut heat = Heat::of(&board);
        heat.sample(&board);
        let check = heat.check().json();
        assert_eq!(check["verdict"], verdict, "{model} {alarm}");
        assert!(check["summary"].as_str().unwrap().ends_with(summary), "{check}");
    }
}

#[test]
fn a_timing_without_real_flushes_is_not_ok() {
    for (mount, timing, verdict) in [
        ("ext4 rw", Verdict::Ok, "ok"),
        ("tmpfs rw", Verdict::Ok, "unknown"),
        ("ext4 rw,nobarrier", Verdict::Ok, "unknown"),
        ("tmpfs rw", Verdict::Failed, "failed"),
    ] {
        let card = Card::new(Mount::find(&format!("a / {mount} 0 0"), Path::new("/weir")), None);
        assert_eq!(card.qualify(Check::new(timing, "")).json()["verdict"], verdict, "{mount}");
    }
}

#[test]
fn an_unknown_result_fails_the_command_and_a_name_cannot_control_the_terminal() {
    let report = |verdict| {
        let facts = vec![("card", Some("\x1b[2J".into()))];
        Report::new(facts, vec![("clock", Check::new(verdict, "text"))])
    };
    assert_eq!(report(Verdict::Ok).outcome(), Ok(()));
    assert_eq!(report(Verdict::Unknown).outcome(), Err("not ok: clock".into()));
    assert!(!report(Verdict::Ok).text().contains('\x1b'));
}
