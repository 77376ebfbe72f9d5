//! Other registries as the centre: a Weir behind a server that changes its responses to theirs.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::access::administer;
use super::{Registry, avro, envelope, framed, rule};

/// Changes the status and the body of a response, given the method and the path's segments.
type Quirk = fn(&[&str], &mut (u16, Value));

/// Returns the centre and the gateway, whose configuration continues with `more`.
fn start(name: &str, more: &str, quirk: Quirk) -> (Arc<Registry>, Registry) {
    let centre = Arc::new(Registry::started(&format!("{name}-centre"), ""));
    let (listener, weak) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::downgrade(&centre));
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let Some(centre) = weak.upgrade() else { return };
            respond(&stream, &centre, quirk);
        }
    });
    let upstream = format!("upstream = 'http://{address}'\nupstream_timeout = '60s'\n{more}");
    (centre, Registry::started(name, &upstream))
}

fn respond(mut stream: &TcpStream, centre: &Registry, quirk: Quirk) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let length = |line: &String| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok();
    let body = serde_json::from_reader(reader.take(head.iter().find_map(length).unwrap_or(0)));
    let line = head.first()?.rsplit_once(' ')?.0;
    let mut response = centre.ask_as(None, line, &body.unwrap_or_default());
    quirk(&Vec::from_iter(line.split('?').next()?.split('/').map(str::trim)), &mut response);
    let (status, body) = response;
    write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{body}").ok()
}

/// See `SchemaResponse` in Karapace's `api/routers/requests.py`.
#[test]
fn references_and_compatibility_checks_work_with_karapace() {
    /// Makes the gateway store a schema without its references, as earlier releases did.
    static HIDES_ALL: AtomicBool = AtomicBool::new(false);
    let (centre, edge) = start("karapace", "", |request, response| match request {
        ["POST", "subjects", _] if response.0 == 200 => response.1["references"] = Value::Null,
        ["GET", "subjects", _, _, _] if HIDES_ALL.load(Ordering::SeqCst) => {
            response.1["references"] = Value::Null
        }
        ["POST", "compatibility", .., "versions"] => *response = (404, json!("Not Found")),
        _ => {}
    });
    let references = |id| edge.get(&format!("/schemas/ids/{id}"))["references"].clone();
    centre.register("reading", &avro("a"));
    assert_eq!(references(edge.register("e-value", &envelope())), envelope()["references"]);

    HIDES_ALL.store(true, Ordering::SeqCst);
    let id =
        edge.register("old", &envelope().to_string().replace("Envelope", "Old").parse().unwrap());
    HIDES_ALL.store(false, Ordering::SeqCst);
    assert_eq!(references(id), Value::Null);
    weir_tests::wait_for("the repair", super::LIMIT, || {
        edge.get("/subjects/old/versions/latest");
        (references(id) == envelope()["references"]).then_some(())
    });

    // This schema can read the second version, but not the first.
    centre.register("reading", &avro("b"));
    let narrow: Value = avro("a").to_string().replace("long", "int").parse().unwrap();
    let fits = |subject| {
        let line = format!("POST /compatibility/subjects/{subject}/versions");
        edge.ok(&line, &narrow)["is_compatible"] == true
    };
    assert!(fits("reading") && fits("new"));
    centre.ok("PUT /config", &json!({ "compatibility": "BACKWARD_TRANSITIVE" }));
    assert!(!fits("reading"));
}

/// See "Schema Registry Authorization" in Redpanda's manual.
#[test]
fn ids_are_fetched_from_redpanda_without_trusting_the_clients_subject() {
    let (centre, edge) = start("redpanda", "", |request, response| {
        if let ["GET", "schemas", "ids", _, _] = request {
            *response = (403, json!({ "error_code": 403, "message": "Forbidden" }));
        }
    });
    for name in ["a", "b", "payroll", "deleted"] {
        centre.register(&format!("{name}-value"), &avro(name));
    }
    centre.ok("DELETE /subjects/deleted-value", &Value::Null);
    for line in ["user add admin", "user add eve", "acl add admin all --topic payroll"] {
        administer(&edge, line);
    }
    let statuses = |user| {
        let ids = ["1?subject=a-value", "2", "3?subject=a-value", "4?subject=deleted-value", "5"];
        ids.map(|id| edge.ask_as(Some(user), &format!("GET /schemas/ids/{id}"), &Value::Null).0)
    };
    assert_eq!(statuses("eve"), [200, 200, 403, 200, 404]);
    assert_eq!(statuses("admin"), [200, 200, 200, 200, 404]);
}

/// See `SchemasResource` and `RegisterSchemaResponse` in Confluent's schema-registry.
#[test]
fn the_guids_and_rules_of_confluent_reach_clients_also_offline() {
    fn guid(id: u64) -> String {
        format!("3c1f6a52-7d0e-4b19-9a44-{id:012}")
    }
    let (centre, mut edge) = start("confluent", "", |request, response| {
        if request == ["GET", "schemas", "guids", &guid(2), "ids"] {
            *response = (200, json!([{ "context": ".", "id": 2 }]));
        } else if let Some(id) = response.1["id"].as_u64() {
            response.1["guid"] = guid(id).into();
        }
    });
    let rules = json!({ "domainRules": [{ "name": "mask", "expr": "true" }] });
    centre.ok("PUT /config", &json!({ "defaultRuleSet": rules }));
    edge.register("a-value", &avro("a"));
    centre.register("b-value", &avro("b"));
    edge.get(&format!("/schemas/guids/{}", guid(2)));
    edge.rejects(&format!("GET /schemas/guids/{}", guid(3)), &Value::Null, 40403);
    drop(centre);
    edge.gateway.restart();
    let receipt = edge.ok("POST /subjects/a-value/versions", &avro("a"));
    assert_eq!(receipt["guid"], guid(1));
    assert_eq!(receipt["ruleSet"]["domainRules"][0]["name"], "mask");
    for id in [1, 2] {
        let by_guid = edge.get(&format!("/schemas/guids/{}", guid(id)));
        assert_eq!(by_guid, edge.get(&format!("/schemas/ids/{id}")));
    }
}

#[test]
fn a_subject_on_which_the_centre_fails_holds_up_no_other() {
    static FAILS_ALL: AtomicBool = AtomicBool::new(true);
    let (centre, edge) = start("failing", &(rule("a") + &rule("b")), |request, response| {
        if FAILS_ALL.load(Ordering::SeqCst) || request.contains(&"a-value") {
            std::thread::sleep(Duration::from_millis(200));
            *response = (500, json!({ "error_code": 50001, "message": "Error in the backend" }));
        }
    });
    let id = centre.register("b-value", &avro("n")) as u8;
    ["a", "b"].iter().for_each(|topic| edge.publish(topic, [r#"{"n":7}"#]));
    edge.reports("encode 2 MQTT messages", true);
    FAILS_ALL.store(false, Ordering::SeqCst);
    assert_eq!(edge.records("b", "%s", 1), [framed(id, 7)]);
}
