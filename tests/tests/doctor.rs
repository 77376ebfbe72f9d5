//! `weir doctor` on real file systems.

use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_tests::loopback::Loop;
use weir_tests::tools::{run, signal, spawn};
use weir_tests::{Gateway, folder, release_binary, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

fn doctor(data: &Path, options: &str) -> Command {
    let mut command = Command::new(release_binary());
    command.args(["doctor", "--data"]).arg(data).args(options.split(' '));
    command
}

fn is_clean(data: &Path) -> bool {
    let mut names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name());
    !names.any(|name| name.to_string_lossy().starts_with("weir-doctor-"))
}

/// Returns the checks of a run that is too short to be ok.
fn checks(data: &Path, options: &str) -> Value {
    // The settings of the real gateway must not reach the scratch one.
    let mut command = doctor(data, options);
    command.env("WEIR_FLASH_PATH", data.join("flash.log")).env("WEIR_USER", "admin");
    let output = run(command.arg("--json"));
    assert!(output.code == Some(1) && is_clean(data), "{output:?}");
    serde_json::from_str::<Value>(&output.stdout).unwrap()["checks"].take()
}

#[test]
fn a_board_is_measured_beside_its_gateway_and_nothing_is_left() {
    let gateway = Gateway::started("doctor");
    gateway.weir(&["produce", "sensors", "--value", "21.5"]).success();
    let after_power_cut = gateway.data().join("weir-doctor-1");
    fs::create_dir(&after_power_cut).unwrap();
    fs::write(after_power_cut.join("timed-flushes"), "").unwrap();
    let checks = checks(&gateway.data(), "--seconds 2");
    assert!(checks["flush_time"]["median_ms"].as_f64() > Some(0.0), "{checks}");
    assert!(checks["rate"]["readings"].as_u64() > Some(0), "{checks}");
    assert_eq!(checks["rate"]["verdict"], "unknown");
    let stored = gateway.weir(&["consume", "sensors", "--from-beginning", "--exit"]);
    assert_eq!(stored.success(), "21.5\n");
    assert_eq!(run(&mut doctor(&gateway.data().join("flash.log"), "--json")).code, Some(2));
}

#[test]
fn an_interrupted_check_leaves_nothing() {
    let data = folder("doctor-interrupted");
    // A killed check leaves the removal to a child, while its gateway is still starting.
    let kills = [("KILL", "gateway"); 3];
    for (name, file) in [("INT", "timed-flushes"), ("INT", "gateway")].into_iter().chain(kills) {
        let mut child = spawn(doctor(&data, "--seconds 600").stderr(Stdio::null()));
        let file = data.join(format!("weir-doctor-{}/{file}", child.id()));
        wait_for("the check starts", LIMIT, || file.exists().then_some(()));
        signal(child.id(), name);
        assert!(!wait_for("it ends", LIMIT, || child.try_wait().unwrap()).success());
        wait_for("its files are gone", LIMIT, || is_clean(&data).then_some(()));
    }
    fs::remove_dir(data).unwrap();
}

#[test]
fn a_card_that_gets_no_flushes_or_is_full_or_read_only_is_not_ok() {
    let folder = folder("doctor-card");
    let Some(mut card) = Loop::new(&folder, 64 << 20) else { return };
    let data = folder.join("card");
    card.mount(&data);
    let flushes = checks(&data, "--seconds 1 --write-max 1")["flushes"].take();
    assert_eq!(flushes["verdict"], "unknown", "a loop device is virtual: {flushes}");
    assert!(flushes["at_device"].as_u64() >= flushes["made"].as_u64(), "{flushes}");

    card.remount("nobarrier");
    let flushes = checks(&data, "--seconds 86400 --write-max 1MiB")["flushes"].take();
    assert!(flushes["verdict"] == "failed" && flushes["at_device"] == 0, "{flushes}");

    let is_not_measured = |reason: &str| {
        let text = run(&mut doctor(&data, "--seconds 1")).stdout;
        assert!(text.contains("rate         UNKNOWN") && text.contains(reason), "{text}");
    };
    card.remount("ro");
    is_not_measured("Read-only");
    card.remount("rw");
    fs::write(data.join("other"), vec![1; 30 << 20]).unwrap();
    is_not_measured("needed");
    drop(card);
    fs::remove_dir_all(folder).unwrap();
}
