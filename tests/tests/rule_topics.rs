//! The topics of MQTT rules exist from the start, and a provisioning script can still create them.

use serde_json::Value;
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::{Gateway, Site, wait_for};

const RULE: &str = "[[mqtt.rule]]\nfilter = \"plant/#\"\ntopic = \"plant\"\n";

fn partitions(gateway: &Gateway, topic: &str) -> Option<usize> {
    let described = gateway.weir(&["topic", "describe", topic, "--json"]);
    let described: Value = serde_json::from_str(&described.stdout).ok()?;
    Some(described[0]["partitions"].as_array()?.len())
}

fn creates(gateway: &Gateway, topic: &str, options: &str) -> bool {
    let line = format!("topic create {topic} {options}");
    gateway.weir(&line.split(' ').collect::<Vec<_>>()).code == Some(0)
}

#[test]
fn the_topic_of_a_rule_can_be_created_until_it_is_used() {
    let rules = ["plant", "used", "tuned"].map(|name| RULE.replace("plant", name));
    let mut gateway = Gateway::new("rule-topics").config(&rules.concat());
    gateway.start();
    for topic in ["sensors", "plant", "used", "tuned"] {
        let count = wait_for(topic, Duration::from_secs(60), || partitions(&gateway, topic));
        assert_eq!(count, 4);
    }
    assert!(!creates(&gateway, "sensors", "--config cleanup.policy=nonsense"));
    assert_eq!(partitions(&gateway, "sensors"), Some(4), "a rejected request deletes nothing");
    assert!(creates(&gateway, "sensors", "--partitions 1"));
    assert!(!creates(&gateway, "sensors", "--partitions 2"), "it is the operator's now");
    gateway.weir(&["produce", "used", "--value", "x"]).success();
    assert!(!creates(&gateway, "used", "--partitions 2"));
    gateway.weir(&["topic", "alter", "tuned", "--config", "retention.ms=60000"]).success();
    assert!(!creates(&gateway, "tuned", "--partitions 2"));

    gateway.restart();
    assert!(creates(&gateway, "plant", "--partitions 9"));
    let (mut device, _) = Mqtt::connect_to(&gateway.mqtt_address(), false, "d", true).unwrap();
    for id in 1..=40 {
        device.publish(&format!("plant/{id}"), b"1", 1, id, false).unwrap();
        device.expect(PUBACK, id).unwrap();
    }
    let stored = gateway.weir(&["consume", "plant", "--from-beginning", "--exit", "--json"]);
    let partition = |line| serde_json::from_str::<Value>(line).unwrap()["partition"].as_u64();
    let used: Vec<u64> = stored.stdout.lines().filter_map(partition).collect();
    assert_eq!((used.len(), used.iter().max()), (40, Some(&8)), "{used:?}");
}

#[test]
fn on_a_site_the_topic_of_a_rule_can_be_created_through_any_gateway_until_it_is_used() {
    let names = ["plant1", "plant2", "plant3", "used"];
    let rules = names.map(|name| RULE.replace("plant", name)).concat();
    let mut site = Site::new("rule-topics-site", 3);
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{rules}"));
    }
    let mut site = site.started();
    for topic in names.iter().chain(&["sensors"]) {
        // Not by kcat, whose question would create the topic before the listener does.
        wait_for(topic, Duration::from_secs(60), || partitions(site.gateway(1), topic));
        wait_for(topic, Duration::from_secs(60), || site.is_in_sync(topic, 3).then_some(()));
    }
    site.create("sensors", 1, 3, 2);
    assert_eq!(site.partitions("sensors").unwrap().len(), 1);
    assert_eq!(site.try_create("sensors", 2, 3, 2), "refused TOPIC_ALREADY_EXISTS");
    for number in 1..=3 {
        assert!(creates(site.gateway(number), names[number - 1], "--partitions 2"), "{number}");
    }
    site.weir("produce used --value x").success();
    assert_eq!(site.try_create("used", 2, 3, 2), "refused TOPIC_ALREADY_EXISTS");
    assert_eq!(site.weir("consume used --from-beginning --exit").success(), "x\n");

    for number in 1..=3 {
        let address = site.gateway(number).mqtt_address();
        let (mut device, _) = Mqtt::connect_to(&address, false, &address, true).unwrap();
        device.publish(&format!("tank/{number}"), b"1", 1, 1, false).unwrap();
        device.expect(PUBACK, 1).unwrap();
    }
    assert_eq!(site.weir("consume sensors --from-beginning --exit").success(), "1\n1\n1\n");
}
