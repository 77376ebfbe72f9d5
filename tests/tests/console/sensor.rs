//! The history of one sensor, through the API and in a browser.

use super::browser;
use std::time::Duration;
use weir_tests::Gateway;
use weir_tests::tools::{python, run_for};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
fn a_history_has_exactly_the_records_of_its_sensor() {
    let registry = format!("schemas.listen=127.0.0.1:{}", weir_tests::free_port());
    let mut gateway = Gateway::new("sensor-api").set(&registry);
    gateway.start();
    let mut script = python("console/sensor_api.py");
    script.arg(format!("http://127.0.0.1:{}", gateway.http_port)).arg(gateway.bootstrap());
    run_for(&mut script, LIMIT).success();
}

#[test]
fn a_person_explores_the_history_of_a_sensor() {
    if !weir_tests::chromium::prepare("the console") {
        return;
    }
    let gateway = Gateway::started("sensor-page");
    let mut script = browser::script("sensor", &gateway);
    run_for(script.arg(gateway.bootstrap()).arg(gateway.mqtt_address()), LIMIT).success();
}
