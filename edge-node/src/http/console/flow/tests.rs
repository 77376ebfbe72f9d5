//! Tests of the flow diagram's connections, and of its size on a large gateway.

use super::*;
use crate::status::health;
use serde_json::{Value, json};

fn status(topics: &[String], mut fields: Value) -> Status {
    let topic = |name: &String| json!({ "name": name, "partitions": [{ "log_end": 9 }] });
    fields["topics"] = topics.iter().map(topic).collect();
    fields["phase"] = json!("serving");
    Status::from_json(fields).expect("it parses")
}

fn rule(filter: &str, topic: &str) -> settings::Rule {
    settings::Rule { filter: filter.into(), topic: topic.into(), ..Default::default() }
}

/// Each node that is shown, as "name TROUBLE < inputs".
fn shown(status: &Status, mqtt: &settings::Mqtt) -> Vec<String> {
    let (rates, problems) = (Rates::default(), health::problems(status));
    let nodes = layout::fold(graph::Graph::nodes(status, mqtt, &rates, &problems));
    let describe = |node: &Node| {
        let inputs: Vec<&str> = node.from.iter().map(|from| &*nodes[*from].name).collect();
        let trouble =
            node.trouble.as_ref().map(|(_, label)| format!(" {label}")).unwrap_or_default();
        format!("{}{trouble} < {}", node.name, inputs.join(", "))
            .trim_end_matches([' ', '<'])
            .into()
    };
    nodes.iter().map(describe).collect()
}

#[test]
fn parts_are_connected_as_they_are_configured() {
    let source = settings::Source {
        name: "hq".into(),
        url: "mqtt://hq:1883".into(),
        topics: vec!["# in 1 home/ remote/".into(), "pumps/+ out".into()],
        ..Default::default()
    };
    let to = "site/{key}".into();
    let mqtt = settings::Mqtt {
        rule: vec![rule("pumps/+", "pumps"), rule("home/{room}/#", "home-{room}")],
        source: vec![source],
        downlink: vec![settings::Downlink { topic: "hq.*".into(), to, ..Default::default() }],
        ..Default::default()
    };
    let down = json!({ "name": "down", "direction": "down", "topics": ["set"], "prefix": "hq." });
    let fields = json!({
        "mqtt": { "sources": [{ "name": "hq", "connected": true }] },
        "queries": [
            { "name": "high", "inputs": ["pumps"], "output": "high" },
            { "name": "peak", "inputs": ["high"], "output": "peak", "state": "failed" },
        ],
        "mirror": { "routes": [{ "name": "up", "topics": ["h[io].*"] }, down] },
        "sinks": [{ "name": "hook", "topics": ["peak"], "state": "retrying" }],
        "groups": [
            { "id": "panel", "offsets": [{ "topic": "orders" }, { "topic": "orders" }] },
            { "id": "weir.sink.hook", "offsets": [{ "topic": "peak" }] },
        ],
    });
    let topics = ["high", "home-hall", "hq.set", "orders", "peak", "pumps"].map(String::from);
    let expected = [
        "Sensors",
        "hq",
        "down",
        "Producers",
        "pumps/+ < Sensors",
        "home/{room}/# < Sensors, hq",
        "All other messages < Sensors",
        "home-hall < home/{room}/#",
        "hq.set < down",
        "orders < Producers",
        "pumps < pumps/+",
        "high < pumps",
        "peak QUERY FAILED < high",
        "up < home-hall, high",
        "hook SINK DOWN < peak",
        "hq < pumps",
        "site/{key} < hq.set",
        "panel < orders",
    ];
    assert_eq!(shown(&status(&topics, fields), &mqtt), expected);
}

#[test]
fn a_large_gateway_shows_its_trouble_in_a_small_diagram() {
    let topics: Vec<String> = (0..500).map(|number| format!("{number:0>249}")).collect();
    let group = |topic: &String| {
        let id = format!("<b>\u{202e}{}", topic.repeat(100));
        json!({ "id": id, "offsets": [{ "topic": topic, "lag": 1 }] })
    };
    let groups: Vec<Value> = topics.iter().map(group).collect();
    let sinks = [json!({ "name": "hook", "topics": ["0*417"], "state": "retrying" })];
    let status = status(&topics, json!({ "mqtt": {}, "groups": groups, "sinks": sinks }));
    let (mqtt, problems) = (settings::Mqtt::default(), health::problems(&status));
    let page = diagram(&status, &mqtt, &Rates::default(), &problems).into_string();
    for text in ["SINK DOWN", "0417\"", "494 more topics", "495 more groups", "&lt;b&gt;"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    assert!(page.len() < 12_000 && !page.contains('\u{202e}'), "{}: {page}", page.len());
}

#[test]
fn a_witness_has_no_diagram() {
    let (status, mqtt) = (status(&[], json!({})), settings::Mqtt::default());
    assert!(diagram(&status, &mqtt, &Rates::default(), &[]).into_string().contains("no topics"));
}
