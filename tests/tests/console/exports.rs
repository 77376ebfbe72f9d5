//! Exports and filters, over HTTP and with `weir consume`.

use serde_json::{Value, json};
use std::process::Command;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::numbered::{client, create};
use weir_tests::tools::run;
use weir_tests::{Gateway, release_binary};

/// 2020-09-13T12:26:40Z.
const START: i64 = 1_600_000_000_000;
const RECORDS: &str = "/api/v1/topics/t/records";

type Header<'a> = (&'a str, Option<&'a [u8]>);

fn bytes(gateway: &Gateway, path: &str) -> Vec<u8> {
    let mut curl = Command::new("curl");
    curl.args(["-gsS", "-m", "300", "--noproxy", "*"]);
    let output =
        curl.arg(format!("http://127.0.0.1:{}{path}", gateway.http_port)).output().unwrap();
    assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

pub fn get(gateway: &Gateway, path: &str) -> String {
    String::from_utf8(bytes(gateway, path)).unwrap()
}

/// Creates the topic `t` with one batch in each partition.
fn produce(gateway: &Gateway, batches: Vec<Builder>) {
    let client = client(&gateway.bootstrap());
    smol::block_on(create(&client, "t", batches.len() as i32));
    for (partition, batch) in (0..).zip(batches).filter(|(_, batch)| !batch.is_empty()) {
        smol::block_on(client.produce("t", partition, batch.build(None).into(), Acks::All))
            .unwrap();
    }
}

/// Spreads the values `{"n":0}`, `{"n":1}` and so on unevenly over partitions, a second apart.
/// Every hundredth is padded. The record 150 comes from a clock that is an hour behind. Returns the
/// partition and offset of each.
pub fn spread(gateway: &Gateway, partitions: i64, count: i64, padding: usize) -> Vec<(i64, i32)> {
    let mut batches: Vec<Builder> = (0..partitions).map(|_| Builder::new()).collect();
    let push = |n: i64| {
        let partition = (n * n + n / 7) % partitions;
        let batch = &mut batches[partition as usize];
        let value = format!("{{\"n\":{n}}}{}", " ".repeat(if n % 100 == 1 { padding } else { 0 }));
        let time = START + 1_000 * if n == 150 { -3_600 } else { n };
        batch.push(time, Some(format!("pump/{}", n % 20).as_bytes()), Some(value.as_bytes()), &[]);
        (partition, batch.records_count() - 1)
    };
    let places = (0..count).map(push).collect();
    produce(gateway, batches);
    places
}

fn numbers(json_lines: &str) -> Vec<i64> {
    let number = |line: &str| {
        let record: Value = serde_json::from_str(line).expect(line);
        let value: Value = serde_json::from_str(record["value"].as_str().unwrap()).unwrap();
        value["n"].as_i64().unwrap()
    };
    json_lines.lines().map(number).collect()
}

/// The padded records are larger than a partition's share of the gateway's memory for an export.
#[test]
fn partitions_are_merged_by_time_and_each_keeps_its_order() {
    let gateway = Gateway::started("export-order");
    let places = spread(&gateway, 32, 900, 140_000);
    let mut expected: Vec<i64> = (0..900).filter(|n| *n != 150).collect();
    let before = (0..150).rfind(|n| places[*n].0 == places[150].0);
    expected.insert(before.map_or(0, |n| n + 1), 150);
    let export = format!("{RECORDS}?format=json&since=earliest");
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| assert_eq!(numbers(&get(&gateway, &export)), expected));
        }
    });
    let consume = |args: &[&str]| gateway.weir(&[&["consume", "t", "--json"], args].concat());
    assert_eq!(numbers(&consume(&["--exit"]).success()), expected);
    assert_eq!(numbers(&consume(&["--from-beginning", "-n", "4"]).success()), expected[..4]);
    let (since, until) = ((START + 148_000).to_string(), (START + 153_000).to_string());
    let range = consume(&["--since", &since, "--until", &until]).success();
    assert_eq!(numbers(&range), [148, 149, 151, 152]);
}

#[test]
fn filters_cover_the_whole_topic() {
    let gateway = Gateway::started("export-filters");
    spread(&gateway, 2, 400, 0);
    let early = format!("until={}", START + 2_000);
    for (query, expected) in [
        ("where=n+BETWEEN+3+AND+4", &[3, 4][..]),
        ("search=N%22:7%7D", &[7]),
        ("sensor=pump/1&where=n%3C60", &[1, 21, 41]),
        ("sensor=1", &[]),
        (&early, &[0, 1, 150]),
    ] {
        let found = numbers(&get(&gateway, &format!("{RECORDS}?format=json&{query}")));
        assert_eq!(found, expected, "{query}");
    }
    let page: Value =
        serde_json::from_str(&get(&gateway, &format!("{RECORDS}?where=n=0"))).unwrap();
    assert_eq!(page["records"][0]["value"], r#"{"n":0}"#, "{page}");

    let in_group = ["consume", "t", "-g", "g", "-e", "--where", "n % 399 = 0 AND key = 'pump/19'"];
    assert_eq!(gateway.weir(&in_group).success(), "{\"n\":399}\n");
    let message = "line 1, column 4: expected";
    let wrong = gateway.weir(&["consume", "t", "-e", "--where", "n >"]);
    assert!(wrong.code == Some(2) && wrong.stderr.contains(message), "{}", wrong.stderr);
    for (query, message) in
        [("where=n+%3E", message), ("where=n=1+LIMIT+1", "the end of the condition")]
    {
        let response = get(&gateway, &format!("{RECORDS}?format=csv&{query}"));
        assert!(response.contains(message), "{response}");
    }
}

#[test]
fn csv_has_a_mark_the_mqtt_topic_and_a_column_for_every_field() {
    let gateway = Gateway::started("export-fields");
    let mut batch = Builder::new();
    let headers: [Header<'_>; 1] = [("mqtt.topic", Some("küche".as_bytes()))];
    let values = [r#"{"t":-3.50}"#, "-3,5", r#"{"E":{"P":[1,2]},"t":1,"t":"=1","\u001b":null}"#];
    for (time, value) in (START..).zip(values) {
        batch.push(time, None, Some(value.as_bytes()), &headers);
    }
    produce(&gateway, vec![batch]);
    let lines = [
        "time,topic,partition,offset,key,value,mqtt_topic,value.t,value.E.P[1],value.E.P[2],\
         value.\\u001b,other_fields",
        r#"2020-09-13T12:26:40.000Z,t,0,0,,"{""t"":-3.50}",küche,-3.50,,,,"#,
        r#"2020-09-13T12:26:40.001Z,t,0,1,,"-3,5",küche,,,,,"#,
        concat!(
            r#"2020-09-13T12:26:40.002Z,t,0,2,,"{""E"":{""P"":[1,2]},""t"":1,""t"":""=1"","#,
            r#"""\u001b"":null}",küche,'=1,1,2,,"{""t"":1}""#
        ),
    ];
    let table = lines.join("\r\n") + "\r\n";
    let export = |query: &str| get(&gateway, &format!("{RECORDS}?format=csv&{query}"));
    assert_eq!(export("fields=all"), format!("\u{feff}{table}"));
    assert_eq!(export("fields=all&bom=0"), table);
    assert!(export("fields=E.P[2],E,x").ends_with("küche,2,\"{\"\"P\"\":[1,2]}\",\r\n"));

    let consume = ["consume", "t", "--exit", "--format", "csv", "--fields", "all"];
    assert_eq!(gateway.weir(&consume).success(), table);
    assert_eq!(gateway.weir(&[&consume[..], &["--group", "g"]].concat()).success(), table);
    let file = gateway.folder().join("export.csv");
    let mut to_file = Command::new("sh");
    to_file.args(["-c", "\"$@\" > \"$0\""]).arg(&file).arg(release_binary()).args(consume);
    run(to_file.env("WEIR_BOOTSTRAP", gateway.bootstrap())).success();
    assert_eq!(std::fs::read_to_string(file).unwrap(), format!("\u{feff}{table}"));
}

#[test]
fn every_header_survives_and_no_terminal_escape_does() {
    let gateway = Gateway::started("export-escapes");
    let evil = "\x1b[2J\u{9b}2J\x7f\r\u{202e}";
    let headers: [Header<'_>; 5] = [
        ("site", Some(b"b")),
        (evil, None),
        ("site", Some(b"\xff")),
        ("mqtt.topic", Some(evil.as_bytes())),
        ("site", Some(b"a")),
    ];
    let mut batch = Builder::new();
    batch.push(START, Some(evil.as_bytes()), Some(evil.as_bytes()), &headers);
    produce(&gateway, vec![batch]);
    for format in ["csv", "json"] {
        let consumed = gateway.weir(&["consume", "t", "-e", "--format", format]).success();
        assert_eq!(consumed, get(&gateway, &format!("{RECORDS}?format={format}&bom=0")));
        let is_escape = |c: char| c.is_control() || c == '\u{202e}';
        assert!(!consumed.lines().any(|line| line.contains(is_escape)), "{consumed:?}");
    }
    let record: Value =
        serde_json::from_str(&get(&gateway, &format!("{RECORDS}?format=json"))).unwrap();
    let all = json!({"site": ["b", "\u{fffd}", "a"], evil: null, "mqtt.topic": evil});
    assert_eq!((&record["headers"], &record["value"]), (&all, &json!(evil)));
    assert_eq!(record["headers_base64"], json!({"site": [null, "/w==", null]}));
    let raw = format!("{RECORDS}?format=raw&partition=0&offset=0");
    assert_eq!(bytes(&gateway, &raw), evil.as_bytes());
    assert_eq!(bytes(&gateway, &format!("{raw}&part=header3")), b"\xff");
}
