//! `weir config show` and the console's list of settings.

use serde_json::{Value, json};
use std::process::Command;
use weir_tests::site::WHOLE;
use weir_tests::tools::{run_with_input, signal};
use weir_tests::{Gateway, free_port, release_binary, wait_for};

const STATION: &str = r#"kafka.idle_max = "60m"
[[sink]]
name = "chat"
topics = ["none"]
url = "http://127.0.0.1:1/hook/hush"
header.Authorization = "Bearer ${CHAT_TOKEN}"
header.X-Key = "hush"
"#;

fn row(gateway: &Gateway, options: &[&str], key: &str) -> Value {
    let text = gateway.weir(&[&["config", "show", "--json"], options].concat()).success();
    assert!(!text.contains("hush"), "{text}");
    let report: Value = serde_json::from_str(&text).unwrap();
    report["settings"].as_array().unwrap().iter().find(|it| it["key"] == key).expect(key).clone()
}

#[test]
fn a_gateway_shows_what_is_in_force_and_what_waits_for_a_restart() {
    let gateway = Gateway::new("settings-shown").config(STATION).env("CHAT_TOKEN", "hush");
    let mut gateway = gateway.env("WEIR_NODE_RACK", "hall").set("flash.bytes=64MiB");
    gateway.start();
    for (key, value, source) in [
        ("kafka.idle_max", json!("1h"), "file"),
        ("node.rack", json!("hall"), "environment"),
        ("flash.bytes", json!("64MiB"), "flag"),
        ("mqtt.default_topic", json!("sensors"), "default"),
        ("tls.crl", Value::Null, "default"),
        ("sink.chat.url", json!("http://127.0.0.1:1/***"), "file"),
    ] {
        let row = row(&gateway, &[], key);
        assert_eq!((&row["value"], &row["source"]), (&value, &json!(source)), "{key}");
    }

    gateway.reconfigure(|text| {
        let mqtt = format!("topics_max = 7, listen_tls = '127.0.0.1:{}'", free_port());
        format!("flash.scrub_days = 3\nmqtt = {{ {mqtt} }}\n{text}gzip = true\n")
    });
    assert_eq!(row(&gateway, &[], "sink.chat.gzip")["value"], "false");
    signal(gateway.pid(), "HUP");
    wait_for("the reload", WHOLE, || {
        (row(&gateway, &[], "sink.chat.gzip")["value"] == "true").then_some(())
    });
    let scrub = row(&gateway, &[], "flash.scrub_days");
    assert_eq!((&scrub["value"], &scrub["after_restart"]["value"]), (&json!("7"), &json!("3")));
    assert_eq!(row(&gateway, &[], "mqtt.topics_max")["value"], "7");
    assert_eq!(row(&gateway, &[], "mqtt.listen_tls")["value"], "off");
    let table = gateway.weir(&["config", "show"]).success();
    let (_, page) = gateway.http("/settings").unwrap();
    for text in [table, page] {
        assert!(text.contains("the gateway to apply flash.scrub_days"), "{text}");
        assert!(text.contains("weir.toml:3") && text.contains("WEIR_NODE_RACK"), "{text}");
        assert!(!text.contains("hush"), "{text}");
    }
    gateway.restart();
    let scrub = row(&gateway, &[], "flash.scrub_days");
    assert_eq!((&scrub["value"], &scrub["after_restart"]), (&json!("3"), &Value::Null));

    let mut command = Command::new(release_binary());
    command.args(["user", "add", "chief"]).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    run_with_input(&mut command, b"water\n").success();
    wait_for("the administrator", WHOLE, || {
        gateway.weir(&["config", "show"]).code.filter(|code| *code == 1)
    });
    assert!(!gateway.http("/settings").unwrap().1.contains("sink.chat"));
}

#[test]
fn logins_that_outlast_a_lost_file_are_shown_as_required() {
    let gateway = Gateway::new("settings-remembered").config("auth.anonymous = false");
    let mut gateway = gateway.set("flash.bytes=64MiB");
    gateway.start();
    std::fs::remove_file(gateway.folder().join("weir.toml")).unwrap();
    gateway.restart();
    let row = row(&gateway, &[], "auth.anonymous");
    assert_eq!((&row["value"], &row["source"]), (&json!("false"), &json!("remembered")));
}

#[test]
fn a_file_is_shown_and_checked_without_a_gateway() {
    let gateway = Gateway::new("settings-of-file").config(STATION);
    let file = gateway.folder().join("weir.toml");
    let file = file.to_str().unwrap();
    for options in [&[file][..], &["--config", file]] {
        assert_eq!(row(&gateway, options, "kafka.idle_max")["place"], format!("{file}:1"));
    }
    gateway.weir(&["config", "check", file]).success();
    gateway.reconfigure(|text| text.replace("60m", "soon"));
    for command in ["check", "show"] {
        let output = gateway.weir(&["config", command, file]);
        assert!(output.code == Some(2) && output.stderr.contains("weir.toml:1"), "{output:?}");
    }
}
