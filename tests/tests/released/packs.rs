//! The fixture `cluster-level-11`: a store with packed readings.

use super::{filled, is_wanted, opens_whole_as_it_is, pack, unpacked};
use serde_json::Value;
use std::time::Duration;
use weir_tests::mqtt::Mqtt;
use weir_tests::numbered::{client, records};
use weir_tests::{Gateway, wait_for};

const NAME: &str = "cluster-level-11";
const RULE: &str = "[[mqtt.rule]]\nfilter = \"bay/#\"\ntopic = \"packed\"\npartitions = 1\n";
const COUNT: u16 = 12_000;
const SENSORS: u16 = 40;

fn reading(number: u16) -> (String, String) {
    let (sensor, turn) = (number % SENSORS, number / SENSORS);
    let value = f64::from(sensor + turn % 7) / 4.0;
    (format!("bay/{sensor}"), format!("{{\"turn\":\"{turn:04}\",\"temperature\":{value}}}"))
}

#[test]
fn a_store_of_cluster_level_11_opens_whole_with_its_packs() {
    if is_wanted(NAME) {
        make();
    }
    opens_whole_as_it_is(NAME);
    let mut gateway = unpacked(NAME).0;
    gateway.start();
    assert!(is_packed(&gateway));
    let stored = smol::block_on(records(&client(&gateway.bootstrap()), "packed", 0));
    assert_eq!(stored.len(), usize::from(COUNT));
    for (record, (key, value)) in stored.iter().zip((0..).map(reading)) {
        assert_eq!(record.key.as_deref(), Some(key.as_bytes()));
        assert_eq!(record.value.as_deref(), Some(value.as_bytes()));
    }
    let history = wait_for("a sensor's history", Duration::from_secs(30), || {
        let (_, body) = gateway.http("/api/v1/topics/packed/history?sensor=bay/7&range=all")?;
        serde_json::from_str::<Value>(&body).ok().filter(|it| it["complete"] == true)
    });
    assert_eq!(history["count"], COUNT / SENSORS);
    assert!(gateway.stop().success());
    gateway.weir(&["log", "check", gateway.data().to_str().unwrap()]).success();
}

fn is_packed(gateway: &Gateway) -> bool {
    let status = gateway.status();
    let topic = status["topics"].as_array().unwrap().iter().find(|it| it["name"] == "packed");
    topic.unwrap()["partitions"][0]["bytes"].as_u64().unwrap() < 700_000
}

fn make() {
    let mut gateway = filled().config(RULE);
    gateway.start();
    let (mut sensor, _) = Mqtt::connect(gateway.mqtt_port, false, "field", true).unwrap();
    for number in 0..COUNT {
        let (topic, payload) = reading(number);
        sensor.publish(&topic, payload.as_bytes(), 1, number + 1, false).unwrap();
        if number % 10 == 9 {
            (0..10).for_each(|_| drop(sensor.receive().unwrap()));
        }
    }
    wait_for("the packs", Duration::from_secs(60), || is_packed(&gateway).then_some(()));
    pack(gateway, NAME, &["data"]);
}
