//! The card that a user gets from a release and Raspberry Pi Imager 2, and the check of its board.

use super::{Parts, boards_cache};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use weir_tests::arm::{ARM64, built};
use weir_tests::board::{Guest, firmware_of};
use weir_tests::{program, root, say, tools};

/// Imager appends these to `cmdline.txt` (`src/downloadthread.cpp` in raspberrypi/rpi-imager).
const IMAGER_WORDS: &str = "cfg80211.ieee80211_regdom=DE ds=nocloud;i=rpi-imager-1";

/// Builds the published image, and configures it as `pump-08` with the files that Imager writes.
pub fn flashed_card(parts: &Parts) -> Guest {
    let mut release = Command::new(root().join("boards/release"));
    release.args(["--fast", "--only", "card", "--out", "release", "--key"]).arg(&parts.key);
    release.arg("--binary").arg(format!("{ARM64}={}", built(ARM64).display()));
    release.env("WEIR_BOARDS_CACHE", boards_cache()).env("WEIR_PAGES", program("pages"));
    tools::run_for(release.current_dir(&parts.folder), Duration::from_secs(2_400)).success();
    let shell = |commands: &str, argument: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-ec", commands, argument]).current_dir(&parts.folder);
        bash.env("IMAGER", root().join("tests/tests/board_scripts/imager/2.0.11-keys"));
        tools::run_for(&mut bash, Duration::from_secs(600)).success()
    };
    shell("xz -dc release/*.img.xz >\"$0\"", "download.img");
    let files = shell("unsquashfs -l release/*.system", "");
    for private in ["ssh_host_", "etc/hostname", "sources.list\n", "var/lib/weir/", "root/.ssh/"] {
        assert!(!files.contains(private), "{private} is in the published system");
    }
    let guest = parts.guest("closed", &parts.folder.join("download.img"), IMAGER_WORDS);
    let card = firmware_of(&guest.disk()).unwrap();
    assert_eq!(shell("mtype -i \"$0\" ::authorized_keys; mdir -b -i \"$0\" ::secrets", &card), "");
    // QEMU has no radio, so `board_scripts` covers `network-config`.
    let configure = "sed \"s|KEY|$(cat key.pub)|\" \"$IMAGER/user-data\" >user-data
        mcopy -i \"$0\" user-data ::";
    shell(configure, &card);
    guest.with_one_core()
}

/// Runs `weir doctor` beside the gateway. Its verdict on an emulated board is not asserted.
pub fn check_the_board(parts: &Parts, guest: &Guest) {
    let output = guest.ssh(&parts.key, "weir doctor --seconds 10 --json", b"");
    let report: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    say(&output.stdout);
    let checks = &report["checks"];
    for name in ["flushes", "flush_time", "clock"] {
        assert!(checks[name]["verdict"].is_string(), "{name}");
    }
    assert!(checks["rate"]["readings"].as_u64().unwrap() > 0);
    assert_eq!(checks["watchdog"]["verdict"] == "ok", guest.watchdog);
    let after = parts.ask(guest, "systemctl is-active weir && ls -a /var/lib/weir");
    assert!(!after.contains("weir-doctor-"), "{after}");
}
