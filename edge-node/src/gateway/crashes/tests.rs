//! Tests the rule for safe mode, and the file that it is based on.
#![allow(clippy::unwrap_used)]

use super::file::Paths;
use super::record::{Ending, Kernel, Record, was_reset_by_watchdog};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Starts a gateway, lets the events happen, and returns its reason for safe mode. An event that
/// ends a run is followed by the next start.
fn reason_after(events: &str) -> Option<String> {
    let mut kernel = Kernel { boot_id: "b".into(), oom_kills: Some(0), ..Kernel::default() };
    let (mut record, mut records) = (Record::default(), 0);
    record.start("", &kernel);
    for event in events.split_whitespace() {
        match event {
            "reading" => records += 1,
            "long" => record.ran_long(),
            "reload" => record.resume(),
            "full" | "roomy" => record.set_memory_full(event == "full"),
            "stop" => record.stop(),
            "fail" => record.fail(),
            "oom" | "container-oom" => kernel.oom_kills = kernel.oom_kills.map(|it| it + 1),
            "cut" | "watchdog" => {
                (kernel.oom_kills, kernel.was_reset_by_watchdog) = (Some(0), event == "watchdog");
            }
            other => assert!(matches!(other, "abort" | "container-abort" | "kill"), "{other}"),
        }
        if matches!(event, "cut" | "watchdog") || event.starts_with("container") {
            kernel.boot_id.push('b');
        }
        if !matches!(event, "reading" | "long" | "reload" | "full" | "roomy") {
            record.start(if event.ends_with("abort") { "SIGABRT" } else { "" }, &kernel);
            record.opened_log(records);
        }
    }
    record.safe_mode_reason()
}

#[test]
fn three_crashes_of_any_kind_cause_safe_mode() {
    for (crash, cause) in [
        ("reading abort ", "SIGABRT"),
        ("container-abort ", "SIGABRT"),
        ("oom ", "lack of memory"),
        ("container-oom ", "lack of memory"),
        ("full kill ", "memory was used up"),
        ("full cut ", "memory was used up"),
        ("watchdog ", "watchdog"),
        ("cut fail abort ", "SIGABRT"),
    ] {
        assert_eq!(reason_after(&crash.repeat(2)), None, "{crash}");
        let reason = reason_after(&crash.repeat(3)).unwrap();
        assert!(reason.contains("3 times") && reason.contains(cause), "{crash}: {reason}");
    }
}

#[test]
fn ordinary_endings_and_rare_crashes_never_cause_it() {
    for run in
        ["cut ", "stop ", "fail ", "reading kill ", "full roomy cut ", "long abort ", "abort stop "]
    {
        assert_eq!(reason_after(&run.repeat(200)), None, "{run}");
    }
    assert_eq!(reason_after(&format!("watchdog {}", "reading kill ".repeat(20))), None);
}

#[test]
fn ten_kills_cause_it_if_nothing_was_stored_between_them() {
    let nine = "kill ".repeat(9);
    assert_eq!(reason_after(&format!("reading {nine}")), None);
    assert!(reason_after(&format!("reading {nine} kill")).unwrap().contains("killed 10 times"));
    assert_eq!(reason_after(&format!("kill kill reading {nine}")), None);
    assert!(reason_after(&format!("{nine} kill reload kill")).is_some());
    assert!(reason_after(&format!("{nine} kill reload abort")).is_some());
}

#[test]
fn it_lasts_until_a_reload_or_a_restart_and_returns_with_the_next_crash() {
    let is_safe = |events| reason_after(&format!("abort abort abort {events}")).is_some();
    for events in ["long", "cut", "long kill", "fail", "reload abort", "stop abort"] {
        assert!(is_safe(events), "{events}");
    }
    for events in ["reload", "stop", "reload cut", "reload kill", "reload long abort abort"] {
        assert!(!is_safe(events), "{events}");
    }
}

fn paths(name: &str) -> (PathBuf, Paths) {
    let directory = std::env::temp_dir().join(format!("weir-runs-{name}-{}", std::process::id()));
    fs::create_dir_all(directory.join("data")).unwrap();
    let paths = Paths { card: directory.join("data/runs"), memory: directory.join("memory") };
    (directory, paths)
}

#[test]
fn a_watchdog_reset_is_read_from_the_driver_or_from_the_loader_of_a_raspberry_pi() {
    let (sys, _) = paths("reset");
    assert!(!was_reset_by_watchdog(&sys));
    let write = |directory: &str, name: &str, bytes: &[u8]| {
        fs::create_dir_all(sys.join(directory)).unwrap();
        fs::write(sys.join(directory).join(name), bytes).unwrap();
    };
    for (status, register, expected) in
        [("0\n", 0x1000_u32, false), ("0\n", 0x20, true), ("0\n", 0x1020, true), ("32\n", 0, true)]
    {
        write("class/watchdog/watchdog0", "bootstatus", status.as_bytes());
        write("firmware/devicetree/base/chosen/bootloader", "rsts", &register.to_be_bytes());
        assert_eq!(was_reset_by_watchdog(&sys), expected, "{status} {register:#x}");
    }
    fs::remove_dir_all(sys).unwrap();
}

#[test]
fn version_1_of_the_file_is_read_and_written() {
    let (directory, paths) = paths("golden");
    let json = concat!(
        r#"{"version":1,"running":true,"boot_id":"b","oom_kills":4,"memory_full":false,"#,
        r#""crashes":2,"kills":1,"records":7,"safe":false,"cause":"SIGBUS in thread disk"}"#
    );
    fs::write(&paths.card, format!("{json:768}{:256}", "a \"panic\"\n")).unwrap();
    let (mut record, words) = paths.read(&Kernel::default());
    paths.create(&record).unwrap();
    assert_eq!(fs::read_to_string(&paths.card).unwrap(), format!("{json:1024}"));
    assert_eq!(record.start(&words, &Kernel::default()), Ending::Crash("a  panic".into()));
    assert!(record.safe_mode_reason().is_some());

    for damaged in [format!("{:1024}", json.replace(":1,", ":2,")), "\0".repeat(1024), "{".into()] {
        fs::write(&paths.card, damaged).unwrap();
        assert_eq!(paths.read(&Kernel::default()), (Record::default(), String::new()));
    }
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn crashes_are_counted_in_memory_while_the_card_cannot_be_written() {
    let (directory, paths) = paths("read-only");
    let kernel = Kernel { boot_id: "b".repeat(36), oom_kills: Some(u64::MAX), ..Kernel::default() };
    let start = || {
        let (mut record, words) = paths.read(&kernel);
        record.start(&words, &kernel);
        paths.create(&record).unwrap();
        record.safe_mode_reason()
    };
    fs::remove_dir(directory.join("data")).unwrap();
    for _ in 0..3 {
        assert_eq!(start(), None);
        let file = fs::File::options().write(true).open(&paths.memory).unwrap();
        file.write_all_at(&[b'x'; 256], 768).unwrap();
    }
    fs::create_dir(directory.join("data")).unwrap();
    assert!(start().is_some() && !paths.memory.exists());
    assert!(start().unwrap().ends_with(&"x".repeat(256)), "the longest cause fits");
    fs::remove_dir_all(directory).unwrap();
}
