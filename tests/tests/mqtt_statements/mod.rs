//! Tests the MQTT specification's server requirements that Mosquitto's own tests do not cover, one
//! statement at a time, over a raw socket. Statement numbers ([MQTT-x.y.z-n]) are those of MQTT
//! 5.0.

mod client;
mod connect;
mod messages;
mod shared;
mod subscribe;

use client::World;
use std::panic::{AssertUnwindSafe, catch_unwind};
use weir_tests::Gateway;

/// The statements with what they say, and what shows that they hold.
type Case = (&'static str, fn(World));

/// Runs all cases with these protocol versions, and names the failed ones.
fn check(name: &str, versions: &[bool], cases: &[Case]) {
    let gateway = Gateway::started(name);
    let mut failed = Vec::new();
    for (number, (statement, holds)) in cases.iter().enumerate() {
        for v5 in versions {
            let world = World { port: gateway.mqtt_port, v5: *v5, number };
            if catch_unwind(AssertUnwindSafe(|| holds(world))).is_err() {
                failed.push(format!("{} {statement}", if *v5 { "5.0  " } else { "3.1.1" }));
            }
        }
    }
    assert!(failed.is_empty(), "{} of {}:\n{}", failed.len(), cases.len(), failed.join("\n"));
}

#[test]
fn connections_are_as_mqtt_demands() {
    check("statements-connect", &[false, true], connect::BOTH);
    check("statements-connect-5", &[true], connect::V5);
}

#[test]
fn subscriptions_are_as_mqtt_demands() {
    check("statements-subscribe", &[false, true], subscribe::BOTH);
    check("statements-subscribe-5", &[true], subscribe::V5);
}

#[test]
fn messages_are_as_mqtt_demands() {
    check("statements-messages", &[false, true], messages::BOTH);
    check("statements-messages-5", &[true], messages::V5);
}

#[test]
fn shared_subscriptions_are_as_mqtt_demands() {
    check("statements-shared", &[false, true], shared::BOTH);
    check("statements-shared-5", &[true], shared::V5);
}
