//! Follows `edge-node/docs/sites.md` while a device publishes and a persistent session waits.

use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use weir_tests::ledger::Client;
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
use weir_tests::site::WHOLE;
use weir_tests::tools::{self, command, run};
use weir_tests::{Site, root, wait_for, wait_within};

#[test]
fn one_gateway_grows_to_three_loses_one_and_then_two_and_shrinks_to_one() {
    let mut site = Site::with_spare("site-resizing");
    for number in 1..=4 {
        site.gateway(number).reconfigure(|text| {
            let text = text.replace("[cluster]\n", "[cluster]\nreplace_after = \"4s\"\n");
            format!("{text}[mqtt]\nacknowledge_alone = true\n")
        });
    }
    let in_site = site.gateway(1).reconfigure(|_| String::new());
    site.gateway(1).start();
    run(&mut site.mosquitto(1, "mosquitto_sub -c -i office -q 1 -t plant/# -E")).success();
    run(&mut site.mosquitto(1, "mosquitto_pub -q 1 -r -t valve -m open")).success();
    let device = start_device(&mut site);
    wait_for_readings(&device);

    site.gateway(1).stop();
    site.gateway(1).reconfigure(|_| in_site.clone());
    site.gateway(1).start();
    wait_for_label(&mut site, 1, "NO REDUNDANCY");
    grow(&mut site, 1);

    site.gateway(4).start();
    site.kill(1);
    wait_for_label(&mut site, 2, "NO REDUNDANCY");
    wait_until_one_may_fail(&mut site, 2);
    site.gateway(2).weir(&["cluster", "remove", "1"]).success();
    wait_for("the site is healthy", WHOLE, || {
        let labels = labels(&mut site, 4);
        ["GATEWAY OFFLINE", "UNDER-REPLICATED"].iter().all(|it| !labels.contains(*it)).then_some(())
    });
    wait_for_readings(&device);

    [2, 3].into_iter().for_each(|number| site.kill(number));
    recover(&mut site, 4);
    wait_for_readings(&device);
    assert_is_turned_away(&mut site, 3);
    [2, 3].into_iter().for_each(|number| site.wipe(number));
    grow(&mut site, 4);

    for number in [4, 3] {
        site.gateway(2).weir(&["cluster", "remove", &number.to_string()]).success();
        site.gateway(number).stop();
        wait_for_readings(&device);
    }
    let refusal = site.gateway(2).weir(&["cluster", "remove", "2"]);
    assert!(refusal.stderr.contains("the last one that stores topics"), "{refusal:?}");
    site.gateway(2).stop();
    site.gateway(2).reconfigure(|_| "[node]\nid = 2\n".into());
    site.gateway(2).start();
    wait_for_readings(&device);
    assert_nothing_is_lost(&mut site, 2, device);
}

#[test]
fn a_slow_card_is_named_and_not_waited_for_until_it_is_needed() {
    let mut site = Site::new("site-slow-card", 3);
    let library = site.gateway(3).folder().join("delay.so");
    let source = root().join("tests/bench/delay.c");
    run(command("cc -shared -fPIC -o").args([&library, &source]).arg("-ldl")).success();
    site.gateway(3).set_env("LD_PRELOAD", &library.to_string_lossy());
    site.gateway(3).set_env("WEIR_SYNC_DELAY_US", "400000");
    site.start_all();
    let device = start_device(&mut site);
    wait_for_label(&mut site, 1, "SLOW CARD");
    wait_for("the slow gateway is out of sync", WHOLE, || {
        let mut partitions = site.partitions("sensors")?.into_iter();
        partitions.all(|it| it.leader != 3 && !it.isr.contains(&3)).then_some(())
    });
    site.kill(2);
    wait_for("the slow gateway is needed", WHOLE, || {
        site.partitions("sensors")?.iter().all(|it| it.isr.contains(&3)).then_some(())
    });
    wait_for_readings(&device);
}

#[test]
fn an_idle_site_does_not_flush() {
    let mut site = Site::new("site-idle", 3).started();
    let (mut device, _) =
        Mqtt::connect_to(&site.gateway(1).mqtt_address(), false, "d", true).unwrap();
    device.publish("t", b"1", 1, 1, false).unwrap();
    device.expect(PUBACK, 1).unwrap();
    device.send(&packet(0xe0, b"")).unwrap();
    wait_until_one_may_fail(&mut site, 1);
    let mut flushes = || [1, 2, 3].map(|it| site.gateway(it).status()["log"]["flushes"].as_u64());
    wait_for("the site stops flushing", WHOLE, || {
        let before = flushes();
        assert!(before.iter().all(Option::is_some));
        let changed = wait_within(Duration::from_secs(6), || (flushes() != before).then_some(()));
        changed.is_none().then_some(())
    });
}

fn start_device(site: &mut Site) -> Client {
    let addresses: Vec<_> = (1..=site.count()).map(|it| site.gateway(it).mqtt_address()).collect();
    let mut device = tools::python("paho_site.py");
    Client::started("device", device.args([&addresses.join(","), "plant/line1/temp", "20"]))
}

fn wait_for_readings(device: &Client) {
    let goal = device.count("acked") + 10;
    wait_for("readings are acknowledged", WHOLE, || (device.count("acked") > goal).then_some(()));
}

fn labels(site: &mut Site, gateway: usize) -> BTreeSet<String> {
    let status = site.gateway(gateway).status();
    let problems = status["problems"].as_array().unwrap().iter();
    problems.map(|problem| problem["label"].as_str().unwrap().to_string()).collect()
}

fn wait_for_label(site: &mut Site, gateway: usize, label: &str) {
    wait_for(label, WHOLE, || labels(site, gateway).contains(label).then_some(()));
}

fn wait_until_one_may_fail(site: &mut Site, gateway: usize) {
    wait_for("one gateway may fail", WHOLE, || {
        let redundancy: Value = site.gateway(gateway).status()["redundancy"].take();
        (redundancy["may_fail"] == 1 && redundancy["moving"] == 0).then_some(())
    });
    assert!(!labels(site, gateway).contains("NO REDUNDANCY"));
}

/// Adds gateways 2 and 3 to a gateway that is alone.
fn grow(site: &mut Site, first: usize) {
    [2, 3].into_iter().for_each(|number| site.gateway(number).start());
    wait_until_one_may_fail(site, first);
    let status = site.gateway(first).weir(&["cluster", "status"]).success();
    assert!(status.contains("1 may fail"), "{status}");
}

fn recover(site: &mut Site, number: usize) {
    let survivor = site.gateway(number);
    survivor.stop();
    let data = survivor.data().to_string_lossy().to_string();
    let report = survivor.weir(&["cluster", "recover", "--data", &data]);
    assert!(report.stderr.contains("nothing was changed"), "{report:?}");
    assert!(report.stdout.contains("complete") && !report.stdout.contains("behind"), "{report:?}");
    survivor.weir(&["cluster", "recover", "--data", &data, "--yes"]).success();
    survivor.start();
}

/// A gateway of the former site stops when it meets the new one, and does not start again.
fn assert_is_turned_away(site: &mut Site, number: usize) {
    let gateway = site.gateway(number);
    gateway.launch();
    assert!(!gateway.wait_for_exit().success());
    assert!(gateway.log().contains("has since recovered without it"), "{}", gateway.log());
    assert!(gateway.try_start().is_err_and(|why| why.starts_with("weir ended at its start")));
}

fn assert_nothing_is_lost(site: &mut Site, gateway: usize, device: Client) {
    let lines = device.end(None, WHOLE);
    let acked = lines.iter().filter_map(|line| line.strip_prefix("acked "));
    let acked: BTreeSet<String> = acked.map(|number| format!("device:{number}")).collect();
    let missing = |text: &str| -> Vec<&String> {
        let found: BTreeSet<&str> = text.split_whitespace().collect();
        acked.iter().filter(|reading| !found.contains(reading.as_str())).collect()
    };
    let stored = site.gateway(gateway).weir(&["consume", "sensors", "--from-beginning", "--exit"]);
    assert_eq!(missing(&stored.success()), Vec::<&String>::new(), "not stored");
    let office = "mosquitto_sub -c -i office -q 1 -t other -W 2";
    let queued = run(&mut site.mosquitto(gateway, office)).stdout;
    assert_eq!(missing(&queued), Vec::<&String>::new(), "not delivered");
    let retained = run(&mut site.mosquitto(gateway, "mosquitto_sub -t valve -C 1 -W 20"));
    assert_eq!(retained.success().trim(), "open");
}
