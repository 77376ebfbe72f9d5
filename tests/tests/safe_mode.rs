//! A gateway that keeps crashing starts in safe mode, and one whose configuration does not fit its
//! memory says so.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
use weir_tests::network::End;
use weir_tests::tools::{command, run, signal};
use weir_tests::web::{self, Receiver};
use weir_tests::{Gateway, Site, free_port, release_binary, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

fn publish(gateway: &Gateway) {
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, true, "device", true).unwrap();
    device.publish("pump", b"1", 1, 1, false).unwrap();
    device.expect(PUBACK, 1).unwrap();
}

fn records(gateway: &Gateway, topic: &str) -> usize {
    gateway.weir(&["consume", topic, "--from-beginning", "--exit"]).stdout.lines().count()
}

fn reason(gateway: &Gateway) -> Option<String> {
    gateway.status()["safe_mode"]["reason"].as_str().map(String::from)
}

fn crash(gateway: &mut Gateway, signal: &str) {
    assert!(gateway.end_with(signal).signal().is_some(), "it ends by the signal");
    gateway.start();
}

fn reload(gateway: &Gateway) {
    signal(gateway.pid(), "HUP");
    wait_for("the end of safe mode", LIMIT, || reason(gateway).is_none().then_some(()));
}

#[test]
fn safe_mode_keeps_readings_flowing_and_pauses_the_rest_until_a_reload() {
    let (centre, receiver, registry) =
        (Gateway::started("safe-centre"), Receiver::start(), free_port());
    let mut gateway = Gateway::new("safe").config(&format!(
        "[schemas]\nlisten = \"127.0.0.1:{registry}\"\n{}\
         [[mirror]]\nname = \"up\"\nbootstrap = [{:?}]\ntopics = [\"sensors\"]\nprefix = \"gw.\"\n",
        receiver.sink("hook", "sensors"),
        centre.bootstrap()
    ));
    gateway.start();
    web::sql(gateway.http_port, "CREATE STREAM copies AS SELECT key, value FROM sensors;");
    for signal in ["ABRT", "SEGV", "ABRT"] {
        assert_eq!(reason(&gateway), None);
        crash(&mut gateway, signal);
    }
    let cause = "it crashed 3 times in a row, last because of SIGABRT from another process";
    assert_eq!(reason(&gateway).unwrap(), cause);
    assert!(
        gateway.log().contains(&format!("SAFE MODE: the gateway is in safe mode, because {cause}"))
    );
    assert!(gateway.weir(&["status"]).stdout.contains("SAFE MODE"));

    publish(&gateway);
    wait_for("the mirror", LIMIT, || (records(&centre, "gw.sensors") == 1).then_some(()));
    let register = || web::register(registry, "s", &"string".into()).unwrap();
    let (code, response) = register();
    assert!(code >= 500 && response.contains("safe mode"), "{response}");
    assert_eq!((receiver.records(), records(&gateway, "copies")), (0, 0));

    reload(&gateway);
    let has_resumed = || receiver.records() > 0 && records(&gateway, "copies") == 1;
    wait_for("the query and the sink", LIMIT, || has_resumed().then_some(()));
    wait_for("the registry", LIMIT, || (register().0 == 200).then_some(()));
    crash(&mut gateway, "BUS");
    assert!(reason(&gateway).unwrap().contains("SIGBUS"));
    assert!(gateway.stop().success());
    gateway.start();
    assert_eq!(reason(&gateway), None);
}

/// Waits until exactly this gateway runs the query and the sink, or until all show them as paused.
fn await_runner(site: &mut Site, runner: Option<usize>) {
    let is_shown = |site: &mut Site, number| {
        let status = site.gateway(number).status();
        let (query, sink) = (&status["queries"][0], &status["sinks"][0]);
        match runner.map(|runner| runner == number) {
            None => query["state"] == "paused" && sink["state"] == "paused",
            Some(is_here) => {
                let state = if is_here { "sending" } else { "standby" };
                query["state"] == "running"
                    && query["runs_here"] == is_here
                    && sink["state"] == state
            }
        }
    };
    wait_for(&format!("the work to move to {runner:?}"), LIMIT, || {
        (1..=3).all(|number| is_shown(site, number)).then_some(())
    });
}

#[test]
fn queries_and_sinks_move_off_gateways_in_safe_mode_and_back() {
    let mut site = Site::new("safe-site", 3);
    let receiver = Receiver::at(&site.network.address(End::Clients));
    let sink = receiver.sink("hook", "copies");
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{sink}"));
    }
    site.start_all();
    let produce = |gateway: &Gateway| gateway.weir(&["produce", "t", "--value", "1"]).success();
    site.create("t", 1, 3, 2);
    produce(site.gateway(2));
    site.gateway(2).weir(&["sql", "CREATE STREAM copies AS SELECT key, value FROM t"]).success();
    let break_down = |site: &mut Site, number| {
        (0..3).for_each(|_| crash(site.gateway(number), "ABRT"));
        site.make_whole(&[("t", 3)]);
    };
    let await_sent = |count| {
        wait_for("the sink", LIMIT, || (receiver.records() >= count).then_some(()));
    };

    break_down(&mut site, 1);
    await_runner(&mut site, Some(2));
    let before = receiver.records();
    produce(site.gateway(1));
    await_sent(before.max(1) + 1);

    // As after a query that crashes whichever gateway runs it.
    break_down(&mut site, 2);
    break_down(&mut site, 3);
    await_runner(&mut site, None);
    let before = receiver.records();
    produce(site.gateway(3));
    reload(site.gateway(3));
    await_runner(&mut site, Some(3));
    await_sent(before + 1);

    let sent_by = |gateway: &Gateway| gateway.status()["sinks"][0]["records_sent"].as_u64();
    wait_for("the backlog", LIMIT, || {
        (site.gateway(3).status()["sinks"][0]["lag"] == 0).then_some(())
    });
    reload(site.gateway(1));
    await_runner(&mut site, Some(1));
    produce(site.gateway(2));
    wait_for("the first gateway", LIMIT, || (sent_by(site.gateway(1)) > Some(0)).then_some(()));
    assert_eq!(records(site.gateway(1), "copies"), 4);
    assert_eq!(sent_by(site.gateway(1)), Some(1), "the hand-over repeats nothing");
}

#[test]
fn kills_cause_safe_mode_only_if_nothing_is_stored_between_them() {
    let mut gateway = Gateway::started("safe-kills");
    for _ in 0..12 {
        publish(&gateway);
        gateway.restart();
    }
    for _ in 0..9 {
        assert_eq!(reason(&gateway), None);
        gateway.restart();
    }
    assert!(reason(&gateway).unwrap().contains("killed 10 times"));
}

#[test]
fn a_failed_allocation_is_named_at_the_next_start() {
    let mut gateway = Gateway::started("safe-allocation");
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, true, "camera", true).unwrap();
    run(&mut command(&format!("prlimit --pid {} --data=1000000 --core=0", gateway.pid())))
        .success();
    // The gateway may be gone before it has read everything.
    device
        .send(&packet(0x30, &[&[0, 1, b'a', 0][..], &vec![7; 3_900_000]].concat()).repeat(8))
        .ok();
    assert!(!gateway.wait_for_exit().success());
    gateway.start();
    assert!(gateway.log().contains("crashed because of a failed memory allocation in thread "));
}

#[test]
fn a_configuration_that_does_not_fit_is_rejected_by_the_check_but_still_starts() {
    let sink =
        |number| Receiver::start().sink(&format!("s{number}"), "t") + "batch_bytes = \"4MiB\"\n";
    let cap = format!("--data={}", (128 + 32) << 20);
    let mut gateway = Gateway::new("safe-fit")
        .emulated(vec!["prlimit".into(), cap.into(), release_binary().into()])
        .config(&(0..12).map(sink).collect::<String>());
    let file = gateway.folder().join("weir.toml");
    let check =
        |size| gateway.weir(&["config", "check", "-c", file.to_str().unwrap(), "--memory", size]);
    assert!(check("512MiB").success().contains("512 MiB are available"));
    let rejected = check("128MiB");
    assert_eq!(rejected.code, Some(2));
    for text in ["128 MiB are available; lower sink.batch_bytes", "97.5 MiB  12 sinks", "in all"] {
        assert!(rejected.stderr.contains(text), "{}", rejected.stderr);
    }
    gateway.start();
    publish(&gateway);
    assert!(gateway.weir(&["status"]).stdout.contains("TOO LITTLE MEMORY"));
    gateway.reconfigure(|text| text.replace("4MiB", "1MiB"));
    signal(gateway.pid(), "HUP");
    wait_for("the reload", LIMIT, || gateway.status()["memory_shortfall"].is_null().then_some(()));
}
