//! The HTTP client against servers on loopback that send prepared bytes.

#![allow(clippy::unwrap_used)]

use super::*;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::thread::{self, JoinHandle};

const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(60),
    read_timeout: Duration::from_secs(60),
    body_bytes_max: 5,
};

/// Serves one connection, and returns the port and everything that the client sent.
fn serve(response: &str, closes: bool) -> (u16, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, response) = (listener.local_addr().unwrap().port(), response.to_string());
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = vec![0];
        stream.read_exact(&mut request).ok();
        stream.write_all(response.as_bytes()).ok();
        if closes {
            stream.shutdown(Shutdown::Write).ok();
        }
        stream.read_to_end(&mut request).ok();
        String::from_utf8_lossy(&request).into_owned()
    });
    (port, server)
}

fn send(url: &str, request: Request, limits: Limits) -> Result<Response, Error> {
    let client = Client::new(Url::parse(url).unwrap(), ClientTls::default());
    smol::block_on(client.send(request, limits))
}

fn check(response: &str) -> Result<Response, Error> {
    let (port, _) = serve(response, true);
    send(&format!("http://127.0.0.1:{port}"), Request::new(Method::GET, "/"), LIMITS)
}

#[test]
fn every_framing_of_a_response_is_read() {
    for text in [
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nA: b\r\n\r\n",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\n\
         HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        "HTTP/1.0 200 OK\r\n\r\nhello",
    ] {
        let response = check(text).unwrap();
        assert_eq!((response.status, &*response.body), (StatusCode::OK, &b"hello"[..]), "{text}");
    }
    let denied = check("HTTP/1.1 401 No\r\nRetry-After: 3\r\n\r\nno").unwrap();
    assert_eq!(denied.status, StatusCode::UNAUTHORIZED);
    assert_eq!(denied.headers[header::RETRY_AFTER], "3");
}

#[test]
fn a_truncated_response_is_an_error() {
    for text in [
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n",
    ] {
        for len in 0..text.len() {
            assert!(check(&text[..len]).unwrap_err().is_transient(), "{len} bytes of {text}");
        }
    }
}

#[test]
fn an_unusable_response_is_explained() {
    let moved = "HTTP/1.1 307 Moved\r\nLocation: /new/token\r\nContent-Length: 0\r\n\r\n";
    for (text, kind, words) in [
        (moved, ErrorKind::Redirect, "redirects to /new/token (307"),
        ("HTTP/1.1 200 OK\r\n\r\nhello!", ErrorKind::TooLarge, "limit of 5 bytes"),
        ("\x15\x03\x03\x00\x02\x02\x32", ErrorKind::NotHttp, "not valid HTTP"),
        ("", ErrorKind::NotHttp, "without an HTTP response"),
    ] {
        let error = check(text).unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(words), "{text}: {error:?}");
    }
}

#[test]
fn a_silent_server_times_out() {
    let short = Duration::from_millis(50);
    for text in ["", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhe"] {
        for limits in
            [Limits { timeout: short, ..LIMITS }, Limits { read_timeout: short, ..LIMITS }]
        {
            let url = format!("http://127.0.0.1:{}", serve(text, false).0);
            let error = send(&url, Request::new(Method::GET, "/"), limits).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
        }
    }
}

#[test]
fn a_request_carries_the_prefix_the_login_the_headers_and_the_body() {
    let sent = |request| {
        let (port, server) = serve("HTTP/1.1 204 No Content\r\n\r\n", true);
        send(&format!("http://a:b@127.0.0.1:{port}/prefix/"), request, LIMITS).unwrap();
        server.join().unwrap().replace(&port.to_string(), "PORT")
    };
    let put = sent(Request::new(Method::PUT, "/x?y").header(header::ACCEPT, JSON).body(JSON, "{}"));
    assert!(
        put.starts_with("PUT /prefix/x?y HTTP/1.1\r\n") && put.ends_with("\r\n\r\n{}"),
        "{put}"
    );
    for line in ["Host: 127.0.0.1:PORT", "Authorization: Basic YTpi", "Accept: application/json"] {
        assert!(put.contains(&format!("\r\n{line}\r\n")), "{put}");
    }
    let post = sent(Request::new(Method::POST, "").basic_auth("c", "d"));
    assert!(post.contains("Content-Length: 0\r\n") && post.contains("Basic Yzpk"), "{post}");
    assert!(!post.contains("YTpi"), "{post}");
}

#[test]
fn a_line_break_in_a_request_is_rejected() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let header = Request::new(Method::GET, "/").header(header::ACCEPT, "a\r\nX: y");
    for request in [header, Request::new(Method::GET, "/a\r\nX: y")] {
        assert_eq!(send(&url, request, LIMITS).unwrap_err().kind(), ErrorKind::Invalid);
    }
}
