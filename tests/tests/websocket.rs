//! MQTT over WebSocket, with a real client and with protocol violations.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use weir_tests::mqtt::packet;
use weir_tests::tools::{python, run};
use weir_tests::{Gateway, free_port};

const BROWSER: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64)\r\n";

/// A gateway that listens for WebSockets, and where.
fn gateway(name: &str) -> (Gateway, u16) {
    let port = free_port();
    let mut gateway = Gateway::new(name).set(&format!("mqtt.websocket=127.0.0.1:{port}"));
    gateway.start();
    (gateway, port)
}

/// Asks for a WebSocket; gives the connection and the head of the answer.
fn ask(port: u16, path: &str, origin: &str) -> (TcpStream, String) {
    ask_with(port, path, &format!("Host: 127.0.0.1:{port}\r\nOrigin: {origin}\r\n{BROWSER}"))
}

fn ask_with(port: u16, path: &str, headers: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\n{headers}\
         Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    (stream, String::from_utf8(head).unwrap())
}

/// A client's frame, with a mask that changes nothing.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

#[test]
fn paho_publishes_and_receives_over_websocket() {
    let (gateway, port) = gateway("websocket-paho");
    for version in ["3.1.1", "5"] {
        let mut client = python("paho_websocket.py");
        run(client.arg(port.to_string()).arg(version)).success();
    }
    assert_eq!(gateway.status()["mqtt"]["refused"], 0);
}

#[test]
fn a_packet_may_come_in_fragments_with_a_ping_between_them() {
    let (_gateway, port) = gateway("websocket-fragments");
    let (mut page, head) = ask(port, "/mqtt", "http://127.0.0.1:8080");
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let connect = packet(0x10, b"\0\x04MQTT\x04\x02\0\0\0\x04page");
    let (one, two) = connect.split_at(5);
    let all = [frame(0x02, one), frame(0x89, b"?"), frame(0x80, two), frame(0x88, &[3, 0xe9])];
    for byte in all.concat() {
        page.write_all(&[byte]).unwrap();
    }
    let mut answers = Vec::new();
    page.read_to_end(&mut answers).unwrap();
    assert_eq!(answers, b"\x8a\x01?\x82\x04\x20\x02\0\0\x88\x02\x03\xe9");
}

#[test]
fn libraries_connect_under_any_name_but_a_page_that_rebinds_it_does_not() {
    let (_gateway, port) = gateway("websocket-names");
    for (host, origin, more, code) in [
        ("gw.example:9001", "http://gw.example:9001", "", 101),
        ("gw.example", "https://gw.example:443", "", 101),
        ("gw.example:9001", "file://", "User-Agent: arduino-WebSocket-Client\r\n", 101),
        ("gw.example:9001", "file://", BROWSER, 403),
        ("gw.example:9001", "http://other.example:9001", "", 403),
        ("gw.example:9001", "http://gw.example:8080", "", 421),
        ("gw.example:9001", "http://gw.example:9001", BROWSER, 421),
        ("gw.example:9001", "http://gw.example:9001", "Pragma: no-cache\r\n", 421),
        ("gw.example:9001", "http://gw.example:9001", "accept-language: en\r\n", 421),
    ] {
        let headers = format!("Host: {host}\r\nOrigin: {origin}\r\n{more}");
        for path in ["/", "/mqtt", "/ws/x?y"] {
            let (_, head) = ask_with(port, path, &headers);
            assert!(head.starts_with(&format!("HTTP/1.1 {code} ")), "{path}\n{headers}{head}");
        }
    }
}

#[test]
fn the_name_in_a_refusal_lets_that_page_in_and_no_other() {
    let origins = ["null", "file://", "capacitor://localhost", "https://panel.example"];
    let (_closed, closed_port) = gateway("websocket-local-pages");
    for origin in origins {
        let mut refusal = String::new();
        ask(closed_port, "/", origin).0.read_to_string(&mut refusal).unwrap();
        let (name, port) = (refusal.split('"').nth(1).unwrap(), free_port());
        let mut open = Gateway::new("websocket-local-page")
            .set(&format!("mqtt.websocket=127.0.0.1:{port}"))
            .set(&format!("http.host_names=[\"{name}\"]"));
        open.start();
        for other in origins {
            let is_let_in = ask(port, "/", other).1.starts_with("HTTP/1.1 101 ");
            assert_eq!(is_let_in, other == origin, "{other} with the name {name}");
        }
    }
}

#[test]
fn pages_of_other_sites_are_refused_at_every_path() {
    let (gateway, port) = gateway("websocket-refused");
    for (path, origin, code) in [
        ("/", "http://evil.example", 403),
        ("/healthz", "http://evil.example", 403),
        ("/mqtt", "http://evil.example", 403),
        ("/mqtt", "null", 403),
    ] {
        let (mut page, head) = ask(port, path, origin);
        assert!(head.starts_with(&format!("HTTP/1.1 {code} ")), "{path} for {origin}: {head}");
        let mut sentence = String::new();
        page.read_to_string(&mut sentence).unwrap();
        assert!(sentence.ends_with('\n') && !sentence.is_empty(), "{sentence}");
    }
    assert_eq!(gateway.status()["mqtt"]["refused"], 4);
    assert_eq!(gateway.status()["mqtt"]["connections"], 0);
}

/// One that sends text is told so in the close frame's code; so is one that speaks MQTT wrongly,
/// with MQTT's own answer before it.
#[test]
fn what_breaks_the_protocol_ends_the_connection() {
    let (_gateway, port) = gateway("websocket-broken");
    for (bytes, answer) in [
        (frame(0x81, b"hello"), &b"\x88\x02\x03\xeb"[..]),
        (vec![0x82, 0x01, 0x10], b"\x88\x02\x03\xea"),
        (frame(0x82, &[0xc0, 0]), b"\x88\x02\x03\xe8"),
    ] {
        let (mut page, _) = ask(port, "/mqtt", "http://127.0.0.1");
        page.write_all(&bytes).unwrap();
        let mut answers = Vec::new();
        page.read_to_end(&mut answers).unwrap();
        assert_eq!(answers, answer, "{bytes:?}");
    }
}
