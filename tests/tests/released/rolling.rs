//! Upgrades a running site from an earlier release, one gateway at a time.

use super::history::{self, TOPIC};
use super::level::{level_once, raise_level};
use std::collections::BTreeSet;
use std::fs::{self, File};
use weir_tests::site::WHOLE;
use weir_tests::tools::{Background, run};
use weir_tests::{Site, installed, release_binary, skipped, wait_patiently};

const GATEWAYS: [usize; 3] = [1, 2, 3];

/// Unpacked, this many readings take one and a half times a log of 32 MiB.
const HISTORY: u32 = 48_000;

#[test]
fn sessions_keep_their_waiting_messages_across_a_rolling_upgrade_from_ef738f7() {
    check_sessions("ef738f7");
}

#[test]
fn sessions_keep_their_waiting_messages_across_a_rolling_upgrade_from_d9579376() {
    check_sessions("d9579376");
}

/// Only upgraded gateways get new cards, because 0.4.0 deletes history while it copies it.
#[test]
fn packed_history_survives_a_rolling_upgrade_from_d9579376_and_new_cards() {
    let Some(site) = site_of("d9579376") else { return };
    let mut site = site.set("flash.bytes=32MiB").started();
    raise_level(site.gateway(1));
    site.create(TOPIC, 1, GATEWAYS.len(), 2);
    // A follower of 0.4.0 does not wait for packing, so the test does.
    for first in (0..HISTORY).step_by(4_000) {
        history::write(&site.bootstrap(), first..first + 4_000);
        GATEWAYS.iter().for_each(|gateway| history::await_packing(site.gateway(*gateway)));
    }
    check_copy(&mut site, 3, "before the upgrade");

    upgrade(&mut site, 1, TOPIC);
    check_copy(&mut site, 1, "after its upgrade");
    check_copy(&mut site, 2, "after it has followed an upgraded leader");
    replace_card(&mut site, 1);
    check_copy(&mut site, 1, "copied from a leader of 0.4.0");

    upgrade(&mut site, 2, TOPIC);
    check_copy(&mut site, 1, "after the second upgrade");
    replace_card(&mut site, 2);
    check_copy(&mut site, 2, "copied from an upgraded leader, at the old level");
    check_copy(&mut site, 3, "after the others got new cards");

    upgrade(&mut site, 3, TOPIC);
    raise_level(site.gateway(1));
    replace_card(&mut site, 3);
    site.kill_all();
    site.make_whole(&[(TOPIC, GATEWAYS.len())]);
    GATEWAYS.iter().for_each(|gateway| check_copy(&mut site, *gateway, "at the new level"));
}

/// Returns a site of a release that is not started yet, or `None` if the release is not built.
fn site_of(release: &str) -> Option<Site> {
    let binary = installed("previous_release").join(format!("weir-{release}"));
    if !binary.exists() {
        skipped(&format!("a rolling upgrade: `tests/run --long` builds the release {release}"));
        return None;
    }
    let mut site = Site::new("rolling", GATEWAYS.len());
    GATEWAYS.iter().for_each(|gateway| site.gateway(*gateway).use_binary(&binary));
    Some(site)
}

fn upgrade(site: &mut Site, gateway: usize, topic: &str) {
    site.gateway(gateway).stop();
    site.gateway(gateway).use_binary(&release_binary());
    site.make_whole(&[(topic, GATEWAYS.len())]);
}

fn replace_card(site: &mut Site, gateway: usize) {
    site.kill(gateway);
    site.wipe(gateway);
    site.start_all();
    history::await_copy(site.gateway(gateway), HISTORY);
    site.make_whole(&[(TOPIC, GATEWAYS.len())]);
}

fn check_copy(site: &mut Site, gateway: usize, when: &str) {
    history::lead(site.gateway(gateway), gateway);
    let found = history::read(&site.bootstrap());
    assert_eq!(found, 0..HISTORY, "the history of gateway {gateway}, {when}");
}

fn check_sessions(release: &str) {
    let Some(site) = site_of(release) else { return };
    let mut site = site.started();
    let subscribe = |gateway| format!("mosquitto_sub -q 1 -c -i hub-{gateway} -t cmd/#");
    for gateway in GATEWAYS {
        run(site.mosquitto(gateway, &subscribe(gateway)).arg("-E")).success();
    }
    let mut published = BTreeSet::from(publish_everywhere(&mut site, 0));
    for gateway in GATEWAYS {
        upgrade(&mut site, gateway, "sensors");
        published.extend(publish_everywhere(&mut site, gateway));
        if gateway < 3 {
            level_once(site.gateway(3), "held back: gateway 3 supports only level");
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
        let is_complete = wait_patiently(WHOLE, || (published == received()).then_some(()));
        assert!(is_complete.is_some(), "the session from gateway {gateway} got {:?}", received());
    }
}

/// Publishes one message at each gateway, and returns their payloads.
fn publish_everywhere(site: &mut Site, stage: usize) -> [String; 3] {
    GATEWAYS.map(|gateway| {
        let payload = format!("{stage}-{gateway}");
        let line = format!("mosquitto_pub -q 1 -t cmd/{gateway} -m {payload}");
        run(&mut site.mosquitto(gateway, &line)).success();
        payload
    })
}
