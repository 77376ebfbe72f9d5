//! `weir cluster status` shows the cluster level, and raises it.

use super::unpacked;
use serde_json::{Value, json};
use std::fs;
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run, run_with_input};
use weir_tests::{Gateway, Site, release_binary, wait_for};

const RAISE: [&str; 4] = ["cluster", "status", "--raise-level", "--yes"];
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Waits until the text of the status has these words, and returns the level's JSON.
pub fn level_once(gateway: &Gateway, words: &str) -> Value {
    wait_for(words, WHOLE, || {
        gateway.weir(&RAISE[..2]).stdout.contains(words).then_some(())?;
        let json = gateway.weir(&["cluster", "status", "--json"]).stdout;
        Some(serde_json::from_str::<Value>(&json).ok()?["level"].take())
    })
}

/// Raises the level, as soon as the controller has heard from every gateway.
pub fn raise_level(gateway: &Gateway) {
    wait_for("the raise", WHOLE, || gateway.weir(&RAISE).code.filter(|code| *code == 0));
}

fn is_held_back(gateway: &Gateway, reason: &str) {
    level_once(gateway, &format!("held back: {reason}"));
    let output = gateway.weir(&RAISE);
    assert!(output.code == Some(1) && output.stderr.contains(reason), "{output:?}");
}

#[test]
fn the_level_of_a_released_store_is_raised_only_after_a_confirmation() {
    for name in ["log-format-1", "cluster-level-9", "f7e68136"] {
        let (mut gateway, _) = unpacked(name);
        gateway.start();
        let unconfirmed = gateway.weir(&RAISE[..3]);
        assert!(unconfirmed.stderr.contains("cannot be undone"), "{name}: {unconfirmed:?}");
        assert_eq!(unconfirmed.code, Some(2));
        let level = level_once(&gateway, " in 9 min, or now with --raise-level");
        let highest = &level["supported_by_all"];
        assert!(level["current"].as_u64() < highest.as_u64(), "{level}");
        assert_eq!(
            level["gateways"],
            json!([{ "node": 1, "version": VERSION, "supports": highest }])
        );
        let reached = format!("cluster level {highest}, the highest");
        assert!(gateway.weir(&RAISE).success().contains(&reached));
        gateway.restart();
        assert!(gateway.weir(&RAISE[..3]).success().contains(&reached));
    }
}

#[test]
fn a_missing_gateway_and_an_update_on_trial_hold_back_the_level_of_a_site() {
    let mut site = Site::with_witness("level");
    let run = site.gateway(2).folder().to_path_buf();
    fs::write(run.join("trying"), "").unwrap();
    for name in ["GATEWAY_RUN", "RUNTIME_DIRECTORY"] {
        site.gateway(2).set_env(name, run.to_str().unwrap());
    }
    let mut site = site.started();
    is_held_back(site.gateway(1), "an update is on trial");
    site.gateway(2).stop();
    is_held_back(site.gateway(1), "gateway 2 is offline");
    fs::remove_file(run.join("trying")).unwrap();
    site.gateway(2).start();
    let before = level_once(site.gateway(1), "--raise-level");
    assert_eq!(before["current"], 1);
    raise_level(site.gateway(1));
    let after = level_once(site.gateway(2), "the highest");
    let witness = json!({ "node": 3, "version": null, "supports": after["current"] });
    assert!(
        after["gateways"][1]["version"] == VERSION && after["gateways"][2] == witness,
        "{after}"
    );
    let (_, api) = site.gateway(1).http("/api/v1/site").unwrap();
    assert_eq!(serde_json::from_str::<Value>(&api).unwrap()["level"], after);
}

#[test]
fn the_level_is_shown_after_a_login() {
    let gateway = Gateway::started("level-login");
    let (weir, password) = (release_binary(), gateway.folder().join("password"));
    let weir = |line| command(&format!("{} {line} -b {}", weir.display(), gateway.bootstrap()));
    run_with_input(&mut weir("user add admin"), b"correct horse\n").success();
    fs::write(&password, "correct horse").unwrap();
    let shown = run(weir("cluster status --user admin").env("WEIR_PASSWORD_FILE", password));
    assert!(shown.stdout.contains("the highest") && shown.stdout.contains(VERSION), "{shown:?}");
}
