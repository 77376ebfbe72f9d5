//! Tests that mistakes in a setup are named, and that one acknowledgement serves a site.

use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::site::WHOLE;
use weir_tests::tools::run;
use weir_tests::{Gateway, Site, long, release_binary, wait_for};

/// The summary of a problem that needs attention.
fn warning(gateway: &Gateway, label: &str) -> Option<String> {
    let status = gateway.status();
    let mut problems = status["problems"].as_array()?.iter();
    let found = problems.find(|it| it["label"] == label && it["severity"] != "notice")?;
    found["summary"].as_str().map(String::from)
}

fn connect(gateway: &Gateway, client_id: &str) -> Mqtt {
    Mqtt::connect_to(&gateway.mqtt_address(), false, client_id, true).unwrap().0
}

#[test]
fn a_shadowed_rule_loads_with_a_warning_that_ends_when_it_is_moved() {
    let rule = |filter: &str| format!("[[mqtt.rule]]\nfilter = \"{filter}\"\ntopic = \"t\"\n");
    let [wide, narrow] = ["plant/#", "plant/+/temp"].map(rule);
    let mut gateway = Gateway::new("warnings-rule").config(&format!("{narrow}{wide}"));
    gateway.start();
    gateway.reconfigure(|_| format!("{wide}{narrow}"));
    let file = gateway.folder().join("checked.toml");
    std::fs::write(&file, format!("{wide}{narrow}")).unwrap();
    let mut check = std::process::Command::new(release_binary());
    for text in [
        run(check.args(["config", "check", "--config"]).arg(file)).success(),
        gateway.weir(&["reload"]).success(),
        warning(&gateway, "RULE SHADOWED").unwrap(),
    ] {
        assert!(text.contains("number 2 (\"plant/+/temp\") never applies"), "{text}");
    }
    gateway.reconfigure(|_| format!("{narrow}{wide}"));
    assert!(!gateway.weir(&["reload"]).success().contains("warning"));
    assert_eq!(warning(&gateway, "RULE SHADOWED"), None);
}

#[test]
fn a_downlink_has_no_lag_and_is_reported_only_while_it_lacks_its_topic() {
    let downlink = "[[mqtt.downlink]]\ntopic = \"commands\"\nto = \"set/{key}\"\n";
    let mut gateway = Gateway::new("warnings-downlink").config(downlink);
    gateway.start();
    if long() {
        wait_for("the warning", WHOLE, || warning(&gateway, "DOWNLINK NO TOPIC"));
    }
    gateway.weir(&["topic", "create", "commands"]).success();
    assert_eq!(warning(&gateway, "DOWNLINK NO TOPIC"), None);
    let offset = wait_for("the downlink's group", WHOLE, || {
        gateway.status()["groups"][0]["offsets"].get(0).cloned()
    });
    assert!(offset["lag"].is_null(), "{offset}");
    let described = gateway.weir(&["group", "describe", "--json"]).success().replace(' ', "");
    assert!(described.contains("\"lag\":null"), "{described}");
    assert!(!gateway.http("/metrics").unwrap().1.contains("weir_group_lag{"));
}

#[test]
fn two_devices_with_one_client_id_are_named() {
    let gateway = Gateway::started("warnings-twins");
    let mut device = connect(&gateway, "plug");
    for _ in 0..5 {
        let mut displaced = std::mem::replace(&mut device, connect(&gateway, "plug"));
        assert!(displaced.receive().is_err());
    }
    let summary = wait_for("the warning", WHOLE, || warning(&gateway, "DUPLICATE CLIENT ID"));
    assert!(summary.contains("\"plug\"") && summary.contains("127.0.0.1"), "{summary}");
}

#[test]
fn one_acknowledgement_serves_the_site_and_hides_no_later_loss() {
    let mut site = Site::new("warnings-site", 3).set("mqtt.packet_bytes_max=1024").started();
    let loss = |gateway: &Gateway| warning(gateway, "TOO LARGE");
    let lose = |gateway: &Gateway| {
        let mut device = connect(gateway, "");
        device.publish("camera", &[7; 2_000], 1, 1, false).unwrap();
        device.expect(PUBACK, 1).unwrap();
        wait_for("the loss", WHOLE, || loss(gateway));
    };
    lose(site.gateway(2));
    lose(site.gateway(3));
    // This also makes gateway 1 hear of the losses.
    assert_eq!(site.gateway(1).weir(&["acknowledge", "SCRUB"]).code, Some(1));
    site.gateway(3).stop();
    let printed = site.gateway(1).weir(&["acknowledge", "TOO LARGE"]).success();
    assert!(printed.contains("Gateway 2") && printed.contains("gateway 3 is told"), "{printed}");
    assert_eq!(loss(site.gateway(2)), None);
    lose(site.gateway(2));

    site.gateway(1).restart();
    site.gateway(3).start();
    wait_for("gateway 3 is told", WHOLE, || {
        site.gateway(3).log().contains("has acknowledged TOO LARGE").then_some(())
    });
    assert_eq!(loss(site.gateway(3)), None);
    assert!(loss(site.gateway(2)).is_some());
}
