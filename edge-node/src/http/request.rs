//! Reads the heads of HTTP/1.1 requests. Bodies are forms; they come in one piece, with their
//! length.

use crate::gateway::guard::Sender;
use futures_lite::{AsyncRead, AsyncReadExt};
use std::io::{self, ErrorKind};
use weir_bridge::client::escaped;

const HEAD_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// What stands behind the `?`, decoded.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn read(text: &str) -> Query {
        let text = text.split('#').next().unwrap_or("");
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decoded(name), decoded(value))
        };
        Query(pairs.map(pair).collect())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(one, _)| one == name).map(|(_, value)| &**value)
    }

    pub fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next().filter(|value| !value.is_empty())
    }

    pub fn push(&mut self, name: &str, value: &str) {
        self.0.push((name.into(), value.into()));
    }

    /// As it stands behind the `?`.
    pub fn encoded(&self) -> String {
        let pairs = self.0.iter().filter(|(_, value)| !value.is_empty());
        let pairs = pairs.map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
        pairs.collect::<Vec<_>>().join("&")
    }
}

/// Percent-encoding as forms have it (WHATWG URL, 5.1).
pub fn decoded(text: &str) -> String {
    let digit = |byte: Option<&u8>| byte.and_then(|byte| char::from(*byte).to_digit(16));
    let (bytes, mut out, mut at) = (text.as_bytes(), Vec::new(), 0);
    while let Some(byte) = bytes.get(at) {
        match (byte, digit(bytes.get(at + 1)), digit(bytes.get(at + 2))) {
            (b'%', Some(high), Some(low)) => {
                out.push((high * 16 + low) as u8);
                at += 2;
            }
            (b'+', ..) => out.push(b' '),
            _ => out.push(*byte),
        }
        at += 1;
    }
    String::from_utf8_lossy(&out).into_owned()
}

pub enum Request {
    Whole(Box<Head>),
    Bad(u16),
    Gone,
}

#[derive(Debug, Default)]
pub struct Head {
    pub method: String,
    pub path: String,
    pub query: Query,
    /// What the body says; the connection reads it.
    pub form: Query,
    /// Of the body, as far as it has not been read.
    pub body_bytes: usize,
    pub keep: bool,
    /// Knows no bodies in pieces (HTTP/1.0).
    pub is_old: bool,
    pub sender: Sender,
    /// As they came: `Authorization` and `Cookie`.
    pub authorization: String,
    pub cookie: String,
    /// Somebody looks at it in a browser: they all say which languages they would like.
    pub is_browser: bool,
    /// Its headers or its version show that a proxy has passed it on (see `proxy`).
    pub is_forwarded: bool,
    /// That proxy has got it over TLS.
    pub is_forwarded_tls: bool,
}

impl Head {
    /// Whether it stands in the address or in the body. Browsers and proxies keep addresses, so a
    /// password counts only in the body.
    pub fn all(&self) -> Query {
        let query = self.query.0.iter().filter(|(name, _)| name != "password");
        Query(query.chain(&self.form.0).cloned().collect())
    }
}

/// Reads one head; what came after it stays in `buffer` for the next.
pub async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> io::Result<Request> {
    loop {
        if let Some(request) = parse(buffer) {
            return Ok(request);
        }
        if buffer.len() >= HEAD_BYTES_MAX {
            return Ok(Request::Bad(431));
        }
        match read_more(stream, buffer, 1024).await {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Request::Gone),
            Err(error) => return Err(error),
        }
    }
}

/// Reads what is there, `max` bytes at most. The end is an error.
pub async fn read_more(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
    max: usize,
) -> io::Result<usize> {
    let mut chunk = [0; 1024];
    let room = max.min(chunk.len());
    match stream.read(&mut chunk[..room]).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        read => {
            buffer.extend_from_slice(&chunk[..read]);
            Ok(read)
        }
    }
}

/// Takes a whole head off the buffer; `None` while it is not whole.
fn parse(buffer: &mut Vec<u8>) -> Option<Request> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let len = match request.parse(buffer) {
        Ok(httparse::Status::Complete(len)) => len,
        Ok(httparse::Status::Partial) => return None,
        Err(_) => return Some(Request::Bad(400)),
    };
    let header = |name: &str| {
        let found = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.and_then(|header| std::str::from_utf8(header.value).ok()).unwrap_or("").trim()
    };
    let body_bytes = match header("content-length") {
        "" => 0,
        text => match text.parse() {
            Ok(bytes) => bytes,
            Err(_) => return Some(Request::Bad(400)),
        },
    };
    if !header("transfer-encoding").is_empty() {
        return Some(Request::Bad(411));
    }
    let keep = match request.version {
        Some(1) => !header("connection").eq_ignore_ascii_case("close"),
        _ => header("connection").eq_ignore_ascii_case("keep-alive"),
    };
    let path = request.path.unwrap_or("/");
    let is_old = request.version != Some(1);
    let is_forwarded = PROXY_HEADERS.iter().any(|name| !header(name).is_empty())
        || is_old && header("connection").eq_ignore_ascii_case("close");
    let head = Head {
        method: request.method.unwrap_or("").into(),
        path: path.split(['?', '#']).next().unwrap_or(path).into(),
        query: Query::read(path.split_once('?').map_or("", |(_, query)| query)),
        form: Query::default(),
        body_bytes,
        keep,
        is_old,
        sender: Sender {
            host: header("host").into(),
            origin: header("origin").into(),
            forwarded_host: header("x-forwarded-host").into(),
        },
        authorization: header("authorization").into(),
        cookie: header("cookie").into(),
        is_browser: !header("accept-language").is_empty(),
        is_forwarded,
        is_forwarded_tls: header("x-forwarded-proto").eq_ignore_ascii_case("https"),
    };
    buffer.drain(..len);
    Some(Request::Whole(Box::new(head)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_core::limits::BEFORE_LOGIN_BYTES_MAX;
    use weir_core::rng::Rng;

    #[test]
    fn what_stands_behind_the_question_mark_is_decoded() {
        let query = Query::read("topic=a%2Fb&search=21+%C2%B0C&config=x=1&config=y&end#top");
        assert_eq!((query.get("topic"), query.get("search")), (Some("a/b"), Some("21 °C")));
        assert_eq!(query.all("config").collect::<Vec<_>>(), ["x=1", "y"]);
        assert_eq!((query.get("end"), query.get("top")), (None, None));
        assert_eq!(decoded("100%&%zz%4"), "100%&%zz%4");
        assert_eq!(query.encoded(), "topic=a%2Fb&search=21%20%C2%B0C&config=x%3D1&config=y");
    }

    #[test]
    fn a_password_counts_only_in_the_body() {
        let read = |form: &str| {
            let query = Query::read("name=ann&password=seen");
            let head = Head { query, form: Query::read(form), ..Head::default() };
            head.all().get("password").map(String::from)
        };
        assert_eq!((read("password=unseen"), read("")), (Some("unseen".into()), None));
    }

    #[test]
    fn requests_are_taken_one_by_one_and_bad_ones_are_answered() {
        let mut buffer = b"GET /a?b HTTP/1.1\r\nHost: x\r\n\r\nHEAD / HTTP/1.0\r\n".to_vec();
        let Some(Request::Whole(first)) = parse(&mut buffer) else { panic!() };
        assert_eq!((&*first.method, &*first.path, &*first.sender.host), ("GET", "/a", "x"));
        assert!(first.keep && !first.is_browser && !first.is_forwarded);
        assert!(parse(&mut buffer).is_none());
        buffer.extend_from_slice(b"\r\n");
        let Some(Request::Whole(second)) = parse(&mut buffer) else { panic!() };
        assert!(!second.keep && buffer.is_empty());
        let mut body = b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello".to_vec();
        let Some(Request::Whole(form)) = parse(&mut body) else { panic!() };
        assert_eq!((form.body_bytes, &*body), (5, &b"hello"[..]));
        for bad in ["Content-Length: -1", "Content-Length: 5, 5", "Transfer-Encoding: chunked"] {
            let mut head = format!("POST / HTTP/1.1\r\n{bad}\r\n\r\n").into_bytes();
            assert!(matches!(parse(&mut head), Some(Request::Bad(400 | 411))), "{bad}");
        }
        assert!(matches!(parse(&mut b"\x16\x03\x01\0\r\n".to_vec()), Some(Request::Bad(400))));
    }

    #[test]
    fn a_client_holds_16_kib_before_login() {
        let sound = b"GET /api/v1/status?x=1 HTTP/1.1\r\nHost: gw1.local:8080\r\nCookie: a=b\r\n\
            Authorization: Basic YW5uOmFubg==\r\nAccept-Language: de\r\n\r\n";
        for seed in crate::noise::seeds() {
            let mut rng = Rng::new(seed);
            for _ in 0..1_000 {
                let mut bytes = sound.to_vec();
                (0..rng.below(8)).for_each(|_| rng.mutate(&mut bytes));
                let (mut stream, mut buffer) = (&bytes[..], Vec::new());
                while let Ok(Request::Whole(_)) = smol::block_on(read(&mut stream, &mut buffer)) {}
                assert!(buffer.capacity() <= BEFORE_LOGIN_BYTES_MAX);
            }
        }
    }
}
