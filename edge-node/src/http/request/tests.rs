//! Tests of parameters and request heads, including damaged ones.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::http::{body, connection};
use futures_lite::{AsyncRead, AsyncWrite};
use hyper::body::Incoming;
use hyper::service::service_fn;
use smol_hyper::rt::FuturesIo;
use std::cell::RefCell;
use std::io::{self, Read};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use weir_protocol::limits::BEFORE_LOGIN_BYTES_MAX;
use weir_protocol::rng::Rng;

/// A client that sends its input 1 KiB at a time.
struct Client<'a> {
    input: &'a [u8],
    output: Vec<u8>,
}

impl AsyncRead for Client<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        assert!(bytes.len() <= BEFORE_LOGIN_BYTES_MAX, "a buffer of {} bytes", bytes.len());
        Poll::Ready(self.input.by_ref().take(1 << 10).read(bytes))
    }
}

impl AsyncWrite for Client<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.output.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

struct Served {
    heads: Vec<Head>,
    output: String,
    read_bytes: usize,
}

/// Reads each request in `input` as if it were a login, and checks how much of it is held.
fn serve(input: &[u8]) -> Served {
    let heads = &RefCell::new(Vec::new());
    let service = service_fn(|request: http::Request<Incoming>| async move {
        let (parts, mut incoming) = request.into_parts();
        if let Ok(head) = Head::new(parts) {
            let timeout = Duration::from_secs(10);
            let body = body::read_login(&mut incoming, &head, timeout).await.unwrap_or_default();
            assert!(head.held_bytes() + body.len() <= BEFORE_LOGIN_BYTES_MAX);
            drop(body::decode(&head, &body));
            heads.borrow_mut().push(head);
        }
        http::Response::builder().body(String::new())
    });
    let mut client = Client { input, output: Vec::new() };
    let served = connection::protocol().serve_connection(FuturesIo::new(&mut client), service);
    drop(smol::block_on(served));
    Served {
        heads: heads.take(),
        output: String::from_utf8(client.output).unwrap(),
        read_bytes: input.len() - client.input.len(),
    }
}

fn head(target: &str, headers: &str) -> Head {
    serve(format!("GET {target} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).heads.remove(0)
}

#[test]
fn a_query_string_is_decoded() {
    let mut head = head("/?topic=a%2Fb&search=21+%C2%B0C&config=x=1&config=y&end#top", "Host: x");
    head.decode_query();
    let query = head.query;
    assert_eq!((query.get("topic"), query.get("search")), (Some("a/b"), Some("21 °C")));
    assert_eq!(query.all("config").collect::<Vec<_>>(), ["x=1", "y"]);
    assert_eq!((query.get("end"), query.get("top")), (None, None));
    assert_eq!(decode_name("100%&%zz=%41%4"), "100%&%zz=A%4");
    assert_eq!(query.encoded(), "topic=a%2Fb&search=21%20%C2%B0C&config=x%3D1&config=y");
}

#[test]
fn a_password_counts_only_in_the_body() {
    let read = |body: &[u8]| {
        let query = Query::parse(b"name=ann&password=seen");
        query.with_body(&Query::parse(body)).get("password").map(String::from)
    };
    assert_eq!((read(b"password=un#seen"), read(b"")), (Some("un#seen".into()), None));
}

#[test]
fn the_first_proxy_of_a_chain_describes_the_client() {
    for (header, is_tls) in [
        ("X-Forwarded-Proto: https, http", true),
        ("Forwarded: for=\"[fd00::7]:80\"; Proto=\"https\", proto=http", true),
        ("Forwarded: for=192.0.2.7;proto=http, proto=https", false),
        ("Via: 1.1 proxy", false),
    ] {
        let head = head("/", header);
        assert_eq!((head.is_forwarded, head.is_forwarded_tls), (true, is_tls), "{header}");
    }
    assert_eq!(head("/", "Forwarded: host=\"gw:81\"").sender.forwarded_host, "gw:81");
}

#[test]
fn requests_are_read_one_by_one_and_malformed_ones_are_rejected() {
    let served = serve(b"GET /a?b HTTP/1.1\r\nHost: x\r\n\r\nHEAD http://y/c HTTP/1.0\r\n\r\n");
    let targets: Vec<_> = served.heads.iter().map(|it| (&*it.sender.host, &*it.path)).collect();
    assert_eq!(targets, [("x", "/a"), ("y", "/c")]);
    assert!(served.heads.iter().all(|head| !head.is_browser && !head.is_forwarded));
    for length in ["-1", "5, 6", "5\r\nContent-Length: 6"] {
        let request = format!("POST / HTTP/1.1\r\nContent-Length: {length}\r\n\r\nhello!");
        assert!(serve(request.as_bytes()).output.starts_with("HTTP/1.1 400"), "{length}");
    }
    assert!(serve(b"\x16\x03\x01\0\r\n").output.starts_with("HTTP/1.1 400"));
}

#[test]
fn a_client_holds_16_kib_before_login() {
    let endless = "x".repeat(1 << 20);
    let served = serve(format!("GET / HTTP/1.1\r\nCookie: {endless}").as_bytes());
    assert!(served.output.starts_with("HTTP/1.1 431"), "{}", served.output);
    assert!(served.read_bytes <= BEFORE_LOGIN_BYTES_MAX);
    let chunks = "8\r\nusername\r\n".repeat(10_000);
    let chunked = format!("POST /login HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
    assert!(serve(chunked.as_bytes()).read_bytes < 2 * BEFORE_LOGIN_BYTES_MAX);

    let valid = b"POST /login?x=1 HTTP/1.1\r\nHost: gw1.local:8080\r\nCookie: a=b; weir=c\r\n\
        Authorization: Basic YW5uOmFubg==\r\nForwarded: proto=https\r\n\
        Transfer-Encoding: chunked\r\n\r\n12\r\n{\"username\":\"ann\"}\r\n0\r\n\r\n";
    assert_eq!(serve(valid).heads[0].cookie, "weir=c;");
    for seed in crate::noise::seeds() {
        let mut rng = Rng::new(seed);
        for _ in 0..1_000 {
            let mut bytes = valid.to_vec();
            (0..rng.below(8)).for_each(|_| rng.mutate(&mut bytes));
            serve(&bytes);
        }
    }
}
