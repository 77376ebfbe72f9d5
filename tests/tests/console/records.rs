//! The list of a topic's records, and the page of one record.

use crate::console::browser;
use crate::console::exports::{get, spread};
use std::time::Duration;
use weir_tests::tools::run_for;
use weir_tests::{Gateway, free_port};

#[test]
fn a_person_filters_a_topic_and_inspects_its_records() {
    if !weir_tests::chromium::prepare("the console") {
        return;
    }
    let registry = format!("schemas.listen=127.0.0.1:{}", free_port());
    let mut gateway = Gateway::new("console-records").set(&registry);
    gateway.start();
    let schema = gateway.folder().join("reading.avsc");
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"celsius","type":"int"}]}"#;
    std::fs::write(&schema, avro).unwrap();
    gateway.weir(&["schema", "add", "odd-value", schema.to_str().unwrap()]).success();
    let mut script = browser::script("records", &gateway);
    script.arg(gateway.bootstrap()).arg(gateway.mqtt_port.to_string());
    run_for(&mut script, Duration::from_secs(600)).success();
}

#[test]
fn paging_in_either_direction_lists_each_match_once() {
    let gateway = Gateway::started("console-paging");
    let records = spread(&gateway, 3, 450, 0);
    for (query, parameter, step) in
        [("", "before", 1), ("&since=earliest", "at", 1), ("&where=n+%25+4+%3D+0", "before", 4)]
    {
        let mut listed = Vec::new();
        let mut next = Some(format!("topic?name=t{query}"));
        while let Some(address) = next.take() {
            let page = get(&gateway, &format!("/{address}")).replace("&amp;", "&");
            for link in page.split("href=\"").filter_map(|rest| Some(rest.split_once('"')?.0)) {
                if let Some(place) = link.strip_prefix("record?topic=t&") {
                    listed.push(place.to_string());
                } else if link.starts_with("topic?") && link.contains(&format!("&{parameter}=")) {
                    next = Some(link.into());
                }
            }
        }
        let place = |at: &(i64, i32)| format!("partition={}&offset={}", at.0, at.1);
        let mut expected: Vec<String> = records.iter().step_by(step).map(place).collect();
        expected.sort();
        listed.sort();
        assert_eq!(listed, expected, "{query}");
    }
}
