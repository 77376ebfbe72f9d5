//! Inspecting and managing MQTT devices with `weir device`, the HTTP API and the console.

mod client;

use crate::console::browser;
use client::{
    Device, column, device, events_until, expect_message, http, json, leave, retain, subscribe,
};
use serde_json::{Value, json};
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::site::WHOLE;
use weir_tests::tools::run_for;
use weir_tests::{Gateway, Site, free_port, wait_for};

const ADMINISTRATIVE_ACTION: u8 = 0x98;
const HOSTILE: &str = "../a b+c&d=%2F<script>alert(1)</script>\u{1b}[2J\u{9b}\u{202e}\n";

#[track_caller]
fn assert_disconnected(mut mqtt: Mqtt) {
    assert_eq!(mqtt.receive().unwrap(), (0xe0, vec![ADMINISTRATIVE_ACTION]));
    assert!(mqtt.receive().is_err());
}

#[track_caller]
fn assert_fails(gateway: &Gateway, arguments: &[&str], message: &str) {
    let output = gateway.weir(&[&["device"], arguments].concat());
    assert!(output.code == Some(1) && output.stderr.contains(message), "{output:?}");
}

#[test]
fn a_session_is_shown_until_it_is_deleted_and_then_stays_deleted() {
    let mut gateway = Gateway::started("devices-session");
    let plug = Device { will: Some("tele/plug/LWT"), ..device(HOSTILE) };
    let mut mqtt = plug.connect(&gateway);
    subscribe(&mut mqtt, "cmnd/plug/#");
    json(&gateway, &["publish", "cmnd/plug/POWER", "ON"]);
    expect_message(&mut mqtt, "cmnd/plug/POWER", b"ON");
    let shown = json(&gateway, &["show", HOSTILE]);
    assert_eq!(column(&shown["subscriptions"], "filter"), ["cmnd/plug/#"]);
    assert_eq!(column(&shown["in_flight_messages"], "payload"), ["ON"]);
    assert_eq!(shown["will"]["topic"], "tele/plug/LWT");

    json(&gateway, &["disconnect", HOSTILE]);
    assert_disconnected(mqtt);
    wait_for("the will", WHOLE, || {
        (column(&json(&gateway, &["retained"]), "payload") == ["Offline"]).then_some(())
    });
    assert_fails(&gateway, &["disconnect", HOSTILE], "is not connected");
    json(&gateway, &["publish", "cmnd/plug/POWER", "OFF\u{1b}[2J"]);
    for arguments in [&["device", "list"][..], &["device", "show", HOSTILE]] {
        let text = gateway.weir(arguments).success();
        assert!(text.contains("offline") && !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']));
    }

    gateway.kill();
    gateway.start();
    let shown = json(&gateway, &["show", HOSTILE]);
    assert_eq!(column(&shown["waiting_messages"], "payload").last(), Some(&"OFF\u{1b}[2J"));
    assert_eq!(shown["device"]["waiting_is_estimate"], false);
    json(&gateway, &["delete", HOSTILE]);
    assert!(gateway.log().contains("deletes the session of client"));
    // This one is connected, and its record must wait for its will.
    let lamp = Device { will: Some("tele/lamp/LWT"), ..device("..") };
    let mqtt = lamp.connect(&gateway);
    json(&gateway, &["clear", "tele/plug/LWT"]);
    json(&gateway, &["delete", ".."]);
    assert_disconnected(mqtt);
    gateway.kill();
    gateway.start();
    assert_eq!(json(&gateway, &["list"]), json!([]));
    assert_eq!(column(&json(&gateway, &["retained"]), "topic"), ["tele/lamp/LWT"]);
    assert!(!plug.attempt(&gateway).1 && !lamp.attempt(&gateway).1);
    assert_fails(&gateway, &["delete", "stranger"], "knows no client");
    assert_fails(&gateway, &["clear", "stranger"], "no retained message");
}

#[test]
fn a_deleted_session_releases_the_delivery_log_and_its_shared_messages() {
    let gateway = Gateway::started("devices-release");
    let mut hoarder = device("hoarder").connect(&gateway);
    subscribe(&mut hoarder, "camera/#");
    leave(hoarder);
    let mut camera = device("camera").connect(&gateway);
    for number in 1..=30 {
        camera.publish("camera/yard", &[b'x'; 8_000], 1, number, false).unwrap();
    }
    (1..=30).for_each(|number| camera.expect(PUBACK, number).unwrap());
    let shown = json(&gateway, &["show", "hoarder"]);
    assert_eq!(shown["device"]["waiting"], 30);
    assert_eq!(column(&shown["waiting_messages"], "topic"), ["camera/yard"; 20]);
    let is_kept = || {
        let (code, body) = http(&gateway, "", "api/v1/topics/__mqtt_delivery/records", &[]);
        assert_eq!(code, 200, "{body}");
        serde_json::from_str::<Value>(&body).unwrap()["records"] != json!([])
    };
    assert!(is_kept());
    json(&gateway, &["delete", "hoarder"]);
    wait_for("the delivery log is trimmed", WHOLE, || (!is_kept()).then_some(()));

    let [mut first, mut second] = ["first", "second"].map(|id| device(id).connect(&gateway));
    subscribe(&mut first, "$share/workers/job/#");
    json(&gateway, &["publish", "job/1", "weld"]);
    expect_message(&mut first, "job/1", b"weld");
    subscribe(&mut second, "$share/workers/job/#");
    json(&gateway, &["delete", "first"]);
    expect_message(&mut second, "job/1", b"weld");
}

#[test]
fn events_say_why_a_connection_ended_and_survive_a_flood_of_client_ids() {
    let gateway = Gateway::started("devices-events");
    let _sleeper = Device { keep_alive: 1, ..device("sleeper") }.connect(&gateway);
    leave(device("pump").connect(&gateway));
    let _replaced = device("pump").connect(&gateway);
    let mut garbled = device("pump").connect(&gateway);
    garbled.publish("a/#", b"", 0, 0, false).unwrap();
    events_until(&gateway, "pump", "error");
    drop(device("pump").connect(&gateway));
    let events = events_until(&gateway, "pump", "lost");
    let ends = ["lost", "error", "taken_over", "disconnected"];
    assert_eq!(column(&events, "kind"), ends.map(|end| [end, "connected"]).concat());
    assert!(events[2]["message"].as_str().unwrap().contains("malformed packet"), "{events}");
    Mqtt::raw(gateway.mqtt_port, false).unwrap().send(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    events_until(&gateway, "", "refused");
    events_until(&gateway, "sleeper", "timeout");

    for number in 0..1_100 {
        leave(Device { is_clean: true, ..device(&format!("invented-{number}")) }.connect(&gateway));
    }
    let remembered = json(&gateway, &["list", "INVENTED"]);
    let remembered = column(&remembered, "client_id");
    assert!(remembered.len() < 1_000 && remembered.contains(&"invented-1099"));
    assert_eq!(column(&events_until(&gateway, "pump", "lost"), "kind").len(), 8);
    let page = |after: &str| {
        let path = format!("api/v1/devices/list?state=offline&limit=1{after}");
        let mut page: Value = serde_json::from_str(&http(&gateway, "", &path, &[]).1).unwrap();
        let group = page["groups"][0].take();
        json!([group["count"], group["devices"][0]["client_id"], group["more"]])
    };
    assert_eq!(
        [page(""), page("&after=pump")],
        [json!([2, "pump", true]), json!([2, "sleeper", false])]
    );
}

#[test]
fn a_test_message_takes_the_path_of_a_reading() {
    let rule = "[[mqtt.rule]]\nfilter = \"pumps/#\"\ntopic = \"pumps\"\npartitions = 1\n\
                subject = \"pumps-value\"\n";
    let registry = format!("schemas.listen=127.0.0.1:{}", free_port());
    let mut gateway = Gateway::new("devices-publish").config(rule).set(&registry);
    gateway.start();
    let file = gateway.folder().join("reading.avsc");
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"bar","type":"double"}]}"#;
    std::fs::write(&file, schema).unwrap();
    let path = file.to_str().unwrap();
    gateway.weir(&["schema", "add", "pumps-value", path]).success();
    wait_for("the rule has its schema", WHOLE, || {
        let stored = json(&gateway, &["publish", "pumps/1", r#"{"bar":2.5}"#, "--qos", "0"]);
        (stored == json!({"kafka_topic": "pumps", "partition": 0, "dead_letter": null}))
            .then_some(())
    });
    let stored = json(&gateway, &["publish", "pumps/1", r#"{"bar":"high"}"#, "--qos", "2"]);
    assert!(stored["kafka_topic"] == "pumps.dead-letter" && stored["dead_letter"].is_string());

    std::fs::write(&file, b"\xff\x00\r\n").unwrap();
    json(&gateway, &["publish", "raw", "--file", path, "--retain"]);
    json(&gateway, &["publish", "spBv1.0/plant/NBIRTH/edge", "birth"]);
    gateway.kill();
    gateway.start();
    let certificate = "$sparkplug/certificates/spBv1.0/plant/NBIRTH/edge";
    let retained = json(&gateway, &["retained"]);
    assert_eq!(column(&retained, "topic"), [certificate, "raw"]);
    assert_eq!(retained[1]["payload_base64"], "/wANCg==");
    json(&gateway, &["clear", certificate]);
    assert_eq!(column(&json(&gateway, &["retained"]), "topic"), ["raw"]);

    gateway.weir(&["topic", "alter", "sensors", "--config", "max.message.bytes=2000"]).success();
    let large = format!("payload={}", "x".repeat(5_000));
    for fields in [
        &["topic=a/#", "payload=x"][..],
        &["topic=$SYS/broker/uptime", "payload=x"],
        &["payload=x"],
        &["topic=raw", "retain=1", "value=misspelt"],
        &["topic=raw", "payload=x", "qos=3"],
        &["topic=raw", &large],
    ] {
        assert_eq!(http(&gateway, "", "api/v1/mqtt/publish", fields).0, 400, "{fields:?}");
    }
    assert_eq!(http(&gateway, "", "retained?topic=raw&do=clear", &["confirm="]).0, 409);
    assert_eq!(json(&gateway, &["retained", "raw"])[0]["bytes"], 4);
}

#[test]
fn a_viewer_sees_only_the_topics_and_users_that_its_acls_allow() {
    let rule = "[[mqtt.rule]]\nfilter = \"hall/safe/#\"\ntopic = \"safe\"\n";
    let mut gateway = Gateway::new("devices-acls").config(rule).set("auth.anonymous=false");
    gateway.start();
    let post = |user: &str, path: &str, fields: &[&str]| {
        let (code, body) = http(&gateway, user, &format!("api/v1/{path}"), fields);
        assert_eq!(code, 200, "{path}: {body}");
    };
    post("", "users/root/add", &["password=root"]);
    for user in ["ann", "hidden-user"] {
        post("root", &format!("users/{user}/add"), &[&format!("password={user}")]);
    }
    post("root", "acls/ann/add", &["operation=read", "mqtt=vault/#", "permission=deny"]);
    post("root", "acls/ann/add", &["operation=read", "topic=safe", "permission=deny"]);
    post("root", "acls/hidden-user/add", &["operation=read", "mqtt=vault/#"]);
    post("root", "acls/hidden-user/add", &["operation=write", "mqtt=vault/hidden-will"]);
    post("root", "acls/hidden-user/add", &["operation=write", "mqtt=vault/hidden-reading"]);
    let login = Some(("hidden-user", "hidden-user"));
    let mut mqtt =
        Device { login, will: Some("vault/hidden-will"), ..device("door") }.connect(&gateway);
    for topic in ["vault/hidden-reading", "hall/safe/hidden-stored", "hall/door"] {
        mqtt.publish(topic, b"1", 1, 1, false).unwrap();
        mqtt.expect(PUBACK, 1).unwrap();
    }
    for filter in ["vault/hidden-filter/#", "hall/#"] {
        assert_eq!(subscribe(&mut mqtt, filter), 1);
    }
    mqtt.publish("vault/hidden-denial", b"", 1, 1, false).unwrap();
    assert!(mqtt.expect(PUBACK, 1).is_err());
    for topic in ["vault/hidden-filter/hidden-mqtt", "hall/safe/hidden-kafka", "hall/lamp"] {
        post("root", "mqtt/publish", &[&format!("topic={topic}"), "payload=1", "retain=1"]);
        expect_message(&mut mqtt, topic, b"1");
    }
    let intruder = Device { login: Some(("hidden-user", "guess")), ..device("typo") };
    assert_eq!(intruder.attempt(&gateway).2, 0x86);

    let paths = ["devices", "device?id=door", "device?id=typo", "retained", "api/v1/retained"];
    let paths = [&paths[..], &["api/v1/devices/list", "api/v1/devices/door/show"]].concat();
    let paths = [&["api/v1/last?device=door", "readings?device=door"], &paths[..]].concat();
    let all = |user| paths.iter().map(|it| http(&gateway, user, it, &[]).1).collect::<String>();
    for user in ["root", "ann"] {
        wait_for("the log is read", WHOLE, || {
            http(&gateway, user, paths[0], &[]).1.contains(r#""complete":true"#).then_some(())
        });
    }
    let (of_root, of_ann) = (all("root"), all("ann"));
    for name in ["user", "will", "filter/#", "denial", "mqtt", "kafka", "reading", "stored"] {
        assert!(of_root.contains(&format!("hidden-{name}")), "{name}");
    }
    for text in
        ["hall/lamp", "hall/door", "hall/#", "Publish denied", "user name or password is wrong"]
    {
        assert!(of_ann.contains(text), "{text}");
    }
    assert!(!of_ann.contains("hidden-") && !of_ann.contains("do="), "{of_ann}");
    assert!(!http(&gateway, "ann", "api/v1/devices/list?filter=hidden", &[]).1.contains("door"));
    let last = http(&gateway, "ann", "api/v1/retained?limit=1", &[]).1;
    assert!(last.contains("hall/lamp") && last.contains(r#""more":false"#), "{last}");
    assert!(gateway.log().contains(r#"administrator "root" at 127.0.0.1 publishes"#));
}

/// The random test of a site covers the same with faults.
#[test]
fn a_site_names_the_gateway_that_has_a_session() {
    let mut site = Site::new("devices-site", 3).started();
    let mut mqtt = device("pump").connect(site.gateway(2));
    subscribe(&mut mqtt, "cmnd/#");
    assert_fails(site.gateway(1), &["delete", "pump"], "is on gateway 2");
    let listed = json(site.gateway(1), &["list"]);
    assert_eq!(json!([listed[0]["state"], listed[0]["gateway"]]), json!(["elsewhere", 2]));
    json(site.gateway(1), &["publish", "cmnd/pump", "stop", "--retain"]);
    expect_message(&mut mqtt, "cmnd/pump", b"stop");
    json(site.gateway(2), &["clear", "cmnd/pump"]);
    expect_message(&mut mqtt, "cmnd/pump", b"");
    json(site.gateway(2), &["delete", "pump"]);
    assert_disconnected(mqtt);
    assert!(!device("pump").attempt(site.gateway(1)).1);
}

#[test]
fn a_person_inspects_and_manages_a_device() {
    if !weir_tests::chromium::prepare("the console") {
        return;
    }
    let gateway = Gateway::started("devices-browser");
    let mut bridge = device("zigbee2mqtt").connect(&gateway);
    let state = br#"{"battery":97,"humidity":48.21,"linkquality":120,"temperature":21.37}"#;
    retain(&mut bridge, "zigbee2mqtt/Living room/climate", state);
    retain(&mut bridge, "zigbee2mqtt/bridge/state", br#"{"state":"online"}"#);
    retain(&mut bridge, &format!("<b>\u{202e}{}", "/x".repeat(1_000)), b"\xff\x00<script>");
    let mut valve = device(HOSTILE).connect(&gateway);
    subscribe(&mut valve, "valve/<script>alert(1)</script>/#");
    leave(valve);
    json(&gateway, &["publish", "valve/<script>alert(1)</script>/set", r#"{"position":40}"#]);
    let plug = Device { will: Some("tele/plug-1/LWT"), ..device("DVES_4F21A0") };
    drop(plug.connect(&gateway));
    events_until(&gateway, "DVES_4F21A0", "lost");
    let mut mqtt = plug.connect(&gateway);
    retain(&mut mqtt, "tele/plug-1/SENSOR", br#"{"ENERGY":{"Power":46,"Voltage":231}}"#);
    for filter in ["cmnd/plug-1/#", "cmnd/tasmotas/#", "cmnd/DVES_4F21A0_fb/#"] {
        subscribe(&mut mqtt, filter);
    }
    assert_ne!(device(&"long".repeat(100)).attempt(&gateway).2, 0);

    run_for(&mut browser::script("devices", &gateway), Duration::from_secs(600)).success();
    expect_message(&mut mqtt, "cmnd/plug-1/Backlog", b"Power ON;\nDelay 10");
    assert_disconnected(mqtt);
    assert!(!device(HOSTILE).attempt(&gateway).1);
    assert_eq!(json(&gateway, &["retained", "zigbee2mqtt/bridge/state"]), json!([]));
}
