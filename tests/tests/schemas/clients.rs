//! Real serializers in four languages register and evolve schemas, and read each other's records.
//!
//! Each client is a program in `tests/clients` that answers a line of JSON with a line of JSON. All
//! requests have `action`, `type`, `topic`, `reference` and, for Protobuf, `descriptors`.
//!
//! | action     | other fields      | response                                                  |
//! |------------|-------------------|-----------------------------------------------------------|
//! | `register` | `schema`, `value` | the record in hex, or the HTTP status of a rejection      |
//! | `lookup`   | `schema`, `value` | the same, but the client must find the schema registered  |
//! | `read`     | `record`          | the value, decoded with the schema that the record names  |

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::{Value, json};
use weir_tests::tools::python;
use weir_tests::{Gateway, installed, kafka, root, skipped};

use crate::schemas::registry;

const ALL: &[&str] = &["AVRO", "JSON", "PROTOBUF"];

/// The second version adds a field, and the third changes the type of one.
const INCOMPATIBLE: u8 = 3;

struct Client {
    name: &'static str,
    types: &'static [&'static str],
    child: Child,
    lines: Receiver<String>,
}

#[test]
fn serializers_evolve_schemas_and_read_what_the_others_wrote() {
    let (_gateway, registry) = registry::start(Gateway::new("schema-clients"));
    let mut clients = clients(&registry.url());
    for kind in ALL {
        let mut written = Vec::new();
        for client in clients.iter_mut().filter(|client| client.types.contains(kind)) {
            let topic = format!("{kind}-{}", client.name);
            for version in [1, 2] {
                let mut request = request(kind, &topic, version);
                let record = client.ask("register", &request);
                assert!(record.is_string(), "{topic}, version {version}: {record}");
                assert_eq!(client.ask("lookup", &request), record, "{topic}, version {version}");
                request["record"] = record;
                written.push(request);
            }
            assert_eq!(
                client.ask("register", &request(kind, &topic, INCOMPATIBLE)),
                409,
                "{topic}"
            );
            assert_eq!(registry.get(&format!("/subjects/{topic}-value/versions")), json!([1, 2]));
        }
        for client in clients.iter_mut().filter(|client| client.types.contains(kind)) {
            for request in &written {
                let value = client.ask("read", request);
                assert_eq!(value, request["value"], "{} reads {}", client.name, request["topic"]);
            }
        }
        // All clients sent the same referenced schema, each in its own spelling.
        let subject = written[0]["reference"]["name"].as_str().unwrap();
        assert_eq!(registry.get(&format!("/subjects/{subject}/versions")), json!([1]), "{kind}");
    }
}

fn clients(url: &str) -> Vec<Client> {
    let mut clients = vec![
        Client::start("python", ALL, python("serializers.py").arg(url)),
        Client::start("java", &["AVRO"], kafka::script().args(["registry", "Serializers", url])),
    ];
    let modules = installed("node").join("npm/node_modules");
    if modules.exists() {
        // KafkaJS leaves the message index out of Protobuf records, so no other client reads them.
        for (library, types) in [("confluent", ALL), ("kafkajs", &["AVRO", "JSON"])] {
            let mut node = Command::new("node");
            node.env("NODE_PATH", &modules).arg(root().join("tests/clients/serializers.js"));
            clients.push(Client::start(library, types, node.args([url, library])));
        }
    } else {
        skipped("JavaScript serializers, which need npm: see tests/setup/install");
    }
    let go = installed("go").join("serializers");
    if go.exists() {
        clients.push(Client::start("go", ALL, Command::new(go).arg(url)));
    } else {
        skipped("Go serializers, which need a Go compiler: see tests/setup/install");
    }
    clients
}

impl Client {
    fn start(name: &'static str, types: &'static [&'static str], command: &mut Command) -> Client {
        command.env("no_proxy", "*").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Client { name, types, child, lines }
    }

    fn ask(&mut self, action: &str, request: &Value) -> Value {
        let mut request = request.clone();
        request["action"] = action.into();
        let context = format!("{}: {action} {}", self.name, request["topic"]);
        writeln!(self.child.stdin.as_ref().unwrap(), "{request}").expect(&context);
        let line = self.lines.recv_timeout(Duration::from_secs(180)).expect(&context);
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("{context}: {line}"))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// A version of the schema of a reading, which refers to that of a place, and a value for it.
fn request(kind: &str, topic: &str, version: u8) -> Value {
    let mut value = json!({"place": {"line": topic}, "pressure": 4.25});
    let mut fields = vec![("pressure", "double")];
    if version > 1 {
        value["unit"] = "bar".into();
        fields.push(("unit", "string"));
    }
    if version == INCOMPATIBLE {
        value["pressure"] = "high".into();
        fields[0].1 = "string";
    }
    let mut request = match kind {
        "AVRO" => avro(&fields),
        "JSON" => json_schema(&fields),
        _ => {
            value["time"] = "2026-03-01T08:00:00Z".into();
            protobuf(&fields)
        }
    };
    request["type"] = kind.into();
    request["topic"] = topic.into();
    request["value"] = value;
    request
}

fn avro(fields: &[(&str, &str)]) -> Value {
    let record = |name: &str, fields: Vec<Value>| {
        json!({"type": "record", "name": name, "namespace": "plant", "fields": fields}).to_string()
    };
    let mut all = vec![json!({"name": "place", "type": "plant.Place"})];
    all.extend(fields.iter().map(|(name, kind)| match *name {
        "unit" => json!({"name": name, "type": kind, "default": ""}),
        _ => json!({"name": name, "type": kind}),
    }));
    let place = record("Place", vec![json!({"name": "line", "type": "string"})]);
    json!({"schema": record("Reading", all), "reference": {"name": "plant.Place", "schema": place}})
}

fn json_schema(fields: &[(&str, &str)]) -> Value {
    let object = |title: &str, properties: Value| {
        json!({
            "$schema": "http://json-schema.org/draft-07/schema#",
            "title": title,
            "type": "object",
            "properties": properties,
            "additionalProperties": false,
        })
    };
    let mut all = json!({"place": {"$ref": "place.json"}});
    for (name, kind) in fields {
        all[name] = json!({"type": kind.replace("double", "number")});
    }
    let mut place = object("Place", json!({"line": {"type": "string"}}));
    // KafkaJS finds a referenced schema by its `$id`, not by the name of the reference.
    place["$id"] = "place.json".into();
    let reference = json!({"name": "place.json", "schema": place.to_string()});
    json!({"schema": object("Reading", all).to_string(), "reference": reference})
}

/// Go sends text. Python and JavaScript send descriptors, which `protoc` would have compiled in.
fn protobuf(fields: &[(&str, &str)]) -> Value {
    let file = |path: &str, imports: &[&str], message: &str, fields: &[(&str, &str)]| {
        let mut text = String::from("syntax = \"proto3\";\npackage plant;\n");
        text.extend(imports.iter().map(|import| format!("import \"{import}\";\n")));
        text += &format!("message {message} {{\n");
        let mut described = Vec::new();
        for (number, (name, kind)) in (1..).zip(fields) {
            text += &format!("  {kind} {name} = {number};\n");
            let mut field = json!({"name": name, "number": number, "label": "LABEL_OPTIONAL"});
            if kind.starts_with('.') {
                field["type"] = "TYPE_MESSAGE".into();
                field["typeName"] = (*kind).into();
            } else {
                field["type"] = format!("TYPE_{}", kind.to_uppercase()).into();
            }
            field["jsonName"] = (*name).into();
            described.push(field);
        }
        let descriptor = json!({
            "name": path,
            "package": "plant",
            "syntax": "proto3",
            "dependency": imports,
            "messageType": [{"name": message, "field": described}],
        });
        (text + "}\n", descriptor)
    };
    let place = file("place.proto", &[], "Place", &[("line", "string")]);
    let fields = [&[("place", ".plant.Place"), ("time", ".google.protobuf.Timestamp")], fields];
    let imports = ["place.proto", "google/protobuf/timestamp.proto"];
    let reading = file("reading.proto", &imports, "Reading", &fields.concat());
    json!({
        "schema": reading.0,
        "reference": {"name": "place.proto", "schema": place.0},
        "descriptors": [place.1, reading.1],
    })
}
