//! Tests which data directories and logs are accepted, and which are rejected and left untouched.

use super::device_kind::DeviceKind;
use super::*;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use weir_config::{Flash, Flushes};
use weir_log::inspect;
use weir_log::{Card, FlushCap, Io, YEAR_SECONDS};

fn flash(bytes: u64) -> Flash {
    Flash {
        path: None,
        bytes: Some(bytes),
        slot_bytes: None,
        flushes: Flushes::ByDevice,
        window: Duration::ZERO,
        interval: Duration::ZERO,
        checkpoint_bytes: None,
        card: None,
        auto_seconds: None,
        keep_until_full: false,
        scrub: None,
    }
}

fn directory(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("weir-store-{}-{name}", std::process::id()))
}

/// Starts as a node does, and formats the log if it is new.
fn started(directory: &Path, flash: &Flash) -> Result<Store, String> {
    let (mut store, file) = Store::open(directory, 1, flash)?;
    if store.bytes == 0 {
        inspect::format(store.start, 1, &mut |io| match io {
            Io::Write { at, bytes, .. } => file.write_all_at(bytes, *at),
            _ => Ok(()),
        })
        .unwrap();
    }
    store.started()?;
    Ok(store)
}

/// Returns a directory with a cleanly stopped log, and the path of that log.
fn with_log(name: &str) -> (PathBuf, PathBuf) {
    let directory = directory(name);
    started(&directory, &flash(64 << 20)).unwrap().stopped();
    let log = directory.join("flash.log");
    (directory, log)
}

/// Checks that opening the directory fails with these words, and leaves the log unchanged.
fn refused(directory: &Path, log: &Path, words: &[&str]) {
    let before = fs::read(log).unwrap_or_default();
    let said = Store::open(directory, 1, &flash(64 << 20)).unwrap_err();
    for word in words {
        assert!(said.contains(word), "does not say {word}: {said}");
    }
    assert!(fs::read(log).unwrap_or_default() == before, "the log was changed");
}

#[test]
fn a_directory_is_locked_and_keeps_its_log() {
    let directory = directory("lock");
    let store = started(&directory, &flash(64 << 20)).unwrap();
    let Start::Format { slots: 14, slot_bytes: 0x40_0000, store: uuid } = store.start else {
        panic!("{:?}", store.start)
    };
    let error = Store::open(&directory, 1, &flash(64 << 20)).unwrap_err();
    assert!(error.contains("in use") && error.contains(&std::process::id().to_string()));
    drop(store);
    let store = started(&directory, &flash(64 << 20)).unwrap();
    assert_eq!((store.start, &store.store), (Start::Recover, &store_name(&uuid)));
    let same = Flash { path: Some(directory.join("flash.log")), ..flash(64 << 20) };
    let error = Store::open(&directory.join("elsewhere"), 1, &same).unwrap_err();
    assert!(error.contains("in use"), "one log, two folders: {error}");
    drop(store);
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn a_log_that_does_not_fit_is_rejected_with_advice() {
    let directory = directory("fit");
    for (bytes, words) in [(1 << 60, "--set flash.bytes="), (8 << 20, "at least 16 MiB")] {
        let error = Store::open(&directory, 1, &flash(bytes)).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn a_log_never_takes_more_than_flash_bytes() {
    for bytes in [64 << 20, 100 << 20, 8 << 30, (8 << 30) + 1, 32 << 30, 100_000_000_000] {
        let start = size::geometry_for(bytes, None).unwrap();
        let Start::Format { slot_bytes, slots, .. } = start else { panic!("{start:?}") };
        let all = inspect::bytes_of(slot_bytes, slots);
        assert!(all <= bytes && bytes - all < u64::from(slot_bytes), "{bytes}: {all}");
    }
    let (directory, _) = with_log("budget");
    let smaller = Flash { bytes: Some(32 << 20), ..flash(0) };
    let said = Store::open(&directory, 1, &smaller).unwrap_err();
    assert!(said.contains("67108864") && said.contains("cannot shrink"), "{said}");
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn the_log_of_another_store_is_rejected() {
    let (directory, log) = with_log("other");
    let (donor, theirs) = with_log("donor");
    fs::copy(&theirs, &log).unwrap();
    refused(&directory, &log, &["identity.toml", "delete"]);
    fs::remove_file(directory.join("identity.toml")).unwrap();
    drop(started(&directory, &flash(64 << 20)).unwrap());
    assert!(directory.join("identity.toml").exists(), "it goes on with this log");
    for directory in [directory, donor] {
        fs::remove_dir_all(directory).unwrap();
    }
}

#[test]
fn a_missing_log_is_not_recreated() {
    let (directory, log) = with_log("missing");
    fs::remove_file(&log).unwrap();
    refused(&directory, &log, &["missing", "not mounted", "identity.toml"]);
    assert!(!log.exists() && !directory.join("flash.log.new").exists());
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn a_truncated_log_is_rejected() {
    let (directory, log) = with_log("short");
    let length = fs::metadata(&log).unwrap().len();
    File::options().write(true).open(&log).unwrap().set_len(length - 1).unwrap();
    refused(&directory, &log, &["is truncated", "truncate -s"]);
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn a_file_elsewhere_is_a_log_and_counters_outlive_restarts() {
    let directory = directory("path");
    fs::create_dir_all(directory.join("card")).unwrap();
    let elsewhere = Flash { path: Some(directory.join("card/weir.log")), ..flash(64 << 20) };
    let data = directory.join("data");
    let mut store = started(&data, &elsewhere).unwrap();
    store.counters.life.flushes = 77;
    store.stopped();
    drop(store);
    assert!(directory.join("card/weir.log").exists() && !data.join("flash.log").exists());
    let store = started(&data, &elsewhere).unwrap();
    assert_eq!((store.start, store.counters.life.flushes), (Start::Recover, 77));
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn formatting_needs_confirmation_to_overwrite() {
    let directory = directory("format");
    fs::create_dir_all(&directory).unwrap();
    let path = directory.join("card.img");
    let formatting = |yes| Formatting { bytes: Some(64 << 20), node: 1, yes };
    for (content, at, enough) in [
        (&b""[..], 0, 0),
        (b"holiday pictures", 9_000, 1),
        (b"XFSB", 0, 2),
        (b"SWAPSPACE2", 4086, 2),
        (b"WEIRLOG\n", 0, 2),
    ] {
        fs::write(&path, []).unwrap();
        File::options().write(true).open(&path).unwrap().write_all_at(content, at).unwrap();
        let before = fs::read(&path).unwrap();
        for yes in 0..enough {
            let said = format(&path, &formatting(yes)).unwrap_err();
            assert!(said.contains("nothing was changed") && said.contains("--yes"), "{said}");
            assert!(fs::read(&path).unwrap() == before);
        }
        let made = format(&path, &formatting(enough)).unwrap();
        let file = File::open(&path).unwrap();
        let found = geometry(&mut |at, len| read(&file, at, len)).unwrap();
        assert_eq!((found.store, found.slots), (made.store, made.slots));
    }
    let said = format(Path::new("/dev/weir-none"), &formatting(2)).unwrap_err();
    assert!(said.contains("no block device"), "{said}");
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn the_cap_comes_from_the_card_the_configuration_or_the_device() {
    let card = Card { endurance_bytes: 30_000_000_000_000, wanted_seconds: 10 * YEAR_SECONDS };
    let counters = StoredCounters::default();
    let [sd, ssd] =
        [DeviceKind::SdCard, DeviceKind::Ssd].map(|kind| Medium { kind, bytes: 32_000_000_000 });
    let (cap, said) = flush_cap(&Flash { card: Some(card), ..flash(0) }, &counters, sd);
    assert_eq!(cap, None, "a budget is no cap");
    assert!(said.contains("5 flushes a second (30.0 TB in 10.0 years"), "{said}");
    let (cap, _) = flush_cap(&flash(0), &counters, sd);
    assert_eq!(cap, Some(FlushCap { per_second: 20, burst: 100 }));
    assert_eq!(flush_cap(&flash(0), &counters, ssd).0, None);

    let auto = Flash { auto_seconds: Some(10 * YEAR_SECONDS), ..flash(0) };
    assert!(flush_cap(&auto, &counters, sd).1.starts_with("a budget of 3 flushes"));
    assert_eq!(flush_cap(&auto, &counters, ssd).1, "flushes are not capped");
    let overridden = Flash { flushes: Flushes::Unlimited, ..auto };
    assert_eq!(flush_cap(&overridden, &counters, sd).0, None);
}
