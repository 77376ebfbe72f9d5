//! Trouble at a site makes it "not ok" at the centre, until the trouble ends.

use super::{await_problem, has, issue, newest, poll, readings, route};
use crate::fleet::harness::{LIMIT, fleet_json, named};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use weir_client::{ProduceTimes, ToPartition, Transaction, TransactionalId};
use weir_protocol::batch::Builder;
use weir_tests::{Gateway, free_port, numbered};

/// Waits until `weir fleet` shows a site in a state, with this text among its problems.
fn await_row(centre: &Gateway, site: &str, state: &str, text: &str) {
    poll(&format!("{site} is {state}: {text}"), || {
        let row = fleet_json(&centre.bootstrap(), &["show", site]);
        (row["state"] == state && row["problems"].to_string().contains(text)).then_some(())
    });
}

#[test]
fn a_pause_a_missing_command_topic_and_a_dead_sensor_last_until_they_are_dealt_with() {
    let centre = Gateway::started("trouble-centre");
    let down = format!(
        "[[mirror]]\nname = \"down\"\ndirection = \"down\"\nbootstrap = [{:?}]\n\
         topics = [\"orders\"]\n",
        centre.bootstrap()
    );
    let mut gateway = named("well", &(route(&centre) + &down));
    gateway.start();
    gateway.weir(&["topic", "create", "sensors"]).success();
    await_row(&centre, "well", "warning", "Mirror down finds no topic orders");
    centre.weir(&["topic", "create", "orders"]).success();
    await_row(&centre, "well", "ok", "");

    gateway.weir(&["mirror", "pause", "down"]).success();
    await_row(&centre, "well", "warning", "Mirror down is paused");
    let metrics = gateway.http("/metrics").unwrap().1;
    assert!(metrics.contains("weir_mirror_lag{mirror=\"central\"} 0"), "{metrics}");
    assert!(!metrics.contains("weir_mirror_lag{mirror=\"down\"}"), "{metrics}");
    gateway.weir(&["mirror", "resume", "down"]).success();

    readings(&gateway, "dead", false, &[62, 61, 60]);
    await_row(&centre, "well", "sensors", "1 of 1 (dead)");
    // Only the saved state remembers the sensor once its readings are gone.
    gateway.weir(&["topic", "delete", "sensors"]).success();
    gateway.restart();
    await_problem(&gateway, "SENSORS SILENT");
    gateway.weir(&["acknowledge", "SENSORS SILENT"]).success();
    let is_forgotten = |it: &super::Report| !it.sensors_unknown && it.sensors == 0;
    let run = newest(&centre.bootstrap(), "well", "no sensors", is_forgotten).report.run;
    gateway.restart();
    newest(&centre.bootstrap(), "well", "none after a restart", |it| {
        it.run != run && is_forgotten(it)
    });
}

#[test]
fn an_alarm_is_reported_when_it_is_raised_and_when_it_clears() {
    let centre = Gateway::started("trouble-alarm-centre");
    let mut gateway = named("cold", &route(&centre)).set("fleet.interval=1h");
    gateway.start();
    for topic in ["sensors", "private"] {
        gateway.weir(&["topic", "create", topic]).success();
        let query = format!(
            "CREATE STREAM warm_{topic} AS SELECT key, degrees FROM {topic} WHEN degrees > 0"
        );
        gateway.weir(&["sql", &query]).success();
    }
    let measure = |topic: &str, degrees: i32, count: u32| {
        let value = format!("{{\"degrees\":{degrees}}}");
        gateway.weir(&["produce", topic, "--key", "walk-in", "--value", &value]).success();
        newest(&centre.bootstrap(), "cold", "the alarms", |it| it.alarms_raised == Some(count))
    };
    measure("sensors", 7, 1);
    let alarms = measure("private", 8, 2).report.alarms;
    let listed: Vec<_> = alarms.iter().map(|it| [&*it.query, &it.sensor, &it.value]).collect();
    assert_eq!(listed, [["warm_private", "", ""], ["warm_sensors", "walk-in", "degrees=7"]]);
    assert_eq!(measure("sensors", -20, 1).report.alarms, alarms[..1]);
}

#[test]
fn records_behind_an_open_transaction_count_as_lag() {
    let centre = Gateway::started("trouble-open-centre");
    let mut gateway = named("open", &route(&centre));
    gateway.start();
    gateway.weir(&["topic", "create", "sensors", "--partitions", "1"]).success();
    let id = TransactionalId { id: "slow".into(), timeout: Duration::from_secs(600) };
    let client = numbered::client(&gateway.bootstrap());
    let mut writer = smol::block_on(Transaction::start(client, &id)).unwrap();
    let mut builder = Builder::new();
    builder.push(numbered::first_timestamp(), None, Some(b"open"), &[]);
    smol::block_on(writer.add(&[("sensors".into(), 0)], "other")).unwrap();
    let batch = builder.build(Some(writer.stamp("sensors", 0, 1))).into();
    let batch = [ToPartition { topic: "sensors".into(), partition: 0, batch }];
    smol::block_on(writer.produce(&batch, ProduceTimes::default())).remove(0).unwrap();
    readings(&gateway, "level", false, &[0, 0]);
    let at = centre.bootstrap();
    newest(&at, "open", "the backlog", |it| {
        it.backlog_records == 3 && it.backlog_seconds >= Some(1)
    });
    if weir_tests::long() {
        await_row(&centre, "open", "warning", "behind an open transaction in sensors-0");
    }
    smol::block_on(writer.end(true)).unwrap();
    newest(&at, "open", "the end", |it| it.backlog_records == 0 && !has(it, "MIRROR STUCK"));
}

#[test]
fn a_problem_of_a_standby_gateway_reaches_the_centre() {
    let centre = Gateway::started("trouble-site-centre");
    let peers = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", free_port())));
    let voters = peers.each_ref().map(|(id, address)| format!("{id}@{address}"));
    let (secret, pem) = (centre.folder().join("secret"), centre.folder().join("server.pem"));
    fs::write(&secret, "the secret of a site of three").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    issue(&pem, 2020);
    let mut gateways = peers.map(|(id, address)| {
        let gateway = named("three", &route(&centre))
            .set(&format!("node.id={id}"))
            .set(&format!("peer.listen={address}"))
            .set(&format!("cluster.voters={voters:?}"))
            .set(&format!("cluster.secret_file={}", secret.display()));
        match id {
            3 => gateway
                .set(&format!("tls.certificate={}", pem.display()))
                .set(&format!("kafka.listen_tls=127.0.0.1:{}", free_port())),
            _ => gateway,
        }
    });
    gateways.iter_mut().for_each(Gateway::launch);
    gateways.iter_mut().for_each(|gateway| gateway.try_serve(LIMIT).unwrap());
    await_row(&centre, "three", "failing", "Gateway 3: The certificate in tls.certificate expired");
    if weir_tests::long() {
        issue(&pem, 2100);
        let is_renewed = |it: &super::Report| !has(it, "CERTIFICATE") && it.gateways_up == 3;
        newest(&centre.bootstrap(), "three", "the renewal", is_renewed);
    }
}
