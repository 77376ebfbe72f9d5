//! MQTT over WebSocket, with a real client and with protocol violations.

#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use weir_tests::mqtt::packet;
use weir_tests::tools::{python, run};
use weir_tests::{Gateway, free_port};

/// A gateway that listens for WebSockets, and where.
fn gateway(name: &str) -> (Gateway, u16) {
    let port = free_port();
    let mut gateway = Gateway::new(name).set(&format!("mqtt.websocket=127.0.0.1:{port}"));
    gateway.start();
    (gateway, port)
}

/// Asks for a WebSocket; gives the connection and the head of the answer.
fn ask(port: u16, path: &str, origin: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nOrigin: {origin}\r\n\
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
fn other_paths_and_pages_of_other_sites_are_refused() {
    let (gateway, port) = gateway("websocket-refused");
    for (path, origin, code) in [
        ("/", "http://127.0.0.1", 404),
        ("/mqtt/x", "http://127.0.0.1", 404),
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
