//! Upgrades a running site from the previous release, one gateway at a time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use weir_tests::site::WHOLE;
use weir_tests::tools::{Background, run};
use weir_tests::{Site, installed, release_binary, skipped, wait_within};

const GATEWAYS: [usize; 3] = [1, 2, 3];

/// Publishes one message at each gateway, and returns their payloads.
fn publish_everywhere(site: &mut Site, stage: usize) -> [String; 3] {
    GATEWAYS.map(|gateway| {
        let payload = format!("{stage}-{gateway}");
        let line = format!("mosquitto_pub -q 1 -t cmd/{gateway} -m {payload}");
        run(&mut site.mosquitto(gateway, &line)).success();
        payload
    })
}

#[test]
fn sessions_keep_their_waiting_messages_across_a_rolling_upgrade() {
    let previous = installed("previous_release").join("weir-previous");
    if !previous.exists() {
        return skipped("a rolling upgrade: `tests/run --long` builds the previous release");
    }
    let mut site = Site::new("rolling", GATEWAYS.len());
    GATEWAYS.iter().for_each(|gateway| site.gateway(*gateway).use_binary(&previous));
    let mut site = site.started();
    let subscribe = |gateway| format!("mosquitto_sub -q 1 -c -i hub-{gateway} -t cmd/#");
    for gateway in GATEWAYS {
        run(site.mosquitto(gateway, &subscribe(gateway)).arg("-E")).success();
    }
    let mut published = BTreeSet::from(publish_everywhere(&mut site, 0));
    for gateway in GATEWAYS {
        site.gateway(gateway).stop();
        site.gateway(gateway).use_binary(&release_binary());
        site.make_whole(&[("sensors", GATEWAYS.len())]);
        published.extend(publish_everywhere(&mut site, gateway));
        if gateway < 3 {
            super::level::level_once(site.gateway(3), "held back: gateway 3 supports only level");
        }
    }
    for gateway in GATEWAYS {
        let mut subscriber = site.mosquitto(gateway % 3 + 1, &subscribe(gateway));
        let output = site.gateway(gateway).folder().join("received");
        let _subscriber = Background::new(subscriber.stdout(File::create(&output).unwrap()));
        // QoS 1 allows duplicates, and messages from the time of the upgrade may come twice.
        let received = || -> BTreeSet<String> {
            fs::read_to_string(&output).unwrap().lines().map(String::from).collect()
        };
        let is_complete = wait_within(WHOLE, || (published == received()).then_some(()));
        assert!(is_complete.is_some(), "the session from gateway {gateway} got {:?}", received());
    }
}
