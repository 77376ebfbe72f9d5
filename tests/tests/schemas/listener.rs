//! The registry's listener: HTTP details, limits, TLS, and its absence by default.

use crate::schemas::registry::{MEDIA_TYPE, Registry, avro, start};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use weir_tests::Gateway;
use weir_tests::tools::{command, run};

/// A connection that stays open between requests.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(registry: &Registry) -> Connection {
        let stream = TcpStream::connect(&registry.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Connection(BufReader::new(stream))
    }

    /// Sends a request line and headers, then the body. Returns the response's head and body.
    fn send(&mut self, line: &str, headers: &str, body: &str) -> (String, Value) {
        let request = format!("{line} HTTP/1.1\r\nHost: weir\r\n{headers}\r\n{body}");
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.0.read_line(&mut head).unwrap() > 0, "closed after {head:?}");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        (head, serde_json::from_slice(&body).unwrap())
    }
}

#[test]
fn a_large_schema_arrives_in_chunks_and_a_larger_one_is_rejected() {
    let (mut gateway, registry) = start(Gateway::new("schemas-large"));
    // Quotes are escaped again in the body and in the record, which doubles their size.
    let quotes = if weir_tests::long() { 500_000 } else { 30_000 };
    let doc = "\\\"".repeat(quotes) + &"xx".repeat(500_000 - quotes);
    let schema = format!(r#"{{"type":"record","name":"Large","doc":"{doc}","fields":[]}}"#);
    let body = json!({ "schema": schema }).to_string();
    let chunk = |part: &[u8]| format!("{:x}\r\n{}\r\n", part.len(), String::from_utf8_lossy(part));
    let chunks: String = body.as_bytes().chunks(50_000).chain([&b""[..]]).map(chunk).collect();
    let headers = format!("Content-Type: {MEDIA_TYPE}\r\nTransfer-Encoding: chunked\r\n");
    let post = "POST /subjects/large/versions";
    assert_eq!(Connection::open(&registry).send(post, &headers, &chunks).1["id"], 1);
    gateway.restart();
    assert!(registry.schema(1).contains(&doc));

    let (_, error) = Connection::open(&registry).send(post, "Content-Length: 3000000\r\n", "");
    assert_eq!(error["error_code"], 42209);
}

#[test]
fn open_connections_leave_room_for_the_console_and_errors_are_json() {
    let (gateway, registry) = start(Gateway::new("schemas-http"));
    assert!(gateway.log().contains(&format!("{}/  schema registry", registry.url())));
    let open = |_| {
        let mut connection = Connection::open(&registry);
        assert_eq!(connection.send("GET /subjects", "", "").1, json!([]));
        connection
    };
    let mut connections: Vec<Connection> = (0..100).map(open).collect();
    assert_eq!(gateway.http("/readyz").unwrap().0, 200);

    let form = "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 2\r\n";
    for (line, headers, body, code) in [
        ("GET /schemas/ids/1", "", "", 40403),
        ("GET /metrics", "", "", 404),
        ("GET /associations/resources/-/orders", "", "", 404),
        ("DELETE /subjects/a", "Origin: https://pages.example\r\n", "", 403),
        ("POST /subjects/a/versions", form, "{}", 415),
    ] {
        let (head, error) = connections.pop().unwrap().send(line, headers, body);
        assert!(head.contains(&format!("Content-Type: {MEDIA_TYPE}\r\n")), "{head}");
        assert_eq!(error["error_code"], code, "{line}: {error}");
    }
    let (head, _) = connections[0].send("GET /subjects", "Accept: application/json\r\n", "");
    assert!(head.contains("Content-Type: application/json\r\n"), "{head}");
}

#[test]
fn the_registry_can_listen_with_tls_alone() {
    let address = Registry::on("127.0.0.1").address;
    let mut gateway = Gateway::new("schemas-tls").set(&format!("schemas.listen_tls={address}"));
    gateway.start();
    let mut curl = command(&format!("curl -sS --noproxy * https://{address}/subjects/a/versions"));
    curl.arg("--cacert").arg(gateway.data().join("tls/ca.pem"));
    curl.args(["-H", "Content-Type: application/json", "-d"]);
    let body = run(curl.arg(json!({ "schema": avro("a") }).to_string())).success();
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["id"], 1);
}

#[test]
fn without_a_listener_there_is_no_thread_and_no_topic() {
    let gateway = Gateway::started("schemas-off");
    for task in std::fs::read_dir(format!("/proc/{}/task", gateway.pid())).unwrap() {
        let name = std::fs::read_to_string(task.unwrap().path().join("comm")).unwrap_or_default();
        assert!(!["weir-schemas", "weir-registry"].contains(&name.trim()), "{name}");
    }
    let client = weir_tests::numbered::client(&gateway.bootstrap());
    let topics = smol::block_on(client.cluster(None)).unwrap().topics;
    assert!(topics.iter().all(|topic| !topic.name.contains("schema")), "{topics:?}");
}

#[test]
fn abandoned_connections_make_room_for_new_clients() {
    use std::io::{Read, Write};
    let (_gateway, registry) =
        crate::schemas::registry::start(weir_tests::Gateway::new("schemas-crowded"));
    let abandoned = (0..300).map(|_| {
        let mut stream = std::net::TcpStream::connect(&registry.address).unwrap();
        stream.write_all(b"GET /subjects HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
        stream
    });
    let mut abandoned: Vec<_> = abandoned.collect();
    abandoned.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    weir_tests::wait_for("idle connections are closed", std::time::Duration::from_secs(60), || {
        abandoned.retain_mut(|stream| !matches!(stream.read(&mut [0; 1024]), Ok(0)));
        (abandoned.len() <= 256).then_some(())
    });
    registry.get("/subjects");
}
