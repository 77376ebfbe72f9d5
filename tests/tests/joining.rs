//! Forms sites with `weir cluster invite` and `join`, and by hand, and keeps their settings equal.

use serde_json::Value;
use std::fs;
use weir_tests::loopback::Loop;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::site::WHOLE;
use weir_tests::tools::{Background, command};
use weir_tests::{Gateway, Site, free_port, wait_for};

const RULE: &str = "[[mqtt.rule]]\nfilter = \"pump/#\"\ntopic = \"pumps\"\n";

fn new(name: &str, settings: &str) -> Gateway {
    let peer = format!("peer.listen=127.0.0.1:{}", free_port());
    Gateway::new(&format!("joining-{name}")).config(settings).set(&peer).set("flash.bytes=64MiB")
}

fn started(name: &str, settings: &str) -> Gateway {
    let mut gateway = new(name, settings);
    gateway.start();
    gateway
}

fn invite(gateway: &Gateway, options: &[&str]) -> String {
    gateway.weir(&[&["cluster", "invite"], options].concat()).success().trim().into()
}

fn publish(gateway: &Gateway, topic: &str, payload: &str) {
    let (mut device, _) = Mqtt::connect_to(&gateway.mqtt_address(), false, "device", true).unwrap();
    device.publish(topic, payload.as_bytes(), 1, 1, false).unwrap();
    device.expect(PUBACK, 1).unwrap();
}

fn assert_has(gateway: &Gateway, topic: &str, payload: &str) {
    let read = || {
        gateway
            .weir(&["consume", topic, "--from-beginning", "--exit"])
            .stdout
            .contains(payload)
            .then_some(())
    };
    wait_for(&format!("{payload} is in {topic}"), WHOLE, read);
}

fn assert_refused(gateway: &Gateway, token: &str, words: &str) {
    let before = gateway.status()["cluster_id"].clone();
    let refusal = gateway.weir(&["cluster", "join", token]);
    let said = refusal.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(refusal.code == Some(1) && said.contains(words), "{refusal:?}");
    assert_eq!(gateway.status()["cluster_id"], before);
    assert!(["joining.json", "settings.toml"].iter().all(|it| !gateway.data().join(it).exists()));
}

fn status(gateway: &Gateway) -> Option<Value> {
    serde_json::from_str(&gateway.http("/api/v1/status")?.1).ok()
}

fn problem(gateway: &Gateway, label: &str) -> Option<String> {
    let status = status(gateway)?;
    let found = status["problems"].as_array()?.iter().find(|it| it["label"] == label)?;
    found["summary"].as_str().map(String::from)
}

fn wait_until_one_may_fail(gateway: &Gateway) {
    let may_fail = || (status(gateway)?["redundancy"]["may_fail"] == 1).then_some(());
    wait_for("one gateway may fail", WHOLE, may_fail);
}

#[test]
fn a_site_grows_from_one_gateway_to_two_and_gets_a_witness() {
    let mut first = started("first", RULE);
    publish(&first, "pump/1", "before the site");
    let (token, brief) = (invite(&first, &[]), invite(&first, &["--valid-for", "1s"]));
    let second = started("second", "");
    second.weir(&["cluster", "join", &token]).success();
    assert_eq!(second.status()["node"], 2);
    publish(&second, "pump/2", "by the rule of the first");
    assert_has(&first, "pumps", "by the rule of the first");

    let witness = started("witness", "");
    assert_refused(&witness, &token, "has been used");
    assert_refused(&witness, &brief, "has expired");
    assert_refused(&witness, &token[..token.len() - 2], "incomplete");
    assert_refused(&witness, &token.replacen("weir-0", "weir-9", 1), "same release");

    wait_for("two gateways warn", WHOLE, || {
        problem(&first, "NO REDUNDANCY").and(problem(&second, "NO REDUNDANCY"))
    });
    first.weir(&["acknowledge", "NO REDUNDANCY"]).success();
    assert_eq!([problem(&first, "NO REDUNDANCY"), problem(&first, "ONE VOTER")], [None, None]);
    assert_eq!(problem(&second, "NO REDUNDANCY"), None);

    witness.weir(&["cluster", "join", &invite(&second, &["--witness"])]).success();
    wait_until_one_may_fail(&second);
    first.kill();
    assert_has(&second, "pumps", "before the site");
}

#[test]
fn a_gateway_with_readings_is_emptied_only_on_request_even_after_a_power_cut() {
    let first = started("inviter", "");
    let token = invite(&first, &[]);
    let mut second = started("interrupted", "");
    let join = format!("cluster join {token} --http 127.0.0.1:{}", second.http_port);
    let joining = second.data().join("joining.json");
    let weir = weir_tests::release_binary();
    let waiting = Background::new(&mut command(&format!("{} {join}", weir.display())));
    let intent = wait_for("the token is redeemed", WHOLE, || fs::read(&joining).ok());
    second.kill();
    waiting.kill();

    // A reading arrives between the command's check and the restart.
    fs::remove_file(&joining).unwrap();
    second.start();
    publish(&second, "own", "irreplaceable");
    second.kill();
    fs::write(&joining, &intent).unwrap();
    second.start();
    assert_has(&second, "sensors", "irreplaceable");
    assert_refused(&second, &token, "--erase");

    // The power fails when `--erase` has deleted half of the gateway.
    second.kill();
    let intent = String::from_utf8(intent).unwrap();
    fs::write(&joining, intent.replace("\"may_erase\":false", "\"may_erase\":true")).unwrap();
    fs::remove_file(second.data().join("identity.toml")).unwrap();
    second.start();
    assert_eq!(second.status()["cluster_id"], first.status()["cluster_id"]);
    assert!(
        !second
            .weir(&["consume", "sensors", "--from-beginning", "--exit"])
            .success()
            .contains("irreplaceable")
    );
}

#[test]
fn a_token_in_the_settings_waits_for_its_inviter_and_is_used_once() {
    let mut first = started("away", "");
    let token = invite(&first, &[]);
    first.stop();
    let mut card = new("card", "").env("WEIR_CLUSTER_JOIN", &token).env("WEIR_NODE_ID", "4711");
    card.launch();
    let why = wait_for("the failure is reported", WHOLE, || problem(&card, "NOT JOINED"));
    assert!(why.contains("was not found"), "{why}");
    assert_eq!(card.http("/readyz").unwrap().0, 503);
    assert!(!card.weir(&["config", "show"]).success().contains(&token));
    first.start();
    let has_joined = |it: Value| it["node"] == 2 && it["serving"] == true;
    wait_for("it has joined", WHOLE, || has_joined(status(&card)?).then_some(()));
    card.restart();
    assert!(has_joined(card.status()) && problem(&card, "NOT JOINED").is_none());
}

#[test]
fn a_log_on_a_raw_partition_is_made_anew_for_the_id_that_the_site_gives() {
    let mut card = new("raw", "node.id = 4711");
    let Some(partition) = Loop::new(card.folder(), 128 << 20) else { return };
    let device = partition.device.to_str().unwrap();
    card.weir(&["log", "format", device, "--node", "4711", "--bytes", "64MiB"]).success();
    card = card.set(&format!("flash.path={device}"));
    card.start();
    let size = card.status()["log"]["slots"].clone();
    publish(&card, "own", "given up");

    let port = free_port();
    let first = started("for-raw", &format!("mqtt.websocket = \"0.0.0.0:{port}\""));
    let token = invite(&first, &[]);
    let refusal = card.weir(&["cluster", "join", &token, "--erase"]);
    assert!(refusal.code == Some(1) && refusal.stderr.contains("mqtt.websocket"), "{refusal:?}");
    assert_has(&card, "sensors", "given up");

    card.reconfigure(|text| format!("{text}\nmqtt.websocket = \"off\""));
    card.weir(&["cluster", "join", &token, "--erase"]).success();
    publish(&card, "own", "in the site");
    card.restart();
    assert_has(&first, "sensors", "in the site");
    assert_eq!((&card.status()["node"], &card.status()["log"]["slots"]), (&2.into(), &size));
    card.stop();
}

#[test]
fn a_new_gateway_between_two_clusters_joins_only_one() {
    let mut site = Site::new("joining-two-clusters", 3);
    for number in [1, 2] {
        let gateway = site.gateway(number);
        let in_site = gateway.reconfigure(|_| format!("node.id = {number}"));
        gateway.start();
        gateway.weir(&["topic", "create", &format!("of-{number}")]).success();
        gateway.stop();
        gateway.reconfigure(|_| in_site.clone());
        gateway.start();
    }
    site.gateway(3).start();
    wait_for("a cause", WHOLE, || problem(site.gateway(3), "CANNOT JOIN"));
    let sizes = [1, 2, 3].map(|number| site.gateway(number).status()["site_gateways"].clone());
    assert!(sizes == [2, 1, 2] || sizes == [1, 2, 2], "{sizes:?}");
    let topics = site.gateway(3).weir(&["topic", "list"]).success();
    assert_eq!([topics.contains("of-1"), topics.contains("of-2")], [sizes[0] == 2, sizes[1] == 2]);
}

#[test]
fn gateways_that_have_only_been_started_form_a_site_by_hand_and_a_stray_one_is_named() {
    let mut site = Site::new("joining-by-hand", 3);
    for number in 1..=3 {
        let gateway = site.gateway(number);
        let in_site = gateway.reconfigure(|_| String::new());
        gateway.start();
        gateway.stop();
        gateway.reconfigure(|_| in_site.clone());
    }
    site.start_all();
    wait_until_one_may_fail(site.gateway(1));

    site.kill(3);
    site.wipe(3);
    let stray = site.gateway(3);
    let in_site = stray.reconfigure(|_| "node.id = 3".into());
    stray.start();
    publish(stray, "own", "irreplaceable");
    stray.stop();
    stray.reconfigure(|_| in_site.clone());
    stray.start();
    for number in [1, 3] {
        let why = wait_for("a cause", WHOLE, || problem(site.gateway(number), "CANNOT JOIN"));
        assert!(why.contains("another cluster"), "{why}");
    }
    assert_eq!(site.gateway(3).http("/readyz?site").unwrap().0, 503);
    assert_has(site.gateway(3), "sensors", "irreplaceable");
}

#[test]
fn differences_are_reported_with_both_values_and_one_command_ends_them() {
    let first = started("differs", "");
    let second = started("is-right", "");
    second.weir(&["cluster", "join", &invite(&first, &[])]).success();
    second.reconfigure(|_| RULE.into());
    let reloaded = second.weir(&["reload"]).success();
    assert!(reloaded.contains("mqtt.rule.1.filter"), "{reloaded}");
    let why = wait_for("a warning", WHOLE, || problem(&first, "SETTINGS DIFFER"));
    assert!(why.contains("not set on gateway 1, and filter = pump/#"), "{why}");
    wait_for("both warn", WHOLE, || problem(&second, "SETTINGS DIFFER"));
    first.weir(&["acknowledge", "SETTINGS DIFFER", "2"]).success();
    assert_eq!([&first, &second].map(|it| problem(it, "SETTINGS DIFFER")), [None, None]);
    assert_eq!(second.weir(&["cluster", "sync"]).code, Some(2));

    let (mut device, _) = Mqtt::connect_to(&first.mqtt_address(), false, "stays", true).unwrap();
    second.weir(&["cluster", "sync", "--yes"]).success();
    device.publish("pump/1", b"by the synced rule", 1, 1, false).unwrap();
    device.expect(PUBACK, 1).unwrap();
    assert_has(&second, "pumps", "by the synced rule");

    // This key needs a restart.
    let mut second = second;
    second.reconfigure(|text| format!("kafka.num_partitions = 3\n{text}"));
    second.restart();
    let synced = second.weir(&["cluster", "sync", "--yes"]);
    assert!(synced.stderr.contains("Gateway 1 restarts"), "{synced:?}");
    assert!(synced.success().contains("kafka.num_partitions"));
    assert!(!first.weir(&["cluster", "sync"]).success().contains("SETTING"));
    assert_eq!(problem(&first, "SETTINGS DIFFER"), None);
}
