//! Neither a webhook nor a downlink gets the alarms that were over before their query was created.

use super::server::Server;
use super::{LIMIT, publish, sink, start};
use weir_tests::tools::{command, run};
use weir_tests::{Gateway, wait_for};

#[test]
fn only_alarms_that_still_hold_reach_a_webhook_or_a_relay_unless_since_asks() {
    let (hook, late, asked) = [200; 3].map(Server::responding).into();
    let config = sink("hook", "relay", &hook.url, "")
        + &sink("late", "late", &late.url, "")
        + &sink("asked", "asked", &asked.url, "")
        + "[[mqtt.downlink]]\ntopic = 'relay'\nto = 'relay/{key}'\nretain = true\n";
    let (gateway, _) = start(Gateway::new("sink-past").config(&config), 1);
    let sql = |statements: &str| gateway.weir(&["sql", statements]).success();
    let await_sorted = |server: &Server, expected: &[u64]| {
        server.wait_for(expected.iter().copied());
        let mut numbers = server.numbers();
        numbers.sort_unstable();
        assert_eq!(numbers, expected);
    };
    for (key, value) in [("a", "90"), ("a", "10"), ("b", "91"), ("b", "11"), ("b", "92")] {
        publish(&gateway, key, value);
    }
    let text = "WITH (VALUE_FORMAT='TEXT') AS SELECT key, value";
    let reply = sql(&format!(
        "CREATE STREAM copy AS SELECT key, value FROM sensors;
         CREATE STREAM hot AS SELECT key, value FROM copy WHEN value > 80 WITH CLEAR;
         CREATE STREAM relay {text} FROM hot;
         CREATE STREAM asked {text} FROM sensors WHEN value > 80 SINCE '1 hour'"
    ));
    assert!(reply.contains("With SINCE, downlinks and webhooks also get"), "{reply}");
    await_sorted(&hook, &[92]);
    await_sorted(&asked, &[90, 91, 92]);
    let history = || gateway.weir(&["consume", "relay", "--from-beginning", "--exit"]).success();
    wait_for("the history", LIMIT, || (history().lines().count() == 5).then_some(()));

    // These alarms are acted on, but they are over when the next query is created.
    publish(&gateway, "c", "93");
    publish(&gateway, "c", "13");
    await_sorted(&hook, &[13, 92, 93]);
    let reply = sql(&format!("CREATE STREAM late {text} FROM relay"));
    assert!(reply.contains("not to downlinks or webhooks"), "{reply}");
    publish(&gateway, "c", "94");
    await_sorted(&late, &[92, 94]);

    let line = format!("mosquitto_sub -h {} -p {}", gateway.host, gateway.mqtt_port);
    let retained = run(&mut command(&format!("{line} -t relay/a -t relay/b -C 1 -W 110")));
    assert_eq!(retained.success(), "92\n");
}
