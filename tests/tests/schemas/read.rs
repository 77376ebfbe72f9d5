//! `weir schema`, and the decoding of records by commands, exports and the console.

use crate::schemas::registry::start;
use serde_json::Value;
use std::fs;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::Gateway;
use weir_tests::numbered::{client, create};
use weir_tests::tools::{command, run};

const FIRST: &str = r#"{"type":"record","name":"R","fields":[{"name":"celsius","type":"int"}]}"#;
const PROTO: &str = "\u{feff}syntax = \"proto3\";\r\nmessage Note { string text = 1; }\r\n";

fn with_field(field: &str) -> String {
    FIRST.replace("}]}", &format!("}},{field}]}}"))
}

/// Runs `weir schema VERB SUBJECT FILE`.
fn with_file(gateway: &Gateway, line: [&str; 3], text: &str) -> weir_tests::tools::Output {
    let file = gateway.folder().join(line[2]);
    fs::write(&file, text).unwrap();
    gateway.weir(&["schema", line[0], line[1], file.to_str().unwrap()])
}

fn produce(gateway: &Gateway, topic: &str, values: &[&[u8]]) {
    let (client, mut batch) = (client(&gateway.bootstrap()), Builder::new());
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    for (index, value) in values.iter().enumerate() {
        batch.push(now, Some(format!("{topic}-{index}").as_bytes()), Some(value), &[]);
    }
    smol::block_on(create(&client, topic, 1));
    smol::block_on(client.produce(topic, 0, batch.build(None).into(), Acks::All)).unwrap();
}

#[test]
fn schemas_are_added_compared_checked_and_deleted() {
    let (gateway, registry) = start(Gateway::new("schemas-commands"));
    let add = |text: &str| with_file(&gateway, ["add", "a/b-value", "r.json"], text);
    assert_eq!(add(FIRST).success(), "a/b-value: version 1, id 1\n");
    let incompatible = with_field(r#"{"name":"unit","type":"string"}"#);
    let checked = with_file(&gateway, ["check", "a/b-value", "r.avsc"], &incompatible);
    assert!(checked.stdout.contains("unit") && checked.code == Some(1), "{}", checked.stderr);
    assert!(add(&incompatible).stderr.contains("unit"));
    let compatible = with_field(r#"{"name":"unit","type":"string","default":"<b>C"}"#);
    let checked = with_file(&gateway, ["check", "a/b-value", "r.avsc"], &compatible);
    assert_eq!(checked.success(), "compatible\n");
    add(&compatible).success();

    let shown = gateway.weir(&["schema", "show", "a/b-value"]).success();
    let is_added = |line: &str| line.starts_with('+') && line.contains("\"unit\"");
    assert!(shown.contains("versions: 1, 2") && shown.lines().any(is_added), "{shown}");
    assert!(gateway.weir(&["schema", "list"]).success().contains("a/b-value"));
    let page = gateway.http("/schemas?name=a%2Fb-value").unwrap().1;
    assert!(page.contains("<ins>") && page.contains("&lt;b&gt;C"), "{page}");
    let url = format!("http://{}:{}/schemas", gateway.host, gateway.http_port);
    let mut form = command(&format!("curl -s --noproxy * {url} -d do=check -d name=a/b-value"));
    let typed = incompatible.replace("unit", "typed");
    let page = run(form.args(["--data-urlencode", &format!("schema={typed}")])).success();
    assert!(page.contains("not compatible") && page.contains("&quot;typed&quot;"), "{page}");

    gateway.weir(&["schema", "delete", "a/b-value", "2"]).success();
    assert_eq!(registry.get("/subjects/a%2Fb-value/versions"), serde_json::json!([1]));
    registry.schema(2);
    gateway.weir(&["schema", "delete", "a/b-value", "--permanent"]).success();
    assert_eq!(registry.request("GET", "/schemas/ids/1", None).0, 404);
}

#[test]
fn records_are_decoded_everywhere_and_others_are_left_alone() {
    let (gateway, registry) = start(Gateway::new("schemas-decoding"));
    assert_eq!(registry.register("t-value", FIRST), 1);
    with_file(&gateway, ["add", "notes", "note.proto"], PROTO).success();
    let values: [&[u8]; 5] = [
        b"\0\0\0\0\x01\x2a",
        b"\0\0\0\0\x02\0\x0a\x02hi",
        b"\0\0\0\0\x09?",
        b"\0\0\0\0\x01",
        b"21",
    ];
    produce(&gateway, "t", &values);
    let (avro, protobuf) = (r#"{"celsius":21}"#, r#"{"text":"hi"}"#);
    let consumed = gateway.weir(&["consume", "t", "-e"]).success();
    assert_eq!(consumed, format!("{avro}\n{protobuf}\n\0\0\0\0\x09?\n\0\0\0\0\x01\n21\n"));
    let raw = gateway.weir(&["consume", "t", "-e", "--raw"]).success();
    assert_eq!(raw.as_bytes(), [values.join(&b'\n'), b"\n".to_vec()].concat());
    assert!(gateway.weir(&["last", "-t", "t"]).success().contains(avro));

    let get = |path: &str| gateway.http(path).unwrap().1;
    let found: Value =
        serde_json::from_str(&get("/api/v1/topics/t/records?search=celsius")).unwrap();
    let [record] = &found["records"].as_array().unwrap()[..] else { panic!("{found}") };
    assert_eq!((&record["value"], &record["value_base64"]), (&avro.into(), &"AAAAAAEq".into()));
    assert!(get("/api/v1/topics/t/records?format=csv").contains(r#""{""text"":""hi""}""#));
    assert!(!get("/api/v1/topics/t/records?raw=1").contains("celsius"));
    for page in ["/topic?name=t", "/readings", "/api/v1/last"] {
        assert!(get(page).contains("celsius"), "{page}");
    }
}

#[test]
fn a_guessed_id_does_not_reveal_a_schema() {
    let (gateway, registry) = start(Gateway::new("schemas-guessed"));
    registry.register("own-value", FIRST);
    registry.register("other-value", &FIRST.replace("celsius", "secret"));
    produce(&gateway, "own", &[b"\0\0\0\0\x01\x2a", b"\0\0\0\0\x02\x2a"]);
    let password = gateway.folder().join("password");
    fs::write(&password, "correct horse").unwrap();
    let http = format!("{}:{}", gateway.host, gateway.http_port);
    let weir = |user: &str, line: &str| {
        let binary = weir_tests::release_binary();
        let mut weir = command(&format!("{} {line} -b {}", binary.display(), gateway.bootstrap()));
        if !user.is_empty() {
            weir.env("WEIR_USER", user).env("WEIR_PASSWORD_FILE", &password);
        }
        weir_tests::tools::run_with_input(&mut weir, b"correct horse\n")
    };
    weir("", "user add chief").success();
    weir("chief", "user add ann").success();
    weir("chief", "acl add ann read --topic own").success();
    weir("chief", "acl add chief read --topic other").success();
    let mut seen = vec![weir("ann", &format!("consume own -e --http {http}")).success()];
    seen.push(weir("ann", "consume own -e").success());
    for path in ["api/v1/topics/own/records", "api/v1/last", "readings", "topic?name=own"] {
        let mut curl = command(&format!("curl -s --noproxy * http://{http}/{path} -u"));
        seen.push(run(curl.arg("ann:correct horse")).success());
    }
    for text in seen {
        assert!(text.contains("celsius") && !text.contains("secret"), "{text}");
    }
}
