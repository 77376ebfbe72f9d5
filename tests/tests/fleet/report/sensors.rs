//! The status, the report, the console and `weir last` agree on the site's sensors.

use super::{newest, poll, readings, reload, route};
use crate::fleet::harness::named;
use serde_json::Value;
use weir_tests::Gateway;
use weir_tests::tools::{command, run, shifted_clock};

fn publish(gateway: &Gateway, args: &str) {
    run(&mut command(&format!("mosquitto_pub -p {} -q 1 {args}", gateway.mqtt_port))).success();
}

/// The number of sensors that the console lists, and the silent ones.
fn listed(gateway: &Gateway) -> (usize, Vec<String>) {
    let last = poll("the log is read", || {
        let (_, body) = gateway.http("/api/v1/last?auxiliary=0")?;
        serde_json::from_str::<Value>(&body).ok().filter(|last| last["complete"] == true)
    });
    let name = |at: &Value| last["sensors"][at.as_u64().unwrap() as usize][0].as_str().unwrap();
    let silent = last["silent"].as_array().unwrap().iter().map(|at| name(at).into());
    (last["sensors"].as_array().unwrap().len(), silent.collect())
}

/// Waits for a report with these sensors, and checks that they are the same everywhere else.
fn check(centre: &Gateway, gateway: &Gateway, count: usize, silent: &[&str]) {
    newest(&centre.bootstrap(), "yard", &format!("{count} sensors, silent: {silent:?}"), |it| {
        !it.sensors_unknown && it.sensors as usize == count && it.silent_names == silent
    });
    poll("the console agrees", || {
        Some(listed(gateway)).filter(|it| it.0 == count && it.1 == silent)
    });
    let last = gateway.weir(&["last", "--silent", "--json"]).success();
    let last: Value = serde_json::from_str(&last).unwrap();
    assert_eq!(last.as_object().unwrap().keys().collect::<Vec<_>>(), silent);
}

#[test]
fn one_sensor_is_retired_everywhere_and_no_device_hears_of_it() {
    let centre = Gateway::started("retire-centre");
    let downlink = "[[mqtt.downlink]]\ntopic = \"sensors\"\nto = \"relay/{key}\"\n";
    let mut gateway = named("yard", &(route(&centre) + downlink));
    gateway.start();
    publish(&gateway, "-r -t tele/plug/SENSOR -m 46");
    for name in ["cellar", "pump", "well"] {
        readings(&gateway, name, false, &[62, 61, 60]);
    }
    readings(&gateway, "door", false, &[60]);
    check(&centre, &gateway, 5, &["cellar", "pump", "well"]);
    let listen = format!("mosquitto_sub -p {} -i relay -c -q 1 -v -t #", gateway.mqtt_port);
    run(&mut command(&format!("{listen} -C 1"))).success();

    let typo = gateway.weir(&["retire", "cellra"]);
    assert!(typo.code == Some(1) && typo.stderr.contains("mean \"cellar\""), "{typo:?}");
    gateway.weir(&["retire", "tele/plug/SENSOR"]).success();
    gateway.weir(&["acknowledge", "SENSORS SILENT", "cellar"]).success();
    let page = "/sensor?topic=sensors&name=pump";
    assert!(gateway.http(page).unwrap().1.contains("ask=retire"));
    let url = format!("http://127.0.0.1:{}{page}", gateway.http_port);
    let posted = run(&mut command(&format!("curl -sSL -d confirm=1 {url}"))).success();
    assert!(posted.contains("The sensor was retired"), "{posted}");
    assert_eq!(gateway.weir(&["device", "retained"]).success(), "no retained messages\n");
    publish(&gateway, "-t end/set -m 1");
    assert_eq!(run(&mut command(&format!("{listen} -C 1"))).success(), "end/set 1\n");
    check(&centre, &gateway, 2, &["well"]);

    gateway.restart();
    publish(&gateway, "-t tele/plug/SENSOR -m 47");
    reload(&gateway, "[fleet]", "[fleet]\nsensor_timeout = \"30min\"");
    check(&centre, &gateway, 3, &["door", "well"]);
    gateway.weir(&["topic", "delete", "sensors"]).success();
    gateway.weir(&["retire", "well"]).success();
    poll("the saved sensors", || (listed(&gateway).1 == ["door"]).then_some(()));
}

#[test]
fn the_time_in_which_the_gateway_was_off_is_no_silence() {
    let centre = Gateway::started("outage-centre");
    let mut gateway = named("outage", &route(&centre)).set("fleet.sensor_timeout=30min");
    gateway.start();
    publish(&gateway, "-t level -m 4");
    readings(&gateway, "dead", false, &[60]);
    gateway.set_env("LD_PRELOAD", shifted_clock().to_str().unwrap());
    gateway.set_env("CLOCK_SHIFT_SECONDS", "28800");
    gateway.restart();
    assert_eq!(listed(&gateway), (2, vec!["dead".into()]));
    let sensors = poll("the status", || {
        Some(gateway.status()["fleet"]["sensors"].clone()).filter(|it| it["all"] == 2)
    });
    assert_eq!(sensors["silent"], 1);
    poll("the outage is saved", || gateway.data().join("outages.json").exists().then_some(()));
}
