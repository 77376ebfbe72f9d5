//! Files and patterns that settings load: they fit the memory, or are refused.

use super::{PATIENCE, mqtt, peak_mib, small_gateway};
use std::fs;
use weir_tests::tools::{Output, signal};
use weir_tests::{Gateway, free_port, wait_for};

fn check_config(gateway: &Gateway) -> Output {
    let file = gateway.folder().join("weir.toml");
    gateway.weir(&["config", "check", "-c", file.to_str().unwrap(), "--memory", "128MiB"])
}

/// Waits until the status has refused a file with these words, or none.
fn wait_for_refusal(gateway: &Gateway, words: Option<&str>) {
    wait_for("the status", PATIENCE, || {
        let problems = gateway.status()["problems"].to_string();
        let has_words = words.is_none_or(|words| problems.contains(words));
        (has_words && problems.contains("FILE REFUSED") == words.is_some()).then_some(())
    });
}

#[test]
fn an_acl_file_that_repeats_a_role_fits_and_one_that_does_not_is_refused() {
    let gateway = small_gateway("limits-acl-file");
    let file = gateway.folder().join("acl");
    let role: String = (0..80).map(|n| format!("topic write plant/line{n}/#\n")).collect();
    let users = (0..4_000).map(|n| format!("user device-{n}\n{role}"));
    fs::write(&file, format!("topic probe\n{}", users.collect::<String>())).unwrap();
    let mut gateway = gateway.config(&format!("auth.acl_file = '{}'", file.display()));
    gateway.start();
    mqtt::still_serves(&gateway);
    assert!(gateway.weir(&["acl", "list"]).stderr.contains("too long to be listed"));
    assert_eq!(gateway.weir(&["acl", "list", "device-999"]).success().lines().count(), 81);
    let check = ["acl", "check", "device-999", "write", "--mqtt", "plant/line79/bar"];
    assert!(gateway.weir(&check).success().contains("plant/line79/# for device-999"));
    assert!(peak_mib(&gateway) <= 32, "{} MiB", peak_mib(&gateway));

    fs::write(&file, (0..200_000).map(|n| format!("topic {n}\n")).collect::<String>()).unwrap();
    wait_for_refusal(&gateway, Some("does not fit the memory"));
    mqtt::still_serves(&gateway);
    assert!(peak_mib(&gateway) <= 48, "{} MiB", peak_mib(&gateway));
    let checked = check_config(&gateway);
    assert!(checked.code == Some(2) && checked.stderr.contains("acl does not fit the memory"));
    fs::write(&file, "topic probe").unwrap();
    wait_for_refusal(&gateway, None);
    check_config(&gateway).success();
}

#[test]
fn patterns_that_fit_only_one_mirror_at_a_time_are_refused() {
    let centre = free_port();
    let mirror = |n: u32| {
        let topics: Vec<_> = (0..40).map(|m| format!(r"'\w{{400}}{n}-{m}'")).collect();
        let topics = topics.join(", ");
        format!(
            "[[mirror]]\nname = 'm{n}'\nbootstrap = ['127.0.0.1:{centre}']\ntopics = [{topics}]\n"
        )
    };
    let mut gateway = small_gateway("limits-patterns").config(&mirror(0));
    gateway.start();
    let fitting = gateway.reconfigure(|_| (0..30).map(mirror).collect());
    let checked = check_config(&gateway);
    assert!(checked.code == Some(2) && checked.stderr.contains("8 MiB of memory for patterns"));
    signal(gateway.pid(), "HUP");
    wait_for_refusal(&gateway, Some("memory for patterns"));
    assert_eq!(gateway.status()["mirror"]["routes"].as_array().unwrap().len(), 1);
    gateway.reconfigure(|_| fitting.clone());
    signal(gateway.pid(), "HUP");
    wait_for_refusal(&gateway, None);
}
