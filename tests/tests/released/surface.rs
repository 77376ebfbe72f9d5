//! Checks that no released command, flag, configuration key, HTTP route, JSON key, metric or Kafka
//! API has been removed. `surface.json` records the released interface, and `weir.toml` sets every
//! key. To record the additions of a new release, run:
//!
//! `FIXTURE=surface cargo test --workspace --test system released::surface::`

use super::{ask, here};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_tests::tools::{run, run_with_input};
use weir_tests::{Gateway, release_binary, wait_patiently};

const ROUTES: [&str; 6] =
    ["/", "/metrics", "/healthz", "/readyz", "/api/v1/status", "/api/v1/mirror"];

#[test]
fn whatever_the_first_release_offered_is_there() {
    let gateway = configured("surface");
    if std::env::var("FIXTURE").is_ok_and(|made| made == "surface") {
        std::thread::sleep(Duration::from_secs(10));
        let text = serde_json::to_string_pretty(&surface(&gateway)).unwrap();
        std::fs::write(here("surface.json"), text + "\n").unwrap();
    }
    let text = std::fs::read_to_string(here("surface.json")).unwrap();
    let before: Value = serde_json::from_str(&text).unwrap();
    let mut gone = Vec::new();
    // The gateway looks at its groups and partitions each few seconds.
    wait_patiently(Duration::from_secs(20), || {
        gone.clear();
        missing(&before, &surface(&gateway), "", &mut gone);
        gone.is_empty().then_some(())
    });
    assert!(gone.is_empty(), "gone: {gone:#?}");
}

/// A gateway with every key that the first release knew, a topic, records and a group.
fn configured(name: &str) -> Gateway {
    let gateway = Gateway::new(name).set("flash.bytes=64MiB");
    let secret = gateway.folder().join("secret");
    std::fs::write(&secret, "c2VjcmV0\n").unwrap();
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600)).unwrap();
    let config = std::fs::read_to_string(here("weir.toml")).unwrap();
    let config = config.replace("SECRET", &secret.display().to_string());
    let advertised = format!("advertise = \"{}\"", gateway.bootstrap());
    let config = config.replace("advertise = \"127.0.0.1:9092\"", &advertised);
    let mut gateway = gateway.config(&config);
    gateway.start();
    gateway.weir(&["topic", "create", "t"]).success();
    let mut produce = Command::new(release_binary());
    produce.args(["produce", "t", "--bootstrap", &gateway.bootstrap()]);
    run_with_input(&mut produce, b"1\n2\n").success();
    gateway.weir(&["consume", "t", "--group", "g", "--from-beginning", "--count", "2"]).success();
    gateway
}

fn surface(gateway: &Gateway) -> Value {
    let page = |route: &str| {
        let (code, body) = gateway.http(route).unwrap_or_else(|| panic!("{route}: no answer"));
        assert_eq!(code, 200, "{route}: {body}");
        body
    };
    let mut commands = Map::new();
    describe_commands(&mut vec![], &mut commands);
    let keys: Map<String, Value> = ROUTES[4..]
        .iter()
        .map(|route| {
            let mut found = BTreeSet::new();
            json_keys(&serde_json::from_str(&page(route)).unwrap(), "", &mut found);
            (route.to_string(), json!(found))
        })
        .collect();
    let metrics = page("/metrics");
    let metrics: BTreeSet<_> = metrics.lines().filter_map(|l| l.strip_prefix("# TYPE ")).collect();
    for route in ROUTES {
        page(route);
    }
    json!({"commands": commands, "json": keys, "metrics": metrics, "apis": apis(gateway)})
}

/// Every command below this one, with its long flags, as `--help` says.
fn describe_commands(path: &mut Vec<String>, found: &mut Map<String, Value>) {
    let help = run(Command::new(release_binary()).args(&*path).arg("--help")).success();
    let flags: BTreeSet<&str> = help
        .split(|c: char| !c.is_ascii_lowercase() && c != '-')
        .filter(|word| word.starts_with("--") && word.len() > 2)
        .collect();
    found.insert(
        ["weir"].into_iter().chain(path.iter().map(String::as_str)).collect::<Vec<_>>().join(" "),
        json!(flags),
    );
    let listed = help.split_once("\nCommands:\n").map_or("", |(_, rest)| rest);
    let listed = listed.lines().take_while(|line| !line.starts_with(|c: char| c.is_alphabetic()));
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in names.filter(|name| !name.is_empty() && *name != "help") {
        path.push(name.into());
        describe_commands(path, found);
        path.pop();
    }
}

fn json_keys(value: &Value, at: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => members.iter().for_each(|(name, value)| {
            let at = format!("{at}.{name}");
            json_keys(value, &at, found);
            found.insert(at);
        }),
        Value::Array(items) => {
            items.iter().for_each(|item| json_keys(item, &format!("{at}[]"), found));
        }
        _ => {}
    }
}

/// The first and last version of each API.
fn apis(gateway: &Gateway) -> Value {
    let answer = ask(gateway, &ApiVersionsRequest::default());
    let ranges = answer.api_keys.iter().map(|api| {
        (api.api_key.to_string(), json!({"from": api.min_version, "to": api.max_version}))
    });
    Value::Object(ranges.collect())
}

fn missing(before: &Value, now: &Value, at: &str, gone: &mut Vec<String>) {
    match before {
        Value::Object(members) => {
            for (name, value) in members {
                let at = format!("{at}/{name}");
                match now.get(name) {
                    Some(now) => missing(value, now, &at, gone),
                    None => gone.push(at),
                }
            }
        }
        Value::Array(items) => {
            let there = now.as_array().unwrap();
            let lost = items.iter().filter(|item| !there.contains(item));
            gone.extend(lost.map(|item| format!("{at}: {item}")));
        }
        // A range of versions may grow at both ends.
        Value::Number(_) => {
            let (was, is) = (before.as_i64().unwrap(), now.as_i64().unwrap());
            if if at.ends_with("/from") { is > was } else { is < was } {
                gone.push(format!("{at}: {is} instead of {was}"));
            }
        }
        _ => assert_eq!(before, now, "{at}"),
    }
}
