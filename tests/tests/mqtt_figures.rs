//! A gateway's MQTT statistics in `$SYS`, the status and the metrics.

use weir_tests::Gateway;
use weir_tests::tools::{command, run};

#[test]
fn mosquitto_sub_reads_sys_as_it_does_with_mosquitto() {
    let gateway = Gateway::started("sys");
    let port = gateway.mqtt_port;
    let publish = format!("mosquitto_pub -p {port} -t a -m 12345 -q 1");
    run(&mut command(&publish)).success();
    let subscribe = format!("mosquitto_sub -p {port} -t $SYS/# -v -C 51");
    let all = run(&mut command(&subscribe)).success();
    for line in [
        "$SYS/broker/clients/connected 1",
        "$SYS/broker/publish/messages/received 1",
        "$SYS/broker/publish/bytes/received 5",
        "$SYS/broker/subscriptions/count 1",
        "$SYS/broker/retained messages/count 0",
    ] {
        assert!(all.lines().any(|said| said == line), "{line}: {all}");
    }
    let loads = all.lines().filter(|line| line.starts_with("$SYS/broker/load/"));
    assert_eq!(loads.count(), 27, "{all}");
}

#[test]
fn who_is_behind_is_named_with_what_it_misses() {
    let gateway = Gateway::started("behind");
    let port = gateway.mqtt_port;
    let subscribe = format!("mosquitto_sub -p {port} -i panel -c -q 1 -t a/# -E");
    run(&mut command(&subscribe)).success();
    for retained in ["", " -r"] {
        let publish = format!("mosquitto_pub -p {port} -t a/b -m 1 -q 1{retained}");
        run(&mut command(&publish)).success();
    }
    let mqtt = &gateway.status()["mqtt"];
    let behind = serde_json::json!([{"client_id": "panel", "connected": false, "lag": 2}]);
    assert_eq!((&mqtt["behind"], &mqtt["subscribers"]), (&behind, &serde_json::json!(1)));
    let (_, metrics) = gateway.http("/metrics").unwrap();
    let lag = "weir_mqtt_subscriber_lag{client_id=\"panel\"} 2";
    assert!(metrics.lines().any(|line| line == lag), "{metrics}");
    let status = gateway.weir(&["status"]).success();
    assert!(status.contains("\nlag of panel: 2 records, not connected\n"), "{status}");
    // Receives the missed messages and the retained one.
    let subscribe = format!("mosquitto_sub -p {port} -i panel -c -q 1 -t a/# -C 3");
    run(&mut command(&subscribe)).success();
    let mqtt = &gateway.status()["mqtt"];
    assert_eq!(mqtt["behind"], serde_json::json!([]), "it has everything now");
}
