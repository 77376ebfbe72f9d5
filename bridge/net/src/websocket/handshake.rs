//! The opening handshake of a WebSocket (RFC 6455, 4.2), over HTTP/1.1.
//!
//! The path is ignored, as in Mosquitto: MQTT gives it no meaning, and clients differ in their
//! defaults (`/mqtt` in Paho, `/` in MQTT.js).

use super::{OriginCheck, OriginHeaders};
use base64ct::{Base64, Encoding};
use sha1::{Digest, Sha1};

/// The supported subprotocols: one for MQTT 3.1.1 and 5.0, and one for 3.1.
const PROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// The same limits as in the gateway's HTTP server.
const HEAD_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;

/// The GUID that a server appends to the client's key.
const SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The response to an upgrade request.
#[derive(Debug, PartialEq, Eq)]
pub struct UpgradeResponse {
    pub bytes: Vec<u8>,
    /// Whether the upgrade is accepted, so that both sides now send frames.
    pub is_accepted: bool,
}

/// Responds to an upgrade request. Returns `None` while it is incomplete.
pub fn respond(request: &[u8], origin_check: &OriginCheck) -> Option<UpgradeResponse> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    Some(match parsed.parse(request) {
        Ok(httparse::Status::Complete(len)) if len == request.len() => {
            accept(&parsed, origin_check)
        }
        Ok(httparse::Status::Complete(_)) => {
            error_response(400, "unexpected data after the request")
        }
        Ok(httparse::Status::Partial) if request.len() < HEAD_BYTES_MAX => return None,
        Ok(httparse::Status::Partial) => error_response(431, "the request is too long"),
        Err(_) => error_response(
            400,
            "this port serves MQTT over WebSocket and expects an HTTP upgrade request",
        ),
    })
}

fn accept(request: &httparse::Request, origin_check: &OriginCheck) -> UpgradeResponse {
    if request.method != Some("GET") {
        return error_response(405, "a WebSocket handshake must use GET");
    }
    let visitor = OriginHeaders {
        host: header(request, "host"),
        origin: page_origin(request),
        forwarded_host: header(request, "x-forwarded-host"),
    };
    if let Some((code, message)) = origin_check(&visitor) {
        return error_response(code, &message);
    }
    let asks = |name, word| words(request, name).any(|said| said.eq_ignore_ascii_case(word));
    if !asks("upgrade", "websocket") || !asks("connection", "upgrade") {
        return error_response(426, "this endpoint requires a WebSocket upgrade");
    }
    if header(request, "sec-websocket-version") != "13" {
        return error_response(426, "only WebSocket version 13 is supported");
    }
    let key = header(request, "sec-websocket-key");
    if key.len() != 24 {
        return error_response(400, "Sec-WebSocket-Key must be 16 bytes in base64");
    }
    let mut offered = words(request, "sec-websocket-protocol");
    let Some(protocol) = offered.find(|protocol| PROTOCOLS.contains(protocol)) else {
        return error_response(400, "the client must request the subprotocol \"mqtt\"");
    };
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {}\r\nSec-WebSocket-Protocol: {protocol}\r\n\r\n",
        accept_key(key),
    );
    UpgradeResponse { bytes: response.into_bytes(), is_accepted: true }
}

/// The value of Sec-WebSocket-Accept for a client's key.
pub(super) fn accept_key(key: &str) -> String {
    Base64::encode_string(&Sha1::new().chain_update(key).chain_update(SUFFIX).finalize())
}

/// The origin of the page that opens the WebSocket; empty if the client is not a browser.
///
/// Some libraries send an `Origin` although they have no page. Paho for Python repeats the address
/// that it connects to (`_do_handshake` in 2.1), and arduinoWebSockets sends `file://`. The former
/// is also what a page sends after DNS rebinding, so only the other headers can tell them apart.
fn page_origin<'a>(request: &httparse::Request<'_, 'a>) -> &'a str {
    let (origin, host) = (header(request, "origin"), header(request, "host"));
    let address = origin.split_once("://").map_or("", |(_, address)| address);
    // `Host` may lack the port: it is the default one, or a proxy has removed it.
    let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
    let is_host = |text: &str| !host.is_empty() && text.eq_ignore_ascii_case(host);
    let is_made_up = is_host(address) || is_host(name) || origin == "file://";
    if is_made_up && !is_browser(request) { "" } else { origin }
}

/// Whether a request has any header that browsers add to a handshake. A page cannot remove them:
/// the WebSocket API gives it no control over headers.
fn is_browser(request: &httparse::Request) -> bool {
    const MARKS: [&str; 4] = ["accept-language", "cache-control", "pragma", "sec-fetch-mode"];
    header(request, "user-agent").contains("Mozilla")
        || MARKS.iter().any(|name| !header(request, name).is_empty())
}

fn header<'a>(request: &httparse::Request<'_, 'a>, name: &str) -> &'a str {
    let found = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    found.and_then(|header| std::str::from_utf8(header.value).ok()).unwrap_or("").trim()
}

/// Returns the comma-separated values of a header, which may occur several times.
fn words<'a>(request: &httparse::Request<'_, 'a>, name: &str) -> impl Iterator<Item = &'a str> {
    let all = request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
    let all = all.filter_map(|header| std::str::from_utf8(header.value).ok());
    all.flat_map(|value| value.split(',')).map(str::trim)
}

fn error_response(code: u16, message: &str) -> UpgradeResponse {
    let (reason, more) = match code {
        400 => ("Bad Request", ""),
        403 => ("Forbidden", ""),
        405 => ("Method Not Allowed", "Allow: GET\r\n"),
        421 => ("Misdirected Request", ""),
        426 => ("Upgrade Required", "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"),
        _ => ("Request Header Fields Too Large", ""),
    };
    let message = message.trim_end();
    let response = format!(
        "HTTP/1.1 {code} {reason}\r\n{more}Content-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{message}\n",
        message.len() + 1,
    );
    UpgradeResponse { bytes: response.into_bytes(), is_accepted: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Responds to the request of RFC 6455, 1.3, with `from` replaced by `to`.
    fn response_to(from: &str, to: &str) -> String {
        let request = "GET /mqtt HTTP/1.1\r\nHost: server.example.com\r\nUpgrade: websocket\r\n\
                       Connection: keep-alive, Upgrade\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                       Origin: http://example.com\r\nSec-WebSocket-Protocol: chat, mqtt\r\n\
                       Sec-WebSocket-Version: 13\r\n\r\n";
        assert!(request.contains(from), "{from}");
        let request = request.replacen(from, to, 1);
        let origin_check: OriginCheck = Box::new(|visitor| {
            assert_eq!(visitor.host, "server.example.com");
            (visitor.origin != "http://example.com").then(|| (403, "not you\n".into()))
        });
        let head = request.find("\r\n\r\n").map_or(0, |end| end + 4);
        for len in 0..head {
            let begun = respond(&request.as_bytes()[..len], &origin_check);
            assert!(
                begun.is_none_or(|response| !response.is_accepted),
                "{len} bytes are no request"
            );
        }
        let open: OriginCheck = Box::new(|_| None);
        for bit in 0..head * 8 {
            let mut flipped = request.as_bytes()[..head].to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let response = respond(&flipped, &open);
            assert!(response.is_none_or(|response| response.bytes.starts_with(b"HTTP/1.1 ")));
        }
        let response = respond(request.as_bytes(), &origin_check).expect("the request is whole");
        let text = String::from_utf8(response.bytes).expect("an answer is text");
        assert_eq!(response.is_accepted, text.starts_with("HTTP/1.1 101 "), "{text}");
        text
    }

    #[test]
    fn the_example_of_the_standard_is_accepted() {
        let response = response_to("chat, mqtt", "chat, mqtt");
        assert!(response.contains("\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
        assert!(response.ends_with("\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"), "{response}");
        let response = response_to("chat, mqtt", "mqttv3.1\r\nSec-WebSocket-Protocol: mqtt");
        assert!(response.ends_with("\r\nSec-WebSocket-Protocol: mqttv3.1\r\n\r\n"), "{response}");
        for path in ["/mqtt?token=1", "/", "/ws", "/mqtt/"] {
            assert!(response_to("/mqtt", path).starts_with("HTTP/1.1 101 "), "{path}");
        }
    }

    #[test]
    fn an_invalid_request_gets_an_error_message() {
        for (from, to, code) in [
            ("GET", "PUT", 405),
            ("example.com\r\nSec", "evil.example\r\nSec", 403),
            ("Upgrade: websocket", "Upgrade: h2c", 426),
            ("keep-alive, Upgrade", "keep-alive", 426),
            ("Version: 13", "Version: 8", 426),
            ("dGhlIHNhbXBsZSBub25jZQ==", "short", 400),
            ("chat, mqtt", "chat", 400),
            ("GET /mqtt", "\x10\x0c", 400),
            ("13\r\n\r\n", "13\r\n\r\nmore", 400),
        ] {
            let response = response_to(from, to);
            assert!(response.starts_with(&format!("HTTP/1.1 {code} ")), "{to}: {response}");
            let (head, body) = response.split_once("\r\n\r\n").expect("a head ends");
            assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{response}");
        }
        let endless = [b"GET /mqtt HTTP/1.1\r\nX: ".to_vec(), vec![b'x'; 9_000]].concat();
        let origin_check: OriginCheck = Box::new(|_| None);
        let response = respond(&endless, &origin_check).expect("so much is refused");
        assert!(response.bytes.starts_with(b"HTTP/1.1 431 "));
    }
}
