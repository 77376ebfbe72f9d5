//! Permissions on subjects follow their topics, and no other interface gets around them.

use crate::schemas::registry::{avro, start};
use serde_json::json;
use std::process::Command;
use std::time::Duration;
use weir_tests::numbered::client;
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Gateway, release_binary, wait_for};

/// Runs a command as a user, whose password is its name.
fn weir(gateway: &Gateway, user: &str, line: &str, input: &str) -> Output {
    let mut weir = Command::new(release_binary());
    weir.args(line.split(' ')).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    if !user.is_empty() {
        let file = gateway.folder().join("password");
        std::fs::write(&file, user).unwrap();
        weir.env("WEIR_USER", user).env("WEIR_PASSWORD_FILE", file);
    }
    run_with_input(&mut weir, input.as_bytes())
}

/// Adds the administrator `root` and these users.
fn add_users(gateway: &Gateway, users: &[&str]) {
    weir(gateway, "", "user add root", "root").success();
    for user in users {
        weir(gateway, "root", &format!("user add {user}"), user).success();
    }
}

#[test]
fn permissions_on_subjects_follow_their_topics() {
    let (gateway, anonymous) = start(Gateway::new("schemas-acls").set("auth.anonymous=false"));
    add_users(&gateway, &["writer", "reader", "other"]);
    weir(&gateway, "root", "acl add writer write --topic pay", "").success();
    weir(&gateway, "root", "acl add reader read --topic pay", "").success();
    let [root, writer, reader, other] =
        ["root", "writer", "reader", "other"].map(|user| anonymous.with_login(user, user));

    for client in [&anonymous, &anonymous.with_login("root", "wrong")] {
        let (status, error) = client.request("GET", "/subjects", None);
        assert_eq!((status, &error["error_code"]), (401, &json!(401)));
    }
    for subject in ["pay-key", "pay-value", "pay"] {
        let id = writer.register(subject, &avro("Pay"));
        assert_eq!(reader.schema(id), avro("Pay"));
        assert_eq!(reader.try_register(subject, &avro("Other")).unwrap_err().0, 403);
        let latest = format!("/subjects/{subject}/versions/latest");
        assert_eq!(writer.get(&latest)["id"], id);
        assert_eq!(other.request("GET", &latest, None).0, 403);
        assert_ne!(other.request("GET", &format!("/schemas/ids/{id}"), None).0, 200);
    }
    other.register("open-value", &avro("Open"));
    assert_eq!(other.get("/subjects"), json!(["open-value"]));
    assert_eq!(writer.request("DELETE", "/subjects/pay", None).0, 403);
    root.ok("DELETE", "/subjects/pay", None);
}

#[test]
fn patterns_of_rules_and_mirrors_do_not_reach_the_topic() {
    let centre = Gateway::started("schemas-guard-centre");
    let route = |name: &str, topics: &str| {
        format!(
            "[[mirror]]\nname = '{name}'\nbootstrap = ['{}']\ntopics = ['{topics}']\n\
             prefix = '{name}.'\nlinger_ms = 10\n",
            centre.bootstrap()
        )
    };
    let rule = "[[mqtt.rule]]\nfilter = 'to/{name}'\ntopic = '{name}'\nkey = '{name}'\n";
    let config = format!("{rule}{}{}", route("all", ".*"), route("named", "_schemas"));
    let (mut gateway, registry) = start(Gateway::new("schemas-guard").config(&config));
    registry.register("a", &avro("a"));
    let publish = format!("mosquitto_pub -q 1 -p {} -t to/_schemas -m reading", gateway.mqtt_port);
    run(&mut command(&publish)).success();
    let records = weir(&gateway, "", "consume _schemas --exit --from-beginning", "").success();
    assert!(records.contains("record") && !records.contains("reading"), "{records}");

    // A starting mirror finds all its topics immediately.
    gateway.restart();
    let centre = client(&centre.bootstrap());
    let has = |topic: &str| smol::block_on(centre.topic(topic)).is_ok();
    wait_for("both mirrors have started", Duration::from_secs(60), || {
        (has("all.mqtt_schemas") && has("named._schemas")).then_some(())
    });
    assert!(!has("all._schemas"));
}

#[test]
fn the_topic_is_for_administrators_only_where_the_registry_runs() {
    let (gateway, registry) = start(Gateway::new("schemas-topic").set("auth.anonymous=false"));
    add_users(&gateway, &["ann"]);
    let root = registry.with_login("root", "root");
    root.register("pay-value", &avro("Salary"));
    let consume = "consume _schemas --exit --from-beginning";
    assert!(weir(&gateway, "root", consume, "").success().contains("Salary"));

    weir(&gateway, "root", "acl add ann all --topic *", "").success();
    assert!(!weir(&gateway, "ann", consume, "").stdout.contains("Salary"));
    for line in ["produce _schemas --key k", "topic delete _schemas"] {
        assert_eq!(weir(&gateway, "ann", line, "value\n").code, Some(1), "{line}");
    }
    let check = weir(&gateway, "root", "acl check ann read --topic _schemas", "").stdout;
    assert!(check.starts_with("no: internal"), "{check}");
    let url = format!("http://127.0.0.1:{}/api/v1/topics/_schemas/records", gateway.http_port);
    let page = run(&mut command(&format!("curl -s -w %{{http_code}} -u ann:ann {url}"))).success();
    assert!(page.ends_with("403"), "{page}");
    assert_eq!(root.get("/subjects"), json!(["pay-value"]));

    let mut plain = Gateway::new("schemas-karapace").set("auth.anonymous=false");
    plain.start();
    add_users(&plain, &["karapace"]);
    weir(&plain, "karapace", "topic create _schemas", "").success();
    weir(&plain, "karapace", "produce _schemas", "its own\n").success();
    assert!(weir(&plain, "karapace", consume, "").success().contains("its own"));
}
